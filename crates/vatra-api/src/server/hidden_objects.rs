//! Detection of refusals that the client receives as 404, because the object exceeds its clearance.

use uuid::Uuid;
use vatra_api_types::routes::Operation;
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordId, RecordKind};

use crate::context::ApiState;
use crate::inbox::label_of;
use crate::service::{ArchiveEntry, ArchiveQuery, Caller, Dating, Service, blocking};

/// Returns the id of the record or submission that `path` names, if it exists and `caller` is not cleared for it.
///
/// `path` is the path parameter of the request. For TAXII and the feeds, it has several segments.
pub(super) async fn find<S: Service>(
    state: &ApiState<S>,
    caller: &Caller,
    operation: Operation,
    path: &str,
) -> Option<String> {
    let clearance = caller.clearance();
    if matches!(
        operation,
        Operation::ReadSubmission | Operation::ReleaseSubmission | Operation::RejectSubmission
    ) {
        let id = path.parse::<Uuid>().ok()?.to_string();
        return (label_of(&state.inbox, &id).await? > clearance).then_some(id);
    }
    if let Some(record) = path
        .split(['/', '.'])
        .find_map(|segment| segment.parse::<RecordId>().ok())
    {
        return (state.service.summary_of(record)?.tlp > clearance).then(|| record.to_string());
    }
    // A STIX id ends with a UUID, and a MISP event is named by one. Both are derived from the record id, except
    // that an imported event keeps its own.
    let uuid: Uuid = match operation {
        Operation::Taxii => path
            .split('/')
            .find_map(|segment| segment.split_once("--")?.1.parse().ok())?,
        Operation::Feed => path
            .split(['/', '.'])
            .find_map(|segment| segment.parse().ok())?,
        _ => return None,
    };
    let found = blocking(state.service.archive(), move |archive| {
        let import = if operation == Operation::Feed {
            archive.event_uuids(Tlp::Red)?.holder(uuid)
        } else {
            None
        };
        let predicate = &|entry: &ArchiveEntry| {
            entry.summary.tlp > clearance
                && (entry.may_contain(&uuid) || import == Some(entry.record))
        };
        let scopes = [
            (RecordKind::Alert, false),
            (RecordKind::Contact, false),
            (RecordKind::Alert, true),
        ];
        Ok(scopes.into_iter().find_map(|(kind, is_exercise)| {
            let query = ArchiveQuery {
                kind,
                is_exercise,
                clearance: Tlp::Red,
                filter: None,
                dating: Dating::LastChange,
                predicate,
                newest_first: true,
                limit: 1,
            };
            archive.select(&query).pop()
        }))
    });
    Some(found.await.ok()??.record.to_string())
}
