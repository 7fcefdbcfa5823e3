//! Entries that the store holds but can no longer read: they are fetched again and put back as they were.
//!
//! A damaged row leaves a hole below a height that was told to others, so the height stays. What belongs into the hole
//! is known before anybody is asked: the entry after it names its hash, or the log's head does. Whatever else comes for
//! that place is no repair, whoever signed it. Holes that touch are asked for together and filled from the top.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::wire::{Want, WantClasses};
use vatra_model::{CheckedEntry, EntryHash, Head, LogId, MonoMs, NodeKey, Seq, SignedHeader};

use super::Fetcher;
use crate::input::{Effect, Event, Now};
use crate::peer::{BUDGET_MAX, Peer};

/// Damaged entries that are kept in mind; a later look through the store finds the others.
const CORRUPT_ENTRIES_MAX: usize = 4096;
/// Entries that one request asks for at most.
const RUN_MAX: u64 = 64;
/// Requests of this kind that one peer has at once.
const REQUESTS_PER_PEER: usize = 2;
/// Runs of holes that are looked at in one go.
const RUNS_PER_POLL: usize = 64;
/// While there are holes, peers that have come are found within this time, in milliseconds.
const POLL_MS: u64 = 2_000;
/// Time until all peers are asked anew when none of them had an entry, in milliseconds; twice as long each time.
const RETRY_MS: u64 = 4_000;
/// The longest such time, and that while holes are so few that asking often costs next to nothing.
const RETRY_MS_MAX: u64 = 300_000;
const RETRY_FEW_MS_MAX: u64 = 30_000;
const FEW_ENTRIES: usize = 16;
/// How often all are asked anew, over about a minute, before an entry of our own log counts as lost although nobody
/// told that it has it.
const ROUNDS_UNTIL_LOST: u32 = 4;

/// All holes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Repair {
    corrupt_entries: BTreeMap<(LogId, u64), CorruptEntry>,
    /// Requests for what belongs into them.
    requests: BTreeSet<(NodeKey, u32)>,
    /// When to look what can be asked of whom.
    due: Option<MonoMs>,
}

/// A place whose entry cannot be read.
#[derive(Clone, Debug, Default)]
struct CorruptEntry {
    /// The hash of what belongs here, once it is known.
    expected: Option<EntryHash>,
    /// The entry that named that hash is pruned: whatever its origin signed for the place will do.
    is_unchained: bool,
    /// What came for it before that was known.
    candidate: Option<Arc<CheckedEntry>>,
    /// Who has said that it does not hold it, since the last time that all were asked; whether its height told
    /// otherwise then.
    tried: BTreeMap<NodeKey, bool>,
    /// It was asked for before, with a run below it, and did not come: it is asked for alone.
    is_alone: bool,
    /// Where the request is that it waits for.
    request: Option<(NodeKey, u32)>,
    /// Nobody has it: all are asked anew at this time.
    retry_at: Option<MonoMs>,
    /// How often all were asked anew.
    rounds: u32,
    /// What belongs here is being written.
    is_found: bool,
}

impl Repair {
    /// How many entries wait for their repair.
    pub(crate) fn len(&self) -> usize {
        self.corrupt_entries.len()
    }

    /// Whether any of them are in a part of a log.
    pub(crate) fn has_corrupt_entries(&self, log: &LogId, seqs: std::ops::Range<u64>) -> bool {
        self.corrupt_entries.range((*log, seqs.start)..(*log, seqs.end)).next().is_some()
    }

