//! Ingestion of received entries and heights: validation against the log, staging, and progress accounting.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, Class, LogId, NodeKey, SeqRange};

use crate::broadcast::Exchange;
use crate::fetch::accepted_height;
use crate::gossip::Cost;
use crate::input::{Effect, Event, IncarnationReason, Now, Reject};
use crate::log::InsertOutcome;
use crate::peer::{AHEAD_OF_REQUEST, FrameProgress};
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
    /// The shortest range that contains the counted entries.
    span: Option<SeqRange>,
}

impl Tally {
    fn count(&mut self, entry: &CheckedEntry) {
        let seq = entry.header().seq.0;
        let own = SeqRange::new(seq, seq.saturating_add(1));

        self.counted += 1;
        self.span = Some(self.span.map_or(own, |span| span.hull(own)));
    }
}

/// The size of a frame as it arrived, including the entries that are then rejected.
#[derive(Clone, Copy)]
struct FrameSize {
    entries: u64,
    bytes: u64,
}

impl FrameSize {
    fn of(entries: &[Arc<CheckedEntry>]) -> FrameSize {
        FrameSize {
            entries: entries.len() as u64,
            bytes: entries.iter().map(|entry| entry_bytes(entry)).sum(),
        }
    }
}

/// The entries of a frame that remain after their logs have been registered.
struct Admitted {
    entries: Vec<Arc<CheckedEntry>>,
    /// Number of entries that were dropped because they are pruned.
    pruned: u64,
}

impl Replica {
    /// Ingests one frame of verified entries.
    ///
    /// `peer` is `None` if they were read from a file, and `request` is `None` if they were pushed.
    pub(crate) fn handle_entries(
        &mut self,
        now: Now,
        peer: Option<NodeKey>,
        request: Option<u32>,
        logs: Vec<CheckedLog>,
        mut entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) {
        self.drop_premature_flash(request, &mut entries);
        let size = FrameSize::of(&entries);

        let Admitted { entries, pruned } = self.register_logs(peer, logs, entries, effects);
        if !self.writes.can_write() {
            self.postpone_entries(peer, &entries);
            return;
        }

        // An entry with erased changes is rejected unless the statement is known, so statements come first. These
        // include the ones that arrived while the store could not be written, because a peer sends them only once.
        self.ingest_held_statements(now, effects);
        self.learn_statements(&entries, effects);

        let requested = self.requested_range(peer, request);
        let ingress = ingress_of(peer, request, requested);
        self.stranded
            .record_unsolicited(now, request, &entries, &self.logs);
        self.credit_delivery(now, peer, requested, &entries);

        let tally = self.ingest_entries(now, &entries, ingress, requested, effects);

        let Some(peer) = peer else {
            effects.push(Effect::Event(Event::FileImported {
                new: tally.new,
                duplicates: pruned + tally.counted - tally.new,
            }));
            return;
        };

        self.record_supplied(peer, &entries);

        // Dependencies are requested only now, because the same frame may have contained them.
        self.fetch_dependencies(now, peer, &entries, effects);

        if let Some(request) = request {
            self.record_response_frame(now, peer, request, &entries, size, &tally);
        }
    }

