//! Detection of refusals that the client receives as 404, because it may not read the object.

use uuid::Uuid;
use vatra_api_types::routes::Operation;
use vatra_node::NodeHandle;
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;

use crate::blocking::blocking;

/// Returns the ID of the record or submission that `path` names, if it exists and `caller` may not read it.
///
/// `path` is the path parameter of the request. For TAXII and the feeds, it has several segments.
pub(super) async fn find(
    node: &NodeHandle,
    caller: &Caller,
    operation: Operation,
    path: &str,
) -> Option<String> {
    if matches!(
        operation,
        Operation::ReadSubmission
            | Operation::PreviewRelease
            | Operation::ReleaseSubmission
            | Operation::RejectSubmission
    ) {
        let id = path.parse::<Uuid>().ok()?.to_string();
        let label = node.inbox().unchecked_label(&id).await?;
        return (!caller.is_cleared_for(label)).then_some(id);
    }

    let reader = node.reader(caller);
    if let Some(record) = path
        .split(['/', '.'])
        .find_map(|segment| segment.parse::<RecordId>().ok())
    {
        return reader
            .unchecked_is_forbidden(record)
            .then(|| record.to_string());
    }

    // A STIX ID ends with a UUID, and a MISP event is named by one.
    let uuid: Uuid = match operation {
        Operation::Taxii => path
            .split('/')
            .find_map(|segment| segment.split_once("--")?.1.parse().ok())?,
        Operation::Feed => path
            .split(['/', '.'])
            .find_map(|segment| segment.parse().ok())?,
        _ => return None,
    };
    let record = blocking(move || Ok(reader.unchecked_owner_of(uuid)))
        .await
        .ok()??;

    Some(record.to_string())
}
