//! Ingestion of received entries and heights: validation against the log, staging, and progress accounting.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_model::certificate::SignedCertificate;
use vatra_model::wire::{Want, WantClasses};
use vatra_model::{CheckedEntry, Class, LogId, NodeKey};

use crate::fetch::accepted_height;
use crate::input::{Effect, Event, IncarnationReason, Now, Reject};
use crate::log::InsertOutcome;
use crate::peer::AHEAD_OF_REQUEST;
use crate::replica::Replica;
use crate::trust::CheckedLog;
use crate::writes::{Ingress, Placement};

/// Approximate size of an entry in a frame excluding its changes (signature and compacted header), in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 100;

/// The outcome of ingesting entries that arrived together.
#[derive(Default)]
struct Tally {
    /// Number of entries that this node did not have.
    new: u64,
    /// Number of entries that count as delivered by the file or the request.
    counted: u64,
    /// The sequence number after the highest counted entry.
    next: u64,
}

impl Tally {
    fn count(&mut self, entry: &CheckedEntry) {
        self.counted += 1;
        self.next = self.next.max(entry.header().seq.0.saturating_add(1));
    }
}

impl Replica {
    pub(crate) fn handle_entries(
        &mut self,
        now: Now,
        peer: Option<NodeKey>,
        request: Option<u32>,
        logs: Vec<CheckedLog>,
        mut entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) {
        // A node whose disk was rolled back learns that from a frontier. Until then, it would pass an alert to sinks that
        // have since been removed. Catch-up fetches these entries.
        if request == Some(AHEAD_OF_REQUEST) && !self.has_compared_own_log {
            entries.retain(|entry| entry.header().class != Class::Flash);
        }

        let received = entries.len() as u64;
        let received_bytes = entries.iter().map(|entry| entry_bytes(entry)).sum();
        let (entries, pruned) = self.register_logs(peer, logs, entries, effects);

        if !self.writes.can_write() {
            // The entries cannot be stored now. They are requested again once writes succeed.
            if let Some(peer) = peer {
                for entry in &entries {
                    self.fetcher()
                        .record_unsaved(peer, entry.header().log, entry.header().seq.0);
                    self.fetcher().hold_statements(peer, entry);
                }
            }
            return;
        }

        for (sender, entry) in std::mem::take(&mut self.fetch.held_statements) {
            let held = [entry];
            self.learn_statements(&held, effects);
            self.ingest_entries(now, &held, Ingress::Pushed(sender), None, effects);
        }

        self.learn_statements(&entries, effects);
        let requested = peer
            .and_then(|peer| self.peers.get(&peer)?.requests.get(request?))
            .map(|requested| requested.want);
        let ingress = match (peer, request) {
            (None, _) => Ingress::File,
            (Some(peer), None) => Ingress::Pushed(peer),
            (Some(peer), Some(_))
                if requested.is_some_and(|want| {
                    matches!(want.classes, WantClasses::Routine | WantClasses::Expedited)
                }) =>
            {
                Ingress::Expedited(peer)
            }
            (Some(peer), Some(_)) => Ingress::Fetched(peer),
        };

        self.stranded.record_unsolicited(now, request, &entries);

        if let (Some(peer), Some(request)) = (peer, request)
            && entries.iter().any(|entry| is_requested(requested, entry))
        {
            self.fetcher().record_delivery(now, &peer, request);
        }

        let tally = self.ingest_entries(now, &entries, ingress, requested, effects);

        if let Some(peer) = peer {
            for entry in &entries {
                self.fetcher().note_dependencies(now, peer, entry);
            }
            self.fetcher().request_dependencies(now, effects);
        }

        match (peer, request) {
            (None, _) => effects.push(Effect::Event(Event::FileImported {
                new: tally.new,
                duplicates: pruned + tally.counted - tally.new,
            })),
            (Some(peer), Some(request)) => {
                if let Some(peer) = self.peers.get_mut(&peer) {
                    if requested.is_some_and(|want| !want.classes.is_urgent()) {
                        peer.is_serving_bulk = entries
                            .iter()
                            .any(|entry| entry.header().class == Class::Bulk);
                    }
                    peer.requests.record_progress(
                        now.mono,
                        request,
                        tally.counted,
                        tally.next,
                        received,
                        received_bytes,
                    );
                }
            }
            (Some(_), None) => {}
        }
    }

