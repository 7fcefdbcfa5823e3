//! Group commit: collects all staged changes into one batch at a time, and handles the result of writing it.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::{CheckedEntry, LogId, MonoMs, NodeKey};

use crate::input::{Batch, Effect, Event, IncarnationReason, Now, RestoredLog};
use crate::publish::{Outbox, SignedPublication};
use crate::replica::Replica;

/// Delay after a failed write before the next attempt, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// The way in which an entry reached this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ingress {
    Local,
    Pushed(NodeKey),
    Fetched(NodeKey),
    /// Requested ahead of bulk entries, or because an urgent entry needs it. No height covers the entry yet, so it is pushed on.
    Expedited(NodeKey),
    File,
}

impl Ingress {
    /// Returns the peer that sent the entry, if any.
    pub(crate) fn peer(self) -> Option<NodeKey> {
        match self {
            Ingress::Pushed(peer) | Ingress::Fetched(peer) | Ingress::Expedited(peer) => Some(peer),
            Ingress::Local | Ingress::File => None,
        }
    }

    /// Returns whether the entry was written here or arrived by push, and so travels along its origin's broadcast tree.
    pub(crate) fn is_along_tree(self) -> bool {
        matches!(self, Ingress::Local | Ingress::Pushed(_))
    }
}

/// An accepted entry that is not in a batch yet.
#[derive(Clone, Debug)]
struct Staged {
    entry: Arc<CheckedEntry>,
    ingress: Ingress,
    placement: Placement,
}

/// The way in which an entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// At its sequence number in its log.
    InPlace,
    /// As a stray of its forked log.
    Stray,
    /// At its sequence number, replacing a corrupt copy.
    Repair,
    /// At its sequence number, supplying bytes that were deleted under a statement that is now void.
    Refetch,
}

/// A batch that the driver is writing.
#[derive(Debug)]
struct InFlight {
    batch: Arc<Batch>,
    ingress: Vec<Ingress>,
    publications: Vec<SignedPublication>,
}

/// The staged changes and the in-flight batch.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    pub(crate) outbox: Outbox,
    staged: Vec<Staged>,
    charter: Option<Vec<u8>>,
    incarnation: Option<IncarnationReason>,
    in_flight: Option<InFlight>,
    last_batch: u64,
    /// Whether the store is read-only. This is advertised in beacons and pulses.
    is_read_only: bool,
    /// The time before which no write is attempted, after a failed write.
    retry: Option<MonoMs>,
}

impl Writes {
    pub(crate) fn stage(
        &mut self,
        entry: Arc<CheckedEntry>,
        ingress: Ingress,
        placement: Placement,
    ) {
        self.staged.push(Staged {
            entry,
            ingress,
            placement,
        });
    }

    /// Stages a newly installed charter.
    pub(crate) fn stage_charter(&mut self, bytes: Vec<u8>) {
        self.charter = Some(bytes);
    }

    /// Drops the staged entries of `log` for which `belongs` returns `false`.
    pub(crate) fn retain_of(&mut self, log: &LogId, belongs: impl Fn(&CheckedEntry) -> bool) {
        self.staged.retain(|staged| {
            // Keep repairs: they only rewrite a row that is already stored.
            staged.placement == Placement::Repair
                || staged.entry.header().log != *log
                || belongs(&staged.entry)
        });
    }

    /// Returns the entries of the in-flight batch.
    pub(crate) fn in_flight(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.in_flight
            .iter()
            .flat_map(|flight| &flight.batch.entries)
    }

    /// Returns all staged and in-flight entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.staged
            .iter()
            .map(|staged| &staged.entry)
            .chain(self.in_flight())
    }

    pub(crate) fn is_writable(&self) -> bool {
        !self.is_read_only
    }

    /// Returns whether the store is writable and no retry delay is pending.
    pub(crate) fn can_write(&self) -> bool {
        !self.is_read_only && self.retry.is_none()
    }

    pub(crate) fn retry(&self) -> Option<MonoMs> {
        self.retry
    }

    /// Clears the retry delay if it has expired, and returns whether it did.
    pub(crate) fn end_retry(&mut self, now: Now) -> bool {
        self.retry.take_if(|due| *due <= now.mono).is_some()
    }
}

