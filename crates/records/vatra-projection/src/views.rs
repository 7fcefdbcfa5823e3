//! Read access to views and events, for the API, the event streams and the node's driver.

mod documents;
pub mod exports;
mod items;
mod outline;
mod record_cache;
mod replays;
mod standing;
mod stream_rows;
pub mod tombstones;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use vatra_protocol::erasure::{ChangeRef, ErasedRange, Statement};
use vatra_protocol::fork::stray_log;
use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::pack::Packer;
use vatra_protocol::{ChangeId, Entry, EntryHash, LogId, Position, RecordId, Seq, WallMs};
use vatra_record::{AuthoredChange, LocalEdits, Record};
use vatra_schema::draft::StoredPart;
use vatra_schema::foreign::ForeignFormats;
use vatra_schema::part::PartRef;
use vatra_schema::view::{AlertView, PartView, Summary, View};
use vatra_schema::{Change, RecordKind};
use vatra_seal::{ContentKey, OpenError};
use vatra_store::{PageLimits, ReadError, Reader, Snapshot, StreamRow};
use vatra_stream::{Doubt, EventType, Origin, StoredEvent};

pub use self::outline::Detail;
use self::record_cache::RecordCache;
use self::replays::ReplayCache;
use crate::entry_codec::unpack_entry;
use crate::error::Context;
use crate::expiry::{self, Expiry};
use crate::origins::{OriginInfo, Origins};
use crate::projector::is_in_grace_period;
use crate::sealed::is_masked;
use crate::{ProjectionError, Result};
pub use documents::{AppliedRetraction, DocumentRow, RETRACT_PREFIX};
pub(crate) use documents::{EditedRecord, SavedRecord};
use items::ItemCache;
pub use items::{ListItem, RecordEntry, ResponseStatus};
pub(crate) use stream_rows::{
    ALERT_RESTORED, CONTACT_RESTORED, FOLLOW_UP, RESTRICTION, doubt_of_row, earlier_summaries,
    urgency_flag, urgent_class,
};
pub use stream_rows::{
    all_positions, event_kind, event_type, has_position, is_restoration, is_restriction,
};

/// Capacity of the decoded-entry cache. Adjacent stream rows usually refer to the same entry.
const ENTRY_CACHE_CAPACITY: usize = 8;

/// Flag in [`vatra_store::IdRow::flags`]`[0]`: the record has a document row.
pub const FLAG_EDITED: u8 = 1;
/// Flag in [`vatra_store::IdRow::flags`]`[0]`: the record has pending changes.
pub const FLAG_PENDING: u8 = 2;

const NO_KEY: &str = "the record is sealed to a key that this node does not have; add the key with `vatra node key add`";

thread_local! {
    /// Decompresses entries and sealed changes.
    static UNPACKER: RefCell<Packer> = RefCell::default();
}

/// Reads records and events from the store. Shared by all readers of a node.
pub struct Views {
    /// The store reader.
    pub reader: Reader,
    /// The origin of each log.
    pub origins: Arc<Origins>,
    /// The rules of the formats in which alerts are imported and exported.
    pub formats: &'static dyn ForeignFormats,
    entries: Mutex<VecDeque<Arc<DecodedEntry>>>,
    items: Mutex<ItemCache>,
    records: Mutex<RecordCache>,
    replays: Mutex<ReplayCache>,
    may_have_tombstones: AtomicBool,
    load_count: AtomicU64,
    /// See [`Views::cache_epoch`].
    cache_epoch: AtomicU64,
}

/// A record together with its parts, which users see as a single record.
pub struct RecordWithParts {
    record: RecordId,
    parts: Vec<PartRef>,
}

impl RecordWithParts {
    /// Returns the IDs of the record and its parts.
    pub fn records(&self) -> impl Iterator<Item = RecordId> {
        std::iter::once(self.record).chain(self.parts.iter().map(|part| part.id))
    }

    /// Returns the part with the ID `record`, if there is one.
    pub fn part(&self, record: RecordId) -> Option<&PartRef> {
        self.parts.iter().find(|part| part.id == record)
    }

    /// Returns the stream positions of all changes to the record and its parts, oldest first.
    pub fn all_positions(&self, snapshot: &Snapshot) -> Result<Vec<Position>, ReadError> {
        let mut all = Vec::new();
        for record in self.records() {
            all.extend(all_positions(snapshot, record)?);
        }
        all.sort_unstable();
        Ok(all)
    }
}

/// A stored entry in decoded form, with its hash and origin.
pub struct DecodedEntry {
    /// The entry.
    pub entry: Entry,
    /// The entry's hash.
    pub hash: EntryHash,
    /// The storage ID: the entry's log ID, or the ID derived for a stray.
    pub stored: LogId,
    /// The origin of the entry's log.
    pub origin: Arc<OriginInfo>,
}

