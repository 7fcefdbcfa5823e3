//! Request bodies: their media types, examples and strict parsing.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vatra_protocol::text::excerpt;
use vatra_protocol::{FieldError, WallMs};
use vatra_schema::draft::{
    AlertDraft, AlertPatch, ContactDraft, ContactPatch, ResponseDraft, json,
};

use crate::limits::BODY_BYTES_MAX;
use crate::*;

const JSON: &str = "application/json";

/// Implements [`Part`] for JSON bodies, each with its parser and an optional example. An `optional` body may be empty,
/// and a `batch` has the limits for many records.
macro_rules! json_bodies {
    ($($presence:ident $body:ty => $parse:expr $(, $example:tt)?;)+) => {$(
        impl Part for $body {
            fn describe(_: &'static str, _: &str, spec: &mut OperationSpec<'_>) {
                describe::<$body>(stringify!($presence) != "optional", &[$(json!($example))?], spec);
            }

            fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
                encode(self, request)
            }

            fn decode(_: &'static str, request: &mut RawRequest) -> Result<$body, Problem> {
                $parse(&$presence(request)?).map_err(Into::into)
            }
        }
    )+};
}

json_bodies! {
    required AlertDraft => AlertDraft::from_json, {
        "kind": "outage", "title": "Substation tripped", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        "body": "330 kV line lost at 06:30 UTC.", "expires": "2026-01-15T06:30:00Z",
    };
    required AlertPatch => |bytes| AlertPatch::from_json(bytes).map_err(patch_problem),
        {"severity": "extreme", "sectors": {"add": ["transport"]}, "urgency": null};
    required ResponseDraft => ResponseDraft::from_json, {"acknowledged": {"by": "Duty officer"}, "assessment": "affected"};
    required ContactDraft => ContactDraft::from_json, {"name": "Duty officer", "phones": [{"number": "+380 44 281 88 25"}]};
    required ContactPatch => |bytes| ContactPatch::from_json(bytes).map_err(patch_problem),
        {"phones": {"remove": ["+380442818825"]}};
    required ReaddressRequest => parse, {"audience": ["@all"], "reason": "It spreads"};
    required CutRequest => CutRequest::from_json, {"members": ["LT"], "seconds": 600, "reason": "Exercise"};
    required MaintenanceRequest => MaintenanceRequest::from_json, {"seconds": 1800, "reason": "Switch swap"};
    required QuarantineBody => parse, {"origin": "LT", "reason": "Flood of false alerts"};
    required FalsePositiveBody => parse, {"value": "hospital.example"};
    required LoginBody => parse, {"code": "0123456789abcdef0123456789abcdef"};
    required SsoCallback => parse, {"code": "SplxlOBeZQQYbYS6WxSbIA", "state": "af0ifjsldkj"};
    required RevokeTokenBody => parse, {"name": "sso:olena"};
    required CommentBody => parse, {"text": "Do you see these logins too?", "to": "LT"};
    required ClearBody => parse, {"keys": ["ended=cancelled"]};
    required AcknowledgeItemsBody => parse,
        {"seen": [{"alert": "5f0c2a91d4e7b3860a1f9c2e7d5b4a38", "key": "ended=cancelled"}]};
    required VcardBody => parse, {"text": "BEGIN:VCARD\r\nVERSION:4.0\r\nFN:Duty desk\r\nEND:VCARD\r\n"};
    required LookupBody => parse, {"values": ["203.0.113.7", "bad[.]example"]};
    required ExtractBody => parse, {"text": "The loader contacts hxxps://bad[.]example/login and 203.0.113[.]7."};
    required SubscriptionRequest => parse;
    required SourceRequest => parse;
    required SiteDeclaration => parse;
    required AcknowledgeBody => parse;
    required ReplayBody => parse;
    batch ImportRequest => parse;
    required NoteBody => parse;
    required OutlineBody => parse, {"kind": "contacts", "file": {"content": "TmFtZSxQaG9uZQo="}};
    required RotaBody => parse;
    required ReleaseBody => parse;
    required RejectBody => parse;
    required EraseBody => parse;
    required DeleteNowBody => parse;
    required StartBody => parse;
    required ControlCommand => parse;
    optional ClosingBody => parse, {"reason": "Power is back"};
    optional ClaimBody => parse, {"by": "Olena, night shift"};
    optional DiscardBody => parse;
}

/// A notification from Prometheus Alertmanager, which the importer of that format parses.
#[derive(Clone, Debug)]
pub struct AlertmanagerBody(pub Bytes);

