//! Restoration of changes whose erasure or checkpoint has become void (docs/design/erasure.md).
//!
//! The commit that stores the smaller ledger also records the affected entries. Those are then applied again, as if they
//! had just arrived; changes that were never hidden are duplicates and have no effect. Entries whose bytes are gone are
//! recorded as missing until a peer supplies them or a new statement covers them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::erasure::DeletionProgress;
use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::{CheckedEntry, LogId, RecordId, Seq, SeqRange};
use vatra_schema::{Change, RecordKind, record_id};
use vatra_store::{PageLimits, ReadError, Snapshot, StreamRow};
use vatra_stream::{EventType, StoredEvent};

use super::Projector;
use super::round::Round;
use crate::Result;
use crate::suppression::Reason;
use crate::views::{ALERT_RESTORED, CONTACT_RESTORED, DecodedEntry};

/// Maximum number of entries or empty ranges that one commit restores.
const ENTRIES_MAX: usize = 64;
/// Key prefix of the rows that mark a record whose create is hidden but not deleted. The record ID follows.
const GRACE_PREFIX: &[u8] = b"grace/";
/// The value of such a row if the record was restored while it was withheld. The row is empty otherwise.
const NOTICE_DEFERRED: &[u8] = &[1];

/// Returns whether `record` is withheld, or hidden by a statement that is not due, and so can still be restored.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn is_in_grace_period(snapshot: &Snapshot, record: RecordId) -> Result<bool, ReadError> {
    match snapshot.index(&[GRACE_PREFIX, &record.0].concat()) {
        Err(ReadError::Corrupt(_)) => Ok(true),
        row => Ok(row?.is_some()),
    }
}

impl Round<'_> {
    /// Sets the mark that [`is_in_grace_period`] reads, if change `index` of `decoded` creates a record.
    pub(super) fn mark_grace_period(&mut self, decoded: &DecodedEntry, index: u16) -> Result<()> {
        self.set_grace_mark(decoded, index, true)
    }

    /// Clears the mark that [`Round::mark_grace_period`] sets.
    pub(super) fn clear_grace_period(&mut self, decoded: &DecodedEntry, index: u16) -> Result<()> {
        self.set_grace_mark(decoded, index, false)
    }

    /// Notes that the records which the withheld entry `decoded` creates need a restoration notice at their release.
    fn defer_restoration_notices(&mut self, decoded: &DecodedEntry) {
        for index in 0..decoded.entry.header.change_count {
            if !self.is_hidden(decoded, index)
                && let Ok(Change::Create(create)) = decoded.change(index)
            {
                let record = record_id(decoded.origin.member, &create);
                let key = [GRACE_PREFIX, &record.0].concat();
                let rows = &mut self.out.commit.index;
                rows.retain(|(staged, _)| *staged != key);
                rows.push((key, Some(NOTICE_DEFERRED.to_vec())));
            }
        }
    }

    /// Returns whether `record` was restored while it was withheld. If that cannot be read, a needless notice is the lesser harm.
    pub(super) fn has_deferred_notice(&self, record: RecordId) -> bool {
        match self.snapshot.index(&[GRACE_PREFIX, &record.0].concat()) {
            Ok(row) => row.is_some_and(|value| !value.is_empty()),
            Err(_) => true,
        }
    }

    fn set_grace_mark(
        &mut self,
        decoded: &DecodedEntry,
        index: u16,
        is_marked: bool,
    ) -> Result<()> {
        if let Ok(Change::Create(create)) = decoded.change(index) {
            let record = record_id(decoded.origin.member, &create);
            if is_in_grace_period(&self.snapshot, record)? != is_marked {
                self.out
                    .commit
                    .index
                    .push(([GRACE_PREFIX, &record.0].concat(), is_marked.then(Vec::new)));
            }
        }
        Ok(())
    }
}

impl Projector {
    /// Returns the deletion progress for modification. The round's commit then stores it.
    pub(super) fn progress_mut<'r>(&self, round: &'r mut Round<'_>) -> &'r mut DeletionProgress {
        round
            .out
            .deletion_progress
            .get_or_insert_with(|| (*self.views.origins.deletion_progress()).clone())
    }

