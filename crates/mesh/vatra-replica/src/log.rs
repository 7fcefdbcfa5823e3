//! In-memory state of each log: its contiguous prefix, the entries beyond gaps, and which of them are durable.

mod append;
mod chain;
mod erasure;
mod fork;
mod gaps;
mod growth;
mod quota;
mod retired;
mod revocation;
mod truncation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};
use vatra_protocol::charter::MemberRole;
use vatra_protocol::erasure::{ChangeRef, DroppedChanges, ErasureLedger};
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    CheckedEntry, EntryHash, Frontier, Head, LogId, MemberCode, NodeKey, Seq, SeqRange,
    SignedHeader,
};

use crate::input::Batch;
use crate::trust::CheckedLog;
pub(crate) use append::InsertOutcome;
pub use fork::CheckedFork;
pub(crate) use fork::{Fork, StrayId, stored_max};
pub use quota::{OriginUsage, QuotaExceeded};

/// The persistent metadata of a log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LogRow {
    /// The descriptor, which identifies the log and its origin.
    pub descriptor: LogDescriptor,
    /// The height and last hash of the durable contiguous prefix.
    pub head: Head,
}

/// The position and hashes of a stored entry outside the contiguous prefix of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AheadRow {
    /// The sequence number of the entry.
    pub seq: u64,
    /// The hash of the entry.
    pub hash: EntryHash,
    /// The hash of the preceding entry.
    pub prev: EntryHash,
}

