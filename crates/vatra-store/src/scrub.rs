//! Reading rows only to see whether they are whole, and what is known of those that are not.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Mutex, MutexGuard, PoisonError};

use vatra_model::{LogId, Seq};

use crate::corruption::{Corruption, verify_checksum};
use crate::engine::{Batch, Direction, KeyRange};
use crate::fsck::{Checker, FindingKind};
use crate::page::PageLimits;
use crate::rows::{entry_key, parse_entry_key};
use crate::snapshot::{ReadError, Snapshot, successor};
use crate::space::Space;

/// Damaged rows that are kept in mind; more are met again when they are read again.
pub const CORRUPT_ROWS_MAX: usize = 4096;

/// Places of one gap between entries that are told, the highest: gaps are filled from above.
const GAP_MAX: usize = 64;

/// Damaged rows that were met and not written since.
#[derive(Debug, Default)]
pub(crate) struct CorruptionTracker(Mutex<TrackerState>);

#[derive(Debug, Default)]
struct TrackerState {
    rows: BTreeSet<(Space, Vec<u8>)>,
    /// Entries that were met since they were last asked for.
    unreported: BTreeSet<(LogId, Seq)>,
    /// A row that is no entry was met.
    needs_rebuild: bool,
}

impl CorruptionTracker {
    /// A damaged row was met; `true` if that is news.
    pub(crate) fn record(&self, corruption: &Corruption) -> bool {
        let mut state = self.lock();
        state.needs_rebuild |= corruption.space != Space::Entries;
        // Told each time, as whoever heard of it before may have forgotten it.
        let entry = parse_entry_key(&corruption.key).filter(|_| corruption.space == Space::Entries);
        if let Some(entry) = entry.filter(|_| state.unreported.len() < CORRUPT_ROWS_MAX) {
            state.unreported.insert(entry);
        }
        state.rows.len() < CORRUPT_ROWS_MAX && state.rows.insert((corruption.space, corruption.key.clone()))
    }

    /// Between two neighbouring rows of a log some places have none. Whether there should be any is for others to say.
    fn record_gap(&self, log: LogId, from: Seq, to: Seq) {
        let mut state = self.lock();
        // Pruning leaves many gaps, which must not crowd out real damage.
        let capacity = (CORRUPT_ROWS_MAX / 2).saturating_sub(state.unreported.len()).min(GAP_MAX);
        state.unreported.extend((from.0..to.0).rev().map(|seq| (log, Seq(seq))).take(capacity));
    }

    /// These rows were written.
    pub(crate) fn mark_written(&self, batch: &Batch) {
        let mut state = self.lock();
        if state.rows.is_empty() {
            return;
        }
        for op in batch.sorted() {
            state.rows.remove(&(op.space, op.key.to_vec()));
        }
    }

    /// Rows were found that do not agree with those that they refer to.
    pub(crate) fn record_inconsistency(&self) {
        self.lock().needs_rebuild = true;
    }

    pub(crate) fn needs_rebuild(&self) -> bool {
        self.lock().needs_rebuild
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().rows.len()
    }

    pub(crate) fn take_entries(&self) -> BTreeSet<(LogId, Seq)> {
        std::mem::take(&mut self.lock().unreported)
    }

    /// These could not be looked at again.
    pub(crate) fn requeue(&self, entries: BTreeSet<(LogId, Seq)>) {
        let mut state = self.lock();
        let capacity = CORRUPT_ROWS_MAX.saturating_sub(state.unreported.len());
        state.unreported.extend(entries.into_iter().take(capacity));
    }

    /// The row is whole: whoever noted it saw a moment before it was written.
    pub(crate) fn mark_intact(&self, space: Space, key: &[u8]) {
        self.lock().rows.remove(&(space, key.to_vec()));
    }

