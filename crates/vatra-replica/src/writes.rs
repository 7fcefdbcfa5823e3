//! What waits for the disk: one batch at a time is made of everything staged, and what becomes of it is told.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::{CheckedEntry, LogId, MonoMs, NodeKey};

use crate::input::{Batch, Effect, Event, IncarnationReason, Now, RestoredLog};
use crate::publish::{Outbox, SignedPublication};
use crate::replica::Replica;

/// Time after a failed write before the next is tried, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// How an entry came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntrySource {
    Local,
    Pushed(NodeKey),
    Fetched(NodeKey),
    File,
}

impl EntrySource {
    /// The peer that gave it.
    pub(crate) fn peer(self) -> Option<NodeKey> {
        match self {
            EntrySource::Pushed(peer) | EntrySource::Fetched(peer) => Some(peer),
            EntrySource::Local | EntrySource::File => None,
        }
    }

    /// Whether it came along the tree of its origin, or is its first.
    pub(crate) fn is_along_tree(self) -> bool {
        matches!(self, EntrySource::Local | EntrySource::Pushed(_))
    }
}

/// An accepted entry that is not yet durable.
#[derive(Clone, Debug)]
struct Staged {
    entry: Arc<CheckedEntry>,
    source: EntrySource,
    placement: Placement,
}

/// Where an entry is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// In its place in its log.
    InPlace,
    /// Beside its log, which is forked.
    Stray,
    /// In its place, where it was before and can no longer be read.
    Repair,
}

/// A batch that the caller is writing.
#[derive(Debug)]
struct InFlight {
    batch: Arc<Batch>,
    source: Vec<EntrySource>,
    publications: Vec<SignedPublication>,
}

/// What is to be written, and what is being written.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    pub(crate) outbox: Outbox,
    staged: Vec<Staged>,
    charter: Option<Vec<u8>>,
    incarnation: Option<IncarnationReason>,
    in_flight: Option<InFlight>,
    last_batch: u64,
    /// The store takes no writes; told in beacons.
    is_read_only: bool,
    /// The last write failed: none is tried before.
    retry: Option<MonoMs>,
}

impl Writes {
    pub(crate) fn stage(&mut self, entry: Arc<CheckedEntry>, source: EntrySource, placement: Placement) {
        self.staged.push(Staged { entry, source, placement });
    }

    /// A newer charter is in force.
    pub(crate) fn stage_charter(&mut self, bytes: Vec<u8>) {
        self.charter = Some(bytes);
    }

    /// Drops staged entries of a log that do not belong to it any more.
    pub(crate) fn retain_of(&mut self, log: &LogId, belongs: impl Fn(&CheckedEntry) -> bool) {
        self.staged.retain(|staged| {
            // What is put back is only a row.
            staged.placement == Placement::Repair || staged.entry.header().log != *log || belongs(&staged.entry)
        });
    }

    /// Entries of the batch that is being written.
    pub(crate) fn in_flight(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.in_flight.iter().flat_map(|flight| &flight.batch.entries)
    }

    /// All entries that are not known to be durable.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.staged.iter().map(|staged| &staged.entry).chain(self.in_flight())
    }

    pub(crate) fn is_writable(&self) -> bool {
        !self.is_read_only
    }

    /// Whether a batch may be written now.
    pub(crate) fn can_write(&self) -> bool {
        !self.is_read_only && self.retry.is_none()
    }

    pub(crate) fn retry(&self) -> Option<MonoMs> {
        self.retry
    }

    /// Whether the wait after a failed write is over now.
    pub(crate) fn end_retry(&mut self, now: Now) -> bool {
        self.retry.take_if(|due| *due <= now.mono).is_some()
    }
}

