//! The simulated runtime of a node: runs the core's rounds, syncs their batches and executes their outputs.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use vatra_core::local::LocalResult;
use vatra_core::serve::ResponseFrame;
use vatra_core::{CoreInput, NodeCore, Output};
use vatra_protocol::wire::Message;
use vatra_protocol::{CheckedEntry, Class, Entry, Lane, codec};
use vatra_replica::{Batch, Input, Now};
use vatra_store::ReadOnlyReason;

use crate::checks::p9_priority::Rank;
use crate::checks::{o4_no_panic, p2_durability, s5_forks, s7_labels, s11_revocation};
use crate::disk::Keep;
use crate::injected_bugs::Bug;
use crate::network::Frame;
use crate::node::{entry_bytes, frames_of};
use crate::signatures::Fidelity;
use crate::sizes::packed_bytes;
use crate::world::{Event, World};

/// Time for which the engine rejects writes after an I/O error, until it is reopened, in microseconds.
const REOPEN_US: u64 = 1_000_000;
/// Maximum number of recent pushes remembered per peer.
const PUSHED_MAX: usize = 20;

impl World {
    /// Runs one round of the node's core with all its pending inputs.
    pub(crate) fn round(&mut self, index: usize) {
        let inputs = std::mem::take(&mut self.nodes[index].inputs);
        let is_link_up =
            |input: &CoreInput| matches!(input, CoreInput::Replica(Input::LinkUp { .. }));
        let has_link_up = inputs.iter().any(is_link_up);
        let durable = has_link_up.then(|| self.nodes[index].disk.durable().frontier());

        let mut advertised = Vec::new();
        let activity = inputs.last().map_or("a round", o4_no_panic::name);
        let quarantine = self.nodes[index].quarantine.clone();
        let outputs = self.run_core(index, activity, |core, now| {
            core.set_quarantine(quarantine);
            core.inspected_round(now, inputs, |replica, input| {
                if is_link_up(input) {
                    advertised.push(replica.frontier());
                }
            })
        });
        let Some(outputs) = outputs else {
            return;
        };

        if let Some(durable) = durable {
            self.nodes[index].hello_round = p2_durability::HelloRound {
                durable,
                advertised,
            };
        }

        let stored = outputs.iter().find_map(|output| match output {
            Output::Stored(batch) => Some(batch.clone()),
            _ => None,
        });
        match stored {
            Some(batch) => self.begin_sync(index, batch, outputs),
            None => {
                self.nodes[index].sync(&self.setup);
                self.execute_outputs(index, outputs);
                self.work_on_backlog(index);
            }
        }
    }

    /// Lets the core process its deferred work.
    fn work_on_backlog(&mut self, index: usize) {
        let Some(outputs) = self.run_core(index, "its backlog", NodeCore::work_on_backlog) else {
            return;
        };
        self.nodes[index].sync(&self.setup);
        self.execute_outputs(index, outputs);
        self.schedule_repair(index);
    }