    /// All rows of a space after one key, up to another, were looked at; these alone are damaged.
    fn mark_scanned(&self, space: Space, after: Option<&[u8]>, last: Option<&[u8]>, corrupt: &[Corruption]) {
        let mut state = self.lock();
        if state.rows.is_empty() {
            return;
        }
        let corrupt: BTreeSet<&[u8]> = corrupt.iter().map(|corruption| &corruption.key[..]).collect();
        let is_outside = |key: &[u8]| after.is_some_and(|after| key <= after) || last.is_some_and(|last| key > last);
        state.rows.retain(|(row_space, key)| *row_space != space || is_outside(key) || corrupt.contains(&key[..]));
    }

    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        // Nothing in here can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How far a look at rows went.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The last key looked at; the next look goes on after it.
    pub last: Option<Vec<u8>>,
    /// Whether a limit ended the look, so that there may be more.
    pub has_more: bool,
    /// Rows looked at.
    pub rows: u64,
    /// Bytes of their values.
    pub bytes: u64,
    /// Damaged rows among them; they are known from now on.
    pub corrupt: u64,
    /// What is wrong with them beside entries that cannot be read: rows that are damaged, missing, or say something else than
    /// those that they refer to. All that follows from entries, and can be made anew from them.
    pub inconsistent: u64,
}

impl Snapshot {
    /// Looks at rows of a space after a key, or from the first, until a limit is met: whether they are whole, and whether
    /// they agree with those that they refer to. Places between entries of a log that have no row are told with the
    /// damaged entries.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scrub(&self, space: Space, after: Option<&[u8]>, limits: PageLimits) -> Result<ScrubReport, ReadError> {
        let from = after.map(successor);
        let mut progress = ScrubReport::default();
        let mut inspector = ();
        let mut checker = Checker::new(self, &mut inspector).after(after);
        let mut previous = after.and_then(parse_entry_key);
        let range = KeyRange { from: from.as_deref(), to: None };
        self.raw().scan(space, range, Direction::Forward, &mut |key, stored| {
            if progress.rows as usize >= limits.rows_max || progress.bytes as usize >= limits.bytes_max {
                progress.has_more = true;
                return ControlFlow::Break(());
            }
            progress.rows += 1;
            progress.bytes += stored.len() as u64;
            let entry = parse_entry_key(key).filter(|_| space == Space::Entries);
            if let (Some((log, seq)), Some((before, last))) = (entry, previous)
                && log == before
                && seq.0 > last.0 + 1
            {
                self.corruption.record_gap(log, Seq(last.0 + 1), seq);
            }
            previous = entry;
            progress.last = Some(key.to_vec());
            checker.check_stored(space, key, stored);
            ControlFlow::Continue(())
        })?;
        let report = checker.report;
        let entry_findings = report.findings.iter().filter(|finding| finding.concerns_entry()).count() as u64;
        progress.inconsistent = report.findings_count - entry_findings;
        if progress.inconsistent > 0 {
            self.corruption.record_inconsistency();
        }
        let corrupt = report.findings.into_iter().filter_map(|finding| match finding.kind {
            FindingKind::Corrupt(why) => Some(Corruption { space, key: finding.key, kind: why }),
            _ => None,
        });
        let corrupt: Vec<Corruption> = corrupt.collect();
        progress.corrupt = corrupt.len() as u64;
        self.record_corruption(&corrupt);
        // A look that was not cut went to the end of the space.
        let last = progress.last.as_deref().filter(|_| progress.has_more);
        self.corruption.mark_scanned(space, after, last, &corrupt);
        Ok(progress)
    }

    /// Those of some entries that are damaged, or not there, at this moment.
    pub(crate) fn filter_corrupt(
        &self,
        mut entries: BTreeSet<(LogId, Seq)>,
    ) -> Result<BTreeSet<(LogId, Seq)>, ReadError> {
        let mut intact = BTreeSet::new();
        for (log, seq) in &entries {
            let key = entry_key(*log, *seq);
            let stored = self.raw().get(Space::Entries, &key)?;
            if stored.is_some_and(|stored| verify_checksum(Space::Entries, &key, &stored).is_ok()) {
                self.corruption.mark_intact(Space::Entries, &key);
                intact.insert((*log, *seq));
            }
        }
        entries.retain(|entry| !intact.contains(entry));
        Ok(entries)
    }
}
