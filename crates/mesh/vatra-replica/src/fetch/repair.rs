//! Repair of corrupt entries from peers' copies, verified against the hash chain (docs/design/storage.md).
//!
//! A corrupt entry lies below a height that was already advertised, so the height does not change. The expected hash
//! comes from the `prev` field of the next entry or from the log's head, and only an entry with that hash is accepted,
//! even if the origin signed another. Consecutive corrupt entries are requested together and verified from the highest
//! down, because each one supplies the hash of its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::pacing::Backoff;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, EntryHash, Head, LogId, MonoMs, NodeKey, Seq, SignedHeader};

use super::Fetcher;
use crate::input::{Effect, Event, Now};
use crate::peer::{BUDGET_MAX, Peer};

/// Maximum number of corrupt entries tracked at once. A later scan of the store finds the rest again.
const CORRUPT_ENTRIES_MAX: usize = 4096;
/// Maximum number of entries in one repair request.
const RUN_MAX: u64 = 64;
/// Maximum number of in-flight repair requests per peer.
const REQUESTS_PER_PEER: usize = 2;
/// Maximum number of runs of corrupt entries that one poll handles.
const RUNS_PER_POLL: usize = 64;
/// Interval between polls while corrupt entries remain, in milliseconds.
const POLL_MS: u64 = 2_000;
/// Initial delay before all peers are retried after none had an entry, in milliseconds. It doubles with each round.
const RETRY_MS: u64 = 4_000;
/// Maximum retry delay, in milliseconds.
const RETRY_MS_MAX: u64 = 300_000;
/// Maximum retry delay while at most `FEW_ENTRIES` entries are corrupt and retries are cheap, in milliseconds.
const RETRY_FEW_MS_MAX: u64 = 30_000;
const FEW_ENTRIES: usize = 16;
/// Number of retry rounds (about one minute) after which an entry counts as lost even though no peer claimed to have
/// it.
const ROUNDS_UNTIL_LOST: u32 = 4;

/// Repair state of all corrupt entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Repair {
    corrupt_entries: BTreeMap<(LogId, u64), CorruptEntry>,
    /// In-flight repair requests, by peer and request ID.
    pub(super) requests: BTreeSet<(NodeKey, u32)>,
    /// The time of the next poll.
    due: Option<MonoMs>,
}

/// Repair state of one corrupt entry.
#[derive(Clone, Debug, Default)]
struct CorruptEntry {
    /// The hash of the original entry, once known.
    expected: Option<EntryHash>,
    /// Whether the next entry is pruned, so that the hash is unknown. Any entry that the origin signed for this
    /// sequence number is then accepted.
    is_unchained: bool,
    /// An entry that arrived before `expected` was known.
    candidate: Option<Arc<CheckedEntry>>,
    /// Peers that did not have the entry in the current round, each with whether its reported height covered the entry.
    tried: BTreeMap<NodeKey, bool>,
    /// Whether the entry was already requested as the top of a run. Retries request it alone.
    is_alone: bool,
    /// The peer and ID of the in-flight request for this entry.
    request: Option<(NodeKey, u32)>,
    /// The time at which to start the next round of requests.
    retry_at: Option<MonoMs>,
    /// Number of rounds in which no peer had the entry.
    rounds: u32,
    /// Whether a verified replacement is staged or being written.
    is_found: bool,
}

impl Repair {
    /// Returns the number of entries awaiting repair.
    pub(crate) fn len(&self) -> usize {
        self.corrupt_entries.len()
    }

    /// Returns whether a range of `log` contains an entry awaiting repair.
    pub(crate) fn has_corrupt_entries(&self, log: &LogId, seqs: std::ops::Range<u64>) -> bool {
        self.corrupt_entries
            .range((*log, seqs.start)..(*log, seqs.end))
            .next()
            .is_some()
    }

