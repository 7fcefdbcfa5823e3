//! Responses that alerts and contacts have in common.

use axum::http::header::{ETAG, LOCATION};
use vatra_api_types::{IfMatch, Problem, ServiceError, ServiceErrorKind, WriteResult};
use vatra_node::read::{RecordReader, ViewJson};
use vatra_protocol::RecordId;
use vatra_schema::RecordKind;

use crate::response::{Handled, JSON, Reply};

/// Builds the response to an update of the record `id`.
///
/// If the client sent `If-Match`, a successful response carries the new `ETag`. A failed precondition returns 412 with
/// the current record.
pub(crate) async fn update_reply(
    reader: RecordReader,
    id: RecordId,
    kind: RecordKind,
    if_match: &IfMatch,
    outcome: Result<WriteResult, ServiceError>,
) -> Handled<WriteResult> {
    let written = match outcome {
        Ok(written) => written,
        Err(error) if error.kind == ServiceErrorKind::Stale => {
            let current = reader.current_view(id, kind).await?;
            return Err(stale_problem(error, current));
        }
        Err(error) => return Err(error.into()),
    };

    let mut reply = Reply::json(&written);
    if if_match.0.is_some()
        && let Some(version) = reader.version(id, kind).await?
    {
        reply = reply.with_header(ETAG, etag(&version));
    }

    Ok(reply)
}

fn stale_problem(error: ServiceError, current: Option<ViewJson>) -> Problem {
    let problem = Problem::from(error);
    let Some(view) = current else { return problem };

    let problem = problem.with_current(&view.json);
    match etag(&view.version).parse() {
        Ok(tag) => problem.with_header(ETAG, tag),
        Err(_) => problem,
    }
}

/// Builds a response with a record's view and its `ETag`.
pub(crate) fn view_reply<T>(view: &ViewJson) -> Reply<T> {
    Reply::encoded(JSON, view.json.to_vec()).with_header(ETAG, etag(&view.version))
}

/// Returns the entity tag of a record.
///
/// It covers only the record's core section, so member responses do not invalidate an editor's `If-Match`.
fn etag(version: &str) -> String {
    format!("\"{version}\"")
}

/// Completes the response to a create request with the record's location, and with status 201 if the record is new.
pub(crate) fn located<T>(reply: Reply<T>, collection: &str, written: &WriteResult) -> Reply<T> {
    reply
        .created(written.created)
        .with_header(LOCATION, format!("{collection}/{}", written.id))
}
