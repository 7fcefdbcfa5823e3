//! Intermediate state of the chunk being projected.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::erasure::ErasureLedger;
use vatra_protocol::{MemberCode, NodeKey, Position, RecordId, WallMs};
use vatra_record::{MissingDependency, Record};
use vatra_replica::Batch;
use vatra_schema::change::{Tombstone, record_id};
use vatra_schema::view::{Digest, Summary, View};
use vatra_schema::{Change, Op, RecordKind, SectionId, Value};
use vatra_store::{Commit, ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use super::record_state::RecordState;
use super::unsealing::UnsealUpdate;
use super::{CHUNK_BYTES, CHUNK_CHANGES, ChangeAddress, ProjectedChunk, StoredChange};
use crate::Result;
use crate::expiry::Expiry;
use crate::pending::{self, ChangeLocation};
use crate::reemit;
use crate::rows::StateRow;
use crate::suppression::{Reason, SuppressedChange};
use crate::views::{DecodedEntry, RESTRICTION, Views, all_positions, event_kind, urgency_flag};

/// The record state that an event carries.
#[derive(Clone)]
pub(super) struct EventPayload {
    /// The record's current summary, or `None` if it is no longer visible.
    pub(super) now: Option<Summary>,
    /// The previous summary, if it was different.
    pub(super) before: Option<Summary>,
    /// For a retraction, the summary with which the retracted change was emitted.
    pub(super) retracted: Option<Summary>,
    /// The JSON of the view, or empty until [`RecordState::render`] adds it to the event.
    pub(super) view: Arc<[u8]>,
}

/// The state of one chunk while it is being projected.
pub(super) struct Round<'b> {
    /// The local time.
    pub(super) now: WallMs,
    pub(super) views: Arc<Views>,
    pub(super) snapshot: Snapshot,
    pub(super) entries: Vec<Arc<DecodedEntry>>,
    pub(super) records: BTreeMap<RecordId, RecordState>,
    pub(super) next: Position,
    pub(super) digest: Digest,
    /// This node's key.
    pub(super) me: NodeKey,
    pub(super) out: ProjectedChunk,
    pub(super) batch: &'b Batch,
    /// Changes that caused a panic in an earlier attempt.
    pub(super) skipped: &'b BTreeSet<ChangeAddress>,
    /// Approximate size in bytes of the entries and documents so far.
    pub(super) bytes: usize,
    /// Number of pending changes processed.
    pub(super) unblocked: usize,
    /// Number of changes retracted.
    pub(super) retracted: usize,
    /// Records changed by the entries that this chunk repairs.
    repaired_records: BTreeSet<RecordId>,
    /// The expiry watermark.
    pub(super) watermark: Expiry,
    /// The statements in effect, including those of this batch.
    pub(super) ledger: ErasureLedger,
    /// The parts that have changed, by alert.
    pub(super) parts: BTreeMap<RecordId, BTreeSet<RecordId>>,
    /// Alerts whose events need an indicator count that is derived from their parts.
    pub(super) recounts: BTreeSet<RecordId>,
    /// The tombstones in this chunk, by record and author.
    pub(super) tombstones: BTreeMap<(RecordId, MemberCode), Vec<Tombstone>>,
}

