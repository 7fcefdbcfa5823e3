//! The phases of a simulated run.
//!
//! 1. Safety: faults are injected while the workload runs.
//! 2. Liveness: only a connected core is healed, and it must converge.
//! 3. All honest members are healed and must converge.
//! 4. The traffic of the healthy mesh is measured; see the `steady_state` module.

use std::collections::BTreeMap;

use crate::checks;
use crate::rng::SimRng;
use crate::scenario::format::quantity::Span;
use crate::scenario::network::largest_component;
use crate::scenario::plan::Plan;
use crate::scenario::simulated::counters;
use crate::scenario::simulated::simulation::Simulation;
use crate::scenario::simulated::steady_state::Traffic;
use crate::scenario::verdict::Violation;

/// Interval between convergence checks. Reported times are rounded up to it.
const POLL_INTERVAL_MS: u64 = 20;
/// Minimum timeout for the final convergence of all nodes.
const FINAL_SETTLE_MS_MIN: u64 = 30_000;

/// The results of the phases that follow the faults.
#[derive(Clone, Debug, Default)]
pub struct Convergence {
    /// Time at which the core was healed; `None` if the run ended earlier.
    pub began_ms: Option<u64>,
    /// Names of the nodes in the core.
    pub core: Vec<String>,
    /// Names of the nodes that the harness isolated while the core converged.
    pub broken: Vec<String>,
    /// Names of all other nodes, grouped by the reason for their exclusion.
    pub outside: BTreeMap<String, Vec<String>>,
    /// Time from the heal of the core until it converged; `None` if it did not.
    pub core_time: Option<Span>,
    /// Time from the final heal until all nodes converged; `None` if they did not.
    pub all_time: Option<Span>,
    /// Traffic of the healthy mesh, or the reason that it could not be measured.
    pub traffic: Option<Result<Traffic, &'static str>>,
}

impl Simulation {
    /// Runs all phases.
    pub fn run_phases(&mut self, plan: &Plan) -> Convergence {
        self.start_workload();
        self.run_until(self.scenario.duration.ms());
        self.await_deadlines();
        self.stop_workload();
        self.check_all();
        self.capture_step_counters();
        self.are_steps_over = true;

        let mut convergence = Convergence::default();
        self.liveness(plan, &mut convergence);
        self.heal_all(&mut convergence);
        convergence.traffic = Some(self.measure_traffic(&convergence));
        self.check_all();

        if convergence.all_time.is_some() {
            let mut found = checks::s13_deletion::everywhere(&self.world);
            found.extend(checks::s11_revocation::everywhere(&self.world));
            self.world.violations.extend(found);
        }

        convergence
    }

    /// Keeps running until all pending deadlines are resolved, including those beyond the scenario's duration.
    fn await_deadlines(&mut self) {
        while !self.deadlines.is_empty() {
            self.run_until(self.world.now_ms() + POLL_INTERVAL_MS);
        }
    }

    /// Captures the `required_effects` counters now, because the faults of later phases come from the harness, not from the
    /// scenario.
    fn capture_step_counters(&mut self) {
        let names: Vec<String> = self
            .scenario
            .required_effects
            .iter()
            .map(|(name, _)| name.clone())
            .collect();
        let count = |name: String| {
            let value = counters::value(self, &name);
            (name, value)
        };
        self.step_counters = names.into_iter().map(count).collect();
    }

    fn check_all(&mut self) {
        let found = checks::all(&self.world);
        self.world.violations.extend(found);
    }

