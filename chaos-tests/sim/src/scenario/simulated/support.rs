//! Checks that the simulator supports a scenario. Unsupported features are rejected before the run starts.

use vatra_schema::fields::BODY_BYTES_MAX;

use crate::scenario::format::error::FileError;
use crate::scenario::format::mesh::SizeDistribution;
use crate::scenario::format::quantity::Bytes;
use crate::scenario::format::selector::Nodes;
use crate::scenario::format::step::When;
use crate::scenario::format::verbs::Action;
use crate::scenario::format::{Backend, Scenario, SwarmKind};
use crate::scenario::simulated::counters::{COUNTERS, NODE_COUNTERS};
use crate::scenario::simulated::link_limits;

/// Backends that run real processes.
pub const PROCESS_BACKENDS: &[&str] = &["netns"];

/// A verb, or one argument value of a verb, that the simulator does not support.
#[derive(Clone, Copy, Debug)]
pub struct Unsupported {
    /// Name of the verb.
    pub verb: &'static str,
    /// The unsupported key and value, or `None` if the whole verb is unsupported.
    pub only: Option<(&'static str, &'static str)>,
    /// Explanation for the user.
    pub reason: &'static str,
}

const fn unsupported(verb: &'static str, reason: &'static str) -> Unsupported {
    Unsupported {
        verb,
        only: None,
        reason,
    }
}

/// The verbs and argument values that only the process backends support.
pub const UNSUPPORTED: &[Unsupported] = &[
    unsupported("cpu", "simulated nodes are not processes"),
    unsupported("memory", "simulated nodes are not processes"),
    unsupported("fds", "simulated nodes are not processes"),
    unsupported("truncate", "simulated stores are not files"),
    unsupported("subscriber", "simulated nodes have no streams"),
    unsupported("webhook", "simulated nodes have no streams"),
    unsupported("maintenance", "simulated nodes page nobody"),
    unsupported("upgrade", "simulated nodes run only the current version"),
    Unsupported {
        verb: "disk",
        only: Some(("fault", "flip")),
        reason: "use \"bitflip\" to corrupt stored data",
    },
    Unsupported {
        verb: "import",
        only: Some(("damage", "flipped")),
        reason: "simulated bundles are not files",
    },
];

impl Unsupported {
    /// Returns whether `action` uses this unsupported feature.
    fn matches(&self, action: &Action) -> bool {
        let only = self.only.map(|(key, word)| format!("{key}={word}"));
        action.row().name == self.verb
            && only.is_none_or(|only| action.brief().split(' ').any(|part| part == only))
    }
}

pub(super) fn unsupported_error(key: &str, feature: &str, backends: &[&str]) -> FileError {
    let hint = if backends.is_empty() {
        String::new()
    } else {
        format!("; supported backends: {}", backends.join(", "))
    };
    FileError::at(
        key,
        format!("the sim backend does not support {feature}{hint}"),
    )
}

/// Checks that the simulator can run `scenario`.
///
/// # Errors
///
/// Returns the first unsupported feature, with the backends that support it.
pub fn check(scenario: &Scenario) -> Result<(), FileError> {
    if !scenario.backends.contains(&Backend::Sim) {
        let message = "the list does not include \"sim\"";
        return Err(FileError::at("backends", message));
    }

    if !scenario.mesh.version.is_empty() {
        return Err(unsupported_error(
            "mesh.version",
            "mixed versions: simulated nodes run only the current version",
            PROCESS_BACKENDS,
        ));
    }

    let mut actions = scenario.steps.iter().map(|step| &step.action);
    let has_joiners = actions.any(|action| matches!(action, Action::Join { .. }));
    let has_observers = !scenario.mesh.observers.is_empty();
    if scenario.mesh.nodes_per_site() > 1 && (has_joiners || has_observers) {
        let feature = "sites of several nodes together with observers or \"join\"";
        return Err(unsupported_error("mesh.site_size", feature, &[]));
    }

    let swarm = scenario.swarm.as_ref();
    if swarm.is_some_and(|swarm| swarm.kinds.contains(&SwarmKind::Outage)) {
        let feature = "\"outage\": simulated nodes have no streams";
        return Err(unsupported_error("swarm.kinds", feature, PROCESS_BACKENDS));
    }
    if swarm.is_some_and(|swarm| swarm.kinds.contains(&SwarmKind::Maintenance)) {
        let feature = "\"maintenance\": simulated nodes page nobody";
        return Err(unsupported_error("swarm.kinds", feature, PROCESS_BACKENDS));
    }

    check_workload(scenario)?;
    link_limits::check(scenario)?;
    for (index, step) in scenario.steps.iter().enumerate() {
        let key = format!("step[{}]", index + 1);
        if removes_all_members(scenario, &step.action) {
            let message = "all full members would leave, but a federation needs at least one; name the members that leave";
            return Err(FileError::at(format!("{key}.node"), message));
        }
        check_action(&key, &step.action)?;
    }

    counters(scenario)
}

