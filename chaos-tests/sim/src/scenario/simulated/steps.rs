//! Implementation of the step verbs in the simulated world.

use crate::disk::{Backup, Keep};
use crate::rng::SimRng;

use crate::scenario::effects::check_has_effect;
use crate::scenario::format::quantity::{Between, Offset, Span};
use crate::scenario::format::selector::{Label, Links, Nodes};
use crate::scenario::format::verbs::{Action, Rows, Unsynced};
use crate::scenario::network::{FaultId, Switch, switches};
use crate::scenario::plan::{Occurrence, offset_ms};
use crate::scenario::simulated::effects::Evidence;
use crate::scenario::simulated::simulation::{Simulation, Task};
use crate::scenario::timings::StepInterval;
use crate::{World, checks};

impl Simulation {
    /// Starts an occurrence of a step, and schedules its end if it has a duration.
    pub(super) fn begin(&mut self, occurrence: Occurrence) {
        let fault_id = self.next_fault_id();
        self.log(&occurrence.brief());
        if let Some(duration) = occurrence.duration {
            let at = self.world.now_ms() + duration.ms();
            self.schedule(at, Task::End(fault_id));
        }

        let action = occurrence.action.clone();
        let cuts = switches(
            &occurrence,
            &self.nodes_of(&action),
            &self.names,
            &self.world,
            self.step_rng(&action),
        );
        let interval = StepInterval::of(&occurrence, self.world.now_ms())
            .with_nodes(&occurrence, &self.names, &self.world)
            .with_reconnections(cuts.as_deref().unwrap_or_default());
        self.bands.push(interval);
        self.unproven.begin(fault_id, &occurrence);
        self.active_steps.insert(fault_id, occurrence);

        let Some(cuts) = cuts else {
            if self.perform(fault_id, &action) {
                self.unproven.prove(fault_id);
            }
            return;
        };

        for switch in cuts {
            match switch.after_ms {
                0 => self.switch(fault_id, &switch),
                after => self.schedule(self.world.now_ms() + after, Task::Switch(fault_id, switch)),
            }
        }
    }

    /// Performs an action that does not cut links. The `support` module has already rejected unsupported verbs.
    ///
    /// Returns whether it has had an effect already.
    fn perform(&mut self, fault_id: FaultId, action: &Action) -> bool {
        let nodes = self.nodes_of(action);
        let count_before = self.effect_count();
        match action {
            Action::Set { link, line } => {
                self.network_faults
                    .change(&self.world, fault_id, &self.names, link, *line);
                self.network_faults
                    .reshape(&mut self.world, &self.scenario, &self.names);
            }
            Action::Pause { .. } => {
                for node in nodes.iter() {
                    self.world.pause(*node);
                }
            }
            Action::Disk {
                delay,
                fault,
                share,
                ..
            } => {
                for node in nodes.iter() {
                    let count = self.affected_writes(*node, *fault);
                    let fault = *fault;
                    self.watch(fault_id, *node, Evidence::Disk { fault, count });
                    self.start_disk_fault(*node, fault, *delay, *share);
                }
                return false;
            }
            Action::Clone { .. } => {
                for node in nodes.iter() {
                    self.start_clone(fault_id, *node);
                }
            }
            Action::Clock {
                drift,
                jump,
                offset,
                ..
            } => self.change_clocks(fault_id, &nodes, [*offset, *jump, *drift]),
            Action::Byz { act, .. } => {
                for node in nodes.iter() {
                    self.start_act(fault_id, *node, *act);
                }
                return false;
            }
            Action::Quarantine {
                backdate, origin, ..
            } => {
                let backdate_ms = backdate.map(|span| span.low.ms());
                for (node, origin) in self.pairs_with(&nodes, origin) {
                    self.world.quarantine(node, origin, backdate_ms);
                }
            }
            Action::Heal { link, node } => return self.heal(link.as_ref(), node.is_none(), &nodes),
            _ => self.perform_instant(&nodes, action),
        }

        // These have no counter, and work in any state of the nodes.
        let always_works = matches!(
            action,
            Action::SnapshotDisk { .. }
                | Action::Backup { .. }
                | Action::Bundle { .. }
                | Action::Retention { .. }
        );
        always_works || self.effect_count() > count_before
    }

