//! Test-case minimisation by delta debugging: removes steps and nodes, halves times and simplifies the workload.

use std::time::{Duration, Instant};

use crate::scenario::format::mesh::Topology;
use crate::scenario::format::quantity::{Between, Pace, Share, Span};
use crate::scenario::format::selector::Nodes;
use crate::scenario::format::step::{Step, When};
use crate::scenario::format::verbs::{Action, Open};
use crate::scenario::format::{Core, Scenario};
use crate::scenario::plan::Plan;
use crate::scenario::simulated::{self, HarnessPanic};
use crate::scenario::verdict::{Outcome, Verdict};

/// The reason that a scenario could not be minimised.
#[derive(Debug, thiserror::Error)]
pub enum ShrinkError {
    /// The scenario does not fail.
    #[error("the run does not fail, so there is nothing to minimise")]
    Passes,
    /// The harness panicked.
    #[error(transparent)]
    Harness(#[from] HarnessPanic),
}

/// The result of minimisation.
pub struct Minimised {
    /// The smallest failing scenario found. Its steps normally have no random choices left; the simulated world still
    /// does.
    pub scenario: Scenario,
    /// The outcome of that scenario.
    pub outcome: Outcome,
    /// Number of runs performed.
    pub runs: u64,
    /// Whether the time budget expired before the search finished.
    pub timed_out: bool,
}

struct Search<'f> {
    seed: u64,
    best: Scenario,
    outcome: Outcome,
    invariants: Vec<String>,
    deadline: Instant,
    runs: u64,
    on_progress: &'f mut dyn FnMut(&Scenario, u64),
}

/// Searches for the smallest scenario that violates one of the invariants that `scenario` violates.
///
/// Calls `on_progress` with each smaller failing scenario and the number of runs so far. Stops when `budget` expires.
///
/// # Errors
///
/// Fails if the scenario does not fail or if the harness panics.
pub fn shrink(
    scenario: &Scenario,
    seed: u64,
    budget: Duration,
    on_progress: &mut dyn FnMut(&Scenario, u64),
) -> Result<Minimised, ShrinkError> {
    let deadline = Instant::now() + budget;
    let fixed = Plan::new(scenario, seed).fixed(scenario, seed);

    // Drop `required_effects`: a failure is just as useful if fewer faults take effect.
    let fixed = Scenario {
        required_effects: Vec::new(),
        ..fixed
    };
    let mut outcome = simulated::run(&fixed, seed)?;
    let mut best = fixed;
    if !fails(&outcome) {
        // The failure may depend on the random streams of the original steps, so retry with those.
        best = Scenario {
            required_effects: Vec::new(),
            seed,
            ..scenario.clone()
        };
        outcome = simulated::run(&best, seed)?;
    }

    if !fails(&outcome) {
        return Err(ShrinkError::Passes);
    }

    let invariants = outcome
        .violations
        .iter()
        .map(|violation| violation.invariant.clone())
        .collect();
    let mut search = Search {
        seed,
        best,
        outcome,
        invariants,
        deadline,
        runs: 1,
        on_progress,
    };
    while search.round() {}

    let timed_out = search.is_past_deadline();
    Ok(Minimised {
        scenario: search.best,
        outcome: search.outcome,
        runs: search.runs,
        timed_out,
    })
}

fn fails(outcome: &Outcome) -> bool {
    matches!(outcome.verdict, Verdict::Safety | Verdict::Liveness)
}

