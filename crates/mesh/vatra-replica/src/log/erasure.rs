//! The effect of erasure and pruning statements on logs (docs/reference/protocol.md, section 14).
//!
//! Heights skip pruned entries, and a fully pruned log leaves the frontier. Both are undone if the statement becomes
//! void.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::charter::{Charter, MemberRole};
use vatra_protocol::erasure::{ChangeRef, ERASED_MAX, ErasureLedger};
use vatra_protocol::{ChangeId, CheckedEntry, EntryHash, Head, LogId};

use super::{LogState, Logs};
use crate::input::{Effect, Event, IncarnationReason, Now};
use crate::replica::Replica;

impl LogState {
    /// Returns the first sequence number at or after `seq` that is neither pruned nor in a gap of the log's cutoff.
    pub(crate) fn next_kept(&self, seq: u64) -> u64 {
        self.removals
            .pruned
            .next_required(self.checked.id, self.cutoff(), seq)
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
        let height = self.accepted.height;
        let end = self.end();
        if self.ends_in_pruned() && height < end && self.next_kept(height) >= end {
            let named = self
                .cutoff()
                .and_then(|end| end.last())
                .filter(|_| self.fork.is_none());
            self.accepted = Head {
                height: end,
                head: named.map_or(EntryHash::ZERO, |(_, hash)| hash),
            };
        }
    }

    fn is_fully_pruned(&self) -> bool {
        self.removals.pruned.next_kept(self.checked.id, 0) >= self.accepted.height.max(1)
            && self.ahead.is_empty()
            && self.fork.is_none()
    }
}

impl Logs {
    /// Records the erasure and pruning statements in `entry` if its origin may issue them. Returns whether any was new.
    fn learn(
        &mut self,
        entry: &CheckedEntry,
        charter: &Charter,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let may_issue =
            |state: &&LogState| state.checked.role == MemberRole::Member && self.covers(entry);
        let log = entry.header().log;
        let seq = entry.header().seq;
        let Some(state) = self.logs.get(&log).filter(may_issue) else {
            return false;
        };

        let (has_changed, invalid) =
            self.removals
                .apply_entry(state.checked.writer(), entry, charter);

        // Report an invalid statement only when its entry is new, rather than for every duplicate.
        if !state.contains(seq.0) {
            effects.extend(
                invalid
                    .into_iter()
                    .map(|reason| Effect::Event(Event::InvalidStatement { log, seq, reason })),
            );
        }

        has_changed
    }

    /// Remembers the changes that a peer omitted from `entry` without a valid statement, for the operator to confirm.
    pub(crate) fn record_omissions(&mut self, entry: &CheckedEntry) {
        let Some(state) = self.logs.get(&entry.header().log) else {
            return;
        };
        for (_, index, _) in entry.changes().filter(|(_, _, bytes)| bytes.is_none()) {
            let change = ChangeRef::of(entry.entry(), &entry.hash(), index);
            if !state.removals.contains(&change) && self.omitted.len() < ERASED_MAX {
                self.omitted.insert(change);
            }
        }
    }

    /// Applies the current statements to every log. Returns the logs of the members whose removals have changed.
    fn apply_statements(&mut self) -> Vec<LogId> {
        let mut affected = Vec::new();
        for (log, state) in &mut self.logs {
            let removals = self.removals.for_member(state.member());
            if state.removals != *removals {
                affected.push(*log);
            }

            state.removals = removals.clone();
            state
                .ahead
                .retain(|seq, _| !state.removals.pruned.has_entry(*log, *seq));
            state.close_gap();
            state.judge_strays();
            if let Some(fork) = &mut state.fork {
                fork.invalidate_head();
            }

            state.update_fork_head();
            self.touched.insert(*log);
        }

        let is_absent = |change: &ChangeRef| {
            let state = self.logs.get(&change.log);
            state.is_some_and(|state| {
                !state.contains(change.seq.0) && !state.removals.contains(change)
            })
        };
        self.omitted.retain(is_absent);

        affected
    }

    /// Returns the fully pruned logs whose bytes are not deleted yet.
    pub(crate) fn dormant(&self) -> impl Iterator<Item = (&LogId, &LogState)> {
        self.dormant
            .iter()
            .filter(|(log, _)| !self.logs.contains_key(log))
    }

    /// Reinstates the logs that are no longer fully pruned and returns their IDs. Drops those that are deleted.
    fn wake_dormant_logs(&mut self) -> Vec<LogId> {
        let mut woken = Vec::new();
        for (log, mut state) in std::mem::take(&mut self.dormant) {
            state.removals = self.removals.for_member(state.member()).clone();
            if !state.is_fully_pruned() {
                self.logs.entry(log).or_insert(state);
                woken.push(log);
                continue;
            }

            let deleted = &self.removals.deleted(state.member()).pruned;
            let has_bytes = deleted.next_kept(log, 0) < state.accepted.height.max(1);
            if has_bytes {
                self.dormant.insert(log, state);
            }
        }

        woken
    }

