//! What goes wrong with nodes and their disks, clocks and copies. Cuts are in `cuts`, crashes in `control`.
//!
//! Whatever bites is counted by name, see [`World::bites`].

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::CheckedEntry;
use vatra_replica::Input;

use crate::sim::checks;
use crate::sim::disk::{Backup, Disk, Image, Keep};
use crate::sim::injected_bugs::Bug;
use crate::sim::network::PipeCounts;
use crate::sim::node::Node;
use crate::sim::world::World;
use crate::sim::world::links::Link;

/// After a disk's trouble a node may take so long to write again, in microseconds.
pub(crate) const DISK_GRACE_US: u64 = 12_000_000;
/// Time that a write takes on a slow disk, from and to, in microseconds.
const SLOW_SYNC_US: (u64, u64) = (500_000, 2_000_000);
/// Entries that one carried bundle holds.
const BUNDLE_ENTRIES: usize = 256;

impl World {
    /// How often each fault bit since the start, by name.
    #[must_use]
    pub fn fault_counts(&self) -> BTreeMap<String, u64> {
        let mut all: BTreeMap<String, u64> =
            self.tally.fault_counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect();
        let pipes = self.pipe_counts();
        let counted = [
            ("crashes", self.tally.crashes),
            ("lost_batches", self.tally.lost_batches),
            ("duplicates", self.tally.duplicates),
            ("lost_packets", pipes.lost),
            ("burst_losses", pipes.burst),
            ("corrupt_packets", pipes.corrupt),
            ("corrupt_frames", pipes.corrupt_deep),
            ("reordered", pipes.reordered),
            ("black_holes", pipes.black_holes),
            ("dropped_by_cut", pipes.cut),
            ("dropped_by_kill", pipes.killed),
        ];
        for (name, count) in counted.into_iter().filter(|(_, count)| *count > 0) {
            *all.entry(name.to_owned()).or_insert(0) += count;
        }
        all
    }

    /// What all lines did to what they carried.
    #[must_use]
    pub fn pipe_counts(&self) -> PipeCounts {
        let mut sum = PipeCounts::default();
        for link in self.links.values() {
            link.pipes.iter().for_each(|pipe| sum += pipe.counts);
        }
        sum
    }

    /// What the line from one node to another did to what it carried.
    #[must_use]
    pub fn pipe_counts_of(&self, from: usize, to: usize) -> PipeCounts {
        self.link(from, to).map_or_else(PipeCounts::default, |link| link.pipes[usize::from(from > to)].counts)
    }

    /// Freezes a node's process: it handles nothing, while clocks and the world go on.
    pub fn pause(&mut self, node: usize) {
        if !self.nodes[node].is_running() {
            return;
        }
        self.tally.count_fault("pauses");
        self.history.record(self.now_us, node, b"pause");
        self.nodes[node].is_paused = true;
        for peer in self.peers_of(node) {
            self.schedule_idle_timeout(peer, node);
        }
    }

    /// A frozen process goes on: what waited for it happens now.
    pub fn resume(&mut self, node: usize) {
        if !self.nodes[node].is_paused {
            return;
        }
        self.history.record(self.now_us, node, b"resume");
        self.nodes[node].is_paused = false;
        for event in std::mem::take(&mut self.nodes[node].deferred) {
            self.schedule(self.now_us, event);
        }
        self.monitor.restart_write_timers(node, self.now_us);
        self.inbox.push_back((node, Input::Tick));
        self.drain();
    }

    /// A node loses its disk, the fence too, and starts empty when it is started.
    pub fn wipe(&mut self, node: usize) {
        self.crash(node, Keep::Nothing);
        self.tally.count_fault("wipes");
        self.restore(node, Backup::default());
        self.nodes[node].disk = Disk::default();
    }

    /// A second node comes up with a copy of a node's disk and its key, as a copied virtual machine does; gives its
    /// index. Peers keep one link to each key, so the two take turns.
    pub fn clone_node(&mut self, node: usize) -> usize {
        let twin = self.nodes.len();
        self.tally.count_fault("clones");
        self.history.record(self.now_us, node, b"clone");
        let original = &self.nodes[node];
        let mut copy = Node::new(original.site.clone(), original.skew_ms);
        copy.disk.roll_back(original.disk.backup());
        copy.acknowledged = original.acknowledged.clone();
        copy.run = 1_000 * (twin as u64 + 1);
        self.nodes.push(copy);
        self.monitor.grow(twin);
        for peer in self.peers_of(node) {
            let shape = self.pipe(node, peer).shape;
            self.links.insert(peer, twin, Link::new(shape));
        }
        self.twins.entry(self.nodes[node].key()).or_insert_with(|| vec![node]).push(twin);
        self.start(twin);
        twin
    }

    /// What others hold and this image does not must come back to a node; until then it is not held to it.
    pub(crate) fn mark_recoverable(&mut self, node: usize, image: &Image) {
        let elsewhere = checks::s1_acknowledged::stored_elsewhere(self, node);
        let is_stored = |(log, seq, hash): &checks::s1_acknowledged::EntryKey| image.entry(*log, *seq, *hash).is_some();
        self.recoverable.extend(elsewhere.into_iter().filter(|key| !is_stored(key)));
        self.nodes[node].acknowledged.retain(is_stored);
        self.reset_session(node);
    }

