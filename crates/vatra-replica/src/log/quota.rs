//! Quotas on the number of logs per node, per member and in total.

use std::collections::BTreeMap;

use vatra_model::charter::MemberRole;
use vatra_model::limits::{LOGS_MAX, MEMBER_LOGS_MAX, MEMBER_LOGS_SHARE, MEMBERS_MAX, NODE_LOGS_MAX};
use vatra_model::{Head, MemberCode, NodeKey};

use super::{LogState, Logs};
use crate::input::Reject;
use crate::trust::CheckedLog;

/// Number of log slots reserved for this node's own incarnations.
const OWN_LOGS_RESERVED: usize = 64;
/// Size of the pool that all members share for logs beyond their guaranteed shares.
pub(super) const LOGS_SHARED: usize = LOGS_MAX - OWN_LOGS_RESERVED - MEMBERS_MAX * MEMBER_LOGS_SHARE;

impl LogState {
    /// Returns whether the current charter allows no entries in this log. Such a log does not count towards quotas.
    fn is_void(&self) -> bool {
        self.checked.role == MemberRole::Observer || self.is_permanently_void()
    }

    /// Returns whether a revocation invalidates the whole log. If that revocation lapses, the log is fetched
    /// again.
    fn is_permanently_void(&self) -> bool {
        self.revocation.is_some_and(|revocation| revocation.end.height() == 0)
    }
}

impl Logs {
    /// Adds a log if it is new and within the quotas.
    ///
    /// Slots are reserved for the logs of `me`, so that other nodes cannot stop this node from writing by creating many
    /// logs.
    pub(crate) fn register(&mut self, checked: CheckedLog, me: (MemberCode, NodeKey)) -> Result<(), Reject> {
        if self.logs.contains_key(&checked.id) {
            return Ok(());
        }
        self.quota_usage().check((checked.certificate.member, checked.certificate.key), me)?;
        if self.logs.len() >= LOGS_MAX {
            // Void logs use no quota, so evict them here to keep memory bounded.
            self.logs.retain(|_, state| !state.is_permanently_void());
        }
        self.touched.insert(checked.id);
        self.logs.insert(checked.id, LogState::new(checked, Head::EMPTY, true, &self.removals));
        Ok(())
    }

    /// Counts the logs per member and node. Void logs are excluded, so revoking an abusive key frees its quota.
    pub(crate) fn quota_usage(&self) -> QuotaUsage {
        let mut usage = QuotaUsage::default();
        for log in self.logs.values().filter(|log| !log.is_void()) {
            *usage.per_member.entry(log.member()).or_default() += 1;
            *usage.per_node.entry((log.member(), log.origin())).or_default() += 1;
            usage.total += 1;
        }
        usage
    }
}

/// The number of logs that count towards the quotas.
#[derive(Debug, Default)]
pub(crate) struct QuotaUsage {
    per_member: BTreeMap<MemberCode, usize>,
    per_node: BTreeMap<(MemberCode, NodeKey), usize>,
    total: usize,
}

impl QuotaUsage {
    /// Checks that one more log of `owner` leaves every other member its share, however many members are malicious.
    pub(crate) fn check(&self, owner: (MemberCode, NodeKey), me: (MemberCode, NodeKey)) -> Result<(), Reject> {
        let limit = if owner == me { LOGS_MAX } else { LOGS_MAX - OWN_LOGS_RESERVED };
        if self.total >= limit {
            return Err(Reject::Full { what: "logs", limit });
        }
        if owner == me {
            return Ok(());
        }
        let of_node = self.per_node.get(&owner).copied().unwrap_or(0);
        let of_member = self.per_member.get(&owner.0).copied().unwrap_or(0);
        if of_node >= NODE_LOGS_MAX {
            return Err(Reject::Full { what: "logs of one node", limit: NODE_LOGS_MAX });
        }
        if of_member >= MEMBER_LOGS_MAX {
            return Err(Reject::Full { what: "logs of one member", limit: MEMBER_LOGS_MAX });
        }
        let beyond: usize = self.per_member.values().map(|count| count.saturating_sub(MEMBER_LOGS_SHARE)).sum();
        if of_member >= MEMBER_LOGS_SHARE && beyond >= LOGS_SHARED {
            return Err(Reject::Full { what: "logs beyond the members' shares", limit: LOGS_SHARED });
        }
        Ok(())
    }
}
