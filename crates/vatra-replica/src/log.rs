//! What is held of each log: contiguous heights, entries beyond a gap, and what is staged but not yet durable.

mod append;
mod erasure;
mod fork;
mod gaps;
mod growth;
mod quota;
mod revocation;
mod truncation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};
use vatra_model::charter::MemberRole;
use vatra_model::erasure::{DroppedChanges, ErasureLedger};
use vatra_model::wire::LogDescriptor;
use vatra_model::{CheckedEntry, EntryHash, Frontier, Head, LogId, MemberCode, NodeKey, Seq, SignedHeader};

use crate::input::Batch;
use crate::trust::CheckedLog;

pub(crate) use append::InsertOutcome;
pub use fork::CheckedFork;
pub(crate) use fork::Fork;

/// A log as the store keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LogRow {
    /// Whose log it is.
    pub descriptor: LogDescriptor,
    /// Durable contiguous entries.
    pub head: Head,
}

/// An entry beyond a gap, as found in the store at start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AheadRow {
    /// Its place.
    pub seq: u64,
    /// Its hash.
    pub hash: EntryHash,
    /// The hash of its predecessor.
    pub prev: EntryHash,
}

impl AheadRow {
    pub(crate) fn of(signed: &SignedHeader) -> Option<AheadRow> {
        let header = signed.header().ok()?;
        Some(AheadRow { seq: header.seq.0, hash: signed.hash(), prev: header.prev })
    }
}

#[derive(Clone, Copy, Debug)]
struct Ahead {
    hash: EntryHash,
    prev: EntryHash,
    durable: bool,
}

/// One log.
#[derive(Clone, Debug)]
pub(crate) struct LogState {
    pub(crate) checked: CheckedLog,
    /// Contiguous entries accepted, staged ones included.
    accepted: Head,
    /// Contiguous entries on disk: what may be told.
    durable: Head,
    ahead: BTreeMap<u64, Ahead>,
    /// On disk, and contiguous since a gap was closed, which is not on disk yet.
    closing: BTreeSet<u64>,
    /// Latest entries of the contiguous part: most that come twice are among them.
    recent: VecDeque<(u64, EntryHash)>,
    /// Where the log ends and why, if its origin contradicted itself.
    pub(crate) fork: Option<Fork>,
    /// Where it ends because its key is revoked. A fork lies below that.
    revocation: Option<truncation::RevokedEnd>,
    /// An entry beyond the gap turned out not to follow; its place.
    broken: Option<u64>,
    /// The descriptor is not yet on disk.
    unsaved: bool,
    /// Pushes make the contiguous part longer: more of them are likely to be on their way.
    growth: Option<growth::Growth>,
    /// What its member has erased and pruned. Entries that are gone count as held.
    pub(crate) removals: Arc<DroppedChanges>,
}

/// All logs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    logs: BTreeMap<LogId, LogState>,
    /// Logs that may have something to be written: all others have not.
    touched: BTreeSet<LogId>,
    removals: ErasureLedger,
    /// No batch has the latest of that yet.
    has_new_statements: bool,
}