impl Search<'_> {
    fn is_past_deadline(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Runs `smaller`, and adopts it if it violates one of the original invariants.
    fn attempt(&mut self, smaller: Scenario) -> bool {
        if self.is_past_deadline() || smaller == self.best || smaller.validate().is_err() {
            return false;
        }

        self.runs += 1;
        let Ok(outcome) = simulated::run(&smaller, self.seed) else {
            return false;
        };

        let same = outcome
            .violations
            .iter()
            .any(|violation| self.invariants.contains(&violation.invariant));
        if fails(&outcome) && same {
            (self.on_progress)(&smaller, self.runs);
            self.best = smaller;
            self.outcome = outcome;
            return true;
        }

        false
    }

    /// Applies every reduction once. Returns `true` if the scenario shrank and time remains.
    fn round(&mut self) -> bool {
        let before = self.best.clone();
        self.drop_steps();
        self.shorten_run();
        self.drop_nodes();
        self.drop_steps();
        self.halve_times();
        self.simplify();
        self.best != before && !self.is_past_deadline()
    }

    /// Tries to remove half of the steps, then a quarter, and so on down to single steps.
    fn drop_steps(&mut self) {
        let mut size = self.best.steps.len().div_ceil(2);
        while size > 0 && !self.is_past_deadline() {
            let mut at = 0;
            while at < self.best.steps.len() {
                let mut steps = self.best.steps.clone();
                steps.drain(at..(at + size).min(steps.len()));
                if !self.attempt(Scenario {
                    steps,
                    ..self.best.clone()
                }) {
                    at += size;
                }
            }

            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    /// Shortens the run: first to just after the last step, then by repeated halving.
    fn shorten_run(&mut self) {
        let last = self.best.steps.iter().map(|step| match &step.when {
            When::At(at) => at.high.0,
            When::Every { to, .. } => to.0,
            When::Once(_) => self.best.duration.0,
        });
        let last = last.max().unwrap_or(0);
        for extra in [100_000, 1_000_000, 5_000_000] {
            if last + extra < self.best.duration.0
                && self.attempt(Scenario {
                    duration: Span(last + extra),
                    ..self.best.clone()
                })
            {
                break;
            }
        }

        while self.best.duration.0 > 200_000 {
            let duration = Span((self.best.duration.0 / 2).next_multiple_of(1_000));
            let ends = |step: &Step| matches!(&step.when, When::At(at) if at.high > duration);
            let steps = self
                .best
                .steps
                .iter()
                .filter(|step| !ends(step))
                .cloned()
                .collect();
            if !self.attempt(Scenario {
                duration,
                steps,
                ..self.best.clone()
            }) {
                break;
            }
        }
    }

    fn drop_nodes(&mut self) {
        let names: Vec<String> = self.best.node_names().map(str::to_owned).collect();
        for name in names.iter().rev() {
            let smaller = without_node(&self.best, name);
            self.attempt(smaller);
        }
    }

    /// Halves the duration, restart delay and start time of each step.
    fn halve_times(&mut self) {
        for index in 0..self.best.steps.len() {
            for halve in [halve_for, halve_restart, halve_at] {
                while let Some(step) = self.best.steps.get(index).and_then(halve) {
                    let mut smaller = self.best.clone();
                    smaller.steps[index] = step;
                    if !self.attempt(smaller) {
                        break;
                    }
                }
            }
        }
    }

    /// Tries to simplify the workload, the network conditions, the core and the topology.
    fn simplify(&mut self) {
        let best = &self.best;
        let mut candidates = Vec::new();
        let mut work = best.workload.clone();
        work.updates = Share(0);
        work.retracts = Share(0);
        candidates.push(Scenario {
            workload: work.clone(),
            ..best.clone()
        });

        work.alerts = Pace {
            count: (best.workload.alerts.count / 2).max(1),
            ..best.workload.alerts
        };
        candidates.push(Scenario {
            workload: work,
            ..best.clone()
        });
        candidates.push(Scenario {
            links: Vec::new(),
            ..best.clone()
        });
        candidates.push(Scenario {
            uplinks: Vec::new(),
            ..best.clone()
        });
        candidates.push(Scenario {
            core: Core {
                keep_broken: Some(Nodes::Named(Vec::new())),
            },
            ..best.clone()
        });

        if best.mesh.topology != Topology::Full || best.mesh.links.is_some() {
            let mut full_mesh = best.clone();
            full_mesh.mesh.topology = Topology::Full;
            full_mesh.mesh.links = None;
            candidates.push(full_mesh);
        }

        for index in 0..best.links.len() {
            let mut links = best.links.clone();
            links.remove(index);
            candidates.push(Scenario {
                links,
                ..best.clone()
            });
        }

        for candidate in candidates {
            // All candidates derive from the same scenario, so adopt only one. The next round tries the others.
            if self.attempt(candidate) {
                break;
            }
        }
    }
}

/// Returns half of `span`, rounded up to a millisecond, or `None` if `span` is 20 ms or less.
fn half(span: Span) -> Option<Span> {
    (span.0 > 20_000).then(|| Span((span.0 / 2).next_multiple_of(1_000)))
}

fn halve_for(step: &Step) -> Option<Step> {
    let duration = half(step.duration?.high)?;
    Some(Step {
        duration: Some(Between::just(duration)),
        ..step.clone()
    })
}

fn halve_restart(step: &Step) -> Option<Step> {
    let mut shorter = step.clone();
    let (Action::Kill { restart_after, .. }
    | Action::Stop { restart_after, .. }
    | Action::PowerLoss { restart_after, .. }
    | Action::RestoreDisk { restart_after, .. }
    | Action::WipeDisk { restart_after, .. }) = &mut shorter.action
    else {
        return None;
    };

    *restart_after = Some(Between::just(half(restart_after.as_ref()?.low)?));
    Some(shorter)
}

fn halve_at(step: &Step) -> Option<Step> {
    let When::At(at) = &step.when else {
        return None;
    };
    Some(Step {
        when: When::At(Between::just(half(at.high)?)),
        ..step.clone()
    })
}

/// Returns `scenario` without the node `name` and without the steps that depend on it.
fn without_node(scenario: &Scenario, name: &str) -> Scenario {
    let keep = |names: &[String]| {
        names
            .iter()
            .filter(|other| *other != name)
            .cloned()
            .collect::<Vec<String>>()
    };

    let mut smaller = scenario.clone();
    smaller.mesh.nodes = keep(&scenario.mesh.nodes);
    smaller.mesh.observers = keep(&scenario.mesh.observers);
    smaller.mesh.byzantine = keep(&scenario.mesh.byzantine);
    smaller.mesh.version.remove(name);
    smaller.mesh.engine.remove(name);
    for uplink in &mut smaller.uplinks {
        uplink.nodes = keep(&uplink.nodes);
    }
    smaller.uplinks.retain(|uplink| !uplink.nodes.is_empty());
    if let Some(links) = &mut smaller.mesh.links {
        links.retain(|link| !link.names().any(|other| other == name));
    }

    smaller
        .links
        .retain(|(links, _)| !links.names().any(|other| other == name));
    if let Some(Nodes::Named(names)) = &scenario.core.keep_broken {
        smaller.core.keep_broken = Some(Nodes::Named(keep(names)));
    }

    smaller.steps = scenario
        .steps
        .iter()
        .filter_map(|step| step_without(step, name))
        .collect();
    smaller
}

fn step_without(step: &Step, name: &str) -> Option<Step> {
    if matches!(&step.when, When::Once(condition) if condition.node.as_deref() == Some(name)) {
        return None;
    }

    let mut smaller = step.clone();
    let without = |nodes: &Nodes| match nodes {
        Nodes::Named(names) => {
            let names: Vec<String> = names
                .iter()
                .filter(|other| *other != name)
                .cloned()
                .collect();
            (!names.is_empty()).then_some(Nodes::Named(names))
        }
        other => Some(other.clone()),
    };

    for argument in smaller.action.open() {
        match argument {
            Open::Nodes(nodes) => *nodes = without(nodes)?,
            Open::Groups(groups) => {
                groups.0 = groups.0.iter().filter_map(without).collect();
                if groups.0.len() < 2 {
                    return None;
                }
            }
            Open::Links(links) if links.names().any(|other| other == name) => return None,
            Open::Links(_) | Open::Span(_) => {}
        }
    }

    Some(smaller)
}
