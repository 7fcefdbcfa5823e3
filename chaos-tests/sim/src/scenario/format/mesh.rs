//! The `[mesh]`, `[[uplink]]` and `[workload]` tables of a scenario.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::line::Profile;
use super::quantity::{BitRate, Span};
use crate::rng::SimRng;
use crate::scenario::format::quantity::{Between, Bytes, Pace, ParseError, Share};
use crate::scenario::format::selector::Links;
use crate::scenario::format::text::Count;

/// Maximum number of nodes in a scenario, including observers.
pub const NODES_MAX: usize = 64;

/// The nodes of a scenario and their links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table [mesh] with at least \"nodes\""
)]
pub struct Mesh {
    /// The nodes of the members, in order. A count in the file expands to the names `n1`, `n2` and so on.
    #[serde(deserialize_with = "names_or_count")]
    pub nodes: Vec<String>,
    /// Number of consecutive nodes that form the site of one member (default: 1). The last site may be smaller.
    pub site_size: Option<Count<1, 5>>,
    /// Members that only read and relay.
    #[serde(default)]
    pub observers: Vec<String>,
    /// Nodes that may behave maliciously.
    #[serde(default)]
    pub byzantine: Vec<String>,
    /// Link topology.
    #[serde(default)]
    pub topology: Topology,
    /// Explicit list of linked pairs, as an alternative to `topology`.
    pub links: Option<Vec<Links>>,
    /// Initial software version of the nodes that do not start with the current one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub version: BTreeMap<String, Version>,
    /// Storage engine of the nodes that do not use the default. Simulated stores are in memory, and ignore it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub engine: BTreeMap<String, Engine>,
}

impl Mesh {
    /// Returns the number of nodes of each member.
    #[must_use]
    pub fn nodes_per_site(&self) -> usize {
        self.site_size.map_or(1, |size| size.0 as usize)
    }
}

/// A capacity that all links between some nodes and the rest of the mesh share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table [[uplink]] with \"nodes\" and \"rate\""
)]
pub struct Uplink {
    /// The nodes behind the uplink.
    pub nodes: Vec<String>,
    /// Bandwidth of each direction.
    pub rate: BitRate,
    /// Conditions of the links that cross the uplink. They override the `[link.*]` tables.
    pub profile: Option<Profile>,
}

impl Uplink {
    /// Returns whether exactly one of two nodes is behind the uplink.
    #[must_use]
    pub fn separates(&self, a: &str, b: &str) -> bool {
        let is_behind = |name: &str| self.nodes.iter().any(|node| node == name);
        is_behind(a) != is_behind(b)
    }
}

/// A storage engine of real nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// redb, the default.
    Redb,
    /// sled.
    Sled,
}

fn names_or_count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    struct NamesOrCount;

    impl<'de> Visitor<'de> for NamesOrCount {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(
                f,
                "a list of names such as [\"ee\", \"lv\"], or a count from 1 to {NODES_MAX}"
            )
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

/// A version of the node software.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Version {
    /// The version built from this source tree.
    Current,
    /// The previous version.
    Previous,
}

/// The link topology of a mesh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topology {
    /// Every node links to every other node.
    #[default]
    Full,
    /// Each node links to the next node.
    Line,
    /// A line whose ends are also linked.
    Ring,
    /// Every node links to the first node.
    Star,
}

/// The client load of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table [workload]")]
pub struct Workload {
    /// Write rate of the whole mesh.
    pub alerts: Pace,
    /// Fraction of writes that edit an existing alert.
    pub updates: Share,
    /// Fraction of writes that cancel an alert.
    pub retracts: Share,
    /// Fraction of new alerts that are sealed.
    pub sealed: Share,
    /// Size distribution of the alert text.
    pub size: SizeDistribution,
    /// Number of stream subscribers.
    pub subscribers: Count<0, 64>,
    /// TAXII polling rate of the whole mesh.
    pub readers: Pace,
    /// Whether real nodes have consumers that keep a copy of their streams and feeds, which is compared at the end. A
    /// site of three or more nodes also gets webhooks, a chat channel, a pager and a duty officer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub consumers: bool,
    /// Recorded trace to replay in addition to the other load.
    pub trace: Option<Trace>,
}

/// Replay settings for a trace of the times at which real alerts were issued, updated and responded to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table such as { file = \"cnw\", speed = 1000 }"
)]
pub struct Trace {
    /// Path of the trace file, or `cnw` for the built-in trace.
    pub file: String,
    /// Speed-up factor of the replay.
    pub speed: Count<1, 1_000_000_000>,
    /// Maximum pause between events. Longer pauses are shortened.
    pub pause_max: Option<Span>,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            alerts: Pace {
                count: 5,
                per_us: 1_000_000,
            },
            updates: Share(200_000),
            retracts: Share(20_000),
            sealed: Share(0),
            size: SizeDistribution::Uniform(Between {
                low: Bytes(0),
                high: Bytes(300),
            }),
            subscribers: Count(0),
            readers: Pace::NEVER,
            consumers: false,
            trace: None,
        }
    }
}

/// A distribution of sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeDistribution {
    /// Uniform distribution over the range.
    Uniform(Between<Bytes>),
    /// Zipf-like distribution: small sizes are frequent and large sizes are rare.
    Zipf(Between<Bytes>),
}

impl SizeDistribution {
    /// Samples a size in bytes.
    pub fn sample(self, rng: &mut SimRng) -> usize {
        let (SizeDistribution::Uniform(range) | SizeDistribution::Zipf(range)) = self;
        let mut high = if matches!(self, SizeDistribution::Zipf(_)) {
            range.low.0.max(64)
        } else {
            range.high.0
        };

        // Each doubling of the upper bound has probability one half.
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