    /// What came and is not known to belong here yet.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.corrupt_entries.values().filter_map(|corrupt| corrupt.candidate.as_ref())
    }

    /// When to look again.
    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Whether it is time to look what can be asked of whom.
    pub(crate) fn begin_poll(&mut self, now: MonoMs) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = Some(now.plus(POLL_MS));
        }
        is_due
    }

    /// Whether a request is for what is to be put back.
    pub(crate) fn is_repair_request(&self, peer: NodeKey, request: u32) -> bool {
        self.requests.contains(&(peer, request))
    }

    /// Whether there is room for one more; of a run the upper end is worth more, as it is filled from there.
    fn reserve_slot(&mut self, log: LogId, seq: u64) -> bool {
        if self.corrupt_entries.len() < CORRUPT_ENTRIES_MAX {
            return true;
        }
        let below = self.corrupt_entries.range((log, 0)..(log, seq));
        let idle =
            |corrupt: &CorruptEntry| corrupt.expected.is_none() && corrupt.request.is_none() && !corrupt.is_found;
        let lowest = below.filter(|(_, corrupt)| idle(corrupt)).map(|(seq, _)| *seq).next();
        lowest.is_some_and(|lowest| self.corrupt_entries.remove(&lowest).is_some())
    }

    /// A peer that tells these heights has answered a request whole.
    pub(crate) fn record_response(&mut self, peer: NodeKey, request: u32, height: impl Fn(&LogId) -> u64) {
        for ((log, seq), corrupt) in
            self.corrupt_entries.iter_mut().filter(|(_, corrupt)| corrupt.request == Some((peer, request)))
        {
            // It gave what it has of a run, although not all of that is known to belong there yet.
            if !corrupt.is_found && corrupt.candidate.is_none() {
                corrupt.tried.insert(peer, height(log) > *seq);
            }
        }
    }

    /// There is a new link with a peer, which may hold more than before.
    pub(crate) fn reset_peer(&mut self, peer: &NodeKey) {
        for corrupt in self.corrupt_entries.values_mut() {
            corrupt.tried.remove(peer);
        }
    }

    /// Nothing of what was found has been written.
    pub(crate) fn handle_write_failure(&mut self, now: MonoMs) {
        for corrupt in self.corrupt_entries.values_mut().filter(|corrupt| corrupt.is_found) {
            corrupt.is_found = false;
            corrupt.tried.clear();
        }
        self.schedule_poll(now);
    }

    /// An entry may be what belongs into a hole; `None` if it is not. Else what is to be put back now: it, and those
    /// below it that were known only by it.
    pub(crate) fn accept_replacement(
        &mut self,
        now: MonoMs,
        entry: &Arc<CheckedEntry>,
    ) -> Option<Vec<Arc<CheckedEntry>>> {
        let header = entry.header();
        let corrupt = self.corrupt_entries.get_mut(&(header.log, header.seq.0))?;
        match corrupt.expected {
            Some(expected) if expected == entry.hash() => {}
            None if corrupt.is_unchained => {}
            None if corrupt.request.is_some() => {
                corrupt.candidate = Some(entry.clone());
                return Some(Vec::new());
            }
            _ => return None,
        }
        let (mut found, mut next) = (Vec::new(), Some(entry.clone()));
        while let Some(entry) = next {
            let (log, seq, prev) = (entry.header().log, entry.header().seq.0, entry.header().prev);
            let Some(corrupt) = self.corrupt_entries.get_mut(&(log, seq)) else { break };
            if !std::mem::replace(&mut corrupt.is_found, true) {
                found.push(entry);
            }
            // The hole below is known by this entry now.
            let below = seq.checked_sub(1).and_then(|below| self.corrupt_entries.get_mut(&(log, below)));
            next = below.and_then(|below| {
                below.expected = Some(prev);
                below.candidate.take().filter(|candidate| candidate.hash() == prev)
            });
        }
        self.schedule_poll(now);
        Some(found)
    }

    /// What was found for a place is on disk; `false` if it was no hole.
    pub(crate) fn complete(&mut self, log: LogId, seq: Seq) -> bool {
        self.corrupt_entries.remove(&(log, seq.0)).is_some()
    }

    /// Something may be asked for at this time.
    pub(crate) fn schedule_poll(&mut self, at: MonoMs) {
        self.due = (!self.corrupt_entries.is_empty()).then(|| self.due.map_or(at, |due| due.min(at)));
    }
}