impl LogState {
    fn new(checked: CheckedLog, head: Head, unsaved: bool, removals: &ErasureLedger) -> LogState {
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
            unsaved,
            growth: None,
        }
    }

    pub(crate) fn origin(&self) -> NodeKey {
        self.checked.certificate.key
    }

    pub(crate) fn member(&self) -> MemberCode {
        self.checked.certificate.member
    }

    /// Whose log it is.
    pub(crate) fn owner(&self) -> (MemberCode, NodeKey) {
        (self.member(), self.origin())
    }

    pub(crate) fn accepted(&self) -> Head {
        self.accepted
    }

    pub(crate) fn durable(&self) -> Head {
        self.durable
    }

    /// Places of durable entries beyond the gap, in order.
    pub(crate) fn ahead_durable(&self) -> impl Iterator<Item = u64> {
        self.ahead.iter().filter(|(_, ahead)| ahead.durable).map(|(seq, _)| *seq)
    }

    /// The last place beyond the gap of which a durable entry is held.
    pub(crate) fn ahead_last(&self) -> Option<u64> {
        self.ahead.iter().rev().find(|(_, ahead)| ahead.durable).map(|(seq, _)| *seq)
    }

    pub(crate) fn ahead_count(&self) -> usize {
        self.ahead.len()
    }

    /// Whether the entry is held, staged ones included.
    pub(crate) fn contains(&self, seq: u64) -> bool {
        seq < self.accepted.height || self.ahead.contains_key(&seq)
    }

    /// The hash of a durable entry beyond the gap.
    pub(crate) fn hash_ahead(&self, seq: u64) -> Option<EntryHash> {
        self.ahead.get(&seq).filter(|ahead| ahead.durable).map(|ahead| ahead.hash)
    }

    /// Whether the entry is on disk.
    pub(crate) fn contains_durable(&self, seq: u64) -> bool {
        let is_beyond = self.ahead.get(&seq).is_some_and(|ahead| ahead.durable);
        (seq < self.durable.height || is_beyond || self.closing.contains(&seq)) && !self.is_pruned(seq)
    }

    /// The fork place, or that at which a revocation ends the log: nothing from there on belongs to it any more. Without
    /// either, past everything.
    pub(crate) fn end(&self) -> u64 {
        let revoked = self.revocation.map_or(u64::MAX, |revocation| revocation.end.height());
        self.fork.as_ref().map_or(u64::MAX, |fork| fork.seq).min(revoked)
    }

    /// Whether it is not known yet how much of the log is left: the store is being looked through.
    fn is_unresolved(&self) -> bool {
        self.fork.as_ref().is_some_and(|fork| !fork.is_scanned) || self.unresolved_end().is_some()
    }

    /// What of the log is compared with others: contiguous entries, and where it is forked the strays with them.
    pub(crate) fn advertised_head(&self) -> Option<Head> {
        match &self.fork {
            Some(fork) => Some(Head { height: self.durable.height.min(fork.seq), head: fork.head()? }),
            None if self.unresolved_end().is_some() => None,
            _ => Some(self.durable),
        }
    }

    /// Whether the trunk is whole and durable; its last hash then.
    pub(crate) fn complete_trunk_hash(&self) -> Option<EntryHash> {
        let fork = self.fork.as_ref().filter(|fork| fork.is_scanned && fork.is_saved)?;
        (self.durable.height == fork.seq && !self.ends_in_pruned()).then_some(self.durable.head)
    }

    fn update_fork_head(&mut self) {
        let (log, trunk) = (self.checked.id, if self.ends_in_pruned() { EntryHash::ZERO } else { self.durable.head });
        if let Some(fork) = self.fork.as_mut().filter(|fork| fork.is_scanned && fork.is_saved) {
            fork.update_head(log, trunk);
        }
    }

    fn row(&self) -> LogRow {
        // A row may be behind its entries.
        let head = if self.is_unresolved() { Head::EMPTY } else { self.accepted };
        LogRow { descriptor: self.checked.descriptor.clone(), head }
    }

    fn unsaved_fork(&self) -> Option<&Fork> {
        self.fork.as_ref().filter(|fork| !fork.is_saved)
    }

    fn is_unsaved(&self) -> bool {
        self.unsaved || (self.accepted != self.durable && !self.is_unresolved())
    }
}

