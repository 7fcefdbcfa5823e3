//! Blocking access to the records within one caller's scope, from which lists, reports and threads are built.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use vatra_projection::listing::{JournalMark, ListRow, Listing};
use vatra_projection::pending::{self, ChangeLocation};
use vatra_projection::views::{DecodedEntry, ListItem, RecordEntry, Views};
use vatra_protocol::erasure::ChangeRef;
use vatra_protocol::{ChangeId, KeyId, LogId, MemberCode, Position, RecordId, Seq, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::threads::driver::UnscopedRecords;
use vatra_runtime::threads::search_index::SearchIndex;
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::file::StoredFile;
use vatra_schema::view::{AlertView, AttentionLevel, ContactView, Summary, View};
use vatra_store::{ReadError, Snapshot};

use super::query::ViewJson;
use super::request::Request;
use super::visibility::Scope;

/// Number of rows scanned before the listing's read lock is released, so that a long scan does not block the driver.
pub(super) const ROWS_PER_LOCK: usize = 32_768;

/// The records that one caller sees. Methods that load a record block on the disk.
pub(crate) struct VisibleRecords<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) views: &'a Views,
    pub(super) listing: &'a RwLock<Listing>,
    pub(super) listing_changes: &'a AtomicU64,
    pub(super) search: &'a SearchIndex,
    pub(super) request: Request,
    /// The time by which records expire for this read. Use it instead of the wall clock, which may be suspect.
    pub(crate) expiry_time: WallMs,
    /// Taken on first use, and again after the listing has been read, so that it is never older than a row.
    pub(super) snapshot: RefCell<Option<Rc<Snapshot>>>,
}

/// One chunk of an attached file. It has the visibility of its alert.
pub(crate) struct FileChunk(RecordId);

/// The entries that a node needs to show a record and its parts.
#[derive(Default)]
pub(crate) struct RecordEntries {
    pub(crate) entries: BTreeSet<(LogId, Seq)>,
    /// The content keys with which the entries are sealed.
    pub(crate) keys: BTreeSet<KeyId>,
}

