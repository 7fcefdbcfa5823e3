//! How a fork is found, proved and told.
//!
//! An entry that contradicts another one, or may, is a suspect until the store was looked through. Where two nodes hold
//! different chains of one height, [`super::bisection`] finds the place where these part. A proof is two signed headers;
//! it goes to all peers as soon as it is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::charter::LogEnd;
use vatra_model::wire::Message;
use vatra_model::{CheckedEntry, EntryHash, ForkProof, LogId, Seq, SignedHeader};

use super::Forks;
use crate::input::{Batch, Effect, Event, IncarnationReason, Now, Reject};
use crate::log::{AheadRow, CheckedFork, Fork, LogState, Logs};
use crate::replica::Replica;
use crate::trust::CheckedLog;
use crate::writes::{EntrySource, Writes};

/// Suspects that are kept; more are dropped, and come again with their log's next comparison.
const SUSPECTS_MAX: usize = 64;
/// Headers that settle whether two neighbours fit.
pub(crate) const PAIR: usize = 2;

/// What is looked up in the store: log, first place, count, a stray.
pub(super) type HeaderLookup = (LogId, u64, usize, Option<(u64, EntryHash)>);

impl Forks {
    /// The entry at a place, and the one before it, are to be looked up in the store.
    fn queue_pair_lookup(&mut self, log: LogId, seq: Seq) {
        self.lookups.insert((log, seq.0.saturating_sub(1), PAIR, None));
    }

    /// What the store holds past the place of a fork is to be looked up.
    fn queue_fork_scan(&mut self, log: LogId, fork: &Fork) {
        self.lookups.insert((log, fork.seq.saturating_sub(1), fork.scan_count(), None));
    }

    /// What is being written of a log decides how much of it is left.
    pub(crate) fn defer_lookup(&mut self, log: LogId) {
        self.after_write.insert(log);
    }

    /// A batch was written, or was not: what waited for that is looked up.
    pub(crate) fn queue_deferred_lookups(&mut self, logs: &Logs) {
        for log in std::mem::take(&mut self.after_write) {
            if let Some(last) = logs.get(&log).and_then(LogState::unresolved_end) {
                self.queue_pair_lookup(log, last);
            }
        }
    }

    /// Looks up again how much is left of logs of which that is not known yet; and what they hold past their forks.
    pub(crate) fn queue_unresolved_lookups(&mut self, logs: &Logs) {
        for (log, state) in logs.iter() {
            if let Some(last) = state.unresolved_end() {
                self.queue_pair_lookup(*log, last);
            }
            if let Some(fork) = state.fork.as_ref().filter(|fork| fork.is_saved && !fork.is_scanned) {
                self.queue_fork_scan(*log, fork);
            }
        }
    }

    /// A revocation ends a log: what is in doubt past that need not be looked into, but its last place may.
    pub(crate) fn end_log(&mut self, log: &LogId, end: &LogEnd, lookup: Option<Seq>) {
        self.suspects.retain(|(of, seq, hash), _| of != log || end.covers(Seq(*seq), *hash));
        if let Some(last) = lookup {
            self.queue_pair_lookup(*log, last);
        }
    }

    /// Entries that are to be looked into.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.suspects.values()
    }

    /// An entry that may contradict what is held.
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

    /// Looks into a log that was just changed, if an entry of it turned out not to follow the one before it.
    pub(crate) fn check_broken_chain(&mut self, log: &LogId, logs: &mut Logs) {
        if let Some((seq, stray)) = logs.get_mut(log).and_then(LogState::take_broken) {
            let stray = stray.map(|hash| (seq, hash));
            self.lookups.insert((*log, seq.saturating_sub(1), PAIR, stray));
        }
    }

    /// Asks the store for what is to be looked for, but for logs of which something is not yet durable.
    pub(crate) fn issue_lookups(&mut self, writes: &Writes, logs: &Logs, effects: &mut Vec<Effect>) {
        if self.lookups.is_empty() {
            return;
        }
        let busy: BTreeSet<LogId> = writes.entries().map(|entry| entry.header().log).collect();
        self.lookups.retain(|&(log, from, count_max, stray)| {
            let waits = busy.contains(&log) && from.saturating_add(count_max as u64) > logs.durable_height(&log);
            if !waits {
                effects.push(Effect::LoadHeaders { log, from, count_max, stray });
            }
            waits
        });
    }
}

impl Replica {
    /// What the store holds of a log.
    pub(crate) fn handle_loaded_headers(
        &mut self,
        now: Now,
        (log, from, count_max): (LogId, u64, usize),
        headers: &[SignedHeader],
        stray: Option<&SignedHeader>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(state) = self.logs.get(&log) else { return };
        let open = state.fork.as_ref().filter(|fork| fork.is_saved && !fork.is_scanned);
        if open.is_some_and(|fork| (fork.seq.saturating_sub(1), fork.scan_count()) == (from, count_max)) {
            self.finish_fork_scan(now, log, headers, effects);
        }
        // One header alone settles nothing between neighbours, and those in doubt wait for their own look.
        if count_max > 1 {
            self.check_for_fork(now, log, from, headers.iter().chain(stray), effects);
        }
        let ours = headers.first().filter(|header| seq_of(header) == Some(from));
        for peer in self.forks.peers_awaiting_comparison(log, from) {
            if let Some(fork) = self.fork_exchange().step(now, (log, peer), from, ours.copied(), effects) {
                self.accept_fork(fork, effects);
            }
        }
    }