impl Logs {
    /// Takes a log as the disk has it. A fork that was proved since and is not on disk yet stays known.
    pub(crate) fn restore(&mut self, checked: CheckedLog, head: Head, ahead: Vec<AheadRow>, fork: Option<Fork>) {
        let known = self.logs.remove(&checked.id).and_then(|known| known.fork);
        let mut state = LogState::new(checked, head, false, &self.removals);
        for row in ahead {
            state.ahead.insert(row.seq, Ahead { hash: row.hash, prev: row.prev, durable: true });
        }
        state.fork = fork;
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

    /// A newer charter is in force: what may be of each log, by the member whose it is.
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

    /// The height past which entries are no longer of a log: it forked there, or a revocation ends it.
    pub(crate) fn end(&self, log: &LogId) -> u64 {
        self.logs.get(log).map_or(u64::MAX, LogState::end)
    }

    pub(crate) fn durable_height(&self, log: &LogId) -> u64 {
        self.logs.get(log).map_or(0, |state| state.durable.height)
    }

    pub(crate) fn durable_heights(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.logs.iter().map(|(log, state)| (*log, state.durable.height))
    }

    /// The hash of the strays of a forked log.
    pub(crate) fn stray_set(&self, log: &LogId) -> Option<EntryHash> {
        self.logs.get(log)?.fork.as_ref()?.set()
    }

    /// Whether an entry may be of its log as far as revocations tell. A log is only forgotten if nothing may be of it.
    pub(crate) fn covers(&self, entry: &CheckedEntry) -> bool {
        let header = entry.header();
        self.logs.get(&header.log).is_some_and(|state| state.covers(header.seq.0, entry.hash()))
    }

    /// How many logs there are.
    pub(crate) fn len(&self) -> usize {
        self.logs.len()
    }

    pub(crate) fn get_mut(&mut self, log: &LogId) -> Option<&mut LogState> {
        let state = self.logs.get_mut(log)?;
        self.touched.insert(*log);
        Some(state)
    }

    /// The rows and forks that a batch must write.
    pub(crate) fn unsaved(&mut self) -> (Vec<(LogId, LogRow)>, Vec<CheckedFork>) {
        let (mut rows, mut forks) = (Vec::new(), Vec::new());
        let logs = &self.logs;
        self.touched.retain(|log| {
            let Some(state) = logs.get(log) else { return false };
            let (is_unsaved, fork) = (state.is_unsaved(), state.unsaved_fork());
            if is_unsaved {
                rows.push((*log, state.row()));
            }
            if let Some(fork) = fork {
                forks.push(CheckedFork { log: *log, seq: fork.seq, proof: fork.proof.clone() });
            }
            is_unsaved || fork.is_some()
        });
        let is_open = |state: &LogState| state.is_unsaved() || state.unsaved_fork().is_some();
        debug_assert!(
            logs.iter().all(|(log, state)| self.touched.contains(log) || !is_open(state)),
            "every log with unwritten changes is in `touched`"
        );
        (rows, forks)
    }

    /// Marks what a batch wrote as durable. Entries accepted since then stay staged. Gives the logs whose strays
    /// became more.
    pub(crate) fn mark_durable(&mut self, batch: &Batch) -> Vec<(LogId, (u64, EntryHash))> {
        let mut forked = BTreeSet::new();
        for (log, row) in &batch.logs {
            if let Some(state) = self.logs.get_mut(log) {
                if state.fork.is_some() {
                    forked.insert(*log);
                }
                state.unsaved = false;
                // A row from before the log was found to be forked may go further than its trunk.
                if row.head.height > state.durable.height && row.head.height <= state.accepted.height {
                    state.durable = row.head;
                    state.closing = state.closing.split_off(&row.head.height);
                    if let Some(fork) = &mut state.fork {
                        fork.invalidate_head();
                    }
                }
            }
        }
        for fork in &batch.forks {
            if let Some(known) = self.logs.get_mut(&fork.log).and_then(|state| state.fork.as_mut()) {
                known.is_saved |= known.seq == fork.seq;
                forked.insert(fork.log);
            }
        }
        let mut strays = Vec::new();
        for entry in &batch.entries {
            let header = entry.header();
            let Some(state) = self.logs.get_mut(&header.log) else { continue };
            let stray = (header.seq.0, entry.hash());
            if batch.strays.contains(&entry.hash()) {
                if state.fork.as_mut().is_some_and(|fork| fork.mark_durable(stray)) {
                    strays.push((header.log, stray));
                    forked.insert(header.log);
                }
            } else if let Some(ahead) = state.ahead.get_mut(&header.seq.0).filter(|ahead| ahead.hash == stray.1) {
                ahead.durable = true;
            } else if (state.durable.height..state.accepted.height).contains(&header.seq.0) {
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

    /// Forgets what is held, to be restored from what is on disk. Logs stay described: their descriptors are told
    /// once on each link and would not come again.
    pub(crate) fn reset_entries(&mut self) {
        self.touched.extend(self.logs.keys());
        for state in self.logs.values_mut() {
            let (fork, revocation) = (state.fork.take(), state.revocation);
            *state = LogState::new(state.checked.clone(), Head::EMPTY, true, &self.removals);
            (state.fork, state.revocation) = (fork, revocation);
            state.end_at_fork();
            if let Some(fork) = &mut state.fork {
                fork.discard_unsaved();
            }
        }
    }

    /// What may be told: durable contiguous heights, and of forked logs what they came to.
    pub(crate) fn frontier(&self) -> Frontier {
        let heads = self.logs.iter().filter_map(|(log, state)| Some((*log, state.advertised_head()?)));
        Frontier(heads.filter(|(_, head)| *head != Head::EMPTY).collect())
    }

    /// Whether the next entry of a log can be appended to it: nothing conflicting lies in its way.
    pub(crate) fn can_append(&self, log: &LogId) -> bool {
        self.logs.get(log).is_some_and(|state| state.ahead.is_empty() && state.fork.is_none())
    }

    /// The next place and predecessor of a log.
    pub(crate) fn next(&self, log: &LogId) -> (Seq, EntryHash) {
        let head = self.logs.get(log).map_or(Head::EMPTY, |state| state.accepted);
        (Seq(head.height), head.head)
    }
}

#[cfg(test)]
mod tests;
