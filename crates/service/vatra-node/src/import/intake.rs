//! The connection between a poll and the pipeline, and the rules for items that a source no longer lists
//! (docs/design/imports.md).
//!
//! A problem with one item is reported and does not stop the source. A problem with the node, such as a full disk, fails
//! the poll, so that the item is offered again.

mod lists;
mod restrictions;

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{
    ImportItem, ImportReport, ItemContent, ItemWithdrawal, NoticeKind, ServiceError, SourceConfig,
    SourceKind,
};
use vatra_formats::Imported;
use vatra_formats::identity::{self, fingerprint};
use vatra_formats::import::cap::Lineage;
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;
use vatra_sources::{Absence, Consumer, Cursor, Document, Inventory, PollError};

use super::chains::Link;
use super::inbox::Proposal;
use super::pipeline::{Import, Mode, Provenance};
use super::plan::{ABSENT, Doubt};
use super::source_report::Report;
use super::versions::Generations;
use super::{Sources, add_left_out, admit};
use crate::delivery::kind;
use crate::read::ImportScope;
use crate::records::Keep;
use crate::sink_trust::source_name;

/// Maximum number of alerts that one poll cancels as absent without a review.
const ABSENT_ALERTS_MAX: usize = 10;

/// The state of one poll.
pub(super) struct Intake<'a> {
    pub(super) sources: &'a Sources,
    /// The source's key in the site's state.
    pub(super) key: &'a str,
    pub(super) generation: u64,
    pub(super) config: &'a SourceConfig,
    pub(super) caller: &'a Caller,
    pub(super) report: Report,
    /// The position at which the poll has begun.
    pub(super) start: Cursor,
}