impl<'b> Round<'b> {
    #[expect(
        clippy::too_many_arguments,
        reason = "the arguments are unrelated inputs of the round"
    )]
    pub(super) fn new(
        views: Arc<Views>,
        snapshot: Snapshot,
        batch: &'b Batch,
        from: usize,
        me: NodeKey,
        next: Position,
        state: &StateRow,
        skipped: &'b BTreeSet<ChangeAddress>,
    ) -> Round<'b> {
        // A new incarnation may restart the HLC at a lower value.
        let hlc = if batch.incarnation.is_some() {
            batch.hlc
        } else {
            batch.hlc.max(state.hlc)
        };
        Round {
            now: WallMs(0),
            views,
            snapshot,
            entries: Vec::with_capacity(batch.entries.len() - from),
            records: BTreeMap::new(),
            next,
            digest: Digest(state.digest),
            me,
            out: ProjectedChunk {
                commit: Commit::default(),
                next_entry: from,
                positions: BTreeMap::new(),
                events: Vec::new(),
                list_updates: Vec::new(),
                suppressed: Vec::new(),
                state: StateRow { hlc, ..*state },
                usage: BTreeMap::new(),
                heights: Vec::new(),
                backlog: BTreeMap::new(),
                hashes: Vec::new(),
                has_repairs: false,
                hidden: Vec::new(),
                pruned: Vec::new(),
                erasure_ledger: batch.removals.clone(),
                deletion_progress: None,
                erasure_step: None,
                next_expiry: None,
                retraction: None,
                departures: None,
                unsealed: UnsealUpdate::default(),
            },
            batch,
            skipped,
            bytes: 0,
            unblocked: 0,
            retracted: 0,
            repaired_records: BTreeSet::new(),
            watermark: Expiry::FIRST,
            ledger: ErasureLedger::default(),
            parts: BTreeMap::new(),
            recounts: BTreeSet::new(),
            tombstones: BTreeMap::new(),
        }
    }

    /// Returns `view` with the endings and marks that the charter causes, or `None` if it cannot cause any.
    pub(super) fn with_charter(&self, view: &View) -> Option<View> {
        let charter = self.views.origins.charter_if_left(view.owner())?;
        let term = self.views.first_term(
            &self.snapshot,
            view.id(),
            view.owner(),
            &self.out.commit.stream,
        );

        // A record without a valid stream row is being created by the entry that is being projected.
        let term = term.or_else(|| Some(self.entries.last()?.origin.writer().term));
        let mut view = view.clone();
        view.apply_charter(&charter, term.unwrap_or(0));
        Some(view)
    }

    /// Returns whether the chunk accepts no further entries.
    pub(super) fn is_full(&self) -> bool {
        // Each alert with a changed part may still add a notice.
        let changes = self.out.commit.stream.len() + self.parts.len();

        // Unblocked and retracted changes have their own limits, so they take no room from new entries.
        let changes_max = CHUNK_CHANGES + self.unblocked + self.retracted;
        changes >= changes_max || self.bytes >= CHUNK_BYTES
    }

    /// Counts the values of a sealed change towards the size of the chunk. They can be far larger than its entry.
    pub(super) fn count_sealed(&mut self, decoded: &DecodedEntry, change: &Change) {
        if decoded.is_sealed() {
            self.bytes += change.encode().len();
        }
    }

    /// Returns whether a valid statement hides change `index` of `decoded`.
    pub(super) fn is_hidden(&self, decoded: &DecodedEntry, index: u16) -> bool {
        let hidden = self.ledger.for_member(decoded.origin.member);
        let header = &decoded.entry.header;
        hidden.touches(header.log, header.seq) && hidden.contains(&decoded.change_ref(index))
    }

    /// Suppresses one change, or the whole entry if `index` is `WHOLE_ENTRY`.
    pub(super) fn suppress(&mut self, decoded: &DecodedEntry, index: u16, reason: Reason) {
        let header = &decoded.entry.header;
        let log = decoded.stored;
        let seq = header.seq;
        let member = decoded.origin.member;
        let node = decoded.origin.node;
        self.out.suppressed.push(SuppressedChange {
            log,
            seq,
            index,
            member,
            node,
            reason,
            at: self.now,
        });
    }

    /// Makes a change pending because its record is currently unreadable.
    pub(super) fn defer(
        &mut self,
        record: RecordId,
        decoded: &DecodedEntry,
        index: u16,
    ) -> Result<()> {
        let header = &decoded.entry.header;
        let location = ChangeLocation {
            log: decoded.stored,
            seq: header.seq,
            index,
        };
        self.out.commit.index.push((
            pending::key(record, MissingDependency::Create, location),
            Some(Vec::new()),
        ));

        if self.repaired_records.contains(&record) {
            // The record is repaired by this same commit, so schedule the change immediately.
            self.out
                .backlog
                .insert((record, MissingDependency::Create), true);
        }

        let state = match self.records.entry(record) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => match self.snapshot.id(record) {
                Ok(Some(id)) => new.insert(RecordState::new(id, None)),
                // Reading a corrupt ID row has requested a rebuild of the store.
                Ok(None) | Err(ReadError::Corrupt(_)) => return Ok(()),
                Err(error) => return Err(error.into()),
            },
        };
        state.is_changed = true;
        state.has_pending_rows = true;
        state.has_deferred = true;
        Ok(())
    }

    /// Handles a repaired entry: queues its events for re-emission and schedules the changes deferred on its records.
    pub(super) fn restore_entry(&mut self, entry_index: usize) -> Result<()> {
        self.out.has_repairs = true;
        let decoded = self.entries[entry_index].clone();
        for index in 0..decoded.entry.header.change_count {
            let Ok(change) = decoded.change(index) else {
                continue;
            };
            let Some(record) = record_of(&change, &decoded) else {
                continue;
            };

            self.repaired_records.insert(record);
            let location = ChangeLocation {
                log: decoded.stored,
                seq: decoded.entry.header.seq,
                index,
            };
            let is_same_change = |position: &Position| {
                // A corrupt stream row is only restored by rebuilding the store.
                self.snapshot
                    .stream_row(*position)
                    .ok()
                    .flatten()
                    .is_some_and(|row| ChangeLocation::of(&row) == location)
            };

            // Re-emit the change's latest event: it may have been retracted or re-emitted before.
            if let Some(last) = all_positions(&self.snapshot, record)?
                .into_iter()
                .rev()
                .find(is_same_change)
            {
                self.out
                    .commit
                    .index
                    .push((reemit::key(last), Some(Vec::new())));
            }

            let has_pending = self
                .records
                .get(&record)
                .is_some_and(|state| state.has_deferred)
                || !pending::keys(&self.snapshot, record, 1)?.is_empty();
            if has_pending {
                self.out
                    .backlog
                    .insert((record, MissingDependency::Create), true);
            }

            // A dependency may have arrived while the change that waits for it was unreadable.
            for awaited in pending::dependencies_of(&self.snapshot, record)? {
                self.out.backlog.insert(awaited, true);
            }
        }

        Ok(())
    }

    /// Assigns a change its stream position, and adds its stream row and event. Changes of parts get no event.
    pub(super) fn emit(
        &mut self,
        decoded: &DecodedEntry,
        index: u16,
        record: RecordId,
        event_type: EventType,
        payload: EventPayload,
    ) -> Position {
        let summary = payload
            .retracted
            .or(payload.now)
            .expect("event should have a current or a retracted summary");
        let position = self.next;
        self.next = Position(position.0 + 1);

        let header = &decoded.entry.header;
        let row = StreamRow {
            position,
            log: decoded.stored,
            seq: header.seq,
            change_index: index,
            record,
            kind: event_kind(event_type) | urgency_flag(header.class),
            summary: summary.to_bytes(),
            received: self.now,
            before: payload.before.map(|before| before.to_bytes()),
            key: header.key.map(|key| key.id),
            nonce: None,
        };

        if summary.record_kind != RecordKind::Part {
            let event = decoded
                .event(&row, payload.now, payload.view)
                .expect("event kind should be known");
            self.out.events.push(event);
        }

        self.out.list_updates.push((record, position, summary));
        self.out.commit.stream.push(row);
        if decoded.origin.node == self.me {
            let is_new = matches!(
                event_type,
                EventType::AlertCreated | EventType::ContactCreated
            );
            self.out.positions.insert(
                (decoded.stored, header.seq, index),
                StoredChange {
                    record,
                    position,
                    is_new,
                    is_response: event_type == EventType::AlertResponded,
                    key: row.key,
                },
            );
        }

        position
    }

    /// Records that the change that was emitted last applies only as a restriction.
    pub(super) fn mark_restriction(&mut self) {
        if let Some(row) = self.out.commit.stream.last_mut() {
            row.kind |= RESTRICTION;
        }
    }

    /// Updates the expiry index for a record whose expiry changes from `before` to `now`.
    pub(super) fn update_expiry(&mut self, before: Option<Expiry>, now: Option<Expiry>) {
        if before == now {
            return;
        }

        self.out
            .commit
            .index
            .extend(before.map(|expiry| (expiry.key(), None)));
        self.out
            .commit
            .index
            .extend(now.map(|expiry| (expiry.key(), Some(Vec::new()))));

        let is_ahead = |expiry: &Expiry| *expiry > self.watermark;
        self.out.next_expiry = self
            .out
            .next_expiry
            .into_iter()
            .chain(now.filter(is_ahead))
            .min();
    }

    /// Loads the CRDT state of `record` from the store or, if `fresh` is set, from a `Create` change that is not yet
    /// committed. `fresh` holds the entry index and change index of that change.
    pub(super) fn materialize(
        &self,
        views: &Views,
        fresh: Option<(usize, u16)>,
        record: RecordId,
    ) -> Result<Record> {
        let Some((entry_index, index)) = fresh else {
            return Ok(views
                .record(&self.snapshot, record)?
                .unwrap_or_else(|| Record::new(record)));
        };

        let decoded = &self.entries[entry_index];
        let change = decoded.change(index)?;
        let mut loaded = Record::new(record);
        loaded.apply(decoded.authored(index, &change));
        Ok(loaded)
    }
}

