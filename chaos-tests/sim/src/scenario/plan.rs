//! Expansion of a scenario and a seed into a concrete schedule, with all ranges and random choices resolved.
//!
//! Each step uses a random stream seeded by its own text, so removing one step does not change the others.

use std::collections::{BTreeMap, BTreeSet};

use crate::rng::SimRng;
use crate::scenario::format::compare::Condition;
use crate::scenario::format::mesh::Topology;
use crate::scenario::format::quantity::{Between, Offset, Share, Span};
use crate::scenario::format::selector::{Links, Nodes};
use crate::scenario::format::step::{Step, When};
use crate::scenario::format::verbs::{Action, Open};
use crate::scenario::format::{Core, Scenario};
use crate::scenario::swarm;

/// Maximum number of timed occurrences in a run.
pub const OCCURRENCES_MAX: usize = 20_000;

/// The concrete schedule of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Timed occurrences, sorted by time.
    pub timed: Vec<Occurrence>,
    /// Occurrences that are triggered by a condition.
    pub conditional: Vec<(Condition, Occurrence)>,
    /// Names of the nodes that stay faulty in the liveness phase.
    pub keep_broken: Vec<String>,
}

/// One occurrence of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurrence {
    /// Start time.
    pub at: Span,
    /// Duration, if the occurrence ends by itself.
    pub duration: Option<Span>,
    /// The action, with its random choices resolved.
    pub action: Action,
    /// The index of its step in the scenario. The `[swarm]` table follows the last step.
    pub step_index: usize,
}

impl Occurrence {
    /// Formats the occurrence on one line, for logs.
    #[must_use]
    pub fn brief(&self) -> String {
        self.action.brief()
            + &self
                .duration
                .map(|duration| format!(" for {}", duration.readable()))
                .unwrap_or_default()
    }

    /// Returns the indices in `names` of the nodes that the action selects, or `None` if it has no selector.
    #[must_use]
    pub fn selected_nodes(&self, names: &[String]) -> Option<Vec<usize>> {
        let index = |name: &String| names.iter().position(|other| other == name);
        let selector = self.action.nodes()?;
        Some(selector.names().iter().filter_map(index).collect())
    }

    /// Converts the occurrence to a step with a fixed time.
    #[must_use]
    pub fn step(&self) -> Step {
        Step {
            when: When::At(Between::just(self.at)),
            duration: self.duration.map(Between::just),
            action: self.action.clone(),
        }
    }
}

/// Samples a duration from `range`, rounded down to a whole millisecond but not below the lower bound.
pub fn sample_span(rng: &mut SimRng, range: Between<Span>) -> Span {
    let sampled = rng.between(range.low.0, range.high.0);
    Span((sampled / 1_000 * 1_000).max(range.low.0))
}

impl Plan {
    /// Resolves all random choices of `scenario` with `seed`.
    #[must_use]
    pub fn new(scenario: &Scenario, seed: u64) -> Plan {
        let mut resolver = Resolver {
            scenario,
            links: links_of(scenario),
            step_index: 0,
        };
        let mut plan = Plan {
            timed: Vec::new(),
            conditional: Vec::new(),
            keep_broken: resolver.keep_broken(seed),
        };

        let mut duplicates: BTreeMap<String, u64> = BTreeMap::new();
        for step in &scenario.steps {
            let text = step.to_string();
            // Number identical steps, so that each has its own random stream.
            let number = duplicates.entry(text.clone()).or_insert(0);
            let mut rng = SimRng::new(seed, &format!("step {number} {text}"));
            *number += 1;
            resolver.step(&mut rng, step, &mut plan);
            resolver.step_index += 1;
        }

        if let Some(swarm) = &scenario.swarm {
            let mut rng = SimRng::new(seed, "swarm");
            for step in swarm::steps(swarm, scenario, &mut rng) {
                resolver.step(&mut rng, &step, &mut plan);
            }
        }

        plan.timed.sort_by_key(|occurrence| occurrence.at);
        plan.timed.truncate(OCCURRENCES_MAX);
        plan
    }

    /// Returns all timed and conditional occurrences.
    pub fn occurrences(&self) -> impl Iterator<Item = &Occurrence> {
        let conditional = self.conditional.iter().map(|(_, occurrence)| occurrence);
        self.timed.iter().chain(conditional)
    }

