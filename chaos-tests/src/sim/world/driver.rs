//! What a node does for its core: writes, tells, answers; and what it makes of frames that come in.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use vatra_model::wire::Message;
use vatra_model::{CheckedEntry, Class, codec};
use vatra_node::core::local::LocalResult;
use vatra_node::core::{CoreInput, NodeCore, Output, Request};
use vatra_replica::{Batch, Input, Now};
use vatra_store::ReadOnlyReason;

use crate::sim::checks::{o4_no_panic, p2_durability, s5_forks};
use crate::sim::disk::Keep;
use crate::sim::injected_bugs::Bug;
use crate::sim::network::{CONTROL, Frame};
use crate::sim::node::{Portion, entry_bytes, frames_of};
use crate::sim::signatures::Fidelity;
use crate::sim::sizes::packed_bytes;
use crate::sim::world::{Event, World};

/// After an error an engine takes no writes until it was opened again.
const REFUSES_US: u64 = 1_000_000;
/// Pushes that are remembered for each peer.
const PUSHED_MAX: usize = 20;
/// Portions of an answer that may be in a lane's queue at once.
const PORTIONS_QUEUED_MAX: usize = 2;

pub(crate) fn lane_of(class: Class) -> usize {
    class as usize + 1
}

impl World {
    /// A node has its next round, with all that has happened to it.
    pub(crate) fn round(&mut self, index: usize) {
        let inputs = std::mem::take(&mut self.nodes[index].inputs);
        if inputs.iter().any(|input| matches!(input, CoreInput::Replica(Input::LinkUp { .. }))) {
            self.nodes[index].before_hello = p2_durability::BeforeHello::of(&self.nodes[index]);
        }
        let what = inputs.last().map_or("a round", o4_no_panic::name);
        let Some(outputs) = self.run_core(index, what, |core, now| core.round(now, inputs)) else { return };
        let stored = outputs.iter().find_map(|output| match output {
            Output::Stored(batch) => Some(batch.clone()),
            _ => None,
        });
        match stored {
            Some(batch) => self.begin_sync(index, batch, outputs),
            None => {
                self.nodes[index].disk.sync();
                self.carry_out(index, outputs);
                self.work_on_backlog(index);
            }
        }
    }

    /// A node goes on with what it left for later.
    fn work_on_backlog(&mut self, index: usize) {
        let Some(outputs) = self.run_core(index, "its backlog", NodeCore::work_on_backlog) else { return };
        self.nodes[index].disk.sync();
        self.carry_out(index, outputs);
        self.repair_soon(index);
    }

    /// Has a core do something, on a disk that may fail; `None` if there is none, or it panicked.
    fn run_core(
        &mut self,
        index: usize,
        what: &str,
        work: impl FnOnce(&mut NodeCore, Now) -> Vec<Output>,
    ) -> Option<Vec<Output>> {
        let fails = self.now_us < self.nodes[index].refuses_until_us || self.write_fails(index);
        let now_us = self.now_us;
        let node = &mut self.nodes[index];
        let now = node.now(now_us);
        let core = node.core.as_mut()?;
        let refused = node.disk.refused_count();
        if fails {
            node.disk.fail_writes(Some(ReadOnlyReason::Io));
        }
        let worked = catch_unwind(AssertUnwindSafe(|| {
            let outputs = work(core, now);
            (outputs, core.deadline(now))
        }));
        let refused = node.disk.refused_count() - refused;
        if fails {
            node.disk.fail_writes(node.disk.is_full.then_some(ReadOnlyReason::Full));
            if refused > 0 {
                node.refuses_until_us = node.refuses_until_us.max(now_us + REFUSES_US);
            }
        }
        let trouble = if node.disk.is_full { "full_disks" } else { "write_errors" };
        self.tally.bite_times(trouble, refused);
        match worked {
            Ok((outputs, deadline)) => {
                self.schedule_tick(index, deadline.0.max(now.mono.0 + 1) * 1000);
                Some(outputs)
            }
            Err(panic) => {
                self.violation(o4_no_panic::describe(index, what, panic.as_ref()));
                // Whatever it wanted done before is not done.
                self.crash(index, Keep::Nothing);
                None
            }
        }
    }

