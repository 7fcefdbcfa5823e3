//! The scenario file format, independent of any backend. The reference is `docs/simulator.md`.
//!
//! The types in this module define the format: files are deserialised into them and serialised from them.

pub mod error;
pub mod quantity;

pub mod compare;
pub mod line;
pub mod mesh;
pub mod selector;
pub mod step;
pub mod text;
pub mod verbs;

mod validate;

use std::fmt;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::scenario::format::compare::Comparison;
use crate::scenario::format::error::{FileError, Keys, line_at, read};
use crate::scenario::format::line::LineChange;
use crate::scenario::format::mesh::{Mesh, Uplink, Workload};
use crate::scenario::format::quantity::{Between, Share, Span};
use crate::scenario::format::selector::{Links, Nodes};
use crate::scenario::format::step::Step;
use crate::scenario::format::text::{Count, in_order};

/// The current version of the format.
pub const SCHEMA: Schema = Count(1);
/// A supported version of the format.
pub type Schema = Count<1, 1>;
/// Maximum number of steps in a scenario.
pub const STEPS_MAX: usize = 1_000;
/// Maximum duration of a scenario (24 hours).
pub const DURATION_MAX: Span = Span(86_400_000_000);
/// Maximum size of a scenario file, in bytes.
pub const FILE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of writes, and of polls, that the rates of a workload produce in one run. The checkers keep them all.
pub const OPERATIONS_MAX: u64 = 1_000_000;

/// A scenario: a mesh, a workload, faults and expected results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Version of the format.
    pub schema: Schema,
    /// Name of the scenario.
    pub name: String,
    /// Purpose of the scenario.
    #[serde(default)]
    pub why: String,
    /// Seed for all random choices.
    #[serde(default = "default_seed")]
    pub seed: u64,
    /// Backends that may run the scenario.
    #[serde(default = "default_backends")]
    pub backends: Vec<Backend>,
    /// Duration of the workload and the faults.
    pub duration: Span,
    /// Time allowed for the healed mesh to converge.
    #[serde(default = "default_settle")]
    pub settle: Span,
    /// The nodes and their links.
    pub mesh: Mesh,
    /// Network conditions in file order, with the default first. A later rule overrides an earlier one.
    #[serde(rename = "link", default, with = "in_order")]
    pub links: Vec<(Links, LineChange)>,
    /// Capacities that several links share.
    #[serde(rename = "uplink", default, skip_serializing_if = "Vec::is_empty")]
    pub uplinks: Vec<Uplink>,
    /// The client load.
    #[serde(default)]
    pub workload: Workload,
    /// Scheduled faults and actions.
    #[serde(
        rename = "step",
        default,
        deserialize_with = "skip_steps",
        skip_serializing
    )]
    pub steps: Vec<Step>,
    /// Random faults.
    pub swarm: Option<Swarm>,
    /// The nodes that are healed first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub core: Core,
    /// Requirements in addition to the invariants.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expect: Expect,
    /// Counter conditions that prove that the faults took effect. The run is void unless all of them hold.
    #[serde(default, with = "in_order", skip_serializing_if = "Vec::is_empty")]
    pub required_effects: Vec<(String, Comparison<u64>)>,
}

fn default_seed() -> u64 {
    1
}

fn default_backends() -> Vec<Backend> {
    vec![Backend::Sim, Backend::Netns]
}

fn default_settle() -> Span {
    Span(15_000_000)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Skips the steps. `Scenario::parse` reads them separately, because their keys depend on the verb.
fn skip_steps<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Step>, D::Error> {
    Vec::<IgnoredAny>::deserialize(deserializer).map(|_| Vec::new())
}

/// A backend that runs scenarios.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// The deterministic simulator.
    #[default]
    Sim,
    /// Real processes in network namespaces.
    Netns,
    /// Containers. Accepted in scenario files, but not implemented.
    #[value(skip)]
    Compose,
}

/// Settings for random fault injection (swarm testing).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [swarm]")]
pub struct Swarm {
    /// Kinds of fault to choose from.
    pub kinds: Vec<SwarmKind>,
    /// Interval between faults.
    pub period: Between<Span>,
    /// Fraction of the run, at its end, that has no random faults.
    #[serde(default = "default_quiet")]
    pub quiet: Share,
}

fn default_quiet() -> Share {
    Share(250_000)
}