impl Views {
    /// Creates a `Views` over `reader`.
    pub fn new(
        reader: Reader,
        origins: Arc<Origins>,
        formats: &'static dyn ForeignFormats,
    ) -> Views {
        Views {
            reader,
            origins,
            formats,
            entries: Mutex::default(),
            items: Mutex::default(),
            records: Mutex::default(),
            replays: Mutex::default(),
            // Lookups may be skipped only once `check_for_tombstones` has found none.
            may_have_tombstones: true.into(),
            load_count: AtomicU64::default(),
            cache_epoch: AtomicU64::new(0),
        }
    }

    /// Returns the number of views that have been loaded so far, for tests of what a request costs.
    ///
    /// It includes the hits in the cache of list items, which would hide a scan of a small store.
    pub fn load_count(&self) -> u64 {
        self.load_count.load(Ordering::Relaxed)
    }

    fn count_load(&self) {
        self.load_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Loads the CRDT state of `record`, or returns `None` if the record is unknown.
    pub fn record(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<Record>> {
        let Some(id) = snapshot.id(record)? else {
            return Ok(None);
        };
        if id.flags[0] & FLAG_EDITED != 0 {
            return self
                .load_edited(snapshot, record)
                .map(|document| Some(document.record));
        }

        let row = snapshot
            .stream_row(id.created)?
            .with_context(|| format!("stream row {} is missing", id.created))?;
        let decoded = self.entry(snapshot, row.log, row.seq)?;
        let change = decoded.change(row.change_index)?;
        let mut loaded = Record::new(record);
        loaded.apply(decoded.authored(row.change_index, &change));
        Ok(Some(loaded))
    }

    /// Returns the view of `record`, or `None` if the record is unknown or its create has not arrived.
    pub fn view(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<View>> {
        self.view_in(snapshot, record, Detail::Whole)
    }

    fn view_in(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        detail: Detail,
    ) -> Result<Option<View>> {
        self.count_load();

        let view = self
            .read_view(snapshot, record, detail)
            .and_then(|view| {
                view.map(|view| self.with_tombstone(snapshot, view))
                    .transpose()
            })
            .map(|view| view.map(|view| self.with_charter(snapshot, view)));
        view.or_else(|error| {
            // If the sealing key was removed, treat the record as unknown, as a relay does.
            for position in all_positions(snapshot, record)? {
                if snapshot
                    .stream_row(position)?
                    .is_some_and(|row| is_masked(&self.origins.unmasked(row)))
                {
                    return Ok(None);
                }
            }
            Err(error)
        })
    }

    fn read_view(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        detail: Detail,
    ) -> Result<Option<View>> {
        let Some(id) = snapshot.id(record)? else {
            return Ok(None);
        };
        if id.flags[0] & FLAG_EDITED != 0 {
            return Ok(self
                .record(snapshot, record)?
                .and_then(|record| record.view()));
        }

        let row = snapshot
            .stream_row(id.created)?
            .with_context(|| format!("stream row {} is missing", id.created))?;
        let decoded = self.entry(snapshot, row.log, row.seq)?;
        decoded
            .view_of_create(record, row.change_index, detail)
            .map(Some)
    }

    /// Returns `record` and, if it is an alert, every part that it has ever had.
    pub fn with_parts(&self, snapshot: &Snapshot, record: RecordId) -> Result<RecordWithParts> {
        let parts = match self.view(snapshot, record)? {
            Some(View::Alert(alert)) => alert.all_parts(),
            _ => Vec::new(),
        };
        Ok(RecordWithParts { record, parts })
    }

    /// Returns the parts of `alert` that are stored on this node.
    pub fn stored_parts(&self, snapshot: &Snapshot, alert: &AlertView) -> Result<Vec<StoredPart>> {
        let core = self.record(snapshot, alert.id)?;
        let labels = core.map(|core| core.part_labels()).unwrap_or_default();

        let mut parts = Vec::new();
        for part in alert.active_parts() {
            let label = labels.of(&part);

            // Most parts are never edited, so their views can be built without a document.
            if snapshot
                .id(part.id)?
                .is_some_and(|id| id.flags[0] & FLAG_EDITED != 0)
            {
                parts.extend(
                    self.record(snapshot, part.id)?
                        .and_then(|record| record.stored_part(label)),
                );
            } else if let Some(View::Part(view)) = self.view(snapshot, part.id)? {
                parts.push(StoredPart::unedited(*view, label));
            }
        }

        Ok(parts)
    }

    /// Finds the indicators of `alert` that no longer simply follow its source. Loads every part that it has ever had.
    pub fn local_edits(&self, snapshot: &Snapshot, alert: &AlertView) -> Result<LocalEdits> {
        let mut records = Vec::from_iter(self.record(snapshot, alert.id)?);
        for part in alert.all_parts() {
            records.extend(self.record(snapshot, part.id)?);
        }

        Ok(LocalEdits::of(&records))
    }

    /// Returns the views of the parts of `alert` that are stored on this node.
    pub fn part_views(&self, snapshot: &Snapshot, alert: &AlertView) -> Result<Vec<PartView>> {
        read_parts(alert, |part| self.view(snapshot, part))
    }

    /// Returns whether a record that had an event is still visible. A revocation or a quarantine may have retracted it.
    pub fn is_visible(&self, snapshot: &Snapshot, record: RecordId) -> Result<bool> {
        Ok(!self.origins.may_have_retractions() || self.view(snapshot, record)?.is_some())
    }

    /// Like [`Views::view`], but returns `None` for a desk note whose alert is erased or withheld.
    ///
    /// The note's owner erases it only once the alert can no longer be restored, so it must be hidden until then.
    pub fn shown_view(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<View>> {
        self.shown_view_in(snapshot, record, Detail::Whole)
    }

    fn shown_view_in(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        detail: Detail,
    ) -> Result<Option<View>> {
        let view = self.view_in(snapshot, record, detail)?;
        if let Some(View::Alert(note)) = &view
            && let Some(alert) = note.noted_alert()
            && self.is_erased_or_withheld(snapshot, alert)?
        {
            return Ok(None);
        }

        Ok(view)
    }

    fn is_erased_or_withheld(&self, snapshot: &Snapshot, record: RecordId) -> Result<bool> {
        if is_in_grace_period(snapshot, record)? {
            return Ok(true);
        }
        // Any member can name a record in a statement, but only its owner's statement removes it.
        if has_position(snapshot, record)? {
            return Ok(false);
        }

        let ledger = self.origins.erasure_ledger();
        let mut erased = ledger.iter().flat_map(|(_, hidden)| &hidden.erased);
        Ok(erased.any(|(change, it)| self.origins.masked_record(change, it.record) == record))
    }

    /// Returns the view of `record` as users see it: with an exact indicator count, and flagged as forked if one of its
    /// changes lies past a fork.
    pub fn user_view(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<View>> {
        let Some(mut view) = self.shown_view(snapshot, record)? else {
            return Ok(None);
        };

        recount(&mut view, |part| self.view(snapshot, part))?;
        if self.is_forked(snapshot, record)? {
            view.mark_forked();
        }

        Ok(Some(view))
    }

    /// Returns whether an effective change of `record` lies past a fork that has several valid branches.
    pub fn is_forked(&self, snapshot: &Snapshot, record: RecordId) -> Result<bool> {
        let forks = self.origins.forks();
        if forks.is_empty() {
            return Ok(false);
        }

        for position in all_positions(snapshot, record)? {
            let Some(row) = snapshot.stream_row(position)? else {
                continue;
            };

            // A stray's storage ID is never a known log ID.
            let is_stray = self.origins.get(&row.log).is_none();
            let is_past_fork = forks.get(&row.log).is_some_and(|seq| row.seq.0 >= *seq);
            if !(is_stray || is_past_fork) || self.is_void(snapshot, &row)? {
                continue;
            }

            let mut log = row.log;
            if is_stray && let Ok(stray) = self.entry(snapshot, row.log, row.seq) {
                log = stray.entry.header.log;
            }
            if self.origins.has_valid_branches(&log) {
                return Ok(true);
            }
        }

        Ok(false)
    }

    /// Returns whether the content of the change of `row` is revoked or withheld, or was not applied by that row.
    pub fn is_void(&self, snapshot: &Snapshot, row: &StreamRow) -> Result<bool> {
        if !self.origins.may_have_retractions() {
            return Ok(false);
        }

        if is_restriction(row) {
            return Ok(true);
        }
        if let Some(rules) = self.origins.quarantine()
            && let Some(writer) = self.origins.get(&row.log)
            && rules.withholds(&writer, row.log, row.seq)
        {
            return Ok(true);
        }

        match self.origins.end_of(&row.log) {
            // The sequence number decides, even if the entry is unreadable.
            Some(end) if !end.contains(row.seq) => Ok(true),
            Some(end) if !end.is_pinned(row.seq) => Ok(false),
            None if self.origins.get(&row.log).is_some() => Ok(false),
            // For a pinned sequence number and for strays, the entry's hash decides.
            _ => match self.entry(snapshot, row.log, row.seq) {
                Ok(decoded) => Ok(self.is_excluded(&decoded)),
                Err(error) if !error.is_io() && self.is_unreadable_past_end(snapshot, row)? => {
                    Ok(true)
                }
                Err(error) => Err(error),
            },
        }
    }

    /// Returns whether the unreadable entry that `row` refers to is past the end of a revoked log.
    ///
    /// If the entry is a stray, its log is found through the stray rows.
    pub fn is_unreadable_past_end(&self, snapshot: &Snapshot, row: &StreamRow) -> Result<bool> {
        if let Some(end) = self.origins.end_of(&row.log) {
            return Ok(!end.contains(row.seq));
        }
        if self.origins.get(&row.log).is_some() {
            return Ok(false);
        }

        for (log, end) in self.origins.revoked_logs() {
            let strays = snapshot
                .strays(log, PageLimits::rows(STORED_STRAYS_MAX))?
                .rows;
            if let Some(stray) = strays
                .iter()
                .find(|stray| stray_log(log, stray.hash) == row.log)
            {
                return Ok(!end.covers(stray.seq, stray.hash));
            }
        }

        Ok(false)
    }

    /// Returns whether `decoded` is past the point at which a revocation ends its log, and so has no effect.
    pub fn is_past_end(&self, decoded: &DecodedEntry) -> bool {
        let header = &decoded.entry.header;
        self.origins
            .end_of(&header.log)
            .is_some_and(|end| !end.covers(header.seq, decoded.hash))
    }

    /// Returns whether the changes of `decoded` are left out of their records, by a cutoff or by the site's quarantine.
    pub fn is_excluded(&self, decoded: &DecodedEntry) -> bool {
        self.is_past_end(decoded) || self.origins.is_withheld(decoded)
    }

    /// Applies a change that is not merged into `record` as a restriction, if a quarantine may be the reason. Returns
    /// whether the view has changed.
    ///
    /// This includes the changes of a quarantined node's siblings, which may wait for a withheld change.
    pub(crate) fn restrict(
        &self,
        record: &mut Record,
        entry: &DecodedEntry,
        index: u16,
        change: &Change,
    ) -> bool {
        self.origins.is_quarantined(entry.origin.member)
            && !self.is_past_end(entry)
            && record.restrict(entry.authored(index, change))
    }

    /// Reads and decodes the entry at `seq` under the storage ID `log`, using a small cache.
    ///
    /// # Errors
    /// Fails if the entry is missing or corrupt, if its log is unknown, or if the store cannot be read.
    pub fn entry(&self, snapshot: &Snapshot, log: LogId, seq: Seq) -> Result<Arc<DecodedEntry>> {
        if let Some(cached) = self.cached_entry(log, seq) {
            return Ok(cached);
        }

        let bytes = snapshot
            .entry(log, seq)?
            .with_context(|| format!("entry {seq} of log {log} is missing"))?;
        let entry = UNPACKER
            .with_borrow_mut(|packer| unpack_entry(packer, &bytes))
            .with_context(|| format!("failed to decode entry {seq} of log {log}"))?;
        let log_id = entry.header.log;
        let origin = self
            .origins
            .get(&log_id)
            .with_context(|| format!("log {log_id} has no descriptor"))?;
        let decoded = Arc::new(DecodedEntry {
            hash: entry.header.hash(),
            entry,
            stored: log,
            origin,
        });

        let mut entries = self.entries.lock();
        entries.push_front(decoded.clone());
        entries.truncate(ENTRY_CACHE_CAPACITY);
        Ok(decoded)
    }

    /// Clears the entry cache. Required after changes have been dropped from stored entries.
    pub(crate) fn clear_entry_cache(&self) {
        self.entries.lock().clear();
    }

    /// Returns whether the change at `location` is pruned.
    ///
    /// If a record has more pending changes than are read at once, some index keys outlive their entries or even their
    /// log.
    pub(crate) fn is_pruned(&self, location: &crate::pending::ChangeLocation) -> bool {
        let ledger = self.origins.erasure_ledger();
        let origin = self.origins.get(&location.log);
        let has_pruned = |(member, dropped): (_, &vatra_protocol::erasure::DroppedChanges)| {
            dropped
                .pruned
                .has_change(location.log, location.seq, location.index)
                && match &origin {
                    Some(origin) => origin.member == member,
                    None => matches!(self.reader.entry(location.log, location.seq), Ok(None)),
                }
        };
        ledger.iter().any(has_pruned)
    }

    /// Returns the entry and index of every stored change of `record`, including pending changes.
    pub fn changes_of(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<Vec<(Arc<DecodedEntry>, u16)>> {
        let mut locations =
            std::collections::BTreeSet::from_iter(crate::pending::locations(snapshot, record)?);
        locations.retain(|location| !self.is_pruned(location));

        for position in all_positions(snapshot, record)? {
            let row = snapshot
                .stream_row(position)?
                .with_context(|| format!("stream row {position} is missing"))?;
            locations.insert(crate::pending::ChangeLocation::of(&row));
        }

        locations
            .into_iter()
            .map(|location| {
                Ok((
                    self.entry(snapshot, location.log, location.seq)?,
                    location.index,
                ))
            })
            .collect()
    }

    /// Lists the changes in erased `ranges`. Returns `None` if any of their entries is missing or unreadable.
    pub fn changes_in(
        &self,
        snapshot: &Snapshot,
        ranges: &[ErasedRange],
    ) -> Option<Vec<ChangeRef>> {
        let mut changes = Vec::new();
        for range in ranges {
            for seq in range.entries().from..range.entries().to {
                let count = changes.len();
                for entry in self.branches(snapshot, range.log, Seq(seq)).ok()? {
                    let all =
                        (0..entry.entry.header.change_count).map(|index| entry.change_ref(index));
                    changes.extend(all.filter(|change| range.contains(change)));
                }
                if changes.len() == count {
                    return None;
                }
            }
        }

        Some(changes)
    }

    /// Returns the entry that contains `change`, from its log or from the strays.
    ///
    /// Returns `None` if the entry is not stored, is unreadable or is past the end of a revoked log.
    pub fn valid_entry(
        &self,
        snapshot: &Snapshot,
        change: &ChangeRef,
    ) -> Option<Arc<DecodedEntry>> {
        let read = |stored| {
            self.entry(snapshot, stored, change.seq)
                .ok()
                .filter(|entry| entry.change_id(change.index) == change.id)
        };
        let stray = || {
            let strays = snapshot
                .strays(change.log, PageLimits::rows(STORED_STRAYS_MAX))
                .ok()?
                .rows;
            strays
                .iter()
                .filter(|stray| stray.seq == change.seq)
                .find_map(|stray| read(stray_log(stray.log, stray.hash)))
        };

        read(change.log)
            .or_else(stray)
            .filter(|entry| !self.is_past_end(entry))
    }

    /// Returns the readable entries at `seq` in every branch of `log`. The entry that is not a stray comes last.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn branches(
        &self,
        snapshot: &Snapshot,
        log: LogId,
        seq: Seq,
    ) -> Result<Vec<Arc<DecodedEntry>>> {
        let is_forked = self
            .origins
            .forks()
            .get(&log)
            .is_some_and(|fork_seq| seq.0 >= *fork_seq);
        let strays = if is_forked {
            snapshot
                .strays(log, PageLimits::rows(STORED_STRAYS_MAX))?
                .rows
        } else {
            Vec::new()
        };
        let strays = strays
            .iter()
            .filter(|stray| stray.seq == seq)
            .map(|stray| stray_log(log, stray.hash));

        let mut entries = Vec::new();
        for stored in strays.chain([log]) {
            match self.entry(snapshot, stored, seq) {
                Ok(entry) => entries.push(entry),
                Err(error) if error.is_io() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(entries)
    }

    fn cached_entry(&self, log: LogId, seq: Seq) -> Option<Arc<DecodedEntry>> {
        let entries = self.entries.lock();
        entries
            .iter()
            .find(|cached| cached.stored == log && cached.entry.header.seq == seq)
            .cloned()
    }

    /// Reads the events in up to `limit` stream rows after `after`, each with its record's current view.
    ///
    /// An edit that changes nothing that a filter can see is left out if its record has a later event, so the cost of a
    /// replay is linear in the length of a timeline or thread.
    ///
    /// Also returns the position to resume after. Unreadable events are skipped, and are re-emitted once their entry is
    /// repaired.
    pub fn events(
        &self,
        after: Position,
        limit: usize,
    ) -> Result<(Vec<StoredEvent>, Position), ReadError> {
        self.events_where(after, limit, |_, _| true)
    }

    /// Like [`Views::events`], but decodes only the rows for which `is_wanted` returns `true`.
    pub(crate) fn events_where(
        &self,
        after: Position,
        limit: usize,
        is_wanted: impl Fn(&Snapshot, &StreamRow) -> bool,
    ) -> Result<(Vec<StoredEvent>, Position), ReadError> {
        let snapshot = self.reader.snapshot()?;
        let watermark = expiry::watermark(&snapshot)?;
        let page = snapshot.stream_after(after, limit)?;

        // The rows are in ascending order, so each record keeps its last one.
        let revisions = page.rows.iter().filter(|row| !is_response(row));
        let revised_at = BTreeMap::from_iter(revisions.map(|row| (row.record, row.position)));

        let mut events = Vec::with_capacity(page.rows.len());
        for row in &page.rows {
            let is_revised = || Ok(revised_at.get(&row.record) > Some(&row.position));
            if is_wanted(&snapshot, row)
                && !matches!(self.is_superseded(&snapshot, row, is_revised), Ok(true))
            {
                events.extend(self.readable_event(&snapshot, row, watermark));
            }
        }

        // Advance past any deleted rows at the end of the stream.
        let end = if page.has_more {
            page.last.unwrap_or(after)
        } else {
            snapshot.last_position()?.max(after)
        };
        Ok((events, end))
    }

    /// Reads the event at `position` as [`Views::events`] does. `last` is the last event of its record that the
    /// caller reads, which is therefore not coalesced with a later one.
    pub fn event_at(
        &self,
        snapshot: &Snapshot,
        position: Position,
        last: Position,
    ) -> Result<Option<StoredEvent>, ReadError> {
        let Some(row) = snapshot.stream_row(position)? else {
            return Ok(None);
        };

        let is_revised = || is_revision(snapshot, last);
        if position < last && matches!(self.is_superseded(snapshot, &row, is_revised), Ok(true)) {
            return Ok(None);
        }

        Ok(self.readable_event(snapshot, &row, expiry::watermark(snapshot)?))
    }

    /// Like [`Views::event`], but logs and skips an unreadable event.
    fn readable_event(
        &self,
        snapshot: &Snapshot,
        row: &StreamRow,
        watermark: Expiry,
    ) -> Option<StoredEvent> {
        self.event(snapshot, row, watermark)
            .unwrap_or_else(|error| {
                tracing::error!(
                    position = row.position.0,
                    error = format!("{error:#}"),
                    "failed to read event"
                );
                None
            })
    }

    /// Returns whether a later event of the same record tells a subscriber everything that the event of `row` would.
    ///
    /// `is_revised` returns whether the caller knows of a later event that is no response.
    fn is_superseded(
        &self,
        snapshot: &Snapshot,
        row: &StreamRow,
        is_revised: impl FnOnce() -> Result<bool>,
    ) -> Result<bool> {
        let is_edit = matches!(
            event_type(row.kind),
            Some(EventType::AlertUpdated | EventType::AlertResponded | EventType::ContactUpdated)
        );
        if !is_edit || row.before.is_some() || is_restoration(row) {
            return Ok(false);
        }

        let latest = snapshot.id(row.record)?.map(|id| id.latest);
        let Some(latest) = latest.filter(|latest| *latest > row.position) else {
            return Ok(false);
        };

        // A constituent receives no response, so none can stand for an update.
        if !is_response(row) && !is_revised()? && !is_revision(snapshot, latest)? {
            return Ok(false);
        }

        Ok(self.entry(snapshot, row.log, row.seq)?.doubt(row) == Doubt::NONE)
    }

    /// Builds the event for a stream row, with its record's current view.
    ///
    /// Returns `None` if there is nothing to emit, for example because the record is not visible or the change was
    /// revoked. Records up to the expiry `watermark` are reported as expired.
    pub fn event(
        &self,
        snapshot: &Snapshot,
        row: &StreamRow,
        watermark: Expiry,
    ) -> Result<Option<StoredEvent>> {
        let row = &self.origins.unmasked(*row);
        if is_masked(row) {
            return Ok(None);
        }

        if Summary::from_bytes(&row.summary)
            .is_some_and(|summary| summary.record_kind == RecordKind::Part)
        {
            // A part is a child record of an alert. Its changes are reported by a node-local event for that alert.
            return Ok(None);
        }

        let is_retraction = event_type(row.kind).is_some_and(EventType::is_retraction);
        if row.is_notice() && !is_retraction && !has_position(snapshot, row.record)? {
            return Ok(None);
        }

        let decoded = match self.entry(snapshot, row.log, row.seq) {
            // A notice is deleted shortly after the entry that it refers to.
            Err(_)
                if row.is_notice() && self.is_pruned(&crate::pending::ChangeLocation::of(row)) =>
            {
                return Ok(None);
            }
            read => read?,
        };

        // A notice is local to this store and stays valid even if the change that it refers to is revoked.
        let is_withheld = !is_restriction(row) && self.origins.is_withheld(&decoded);
        let is_void =
            !is_retraction && !row.is_notice() && (is_withheld || self.is_past_end(&decoded));
        if is_void && row.before.is_none() {
            return Ok(None);
        }

        match self.user_view(snapshot, row.record)? {
            Some(view) => {
                let summary = current_summary(snapshot, row, &view)?;
                let now = expiry::apply_watermark(summary, Expiry::of(&view), watermark);
                let event = decoded.event(
                    row,
                    Some(now),
                    expiry::with_expired_flag(view.canonical_bytes(), &now),
                )?;

                // The retracted change has since been restored.
                let is_precaution = is_retraction && !self.is_excluded(&decoded);
                Ok(Some(StoredEvent {
                    is_void,
                    is_precaution,
                    ..event
                }))
            }
            None if is_retraction => {
                let retracted = Summary::from_bytes(&row.summary)
                    .context("stream row has a corrupt summary")?;
                decoded
                    .event(row, None, tombstone_json(row.record, retracted.record_kind))
                    .map(Some)
            }
            None => Ok(None),
        }
    }
}

/// Returns the summary of `view`. Computing it hashes the text, so an alert whose only event is `row` has the stored one.
fn current_summary(snapshot: &Snapshot, row: &StreamRow, view: &View) -> Result<Summary> {
    let is_only_event = snapshot.id(row.record)?.is_some_and(|id| {
        id.created == row.position && id.latest == row.position && id.flags[0] & FLAG_EDITED == 0
    });

    // A tombstone or the charter can end an alert before that has an event.
    if is_only_event
        && let Some(alert) = view.as_alert()
        && let Some(stored) = Summary::from_bytes(&row.summary)
        && (stored.status, stored.tlp) == (alert.status, alert.tlp)
    {
        return Ok(stored);
    }

    Ok(view.summary())
}

fn read_parts(
    alert: &AlertView,
    read: impl Fn(RecordId) -> Result<Option<View>>,
) -> Result<Vec<PartView>> {
    let mut parts = Vec::new();
    for part in alert.active_parts() {
        if let Some(View::Part(view)) = read(part.id)? {
            parts.push(*view);
        }
    }
    Ok(parts)
}

/// Counts the indicators of an alert whose parts several nodes may have changed. A corrupt part counts as missing.
pub(crate) fn recount(
    view: &mut View,
    read: impl Fn(RecordId) -> Result<Option<View>>,
) -> Result<()> {
    if let View::Alert(alert) = view
        && alert.needs_recount
    {
        let parts = read_parts(alert, |part| {
            read(part).or_else(|error| if error.is_io() { Err(error) } else { Ok(None) })
        })?;
        alert.recount(&parts);
    }
    Ok(())
}

/// Returns the JSON that an event carries for a record that is no longer visible.
pub fn tombstone_json(record: RecordId, kind: RecordKind) -> Arc<[u8]> {
    let kind = if kind == RecordKind::Contact {
        "contact"
    } else {
        "alert"
    };
    format!("{{\"id\":\"{record}\",\"kind\":\"{kind}\",\"shown\":false}}")
        .into_bytes()
        .into()
}

impl DecodedEntry {
    /// Returns whether the entry is sealed or is a key announcement.
    pub fn is_sealed(&self) -> bool {
        self.entry.header.key.is_some()
    }

    /// Returns the content key that the entry names, if this node has it and it was announced for this log and realm.
    pub fn key(&self) -> Option<Arc<ContentKey>> {
        self.origin
            .keys
            .get(self.entry.header.key?.id)
            .filter(|key| key.is_named_by(&self.entry.header))
    }

    /// Decodes change `index`. Sealed changes are decrypted only here and in [`Self::token_name`].
    ///
    /// # Errors
    /// Fails if the change does not exist, was erased or is malformed, or if it is sealed and cannot be decrypted.
    pub fn change(&self, index: u16) -> Result<Change> {
        let slot = self
            .entry
            .changes
            .get(usize::from(index))
            .context("change index is out of range")?;
        let bytes = slot.bytes().context("the change was erased")?;
        if !self.is_sealed() {
            return Ok(Change::decode(bytes)?);
        }
        if self.entry.header.is_announcement() {
            return Err(ProjectionError::corrupt(
                "a key announcement contains no change to a record",
            ));
        }

        let key = self.key().context(NO_KEY)?;
        match UNPACKER.with_borrow_mut(|packer| key.open(packer, bytes)) {
            // A newer format is not the writer's fault, so the change is ignored instead of being suppressed as
            // unreadable.
            Err(OpenError::Newer) => Ok(Change::Unknown { kind: 0 }),
            plain => Ok(
                Change::decode(&plain.context("failed to decrypt a sealed change")?)?
                    .with_audience(key.readers().audience()),
            ),
        }
    }

    /// Returns the name of the API token that requested change `index`, if the change records one and is readable.
    pub fn token_name(&self, index: u16) -> Option<String> {
        let bytes = self.entry.changes.get(usize::from(index))?.bytes()?;
        if !self.is_sealed() {
            return Change::token_name(bytes).map(str::to_owned);
        }

        let key = self.key()?;
        Change::token_name(
            &UNPACKER
                .with_borrow_mut(|packer| key.open(packer, bytes))
                .ok()?,
        )
        .map(str::to_owned)
    }

    /// Returns the reference by which statements identify change `index`.
    pub fn change_ref(&self, index: u16) -> ChangeRef {
        ChangeRef::of(&self.entry, &self.hash, index)
    }

    /// Decodes change `index` as a statement, if it is one. Sealed entries contain no statements.
    pub fn statement(&self, index: u16) -> Option<Statement> {
        Statement::decode(self.entry.changes.get(usize::from(index))?.bytes()?)
            .filter(|_| !self.is_sealed())
    }

    /// Returns whether change `index` was erased or pruned, leaving only its hash.
    pub fn is_dropped(&self, index: u16) -> bool {
        self.entry
            .changes
            .get(usize::from(index))
            .is_some_and(|slot| slot.bytes().is_none())
    }

    /// Returns the ID of change `index`.
    pub fn change_id(&self, index: u16) -> ChangeId {
        ChangeId::derive(&self.hash, index)
    }

    /// Returns the encoded size of change `index` in bytes, or 0 if it was dropped.
    pub fn change_bytes(&self, index: u16) -> usize {
        self.entry
            .changes
            .get(usize::from(index))
            .and_then(|slot| slot.bytes())
            .map_or(0, <[u8]>::len)
    }

    /// Attaches the ID, author and timestamp to `change`, as required to apply it to a record.
    pub fn authored<'c>(&self, index: u16, change: &'c Change) -> AuthoredChange<'c> {
        AuthoredChange {
            id: self.change_id(index),
            author: self.origin.member,
            origin: self.origin.node,
            hlc: self.entry.header.hlc,
            class: self.entry.header.class,
            change,
        }
    }

    fn view_of_create(&self, record: RecordId, index: u16, detail: Detail) -> Result<View> {
        let mut change = self.change(index)?;
        if detail == Detail::Outline
            && let Change::Create(create) = &mut change
        {
            outline::omit_timeless_indicators(&mut create.ops);
        }

        if !matches!(change, Change::Create(_)) {
            return Err(ProjectionError::corrupt(format!(
                "change {index} of entry {} is not a create",
                self.entry.header.seq
            )));
        }

        let authored = self.authored(index, &change);
        vatra_record::view_of_create(record, authored)
            .with_context(|| format!("failed to build the view of record {record}"))
    }

    /// Returns the time at which a change was made.
    ///
    /// This differs from the entry's HLC timestamp only if that timestamp is later than the receive time.
    fn made_at(&self, row: &StreamRow) -> Result<WallMs> {
        let hlc = self.entry.header.hlc;
        if hlc.wall() <= row.received || self.is_dropped(row.change_index) {
            Ok(hlc.wall())
        } else {
            Ok(self.change(row.change_index)?.authored_at(hlc))
        }
    }

    /// Returns the fields that another store may have served with other values before the event of `row`.
    pub(crate) fn doubt(&self, row: &StreamRow) -> Doubt {
        doubt_of_row(row).unwrap_or_else(|| match self.change(row.change_index) {
            Ok(Change::Edit(edit)) => Doubt::of(&edit.ops),
            _ => Doubt::ALL,
        })
    }

    /// Builds the event for `row`, which refers to a change in this entry or is a later notice for its record.
    pub fn event(
        &self,
        row: &StreamRow,
        summary: Option<Summary>,
        view: Arc<[u8]>,
    ) -> Result<StoredEvent> {
        let event_type = event_type(row.kind).context("stream row has an unknown event kind")?;
        let is_precaution =
            summary.is_none() && matches!(self.change(row.change_index), Ok(Change::Withdrawal(_)));

        Ok(StoredEvent {
            position: row.position,
            event_type,
            record: row.record,
            change: self.change_id(row.change_index),
            origin: Origin {
                member: self.origin.member,
                node: self.origin.node,
            },
            made_at: self.made_at(row)?,
            received_at: row.received,
            is_notice: row.is_notice(),
            is_void: false,
            is_precaution,
            urgent_class: urgent_class(row),
            doubt: self.doubt(row),
            summary,
            earlier: earlier_summaries(row),
            view,
        })
    }
}

fn is_response(row: &StreamRow) -> bool {
    event_type(row.kind) == Some(EventType::AlertResponded)
}

/// Returns whether the stream has an event other than a response at `position`.
fn is_revision(snapshot: &Snapshot, position: Position) -> Result<bool> {
    let row = snapshot.stream_row(position)?;
    Ok(row.is_some_and(|row| !is_response(&row)))
}
