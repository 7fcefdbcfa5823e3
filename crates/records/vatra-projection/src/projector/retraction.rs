//! Retraction of changes that lie past the point at which a cutoff ends their log (docs/design/trust.md).
//!
//! When a charter ends a log, the log is scanned from that point, and every record with a change past the end is
//! rebuilt without it. Both steps run incrementally and record their progress in index rows, so that commits stay small
//! and a crash loses no work. Subscribers receive a retraction for every affected change that had an event.
//! If a later charter raises the end, the same scan applies the entries that have become valid again.
//!
//! A quarantine is a local end of an origin's logs, and its start and its release use the same scan
//! (docs/design/trust.md).

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use vatra_protocol::charter::{Charter, LogEnd};
use vatra_protocol::fork::stray_log;
use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::{ChangeId, EntryHash, LogId, RecordId, Seq, codec};
use vatra_record::{MissingDependency, Record, may_restrict};
use vatra_replica::branches::LocalPinsByLog;
use vatra_schema::view::Summary;
use vatra_schema::{Change, RecordKind};
use vatra_store::{Commit, PageLimits, ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use super::Projector;
use super::departures::DepartureScan;
use super::parts::alert_of;
use super::record_state::RecordState;
use super::round::{
    EventPayload, Round, created_type, decrement_count, increment_count, record_of, updated_type,
};
use crate::entry_codec::unpack_header;
use crate::error::{Context, catch_panic};
use crate::index_pages::index_pages;
use crate::key_ring::KeyState;
use crate::newer;
use crate::pending::{self, ChangeLocation, PendingChange, section_of};
use crate::quarantine::Quarantine;
use crate::views::{
    AppliedRetraction, DecodedEntry, RETRACT_PREFIX, all_positions, event_type, has_position,
    is_restriction, tombstone_json,
};
use crate::{ProjectionError, Result};

/// Key prefix of the rows that record the scan progress of a revoked log. The log ID follows.
const SCAN_PREFIX: &[u8] = b"ended/";
/// Maximum number of entries that one commit scans.
const SCAN_ENTRIES_MAX: usize = 64;
/// Number of changes after which a commit scans no further entries.
const SCAN_CHANGES: usize = 256;

/// Maximum number of scan steps in one commit, if they find nothing. A cutoff can end thousands of logs.
const SCAN_LOGS_MAX: usize = 128;
/// Maximum number of entry bytes that one commit scans.
const SCAN_BYTES_MAX: usize = 1 << 20;
/// Maximum number of records that one commit rebuilds. Each may be large and emit several events.
const RECORDS_MAX: usize = if cfg!(test) { 4 } else { 64 };
/// Maximum number of changes that one commit retracts.
pub(super) const RETRACTED_MAX: usize = if cfg!(test) { 8 } else { 512 };

/// The scan progress of a revoked log.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(super) struct LogScan {
    end: LogEnd,
    /// The next sequence number to scan, or `None` once all entries have been scanned.
    next: Option<u64>,
    /// The index of the next stray to scan, or `None` once all strays have been scanned.
    next_stray: Option<u32>,
    /// The lowest earlier end, if the entries between it and `end` may still be retracted.
    raised_from: Option<LogEnd>,
    /// The lowest sequence number that a change of the quarantine has withheld or released.
    quarantine_from: Option<u64>,
    /// Whether an entry could not be read, usually because its sealing key was removed. The scan must then be repeated.
    has_locked: bool,
}

impl LogScan {
    /// Returns the scan that brings the views in line with `end`, given the `saved` progress of an earlier scan.
    fn of(end: LogEnd, saved: Option<LogScan>) -> LogScan {
        let incomplete = saved
            .as_ref()
            .filter(|saved| saved.is_unfinished() || saved.has_locked);
        let quarantine_from = incomplete.and_then(|saved| saved.quarantine_from);

        let lowest = match saved {
            Some(saved) if saved.end == end && !saved.has_locked => return saved,
            Some(saved) => match &saved.raised_from {
                Some(earlier) if saved.is_unfinished() || saved.has_locked => {
                    Some(earlier.intersection(&saved.end))
                }
                _ => Some(saved.end),
            },
            None => None,
        };

        let raised_from = lowest.filter(|lowest| lowest.is_raised_by(Some(&end)));
        let unaffected = end.intersection(raised_from.as_ref().unwrap_or(&end));

        let Seq(first) = unaffected.first_restricted();
        LogScan {
            end,
            next: Some(first.min(quarantine_from.unwrap_or(u64::MAX))),
            next_stray: Some(0),
            raised_from,
            quarantine_from,
            has_locked: false,
        }
    }