/// A kind of fault that a swarm can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "each variant names a verb or a group of verbs")]
pub enum SwarmKind {
    Partition,
    OneWay,
    Flap,
    Swizzle,
    Lines,
    Kill,
    Pause,
    Power,
    Clock,
    Disk,
    Rollback,
    Wipe,
    Byz,
    Bundle,
    Rot,
    Revoke,
    Import,
    Erase,
    Rekey,
    RotateKey,
    Retention,
    ReplaceRoot,
    Leave,
    Clone,
    Stop,
    Unplug,
    Outage,
    Restore,
    Quarantine,
    Theft,
    Maintenance,
}

/// Selection of the core: the nodes that are healed in the liveness phase and must converge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table [core]")]
pub struct Core {
    /// Nodes that the harness isolates, or `None` for a random choice.
    pub keep_broken: Option<Nodes>,
}

/// Requirements that a run must meet in addition to the invariants.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table [expect]")]
pub struct Expect {
    /// Bound on the time from each heal until the earlier writes have arrived.
    pub converge_after_heal: Option<Comparison<Span>>,
    /// Bound on the p99 latency from a write to its acknowledgement.
    pub local_write_p99: Option<Comparison<Span>>,
    /// Bound on the time from the last heal by a step until all nodes have all earlier writes.
    pub converge_after_own_heal: Option<Comparison<Span>>,
    /// Bound on the median latency from a write to its arrival at another node.
    pub propagation_p50: Option<Comparison<Span>>,
    /// Bound on the p99 latency from a write to its arrival at another node.
    pub propagation_p99: Option<Comparison<Span>>,
    /// Bounds on metrics and counters, by name.
    #[serde(
        rename = "metric",
        with = "in_order",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub metrics: Vec<(String, Comparison<f64>)>,
}

impl Expect {
    /// Returns whether any target limits the time until a write arrives at other nodes.
    #[must_use]
    pub fn limits_delivery_time(&self) -> bool {
        self.converge_after_heal.is_some()
            || self.converge_after_own_heal.is_some()
            || self.propagation_p50.is_some()
            || self.propagation_p99.is_some()
    }
}

impl Scenario {
    /// Parses and validates the text of a scenario file. `name` is the file name used in errors.
    ///
    /// # Errors
    ///
    /// Returns the location and cause of the first problem if the text is not a valid scenario.
    pub fn read(name: &str, text: &str) -> Result<Scenario, FileError> {
        Scenario::parse(text).map_err(|error| error.in_file(name, text))
    }

    fn parse(text: &str) -> Result<Scenario, FileError> {
        let root = DeTable::parse(text).map_err(|error| FileError {
            line: line_at(text, error.span().map_or(0, |span| span.start)),
            ..FileError::at(
                "",
                format!("invalid TOML: {}", error.message().replace('\n', " ")),
            )
        })?;
        let span = root.span();
        let mut root = Spanned::new(span, DeValue::Table(root.into_inner()));

        // Check the version first. A file of another version would otherwise be rejected for its unknown keys.
        Keys::of("", root.clone())?.take::<Schema>("schema")?;
        let steps = match root.get_mut() {
            DeValue::Table(table) => table
                .get("step")
                .and_then(|steps| steps.get_ref().as_array())
                .cloned(),
            _ => None,
        };

        let mut scenario: Scenario = read("", root)?;
        for (index, step) in steps.into_iter().flatten().enumerate() {
            scenario
                .steps
                .push(Step::read(&format!("step[{}]", index + 1), step)?);
        }

        // The default rule has the lowest precedence, wherever it appears in the file.
        scenario
            .links
            .sort_by_key(|(links, _)| *links != Links::Default);
        for (_, line) in scenario.links.iter_mut() {
            *line = line.resolved();
        }

        scenario.validate()?;
        Ok(scenario)
    }

    /// Returns the names of all nodes, with observers last.
    pub fn node_names(&self) -> impl Iterator<Item = &str> {
        self.mesh
            .nodes
            .iter()
            .chain(&self.mesh.observers)
            .map(String::as_str)
    }
}

/// Formats the scenario as TOML that parses back to the same value.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&toml::to_string(self).map_err(|_| fmt::Error)?)?;
        for step in &self.steps {
            write!(f, "\n[[step]]\n{step}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