impl Fetcher<'_> {
    /// The store cannot read entries that it holds.
    pub(crate) fn handle_corruption(&mut self, now: Now, log: LogId, seqs: &[Seq], effects: &mut Vec<Effect>) {
        let Some(state) = self.logs.get(&log) else { return };
        for fork_seq in seqs.iter().map(|seq| seq.0) {
            // What is past a gap or a fork, and was found damaged at the start, counts as missing and is fetched.
            let is_stored = fork_seq < state.end() && state.contains_durable(fork_seq);
            if !is_stored
                || self.fetch.repair.corrupt_entries.contains_key(&(log, fork_seq))
                || !self.fetch.repair.reserve_slot(log, fork_seq)
            {
                continue;
            }
            self.fetch.repair.corrupt_entries.insert((log, fork_seq), CorruptEntry::default());
            effects.push(Effect::Event(Event::Corrupt { log, seq: Seq(fork_seq) }));
        }
        self.fetch.repair.schedule_poll(now.mono);
    }

    /// A peer told what it holds: it may have what others did not.
    pub(crate) fn retry_repairs_with(&mut self, now: Now, key: NodeKey) {
        let Some(peer) = self.peers.get(&key) else { return };
        let retryable = |((log, seq), corrupt): (&(LogId, u64), &CorruptEntry)| {
            let was_claimed = corrupt.tried.get(&key).copied();
            let is_new = was_claimed.is_none() || (peer.heights.of(log) > *seq && was_claimed == Some(false));
            (corrupt.retry_at.is_some() && is_new).then_some((*log, *seq))
        };
        let retryable: Vec<(LogId, u64)> = self.fetch.repair.corrupt_entries.iter().filter_map(retryable).collect();
        for id in retryable {
            self.fetch.repair.corrupt_entries.entry(id).and_modify(|corrupt| {
                corrupt.retry_at = None;
                corrupt.tried.remove(&key);
            });
        }
        self.fetch.repair.schedule_poll(now.mono);
    }

    /// The store was looked through from a place on: its entry, if it can be read, tells what belongs before it. If it
    /// cannot, it is a hole as well, and so is what lies between it and the next that can.
    pub(crate) fn learn_expected(
        &mut self,
        now: Now,
        log: LogId,
        from: u64,
        headers: &[SignedHeader],
        effects: &mut Vec<Effect>,
    ) {
        let Some(below) = from.checked_sub(1) else { return };
        let Some(corrupt) = self.fetch.repair.corrupt_entries.get_mut(&(log, below)) else { return };
        if corrupt.expected.is_some() || corrupt.is_unchained {
            return;
        }
        match headers.first().and_then(|signed| signed.header().ok()) {
            Some(header) if header.seq.0 == from => {
                corrupt.expected = Some(header.prev);
                self.fetch.repair.schedule_poll(now.mono);
            }
            next => {
                // Others are looked at meanwhile.
                corrupt.retry_at = Some(now.mono.plus(RETRY_MS));
                let end = next.map_or(from + 1, |header| header.seq.0);
                let unknown: Vec<Seq> = (from..end).rev().take(RUN_MAX as usize).map(Seq).collect();
                self.handle_corruption(now, log, &unknown, effects);
            }
        }
    }

    /// Asks for what belongs into holes, each of one peer at a time. Gives the logs of which an entry is lost: nobody has
    /// it.
    pub(crate) fn request_repairs(&mut self, now: Now, effects: &mut Vec<Effect>) -> Vec<LogId> {
        let logs = self.logs;
        let is_stored =
            |log: &LogId, seq: u64| logs.get(log).is_some_and(|state| seq < state.end() && state.contains_durable(seq));
        self.fetch.repair.corrupt_entries.retain(|(log, seq), _| is_stored(log, *seq));
        let is_open = |(peer, request): &(NodeKey, u32)| {
            self.peers.get(peer).is_some_and(|peer| peer.requests.get(*request).is_some())
        };
        self.fetch.repair.requests.retain(is_open);
        for corrupt in self.fetch.repair.corrupt_entries.values_mut() {
            corrupt.request = corrupt.request.filter(|request| self.fetch.repair.requests.contains(request));
            if corrupt.request.is_none() {
                corrupt.candidate = None;
            }
            if corrupt.retry_at.is_some_and(|retry_at| retry_at <= now.mono) {
                corrupt.retry_at = None;
                corrupt.rounds = corrupt.rounds.saturating_add(u32::from(!corrupt.tried.is_empty()));
                corrupt.tried.clear();
            }
        }
        let mut lost = Vec::new();
        for (log, top) in self.run_tops() {
            lost.extend(self.request_run(now, log, top, effects).then_some(log));
        }
        self.fetch.repair.schedule_poll(now.mono.plus(POLL_MS));
        lost
    }

    /// The upper ends of runs of holes that nobody is being asked for.
    fn run_tops(&self) -> Vec<(LogId, u64)> {
        let corrupt_entries = &self.fetch.repair.corrupt_entries;
        let is_top = |(log, seq): &(LogId, u64)| !corrupt_entries.contains_key(&(*log, seq + 1));
        let is_free =
            |corrupt: &CorruptEntry| corrupt.request.is_none() && corrupt.retry_at.is_none() && !corrupt.is_found;
        let tops = corrupt_entries
            .iter()
            .filter(|(id, corrupt)| is_free(corrupt) && (corrupt.expected.is_some() || is_top(id)));
        tops.map(|(id, _)| *id).take(RUNS_PER_POLL).collect()
    }

    /// Asks one peer for a hole and those below it; `true` if nobody has what belongs there.
    fn request_run(&mut self, now: Now, log: LogId, top: u64, effects: &mut Vec<Effect>) -> bool {
        let expected =
            self.fetch.repair.corrupt_entries[&(log, top)].expected.or_else(|| self.hash_from_log_state(&log, top));
        let corrupt = self.fetch.repair.corrupt_entries.get_mut(&(log, top)).expect("`top` is a tracked corrupt entry");
        corrupt.expected = expected;
        corrupt.is_unchained = self.logs.get(&log).is_some_and(|state| state.is_pruned(top.saturating_add(1)));
        if expected.is_none() && !corrupt.is_unchained {
            effects.push(Effect::LoadHeaders { log, from: top.saturating_add(1), count_max: 1, stray: None });
            return false;
        }
        let tried = corrupt.tried.clone();
        let Some(key) = self.select_repair_peer(&log, top, &tried) else {
            return self.schedule_retry(now, log, top);
        };
        let corrupt_entries = &self.fetch.repair.corrupt_entries;
        let is_open = |seq: &u64| {
            corrupt_entries.get(&(log, *seq)).is_some_and(|corrupt| corrupt.request.is_none() && !corrupt.is_found)
        };
        // Answers begin at the lower end: that of a run may never get to the top, which all below wait for.
        let others = if corrupt_entries[&(log, top)].is_alone { 0 } else { RUN_MAX as usize - 1 };
        let from = (0..top).rev().take(others).take_while(is_open).last().unwrap_or(top);
        let want = Want { request: 0, log, from, to: top + 1, classes: WantClasses::All, budget: BUDGET_MAX };
        let Some(request) = self.peers.request(now, key, want, effects) else { return false };
        for seq in from..=top {
            let corrupt =
                self.fetch.repair.corrupt_entries.get_mut(&(log, seq)).expect("the run contains only tracked entries");
            corrupt.request = Some((key, request));
        }
        let corrupt = self.fetch.repair.corrupt_entries.get_mut(&(log, top)).expect("`top` is a tracked corrupt entry");
        corrupt.is_alone = true;
        self.fetch.repair.requests.insert((key, request));
        false
    }

    /// The hash at a place, if the log's own state tells it.
    fn hash_from_log_state(&self, log: &LogId, seq: u64) -> Option<EntryHash> {
        let state = self.logs.get(log)?;
        let Head { height, head } = state.accepted();
        if height == seq + 1 && head != EntryHash::ZERO {
            return Some(head);
        }
        state.hash_ahead(seq)
    }

    /// The best peer that may hold an entry and was not asked for it. One whose height tells nothing of it comes last:
    /// it may hold the entry beyond a gap of its own, which only this may close.
    fn select_repair_peer(&self, log: &LogId, seq: u64, tried: &BTreeMap<NodeKey, bool>) -> Option<NodeKey> {
        let busy =
            |key: &NodeKey| self.fetch.repair.requests.range((*key, 0)..=(*key, u32::MAX)).count() >= REQUESTS_PER_PEER;
        let fits = |(key, peer): &(&NodeKey, &Peer)| {
            peer.greeted && peer.requests.backoff_until().is_none() && !tried.contains_key(*key)
        };
        let free = self.peers.iter().filter(fits).filter(|(key, _)| !busy(key));
        free.min_by_key(|(key, peer)| {
            (
                peer.heights.of(log) <= seq,
                peer.requests.stalls(),
                peer.path.cost(),
                peer.requests.iter().len(),
                peer.path.rtt_ms(),
                **key,
            )
        })
        .map(|(key, _)| *key)
    }

    /// No peer at hand has what belongs into a hole: all are asked anew after a while. Whether it counts as lost.
    fn schedule_retry(&mut self, now: Now, log: LogId, seq: u64) -> bool {
        let is_few = self.fetch.repair.corrupt_entries.len() <= FEW_ENTRIES;
        let corrupt =
            self.fetch.repair.corrupt_entries.get_mut(&(log, seq)).expect("the caller passes a tracked corrupt entry");
        if self.peers.greeted().any(|(key, _)| !corrupt.tried.contains_key(key)) {
            // Some peer is busy, or rests.
            return false;
        }
        // While nobody is known to hold it, nobody is asked in vain either: heights may come any time.
        let rounds = if corrupt.tried.is_empty() { 0 } else { corrupt.rounds };
        let delay_max = if is_few { RETRY_FEW_MS_MAX } else { RETRY_MS_MAX };
        corrupt.retry_at = Some(now.mono.plus(RETRY_MS.saturating_mul(1 << rounds.min(16)).min(delay_max)));
        // One that told no such height may only be behind.
        let is_exhausted = corrupt.rounds >= ROUNDS_UNTIL_LOST && !corrupt.tried.is_empty();
        is_exhausted || corrupt.tried.values().any(|was_claimed| *was_claimed)
    }
}
