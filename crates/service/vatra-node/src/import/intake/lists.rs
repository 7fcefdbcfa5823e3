//! The safeguards of a polled list, whose shards arrive together (docs/design/imports.md).

mod division;
mod edits;

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{ImportItem, ImportReport, ItemContent, NoticeKind};
use vatra_formats::identity::{fingerprint, is_list};
use vatra_protocol::RecordId;
use vatra_runtime::clock::wall;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;
use vatra_sources::PollError;

use self::edits::{Ancestry, Inheritance};
use super::{Intake, store_error};
use crate::import::pipeline::Import;
use crate::read::{ImportScope, ListShard, ShardAudiences};
use crate::records::ItemAudiences;
use crate::sink_trust::source_name;

/// Number of values that a list can lose without a review, even if they are more than half of it.
const ABSENT_VALUES_MAX: usize = 10;
/// Maximum number of sources whose edits a list inherits.
const CONTINUED_SOURCES_MAX: usize = 4;

/// The edits that the alerts of a list must inherit once it has been imported.
#[derive(Default)]
pub(super) struct InheritedEdits {
    by_item: BTreeMap<String, Inheritance>,
    /// The audiences that those alerts can have.
    audiences: ShardAudiences,
    /// The strictest label that a shard has inherited.
    pub(super) label: Option<Tlp>,
}

impl Intake<'_> {
    /// Compares a list with its alerts before it is imported, and leaves out the values whose edits it inherits. Does
    /// nothing if `items` are not a list.
    pub(super) async fn inspect_list(
        &mut self,
        items: &mut [ImportItem],
        import: &mut Import<'_>,
        is_repeat: bool,
    ) -> Result<InheritedEdits, PollError> {
        let mut drafts = BTreeMap::new();
        for item in items.iter_mut().filter(|item| is_list(&item.external_id)) {
            if let ItemContent::Alert(draft) = &mut item.content {
                drafts.insert(item.external_id.clone(), &mut **draft);
            }
        }
        if drafts.is_empty() {
            return Ok(InheritedEdits::default());
        }

        let label = self
            .address_shards(&mut drafts)
            .await
            .map_err(store_error)?;

        let mut audiences = BTreeMap::new();
        let mut candidates = ShardAudiences::new();
        for (item, draft) in &drafts {
            let records = &self.sources.records;
            let found = records
                .item_audiences(self.caller, draft.audience.as_deref(), import.keep)
                .map_err(PollError::temporary)?;
            let all = found.candidates().map(Option::<&_>::cloned).collect();
            candidates.insert(item.clone(), all);
            audiences.insert(item.clone(), found);
        }

        let reader = self.sources.catalog.fully_cleared_reader();
        let shards = reader.list_shards(candidates).await.map_err(store_error)?;
        self.report.needs_renewal = shards.values().any(ListShard::needs_renewal);

        let after: usize = drafts.values().map(|draft| draft.indicators.len()).sum();
        let mut inherited = self.withhold_edits(&mut drafts, import, &audiences).await?;
        inherited.label = label;

        if self.config.review {
            let items = drafts.keys().map(|id| fingerprint(id)).collect();
            self.report.oldest_release = self.oldest_release(items).await?;
            return Ok(inherited);
        }

        // A truncated download looks like a list that has lost most of its values.
        let before: usize = shards.values().map(|shard| shard.values).sum();
        let lost = before.saturating_sub(after);
        let needs_review = lost > before / 2 && (after == 0 || lost > ABSENT_VALUES_MAX);
        if !needs_review {
            return Ok(inherited);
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

        Ok(inherited)
    }

    /// Writes the `inherited` edits to the alerts that exist. Those that wait for review get them with a later version.
    pub(super) async fn repeat_edits(&self, inherited: InheritedEdits) -> Result<(), PollError> {
        let InheritedEdits {
            by_item, audiences, ..
        } = inherited;
        if by_item.is_empty() {
            return Ok(());
        }

        let reader = self.sources.catalog.fully_cleared_reader();
        let shards = reader.list_shards(audiences).await.map_err(store_error)?;

        // A copy can have a label that its source could not write.
        let caller = self.cleared_caller();
        for (item, inheritance) in by_item {
            if let Some(shard) = shards.get(&item) {
                inheritance
                    .write(&self.sources.records, &caller, shard.alert)
                    .await
                    .map_err(store_error)?;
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

    /// Adapts `drafts` to what people have done in the alerts that their values come from.
    async fn withhold_edits(
        &mut self,
        drafts: &mut BTreeMap<String, &mut AlertDraft>,
        import: &Import<'_>,
        audiences: &BTreeMap<String, ItemAudiences>,
    ) -> Result<InheritedEdits, PollError> {
        // The earlier source is removed soon, so its name must be remembered.
        if self.report.last_success.is_none() {
            self.report.continues = self.sources_with_same_document();
        }

        let mut sources = self.report.continues.clone();
        sources.push(self.name().to_owned());
        let reader = self.sources.catalog.fully_cleared_reader();
        let edits = reader.list_edits(sources).await.map_err(store_error)?;
        for draft in drafts.values_mut() {
            edits.erased.unblock(draft);
        }
        if edits.shards.is_empty() {
            return Ok(InheritedEdits::default());
        }

        // An alert that lacks one of the list's readers is about to get a successor, which must inherit from it.
        let mut kept = ShardAudiences::new();
        for (item, audiences) in audiences {
            let all = audiences.candidates();
            let remaining = all.filter(|audience| !import.replaces_list(audiences, *audience));
            kept.insert(item.clone(), remaining.map(Option::<&_>::cloned).collect());
        }
        let current = reader.list_shards(kept.clone()).await;

        let ancestry = Ancestry {
            current: &current.map_err(store_error)?,
            edited: &edits.shards,
            audiences: &kept,
        };
        Ok(InheritedEdits {
            by_item: ancestry.withhold_edits(drafts),
            audiences: kept,
            label: None,
        })
    }

    /// Returns the names of the site's other sources that read the same document as this one.
    fn sources_with_same_document(&self) -> Vec<String> {
        let others = self.sources.context.site().read(|state| {
            let all = state.subscriptions.keys();
            Vec::from_iter(all.filter(|key| *key != self.key).cloned())
        });

        let mut names = Vec::new();
        for key in &others {
            let connectors = &self.sources.connectors;
            let (Some(name), Ok(other)) = (source_name(key), connectors.find(key)) else {
                continue;
            };

            let inspection = connectors.inspect(key, &other);
            let config = inspection.opened.as_ref().and_then(|it| it.source());
            if config.is_some_and(|it| it.url == self.config.url && it.sheet == self.config.sheet) {
                names.push(name.to_owned());
            }
        }

        names.truncate(CONTINUED_SOURCES_MAX);
        names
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
