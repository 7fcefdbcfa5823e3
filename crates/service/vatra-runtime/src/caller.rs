//! The authenticated client on whose behalf an operation runs.

use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;
use vatra_api_types::routes::Operation;
use vatra_api_types::{Access, Problem, Role, Route, ServiceError, ServiceErrorKind};
use vatra_config::{HELPER_TOKEN_NAME, SSO_PREFIX};
use vatra_protocol::MemberCode;
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;

/// Actor of the requests that have no valid token.
pub const ANONYMOUS: &str = "anonymous";
/// Prefix of the name under which a source acts.
const SOURCE_PREFIX: &str = "source ";
/// Prefix of the name under which a sink acts.
const SINK_PREFIX: &str = "sink ";

/// The identity and permissions of a token, a person, a source or a sink.
#[derive(Clone, Debug)]
pub struct Caller {
    name: Arc<str>,
    role: Role,
    clearance: Tlp,
    restrictions: Restrictions,
    is_session: bool,
    /// Channel that closes when the token is removed or changed.
    token: Option<watch::Receiver<()>>,
    address: Option<IpAddr>,
}

/// Limits of a token beyond its role and clearance.
#[derive(Clone, Debug, Default)]
pub struct Restrictions {
    /// Members to which the client may address records. `None` means all.
    pub may_address: Option<Arc<[MemberCode]>>,
    /// Whether TAXII and the feeds serve exercises to the client instead of real data.
    pub is_for_exercises: bool,
    /// The only operations that the client may call. `None` means all that its role allows.
    pub operations: Option<&'static [Operation]>,
}

impl Caller {
    /// Creates an identity with the permissions of a client. [`Caller::with_credential`] ties it to a token or session.
    #[must_use]
    pub fn new(name: &str, role: Role, clearance: Tlp) -> Caller {
        Caller {
            name: name.into(),
            role,
            clearance,
            restrictions: Restrictions::default(),
            is_session: false,
            token: None,
            address: None,
        }
    }

    /// Creates an identity that may read and do everything, for the node's own decisions.
    ///
    /// Nothing that it reads may reach a client, unless that client's own permissions are checked first.
    pub fn unrestricted(name: &str) -> Caller {
        Caller::new(name, Role::Admin, Tlp::Red)
    }

    /// Creates the identity under which the node imports the items of the source `name`.
    pub fn of_source(name: &str, clearance: Tlp) -> Caller {
        Caller::new(
            &format!("{SOURCE_PREFIX}{name}"),
            Role::Contributor,
            clearance,
        )
    }

    /// Creates the identity under which the node reads records for the sink `name`.
    pub fn of_sink(name: &str, clearance: Tlp) -> Caller {
        Caller::new(&format!("{SINK_PREFIX}{name}"), Role::Subscriber, clearance)
    }

    /// Ties the identity to a token or session. The sender of `lifetime` must be dropped when that ends or changes.
    #[must_use]
    pub fn with_credential(
        self,
        restrictions: Restrictions,
        is_session: bool,
        lifetime: watch::Receiver<()>,
    ) -> Caller {
        Caller {
            restrictions,
            is_session,
            token: Some(lifetime),
            ..self
        }
    }

    /// Sets the address from which the client connected.
    #[must_use]
    pub fn connected_from(self, address: Option<IpAddr>) -> Caller {
        Caller { address, ..self }
    }

    /// Lowers the clearance to `clearance`. Never raises it.
    #[must_use]
    pub fn limited_to(self, clearance: Tlp) -> Caller {
        Caller {
            clearance: self.clearance.min(clearance),
            ..self
        }
    }

    /// Lifts the limit on the members that the client may address, for a change that has no text of the client's.
    #[must_use]
    pub fn for_any_audience(mut self) -> Caller {
        self.restrictions.may_address = None;
        self
    }

    /// Returns the token's configured name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the token's name if `stated`, a name that the client has supplied, is another one.
    pub fn credential_behind(&self, stated: &str) -> Option<String> {
        (stated != self.name()).then(|| self.name().to_owned())
    }

    /// Returns a shared copy of the token's name.
    #[must_use]
    pub fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    /// Returns the client's name as an actor in the audit log.
    #[must_use]
    pub fn actor(&self) -> String {
        let name = self.name();
        let is_connector = name.starts_with(SOURCE_PREFIX) || name.starts_with(SINK_PREFIX);

        if name.is_empty() {
            ANONYMOUS.to_owned()
        } else if is_connector && self.token.is_none() {
            name.to_owned()
        } else if name.starts_with(SSO_PREFIX) {
            format!("user {name}")
        } else {
            format!("token {name}")
        }
    }

