//! The `[[step]]` tables of a scenario: a schedule and an action.

use std::fmt;

use toml::Spanned;
use toml::de::DeValue;

use crate::scenario::format::compare::Condition;
use crate::scenario::format::error::{FileError, Keys};
use crate::scenario::format::line::LineChange;
use crate::scenario::format::quantity::{Between, Span};
use crate::scenario::format::selector::Nodes;
use crate::scenario::format::verbs::{Action, DiskFault, Lasting, Open};

/// A scheduled fault or action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Schedule of the step.
    pub when: When,
    /// Time after which the step is undone (the `for` key), if any.
    pub duration: Option<Between<Span>>,
    /// The verb and its arguments.
    pub action: Action,
}

/// The schedule of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum When {
    /// Once, at a time sampled from the range.
    At(Between<Span>),
    /// Repeatedly.
    Every {
        /// Time of the first occurrence.
        from: Span,
        /// Latest time of the last occurrence.
        to: Span,
        /// Interval between occurrences, sampled each time.
        every: Between<Span>,
    },
    /// Once, as soon as the condition holds.
    Once(Condition),
}

/// Formats the step as TOML, without the `[[step]]` header. This text seeds the step's random choices.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.when {
            When::At(at) => writeln!(f, "at = \"{at}\"")?,
            When::Every { from, to, every } => {
                writeln!(f, "from = \"{from}\"\nto = \"{to}\"\nevery = \"{every}\"")?;
            }
            When::Once(condition) => writeln!(f, "when = \"{condition}\"")?,
        }

        if let Some(lasts) = &self.duration {
            writeln!(f, "for = \"{lasts}\"")?;
        }

        self.action.fmt(f)
    }
}

impl Step {
    /// Reads and validates the step table at key path `at`.
    pub(super) fn read(at: &str, step: Spanned<DeValue<'_>>) -> Result<Step, FileError> {
        let mut keys = Keys::of(at, step)?;
        let when = When::read(&mut keys)?;
        let lasts = keys.take("for")?;
        let verb: Option<String> = keys.take("do")?;
        let verb =
            verb.ok_or_else(|| keys.missing("do", "a verb such as \"partition\" or \"kill\""))?;
        let action = match verb.as_str() {
            // The link settings are keys of the step itself, not a nested table.
            "set" => {
                let link = keys.take("link")?;
                Action::Set {
                    link,
                    line: keys.take_rest::<LineChange>()?.resolved(),
                }
            }
            verb => Action::read(verb, &mut keys)?,
        };

        keys.finish()?;
        let step = Step {
            when,
            duration: lasts,
            action,
        };
        match step.invalid_key() {
            Some((key, message)) => Err(FileError::at(
                format!("{at}.{key}").trim_end_matches('.'),
                message,
            )),
            None => Ok(step),
        }
    }

    /// Returns the first invalid key and the error message. The key is empty if the error concerns the whole step.
    fn invalid_key(&self) -> Option<(&'static str, String)> {
        let row = self.action.row();
        match (row.lasting, self.duration) {
            (Lasting::No, Some(_)) => {
                return Some((
                    "for",
                    format!(
                        "\"{}\" has no duration and does not accept \"for\"",
                        row.name
                    ),
                ));
            }
            (Lasting::Must, None) => {
                return Some((
                    "for",
                    format!("missing key, expected the duration of \"{}\"", row.name),
                ));
            }
            _ => {}
        }

        if self.action.nodes() == Some(Nodes::Named(Vec::new())) {
            return Some(("node", "the list is empty".to_owned()));
        }

        let (key, message) = match &self.action {
            Action::Set { line, .. } if *line == LineChange::default() => (
                "",
                "no setting given; specify at least one [link.*] key, such as delay or loss",
            ),
            Action::Set { line, .. } => line.invalid_key()?,
            Action::Clock {
                drift,
                jump,
                offset,
                ..
            } if [drift, jump, offset].into_iter().flatten().count() != 1 => (
                "",
                "\"clock\" requires exactly one of offset, jump and drift",
            ),
            Action::Disk {
                fault: DiskFault::Slow | DiskFault::FsyncDelay,
                delay: None,
                ..
            } => (
                "fault",
                "a slow disk requires \"delay\", the additional latency of a write",
            ),
            Action::Disk {
                fault: DiskFault::Eio | DiskFault::Flip,
                share: None,
                ..
            } => (
                "fault",
                "this fault requires \"share\", the fraction of operations affected",
            ),
            Action::Disk {
                fault: DiskFault::Full,
                delay,
                share,
                ..
            } if delay.is_some() || share.is_some() => (
                "fault",
                "a full disk accepts neither \"delay\" nor \"share\"",
            ),
            Action::Partition { groups } if groups.0.len() < 2 => {
                ("groups", "a partition requires at least two groups")
            }
            Action::Flap { period, .. } if period.low < Span(10_000) => {
                ("period", "the flap period must be at least 10ms")
            }
            _ => return None,
        };
        Some((key, message.to_owned()))
    }
}

