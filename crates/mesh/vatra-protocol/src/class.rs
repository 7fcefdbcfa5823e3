//! Priority classes, which select the lane in which an entry is replicated.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Delivery priority. On every hop, a more urgent class overtakes a less urgent one: `flash`, `priority`, `routine`,
/// `bulk`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Class {
    /// Highest priority. Never queued behind a backlog.
    Flash = 0,
    /// Sent before routine traffic.
    Priority = 1,
    /// Normal traffic.
    Routine = 2,
    /// Lowest priority, for data that is not time-critical.
    Bulk = 3,
}

impl Class {
    /// All classes, most urgent first.
    pub const ALL: [Class; 4] = [Class::Flash, Class::Priority, Class::Routine, Class::Bulk];

    /// Returns the class with this wire number, or `None` if this version does not know it.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Class> {
        Class::ALL.get(usize::from(number)).copied()
    }

    /// Returns the lower-case name of the class.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Class::Flash => "flash",
            Class::Priority => "priority",
            Class::Routine => "routine",
            Class::Bulk => "bulk",
        }
    }

    /// Returns whether catch-up sends this class ahead of any backlog.
    #[must_use]
    pub fn is_urgent(self) -> bool {
        self <= Class::Priority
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