    /// Returns the address from which the client connected, or `None` outside a request.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns the client's role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the most restrictive TLP label that the client may read.
    #[must_use]
    pub fn clearance(&self) -> Tlp {
        self.clearance
    }

    /// Returns whether the client may read or write what is labelled `label`.
    #[must_use]
    pub fn is_cleared_for(&self, label: Tlp) -> bool {
        label <= self.clearance
    }

    /// Returns whether the client's role and clearance let it read the record that has `summary`.
    #[must_use]
    pub fn may_read(&self, summary: &Summary) -> bool {
        let is_within_role = match self.role {
            Role::Verifier => summary.is_probe(),
            Role::Constituent => summary.is_open_alert(),
            Role::AlarmSender => false,
            Role::Subscriber | Role::Contributor | Role::Operator | Role::Admin => true,
        };
        is_within_role && self.is_cleared_for(summary.tlp)
    }

    /// Returns whether the client is an outside organisation, which must not learn of people, responses or the mesh.
    #[must_use]
    pub fn is_constituent(&self) -> bool {
        self.role == Role::Constituent
    }

    /// Checks that the client may use `feature`, which would reveal one of those.
    ///
    /// # Errors
    /// Fails with 403 for a constituent.
    pub fn check_insider(&self, feature: &str) -> Result<(), ServiceError> {
        if !self.is_constituent() {
            return Ok(());
        }

        let detail = format!("{feature} is not available to the constituent role");
        Err(ServiceError::forbidden(detail))
    }

    /// Returns whether neither the client's role nor its clearance hides any record from it.
    #[must_use]
    pub fn may_read_every_record(&self) -> bool {
        !self.role.is_restricted() && self.is_cleared_for(Tlp::Red)
    }

    /// Returns whether the client may learn where a sink that has `label` delivers, and why it fails.
    ///
    /// A reason can name a recipient. One that version 0.2.0 or earlier has recorded can also quote a record.
    #[must_use]
    pub fn may_inspect_sink(&self, label: Tlp) -> bool {
        self.role.includes(Role::Operator) && self.is_cleared_for(label)
    }

    /// Returns the members to which the client may address records, or `None` if unrestricted.
    #[must_use]
    pub fn may_address(&self) -> Option<&[MemberCode]> {
        self.restrictions.may_address.as_deref()
    }

    /// Returns whether TAXII and the feeds serve exercises to the client instead of real data.
    #[must_use]
    pub fn is_for_exercises(&self) -> bool {
        self.restrictions.is_for_exercises
    }

    /// Returns whether the client has presented a session instead of a token.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.is_session
    }

    /// Checks the client's role.
    ///
    /// # Errors
    /// Fails with 403 if the role does not include `required`.
    pub fn check_role(&self, required: Role) -> Result<(), Problem> {
        if self.role.includes(required) {
            return Ok(());
        }
        Err(self.role_problem(required))
    }

    /// Checks that the client may call `route`.
    ///
    /// # Errors
    /// Fails with 403 if its role does not allow that, or if the token is restricted to other operations.
    pub fn check_route(&self, route: &Route) -> Result<(), Problem> {
        if let Access::Role(required) = route.access
            && !self.role.may_call(route)
        {
            return Err(self.role_problem(required));
        }

        self.check_operation(route.operation)
    }

    fn role_problem(&self, required: Role) -> Problem {
        Problem::forbidden(format!(
            "this operation requires the {required} role, but token {:?} has the {} role",
            self.name, self.role
        ))
    }

    fn check_operation(&self, operation: Operation) -> Result<(), Problem> {
        if self
            .restrictions
            .operations
            .is_none_or(|allowed| allowed.contains(&operation))
        {
            return Ok(());
        }

        let detail = format!(
            "no API token for this node: token {:?} is only for health checks and maintenance",
            self.name
        );
        Err(Problem::forbidden(detail)
            .with_remedy("set VATRA_TOKEN, or create a token with `vatra token add`"))
    }

    /// Checks that the client's token or session has not ended or changed since the request began.
    ///
    /// # Errors
    /// Fails with `Revoked` if it has.
    pub fn check_credential(&self) -> Result<(), ServiceError> {
        match &self.token {
            Some(token) if token.has_changed().is_err() => Err(revoked_error()),
            _ => Ok(()),
        }
    }

    /// Returns whether the client has proved access to the node's directory, by presenting the helper token.
    #[must_use]
    pub fn is_host(&self) -> bool {
        self.name() == HELPER_TOKEN_NAME
    }

    /// Resolves when the client's token or session ends or changes, with the error for its open requests.
    pub async fn revoked(self) -> ServiceError {
        match self.token {
            Some(mut token) => while token.changed().await.is_ok() {},
            None => pending().await,
        }

        revoked_error()
    }
}

