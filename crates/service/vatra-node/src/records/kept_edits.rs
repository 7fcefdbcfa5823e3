//! Storage of the [decisions of people](KeptEdits) that must outlive an imported alert.

use vatra_api_types::{IfMatch, ServiceError};
use vatra_core::ImportHistory;
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_schema::view::View;

use super::{NewAlert, OnExisting, Records};
use crate::read::{KeptEdits, Verdict, VisibleRecords, origins_key};

impl Records {
    /// Adds `edits` to the notes under `key`. `caller` must be cleared for every label.
    pub(crate) async fn keep_edits(
        &self,
        caller: &Caller,
        key: RecordId,
        edits: KeptEdits,
    ) -> Result<(), ServiceError> {
        let stored = self.catalog.fully_cleared_reader().edit_notes(key).await?;
        for (draft, nonce) in edits.into_notes(self.context.member, key, &stored) {
            let note = NewAlert {
                draft,
                nonce: Some(nonce),
                on_existing: OnExisting::Keep,
            };
            self.create_alert(caller, note, IfMatch::default()).await?;
        }

        Ok(())
    }

    /// Records the indicators that people have removed from `alert`, if it was imported. Its readdressed copy shows no trace
    /// of them, and may outlive it.
    pub(super) async fn keep_removals(
        &self,
        caller: &Caller,
        alert: RecordId,
    ) -> Result<(), ServiceError> {
        let reader = self.catalog.fully_cleared_reader();
        let removals = reader.read_unaudited(move |records| removals_from(records, alert));
        let removals = removals.await?;

        let caller = Caller::unrestricted(caller.name());
        self.keep_edits(&caller, origins_key(alert), removals).await
    }
}

fn removals_from(records: &VisibleRecords<'_>, id: RecordId) -> anyhow::Result<KeptEdits> {
    let (views, snapshot) = records.unchecked_store()?;
    let Some(View::Alert(alert)) = views.whole_view(&snapshot, id)? else {
        return Ok(KeptEdits::default());
    };
    if alert.source().is_none() && alert.supersedes.is_empty() {
        return Ok(KeptEdits::default());
    }

    let history = ImportHistory::read(views, &snapshot, &alert)?;
    let kept = KeptEdits::of(&alert, &history);
    let imported = history.imported("indicators").map(|(iid, _)| iid);
    let removed = imported.filter(|iid| kept.verdict(iid) == Some(Verdict::Removed));
    Ok(KeptEdits::about(removed, Verdict::Removed))
}
