//! Rows that a disk no longer gives back: how they come about, are noticed, and are mended or given up.

use std::collections::{BTreeSet, VecDeque};

use vatra_model::{Class, EntryHash, LogId, Seq};
use vatra_node::maintenance::Owner;
use vatra_projection::crash_marker::CrashMarker;
use vatra_replica::Input;
use vatra_store::{PAGE_ROWS_MAX, PageLimits, Space};

use crate::sim::checks::o1_corruption;
use crate::sim::disk::Keep;
use crate::sim::injected_bugs::Bug;
use crate::sim::node::Portion;
use crate::sim::world::driver::lane_of;
use crate::sim::world::{Event, World};

/// Time until a node acts on damaged rows that are no entries, in microseconds.
const REPAIR_AFTER_US: u64 = 1_000_000;

impl World {
    /// Entries of a node's disk, some chosen by chance, can no longer be read.
    pub fn flip_bits(&mut self, node: usize, rows: usize) {
        let mut places: Vec<(LogId, u64)> = self.nodes[node].disk.durable().entries.keys().copied().collect();
        self.fault_chance.shuffle(&mut places);
        for place in places.into_iter().take(rows) {
            let bit = self.fault_chance.below(1 << 20) as usize;
            if self.nodes[node].disk.damaged.insert(place) {
                self.tally.bite("flips");
                if !self.is_planted(Bug::DamagedRowServed) {
                    self.nodes[node].disk.flip(place, bit);
                }
            }
        }
    }