    /// Returns the state of a corrupt entry that is known to be tracked.
    fn tracked_mut(&mut self, log: LogId, seq: u64) -> &mut CorruptEntry {
        self.corrupt_entries
            .get_mut(&(log, seq))
            .expect("the corrupt entry is tracked")
    }

    /// Returns the received entries that cannot be verified yet.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.corrupt_entries
            .values()
            .filter_map(|corrupt| corrupt.candidate.as_ref())
    }

    /// Returns the time of the next poll.
    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Returns whether a poll is due, and schedules the following one if so.
    pub(crate) fn begin_poll(&mut self, now: MonoMs) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = Some(now.plus(POLL_MS));
        }
        is_due
    }

    /// Returns whether a request is a repair request.
    pub(crate) fn is_repair_request(&self, peer: NodeKey, request: u32) -> bool {
        self.requests.contains(&(peer, request))
    }

    /// Ensures capacity for one more corrupt entry, and returns whether that succeeded.
    ///
    /// When full, evicts the lowest idle entry below this one in the same log, because runs are verified from the top.
    fn reserve_slot(&mut self, log: LogId, seq: u64) -> bool {
        if self.corrupt_entries.len() < CORRUPT_ENTRIES_MAX {
            return true;
        }

        let below = self.corrupt_entries.range((log, 0)..(log, seq));
        let idle = |corrupt: &CorruptEntry| {
            corrupt.expected.is_none() && corrupt.request.is_none() && !corrupt.is_found
        };
        let lowest = below
            .filter(|(_, corrupt)| idle(corrupt))
            .map(|(seq, _)| *seq)
            .next();
        lowest.is_some_and(|lowest| self.corrupt_entries.remove(&lowest).is_some())
    }

    /// Records a complete response from `peer`, whose reported heights `height` returns.
    pub(crate) fn record_response(
        &mut self,
        peer: NodeKey,
        request: u32,
        height: impl Fn(&LogId) -> u64,
    ) {
        let requested = self
            .corrupt_entries
            .iter_mut()
            .filter(|(_, corrupt)| corrupt.request == Some((peer, request)));
        for ((log, seq), corrupt) in requested {
            // An unverified candidate counts as delivered, so that the peer can be asked for it again.
            if !corrupt.is_found && corrupt.candidate.is_none() {
                corrupt.tried.insert(peer, height(log) > *seq);
            }
        }
    }

    /// Allows requests to a peer again after it has reconnected, because it may have more entries now.
    pub(crate) fn reset_peer(&mut self, peer: &NodeKey) {
        for corrupt in self.corrupt_entries.values_mut() {
            corrupt.tried.remove(peer);
        }
    }

    /// Requests the staged replacements again after their batch failed to be written.
    pub(crate) fn handle_write_failure(&mut self, now: MonoMs) {
        let found = self
            .corrupt_entries
            .values_mut()
            .filter(|corrupt| corrupt.is_found);
        for corrupt in found {
            corrupt.is_found = false;
            corrupt.tried.clear();
        }
        self.schedule_poll(now);
    }

    /// Checks whether `entry` replaces a corrupt entry. Returns `None` if it does not.
    ///
    /// Otherwise returns the entries to write: `entry` and any candidates below it that its hash chain now verifies.
    /// The list is empty if `entry` cannot be verified yet or is already staged.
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
            // A run arrives in ascending order, so the entry that supplies this hash is still to come.
            None if corrupt.request.is_some() => {
                corrupt.candidate = Some(entry.clone());
                return Some(Vec::new());
            }
            _ => return None,
        }

        let mut found = Vec::new();
        let mut next = Some(entry.clone());
        while let Some(entry) = next {
            let log = entry.header().log;
            let seq = entry.header().seq.0;
            let prev = entry.header().prev;
            let Some(corrupt) = self.corrupt_entries.get_mut(&(log, seq)) else {
                break;
            };

            if !corrupt.is_found {
                corrupt.is_found = true;
                found.push(entry);
            }

            // This entry's `prev` is the expected hash of its predecessor.
            let below = seq
                .checked_sub(1)
                .and_then(|below| self.corrupt_entries.get_mut(&(log, below)));
            next = below.and_then(|below| {
                below.expected = Some(prev);
                below
                    .candidate
                    .take()
                    .filter(|candidate| candidate.hash() == prev)
            });
        }

        self.schedule_poll(now);
        Some(found)
    }

    /// Records that a replacement is durable. Returns `false` if the entry was not awaiting repair.
    pub(crate) fn complete(&mut self, log: LogId, seq: Seq) -> bool {
        self.corrupt_entries.remove(&(log, seq.0)).is_some()
    }

    /// Schedules a poll no later than `at`, or cancels polling if no corrupt entries remain.
    pub(crate) fn schedule_poll(&mut self, at: MonoMs) {
        self.due =
            (!self.corrupt_entries.is_empty()).then(|| self.due.map_or(at, |due| due.min(at)));
    }
}

