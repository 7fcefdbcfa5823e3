//! Logs that peers hold and this node does not begin: there is no room for them, or nothing may be of them.
//!
//! Whose log it is shows only once an entry of it came, so it is asked for at least once. From then on it is left alone
//! until a charter gives room, or the right to write: nothing else does, so asking again would be in vain.

use std::collections::BTreeMap;

use vatra_model::charter::{Charter, MemberRole};
use vatra_model::limits::LOGS_MAX;
use vatra_model::{LogId, MemberCode, NodeKey};

use super::{Fetch, Fetcher};

/// Logs that are remembered: as many as many peers hold that each began others than this node. Past that the first make
/// room, and are asked for once more.
const REJECTED_MAX: usize = 16 * LOGS_MAX;

/// Whose log it is.
type Owner = (MemberCode, NodeKey);

/// Logs that were rejected, with their owners.
pub(super) type RejectedLogs = BTreeMap<LogId, Owner>;

/// Whether a charter lets nothing be of a log: its member only observes, or its key is revoked and no entry of it valid.
pub(crate) fn is_void_log(charter: &Charter, log: &LogId, (member, key): Owner) -> bool {
    charter.log_role(member) == MemberRole::Observer
        || charter.log_end(member, &key, log).is_some_and(|end| end.height() == 0)
}

impl Fetch {
    /// A log is not begun. Nothing of it is asked for from now on, and nothing of it counts as missing.
    pub(crate) fn reject_log(&mut self, log: LogId, owner: Owner) {
        if self.rejected_logs.len() >= REJECTED_MAX && !self.rejected_logs.contains_key(&log) {
            self.rejected_logs.pop_first();
        }
        self.rejected_logs.insert(log, owner);
        self.states.remove(&log);
        self.behind_since.remove(&log);
    }

    /// A log was begun after all.
    pub(crate) fn admit_log(&mut self, log: &LogId) {
        self.rejected_logs.remove(log);
    }

    /// How many logs that peers hold are not begun here.
    pub(crate) fn rejected_count(&self) -> usize {
        self.rejected_logs.len()
    }
}

impl Fetcher<'_> {
    /// A newer charter is in force: logs that it gives room, or the right to be, may be asked for again.
    pub(crate) fn readmit_logs(&mut self, me: Owner) {
        let charter = self.trust.charter();
        let usage = self.logs.quota_usage();
        let is_admitted =
            |log: &LogId, owner: Owner| !is_void_log(charter, log, owner) && usage.check(owner, me).is_ok();
        let admitted =
            self.fetch.rejected_logs.iter().filter(|(log, owner)| is_admitted(log, **owner)).map(|(log, _)| *log);
        for log in admitted.collect::<Vec<_>>() {
            self.fetch.rejected_logs.remove(&log);
            self.allow_fetch(log);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_log_cache_is_bounded() {
        let mut fetch = Fetch::default();
        let owner = ("LT".parse().expect("valid member code"), NodeKey([1; 32]));
        let numbered = |number: u64| LogId([number.to_be_bytes(), [7; 8]].concat().try_into().expect("16 bytes"));
        for number in 0..REJECTED_MAX as u64 + 9 {
            fetch.reject_log(numbered(number), owner);
        }
        assert_eq!(fetch.rejected_count(), REJECTED_MAX);
        assert_eq!(fetch.rejected_logs.keys().next(), Some(&numbered(9)));
    }
}
