//! Application of a single change to its record, and emission of the resulting events.

use vatra_protocol::{Position, RecordId};
use vatra_record::{ApplyOutcome, MissingDependency, Record, view_of_create};
use vatra_schema::{Change, SectionId};
use vatra_store::IdRow;

use super::preparation::PreparedCreate;
use super::record_state::RecordState;
use super::round::{
    EventPayload, Round, created_type, edited_type, increment_count, record_of, updated_type,
};
use super::{Projector, inject_faults};
use crate::Result;
use crate::follow_up::FollowUp;
use crate::newer;
use crate::pending::{PendingChange, section_of};
use crate::suppression::Reason;

impl Projector {
    pub(super) fn project_change(
        &mut self,
        round: &mut Round<'_>,
        entry_index: usize,
        index: u16,
        prepared: Option<PreparedCreate>,
    ) -> Result<()> {
        let decoded = round.entries[entry_index].clone();

        // Statements belong to no record. The replica evaluates them, and the batch carries the resulting ledger.
        if decoded.is_dropped(index) || decoded.statement(index).is_some() {
            return Ok(());
        }
        if round.is_hidden(&decoded, index) {
            return round.mark_grace_period(&decoded, index);
        }

        if let Some(create) = prepared.filter(|create| round.is_unaffected(create)) {
            if let Some(follow_up) = create.follow_up {
                round
                    .out
                    .commit
                    .index
                    .push((follow_up.key(), Some(Vec::new())));
            }

            create_record(round, entry_index, index, create.record, |state, round| {
                state.set_prepared_view(round, create)
            });
            return Ok(());
        }

        let Ok(change) = decoded.change(index) else {
            // The entry is still stored and relayed. Every node that decodes the change suppresses it.
            let reason = if decoded.is_sealed() {
                Reason::Unreadable
            } else {
                Reason::Malformed
            };
            round.suppress(&decoded, index, reason);
            return Ok(());
        };

        if change.has_unknown_form() {
            // A change of the quarantine rules projects the entry again.
            let key = newer::entry_key(&decoded);
            if self.views.origins.is_withheld(&decoded) {
                newer::remove(&round.snapshot, &mut round.out.commit, key);
            } else {
                newer::insert(&mut round.out.commit, key);
            }
        }

        if let Change::Tombstone(tombstone) = change {
            round.add_tombstone(&decoded, index, tombstone);
            return Ok(());
        }

        if let Change::Withdrawal(withdrawal) = &change {
            // A corrupt record must not block the rest of the log.
            return match self.project_withdrawal(round, &decoded, index, withdrawal) {
                Err(error) if !error.is_io() => Ok(()),
                result => result,
            };
        }

        let Some(record) = record_of(&change, &decoded) else {
            if matches!(change, Change::Unknown { .. }) {
                self.metrics.newer.inc();
            }
            return Ok(());
        };

        inject_faults(&*self.crash_marker, &change);
        let is_withheld = self.views.origins.is_withheld(&decoded);
        if let Some(follow_up) = FollowUp::of(record, &change)
            && !is_withheld
        {
            round
                .out
                .commit
                .index
                .push((follow_up.key(), Some(Vec::new())));
        }

        let result = if is_withheld {
            self.withhold(round, &decoded, index, record, &change)
        } else {
            self.apply_or_create(round, entry_index, index, record, &change)
        };
        match result {
            Err(error) if !error.is_io() => {
                // The stored record is corrupt. Defer the change, so that it does not block the rest of the log.
                self.metrics.deferred.inc();
                tracing::error!(%record, error = format!("{error:#}"), "change deferred until its record is repaired");
                round.defer(record, &decoded, index)
            }
            result => result,
        }
    }

    fn apply_or_create(
        &mut self,
        round: &mut Round<'_>,
        entry_index: usize,
        index: u16,
        record: RecordId,
        change: &Change,
    ) -> Result<()> {
        // Fast path: build the view of a new record directly from its create, without a CRDT document.
        if let Change::Create(create) = change
            && !create.is_republished()
            && !round.records.contains_key(&record)
            && round.snapshot.id(record)?.is_none()
        {
            let authored = round.entries[entry_index].authored(index, change);
            if let Some(view) = view_of_create(record, authored) {
                create_record(round, entry_index, index, record, |state, round| {
                    state.set_view(round, view)
                });
                return Ok(());
            }
        }

        self.apply(round, entry_index, index, record, change)
    }

