//! Equivocation detection and fork proofs.
//!
//! An entry that may conflict with a stored one is a *suspect* until the relevant headers have been loaded from the
//! store. If two nodes have different heads at the same height, `bisection` locates the divergence instead. A proof
//! consists of two conflicting signed headers, and is sent to all peers once it is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::charter::LogEnd;
use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::wire::Message;
use vatra_protocol::{CheckedEntry, EntryHash, ForkProof, LogId, Seq, SignedHeader};

use super::Forks;
use crate::input::{Batch, Effect, Event, IncarnationReason, Now, Reject};
use crate::log::{AheadRow, CheckedFork, Fork, LogState, Logs};
use crate::replica::Replica;
use crate::trust::CheckedLog;
use crate::writes::{Ingress, Writes};

/// Maximum number of pending suspects. Further ones are dropped; a real fork is found when the log is next compared.
const SUSPECTS_MAX: usize = 64;
/// Number of headers needed to check that an entry chains to its predecessor.
pub(crate) const PAIR: usize = 2;
/// Number of headers in one page of the scan of a reopened log. No other lookup is this large, which identifies the result.
pub(crate) const REOPENED_PAGE: usize = STRAYS_MAX + 2;

/// A queued lookup of at most `count_max` headers of `log`, starting at sequence number `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeaderLookup {
    log: LogId,
    from: u64,
    count_max: usize,
    /// The sequence number and hash of a stray whose header is needed too.
    stray: Option<(u64, EntryHash)>,
}

/// The headers that were requested from the store: at most `count_max` of `log`, starting at sequence number `from`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeaderQuery {
    pub(crate) log: LogId,
    pub(crate) from: u64,
    pub(crate) count_max: usize,
}

impl Forks {
    /// Queues a lookup of at most `count_max` headers, starting at sequence number `from`.
    pub(super) fn queue_lookup(&mut self, log: LogId, from: u64, count_max: usize) {
        self.lookups.insert(HeaderLookup {
            log,
            from,
            count_max,
            stray: None,
        });
    }

    /// Queues a lookup of an entry's header and its predecessor's.
    fn queue_pair_lookup(&mut self, log: LogId, seq: Seq) {
        self.queue_lookup(log, seq.0.saturating_sub(1), PAIR);
    }

    /// Queues a scan of the last trunk entry and the stored entries after the fork point.
    fn queue_fork_scan(&mut self, log: LogId, fork: &Fork) {
        self.queue_lookup(log, fork.seq.saturating_sub(1), fork.scan_count());
    }

    /// Queues a scan of the entries that are stored from `from` on, in a log whose end has moved up.
    pub(crate) fn queue_reopened_scan(&mut self, log: LogId, from: u64) {
        self.queue_lookup(log, from, REOPENED_PAGE);
    }

    /// Defers the lookup of a revoked log's last valid entry until the in-flight write has finished.
    pub(crate) fn defer_lookup(&mut self, log: LogId) {
        self.after_write.insert(log);
    }

    /// Queues the deferred lookups after a write has succeeded or failed.
    pub(crate) fn queue_deferred_lookups(&mut self, logs: &Logs) {
        for log in std::mem::take(&mut self.after_write) {
            if let Some(last) = logs.get(&log).and_then(LogState::unresolved_end) {
                self.queue_pair_lookup(log, last);
            }
        }
    }

    /// Queues lookups again for every unresolved revocation end and unfinished fork scan.
    pub(crate) fn queue_unresolved_lookups(&mut self, logs: &Logs) {
        for (log, state) in logs.iter() {
            if let Some(last) = state.unresolved_end() {
                self.queue_pair_lookup(*log, last);
            }
            if let Some(fork) = state
                .fork
                .as_ref()
                .filter(|fork| fork.is_saved && !fork.is_scanned)
            {
                self.queue_fork_scan(*log, fork);
            }
        }
    }