impl Fetcher<'_> {
    /// Starts the repair of stored entries that have become unreadable.
    pub(crate) fn handle_corruption(
        &mut self,
        now: Now,
        log: LogId,
        seqs: &[Seq],
        effects: &mut Vec<Effect>,
    ) {
        let Some(state) = self.logs.get(&log) else {
            return;
        };

        for seq in seqs.iter().map(|seq| seq.0) {
            // Skip entries that are not tracked as durable parts of the log. Entries past a gap or fork that were
            // already corrupt at startup count as missing, and ordinary catch-up fetches them.
            let is_stored = seq < state.end() && state.contains_durable(seq);
            if !is_stored
                || self.fetch.repair.corrupt_entries.contains_key(&(log, seq))
                || !self.fetch.repair.reserve_slot(log, seq)
            {
                continue;
            }

            self.fetch
                .repair
                .corrupt_entries
                .insert((log, seq), CorruptEntry::default());
            effects.push(Effect::Event(Event::Corrupt { log, seq: Seq(seq) }));
        }

        self.fetch.repair.schedule_poll(now.mono);
    }

    /// Cancels the retry delay of entries that `peer` has not been asked for, or that its height now covers.
    pub(crate) fn retry_repairs_with(&mut self, now: Now, key: NodeKey) {
        let Some(peer) = self.peers.get(&key) else {
            return;
        };

        let retryable = |((log, seq), corrupt): (&(LogId, u64), &CorruptEntry)| {
            let was_claimed = corrupt.tried.get(&key).copied();
            let is_new = was_claimed.is_none()
                || (peer.heights.of(log) > *seq && was_claimed == Some(false));
            (corrupt.retry_at.is_some() && is_new).then_some((*log, *seq))
        };

        let retryable: Vec<(LogId, u64)> = self
            .fetch
            .repair
            .corrupt_entries
            .iter()
            .filter_map(retryable)
            .collect();
        for id in retryable {
            self.fetch
                .repair
                .corrupt_entries
                .entry(id)
                .and_modify(|corrupt| {
                    corrupt.retry_at = None;
                    corrupt.tried.remove(&key);
                });
        }

        self.fetch.repair.schedule_poll(now.mono);
    }

    /// Derives the expected hash of the corrupt entry before `from`, using headers loaded from the store.
    ///
    /// If the entry at `from` is unreadable too, it and the entries up to the next readable one are marked as corrupt.
    pub(crate) fn learn_expected(
        &mut self,
        now: Now,
        log: LogId,
        from: u64,
        headers: &[SignedHeader],
        effects: &mut Vec<Effect>,
    ) {
        let Some(below) = from.checked_sub(1) else {
            return;
        };
        let Some(corrupt) = self.fetch.repair.corrupt_entries.get_mut(&(log, below)) else {
            return;
        };
        if corrupt.expected.is_some() || corrupt.is_unchained {
            return;
        }

        match headers.first().and_then(|signed| signed.header().ok()) {
            Some(header) if header.seq.0 == from => {
                corrupt.expected = Some(header.prev);
                self.fetch.repair.schedule_poll(now.mono);
            }
            next => {
                // Defer this entry so that the poll can handle others in the meantime.
                corrupt.retry_at = Some(now.mono.plus(RETRY_MS));
                let end = next.map_or(from + 1, |header| header.seq.0);
                let unknown: Vec<Seq> = (from..end).rev().take(RUN_MAX as usize).map(Seq).collect();
                self.handle_corruption(now, log, &unknown, effects);
            }
        }
    }

    /// Requests corrupt entries, each from one peer at a time. Returns the logs that have an entry which counts as
    /// lost.
    pub(crate) fn request_repairs(&mut self, now: Now, effects: &mut Vec<Effect>) -> Vec<LogId> {
        let logs = self.logs;
        let is_stored = |log: &LogId, seq: u64| {
            logs.get(log)
                .is_some_and(|state| seq < state.end() && state.contains_durable(seq))
        };
        self.fetch
            .repair
            .corrupt_entries
            .retain(|(log, seq), _| is_stored(log, *seq));

        let is_open = |(peer, request): &(NodeKey, u32)| {
            self.peers
                .get(peer)
                .is_some_and(|peer| peer.requests.get(*request).is_some())
        };
        self.fetch.repair.requests.retain(is_open);

        for corrupt in self.fetch.repair.corrupt_entries.values_mut() {
            corrupt.request = corrupt
                .request
                .filter(|request| self.fetch.repair.requests.contains(request));
            if corrupt.request.is_none() {
                corrupt.candidate = None;
            }

            if corrupt
                .retry_at
                .is_some_and(|retry_at| retry_at <= now.mono)
            {
                corrupt.retry_at = None;

                // A round in which there was no peer to ask says nothing about whether the entry is lost.
                if !corrupt.tried.is_empty() {
                    corrupt.rounds = corrupt.rounds.saturating_add(1);
                }
                corrupt.tried.clear();
            }
        }

        let mut lost = Vec::new();
        for (log, top) in self.run_tops() {
            if self.request_run(now, log, top, effects) {
                lost.push(log);
            }
        }

        self.fetch.repair.schedule_poll(now.mono.plus(POLL_MS));
        lost
    }

    /// Returns the highest entry of each run of corrupt entries that is ready to be requested.
    fn run_tops(&self) -> Vec<(LogId, u64)> {
        let corrupt_entries = &self.fetch.repair.corrupt_entries;
        let is_top = |(log, seq): &(LogId, u64)| !corrupt_entries.contains_key(&(*log, seq + 1));
        let is_free = |corrupt: &CorruptEntry| {
            corrupt.request.is_none() && corrupt.retry_at.is_none() && !corrupt.is_found
        };
        let tops = corrupt_entries
            .iter()
            .filter(|(id, corrupt)| is_free(corrupt) && (corrupt.expected.is_some() || is_top(id)));
        tops.map(|(id, _)| *id).take(RUNS_PER_POLL).collect()
    }

    /// Requests the corrupt entry at `top` and the run below it from one peer. Returns `true` if the entry counts as
    /// lost.
    fn request_run(&mut self, now: Now, log: LogId, top: u64, effects: &mut Vec<Effect>) -> bool {
        let expected = self.fetch.repair.corrupt_entries[&(log, top)]
            .expected
            .or_else(|| self.hash_from_log_state(&log, top));
        let corrupt = self.fetch.repair.tracked_mut(log, top);
        corrupt.expected = expected;
        corrupt.is_unchained = self
            .logs
            .get(&log)
            .is_some_and(|state| state.is_pruned(top.saturating_add(1)));

        // No copy could be verified yet. The header of the next entry has the hash.
        if expected.is_none() && !corrupt.is_unchained {
            effects.push(Effect::LoadHeaders {
                log,
                from: top.saturating_add(1),
                count_max: 1,
                stray: None,
            });
            return false;
        }

        let tried = corrupt.tried.clone();
        let Some(key) = self.select_repair_peer(&log, top, &tried) else {
            return self.schedule_retry(now, log, top);
        };

        let corrupt_entries = &self.fetch.repair.corrupt_entries;
        let is_open = |seq: &u64| {
            corrupt_entries
                .get(&(log, *seq))
                .is_some_and(|corrupt| corrupt.request.is_none() && !corrupt.is_found)
        };

        // A response starts at the lowest entry and may end before the top, which is needed to verify all the others.
        // Retries therefore request the top alone.
        let others = if corrupt_entries[&(log, top)].is_alone {
            0
        } else {
            RUN_MAX as usize - 1
        };
        let from = (0..top)
            .rev()
            .take(others)
            .take_while(is_open)
            .last()
            .unwrap_or(top);
        let want = Want {
            request: 0,
            log,
            from,
            to: top + 1,
            classes: WantClasses::All,
            budget: BUDGET_MAX,
        };
        let Some(request) = self.peers.request(now, key, want, effects) else {
            return false;
        };

        for seq in from..=top {
            self.fetch.repair.tracked_mut(log, seq).request = Some((key, request));
        }

        self.fetch.repair.tracked_mut(log, top).is_alone = true;
        self.fetch.repair.requests.insert((key, request));
        false
    }

    /// Returns the hash of an entry if the in-memory log state has it, as the head or as an entry beyond a gap.
    fn hash_from_log_state(&self, log: &LogId, seq: u64) -> Option<EntryHash> {
        let state = self.logs.get(log)?;
        let Head { height, head } = state.accepted();
        if height == seq + 1 && head != EntryHash::ZERO {
            return Some(head);
        }
        state.hash_ahead(seq)
    }

    /// Selects the best available peer that has not been asked for an entry.
    ///
    /// Peers whose height does not cover the entry rank last but are still tried, because they may store it beyond a
    /// gap.
    fn select_repair_peer(
        &self,
        log: &LogId,
        seq: u64,
        tried: &BTreeMap<NodeKey, bool>,
    ) -> Option<NodeKey> {
        let busy = |key: &NodeKey| {
            self.fetch
                .repair
                .requests
                .range((*key, 0)..=(*key, u32::MAX))
                .count()
                >= REQUESTS_PER_PEER
        };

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

    /// Schedules a retry with exponential backoff once every peer has been tried. Returns whether the entry counts as
    /// lost.
    fn schedule_retry(&mut self, now: Now, log: LogId, seq: u64) -> bool {
        let is_few = self.fetch.repair.corrupt_entries.len() <= FEW_ENTRIES;
        let corrupt = self
            .fetch
            .repair
            .corrupt_entries
            .get_mut(&(log, seq))
            .expect("the caller passes a tracked corrupt entry");
        if self
            .peers
            .greeted()
            .any(|(key, _)| !corrupt.tried.contains_key(key))
        {
            // An untried peer is only busy or in backoff.
            return false;
        }

        // Do not back off while there are no peers to ask, because one may connect at any time.
        let rounds = if corrupt.tried.is_empty() {
            0
        } else {
            corrupt.rounds
        };

        let max_ms = if is_few {
            RETRY_FEW_MS_MAX
        } else {
            RETRY_MS_MAX
        };
        let backoff = Backoff {
            min_ms: RETRY_MS,
            max_ms,
        };
        corrupt.retry_at = Some(now.mono.plus(backoff.delay_ms(rounds)));

        // A peer that never reported a covering height may just be behind, so allow it several rounds.
        let is_exhausted = corrupt.rounds >= ROUNDS_UNTIL_LOST && !corrupt.tried.is_empty();
        is_exhausted || corrupt.tried.values().any(|was_claimed| *was_claimed)
    }
}
