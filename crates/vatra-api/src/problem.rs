//! Refusals as problem documents (RFC 9457).

use std::fmt;

use axum::body::Body;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use schemars::{JsonSchema, Schema};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use vatra_model::draft::DraftError;
use vatra_model::view::View;
use vatra_stream::{CursorError, FilterError, SubscribeError};

use crate::alerts::etag;
use crate::error::{Refusal, RefusalKind};

/// Media type of a problem document.
const PROBLEM_TYPE: &str = "application/problem+json";

/// Why a request was refused. Unless it says otherwise, nothing was changed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Problem(Box<Parts>);

/// Why a request was refused (RFC 9457). Unless it says otherwise, nothing was changed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
struct Parts {
    #[serde(rename = "type", serialize_with = "write_type")]
    #[schemars(transform = describe_kinds)]
    slug: &'static str,
    /// Its kind, for people.
    title: &'static str,
    /// The HTTP status.
    #[serde(serialize_with = "write_status")]
    #[schemars(with = "u16")]
    status: StatusCode,
    /// What is wrong.
    detail: String,
    /// The field or parameter at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    /// The bound that was exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    /// What to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
    /// With 412: the record as it is now.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "View")]
    current: Option<Box<RawValue>>,
    #[serde(skip)]
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    /// A problem of a kind. `slug` names the kind in its `type` for programs, `title` for people.
    #[must_use]
    pub fn new(status: StatusCode, slug: &'static str, title: &'static str, detail: impl Into<String>) -> Problem {
        Problem(Box::new(Parts {
            status,
            slug,
            title,
            detail: detail.into(),
            field: None,
            limit: None,
            remedy: None,
            current: None,
            headers: Vec::new(),
        }))
    }

    /// The request cannot be read.
    #[must_use]
    pub fn bad_request(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "bad-request", "The request cannot be read", detail)
    }

    /// A part of the address is wrong: a query parameter, an id, a cursor.
    #[must_use]
    pub fn parameter(name: &str, detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "bad-parameter", "A parameter is wrong", detail).with_field(name)
    }

    /// A field of the body is wrong.
    #[must_use]
    pub fn field(name: &str, detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", "The content is not acceptable", detail)
            .with_field(name)
    }

    /// There is nothing under this name.
    #[must_use]
    pub fn not_found(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, "not-found", "Not found", detail)
    }

    /// The body is too large.
    #[must_use]
    pub fn too_large(what: &str, limit: u64) -> Problem {
        let detail = format!("{what} is larger than {limit} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Too large", detail).with_limit(limit)
    }

    /// The caller is unknown.
    #[must_use]
    pub fn unauthorized(detail: impl Into<String>) -> Problem {
        let challenge = HeaderValue::from_static("Bearer realm=\"vatra\"");
        Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", "A valid token is needed", detail)
            .with_header(WWW_AUTHENTICATE, challenge)
    }

    /// The caller may not do this.
    #[must_use]
    pub fn forbidden(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::FORBIDDEN, "forbidden", "Not allowed", detail)
    }

    /// There is no room now; later there will be.
    #[must_use]
    pub fn busy(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", "Not now", detail).with_retry_after(1)
    }

    /// Our own fault. Whether a write was taken is unknown.
    #[must_use]
    pub fn fault(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "fault", "The node failed", detail)
            .with_remedy("repeat with the same Idempotency-Key; if it stays, tell the operator of the node")
    }

    /// No such method here.
    #[must_use]
    pub fn method_not_allowed(allowed: &str) -> Problem {
        let detail = format!("allowed here: {allowed}");
        let problem = Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", "No such method here", detail);
        match HeaderValue::from_str(allowed) {
            Ok(value) => problem.with_header(ALLOW, value),
            Err(_) => problem,
        }
    }

    /// Names the field at fault.
    #[must_use]
    pub fn with_field(mut self, field: &str) -> Problem {
        self.0.field = Some(field.to_owned());
        self
    }

    /// Names the bound that was exceeded.
    #[must_use]
    pub fn with_limit(mut self, limit: u64) -> Problem {
        self.0.limit = Some(limit);
        self
    }

    /// Says what to do.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Problem {
        self.0.remedy = Some(remedy.into());
        self
    }

    /// Shows the record as it is now; `json` is a view's.
    #[must_use]
    pub(crate) fn with_current(mut self, json: &[u8], version: &str) -> Problem {
        self.0.current = serde_json::from_slice(json).ok();
        self.0.headers.extend(etag(version));
        self
    }

    /// Says when to come back.
    #[must_use]
    pub fn with_retry_after(self, seconds: u64) -> Problem {
        self.with_header(RETRY_AFTER, HeaderValue::from(seconds))
    }

    fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Problem {
        self.0.headers.push((name, value));
        self
    }

    /// The HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.0.status
    }

    /// The field at fault.
    #[must_use]
    pub fn field_name(&self) -> Option<&str> {
        self.0.field.as_deref()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.status.as_u16(), self.0.detail)
    }
}

