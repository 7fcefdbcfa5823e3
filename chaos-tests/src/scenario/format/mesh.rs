//! Who takes part in a scenario, and what they do all day.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::quantity::Span;
use crate::scenario::format::quantity::{Between, Bytes, Pace, ParseError, Share};
use crate::scenario::format::selector::Links;
use crate::scenario::format::text::Count;
use crate::sim::rng::SimRng;

/// Nodes of a scenario, observers included.
pub const NODES_MAX: usize = 64;

/// Who takes part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [mesh] with at least \"nodes\"")]
pub struct Mesh {
    /// Members, one node each, in order; a file may say how many: n1, n2, ...
    #[serde(deserialize_with = "names_or_count")]
    pub nodes: Vec<String>,
    /// Members that only read.
    #[serde(default)]
    pub observers: Vec<String>,
    /// Of the nodes, those that may turn hostile.
    #[serde(default)]
    pub byzantine: Vec<String>,
    /// Who is linked with whom.
    #[serde(default)]
    pub topology: Topology,
    /// The pairs that are linked, if no topology says it.
    pub links: Option<Vec<Links>>,
    /// Nodes that run another version than the present one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub version: BTreeMap<String, Version>,
}

fn names_or_count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    struct NamesOrCount;

    impl<'de> Visitor<'de> for NamesOrCount {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of names such as [\"ee\", \"lv\"], or a count from 1 to {NODES_MAX}")
        }

        fn visit_i64<E: Error>(self, count: i64) -> Result<Vec<String>, E> {
            let fits = (1..=NODES_MAX as i64).contains(&count);
            let names = fits.then(|| (1..=count).map(|number| format!("n{number}")).collect());
            names.ok_or_else(|| E::invalid_value(serde::de::Unexpected::Signed(count), &self))
        }

        fn visit_seq<A: SeqAccess<'de>>(self, names: A) -> Result<Vec<String>, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(names))
        }
    }

    deserializer.deserialize_any(NamesOrCount)
}

/// A version of the software.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Version {
    /// The one that this was built from.
    Current,
    /// The one before.
    Previous,
}

/// Who is linked with whom.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topology {
    /// Everybody with everybody.
    #[default]
    Full,
    /// Each with the next.
    Line,
    /// A line whose ends meet.
    Ring,
    /// Everybody with the first.
    Star,
}

/// What people do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table [workload]")]
pub struct Workload {
    /// New alerts, in the whole mesh.
    pub alerts: Pace,
    /// Of what is written, edits of alerts.
    pub updates: Share,
    /// Of what is written, cancellations.
    pub retracts: Share,
    /// Of what is written, for some only.
    pub sealed: Share,
    /// Bytes of an alert's text.
    pub size: SizeDistribution,
    /// Subscribers of streams.
    pub subscribers: Count<0, 64>,
    /// Polls of TAXII, in the whole mesh.
    pub readers: Pace,
    /// What real people did, beside all this.
    pub trace: Option<Trace>,
}

/// A record of when alerts were issued, updated and answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as { file = \"cnw\", speed = 1000 }")]
pub struct Trace {
    /// Its file, or `cnw` for the one that comes with the program.
    pub file: String,
    /// How many times as fast it is replayed.
    pub speed: Count<1, 1_000_000_000>,
    /// Longer pauses are shortened to this.
    pub pause_max: Option<Span>,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            alerts: Pace { count: 5, per_us: 1_000_000 },
            updates: Share(200_000),
            retracts: Share(20_000),
            sealed: Share(0),
            size: SizeDistribution::Uniform(Between { low: Bytes(0), high: Bytes(300) }),
            subscribers: Count(0),
            readers: Pace::NEVER,
            trace: None,
        }
    }
}

/// How sizes are spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeDistribution {
    /// Any as often as any other.
    Uniform(Between<Bytes>),
    /// Small ones often, large ones seldom.
    Zipf(Between<Bytes>),
}

impl SizeDistribution {
    /// One size.
    pub fn sample(self, rng: &mut SimRng) -> usize {
        let (SizeDistribution::Uniform(range) | SizeDistribution::Zipf(range)) = self;
        let mut high = if matches!(self, SizeDistribution::Zipf(_)) { range.low.0.max(64) } else { range.high.0 };
        // Each doubling of the size is half as likely.
        while high < range.high.0 && rng.permille(500) {
            high = high.saturating_mul(2);
        }
        usize::try_from(rng.between(range.low.0, high.min(range.high.0))).unwrap_or(0)
    }
}

impl FromStr for SizeDistribution {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<SizeDistribution, ParseError> {
        match text.trim().strip_prefix("zipf ") {
            Some(rest) => rest.parse().map(SizeDistribution::Zipf),
            None => text.parse().map(SizeDistribution::Uniform),
        }
    }
}

impl fmt::Display for SizeDistribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SizeDistribution::Uniform(range) => write!(f, "{range}"),
            SizeDistribution::Zipf(range) => write!(f, "zipf {range}"),
        }
    }
}