    /// The same of rows that follow from entries. The node finds them at its next look through its store.
    pub fn flip_index_bits(&mut self, node: usize, rows: usize) {
        for _ in 0..rows {
            let is_hit = self.nodes[node].disk.flip_index(&mut self.fault_chance);
            self.tally.bite_times("index_flips", u64::from(is_hit));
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
                let seen = reader.scrub(space, after.as_deref(), PageLimits::rows(PAGE_ROWS_MAX));
                let seen = seen.expect("a store in memory");
                if !seen.is_cut {
                    break;
                }
                after = seen.last;
            }
        }
        if reader.is_damaged_beyond_entries() {
            return self.repair_store(node, self.nodes[node].run);
        }
        self.nodes[node].disk.has_wrong_rows = false;
        self.inbox.push_back((node, Input::Tick));
        self.drain();
    }

    /// A node that has met damaged rows that are no entries makes its store anew, soon.
    pub(crate) fn repair_soon(&mut self, node: usize) {
        let (run, core) = (self.nodes[node].run, &self.nodes[node].core);
        if core.as_ref().is_some_and(|core| core.views().reader.is_damaged_beyond_entries()) {
            self.schedule(self.now_us + REPAIR_AFTER_US, Event::Repair { node, run });
        }
    }

    /// It does so, unless it was started again since.
    pub(crate) fn repair_store(&mut self, node: usize, run: u64) {
        if self.nodes[node].run != run || self.nodes[node].core.is_none() {
            return;
        }
        if !self.nodes[node].disk.has_wrong_rows {
            self.violation(format!("node {node} takes whole rows for damaged (O1)"));
        }
        self.tally.bite("index_repairs");
        self.make_store_anew(node);
    }

    /// A node stops, makes its store anew from what it can read, and starts again.
    fn make_store_anew(&mut self, node: usize) {
        self.crash(node, Keep::Unsynced);
        // What others hold of the rest comes back.
        let unreadable = self.nodes[node].disk.unreadable.clone();
        self.drop_rows(node, unreadable);
        let stopped = &mut self.nodes[node];
        let now = stopped.now(self.now_us).wall;
        let site = &stopped.site;
        let (scheme, crash_marker) = (self.setup.scheme(), CrashMarker::default());
        let owner = Owner {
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
    fn read_damaged(&mut self, node: usize, places: &[(LogId, u64)]) {
        let Some(core) = self.nodes[node].core.as_ref().filter(|_| !places.is_empty()) else { return };
        for (log, seq) in places {
            // It is noted where it is read.
            let _ = core.views().reader.entry(*log, Seq(*seq));
        }
        self.inbox.push_back((node, Input::Tick));
    }

    /// Answers a request from a node's disk; rows that cannot be read are told and left out.
    pub(crate) fn serve(&mut self, index: usize, to: usize, lane: usize, want: vatra_model::wire::Want) {
        if self.withholds_answer(index) {
            return;
        }
        let before = self.nodes[index].serving.get(&(to, lane)).map_or(0, VecDeque::len);
        let unreadable = self.nodes[index].serve(to, lane, want);
        self.check_answer(index, (to, lane), before);
        self.tally.bite_times("flips_met", unreadable.len() as u64);
        self.read_damaged(index, &unreadable);
        if self.is_planted(Bug::AnsweredTwice) {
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
        self.check_answer(index, (to, lane), before);
    }

    /// What was just read for an answer was readable; what rots after that was read in time.
    fn check_answer(&mut self, index: usize, line: (usize, usize), before: usize) {
        let node = &self.nodes[index];
        let read = node.serving.get(&line).into_iter().flat_map(|portions| portions.iter().skip(before));
        let entries = read.filter_map(|portion| match portion {
            Portion::Entries(_, entries) => Some(entries),
            Portion::Done { .. } => None,
        });
        let damaged: Vec<String> = entries.filter_map(|entries| o1_corruption::in_answer(node, entries)).collect();
        for damaged in damaged {
            self.violation(format!("node {index} sends a row that it cannot read: {damaged} (O1)"));
        }
    }

    /// What a start has read and could not: it counts as missing, and peers are asked.
    pub(crate) fn drop_damaged(&mut self, node: usize) {
        let started = &self.nodes[node];
        let Some(replica) = started.replica() else { return };
        let is_missing = |(log, seq): &&(LogId, u64)| !replica.holds(log, Seq(*seq));
        let missing: BTreeSet<(LogId, u64)> = started.disk.damaged.iter().filter(is_missing).copied().collect();
        self.drop_rows(node, missing);
    }

    /// Of what cannot be read and no other of these nodes can give, no copy is left: the node starts anew without it.
    pub(crate) fn give_up_lost(&mut self, node: usize, among: &[usize]) {
        let has = |other: usize, place: &(LogId, u64)| {
            // Another branch of a fork is no copy.
            let (own, other) = (&self.nodes[node], &self.nodes[other]);
            let hash = own.disk.durable().hash(place.0, place.1);
            other.disk.durable().hash(place.0, place.1) == hash && !other.disk.damaged.contains(place)
        };
        let is_elsewhere = |place: &(LogId, u64)| among.iter().any(|other| *other != node && has(*other, place));
        let is_stray = |(log, seq): &(LogId, u64)| self.nodes[node].disk.durable().is_stray(log, *seq);
        let damaged = self.nodes[node].disk.damaged.iter().copied();
        let lost: BTreeSet<_> = damaged.filter(|place| is_stray(place) || !is_elsewhere(place)).collect();
        if lost.is_empty() {
            return;
        }
        self.make_store_anew(node);
    }

    /// Rows are gone for good on a disk whose node does not run.
    fn drop_rows(&mut self, node: usize, places: BTreeSet<(LogId, u64)>) {
        let held = &self.nodes[node].disk.durable().entries;
        let still: BTreeSet<(LogId, u64)> = places.iter().filter(|place| held.contains_key(place)).copied().collect();
        if self.is_planted(Bug::DamagedRowServed) {
            return;
        }
        self.nodes[node].disk.damaged.retain(|place| !places.contains(place));
        if still.is_empty() {
            return;
        }
        self.tally.bite_times("flips_found", still.len() as u64);
        let mut image = self.nodes[node].disk.durable().clone();
        image.entries.retain(|place, _| !still.contains(place));
        // What others hold must come back; what nobody else held is gone with its row.
        self.owe_what_is_not_in(node, &image);
        self.nodes[node].disk.forget(&still);
        self.forget_what_is_nowhere();
    }
}
