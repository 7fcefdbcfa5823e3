//! Rows that a disk no longer gives back: how they come about, are noticed, and are mended or given up.

use std::collections::{BTreeSet, VecDeque};

use vatra_model::{Class, EntryHash, LogId, Seq};
use vatra_node::maintenance::StoreOwner;
use vatra_projection::crash_marker::CrashMarker;
use vatra_replica::Input;
use vatra_store::{PAGE_ROWS_MAX, PageLimits, Space};

use crate::sim::checks::o1_corruption;
use crate::sim::disk::Keep;
use crate::sim::injected_bugs::Bug;
use crate::sim::node::ResponseChunk;
use crate::sim::world::driver::lane_of;
use crate::sim::world::{Event, World};

/// Time until a node acts on damaged rows that are no entries, in microseconds.
const REPAIR_AFTER_US: u64 = 1_000_000;

impl World {
    /// Entries of a node's disk, some chosen by chance, can no longer be read.
    pub fn flip_bits(&mut self, node: usize, rows: usize) {
        let mut slots: Vec<(LogId, u64)> = self.nodes[node].disk.durable().entries.keys().copied().collect();
        self.fault_rng.shuffle(&mut slots);
        for slot in slots.into_iter().take(rows) {
            let bit = self.fault_rng.below(1 << 20) as usize;
            if self.nodes[node].disk.corrupt.insert(slot) {
                self.tally.count_fault("flips");
                if !self.has_bug(Bug::CorruptRowServed) {
                    self.nodes[node].disk.flip(slot, bit);
                }
            }
        }
    }

    /// The same of rows that follow from entries. The node finds them at its next look through its store.
    pub fn flip_index_bits(&mut self, node: usize, rows: usize) {
        for _ in 0..rows {
            let is_hit = self.nodes[node].disk.flip_index(&mut self.fault_rng);
            self.tally.count_faults("index_flips", u64::from(is_hit));
        }
    }

    /// A node looks through its store and finds what cannot be read. It has entries fetched again; if anything else is
    /// damaged, it makes its store anew.
    pub fn scrub(&mut self, node: usize) {
        let Some(core) = &self.nodes[node].core else { return };
        let reader = &core.views().reader;
        for space in Space::ALL {
            let mut after = None;
            loop {
                let page = reader.scrub(space, after.as_deref(), PageLimits::rows(PAGE_ROWS_MAX));
                let page = page.expect("an in-memory store is readable");
                if !page.has_more {
                    break;
                }
                after = page.last;
            }
        }
        if reader.needs_rebuild() {
            return self.repair_store(node, self.nodes[node].run);
        }
        self.nodes[node].disk.has_corrupt_index = false;
        self.inbox.push_back((node, Input::Tick));
        self.drain();
    }

    /// A node that has met damaged rows that are no entries makes its store anew, soon.
    pub(crate) fn schedule_repair(&mut self, node: usize) {
        let (run, core) = (self.nodes[node].run, &self.nodes[node].core);
        if core.as_ref().is_some_and(|core| core.views().reader.needs_rebuild()) {
            self.schedule(self.now_us + REPAIR_AFTER_US, Event::Repair { node, run });
        }
    }

    /// It does so, unless it was started again since.
    pub(crate) fn repair_store(&mut self, node: usize, run: u64) {
        if self.nodes[node].run != run || self.nodes[node].core.is_none() {
            return;
        }
        if !self.nodes[node].disk.has_corrupt_index {
            self.violation(format!("node {node} reports intact rows as corrupt (O1)"));
        }
        self.tally.count_fault("index_repairs");
        self.rebuild_store(node);
    }

    /// A node stops, makes its store anew from what it can read, and starts again.
    fn rebuild_store(&mut self, node: usize) {
        self.crash(node, Keep::Unsynced);
        // What others hold of the rest comes back.
        let unreadable = self.nodes[node].disk.unreadable.clone();
        self.drop_rows(node, unreadable);
        let stopped = &mut self.nodes[node];
        let now = stopped.now(self.now_us).wall;
        let site = &stopped.site;
        let (scheme, crash_marker) = (self.setup.scheme(), CrashMarker::default());
        let owner = StoreOwner {
            certificate: &site.certificate,
            charter: &site.charter,
            scheme,
            keys: site.sealing_keys(),
            crash_marker,
        };
        stopped.disk.repair(owner, now);
        self.start(node);
    }

    /// A node reads rows that are damaged: its store tells it so.
    fn read_corrupt(&mut self, node: usize, slots: &[(LogId, u64)]) {
        let Some(core) = self.nodes[node].core.as_ref().filter(|_| !slots.is_empty()) else { return };
        for (log, seq) in slots {
            // It is noted where it is read.
            let _ = core.views().reader.entry(*log, Seq(*seq));
        }
        self.inbox.push_back((node, Input::Tick));
    }

