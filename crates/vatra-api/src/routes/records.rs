//! Responses that alerts and contacts have in common.

use axum::http::header::{ETAG, LOCATION};
use vatra_api_types::{IfMatch, Problem, Receipt, ServiceError, ServiceErrorKind};

use crate::response::{Handled, JSON, Reply};
use crate::service::ViewJson;

/// Builds the response to an update.
///
/// If the client sent `If-Match`, a successful response carries the new `ETag`. A failed precondition returns 412 with
/// the current record. `read` fetches the record and is called only in these two cases.
pub(crate) async fn update_reply<F>(
    if_match: &IfMatch,
    outcome: Result<Receipt, ServiceError>,
    read: impl FnOnce() -> F,
) -> Handled<Receipt>
where
    F: Future<Output = Result<Option<ViewJson>, ServiceError>>,
{
    match outcome {
        Ok(receipt) => {
            let current = if if_match.0.is_some() {
                read().await?
            } else {
                None
            };
            Ok(current.iter().fold(Reply::json(&receipt), |reply, view| {
                reply.with_header(ETAG, etag(view))
            }))
        }
        Err(error) if error.kind == ServiceErrorKind::Stale => {
            let current = read().await?;
            let problem = Problem::from(error);
            Err(match current {
                Some(view) => etag(&view)
                    .parse()
                    .into_iter()
                    .fold(problem.with_current(&view.json), |problem, tag| {
                        problem.with_header(ETAG, tag)
                    }),
                None => problem,
            })
        }
        Err(error) => Err(error.into()),
    }
}

/// Builds a response with a record's view and its `ETag`.
pub(crate) fn view_reply<T>(view: &ViewJson) -> Reply<T> {
    Reply::encoded(JSON, view.json.to_vec()).with_header(ETAG, etag(view))
}

/// Returns the entity tag of a record.
///
/// It covers only the record's core section, so member responses do not invalidate an editor's `If-Match`.
fn etag(view: &ViewJson) -> String {
    format!("\"{}\"", view.version)
}

/// Completes the response to a create request with the record's location, and with status 201 if the record is new.
pub(crate) fn located<T>(reply: Reply<T>, collection: &str, receipt: &Receipt) -> Reply<T> {
    reply
        .created(receipt.created)
        .with_header(LOCATION, format!("{collection}/{}", receipt.id))
}