    fn finish_fork_scan(&mut self, now: Now, log: LogId, headers: &[SignedHeader], effects: &mut Vec<Effect>) {
        let fork_seq = self.logs.end(&log);
        let rows: Vec<AheadRow> = headers.iter().filter_map(AheadRow::of).collect();
        let before = fork_seq.checked_sub(1);
        let trunk = rows.iter().find(|row| Some(row.seq) == before).map(|row| row.hash);
        let waiting = self.logs.finish_fork_scan(&log, trunk, &rows);
        self.forks.check_broken_chain(&log, &mut self.logs);
        self.fetcher().allow_fetch(log);
        self.fetch.invalidate_plan();
        self.forks.strays.announce(now, log, None);
        self.retry_entries(now, waiting, effects);
    }

    /// Offers entries that waited for what the store holds.
    fn retry_entries(&mut self, now: Now, entries: Vec<Arc<CheckedEntry>>, effects: &mut Vec<Effect>) {
        for entry in entries {
            if let Err(reject) = self.ingest_entry(now, &entry, EntrySource::File, effects) {
                effects.push(Effect::Event(Event::Rejected { peer: None, reject }));
            }
        }
    }

    /// Whether what is known of two neighbouring places can be one chain; if not, the log forks there.
    fn check_for_fork<'h>(
        &mut self,
        now: Now,
        log: LogId,
        from: u64,
        headers: impl Iterator<Item = &'h SignedHeader>,
        effects: &mut Vec<Effect>,
    ) {
        let next = from.saturating_add(1);
        // Each suspect is judged together with the place before it.
        let first = if from == 0 { 0 } else { next };
        let suspects = (log, first, EntryHash::ZERO)..(log, next.saturating_add(1), EntryHash::ZERO);
        let suspects = self.forks.suspects.range(suspects).map(|(key, entry)| (*key, entry.clone()));
        let suspects: Vec<_> = suspects.collect();
        let suspected = suspects.iter().map(|(_, entry)| SignedHeader::of(entry.entry()));
        let mut by_seq: BTreeMap<u64, BTreeMap<EntryHash, SignedHeader>> = BTreeMap::new();
        for signed in headers.copied().chain(suspected) {
            if let Some(fork_seq) = seq_of(&signed).filter(|fork_seq| (from..=next).contains(fork_seq)) {
                by_seq.entry(fork_seq).or_default().insert(signed.hash(), signed);
            }
        }
        for (key, _) in &suspects {
            self.forks.suspects.remove(key);
        }
        let Some(descriptor) = self.descriptor(&log).cloned() else { return };
        let Some((fork_seq, a, b)) = find_conflict(&by_seq, from) else { return };
        if fork_seq < self.logs.end(&log) {
            let proof = ForkProof::new(descriptor, a, b);
            self.accept_fork(CheckedFork { log, seq: fork_seq, proof }, effects);
        }
        // Those past the fork are strays now; one below it is what the store holds there.
        let end = self.logs.end(&log);
        let strays = suspects.into_iter().filter(|((_, seq, _), _)| *seq >= end).map(|(_, entry)| entry).collect();
        self.retry_entries(now, strays, effects);
    }

    /// A fork whose proof was checked. Its log ends there for good, unless it is found to end earlier.
    pub(crate) fn accept_fork(&mut self, fork: CheckedFork, effects: &mut Vec<Effect>) {
        if !self.logs.set_fork(&fork.log, fork.seq, fork.proof) {
            return;
        }
        self.forks.bisections.retain(|(log, _), _| *log != fork.log);
        effects.push(Effect::Event(Event::Forked { log: fork.log, seq: fork.seq }));
        self.fetch.invalidate_plan();
        if self.is_own(&fork.log) {
            // Another incarnation of this node wrote there too: leave the log to it.
            self.begin_incarnation(IncarnationReason::StaleStore, effects);
        }
    }

    /// A proof came from a peer or in a file; whose log it is of may be news as well.
    pub(crate) fn handle_fork(
        &mut self,
        log: CheckedLog,
        fork: CheckedFork,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        self.register_log(log)?;
        self.accept_fork(fork, effects);
        Ok(())
    }

    pub(crate) fn handle_proof(&mut self, proof: ForkProof, effects: &mut Vec<Effect>) -> Result<(), Reject> {
        // Signatures are checked only of what would be news.
        let signed = vatra_model::certificate::SignedCertificate::decode(&proof.log.certificate)
            .map_err(vatra_model::charter::AdmitError::Certificate)?;
        let log = signed.certificate().described_log(&proof.log);
        let fork_seq = proof.fork_point(log).map_err(|source| Reject::Fork { log, source })?;
        if self.logs.get(&log).is_some_and(|state| state.end() <= fork_seq) {
            return Ok(());
        }
        let (log, fork) = self.trust.check_fork(proof)?;
        self.handle_fork(log, fork, effects)
    }

    /// A batch with proofs is durable: peers hear of them, and what the store holds past their places is looked for.
    pub(crate) fn handle_forks_saved(&mut self, batch: &Batch, effects: &mut Vec<Effect>) {
        for fork in &batch.forks {
            if let Some(known) = self.logs.get(&fork.log).and_then(|state| state.fork.as_ref()) {
                self.forks.queue_fork_scan(fork.log, known);
            }
            for (peer, _) in self.peers.greeted() {
                let message = Message::Fork(Box::new(fork.proof.clone()));
                effects.push(Effect::Send { peer: *peer, message });
            }
        }
    }
}

fn seq_of(signed: &SignedHeader) -> Option<u64> {
    signed.header().map(|header| header.seq.0).ok()
}

/// The lowest place at which headers of two neighbouring places contradict each other, and two that do.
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
        let unchained = |signed: &SignedHeader| signed.header().is_ok_and(|header| header.prev != *hash);
        let (_, second) = at(next).find(|(_, signed)| unchained(signed))?;
        Some((from, *first, *second))
    };
    pair(from).or_else(broken).or_else(|| pair(next))
}