    /// Returns the removal state for the next batch, if it has changed since the last call.
    pub(crate) fn take_removals(&mut self) -> Option<ErasureLedger> {
        std::mem::take(&mut self.has_new_statements).then(|| self.removals.clone())
    }

    /// Returns `entry` without its deleted changes, in the form that may be stored and forwarded.
    pub(crate) fn stripped(&self, entry: Arc<CheckedEntry>) -> Arc<CheckedEntry> {
        match self.get(&entry.header().log) {
            Some(state) => self.removals.deleted(state.member()).strip(entry),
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
        self.logs.removals = removals;
        self.logs.has_new_statements = self.logs.removals.apply_charter(self.trust.charter());
        self.apply_removals(effects);
        self.remove_fully_pruned_logs();
    }

    /// Applies the erasure and pruning statements in `entries`.
    ///
    /// Statements take effect before any entry of the same frame is ingested, even if their own entry then exceeds a
    /// quota.
    pub(crate) fn learn_statements(
        &mut self,
        entries: &[Arc<CheckedEntry>],
        effects: &mut Vec<Effect>,
    ) {
        let mut has_changed = false;
        for entry in entries {
            has_changed |= self.logs.learn(entry, self.trust.charter(), effects);
        }

        if has_changed {
            self.logs.has_new_statements = true;
            self.apply_removals(effects);
        }
    }

    /// Checks the statements against a newly installed charter, and undoes those that it makes void.
    pub(crate) fn apply_charter_to_statements(&mut self, effects: &mut Vec<Effect>) {
        if self.logs.removals.apply_charter(self.trust.charter()) {
            self.logs.has_new_statements = true;
            self.apply_removals(effects);
        }
    }

    /// Handles [`crate::Input::UpdateStatements`].
    pub(crate) fn update_statements(
        &mut self,
        due: &BTreeSet<ChangeId>,
        replaced: &BTreeSet<ChangeId>,
        effects: &mut Vec<Effect>,
    ) {
        if self.logs.removals.update(due, replaced) {
            self.logs.has_new_statements = true;
            self.apply_removals(effects);
        }
    }

    /// Applies the current statements to the logs, after either has changed.
    pub(crate) fn apply_removals(&mut self, effects: &mut Vec<Effect>) {
        for log in self.logs.wake_dormant_logs() {
            self.end_log(&log);
        }

        // Entries that were rejected without the statements may now be valid. Other logs keep their progress, or a
        // node that catches up on many statements would repeat all its requests after each one.
        for log in self.logs.apply_statements() {
            self.fetch.clear_responses_of(&log);
        }

        self.abandon_pruned_logs(effects);
    }

    /// Returns the changes of this member that peers omitted from entries without a valid statement.
    pub fn omitted_changes(&self) -> impl Iterator<Item = &ChangeRef> {
        self.logs.omitted.iter()
    }

    /// Starts a new incarnation if our log is pruned at or beyond its head. A stale store would otherwise write
    /// entries that every other node discards.
    fn abandon_pruned_logs(&mut self, effects: &mut Vec<Effect>) {
        let pruned = &self.logs.removals.for_member(self.identity.member()).pruned;
        let is_passed = |log: LogId| {
            let (next, _) = self.logs.next(&log);
            pruned.next_touched(log, next.0).is_some()
                || pruned.has_entry(log, next.0.saturating_sub(1))
        };
        if is_passed(self.own_log()) {
            self.begin_incarnation(IncarnationReason::Pruned, effects);
        }
    }

    pub(crate) fn remove_fully_pruned_logs(&mut self) {
        let closed = self
            .logs
            .iter()
            .filter(|(_, state)| state.is_fully_pruned())
            .map(|(log, _)| *log);
        for log in Vec::from_iter(closed) {
            if let Some(mut state) = self.logs.logs.remove(&log) {
                // Its staged entries are dropped below.
                state.accepted = state.durable;
                self.logs.dormant.insert(log, state);
            }
            self.writes.retain_of(&log, |_| false);
            self.cap_peer_heights(&log, 0);
        }

        self.recount_usage();
    }

    /// Resumes catch-up after new statements became durable, because entries that were rejected without them may now
    /// be valid.
    pub(crate) fn handle_statements_saved(&mut self, now: Now) {
        self.remove_fully_pruned_logs();

        // A response whose entries were all rejected has lowered the height of its peer, so restore the heights.
        for (peer, heights) in self.peers.last_frontiers() {
            let known = Vec::from_iter(
                heights
                    .into_iter()
                    .filter(|(log, _)| self.logs.get(log).is_some()),
            );
            self.fetcher().learn_heights(now, peer, known);
        }

        self.announce_logs(now, &Vec::from_iter(self.known_logs()));
    }
}
