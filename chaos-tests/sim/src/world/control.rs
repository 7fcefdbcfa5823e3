//! The test interface of a world: writes, link cuts, crashes, restarts, full disks, restores and convergence checks.

use vatra_core::StartError;
use vatra_core::local::LocalOp;
use vatra_protocol::Class;
use vatra_replica::Input;
use vatra_store::ReadOnlyReason;

use crate::checks;
use crate::disk::{Backup, Image, Keep};
use crate::injected_bugs::Bug;
use crate::network::Shape;
use crate::workload;
use crate::world::World;
use crate::world::faults::DISK_GRACE_US;

impl World {
    /// Records all subsequent events in an event log.
    pub fn enable_event_log(&mut self) {
        self.history.log = Some(crate::event_log::EventLog::default());
    }

    /// Returns the event log, if it is enabled.
    #[must_use]
    pub fn event_log(&self) -> Option<&crate::event_log::EventLog> {
        self.history.log.as_ref()
    }

    /// Publishes a new alert of `class` at `node`.
    pub fn publish(&mut self, node: usize, class: Class) {
        let member = self.nodes[node].site.member;
        self.op_count += 1;
        let op = workload::alert(&mut self.work_rng, member, class, self.op_count);
        self.publish_op(node, op);
    }

    /// Performs a random write at `node`: a new alert, an edit or a response.
    pub fn work(&mut self, node: usize) {
        self.op_count += 1;
        let member = self.nodes[node].site.member;
        let views = &self.nodes[node].oracle;
        let op = workload::any(&mut self.work_rng, member, views, self.op_count);
        self.publish_op(node, op);
    }

    /// Performs a random write at a random running honest node.
    pub fn work_anywhere(&mut self) {
        let running: Vec<usize> = (0..self.nodes.len())
            .filter(|node| self.nodes[*node].is_running() && self.is_honest(*node))
            .collect();
        if let Some(&node) = self.work_rng.pick(&running) {
            self.work(node);
        }
    }

    /// Submits `op` to node `index`. Does nothing if the node is down or paused.
    pub fn publish_op(&mut self, index: usize, op: LocalOp) {
        self.submit(index, vec![op]);
    }

    /// Performs `count` random writes at random nodes, each followed by a random pause of up to `pause_ms_max`
    /// milliseconds.
    pub fn work_for(&mut self, count: u64, pause_ms_max: u64) {
        for _ in 0..count {
            self.work_anywhere();
            let pause = self.work_rng.below(pause_ms_max + 1);
            self.run_for(pause);
        }
    }

