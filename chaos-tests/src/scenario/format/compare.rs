//! Comparisons: `<= 5s`, `>= 100`, `ee.fork_proofs >= 1`.

use std::fmt;
use std::str::FromStr;

use crate::scenario::format::quantity::Misread;
use crate::scenario::format::selector::is_name;

/// How to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    /// Not more.
    AtMost,
    /// Not less.
    AtLeast,
    /// The same.
    Equal,
    /// Not the same.
    Unequal,
    /// Less.
    Below,
    /// More.
    Above,
}

/// Longer signs first.
const SIGNS: &[(&str, Sign)] = &[
    ("<=", Sign::AtMost),
    (">=", Sign::AtLeast),
    ("==", Sign::Equal),
    ("!=", Sign::Unequal),
    ("<", Sign::Below),
    (">", Sign::Above),
];

/// A sign and what to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison<T> {
    /// How.
    pub sign: Sign,
    /// With what.
    pub value: T,
}

impl<T: PartialOrd> Comparison<T> {
    /// Whether a value keeps to it.
    #[must_use]
    pub fn holds(&self, value: &T) -> bool {
        match self.sign {
            Sign::AtMost => *value <= self.value,
            Sign::AtLeast => *value >= self.value,
            Sign::Equal => *value == self.value,
            Sign::Unequal => *value != self.value,
            Sign::Below => *value < self.value,
            Sign::Above => *value > self.value,
        }
    }
}

impl<T: FromStr> FromStr for Comparison<T>
where
    T::Err: fmt::Display,
{
    type Err = Misread;

    fn from_str(text: &str) -> Result<Comparison<T>, Misread> {
        let text = text.trim();
        let found = SIGNS.iter().find_map(|(name, sign)| text.strip_prefix(name).map(|rest| (*sign, rest.trim())));
        let (sign, value) = found.ok_or_else(|| Misread::new("it does not begin with one of <=, >=, ==, !=, <, >"))?;
        let value = value.parse().map_err(|why: T::Err| Misread::new(format!("\"{value}\" cannot be read: {why}")))?;
        Ok(Comparison { sign, value })
    }
}

impl<T: fmt::Display> fmt::Display for Comparison<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = SIGNS.iter().find(|(_, sign)| *sign == self.sign).map_or("==", |(name, _)| *name);
        write!(f, "{sign} {}", self.value)
    }
}

/// Something that a step waits for: a counter, of one node or of all together, reaches a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The node; `None` = all together.
    pub node: Option<String>,
    /// The counter.
    pub counter: String,
    /// What it must be.
    pub is: Comparison<u64>,
}

impl FromStr for Condition {
    type Err = Misread;

    fn from_str(text: &str) -> Result<Condition, Misread> {
        // Without a sign the comparison says what is missing.
        let (name, rest) = text.split_at(text.find(['<', '>', '=', '!']).unwrap_or(text.len()));
        let name = name.trim();
        let (node, counter) = match name.split_once('.') {
            Some((node, counter)) => (Some(node.to_owned()), counter),
            None => (None, name),
        };
        let is_counter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let is_node = node.as_deref().is_none_or(is_name);
        if counter.is_empty() || !counter.chars().all(is_counter) || !is_node {
            return Err(Misread::new(format!("\"{name}\" is no name of a counter")));
        }
        Ok(Condition { node, counter: counter.to_owned(), is: rest.parse()? })
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(node) = &self.node {
            write!(f, "{node}.")?;
        }
        write!(f, "{} {}", self.counter, self.is)
    }
}
