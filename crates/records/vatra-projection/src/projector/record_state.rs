//! Cached state of a record while a chunk is being projected.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::{Position, RecordId};
use vatra_record::{MissingDependency, Record};
use vatra_schema::RecordKind;
use vatra_schema::view::{Summary, View};
use vatra_store::IdRow;

use super::departures::has_derived_ending;
use super::preparation::{PreparedCreate, RenderedView, ViewFacts};
use super::round::{EventPayload, Round, edited_type, updated_type};
use super::{Projector, Reason};
use crate::Result;
use crate::expiry::{self, Expiry};
use crate::pending::{self, PendingChange};
use crate::views::{FLAG_EDITED, FLAG_PENDING, SavedRecord};

/// A record with the changes of the current chunk applied so far.
pub(super) struct RecordState {
    pub(super) id: IdRow,
    /// The CRDT state, loaded when an edit first needs it.
    pub(super) record: Option<Record>,
    /// The version of the record in the store, if its document is intact.
    pub(super) saved: Option<SavedRecord>,
    /// The latest view, if the digest and some events do not reflect it yet, and the index of the first such event.
    unrendered: Option<(View, usize)>,
    /// The entry index and change index of the create, if the record was created in this chunk.
    pub(super) fresh: Option<(usize, u16)>,
    /// The record's contribution to the store digest, as of the last [`RecordState::render`].
    pub(super) digest_item: Option<[u8; 32]>,
    /// The record's summary and expiry, if it is visible.
    visible: Option<(Summary, Option<Expiry>)>,
    /// Whether the record is visible and has content of a later version. `None` if this chunk has not set its view.
    pub(super) is_newer: Option<bool>,
    /// Whether the document row must be written.
    pub(super) is_edited: bool,
    /// Whether the ID row must be written.
    pub(super) is_changed: bool,
    /// Whether a change is deferred until the record is repaired.
    pub(super) has_deferred: bool,
    /// Whether the store has pending-change rows for this record.
    pub(super) has_pending_rows: bool,
    /// The pending-change rows that this chunk inserts (`Some`) or deletes (`None`).
    pub(super) pending_updates: BTreeMap<Vec<u8>, Option<PendingChange>>,
}

/// A pending change that has been merged into its record.
pub(super) struct UnblockedChange {
    pub(super) pending: PendingChange,
    /// The reason the change is suppressed, if it is.
    pub(super) reason: Option<Reason>,
    /// Whether only its label or its ending was applied.
    pub(super) is_restriction: bool,
}

impl Projector {
    /// Removes the state of `record` from the round and returns it, with its CRDT state loaded.
    pub(super) fn take_record_state(
        &self,
        round: &mut Round<'_>,
        record: RecordId,
    ) -> Result<RecordState> {
        // The state stays in the round until every read has succeeded, so that an error does not discard the earlier
        // changes of this chunk.
        if !round.records.contains_key(&record) {
            let state = self.load(round, record)?;
            round.records.insert(record, state);
        }

        let cached = &round.records[&record];
        if cached.record.is_none() {
            let loaded = round.materialize(&self.views, cached.fresh, record)?;
            round
                .records
                .get_mut(&record)
                .expect("record state was inserted above")
                .record = Some(loaded);
        }

        Ok(round
            .records
            .remove(&record)
            .expect("record state was inserted above"))
    }

    fn load(&self, round: &mut Round<'_>, record: RecordId) -> Result<RecordState> {
        let Some(id) = round.snapshot.id(record)? else {
            let id = IdRow {
                created: Position(0),
                latest: Position(0),
                flags: [0; 8],
            };
            return Ok(RecordState::new(id, Some(Record::new(record))));
        };

        let mut state = RecordState::new(id, None);
        let view = if id.flags[0] & FLAG_EDITED != 0 {
            let edited = self.views.load_edited(&round.snapshot, record)?;
            let view = edited.digest_item.and_then(|_| edited.record.view());
            state.digest_item = edited.digest_item;
            state.record = Some(edited.record);
            state.saved = edited.saved;
            view.map(|view| self.views.with_tombstone(&round.snapshot, view))
                .transpose()?
                .map(|view| self.views.with_charter(&round.snapshot, view))
        } else {
            let view = self.views.view(&round.snapshot, record)?;
            state.digest_item = view.as_ref().map(View::digest_item);
            state.record = self.views.record(&round.snapshot, record)?;
            view
        };

        round.bytes += state.record.as_ref().map_or(0, Record::weight);
        if let Some(view) = view {
            let mut summary = expiry::summary(&view, round.watermark);
            if has_derived_ending(&view) {
                summary.status = self.announced_status(&round.snapshot, &view)?;
            }
            state.visible = Some((summary, Expiry::of(&view)));
        }

        Ok(state)
    }
}

impl RecordState {
    pub(super) fn new(id: IdRow, record: Option<Record>) -> RecordState {
        RecordState {
            id,
            record,
            saved: None,
            unrendered: None,
            fresh: None,
            digest_item: None,
            visible: None,
            is_newer: None,
            is_edited: false,
            is_changed: false,
            has_deferred: false,
            has_pending_rows: id.flags[0] & FLAG_PENDING != 0,
            pending_updates: BTreeMap::new(),
        }
    }

    /// Makes a change pending on `dependency`.
    pub(super) fn add_pending(
        &mut self,
        record: RecordId,
        dependency: MissingDependency,
        pending: PendingChange,
    ) {
        self.is_edited = true;
        self.is_changed = true;
        self.pending_updates.insert(
            pending::key(record, dependency, pending.location()),
            Some(pending),
        );
    }