    /// Answers a request from a node's disk; rows that cannot be read are told and left out.
    pub(crate) fn serve(&mut self, index: usize, to: usize, lane: usize, want: vatra_model::wire::Want) {
        if self.withholds_response(index) {
            return;
        }
        let before = self.nodes[index].serving.get(&(to, lane)).map_or(0, VecDeque::len);
        let unreadable = self.nodes[index].serve(to, lane, want);
        self.check_response(index, (to, lane), before);
        self.tally.count_faults("flips_met", unreadable.len() as u64);
        self.read_corrupt(index, &unreadable);
        if self.has_bug(Bug::DuplicateResponses) {
            let _ = self.nodes[index].serve(to, lane, want);
        }
    }

    /// The same for strays.
    pub(crate) fn serve_strays(
        &mut self,
        index: usize,
        to: usize,
        request: u32,
        log: LogId,
        items: &[(u64, EntryHash)],
    ) {
        let lane = lane_of(Class::Bulk);
        let before = self.nodes[index].serving.get(&(to, lane)).map_or(0, VecDeque::len);
        self.nodes[index].serve_strays(to, lane, request, log, items);
        self.check_response(index, (to, lane), before);
    }

    /// What was just read for an answer was readable; what rots after that was read in time.
    fn check_response(&mut self, index: usize, peer_lane: (usize, usize), before: usize) {
        let node = &self.nodes[index];
        let read = node.serving.get(&peer_lane).into_iter().flat_map(|chunks| chunks.iter().skip(before));
        let entries = read.filter_map(|chunk| match chunk {
            ResponseChunk::Entries(_, entries) => Some(entries),
            ResponseChunk::Done { .. } => None,
        });
        let corrupt: Vec<String> = entries.filter_map(|entries| o1_corruption::first_corrupt(node, entries)).collect();
        for corrupt in corrupt {
            self.violation(format!("node {index} sent the corrupt row {corrupt} (O1)"));
        }
    }

    /// What a start has read and could not: it counts as missing, and peers are asked.
    pub(crate) fn drop_corrupt(&mut self, node: usize) {
        let started = &self.nodes[node];
        let Some(replica) = started.replica() else { return };
        let is_missing = |(log, seq): &&(LogId, u64)| !replica.has_entry(log, Seq(*seq));
        let missing: BTreeSet<(LogId, u64)> = started.disk.corrupt.iter().filter(is_missing).copied().collect();
        self.drop_rows(node, missing);
    }

    /// Of what cannot be read and no other of these nodes can give, no copy is left: the node starts anew without it.
    pub(crate) fn discard_irreparable(&mut self, node: usize, among: &[usize]) {
        let has = |other: usize, slot: &(LogId, u64)| {
            // Another branch of a fork is no copy.
            let (own, other) = (&self.nodes[node], &self.nodes[other]);
            let hash = own.disk.durable().hash(slot.0, slot.1);
            other.disk.durable().hash(slot.0, slot.1) == hash && !other.disk.corrupt.contains(slot)
        };
        let is_elsewhere = |slot: &(LogId, u64)| among.iter().any(|other| *other != node && has(*other, slot));
        let is_stray = |(log, seq): &(LogId, u64)| self.nodes[node].disk.durable().is_stray(log, *seq);
        let damaged = self.nodes[node].disk.corrupt.iter().copied();
        let lost: BTreeSet<_> = damaged.filter(|slot| is_stray(slot) || !is_elsewhere(slot)).collect();
        if lost.is_empty() {
            return;
        }
        self.rebuild_store(node);
    }

    /// Rows are gone for good on a disk whose node does not run.
    fn drop_rows(&mut self, node: usize, slots: BTreeSet<(LogId, u64)>) {
        let stored = &self.nodes[node].disk.durable().entries;
        let present: BTreeSet<(LogId, u64)> = slots.iter().filter(|slot| stored.contains_key(slot)).copied().collect();
        if self.has_bug(Bug::CorruptRowServed) {
            return;
        }
        self.nodes[node].disk.corrupt.retain(|slot| !slots.contains(slot));
        if present.is_empty() {
            return;
        }
        self.tally.count_faults("flips_found", present.len() as u64);
        let mut image = self.nodes[node].disk.durable().clone();
        image.entries.retain(|slot, _| !present.contains(slot));
        // What others hold must come back; what nobody else held is gone with its row.
        self.mark_recoverable(node, &image);
        self.nodes[node].disk.remove_entries(&present);
        self.drop_unrecoverable();
    }
}
