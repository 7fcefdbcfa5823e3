//! The roles of API tokens.

use std::fmt;
use std::str::FromStr;

use crate::routes::Operation;
use crate::{Access, Route};

/// The operations of [`Role::Verifier`]. The node limits those on alerts to probes.
const VERIFIER_OPERATIONS: &[Operation] = &[
    Operation::CreateAlert,
    Operation::ReadAlert,
    Operation::ReadMe,
    Operation::ReadCharter,
    Operation::ReadStatus,
    Operation::ListAudiences,
    Operation::Diagnose,
];

/// The operations of [`Role::Constituent`]. The node limits them to the alerts that are not sealed.
const CONSTITUENT_OPERATIONS: &[Operation] = &[
    Operation::ReadMe,
    Operation::ReadOpenapi,
    Operation::ListAlerts,
    Operation::ReadAlert,
    Operation::ReadAlertIndicators,
    Operation::DownloadAttachment,
    Operation::FollowStream,
    Operation::FollowStreamLines,
    Operation::AcknowledgeStream,
    Operation::Taxii,
    Operation::Feed,
];

/// The permissions of a token.
///
/// Each [general](Role::GENERAL) role includes those before it. A restricted role has only the operations that are listed
/// for it, so a new route is closed to it. Roles are therefore not ordered: compare them with [`Role::includes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Restricted: may only post the notifications of Alertmanager.
    AlarmSender,
    /// Restricted: may only create and read probes, and read the status, digests and findings.
    Verifier,
    /// Restricted: may only read the alerts that are not sealed, without names and responses.
    Constituent,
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
    /// All roles.
    pub const ALL: [Role; 7] = [
        Role::AlarmSender,
        Role::Verifier,
        Role::Constituent,
        Role::Subscriber,
        Role::Contributor,
        Role::Operator,
        Role::Admin,
    ];

    /// The roles that are not restricted, in ascending order of privilege.
    pub const GENERAL: [Role; 4] = [
        Role::Subscriber,
        Role::Contributor,
        Role::Operator,
        Role::Admin,
    ];

    /// Returns whether this role has every permission of the general role `other`. A restricted role includes none.
    #[must_use]
    pub fn includes(self, other: Role) -> bool {
        let rank = |role| Role::GENERAL.iter().position(|it| *it == role);
        match (rank(self), rank(other)) {
            (Some(own), Some(required)) => own >= required,
            _ => false,
        }
    }

    /// Returns the only operations of a restricted role, or `None` for a general role.
    #[must_use]
    pub fn only_operations(self) -> Option<&'static [Operation]> {
        match self {
            Role::AlarmSender => Some(&[Operation::ImportAlarms]),
            Role::Verifier => Some(VERIFIER_OPERATIONS),
            Role::Constituent => Some(CONSTITUENT_OPERATIONS),
            Role::Subscriber | Role::Contributor | Role::Operator | Role::Admin => None,
        }
    }

    /// Returns whether this role is one for a single kind of program.
    #[must_use]
    pub fn is_restricted(self) -> bool {
        self.only_operations().is_some()
    }

    /// Returns whether this role may call `route`.
    #[must_use]
    pub fn may_call(self, route: &Route) -> bool {
        let Access::Role(required) = route.access else {
            return true;
        };

        match self.only_operations() {
            Some(allowed) => allowed.contains(&route.operation),
            None => self.includes(required),
        }
    }

    /// Returns the role's name as used in configuration and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Role::AlarmSender => "alarm-sender",
            Role::Verifier => "verifier",
            Role::Constituent => "constituent",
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
#[error("invalid role: expected one of {}", Role::ALL.map(Role::as_str).join(", "))]
pub struct ParseRoleError;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::ROUTES;

    #[test]
    fn general_role_includes_exactly_those_before_it() {
        use Role::{Admin, Contributor, Operator, Subscriber};

        for role in Role::ALL {
            let expected: &[Role] = match role {
                Role::AlarmSender | Role::Verifier | Role::Constituent => &[],
                Subscriber => &[Subscriber],
                Contributor => &[Subscriber, Contributor],
                Operator => &[Subscriber, Contributor, Operator],
                Admin => &[Subscriber, Contributor, Operator, Admin],
            };

            let included = Role::ALL.into_iter().filter(|other| role.includes(*other));
            assert_eq!(Vec::from_iter(included), expected, "{role}");
            assert_eq!(role.is_restricted(), expected.is_empty(), "{role}");
        }
    }

    #[test]
    fn role_may_call_only_its_own_routes() {
        for route in ROUTES {
            let is_open = route.access == Access::Open;
            let is_for_alarms = route.operation == Operation::ImportAlarms;
            let is_for_reading = route.access == Access::Role(Role::Subscriber);

            assert_eq!(Role::AlarmSender.may_call(route), is_open || is_for_alarms);
            assert_eq!(Role::Subscriber.may_call(route), is_open || is_for_reading);
            assert!(Role::Admin.may_call(route));
        }
    }
}
