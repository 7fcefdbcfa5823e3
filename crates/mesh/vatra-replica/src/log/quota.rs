//! Enforcement of the storage quota per member and node key (docs/design/storage.md).
//!
//! The driver reports the bytes that the store has of each log. The replica adds the entries that it has accepted but
//! not yet written, and a fixed charge for each log.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::charter::{MemberRole, Quota, QuotaTier};
use vatra_protocol::erasure::Statement;
use vatra_protocol::{CheckedEntry, Head, LogId, MemberCode, NodeKey};

use super::{LogState, Logs};
use crate::input::Reject;
use crate::replica::Replica;
use crate::trust::CheckedLog;

/// The member and node key that write a log.
pub(crate) type Owner = (MemberCode, NodeKey);

/// The storage that one node key uses on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginUsage {
    /// The member that certified the key.
    pub member: MemberCode,
    /// The node key.
    pub node: NodeKey,
    /// Bytes that count against the quota, including the charge for each log.
    pub bytes: u64,
    /// Whether this node rejects the key's entries, except those that may use the reserve.
    pub is_blocked: bool,
}

/// The quota and its usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    quota: Quota,
    /// Bytes of the valid stored entries of each log.
    stored: BTreeMap<LogId, u64>,
    /// Bytes of the entries that are accepted but not stored yet.
    staged: BTreeMap<LogId, u64>,
    /// Totals of `stored`, `staged` and the charges for logs.
    nodes: BTreeMap<Owner, u64>,
    members: BTreeMap<MemberCode, u64>,
    /// Keys of which an entry was rejected since their member's usage last fell or the charter changed.
    blocked: BTreeSet<Owner>,
}

impl Usage {
    /// Checks that `bytes` more fit both the share of `owner` and the quota of its member.
    pub(crate) fn check(
        &self,
        owner: Owner,
        tier: QuotaTier,
        bytes: u64,
    ) -> Result<(), QuotaExceeded> {
        let (member, node) = owner;

        let member_used = self.members.get(&member).copied().unwrap_or(0);
        if !tier.admits(self.quota.member_bytes, member_used, bytes) {
            return Err(QuotaExceeded {
                member,
                node: None,
                limit_bytes: self.quota.member_bytes,
            });
        }

        let node_used = self.nodes.get(&owner).copied().unwrap_or(0);
        if !tier.admits(self.quota.node_bytes, node_used, bytes) {
            return Err(QuotaExceeded {
                member,
                node: Some(node),
                limit_bytes: self.quota.node_bytes,
            });
        }

        Ok(())
    }

    /// Checks that one more log of `owner` fits.
    pub(crate) fn check_log(&self, owner: Owner) -> Result<(), QuotaExceeded> {
        // A log may use the reserve, because its first entry to arrive may be a flash entry.
        self.check(owner, QuotaTier::ReceiveUrgent, self.quota.log_bytes())
    }

    fn add(&mut self, owner: Owner, bytes: i64) {
        for total in [
            self.nodes.entry(owner).or_default(),
            self.members.entry(owner.0).or_default(),
        ] {
            *total = total.saturating_add_signed(bytes);
        }
    }
}

/// A member's quota or a node key's share has no room for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaExceeded {
    /// The member that wrote the entry.
    pub member: MemberCode,
    /// The node key whose share is full, or `None` if the member's quota is full.
    pub node: Option<NodeKey>,
    /// The quota or share, in bytes.
    pub limit_bytes: u64,
}

impl std::fmt::Display for QuotaExceeded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let member = self.member;
        let limit = vatra_protocol::charter::format_bytes(self.limit_bytes);
        match self.node {
            Some(node) => write!(
                f,
                "node {} of {member} has reached its storage quota of {limit}",
                node.short()
            ),
            None => write!(f, "{member} has reached its storage quota of {limit}"),
        }
    }
}

impl std::error::Error for QuotaExceeded {}

