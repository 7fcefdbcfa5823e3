//! One batch under work: what it comes to so far.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use vatra_model::change::record_id;
use vatra_model::view::{Digest, Summary, View};
use vatra_model::{Change, NodeKey, Op, Position, RecordId, RecordKind, SectionId, Value, WallMs};
use vatra_record::{MissingDependency, Record};
use vatra_replica::Batch;
use vatra_store::{Commit, ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use super::record_state::RecordState;
use super::sealed_logs::UnsealUpdate;
use super::{CHUNK_BYTES, CHUNK_CHANGES, ChangeAddress, ProjectedChunk, StoredChange};
use crate::Result;
use crate::expiry::Expiry;
use crate::pending::{self, ChangeLocation};
use crate::quarantine::{QuarantinedChange, Reason};
use crate::reemit;
use crate::rows::StateRow;
use crate::views::{DecodedEntry, Views, all_positions, event_kind};

/// What readers are told of a record with an event.
#[derive(Clone)]
pub(super) struct EventPayload {
    /// What filters see of it; `None` if it is shown no longer.
    pub(super) now: Option<Summary>,
    /// What they saw before, if that was something else.
    pub(super) before: Option<Summary>,
    /// What the change was told with that is taken back, if one is.
    pub(super) retracted: Option<Summary>,
    pub(super) view: Arc<[u8]>,
}

/// One batch under work.
pub(super) struct Round<'b> {
    /// By this node's clock.
    pub(super) now: WallMs,
    pub(super) snapshot: Snapshot,
    pub(super) entries: Vec<Arc<DecodedEntry>>,
    pub(super) records: HashMap<RecordId, RecordState>,
    pub(super) next: Position,
    pub(super) digest: Digest,
    /// This node.
    pub(super) me: NodeKey,
    pub(super) out: ProjectedChunk,
    pub(super) batch: &'b Batch,
    /// Changes that made this program panic.
    pub(super) skipped: &'b BTreeSet<ChangeAddress>,
    /// Bytes of entries and documents, about.
    pub(super) bytes: usize,
    /// Changes that waited and had their turn.
    pub(super) unblocked: usize,
    /// Changes that were taken back.
    pub(super) retracted: usize,
    /// Records of entries that are put back.
    repaired_records: BTreeSet<RecordId>,
    /// Up to where readers were told what has expired.
    pub(super) watermark: Expiry,
    /// Alerts of which parts have changed, each with one of these.
    pub(super) parts: BTreeMap<RecordId, RecordId>,
}