    /// What stood on no other disk than the one that lost it, and those of nodes that nobody links any more, is gone.
    pub(crate) fn drop_unrecoverable(&mut self) {
        let charter = self.federation.charter();
        let is_admitted = |node: &&Node| charter.admit(&node.site.certificate).is_ok();
        let nodes: Vec<&Node> = self.nodes.iter().filter(is_admitted).collect();
        self.recoverable
            .retain(|(log, seq, hash)| nodes.iter().any(|node| node.disk.durable().entry(*log, *seq, *hash).is_some()));
    }

    /// A subscriber comes back to its node and reads on.
    pub(crate) fn resume_subscriber(&mut self, node: usize) {
        let skips = self.has_bug(Bug::CursorSkips);
        let (subscriber, node) = (&mut self.monitor.subscribers[node], &self.nodes[node]);
        let Some(core) = &node.core else { return };
        if skips { subscriber.skip(node.store, core) } else { subscriber.resume(node.store, core) }
    }

    /// Writes take long on a node's disk, or as long as everywhere again.
    pub fn slow_disk(&mut self, node: usize, is_slow: bool) {
        self.nodes[node].slow_sync_us = is_slow.then_some(SLOW_SYNC_US);
        self.nodes[node].degraded_until_us = if is_slow { u64::MAX } else { self.now_us + DISK_GRACE_US };
    }

    /// So many in a thousand writes of a node fail with an error; 0 ends it.
    pub fn fail_writes(&mut self, node: usize, permille: u32) {
        self.nodes[node].write_errors_permille = permille;
        self.nodes[node].degraded_until_us = if permille > 0 { u64::MAX } else { self.now_us + DISK_GRACE_US };
    }

    /// Whether a write that a node begins now fails.
    pub(crate) fn write_fails(&mut self, node: usize) -> bool {
        let errors = self.nodes[node].write_errors_permille;
        let fails = errors > 0 && self.fault_rng.permille(errors);
        if fails && self.has_bug(Bug::WriteErrorIgnored) {
            self.nodes[node].disk.start_lying();
            return false;
        }
        fails
    }

    /// A node's disk claims to have written what a loss of power will take.
    pub fn lie_about_writes(&mut self, node: usize, lies: bool) {
        if lies {
            let is_new = self.nodes[node].disk.start_lying();
            self.tally.count_faults("lies", u64::from(is_new));
        } else {
            self.nodes[node].disk.stop_lying();
        }
    }

    /// After a loss of power a disk that lied holds less than it said.
    pub(crate) fn drop_unflushed_writes(&mut self, node: usize) {
        let Some(actual) = self.nodes[node].disk.take_platter() else { return };
        let lost = self.nodes[node].disk.durable().entries.len() - actual.entries.len();
        self.tally.count_faults("lied_entries", lost as u64);
        self.revert_disk(node, actual);
    }

    /// A node's wall clock jumps by so many milliseconds.
    pub fn jump_clock(&mut self, node: usize, by_ms: i64) {
        self.tally.count_fault("clock_jumps");
        self.nodes[node].skew_ms = self.nodes[node].skew_ms.saturating_add(by_ms);
    }

    /// A node's wall clock shows a time before 1970, which a node reads as 1970.
    pub fn clock_before_1970(&mut self, node: usize) {
        self.tally.count_fault("clock_jumps");
        self.nodes[node].skew_ms = i64::MIN / 4;
    }

    /// A node's wall clock runs too fast by so many parts in a million, or too slow.
    pub fn drift_clock(&mut self, node: usize, ppm: i64) {
        self.tally.count_fault("clock_drifts");
        self.nodes[node].drift_ppm = ppm;
    }

    /// Somebody carries all entries of one node's disk to another, in files of limited size.
    pub fn transfer_bundles(&mut self, from: usize, to: usize) {
        if !self.nodes[to].is_running() {
            return;
        }
        self.tally.count_fault("bundles");
        let image = self.nodes[from].disk.durable();
        let entries: Vec<Arc<CheckedEntry>> = image.entries.values().cloned().collect();
        let descriptors: Vec<_> = image.logs.values().map(|row| row.descriptor.clone()).collect();
        for part in entries.chunks(BUNDLE_ENTRIES) {
            let Some(replica) = self.nodes[to].replica() else { return };
            // A log that the receiver does not believe, such as that of a member it has not heard of, is left out.
            let logs: Vec<_> =
                descriptors.iter().filter_map(|known| replica.trust().check_log(known.clone()).ok()).collect();
            let known = |entry: &&Arc<CheckedEntry>| logs.iter().any(|log| log.id == entry.header().log);
            let entries = part.iter().filter(known).cloned().collect();
            self.inbox.push_back((to, Input::Entries { peer: None, request: None, logs, entries }));
            self.drain();
        }
    }

    /// Nodes by index that have this key; more than one after [`World::clone_node`].
    pub(crate) fn index_of(&self, from: usize, key: &vatra_model::NodeKey) -> Option<usize> {
        let first = self.index.get(key).copied()?;
        let Some(twins) = self.twins.get(key) else { return Some(first) };
        Some(twins.iter().copied().find(|twin| self.is_up(from, *twin)).unwrap_or(first))
    }

    /// Whether one of the nodes is linked with another node that has the other's key, or they have the same.
    pub(crate) fn twin_is_up(&self, a: usize, b: usize) -> bool {
        let other = |node: usize, peer: usize| {
            let twins = self.twins.get(&self.nodes[peer].key()).map(Vec::as_slice).unwrap_or_default();
            twins.iter().any(|twin| *twin != peer && (*twin == node || self.is_up(node, *twin)))
        };
        other(a, b) || other(b, a)
    }
}
