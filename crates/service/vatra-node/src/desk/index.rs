//! The incremental index behind the attention list and the duty report (docs/design/attention.md).
//!
//! A changed alert enters a queue. It leaves when a request finds that nothing about it is open, so a request costs what
//! is open and not what is stored.

use std::collections::{BTreeMap, HashMap};

use parking_lot::MutexGuard;
use vatra_config::AttentionConfig;
use vatra_projection::listing::{JournalMark, ListRow};
use vatra_protocol::{MemberCode, Position};
use vatra_schema::RecordKind;
use vatra_schema::enums::AlertKind;
use vatra_schema::view::AttentionLevel;

use super::Desk;
use super::attention::budgets::BudgetItems;
use super::attention::derived::Derived;
use super::contacts::CachedContact;
use super::notes::Notes;
use super::queues::{Queue, Queues};
use crate::read::VisibleRecords;

/// All callers share the index. Records are identified by the position of their creation.
#[derive(Default)]
pub(super) struct DeskIndex {
    mark: JournalMark,
    /// The charter epoch and the deadlines that the index is valid for.
    inputs: Option<(u64, AttentionConfig)>,
    /// The [revision](crate::mesh::MeshView::revision) of the oldest frontiers from which anything was derived.
    pub(super) revision: u64,
    /// Whether the other members disputed the clock. Alerts that were settled by a wrong clock must be examined again.
    is_clock_disputed: bool,
    /// The alerts that may have attention items.
    pub(super) unsettled: Queues,
    /// What the rules have derived from them.
    pub(super) derived: HashMap<Position, Derived>,
    /// The items about members that have exceeded a blocklist budget.
    pub(super) budget_items: BudgetItems,
    /// The alerts that may be open incidents.
    pub(super) incidents: Queues,
    /// This member's notes.
    pub(super) notes: Notes,
    /// The contacts of each member.
    pub(super) contacts: BTreeMap<MemberCode, BTreeMap<Position, CachedContact>>,
}

impl Desk {
    /// Locks the index and brings it up to date.
    pub(super) fn current_index(&self, records: &VisibleRecords<'_>) -> MutexGuard<'_, DeskIndex> {
        let own = self.context.member;
        let inputs = Some((
            self.context.trust().charter().current().epoch,
            self.context.config().attention,
        ));
        let is_clock_disputed = self.context.judged_clock().verdict().disputed_by.is_some();

        let mut index = self.index.lock();
        let revision = self.mesh.revision();
        let is_valid = index.inputs == inputs
            && index.revision == revision
            && index.is_clock_disputed == is_clock_disputed;
        match records.changed_since(&mut index.mark) {
            Some(changed) if is_valid => {
                for created in changed {
                    index.derived.remove(&created);
                    index.budget_items.remove(created);
                    index.notes.remove(created);
                    for contacts in index.contacts.values_mut() {
                        contacts.remove(&created);
                    }

                    if let Some(row) = records.unchecked_row(created) {
                        index.insert(&row, own);
                    }
                }
            }
            _ => {
                *index = DeskIndex {
                    mark: index.mark.clone(),
                    inputs,
                    revision,
                    is_clock_disputed,
                    ..DeskIndex::default()
                };
                records.unchecked_scan(|row| index.insert(row, own));
            }
        }

        index
    }
}

impl DeskIndex {
    fn insert(&mut self, row: &ListRow, own: MemberCode) {
        let summary = &row.summary;
        match summary.alert_kind {
            None if summary.record_kind == RecordKind::Contact
                && !row.is_hidden
                && !summary.is_exercise =>
            {
                let contacts = self.contacts.entry(summary.owner).or_default();
                contacts.insert(row.created, CachedContact::default());
            }
            Some(AlertKind::Note)
                if summary.owner == own
                    && !summary.is_feed_item()
                    && !summary.is_probe()
                    && !row.is_hidden =>
            {
                self.notes.insert(row.created);
            }
            None | Some(AlertKind::Note) => {}
            Some(_) => {
                let queue = Queue::of(row);

                // An edited alert may have been urgent, and a removed one may have responses that its summary lacks.
                let has_history =
                    (row.latest != row.created || row.is_hidden) && !summary.is_feed_item();
                if queue.has_activity || summary.attention > AttentionLevel::None || has_history {
                    self.unsettled.insert(row);
                }
                if is_open_incident(row) {
                    self.incidents.insert(row);
                }
            }
        }
    }
}

/// Returns whether the alert of `row` belongs in a handover even without an attention item.
pub(super) fn is_open_incident(row: &ListRow) -> bool {
    let summary = &row.summary;
    let is_active = !row.is_hidden && !summary.status.is_terminal() && !summary.is_expired;
    is_active && !summary.is_exercise && (!summary.is_feed_item() || summary.contents.has_responses)
}