impl<'b> Round<'b> {
    pub(super) fn new(
        snapshot: Snapshot,
        batch: &'b Batch,
        from: usize,
        me: NodeKey,
        next: Position,
        state: &StateRow,
        skipped: &'b BTreeSet<ChangeAddress>,
    ) -> Round<'b> {
        let changes = batch.entries[from..].iter().map(|entry| usize::from(entry.header().change_count));
        Round {
            now: WallMs(0),
            snapshot,
            entries: Vec::with_capacity(batch.entries.len() - from),
            records: HashMap::with_capacity(changes.sum::<usize>().min(CHUNK_CHANGES)),
            next,
            digest: Digest(state.digest),
            me,
            out: ProjectedChunk {
                commit: Commit::default(),
                next_entry: from,
                positions: HashMap::new(),
                events: Vec::new(),
                list_updates: Vec::new(),
                quarantined: Vec::new(),
                state: StateRow { hlc: batch.hlc.max(state.hlc), ..*state },
                heights: Vec::new(),
                backlog: BTreeMap::new(),
                hashes: Vec::new(),
                has_repairs: false,
                hidden: Vec::new(),
                pruned: Vec::new(),
                erasure_ledger: batch.removals.clone(),
                erasure_step: None,
                next_expiry: None,
                retraction: None,
                unsealed: UnsealUpdate::default(),
            },
            batch,
            skipped,
            bytes: 0,
            unblocked: 0,
            retracted: 0,
            repaired_records: BTreeSet::new(),
            watermark: Expiry::FIRST,
            parts: BTreeMap::new(),
        }
    }

    /// Whether the commit takes no further entry.
    pub(super) fn is_full(&self) -> bool {
        let changes = self.out.commit.stream.len() + self.parts.len();
        changes >= CHUNK_CHANGES + self.unblocked + self.retracted || self.bytes >= CHUNK_BYTES
    }

    /// Notes a change, or an entry as a whole, that has no effect.
    pub(super) fn quarantine(&mut self, decoded: &DecodedEntry, index: u16, reason: Reason) {
        let header = &decoded.entry.header;
        let (log, seq) = (decoded.stored, header.seq);
        let (member, node) = (decoded.origin.member, decoded.origin.node);
        self.out.quarantined.push(QuarantinedChange { log, seq, index, member, node, reason, at: self.now });
    }

    /// Notes a change of a record that cannot be read at present.
    pub(super) fn defer(&mut self, record: RecordId, decoded: &DecodedEntry, index: u16) -> Result<()> {
        let header = &decoded.entry.header;
        let location = ChangeLocation { log: decoded.stored, seq: header.seq, index };
        self.out.commit.index.push((pending::key(record, MissingDependency::Create, location), Some(Vec::new())));
        if self.repaired_records.contains(&record) {
            // What it waits for comes with this very commit.
            self.out.backlog.insert((record, MissingDependency::Create), true);
        }
        let state = match self.records.entry(record) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => match self.snapshot.id(record) {
                Ok(Some(id)) => new.insert(RecordState::new(id, None)),
                // A damaged id row is made anew from the stream by a repair.
                Ok(None) | Err(ReadError::Corrupt(_)) => return Ok(()),
                Err(error) => return Err(error.into()),
            },
        };
        state.is_changed = true;
        state.has_pending_rows = true;
        state.has_deferred = true;
        Ok(())
    }

    /// An entry that could not be read is there again: its events are told again, and what waited because a record of it
    /// could not be shown gets its turn.
    pub(super) fn restore_entry(&mut self, entry_index: usize) -> Result<()> {
        self.out.has_repairs = true;
        let decoded = self.entries[entry_index].clone();
        for index in 0..decoded.entry.header.change_count {
            let Ok(change) = decoded.change(index) else { continue };
            let Some(record) = record_of(&change, &decoded) else { continue };
            self.repaired_records.insert(record);
            let location = ChangeLocation { log: decoded.stored, seq: decoded.entry.header.seq, index };
            let is_same_change = |position: &Position| {
                // A row that is damaged is made anew with the whole store.
                self.snapshot
                    .stream_row(*position)
                    .ok()
                    .flatten()
                    .is_some_and(|row| ChangeLocation::of(&row) == location)
            };
            // What became of it last: it may have been taken back, or told again before.
            if let Some(last) = all_positions(&self.snapshot, record)?.into_iter().rev().find(is_same_change) {
                self.out.commit.index.push((reemit::key(last), Some(Vec::new())));
            }
            let has_pending = self.records.get(&record).is_some_and(|state| state.has_deferred)
                || !pending::keys(&self.snapshot, record, 1)?.is_empty();
            if has_pending {
                self.out.backlog.insert((record, MissingDependency::Create), true);
            }
        }
        Ok(())
    }

    /// Gives a change its position, its stream row and its event. One of a part has no event of its own.
    pub(super) fn emit(
        &mut self,
        decoded: &DecodedEntry,
        index: u16,
        record: RecordId,
        event_type: EventType,
        payload: EventPayload,
    ) -> Position {
        let summary = payload.retracted.or(payload.now).expect("event should have a current or a retracted summary");
        let position = self.next;
        self.next = Position(position.0 + 1);
        let header = &decoded.entry.header;
        let row = StreamRow {
            position,
            log: decoded.stored,
            seq: header.seq,
            change_index: index,
            record,
            kind: event_kind(event_type),
            summary: summary.to_bytes(),
            received: self.now,
            before: payload.before.map(|before| before.to_bytes()),
        };
        if summary.record_kind != RecordKind::Part {
            let event = decoded.event(&row, payload.now, payload.view).expect("event kind should be known");
            self.out.events.push(event);
        }
        self.out.list_updates.push((record, position, summary));
        self.out.commit.stream.push(row);
        if decoded.origin.node == self.me {
            let is_new = matches!(event_type, EventType::AlertCreated | EventType::ContactCreated);
            self.out.positions.insert((decoded.stored, header.seq, index), StoredChange { record, position, is_new });
        }
        position
    }

    /// Keeps the index of when records cease to count.
    pub(super) fn update_expiry(&mut self, before: Option<Expiry>, now: Option<Expiry>) {
        if before == now {
            return;
        }
        self.out.commit.index.extend(before.map(|expiry| (expiry.key(), None)));
        self.out.commit.index.extend(now.map(|expiry| (expiry.key(), Some(Vec::new()))));
        let is_ahead = |expiry: &Expiry| *expiry > self.watermark;
        self.out.next_expiry = self.out.next_expiry.into_iter().chain(now.filter(is_ahead)).min();
    }

    /// The record of a create that came earlier in this batch.
    pub(super) fn materialize(&self, views: &Views, fresh: Option<(usize, u16)>, record: RecordId) -> Result<Record> {
        let Some((entry_index, index)) = fresh else {
            return Ok(views.record(&self.snapshot, record)?.unwrap_or_else(|| Record::new(record)));
        };
        let decoded = &self.entries[entry_index];
        let change = decoded.change(index)?;
        let mut loaded = Record::new(record);
        loaded.apply(decoded.authored(index, &change));
        Ok(loaded)
    }
}