    fn is_unfinished(&self) -> bool {
        self.next.is_some() || self.next_stray.is_some()
    }

    /// Reads the saved progress of `log`. A corrupt row is ignored, and the log is then scanned again.
    fn read(snapshot: &Snapshot, log: LogId) -> Result<Option<LogScan>> {
        match snapshot.index(&[SCAN_PREFIX, &log.0].concat()) {
            Ok(Some(row)) => Ok(codec::decode(&row, "the scan progress of a revoked log").ok()),
            Ok(None) | Err(ReadError::Corrupt(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn save(&self, log: LogId, commit: &mut Commit) {
        let key = [SCAN_PREFIX, &log.0].concat();
        commit.index.push((key, Some(codec::encode(self))));
    }

    /// Extends the scan to all entries from `seq` on, because the quarantine has changed for them.
    fn rewind(&mut self, seq: u64) {
        if !self.is_unfinished() {
            self.raised_from = None;
            self.quarantine_from = None;
        }

        self.quarantine_from = Some(self.quarantine_from.map_or(seq, |earlier| earlier.min(seq)));
        self.next = Some(self.next.map_or(seq, |next| next.min(seq)));
        self.next_stray = Some(0);
    }

    /// Advances past up to `entries_max` entries of `log` from `from` on, and returns their locations.
    fn next_entries(
        &mut self,
        snapshot: &Snapshot,
        log: LogId,
        from: u64,
        entries_max: usize,
    ) -> Result<Vec<(LogId, Seq)>> {
        let limits = PageLimits {
            rows_max: entries_max,
            bytes_max: SCAN_BYTES_MAX,
        };
        let page = snapshot.entries(log, Seq(from), Seq(u64::MAX), limits)?;
        for corruption in &page.corrupt {
            tracing::error!(%log, %corruption, "corrupt entry past the end of a revoked log; its changes cannot be retracted");
            self.has_locked |= self.quarantine_from.is_some();
        }
        self.next = page
            .last
            .and_then(Seq::next)
            .filter(|_| page.has_more)
            .map(|next| next.0);

        let mut locations = Vec::new();
        let mut changes = 0;
        for row in &page.rows {
            if changes >= SCAN_CHANGES {
                self.next = Some(row.seq.0);
                break;
            }

            changes +=
                unpack_header(&row.bytes).map_or(0, |(header, _)| usize::from(header.change_count));
            locations.push((log, row.seq));
        }
        Ok(locations)
    }

    /// Advances past the next affected stray of `log` from the index `number` on, and returns its location.
    fn next_stray(
        &mut self,
        snapshot: &Snapshot,
        log: LogId,
        number: u32,
    ) -> Result<Option<(LogId, Seq)>> {
        let limits = PageLimits {
            rows_max: STORED_STRAYS_MAX,
            bytes_max: SCAN_BYTES_MAX,
        };
        let strays = snapshot.strays(log, limits)?.rows;

        self.next_stray = None;
        for (index, stray) in (0..).zip(&strays).skip(number as usize) {
            let mut ends = self.raised_from.iter().chain([&self.end]);
            if self.quarantine_from.is_some() || ends.any(|end| !end.covers(stray.seq, stray.hash))
            {
                self.next_stray = Some(index + 1);
                return Ok(Some((stray_log(log, stray.hash), stray.seq)));
            }
        }
        Ok(None)
    }
}

/// Returns the end of a log that no cutoff applies to.
fn unlimited() -> LogEnd {
    LogEnd::after(Seq(u64::MAX), EntryHash::ZERO)
}

/// A change of the quarantine rules, with the scans that apply it to the stored entries.
pub struct QuarantineChange {
    /// The rows to write before [`Projector::after_quarantine_change`] is called.
    pub commit: Commit,
    rules: Quarantine,
    scans: BTreeMap<LogId, LogScan>,
}

/// Returns the sequence number at which each revoked log ends, for the logs whose scan has started.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn revoked_log_ends(snapshot: &Snapshot) -> Result<BTreeMap<LogId, u64>> {
    let mut ends = BTreeMap::new();
    for page in index_pages(snapshot, SCAN_PREFIX) {
        for (key, row) in &page?.rows {
            let log = key
                .strip_prefix(SCAN_PREFIX)
                .and_then(|log| log.try_into().ok())
                .map(LogId);
            // Ignore a corrupt row. The log is then scanned again.
            let scan = codec::decode::<LogScan>(row, "the scan progress of a revoked log").ok();
            ends.extend(log.zip(scan.map(|scan| scan.end.height())));
        }
    }

    Ok(ends)
}

/// The retraction work that remains.
#[derive(Clone, Debug, Default)]
pub(super) struct RetractionProgress {
    scans: BTreeMap<LogId, LogScan>,
    /// The finished scans that have skipped an entry.
    incomplete: BTreeMap<LogId, LogScan>,
    has_records: bool,
    /// The index key of the last record processed, if more records follow it.
    after: Option<Vec<u8>>,
    /// Whether a charter is applied but not yet durable. Its retractions must not be recorded before it is.
    pub(super) awaits_charter: bool,
}

impl RetractionProgress {
    /// Returns whether any work remains.
    pub(super) fn has_work(&self) -> bool {
        self.has_records || !self.scans.is_empty()
    }

    /// Restarts the pass over queued records, for example because a repair may have made them readable.
    pub(super) fn retry_records(&mut self) {
        self.has_records = true;
        self.after = None;
    }

    /// Restarts the scans that have skipped an entry, because a repair may have made it readable.
    pub(super) fn retry_scans(&mut self) {
        for (log, scan) in std::mem::take(&mut self.incomplete) {
            self.scans.entry(log).or_insert(scan);
        }

        for scan in self.scans.values_mut() {
            *scan = LogScan::of(scan.end.clone(), Some(scan.clone()));
        }
    }
}

impl Projector {
    /// Applies `charter`, and schedules a scan of each revoked log whose end is new or not yet fully scanned.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn apply_charter(&mut self, charter: &Charter, snapshot: &Snapshot) -> Result<()> {
        self.views.origins.apply_charter(charter);
        self.set_current_keys(charter);
        self.removal_work.departures = DepartureScan::of(charter, snapshot)?;

        // A log that an earlier charter ended may have no cutoff any more, and its entries must then be restored.
        let scanned = revoked_log_ends(snapshot)?
            .into_keys()
            .chain(self.removal_work.retraction.scans.keys().copied());

        let mut ends: BTreeMap<LogId, LogEnd> = scanned.map(|log| (log, unlimited())).collect();
        ends.extend(self.views.origins.revoked_logs());
        self.removal_work.retraction.scans.clear();

        for (log, end) in ends {
            let scan = LogScan::of(end, LogScan::read(snapshot, log)?);
            if scan.is_unfinished() {
                tracing::debug!(%log, end_seq = scan.end.height(), "charter moved the end of a log; updating its records");
                self.removal_work.retraction.scans.insert(log, scan);
            }
        }

        let page = snapshot.index_with_prefix(RETRACT_PREFIX, None, 1)?;
        let has_queued_records = !page.rows.is_empty() || !page.corrupt.is_empty();
        if has_queued_records {
            self.removal_work.retraction.retry_records();
        }
        Ok(())
    }

    /// Applies to the views a charter and local pins that are not stored yet. Their events follow when a batch has them.
    pub fn apply_unstored_charter(&mut self, charter: &Charter, pins: LocalPinsByLog) {
        self.removal_work.retraction.awaits_charter = true;
        self.views.origins.set_local_pins(pins);
        self.views.origins.apply_charter(charter);
        self.views.clear_item_cache();
    }

    /// Prepares the replacement of the quarantine rules. Returns `None` if they are in effect already.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn change_quarantine(&self, rules: Quarantine) -> Result<Option<QuarantineChange>> {
        let origins = &self.views.origins;
        let earlier = origins.quarantine().unwrap_or_default();
        if *earlier == rules {
            return Ok(None);
        }

        let snapshot = self.views.reader.snapshot()?;
        let mut commit = Commit::default();
        let mut scans = BTreeMap::new();
        for (log, writer) in origins.all().iter() {
            if earlier.kept(writer).eq(rules.kept(writer)) {
                continue;
            }

            let kept = earlier.kept(writer).chain(rules.kept(writer));
            let first = kept.map(|kept| kept.first_withheld(*log)).min();
            let end = origins.end_of(log).unwrap_or_else(unlimited);

            let mut scan = LogScan::of(end, LogScan::read(&snapshot, *log)?);
            scan.rewind(first.unwrap_or(0));
            scan.save(*log, &mut commit);
            scans.insert(*log, scan);
        }

        rules.save(&mut commit);
        Ok(Some(QuarantineChange {
            commit,
            rules,
            scans,
        }))
    }

    /// Applies the new rules and starts their scans. Call this once the commit of `change` is durable.
    pub fn after_quarantine_change(&mut self, change: QuarantineChange) {
        self.views.origins.set_quarantine(Some(change.rules));
        self.removal_work.retraction.scans.extend(change.scans);
    }

    /// Returns whether some records do not reflect the cutoffs or the quarantine yet.
    #[must_use]
    pub fn is_retracting(&self) -> bool {
        self.removal_work.retraction.has_work()
    }

    /// Returns the first entry of each log that is withheld, or that is released but not applied yet.
    #[must_use]
    pub fn withheld_from(&self) -> BTreeMap<LogId, u64> {
        let mut first = self.views.origins.withheld_from();
        for (log, scan) in &self.removal_work.retraction.scans {
            if let Some(next) = scan.quarantine_from.and(scan.next) {
                let lowest = first.entry(*log).or_insert(next);
                *lowest = next.min(*lowest);
            }
        }
        first
    }

    /// Takes from `charter` only the members' current sealing keys. No document is stored under a key that they replace.
    pub fn set_current_keys(&mut self, charter: &Charter) {
        self.unsealing.current_keys = charter
            .current()
            .members
            .iter()
            .filter_map(|member| charter.sealing_key(member.code))
            .collect();
    }

    /// Performs the next increment of retraction work.
    pub(super) fn retract(&mut self, round: &mut Round<'_>) -> Result<()> {
        let work = &self.removal_work.retraction;
        if !work.has_work() || (work.awaits_charter && round.batch.charter.is_none()) {
            return Ok(());
        }

        let mut remaining = work.clone();
        if remaining.has_records {
            self.retract_queued_records(round, &mut remaining)?;
        }
        self.continue_scans(round, &mut remaining)?;

        round.out.retraction = Some(remaining);
        Ok(())
    }

    /// Rebuilds the next page of the records that the scans have queued.
    fn retract_queued_records(
        &mut self,
        round: &mut Round<'_>,
        remaining: &mut RetractionProgress,
    ) -> Result<()> {
        let after = remaining.after.as_deref();
        let page = round
            .snapshot
            .index_with_prefix(RETRACT_PREFIX, after, RECORDS_MAX)?;
        remaining.has_records = page.has_more;
        remaining.after = page.last.filter(|_| page.has_more);

        // Include rows with a checksum mismatch: the key alone identifies the record.
        let intact = page.rows.into_iter().map(|(key, _)| key);
        let corrupt = page.corrupt.iter().map(|row| row.key.to_vec());
        for key in intact.chain(corrupt) {
            if round.retracted >= RETRACTED_MAX {
                remaining.retry_records();
                break;
            }

            let id = key.strip_prefix(RETRACT_PREFIX);
            let Some(record) = id.and_then(RecordId::from_slice) else {
                continue;
            };
            match self.retract_from(round, record)? {
                RetractionOutcome::Done => round.out.commit.index.push((key, None)),
                RetractionOutcome::Unfinished => {
                    let row = AppliedRetraction::row(self.views.origins.revoked_logs());
                    round.out.commit.index.push((key, Some(row)));
                    remaining.retry_records();
                }
                // Retried after the next repair, and at the next start.
                RetractionOutcome::Unreadable => {}
            }
        }

        Ok(())
    }

    /// Advances the scans of ended logs until one of them finds work, and queues the records that it affects.
    fn continue_scans(
        &mut self,
        round: &mut Round<'_>,
        remaining: &mut RetractionProgress,
    ) -> Result<()> {
        for _ in 0..SCAN_LOGS_MAX {
            let Some((log, scan)) = remaining.scans.pop_first() else {
                break;
            };

            let (scan, affected) = self.scan_log(round, log, scan)?;
            let is_idle = affected.is_empty() && round.entries.is_empty() && scan.next.is_none();
            if !affected.is_empty() {
                // The new rows may sort before the key that the current pass has reached.
                remaining.retry_records();
            }
            for record in affected {
                queue_record(round, record);
            }

            scan.save(log, &mut round.out.commit);
            remaining.incomplete.remove(&log);
            if scan.is_unfinished() {
                remaining.scans.insert(log, scan);
            } else if scan.has_locked {
                remaining.incomplete.insert(log, scan);
            }

            if !is_idle {
                break;
            }
        }

        Ok(())
    }

    /// Scans the next entries past the end of `log`. Returns the new progress and the records that must be rebuilt.
    fn scan_log(
        &mut self,
        round: &mut Round<'_>,
        log: LogId,
        mut scan: LogScan,
    ) -> Result<(LogScan, BTreeSet<RecordId>)> {
        let scanned = match (scan.next, scan.next_stray) {
            (Some(from), _) => {
                let entries_max = SCAN_ENTRIES_MAX.min(self.crash_marker.chunk_entries_max());
                scan.next_entries(&round.snapshot, log, from, entries_max)?
            }
            (None, Some(number)) => {
                Vec::from_iter(scan.next_stray(&round.snapshot, log, number)?)
            }
            (None, None) => Vec::new(),
        };

        let mut affected = BTreeSet::new();
        for (stored, seq) in scanned {
            scan.has_locked |= self.scan_entry(round, &scan, stored, seq, &mut affected)?;
        }
        Ok((scan, affected))
    }

    /// Adds the records that an entry changes to `affected` if the entry is past the end of its log, or applies the
    /// entry if it has become valid again.
    ///
    /// Returns whether the entry could not be read, so that the scan must be repeated.
    fn scan_entry(
        &mut self,
        round: &mut Round<'_>,
        scan: &LogScan,
        stored: LogId,
        seq: Seq,
        affected: &mut BTreeSet<RecordId>,
    ) -> Result<bool> {
        let decoded = match self.views.entry(&round.snapshot, stored, seq) {
            Ok(decoded) => decoded,
            Err(error) if error.is_io() => return Err(error),
            Err(error) => {
                tracing::error!(%stored, seq = seq.0, error = format!("{error:#}"), "unreadable entry past the end of a revoked log; its changes cannot be retracted");
                return Ok(scan.quarantine_from.is_some());
            }
        };

        if self.views.is_past_end(&decoded) {
            let key = newer::entry_key(&decoded);
            newer::remove(&round.snapshot, &mut round.out.commit, key);
        }

        let header = &decoded.entry.header;
        let keys = &self.views.origins.keys;
        match header.key.map(|key| keys.state_of(key.id)).transpose()? {
            _ if header.is_announcement() => return Ok(false),
            Some(KeyState::Locked) => return Ok(true),
            // The entry has had no effect, and is applied when its key is unwrapped.
            Some(KeyState::Unknown) => return Ok(false),
            Some(KeyState::Open(_)) | None => {}
        }

        if self.views.is_past_end(&decoded) {
            let changes = (0..decoded.entry.header.change_count)
                .filter_map(|index| decoded.change(index).ok());
            for change in changes {
                if let Change::Tombstone(tombstone) = &change {
                    round.review_tombstones(tombstone.record);
                }
                affected.extend(record_of(&change, &decoded));
            }
        } else if scan.quarantine_from.is_some() {
            self.reproject_entry(round, decoded, affected)?;
        } else if scan
            .raised_from
            .as_ref()
            .is_some_and(|earlier| !earlier.covers(seq, decoded.hash))
        {
            let skip_reason = self.begin_entry(round, &decoded);
            round.entries.push(decoded);
            self.restore_changes(round, skip_reason)?;
        }

        Ok(false)
    }

    /// Projects a stored entry under the current quarantine, and adds the records that must also be rebuilt to `affected`.
    fn reproject_entry(
        &mut self,
        round: &mut Round<'_>,
        decoded: Arc<DecodedEntry>,
        affected: &mut BTreeSet<RecordId>,
    ) -> Result<()> {
        let first_row = round.out.commit.stream.len();
        let first_event = round.out.events.len();
        let skip_reason = self.begin_entry(round, &decoded);
        round.entries.push(decoded.clone());
        self.project_changes(round, skip_reason, Vec::new())?;
        if skip_reason.is_some() {
            return Ok(());
        }

        let is_withheld = self.views.origins.is_withheld(&decoded);
        let mut known = BTreeSet::new();
        for index in 0..decoded.entry.header.change_count {
            if !is_withheld && !round.is_hidden(&decoded, index) {
                round.clear_grace_period(&decoded, index)?;
            }
            if let Ok(change) = decoded.change(index)
                && let Some(record) = record_of(&change, &decoded)
                && !matches!(has_position(&round.snapshot, record), Ok(false))
            {
                known.insert(record);
            }
        }

        // Only the events of a record that was visible before can be taken for duplicates. If this scan has overtaken
        // a restoration, that will find only duplicates, and so will announce nothing.
        let is_restored = self.awaits_restoration(round, &decoded);
        let mut events = round.out.events[first_event..].to_vec();
        events.retain(|event| {
            is_restored || known.contains(&event.record) || round.has_deferred_notice(event.record)
        });
        Projector::emit_restoration_notices(round, events);

        // A released change gets no event here if its record has no saved document, and so was loaded with the change.
        if !is_withheld {
            for row in &round.out.commit.stream[first_row..] {
                known.remove(&row.record);
            }
        }
        affected.extend(known);
        Ok(())
    }

    /// Rebuilds `record` without the changes past the ends of their logs, and emits their retractions.
    fn retract_from(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
    ) -> Result<RetractionOutcome> {
        // Complete every fallible step before modifying the round.
        let rebuild = catch_unwind(AssertUnwindSafe(|| {
            self.rebuild_without_revoked(&round.snapshot, record)
        }));
        let rebuild = rebuild.unwrap_or_else(|_| {
            self.metrics.panics.inc();
            Err(ProjectionError::corrupt(
                "panic while rebuilding the record",
            ))
        });
        let RetractedRecord {
            emitted,
            rebuilt,
            kind,
        } = match rebuild {
            Ok(rebuild) => rebuild,
            Err(error) if error.is_io() => return Err(error),
            Err(error) => return Ok(self.defer_unreadable(record, &error)),
        };

        if round.snapshot.id(record)?.is_none() {
            return Ok(RetractionOutcome::Done);
        }

        let loaded = catch_panic("panic while loading the record", || {
            self.take_record_state(round, record)
        });
        let mut state = match loaded {
            Ok(state) => state,
            Err(error) if error.is_io() => return Err(error),
            Err(error) => return Ok(self.defer_unreadable(record, &error)),
        };
        state.is_edited = true;
        state.is_changed = true;
        state.record = Some(rebuilt);

        let was_visible = state.is_visible();
        let view = state.record.as_ref().and_then(Record::view);
        let payload = match &view {
            Some(view) => state.set_view(round, view.clone()),
            None => {
                let view = tombstone_json(record, kind.unwrap_or(RecordKind::Alert));
                EventPayload {
                    now: None,
                    before: state.hide(round),
                    retracted: None,
                    view,
                }
            }
        };

        let outcome = self.emit_retractions(round, &mut state, record, &emitted, &payload)?;

        let changes = emitted.iter().map(|emitted| &emitted.change);
        if view.is_none()
            && let Some(alert) = alert_of(changes)
        {
            round.parts.entry(alert).or_default().insert(record);
        }

        if was_visible
            && view.is_none()
            && let Some(before) = &payload.before
        {
            decrement_count(&mut round.out.state, before);
        }
        if !was_visible && let Some(view) = &view {
            increment_count(&mut round.out.state, &view.summary());
        }
        match payload.now {
            Some(now) => round.out.list_updates.push((record, state.id.latest, now)),
            None => round.out.hidden.push(record),
        }

        // Logs are released one by one, so this rebuild can restore what the changes of an earlier log wait for. The
        // later scan of its log then finds only duplicates, which wake nothing.
        if view.is_some() && state.has_pending_rows {
            for awaited in pending::dependencies_of(&round.snapshot, record)? {
                round.out.backlog.insert(awaited, true);
            }
        }

        tracing::debug!(%record, shown = view.is_some(), "rebuilt record without the changes of a revoked key");
        round.records.insert(record, state);
        Ok(outcome)
    }

    /// Emits an event for each change in `emitted` that the rebuild has treated differently than its latest event says.
    ///
    /// This is a retraction, unless a quarantine or a cutoff was lifted while the record awaited its rebuild.
    fn emit_retractions(
        &self,
        round: &mut Round<'_>,
        state: &mut RecordState,
        record: RecordId,
        emitted: &[EmittedChange],
        payload: &EventPayload,
    ) -> Result<RetractionOutcome> {
        let mut outcome = RetractionOutcome::Done;
        let first_event = round.out.events.len();
        for earlier in emitted {
            let entry = &earlier.decoded;
            let index = earlier.row.change_index;
            if let Some(dependency) = earlier.dependency {
                // The change depends on a retracted one. It becomes pending, as on a node that never received that one.
                let pending = PendingChange {
                    entry: entry.clone(),
                    index,
                    section: section_of(&earlier.change),
                    id: entry.change_id(index),
                };
                state.add_pending(record, dependency, pending);
            }

            let before = Standing::of(&earlier.row);
            if before == earlier.standing {
                continue;
            }

            // Do not leave the loop at the limit, because later changes may still have to become pending.
            if round.retracted >= RETRACTED_MAX {
                outcome = RetractionOutcome::Unfinished;
                continue;
            }

            let summary = summary_of(&earlier.row)?;
            let mut payload = payload.clone();
            let event_type = if earlier.standing < before || payload.now.is_none() {
                // Match the retraction against the original summary, so that it reaches the same subscribers even if the
                // remaining record no longer passes their filters.
                payload.retracted = Some(summary);
                retraction_of(&summary)
            } else if matches!(earlier.change, Change::Create(_)) {
                created_type(summary.record_kind)
            } else {
                updated_type(summary.record_kind)
            };

            state.id.latest = round.emit(entry, index, record, event_type, payload);
            if earlier.standing == Standing::Restriction {
                round.mark_restriction();
            }
            round.retracted += 1;
        }

        let mut repeated = round.out.events[first_event..].to_vec();
        repeated.retain(|event| !event.event_type.is_retraction());
        Projector::emit_restoration_notices(round, repeated);
        Ok(outcome)
    }

    fn defer_unreadable(&self, record: RecordId, error: &ProjectionError) -> RetractionOutcome {
        self.metrics.deferred.inc();
        let error = format!("{error:#}");
        tracing::error!(%record, error, "unreadable record keeps the changes of a revoked key until it is repaired");
        RetractionOutcome::Unreadable
    }

    /// Rebuilds `record` without the changes past the ends of their logs.
    fn rebuild_without_revoked(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<RetractedRecord> {
        let mut emitted = self.emitted_changes(snapshot, record)?;
        let changes = emitted
            .iter()
            .map(|emitted| (&*emitted.decoded, emitted.row.change_index, &emitted.change));
        let (rebuilt, missing) = self.rebuild_record(record, changes);
        for emitted in &mut emitted {
            let id = emitted.decoded.change_id(emitted.row.change_index);
            emitted.dependency = missing.get(&id).copied();
            if rebuilt.is_restricted_by(&id) {
                emitted.standing = Standing::Restriction;
            } else if emitted.dependency.is_some() || self.views.is_excluded(&emitted.decoded) {
                emitted.standing = Standing::Retracted;
            }

            // Detect a corrupt summary now, because `emit_retractions` reads it after the round has been modified.
            summary_of(&emitted.row)?;
        }

        let mut kind = None;
        if let Some(position) = all_positions(snapshot, record)?.pop()
            && let Some(row) = snapshot.stream_row(position)?
        {
            kind = Some(summary_of(&self.views.origins.unmasked(row))?.record_kind);
        }

        Ok(RetractedRecord {
            emitted,
            rebuilt,
            kind,
        })
    }

    /// Builds `record` from `changes`, each given with its entry and its index there, leaving out those that are revoked
    /// or withheld.
    ///
    /// Also returns the changes that could not be applied, each with the dependency that it lacks.
    pub(super) fn rebuild_record<'c>(
        &self,
        record: RecordId,
        changes: impl Iterator<Item = (&'c DecodedEntry, u16, &'c Change)>,
    ) -> (Record, BTreeMap<ChangeId, MissingDependency>) {
        let valid = Vec::from_iter(changes.filter(|(entry, _, _)| !self.views.is_past_end(entry)));
        let merged = valid
            .iter()
            .filter(|(entry, _, _)| !self.views.origins.is_withheld(entry))
            .map(|(entry, index, change)| entry.authored(*index, change));
        let mut rebuilt = Record::new(record);
        let blocked = rebuilt.apply_applicable(merged);

        let mut missing = BTreeMap::new();
        for &(entry, index, change) in &valid {
            if rebuilt.change_count() > 0 {
                self.views.restrict(&mut rebuilt, entry, index, change);
            } else if may_restrict(change) {
                missing.insert(entry.change_id(index), MissingDependency::Create);
            }
        }

        // A restriction may have supplied the label that responses wait for.
        let blocked = blocked.into_iter().map(|(change, _)| change);
        for (change, dependency) in rebuilt.apply_applicable(blocked) {
            missing.insert(change.id, dependency);
        }

        (rebuilt, missing)
    }

    /// Returns the changes of `record` that had events, without duplicates, in order of their first event.
    fn emitted_changes(&self, snapshot: &Snapshot, record: RecordId) -> Result<Vec<EmittedChange>> {
        let mut emitted: Vec<EmittedChange> = Vec::new();
        let mut indexes: BTreeMap<ChangeLocation, usize> = BTreeMap::new();
        for position in all_positions(snapshot, record)? {
            let row = snapshot
                .stream_row(position)?
                .with_context(|| format!("stream row {position} is missing"))?;
            let row = self.views.origins.unmasked(row);

            let location = ChangeLocation::of(&row);

            // The latest row wins: a change may be retracted and applied again, in either order.
            if let Some(known) = indexes.get(&location) {
                emitted[*known].row = row;

                continue;
            }

            let decoded = match self.views.entry(snapshot, row.log, row.seq) {
                // The rebuild drops the change anyway, but no retraction event can be emitted for it.
                Err(error)
                    if !error.is_io() && self.views.is_unreadable_past_end(snapshot, &row)? =>
                {
                    tracing::error!(log = %row.log, seq = row.seq.0, error = format!("{error:#}"),
                                "unreadable entry past the end of a revoked log; no retraction event emitted");
                    continue;
                }
                read => read?,
            };

            let change = decoded.change(row.change_index)?;
            indexes.insert(location, emitted.len());
            emitted.push(EmittedChange {
                decoded,
                change,
                row,
                standing: Standing::Merged,
                dependency: None,
            });
        }

        Ok(emitted)
    }
}

/// Queues `record` for a rebuild.
///
/// A record is queued again even if it was just rebuilt, because that rebuild did not cover the latest scan. A record
/// that is still queued keeps the value of its row.
fn queue_record(round: &mut Round<'_>, record: RecordId) {
    let key = [RETRACT_PREFIX, &record.0].concat();
    let index = &mut round.out.commit.index;
    let is_queued = match index.iter().rfind(|(staged, _)| *staged == key) {
        Some((_, row)) => row.is_some(),
        None => matches!(
            round.snapshot.index(&key),
            Ok(Some(_)) | Err(ReadError::Corrupt(_))
        ),
    };

    if !is_queued {
        index.push((key, Some(Vec::new())));
    }
}

fn summary_of(row: &StreamRow) -> Result<Summary> {
    Summary::from_bytes(&row.summary).context("stream row has a corrupt summary")
}

pub(super) fn retraction_of(summary: &Summary) -> EventType {
    if summary.record_kind == RecordKind::Contact {
        EventType::ContactRetracted
    } else {
        EventType::AlertRetracted
    }
}

/// A record that was rebuilt without the changes past the ends of their logs.
struct RetractedRecord {
    /// The changes that had events.
    emitted: Vec<EmittedChange>,
    rebuilt: Record,
    /// The record kind from the latest stream row, if any.
    kind: Option<RecordKind>,
}

/// The outcome of retracting changes from one record.
enum RetractionOutcome {
    Done,
    /// The record has more changes to retract than fit in one commit.
    Unfinished,
    Unreadable,
}

/// How much of a change applies to its record, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Retracted,
    /// Only its label or its ending applies.
    Restriction,
    Merged,
}

impl Standing {
    /// Returns the standing of a change after the event in `row`.
    fn of(row: &StreamRow) -> Standing {
        if is_restriction(row) {
            Standing::Restriction
        } else if event_type(row.kind).is_some_and(EventType::is_retraction) {
            Standing::Retracted
        } else {
            Standing::Merged
        }
    }
}

/// A change for which an event was emitted.
struct EmittedChange {
    decoded: Arc<DecodedEntry>,
    change: Change,
    /// The stream row of the change's latest event.
    row: StreamRow,
    /// The effect of the change on the rebuilt record.
    standing: Standing,
    /// The dependency that is missing once the changes past the ends of revoked logs are removed.
    dependency: Option<MissingDependency>,
}
