//! Handlers for the alert routes. Bulk publishing is in the `bulk` module.

use axum::http::header::{ETAG, IF_MATCH, LOCATION};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use futures::FutureExt as _;
use schemars::JsonSchema;
use serde::Deserialize;
use vatra_model::draft::{AlertDraft, AlertPatch, ResponseDraft, json};
use vatra_model::schema::string_schemas::Line;
use vatra_model::view::with_field;
use vatra_model::{RecordId, RecordKind};
use vatra_stream::FILTER_KEYS;

use crate::api::{Api, Call, json_response, to_json_response};
use crate::audiences::patch_problem;
use crate::auth::Caller;
use crate::error::{ServiceError, ServiceErrorKind};
use crate::limits::{PAGE_BYTES_MAX, PAGE_CHUNK_BYTES, REASON_CHARS_MAX};
use crate::pages::{self, Chunk, ReadChunk};
use crate::problem::Problem;
use crate::service::{
    CloseAction, HistoryQuery, IDEMPOTENCY_KEY_BYTES_MAX, IfMatch, ListQuery, NewAlert, OnExisting, Page, Receipt,
    Service, ViewJson, idempotent_nonce,
};

/// Maximum number of entity tags in an `If-Match` header.
const VERSIONS_MAX: usize = 16;

pub(crate) async fn create<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    let mut parameters = call.parameters()?;
    let is_preview = parameters.take_flag("preview")?;
    let on_existing = if parameters.take_flag("republish")? { OnExisting::Republish } else { OnExisting::Keep };
    parameters.finish(&["preview", "republish"])?;
    let nonce = call.nonce()?;
    let draft = AlertDraft::from_json(&call.json_body().await?)?;
    if is_preview {
        return Ok(to_json_response(StatusCode::OK, &call.service().preview_alert(&call.caller, draft).await?));
    }
    let receipt =
        call.service().create_alert(&call.caller, NewAlert { draft, nonce, on_existing }, IfMatch::default()).await?;
    Ok(create_response(&receipt, "/api/v1/alerts"))
}

/// Creates or updates (upserts) the alert with the external id given in the path.
pub(crate) async fn put<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let if_match = if_match(call.request.headers())?;
    let external_id = call.path_parameter("id").to_owned();
    let mut draft = AlertDraft::from_json(&call.json_body().await?)?;
    if draft.external_id.as_ref().is_some_and(|body_id| *body_id != external_id) {
        return Err(Problem::field("external_id", "external_id in the body does not match the id in the path"));
    }
    draft.external_id = Some(external_id);
    draft.check()?;
    let receipt = call
        .service()
        .create_alert(&call.caller, NewAlert { draft, nonce: None, on_existing: OnExisting::Update }, if_match)
        .await?;
    Ok(create_response(&receipt, "/api/v1/alerts"))
}

pub(crate) async fn list<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let query = call.list_query()?;
    pages::records((&call.api, &call.caller), RecordKind::Alert, query).await
}

pub(crate) async fn read<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let view = call.service().alert(id).await?;
    let view = view.filter(|view| view.summary.tlp <= call.caller.clearance());
    let mut view = view.ok_or_else(|| Problem::not_found(format!("alert {id} not found on this node")))?;
    if view.summary.has_conflicts {
        let writers = call.service().conflict_writers(id, call.caller.clearance()).await?;
        view.json = with_field(view.json.to_vec(), "conflict_writers", &writers).into();
    }
    if let Some(claim) = call.service().claim_of(id) {
        view.json = with_field(view.json.to_vec(), "claim", &claim).into();
    }
    Ok(view_response(&view))
}

pub(crate) async fn update<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let if_match = if_match(call.request.headers())?;
    let patch = AlertPatch::from_json(&call.json_body().await?).map_err(patch_problem)?;
    let service = call.service();
    let outcome = service.update_alert(&call.caller, id, patch, if_match.clone()).await;
    update_response(&if_match, outcome, || service.alert(id)).await
}

pub(crate) async fn respond<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let response = ResponseDraft::from_json(&call.json_body().await?)?;
    let receipt = call.service().respond(&call.caller, id, response).await?;
    Ok(to_json_response(StatusCode::OK, &receipt))
}