    /// Drops the suspects that a revocation invalidates, and queues lookups of the entries that may contradict its pins.
    pub(crate) fn end_log(&mut self, log: &LogId, end: &LogEnd, state: &LogState) {
        self.suspects
            .retain(|(of, seq, hash), _| of != log || end.covers(Seq(*seq), *hash));
        if let Some(last) = state.unresolved_end() {
            self.queue_pair_lookup(*log, last);
        }

        // The head shows only whether the last entry is pinned. The hashes of the strays are in memory.
        let strays_from = state.fork.as_ref().map_or(u64::MAX, |fork| fork.seq);
        let unchecked = ..strays_from.min(end.height().saturating_sub(1));
        for pin in end
            .pins()
            .iter()
            .filter(|pin| unchecked.contains(&pin.seq.0))
        {
            self.queue_pair_lookup(*log, pin.seq);
        }
    }

    /// Returns the entries that await a fork check.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.suspects.values()
    }

    /// Queues a fork check for an entry that may conflict with a stored one. Emits `ForkCheckDropped` if the queue is
    /// full.
    pub(crate) fn add_suspect(&mut self, entry: Arc<CheckedEntry>, effects: &mut Vec<Effect>) {
        let header = *entry.header();
        let key = (header.log, header.seq.0, entry.hash());
        if self.suspects.len() < SUSPECTS_MAX || self.suspects.contains_key(&key) {
            self.suspects.insert(key, entry);
            self.queue_pair_lookup(header.log, header.seq);
        } else {
            effects.push(Effect::Event(Event::ForkCheckDropped { log: header.log }));
        }
    }

    /// Queues a fork check if a change to the log revealed an entry that does not chain to its predecessor.
    pub(crate) fn check_broken_chain(&mut self, log: &LogId, logs: &mut Logs) {
        if let Some((seq, stray)) = logs.get_mut(log).and_then(LogState::take_broken) {
            self.lookups.insert(HeaderLookup {
                log: *log,
                from: seq.saturating_sub(1),
                count_max: PAIR,
                stray: stray.map(|hash| (seq, hash)),
            });
        }
    }

    /// Emits `LoadHeaders` for the queued lookups. A lookup waits while entries that it may cover are not yet durable.
    pub(crate) fn issue_lookups(
        &mut self,
        writes: &Writes,
        logs: &Logs,
        effects: &mut Vec<Effect>,
    ) {
        if self.lookups.is_empty() {
            return;
        }

        let busy: BTreeSet<LogId> = writes.entries().map(|entry| entry.header().log).collect();
        self.lookups.retain(|lookup| {
            let HeaderLookup {
                log,
                from,
                count_max,
                stray,
            } = *lookup;
            let waits = busy.contains(&log)
                && from.saturating_add(count_max as u64) > logs.durable_height(&log);
            if !waits {
                effects.push(Effect::LoadHeaders {
                    log,
                    from,
                    count_max,
                    stray,
                });
            }

            waits
        });
    }
}

impl Replica {
    /// Passes headers loaded from the store to the fork scan, fork checks and bisections that await them.
    pub(crate) fn handle_loaded_headers(
        &mut self,
        now: Now,
        query: HeaderQuery,
        headers: &[SignedHeader],
        stray: Option<&SignedHeader>,
        effects: &mut Vec<Effect>,
    ) {
        let HeaderQuery {
            log,
            from,
            count_max,
        } = query;
        let Some(state) = self.logs.get(&log) else {
            return;
        };

        let open = state
            .fork
            .as_ref()
            .filter(|fork| fork.is_saved && !fork.is_scanned);
        if open.is_some_and(|fork| {
            (fork.seq.saturating_sub(1), fork.scan_count()) == (from, count_max)
        }) {
            self.finish_fork_scan(now, log, headers, effects);
        }

        // A single header is a bisection lookup. It cannot decide a fork check, so leave the suspects for their own
        // lookup.
        if count_max > 1 {
            self.check_for_fork(now, log, from, headers.iter().chain(stray), effects);
        }

        let ours = headers
            .first()
            .filter(|header| seq_of(header) == Some(from));
        for peer in self.forks.peers_awaiting_comparison(log, from) {
            if let Some(fork) =
                self.fork_exchange()
                    .step(now, log, peer, from, ours.copied(), effects)
            {
                self.accept_own_conflict(fork, effects);
            }
        }
    }