/// Returns whether a received entry may use the reserve, both of the quota and of the room beyond a gap.
pub(super) fn is_reserved(entry: &CheckedEntry) -> bool {
    let header = entry.header();
    let is_statement =
        |slot: &vatra_protocol::entry::Slot| slot.bytes().and_then(Statement::decode).is_some();

    // A sealed flash entry is unreadable without its key announcement, and statements can free space.
    header.class.is_urgent()
        || header.seq.0 == 0
        || header.is_announcement()
        || entry.entry().changes.iter().all(is_statement)
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

impl LogState {
    /// Returns whether the current charter allows no entries in this log. Such a log uses no quota.
    fn is_void(&self) -> bool {
        self.checked.role == MemberRole::Observer
            || self.cutoff().is_some_and(|end| end.height() == 0)
    }

    /// Returns whether inserting `entry` would store it.
    fn would_store(&self, entry: &CheckedEntry) -> bool {
        let seq = entry.header().seq.0;
        let hash = entry.hash();
        let is_new = match &self.fork {
            Some(fork) if seq >= fork.seq => !fork.contains(&(seq, hash)),
            _ => !self.contains(seq) && !self.is_pruned(seq),
        };
        is_new && self.covers(seq, hash)
    }
}

impl Logs {
    /// Adds a log if it is new and fits its origin's quota. A log of `me` always fits.
    pub(crate) fn register(&mut self, checked: CheckedLog, me: Owner) -> Result<(), Reject> {
        if self.logs.contains_key(&checked.id) {
            return Ok(());
        }

        let owner = (checked.certificate.member, checked.certificate.key);
        if owner != me {
            self.usage.check_log(owner)?;
        }

        if !self.is_counted_while_dormant(&checked.id) {
            let stored = self.usage.stored.get(&checked.id).copied().unwrap_or(0);
            self.usage
                .add(owner, signed(self.usage.quota.log_bytes() + stored));
        }

        self.touched.insert(checked.id);
        self.logs.insert(
            checked.id,
            LogState::new(checked, Head::EMPTY, &self.removals),
        );
        Ok(())
    }

    /// Returns whether `log` is fully pruned, but the store still has its entries or its row.
    fn is_counted_while_dormant(&self, log: &LogId) -> bool {
        let Some(state) = self.dormant.get(log) else {
            return false;
        };

        // The row of a log without entries stays until the first grace period has ended.
        let deleted = &self.removals.deleted(state.member()).pruned;
        let has_row = !state.unsaved && deleted.next_kept(*log, 0) == 0;
        has_row || self.usage.stored.contains_key(log)
    }

    /// Checks that a received entry fits its origin's quota, and blocks the origin if it does not.
    pub(crate) fn check_quota(&mut self, entry: &CheckedEntry) -> Result<(), Reject> {
        let Some(state) = self.logs.get(&entry.header().log) else {
            return Ok(());
        };

        let owner = state.owner();
        let bytes = entry.entry().charged_bytes();
        let Err(full) = self.usage.check(owner, QuotaTier::Receive, bytes) else {
            return Ok(());
        };

        let fits_reserve = is_reserved(entry)
            && self
                .usage
                .check(owner, QuotaTier::ReceiveUrgent, bytes)
                .is_ok();

        // A duplicate or void entry takes no space, so it must not block its origin.
        if fits_reserve || !state.would_store(entry) {
            return Ok(());
        }

        self.usage.blocked.insert(owner);
        Err(full.into())
    }

    /// Counts an entry that has been accepted but is not stored yet.
    pub(crate) fn charge_staged(&mut self, entry: &CheckedEntry) {
        let log = entry.header().log;
        let bytes = entry.entry().charged_bytes();
        if let Some(state) = self.logs.get(&log) {
            *self.usage.staged.entry(log).or_default() += bytes;
            self.usage.add(state.owner(), signed(bytes));
        }
    }

    /// Replaces the staged entries that count, after a batch has been written or has failed.
    pub(crate) fn reset_staged<'e>(&mut self, entries: impl Iterator<Item = &'e CheckedEntry>) {
        for (log, bytes) in std::mem::take(&mut self.usage.staged) {
            if let Some(state) = self.logs.get(&log).filter(|state| !state.is_void()) {
                self.usage.add(state.owner(), -signed(bytes));
            }
        }
        for entry in entries {
            self.charge_staged(entry);
        }
    }

    /// Returns whether only the urgent entries of `log` are worth requesting, because its origin is over its quota.
    pub(crate) fn is_blocked(&self, log: &LogId) -> bool {
        let blocked = &self.usage.blocked;
        !blocked.is_empty()
            && self
                .logs
                .get(log)
                .is_some_and(|state| blocked.contains(&state.owner()))
    }
}

