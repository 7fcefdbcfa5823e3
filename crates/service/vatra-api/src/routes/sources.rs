//! Handlers for sources and imports.

use vatra_api_types::routes::{
    ImportAlarms, ImportItems, ListSources, PutSource, RemoveSource, RunSource,
};
use vatra_api_types::{ImportReport, ReaderList, SectorList, SourceList, SourceStatus};
use vatra_node::import::AlarmSettings;
use vatra_runtime::caller::Caller;

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn list(call: Call, _: ListSources) -> Handled<SourceList> {
    let items = call
        .node()
        .sources()
        .list()
        .into_iter()
        .map(|source| redact_for(&call.caller, source))
        .collect();
    Ok(Reply::json(&SourceList { items }))
}

pub(crate) async fn put(call: Call, PutSource { name, body }: PutSource) -> Handled<SourceStatus> {
    let name = name.checked()?;
    Ok(Reply::json(
        &call.node().sources().put(&call.caller, name, body).await?,
    ))
}

pub(crate) async fn run(
    call: Call,
    RunSource { name, approve }: RunSource,
) -> Handled<SourceStatus> {
    if approve {
        call.caller.check_role(vatra_api_types::Role::Admin)?;
    }
    let approver = approve.then_some(&call.caller);
    let source = call.node().sources().run(name.checked()?, approver).await?;
    Ok(Reply::json(&redact_for(&call.caller, source)))
}

pub(crate) async fn remove(
    call: Call,
    RemoveSource { name }: RemoveSource,
) -> Handled<SourceStatus> {
    let source = call
        .node()
        .sources()
        .remove(&call.caller, name.checked()?)
        .await?;
    Ok(Reply::json(&redact_for(&call.caller, source)))
}

pub(crate) async fn import(call: Call, ImportItems { body }: ImportItems) -> Handled<ImportReport> {
    let _slot = call.api.shared.pools.bulk.acquire(&call.caller, 1)?;
    let report = call
        .node()
        .imports()
        .import_file(&call.caller, body)
        .await?;
    Ok(Reply::json(&report))
}

/// Takes no slot of the pool for bulk imports, because an alarm must not wait for a catalogue.
pub(crate) async fn import_alarms(
    call: Call,
    ImportAlarms {
        tlp,
        to,
        sector,
        body,
    }: ImportAlarms,
) -> Handled<ImportReport> {
    let audience = to.map(ReaderList::checked).transpose()?;
    let sectors = sector.map(SectorList::checked).transpose()?;
    let settings = AlarmSettings {
        tlp,
        audience: audience.unwrap_or_default(),
        sectors: sectors.unwrap_or_default(),
    };

    let report = call
        .node()
        .imports()
        .import_alarms(&call.caller, &body.0, settings)
        .await?;
    Ok(Reply::json(&report))
}

/// Removes everything that names an item or its readers if the client's clearance is lower than the source's label.
fn redact_for(caller: &Caller, mut source: SourceStatus) -> SourceStatus {
    if !caller.is_cleared_for(source.tlp) {
        source.audience = None;
        source.left_out.clear();
        if let Some(failure) = &mut source.failing {
            failure.reason = "the reason requires a higher clearance".to_owned();
        }
        for problem in &mut source.problems {
            problem.item = String::new();
            problem.reason = String::new();
        }
    }
    source
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_api_types::Role;
    use vatra_schema::enums::Tlp;

    use super::*;

    #[test]
    fn status_of_a_source_names_items_and_readers_only_to_a_cleared_client() {
        let at = "2027-01-04T00:00:00Z";
        let source = json!({
            "name": "feed", "kind": "misp", "origin": "https://misp.example", "tlp": "amber", "audience": ["secret"],
            "created_by": {"node": "ua1", "token": "admin"}, "pending": false, "stalled": false, "last_poll": {},
            "failing": {"since": at, "reason": "secret"},
            "left_out": {"secret": 1},
            "problems": [{"kind": "rejected", "item": "secret", "reason": "secret", "at": at}],
        });
        let source: SourceStatus = serde_json::from_value(source).unwrap();

        for (clearance, secrets) in [(Tlp::Amber, 5), (Tlp::Green, 0)] {
            let shown = redact_for(&Caller::new("desk", Role::Admin, clearance), source.clone());
            let text = json!(shown).to_string();
            assert_eq!(text.matches("secret").count(), secrets, "{text}");
        }
    }
}
