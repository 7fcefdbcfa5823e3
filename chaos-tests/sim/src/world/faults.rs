//! Fault injection for processes, disks and clocks, including cloned nodes. Partitions are in `partitions` and crashes
//! in `control`.
//!
//! Every fault that takes effect is counted by name; see [`World::fault_counts`].

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::CheckedEntry;
use vatra_replica::Input;

use crate::checks;
use crate::disk::{Backup, Disk, Image, Keep};
use crate::injected_bugs::Bug;
use crate::network::PipeCounts;
use crate::node::Node;
use crate::world::World;
use crate::world::links::Link;

/// Time that a node is allowed to resume writing after a disk fault ends, in microseconds.
pub(crate) const DISK_GRACE_US: u64 = 12_000_000;
/// Minimum and maximum sync latency of a slow disk, in microseconds.
const SLOW_SYNC_US: (u64, u64) = (500_000, 2_000_000);
/// Maximum number of entries in one simulated bundle.
const BUNDLE_ENTRIES: usize = 256;

impl World {
    /// Returns how often each fault has taken effect since the start, by name.
    #[must_use]
    pub fn fault_counts(&self) -> BTreeMap<String, u64> {
        let mut all: BTreeMap<String, u64> = self
            .tally
            .fault_counts
            .iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect();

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

    /// Returns the traffic and fault counters, summed over all links.
    #[must_use]
    pub fn pipe_counts(&self) -> PipeCounts {
        let mut sum = PipeCounts::default();
        for link in self.links.values() {
            for pipe in link.pipes.iter() {
                sum += pipe.counts;
            }
        }
        sum
    }

    /// Returns the traffic and fault counters of the link from `from` to `to`.
    #[must_use]
    pub fn pipe_counts_of(&self, from: usize, to: usize) -> PipeCounts {
        self.link(from, to)
            .map_or_else(PipeCounts::default, |link| {
                link.pipes[usize::from(from > to)].counts
            })
    }

    /// Pauses the process of `node`. It handles no events, while its clocks and the other nodes keep running.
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

    /// Resumes a paused process and delivers the events that were deferred.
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

    /// Crashes `node` and destroys its disk, including the fence. The node is empty at its next start.
    pub fn wipe(&mut self, node: usize) {
        self.crash(node, Keep::Nothing);
        self.tally.count_fault("wipes");
        self.restore(node, Backup::default());
        self.nodes[node].disk = Disk::default();
    }

    /// Starts a second node with the key of `node` and a copy of its disk, like a cloned virtual machine, and returns
    /// its index.
    ///
    /// Peers keep one connection per key, so they are connected to only one of the two at a time.
    pub fn clone_node(&mut self, node: usize) -> usize {
        let twin = self.nodes.len();
        self.tally.count_fault("clones");
        self.history.record(self.now_us, node, b"clone");

        let original = &self.nodes[node];
        let mut copy = Node::new(original.site.clone(), original.skew_ms);
        copy.disk.roll_back(original.disk.backup());
        copy.acknowledged = original.acknowledged.clone();

        // Both nodes derive their random streams from the key and the run number, so the run numbers must differ.
        copy.run = 1_000 * (twin as u64 + 1);
        self.nodes.push(copy);
        self.monitor.grow(twin);
        self.uplinks.add_clone(node, twin);
        for peer in self.peers_of(node) {
            let shape = self.pipe(node, peer).shape;
            self.links.insert(peer, twin, Link::new(shape));
        }

        self.twins
            .entry(self.nodes[node].key())
            .or_insert_with(|| vec![node])
            .push(twin);
        self.start(twin);
        twin
    }

    /// Releases `node` from its acknowledged entries that are not in `image`. Those that another node stores must still
    /// replicate back to it.
    pub(crate) fn mark_recoverable(&mut self, node: usize, image: &Image) {
        let elsewhere = checks::s1_acknowledged::stored_elsewhere(self, node);
        let is_stored = |(log, seq, hash): &checks::s1_acknowledged::EntryKey| {
            image.entry(*log, *seq, *hash).is_some()
        };
        self.recoverable
            .extend(elsewhere.into_iter().filter(|key| !is_stored(key)));
        self.nodes[node].acknowledged.retain(is_stored);
        self.reset_session(node);
    }

    /// Stops expecting lost entries that no node can serve. A revoked or retired node does not count.
    pub(crate) fn drop_unrecoverable(&mut self) {
        let charter = self.federation.charter();
        let can_serve =
            |node: &&Node| !node.is_retired && charter.admit(&node.site.certificate).is_ok();
        let nodes: Vec<&Node> = self.nodes.iter().filter(can_serve).collect();
        self.recoverable.retain(|(log, seq, hash)| {
            nodes
                .iter()
                .any(|node| node.disk.durable().entry(*log, *seq, *hash).is_some())
        });
    }

    /// Reconnects the subscriber of `node` and resumes from its cursor.
    pub(crate) fn resume_subscriber(&mut self, node: usize) {
        let skips = self.has_bug(Bug::CursorSkips);
        let subscriber = &mut self.monitor.subscribers[node];
        let node = &self.nodes[node];
        let Some(core) = &node.core else { return };
        if skips {
            subscriber.skip(node.store, core)
        } else {
            subscriber.resume(node.store, core)
        }
    }

    /// Makes the syncs of `node` slow, or restores their normal latency.
    pub fn slow_disk(&mut self, node: usize, is_slow: bool) {
        self.nodes[node].slow_sync_us = is_slow.then_some(SLOW_SYNC_US);
        self.nodes[node].degraded_until_us = if is_slow {
            u64::MAX
        } else {
            self.now_us + DISK_GRACE_US
        };
    }

    /// Makes `permille` in 1,000 writes of `node` fail with an I/O error. A value of 0 ends the fault.
    pub fn fail_writes(&mut self, node: usize, permille: u32) {
        self.nodes[node].write_errors_permille = permille;
        self.nodes[node].degraded_until_us = if permille > 0 {
            u64::MAX
        } else {
            self.now_us + DISK_GRACE_US
        };
    }

    /// Decides randomly whether the next write of `node` fails.
    pub(crate) fn write_fails(&mut self, node: usize) -> bool {
        let errors = self.nodes[node].write_errors_permille;
        let fails = errors > 0 && self.fault_rng.permille(errors);
        if fails && self.has_bug(Bug::WriteErrorIgnored) {
            self.nodes[node].disk.start_lying();
            return false;
        }
        fails
    }

    /// Starts or stops making the disk of `node` acknowledge syncs of data that a power loss would destroy.
    pub fn lie_about_writes(&mut self, node: usize, lies: bool) {
        if lies {
            let is_new = self.nodes[node].disk.start_lying();
            self.tally.count_faults("lies", u64::from(is_new));
        } else {
            self.nodes[node].disk.stop_lying();
        }
    }

    /// Discards the falsely acknowledged writes of a lying disk after a power loss.
    pub(crate) fn drop_unflushed_writes(&mut self, node: usize) {
        let Some(actual) = self.nodes[node].disk.take_platter() else {
            return;
        };

        let lost = self.nodes[node]
            .disk
            .durable()
            .entries
            .len()
            .saturating_sub(actual.entries.len());
        self.tally.count_faults("lied_entries", lost as u64);
        self.revert_disk(node, actual);
    }

    /// Steps the wall clock of `node` by `by_ms` milliseconds.
    pub fn jump_clock(&mut self, node: usize, by_ms: i64) {
        self.tally.count_fault("clock_jumps");
        self.nodes[node].skew_ms = self.nodes[node].skew_ms.saturating_add(by_ms);
    }

    /// Sets the wall clock of `node` to a time before 1970, which the node reads as the Unix epoch.
    pub fn clock_before_1970(&mut self, node: usize) {
        self.tally.count_fault("clock_jumps");
        self.nodes[node].skew_ms = i64::MIN / 4;
    }

    /// Sets the drift of the wall clock of `node` in parts per million. A negative value makes it run slow.
    pub fn drift_clock(&mut self, node: usize, ppm: i64) {
        self.tally.count_fault("clock_drifts");
        self.nodes[node].drift_ppm = ppm;
    }

    /// Transfers all log entries on the disk of `from` to `to` out of band, in bundles of limited size.
    pub fn transfer_bundles(&mut self, from: usize, to: usize) {
        if !self.nodes[to].is_running() {
            return;
        }

        self.tally.count_fault("bundles");
        let image = self.nodes[from].disk.durable();
        let entries = image.bundle_entries();
        let descriptors: Vec<_> = image
            .logs
            .values()
            .map(|row| row.descriptor.clone())
            .collect();
        for part in entries.chunks(BUNDLE_ENTRIES) {
            let Some(replica) = self.nodes[to].replica() else {
                return;
            };

            // Skip logs that the receiver does not trust, such as those of a member that it does not know.
            let logs: Vec<_> = descriptors
                .iter()
                .filter_map(|known| replica.trust().check_log(known.clone()).ok())
                .collect();
            let known =
                |entry: &&Arc<CheckedEntry>| logs.iter().any(|log| log.id == entry.header().log);
            let entries = part.iter().filter(known).cloned().collect();
            self.inbox.push_back((
                to,
                Input::Entries {
                    peer: None,
                    request: None,
                    logs,
                    entries,
                },
            ));
            self.drain();
        }
    }

    /// Returns the index of the node with `key`. If [`World::clone_node`] has duplicated the key, prefers the node
    /// connected to `from`.
    pub(crate) fn index_of(&self, from: usize, key: &vatra_protocol::NodeKey) -> Option<usize> {
        let first = self.index.get(key).copied()?;
        let Some(twins) = self.twins.get(key) else {
            return Some(first);
        };

        Some(
            twins
                .iter()
                .copied()
                .find(|twin| self.is_up(from, *twin))
                .unwrap_or(first),
        )
    }

    /// Returns whether `a` and `b` share a key, or either is already connected to a clone of the other.
    pub(crate) fn twin_is_up(&self, a: usize, b: usize) -> bool {
        let other = |node: usize, peer: usize| {
            let twins = self
                .twins
                .get(&self.nodes[peer].key())
                .map(Vec::as_slice)
                .unwrap_or_default();
            twins
                .iter()
                .any(|twin| *twin != peer && (*twin == node || self.is_up(node, *twin)))
        };
        other(a, b) || other(b, a)
    }
}