/// The record that a change is about, if any.
pub(super) fn record_of(change: &Change, decoded: &DecodedEntry) -> Option<RecordId> {
    match change {
        Change::Create(create) => Some(record_id(decoded.origin.member, create)),
        Change::Edit(edit) => Some(edit.record),
        Change::Open(_) | Change::Unknown { .. } => None,
    }
}

pub(super) fn created_type(view: &View) -> EventType {
    match view {
        View::Alert(_) => EventType::AlertCreated,
        View::Part(_) => EventType::AlertUpdated,
        View::Contact(_) => EventType::ContactCreated,
    }
}

pub(super) fn updated_type(view: &View) -> EventType {
    match view {
        View::Alert(_) | View::Part(_) => EventType::AlertUpdated,
        View::Contact(_) => EventType::ContactUpdated,
    }
}

pub(super) fn edited_type(change: &Change, view: &View) -> EventType {
    let set_status = |word: &str| {
        let Change::Edit(edit) = change else { return false };
        let sets =
            |op: &Op| matches!(op, Op::Set { field, value: Value::Text(text) } if field == "status" && text == word);
        edit.section == SectionId::Core && edit.ops.iter().any(sets)
    };
    match view.kind() {
        RecordKind::Contact if set_status("left") => EventType::ContactRemoved,
        RecordKind::Contact => EventType::ContactUpdated,
        _ if matches!(change, Change::Edit(edit) if edit.section != SectionId::Core) => EventType::AlertResponded,
        _ if set_status("cancelled") => EventType::AlertCancelled,
        _ if set_status("resolved") => EventType::AlertResolved,
        _ => EventType::AlertUpdated,
    }
}

/// A record is shown no longer.
pub(super) fn decrement_count(state: &mut StateRow, kind: RecordKind) {
    let counter = match kind {
        RecordKind::Alert => &mut state.alerts,
        RecordKind::Contact => &mut state.contacts,
        RecordKind::Part => return,
    };
    *counter = counter.saturating_sub(1);
}

pub(super) fn increment_count(state: &mut StateRow, view: &View, more: u64) {
    match view {
        View::Alert(_) => state.alerts += more,
        View::Contact(_) => state.contacts += more,
        View::Part(_) => {}
    }
}