    /// Remembers which entries beyond gaps a peer has just sent, so that they are not returned to it as stranded ones.
    ///
    /// Held statements must not count: they may be from an earlier link, and the peer may have lost its store since.
    fn record_supplied(&mut self, peer: NodeKey, entries: &[Arc<CheckedEntry>]) {
        let Some(peer) = self.peers.get_mut(&peer) else {
            return;
        };

        for header in entries.iter().map(|entry| entry.header()) {
            let seq = header.seq.0;
            if self.logs.is_beyond_gap(&header.log, seq) {
                peer.stranded.record(header.log, seq, Exchange::Supplied);
            }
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

            let is_below_height = self
                .logs
                .get(&header.log)
                .is_some_and(|state| header.seq.0 < state.accepted().height);
            match self.ingest_entry(now, entry, ingress, effects) {
                // A suspect below the height is usually a duplicate whose hash is no longer in memory, and counts as
                // one. Any other suspect is not stored, so it must not count as progress.
                Ok(InsertOutcome::Suspect) if !is_below_height => {}
                // The entry is not stored and may have been dropped, so do not count it: the file must be imported
                // again.
                Ok(InsertOutcome::Deferred) if peer.is_none() => {}
                Ok(outcome) => {
                    if matches!(outcome, InsertOutcome::New | InsertOutcome::Stray) {
                        tally.new += 1;
                    }

                    // A peer must not be able to keep a request alive with entries from outside its range.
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

    /// Adds an entry to its log and stages it if it is new, or uses it to replace a stored copy.
    pub(crate) fn ingest_entry(
        &mut self,
        now: Now,
        entry: &Arc<CheckedEntry>,
        ingress: Ingress,
        effects: &mut Vec<Effect>,
    ) -> Result<InsertOutcome, Reject> {
        // The log counts a corrupt or deleted entry as stored, so insertion would never stage its replacement.
        if let Some(outcome) = self.replace_stored_entry(now, entry, ingress) {
            // The hash chain cannot vouch for every replacement. A thief of the node key could otherwise plant a content
            // key in our log, and we would seal with it after the next restart.
            let header = entry.header();
            if outcome == InsertOutcome::Repair
                && header.is_announcement()
                && self.is_own(&header.log)
            {
                self.begin_incarnation(IncarnationReason::Corrupt, effects);
            }
            return Ok(outcome);
        }

        // Insertion rejects an entry with unexplained omissions, so they must be noted first.
        self.note_omissions(entry);

        self.logs.check_quota(entry)?;
        let outcome = self.insert_into_log(now, entry, ingress, effects)?;

        match outcome {
            InsertOutcome::New => {
                self.stage_received(now, entry, ingress, Placement::InPlace, effects);
            }
            InsertOutcome::Stray => {
                self.stage_received(now, entry, ingress, Placement::Stray, effects);
            }
            InsertOutcome::Suspect => self.forks.add_suspect(entry.clone(), effects),
            InsertOutcome::Duplicate | InsertOutcome::Deferred | InsertOutcome::Repair => {}
        }

        // The entry may have closed a gap, and only now can the entries beyond it be checked against the hash chain.
        self.forks
            .check_broken_chain(&entry.header().log, &mut self.logs);
        Ok(outcome)
    }

    /// Inserts an entry into the in-memory state of its log, and records what follows from the new height.
    fn insert_into_log(
        &mut self,
        now: Now,
        entry: &CheckedEntry,
        ingress: Ingress,
        effects: &mut Vec<Effect>,
    ) -> Result<InsertOutcome, Reject> {
        let log = entry.header().log;
        let height_before = accepted_height(self.logs.get(&log));
        let outcome = self.logs.insert(entry)?;
        self.fetch.log_changed(log);

        // Catch-up waits while a log is growing. Only pushes count, or it would wait for its own responses.
        let has_grown = accepted_height(self.logs.get(&log)) > height_before;
        if has_grown && matches!(ingress, Ingress::Pushed(_)) {
            self.logs.record_growth(&log, now.mono);
        }

        if let Ingress::Pushed(sender) = ingress
            && let Some(peer) = self.peers.get_mut(&sender)
            && peer.path.cost() == Cost::Metered
        {
            peer.requests.record_push(now.mono, entry.header());
        }

        if height_before == 0 && self.learn_writer(&log) {
            effects.push(Effect::TrustChanged);
        }

        Ok(outcome)
    }

    /// Stages a received entry that this node did not have.
    fn stage_received(
        &mut self,
        now: Now,
        entry: &Arc<CheckedEntry>,
        ingress: Ingress,
        placement: Placement,
        effects: &mut Vec<Effect>,
    ) {
        let header = entry.header();
        if self.is_own(&header.log) {
            // An entry of our current log that we did not have proves that this store is stale, or that the node key is
            // stolen. Leaving the log also ensures that we never seal with a content key that the entry announces.
            self.begin_incarnation(IncarnationReason::StaleStore, effects);
        }

        self.identity.observe(header.hlc, now);
        self.logs.charge_staged(entry);
        self.writes.stage(entry.clone(), ingress, placement);
    }

    /// Uses `entry` to replace a stored copy that is corrupt, or whose bytes were deleted under a void statement.
    ///
    /// Returns `None` if no such copy awaits this entry.
    fn replace_stored_entry(
        &mut self,
        now: Now,
        entry: &Arc<CheckedEntry>,
        ingress: Ingress,
    ) -> Option<InsertOutcome> {
        let state = self.logs.get(&entry.header().log)?;
        let is_complete = state.removals.permits_omissions(entry);

        if is_complete && let Some(verified) = self.fetch.repair.accept_replacement(now.mono, entry)
        {
            for replacement in verified {
                self.writes.stage(replacement, ingress, Placement::Repair);
            }
            return Some(InsertOutcome::Repair);
        }

        if !self.fetch.refetch.is_wanted(state, entry) {
            return None;
        }

        // A peer that has deleted the same bytes sends an incomplete copy, which is not misbehaviour.
        if !is_complete {
            return Some(InsertOutcome::Duplicate);
        }

        self.writes
            .stage(entry.clone(), ingress, Placement::Refetch);
        Some(InsertOutcome::Repair)
    }

    /// Remembers the changes that a missing entry of this node's member lacks, although no statement removes them.
    fn note_omissions(&mut self, entry: &CheckedEntry) {
        let header = entry.header();
        let Some(state) = self.logs.get(&header.log) else {
            return;
        };

        // Only the member that wrote a change can erase it, so our operator cannot confirm the omissions of others.
        let is_ours = state.member() == self.identity.member();
        let is_unexplained =
            is_ours && !state.contains(header.seq.0) && !state.removals.permits_omissions(entry);

        // A statement of a later version may explain them, and then the remedy is an upgrade.
        if is_unexplained && !self.removals().has_newer(state.member()) {
            self.logs.record_omissions(entry);
        }
    }

    /// Drops the flash entries that a peer sent without a request, if this node has yet to compare its own log.
    ///
    /// A node whose disk was rolled back learns that from a frontier. Until then, it would pass these entries to
    /// consumers that have since been removed. Catch-up fetches them later.
    fn drop_premature_flash(&self, request: Option<u32>, entries: &mut Vec<Arc<CheckedEntry>>) {
        if request == Some(AHEAD_OF_REQUEST) && !self.has_compared_own_log {
            entries.retain(|entry| entry.header().class != Class::Flash);
        }
    }

    /// Registers the logs that `entries` belong to, if they are new, and drops the entries of rejected or pruned logs.
    fn register_logs(
        &mut self,
        peer: Option<NodeKey>,
        logs: Vec<CheckedLog>,
        mut entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) -> Admitted {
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

        Admitted {
            entries: admitted,
            pruned: pruned as u64,
        }
    }

    /// Arranges to recover entries that arrived from a peer while the store cannot be written.
    fn postpone_entries(&mut self, peer: Option<NodeKey>, entries: &[Arc<CheckedEntry>]) {
        let Some(peer) = peer else {
            return;
        };

        let mut fetcher = self.fetcher();
        for entry in entries {
            let header = entry.header();
            fetcher.record_unsaved(peer, header.log, header.seq.0);
            fetcher.hold_statements(peer, entry);
        }
    }

    /// Ingests the entries with statements that [`Replica::postpone_entries`] kept.
    fn ingest_held_statements(&mut self, now: Now, effects: &mut Vec<Effect>) {
        for (sender, entry) in std::mem::take(&mut self.fetch.held_statements) {
            let held = [entry];
            self.learn_statements(&held, effects);
            self.ingest_entries(now, &held, Ingress::Pushed(sender), None, effects);
        }
    }

    /// Returns the range that a frame responds to, or `None` if it matches no open request.
    fn requested_range(&self, peer: Option<NodeKey>, request: Option<u32>) -> Option<Want> {
        let peer = self.peers.get(&peer?)?;
        let open = peer.requests.get(request?)?;
        Some(open.want)
    }

    /// Restores a peer's credibility if it sent any of the requested entries, whether or not they are then accepted.
    fn credit_delivery(
        &mut self,
        now: Now,
        peer: Option<NodeKey>,
        requested: Option<Want>,
        entries: &[Arc<CheckedEntry>],
    ) {
        let (Some(peer), Some(want)) = (peer, requested) else {
            return;
        };

        if entries.iter().any(|entry| is_requested(requested, entry)) {
            self.fetcher().record_delivery(now, &peer, want.request);
        }
    }

    /// Requests the missing entries that the prioritised ones among `entries` depend on.
    fn fetch_dependencies(
        &mut self,
        now: Now,
        peer: NodeKey,
        entries: &[Arc<CheckedEntry>],
        effects: &mut Vec<Effect>,
    ) {
        let mut fetcher = self.fetcher();
        for entry in entries {
            fetcher.note_dependencies(now, peer, entry);
        }
        fetcher.request_dependencies(now, effects);
    }

    /// Updates the progress of a request, and the statistics of its link, after one frame of the response.
    fn record_response_frame(
        &mut self,
        now: Now,
        peer: NodeKey,
        request: u32,
        entries: &[Arc<CheckedEntry>],
        size: FrameSize,
        tally: &Tally,
    ) {
        let Some(peer) = self.peers.get_mut(&peer) else {
            return;
        };

        let is_bulk = |entry: &Arc<CheckedEntry>| entry.header().class == Class::Bulk;
        let frame = FrameProgress {
            entries: size.entries,
            bytes: size.bytes,
            accepted: tally.counted,
            span: tally.span,
            has_bulk: entries.iter().any(is_bulk),
        };
        peer.requests.record_progress(now.mono, request, frame);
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
        if is_more && self.is_own(&log) && self.identity.spend_trust_in_unproven_height() {
            self.begin_incarnation(IncarnationReason::StaleStore, effects);
        }
    }
}

/// Returns the way in which a frame arrived. `requested` is the open request that it answers, if any.
fn ingress_of(peer: Option<NodeKey>, request: Option<u32>, requested: Option<Want>) -> Ingress {
    let Some(peer) = peer else {
        return Ingress::File;
    };
    if request.is_none() {
        return Ingress::Pushed(peer);
    }

    match requested.map(|want| want.classes) {
        Some(WantClasses::Routine | WantClasses::Expedited) => Ingress::Expedited(peer),
        _ => Ingress::Fetched(peer),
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
