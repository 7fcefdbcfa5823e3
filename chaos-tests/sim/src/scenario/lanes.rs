//! What happened to each node of a run: its faults, and the time until it agreed with the others again.

use std::collections::BTreeMap;

use serde::Serialize;

use super::timings::{StepInterval, Timings};
use super::verdict::Outcome;

/// The name of the fault that keeps some nodes apart while the others converge at the end.
pub(super) const FINAL_ISOLATION: &str = "isolation by the harness";
/// The verbs that disturb no node.
const HARMLESS_VERBS: [&str; 13] = [
    "backup",
    "bundle",
    "cancel",
    "check",
    "erase",
    "heal",
    "import",
    "import_source",
    "power_on",
    "retention",
    "snapshot_disk",
    "start",
    "write",
];

/// The disturbances of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lane {
    /// The name of the node.
    pub node: String,
    /// Its faults, in the order of their start.
    pub faults: Vec<Period>,
    /// For each series of overlapping faults, the time from its end until the node had every earlier write, and each of its
    /// own had reached another node. The next fault ends that time. This is `None` if the node was not seen to converge.
    pub recoveries: Option<Vec<Period>>,
}

/// A fault or a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Period {
    /// The step that has caused it, or the last of them.
    pub step: String,
    /// Start time in milliseconds.
    pub from_ms: u64,
    /// End time in milliseconds.
    pub to_ms: u64,
    /// Whether the next fault has ended a recovery before the node agreed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
}

/// Returns the lane of each node.
#[must_use]
pub fn lanes(outcome: &Outcome) -> Vec<Lane> {
    let mut lanes = Vec::new();
    for (index, name) in outcome.nodes.iter().enumerate() {
        let has_converged = if outcome.core.contains(name) {
            outcome.core_converged_ms.is_some()
        } else {
            outcome.kept_broken.contains(name) && outcome.all_converged_ms.is_some()
        };

        let mut faults = faults(&outcome.timings, index);
        if outcome.kept_broken.contains(name) {
            let from_ms = outcome.timings.final_heal_ms;
            let to_ms = from_ms + outcome.core_converged_ms.unwrap_or(0);
            faults.push(Period::new(FINAL_ISOLATION, from_ms, to_ms));
        }

        lanes.push(Lane {
            node: name.clone(),
            recoveries: has_converged.then(|| recoveries(&outcome.timings, index, &faults)),
            faults,
        });
    }
    lanes
}

impl Period {
    fn new(step: &str, from_ms: u64, to_ms: u64) -> Period {
        Period {
            step: step.to_owned(),
            from_ms,
            to_ms,
            is_interrupted: false,
        }
    }
}

fn faults(timings: &Timings, node: usize) -> Vec<Period> {
    let mut faults = Vec::new();
    for (index, step) in timings.steps.iter().enumerate() {
        if !step.nodes.contains(&node) || HARMLESS_VERBS.contains(&step.verb()) {
            continue;
        }

        let later = &timings.steps[index + 1..];
        let healed_ms = if step.links.is_empty() {
            let later = later.iter().filter(|it| it.nodes.contains(&node));
            later.filter_map(|it| end_at_node(it, step)).min()
        } else {
            end_on_links(later, step, node)
        };

        let healed_ms = healed_ms.unwrap_or(timings.final_heal_ms);
        let own_end_ms = step.to_ms.filter(|_| !step.needs_heal());
        let to_ms = own_end_ms.map_or(healed_ms, |it| it.min(healed_ms));
        faults.push(Period::new(
            &step.description,
            step.from_ms,
            to_ms.max(step.from_ms),
        ));
    }
    faults
}

/// Returns the time at which the step `later` ends `fault` at a node that both concern, if it does.
fn end_at_node(later: &StepInterval, fault: &StepInterval) -> Option<u64> {
    let is_ended = match later.verb() {
        "start" | "power_on" => fault.stops_node(),
        "heal" => later.links.is_empty() && fault.verb() != "quarantine",
        _ => fault.stops_node() && later.stops_node() && later.heals,
    };
    later.to_ms.filter(|_| is_ended)
}

/// Returns the time at which the `later` steps have healed all links of `node` that `fault` affects, if they do.
fn end_on_links(later: &[StepInterval], fault: &StepInterval, node: usize) -> Option<u64> {
    // These cut their links again after a heal.
    if matches!(fault.verb(), "flap" | "swizzle") {
        return None;
    }

    let mut faulty = fault.links.clone();
    faulty.retain(|&(from, to)| from == node || to == node);

    for heal in later.iter().filter(|it| it.verb() == "heal") {
        if heal.links.is_empty() {
            faulty.retain(|(from, to)| !heal.nodes.contains(from) && !heal.nodes.contains(to));
        } else {
            faulty.retain(|link| !heal.links.contains(link));
        }

        if faulty.is_empty() {
            return Some(heal.from_ms);
        }
    }
    None
}

fn recoveries(timings: &Timings, node: usize, faults: &[Period]) -> Vec<Period> {
    let waits = waits_ms(timings, node);

    let mut recoveries = Vec::new();
    let mut last_to_end = None::<&Period>;
    for (index, fault) in faults.iter().enumerate() {
        let last = last_to_end
            .filter(|it| it.to_ms > fault.to_ms)
            .unwrap_or(fault);
        last_to_end = Some(last);

        let next_ms = faults.get(index + 1).map_or(u64::MAX, |it| it.from_ms);
        if next_ms <= last.to_ms {
            continue;
        }
        // No sample shows when corrupt rows have been repaired.
        if last.step.starts_with("bitflip") {
            continue;
        }

        let earlier = waits
            .iter()
            .filter(|(written_ms, _)| *written_ms <= last.to_ms);
        let refills = timings.refills.iter().filter(|(it, _)| *it == node);
        let refills_ms = refills
            .map(|(_, at_us)| at_us / 1_000)
            .filter(|it| *it < next_ms);
        let arrivals_ms = earlier.map(|(_, arrival_ms)| *arrival_ms).chain(refills_ms);

        let agreed_ms = arrivals_ms.fold(last.to_ms, u64::max);
        recoveries.push(Period {
            is_interrupted: agreed_ms > next_ms,
            ..Period::new(&last.step, last.to_ms, agreed_ms.min(next_ms))
        });
    }
    recoveries
}

/// Returns the start and the end of each wait for a write that concerns `node`: until it has that of another node, or until
/// any other node has its own.
fn waits_ms(timings: &Timings, node: usize) -> Vec<(u64, u64)> {
    let mut waits = BTreeMap::new();
    for delivery in &timings.deliveries {
        if delivery.node == node || delivery.writer == node {
            let wait = (delivery.sample.at_us / 1_000, delivery.arrival_us() / 1_000);
            let shortest = waits.entry(delivery.write).or_insert(wait);
            *shortest = wait.min(*shortest);
        }
    }
    waits.into_values().collect()
}