    /// A round has written a batch: what follows from it waits until that is durable.
    fn begin_sync(&mut self, index: usize, batch: Arc<Batch>, outputs: Vec<Output>) {
        let run = self.nodes[index].run;
        let (low, high) = self.nodes[index].slow_sync_us.unwrap_or(self.setup.sync_us);
        self.tally.bite_times("slow_syncs", u64::from(self.nodes[index].slow_sync_us.is_some()));
        let wait = self.fault_chance.between(low, high);
        let own = self.nodes[index].key();
        for entry in &batch.entries {
            let place = (entry.header().log, entry.header().seq.0);
            let known = self.ledger.get(&place).is_some_and(|hashes| hashes.contains(&entry.hash()));
            if !known && self.nodes[index].replica().is_some_and(|replica| replica.is_own(&place.0)) {
                self.ledger.entry(place).or_default().insert(entry.hash());
            } else if !known {
                let (log, seq) = place;
                self.violation(format!("node {index} ({own}) writes {log}/{seq}, which no node signed"));
            }
        }
        self.nodes[index].disk.write(batch);
        let outputs = self.carry_out_early(index, outputs);
        self.nodes[index].outputs = Some(outputs);
        self.schedule(self.now_us + wait, Event::Synced { node: index, run });
    }

    pub(crate) fn synced(&mut self, index: usize, run: u64) {
        if self.nodes[index].run != run || self.nodes[index].core.is_none() {
            return;
        }
        if self.nodes[index].is_paused {
            return self.nodes[index].deferred.push(Event::Synced { node: index, run });
        }
        let Some(batch) = self.nodes[index].disk.sync() else { return };
        let key = self.nodes[index].key();
        for entry in &batch.entries {
            let (log, seq) = (entry.header().log, entry.header().seq.0);
            self.history.note(self.now_us, index, &entry.hash().0);
            if batch.mended.contains(&entry.hash()) {
                continue;
            }
            let origin = self.nodes[index].disk.durable().origin(&log);
            if origin.is_some_and(|(_, origin)| origin == key) {
                self.tally.written += 1;
                if let Some(fork) = s5_forks::of_own(self, index, (log, seq), entry.hash()) {
                    self.violation(fork);
                }
                self.delays.written(index, self.now_us, (log, seq));
            } else {
                self.tally.deliveries += 1;
                self.tally.delivered_bytes += entry_bytes(entry) as u64;
                self.delays.delivered(index, self.now_us, (log, seq));
            }
            if self.nodes[index].disk.durable().entry(log, seq, entry.hash()).is_none() {
                self.violation(format!("node {index} lost {log}/{seq} between write and sync"));
            }
            if self.setup.views {
                self.nodes[index].show(entry);
            }
        }
        for fork in &batch.forks {
            self.tally.forks += 1;
            self.history.note(self.now_us, index, &fork.log.0);
        }
        let outputs = self.nodes[index].outputs.take().unwrap_or_default();
        if !(self.is_planted(Bug::DurableNeverTold) && batch.id.is_multiple_of(7)) {
            self.carry_out(index, outputs);
        }
        self.work_on_backlog(index);
        self.round(index);
    }

