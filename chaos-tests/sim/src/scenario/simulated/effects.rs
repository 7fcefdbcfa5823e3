//! Observation of the effects of lasting steps in the simulated world. An instantaneous step proves itself as it begins.

use crate::scenario::format::verbs::DiskFault;
use crate::scenario::network::FaultId;
use crate::scenario::simulated::simulation::Simulation;

/// A fault of one node, and what would show its effect.
pub(super) struct Watch {
    pub(super) fault_id: FaultId,
    pub(super) node: usize,
    evidence: Evidence,
}

pub(super) enum Evidence {
    /// The node runs while its disk has this fault. Unless the disk only lies, a write must also have failed or been
    /// delayed since their number was `count`.
    Disk { fault: DiskFault, count: u64 },
    /// The node runs with a clock that the step has moved away from the skew `before_ms`.
    Clock { before_ms: i64 },
}

impl Simulation {
    /// Looks for `evidence` at `node` until the step `fault_id` ends.
    pub(super) fn watch(&mut self, fault_id: FaultId, node: usize, evidence: Evidence) {
        self.watches.push(Watch {
            fault_id,
            node,
            evidence,
        });
    }

    /// Returns the number of writes of `node` that a fault of this kind has affected.
    pub(super) fn affected_writes(&self, node: usize, fault: DiskFault) -> u64 {
        let node = &self.world.nodes[node];
        match fault {
            DiskFault::Slow | DiskFault::FsyncDelay => node.slow_sync_count,
            _ => node.failed_write_count,
        }
    }

    /// Returns the sum of all counters of faults and actions. An instantaneous step has an effect if it raises one.
    pub(super) fn effect_count(&self) -> u64 {
        let of_world = self.world.tally.fault_counts.values();
        self.counted.values().chain(of_world).sum()
    }

    /// Proves the steps whose effect the time since the last task has shown.
    pub(super) fn observe_effects(&mut self) {
        // Later faults are those of the harness.
        if self.are_steps_over {
            return;
        }

        for watch in std::mem::take(&mut self.watches) {
            if !self.has_evidence(&watch) {
                self.watches.push(watch);
                continue;
            }

            self.unproven.prove(watch.fault_id);
            if matches!(watch.evidence, Evidence::Clock { .. }) {
                self.count("clock_changes", 1);
            }
        }

        if self.unproven.awaits_any() {
            let is_running = |node| self.is_started(node);
            let faults = &self.network_faults;
            for fault_id in faults.effective_steps(&self.scenario, &self.names, is_running) {
                self.unproven.prove(fault_id);
            }
        }
    }

    fn has_evidence(&self, watch: &Watch) -> bool {
        let node = &self.world.nodes[watch.node];
        match watch.evidence {
            Evidence::Disk {
                fault: DiskFault::Lie,
                ..
            } => node.is_running() && node.disk.is_lying(),
            Evidence::Disk { fault, count } => self.affected_writes(watch.node, fault) > count,
            Evidence::Clock { before_ms } => node.is_running() && node.skew_ms != before_ms,
        }
    }
}
