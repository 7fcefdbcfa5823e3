//! The roles of API tokens.

use std::fmt;
use std::str::FromStr;

/// Permission level of a token. Each role includes the permissions of the preceding roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// May read records and subscribe to streams.
    Subscriber,
    /// May also publish alerts, respond to alerts and manage contacts.
    Contributor,
    /// May also run operational tasks, such as drills, erasures and bundle transfers.
    Operator,
    /// May call every route.
    Admin,
}

impl Role {
    /// All roles, in ascending order of privilege.
    pub const ALL: [Role; 4] = [
        Role::Subscriber,
        Role::Contributor,
        Role::Operator,
        Role::Admin,
    ];

    /// Returns the role's name as used in configuration and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Subscriber => "subscriber",
            Role::Contributor => "contributor",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = ParseRoleError;

    fn from_str(text: &str) -> Result<Role, ParseRoleError> {
        Role::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or(ParseRoleError)
    }
}

/// Error returned when parsing an unknown role name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid role: expected subscriber, contributor, operator or admin")]
pub struct ParseRoleError;