    /// Does what a round came to.
    pub(crate) fn carry_out(&mut self, index: usize, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Stored(_) | Output::Imported { .. } => {}
                Output::Readers(news) => self.watch.subscribers[index].receive(&news.events),
                Output::Send { peer, message } => {
                    let Some(to) = self.index_of(index, &peer) else { continue };
                    self.send(index, to, message);
                }
                Output::Push { peers, class, entries } => {
                    let entries = self.pushed_by(index, entries);
                    for peer in peers {
                        let Some(to) = self.index_of(index, &peer) else { continue };
                        self.push(index, to, class, &entries);
                    }
                }
                Output::Serve { peer, request } => {
                    let Some(to) = self.index_of(index, &peer) else { continue };
                    match request {
                        Request::Range(want) => self.serve(index, to, lane_of(want.classes.answered_as()), want),
                        Request::Strays { request, log, items } => self.serve_strays(index, to, request, log, &items),
                    }
                    self.pump(index, to);
                }
                Output::Answered { call, results } => self.answered(index, call, results),
                Output::Close { peer, .. } => {
                    let Some(to) = self.index_of(index, &peer) else { continue };
                    let until = self.now_us + 30_000_000;
                    if let Some(link) = self.link_mut(index, to) {
                        link.banned_until = until;
                    }
                    self.side_down(index, to);
                }
                Output::TrustChanged => {
                    let retracted = self.nodes[index].apply_charter(&self.setup);
                    self.tally.bite_times("retracted", retracted as u64);
                    self.remember_evidence(index);
                    self.close_strangers(index);
                }
                Output::Event(event) => self.note(index, event),
            }
        }
    }

    /// Somebody who asked for something hears what became of it.
    fn answered(&mut self, index: usize, call: u64, results: Vec<LocalResult>) {
        self.nodes[index].pending.remove(&call);
        for result in results {
            match result {
                Ok(receipt) => {
                    self.tally.acknowledged += 1;
                    self.watch.answered(index, call, self.now_us);
                    self.watch.recoveries[index].acknowledge();
                    let (log, seq, node) = (receipt.log, receipt.seq, &mut self.nodes[index]);
                    match node.disk.durable().hash(log, seq.0) {
                        Some(hash) => drop(node.acknowledged.insert((log, seq.0, hash))),
                        None => {
                            self.violations
                                .push(format!("node {index} acknowledged {log}/{seq} before it was durable (P2)"));
                        }
                    }
                }
                Err(error) => {
                    self.tally.refused += 1;
                    self.refused(index, call, &error);
                }
            }
        }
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
        let Some(message) = self.rewrite(index, to, message) else { return };
        let told_before = self.nodes[index].tells_again(&message);
        if self.is_honest(index)
            && !told_before
            && let Some(early) = p2_durability::in_message(&self.nodes[index], &message)
        {
            self.violation(format!("node {index} tells {} before it is durable: {early} (P2)", kind(&message)));
        }
        self.tally.message(kind(&message));
        self.watch.asking.entry((index, to)).or_default().sent(&message);
        let frame = self.encode(message);
        self.tally.control_bytes += frame.bytes() as u64;
        if !self.send_frame(index, to, CONTROL, frame) && self.is_up(index, to) {
            // Control must not have holes: the link starts anew.
            self.side_down(index, to);
        }
    }

    fn push(&mut self, index: usize, to: usize, class: Class, entries: &[Arc<CheckedEntry>]) {
        let class = if self.is_planted(Bug::FlashBehindBulk) { Class::Bulk } else { class };
        for group in frames_of(entries) {
            let pushed = self.nodes[index].pushed.entry(to).or_default();
            pushed.extend(group.iter().cloned());
            while pushed.len() > PUSHED_MAX {
                pushed.pop_front();
            }
            if !self.send_entries(index, to, None, lane_of(class), &group) && self.is_up(index, to) {
                self.tally.shed += 1;
                let peer = self.nodes[to].key();
                self.inbox.push_back((index, Input::Shed { peer }));
            }
        }
    }

    /// Frames entries and queues them; `false` if the lane is full or the link is down.
    pub(crate) fn send_entries(
        &mut self,
        index: usize,
        to: usize,
        request: Option<u32>,
        lane: usize,
        entries: &[Arc<CheckedEntry>],
    ) -> bool {
        if let Some(early) = p2_durability::in_entries(&self.nodes[index], entries) {
            self.violation(format!("node {index} sends an entry before it is durable: {early} (P2)"));
        }
        let node = &mut self.nodes[index];
        let Some(core) = &node.core else { return false };
        let replica = core.replica();
        let told = node.told.entry((to, lane)).or_default();
        let plain = entries.iter().map(|entry| entry.entry());
        let mut frame = told.frame(request, plain, |log| replica.descriptor(log).cloned());
        let after = frame.runs.iter().any(|run| !told.knows(&run.log)).then(|| {
            let mut after = told.clone();
            after.sent(&frame);
            after
        });
        self.hollow_out(index, &mut frame);
        self.rename_owners(index, &mut frame);
        let frame = self.encode(Message::Entries(frame));
        if !self.send_frame(index, to, lane, frame) {
            return false;
        }
        self.tally.message(if request.is_some() { "answer" } else { "push" });
        if let Some(after) = after {
            self.nodes[index].told.insert((to, lane), after);
        }
        true
    }

    /// Puts what waits of answers into their lanes, as far as there is room.
    pub(crate) fn pump(&mut self, index: usize, to: usize) {
        if self.nodes[index].is_paused {
            return;
        }
        for lane in 1..crate::sim::network::LANES {
            while self.is_up(index, to) && self.pipe(index, to).queued(lane) < PORTIONS_QUEUED_MAX {
                let waiting = self.nodes[index].serving.get(&(to, lane)).and_then(|portions| portions.front());
                let Some(portion) = waiting.cloned() else { break };
                let sent = match portion {
                    Portion::Entries(request, entries) => self.send_entries(index, to, Some(request), lane, &entries),
                    Portion::Done { request, more } => {
                        let message = Message::Done { request, more };
                        self.tally.message(kind(&message));
                        let frame = self.encode(message);
                        self.send_frame(index, to, lane, frame)
                    }
                };
                if !sent {
                    break;
                }
                if let Some(portions) = self.nodes[index].serving.get_mut(&(to, lane)) {
                    portions.pop_front();
                }
            }
        }
    }

    /// The mesh closes links to nodes that are no longer admitted.
    fn close_strangers(&mut self, index: usize) {
        for peer in self.peers_of(index) {
            let key = self.nodes[peer].key();
            let admitted = self.nodes[index].replica().is_some_and(|r| r.trust().node(&key).is_some());
            if !admitted && self.is_up(index, peer) {
                self.side_down(index, peer);
            }
        }
    }
}

/// The name of a message's kind.
pub(crate) fn kind(message: &Message) -> &'static str {
    match message {
        Message::Hello(_) => "hello",
        Message::WantCharter { .. } => "want charter",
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
        Message::Refused { .. } => "refused",
        Message::Site { .. } => "site",
    }
}
