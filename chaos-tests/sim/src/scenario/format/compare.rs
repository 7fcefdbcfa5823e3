//! Comparisons and conditions, such as `<= 5s`, `>= 100` and `ee.fork_proofs >= 1`.

use std::fmt;
use std::str::FromStr;

use crate::scenario::format::quantity::ParseError;
use crate::scenario::format::selector::is_name;

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// Less than or equal (`<=`).
    AtMost,
    /// Greater than or equal (`>=`).
    AtLeast,
    /// Equal (`==`).
    Equal,
    /// Not equal (`!=`).
    Unequal,
    /// Less than (`<`).
    Below,
    /// Greater than (`>`).
    Above,
}

/// Operator symbols, longest first so that prefix matching finds `<=` before `<`.
const OPERATORS: &[(&str, Operator)] = &[
    ("<=", Operator::AtMost),
    (">=", Operator::AtLeast),
    ("==", Operator::Equal),
    ("!=", Operator::Unequal),
    ("<", Operator::Below),
    (">", Operator::Above),
];

/// A comparison operator and its right-hand operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison<T> {
    /// The operator.
    pub operator: Operator,
    /// The right-hand operand.
    pub value: T,
}

impl<T: PartialOrd> Comparison<T> {
    /// Returns whether `value` satisfies the comparison.
    #[must_use]
    pub fn holds(&self, value: &T) -> bool {
        match self.operator {
            Operator::AtMost => *value <= self.value,
            Operator::AtLeast => *value >= self.value,
            Operator::Equal => *value == self.value,
            Operator::Unequal => *value != self.value,
            Operator::Below => *value < self.value,
            Operator::Above => *value > self.value,
        }
    }
}

impl<T: FromStr> FromStr for Comparison<T>
where
    T::Err: fmt::Display,
{
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Comparison<T>, ParseError> {
        let text = text.trim();
        let found = OPERATORS.iter().find_map(|(name, operator)| {
            text.strip_prefix(name).map(|rest| (*operator, rest.trim()))
        });
        let (operator, value) = found.ok_or_else(|| {
            ParseError::new("the comparison must start with one of <=, >=, ==, !=, <, >")
        })?;
        let value = value.parse().map_err(|error: T::Err| {
            ParseError::new(format!("invalid operand \"{value}\": {error}"))
        })?;
        Ok(Comparison { operator, value })
    }
}

impl<T: fmt::Display> fmt::Display for Comparison<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = OPERATORS
            .iter()
            .find(|(_, operator)| *operator == self.operator)
            .map_or("==", |(name, _)| *name);
        write!(f, "{operator} {}", self.value)
    }
}

/// The trigger of a step: a comparison on a counter of one node or of the whole mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The node whose counter is read, or `None` for the total of the mesh.
    pub node: Option<String>,
    /// Name of the counter.
    pub counter: String,
    /// The comparison that the counter must satisfy.
    pub comparison: Comparison<u64>,
}

impl FromStr for Condition {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Condition, ParseError> {
        // If there is no operator, parsing the empty remainder produces the right error.
        let (name, rest) = text.split_at(text.find(['<', '>', '=', '!']).unwrap_or(text.len()));
        let name = name.trim();
        let (node, counter) = match name.split_once('.') {
            Some((node, counter)) => (Some(node.to_owned()), counter),
            None => (None, name),
        };

        let is_counter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let is_node = node.as_deref().is_none_or(is_name);
        if counter.is_empty() || !counter.chars().all(is_counter) || !is_node {
            return Err(ParseError::new(format!(
                "\"{name}\" is not a valid counter name"
            )));
        }

        Ok(Condition {
            node,
            counter: counter.to_owned(),
            comparison: rest.parse()?,
        })
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(node) = &self.node {
            write!(f, "{node}.")?;
        }
        write!(f, "{} {}", self.counter, self.comparison)
    }
}