    /// Applies a change through the record's CRDT state. Handles every change except the create of a new record.
    fn apply(
        &mut self,
        round: &mut Round<'_>,
        entry_index: usize,
        index: u16,
        record_id: RecordId,
        change: &Change,
    ) -> Result<()> {
        let decoded = round.entries[entry_index].clone();
        let mut state = self.take_record_state(round, record_id)?;
        let record = state.record.as_mut().expect("record should be loaded");
        round.count_sealed(&decoded, change);
        let authored = decoded.authored(index, change);
        let pending = || PendingChange {
            entry: decoded.clone(),
            index,
            section: section_of(change),
            id: decoded.change_id(index),
        };

        let result = match record.missing_dependency(authored) {
            Some(dependency) => {
                // A response to a record that is already erased emits no event, but it decides whether the responder's
                // desk is told of the removal. Reporting the record again makes the desk look.
                let is_response = matches!(section_of(change), SectionId::Response(_));
                if is_response
                    && !state.is_visible()
                    && self.views.residue(&round.snapshot, record_id)?.is_some()
                {
                    round.out.hidden.push(record_id);
                }

                state.add_pending(record_id, dependency, pending());
                self.restrict_and_emit(round, &mut state, record_id, pending(), change)
            }
            None => match record.apply(authored) {
                ApplyOutcome::Duplicate => Ok(()),
                ApplyOutcome::Rejected(reason) => {
                    round.suppress(&decoded, index, Reason::Rejected(reason));
                    Ok(())
                }
                ApplyOutcome::Applied => {
                    self.publish_change(round, &mut state, record_id, pending(), Some(change))
                }
                ApplyOutcome::Suppressed(reason) => {
                    round.suppress(&decoded, index, Reason::Suppressed(reason));
                    self.publish_change(round, &mut state, record_id, pending(), None)
                }
                // Not expected, because missing dependencies were checked above. Keep the change pending.
                ApplyOutcome::Waiting | ApplyOutcome::Overflow => {
                    state.add_pending(record_id, MissingDependency::Create, pending());
                    Ok(())
                }
            },
        };

        round.records.insert(record_id, state);
        result
    }

    /// Emits the event for a change that was merged into its record, then for the pending changes that it unblocks.
    ///
    /// `change` is `None` if the change was suppressed and so has no effect.
    fn publish_change(
        &mut self,
        round: &mut Round<'_>,
        state: &mut RecordState,
        record_id: RecordId,
        pending: PendingChange,
        change: Option<&Change>,
    ) -> Result<()> {
        state.is_edited = true;
        state.is_changed = true;
        let Some(view) = state.record.as_ref().and_then(Record::view) else {
            state.hide(round);
            state.add_pending(record_id, MissingDependency::Create, pending);
            return Ok(());
        };

        let was_visible = state.is_visible();
        let kind = view.kind();
        let payload = state.set_view(round, view);
        let summary = payload.now.expect("a record with a view is visible");
        let event_type = match (was_visible, change) {
            (false, _) => created_type(kind),
            (true, Some(change)) => edited_type(change, kind),
            (true, None) => updated_type(kind),
        };
        let position = round.emit(
            &pending.entry,
            pending.index,
            record_id,
            event_type,
            payload,
        );

        // A local call learns from the missing position that its change had no effect.
        if change.is_none() {
            let entry = &pending.entry;
            let address = (entry.stored, entry.entry.header.seq, pending.index);
            round.out.positions.remove(&address);
        }

        state.id.latest = position;
        if !was_visible {
            round.out.hidden.retain(|hidden| *hidden != record_id);
            // A record that reappears after a retraction keeps its original position.
            if state.id.created == Position(0) {
                state.id.created = position;
            }
            increment_count(&mut round.out.state, &summary);
        }

        // The change has its own row first. Other nodes may have served that state, with a lower label.
        if state.may_have_pending() {
            let dependencies = vec![
                MissingDependency::Change(pending.id),
                MissingDependency::Create,
            ];
            self.unblock_and_emit(round, state, record_id, dependencies)?;
        }
        Ok(())
    }
}

/// Emits the create of a new record and adds the record to the round.
fn create_record(
    round: &mut Round<'_>,
    entry_index: usize,
    index: u16,
    record: RecordId,
    set_view: impl FnOnce(&mut RecordState, &mut Round<'_>) -> EventPayload,
) {
    let id = IdRow {
        created: Position(0),
        latest: Position(0),
        flags: [0; 8],
    };

    // A withdrawal earlier in this chunk may have reported the record as hidden.
    round.out.hidden.retain(|hidden| *hidden != record);

    let mut state = RecordState::new(id, None);
    let payload = set_view(&mut state, round);
    let summary = payload.now.expect("a new record is visible");
    let kind = summary.record_kind;
    let decoded = round.entries[entry_index].clone();
    let position = round.emit(&decoded, index, record, created_type(kind), payload);

    increment_count(&mut round.out.state, &summary);
    state.id.created = position;
    state.id.latest = position;
    state.fresh = Some((entry_index, index));

    state.is_changed = true;
    state.render(round);
    round.records.insert(record, state);
}