    /// Performs an instantaneous action, which leaves nothing to undo.
    fn perform_instant(&mut self, nodes: &[usize], action: &Action) {
        match action {
            Action::Kill { restart_after, .. } => {
                self.take_down(nodes, *restart_after, |simulation, node| {
                    simulation.count("kills", 1);
                    simulation.world.crash_randomly(node);
                })
            }
            Action::Stop { restart_after, .. } => {
                self.take_down(nodes, *restart_after, |simulation, node| {
                    simulation.count("kills", 1);
                    simulation.world.crash(node, Keep::Unsynced);
                })
            }
            Action::PowerLoss {
                keep,
                restart_after,
                ..
            } => self.take_down(nodes, *restart_after, |simulation, node| {
                simulation.count("power_losses", 1);
                match keep {
                    Some(Unsynced::Nothing) => simulation.world.crash(node, Keep::Nothing),
                    Some(Unsynced::All) => simulation.world.crash(node, Keep::Unsynced),
                    Some(Unsynced::Torn) => simulation.world.crash_with_torn_write(node),
                    Some(Unsynced::Random) | None => simulation.world.crash_randomly(node),
                }
            }),
            Action::Start { .. } | Action::PowerOn { .. } => {
                for node in nodes {
                    self.start(*node);
                }
            }
            Action::Bitflip { count, rows, .. } => {
                let count = count.map_or(1, |count| usize::try_from(count.0).unwrap_or(1));
                for node in nodes {
                    match rows {
                        Some(Rows::Index) => self.world.flip_index_bits(*node, count),
                        Some(Rows::Entries) | None => self.world.flip_bits(*node, count),
                    }
                }
            }
            Action::Bundle { name, .. } => self.export_bundle(nodes, name),
            Action::Import {
                damage,
                name,
                times,
                ..
            } => {
                let times = times.map_or(1, |times| times.0);
                for node in nodes {
                    self.import(*node, name, *damage, times);
                }
            }
            Action::Write { .. } => {
                for node in nodes {
                    self.write_alerts(*node, action);
                }
            }
            Action::SnapshotDisk { name, .. } | Action::Backup { name, .. } => {
                for &node in nodes {
                    let image = self.world.nodes[node].disk.backup();
                    self.backups.insert((node, name.clone()), image);
                }
            }
            Action::RestoreDisk {
                name,
                restart_after,
                ..
            } => self.restore(nodes, name, *restart_after, World::restore),
            Action::Restore {
                name,
                restart_after,
                ..
            } => self.restore(nodes, name, *restart_after, World::restore_backup),
            Action::WipeDisk { restart_after, .. } => {
                self.take_down(nodes, *restart_after, |_, _| {});
                for &node in nodes {
                    let is_used = self.world.nodes[node].disk.durable().incarnation.is_some();
                    self.count("wiped_disks", u64::from(is_used));
                    self.world.wipe(node);
                }
            }
            Action::Join { .. } => {
                for node in nodes {
                    self.join(*node);
                }
            }
            Action::Leave { .. } => {
                for node in nodes {
                    self.leave(*node);
                }
            }
            Action::Revoke { .. } => {
                for node in nodes {
                    self.revoke(*node);
                }
            }
            Action::ReplaceRoot { .. } => {
                for node in nodes {
                    self.replace_root(*node);
                }
            }
            Action::RotateKey { .. } => {
                for node in nodes {
                    self.rotate_key(*node);
                }
            }
            Action::Rekey { .. } => {
                for node in nodes {
                    self.rekey(*node);
                }
            }
            Action::Retention { grace, period } => {
                self.set_retention(period.low, grace.map(|grace| grace.low))
            }
            Action::ImportSource { .. } | Action::Cancel { .. } | Action::Erase { .. } => {
                for node in nodes {
                    self.change_records(*node, action);
                }
            }
            Action::Check { within, .. } => self.check(nodes, *within),
            _ => unreachable!("unsupported verbs are rejected when the scenario is loaded"),
        }
    }

