//! The heights that a peer reports, and their credibility.

mod newer;

use std::collections::BTreeMap;

use vatra_protocol::LogId;
use vatra_protocol::limits::UNKNOWN_LOGS_MAX;
use vatra_protocol::wire::Want;

use self::newer::NewerRanges;

/// Number of consecutive timed-out or deferred requests for a log after which the peer's height is no longer credible.
const FAILURES_MAX: u8 = 8;

/// The height of each log that a peer has reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportedHeights {
    heights: BTreeMap<LogId, u64>,
    /// Number of failed requests per log since the peer last delivered an entry of it.
    failures: BTreeMap<LogId, u8>,
    /// Number of logs that this node knows, which raises the capacity.
    known_logs: usize,
    /// The entries that the peer has sent in a format of a later version.
    pub(crate) newer: NewerRanges,
}

impl ReportedHeights {
    /// Returns the reported height of `log`, or 0 if there is none.
    pub(crate) fn of(&self, log: &LogId) -> u64 {
        self.heights.get(log).copied().unwrap_or(0)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&LogId, &u64)> {
        self.heights.iter()
    }

    pub(crate) fn set_known_logs(&mut self, count: usize) {
        self.known_logs = count;
    }

    /// Raises the reported height of `log`. Returns `false` if the log is new and the peer has already reported
    /// `UNKNOWN_LOGS_MAX` more logs than this node knows.
    pub(crate) fn raise(&mut self, log: LogId, height: u64) -> bool {
        if let Some(known) = self.heights.get_mut(&log) {
            *known = (*known).max(height);
            return true;
        }

        // Heights carry no signature, so a peer could otherwise fill our memory with invented logs.
        if self.heights.len() >= self.known_logs + UNKNOWN_LOGS_MAX {
            return false;
        }

        self.heights.insert(log, height);
        true
    }

    /// Records that the peer sent an entry.
    ///
    /// The height rises only if the entry is the next one. An entry beyond a gap does not imply that the peer can fill
    /// the gap.
    pub(crate) fn record_entry(&mut self, log: LogId, seq: u64) {
        if seq == self.of(&log) {
            self.raise(log, seq.saturating_add(1));
        }
    }

    /// Lowers a height that the peer overstated. A height of 0 removes the log and frees its slot.
    pub(crate) fn lower(&mut self, log: &LogId, height: u64) {
        if height == 0 {
            self.heights.remove(log);
        } else if let Some(known) = self.heights.get_mut(log) {
            *known = (*known).min(height);
        }
    }

    /// Returns the reported height of `log`, or 0 if the peer has repeatedly failed to serve it.
    pub(crate) fn credible(&self, log: &LogId) -> u64 {
        let is_discredited = self
            .failures
            .get(log)
            .is_some_and(|times| *times >= FAILURES_MAX);
        if is_discredited { 0 } else { self.of(log) }
    }

    /// Returns whether the peer has failed to serve any log, and has delivered no entry of it since.
    pub(crate) fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    /// Records that the peer delivered a requested entry, which restores its credibility for `log`.
    pub(crate) fn record_delivery(&mut self, log: &LogId) {
        self.failures.remove(log);
    }

    /// Records that a request for a range below the reported height timed out, or that the peer was busy. This is
    /// tolerated a few times.
    pub(crate) fn record_failure(&mut self, want: &Want) {
        if want.from < self.of(&want.log) {
            let times = self.failures.entry(want.log).or_default();
            *times = times.saturating_add(1);
        }
    }

    /// Records that the peer responded that it has no entries in a range below its reported height, which ends its
    /// credibility at once.
    pub(crate) fn discredit(&mut self, want: &Want) {
        if want.from < self.of(&want.log) {
            self.failures.insert(want.log, FAILURES_MAX);
        }
    }

    /// Returns the number of tracked heights, failure counters and ranges.
    pub(crate) fn len(&self) -> usize {
        self.heights.len() + self.failures.len() + self.newer.len()
    }
}
