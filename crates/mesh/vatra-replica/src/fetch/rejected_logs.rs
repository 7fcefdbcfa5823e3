//! Negative cache of logs that this node rejected, because they exceed a quota or cannot contain valid entries.
//!
//! The owner of a log is known only once an entry has arrived, so every log is requested at least once. A rejected log
//! is not requested again until its origin has room again, or a new charter grants write permission.

use std::collections::BTreeMap;

use vatra_protocol::LogId;
use vatra_protocol::charter::{Charter, MemberRole, Writer};
use vatra_protocol::limits::UNKNOWN_LOGS_MAX;

use super::{Fetch, Fetcher};

/// Maximum number of cached rejections, enough for 16 peers that each store a full set of other logs. An evicted log is
/// requested once more.
const REJECTED_MAX: usize = 16 * UNKNOWN_LOGS_MAX;

/// The rejected logs and their writers.
pub(super) type RejectedLogs = BTreeMap<LogId, Writer>;

/// Returns whether the charter allows no entries in a log: its member is an observer, or a cutoff keeps none of them.
pub(crate) fn is_void_log(charter: &Charter, log: &LogId, writer: Writer) -> bool {
    charter.log_role(writer.member) == MemberRole::Observer
        || charter
            .log_end(writer, log)
            .is_some_and(|end| end.height() == 0)
}

impl Fetch {
    /// Marks a log as rejected. It is no longer requested and does not count towards replication lag.
    pub(crate) fn reject_log(&mut self, log: LogId, writer: Writer) {
        if self.rejected_logs.len() >= REJECTED_MAX && !self.rejected_logs.contains_key(&log) {
            self.rejected_logs.pop_first();
        }
        self.rejected_logs.insert(log, writer);
        self.states.remove(&log);
        self.behind_since.remove(&log);
    }

    /// Removes a log from the cache because it has been admitted.
    pub(crate) fn admit_log(&mut self, log: &LogId) {
        self.rejected_logs.remove(log);
    }

    /// Returns the number of rejected logs.
    pub(crate) fn rejected_count(&self) -> usize {
        self.rejected_logs.len()
    }
}

impl Fetcher<'_> {
    /// Returns the number of logs that this node stores or has rejected.
    pub(crate) fn known_log_count(&self) -> usize {
        self.logs.len() + self.fetch.rejected_logs.len()
    }

    /// Resumes fetching the rejected logs that the charter now permits and that fit their origin's quota.
    pub(crate) fn readmit_logs(&mut self) {
        let charter = self.trust.charter();
        let is_admitted = |log: &LogId, writer: Writer| {
            !is_void_log(charter, log, writer)
                && self
                    .logs
                    .usage
                    .check_log((writer.member, writer.key))
                    .is_ok()
        };

        let admitted = self
            .fetch
            .rejected_logs
            .iter()
            .filter(|(log, writer)| is_admitted(log, **writer))
            .map(|(log, _)| *log);
        for log in admitted.collect::<Vec<_>>() {
            self.fetch.rejected_logs.remove(&log);
            self.allow_fetch(log);
            self.fetch.invalidate_plan();
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::NodeKey;

    use super::*;

    #[test]
    fn rejected_log_cache_is_bounded() {
        let mut fetch = Fetch::default();
        let owner = Writer {
            member: "LT".parse().expect("valid member code"),
            key: NodeKey([1; 32]),
            term: 0,
        };

        let numbered = |number: u64| {
            LogId(
                [number.to_be_bytes(), [7; 8]]
                    .concat()
                    .try_into()
                    .expect("16 bytes"),
            )
        };
        for number in 0..REJECTED_MAX as u64 + 9 {
            fetch.reject_log(numbered(number), owner);
        }
        assert_eq!(fetch.rejected_count(), REJECTED_MAX);
        assert_eq!(fetch.rejected_logs.keys().next(), Some(&numbered(9)));
    }
}