    /// Ends step `fault_id` and undoes its effects.
    pub(super) fn end(&mut self, fault_id: FaultId) {
        let Some(occurrence) = self.active_steps.remove(&fault_id) else {
            return;
        };

        self.log(&format!("end of {}", occurrence.action.brief()));
        self.watches.retain(|watch| watch.fault_id != fault_id);
        let nodes = self.nodes_of(&occurrence.action);
        match occurrence.action {
            Action::Set { .. } => {
                self.network_faults.end(&mut self.world, fault_id);
                self.network_faults
                    .reshape(&mut self.world, &self.scenario, &self.names);
            }
            Action::Disk { fault, .. } => {
                for node in nodes.iter() {
                    self.end_disk_fault(*node, fault);
                }
            }
            Action::Pause { .. } => {
                for node in nodes.iter() {
                    self.world.resume(*node);
                }
            }
            Action::Quarantine { origin, .. } => {
                for (node, origin) in self.pairs_with(&nodes, &origin) {
                    self.world.release(node, origin);
                }
            }
            Action::Clone { .. } => self.stop_clones(fault_id),
            Action::Byz { .. } => {
                for node in nodes.iter() {
                    self.stop_act(fault_id, *node);
                }
            }
            Action::Clock { .. } => {
                self.drifting.retain(|(id, _)| *id != fault_id);
                for (node, skew_ms) in self.clocks.remove(&fault_id).unwrap_or_default() {
                    self.world.nodes[node].skew_ms = skew_ms;
                }
            }
            _ => self.network_faults.end(&mut self.world, fault_id),
        }
    }

    /// Returns the indices of the nodes that `action` selects, or of all nodes if it has no selector.
    fn nodes_of(&self, action: &Action) -> Vec<usize> {
        match action.nodes() {
            Some(nodes) => nodes
                .names()
                .iter()
                .filter_map(|name| self.index(name))
                .collect(),
            None => self
                .scenario
                .node_names()
                .filter_map(|name| self.index(name))
                .collect(),
        }
    }

    /// Pairs each of `nodes` with the index of each of `others`.
    fn pairs_with(&self, nodes: &[usize], others: &Nodes) -> Vec<(usize, usize)> {
        let mut pairs = Vec::new();
        for other in others.names().iter().filter_map(|name| self.index(name)) {
            pairs.extend(nodes.iter().map(|node| (*node, other)));
        }
        pairs
    }

    /// Returns a random generator for `action` that is independent of all other steps.
    pub(super) fn step_rng(&self, action: &Action) -> SimRng {
        SimRng::new(
            self.world.setup.seed,
            &format!("{} at {}", action.brief(), self.world.now_ms()),
        )
    }

    pub(super) fn switch(&mut self, fault_id: FaultId, switch: &Switch) {
        let count = self
            .network_faults
            .switch(&mut self.world, fault_id, switch);
        self.count("cuts", count);
    }

    /// Calls `down` on each running node of `nodes`, and schedules a restart if `restart_after` is set.
    fn take_down(
        &mut self,
        nodes: &[usize],
        restart_after: Option<Between<Span>>,
        down: impl Fn(&mut Simulation, usize),
    ) {
        for &node in nodes {
            if self.is_started(node) {
                down(self, node);
            }
            if let Some(after) = restart_after {
                let run = self.world.nodes[node].run;
                let at = self.world.now_ms() + after.low.ms().max(1);
                self.schedule(at, Task::Restart { node, run });
            }
        }
    }

    /// Schedules another start of `node` if it has just tried to start from `run` and failed.
    pub(super) fn retry_failed_start(&mut self, node: usize, run: u64) {
        const RESTART_DELAY_MS: u64 = 2_000;

        let state = &self.world.nodes[node];
        if state.core.is_none() && state.run != run {
            self.schedule(
                self.world.now_ms() + RESTART_DELAY_MS,
                Task::Restart {
                    node,
                    run: state.run,
                },
            );
        }
    }

    /// Starts `node` if it is down and is a member.
    pub(super) fn start(&mut self, node: usize) {
        if !self.is_started(node) && self.members[node] {
            self.count("restarts", 1);
            self.log(&format!("{} started", self.names[node]));
            self.world.start(node);
            self.count_acts(node);
        }
    }

