//! Proof that each step of a scenario has had an effect, for both backends.
//!
//! A step that can have none is [refused](check). One that had none makes the run void. A repeated, random or wildcard step
//! needs one effect, and so does the `[swarm]` table as a whole.

use std::collections::{BTreeMap, BTreeSet};

use super::format::Scenario;
use super::format::error::FileError;
use super::format::line::LineChange;
use super::format::quantity::Span;
use super::format::selector::{Links, Nodes};
use super::format::verbs::{Action, Open};
use super::network::{Direction, FaultId, Network, selected_directions};
use super::plan::{Occurrence, Plan, links_of};

/// The steps of a run that have not had an effect yet.
#[derive(Debug)]
pub struct UnprovenSteps {
    /// Their [indices](Occurrence::step_index).
    steps: BTreeSet<usize>,
    /// The step of each of their occurrences that has begun.
    occurrences: BTreeMap<FaultId, usize>,
}

/// The links of a scenario, without any state.
struct Topology(Vec<Direction>);

impl UnprovenSteps {
    /// Returns all steps of `scenario`, including its `[swarm]` table.
    #[must_use]
    pub fn new(scenario: &Scenario) -> UnprovenSteps {
        let count = scenario.steps.len() + usize::from(scenario.swarm.is_some());
        UnprovenSteps {
            steps: (0..count).collect(),
            occurrences: BTreeMap::new(),
        }
    }

    /// Records that `occurrence` has begun under the ID `fault_id`.
    pub fn begin(&mut self, fault_id: FaultId, occurrence: &Occurrence) {
        if self.steps.contains(&occurrence.step_index) {
            self.occurrences.insert(fault_id, occurrence.step_index);
        }
    }

    /// Returns whether an effect of the occurrence `fault_id` would prove a step.
    #[must_use]
    pub fn awaits(&self, fault_id: FaultId) -> bool {
        self.occurrences.contains_key(&fault_id)
    }

    /// Returns whether an effect of any occurrence that has begun would prove a step.
    #[must_use]
    pub fn awaits_any(&self) -> bool {
        !self.occurrences.is_empty()
    }

    /// Records that the occurrence `fault_id` has had an effect.
    pub fn prove(&mut self, fault_id: FaultId) {
        if let Some(step) = self.occurrences.remove(&fault_id) {
            self.steps.remove(&step);
            self.occurrences.retain(|_, other| *other != step);
        }
    }

    /// Returns the key and the action of each step, as in `step[2]: kill node=ua`.
    #[must_use]
    pub fn describe(&self, scenario: &Scenario) -> Vec<String> {
        let describe = |index: &usize| match scenario.steps.get(*index) {
            Some(step) => format!("step[{}]: {}", index + 1, step.action.brief()),
            None => "swarm".to_owned(),
        };
        self.steps.iter().map(describe).collect()
    }
}

/// Checks that no step of `scenario` is without effect whatever the seed and the state of the nodes.
///
/// # Errors
///
/// Returns the first such step, with the reason.
pub fn check(scenario: &Scenario) -> Result<(), FileError> {
    let names = Vec::from_iter(scenario.node_names().map(str::to_owned));
    let topology = Topology::of(scenario, &names);
    let plan = Plan::new(scenario, scenario.seed);

    for (index, step) in scenario.steps.iter().enumerate() {
        let key = format!("step[{}]", index + 1);
        if step.duration.is_some_and(|it| it.high < Span(1_000)) {
            let message = "the step would end as it begins; use at least 1ms";
            return Err(FileError::at(format!("{key}.for"), message));
        }

        let mut occurrences = plan.occurrences();
        let Some(occurrence) = occurrences.find(|it| it.step_index == index) else {
            continue;
        };
        let links = selected_directions(occurrence, &names, &topology);
        if is_random(&step.action) || links.is_none_or(|it| !it.is_empty()) {
            continue;
        }

        let reason = match step.action {
            Action::Partition { .. } => {
                "the ends of every link share a group; put linked nodes into different groups"
            }
            Action::Ring { .. } | Action::Line { .. } | Action::Star { .. } => {
                "these nodes have no other links; remove the step, or change mesh.topology"
            }
            _ => "the mesh has no such link; select one that mesh.topology or mesh.links creates",
        };
        let message = format!("the step can have no effect, because {reason}");
        return Err(FileError::at(key, message));
    }

    Ok(())
}

/// Returns whether a `check` step tests anything while `running_count` of its nodes run.
///
/// A deadline for convergence ignores stopped nodes, so it needs two others to compare.
#[must_use]
pub fn check_has_effect(has_deadline: bool, running_count: usize) -> bool {
    !has_deadline || running_count >= 2
}

/// Returns whether the seed selects any of the nodes or links of `action`.
fn is_random(action: &Action) -> bool {
    let draws = |nodes: &Nodes| matches!(nodes, Nodes::Random(_) | Nodes::Minority | Nodes::Leader);
    let mut action = action.clone();
    action.open().into_iter().any(|argument| match argument {
        Open::Nodes(nodes) => draws(nodes),
        Open::Groups(groups) => groups.0.iter().any(draws),
        Open::Links(links) => *links == Links::Random,
        Open::Span(_) => false,
    })
}

impl Topology {
    fn of(scenario: &Scenario, names: &[String]) -> Topology {
        let index = |name: &String| names.iter().position(|it| it == name);
        let mut directions = Vec::new();
        for (one, other) in links_of(scenario) {
            if let Some((one, other)) = index(&one).zip(index(&other)) {
                directions.extend([(one, other), (other, one)]);
            }
        }
        Topology(directions)
    }
}

impl Network for Topology {
    fn directions(&self) -> Vec<Direction> {
        self.0.clone()
    }

    fn set_cut(&mut self, _: Direction, _: bool) {}

    fn set_conditions(&mut self, _: Direction, _: LineChange) {}
}
