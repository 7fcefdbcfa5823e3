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
    fn look_up(&mut self, log: LogId, place: Seq) {
        self.lookups.insert((log, place.0.saturating_sub(1), PAIR, None));
    }

    /// What the store holds past the place of a fork is to be looked up.
    fn look_past(&mut self, log: LogId, fork: &Fork) {
        self.lookups.insert((log, fork.place.saturating_sub(1), fork.unknown_count(), None));
    }

    /// What is being written of a log decides how much of it is left.
    pub(crate) fn look_up_after_write(&mut self, log: LogId) {
        self.after_write.insert(log);
    }

    /// A batch was written, or was not: what waited for that is looked up.
    pub(crate) fn look_up_what_was_written(&mut self, logs: &Logs) {
        for log in std::mem::take(&mut self.after_write) {
            if let Some(last) = logs.get(&log).and_then(LogState::open_end) {
                self.look_up(log, last);
            }
        }
    }

    /// Looks up again how much is left of logs of which that is not known yet; and what they hold past their forks.
    pub(crate) fn look_up_open(&mut self, logs: &Logs) {
        for (log, state) in logs.iter() {
            if let Some(last) = state.open_end() {
                self.look_up(*log, last);
            }
            if let Some(fork) = state.fork.as_ref().filter(|fork| fork.is_saved && !fork.is_scanned) {
                self.look_past(*log, fork);
            }
        }
    }

    /// A revocation ends a log: what is in doubt past that need not be looked into, but its last place may.
    pub(crate) fn end_log(&mut self, log: &LogId, end: &LogEnd, to_look_up: Option<Seq>) {
        self.suspects.retain(|(of, seq, hash), _| of != log || end.covers(Seq(*seq), *hash));
        if let Some(last) = to_look_up {
            self.look_up(*log, last);
        }
    }

    /// Entries that are to be looked into.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.suspects.values()
    }

    /// An entry that may contradict what is held.
    pub(crate) fn suspect(&mut self, entry: Arc<CheckedEntry>, effects: &mut Vec<Effect>) {
        let header = *entry.header();
        let key = (header.log, header.seq.0, entry.hash());
        if self.suspects.len() < SUSPECTS_MAX || self.suspects.contains_key(&key) {
            self.suspects.insert(key, entry);
            self.look_up(header.log, header.seq);
        } else {
            effects.push(Effect::Event(Event::DoubtDropped { log: header.log }));
        }
    }

    /// Looks into a log that was just changed, if an entry of it turned out not to follow the one before it.
    pub(crate) fn look_into(&mut self, log: &LogId, logs: &mut Logs) {
        if let Some((place, stray)) = logs.get_mut(log).and_then(LogState::take_broken) {
            let stray = stray.map(|hash| (place, hash));
            self.lookups.insert((*log, place.saturating_sub(1), PAIR, stray));
        }
    }

    /// Asks the store for what is to be looked for, but for logs of which something is not yet durable.
    pub(crate) fn recall(&mut self, writes: &Writes, logs: &Logs, effects: &mut Vec<Effect>) {
        if self.lookups.is_empty() {
            return;
        }
        let busy: BTreeSet<LogId> = writes.entries().map(|entry| entry.header().log).collect();
        self.lookups.retain(|&(log, from, count_max, stray)| {
            let waits = busy.contains(&log) && from.saturating_add(count_max as u64) > logs.durable_height(&log);
            if !waits {
                effects.push(Effect::Recall { log, from, count_max, stray });
            }
            waits
        });
    }
}

impl Replica {
    /// What the store holds of a log.
    pub(crate) fn recalled(
        &mut self,
        now: Now,
        (log, from, count_max): (LogId, u64, usize),
        headers: &[SignedHeader],
        stray: Option<&SignedHeader>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(state) = self.logs.get(&log) else { return };
        let open = state.fork.as_ref().filter(|fork| fork.is_saved && !fork.is_scanned);
        if open.is_some_and(|fork| (fork.place.saturating_sub(1), fork.unknown_count()) == (from, count_max)) {
            self.finish_fork_scan(now, log, headers, effects);
        }
        // One header alone settles nothing between neighbours, and those in doubt wait for their own look.
        if count_max > 1 {
            self.judge(now, log, from, headers.iter().chain(stray), effects);
        }
        let ours = headers.first().filter(|header| place_of(header) == Some(from));
        for peer in self.forks.compared_with(log, from) {
            if let Some(fork) = self.fork_exchange().step(now, (log, peer), from, ours.copied(), effects) {
                self.accept_fork(fork, effects);
            }
        }
    }

    fn finish_fork_scan(&mut self, now: Now, log: LogId, headers: &[SignedHeader], effects: &mut Vec<Effect>) {
        let place = self.logs.end(&log);
        let rows: Vec<AheadRow> = headers.iter().filter_map(AheadRow::of).collect();
        let before = place.checked_sub(1);
        let trunk = rows.iter().find(|row| Some(row.seq) == before).map(|row| row.hash);
        let waiting = self.logs.finish_fork_scan(&log, trunk, &rows);
        self.forks.look_into(&log, &mut self.logs);
        self.fetcher().allow_fetch(log);
        self.fetch.plan_again();
        self.forks.strays.tell(now, log, None);
        self.offer_again(now, waiting, effects);
    }