impl Replica {
    /// Makes one batch of everything staged, unless one is being written.
    pub fn flush(&mut self, now: Now, effects: &mut Vec<Effect>) {
        // Once for all inputs of a round.
        if self.fetch.is_plan_stale() {
            let takes_writes = self.writes.can_write();
            self.fetcher().plan(now, takes_writes, effects);
        }
        if self.writes.in_flight.is_some() {
            return;
        }
        if !self.writes.can_write() {
            return self.writes.outbox.reject_all(effects);
        }
        let of_others = self.writes.staged.len();
        let tokens = self.sign_outbox(now, effects);
        let own = Vec::from_iter(self.writes.staged.iter().skip(of_others).map(|staged| staged.entry.clone()));
        self.learn_statements(&own, effects);
        let removals = self.logs.take_removals();
        let (logs, forks) = self.logs.unsaved();
        let writes = &mut self.writes;
        let charter = writes.charter.take();
        let is_empty = logs.is_empty() && forks.is_empty() && writes.staged.is_empty() && removals.is_none();
        if is_empty && charter.is_none() && writes.incarnation.is_none() {
            return;
        }
        let staged = std::mem::take(&mut writes.staged);
        let hashes_of = |placement: Placement| {
            staged.iter().filter(move |staged| staged.placement == placement).map(|staged| staged.entry.hash())
        };
        let (strays, repaired) = (hashes_of(Placement::Stray).collect(), hashes_of(Placement::Repair).collect());
        let identity = &self.identity;
        let incarnation = writes.incarnation.take().map(|reason| (identity.incarnation(), identity.opened(), reason));
        let is_just_signed = !staged.is_empty() && staged.iter().all(|staged| staged.source == EntrySource::Local);
        let (source, entries) =
            staged.into_iter().map(|staged| (staged.source, self.logs.stripped(staged.entry))).unzip();
        writes.last_batch += 1;
        let (id, hlc) = (writes.last_batch, identity.latest_hlc());
        let batch = Arc::new(Batch {
            id,
            entries,
            is_just_signed,
            strays,
            repaired,
            forks,
            logs,
            charter,
            removals,
            incarnation,
            hlc,
        });
        effects.push(Effect::Persist(batch.clone()));
        writes.in_flight = Some(InFlight { batch, source, publications: tokens });
    }

    pub(crate) fn handle_persisted(&mut self, now: Now, batch: u64, effects: &mut Vec<Effect>) {
        let Some(done) = self.writes.in_flight.take() else { return };
        assert_eq!(done.batch.id, batch, "only one batch is in flight at a time");
        let strays = self.logs.mark_durable(&done.batch);
        for (log, stray) in strays {
            self.forks.strays.announce(now, log, Some(stray));
            self.forks.check_broken_chain(&log, &mut self.logs);
        }
        if done.batch.incarnation.is_some() {
            // Pulses of an incarnation that no beacon told of are taken by nobody.
            self.gossip.schedule.beacon_changed(now.mono);
        }
        self.handle_forks_saved(&done.batch, effects);
        self.forks.queue_deferred_lookups(&self.logs);
        let forked = |log: &LogId| self.logs.get(log).is_some_and(|state| state.complete_trunk_hash().is_some());
        for log in done.batch.logs.iter().map(|(log, _)| *log).filter(forked).collect::<Vec<_>>() {
            // Its trunk may have become whole: what stands at the place of the fork must follow it.
            self.forks.strays.announce(now, log, None);
            self.forks.check_broken_chain(&log, &mut self.logs);
        }
        for publication in done.publications {
            effects.push(Effect::Published {
                token: publication.token,
                log: publication.log,
                locations: publication.locations,
            });
        }
        let is_apart = |hash| done.batch.strays.contains(&hash) || done.batch.repaired.contains(&hash);
        // A revocation that came while it was written may have ended its log before it.
        let is_spread = |entry: &CheckedEntry| !is_apart(entry.hash()) && self.logs.covers(entry);
        let spread = done.batch.entries.iter().zip(&done.source).filter(|(entry, _)| is_spread(entry));
        let (entries, source): (Vec<_>, Vec<_>) = spread.map(|(entry, source)| (entry.clone(), *source)).unzip();
        self.broadcast(now, &entries, &source, effects);
        for entry in done.batch.entries.iter().filter(|entry| done.batch.repaired.contains(&entry.hash())) {
            self.finish_repair(now, entry, effects);
        }
        let mut fetcher = self.fetcher();
        for (log, row) in &done.batch.logs {
            fetcher.record_progress(*log, row.head.height, effects);
        }
        if done.batch.removals.is_some() {
            self.handle_statements_saved(now);
        }
        self.fetch.invalidate_plan();
    }