    /// Runs `work` on the core with write faults injected, and schedules the next tick.
    ///
    /// Returns `None` if the node is down or the core panicked. A panic is an O4 violation and crashes the node.
    fn run_core(
        &mut self,
        index: usize,
        activity: &str,
        work: impl FnOnce(&mut NodeCore, Now) -> Vec<Output>,
    ) -> Option<Vec<Output>> {
        let is_read_only = self.now_us < self.nodes[index].rejects_writes_until_us;
        let fails = is_read_only || self.write_fails(index);
        let now_us = self.now_us;
        let node = &mut self.nodes[index];
        let now = node.now(now_us);
        let core = node.core.as_mut()?;
        let failed_writes = node.disk.failed_write_count();

        node.disk.fail_next_write(fails);
        if is_read_only {
            node.disk.fail_writes(Some(ReadOnlyReason::Io));
        }

        let result = catch_unwind(AssertUnwindSafe(|| {
            let outputs = work(core, now);
            (outputs, core.deadline(now))
        }));

        let failed_writes = node.disk.failed_write_count() - failed_writes;
        if fails {
            node.disk.fail_next_write(false);
            node.disk
                .fail_writes(node.disk.is_full.then_some(ReadOnlyReason::Full));

            // As in the engines' circuit breaker, a write that is rejected without an attempt does not extend the period.
            if failed_writes > 0 && !is_read_only {
                node.rejects_writes_until_us = now_us + REOPEN_US;
            }
        }

        let fault = if node.disk.is_full {
            "full_disks"
        } else {
            "write_errors"
        };
        node.failed_write_count += failed_writes;
        self.tally.count_faults(fault, failed_writes);

        match result {
            Ok((outputs, deadline)) => {
                self.schedule_tick(index, deadline.0.max(now.mono.0 + 1) * 1000);
                Some(outputs)
            }
            Err(panic) => {
                self.violation(o4_no_panic::describe(index, activity, panic.as_ref()));
                // Discard all unsynced work of the core.
                self.crash(index, Keep::Nothing);
                None
            }
        }
    }

    /// Starts syncing a batch, and withholds the round's outputs until the batch is durable.
    fn begin_sync(&mut self, index: usize, batch: Arc<Batch>, outputs: Vec<Output>) {
        let run = self.nodes[index].run;
        let (low, high) = self.nodes[index].slow_sync_us.unwrap_or(self.setup.sync_us);
        if self.nodes[index].slow_sync_us.is_some() {
            self.nodes[index].slow_sync_count += 1;
            self.tally.count_fault("slow_syncs");
        }

        let wait = self.fault_rng.between(low, high);
        let own = self.nodes[index].key();
        let mut signed = BTreeSet::new();
        for entry in &batch.entries {
            let slot = (entry.header().log, entry.header().seq.0);
            let known = self
                .ledger
                .get(&slot)
                .is_some_and(|hashes| hashes.contains(&entry.hash()));
            if !known
                && self.nodes[index]
                    .replica()
                    .is_some_and(|replica| replica.is_own(&slot.0))
            {
                self.ledger.entry(slot).or_default().insert(entry.hash());
                signed.insert(entry.hash());
            } else if !known {
                let (log, seq) = slot;
                self.violation(format!(
                    "node {index} ({own}) stores {log}/{seq}, which no node signed"
                ));
            }
        }

        for violation in s11_revocation::check_batch(self, index, &batch) {
            self.violation(violation);
        }

        self.monitor.overtaking.on_commit(index, signed);
        self.nodes[index].disk.write(batch);
        let outputs = self.execute_early_outputs(index, outputs);
        self.nodes[index].outputs = Some(outputs);
        self.schedule(self.now_us + wait, Event::Synced { node: index, run });
    }

    pub(crate) fn synced(&mut self, index: usize, run: u64) {
        if self.nodes[index].run != run || self.nodes[index].core.is_none() {
            return;
        }
        if self.nodes[index].is_paused {
            return self.nodes[index]
                .deferred
                .push(Event::Synced { node: index, run });
        }
        let Some(batch) = self.nodes[index].sync(&self.setup) else {
            return;
        };

        if batch.charter.is_some() {
            self.apply_cutoffs(index);
        }

        let key = self.nodes[index].key();
        for entry in &batch.entries {
            let log = entry.header().log;
            let seq = entry.header().seq.0;
            self.history.record(self.now_us, index, &entry.hash().0);
            if batch.repaired.contains(&entry.hash()) {
                continue;
            }

            let origin = self.nodes[index].disk.durable().origin(&log);
            if origin.is_some_and(|(_, origin)| origin == key) {
                self.tally.written += 1;
                if let Some(fork) = s5_forks::check_own_entry(self, index, (log, seq), entry.hash())
                {
                    self.violation(fork);
                }
                self.latencies.written(index, self.now_us, (log, seq));
            } else {
                self.tally.deliveries += 1;
                self.tally.delivered_bytes += entry_bytes(entry) as u64;
                if entry.header().class == Class::Flash {
                    self.tally.flash_deliveries += 1;
                    self.tally.flash_delivered_bytes += entry_bytes(entry) as u64;
                }
                self.latencies.delivered(index, self.now_us, (log, seq));
            }

            if self.nodes[index]
                .disk
                .durable()
                .entry(log, seq, entry.hash())
                .is_none()
            {
                self.violation(format!(
                    "node {index} lost {log}/{seq} between write and sync"
                ));
            }
        }

        for fork in &batch.forks {
            self.tally.forks += 1;
            self.history.record(self.now_us, index, &fork.log.0);
        }

        let outputs = self.nodes[index].outputs.take().unwrap_or_default();
        if !(self.has_bug(Bug::SyncOutputsDropped) && batch.id.is_multiple_of(7)) {
            self.execute_outputs(index, outputs);
        }

        self.work_on_backlog(index);
        self.round(index);
    }