/// Optional request body for cancelling or resolving an alert.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Closing")]
pub(crate) struct ClosingBody {
    /// Reason, appended to the alert's timeline.
    #[schemars(with = "Option<Line>")]
    reason: Option<String>,
}

pub(crate) async fn close<S: Service>(mut call: Call<S>, closing: CloseAction) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    let body = call.optional_json_body().await?;
    let body = if body.is_empty() { ClosingBody::default() } else { json::parse(&body, &[])? };
    if let Some(reason) = &body.reason {
        check_reason(reason)?;
    }
    let if_match = if_match(call.request.headers())?;
    let service = call.service();
    let outcome = service.close_alert(&call.caller, id, closing, body.reason, if_match.clone()).await;
    update_response(&if_match, outcome, || service.alert(id)).await
}

/// Builds the response to an update.
///
/// If the client sent `If-Match`, a successful response carries the new `ETag`. A failed precondition returns 412 with
/// the current record. `read` fetches the record and is called only in these two cases.
pub(crate) async fn update_response<F>(
    if_match: &IfMatch,
    outcome: Result<Receipt, ServiceError>,
    read: impl FnOnce() -> F,
) -> Result<Response, Problem>
where
    F: Future<Output = Result<Option<ViewJson>, ServiceError>>,
{
    match outcome {
        Ok(receipt) => {
            let mut response = to_json_response(StatusCode::OK, &receipt);
            if if_match.0.is_some()
                && let Some(view) = read().await?
            {
                response.headers_mut().extend(etag(&view.version));
            }
            Ok(response)
        }
        Err(error) if error.kind == ServiceErrorKind::Stale => {
            let current = read().await?;
            let problem = Problem::from(error);
            Err(match current {
                Some(view) => problem.with_current(&view.json, &view.version),
                None => problem,
            })
        }
        Err(error) => Err(error.into()),
    }
}

/// Builds a 200 response with a record view and its `ETag`.
pub(crate) fn view_response(view: &ViewJson) -> Response {
    let mut response = json_response(StatusCode::OK, view.json.to_vec());
    response.headers_mut().extend(etag(&view.version));
    response
}

/// Builds the `ETag` header for `version`.
///
/// The version covers only the record's core section, so member responses do not invalidate an editor's `If-Match`.
pub(crate) fn etag(version: &str) -> Option<(HeaderName, HeaderValue)> {
    HeaderValue::from_str(&format!("\"{version}\"")).ok().map(|value| (ETAG, value))
}

/// Parses the `If-Match` headers into the list of acceptable versions. `*` or no header accepts any version.
pub(crate) fn if_match(headers: &HeaderMap) -> Result<IfMatch, Problem> {
    let mut versions = Vec::new();
    for value in headers.get_all(IF_MATCH) {
        for tag in value.to_str().unwrap_or("?").split(',').map(str::trim) {
            if tag == "*" {
                return Ok(IfMatch(None));
            }
            let tag = tag.strip_prefix("W/").unwrap_or(tag);
            let version = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            let version = version.filter(|_| versions.len() < VERSIONS_MAX);
            let version = version.ok_or_else(|| {
                let detail = format!("If-Match must be * or a list of up to {VERSIONS_MAX} quoted ETag values");
                Problem::parameter("If-Match", detail)
            })?;
            versions.push(version.to_owned());
        }
    }
    Ok(IfMatch((!versions.is_empty()).then_some(versions)))
}

pub(crate) async fn history<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let id = call.record_id()?;
    let store = call.api.shared.hub.store_id();
    let mut parameters = call.parameters()?;
    let query = HistoryQuery {
        limit: parameters.take_limit()?,
        after: parameters.take_page_cursor(store)?,
        bytes_max: PAGE_CHUNK_BYTES,
        clearance: call.caller.clearance(),
    };
    parameters.finish(&["limit", "cursor"])?;
    check_readable(&call.api, &call.caller, id).await?;
    let first = read_history(&call.api, id, query).await?;
    let api = call.api.clone();
    let read: ReadChunk = Box::new(move |after, limit| {
        let (api, query) = (api.clone(), HistoryQuery { after: Some(after), limit, ..query });
        async move { read_history(&api, id, query).await }.boxed()
    });
    pages::page_response((&call.api, &call.caller), "{", query.limit, first, read)
}

