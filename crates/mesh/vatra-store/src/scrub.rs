//! Scrubbing: incremental verification of stored rows, and tracking of the corruption found.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::{LogId, Seq};

use crate::corruption::{Corruption, verify_checksum};
use crate::engine::{Batch, Direction, EngineError, KeyRange};
use crate::fsck::{Checker, FindingKind, FsckReport};
use crate::page::PageLimits;
use crate::rows::{entry_key, parse_entry_key};
use crate::snapshot::{ReadError, Snapshot, successor};
use crate::space::Space;

/// Maximum number of corrupt rows that are tracked. Others are detected again when they are next read.
pub const CORRUPT_ROWS_MAX: usize = 4096;

/// Maximum number of missing entries reported per gap. The highest are reported, because gaps are filled from the top.
const GAP_MAX: usize = 64;

/// The rows that were found corrupt and have not been rewritten since.
#[derive(Debug, Default)]
pub(crate) struct CorruptionTracker(Mutex<TrackerState>);

#[derive(Debug, Default)]
struct TrackerState {
    rows: BTreeSet<(Space, Vec<u8>)>,
    /// Corrupt or missing entries that were found since the last `take_entries` call.
    unreported: BTreeSet<(LogId, Seq)>,
    /// Whether a row other than an entry was found corrupt or inconsistent.
    needs_rebuild: bool,
}

impl CorruptionTracker {
    /// Records a corrupt row. Returns `true` if it was added to the tracked rows.
    pub(crate) fn record(&self, corruption: &Corruption) -> bool {
        let mut state = self.lock();
        state.needs_rebuild |=
            corruption.space != Space::Entries || parse_entry_key(&corruption.key).is_none();

        // Report the entry every time, because the consumer of an earlier report may have discarded it.
        if corruption.space == Space::Entries
            && state.unreported.len() < CORRUPT_ROWS_MAX
            && let Some(entry) = parse_entry_key(&corruption.key)
        {
            state.unreported.insert(entry);
        }

        state.rows.len() < CORRUPT_ROWS_MAX
            && state
                .rows
                .insert((corruption.space, corruption.key.clone()))
    }

    /// Records that the entries `from..to` of `log` are missing. The consumer decides whether they should exist.
    fn record_gap(&self, log: LogId, from: Seq, to: Seq) {
        let mut state = self.lock();
        // Pruning leaves many gaps. Limit them to half the capacity, so that they cannot crowd out real corruption.
        let capacity = (CORRUPT_ROWS_MAX / 2)
            .saturating_sub(state.unreported.len())
            .min(GAP_MAX);
        state.unreported.extend(
            (from.0..to.0)
                .rev()
                .map(|seq| (log, Seq(seq)))
                .take(capacity),
        );
    }

    /// Stops tracking the rows that `batch` has rewritten.
    pub(crate) fn mark_written(&self, batch: &Batch) {
        let mut state = self.lock();
        if state.rows.is_empty() {
            return;
        }
        for op in batch.sorted() {
            state.rows.remove(&(op.space, op.key.to_vec()));
        }
    }

    /// Records that some rows contradict the rows that they reference.
    pub(crate) fn record_inconsistency(&self) {
        self.lock().needs_rebuild = true;
    }

