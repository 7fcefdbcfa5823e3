//! Projection of the changes that a quarantine withholds. They are not merged, but may restrict their record
//! (docs/design/trust.md).

use std::sync::Arc;

use vatra_protocol::RecordId;
use vatra_record::{MissingDependency, may_restrict};
use vatra_schema::Change;

use super::Projector;
use super::record_state::{RecordState, UnblockedChange};
use super::round::Round;
use crate::Result;
use crate::pending::{PendingChange, section_of};
use crate::views::{DecodedEntry, has_position};

impl Projector {
    /// Projects `change`, which is change `index` of a withheld entry.
    pub(super) fn withhold(
        &mut self,
        round: &mut Round<'_>,
        entry: &Arc<DecodedEntry>,
        index: u16,
        record: RecordId,
        change: &Change,
    ) -> Result<()> {
        let is_create = matches!(change, Change::Create(_));
        if is_create {
            // Without the mark, this member would take the record for deleted, and prune its own responses to it.
            round.mark_grace_period(entry, index)?;
            if !round.records.contains_key(&record) && !has_position(&round.snapshot, record)? {
                return Ok(());
            }
        } else if !may_restrict(change) {
            return Ok(());
        }

        let pending = PendingChange {
            entry: entry.clone(),
            index,
            section: section_of(change),
            id: entry.change_id(index),
        };
        let mut state = self.take_record_state(round, record)?;
        let mut result = Ok(());
        if state.is_visible() {
            result = self.restrict_and_emit(round, &mut state, record, pending, change);
        } else if !is_create {
            state.add_pending(record, MissingDependency::Create, pending);
        }

        round.records.insert(record, state);
        result
    }

    /// Applies a change that cannot be merged as a restriction, and emits its event if the view has changed.
    pub(super) fn restrict_and_emit(
        &mut self,
        round: &mut Round<'_>,
        state: &mut RecordState,
        record: RecordId,
        pending: PendingChange,
        change: &Change,
    ) -> Result<()> {
        let Some(restriction) = self.restrict(state, pending, change) else {
            return Ok(());
        };
        let Some(view) = state.record.as_ref().and_then(|loaded| loaded.view()) else {
            return Ok(());
        };

        let kind = view.kind();
        let payload = state.set_view(round, view);
        state.emit_unblocked(round, record, kind, payload, vec![restriction]);

        // Responses of other members may have waited for this label.
        self.unblock_and_emit(round, state, record, Vec::new())
    }

    /// Applies a change that cannot be merged as a restriction. Returns it if it needs an event.
    pub(super) fn restrict(
        &self,
        state: &mut RecordState,
        pending: PendingChange,
        change: &Change,
    ) -> Option<UnblockedChange> {
        let record = state.record.as_mut()?;
        if !self
            .views
            .restrict(record, &pending.entry, pending.index, change)
        {
            return None;
        }

        state.is_edited = true;
        state.is_changed = true;
        Some(UnblockedChange {
            pending,
            reason: None,
            is_restriction: true,
        })
    }
}
