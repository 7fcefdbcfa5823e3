//! The safeguards of a polled list, whose shards arrive together (ADR 0123).

use std::collections::BTreeMap;

use vatra_api_types::{ImportItem, ImportReport, ItemContent, NoticeKind};
use vatra_formats::identity::is_list;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_sources::PollError;

use super::{Intake, store_error};
use crate::import::pipeline::Import;
use crate::read::ListShard;

/// Number of values that a list can lose without a review, even if they are more than half of it.
const ABSENT_VALUES_MAX: usize = 10;

impl Intake<'_> {
    /// Compares a list with its alerts before it is imported. Does nothing if `items` are not a list.
    pub(super) async fn inspect_list(
        &mut self,
        items: &mut [ImportItem],
        import: &mut Import<'_>,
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

        let audience = self
            .sources
            .records
            .resolve_audience(self.caller, &mut self.config.audience.clone())
            .map_err(PollError::temporary)?;
        let reader = self.sources.catalog.fully_cleared_reader();
        let shards = reader
            .list_shards(drafts.keys().cloned().collect(), audience)
            .await
            .map_err(store_error)?;

        self.report.needs_renewal = shards.values().any(ListShard::needs_renewal);
        self.report_lost_edits(&drafts, &shards).await?;

        // A truncated download looks like a list that has lost most of its values.
        let before: usize = shards.values().map(|shard| shard.values).sum();
        let after: usize = drafts.values().map(|draft| draft.indicators.len()).sum();
        let lost = before.saturating_sub(after);
        let needs_review = lost > before / 2 && (after == 0 || lost > ABSENT_VALUES_MAX);
        if needs_review && !self.config.review {
            let problem = format!(
                "has shrunk from {before} to {after} values; decide about the removals in the inbox"
            );
            self.hold_back_removals(items, import, &problem);
        }

        Ok(())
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

    /// Makes the removals from a list wait for review. Its additions apply at once.
    fn hold_back_removals(
        &mut self,
        items: &mut [ImportItem],
        import: &mut Import<'_>,
        problem: &str,
    ) {
        for item in items {
            import.for_review.push(item.clone());
            import.report.counts.submitted += 1;
            self.report
                .add_problem(NoticeKind::Undecided, &item.external_id, problem, wall());
            if let ItemContent::Alert(draft) = &mut item.content {
                draft.source_partial = true;
            }
        }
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