/// Kinds of problems: the last part of `type`, and when it is met.
const KINDS: &[(&str, &str)] = &[
    ("bad-request", "400: the request cannot be read"),
    ("bad-parameter", "400: `field` names a parameter or header that is wrong"),
    ("unauthorized", "401: the token is missing or unknown"),
    ("forbidden", "403: the token's role does not reach"),
    ("not-owner", "403: the record belongs to another member"),
    ("not-found", "404: it is not here, or the token may not read it"),
    ("method-not-allowed", "405"),
    ("timeout", "408: the request came too slowly"),
    ("conflict", "409: it does not fit what is there"),
    ("cursor", "409: the cursor belongs to another store"),
    ("stale", "412: the record was changed since; `current` is what it is now"),
    ("too-large", "413, 414, 431: `limit` is the bound"),
    ("unsupported", "415: another media type is expected"),
    ("invalid", "422: `field` is not acceptable"),
    ("too-many-requests", "429: this token asks too much"),
    ("fault", "500: whether a write was taken is unknown"),
    ("busy", "503: try again soon"),
    ("unavailable", "503: an operator has to look"),
    ("not-ready", "503: only of the probe"),
    ("store-full", "507: the disk is full"),
];

fn type_of(kind: &str) -> String {
    format!("urn:vatra:problem:{kind}")
}

fn write_type<S: Serializer>(kind: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&type_of(kind))
}

fn write_status<S: Serializer>(status: &StatusCode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(status.as_u16())
}

/// Newer versions may know more kinds, so they are examples.
fn describe_kinds(schema: &mut Schema) {
    let kinds = KINDS.iter().map(|(kind, when)| format!("\n- `{}`: {when}", type_of(kind)));
    schema.insert("description".to_owned(), format!("Its kind, for programs:{}", kinds.collect::<String>()).into());
    schema.insert("format".to_owned(), "uri".into());
    schema.insert("examples".to_owned(), KINDS.iter().map(|(kind, _)| type_of(kind)).collect());
}

impl Problem {
    /// All bytes of an answer after which the connection is closed.
    pub(crate) fn into_last_answer(self) -> Bytes {
        let body = serde_json::to_string(&self).expect("a problem has text keys and memory does not fail");
        let (status, length) = (self.status(), body.len());
        let text = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {PROBLEM_TYPE}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        );
        text.into()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self).expect("a problem has text keys and memory does not fail");
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.0.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_TYPE));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.extend(self.0.headers);
        response
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        let (status, slug, title) = match refusal.kind {
            RefusalKind::Invalid => (StatusCode::UNPROCESSABLE_ENTITY, "invalid", "The content is not acceptable"),
            RefusalKind::NotFound => (StatusCode::NOT_FOUND, "not-found", "Not found"),
            RefusalKind::NotCleared => (StatusCode::FORBIDDEN, "forbidden", "Not allowed"),
            RefusalKind::NotOwner => (StatusCode::FORBIDDEN, "not-owner", "This member may not write it"),
            RefusalKind::Conflict => (StatusCode::CONFLICT, "conflict", "It does not fit what is there"),
            RefusalKind::Stale => (StatusCode::PRECONDITION_FAILED, "stale", "It was changed since"),
            RefusalKind::StoreFull => (StatusCode::INSUFFICIENT_STORAGE, "store-full", "The disk is full"),
            RefusalKind::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy", "Not now"),
            RefusalKind::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable", "Not available"),
            RefusalKind::Fault => (StatusCode::INTERNAL_SERVER_ERROR, "fault", "The node failed"),
        };
        let mut problem = Problem::new(status, slug, title, refusal.detail);
        problem.0.field = refusal.field;
        problem.0.limit = refusal.limit;
        problem.0.remedy = refusal.remedy;
        if status == StatusCode::SERVICE_UNAVAILABLE {
            problem = problem.with_retry_after(1);
        }
        problem
    }
}

impl From<DraftError> for Problem {
    fn from(error: DraftError) -> Problem {
        // An error of the whole is one of JSON, before any field was looked at.
        let problem = if error.field.is_empty() {
            Problem::bad_request(format!("the body {}", error.problem))
        } else {
            Problem::field(&error.field, format!("{} {}", error.field, error.problem))
        };
        problem.with_remedy(error.remedy)
    }
}

impl From<FilterError> for Problem {
    fn from(error: FilterError) -> Problem {
        let problem = Problem::parameter(error.field().unwrap_or("filter"), error.to_string());
        match error {
            FilterError::BadLength { .. } => problem.with_limit(vatra_stream::FILTER_VALUE_BYTES_MAX as u64),
            FilterError::TooMany => problem.with_limit(vatra_stream::FILTER_CONDITIONS_MAX as u64),
            _ => problem,
        }
    }
}

impl From<CursorError> for Problem {
    fn from(error: CursorError) -> Problem {
        let remedy = match &error {
            CursorError::Malformed { .. } => "send the cursor as it came, or from=start",
            CursorError::ForeignStore { .. } => "go back to the node that gave it, or begin with from=start",
            CursorError::BeyondEnd { .. } => "begin with from=start",
        };
        let problem = match error {
            CursorError::Malformed { .. } => Problem::parameter("cursor", error.to_string()),
            _ => {
                let title = "The cursor cannot be used here";
                Problem::new(StatusCode::CONFLICT, "cursor", title, error.to_string()).with_field("cursor")
            }
        };
        problem.with_remedy(remedy)
    }
}

impl From<SubscribeError> for Problem {
    fn from(error: SubscribeError) -> Problem {
        match error {
            SubscribeError::Full { max } => Problem::busy(error.to_string()).with_limit(max as u64),
        }
    }
}