impl Replica {
    /// Ends a round of inputs: plans catch-up requests, signs local publications, and emits one [`Effect::Persist`]
    /// with all staged changes.
    ///
    /// No batch is emitted while another is in flight or if nothing is staged. Publications are rejected while the
    /// store cannot be written.
    pub fn flush(&mut self, now: Now, effects: &mut Vec<Effect>) {
        // Plan here rather than in `handle`, so that it runs once per round.
        if self.fetch.is_plan_stale() {
            let takes_writes = self.writes.can_write();
            self.fetcher().plan(now, takes_writes, effects);
        }

        // Whatever arrives during a write accumulates, and shares the next commit.
        if self.writes.in_flight.is_some() {
            return;
        }
        if !self.writes.can_write() {
            return self.writes.outbox.reject_all(effects);
        }

        let publications = self.stage_publications(now, effects);
        self.review_ended_forks(now);
        self.begin_batch(publications, effects);
    }

    /// Signs the waiting publications and stages their entries.
    fn stage_publications(
        &mut self,
        now: Now,
        effects: &mut Vec<Effect>,
    ) -> Vec<SignedPublication> {
        let staged_before = self.writes.staged.len();
        let publications = self.sign_outbox(now, effects);

        let signed = self.writes.staged.iter().skip(staged_before);
        let own: Vec<_> = signed.map(|staged| staged.entry.clone()).collect();
        for entry in &own {
            self.logs.charge_staged(entry);
        }
        self.learn_statements(&own, effects);

        publications
    }

    /// Returns whether the installed charter is waiting for a batch, for example because the disk is full.
    #[must_use]
    pub fn has_staged_charter(&self) -> bool {
        self.writes.charter.is_some()
    }

    /// Moves everything that is staged into a batch and asks the driver to write it. Does nothing if nothing is staged.
    fn begin_batch(&mut self, publications: Vec<SignedPublication>, effects: &mut Vec<Effect>) {
        debug_assert!(self.writes.in_flight.is_none() && self.writes.can_write());

        let removals = self.logs.take_removals();
        let (logs, forks) = self.logs.unsaved();
        let local_pins = self.writes.charter.is_some().then(|| self.local_pins());
        let writes = &mut self.writes;
        let charter = writes.charter.take();
        let is_empty =
            logs.is_empty() && forks.is_empty() && writes.staged.is_empty() && removals.is_none();
        if is_empty && charter.is_none() && writes.incarnation.is_none() {
            debug_assert!(publications.is_empty(), "a signed publication has entries");
            return;
        }

        let staged = std::mem::take(&mut writes.staged);
        let hashes_of = |placement: Placement| {
            staged
                .iter()
                .filter(move |staged| staged.placement == placement)
                .map(|staged| staged.entry.hash())
        };

        let strays = hashes_of(Placement::Stray).collect();
        let repaired = hashes_of(Placement::Repair).collect();
        let refetched = hashes_of(Placement::Refetch).collect();
        let identity = &self.identity;
        let incarnation = writes
            .incarnation
            .take()
            .map(|reason| (identity.incarnation(), identity.opened(), reason));

        let is_just_signed =
            !staged.is_empty() && staged.iter().all(|staged| staged.ingress == Ingress::Local);

        // Strip the entries only now, because a deletion may have become due since they were staged.
        let (ingress, entries) = staged
            .into_iter()
            .map(|staged| (staged.ingress, self.logs.stripped(staged.entry)))
            .unzip();

        writes.last_batch += 1;
        let batch = Arc::new(Batch {
            id: writes.last_batch,
            entries,
            is_just_signed,
            strays,
            repaired,
            refetched,
            forks,
            logs,
            charter,
            local_pins: local_pins.unwrap_or_default(),
            removals,
            incarnation,
            hlc: identity.latest_hlc(),
        });

        effects.push(Effect::Persist(batch.clone()));
        writes.in_flight = Some(InFlight {
            batch,
            ingress,
            publications,
        });
    }

