//! Nodes that are unwell or unwilling: bad disks, copies that run beside their original, hostile members; and bundles
//! that people carry.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_model::{CheckedEntry, EntryHash};
use vatra_replica::Input;

use crate::scenario::format::quantity::{Between, Share, Span};
use crate::scenario::format::selector::Label;
use crate::scenario::format::verbs::{Damage, DiskFault};
use crate::scenario::network::FaultId;
use crate::scenario::simulated::simulation::Simulation;
use crate::sim::disk::{Image, Keep};
use crate::sim::hostile::Act;

/// Entries that are read of a bundle at once.
const IMPORT_BATCH_ENTRIES: usize = 256;

/// What a step makes a hostile member do.
#[derive(Debug)]
pub(super) struct ActiveAct {
    fault_id: FaultId,
    node: usize,
    act: Act,
    /// The member was able to do it, and that was counted.
    is_counted: bool,
}

impl Simulation {
    /// A disk becomes a bad one.
    pub(super) fn start_disk_fault(
        &mut self,
        node: usize,
        fault: DiskFault,
        delay: Option<Between<Span>>,
        share: Option<Share>,
    ) {
        match fault {
            DiskFault::Eio => self.world.fail_writes(node, share.map_or(0, Share::permille)),
            DiskFault::Slow | DiskFault::FsyncDelay => {
                self.world.slow_disk(node, true);
                let delay_us = delay.map_or(0, |delay| delay.low.0);
                self.world.nodes[node].slow_sync_us = Some((delay_us, delay_us));
            }
            DiskFault::Lie => self.world.lie_about_writes(node, true),
            DiskFault::Full | DiskFault::Flip => self.world.fill_disk(node, true),
        }
    }

    /// A disk is a good one again.
    pub(super) fn end_disk_fault(&mut self, node: usize, fault: DiskFault) {
        match fault {
            DiskFault::Eio => self.world.fail_writes(node, 0),
            DiskFault::Slow | DiskFault::FsyncDelay => self.world.slow_disk(node, false),
            DiskFault::Lie => self.world.lie_about_writes(node, false),
            DiskFault::Full | DiskFault::Flip => self.world.fill_disk(node, false),
        }
    }

    /// A copy of a node runs beside it, with the same key.
    pub(super) fn start_clone(&mut self, fault_id: FaultId, node: usize) {
        // A copy of a copy shows nothing new.
        if !self.members[node] || self.clones.iter().any(|(_, clone, _)| *clone == node) {
            return;
        }
        let clone = self.world.clone_node(node);
        let name = format!("{}-copy", self.names[node]);
        self.log(&format!("{name} started as a clone of {}", self.names[node]));
        self.names.push(name);
        self.writers.push(self.writers[node]);
        self.members.push(true);
        self.clones.push((fault_id, clone, node));
    }

    /// Copies that a step started stop, and do not come back.
    pub(super) fn stop_clones(&mut self, fault_id: FaultId) {
        let own: Vec<usize> =
            self.clones.iter().filter(|(other, _, _)| *other == fault_id).map(|(_, clone, _)| *clone).collect();
        for clone in own {
            self.members[clone] = false;
            self.world.crash(clone, Keep::Unsynced);
        }
    }

    /// Writes what nodes hold to a file.
    pub(super) fn export_bundle(&mut self, nodes: &[usize], name: &Option<Label>) {
        if let Some(node) = nodes.first() {
            let image = self.world.nodes[*node].disk.durable().clone();
            self.bundles.insert(name.clone(), image);
        }
    }

    /// Reads the file of a bundle at a node.
    pub(super) fn import(&mut self, node: usize, name: &Option<Label>, damage: Option<Damage>, times: u64) {
        let Some(image) = self.bundles.get(name).cloned() else {
            return self.log("import skipped: the bundle does not exist yet");
        };
        if !self.world.nodes[node].is_running() {
            return self.log(&format!("import skipped: {} is not running", self.names[node]));
        }
        let is_complete = damage != Some(Damage::Truncated);
        let mut read = BTreeSet::new();
        for _ in 0..times {
            let before = read.len();
            self.read_bundle(node, &image, is_complete, &mut read);
            self.count(if read.len() > before { "imports" } else { "imports_again" }, 1);
        }
    }

    /// Gives a node what is in a bundle, and notes what of it the node has neither held nor read before.
    fn read_bundle(&mut self, node: usize, image: &Image, is_complete: bool, read: &mut BTreeSet<EntryHash>) {
        let stored = image.entries.values().chain(image.strays.values());
        let mut entries: Vec<Arc<CheckedEntry>> = stored.cloned().collect();
        if !is_complete {
            entries.truncate(entries.len() / 2);
        }
        for part in entries.chunks(IMPORT_BATCH_ENTRIES) {
            let Some(replica) = self.world.nodes[node].replica() else { return };
            // A log that the reader does not believe is left out.
            let descriptors = image.logs.values().map(|row| row.descriptor.clone());
            let logs: Vec<_> = descriptors.filter_map(|known| replica.trust().check_log(known).ok()).collect();
            let known = |entry: &&Arc<CheckedEntry>| logs.iter().any(|log| log.id == entry.header().log);
            let entries: Vec<_> = part.iter().filter(known).cloned().collect();
            let disk = self.world.nodes[node].disk.durable();
            let is_new = |entry: &&Arc<CheckedEntry>| {
                disk.entry(entry.header().log, entry.header().seq.0, entry.hash()).is_none()
            };
            read.extend(entries.iter().filter(is_new).map(|entry| entry.hash()));
            self.world.feed(node, Input::Entries { peer: None, request: None, logs, entries });
        }
    }

    /// A member turns hostile.
    pub(super) fn start_act(&mut self, fault_id: FaultId, node: usize, act: Act) {
        self.acts.push(ActiveAct { fault_id, node, act, is_counted: false });
        self.apply_acts(node);
        self.count_acts(node);
    }

    /// Counts what a member was told to do as soon as it can: one that is down, or that lost its key and its links,
    /// does nothing.
    pub(super) fn count_acts(&mut self, node: usize) {
        let is_linked = |peer: usize| self.world.is_up(node, peer) || self.world.is_up(peer, node);
        if !self.is_started(node) || !(self.members[node] || (0..self.names.len()).any(is_linked)) {
            return;
        }
        let mut count = 0;
        for active in self.acts.iter_mut().filter(|active| active.node == node) {
            count += u64::from(!std::mem::replace(&mut active.is_counted, true));
        }
        self.count("hostile_acts", count);
    }

    /// What a step made a member do ends; it is not believed to be honest again.
    pub(super) fn stop_act(&mut self, fault_id: FaultId, node: usize) {
        self.acts.retain(|active| active.fault_id != fault_id);
        self.apply_acts(node);
    }

    fn apply_acts(&mut self, node: usize) {
        let acts: Vec<Act> = self.acts.iter().filter(|active| active.node == node).map(|active| active.act).collect();
        self.world.make_hostile(node, &acts);
    }
}