    /// Records whether `result` reports damage to the engine's own structures, and returns it.
    pub(crate) fn watch<T>(&self, result: Result<T, EngineError>) -> Result<T, EngineError> {
        if let Err(EngineError::Corrupt { .. }) = result {
            self.record_inconsistency();
        }

        result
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

    /// Requeues entries that could not be rechecked.
    pub(crate) fn requeue(&self, entries: BTreeSet<(LogId, Seq)>) {
        let mut state = self.lock();
        let capacity = CORRUPT_ROWS_MAX.saturating_sub(state.unreported.len());
        state.unreported.extend(entries.into_iter().take(capacity));
    }

    /// Stops tracking an intact row, which was reported from a snapshot taken before it was rewritten.
    pub(crate) fn mark_intact(&self, space: Space, key: &[u8]) {
        self.lock().rows.remove(&(space, key.to_vec()));
    }

    /// Updates the tracker after a scan of the keys in `(after, last]`, of which only `corrupt` were corrupt.
    fn mark_scanned(
        &self,
        space: Space,
        after: Option<&[u8]>,
        last: Option<&[u8]>,
        corrupt: &[Corruption],
    ) {
        let mut state = self.lock();
        if state.rows.is_empty() {
            return;
        }

        let corrupt: BTreeSet<&[u8]> = corrupt
            .iter()
            .map(|corruption| &corruption.key[..])
            .collect();
        let is_outside = |key: &[u8]| {
            after.is_some_and(|after| key <= after) || last.is_some_and(|last| key > last)
        };
        state.rows.retain(|(row_space, key)| {
            *row_space != space || is_outside(key) || corrupt.contains(&key[..])
        });
    }

    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.0.lock()
    }
}

/// The result of one scrub step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The last key checked. The next step starts after it.
    pub last: Option<Vec<u8>>,
    /// Whether the step ended at a limit, so that more rows may follow.
    pub has_more: bool,
    /// The number of rows checked.
    pub rows: u64,
    /// The total size of their values in bytes.
    pub bytes: u64,
    /// The number of corrupt rows found. They are tracked from now on.
    pub corrupt: u64,
    /// The number of problems other than unreadable entries: derived rows that are corrupt, missing or inconsistent.
    /// All of these can be rebuilt from the entries.
    pub inconsistent: u64,
}

impl Snapshot {
    /// Verifies the checksums and references of the rows in `space`, starting after `after` and stopping at `limits`.
    ///
    /// Gaps between the entries of a log are reported together with corrupt entries, by
    /// [`crate::Reader::take_corrupt_entries`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scrub(
        &self,
        space: Space,
        after: Option<&[u8]>,
        limits: PageLimits,
    ) -> Result<ScrubReport, ReadError> {
        let from = after.map(successor);
        let mut progress = ScrubReport::default();
        let mut inspector = ();
        let mut checker = Checker::new(self, &mut inspector).after(after);
        let mut previous = after.and_then(parse_entry_key);
        let range = KeyRange {
            from: from.as_deref(),
            to: None,
        };
        self.raw()
            .scan(space, range, Direction::Forward, &mut |key, stored| {
                if progress.rows as usize >= limits.rows_max
                    || progress.bytes as usize >= limits.bytes_max
                {
                    progress.has_more = true;
                    return ControlFlow::Break(());
                }
                progress.rows += 1;
                progress.bytes += stored.len() as u64;

                let entry = if space == Space::Entries {
                    parse_entry_key(key)
                } else {
                    None
                };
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

        self.record_findings(space, after, checker.report, &mut progress);
        Ok(progress)
    }

    /// Counts the findings of a scrub step in `progress`, and updates the tracked corruption of the rows that it covered.
    fn record_findings(
        &self,
        space: Space,
        after: Option<&[u8]>,
        report: FsckReport,
        progress: &mut ScrubReport,
    ) {
        let entry_findings = report
            .findings
            .iter()
            .filter(|finding| finding.concerns_entry())
            .count() as u64;
        progress.inconsistent = report.findings_count - entry_findings;
        if progress.inconsistent > 0 {
            self.corruption.record_inconsistency();
        }

        let mut corrupt = Vec::new();
        for finding in report.findings {
            if let FindingKind::Corrupt(kind) = finding.kind {
                corrupt.push(Corruption {
                    space,
                    key: finding.key,
                    kind,
                });
            }
        }
        progress.corrupt = corrupt.len() as u64;
        self.record_corruption(&corrupt);
        // A step that did not hit a limit reached the end of the key space.
        let last = if progress.has_more {
            progress.last.as_deref()
        } else {
            None
        };
        self.corruption.mark_scanned(space, after, last, &corrupt);
    }

    /// Returns the subset of `entries` that is corrupt or missing in this snapshot.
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
