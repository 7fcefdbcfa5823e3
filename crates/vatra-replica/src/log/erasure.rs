//! The effect of erasure and pruning statements on logs (docs/reference/protocol.md, section 14).
//!
//! Heights skip pruned entries, and a fully pruned log is removed from memory.

use std::sync::Arc;

use vatra_model::charter::MemberRole;
use vatra_model::erasure::ErasureLedger;
use vatra_model::{CheckedEntry, EntryHash, Head, LogId};

use super::{Fork, LogState, Logs};
use crate::input::{Effect, IncarnationReason, Now};
use crate::replica::Replica;

impl LogState {
    pub(crate) fn next_kept(&self, seq: u64) -> u64 {
        self.removals.pruned.next_kept(self.checked.id, seq)
    }

    pub(crate) fn is_pruned(&self, seq: u64) -> bool {
        self.next_kept(seq) > seq
    }

    /// Returns whether the last entry before a fork or revocation end is pruned, which happens if pruning came first.
    pub(super) fn ends_in_pruned(&self) -> bool {
        (1..u64::MAX).contains(&self.end()) && self.is_pruned(self.end() - 1)
    }

    /// Advances the height to the log's end if only pruned entries remain before it.
    ///
    /// No entry will arrive to do so, and the height must match that of nodes which had the entries before pruning.
    pub(super) fn skip_pruned_end(&mut self) {
        let (height, end) = (self.accepted.height, self.end());
        if self.ends_in_pruned() && height < end && self.next_kept(height) >= end {
            let named = self.revocation.and_then(|revocation| revocation.end.last).filter(|_| self.fork.is_none());
            self.accepted = Head { height: end, head: named.map_or(EntryHash::ZERO, |(_, hash)| hash) };
        }
    }

    fn is_fully_pruned(&self) -> bool {
        self.next_kept(0) >= self.accepted.height.max(1) && self.ahead.is_empty() && self.fork.is_none()
    }
}

impl Logs {
    /// Records the erasure and pruning statements in `entry` if its origin may issue them. Returns whether any was new.
    fn learn(&mut self, entry: &CheckedEntry) -> bool {
        let may_issue = |state: &&LogState| state.checked.role == MemberRole::Member && self.covers(entry);
        let state = self.logs.get(&entry.header().log).filter(may_issue);
        state.is_some_and(|state| {
            self.removals.apply_entry(state.member(), entry, state.contains_durable(entry.header().seq.0))
        })
    }

    fn apply_statements(&mut self) {
        for (log, state) in &mut self.logs {
            state.removals = self.removals.for_member(state.member()).clone();
            state.ahead.retain(|seq, _| !state.removals.pruned.has_entry(*log, *seq));
            state.close_gap();
            state.fork.iter_mut().for_each(Fork::invalidate_head);
            state.update_fork_head();
            self.touched.insert(*log);
        }
    }

    /// Returns the removal state for the next batch, if it has changed since the last call.
    pub(crate) fn take_removals(&mut self) -> Option<ErasureLedger> {
        std::mem::take(&mut self.has_new_statements).then(|| self.removals.clone())
    }

    /// Returns `entry` without its erased changes, in the form that may be stored and forwarded.
    pub(crate) fn stripped(&self, entry: Arc<CheckedEntry>) -> Arc<CheckedEntry> {
        match self.get(&entry.header().log) {
            Some(state) => state.removals.strip(entry),
            None => entry,
        }
    }
}

impl Replica {
    /// Returns the erasure and pruning state of all members.
    #[must_use]
    pub fn removals(&self) -> &ErasureLedger {
        &self.logs.removals
    }

    /// Replaces the erasure and pruning state with the state on disk.
    ///
    /// Call this after startup, and before reporting [`crate::Input::PersistFailed`].
    pub fn restore_removals(&mut self, removals: ErasureLedger, effects: &mut Vec<Effect>) {
        (self.logs.removals, self.logs.has_new_statements) = (removals, false);
        self.logs.apply_statements();
        self.abandon_pruned_logs(effects);
        self.remove_fully_pruned_logs();
    }

    /// Applies the erasure and pruning statements in `entries`.
    ///
    /// Statements take effect before any entry of the same frame is ingested, even if their own entry then exceeds a
    /// quota.
    pub(crate) fn learn_statements(&mut self, entries: &[Arc<CheckedEntry>], effects: &mut Vec<Effect>) {
        if entries.iter().filter(|entry| self.logs.learn(entry)).count() > 0 {
            self.logs.has_new_statements = true;
            self.logs.apply_statements();
            self.abandon_pruned_logs(effects);
        }
    }

    /// Starts a new incarnation if our log is pruned at or beyond its head. A stale store would otherwise write
    /// entries that every other node discards.
    fn abandon_pruned_logs(&mut self, effects: &mut Vec<Effect>) {
        let pruned = &self.logs.removals.for_member(self.identity.member()).pruned;
        let is_passed = |log: LogId| {
            let next = self.logs.next(&log).0.0;
            pruned.next_touched(log, next).is_some() || pruned.has_entry(log, next.saturating_sub(1))
        };
        if is_passed(self.own_log()) {
            self.begin_incarnation(IncarnationReason::Pruned, effects);
        }
    }

    fn remove_fully_pruned_logs(&mut self) {
        let closed = self.logs.iter().filter(|(_, state)| state.is_fully_pruned()).map(|(log, _)| *log);
        for log in Vec::from_iter(closed) {
            self.logs.logs.remove(&log);
            self.writes.retain_of(&log, |_| false);
            self.cap_peer_heights(&log, 0);
        }
    }

    /// Restarts catch-up after new statements became durable, because entries that were rejected without them may now
    /// be valid.
    pub(crate) fn handle_statements_saved(&mut self, now: Now) {
        self.remove_fully_pruned_logs();
        self.fetch.clear_responses();
        for (peer, heights) in self.peers.last_frontiers() {
            let known = Vec::from_iter(heights.into_iter().filter(|(log, _)| self.logs.get(log).is_some()));
            self.fetcher().learn_heights(now, peer, known);
        }
        self.announce_logs(now, &Vec::from_iter(self.known_logs()));
    }
}