impl Replica {
    /// Replaces the bytes that the store has of each log, not counting entries that the charter voids.
    ///
    /// Call this after startup, after a batch with a charter is durable, and after a failed write. Sizes are those of
    /// [`vatra_protocol::Entry::charged_bytes`].
    pub fn set_stored_bytes(&mut self, stored: BTreeMap<LogId, u64>) {
        self.logs.usage.stored = stored;
        self.logs.usage.stored.retain(|_, bytes| *bytes > 0);
        self.recount_usage();
    }

    /// Adds `bytes`, which may be negative, to the stored bytes of `log`. Call this after every commit that changes
    /// them, and before reporting [`crate::Input::Persisted`].
    pub fn add_stored_bytes(&mut self, log: LogId, bytes: i64) {
        let stored = self.logs.usage.stored.entry(log).or_default();
        *stored = stored.saturating_add_signed(bytes);
        if *stored == 0 {
            self.logs.usage.stored.remove(&log);
        }

        let state = self.logs.get(&log).or_else(|| self.logs.dormant.get(&log));
        let Some(owner) = state.filter(|state| !state.is_void()).map(LogState::owner) else {
            return;
        };

        self.logs.usage.add(owner, bytes);
        if bytes < 0 {
            self.resume_blocked(|member| member == owner.0);
        }
    }

    /// Recomputes the totals, after the charter or the set of logs has changed.
    pub(crate) fn recount_usage(&mut self) {
        let mut counted = BTreeSet::from_iter(self.logs.dormant().map(|(log, _)| *log));
        counted.retain(|log| self.logs.is_counted_while_dormant(log));

        let Logs {
            logs,
            dormant,
            usage,
            ..
        } = &mut self.logs;
        usage.quota = self.trust.charter().current().quota;
        usage.nodes.clear();
        usage.members.clear();

        let kept = dormant.iter().filter(|(log, _)| counted.contains(log));
        for (log, state) in logs.iter().chain(kept) {
            if state.is_void() {
                continue;
            }

            let entries: u64 = [&usage.stored, &usage.staged]
                .iter()
                .filter_map(|bytes| bytes.get(log))
                .sum();
            usage.add(state.owner(), signed(entries + usage.quota.log_bytes()));
        }

        self.resume_blocked(|_| true);
    }

    /// Requests again what was rejected from the members that may have room now.
    fn resume_blocked(&mut self, has_room: impl Fn(MemberCode) -> bool) {
        let blocked = &mut self.logs.usage.blocked;
        let before = blocked.len();
        blocked.retain(|(member, _)| !has_room(*member));

        if blocked.len() < before {
            self.fetch.clear_responses();
            self.fetch.invalidate_plan();
            self.forks.strays.reset_backoff();
        }

        self.fetcher().readmit_logs();
    }

    /// Checks that this node may write `bytes` more bytes (see [`Replica::publication_bytes`]), in addition to the changes that
    /// are waiting to be signed.
    ///
    /// # Errors
    /// Returns [`QuotaExceeded`] if this node's share or its member's quota has no room at `tier`.
    pub fn check_local_quota(&self, tier: QuotaTier, bytes: u64) -> Result<(), QuotaExceeded> {
        let usage = &self.logs.usage;
        let me = self.identity.owner();
        usage.check(
            me,
            tier,
            bytes.saturating_add(self.writes.outbox.charged_bytes()),
        )
    }

    /// Returns the usage of every node key that has a valid log, sorted by member and key.
    pub fn quota_usage(&self) -> impl Iterator<Item = OriginUsage> {
        let usage = &self.logs.usage;
        usage
            .nodes
            .iter()
            .map(|(&(member, node), &bytes)| OriginUsage {
                member,
                node,
                bytes,
                is_blocked: usage.blocked.contains(&(member, node)),
            })
    }
}