    /// Runs the liveness phase: heals a connected core, isolates the other honest nodes, and waits for the core to
    /// converge.
    fn liveness(&mut self, plan: &Plan, convergence: &mut Convergence) {
        self.tasks.clear();
        self.drifting.clear();
        for (fault_id, _, _) in self.clones.clone() {
            self.stop_clones(fault_id);
        }

        // The writes that are still pending may be the slowest of the run, so keep timing them.
        self.poll_writes();

        let broken: Vec<usize> = plan
            .keep_broken
            .iter()
            .filter_map(|name| self.index(name))
            .collect();
        let candidates: Vec<usize> = (0..self.names.len())
            .filter(|node| self.members[*node] && !broken.contains(node) && !self.is_hostile(*node))
            .collect();
        let core = largest_component(&self.world, &candidates);
        self.log(&format!("healed: {}", self.list(&core)));
        if !broken.is_empty() {
            self.log(&format!("isolated by the harness: {}", self.list(&broken)));
        }

        convergence.began_ms = Some(self.world.now_ms());
        convergence.core = core.iter().map(|node| self.names[*node].clone()).collect();
        convergence.broken = broken
            .iter()
            .map(|node| self.names[*node].clone())
            .collect();

        for node in
            (0..self.names.len()).filter(|node| !core.contains(node) && !broken.contains(node))
        {
            let reason = match (self.members[node], self.is_hostile(node)) {
                (false, _) => "no members",
                (true, true) => "hostile",
                (true, false) => "unlinked",
            };
            convergence
                .outside
                .entry(reason.to_owned())
                .or_default()
                .push(self.names[node].clone());
        }

        let mut rng = SimRng::new(self.world.setup.seed, "what stays broken");
        let fault_id = self.next_fault_id();
        for node in 0..self.names.len() {
            if core.contains(&node) || self.is_hostile(node) {
                continue;
            }
            if rng.permille(500) {
                self.world.crash_randomly(node);
            }
            self.network_faults.isolate(&mut self.world, fault_id, node);
        }

        self.repair(&core, |from, to| core.contains(&from) && core.contains(&to));
        let began = self.world.now_ms();
        for &node in core
            .iter()
            .filter(|node| self.can_write(**node))
            .collect::<Vec<_>>()
        {
            self.write(node);
        }

        self.run_until(began + POLL_INTERVAL_MS.min(self.scenario.settle.ms()));
        convergence.core_time =
            self.await_convergence(&core, began, self.scenario.settle.ms(), "the healed core");
    }

    /// Heals all honest members and waits for them to converge.
    fn heal_all(&mut self, convergence: &mut Convergence) {
        if convergence.core_time.is_none() {
            return;
        }

        let all: Vec<usize> = (0..self.names.len())
            .filter(|node| self.members[*node] && self.world.is_honest(*node))
            .collect();
        self.log("healed all nodes");
        self.repair(&all, |_, _| true);

        let began = self.world.now_ms();
        let settle = self.scenario.settle.ms().max(FINAL_SETTLE_MS_MIN);
        convergence.all_time = self.await_convergence(&all, began, settle, "the fully healed mesh");

        // Durability does not cover writes that a Byzantine member acknowledged.
        if convergence.all_time.is_some() && self.world.hostile_logs().is_empty() {
            let missing = checks::s1_acknowledged::everywhere(&self.world);
            self.world.violations.extend(missing);
        }
    }

    /// Runs until `nodes` converge, and returns the time since `began`. Records a violation of L2 after `settle_ms`
    /// plus the time that the links need to carry the missing entries.
    pub(super) fn await_convergence(
        &mut self,
        nodes: &[usize],
        began: u64,
        settle_ms: u64,
        subject: &str,
    ) -> Option<Span> {
        let limit_ms = settle_ms + checks::l2_convergence::transfer_ms(&self.world, nodes);
        loop {
            let now = self.world.now_ms();
            if self.have_converged(nodes) {
                let elapsed = Span((now - began) * 1_000);
                self.log(&format!("{subject} converged after {elapsed}"));
                return Some(elapsed);
            }

            if now - began >= limit_ms {
                let state = checks::l2_convergence::describe(&self.world);
                let message = format!(
                    "{subject} did not converge within {}\n{state}",
                    Span(limit_ms * 1_000)
                );
                self.violations
                    .push(Violation::new("L2", now, message.trim_end().to_owned()));
                return None;
            }

            // Make the last check exactly at the deadline.
            self.run_until((now + POLL_INTERVAL_MS).min(began + limit_ms));
        }
    }

    /// Returns whether `nodes` store the same entries and have no pending writes.
    ///
    /// The logs of Byzantine members are excluded from the comparison.
    #[must_use]
    pub fn have_converged(&self, nodes: &[usize]) -> bool {
        let hostile = self.world.hostile_logs();
        if hostile.is_empty() {
            return checks::l2_convergence::subset_converged(&self.world, |node| {
                nodes.contains(&node)
            });
        }

        let running = nodes
            .iter()
            .filter(|node| self.is_started(**node))
            .map(|node| &self.world.nodes[*node]);
        let mut stored = running.map(|node| {
            let own = node
                .disk
                .durable()
                .entry_keys()
                .into_iter()
                .filter(|(log, _, _)| !hostile.contains(log));
            (node.pending.is_empty(), own.collect::<Vec<_>>())
        });

        let Some((is_idle, first)) = stored.next() else {
            return true;
        };

        is_idle && stored.all(|(is_idle, other)| is_idle && other == first)
    }

    /// Returns whether `node` is Byzantine or is allowed to become so.
    #[must_use]
    pub fn is_hostile(&self, node: usize) -> bool {
        self.scenario.mesh.byzantine.contains(&self.names[node]) || !self.world.is_honest(node)
    }
}