impl Part for AlertmanagerBody {
    fn describe(_: &'static str, _: &str, spec: &mut OperationSpec<'_>) {
        let time = spec.schemas.request::<WallMs>();
        let texts = json!({"type": "object", "additionalProperties": {"type": "string"}});
        let alarm = |status: &str, ends_at: &Value, required: &[&str]| {
            json!({
                "type": "object",
                "required": required,
                "properties": {
                    "status": {"type": "string", "enum": [status]},
                    "labels": texts,
                    "annotations": texts,
                    "startsAt": time,
                    "endsAt": ends_at,
                },
            })
        };

        // An alarm that still fires ends in the year 1, which is not a valid time here.
        let any_text = json!({"type": "string"});
        let firing = alarm("firing", &any_text, &["status", "labels", "startsAt"]);
        let resolved = alarm(
            "resolved",
            &time,
            &["status", "labels", "startsAt", "endsAt"],
        );

        let alerts = json!({"type": "array", "items": {"anyOf": [firing, resolved]}});
        let schema =
            json!({"type": "object", "required": ["alerts"], "properties": {"alerts": alerts}});
        spec.body(
            true,
            "The payload that Alertmanager sends, in version 4.",
            JSON,
            schema,
        );
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        request.body = self.0.clone();
        request
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<AlertmanagerBody, Problem> {
        batch(request).map(AlertmanagerBody)
    }
}

fn describe<T: JsonSchema>(is_required: bool, examples: &[Value], spec: &mut OperationSpec<'_>) {
    let schema = spec.schemas.request::<T>();
    let content = spec.body(
        is_required,
        &format!("At most {BODY_BYTES_MAX} bytes."),
        JSON,
        schema,
    );
    for example in examples {
        content["example"] = example.clone();
    }
}

fn encode(body: &impl Serialize, request: &mut RawRequest) -> Result<(), Problem> {
    request.body = serde_json::to_vec(body)
        .map_err(|error| Problem::bad_request(error.to_string()))?
        .into();
    request
        .headers
        .insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(())
}

fn parse<T: DeserializeOwned + JsonSchema>(bytes: &[u8]) -> Result<T, FieldError> {
    json::parse(bytes, &[])
}

/// Takes the body, which must have the content type `application/json`.
fn required(request: &mut RawRequest) -> Result<Bytes, Problem> {
    take_json(request, JsonLimits::SINGLE)
}

/// Like [`required`], for a body with many records.
fn batch(request: &mut RawRequest) -> Result<Bytes, Problem> {
    take_json(request, JsonLimits::BATCH)
}

fn take_json(request: &mut RawRequest, limits: JsonLimits) -> Result<Bytes, Problem> {
    check_content_type(&request.headers, &[JSON])?;
    limits.check(&request.body)?;
    Ok(std::mem::take(&mut request.body))
}

/// Like [`required`], but an empty body counts as `{}`.
fn optional(request: &mut RawRequest) -> Result<Bytes, Problem> {
    if request.body.is_empty() {
        Ok(Bytes::from_static(b"{}"))
    } else {
        required(request)
    }
}

/// Rejects any body other than an empty one or `{}`.
pub(crate) fn reject_fields(request: &mut RawRequest) -> Result<(), Problem> {
    #[derive(Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    struct NoFields {}

    if !request.body.is_empty() {
        let NoFields {} = parse(&required(request)?)?;
    }
    Ok(())
}

/// A receipt or frontier file, as the body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiptFile(pub Bytes);

impl Part for Option<ReceiptFile> {
    fn describe(_: &'static str, description: &str, spec: &mut OperationSpec<'_>) {
        spec.body(false, description, RECEIPT_TYPE, json!({}));
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        if let Some(ReceiptFile(bytes)) = self {
            request.body = bytes.clone();
            request
                .headers
                .insert(CONTENT_TYPE, HeaderValue::from_static(RECEIPT_TYPE));
        }
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<Self, Problem> {
        if request.body.is_empty() {
            return Ok(None);
        }
        check_content_type(&request.headers, &[RECEIPT_TYPE])?;
        Ok(Some(ReceiptFile(std::mem::take(&mut request.body))))
    }
}

/// An encoded charter with its signatures, as the body of a request.
#[derive(Clone, Debug)]
pub struct CharterFile(pub Bytes);

impl CharterFile {
    const MEDIA_TYPE: &str = "application/octet-stream";
}

impl Part for CharterFile {
    fn describe(_: &'static str, description: &str, spec: &mut OperationSpec<'_>) {
        let schema = json!({"type": "string", "format": "binary"});
        spec.body(true, description, CharterFile::MEDIA_TYPE, schema);
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        let media_type = HeaderValue::from_static(CharterFile::MEDIA_TYPE);
        request.headers.insert(CONTENT_TYPE, media_type);
        request.body = self.0.clone();
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<CharterFile, Problem> {
        check_content_type(&request.headers, &[CharterFile::MEDIA_TYPE])?;
        Ok(CharterFile(std::mem::take(&mut request.body)))
    }
}

/// Converts a patch error into a problem. A patch of `audience` is well formed but the audience is immutable, so it
/// returns 409 instead of 422.
#[must_use]
pub fn patch_problem(error: FieldError) -> Problem {
    if error.field != "audience" {
        return error.into();
    }
    ServiceError::new(
        ServiceErrorKind::Conflict,
        "the audience of a record cannot be changed",
    )
    .with_field(error.field)
    .with_remedy(error.remedy)
    .into()
}

/// Rejects a request whose `Content-Type` is not in `allowed`. Media type parameters are ignored.
///
/// # Errors
/// The error has status 415 and names the allowed types.
pub fn check_content_type(headers: &HeaderMap, allowed: &[&str]) -> Result<(), Problem> {
    let actual = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let essence = actual.split(';').next().unwrap_or_default().trim();
    if allowed
        .iter()
        .any(|allowed| allowed.eq_ignore_ascii_case(essence))
    {
        return Ok(());
    }

    let actual = excerpt(actual);
    let detail = format!(
        "Content-Type must be {}, not {actual:?}",
        allowed.join(" or ")
    );
    Err(Problem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "unsupported",
        "Unsupported media type",
        detail,
    )
    .with_field("Content-Type"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_type_check_ignores_parameters() {
        let check = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, value.parse().unwrap());
            check_content_type(&headers, &["application/json"]).is_ok()
        };
        assert!(check("application/json") && check("Application/JSON; charset=utf-8"));
        assert!(!check("text/plain") && !check("application/json-patch+json") && !check(""));
        assert!(check_content_type(&HeaderMap::new(), &["application/json"]).is_err());
    }
}
