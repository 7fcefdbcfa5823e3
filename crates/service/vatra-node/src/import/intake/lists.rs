//! The safeguards of a polled list, whose shards arrive together (ADR 0123).

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{ImportItem, ImportReport, ItemContent, NoticeKind};
use vatra_formats::identity::{fingerprint, is_list};
use vatra_protocol::RecordId;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_sources::PollError;

use super::{Intake, store_error};
use crate::import::pipeline::Import;
use crate::read::{ImportScope, ListShard};

/// Number of values that a list can lose without a review, even if they are more than half of it.
const ABSENT_VALUES_MAX: usize = 10;

impl Intake<'_> {
    /// Compares a list with its alerts before it is imported. Does nothing if `items` are not a list.
    pub(super) async fn inspect_list(
        &mut self,
        items: &mut [ImportItem],
        import: &mut Import<'_>,
        is_repeat: bool,
    ) -> Result<(), PollError> {
        let mut drafts = BTreeMap::new();
        for item in items.iter().filter(|item| is_list(&item.external_id)) {
            if let ItemContent::Alert(draft) = &item.content {
                drafts.insert(item.external_id.clone(), &**draft);
            }
        }
        if drafts.is_empty() {
            return Ok(());
        }

        let audiences = self
            .sources
            .records
            .item_audiences(self.caller, self.config.audience.as_deref(), import.keep)
            .map_err(PollError::temporary)?;
        let candidates = audiences.candidates().map(Option::<&_>::cloned).collect();

        let reader = self.sources.catalog.fully_cleared_reader();
        let shards = reader
            .list_shards(drafts.keys().cloned().collect(), candidates)
            .await
            .map_err(store_error)?;

        self.report.needs_renewal = shards.values().any(ListShard::needs_renewal);
        self.report_lost_edits(&drafts, &shards).await?;

        if self.config.review {
            let items = drafts.keys().map(|id| fingerprint(id)).collect();
            self.report.oldest_release = self.oldest_release(items).await?;
            return Ok(());
        }

        // A truncated download looks like a list that has lost most of its values.
        let before: usize = shards.values().map(|shard| shard.values).sum();
        let after: usize = drafts.values().map(|draft| draft.indicators.len()).sum();
        let lost = before.saturating_sub(after);
        let needs_review = lost > before / 2 && (after == 0 || lost > ABSENT_VALUES_MAX);
        if !needs_review {
            return Ok(());
        }

        let problem = format!(
            "has shrunk from {before} to {after} values; decide about the removals in the inbox"
        );
        for item in items {
            if !is_repeat {
                import.for_review.push(item.clone());
                import.report.counts.submitted += 1;
                self.report
                    .add_problem(NoticeKind::Undecided, &item.external_id, &problem, wall());
            }

            // The additions apply at once.
            if let ItemContent::Alert(draft) = &mut item.content {
                draft.source_partial = true;
            }
        }

        Ok(())
    }

    /// Returns the active alert of `items` that was edited longest ago, whichever audience its reviewer chose.
    async fn oldest_release(&self, items: BTreeSet<u64>) -> Result<Option<RecordId>, PollError> {
        let reader = self.sources.catalog.fully_cleared_reader();
        let holders = reader
            .holders(items.clone(), ImportScope::All)
            .await
            .map_err(store_error)?;

        let mut alerts = holders.of(items);
        alerts.retain(|alert| !alert.status.is_terminal() && alert.source() == Some(self.name()));
        let oldest = alerts.iter().min_by_key(|alert| alert.modified_at);
        Ok(oldest.map(|alert| alert.id))
    }

    /// Reports the edits of people that do not follow their values into new shards.
    async fn report_lost_edits(
        &mut self,
        drafts: &BTreeMap<String, &AlertDraft>,
        shards: &BTreeMap<String, ListShard>,
    ) -> Result<(), PollError> {
        let new_shards = drafts.iter().filter(|(id, _)| !shards.contains_key(*id));
        let indicators = new_shards.flat_map(|(_, draft)| &draft.indicators);
        let moved = Vec::from_iter(indicators.map(|indicator| indicator.iid.clone()));
        if moved.is_empty() {
            return Ok(());
        }

        let reader = self.sources.catalog.fully_cleared_reader();
        for ListShard { alert, .. } in shards.values() {
            let count = reader
                .count_local_edits(*alert, moved.clone())
                .await
                .map_err(store_error)?;
            if count == 0 {
                continue;
            }

            // Under the ID of its item, the problem would be cleared by the next version of the list.
            let name = format!("edits of {alert}");
            let problem = format!(
                "the list has grown, and {count} value(s) that people had removed or edited move to a new alert without \
                 those edits; find them with `vatra alert show {alert} --history`, and repeat the edits"
            );
            self.report
                .add_problem(NoticeKind::Undecided, &name, &problem, wall());
        }

        Ok(())
    }
}

/// Fails if the node has refused a version of a list, for example because its alert is full.
///
/// Other sources skip such an item and continue. A list has no other items, so its source has stopped working.
pub(super) fn check_stored(report: &ImportReport) -> Result<(), PollError> {
    let refusal = report.problems.iter().find(|notice| {
        is_list(&notice.external_id)
            && notice.kind == NoticeKind::Rejected
            && notice.error_kind.is_some()
    });
    let Some(refusal) = refusal else {
        return Ok(());
    };

    let reason = format!(
        "{} was rejected, so the blocklists no longer follow the list; if its alert is full, renew the list",
        refusal.external_id
    );
    Err(PollError::temporary(reason).partial())
}

#[cfg(test)]
mod tests {
    use vatra_core::local::LocalError;
    use vatra_runtime::errors::service_error;
    use vatra_schema::enums::AlertStatus;

    use super::*;
    use crate::import::report::ItemName;

    #[test]
    fn full_list_fails_its_poll_but_an_ended_one_does_not() {
        let fails = |external_id: &str, error| {
            let name = ItemName {
                location: "file".to_owned(),
                external_id: external_id.to_owned(),
            };
            let mut report = ImportReport::default();
            name.report_refusal(service_error(error), &mut report)
                .expect("the cause is the item");
            check_stored(&report).is_err()
        };

        assert!(fails("list:feed#2", LocalError::NoEffect));
        assert!(!fails(
            "list:feed",
            LocalError::Ended(AlertStatus::Resolved)
        ));
        assert!(!fails("misp:1", LocalError::NoEffect));
    }
}