    /// Handles a durable batch. Only now are publications acknowledged and entries sent to peers.
    pub(crate) fn handle_persisted(&mut self, now: Now, batch: u64, effects: &mut Vec<Effect>) {
        let Some(done) = self.writes.in_flight.take() else {
            return;
        };

        assert_eq!(
            done.batch.id, batch,
            "only one batch is in flight at a time"
        );

        let strays = self.logs.mark_durable(&done.batch);

        // The driver has added the batch to the stored bytes, so its entries must no longer count as staged.
        self.logs
            .reset_staged(self.writes.entries().map(Arc::as_ref));
        for (log, stray) in strays {
            self.forks.strays.announce(now, log, Some(stray));
            self.forks.check_broken_chain(&log, &mut self.logs);
        }

        if done.batch.incarnation.is_some() {
            // Peers ignore the pulses of an incarnation until a beacon has announced it.
            self.gossip.schedule.beacon_changed(now.mono);
        }

        self.handle_forks_saved(&done.batch, effects);
        self.forks.queue_deferred_lookups(&self.logs);

        self.check_completed_trunks(now, &done.batch);

        for publication in done.publications {
            effects.push(Effect::Published {
                token: publication.token,
                log: publication.log,
                locations: publication.locations,
            });
        }

        self.broadcast_batch(now, &done.batch, &done.ingress, effects);

        for entry in &done.batch.entries {
            if done.batch.repaired.contains(&entry.hash()) {
                self.finish_repair(now, entry, effects);
            }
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

    /// Checks that the strays at the fork point chain to the trunk, in each log whose trunk `batch` may have completed.
    fn check_completed_trunks(&mut self, now: Now, batch: &Batch) {
        let is_complete = |log: &LogId| {
            self.logs
                .get(log)
                .is_some_and(|state| state.complete_trunk_hash().is_some())
        };
        let logs = batch.logs.iter().map(|(log, _)| *log);
        let forked: Vec<LogId> = logs.filter(is_complete).collect();

        for log in forked {
            self.forks.strays.announce(now, log, None);
            self.forks.check_broken_chain(&log, &mut self.logs);
        }
    }

    /// Broadcasts the entries of a durable batch that extend their logs. `ingresses` has one item for each entry.
    fn broadcast_batch(
        &mut self,
        now: Now,
        batch: &Batch,
        ingresses: &[Ingress],
        effects: &mut Vec<Effect>,
    ) {
        debug_assert_eq!(batch.entries.len(), ingresses.len());

        let mut entries = Vec::new();
        let mut entry_ingresses = Vec::new();
        for (entry, ingress) in batch.entries.iter().zip(ingresses) {
            let hash = entry.hash();
            let is_apart = batch.strays.contains(&hash)
                || batch.repaired.contains(&hash)
                || batch.refetched.contains(&hash);

            // A revocation that arrived during the write may have invalidated the entry.
            if !is_apart && self.logs.covers(entry) {
                entries.push(entry.clone());
                entry_ingresses.push(*ingress);
            }
        }

        self.broadcast(now, &entries, &entry_ingresses, effects);
    }

    /// Completes the repair of an entry whose replacement is now durable.
    fn finish_repair(&mut self, now: Now, entry: &CheckedEntry, effects: &mut Vec<Effect>) {
        let log = entry.header().log;
        let seq = entry.header().seq;
        if !self.fetch.repair.complete(log, seq) {
            return;
        }

        let height = self
            .logs
            .get(&log)
            .map_or(0, |state| state.accepted().height);
        if seq.0 >= height
            && !self
                .fetch
                .repair
                .has_corrupt_entries(&log, height..u64::MAX)
        {
            // The stranded entries were sent to peers without this one.
            self.stranded.resend(now, log, &mut self.peers);
        }

        if seq.0 < height {
            // A peer that asked for this entry got an empty response, and no longer trusts the announced height.
            self.announce_logs(now, &[log]);
        }

        effects.push(Effect::Event(Event::Repaired { log, seq }));
    }

    /// Handles a failed write: rejects pending publications, and rolls all logs back to their state on disk.
    pub(crate) fn handle_persist_failed(
        &mut self,
        now: Now,
        batch: u64,
        logs: Vec<RestoredLog>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(failed) = self.writes.in_flight.take() else {
            return;
        };

        assert_eq!(
            failed.batch.id, batch,
            "only one batch is in flight at a time"
        );

        for publication in &failed.publications {
            effects.push(Effect::PublishRejected {
                token: publication.token,
            });
        }
        self.writes.outbox.reject_all(effects);

        // Stage the charter and the incarnation again, unless newer ones are already staged.
        if self.writes.charter.is_none() {
            self.writes.charter = failed.batch.charter.clone();
        }
        if self.writes.incarnation.is_none() {
            self.writes.incarnation = failed.batch.incarnation.map(|(_, _, reason)| reason);
        }

        // The entries that were staged during the write may chain to those that failed.
        self.writes.staged.clear();

        // The announcement of a content key may have been in the failed batch.
        self.identity.sealer.clear();

        self.logs.reset_staged(std::iter::empty());
        self.fetch.repair.handle_write_failure(now.mono);
        self.logs.reset_entries();

        let before: BTreeMap<LogId, u64> = self.logs.durable_heights().collect();
        for log in logs {
            // Errors can be ignored: these logs were admitted before and the charter only grows. A log that cannot be
            // restored is fetched again.
            let _ = self.restore_log(log);
        }

        // The store still has the pruned entries whose grace period has not ended. They would count as lying beyond a gap.
        self.apply_removals(effects);
        self.remove_fully_pruned_logs();

        // Announce any part of the batch that did reach the disk. It is no longer pushed.
        let grown: Vec<LogId> = self
            .logs
            .durable_heights()
            .filter(|(log, height)| *height > before.get(log).copied().unwrap_or(0))
            .map(|(log, _)| log)
            .collect();
        self.announce_logs(now, &grown);

        for (entry, ingress) in failed.batch.entries.iter().zip(failed.ingress) {
            let log = entry.header().log;
            let seq = entry.header().seq;
            if let Some(peer) = ingress.peer().filter(|_| !self.has_entry(&log, seq)) {
                self.fetcher().record_unsaved(peer, log, seq.0);
            }
        }

        // The dropped entries are requested again by the next full anti-entropy pass.
        self.writes.retry = Some(now.mono.plus(RETRY_MS));
        self.fetcher().drop_requests();
        self.forks.queue_deferred_lookups(&self.logs);
        self.fetch.clear_responses();
    }

    /// Rejects the local publications that have not been signed yet. Entries from other nodes remain staged for the
    /// next flush.
    pub fn reject_publications(&mut self, effects: &mut Vec<Effect>) {
        self.writes.outbox.reject_all(effects);
    }

    /// Starts a new incarnation, and stages it for the next batch.
    pub(crate) fn begin_incarnation(
        &mut self,
        reason: IncarnationReason,
        effects: &mut Vec<Effect>,
    ) {
        self.identity
            .begin_incarnation(self.trust.charter().term(self.identity.member()));
        self.writes.incarnation = Some(reason);
        effects.push(Effect::Event(Event::NewIncarnation {
            incarnation: self.identity.incarnation(),
            reason,
        }));
    }

    /// Sets whether the store accepts writes, which is advertised to other nodes. Catch-up pauses while the store is
    /// read-only.
    pub fn set_writable(&mut self, writable: bool) {
        if writable != self.writes.is_writable() {
            self.gossip.schedule.state_changed();
            if writable {
                self.fetch.invalidate_plan();
                self.forks.strays.reset_backoff();
            }
        }

        self.writes.is_read_only = !writable;
        if !writable {
            // The responses could not be stored.
            self.fetcher().drop_requests();
        }
    }
}