/// Returns the record that `change` belongs to, if any.
pub(super) fn record_of(change: &Change, decoded: &DecodedEntry) -> Option<RecordId> {
    match change {
        Change::Create(create) => Some(record_id(decoded.origin.member, create)),
        Change::Edit(edit) => Some(edit.record),
        Change::Open(_) | Change::Tombstone(_) | Change::Withdrawal(_) | Change::Unknown { .. } => {
            None
        }
    }
}

pub(super) fn created_type(kind: RecordKind) -> EventType {
    match kind {
        RecordKind::Alert => EventType::AlertCreated,
        RecordKind::Part => EventType::AlertUpdated,
        RecordKind::Contact => EventType::ContactCreated,
    }
}

pub(super) fn updated_type(kind: RecordKind) -> EventType {
    match kind {
        RecordKind::Alert | RecordKind::Part => EventType::AlertUpdated,
        RecordKind::Contact => EventType::ContactUpdated,
    }
}

pub(super) fn edited_type(change: &Change, kind: RecordKind) -> EventType {
    let set_status = |word: &str| {
        let Change::Edit(edit) = change else {
            return false;
        };
        let sets = |op: &Op| matches!(op, Op::Set { field, value: Value::Text(text) } if field == "status" && text == word);
        edit.section == SectionId::Core && edit.ops.iter().any(sets)
    };
    match kind {
        RecordKind::Contact if set_status("left") => EventType::ContactRemoved,
        RecordKind::Contact => EventType::ContactUpdated,
        RecordKind::Alert if matches!(change, Change::Edit(edit) if edit.section != SectionId::Core) => {
            EventType::AlertResponded
        }
        _ if set_status("cancelled") => EventType::AlertCancelled,
        _ if set_status("resolved") => EventType::AlertResolved,
        _ => EventType::AlertUpdated,
    }
}

/// Removes a record that is no longer visible from the counts.
pub(super) fn decrement_count(state: &mut StateRow, summary: &Summary) {
    if let Some(counter) = counter_of(state, summary) {
        *counter = counter.saturating_sub(1);
    }
}

/// Adds a record that has become visible to the counts.
pub(super) fn increment_count(state: &mut StateRow, summary: &Summary) {
    if let Some(counter) = counter_of(state, summary) {
        *counter += 1;
    }
}

fn counter_of<'s>(state: &'s mut StateRow, summary: &Summary) -> Option<&'s mut u64> {
    match summary.record_kind {
        RecordKind::Alert if summary.is_probe() => None,
        RecordKind::Alert => Some(&mut state.alerts),
        RecordKind::Contact => Some(&mut state.contacts),
        RecordKind::Part => None,
    }
}
