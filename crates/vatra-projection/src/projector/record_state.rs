//! Cached state of a record while a chunk is being projected.

use std::collections::BTreeMap;

use vatra_model::view::{Summary, View};
use vatra_model::{Position, RecordId};
use vatra_record::{MissingDependency, Record};
use vatra_store::IdRow;

use super::preparation::RenderedView;
use super::round::{EventPayload, Round, edited_type, updated_type};
use super::{Projector, Reason};
use crate::Result;
use crate::expiry::{self, Expiry};
use crate::pending::{self, PendingChange};
use crate::views::{FLAG_EDITED, FLAG_PENDING};

/// A record with the changes of the current chunk applied so far.
pub(super) struct RecordState {
    pub(super) id: IdRow,
    /// The CRDT state, loaded when an edit first needs it.
    pub(super) record: Option<Record>,
    /// The entry index and change index of the create, if the record was created in this chunk.
    pub(super) fresh: Option<(usize, u16)>,
    /// The record's contribution to the store digest.
    pub(super) digest_item: Option<[u8; 32]>,
    /// The record's summary and expiry, if it is visible.
    visible: Option<(Summary, Option<Expiry>)>,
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
}

impl Projector {
    /// Removes the state of `record` from the round and returns it, with its CRDT state loaded.
    pub(super) fn take_record_state(
        &self,
        round: &mut Round<'_>,
        record: RecordId,
    ) -> Result<RecordState> {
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
            let (item, loaded) = self.views.load_edited(&round.snapshot, record)?;
            round.bytes += loaded.weight();
            state.digest_item = item;
            let view = item
                .and_then(|_| loaded.view())
                .map(|view| self.views.with_tombstone(&round.snapshot, view))
                .transpose()?;
            state.record = Some(loaded);
            view
        } else {
            let view = self.views.view(&round.snapshot, record)?;
            state.digest_item = view.as_ref().map(View::digest_item);
            state.record = self.views.record(&round.snapshot, record)?;
            view
        };
        state.visible =
            view.map(|view| (expiry::summary(&view, round.watermark), Expiry::of(&view)));
        Ok(state)
    }
}

impl RecordState {
    pub(super) fn new(id: IdRow, record: Option<Record>) -> RecordState {
        RecordState {
            id,
            record,
            fresh: None,
            digest_item: None,
            visible: None,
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
        if let Some(item) = self.digest_item.take() {
            round.digest.remove(&item);
        }
        let (before, expiry) = self.visible.take()?;
        round.update_expiry(expiry, None);
        Some(before)
    }

    /// Sets the record's view, and updates the digest and the expiry index. Returns the payload for its event.
    pub(super) fn set_view(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
        view: &View,
    ) -> EventPayload {
        let with_tombstone = round.with_tombstone(view, self.record.as_ref());
        let view = with_tombstone.as_ref().unwrap_or(view);
        let with_charter = round.with_charter(view);
        let view = with_charter.as_ref().unwrap_or(view);
        self.set_rendered_view(round, record, RenderedView::of(view, round.watermark))
    }

    /// Performs [`RecordState::set_view`] for a view that already reflects any tombstone and the charter.
    pub(super) fn set_rendered_view(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
        view: RenderedView,
    ) -> EventPayload {
        if let Some(item) = self.digest_item.replace(view.digest_item) {
            round.digest.remove(&item);
        }
        round.digest.add(&view.digest_item);

        if let Some(alert) = view.part_of {
            round.parts.insert(alert, record);
        }
        if view.needs_recount {
            round.recounts.insert(record);
        }
        if view.summary.is_sealed || self.record.is_some() {
            // The size of a compressed sealed change or of an edit does not reflect the size of the event's view.
            round.bytes += view.json.len();
        }

        let (before, expiry) = self.visible.replace((view.summary, view.expiry)).unzip();
        round.update_expiry(expiry.flatten(), view.expiry);
        let before = before.filter(|before| *before != view.summary);
        EventPayload {
            now: Some(view.summary),
            before,
            retracted: None,
            view: view.json,
        }
    }

    /// Assigns stream positions to the unblocked changes and emits their events.
    pub(super) fn emit_unblocked(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
        view: &View,
        mut payload: EventPayload,
        unblocked: Vec<UnblockedChange>,
    ) {
        for UnblockedChange { pending, reason } in unblocked {
            let entry = pending.entry;
            let index = pending.index;
            if let Some(reason) = reason {
                round.suppress(&entry, index, reason);
            }

            let event_type = match entry.change(index) {
                Ok(change) if reason.is_none() => edited_type(&change, view),
                _ => updated_type(view),
            };
            self.id.latest = round.emit(&entry, index, record, event_type, payload.clone());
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

        let deleted = self.pending_updates.len();
        let keys = pending::keys(&round.snapshot, record, deleted.saturating_add(1))?;
        Ok(keys
            .iter()
            .any(|key| !self.pending_updates.contains_key(key)))
    }
}