impl Consumer for Intake<'_> {
    async fn order(&mut self, documents: &[&Document]) -> Result<Vec<usize>, PollError> {
        let links = Vec::from_iter(documents.iter().map(|it| Link::of_document(&it.items)));

        let import = self.begin(self.provenance(None));
        import.order_of(&links).await.map_err(store_error)
    }

    async fn apply(&mut self, document: Document) -> Result<(), PollError> {
        let provenance = self.provenance(document.mark);
        let cleared_caller = self.cleared_caller();
        let mut import = self.begin(provenance.clone());
        add_left_out(&mut import.report, &document.left_out);

        self.link_restricted_updates(&document.items, &import)
            .await
            .map_err(store_error)?;
        let raises = self.prepare_alerts(&document.items).await;
        let raises = raises.map_err(store_error)?;

        let mut items = Vec::new();
        let mut outdated = BTreeSet::new();
        for imported in document.items {
            self.report.clear_problem(&imported.external_id);
            self.report.custody.record_item(imported.source_modified);
            if let Some(item) = admit(imported, self.config.tlp, &mut import.report) {
                // An unpublished edit does not take back the published version that waits for review.
                if !matches!(item.content, ItemContent::Restricted(label) if label <= Tlp::Green) {
                    outdated.insert(fingerprint(&item.external_id));
                }
                items.push(item);
            }
        }

        // The import raises the alert of an accepted version itself. Any other must not look as if it needed a decision.
        let accepted = |item: &ImportItem| matches!(item.content, ItemContent::Alert(_));
        if self.config.review || !items.iter().all(accepted) {
            self.raise_labels(&raises).await.map_err(store_error)?;
        }

        let inherited = self
            .inspect_list(&mut items, &mut import, document.is_repeat)
            .await?;

        // The items are within `--tlp`, but a shard keeps the label that a person has given its values.
        if inherited.label > Some(self.config.tlp) {
            import.caller = &cleared_caller;
        }
        let result = import.run(items).await;

        // The inbox forgets its decisions, so a version that a person has rejected would return to it.
        if document.is_repeat {
            import.for_review.clear();
            import.report.counts.submitted = 0;
            outdated.clear();
        }
        self.record(&document.name, &import.report);
        result.map_err(store_error)?;
        self.repeat_edits(inherited).await?;
        self.raise_labels(&raises).await.map_err(store_error)?;

        if !import.unmatched.is_empty() {
            let waiting = self
                .sources
                .inbox
                .waiting_indicators(self.name())
                .await
                .map_err(inbox_error)?;
            import
                .unmatched
                .retain(|item| waiting.contains(&item.external_id));
            import.for_review.append(&mut import.unmatched);
        }

        let stored = lists::check_stored(&import.report);
        self.update_inbox(import, &provenance, outdated).await?;
        stored
    }

    async fn reconcile(&mut self, absence: Absence) -> Result<(), PollError> {
        let Absence {
            mut absent,
            listed,
            is_rolling,
        } = absence;
        let scope = if is_rolling {
            ImportScope::Warnings
        } else {
            ImportScope::All
        };
        let reader = self.sources.catalog.fully_cleared_reader();
        let holders = reader
            .current_holders(absent.clone(), scope)
            .await
            .map_err(store_error)?;

        let mut alerts = holders.of(absent.iter().copied());
        alerts.retain(|alert| {
            let ids =
                BTreeSet::from_iter(identity::listed_ids(alert).iter().map(|id| fingerprint(id)));
            let is_absent = !ids.is_disjoint(&absent) && ids.is_disjoint(&listed);
            is_absent && !alert.status.is_terminal() && alert.source() == Some(self.name())
        });
        if is_rolling {
            // Leaving such a feed means nothing, but no message will ever end these warnings.
            alerts.retain(|alert| alert.expires.is_none() && Lineage::of_alert(alert).is_some());
            absent.clear();
        }

        let provenance = self.provenance(None);
        let mut import = self.begin(provenance.clone());
        if is_rolling || alerts.len() > ABSENT_ALERTS_MAX.min(listed.len()) {
            for alert in alerts {
                import.add_doubt(
                    "listing",
                    Doubt {
                        alert,
                        reason: ABSENT,
                    },
                );
            }
        } else {
            let items = alerts
                .iter()
                .map(|alert| withdrawal(alert, ABSENT))
                .collect();
            import.run(items).await.map_err(store_error)?;
        }

        self.record("listing", &import.report);
        self.update_inbox(import, &provenance, absent).await
    }

    fn skip(&mut self, name: &str, reason: &str) {
        self.report.counts.rejected += 1;
        self.report
            .add_problem(NoticeKind::Rejected, name, reason, wall());
    }

    async fn checkpoint(&mut self, cursor: &Cursor, inventory: &Inventory) {
        if self.config.kind != SourceKind::Taxii {
            self.sources
                .save_inventory(self.name(), cursor, inventory)
                .await;
        }
        self.save(cursor).await;
    }
}

