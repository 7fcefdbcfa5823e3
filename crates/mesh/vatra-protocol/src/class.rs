//! Priority classes, which select the lane in which an entry is replicated.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Delivery priority. On every hop, a more urgent class overtakes a less urgent one: `flash`, `priority`, `routine`,
/// `bulk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Class {
    /// Highest priority. Never queued behind a backlog.
    Flash = 0,
    /// An urgent change that must not delay a flash entry, however many there are. Only entries have this class, so
    /// clients can neither choose nor see it.
    #[serde(skip)]
    FollowUp = 4,
    /// Sent before routine traffic.
    Priority = 1,
    /// Normal traffic.
    Routine = 2,
    /// Lowest priority, for data that is not time-critical.
    Bulk = 3,
}

impl Class {
    /// The classes that clients can choose, most urgent first.
    pub const ALL: [Class; 4] = [Class::Flash, Class::Priority, Class::Routine, Class::Bulk];

    /// The classes that entries can have, most urgent first.
    pub const OF_ENTRIES: [Class; 5] = [
        Class::Flash,
        Class::FollowUp,
        Class::Priority,
        Class::Routine,
        Class::Bulk,
    ];

    /// Returns the class with this wire number, or `None` if this version does not know it.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Class> {
        Class::OF_ENTRIES
            .into_iter()
            .find(|class| *class as u8 == number)
    }

    /// Returns the lower-case name of the class.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Class::Flash => "flash",
            Class::FollowUp => "follow-up",
            Class::Priority => "priority",
            Class::Routine => "routine",
            Class::Bulk => "bulk",
        }
    }

    /// Returns whether entries of this class overtake every backlog (guarantee P9).
    #[must_use]
    pub fn is_urgent(self) -> bool {
        self <= Class::FollowUp
    }

    /// Returns whether catch-up always requests this class ahead of the routine and bulk entries.
    #[must_use]
    pub fn is_prioritised(self) -> bool {
        self <= Class::Priority
    }

    fn rank(self) -> Option<usize> {
        Class::OF_ENTRIES.iter().position(|class| *class == self)
    }
}

/// Orders classes from the most urgent to the least urgent, which is not the order of their wire numbers.
impl Ord for Class {
    fn cmp(&self, other: &Class) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Class {
    fn partial_cmp(&self, other: &Class) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Error for a string that is not the name of a class.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the class must be flash, priority, routine or bulk")]
pub struct ParseClassError;

impl FromStr for Class {
    type Err = ParseClassError;

    fn from_str(text: &str) -> Result<Class, ParseClassError> {
        Class::ALL
            .into_iter()
            .find(|class| class.as_str() == text)
            .ok_or(ParseClassError)
    }
}