    /// Executes the outputs of a round.
    pub(crate) fn execute_outputs(&mut self, index: usize, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Stored(_) | Output::Imported { .. } => {}
                Output::Readers(mut update) => {
                    let at = self.nodes[index].now(self.now_us()).wall;
                    if let Some(listing) = &mut self.nodes[index].listing {
                        update.apply_to(listing, at);
                    }

                    if self.has_bug(Bug::RetractionNotEmitted) {
                        update
                            .events
                            .retain(|event| !event.event_type.is_retraction());
                    }
                    if self.has_bug(Bug::LeftNotEmitted) {
                        for event in &mut update.events {
                            event.earlier = [None; 2];
                        }
                    }
                    self.monitor.subscribers[index].receive(&update.events);

                    for message in s7_labels::check_events(self, index, &update.events) {
                        self.violation(message);
                    }
                }
                Output::Send { peer, message } => {
                    let Some(to) = self.index_of(index, &peer) else {
                        continue;
                    };
                    self.send(index, to, message);
                }
                Output::Push {
                    peers,
                    lane,
                    entries,
                } => {
                    let entries = self.filter_push(index, entries);
                    for peer in peers {
                        let Some(to) = self.index_of(index, &peer) else {
                            continue;
                        };
                        self.push(index, to, lane, &entries);
                    }
                }
                Output::Serve { peer, request } => {
                    let Some(to) = self.index_of(index, &peer) else {
                        continue;
                    };
                    self.serve(index, to, request);
                    self.pump(index, to);
                }
                Output::CallCompleted { call, results } => {
                    self.on_write_response(index, call, results)
                }
                Output::Close { peer, .. } => {
                    let Some(to) = self.index_of(index, &peer) else {
                        continue;
                    };
                    let until = self.now_us + 30_000_000;
                    if let Some(link) = self.link_mut(index, to) {
                        link.banned_until = until;
                    }
                    self.close_connection(index, to);
                }
                Output::TrustChanged => {
                    self.apply_cutoffs(index);
                    self.close_unadmitted(index);
                }
                Output::Event(event) => self.record_replica_event(index, event),
            }
        }
    }

    /// Brings the node's disk model in line with the charter and the local pins of its core.
    fn apply_cutoffs(&mut self, index: usize) {
        let retracted = self.nodes[index].apply_charter(&self.setup);
        self.tally.count_faults("retracted", retracted as u64);
        self.remember_evidence(index);
    }

    /// Handles the response to a local write, and checks that an acknowledged entry is durable.
    fn on_write_response(&mut self, index: usize, call: u64, results: Vec<LocalResult>) {
        self.nodes[index].pending.remove(&call);
        for result in &results {
            match result {
                Ok(written) => {
                    self.tally.acknowledged += 1;
                    self.monitor.on_write_completed(index, call);
                    self.monitor.recoveries[index].acknowledge();

                    let log = written.log;
                    let seq = written.seq;
                    let node = &mut self.nodes[index];
                    match node.disk.durable().hash(log, seq.0) {
                        // A confirmation of deletions that signs nothing refers to no entry.
                        _ if !written.changed && written.position.0 == 0 => {}
                        Some(hash) => drop(node.acknowledged.insert((log, seq.0, hash))),
                        None => {
                            self.violations.push(format!(
                                "node {index} acknowledged {log}/{seq} before it was durable (P2)"
                            ));
                        }
                    }
                }
                Err(error) => {
                    self.tally.rejection += 1;
                    self.check_rejection(index, call, error);
                }
            }
        }

        let disk = self.nodes[index].disk.durable();
        let mut outcomes = Vec::new();
        for result in &results {
            if let Ok(written) = result
                && written.changed
                && let Some(hash) = disk.hash(written.log, written.seq.0)
            {
                outcomes.push(Some((written, (written.log, written.seq.0, hash))));
            } else {
                outcomes.push(None);
            }
        }

        self.monitor.intents.on_response(index, call, &outcomes);

        let author = &self.monitor.subscribers[index];
        self.monitor
            .labels
            .on_response(index, call, &results, author);
        self.nodes[index].last_response = Some((call, results));
    }

    pub(crate) fn encode(&mut self, message: Message) -> Frame {
        match self.setup.fidelity {
            Fidelity::Real => Frame::Packed(self.pack(&message)),
            Fidelity::Fast => {
                let bytes = packed_bytes(&message);
                Frame::Plain(Arc::new(message), bytes)
            }
        }
    }

    pub(crate) fn pack(&mut self, message: &Message) -> Arc<[u8]> {
        self.packer.pack(&codec::encode(message)).into()
    }

    pub(crate) fn send(&mut self, index: usize, to: usize, message: Message) {
        let Some(message) = self.rewrite(index, to, message) else {
            return;
        };

        let is_repeat = self.nodes[index].is_repeat(&message);
        if self.is_honest(index)
            && !is_repeat
            && let Some(early) = p2_durability::in_message(&self.nodes[index], &message)
        {
            self.violation(format!(
                "node {index} advertised entries in a {} message before they were durable: {early} (P2)",
                kind(&message)
            ));
        }

        self.tally.message(kind(&message));
        self.monitor
            .requests
            .entry((index, to))
            .or_default()
            .on_sent(&message);

        let frame = self.encode(message);
        self.tally.control_bytes += frame.bytes() as u64;
        if !self.send_frame(index, to, Lane::Control, None, frame) && self.is_up(index, to) {
            // The control lane must not lose messages, so close the connection and let it be redialled.
            self.close_connection(index, to);
        }
    }

    fn push(&mut self, index: usize, to: usize, lane: Lane, entries: &[Arc<CheckedEntry>]) {
        let lane = self.push_lane(lane);
        for group in frames_of(entries) {
            let pushed = self.nodes[index].pushed.entry(to).or_default();
            pushed.extend(group.iter().cloned());
            while pushed.len() > PUSHED_MAX {
                pushed.pop_front();
            }

            let rank = self.monitor.overtaking.rank_of_push(index, &group);
            let group: Vec<&Entry> = group.iter().map(|entry| entry.entry()).collect();
            if !self.send_entries(index, to, None, lane, rank, &group) && self.is_up(index, to) {
                self.tally.shed += 1;
                let peer = self.nodes[to].key();
                self.inbox.push_back((index, Input::Shed { peer }));
            }
        }
    }

    /// Encodes `entries` as one frame and queues it. Returns `false` if the lane is full or the connection is down.
    pub(crate) fn send_entries(
        &mut self,
        index: usize,
        to: usize,
        request: Option<u32>,
        lane: Lane,
        rank: Option<Rank>,
        entries: &[&Entry],
    ) -> bool {
        if let Some(early) = p2_durability::in_entries(&self.nodes[index], entries) {
            self.violation(format!(
                "node {index} sent an entry before it was durable: {early} (P2)"
            ));
        }
        let node = &mut self.nodes[index];
        let Some(core) = &node.core else { return false };
        let origins = &core.views().origins;
        let descriptors = node.sent_descriptors.entry((to, lane)).or_default();
        let mut frame = descriptors.frame(request, entries.iter().copied(), |log| {
            origins.descriptor(log)
        });
        // Update a copy, so that descriptors count as sent only if the lane accepts the frame.
        let mut after = None;
        if frame.runs.iter().any(|run| !descriptors.contains(&run.log)) {
            after.insert(descriptors.clone()).mark_sent(&frame);
        }

        self.strip_changes(index, &mut frame);
        self.rewrite_owners(index, &mut frame);
        let frame = self.encode(Message::Entries(frame));
        if !self.send_frame(index, to, lane, rank, frame) {
            return false;
        }
        self.tally
            .message(if request.is_some() { "answer" } else { "push" });
        if let Some(after) = after {
            self.nodes[index].sent_descriptors.insert((to, lane), after);
        }
        true
    }

    /// Moves queued response frames into their lanes, as far as capacity allows.
    pub(crate) fn pump(&mut self, index: usize, to: usize) {
        if self.nodes[index].is_paused {
            return;
        }

        for lane in Lane::ALL {
            while self.is_up(index, to) {
                let waiting = self.nodes[index]
                    .serving
                    .get(&(to, lane))
                    .and_then(|frames| frames.front());
                let Some((frame, rank)) = waiting.cloned() else {
                    break;
                };
                let sent = match frame {
                    ResponseFrame::Entries {
                        request, entries, ..
                    } => {
                        let entries = Vec::from_iter(&entries);
                        self.send_entries(index, to, Some(request), lane, Some(rank), &entries)
                    }
                    ResponseFrame::Done { request, more } => {
                        let message = Message::Done { request, more };
                        self.tally.message(kind(&message));
                        let frame = self.encode(message);
                        self.send_frame(index, to, lane, None, frame)
                    }
                };

                if !sent {
                    break;
                }

                if let Some(frames) = self.nodes[index].serving.get_mut(&(to, lane)) {
                    frames.pop_front();
                }
            }
        }
    }

    /// Closes the connections to nodes that are no longer admitted, as the transport does.
    fn close_unadmitted(&mut self, index: usize) {
        for peer in self.peers_of(index) {
            let key = self.nodes[peer].key();
            let admitted = self.nodes[index]
                .replica()
                .is_some_and(|r| r.trust().node(&key).is_some());
            if !admitted && self.is_up(index, peer) {
                self.close_connection(index, peer);
            }
        }
    }
}

/// Returns the name of the message's kind, as used in counters and the history hash.
pub(crate) fn kind(message: &Message) -> &'static str {
    match message {
        Message::Hello(_) | Message::IncompatibleHello { .. } => "hello",
        Message::CharterPart(_) => "charter part",
        Message::WantCharter { .. } | Message::WantCharterPart { .. } => "want charter",
        Message::Charter { .. } => "charter",
        Message::Frontier(_) => "frontier",
        Message::Beacon(_) => "beacon",
        Message::Have { .. } => "have",
        Message::Want(_) => "want",
        Message::Entries(_) => "entries",
        Message::Done { .. } => "done",
        Message::Fork(_) => "fork",
        Message::Probe { .. } => "probe",
        Message::Header { .. } => "header",
        Message::WantStrayList { .. } => "want stray list",
        Message::StrayList(_) => "stray list",
        Message::WantStrays { .. } => "want strays",
        Message::Resume { .. } => "resume",
        Message::Pulses { .. } => "pulses",
        Message::Rejected { .. } => "refused",
        Message::Site { .. } | Message::WantOutages { .. } | Message::Outages { .. } => "site",
        Message::Unknown { .. } => "unknown",
    }
}