    /// Returns whether the record may have pending changes.
    pub(super) fn may_have_pending(&self) -> bool {
        self.has_pending_rows || !self.pending_updates.is_empty()
    }

    /// Removes the record from the digest and the expiry index. Returns its previous summary, if it was visible.
    pub(super) fn hide(&mut self, round: &mut Round<'_>) -> Option<Summary> {
        // Earlier events of this chunk still need the view.
        self.render(round);
        self.is_newer = Some(false);

        if let Some(item) = self.digest_item.take() {
            round.digest.remove(&item);
        }
        let (before, expiry) = self.visible.take()?;
        round.update_expiry(expiry, None);
        Some(before)
    }

    /// Returns whether the record is visible after the changes so far.
    pub(super) fn is_visible(&self) -> bool {
        self.digest_item.is_some() || self.unrendered.is_some()
    }

    /// Sets the record's view and updates the expiry index. Returns the payload for its event.
    ///
    /// A record often changes many times in a chunk, so the payload lacks the JSON, which [`RecordState::render`] adds.
    pub(super) fn set_view(&mut self, round: &mut Round<'_>, view: View) -> EventPayload {
        let view = round
            .with_tombstone(&view, self.record.as_ref())
            .unwrap_or(view);
        let view = round.with_charter(&view).unwrap_or(view);
        let payload = self.set_facts(round, view.id(), ViewFacts::of(&view, round.watermark));

        let first_event = match &self.unrendered {
            Some((_, first)) => *first,
            None => round.out.events.len(),
        };
        self.unrendered = Some((view, first_event));
        payload
    }

    /// Performs [`RecordState::set_view`] and [`RecordState::render`] for a new record that was rendered in advance.
    pub(super) fn set_prepared_view(
        &mut self,
        round: &mut Round<'_>,
        create: PreparedCreate,
    ) -> EventPayload {
        if create.facts.summary.is_sealed {
            // The size of a compressed sealed change does not reflect the size of the event's view.
            round.bytes += create.view.json.len();
        }

        self.set_digest_item(round, create.view.digest_item);
        EventPayload {
            view: create.view.json,
            ..self.set_facts(round, create.record, create.facts)
        }
    }

    /// Updates the digest with the latest view, and gives that view to the record's events that have none.
    pub(super) fn render(&mut self, round: &mut Round<'_>) {
        let (Some((view, first_event)), Some((summary, _))) =
            (self.unrendered.take(), self.visible)
        else {
            return;
        };

        let rendered = RenderedView::of(&view, &summary);
        self.set_digest_item(round, rendered.digest_item);
        round.bytes += rendered.json.len();

        let record = view.id();
        for event in &mut round.out.events[first_event..] {
            if event.record == record && event.view.is_empty() {
                event.summary = Some(summary);
                event.view = Arc::clone(&rendered.json);
            }
        }
    }

    fn set_digest_item(&mut self, round: &mut Round<'_>, item: [u8; 32]) {
        if let Some(previous) = self.digest_item.replace(item) {
            round.digest.remove(&previous);
        }
        round.digest.add(&item);
    }

    fn set_facts(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
        facts: ViewFacts,
    ) -> EventPayload {
        if let Some(alert) = facts.part_of {
            round.parts.entry(alert).or_default().insert(record);
        }
        if facts.needs_recount {
            round.recounts.insert(record);
        }

        let (before, expiry_before) = match self.visible {
            Some((summary, expiry)) => (Some(summary), expiry),
            None => (None, None),
        };
        self.visible = Some((facts.summary, facts.expiry));
        self.is_newer = Some(facts.is_newer);
        round.update_expiry(expiry_before, facts.expiry);

        EventPayload {
            now: Some(facts.summary),
            before: before.filter(|before| *before != facts.summary),
            retracted: None,
            view: Arc::default(),
        }
    }

    /// Assigns stream positions to the unblocked changes and emits their events.
    pub(super) fn emit_unblocked(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
        kind: RecordKind,
        mut payload: EventPayload,
        unblocked: Vec<UnblockedChange>,
    ) {
        let has_ended = payload.now.is_some_and(|now| now.status.is_terminal());
        for UnblockedChange {
            pending,
            reason,
            is_restriction,
        } in unblocked
        {
            let entry = pending.entry;
            let index = pending.index;
            if let Some(reason) = reason {
                round.suppress(&entry, index, reason);
            }

            let event_type = match entry.change(index) {
                // The withheld ending of a co-writer has no effect.
                _ if is_restriction && !has_ended => updated_type(kind),
                Ok(change) if reason.is_none() => edited_type(&change, kind),
                _ => updated_type(kind),
            };
            self.id.latest = round.emit(&entry, index, record, event_type, payload.clone());
            if is_restriction {
                round.mark_restriction();
            }

            // All these events carry the final state, so only the first reports a transition.
            payload.before = None;
        }
    }

    /// Returns whether the record still has pending changes after this chunk is committed.
    pub(super) fn has_pending_after_commit(
        &self,
        round: &Round<'_>,
        record: RecordId,
    ) -> Result<bool> {
        if self.has_deferred || self.pending_updates.values().any(Option::is_some) {
            return Ok(true);
        }
        if !self.has_pending_rows {
            return Ok(false);
        }

        // The snapshot still has the rows that this chunk deletes, so read one more than those.
        let deleted = self.pending_updates.len();
        let keys = pending::keys(&round.snapshot, record, deleted.saturating_add(1))?;
        Ok(keys
            .iter()
            .any(|key| !self.pending_updates.contains_key(key)))
    }
}