    fn restore(
        &mut self,
        nodes: &[usize],
        name: &Option<Label>,
        restart_after: Option<Between<Span>>,
        install: fn(&mut World, usize, Backup),
    ) {
        for &node in nodes {
            // There is nothing to restore without an earlier snapshot or backup.
            let Some(image) = self.backups.get(&(node, name.clone())).cloned() else {
                self.log(&format!(
                    "restore skipped: {} has no snapshot or backup",
                    self.names[node]
                ));
                continue;
            };

            self.take_down(&[node], restart_after, |simulation, node| {
                simulation.world.crash_randomly(node)
            });
            self.count("restored_disks", 1);
            install(&mut self.world, node, image);
        }
    }

    fn change_clocks(
        &mut self,
        fault_id: FaultId,
        nodes: &[usize],
        [offset, jump, drift]: [Option<Offset>; 3],
    ) {
        let before: Vec<(usize, i64)> = nodes
            .iter()
            .map(|node| (*node, self.world.nodes[*node].skew_ms))
            .collect();
        self.clocks.insert(fault_id, before.clone());

        for (node, before_ms) in before {
            let skew = &mut self.world.nodes[node].skew_ms;
            if let Some(offset) = offset {
                *skew = offset_ms(offset);
            }
            if let Some(jump) = jump {
                *skew = skew.saturating_add(offset_ms(jump));
            }

            if *skew != before_ms || drift.is_some_and(|it| it.0 / 3_600 != 0) {
                self.watch(fault_id, node, Evidence::Clock { before_ms });
            }
            if let Some(drift) = drift {
                self.drifting.insert((fault_id, node));
                self.drift(fault_id, node, drift.0 / 3_600, 0);
            }
        }
    }

    /// Applies one second of drift to a clock, carrying the sub-millisecond remainder, and schedules the next second.
    pub(super) fn drift(
        &mut self,
        fault_id: FaultId,
        node: usize,
        gain_us: i64,
        remainder_us: i64,
    ) {
        if !self.drifting.contains(&(fault_id, node)) {
            return;
        }

        let remainder_us = remainder_us + gain_us;
        self.world.nodes[node].skew_ms += remainder_us / 1_000;
        let at = self.world.now_ms() + 1_000;
        self.schedule(
            at,
            Task::Drift {
                fault_id,
                node,
                gain_us,
                remainder_us: remainder_us % 1_000,
            },
        );
    }

    /// Performs a `heal` step: heals only `link` if it is given, and otherwise `nodes` and their links. Returns whether
    /// they had a fault.
    fn heal(&mut self, link: Option<&Links>, is_all: bool, nodes: &[usize]) -> bool {
        if let Some(links) = link {
            let had_faults = self.network_faults.clear(&mut self.world, |from, to| {
                links.matches(&self.names[from], &self.names[to])
            });
            self.network_faults
                .reshape(&mut self.world, &self.scenario, &self.names);
            return had_faults;
        }

        self.drifting.retain(|(_, node)| !nodes.contains(node));
        self.repair(nodes, |from, to| {
            is_all || nodes.contains(&from) || nodes.contains(&to)
        })
    }

    /// Heals the directions selected by `is_selected` and the disks and clocks of `nodes`, and starts those nodes. Returns
    /// whether any of them had a fault.
    pub(super) fn repair(
        &mut self,
        nodes: &[usize],
        is_selected: impl FnMut(usize, usize) -> bool,
    ) -> bool {
        let mut had_faults = self.network_faults.clear(&mut self.world, is_selected);
        self.network_faults
            .reshape(&mut self.world, &self.scenario, &self.names);

        // What happens to these nodes from now on is no effect of their earlier faults.
        self.watches.retain(|watch| !nodes.contains(&watch.node));

        for &node in nodes {
            had_faults |= self.members[node] && self.world.nodes[node].has_fault();
            self.world.nodes[node].skew_ms = 0;
            if self.members[node] {
                self.count("restarts", u64::from(!self.is_started(node)));
                self.world.end_node_faults(node, nodes);
                self.count_acts(node);
            }
        }

        self.admit_new_roots(nodes);
        had_faults
    }

    fn check(&mut self, nodes: &[usize], within: Option<Between<Span>>) {
        let running = nodes.iter().filter(|node| self.is_started(**node));
        if check_has_effect(within.is_some(), running.count()) {
            self.count("checks", 1);
        }

        let found = checks::all(&self.world);
        self.world.violations.extend(found);
        if let Some(within) = within {
            self.expect_convergence(nodes, within.low);
        }
    }
}