    /// A damaged entry was put back.
    fn finish_repair(&mut self, now: Now, entry: &CheckedEntry, effects: &mut Vec<Effect>) {
        let (log, seq) = (entry.header().log, entry.header().seq);
        if !self.fetch.repair.complete(log, seq) {
            return;
        }
        let height = self.logs.get(&log).map_or(0, |state| state.accepted().height);
        if seq.0 >= height && !self.fetch.repair.has_corrupt_entries(&log, height..u64::MAX) {
            // Peers were given the entries beyond the gap without it.
            self.stranded.resend(now, log, &mut self.peers);
        }
        effects.push(Effect::Event(Event::Repaired { log, seq }));
    }

    pub(crate) fn handle_persist_failed(
        &mut self,
        now: Now,
        batch: u64,
        logs: Vec<RestoredLog>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(failed) = self.writes.in_flight.take() else { return };
        assert_eq!(failed.batch.id, batch, "only one batch is in flight at a time");
        effects
            .extend(failed.publications.iter().map(|publication| Effect::PublishRejected { token: publication.token }));
        self.writes.outbox.reject_all(effects);
        self.writes.charter = self.writes.charter.take().or_else(|| failed.batch.charter.clone());
        self.writes.incarnation = self.writes.incarnation.or(failed.batch.incarnation.map(|(_, _, reason)| reason));
        self.writes.staged.clear();
        self.fetch.repair.handle_write_failure(now.mono);
        self.logs.reset_entries();
        let before: BTreeMap<LogId, u64> = self.logs.durable_heights().collect();
        for log in logs {
            // The rows were admitted before, and the charter only grows; one that cannot be read is fetched again.
            let _ = self.restore_log(log);
        }
        // What was written of the batch all the same is told, though no longer pushed.
        let grown = self.logs.durable_heights().filter(|(log, height)| *height > before.get(log).copied().unwrap_or(0));
        let grown: Vec<LogId> = grown.map(|(log, _)| log).collect();
        self.announce_logs(now, &grown);
        for (entry, source) in failed.batch.entries.iter().zip(failed.source) {
            let (log, seq) = (entry.header().log, entry.header().seq);
            if let Some(peer) = source.peer().filter(|_| !self.has_entry(&log, seq)) {
                self.fetcher().record_unsaved(peer, log, seq.0);
            }
        }
        // What was refused is asked for again when the backstop comes round.
        self.writes.retry = Some(now.mono.plus(RETRY_MS));
        self.fetcher().drop_requests();
        self.forks.queue_deferred_lookups(&self.logs);
        self.fetch.clear_responses();
    }

    /// Refuses what local callers want published and is not signed yet. Entries of others wait for the next flush as ever.
    pub fn reject_publications(&mut self, effects: &mut Vec<Effect>) {
        self.writes.outbox.reject_all(effects);
    }

    /// Begins a new incarnation of this node.
    pub(crate) fn begin_incarnation(&mut self, reason: IncarnationReason, effects: &mut Vec<Effect>) {
        self.identity.begin_incarnation();
        self.writes.incarnation = Some(reason);
        effects.push(Effect::Event(Event::NewIncarnation { incarnation: self.identity.incarnation(), reason }));
    }

    /// Tells peers in beacons whether the store takes writes; while it does not, nothing is asked for.
    pub fn set_writable(&mut self, writable: bool) {
        if writable == self.writes.is_read_only {
            self.gossip.schedule.state_changed();
            if writable {
                self.fetch.invalidate_plan();
                self.forks.strays.reset_backoff();
            }
        }
        self.writes.is_read_only = !writable;
        if !writable {
            // Answers could not be kept.
            self.fetcher().drop_requests();
        }
    }
}