    fn finish_fork_scan(
        &mut self,
        now: Now,
        log: LogId,
        headers: &[SignedHeader],
        effects: &mut Vec<Effect>,
    ) {
        let fork_seq = self.logs.end(&log);
        let rows: Vec<AheadRow> = headers.iter().filter_map(AheadRow::of).collect();
        let before = fork_seq.checked_sub(1);
        let trunk = rows
            .iter()
            .find(|row| Some(row.seq) == before)
            .map(|row| row.hash);
        let waiting = self.logs.finish_fork_scan(&log, trunk, &rows);

        self.forks.check_broken_chain(&log, &mut self.logs);
        self.fetcher().allow_fetch(log);
        self.fetch.invalidate_plan();
        self.forks.strays.announce(now, log, None);
        self.retry_entries(now, waiting, effects);
    }

    /// Retries entries that were waiting for a store lookup.
    fn retry_entries(
        &mut self,
        now: Now,
        entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) {
        for entry in entries {
            // The sender is no longer known, so treat the entry as if it came from a file.
            if let Err(reject) = self.ingest_entry(now, &entry, Ingress::File, effects) {
                effects.push(Effect::Event(Event::Rejected { peer: None, reject }));
            }
        }
    }

    /// Checks whether the stored and suspect headers at `from` and `from + 1` form one chain, and records a fork if
    /// not.
    fn check_for_fork<'h>(
        &mut self,
        now: Now,
        log: LogId,
        from: u64,
        headers: impl Iterator<Item = &'h SignedHeader>,
        effects: &mut Vec<Effect>,
    ) {
        let next = from.saturating_add(1);

        // A suspect is checked together with its predecessor, so this lookup decides the suspects at `from` only if
        // `from` is 0.
        let first = if from == 0 { 0 } else { next };
        let keys = (log, first, EntryHash::ZERO)..(log, next.saturating_add(1), EntryHash::ZERO);
        let suspects: Vec<_> = self
            .forks
            .suspects
            .range(keys)
            .map(|(key, entry)| (*key, entry.clone()))
            .collect();

        let suspected = suspects
            .iter()
            .map(|(_, entry)| SignedHeader::of(entry.entry()));
        let mut by_seq: BTreeMap<u64, BTreeMap<EntryHash, SignedHeader>> = BTreeMap::new();
        for signed in headers.copied().chain(suspected) {
            if let Some(seq) = seq_of(&signed)
                && (from..=next).contains(&seq)
            {
                by_seq.entry(seq).or_default().insert(signed.hash(), signed);
            }
        }

        for (key, _) in &suspects {
            self.forks.suspects.remove(key);
        }

        let Some(descriptor) = self.descriptor(&log).cloned() else {
            return;
        };
        let Some((fork_seq, a, b)) = find_conflict(&by_seq, from) else {
            return;
        };

        if fork_seq < self.logs.end(&log) {
            let proof = ForkProof::new(descriptor, a, b);
            let fork = CheckedFork {
                log,
                seq: fork_seq,
                proof,
            };
            self.accept_own_conflict(fork, effects);
        }

        // Suspects at or after the fork point are now strays. Any suspect below it duplicates a stored entry.
        let end = self.logs.end(&log);
        let strays = suspects
            .into_iter()
            .filter(|((_, seq, _), _)| *seq >= end)
            .map(|(_, entry)| entry)
            .collect();
        self.retry_entries(now, strays, effects);
    }

    /// Handles a fork that a stored entry of this node is part of.
    ///
    /// Even a deep one is recorded unless the log is complete, because the stored entry may be the forged one.
    fn accept_own_conflict(&mut self, fork: CheckedFork, effects: &mut Vec<Effect>) {
        let state = self.logs.get(&fork.log);
        if !state.is_some_and(|state| state.is_deep_fork(fork.seq) && state.is_complete()) {
            return self.accept_fork(fork, effects);
        }

        let reject = Reject::NotEntitled {
            log: fork.log,
            seq: fork.seq,
        };
        effects.push(Effect::Event(Event::Rejected { peer: None, reject }));
    }

    /// Records a verified fork. The log ends there permanently, unless an earlier fork is found later.
    fn accept_fork(&mut self, fork: CheckedFork, effects: &mut Vec<Effect>) {
        if !self.logs.set_fork(&fork.log, fork.seq, fork.proof) {
            return;
        }

        self.forks.bisections.retain(|(log, _), _| *log != fork.log);
        effects.push(Effect::Event(Event::Forked {
            log: fork.log,
            seq: fork.seq,
        }));
        self.fetch.invalidate_plan();

        if self.is_own(&fork.log) {
            // Another process with this node's key also wrote to the log, so continue in a new one.
            self.begin_incarnation(IncarnationReason::StaleStore, effects);
        }
    }

    /// Handles a verified fork from a peer or a file, and registers its log if that is unknown.
    pub(crate) fn handle_fork(
        &mut self,
        log: CheckedLog,
        fork: CheckedFork,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        self.register_log(log)?;

        // A deep fork would keep the later entries of an ended log from every node that lacks them.
        let state = self.logs.get(&fork.log);
        if !state.is_some_and(|state| state.is_deep_fork(fork.seq)) {
            self.accept_fork(fork, effects);
        }
        Ok(())
    }

    pub(crate) fn handle_proof(
        &mut self,
        proof: ForkProof,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        // Verify signatures only if the proof would lower the end of the log.
        let signed = vatra_protocol::certificate::SignedCertificate::decode(&proof.log.certificate)
            .map_err(vatra_protocol::charter::AdmitError::Certificate)?;
        let log = signed.certificate().log(proof.log.incarnation);
        let fork_seq = proof
            .fork_point(log)
            .map_err(|source| Reject::Fork { log, source })?;
        if self
            .logs
            .get(&log)
            .is_some_and(|state| state.end() <= fork_seq)
        {
            return Ok(());
        }

        let (log, fork) = self.trust.check_fork(proof)?;
        self.handle_fork(log, fork, effects)
    }

    /// Sends a durable batch's fork proofs to all peers, and queues a scan of the entries after each fork point.
    pub(crate) fn handle_forks_saved(&mut self, batch: &Batch, effects: &mut Vec<Effect>) {
        for fork in &batch.forks {
            if let Some(known) = self
                .logs
                .get(&fork.log)
                .and_then(|state| state.fork.as_ref())
            {
                self.forks.queue_fork_scan(fork.log, known);
            }

            for (peer, _) in self.peers.greeted() {
                let message = Message::Fork(Box::new(fork.proof.clone()));
                effects.push(Effect::Send {
                    peer: *peer,
                    message,
                });
            }
        }
    }
}

fn seq_of(signed: &SignedHeader) -> Option<u64> {
    signed.header().map(|header| header.seq.0).ok()
}

/// Returns the lowest fork point that the headers at `from` and `from + 1` prove, with the two conflicting headers.
fn find_conflict(
    by_seq: &BTreeMap<u64, BTreeMap<EntryHash, SignedHeader>>,
    from: u64,
) -> Option<(u64, SignedHeader, SignedHeader)> {
    let at = |seq: u64| by_seq.get(&seq).into_iter().flat_map(BTreeMap::iter);
    let pair = |seq: u64| {
        let mut headers = at(seq).map(|(_, signed)| *signed);
        Some((seq, headers.next()?, headers.next()?))
    };

    let next = from.checked_add(1)?;
    let broken = || {
        let (hash, first) = at(from).next()?;
        let unchained =
            |signed: &SignedHeader| signed.header().is_ok_and(|header| header.prev != *hash);
        let (_, second) = at(next).find(|(_, signed)| unchained(signed))?;
        Some((from, *first, *second))
    };

    // An entry whose `prev` does not match puts the fork at its predecessor, so test that before duplicates at `next`.
    pair(from).or_else(broken).or_else(|| pair(next))
}
