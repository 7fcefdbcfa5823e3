//! Simulated node faults (faulty disks, clones and Byzantine behaviour) and offline bundle transfer.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::{CheckedEntry, EntryHash};
use vatra_replica::Input;

use crate::disk::Image;
use crate::hostile::Act;
use crate::scenario::format::quantity::{Between, Share, Span};
use crate::scenario::format::selector::Label;
use crate::scenario::format::verbs::{Damage, DiskFault};
use crate::scenario::network::FaultId;
use crate::scenario::simulated::simulation::Simulation;

/// Number of bundle entries passed to a node at once.
const IMPORT_BATCH_ENTRIES: usize = 256;

/// A Byzantine act that a step has activated on a node.
#[derive(Debug)]
pub(super) struct ActiveAct {
    fault_id: FaultId,
    node: usize,
    act: Act,
    /// Whether the act has been added to the `hostile_acts` counter.
    is_counted: bool,
}

impl Simulation {
    /// Starts a disk fault on `node`.
    pub(super) fn start_disk_fault(
        &mut self,
        node: usize,
        fault: DiskFault,
        delay: Option<Between<Span>>,
        share: Option<Share>,
    ) {
        match fault {
            DiskFault::Eio => self
                .world
                .fail_writes(node, share.map_or(0, Share::permille)),
            DiskFault::Slow | DiskFault::FsyncDelay => {
                self.world.slow_disk(node, true);
                let delay_us = delay.map_or(0, |delay| delay.low.0);
                self.world.nodes[node].slow_sync_us = Some((delay_us, delay_us));
            }
            DiskFault::Lie => self.world.lie_about_writes(node, true),
            DiskFault::Full | DiskFault::Flip => self.world.fill_disk(node, true),
        }
    }

    /// Ends a disk fault on `node`.
    pub(super) fn end_disk_fault(&mut self, node: usize, fault: DiskFault) {
        match fault {
            DiskFault::Eio => self.world.fail_writes(node, 0),
            DiskFault::Slow | DiskFault::FsyncDelay => self.world.slow_disk(node, false),
            DiskFault::Lie => self.world.lie_about_writes(node, false),
            DiskFault::Full | DiskFault::Flip => self.world.fill_disk(node, false),
        }
    }

    /// Starts a clone of `node` that runs concurrently with the same key.
    pub(super) fn start_clone(&mut self, fault_id: FaultId, node: usize) {
        // Cloning a clone would not test anything new.
        if !self.members[node] || self.clones.iter().any(|(_, clone, _)| *clone == node) {
            return;
        }

        let clone = self.world.clone_node(node);
        let name = format!("{}-copy", self.names[node]);
        self.log(&format!(
            "{name} started as a clone of {}",
            self.names[node]
        ));
        self.names.push(name);
        self.writers.push(self.writers[node]);
        self.members.push(true);
        self.clones.push((fault_id, clone, node));
    }

    /// Permanently stops the clones that step `fault_id` started.
    pub(super) fn stop_clones(&mut self, fault_id: FaultId) {
        let own: Vec<usize> = self
            .clones
            .iter()
            .filter(|(other, _, _)| *other == fault_id)
            .map(|(_, clone, _)| *clone)
            .collect();
        for clone in own {
            self.members[clone] = false;
            self.world.retire(clone);
        }
    }

    /// Saves the durable contents of the first of `nodes` as the bundle `name`.
    pub(super) fn export_bundle(&mut self, nodes: &[usize], name: &Option<Label>) {
        if let Some(node) = nodes.first() {
            let image = self.world.nodes[*node].disk.durable().clone();
            self.bundles.insert(name.clone(), image);
        }
    }

    /// Imports the bundle `name` on `node`, `times` times.
    pub(super) fn import(
        &mut self,
        node: usize,
        name: &Option<Label>,
        damage: Option<Damage>,
        times: u64,
    ) {
        let Some(image) = self.bundles.get(name).cloned() else {
            return self.log("import skipped: the bundle does not exist yet");
        };

        if !self.world.nodes[node].is_running() {
            return self.log(&format!(
                "import skipped: {} is not running",
                self.names[node]
            ));
        }

        let is_complete = damage != Some(Damage::Truncated);
        let mut read = BTreeSet::new();
        for _ in 0..times {
            let before = read.len();
            self.read_bundle(node, &image, is_complete, &mut read);
            self.count(
                if read.len() > before {
                    "imports"
                } else {
                    "duplicate_imports"
                },
                1,
            );
        }
    }

    /// Passes the entries of a bundle to `node`, and adds the hashes of those that it has not stored to `read`.
    fn read_bundle(
        &mut self,
        node: usize,
        image: &Image,
        is_complete: bool,
        read: &mut BTreeSet<EntryHash>,
    ) {
        let mut entries = image.bundle_entries();
        if !is_complete {
            entries.truncate(entries.len() / 2);
        }

        for part in entries.chunks(IMPORT_BATCH_ENTRIES) {
            let Some(replica) = self.world.nodes[node].replica() else {
                return;
            };

            // Skip logs that the importing node does not trust.
            let descriptors = image.logs.values().map(|row| row.descriptor.clone());
            let logs: Vec<_> = descriptors
                .filter_map(|known| replica.trust().check_log(known).ok())
                .collect();
            let known =
                |entry: &&Arc<CheckedEntry>| logs.iter().any(|log| log.id == entry.header().log);
            let entries: Vec<_> = part.iter().filter(known).cloned().collect();

            let disk = self.world.nodes[node].disk.durable();
            let is_new = |entry: &&Arc<CheckedEntry>| {
                disk.entry(entry.header().log, entry.header().seq.0, entry.hash())
                    .is_none()
            };
            read.extend(entries.iter().filter(is_new).map(|entry| entry.hash()));
            self.world.feed(
                node,
                Input::Entries {
                    peer: None,
                    request: None,
                    logs,
                    entries,
                },
            );
        }
    }

    /// Activates a Byzantine act on `node`.
    pub(super) fn start_act(&mut self, fault_id: FaultId, node: usize, act: Act) {
        self.acts.push(ActiveAct {
            fault_id,
            node,
            act,
            is_counted: false,
        });
        self.apply_acts(node);
        self.count_acts(node);
    }

    /// Counts the node's uncounted acts once it can perform them.
    ///
    /// A node that is down, or that has lost both its membership and its links, cannot act.
    pub(super) fn count_acts(&mut self, node: usize) {
        let is_linked = |peer: usize| self.world.is_up(node, peer) || self.world.is_up(peer, node);
        if !self.is_started(node) || !(self.members[node] || (0..self.names.len()).any(is_linked)) {
            return;
        }

        let mut count = 0;
        for active in self.acts.iter_mut().filter(|active| active.node == node) {
            count += u64::from(!std::mem::replace(&mut active.is_counted, true));
            if !self.are_steps_over {
                self.unproven.prove(active.fault_id);
            }
        }

        self.count("hostile_acts", count);
    }

    /// Ends the acts of step `fault_id`. The node still counts as Byzantine afterwards.
    pub(super) fn stop_act(&mut self, fault_id: FaultId, node: usize) {
        self.acts.retain(|active| active.fault_id != fault_id);
        self.apply_acts(node);
    }

    fn apply_acts(&mut self, node: usize) {
        let acts: Vec<Act> = self
            .acts
            .iter()
            .filter(|active| active.node == node)
            .map(|active| active.act)
            .collect();
        self.world.make_hostile(node, &acts);
    }
}