    /// Cuts the link from `from` to `to`, in that direction only.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        if self.link(from, to).is_some() {
            self.pipe(from, to).cut();
            self.schedule_idle_timeout(to, from);
        }
    }

    /// Cuts the link between two nodes in both directions.
    pub fn cut(&mut self, a: usize, b: usize) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Heals the link between two nodes in both directions.
    pub fn heal(&mut self, a: usize, b: usize) {
        if self.link(a, b).is_none() {
            return;
        }
        self.heal_pipe(a, b);
        self.heal_pipe(b, a);
    }

    /// Partitions the nodes in `inside` from all other nodes.
    pub fn isolate(&mut self, inside: &[usize]) {
        for (a, b) in self.links.pairs() {
            if inside.contains(&a) != inside.contains(&b) {
                self.cut(a, b);
            }
        }
    }

    /// Heals all links.
    pub fn heal_all(&mut self) {
        for (a, b) in self.links.pairs() {
            self.heal(a, b);
        }
    }

    /// Sets the shape of the link between two nodes in both directions.
    pub fn reshape(&mut self, a: usize, b: usize, shape: Shape) {
        self.pipe(a, b).shape = shape;
        self.pipe(b, a).shape = shape;
    }

    /// Simulates a power loss at `node`. `keep` selects the unsynced data that survives.
    pub fn crash(&mut self, node: usize, keep: Keep) {
        if self.nodes[node].core.is_none() {
            return;
        }

        self.tally.crashes += 1;
        self.history.record(self.now_us, node, b"crash");
        self.snapshot_session(node);
        self.monitor.writes[node].clear_pending();
        self.nodes[node].kill();
        self.nodes[node].disk.accepts_torn_batches = self.has_bug(Bug::TornBatchAccepted);

        let lost = self.nodes[node].disk.crash(keep);
        self.tally.lost_batches += lost.batches;
        self.tally.count_faults("torn_writes", lost.torn);
        self.drop_unflushed_writes(node);
        for peer in self.peers_of(node) {
            self.drop_connection_on_exit(node, peer);
        }
    }

    /// Simulates a power loss in which the batch in progress survives with a probability of 50%.
    pub fn crash_randomly(&mut self, node: usize) {
        let keep = if self.fault_rng.permille(500) {
            Keep::Unsynced
        } else {
            Keep::Nothing
        };
        self.crash(node, keep);
    }

    /// Simulates a power loss during a write, which leaves a torn batch on the disk.
    pub fn crash_with_torn_write(&mut self, node: usize) {
        let number = self.fault_rng.below(u64::MAX);
        self.crash(node, Keep::Torn(number));
    }

    /// Starts `node` from its disk and runs the startup checks. Does nothing if its process is alive or it is retired.
    pub fn start(&mut self, node: usize) {
        if self.nodes[node].core.is_some() || self.nodes[node].is_retired {
            return;
        }

        self.history.record(self.now_us, node, b"start");
        self.monitor.recoveries[node].start(self.now_us);
        let is_torn = self.nodes[node].disk.open();
        self.tally
            .count_faults("torn_writes_found", u64::from(is_torn));
        self.repair_before_start(node);

        // Operators configure each node with the certificates of its direct peers.
        let linked = self
            .peers_of(node)
            .into_iter()
            .map(|peer| self.nodes[peer].site.certificate.clone())
            .collect();
        if let Err(error) = self.nodes[node].start(self.now_us, &self.setup, linked) {
            // A restored store that cannot be written must not serve the records that were erased since. The node
            // is started again later.
            if matches!(error.downcast_ref(), Some(StartError::StaleStore(_)))
                && self.nodes[node].disk.is_full
            {
                return;
            }

            // A node that has stored its own expulsion must refuse to start. Honest ones are retired when they are expelled.
            let certificate = &self.nodes[node].site.certificate;
            let is_expelled = self.federation.charter().admit(certificate).is_err();
            let is_refused = matches!(error.downcast_ref(), Some(StartError::Replica(_)));
            if is_expelled && is_refused && !self.is_honest(node) {
                return self.retire(node);
            }

            return self.violation(format!("node {node} failed to start: {error:#} (L4)"));
        }

        self.drop_corrupt(node);
        self.nodes[node].rebuild_oracle(&self.setup);
        self.resume_subscriber(node);
        self.check_start(node);
        self.violations
            .extend(checks::s1_acknowledged::at_start(node, &self.nodes[node]));
        for peer in self.peers_of(node) {
            self.schedule_dial(node, peer, true);
        }

        self.inbox.push_back((node, Input::Tick));
        self.scrub(node);
        self.drain();
        self.check_startup_scrub(node);
    }

    /// Restores the store of a stopped node from `backup`. Writes acknowledged after the backup may be lost.
    ///
    /// # Panics
    ///
    /// Panics if the node is running.
    pub fn restore(&mut self, node: usize, backup: Backup) {
        self.replace_disk(node, backup, false);
    }

    /// Restores both the store and the fence of a stopped node, as when a host reverts to a snapshot. The node cannot
    /// detect the rollback locally.
    ///
    /// # Panics
    ///
    /// Panics if the node is running.
    pub fn roll_back(&mut self, node: usize, backup: Backup) {
        self.replace_disk(node, backup, true);
    }

    /// Reverts the disk model of `node` to the contents that its lying disk really wrote.
    pub(crate) fn revert_disk(&mut self, node: usize, actual: Image) {
        if !self.has_bug(Bug::WriteErrorIgnored) {
            self.expect_rollback(node, &actual);
        }
        self.nodes[node].disk.revert_to(actual);
        self.drop_unrecoverable();
    }

    fn replace_disk(&mut self, node: usize, backup: Backup, restores_fence: bool) {
        self.nodes[node].may_fork |=
            restores_fence || self.nodes[node].disk.hides_rollback(&backup.image);
        self.expect_rollback(node, &backup.image);

        if restores_fence {
            self.nodes[node].disk.roll_back(backup);
        } else {
            self.nodes[node].disk.restore(backup);
        }

        self.drop_unrecoverable();
    }

    /// Prepares the checkers for a stopped node's store to be replaced by `image`. Lost entries that other nodes store
    /// must return, but the node is not required to have them until then.
    fn expect_rollback(&mut self, node: usize, image: &Image) {
        assert!(
            self.nodes[node].core.is_none(),
            "cannot replace the store of a running node"
        );
        self.tally.count_fault("rollbacks");
        self.mark_recoverable(node, image);
    }

    /// Marks the disk of `node` as full or frees it again. The node notices at its next write.
    pub fn fill_disk(&mut self, node: usize, is_full: bool) {
        let was_full = std::mem::replace(&mut self.nodes[node].disk.is_full, is_full);
        self.nodes[node]
            .disk
            .fail_writes(is_full.then_some(ReadOnlyReason::Full));
        if was_full && !is_full {
            self.nodes[node].degraded_until_us = self.now_us + DISK_GRACE_US;
        }
    }

    /// Installs the newest charter on `node`, as an operator would.
    pub fn install_charter(&mut self, node: usize) {
        let bytes = self.federation.charter().encode();
        self.inbox.push_back((node, Input::Charter { bytes }));
        self.drain();
    }

    /// Delivers `input` to the core of `node`, as the runtime would.
    pub fn feed(&mut self, node: usize, input: Input) {
        self.inbox.push_back((node, input));
        self.drain();
    }

    /// Returns whether all running honest nodes store the same entries and have no pending writes.
    #[must_use]
    pub fn has_converged(&self) -> bool {
        checks::l2_convergence::all_converged(self)
    }

    /// Runs until every running honest node has had its turns to announce the keys of standing audiences, which would
    /// disturb a measurement of idle traffic. Returns `false` if some node has not settled within an hour.
    pub fn await_standing_keys(&mut self) -> bool {
        let has_announced = |world: &World| {
            let honest = (0..world.nodes.len()).filter(|node| world.is_honest(*node));
            let mut cores = honest.filter_map(|node| world.nodes[node].core.as_ref());
            cores.all(|core| core.has_announced_standing_keys())
        };

        self.run_until(3_600_000, has_announced).is_some()
    }

    /// Runs until all running honest nodes converge, checks every invariant, and returns the elapsed milliseconds.
    ///
    /// # Panics
    ///
    /// Panics if the nodes do not converge within `ms_max` or an invariant was violated. The message contains the seed
    /// and a replay command.
    pub fn converge(&mut self, ms_max: u64) -> u64 {
        let elapsed_ms = self.settle(ms_max);
        self.assert_invariants();
        elapsed_ms.unwrap_or(ms_max)
    }

    /// Runs until all running honest nodes converge, then checks that every acknowledged entry has replicated (S1)
    /// and that no erased alert has returned (S13).
    ///
    /// Returns the elapsed milliseconds, or records an L2 violation and returns `None` after `ms_max`.
    pub fn settle(&mut self, ms_max: u64) -> Option<u64> {
        let elapsed_ms = self.run_until(ms_max, World::has_converged);
        if elapsed_ms.is_none() {
            let state = checks::l2_convergence::describe(self);
            self.violation(format!("not converged after {ms_max} ms (L2)\n{state}"));
        } else {
            let missing = checks::s1_acknowledged::everywhere(self);
            self.violations.extend(missing);
            self.violations
                .extend(checks::s13_deletion::everywhere(self));
        }

        elapsed_ms
    }

    /// Runs until the running honest nodes in the subset `core` converge, regardless of faults outside it. Then checks
    /// every invariant and returns the elapsed milliseconds.
    ///
    /// # Panics
    ///
    /// Panics if the nodes do not converge within `ms_max` or an invariant was violated. The message contains the seed
    /// and a replay command.
    pub fn converge_core(&mut self, core: &[usize], ms_max: u64) -> u64 {
        let inside = |node: usize| core.contains(&node);
        let elapsed_ms = self.run_until(ms_max, |world| {
            checks::l2_convergence::subset_converged(world, inside)
        });
        if elapsed_ms.is_none() {
            let state = checks::l2_convergence::describe(self);
            self.violation(format!(
                "the core {core:?} has not converged after {ms_max} ms (L2)\n{state}"
            ));
        }

        self.assert_invariants();
        elapsed_ms.unwrap_or(ms_max)
    }

    /// Runs the checkers that scan the whole world, and returns all violations found so far.
    pub fn check_all(&mut self) -> &[String] {
        let violations = checks::all(self);
        for message in violations {
            if !self.violations.contains(&message) {
                self.violations.push(message);
            }
        }
        &self.violations
    }

    /// Checks every safety invariant.
    ///
    /// # Panics
    ///
    /// Panics if any violation was found during the run. The message contains the seed and a replay command.
    pub fn assert_invariants(&mut self) {
        self.check_all();
        if self.violations.is_empty() {
            return;
        }

        let first: Vec<&str> = self
            .violations
            .iter()
            .take(12)
            .map(String::as_str)
            .collect();
        panic!(
            "seed {}: {} violations\n{}\nreplay: VATRA_SIM_SEED={} cargo test --config chaos-tests/simulator.toml --test sim TEST_NAME",
            self.setup.seed,
            self.violations.len(),
            first.join("\n"),
            self.setup.seed
        );
    }
}