async fn read_history<S: Service>(api: &Api<S>, id: RecordId, query: HistoryQuery) -> Result<Chunk, Problem> {
    let page = api.shared.service.history(id, query).await?;
    let write =
        |item| serde_json::to_vec(item).expect("history items have string keys, so serialisation cannot fail").into();
    Ok(Page { items: page.items.iter().map(write).collect(), next: page.next, total: page.total })
}

pub(crate) async fn reach<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let id = call.record_id()?;
    check_readable(&call.api, &call.caller, id).await?;
    Ok(to_json_response(StatusCode::OK, &call.service().reach(id).await?))
}

/// Returns 404 if the alert does not exist or exceeds the client's clearance. The two cases are indistinguishable to
/// the client.
pub(crate) async fn check_readable<S: Service>(api: &Api<S>, caller: &Caller, id: RecordId) -> Result<(), Problem> {
    let view = api.shared.service.alert(id).await?;
    match view.filter(|view| view.summary.tlp <= caller.clearance()) {
        Some(_) => Ok(()),
        None => Err(Problem::not_found(format!("alert {id} not found on this node"))),
    }
}

impl<S: Service> Call<S> {
    /// Parses the query parameters shared by list routes: filters, `since`, `cursor` and `limit`.
    pub(crate) fn list_query(&self) -> Result<ListQuery, Problem> {
        let mut parameters = self.parameters()?;
        let query = ListQuery {
            limit: parameters.take_limit()?,
            before: parameters.take_page_cursor(self.api.shared.hub.store_id())?,
            since: parameters.take_since()?,
            filter: parameters.take_filter()?,
            id: parameters.take_id("id")?,
            clearance: self.caller.clearance(),
            is_grouped: parameters.take_flag("grouped")?,
            bytes_max: PAGE_CHUNK_BYTES,
            wants_total: true,
        };
        // Grouping scans the whole list, so read the page in one chunk instead of repeating the scan.
        let bytes_max = if query.is_grouped { PAGE_BYTES_MAX } else { PAGE_CHUNK_BYTES };
        let query = ListQuery { bytes_max, ..query };
        let known: Vec<&str> = ["limit", "cursor", "since", "grouped", "id"].into_iter().chain(FILTER_KEYS).collect();
        parameters.finish(&known)?;
        Ok(query)
    }

    /// Derives the new record's nonce from the `Idempotency-Key` header, if present.
    pub(crate) fn nonce(&self) -> Result<Option<[u8; 16]>, Problem> {
        let key = idempotency_key(self.request.headers())?;
        Ok(key.map(|key| idempotent_nonce(&self.caller, key, 0)))
    }
}

/// Returns the `Idempotency-Key` header, if present.
///
/// Keys are restricted to visible ASCII, so that they read the same in every log and header.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    const NAME: &str = "Idempotency-Key";
    let mut values = headers.get_all(NAME).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let key = value.to_str().ok().filter(|key| key.bytes().all(|b| b.is_ascii_graphic()));
    match (key, values.next()) {
        (Some(key), None) if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) => Ok(Some(key)),
        _ => {
            let detail =
                format!("expected one {NAME} header of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters");
            Err(Problem::parameter(NAME, detail).with_limit(IDEMPOTENCY_KEY_BYTES_MAX as u64))
        }
    }
}

/// Builds the response to a create request: 201 if the record is new, 200 if it already existed.
pub(crate) fn create_response(receipt: &Receipt, collection: &str) -> Response {
    let status = if receipt.created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = to_json_response(status, receipt);
    let location = format!("{collection}/{}", receipt.id);
    if let Ok(location) = HeaderValue::from_str(&location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Checks that `reason` is a non-blank single line of at most `REASON_CHARS_MAX` characters.
pub(crate) fn check_reason(reason: &str) -> Result<(), Problem> {
    let chars = reason.chars().count();
    if reason.trim().is_empty() || chars > REASON_CHARS_MAX || reason.chars().any(char::is_control) {
        let detail = format!("reason must be one line of 1 to {REASON_CHARS_MAX} characters (got {chars})");
        return Err(Problem::field("reason", detail).with_limit(REASON_CHARS_MAX as u64));
    }
    Ok(())
}