impl<'a> Intake<'a> {
    pub(super) fn name(&self) -> &'a str {
        source_name(self.key).unwrap_or(self.key)
    }

    /// Records the cursor and the report in the site's state.
    pub(super) async fn save(&self, cursor: &Cursor) {
        let progress = &self.sources.progress;
        let writer = progress.writer::<kind::Source>(self.key, self.generation);
        writer.save(cursor, self.report.encode()).await;
    }

    fn provenance(&self, document: Option<String>) -> Provenance {
        Provenance {
            source: Some(self.name().to_owned()),
            document,
            takes_over: self.config.take_over,
        }
    }

    fn begin(&self, provenance: Provenance) -> Import<'a> {
        let mode = if self.config.review {
            Mode::Review
        } else {
            Mode::Publish
        };

        let mut import = self.sources.imports.begin(self.caller, provenance, mode);
        import.keep = Keep::Any;
        import.is_poll = true;
        import
    }

    /// Does what the existing alerts of `items` need before those are imported. Returns the labels that they need afterwards.
    async fn prepare_alerts(
        &self,
        items: &[Imported],
    ) -> Result<BTreeMap<RecordId, Tlp>, ServiceError> {
        let reader = self.sources.catalog.fully_cleared_reader();
        let ids = items.iter().map(|item| item.external_id.clone()).collect();
        let member = self.sources.context.member;
        let generations = reader.generations(member, ids, None).await?;

        // An item that returns gets a new alert, which must not undo the readdressing of the last one.
        let readdressed = generations
            .values()
            .filter_map(Generations::readdressed)
            .collect();
        for original in reader.absent_as_copies(readdressed).await? {
            if original.source() == Some(self.name())
                && Lineage::of_alert(&original).is_none()
                && let Some(chain) = reader.unchecked_chain(member, original.id).await?
            {
                let caller = self.cleared_caller();
                self.sources
                    .prepare_successor(&caller, &chain, None)
                    .await?;
            }
        }

        self.enforce_restrictions(items, &generations).await
    }

    /// Submits what needs a decision, and removes the other waiting submissions of the `outdated` items.
    async fn update_inbox(
        &mut self,
        import: Import<'_>,
        provenance: &Provenance,
        mut outdated: BTreeSet<u64>,
    ) -> Result<(), PollError> {
        let mut proposals = Vec::from_iter(
            import
                .for_review
                .into_iter()
                .map(|item| Proposal::new(item, provenance.clone())),
        );
        for Doubt { alert, reason } in import.doubts {
            self.report.counts.submitted += 1;
            proposals.push(Proposal {
                tlp: alert.tlp,
                ..Proposal::new(withdrawal(&alert, reason), provenance.clone())
            });
        }

        if self.config.kind == SourceKind::Taxii && !proposals.is_empty() {
            self.report.custody.record_submission(&self.start);
        }

        for proposal in &proposals {
            if matches!(proposal.item.content, ItemContent::Alert(_)) {
                outdated.remove(&fingerprint(&proposal.item.external_id));
            }
        }
        self.sources
            .inbox
            .propose(self.name(), proposals, outdated)
            .await
            .map_err(inbox_error)
    }

    /// Adds the outcome for the document `name` to the source's report.
    fn record(&mut self, name: &str, outcome: &ImportReport) {
        self.report.counts.add(outcome.counts);
        self.report.add_left_out(&outcome.left_out);

        for notice in &outcome.problems {
            let item = match notice.external_id.as_str() {
                "" => format!("{name}, {}", notice.location),
                id => id.to_owned(),
            };

            // The source's report is not encrypted, so it must not quote an item that may be restricted.
            let is_withheld = notice.is_quoting && self.config.tlp > Tlp::Green;
            let reason = match (notice.kind, &notice.remedy) {
                (NoticeKind::Incomplete, _) if is_withheld => {
                    "is incomplete; the end of its body says what is missing".to_owned()
                }
                _ if is_withheld => {
                    "is invalid; `vatra alert import --dry-run` on its document says why".to_owned()
                }
                (_, Some(remedy)) => format!("{}; {remedy}", notice.problem),
                (_, None) => notice.problem.clone(),
            };
            self.report.add_problem(notice.kind, &item, &reason, wall());
        }
    }
}

/// Returns the item that withdraws the current version of `alert`.
fn withdrawal(alert: &AlertView, reason: &str) -> ImportItem {
    ImportItem {
        location: "listing".to_owned(),
        external_id: identity::item_of(alert).unwrap_or_default().to_owned(),
        content: ItemContent::Withdrawn(ItemWithdrawal {
            at: alert.source_modified(),
            reason: Some(reason.to_owned()),
        }),
        restricted_values: BTreeMap::new(),
    }
}

fn store_error(error: ServiceError) -> PollError {
    PollError::temporary(format!("the node cannot store the alerts: {error}"))
}

fn inbox_error(error: ServiceError) -> PollError {
    PollError::temporary(format!("failed to submit for review: {error}"))
}