    /// Returns the actions of all occurrences.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.occurrences().map(|occurrence| &occurrence.action)
    }

    /// Returns the names of the nodes that steps with `verb` affect.
    #[must_use]
    pub fn nodes_of(&self, verb: &str) -> BTreeSet<String> {
        let nodes = self
            .actions()
            .filter(|action| action.row().name == verb)
            .filter_map(Action::nodes);
        nodes.flat_map(|nodes| nodes.names().to_vec()).collect()
    }

    /// Returns a scenario that specifies exactly this plan, without random choices.
    #[must_use]
    pub fn fixed(&self, scenario: &Scenario, seed: u64) -> Scenario {
        let conditional = self.conditional.iter().map(|(condition, occurrence)| Step {
            when: When::Once(condition.clone()),
            ..occurrence.step()
        });
        Scenario {
            seed,
            steps: self
                .timed
                .iter()
                .map(Occurrence::step)
                .chain(conditional)
                .collect(),
            swarm: None,
            core: Core {
                keep_broken: Some(Nodes::Named(self.keep_broken.clone())),
            },
            ..scenario.clone()
        }
    }
}

/// Returns the linked pairs of nodes, by name.
#[must_use]
pub fn links_of(scenario: &Scenario) -> Vec<(String, String)> {
    let names: Vec<&str> = scenario.node_names().collect();
    let count = names.len();
    let pair = |a: usize, b: usize| (names[a].to_owned(), names[b].to_owned());
    let all = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
    if let Some(links) = &scenario.mesh.links {
        return links.iter().filter_map(Links::pair).collect();
    }

    match scenario.mesh.topology {
        Topology::Full => all.map(|(a, b)| pair(a, b)).collect(),
        Topology::Line => all
            .filter(|(a, b)| a + 1 == *b)
            .map(|(a, b)| pair(a, b))
            .collect(),
        Topology::Ring => all
            .filter(|(a, b)| a + 1 == *b || (*a == 0 && b + 1 == count))
            .map(|(a, b)| pair(a, b))
            .collect(),
        Topology::Star => all
            .filter(|(a, _)| *a == 0)
            .map(|(a, b)| pair(a, b))
            .collect(),
    }
}

struct Resolver<'s> {
    scenario: &'s Scenario,
    links: Vec<(String, String)>,
    step_index: usize,
}

impl Resolver<'_> {
    fn step(&mut self, rng: &mut SimRng, step: &Step, plan: &mut Plan) {
        let end = self.scenario.duration;
        match &step.when {
            When::At(at) => {
                let at = sample_span(rng, *at);
                let occurrence = self.occurrence(rng, at, step);
                plan.timed.push(occurrence);
            }
            When::Every { from, to, every } => {
                let mut at = *from;
                while at <= *to && at < end && plan.timed.len() < OCCURRENCES_MAX {
                    let occurrence = self.occurrence(rng, at, step);
                    plan.timed.push(occurrence);
                    at = Span(at.0 + sample_span(rng, *every).0);
                }
            }
            When::Once(condition) => {
                let occurrence = self.occurrence(rng, Span(0), step);
                plan.conditional.push((condition.clone(), occurrence));
            }
        }
    }

    fn occurrence(&mut self, rng: &mut SimRng, at: Span, step: &Step) -> Occurrence {
        let duration = step.duration.map(|range| sample_span(rng, range));
        let action = self.action(rng, &step.action);
        // Runs have a time resolution of one millisecond.
        Occurrence {
            at: Span(at.0 / 1_000 * 1_000),
            duration,
            action,
            step_index: self.step_index,
        }
    }

    fn action(&mut self, rng: &mut SimRng, action: &Action) -> Action {
        let mut resolved = action.clone();

        // The period of a flap stays a range, because it is sampled again for each change.
        let is_flap = matches!(action, Action::Flap { .. });
        for argument in resolved.open() {
            match argument {
                Open::Nodes(nodes) => {
                    *nodes = Nodes::Named(choose(rng, nodes, &self.candidates(action)))
                }
                Open::Links(links) if *links == Links::Random => {
                    let pair = rng.pick(&self.links).cloned();
                    *links = pair.map_or(Links::All, |(a, b)| Links::Matching {
                        from: Some(a),
                        to: Some(b),
                        both: true,
                    });
                }
                Open::Groups(groups) => groups.0 = self.groups(rng, &groups.0),
                Open::Span(range) if !is_flap => *range = Between::just(sample_span(rng, *range)),
                Open::Links(_) | Open::Span(_) => {}
            }
        }

        resolved
    }

    /// Returns the nodes that a random selector of `action` can choose from.
    fn candidates(&self, action: &Action) -> Vec<String> {
        match action {
            Action::Byz { .. } => self.scenario.mesh.byzantine.clone(),
            _ => self.scenario.node_names().map(str::to_owned).collect(),
        }
    }

    fn groups(&self, rng: &mut SimRng, groups: &[Nodes]) -> Vec<Nodes> {
        let all: Vec<String> = self.scenario.node_names().map(str::to_owned).collect();
        let mut taken: Vec<String> = Vec::new();
        let mut resolved: Vec<Option<Vec<String>>> = Vec::new();
        for group in groups {
            let left: Vec<String> = all
                .iter()
                .filter(|name| !taken.contains(name))
                .cloned()
                .collect();
            let names = match group {
                Nodes::All => None,
                Nodes::Named(names) => Some(names.clone()),
                Nodes::Minority => Some(choose(rng, &Nodes::Minority, &all)),
                other => Some(choose(rng, other, &left)),
            };
            taken.extend(names.iter().flatten().cloned());
            resolved.push(names);
        }

        let rest = |names: Option<Vec<String>>| {
            Nodes::Named(names.unwrap_or_else(|| {
                all.iter()
                    .filter(|name| !taken.contains(name))
                    .cloned()
                    .collect()
            }))
        };

        // Drop empty groups.
        resolved
            .into_iter()
            .map(rest)
            .filter(|group| *group != Nodes::Named(Vec::new()))
            .collect()
    }

    /// Selects the nodes that stay faulty: those that the scenario names, or else a random minority of the honest
    /// nodes.
    ///
    /// A random choice leaves the other nodes connected, including two linked honest nodes. Byzantine nodes always
    /// count as faulty.
    fn keep_broken(&self, seed: u64) -> Vec<String> {
        let mut rng = SimRng::new(seed, "core");
        let honest: Vec<String> = self
            .scenario
            .node_names()
            .filter(|name| {
                !self
                    .scenario
                    .mesh
                    .byzantine
                    .iter()
                    .any(|byzantine| byzantine == name)
            })
            .map(str::to_owned)
            .collect();

        match &self.scenario.core.keep_broken {
            Some(Nodes::Named(names)) => names.clone(),
            Some(other) => self.retain_while_connected(choose(&mut rng, other, &honest)),
            // The time in isolation would count as latency, although no step asked for it.
            None if self.scenario.expect.limits_delivery_time() => Vec::new(),
            None => {
                let most = (honest.len().max(1) - 1) / 2;
                let count = rng.below(most as u64 + 1) as usize;
                let mut names = honest;
                rng.shuffle(&mut names);
                names.truncate(count);
                self.retain_while_connected(names)
            }
        }
    }

    fn retain_while_connected(&self, candidates: Vec<String>) -> Vec<String> {
        let mut broken: Vec<String> = Vec::new();
        for name in candidates {
            broken.push(name);
            let core: Vec<&str> = self
                .scenario
                .node_names()
                .filter(|name| !broken.iter().any(|b| b == name))
                .collect();
            let is_broken = |name: &str| broken.iter().any(|other| other == name);
            if !are_connected(&core, &self.links) || !self.scenario.leaves_core(is_broken) {
                broken.pop();
            }
        }

        broken
    }
}

