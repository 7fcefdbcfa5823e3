//! Serde support for scenario values: strings parsed with `FromStr`, bounded integers and ordered tables.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::str::FromStr;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::Spanned;

use crate::hostile::Act;
use crate::scenario::format::compare::{Comparison, Condition};
use crate::scenario::format::line::Rate;
use crate::scenario::format::mesh::SizeDistribution;
use crate::scenario::format::quantity::{Between, BitRate, Bytes, Offset, Pace, Share, Span};
use crate::scenario::format::selector::{Groups, Label, Links, Nodes};

/// Visitor that parses a string with `FromStr`. The first field describes the expected form in errors.
struct Text<T>(&'static str, PhantomData<T>);

impl<T: FromStr<Err: Display>> Visitor<'_> for Text<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        text.parse()
            .map_err(|error| E::custom(format_args!("\"{text}\": {error}; expected {}", self.0)))
    }
}

macro_rules! written_as_text {
    ($($type:ty: $expected:expr,)+) => {$(
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
                deserializer.deserialize_str(Text($expected, PhantomData))
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
    )+};
}

written_as_text! {
    Span: "a duration such as \"250ms\", \"5s\" or \"1m30s\"",
    Between<Span>: "a duration such as \"250ms\", \"5s\" or \"1m30s\", or a range of durations (\"a..b\")",
    Offset: "a signed duration such as \"+1h\" or \"-400d\"",
    Pace: "a frequency such as \"20/s\", \"30/m\" or \"5/h\"",
    Share: "a percentage such as \"5%\" or \"0.1%\", at most 100%",
    Bytes: "a size such as \"200B\" or \"16KiB\"",
    SizeDistribution: "\"300B\", \"200B..4KiB\" or \"zipf 200B..16KiB\"",
    BitRate: "a bandwidth such as \"256kbit\" or \"50mbit\" (per second)",
    Rate: "a bandwidth such as \"256kbit\" or \"50mbit\" (per second), or \"unlimited\"",
    Label: "a label of lower-case letters, digits and hyphens",
    Links: "\"a<->b\" (both directions), \"a->b\" (one direction), \"random\" or \"*\"; either end may be \"*\"",
    Comparison<Span>: "a comparison with a duration, such as \"<= 5s\"",
    Comparison<f64>: "a comparison with a number, such as \"== 0\"",
    Comparison<u64>: "a comparison with an integer, such as \">= 100\"",
    Condition: "a condition such as \"ee.fork_proofs >= 1\" or \"kills >= 3\"",
}

impl<'de> Deserialize<'de> for Nodes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Nodes, D::Error> {
        const NODES: &str = "a node name, a list of names, \"*\", \"random\", \"random(2)\", \"minority\" or \"all but NAME\"";

        struct TextOrList;

        impl<'de> Visitor<'de> for TextOrList {
            type Value = Nodes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(NODES)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Nodes, E> {
                Text(NODES, PhantomData).visit_str(text)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Nodes, A::Error> {
                Nodes::from_list(Vec::deserialize(SeqAccessDeserializer::new(items))?)
                    .map_err(A::Error::custom)
            }
        }

        deserializer.deserialize_any(TextOrList)
    }
}

impl Serialize for Nodes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Nodes::Named(names) if names.len() != 1 => names.serialize(serializer),
            nodes => serializer.collect_str(nodes),
        }
    }
}

impl<'de> Deserialize<'de> for Groups {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Groups, D::Error> {
        struct Lists;

        impl<'de> Visitor<'de> for Lists {
            type Value = Groups;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of lists of names, such as [[\"ee\", \"lv\"], [\"*\"]]")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, groups: A) -> Result<Groups, A::Error> {
                Vec::deserialize(SeqAccessDeserializer::new(groups)).map(Groups)
            }
        }

        deserializer.deserialize_seq(Lists)
    }
}

impl Serialize for Groups {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|group| match group {
            Nodes::Named(names) => names.clone(),
            several => vec![several.to_string()],
        }))
    }
}

/// Parses the name of a Byzantine act. The simulator defines the list of acts.
impl<'de> Deserialize<'de> for Act {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Act, D::Error> {
        let name = String::deserialize(deserializer)?;
        Act::from_name(&name).ok_or_else(|| {
            let known = Act::ALL.map(Act::name).join("`, `");
            D::Error::custom(format_args!(
                "unknown variant `{name}`, expected one of `{known}`"
            ))
        })
    }
}

impl Serialize for Act {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// An integer within inclusive bounds, which are checked on deserialisation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Count<const LEAST: u64, const MOST: u64>(pub u64);

impl<'de, const LEAST: u64, const MOST: u64> Deserialize<'de> for Count<LEAST, MOST> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Count(0))
    }
}

impl<const LEAST: u64, const MOST: u64> Visitor<'_> for Count<LEAST, MOST> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if LEAST == MOST {
            return write!(f, "{LEAST}, the only value that this version supports");
        }
        write!(f, "an integer from {LEAST} to {MOST}")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Self, E> {
        let fits = u64::try_from(number)
            .ok()
            .filter(|number| (LEAST..=MOST).contains(number));
        fits.map(Count)
            .ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }
}

/// Serde adapter for a table with user-defined keys that preserves their order in the file.
pub(super) mod in_order {
    use super::*;

    pub(in crate::scenario::format) fn deserialize<'de, K, V, D>(
        deserializer: D,
    ) -> Result<Vec<(K, V)>, D::Error>
    where
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        let mut found: Vec<(K, Spanned<V>)> =
            BTreeMap::deserialize(deserializer)?.into_iter().collect();
        found.sort_by_key(|(_, value)| value.span().start);
        Ok(found
            .into_iter()
            .map(|(key, value)| (key, value.into_inner()))
            .collect())
    }

    pub(in crate::scenario::format) fn serialize<K, V, S>(
        pairs: &[(K, V)],
        serializer: S,
    ) -> Result<S::Ok, S::Error>
    where
        K: Serialize,
        V: Serialize,
        S: Serializer,
    {
        serializer.collect_map(pairs.iter().map(|(key, value)| (key, value)))
    }
}