    /// Ingests entries that arrived together. `requested` is the open request that they answer, if any.
    fn ingest_entries(
        &mut self,
        now: Now,
        entries: &[Arc<CheckedEntry>],
        ingress: Ingress,
        requested: Option<Want>,
        effects: &mut Vec<Effect>,
    ) -> Tally {
        let peer = ingress.peer();
        let mut tally = Tally::default();
        for entry in entries {
            let header = *entry.header();
            if let Some(state) = peer.and_then(|peer| self.peers.get_mut(&peer)) {
                state.heights.record_entry(header.log, header.seq.0);
            }

            let is_below = self
                .logs
                .get(&header.log)
                .is_some_and(|state| header.seq.0 < state.accepted().height);
            match self.ingest_entry(now, entry, ingress, effects) {
                Ok(InsertOutcome::Suspect) if !is_below => {}
                // The entry is not stored and may have been dropped, so do not count it: the file must be imported
                // again.
                Ok(InsertOutcome::Deferred) if peer.is_none() => {}
                Ok(outcome) => {
                    if matches!(outcome, InsertOutcome::New | InsertOutcome::Stray) {
                        tally.new += 1;
                    }
                    if peer.is_none() || is_requested(requested, entry) {
                        tally.count(entry);
                    }
                }
                Err(reject) => {
                    // The peer did deliver the entry, so the request must not be repeated from the same point.
                    if matches!(reject, Reject::Quota(_)) && is_requested(requested, entry) {
                        tally.count(entry);
                    }
                    effects.push(Effect::Event(Event::Rejected { peer, reject }));
                }
            }
        }

        tally
    }

    /// Registers the logs that `entries` belong to, if they are new.
    ///
    /// Returns the entries whose logs were not rejected, and the number of entries dropped because they are pruned.
    fn register_logs(
        &mut self,
        peer: Option<NodeKey>,
        logs: Vec<CheckedLog>,
        mut entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) -> (Vec<Arc<CheckedEntry>>, u64) {
        let reject = |reject| Effect::Event(Event::Rejected { peer, reject });

        // Do not let a lagging peer resurrect a fully pruned log.
        let is_pruned = |entry: &CheckedEntry| {
            let mut of_entry = logs.iter().filter(|log| log.id == entry.header().log);
            of_entry.any(|log| {
                self.removals()
                    .for_member(log.certificate.member)
                    .pruned
                    .has_entry(log.id, entry.header().seq.0)
            })
        };
        let pruned = entries
            .extract_if(.., |entry| {
                self.logs.get(&entry.header().log).is_none() && is_pruned(entry)
            })
            .count();

        let with_entries: BTreeSet<LogId> =
            entries.iter().map(|entry| entry.header().log).collect();
        let mut rejected_logs = BTreeSet::new();
        let mut may_write_nothing = BTreeSet::new();

        // Descriptors are unsigned and any node can forge them, so register only logs that come with a signed entry.
        for log in logs {
            if !with_entries.contains(&log.id) {
                continue;
            }

            let id = log.id;
            let certificate = log.descriptor.certificate.clone();
            match self.register_log(log) {
                Ok(()) if self.has_written(&id) && self.learn_from(&certificate) => {
                    effects.push(Effect::TrustChanged)
                }
                Ok(()) => {}
                Err(Reject::NotEntitled { .. }) => {
                    may_write_nothing.insert(id);
                }
                Err(rejection) => {
                    // Report the rejection once per log rather than per entry.
                    effects.push(reject(rejection));
                    rejected_logs.insert(id);
                }
            }
        }

        let mut admitted = Vec::with_capacity(entries.len());
        for entry in entries {
            let log = entry.header().log;
            let seq = entry.header().seq.0;
            if may_write_nothing.contains(&log) {
                effects.push(reject(Reject::NotEntitled { log, seq }));
            } else if !rejected_logs.contains(&log) {
                admitted.push(entry);
            }
        }

        (admitted, pruned as u64)
    }

