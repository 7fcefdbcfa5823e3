//! What of a scenario the simulator can do: everything else is refused before a run begins.

use vatra_model::schema::BODY_BYTES_MAX;

use crate::scenario::format::error::FileError;
use crate::scenario::format::mesh::SizeLaw;
use crate::scenario::format::quantity::Bytes;
use crate::scenario::format::selector::Nodes;
use crate::scenario::format::step::When;
use crate::scenario::format::verbs::Action;
use crate::scenario::format::{Backend, Scenario};
use crate::scenario::simulated::counters::{COUNTERS, NODE_COUNTERS};

/// Backends that run processes.
pub const PROCESSES: &[&str] = &["netns"];

/// A verb that the simulator refuses, or one word of it.
#[derive(Clone, Copy, Debug)]
pub struct Refused {
    /// The verb.
    pub verb: &'static str,
    /// The key and its value, if only these are refused.
    pub only: Option<(&'static str, &'static str)>,
    /// Why, in words.
    pub why: &'static str,
}

const fn refused(verb: &'static str, why: &'static str) -> Refused {
    Refused { verb, only: None, why }
}

/// Everything of the verbs that the simulator refuses; processes can do it.
pub const REFUSED: &[Refused] = &[
    refused("cpu", "it has no processes"),
    refused("memory", "it has no processes"),
    refused("fds", "it has no processes"),
    refused("truncate", "its stores are no files"),
    refused("subscriber", "it has no streams"),
    refused("webhook", "it has no streams"),
    refused("replace_root", "it has no command line"),
    refused("upgrade", "its nodes run the code that it was built from"),
    Refused { verb: "disk", only: Some(("fault", "flip")), why: "the verb \"bitflip\" damages what is stored" },
    Refused { verb: "import", only: Some(("damage", "flipped")), why: "its bundles are no files" },
];

impl Refused {
    /// Whether a step asks for it.
    fn is(&self, action: &Action) -> bool {
        let only = self.only.map(|(key, word)| format!("{key}={word}"));
        action.row().name == self.verb && only.is_none_or(|only| action.brief().split(' ').any(|part| part == only))
    }
}

fn refuse(key: &str, what: &str, can: &[&str]) -> FileError {
    let instead = if can.is_empty() { String::new() } else { format!("; backends that can: {}", can.join(", ")) };
    FileError::at(key, format!("backend sim cannot do this: {what}{instead}"))
}

/// Whether the simulator can run a scenario.
///
/// # Errors
/// The first thing that it cannot do, with the backends that can.
pub fn check(scenario: &Scenario) -> Result<(), FileError> {
    if !scenario.backends.contains(&Backend::Sim) {
        let why = "the list does not name \"sim\", so that the simulator must not run this file";
        return Err(FileError::at("backends", why));
    }
    if !scenario.mesh.version.is_empty() {
        return Err(refuse("mesh.version", "its nodes run the code that it was built from", PROCESSES));
    }
    workload(scenario)?;
    for (index, step) in scenario.steps.iter().enumerate() {
        let key = format!("step[{}]", index + 1);
        if everybody_leaves(scenario, &step.action) {
            let why = "all full members would leave, and a federation needs one; name those that leave";
            return Err(FileError::at(format!("{key}.node"), why));
        }
        action(&key, &step.action)?;
    }
    counters(scenario)
}

fn workload(scenario: &Scenario) -> Result<(), FileError> {
    let work = &scenario.workload;
    let count = scenario.everybody().count() as u64;
    if work.subscribers.0 > count {
        let what = format!("more subscribers than nodes ({count}): it has one at each node in any case");
        return Err(refuse("workload.subscribers", &what, PROCESSES));
    }
    if work.readers.count > 0 {
        return Err(refuse("workload.readers", "readers: it has no API", PROCESSES));
    }
    let (SizeLaw::Uniform(size) | SizeLaw::Zipf(size)) = work.size;
    fits("workload.size", size.high)
}

/// Whether an alert may have so much text.
fn fits(key: &str, text: Bytes) -> Result<(), FileError> {
    // Room for everything else in a change.
    let most = BODY_BYTES_MAX as u64 - 4_096;
    if text.0 > most { Err(refuse(key, &format!("alerts of more than {most}B"), &[])) } else { Ok(()) }
}

/// Whether a step takes all full members out of the federation at once.
fn everybody_leaves(scenario: &Scenario, action: &Action) -> bool {
    let Action::Leave { node } = action else { return false };
    scenario.mesh.nodes.iter().all(|name| match node {
        Nodes::Named(names) => names.contains(name),
        Nodes::AllBut(left) => !left.contains(name),
        Nodes::All => true,
        _ => false,
    })
}

/// Whether the simulator can do a step: the other side of `Stage::perform`.
fn action(key: &str, action: &Action) -> Result<(), FileError> {
    if action.nodes() == Some(Nodes::Leader) {
        return Err(refuse(key, "\"leader\": the mesh elects none", &[]));
    }
    if let Action::Write { size: Some(size), .. } = action {
        fits(&format!("{key}.size"), *size)?;
    }
    let Some(Refused { verb, only, why }) = REFUSED.iter().find(|refused| refused.is(action)) else { return Ok(()) };
    let what = match only {
        None => format!("the verb \"{verb}\": {why}"),
        Some((key, word)) => format!("\"{verb}\" with {key} = \"{word}\": {why}"),
    };
    Err(refuse(key, &what, PROCESSES))
}

/// Whether all counters that a scenario names exist.
pub(crate) fn counters(scenario: &Scenario) -> Result<(), FileError> {
    let all: Vec<&str> = COUNTERS.iter().map(|counter| counter.name).collect();
    let of_nodes: Vec<&str> = NODE_COUNTERS.iter().map(|(name, _)| *name).collect();
    let exists = |key: String, name: &str, known: &[&str]| {
        if known.contains(&name) { Ok(()) } else { Err(FileError::unknown(key, name, "counter", known)) }
    };
    for (name, _) in &scenario.must_bite {
        exists(format!("must_bite.{name}"), name, &all)?;
    }
    for (name, _) in &scenario.expect.metrics {
        exists(format!("expect.metric.{name}"), name, &all)?;
    }
    for (index, step) in scenario.steps.iter().enumerate() {
        if let When::Once(condition) = &step.when {
            let known = if condition.node.is_some() { &of_nodes } else { &all };
            exists(format!("step[{}].when", index + 1), &condition.counter, known)?;
        }
    }
    Ok(())
}
