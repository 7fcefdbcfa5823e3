//! Scenario files: what they say, apart from who runs them. `docs/simulator.md` is the reference.
//!
//! The types are the format: files are read into them and printed from them.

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
use crate::scenario::format::mesh::{Mesh, Workload};
use crate::scenario::format::quantity::{Between, Share, Span};
use crate::scenario::format::selector::{Links, Nodes};
use crate::scenario::format::step::Step;
use crate::scenario::format::text::{Count, in_order};

/// The version of the format.
pub const SCHEMA: Schema = Count(1);
/// A version of the format that can be read.
pub type Schema = Count<1, 1>;
/// Steps of a scenario.
pub const STEPS_MAX: usize = 1_000;
/// The longest scenario.
pub const DURATION_MAX: Span = Span(86_400_000_000);

/// A whole scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The version of the format.
    pub schema: Schema,
    /// Its name.
    pub name: String,
    /// What it is for.
    #[serde(default)]
    pub why: String,
    /// Everything that is drawn comes from it.
    #[serde(default = "default_seed")]
    pub seed: u64,
    /// What can run it.
    #[serde(default = "default_backends")]
    pub backends: Vec<Backend>,
    /// How long faults last.
    pub duration: Span,
    /// Time for a healed mesh to agree.
    #[serde(default = "default_settle")]
    pub settle: Span,
    /// Who takes part.
    pub mesh: Mesh,
    /// What links are like, in the order of the file; a later rule wins over an earlier one.
    #[serde(rename = "link", default, with = "in_order")]
    pub links: Vec<(Links, LineChange)>,
    /// What people do.
    #[serde(default)]
    pub workload: Workload,
    /// What goes wrong, and when.
    #[serde(rename = "step", default, deserialize_with = "skip_steps", skip_serializing)]
    pub steps: Vec<Step>,
    /// What goes wrong by chance.
    pub swarm: Option<Swarm>,
    /// Who is healed first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub core: Core,
    /// What must come of it beyond the invariants.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expect: Expect,
    /// What must have happened for the verdict to mean anything.
    #[serde(default, with = "in_order", skip_serializing_if = "Vec::is_empty")]
    pub must_bite: Vec<(String, Comparison<u64>)>,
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

/// Steps are read one by one, each by its verb.
fn skip_steps<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Step>, D::Error> {
    Vec::<IgnoredAny>::deserialize(deserializer).map(|_| Vec::new())
}

/// What runs a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// The simulator.
    #[default]
    Sim,
    /// Processes in network namespaces.
    Netns,
    /// Containers. Files may name it; nothing runs them there.
    #[value(skip)]
    Compose,
}

/// Faults by chance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [swarm]")]
pub struct Swarm {
    /// Which.
    pub kinds: Vec<SwarmKind>,
    /// Time from one fault to the next.
    pub period: Between<Span>,
    /// Share of the run without any, at its end.
    #[serde(default = "default_quiet")]
    pub quiet: Share,
}

fn default_quiet() -> Share {
    Share(250_000)
}

/// A kind of fault that a swarm draws from.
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
}

/// Who is healed in the liveness phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table [core]")]
pub struct Core {
    /// Who stays broken; `None` = drawn.
    pub keep_broken: Option<Nodes>,
}

/// What must come of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table [expect]")]
pub struct Expect {
    /// Time from the heal until the core agrees.
    pub converge_after_heal: Option<Comparison<Span>>,
    /// Time from a write to its acknowledgement, 99 of 100.
    pub local_write_p99: Option<Comparison<Span>>,
    /// Time from the last heal by a step until everybody has what was written before it.
    pub converge_after_own_heal: Option<Comparison<Span>>,
    /// Time from a write until another node has it, half of them.
    pub propagation_p50: Option<Comparison<Span>>,
    /// The same, 99 of 100.
    pub propagation_p99: Option<Comparison<Span>>,
    /// Metrics and counters by name.
    #[serde(rename = "metric", with = "in_order", skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<(String, Comparison<f64>)>,
}

impl Scenario {
    /// Reads a file's text. `name` is the file's name, for errors.
    ///
    /// # Errors
    /// The text is no scenario: the error says where and why.
    pub fn read(name: &str, text: &str) -> Result<Scenario, FileError> {
        Scenario::parse(text).map_err(|error| error.in_file(name, text))
    }

    fn parse(text: &str) -> Result<Scenario, FileError> {
        let root = DeTable::parse(text).map_err(|error| FileError {
            line: line_at(text, error.span().map_or(0, |span| span.start)),
            ..FileError::at("", format!("invalid TOML: {}", error.message().replace('\n', " ")))
        })?;
        let span = root.span();
        let mut root = Spanned::new(span, DeValue::Table(root.into_inner()));
        // Another version has other keys, which would be told first.
        Keys::of("", root.clone())?.take::<Schema>("schema")?;
        let steps = match root.get_mut() {
            DeValue::Table(table) => table.get("step").and_then(|steps| steps.get_ref().as_array()).cloned(),
            _ => None,
        };
        let mut scenario: Scenario = read("", root)?;
        for (index, step) in steps.into_iter().flatten().enumerate() {
            scenario.steps.push(Step::read(&format!("step[{}]", index + 1), step)?);
        }
        // The default stands below everything else, wherever it is written.
        scenario.links.sort_by_key(|(links, _)| *links != Links::Default);
        scenario.links.iter_mut().for_each(|(_, line)| *line = line.resolved());
        scenario.validate()?;
        Ok(scenario)
    }

    /// Names of all nodes, observers last.
    pub fn node_names(&self) -> impl Iterator<Item = &str> {
        self.mesh.nodes.iter().chain(&self.mesh.observers).map(String::as_str)
    }
}

/// As a file that reads as the same scenario.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&toml::to_string(self).map_err(|_| fmt::Error)?)?;
        self.steps.iter().try_for_each(|step| write!(f, "\n[[step]]\n{step}"))
    }
}

#[cfg(test)]
mod tests;
