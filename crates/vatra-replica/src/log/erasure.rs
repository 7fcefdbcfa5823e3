//! Logs with erased changes and pruned entries. Heights pass over what is pruned, and a log of which nothing is left is
//! forgotten.

use std::sync::Arc;

use vatra_model::charter::MemberRole;
use vatra_model::erasure::ErasureLedger;
use vatra_model::{AudienceId, CheckedEntry, EntryHash, Head, LogId};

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

    /// Whether the last entry before a fork or a revocation is gone: it was pruned before either was known.
    pub(super) fn ends_in_pruned(&self) -> bool {
        (1..u64::MAX).contains(&self.end()) && self.is_pruned(self.end() - 1)
    }

    /// Then no entry will bring the log to its end, where nodes that once held that entry are.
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
    /// Takes in the statements of an entry whose writer was entitled; `true` if one was news.
    fn learn(&mut self, entry: &CheckedEntry) -> bool {
        let may_issue = |state: &&LogState| {
            state.checked.descriptor.audience == AudienceId::FEDERATION
                && state.checked.role == MemberRole::Member
                && self.covers(entry)
        };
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

    /// What the next batch has to write, if there were new statements.
    pub(crate) fn take_removals(&mut self) -> Option<ErasureLedger> {
        std::mem::take(&mut self.has_new_statements).then(|| self.removals.clone())
    }

    /// An entry as it may be stored and passed on.
    pub(crate) fn stripped(&self, entry: Arc<CheckedEntry>) -> Arc<CheckedEntry> {
        match self.get(&entry.header().log) {
            Some(state) => state.removals.strip(entry),
            None => entry,
        }
    }
}

impl Replica {
    /// What members have erased and pruned.
    #[must_use]
    pub fn removals(&self) -> &ErasureLedger {
        &self.logs.removals
    }

    /// Takes that as the disk has it: after the start, and before it is told that a batch was not stored.
    pub fn restore_removals(&mut self, removals: ErasureLedger, effects: &mut Vec<Effect>) {
        (self.logs.removals, self.logs.has_new_statements) = (removals, false);
        self.logs.apply_statements();
        self.abandon_pruned_logs(effects);
        self.remove_fully_pruned_logs();
    }

    /// Statements count before any entry of the same frame, and whether or not there is room for their own.
    pub(crate) fn learn_statements(&mut self, entries: &[Arc<CheckedEntry>], effects: &mut Vec<Effect>) {
        if entries.iter().filter(|entry| self.logs.learn(entry)).count() > 0 {
            self.logs.has_new_statements = true;
            self.logs.apply_statements();
            self.abandon_pruned_logs(effects);
        }
    }

    /// An old copy of a store must not write into places that are pruned: nobody would keep it.
    fn abandon_pruned_logs(&mut self, effects: &mut Vec<Effect>) {
        let pruned = &self.logs.removals.for_member(self.identity.member()).pruned;
        let is_passed = |log: LogId| {
            let next = self.logs.next(&log).0.0;
            pruned.next_touched(log, next).is_some() || pruned.has_entry(log, next.saturating_sub(1))
        };
        if self.known_logs().filter(|log| self.is_own(log)).chain([self.own_log()]).any(is_passed) {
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

    /// New statements are durable. What peers gave in vain without them is worth asking for again.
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