fn check_workload(scenario: &Scenario) -> Result<(), FileError> {
    let work = &scenario.workload;
    let count = scenario.node_names().count() as u64;
    if work.subscribers.0 > count {
        let feature =
            format!("more subscribers than nodes ({count}): it simulates exactly one per node");
        return Err(unsupported_error(
            "workload.subscribers",
            &feature,
            PROCESS_BACKENDS,
        ));
    }

    if work.readers.count > 0 {
        return Err(unsupported_error(
            "workload.readers",
            "TAXII readers: simulated nodes have no API",
            PROCESS_BACKENDS,
        ));
    }

    let (SizeDistribution::Uniform(size) | SizeDistribution::Zipf(size)) = work.size;
    check_size("workload.size", size.high)
}

/// Checks that an alert text of size `text` fits in a change.
fn check_size(key: &str, text: Bytes) -> Result<(), FileError> {
    // Reserve space for the other fields of the change.
    let max_bytes = BODY_BYTES_MAX as u64 - 4_096;
    if text.0 > max_bytes {
        Err(unsupported_error(
            key,
            &format!("alerts larger than {max_bytes}B"),
            &[],
        ))
    } else {
        Ok(())
    }
}

/// Returns whether `action` removes all full members from the federation at once.
fn removes_all_members(scenario: &Scenario, action: &Action) -> bool {
    let Action::Leave { node } = action else {
        return false;
    };
    scenario.mesh.nodes.iter().all(|name| match node {
        Nodes::Named(names) => names.contains(name),
        Nodes::AllBut(left) => !left.contains(name),
        Nodes::All => true,
        _ => false,
    })
}

/// Checks that the simulator supports `action`. Must stay consistent with `Simulation::perform`.
fn check_action(key: &str, action: &Action) -> Result<(), FileError> {
    if action.nodes() == Some(Nodes::Leader) {
        return Err(unsupported_error(
            key,
            "\"leader\": the mesh has no leader",
            &[],
        ));
    }

    if let Action::Write {
        size: Some(size), ..
    } = action
    {
        check_size(&format!("{key}.size"), *size)?;
    }

    let Some(Unsupported { verb, only, reason }) =
        UNSUPPORTED.iter().find(|entry| entry.matches(action))
    else {
        return Ok(());
    };

    let feature = match only {
        None => format!("the verb \"{verb}\": {reason}"),
        Some((key, word)) => format!("\"{verb}\" with {key} = \"{word}\": {reason}"),
    };
    Err(unsupported_error(key, &feature, PROCESS_BACKENDS))
}

/// Checks that all counters that `scenario` refers to exist.
pub fn counters(scenario: &Scenario) -> Result<(), FileError> {
    let all: Vec<&str> = COUNTERS.iter().map(|counter| counter.name).collect();
    let of_nodes: Vec<&str> = NODE_COUNTERS.iter().map(|(name, _)| *name).collect();
    let exists = |key: String, name: &str, known: &[&str]| {
        if known.contains(&name) {
            Ok(())
        } else {
            Err(FileError::unknown(key, name, "counter", known))
        }
    };
    for (name, _) in &scenario.required_effects {
        exists(format!("required_effects.{name}"), name, &all)?;
    }

    for (name, _) in &scenario.expect.metrics {
        exists(format!("expect.metric.{name}"), name, &all)?;
    }

    for (index, step) in scenario.steps.iter().enumerate() {
        if let When::Once(condition) = &step.when {
            let known = if condition.node.is_some() {
                &of_nodes
            } else {
                &all
            };
            exists(
                format!("step[{}].when", index + 1),
                &condition.counter,
                known,
            )?;
        }
    }

    Ok(())
}