impl World {
    /// Injects or ends one random fault.
    pub fn inject_random_fault(&mut self) {
        let count = self.nodes.len() as u64;
        let [a, b] = [0; 2].map(|_| self.fault_rng.below(count) as usize);
        match self.fault_rng.below(10) {
            0 => self.cut(a, b),
            1 => self.cut_one_way(a, b),
            2 => self.isolate(&[a]),
            3 => self.isolate(&[a, b]),
            4 => self.heal(a, b),
            5 => self.heal_all(),
            6 => self.crash_randomly(a),
            7 => self.start(a),
            8 => self.back_up_or_restore(a),
            _ => {
                let is_full = self.nodes[a].disk.is_full;
                self.fill_disk(a, !is_full);
            }
        }
    }

    /// Restores `node` from its saved backup, restarting it if it was running. If it has no backup, crashes it, takes
    /// one and starts it.
    fn back_up_or_restore(&mut self, node: usize) {
        let is_down = self.nodes[node].core.is_none();
        match self.backups.remove(&node) {
            Some(image) if is_down => self.restore(node, image),
            Some(image) => {
                self.crash_randomly(node);
                self.restore(node, image);
                self.start(node);
            }
            None => {
                self.crash_randomly(node);
                let image = self.nodes[node].disk.backup();
                self.backups.insert(node, image);
                self.start(node);
            }
        }
    }

    /// Heals all links, ends all disk faults, and resumes or starts every node.
    pub fn end_all_faults(&mut self) {
        self.heal_all();
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        for node in &all {
            self.end_node_faults(*node, &all);
        }
    }
}