impl When {
    fn read(keys: &mut Keys<'_>) -> Result<When, FileError> {
        let at: Option<_> = keys.take("at")?;
        let when: Option<_> = keys.take("when")?;
        let from: Option<Span> = keys.take("from")?;
        let to: Option<Span> = keys.take("to")?;
        let every: Option<Between<Span>> = keys.take("every")?;
        let keys: &Keys<'_> = keys;

        let repeats = from.is_some() || to.is_some() || every.is_some();
        let invalid =
            |key: &str, message: &str| Err(FileError::at(format!("{}.{key}", keys.at), message));
        match (at, when) {
            (Some(at), None) if !repeats => return Ok(When::At(at)),
            (None, Some(condition)) if !repeats => return Ok(When::Once(condition)),
            (None, None) => {}
            _ => {
                let message = "conflicting schedules; specify exactly one of \"at\", \"from\" .. \"to\" with \"every\", or \
                     \"when\"";
                return invalid("at", message);
            }
        }

        let missing = |key, expected| move || keys.missing(key, expected);
        let from = from.ok_or_else(missing(
            "at",
            "\"at\", or \"from\", \"to\" and \"every\", or \"when\"",
        ))?;
        let to = to.ok_or_else(missing(
            "to",
            "the time of the last repetition, such as \"3m\"",
        ))?;
        let every = every.ok_or_else(missing(
            "every",
            "the interval between repetitions, such as \"5s..9s\"",
        ))?;

        if to < from {
            return invalid("to", "\"to\" is earlier than \"from\"");
        }
        if every.low < Span(1_000) {
            return invalid("every", "the interval must be at least 1ms");
        }

        Ok(When::Every { from, to, every })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "do = \"{}\"", self.row().name)?;
        for (key, value) in self.values() {
            writeln!(f, "{key} = {value}")?;
        }

        match self {
            Action::Set { line, .. } => {
                f.write_str(&toml::to_string(line).map_err(|_| fmt::Error)?)
            }
            _ => Ok(()),
        }
    }
}

impl Action {
    /// Formats the action on one line, for logs.
    #[must_use]
    pub fn brief(&self) -> String {
        let text = self.to_string().replace('"', "").replace(" = ", "=");
        text.trim_start_matches("do=")
            .lines()
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns the node selector of the action, if it has one.
    #[must_use]
    pub fn nodes(&self) -> Option<Nodes> {
        self.clone().open().into_iter().find_map(|open| {
            if let Open::Nodes(nodes) = open {
                Some(nodes.clone())
            } else {
                None
            }
        })
    }

    /// Returns the `restart_after` argument, if it is present and has been resolved to a single value.
    #[must_use]
    pub fn restart_after(&self) -> Option<Span> {
        let (_, after) = self
            .values()
            .into_iter()
            .find(|(key, _)| *key == "restart_after")?;
        after.as_str()?.parse().ok()
    }

    /// Returns all node names that appear in the arguments.
    pub(super) fn names(&self) -> Vec<String> {
        let names = |open: Open<'_>| match open {
            Open::Nodes(nodes) => nodes.names().to_vec(),
            Open::Groups(groups) => groups.0.iter().flat_map(Nodes::names).cloned().collect(),
            Open::Links(links) => links.names().cloned().collect(),
            Open::Span(_) => Vec::new(),
        };
        self.clone().open().into_iter().flat_map(names).collect()
    }
}