/// Returns whether the subgraph induced by `names` is connected. An empty set is not.
#[must_use]
pub fn are_connected(names: &[&str], links: &[(String, String)]) -> bool {
    let Some(first) = names.first() else {
        return false;
    };

    let mut reached = vec![*first];
    let mut next = 0;
    while let Some(from) = reached.get(next).copied() {
        next += 1;
        for name in names {
            let linked = links
                .iter()
                .any(|(a, b)| (a == from && b == name) || (b == from && a == name));
            if linked && !reached.contains(name) {
                reached.push(name);
            }
        }
    }

    reached.len() == names.len()
}

/// Resolves the selector `nodes` to names from `candidates`.
fn choose(rng: &mut SimRng, nodes: &Nodes, candidates: &[String]) -> Vec<String> {
    let some = |rng: &mut SimRng, count: usize| {
        let mut names = candidates.to_vec();
        rng.shuffle(&mut names);
        names.truncate(count);
        names.sort_by_key(|name| candidates.iter().position(|other| other == name));
        names
    };
    match nodes {
        Nodes::Named(names) => names.clone(),
        Nodes::All => candidates.to_vec(),
        Nodes::AllBut(excluded) => candidates
            .iter()
            .filter(|name| !excluded.contains(name))
            .cloned()
            .collect(),
        Nodes::Random(count) => some(rng, *count as usize),
        Nodes::Minority => {
            let most = (candidates.len().max(1) - 1) / 2;
            let count = if most == 0 {
                0
            } else {
                rng.between(1, most as u64)
            };
            some(rng, usize::try_from(count).unwrap_or(0))
        }
        // Unreachable in practice: backends without a leader reject this selector during validation.
        Nodes::Leader => some(rng, 1),
    }
}

/// Returns the fraction `share` of `span`.
#[must_use]
pub fn share_of(span: Span, share: Share) -> Span {
    Span(u64::try_from(u128::from(span.0) * u128::from(share.0) / 1_000_000).unwrap_or(span.0))
}

/// Converts an offset to whole milliseconds.
#[must_use]
pub fn offset_ms(offset: Offset) -> i64 {
    offset.0 / 1_000
}