    /// Records the entries with changes that the ledger of this batch no longer hides.
    pub(super) fn plan_restoration(&self, round: &mut Round<'_>) {
        let Some(ledger) = &round.batch.removals else {
            return;
        };

        let origins = &self.views.origins;
        let before = self.views.origins.erasure_ledger();
        let mut progress = (*origins.deletion_progress()).clone();
        for (member, previous) in before.iter() {
            let current = ledger.for_member(member);
            if Arc::ptr_eq(before.for_member(member), current) {
                continue;
            }

            let unpruned = previous.pruned.without(&current.pruned);
            let unerased = previous
                .erased
                .keys()
                .filter(|change| !current.contains(change))
                .map(|change| (change.log, change.seq.0, change.seq.0.saturating_add(1)));
            let unerased_ranges = previous
                .erased_ranges
                .keys()
                .filter(|range| !current.erased_ranges.contains_key(range))
                .map(|range| (range.log, range.entries().from, range.entries().to));
            for (log, from, to) in unpruned
                .entry_ranges()
                .chain(unerased)
                .chain(unerased_ranges)
            {
                if origins
                    .get(&log)
                    .is_some_and(|origin| origin.member == member)
                {
                    progress.restoring.insert_entries(log, from, to);
                }
            }
        }

        // A new statement may cover missing entries, so examine them again.
        progress.restoring.merge(&progress.missing);
        if !progress.suspended.is_empty() {
            let valid = BTreeSet::from_iter(ledger.all_statements().map(|(_, by, _)| by.id));
            progress.suspended.retain(|id, _| valid.contains(id));
        }
        if progress != *origins.deletion_progress() {
            round.out.deletion_progress = Some(progress);
        }
    }

    /// Applies the next entries that await restoration, and records those whose bytes are missing.
    pub(super) fn restore_next(&mut self, round: &mut Round<'_>) -> Result<()> {
        if self.views.origins.deletion_progress().restoring.is_empty() {
            return Ok(());
        }

        for _ in 0..ENTRIES_MAX.min(self.crash_marker.chunk_entries_max()) {
            let next = self.progress_mut(round).restoring.entry_ranges().next();
            let Some((log, from, to)) = next.filter(|_| !round.is_full()) else {
                break;
            };
            let stored = self.first_stored(&round.snapshot, log, from, to)?;
            let done = stored.map_or(to, |seq| seq.0.saturating_add(1));
            let origins = self.views.origins.clone();
            let progress = self.progress_mut(round);
            progress.restoring.remove_entries(log, from, done);
            progress.missing.remove_entries(log, from, done);
            let Some(origin) = origins.get(&log) else {
                continue;
            };
            let entries = match stored {
                Some(seq) => self.views.branches(&round.snapshot, log, seq)?,
                None => Vec::new(),
            };

            // Entries past a cutoff are void, and past a fork point a sequence number identifies no single entry.
            let mut absent_to = if entries.is_empty() { done } else { done - 1 };
            if let Some(end) = origins.end_of(&log) {
                absent_to = absent_to.min(end.height());
            }
            if let Some(fork_seq) = origins.forks().get(&log) {
                absent_to = absent_to.min(*fork_seq);
            }

            let absent = SeqRange::new(from, absent_to);
            let pruned = &round.ledger.for_member(origin.member).pruned;
            let end = origins.end_of(&log).unwrap_or_default();
            let kept = pruned.kept(log, absent);
            for SeqRange { from, to } in kept.into_iter().flat_map(|range| end.without_gaps(range))
            {
                self.progress_mut(round)
                    .missing
                    .insert_entries(log, from, to);
            }
            for entry in entries {
                self.restore_entry(round, entry)?;
            }
        }

        Ok(())
    }

    /// Returns the lowest sequence number in `from..to` at which any branch of `log` has an entry.
    pub(super) fn first_stored(
        &self,
        snapshot: &Snapshot,
        log: LogId,
        from: u64,
        to: u64,
    ) -> Result<Option<Seq>> {
        let in_place = snapshot
            .entries(log, Seq(from), Seq(to), PageLimits::rows(1))?
            .last;
        let is_forked = self.views.origins.forks().contains_key(&log);
        let strays = if is_forked {
            snapshot
                .strays(log, PageLimits::rows(STORED_STRAYS_MAX))?
                .rows
        } else {
            Vec::new()
        };
        Ok(strays
            .iter()
            .map(|stray| stray.seq)
            .filter(|seq| (from..to).contains(&seq.0))
            .chain(in_place)
            .min())
    }

    fn restore_entry(&mut self, round: &mut Round<'_>, entry: Arc<DecodedEntry>) -> Result<()> {
        if self.views.is_past_end(&entry) {
            return Ok(());
        }

        let header = entry.entry.header;
        for index in 0..header.change_count {
            if round.is_hidden(&entry, index) {
                continue;
            }

            if entry.is_dropped(index) {
                let missing = &mut self.progress_mut(round).missing;
                missing.insert_entries(header.log, header.seq.0, header.seq.0 + 1);
            } else if !self.views.origins.is_withheld(&entry) {
                // A withheld create keeps its mark until it is released.
                round.clear_grace_period(&entry, index)?;
            }
        }

        // An entry that cannot be decrypted is applied when its key arrives.
        if header.is_announcement()
            || header
                .key
                .is_some_and(|key| self.views.origins.keys.get(key.id).is_none())
        {
            return Ok(());
        }

        let skip_reason = self.begin_entry(round, &entry);
        round.bytes += header.changes_len as usize;
        round.entries.push(entry);
        self.restore_changes(round, skip_reason)
    }