impl AheadRow {
    pub(crate) fn of(signed: &SignedHeader) -> Option<AheadRow> {
        let header = signed.header().ok()?;
        Some(AheadRow {
            seq: header.seq.0,
            hash: signed.hash(),
            prev: header.prev,
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct Ahead {
    hash: EntryHash,
    prev: EntryHash,
    durable: bool,
    /// Whether the entry is known to be flash or priority. The class of an entry that was loaded from disk is unknown.
    is_prioritised: bool,
}

/// The in-memory state of one log.
#[derive(Clone, Debug)]
pub(crate) struct LogState {
    pub(crate) checked: CheckedLog,
    /// The head of the contiguous prefix, including staged entries.
    accepted: Head,
    /// The head of the durable contiguous prefix. Only this head may be advertised.
    durable: Head,
    /// Entries beyond a gap, by sequence number.
    ahead: BTreeMap<u64, Ahead>,
    /// Durable entries that became contiguous through an entry that is not durable yet.
    closing: BTreeSet<u64>,
    /// Hashes of the latest contiguous entries, which identify most duplicates without a store lookup.
    recent: VecDeque<(u64, EntryHash)>,
    /// The fork of this log, if its origin has equivocated.
    pub(crate) fork: Option<Fork>,
    /// The end set by a revocation of the origin's key. Any fork lies below it.
    revocation: Option<truncation::RevokedEnd>,
    /// The sequence number of an entry beyond a gap that turned out not to chain to its predecessor.
    broken: Option<u64>,
    /// Whether the descriptor has yet to be written.
    unsaved: bool,
    /// The timing of recent pushes, which predicts whether more are in flight.
    growth: Option<growth::Growth>,
    /// The erasure and pruning state of the log's member. Pruned entries do not count as missing.
    pub(crate) removals: Arc<DroppedChanges>,
}

/// The in-memory state of all logs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    logs: BTreeMap<LogId, LogState>,
    /// Logs that may have unwritten changes. All other logs have none.
    touched: BTreeSet<LogId>,
    removals: ErasureLedger,
    /// Whether `removals` has changed since it was last added to a batch.
    has_new_statements: bool,
    /// Fully pruned logs whose bytes are not deleted yet. They are reinstated if the checkpoint becomes void.
    dormant: BTreeMap<LogId, LogState>,
    /// Changes of this node's member that peers omitted from entries without a valid statement.
    omitted: BTreeSet<ChangeRef>,
    pub(crate) usage: quota::Usage,
}

impl LogState {
    /// Creates the state of a log whose descriptor has yet to be written.
    fn new(checked: CheckedLog, head: Head, removals: &ErasureLedger) -> LogState {
        LogState {
            removals: removals.for_member(checked.certificate.member).clone(),
            checked,
            accepted: head,
            durable: head,
            ahead: BTreeMap::new(),
            closing: BTreeSet::new(),
            recent: VecDeque::new(),
            fork: None,
            revocation: None,
            broken: None,
            unsaved: true,
            growth: None,
        }
    }

    pub(crate) fn origin(&self) -> NodeKey {
        self.checked.certificate.key
    }

    pub(crate) fn member(&self) -> MemberCode {
        self.checked.certificate.member
    }

    /// Returns the member and node that write this log.
    pub(crate) fn owner(&self) -> (MemberCode, NodeKey) {
        (self.member(), self.origin())
    }

    pub(crate) fn accepted(&self) -> Head {
        self.accepted
    }

    pub(crate) fn durable(&self) -> Head {
        self.durable
    }

    /// Returns the sequence numbers of the durable entries beyond a gap, in ascending order.
    pub(crate) fn ahead_durable(&self) -> impl Iterator<Item = u64> {
        self.ahead
            .iter()
            .filter(|(_, ahead)| ahead.durable)
            .map(|(seq, _)| *seq)
    }

    /// Returns the highest sequence number of a durable entry beyond a gap.
    pub(crate) fn ahead_last(&self) -> Option<u64> {
        self.ahead
            .iter()
            .rev()
            .find(|(_, ahead)| ahead.durable)
            .map(|(seq, _)| *seq)
    }

    /// Returns the runs of durable entries beyond gaps, newest first.
    pub(crate) fn ahead_ranges(&self) -> Vec<SeqRange> {
        let mut ranges: Vec<SeqRange> = Vec::new();
        for seq in self.ahead_durable() {
            match ranges.last_mut() {
                Some(last) if last.to == seq => last.to += 1,
                _ => ranges.push(SeqRange::new(seq, seq.saturating_add(1))),
            }
        }

        ranges.reverse();
        ranges
    }

    pub(crate) fn ahead_count(&self) -> usize {
        self.ahead.len()
    }

    /// Returns whether the entry at `seq` has been accepted, whether or not it is durable.
    pub(crate) fn contains(&self, seq: u64) -> bool {
        seq < self.accepted.height || self.ahead.contains_key(&seq)
    }

    /// Returns the hash of the entry at `seq` if it is durable and beyond a gap.
    pub(crate) fn hash_ahead(&self, seq: u64) -> Option<EntryHash> {
        self.ahead
            .get(&seq)
            .filter(|ahead| ahead.durable)
            .map(|ahead| ahead.hash)
    }

    /// Returns whether the entry at `seq` is durable and not pruned.
    pub(crate) fn contains_durable(&self, seq: u64) -> bool {
        let is_beyond = self.ahead.get(&seq).is_some_and(|ahead| ahead.durable);
        (seq < self.durable.height || is_beyond || self.closing.contains(&seq))
            && !self.is_pruned(seq)
    }

    /// Returns the first sequence number that a fork or revocation excludes from the log, or `u64::MAX` if there is
    /// none.
    pub(crate) fn end(&self) -> u64 {
        let revoked = self.cutoff().map_or(u64::MAX, |end| end.height());
        self.fork
            .as_ref()
            .map_or(u64::MAX, |fork| fork.seq)
            .min(revoked)
    }

    /// Returns whether the head is unknown pending a store lookup after a fork or revocation.
    pub(crate) fn is_unresolved(&self) -> bool {
        self.fork.as_ref().is_some_and(|fork| !fork.is_scanned) || self.unresolved_end().is_some()
    }

    /// Returns the head to advertise in frontiers, or `None` while it is unresolved. For a forked log, the hash also
    /// covers the strays.
    pub(crate) fn advertised_head(&self) -> Option<Head> {
        match &self.fork {
            Some(fork) => Some(Head {
                height: self.durable.height.min(fork.seq),
                head: fork.head()?,
            }),
            None if self.unresolved_end().is_some() => None,
            _ => Some(self.durable),
        }
    }

    /// Returns the last hash of the trunk, if the log is forked and its trunk is complete and durable.
    pub(crate) fn complete_trunk_hash(&self) -> Option<EntryHash> {
        let fork = self
            .fork
            .as_ref()
            .filter(|fork| fork.is_scanned && fork.is_saved)?;
        (self.durable.height == fork.seq && !self.ends_in_pruned()).then_some(self.durable.head)
    }

    fn update_fork_head(&mut self) {
        let log = self.checked.id;
        let is_complete = self.durable.height >= self.end();

        // Some nodes never had the pruned entry, so all use zeros for its hash and their heads still match.
        let trunk = if is_complete && self.ends_in_pruned() {
            EntryHash::ZERO
        } else {
            self.durable.head
        };
        if let Some(fork) = self
            .fork
            .as_mut()
            .filter(|fork| fork.is_scanned && fork.is_saved)
        {
            fork.update_head(log, trunk);
        }
    }

    fn row(&self) -> LogRow {
        // A row is allowed to lag behind the stored entries, so an empty head is safe while the real one is unknown.
        let head = if self.is_unresolved() {
            Head::EMPTY
        } else {
            self.accepted
        };
        LogRow {
            descriptor: self.checked.descriptor.clone(),
            head,
        }
    }

    fn unsaved_fork(&self) -> Option<&Fork> {
        self.fork.as_ref().filter(|fork| !fork.is_saved)
    }

    /// Asserts the relations between the heights, the gaps and the end of the log, which hold between inputs.
    fn check_invariants(&self) {
        let height = self.accepted.height;
        debug_assert!(
            self.durable.height <= height,
            "only accepted entries are durable"
        );
        debug_assert!(height <= self.end(), "the prefix stops at a fork or cutoff");
        debug_assert!(
            self.closing.last().is_none_or(|seq| *seq < self.end()),
            "no entry past a fork or cutoff is served as part of the prefix"
        );

        if let (Some(fork), Some(cutoff)) = (&self.fork, self.cutoff()) {
            debug_assert!(fork.seq < cutoff.height(), "a fork lies below the cutoff");
        }
    }

    fn is_unsaved(&self) -> bool {
        self.unsaved || (self.accepted != self.durable && !self.is_unresolved())
    }
}

impl Logs {
    /// Replaces the state of a log with its state on disk, but keeps an earlier fork that has not been written yet.
    pub(crate) fn restore(
        &mut self,
        checked: CheckedLog,
        head: Head,
        ahead: Vec<AheadRow>,
        fork: Option<Fork>,
    ) {
        let known = self.logs.remove(&checked.id).and_then(|known| known.fork);
        let mut state = LogState::new(checked, head, &self.removals);
        state.unsaved = false;
        for row in ahead {
            state.ahead.insert(
                row.seq,
                Ahead {
                    hash: row.hash,
                    prev: row.prev,
                    durable: true,
                    is_prioritised: false,
                },
            );
        }

        state.fork = fork;

        // The row may lag behind the stored entries. Those that chain to it are on disk, and so are durable.
        state.close_gap();
        state.durable = state.accepted;
        state.closing.clear();

        if let Some(known) = known
            && known.seq < state.end()
        {
            state.set_fork(known.seq, known.proof);
        }

        state.update_fork_head();
        self.touched.insert(state.checked.id);
        self.logs.insert(state.checked.id, state);
    }

    /// Updates the role of each log's member after a charter change.
    pub(crate) fn set_roles(&mut self, role_of: impl Fn(MemberCode) -> MemberRole) {
        for state in self.logs.values_mut() {
            state.checked.role = role_of(state.checked.certificate.member);
        }
    }

    pub(crate) fn get(&self, log: &LogId) -> Option<&LogState> {
        self.logs.get(log)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&LogId, &LogState)> {
        self.logs.iter()
    }

    /// Returns the first sequence number that a fork or revocation excludes from `log`, or `u64::MAX` if there is none.
    pub(crate) fn end(&self, log: &LogId) -> u64 {
        self.logs.get(log).map_or(u64::MAX, LogState::end)
    }

    pub(crate) fn durable_height(&self, log: &LogId) -> u64 {
        self.logs.get(log).map_or(0, |state| state.durable.height)
    }

    /// Returns whether the entry `seq` of `log` is stored, but an earlier one is missing.
    pub(crate) fn is_beyond_gap(&self, log: &LogId, seq: u64) -> bool {
        self.logs
            .get(log)
            .is_some_and(|state| state.ahead.contains_key(&seq))
    }

    pub(crate) fn durable_heights(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.logs
            .iter()
            .map(|(log, state)| (*log, state.durable.height))
    }

    /// Returns the hash of a forked log's stray set.
    pub(crate) fn stray_set(&self, log: &LogId) -> Option<EntryHash> {
        self.logs.get(log)?.fork.as_ref()?.set()
    }

    /// Returns whether no revocation invalidates `entry`. An unknown log counts as invalid, because a log is removed
    /// only when none of it remains valid.
    pub(crate) fn covers(&self, entry: &CheckedEntry) -> bool {
        let header = entry.header();
        self.logs
            .get(&header.log)
            .is_some_and(|state| state.covers(header.seq.0, entry.hash()))
    }

    /// Returns the number of logs.
    pub(crate) fn len(&self) -> usize {
        self.logs.len()
    }

    pub(crate) fn get_mut(&mut self, log: &LogId) -> Option<&mut LogState> {
        let state = self.logs.get_mut(log)?;
        self.touched.insert(*log);
        Some(state)
    }

    /// Returns the log rows and fork proofs that the next batch must write.
    pub(crate) fn unsaved(&mut self) -> (Vec<(LogId, LogRow)>, Vec<CheckedFork>) {
        let mut rows = Vec::new();
        let mut forks = Vec::new();
        let logs = &self.logs;
        self.touched.retain(|log| {
            let Some(state) = logs.get(log) else {
                return false;
            };

            state.check_invariants();

            let is_unsaved = state.is_unsaved();
            let fork = state.unsaved_fork();
            if is_unsaved {
                rows.push((*log, state.row()));
            }

            if let Some(fork) = fork {
                forks.push(CheckedFork {
                    log: *log,
                    seq: fork.seq,
                    proof: fork.proof.clone(),
                });
            }

            is_unsaved || fork.is_some() || state.fork.as_ref().is_some_and(|it| it.is_judged_again)
        });

        let is_open = |state: &LogState| state.is_unsaved() || state.unsaved_fork().is_some();
        debug_assert!(
            logs.iter()
                .all(|(log, state)| self.touched.contains(log) || !is_open(state)),
            "every log with unwritten changes is in `touched`"
        );

        (rows, forks)
    }

    /// Marks the contents of `batch` as durable, and returns the strays that became durable. Entries accepted after the
    /// batch was built remain staged.
    pub(crate) fn mark_durable(&mut self, batch: &Batch) -> Vec<(LogId, (u64, EntryHash))> {
        let mut forked = BTreeSet::new();
        for (log, row) in &batch.logs {
            let Some(state) = self.logs.get_mut(log) else {
                continue;
            };
            if state.fork.is_some() {
                forked.insert(*log);
            }
            state.unsaved = false;

            // Ignore a head beyond `accepted`: the log may have been truncated to its trunk while the batch was in flight.
            let height = row.head.height;
            if height > state.durable.height && height <= state.accepted.height {
                state.durable = row.head;
                state.closing = state.closing.split_off(&height);
                if let Some(fork) = &mut state.fork {
                    fork.invalidate_head();
                }
            }
        }

        for fork in &batch.forks {
            if let Some(state) = self.logs.get_mut(&fork.log)
                && let Some(known) = &mut state.fork
            {
                known.is_saved |= known.seq == fork.seq;
                forked.insert(fork.log);
            }
        }

        let mut strays = Vec::new();
        for entry in &batch.entries {
            let header = entry.header();
            let Some(state) = self.logs.get_mut(&header.log) else {
                continue;
            };

            let stray = (header.seq.0, entry.hash());
            if batch.strays.contains(&entry.hash()) {
                forked.insert(header.log);
                if let Some(fork) = &mut state.fork
                    && fork.mark_durable(stray)
                {
                    strays.push((header.log, stray));
                }
            } else if let Some(ahead) = state.ahead.get_mut(&header.seq.0)
                && ahead.hash == stray.1
            {
                ahead.durable = true;
            } else if (state.durable.height..state.accepted.height).contains(&header.seq.0) {
                // The gap below the entry closed while the batch was in flight, so no durable height covers it yet.
                state.closing.insert(header.seq.0);
            }
        }

        for log in forked {
            if let Some(state) = self.logs.get_mut(&log) {
                state.update_fork_head();
            }
        }

        strays
    }

    /// Clears the entry state of all logs, in preparation for restoring it from disk.
    ///
    /// Descriptors are kept, because peers send them only once per link.
    pub(crate) fn reset_entries(&mut self) {
        self.touched.extend(self.logs.keys());
        for state in self.logs.values_mut() {
            // Proofs and cutoffs remain valid, regardless of what reached the disk.
            let fork = state.fork.take();
            let revocation = state.revocation.take();
            *state = LogState::new(state.checked.clone(), Head::EMPTY, &self.removals);
            state.fork = fork;
            state.revocation = revocation;
            state.end_at_fork();
            if let Some(fork) = &mut state.fork {
                fork.discard_unsaved();
            }
            state.judge_strays();
        }
    }

    /// Returns the frontier (version vector): the advertised head of every non-empty log.
    pub(crate) fn frontier(&self) -> Frontier {
        let heads = self
            .logs
            .iter()
            .filter_map(|(log, state)| Some((*log, state.advertised_head()?)));
        Frontier(heads.filter(|(_, head)| *head != Head::EMPTY).collect())
    }

    /// Returns whether a new entry can safely be appended: the log is known, is not forked, and has no entries beyond a
    /// gap.
    pub(crate) fn can_append(&self, log: &LogId) -> bool {
        self.logs
            .get(log)
            .is_some_and(|state| state.ahead.is_empty() && state.fork.is_none())
    }

    /// Returns the sequence number and `prev` hash for the next entry of `log`.
    pub(crate) fn next(&self, log: &LogId) -> (Seq, EntryHash) {
        let head = self
            .logs
            .get(log)
            .map_or(Head::EMPTY, |state| state.accepted);
        (Seq(head.height), head.head)
    }
}

#[cfg(test)]
mod tests;
