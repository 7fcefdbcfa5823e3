//! What a peer says that it holds, and how far that is believed.

use std::collections::BTreeMap;

use vatra_model::LogId;
use vatra_model::limits::LOGS_MAX;
use vatra_model::wire::Want;

/// Requests for entries of a log that a peer may leave open or put off in a row until its word of the log counts no more.
const FAILURES_MAX: u8 = 8;

/// Heights of logs that a peer is known to hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportedHeights {
    heights: BTreeMap<LogId, u64>,
    /// Logs of which it told and, since it last gave an entry of them, gave nothing when asked: how much that counts.
    failures: BTreeMap<LogId, u8>,
}

impl ReportedHeights {
    /// The height of a log that the peer is known to hold.
    pub(crate) fn of(&self, log: &LogId) -> u64 {
        self.heights.get(log).copied().unwrap_or(0)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&LogId, &u64)> {
        self.heights.iter()
    }

    /// The peer says that it holds a log to this height; `false` if it has named too many logs to believe more.
    pub(crate) fn raise(&mut self, log: LogId, height: u64) -> bool {
        if let Some(known) = self.heights.get_mut(&log) {
            *known = (*known).max(height);
            return true;
        }
        if self.heights.len() >= LOGS_MAX {
            return false;
        }
        self.heights.insert(log, height);
        true
    }

    /// The peer has sent this entry. Only one that follows what it is known to hold says something of its
    /// height: an entry from beyond a gap must not make us ask it for the gap.
    pub(crate) fn record_entry(&mut self, log: LogId, seq: u64) {
        if seq == self.of(&log) {
            self.raise(log, seq.saturating_add(1));
        }
    }

    /// The peer turned out not to hold what it said. If it holds nothing of a log, it may name another one.
    pub(crate) fn lower(&mut self, log: &LogId, height: u64) {
        if height == 0 {
            self.heights.remove(log);
        } else if let Some(known) = self.heights.get_mut(log) {
            *known = (*known).min(height);
        }
    }

    /// The height of a log that it tells of and does give entries of, as far as it was asked.
    pub(crate) fn credible(&self, log: &LogId) -> u64 {
        let is_discredited = self.failures.get(log).is_some_and(|times| *times >= FAILURES_MAX);
        if is_discredited { 0 } else { self.of(log) }
    }

    /// It gave an entry that it was asked for.
    pub(crate) fn record_delivery(&mut self, log: &LogId) {
        self.failures.remove(log);
    }

    /// It was asked for what it tells of a log and gave nothing: `at_last` it has none, or it is busy or silent, which
    /// may be so a few times.
    pub(crate) fn record_failure(&mut self, want: &Want, is_final: bool) {
        if want.from < self.of(&want.log) {
            let times = self.failures.entry(want.log).or_default();
            *times = if is_final { FAILURES_MAX } else { times.saturating_add(1) };
        }
    }

    /// How many logs are remembered, those that it was asked for in vain once more.
    pub(crate) fn len(&self) -> usize {
        self.heights.len() + self.failures.len()
    }
}
