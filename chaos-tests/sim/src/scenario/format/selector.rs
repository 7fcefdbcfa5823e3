//! Selectors for the nodes and links that a step affects: by name, by pattern or at random.

use std::fmt;
use std::str::FromStr;

use crate::scenario::format::quantity::ParseError;

/// A selection of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// The named nodes.
    Named(Vec<String>),
    /// All nodes. In a list of groups, all nodes that no other group names.
    All,
    /// All nodes except the named ones.
    AllBut(Vec<String>),
    /// The given number of random nodes.
    Random(u32),
    /// A random set of fewer than half of the nodes.
    Minority,
    /// The leader, on a backend that has one.
    Leader,
}

impl Nodes {
    /// Selects the single node `name`.
    #[must_use]
    pub fn one(name: &str) -> Nodes {
        Nodes::Named(vec![name.to_owned()])
    }

    /// Returns the node names that appear in the selector.
    #[must_use]
    pub fn names(&self) -> &[String] {
        match self {
            Nodes::Named(names) | Nodes::AllBut(names) => names,
            _ => &[],
        }
    }

    /// Combines a list of selectors into one. A list with several items may contain only names.
    pub(super) fn from_list(items: Vec<Nodes>) -> Result<Nodes, ParseError> {
        if let [one] = items.as_slice() {
            return Ok(one.clone());
        }

        let names = items.into_iter().map(|item| match item {
            Nodes::Named(names) => Ok(names),
            several => Err(ParseError::new(format!(
                "\"{several}\" can select several nodes and must be the only item of its list"
            ))),
        });
        Ok(Nodes::Named(names.collect::<Result<Vec<_>, _>>()?.concat()))
    }
}

/// Returns whether `text` is a valid node name.
#[must_use]
pub fn is_name(text: &str) -> bool {
    const BYTES_MAX: usize = 16;
    let reserved = ["random", "minority", "leader", "all", "default"];
    text.starts_with(|c: char| c.is_ascii_lowercase())
        && text.len() <= BYTES_MAX
        && text.chars().all(is_name_char)
        && !reserved.contains(&text)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'
}

fn name(text: &str) -> Result<String, ParseError> {
    let text = text.trim();
    if is_name(text) {
        return Ok(text.to_owned());
    }

    let form = "use a lower-case letter followed by up to 15 lower-case letters, digits or hyphens";
    Err(ParseError::new(format!(
        "\"{text}\" is not a valid name: {form}"
    )))
}

impl FromStr for Nodes {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Nodes, ParseError> {
        let text = text.trim();
        if let Some(rest) = text.strip_prefix("all but ") {
            return Ok(Nodes::AllBut(
                rest.split(',').map(name).collect::<Result<_, _>>()?,
            ));
        }

        if let Some(count) = text
            .strip_prefix("random(")
            .and_then(|rest| rest.strip_suffix(')'))
        {
            let number = count
                .trim()
                .parse()
                .ok()
                .filter(|number| (1..=64).contains(number));
            return number.map(Nodes::Random).ok_or_else(|| {
                ParseError::new(format!("\"{count}\" is not a node count from 1 to 64"))
            });
        }

        match text {
            "" => Err(ParseError::new("the value is empty")),
            "*" => Ok(Nodes::All),
            "random" => Ok(Nodes::Random(1)),
            "minority" => Ok(Nodes::Minority),
            "leader" => Ok(Nodes::Leader),
            other => Ok(Nodes::Named(vec![name(other)?])),
        }
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Nodes::Named(names) => f.write_str(&names.join(",")),
            Nodes::All => f.write_str("*"),
            Nodes::AllBut(names) => write!(f, "all but {}", names.join(",")),
            Nodes::Random(1) => f.write_str("random"),
            Nodes::Random(count) => write!(f, "random({count})"),
            Nodes::Minority => f.write_str("minority"),
            Nodes::Leader => f.write_str("leader"),
        }
    }
}

/// Groups of nodes, written as a list of lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Groups(pub Vec<Nodes>);

/// A user-chosen name that distinguishes several bundles, snapshots or backups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label(pub String);

impl FromStr for Label {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Label, ParseError> {
        let is_word = (1..=32).contains(&text.len()) && text.chars().all(is_name_char);
        if is_word {
            Ok(Label(text.to_owned()))
        } else {
            Err(ParseError::new(
                "invalid label, or longer than 32 characters",
            ))
        }
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// One end of a link selector; `None` matches any node.
pub type End = Option<String>;

/// A selection of links and their directions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Links {
    /// All links in both directions, with lower precedence than any other rule.
    Default,
    /// All links in both directions.
    All,
    /// One random link in both directions.
    Random,
    /// The links whose ends match.
    Matching {
        /// The sending end.
        from: End,
        /// The receiving end.
        to: End,
        /// Whether the reverse direction also matches.
        both: bool,
    },
}

impl FromStr for Links {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Links, ParseError> {
        let text = text.trim();
        match text {
            "" => return Err(ParseError::new("the value is empty")),
            "default" => return Ok(Links::Default),
            "*" => return Ok(Links::All),
            "random" => return Ok(Links::Random),
            _ => {}
        }

        let both = text.contains("<->");
        let (from, to) = text
            .split_once(if both { "<->" } else { "->" })
            .ok_or_else(|| ParseError::new("the arrow is missing"))?;
        let end = |text: &str| {
            if text.trim() == "*" {
                Ok(None)
            } else {
                name(text).map(Some)
            }
        };
        let from = end(from)?;
        let to = end(to)?;
        if from.is_some() && from == to {
            return Err(ParseError::new("both ends are the same"));
        }

        Ok(Links::Matching { from, to, both })
    }
}

impl fmt::Display for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Links::Default => f.write_str("default"),
            Links::All => f.write_str("*"),
            Links::Random => f.write_str("random"),
            Links::Matching { from, to, both } => {
                let end = |end: &End| end.clone().unwrap_or_else(|| "*".to_owned());
                let arrow = if *both { "<->" } else { "->" };
                write!(f, "{}{arrow}{}", end(from), end(to))
            }
        }
    }
}

impl Links {
    /// Returns whether the direction from `sender` to `receiver` is selected. An unresolved `Random` matches nothing.
    #[must_use]
    pub fn matches(&self, sender: &str, receiver: &str) -> bool {
        let is = |end: &End, name: &str| end.as_deref().is_none_or(|end| end == name);
        match self {
            Links::Default | Links::All => true,
            Links::Random => false,
            Links::Matching { from, to, both } => {
                (is(from, sender) && is(to, receiver))
                    || (*both && is(from, receiver) && is(to, sender))
            }
        }
    }

    /// Returns the two ends if the selector names exactly one bidirectional link.
    #[must_use]
    pub fn pair(&self) -> Option<(String, String)> {
        match self {
            Links::Matching {
                from: Some(from),
                to: Some(to),
                both: true,
            } => Some((from.clone(), to.clone())),
            _ => None,
        }
    }

    /// Returns the node names that appear in the selector.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        let ends = match self {
            Links::Matching { from, to, .. } => [from.as_ref(), to.as_ref()],
            _ => [None, None],
        };
        ends.into_iter().flatten()
    }
}