    /// Adds an entry to its log and stages it if it is new, or uses it to repair a corrupt entry.
    pub(crate) fn ingest_entry(
        &mut self,
        now: Now,
        entry: &Arc<CheckedEntry>,
        ingress: Ingress,
        effects: &mut Vec<Effect>,
    ) -> Result<InsertOutcome, Reject> {
        if self
            .logs
            .get(&entry.header().log)
            .is_some_and(|state| state.removals.permits_omissions(entry))
            && let Some(found) = self.fetch.repair.accept_replacement(now.mono, entry)
        {
            for entry in found {
                self.writes.stage(entry, ingress, Placement::Repair);
            }
            return Ok(InsertOutcome::Repair);
        }

        let header = *entry.header();
        if let Some(state) = self.logs.get(&header.log) {
            let is_complete = state.removals.permits_omissions(entry);
            if self.fetch.refetch.is_wanted(state, entry) {
                // A peer that has deleted the same bytes sends an incomplete copy, which is not misbehaviour.
                if !is_complete {
                    return Ok(InsertOutcome::Duplicate);
                }
                self.writes
                    .stage(entry.clone(), ingress, Placement::Refetch);
                return Ok(InsertOutcome::Repair);
            }

            if !is_complete
                && !state.contains(header.seq.0)
                && state.member() == self.identity.member()
            {
                self.logs.record_omissions(entry);
            }
        }

        let before = accepted_height(self.logs.get(&header.log));
        self.logs.check_quota(entry)?;
        let accepted = self.logs.insert(entry)?;
        self.fetch.log_changed(header.log);

        if matches!(ingress, Ingress::Pushed(_))
            && accepted_height(self.logs.get(&header.log)) > before
        {
            self.logs.record_growth(&header.log, now.mono);
        }

        if before == 0 && self.learn_writer(&header.log) {
            effects.push(Effect::TrustChanged);
        }

        match accepted {
            InsertOutcome::New | InsertOutcome::Stray => {
                if self.is_own(&header.log) {
                    // An entry of our current log that we did not have proves that this store is stale.
                    self.begin_incarnation(IncarnationReason::StaleStore, effects);
                }

                self.identity.observe(header.hlc, now);
                let placement = if accepted == InsertOutcome::Stray {
                    Placement::Stray
                } else {
                    Placement::InPlace
                };

                self.logs.charge_staged(entry);
                self.writes.stage(entry.clone(), ingress, placement);
            }
            InsertOutcome::Suspect => self.forks.add_suspect(entry.clone(), effects),
            InsertOutcome::Duplicate | InsertOutcome::Deferred | InsertOutcome::Repair => {}
        }

        self.forks.check_broken_chain(&header.log, &mut self.logs);
        Ok(accepted)
    }

    /// Trusts the certificate of a log's origin once the log has a contiguous entry. Returns whether the trust state
    /// changed.
    ///
    /// A member can certify a key without its holder's consent. A signed entry shows consent, because it names the log
    /// ID and therefore the member.
    pub(crate) fn learn_writer(&mut self, log: &LogId) -> bool {
        let Some(state) = self.logs.get(log) else {
            return false;
        };
        let certificate = state.checked.descriptor.certificate.clone();
        self.has_written(log) && self.learn_from(&certificate)
    }

    fn has_written(&self, log: &LogId) -> bool {
        self.logs
            .get(log)
            .is_some_and(|state| state.accepted().height > 0)
    }

    fn learn_from(&mut self, certificate: &[u8]) -> bool {
        let certificate = SignedCertificate::decode(certificate);
        certificate.is_ok_and(|certificate| self.trust.learn_from_node(&certificate) == Ok(true))
    }

    /// Records the heights that a peer announced, and checks them against our own logs.
    pub(crate) fn learn_peer_heights(
        &mut self,
        now: Now,
        peer: NodeKey,
        heights: impl IntoIterator<Item = (LogId, u64)>,
        effects: &mut Vec<Effect>,
    ) {
        let heights: Vec<(LogId, u64)> = heights.into_iter().collect();
        self.fetcher()
            .learn_heights(now, peer, heights.iter().copied());
        for (log, height) in heights {
            self.check_own_height(log, height, effects);
        }
    }

    /// Starts a new incarnation if another node reports more of our current log than we have, which implies a stale
    /// store.
    ///
    /// Heights can be forged, so this happens only once per run. After that, only the entries themselves are proof.
    pub(crate) fn check_own_height(&mut self, log: LogId, height: u64, effects: &mut Vec<Effect>) {
        let is_more = height.min(self.logs.end(&log)) > accepted_height(self.logs.get(&log));
        if is_more && self.is_own(&log) && self.identity.trusts_unproven_height() {
            self.begin_incarnation(IncarnationReason::StaleStore, effects);
        }
    }
}

/// Returns whether `entry` lies in the range that `requested` asks for.
fn is_requested(requested: Option<Want>, entry: &CheckedEntry) -> bool {
    let header = entry.header();
    requested
        .is_some_and(|want| want.log == header.log && (want.from..want.to).contains(&header.seq.0))
}

/// Returns the approximate number of bytes that an entry uses of a request's budget.
pub(crate) fn entry_bytes(entry: &CheckedEntry) -> u64 {
    u64::from(entry.header().changes_len) + ENTRY_OVERHEAD_BYTES
}
