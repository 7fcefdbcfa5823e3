//! In-memory index for list queries: one small row per record, in order of local arrival.
//!
//! The index is rebuilt from the stream rows at startup, so that commits do not have to write filter indexes.

mod journal;
mod prefilter;
mod timeline;

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use vatra_protocol::{Class, LogId, MemberCode, Position, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;
use vatra_store::{PAGE_ROWS_MAX, Snapshot, StreamRow};
use vatra_stream::{EventType, UrgentEvent};

use self::journal::Journal;
pub use self::journal::JournalMark;
pub use self::prefilter::selected_events;
use self::timeline::Timeline;
pub use self::timeline::{ClockBounds, Corrections};
use crate::Result;
use crate::error::Context;
use crate::expiry::{self, Expiry};
use crate::projector::revoked_log_ends;
use crate::sealed::is_masked;
use crate::views::{DocumentRow, Views, event_type, urgent_class};

/// The list metadata of one record.
#[derive(Clone, Copy, Debug)]
pub struct ListRow {
    /// The stream position at which the record was created on this node.
    pub created: Position,
    /// The stream position of the record's latest change.
    pub latest: Position,
    /// The local time of the latest change.
    pub latest_at: WallMs,
    /// The record ID.
    pub record: RecordId,
    /// The fields that filters match against.
    pub summary: Summary,
    /// The time of the latest change, adjusted so that every position has a distinct millisecond.
    ///
    /// It is never earlier than the clock, and runs ahead of it after a burst. TAXII clients paginate by this value.
    pub added: WallMs,
    /// The version timestamp of the record's exported objects, which increases with every change.
    ///
    /// It equals `added`, unless a consumer may have received a later one from a clock that was ahead.
    pub modified: WallMs,
    /// The least restrictive TLP label that the record has ever had.
    pub lowest_tlp: Tlp,
    /// Whether the record is no longer visible.
    pub is_hidden: bool,
    is_pruned: bool,
    /// Whether [`Listing::revisions`] has the record.
    has_revisions: bool,
}

impl ListRow {
    /// Returns the latest change as a revision. It is the only one unless [`Listing::revisions`] has the record.
    pub fn as_revision(&self) -> Revision {
        Revision {
            position: self.latest,
            added: self.added,
            modified: self.modified,
            summary: self.summary,
        }
    }
}

/// An event of a record other than a response. Exported documents get a new version with each (docs/design/outputs.md).
#[derive(Clone, Copy, Debug)]
pub struct Revision {
    /// The stream position of the event.
    pub position: Position,
    /// See [`ListRow::added`]. Revisions can share a date after a correction of the clock.
    pub added: WallMs,
    /// See [`ListRow::modified`].
    pub modified: WallMs,
    /// The record's summary after the event.
    pub summary: Summary,
}

/// The list rows of all records that have a view.
#[derive(Default)]
pub struct Listing {
    rows: Vec<ListRow>,
    /// Indexes into `rows`, hashed by record ID. A map would duplicate each ID and use five times the memory.
    slots: HashTable<u32>,
    hasher: DefaultHashBuilder,
    /// The IDs of the contacts in `rows`, in the same order. They are few among many alerts.
    contacts: Vec<RecordId>,
    /// The revisions of the records that have more than one event, oldest first.
    revisions: HashMap<RecordId, Vec<Revision>>,
    /// The events that overtake a backlog, in stream order, each with its author.
    urgent: Vec<(Position, RecordId, Class, MemberCode)>,
    timeline: Timeline,
    /// See [`ClockBounds::served`]. Readers raise it while they hold only a shared reference.
    served_ms: AtomicU64,
    journal: Journal,
}

impl Listing {
    /// Builds the listing by scanning the whole stream.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a stream row has an invalid summary.
    pub fn load(views: &Views) -> Result<Listing> {
        Listing::load_with(views, ClockBounds::default())
    }

    /// Builds the listing of a node that serves dated outputs.
    ///
    /// # Errors
    /// Fails like [`Listing::load`].
    pub fn load_with(views: &Views, bounds: ClockBounds) -> Result<Listing> {
        let snapshot = views.reader.snapshot()?;
        let counts = snapshot.counts()?;
        let records = usize::try_from(counts.records.min(counts.changes)).unwrap_or(0);
        let mut listing = Listing {
            slots: HashTable::with_capacity(records),
            ..Listing::empty(bounds)
        };

        let mut retracted = BTreeSet::new();
        let ends = revoked_log_ends(&snapshot)?;
        let watermark = expiry::watermark(&snapshot)?;

        let logs: BTreeSet<LogId> = snapshot
            .log_rows()?
            .rows
            .into_iter()
            .map(|(log, _)| log)
            .collect();
        let mut after = Position(0);
        loop {
            let page = snapshot.stream_after(after, PAGE_ROWS_MAX)?;
            for corruption in &page.corrupt {
                tracing::error!(%corruption, "corrupt stream row; run `vatra fsck`");
            }

            for row in page.rows.iter().map(|row| views.origins.unmasked(*row)) {
                listing.advance_added(row.position, row.received);
                if is_masked(&row) {
                    continue;
                }

                let summary = Summary::from_bytes(&row.summary)
                    .context("stream row has a corrupt summary")?;
                if let Some(class) = urgent_class(&row)
                    && summary.record_kind != RecordKind::Part
                {
                    // The log of a pruned entry may be gone.
                    let origin = views.origins.get(&row.log);
                    let author = origin.map_or(summary.owner, |it| it.member);
                    listing.add_urgent(row.position, row.record, class, author);
                }

                if row.is_notice() && listing.get(row.record).is_none() {
                    if event_type(row.kind).is_some_and(EventType::is_retraction) {
                        listing.load_erased(views, &snapshot, &row, summary)?;
                    }
                    continue;
                }

                let is_response = event_type(row.kind) == Some(EventType::AlertResponded);
                listing.apply(row.record, row.position, row.received, summary, is_response);

                // An unreadable entry past the end of a revoked log, or an unreadable stray, is retracted without an
                // event. Such records must be checked against their documents too.
                let may_be_past = || match ends.get(&row.log) {
                    Some(end_seq) => row.seq.0 >= *end_seq,
                    None => !ends.is_empty() && !logs.contains(&row.log),
                };
                if event_type(row.kind).is_some_and(EventType::is_retraction) || may_be_past() {
                    retracted.insert(row.record);
                }
            }

            match page.last {
                Some(last) if page.has_more => after = last,
                _ => break,
            }
        }

        for record in retracted {
            if let Err(error) = listing.load_retracted(views, &snapshot, record, watermark) {
                if error.is_io() {
                    return Err(error);
                }

                // The latest event may be the retraction of a change from before the label was raised.
                tracing::warn!(%error, "unreadable record is listed with the strictest label that it has had");
                listing.apply_strictest_label(&record);
            }
        }

        Ok(listing)
    }

    /// Adds a hidden row for a record that no longer exists, so that feeds still report its erasure.
    fn load_erased(
        &mut self,
        views: &Views,
        snapshot: &Snapshot,
        notice: &StreamRow,
        summary: Summary,
    ) -> Result<()> {
        self.upsert(notice.record, notice.position, notice.received, summary);
        self.hide(&notice.record);

        // Consumers that fetched the alert before its label was raised need the stub too.
        if let Some(residue) = views.residue(snapshot, notice.record)?
            && let Some(first) = residue.summary
            && let Some(slot) = self.slot(&notice.record)
        {
            let row = &mut self.rows[slot];
            row.lowest_tlp = first.tlp.min(row.lowest_tlp);
        }
        Ok(())
    }

    /// Corrects the row of a record that may have lost changes, using the record's document.
    fn load_retracted(
        &mut self,
        views: &Views,
        snapshot: &Snapshot,
        record: RecordId,
        watermark: Expiry,
    ) -> Result<()> {
        // A record that was never edited has no document.
        let document = match snapshot.document(record)? {
            Some(_) => DocumentRow::read(&views.origins, snapshot, record)?,
            None => None,
        };
        let Some(document) = document else {
            self.apply_strictest_label(&record);
            return Ok(());
        };
        if document.digest_item.is_none() {
            self.hide(&record);
            return Ok(());
        }

        // After a rekey, the document omits the record, which is then rebuilt from its changes.
        match views.view(snapshot, record)? {
            Some(view) => self.set_summary(&record, expiry::summary(&view, watermark)),
            None => self.hide(&record),
        }
        Ok(())
    }

    fn apply_strictest_label(&mut self, record: &RecordId) {
        let Some(slot) = self.slot(record) else {
            return;
        };

        let mut summary = self.rows[slot].summary;
        for revision in self.revisions.get(record).into_iter().flatten() {
            summary.tlp = summary.tlp.max(revision.summary.tlp);
        }
        self.set_summary(record, summary);
    }

    fn empty(bounds: ClockBounds) -> Listing {
        Listing {
            timeline: Timeline::new(bounds.not_before),
            served_ms: bounds.served.0.into(),
            ..Listing::default()
        }
    }

    fn advance_added(&mut self, position: Position, at: WallMs) -> WallMs {
        self.observe_clock(at);
        self.timeline.date_of(position, at)
    }

    /// Returns whether the clock reading `now` shows that the clock was ahead when the latest rows were stored.
    pub fn is_ahead_of(&self, now: WallMs) -> bool {
        self.timeline.is_correction(now)
    }

    /// Moves the dates that lie in the future to `now`, if the clock has been set back since they were assigned.
    pub fn observe_clock(&mut self, now: WallMs) {
        if !self.is_ahead_of(now) {
            return;
        }

        let served = self.served();
        let served_to = self.timeline.withdraw_after(now, served);
        let mut ahead = Vec::from_iter(self.rows.iter_mut().filter(|row| row.added > now));
        ahead.sort_unstable_by_key(|row| row.added);

        for row in ahead {
            // A consumer may have received an earlier version of a record whose latest version was never served.
            let is_unserved =
                served < row.modified && served_to.is_none_or(|last| row.created > last);
            row.added = self.timeline.next_date();
            row.latest_at = row.latest_at.min(now);
            row.modified = if is_unserved {
                row.added
            } else {
                row.modified.max(row.added)
            };

            let revisions = self.revisions.get_mut(&row.record).into_iter().flatten();
            for revision in revisions.filter(|revision| revision.added > now) {
                revision.added = row.added;
                if is_unserved {
                    revision.modified = row.modified;
                }
            }
        }
    }

    /// Returns the date after which to continue for a client that has read up to `cursor`, or `None` if that is `cursor`
    /// itself. A cursor from a clock that was ahead is replaced by an earlier date, so that the client misses nothing.
    pub fn replace_cursor(&self, cursor: WallMs, now: WallMs) -> Option<WallMs> {
        self.timeline.replace_cursor(cursor, now)
    }

    /// Returns the corrections of the clock, which apply to the times in stream rows.
    pub fn corrections(&self) -> &Corrections {
        &self.timeline.corrections
    }

    /// Returns the latest version timestamp that a consumer may have received.
    pub fn served(&self) -> WallMs {
        WallMs(self.served_ms.load(Ordering::Relaxed))
    }

    /// Notes that a consumer may receive the version timestamp `modified`.
    pub fn mark_served(&self, modified: WallMs) {
        self.served_ms.fetch_max(modified.0, Ordering::Relaxed);
    }

    /// Returns the index of `record` in `rows`, or `None` if it is unknown or pruned.
    fn slot(&self, record: &RecordId) -> Option<usize> {
        let found = self.slots.find(self.hasher.hash_one(record), |place| {
            self.rows[*place as usize].record == *record
        });
        found.map(|place| *place as usize)
    }

    /// Appends the row of a record that is not in the listing.
    fn push(&mut self, row: ListRow) {
        let slot =
            u32::try_from(self.rows.len()).expect("listing should have fewer than 2^32 rows");
        self.rows.push(row);
        let hash_of = |slot: &u32| self.hasher.hash_one(self.rows[*slot as usize].record);
        self.slots.insert_unique(hash_of(&slot), slot, hash_of);
    }

    /// Returns the creation positions of the records that have changed since `mark`, and advances it.
    ///
    /// Returns `None` if too many have, or if `mark` is new or from another listing. Any record may have changed then.
    pub fn changed_since(&self, mark: &mut JournalMark) -> Option<Vec<Position>> {
        self.journal.since(mark)
    }

    /// Like [`Listing::created_at`], but also returns a hidden row.
    pub fn any_created_at(&self, position: Position) -> Option<&ListRow> {
        let slot = self
            .rows
            .binary_search_by_key(&position, |row| row.created)
            .ok()?;
        Some(&self.rows[slot]).filter(|row| !row.is_pruned)
    }

    /// Returns all rows that are not pruned, including hidden rows.
    pub fn all(&self) -> impl Iterator<Item = &ListRow> {
        self.rows.iter().filter(|row| !row.is_pruned)
    }

    /// Returns the revisions of a record, oldest first, or `None` if it has only [`ListRow::as_revision`].
    pub fn revisions(&self, row: &ListRow) -> Option<&[Revision]> {
        row.has_revisions
            .then(|| self.revisions.get(&row.record))
            .flatten()
            .map(Vec::as_slice)
    }

    /// Returns the row of `record`, even if it is hidden.
    pub fn get_any(&self, record: RecordId) -> Option<&ListRow> {
        self.slot(&record).map(|slot| &self.rows[slot])
    }

    /// Removes a pruned record. The rows are compacted once more than three quarters of them are pruned.
    pub fn remove(&mut self, record: &RecordId) {
        let is_match = |slot: &u32| self.rows[*slot as usize].record == *record;
        let Ok(found) = self
            .slots
            .find_entry(self.hasher.hash_one(record), is_match)
        else {
            return;
        };

        let slot = found.remove().0 as usize;
        self.rows[slot].is_hidden = true;
        self.journal.push(self.rows[slot].created);
        self.rows[slot].is_pruned = true;
        self.revisions.remove(record);
        if self.rows[slot].summary.record_kind == RecordKind::Contact {
            self.contacts.retain(|contact| contact != record);
        }

        if self.slots.len() < self.rows.len() / 4 {
            self.slots = HashTable::with_capacity(self.slots.len());
            for row in std::mem::take(&mut self.rows) {
                if !row.is_pruned {
                    self.push(row);
                }
            }

            let mut urgent = std::mem::take(&mut self.urgent);
            urgent.retain(|(_, record, ..)| self.slot(record).is_some());
            self.urgent = urgent;
        }
    }

    /// Notes that the event at `position` overtakes a backlog in `class`. Calls must be in position order.
    pub fn add_urgent(
        &mut self,
        position: Position,
        record: RecordId,
        class: Class,
        author: MemberCode,
    ) {
        self.urgent.push((position, record, class, author));
    }

    /// Returns the urgent events after `after`, oldest first, without those of pruned records.
    pub fn urgent_after(&self, after: Position) -> impl DoubleEndedIterator<Item = UrgentEvent> {
        let start = self
            .urgent
            .partition_point(|(position, ..)| *position <= after);
        self.urgent[start..]
            .iter()
            .filter_map(|&(position, record, class, author)| {
                let row = self.get_any(record)?;
                Some(UrgentEvent {
                    position,
                    record,
                    class,
                    author,
                    created: row.created,
                    summary: (!row.is_hidden).then_some(row.summary),
                })
            })
    }

    /// Returns the position of the first revision of `record` after `after`, unless that is its only event.
    pub fn revision_after(&self, record: RecordId, after: Position) -> Option<Position> {
        let revisions = self.revisions.get(&record)?;
        let next = revisions.partition_point(|revision| revision.position <= after);
        Some(revisions.get(next)?.position)
    }

    /// Inserts or updates the row of a record that changed at `position`. Calls must be in position order.
    pub fn upsert(&mut self, record: RecordId, position: Position, at: WallMs, summary: Summary) {
        let is_response = false;
        self.apply(record, position, at, summary, is_response);
    }

    /// Like [`Listing::upsert`], for a change that is not a revision if `is_response` is set.
    pub fn apply(
        &mut self,
        record: RecordId,
        position: Position,
        at: WallMs,
        summary: Summary,
        is_response: bool,
    ) {
        let added = self.advance_added(position, at);
        match self.slot(&record) {
            Some(slot) => {
                let row = &mut self.rows[slot];
                self.journal.push(row.created);
                let previous = row.as_revision();
                row.modified = added.max(row.modified.plus(1));
                row.added = added;
                row.lowest_tlp = row.lowest_tlp.min(summary.tlp);
                row.latest = position;
                row.latest_at = at;
                row.summary = summary;
                row.is_hidden = false;
                row.has_revisions = summary.record_kind != RecordKind::Part;

                if row.has_revisions {
                    let revisions = self
                        .revisions
                        .entry(record)
                        .or_insert_with(|| vec![previous]);
                    if !is_response {
                        // A retraction reports the remaining record under a position that it has used before.
                        let repeated = revisions.pop_if(|last| last.position >= position);
                        let position = repeated.map_or(position, |last| last.position);
                        revisions.push(Revision {
                            position,
                            ..row.as_revision()
                        });
                    }
                }
            }
            None => {
                self.journal.push(position);
                if summary.record_kind == RecordKind::Contact {
                    self.contacts.push(record);
                }

                self.push(ListRow {
                    created: position,
                    latest: position,
                    latest_at: at,
                    record,
                    summary,
                    added,
                    modified: added,
                    lowest_tlp: summary.tlp,
                    is_pruned: false,
                    has_revisions: false,
                    is_hidden: false,
                });
            }
        }
    }

    /// Replaces the summary of `record` with its current one, which may differ from that of its latest event.
    fn set_summary(&mut self, record: &RecordId, summary: Summary) {
        if let Some(slot) = self.slot(record) {
            self.rows[slot].summary = summary;
        }
        if let Some(last) = self
            .revisions
            .get_mut(record)
            .and_then(|revisions| revisions.last_mut())
        {
            last.summary = summary;
        }
    }

    /// Hides `record`. Its row stays in place, so that it reappears in the same order as it would after a restart.
    pub fn hide(&mut self, record: &RecordId) {
        if let Some(slot) = self.slot(record) {
            self.rows[slot].is_hidden = true;
            self.journal.push(self.rows[slot].created);
        }
    }

    /// Returns the row of `record` if it is visible.
    pub fn get(&self, record: RecordId) -> Option<&ListRow> {
        self.slot(&record)
            .map(|slot| &self.rows[slot])
            .filter(|row| !row.is_hidden)
    }

    /// Returns the row of the record that was created at `position`, if it is visible.
    pub fn created_at(&self, position: Position) -> Option<&ListRow> {
        let slot = self
            .rows
            .binary_search_by_key(&position, |row| row.created)
            .ok()?;
        Some(&self.rows[slot]).filter(|row| !row.is_hidden)
    }

    /// Like [`Listing::created_at`] for each of `positions`, which are in descending order. Nearby rows are found faster.
    pub fn created_at_each<'a>(
        &'a self,
        positions: &'a [Position],
    ) -> impl Iterator<Item = &'a ListRow> {
        let mut rest = &self.rows[..];
        positions.iter().filter_map(move |position| {
            // Positions are distinct, so the row is at most this far from the end.
            let distance = usize::try_from(rest.last()?.created.0.checked_sub(position.0)?)
                .unwrap_or(usize::MAX);
            let start = (rest.len() - 1).saturating_sub(distance);
            let slot = start
                + rest[start..]
                    .binary_search_by_key(position, |row| row.created)
                    .ok()?;
            let row = &rest[slot];
            rest = &rest[..slot];
            Some(row).filter(|row| !row.is_hidden)
        })
    }

    /// Returns the rows created after `after`, oldest first, including hidden rows.
    pub fn all_after(&self, after: Position) -> impl Iterator<Item = &ListRow> {
        self.rows[self.rows.partition_point(|row| row.created <= after)..].iter()
    }

    /// Returns the visible rows created before `before`, newest first.
    pub fn newest_first(&self, before: Option<Position>) -> impl Iterator<Item = &ListRow> {
        let end = before.map_or(self.rows.len(), |before| {
            self.rows.partition_point(|row| row.created < before)
        });
        self.rows[..end].iter().rev().filter(|row| !row.is_hidden)
    }

    /// Returns the visible rows of contacts, newest first.
    pub fn contacts(&self) -> impl Iterator<Item = &ListRow> {
        self.contacts
            .iter()
            .rev()
            .filter_map(|contact| self.get(*contact))
    }

    /// Returns the visible rows created after `after`, oldest first.
    pub fn oldest_first(&self, after: Option<Position>) -> impl Iterator<Item = &ListRow> {
        self.all_after(after.unwrap_or(Position(0)))
            .filter(|row| !row.is_hidden)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;
    const TODAY: u64 = 20_000 * DAY;
    const NEXT_YEAR: u64 = TODAY + 365 * DAY;

    fn summary() -> Summary {
        let mut bytes = [0; vatra_protocol::limits::SUMMARY_BYTES];
        bytes[0] = (vatra_schema::RecordKind::Alert as u8) << 3;
        bytes[8..10].copy_from_slice(b"UA");
        Summary::from_bytes(&bytes).expect("summary should be valid")
    }

    fn record(number: u64) -> RecordId {
        RecordId(u128::from(number).to_be_bytes())
    }

    /// Replays changes, each a record number and a clock reading.
    fn replay(served: u64, changes: &[(u64, u64)]) -> Listing {
        let mut listing = Listing::empty(ClockBounds {
            not_before: WallMs(TODAY - DAY),
            served: WallMs(served),
        });
        for ((number, at), position) in changes.iter().zip(1..) {
            listing.upsert(record(*number), Position(position), WallMs(*at), summary());
        }
        listing
    }

    /// Returns `added` and `modified` of a record.
    fn dates(listing: &Listing, number: u64) -> (u64, u64) {
        listing
            .get(record(number))
            .map(|row| (row.added.0, row.modified.0))
            .expect("record should be listed")
    }

    #[test]
    fn only_served_versions_stay_ahead_after_a_correction() {
        let changes = [
            (1, TODAY),
            (2, NEXT_YEAR),
            (3, NEXT_YEAR + 50),
            (4, TODAY + 100),
            (2, TODAY + 200),
        ];
        let listing = replay(NEXT_YEAR, &changes);
        assert_eq!(dates(&listing, 1), (TODAY, TODAY));
        assert_eq!(dates(&listing, 2), (TODAY + 200, NEXT_YEAR + 1));
        assert_eq!(dates(&listing, 3), (TODAY + 102, TODAY + 102));
        assert_eq!(dates(&listing, 4), (TODAY + 103, TODAY + 103));

        let time = |position, at| {
            listing
                .corrections()
                .revision_time(Position(position), WallMs(at))
                .0
        };
        assert_eq!(
            [time(2, NEXT_YEAR), time(3, NEXT_YEAR + 50)],
            [NEXT_YEAR, TODAY + 100]
        );
        assert_eq!(
            dates(&replay(TODAY + 500, &changes), 2),
            (TODAY + 200, TODAY + 200)
        );
    }

    #[test]
    fn revisions_omit_responses_and_follow_a_correction() {
        let mut listing = replay(0, &[(1, TODAY), (1, NEXT_YEAR)]);
        listing.apply(record(1), Position(3), WallMs(TODAY + 100), summary(), true);

        let row = listing.get(record(1)).expect("record should be listed");
        let revisions = listing
            .revisions(row)
            .expect("record should have revisions");
        let dates = Vec::from_iter(
            revisions
                .iter()
                .map(|revision| (revision.added.0, revision.modified.0)),
        );
        assert_eq!(dates, [(TODAY, TODAY), (TODAY + 101, TODAY + 101)]);
    }

    #[test]
    fn withdrawn_cursor_is_recognised_after_its_date_has_passed() {
        let listing = replay(
            0,
            &[(1, TODAY), (2, NEXT_YEAR), (3, TODAY + 100), (4, NEXT_YEAR)],
        );
        let replace = |cursor| {
            listing
                .replace_cursor(WallMs(cursor), WallMs(NEXT_YEAR + DAY))
                .map(|date| date.0)
        };

        assert_eq!(
            dates(&listing, 4).0,
            NEXT_YEAR + 1,
            "a withdrawn date is not assigned again"
        );
        assert_eq!(
            [TODAY, NEXT_YEAR, NEXT_YEAR + 1].map(replace),
            [None, Some(TODAY + 100), None]
        );
        assert_eq!(replace(NEXT_YEAR + 2 * DAY), Some(0));
    }

    #[test]
    fn clock_before_the_certificate_moves_no_date() {
        let listing = replay(0, &[(1, TODAY), (2, DAY), (3, TODAY + 100)]);
        assert_eq!(
            [1, 2, 3].map(|number| dates(&listing, number).0),
            [TODAY, TODAY + 1, TODAY + 100]
        );
    }

    #[test]
    fn poller_sees_every_change_with_a_higher_version_under_any_clock() {
        let offsets = [0, 0, 70_000, 3_600_000, 365 * DAY, 0, 30_000];
        for seed in 1..200_u64 {
            let mut state = seed;
            let mut random = |bound: u64| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (state >> 33) % bound
            };

            let mut listing = replay(0, &[]);
            let mut cursor = WallMs(0);
            let mut real = TODAY;
            let mut seen = [(Position(0), WallMs(0)); 4];
            for position in 1..60 {
                real += [1, 1_000, 1_800_000][random(3) as usize];
                let now = WallMs(real + offsets[random(7) as usize]);
                listing.upsert(record(random(4)), Position(position), now, summary());
                if random(3) > 0 {
                    continue;
                }

                let after = listing.replace_cursor(cursor, now).unwrap_or(cursor);
                for row in listing.all() {
                    let known = &mut seen[usize::from(row.record.0[15])];
                    let is_new = row.latest > known.0;
                    assert!(
                        !is_new || (row.added > after && row.modified > known.1),
                        "seed {seed}: {row:?}"
                    );
                    listing.mark_served(row.modified);
                    *known = (row.latest, row.modified);
                }

                cursor = listing.all().map(|row| row.added).max().unwrap_or(cursor);
            }
        }
    }

    #[test]
    fn lookup_survives_growth_and_compaction() {
        let summary = summary();
        let mut listing = Listing::default();
        for number in 1..=1_000 {
            listing.upsert(record(number), Position(number), WallMs(0), summary);
        }
        for number in (1..=1_000).filter(|number| number % 10 != 0) {
            listing.remove(&record(number));
        }
        listing.upsert(record(500), Position(1_001), WallMs(0), summary);
        listing.upsert(record(7), Position(1_002), WallMs(0), summary);

        assert!(
            listing.rows.len() < 400,
            "{} rows remain",
            listing.rows.len()
        );
        let positions = |number| {
            listing
                .get(record(number))
                .map(|row| (row.created.0, row.latest.0))
        };
        assert_eq!(
            [10, 11, 500, 7].map(positions),
            [
                Some((10, 10)),
                None,
                Some((500, 1_001)),
                Some((1_002, 1_002))
            ]
        );
        assert_eq!(listing.oldest_first(None).count(), 101);
    }
}