impl<'a> VisibleRecords<'a> {
    pub(super) fn new(unscoped: &'a UnscopedRecords, caller: &'a Caller) -> VisibleRecords<'a> {
        VisibleRecords {
            scope: Scope::new(caller),
            views: &unscoped.views,
            listing: &unscoped.listing,
            listing_changes: &unscoped.listing_changes,
            search: &unscoped.search,
            request: Request::default(),
            expiry_time: unscoped.clock.expiry_time(),
            snapshot: RefCell::default(),
        }
    }

    /// Loads a record.
    pub(crate) fn view(&self, id: RecordId) -> vatra_projection::Result<Option<View>> {
        let Some(view) = self.views.shown_view(&*self.snapshot()?, id)? else {
            return Ok(None);
        };

        let is_shown = self.scope.shows_record(&view.summary());
        Ok(is_shown.then_some(view))
    }

    /// Loads an alert.
    pub(crate) fn alert(&self, id: RecordId) -> vatra_projection::Result<Option<Box<AlertView>>> {
        match self.view(id)? {
            Some(View::Alert(alert)) => Ok(Some(alert)),
            _ => Ok(None),
        }
    }

    /// Loads the record of `row` in the cached form that lists use.
    pub(crate) fn list_item(
        &self,
        row: &ListRow,
    ) -> vatra_projection::Result<Option<Arc<ListItem>>> {
        let Some(item) = self
            .views
            .list_item(&*self.snapshot()?, row.record, row.latest)?
        else {
            return Ok(None);
        };

        let is_shown = self.scope.shows_record(&item.summary);
        Ok(is_shown.then_some(item))
    }

    /// Loads a record as the API returns it, unless it is of another kind.
    pub(super) fn view_json(
        &self,
        id: RecordId,
        kind: RecordKind,
    ) -> anyhow::Result<Option<ViewJson>> {
        let Some(item) = self.views.current_item(&*self.snapshot()?, id)? else {
            return Ok(None);
        };

        let view = ViewJson::of(&item, self.expiry_time);
        let is_shown = view.summary.record_kind == kind && self.scope.shows_record(&view.summary);
        Ok(is_shown.then_some(view))
    }

    /// Returns whether the caller sees what was derived from a record while it had `label`.
    pub(crate) fn shows(&self, label: Tlp) -> bool {
        self.scope.is_cleared_for(label)
    }

    /// Returns the row of a record.
    pub(crate) fn row(&self, id: RecordId) -> Option<ListRow> {
        self.lock_listing()
            .get(id)
            .filter(|row| self.scope.shows_row(row))
            .copied()
    }

    /// Returns whether the caller sees a record, or may have seen it before it was retracted.
    pub(crate) fn has_shown(&self, id: RecordId) -> bool {
        let listing = self.lock_listing();
        let row = listing.get_any(id);
        row.is_some_and(|row| self.scope.has_shown_row(row))
    }

    /// Visits all rows, newest first. `visit` runs under the listing's lock, so it must not block or read records.
    pub(crate) fn scan(&self, mut visit: impl FnMut(&ListRow)) {
        self.scan_before(None, |row| {
            visit(row);
            ControlFlow::Continue(())
        });
    }

    /// Returns the IDs of the newest records that match `predicate`, at most `limit` of them.
    pub(crate) fn newest(
        &self,
        limit: usize,
        predicate: impl Fn(&ListRow) -> bool,
    ) -> Vec<RecordId> {
        let mut records = Vec::new();
        self.scan_before(None, |row| {
            if records.len() == limit {
                return ControlFlow::Break(());
            }

            if predicate(row) {
                records.push(row.record);
            }
            ControlFlow::Continue(())
        });

        records
    }

    /// Visits the rows that were created before `before`, newest first, until `visit` breaks.
    pub(super) fn scan_before(
        &self,
        mut before: Option<Position>,
        mut visit: impl FnMut(&ListRow) -> ControlFlow<()>,
    ) {
        loop {
            let listing = self.lock_listing();
            let mut last = None;

            for row in listing.newest_first(before).take(ROWS_PER_LOCK) {
                last = Some(row.created);
                if self.scope.shows_row(row) && visit(row).is_break() {
                    return;
                }
            }

            if last.is_none() {
                return;
            }
            before = last;
        }
    }

    /// Visits the rows that were created at `positions`, which are in descending order, until `visit` breaks.
    pub(super) fn scan_positions(
        &self,
        positions: &[Position],
        mut visit: impl FnMut(&ListRow) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        for chunk in positions.chunks(ROWS_PER_LOCK) {
            let listing = self.lock_listing();
            for row in listing.created_at_each(chunk) {
                if self.scope.shows_row(row) {
                    visit(row)?;
                }
            }
        }

        ControlFlow::Continue(())
    }

    /// Visits the rows of all contacts, newest first, like [`VisibleRecords::scan`].
    pub(crate) fn scan_contacts(&self, mut visit: impl FnMut(&ListRow)) {
        for row in self.lock_listing().contacts() {
            if self.scope.shows_row(row) {
                visit(row);
            }
        }
    }

    /// Returns the creation positions of the records that have changed since `mark`: see [`Listing::changed_since`].
    pub(crate) fn changed_since(&self, mark: &mut JournalMark) -> Option<Vec<Position>> {
        self.lock_listing().changed_since(mark)
    }

    /// Returns a row even if it is hidden or above the clearance, for an index that all callers share.
    pub(crate) fn unchecked_row(&self, created: Position) -> Option<ListRow> {
        self.lock_listing().any_created_at(created).copied()
    }

    /// Like [`VisibleRecords::unchecked_row`], by the ID of the record.
    pub(crate) fn unchecked_row_of(&self, record: RecordId) -> Option<ListRow> {
        self.lock_listing().get_any(record).copied()
    }

    /// Visits all rows like [`VisibleRecords::unchecked_row`], oldest first.
    pub(crate) fn unchecked_scan(&self, mut visit: impl FnMut(&ListRow)) {
        let mut after = Position(0);
        loop {
            let rows = Vec::from_iter(
                self.lock_listing()
                    .all_after(after)
                    .take(ROWS_PER_LOCK)
                    .copied(),
            );
            let Some(last) = rows.last() else {
                return;
            };

            after = last.created;
            rows.iter().for_each(&mut visit);
        }
    }

    /// Returns whether `member` has changed a record that is now hidden, or `None` if its changes are unknown.
    pub(crate) fn has_changed(&self, record: RecordId, member: MemberCode) -> Option<bool> {
        let changes = self
            .views
            .changes_of(&*self.snapshot().ok()?, record)
            .ok()?;
        if changes.is_empty() {
            return None;
        }

        Some(
            changes
                .iter()
                .any(|(entry, _)| entry.origin.member == member),
        )
    }

    /// Returns the time of the erasure or the quarantine that has removed the record of `row`, which is the same on all
    /// nodes of a site. Any other removal has none.
    pub(crate) fn removed_at(&self, row: &ListRow) -> Option<WallMs> {
        let snapshot = self.snapshot().ok()?;

        // The row of the creation has the writer that a quarantine names, but an erasure may have deleted it.
        let mut stored = [row.created, row.latest].into_iter();
        let first = stored.find_map(|position| snapshot.stream_row(position).ok()?)?;

        let origins = &self.views.origins;
        origins.removed_at(row.record, row.summary.owner, &first)
    }

    /// Returns whether the alert of `row` is urgent, or was in an earlier revision. It need not be visible any more.
    pub(crate) fn was_urgent(&self, row: &ListRow) -> bool {
        let summaries = self.summaries(row);
        let mut levels = summaries.iter().map(|summary| summary.attention);
        levels.any(|level| level == AttentionLevel::Urgent)
    }

    /// Returns the summaries within the caller's clearance that `record` has had. It need not be visible any more.
    pub(crate) fn known_summaries(&self, record: RecordId) -> Vec<Summary> {
        let row = self.unchecked_row_of(record);
        let mut summaries = row.map_or(Vec::new(), |row| self.summaries(&row));
        summaries.retain(|summary| self.shows(summary.tlp));
        summaries
    }

    fn summaries(&self, row: &ListRow) -> Vec<Summary> {
        let listing = self.lock_listing();
        let revisions = listing.revisions(row).unwrap_or_default();
        let mut summaries = Vec::from_iter(revisions.iter().map(|it| it.summary));
        summaries.push(row.summary);
        drop(listing);

        // An erased record has no revisions after a restart. The notice of its erasure has an earlier summary.
        if row.is_hidden
            && let Ok(snapshot) = self.snapshot()
            && let Ok(Some(notice)) = snapshot.stream_row(row.latest)
        {
            let earlier = self.views.origins.unmasked(notice).before;
            summaries.extend(earlier.as_ref().and_then(Summary::from_bytes));
        }
        summaries
    }

    /// Returns the [date](ListRow::added) of the last change of the record of `row` that was no response.
    pub(crate) fn revised_at(&self, row: &ListRow) -> WallMs {
        let listing = self.current_listing();
        let last = listing.revisions(row).and_then(<[_]>::last);
        last.map_or(row.added, |revision| revision.added)
    }

    /// Returns the time of the last change that `member` has made to `record`, by the clock of its author.
    pub(crate) fn last_changed_by(&self, record: RecordId, member: MemberCode) -> Option<WallMs> {
        let snapshot = self.snapshot().ok()?;
        let changes = self.views.changes_of(&snapshot, record).ok()?;

        let entries = changes.iter().map(|(entry, _)| entry);
        let own = entries.filter(|entry| entry.origin.member == member);
        own.map(|entry| entry.change_ref(0).written).max()
    }

    /// Returns the time at which this node stored the record of `row`.
    pub(crate) fn received_at(&self, row: &ListRow) -> Result<WallMs, ReadError> {
        let first = self.snapshot()?.stream_row(row.created)?;
        Ok(self.corrected_arrival(row, first.map(|first| first.received)))
    }

    /// Applies later corrections of the clock to `stored_at`, the time in the first stream row of `row`.
    pub(crate) fn corrected_arrival(&self, row: &ListRow, stored_at: Option<WallMs>) -> WallMs {
        match stored_at {
            Some(at) => self
                .current_listing()
                .corrections()
                .local_time(row.created, at),
            None => row.latest_at,
        }
    }

    /// Returns the changes of `alert` that are in effect, each as an entry and an index in it. Returns none if
    /// they cannot be read.
    pub(crate) fn changes_of(&self, alert: &AlertView) -> Vec<(Arc<DecodedEntry>, u16)> {
        self.changes_in_effect(alert.id)
    }

    /// Like [`Self::changes_of`], for a contact.
    pub(crate) fn changes_of_contact(
        &self,
        contact: &ContactView,
    ) -> Vec<(Arc<DecodedEntry>, u16)> {
        self.changes_in_effect(contact.id)
    }

    fn changes_in_effect(&self, record: RecordId) -> Vec<(Arc<DecodedEntry>, u16)> {
        let Ok(snapshot) = self.snapshot() else {
            return Vec::new();
        };

        // A pending change may have been written under a stricter label than the record has here.
        let Ok(pending) = pending::locations(&snapshot, record) else {
            return Vec::new();
        };
        let pending = BTreeSet::from_iter(pending);

        let mut changes = self.views.changes_of(&snapshot, record).unwrap_or_default();
        changes.retain(|(entry, index)| {
            let location = ChangeLocation {
                log: entry.stored,
                seq: entry.entry.header.seq,
                index: *index,
            };
            !self.views.is_excluded(entry) && !pending.contains(&location)
        });
        changes
    }

    /// Returns the changes of `alert` that another node needs in order to show a response with `stamp`. Returns none if
    /// they cannot be read.
    pub(crate) fn raise_to(&self, alert: &AlertView, stamp: Tlp) -> BTreeSet<ChangeId> {
        if let Ok(snapshot) = self.snapshot()
            && let Ok(Some(record)) = self.views.record(&snapshot, alert.id)
        {
            return BTreeSet::from_iter(record.raise_to(stamp));
        }

        BTreeSet::new()
    }

    /// Returns the owner's changes of a visible record as an erasure names them.
    pub(super) fn erasable_changes(
        &self,
        view: &View,
    ) -> anyhow::Result<Vec<(ChangeRef, RecordId)>> {
        let views = &self.views;
        let mut changes = Vec::new();
        for (entry, index) in views.changes_of(&*self.snapshot()?, view.id())? {
            if entry.origin.member == view.owner() {
                let change = entry.change_ref(index);
                changes.push((change, views.origins.masked_record(&change, view.id())));
            }
        }

        Ok(changes)
    }

    /// Returns the entries of `alert` and its parts, excluding responses.
    pub(crate) fn entries_of(&self, alert: &AlertView) -> anyhow::Result<RecordEntries> {
        let snapshot = self.snapshot()?;
        let mut found = RecordEntries::default();

        for record in self.views.with_parts(&snapshot, alert.id)?.records() {
            for RecordEntry { log, seq, key, .. } in self.views.record_entries(&snapshot, record)? {
                found.entries.insert((log, seq));
                found.keys.extend(key);
            }
        }

        for id in &found.keys {
            if let Some(key) = self.views.origins.keys.get(*id) {
                found.entries.insert((key.log(), key.reference().announced));
            }
        }

        Ok(found)
    }

    /// Returns the chunks of a file that is attached to `alert`, in order.
    pub(crate) fn chunks_of(&self, alert: &AlertView, file: &StoredFile) -> Vec<FileChunk> {
        file.part_ids(alert).map(FileChunk).collect()
    }

    /// Returns the entry that contains `chunk`, or `None` if it has not arrived.
    pub(crate) fn chunk_entry(&self, chunk: &FileChunk) -> anyhow::Result<Option<RecordEntry>> {
        let entries = self.views.record_entries(&*self.snapshot()?, chunk.0)?;
        Ok(entries.into_iter().next())
    }

    /// Returns the content of `chunk` in base64, or `None` if it has not arrived.
    pub(crate) fn chunk_content(&self, chunk: &FileChunk) -> anyhow::Result<Option<String>> {
        match self.views.view(&*self.snapshot()?, chunk.0)? {
            Some(View::Part(part)) => Ok(Some(part.content.unwrap_or_default())),
            _ => Ok(None),
        }
    }

    pub(super) fn snapshot(&self) -> Result<Rc<Snapshot>, ReadError> {
        let mut cached = self.snapshot.borrow_mut();
        if let Some(snapshot) = &*cached {
            return Ok(snapshot.clone());
        }

        let snapshot = Rc::new(self.views.reader.snapshot()?);
        Ok(cached.insert(snapshot).clone())
    }

    /// Locks the listing in order to read rows.
    ///
    /// This drops the snapshot. An item from an older one would stay in the cache under the position of the newer row.
    pub(super) fn lock_listing(&self) -> RwLockReadGuard<'a, Listing> {
        self.snapshot.take();
        self.listing.read()
    }

    /// Locks the listing in order to read its dates, after applying a correction of the clock that no commit has
    /// revealed yet.
    pub(super) fn current_listing(&self) -> RwLockReadGuard<'a, Listing> {
        if self.listing.read().is_ahead_of(wall()) {
            self.listing.write().observe_clock(wall());
            self.listing_changes.fetch_add(1, Ordering::Release);
        }

        self.listing.read()
    }
}