    /// Offers entries that waited for what the store holds.
    fn offer_again(&mut self, now: Now, entries: Vec<Arc<CheckedEntry>>, effects: &mut Vec<Effect>) {
        for entry in entries {
            if let Err(reject) = self.offer(now, &entry, EntrySource::File, effects) {
                effects.push(Effect::Event(Event::Rejected { peer: None, reject }));
            }
        }
    }

    /// Whether what is known of two neighbouring places can be one chain; if not, the log forks there.
    fn judge<'h>(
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
        let mut places: BTreeMap<u64, BTreeMap<EntryHash, SignedHeader>> = BTreeMap::new();
        for signed in headers.copied().chain(suspected) {
            if let Some(place) = place_of(&signed).filter(|place| (from..=next).contains(place)) {
                places.entry(place).or_default().insert(signed.hash(), signed);
            }
        }
        for (key, _) in &suspects {
            self.forks.suspects.remove(key);
        }
        let Some(descriptor) = self.descriptor(&log).cloned() else { return };
        let Some((place, a, b)) = conflict(&places, from) else { return };
        if place < self.logs.end(&log) {
            let proof = ForkProof::new(descriptor, a, b);
            self.accept_fork(CheckedFork { log, place, proof }, effects);
        }
        // Those past the fork are strays now; one below it is what the store holds there.
        let end = self.logs.end(&log);
        let strays = suspects.into_iter().filter(|((_, seq, _), _)| *seq >= end).map(|(_, entry)| entry).collect();
        self.offer_again(now, strays, effects);
    }

    /// A fork whose proof was checked. Its log ends there for good, unless it is found to end earlier.
    pub(crate) fn accept_fork(&mut self, fork: CheckedFork, effects: &mut Vec<Effect>) {
        if !self.logs.part(&fork.log, fork.place, fork.proof) {
            return;
        }
        self.forks.bisections.retain(|(log, _), _| *log != fork.log);
        effects.push(Effect::Event(Event::Forked { log: fork.log, seq: fork.place }));
        self.fetch.plan_again();
        if self.is_own(&fork.log) {
            // Another incarnation of this node wrote there too: leave the log to it.
            self.begin_incarnation(IncarnationReason::Revealed, effects);
        }
    }

    /// A proof came from a peer or in a file; whose log it is of may be news as well.
    pub(crate) fn handle_fork(
        &mut self,
        log: CheckedLog,
        fork: CheckedFork,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        self.describe(log)?;
        self.accept_fork(fork, effects);
        Ok(())
    }

    pub(crate) fn handle_proof(&mut self, proof: ForkProof, effects: &mut Vec<Effect>) -> Result<(), Reject> {
        // Signatures are checked only of what would be news.
        let signed = vatra_model::certificate::SignedCertificate::decode(&proof.log.certificate)
            .map_err(vatra_model::charter::AdmitError::Certificate)?;
        let log = signed.certificate().described_log(&proof.log);
        let place = proof.place(log).map_err(|source| Reject::Fork { log, source })?;
        if self.logs.get(&log).is_some_and(|state| state.end() <= place) {
            return Ok(());
        }
        let (log, fork) = self.trust.check_fork(proof)?;
        self.handle_fork(log, fork, effects)
    }

    /// A batch with proofs is durable: peers hear of them, and what the store holds past their places is looked for.
    pub(crate) fn forks_saved(&mut self, batch: &Batch, effects: &mut Vec<Effect>) {
        for fork in &batch.forks {
            if let Some(known) = self.logs.get(&fork.log).and_then(|state| state.fork.as_ref()) {
                self.forks.look_past(fork.log, known);
            }
            for (peer, _) in self.peers.greeted() {
                let message = Message::Fork(Box::new(fork.proof.clone()));
                effects.push(Effect::Send { peer: *peer, message });
            }
        }
    }
}

fn place_of(signed: &SignedHeader) -> Option<u64> {
    signed.header().map(|header| header.seq.0).ok()
}

/// The lowest place at which headers of two neighbouring places contradict each other, and two that do.
fn conflict(
    places: &BTreeMap<u64, BTreeMap<EntryHash, SignedHeader>>,
    from: u64,
) -> Option<(u64, SignedHeader, SignedHeader)> {
    let at = |place: u64| places.get(&place).into_iter().flat_map(BTreeMap::iter);
    let pair = |place: u64| {
        let mut headers = at(place).map(|(_, signed)| *signed);
        Some((place, headers.next()?, headers.next()?))
    };
    let next = from.checked_add(1)?;
    let broken = || {
        let (hash, first) = at(from).next()?;
        let strange = |signed: &SignedHeader| signed.header().is_ok_and(|header| header.prev != *hash);
        let (_, second) = at(next).find(|(_, signed)| strange(signed))?;
        Some((from, *first, *second))
    };
    pair(from).or_else(broken).or_else(|| pair(next))
}