fn revoked_error() -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::Revoked,
        "the token or session was revoked, changed or expired during the request",
    )
}

#[cfg(test)]
mod tests {
    use vatra_api_types::routes::ROUTES;
    use vatra_projection::testing::summary;
    use vatra_schema::enums::AlertKind;

    use super::*;

    /// Returns the roles with which a client that has `clearance` passes `check`.
    fn roles(clearance: Tlp, check: impl Fn(Caller) -> bool) -> Vec<Role> {
        let passes = |role: &Role| check(Caller::new("desk", *role, clearance));
        Role::ALL.into_iter().filter(passes).collect()
    }

    #[test]
    fn reading_needs_both_the_role_and_the_clearance() {
        let open = summary();
        let sealed = Summary {
            is_sealed: true,
            ..open
        };
        let probe = Summary {
            is_exercise: true,
            alert_kind: Some(AlertKind::Note),
            ..sealed
        };

        for (record, restricted) in [
            (open, Some(Role::Constituent)),
            (sealed, None),
            (probe, Some(Role::Verifier)),
        ] {
            let expected = Vec::from_iter(restricted.into_iter().chain(Role::GENERAL));
            assert_eq!(roles(Tlp::Green, |it| it.may_read(&record)), expected);
            assert_eq!(roles(Tlp::Clear, |it| it.may_read(&record)), []);
        }

        assert_eq!(
            roles(Tlp::Red, |it| it.may_read_every_record()),
            Role::GENERAL
        );
        assert_eq!(roles(Tlp::AmberStrict, |it| it.may_read_every_record()), []);
    }

    #[test]
    fn only_a_cleared_operator_inspects_a_sink() {
        let may_inspect = |it: Caller| it.may_inspect_sink(Tlp::Amber);

        assert_eq!(
            roles(Tlp::Amber, may_inspect),
            [Role::Operator, Role::Admin]
        );
        assert_eq!(roles(Tlp::Green, may_inspect), []);
    }

    #[test]
    fn checks_refuse_other_roles() {
        let operators = roles(Tlp::Red, |it| it.check_role(Role::Operator).is_ok());
        assert_eq!(operators, [Role::Operator, Role::Admin]);

        let outsiders = roles(Tlp::Red, |it| it.check_insider("text").is_err());
        assert_eq!(outsiders, [Role::Constituent]);
    }

    #[test]
    fn route_must_be_allowed_by_both_the_role_and_the_token() {
        let mut helper = Caller::unrestricted("helper");
        helper.restrictions.operations = Some(&[Operation::ReadStatus]);

        for route in ROUTES {
            let allowed = roles(Tlp::Red, |it| it.check_route(route).is_ok());
            assert_eq!(allowed, roles(Tlp::Red, |it| it.role.may_call(route)));

            let is_listed = route.operation == Operation::ReadStatus;
            assert_eq!(helper.check_route(route).is_ok(), is_listed);
        }
    }

    #[test]
    fn clearance_covers_exactly_the_labels_up_to_it() {
        let labels = [
            Tlp::Clear,
            Tlp::Green,
            Tlp::Amber,
            Tlp::AmberStrict,
            Tlp::Red,
        ];

        for (rank, clearance) in labels.into_iter().enumerate() {
            let expected = std::array::from_fn(|label| label <= rank);
            for caller in [
                Caller::new("desk", Role::Admin, clearance).limited_to(Tlp::Red),
                Caller::unrestricted("desk").limited_to(clearance),
                Caller::of_sink("siem", clearance),
                Caller::of_source("feed", clearance),
            ] {
                assert_eq!(labels.map(|label| caller.is_cleared_for(label)), expected);
            }
        }
    }
}