    /// Applies the round's last entry again, and adds a notice for each record that it restores.
    ///
    /// A subscriber that discards duplicate event IDs ignores the repeated events, but not the notice.
    pub(super) fn restore_changes(
        &mut self,
        round: &mut Round<'_>,
        skip_reason: Option<Reason>,
    ) -> Result<()> {
        let count = round.out.events.len();
        self.project_changes(round, skip_reason, Vec::new())?;

        let events = round.out.events[count..].to_vec();
        Projector::emit_restoration_notices(round, events);

        // The records have lost their positions, so their release would take them for new ones.
        if let Some(entry) = round.entries.last().cloned()
            && self.views.origins.is_withheld(&entry)
        {
            round.defer_restoration_notices(&entry);
        }
        Ok(())
    }

    /// Returns whether `entry` was hidden by a void statement, and has not been restored yet.
    pub(super) fn awaits_restoration(&self, round: &Round<'_>, entry: &DecodedEntry) -> bool {
        let stored = self.views.origins.deletion_progress();
        let progress = round.out.deletion_progress.as_ref().unwrap_or(&stored);
        let header = &entry.entry.header;
        progress.restoring.has_entry(header.log, header.seq.0)
    }

    /// Adds a notice for each record in `events`, which the round has emitted for the second time.
    pub(super) fn emit_restoration_notices(round: &mut Round<'_>, events: Vec<StoredEvent>) {
        let latest = BTreeMap::from_iter(events.into_iter().map(|event| (event.record, event)));
        for event in latest.into_values() {
            let row = round
                .out
                .commit
                .stream
                .iter()
                .rfind(|row| row.position == event.position)
                .copied();
            let (Some(row), Some(summary)) = (row, event.summary) else {
                continue;
            };

            let (event_type, kind) = match summary.record_kind {
                RecordKind::Contact => (EventType::ContactUpdated, CONTACT_RESTORED),
                _ => (EventType::AlertUpdated, ALERT_RESTORED),
            };

            let position = round.next;
            let kind = kind | StreamRow::NOTICE;
            round.next.0 += 1;
            round.out.commit.stream.push(StreamRow {
                position,
                kind,
                before: None,
                ..row
            });
            round.out.list_updates.push((row.record, position, summary));
            round.out.events.push(StoredEvent {
                position,
                event_type,
                is_notice: true,
                urgent_class: None,
                earlier: [None; 2],
                ..event
            });
        }
    }

    /// Records that an entry of the batch is no longer missing. Returns `false` if it is a refetched entry that must be
    /// skipped, because it is not missing or conflicts with the stored hash chain.
    pub(super) fn accept_missing_entry(
        &self,
        round: &mut Round<'_>,
        entry: &CheckedEntry,
    ) -> Result<bool> {
        let log = entry.header().log;
        let seq = entry.header().seq.0;
        let hash = entry.hash();
        let is_refetched = round.batch.refetched.contains(&hash);

        let is_missing = match &round.out.deletion_progress {
            Some(progress) => progress.missing.has_entry(log, seq),
            None => self
                .views
                .origins
                .deletion_progress()
                .missing
                .has_entry(log, seq),
        };

        // A repair only rewrites the row and applies nothing.
        if !is_missing || round.batch.repaired.contains(&hash) {
            return Ok(!is_refetched);
        }
        if is_refetched && !self.fits_chain(round, entry)? {
            return Ok(false);
        }

        self.progress_mut(round)
            .missing
            .remove_entries(log, seq, seq.saturating_add(1));
        Ok(true)
    }

    /// Returns whether `entry` has the hash of its stored copy or, if there is none, chains to its stored neighbours.
    fn fits_chain(&self, round: &Round<'_>, entry: &CheckedEntry) -> Result<bool> {
        let header = entry.header();
        let stored = |seq: Option<u64>| -> Result<Option<Arc<DecodedEntry>>> {
            // Past a fork point, the entry in place may belong to another branch.
            let fork = self.views.origins.forks().get(&header.log).copied();
            let Some(seq) = seq
                .filter(|seq| fork.is_none_or(|fork| *seq < fork))
                .map(Seq)
            else {
                return Ok(None);
            };

            let fresh = round
                .entries
                .iter()
                .find(|fresh| (fresh.stored, fresh.entry.header.seq) == (header.log, seq));
            match fresh {
                Some(fresh) => Ok(Some(fresh.clone())),
                None => Ok(self.views.branches(&round.snapshot, header.log, seq)?.pop()),
            }
        };
        if let Some(copy) = stored(Some(header.seq.0))? {
            return Ok(copy.hash == entry.hash());
        }

        let before = stored(header.seq.0.checked_sub(1))?;
        if before.is_some_and(|before| before.hash != header.prev) {
            return Ok(false);
        }

        let after = stored(header.seq.0.checked_add(1))?;
        Ok(after.is_none_or(|after| after.entry.header.prev == entry.hash()))
    }
}
