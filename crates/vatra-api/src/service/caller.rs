//! The authenticated client on whose behalf an operation runs.

use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;
use vatra_api_types::routes::Operation;
use vatra_api_types::{Problem, Role};
use vatra_model::MemberCode;
use vatra_model::schema::enums::Tlp;

use crate::service::ANONYMOUS;

/// Prefix of the name under which a source acts.
const SOURCE_PREFIX: &str = "source ";
/// Prefix of the name of a person who has signed in through the identity provider.
pub const SSO_PREFIX: &str = "sso:";

/// The identity and permissions of an authenticated API client.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(crate) name: Arc<str>,
    pub(crate) role: Role,
    pub(crate) clearance: Tlp,
    pub(crate) may_address: Option<Arc<[MemberCode]>>,
    pub(crate) exercises: bool,
    /// The only operations that the client may call, if it is restricted.
    pub(crate) operations: Option<&'static [Operation]>,
    pub(crate) is_session: bool,
    /// Channel that closes when the token is removed or changed.
    pub(crate) token: Option<watch::Receiver<()>>,
    pub(crate) source: Option<IpAddr>,
}

impl Caller {
    /// Creates an identity that is not tied to a token, for tests and unauthenticated routes.
    #[must_use]
    pub fn new(name: &str, role: Role, clearance: Tlp) -> Caller {
        Caller {
            name: name.into(),
            role,
            clearance,
            may_address: None,
            exercises: false,
            operations: None,
            is_session: false,
            token: None,
            source: None,
        }
    }

    /// Creates the identity under which the node imports the items of the source `name`.
    #[must_use]
    pub fn of_source(name: &str, clearance: Tlp) -> Caller {
        Caller::new(
            &format!("{SOURCE_PREFIX}{name}"),
            Role::Contributor,
            clearance,
        )
    }

    /// Returns the token's configured name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client's name as an actor in the audit log.
    #[must_use]
    pub fn actor(&self) -> String {
        match &*self.name {
            "" => ANONYMOUS.to_owned(),
            name if self.token.is_none() && name.starts_with(SOURCE_PREFIX) => name.to_owned(),
            name if name.starts_with(SSO_PREFIX) => format!("user {name}"),
            name => format!("token {name}"),
        }
    }

    /// Returns the address from which the client connected, or `None` outside a request.
    #[must_use]
    pub fn source(&self) -> Option<IpAddr> {
        self.source
    }

    pub(crate) fn connected_from(self, source: Option<IpAddr>) -> Caller {
        Caller { source, ..self }
    }

    pub(crate) fn check_role(&self, required: Role) -> Result<(), Problem> {
        if self.role >= required {
            return Ok(());
        }
        Err(Problem::forbidden(format!(
            "this operation requires the {required} role, but token {:?} has the {} role",
            self.name, self.role
        )))
    }

    pub(crate) fn check_operation(&self, operation: Operation) -> Result<(), Problem> {
        if self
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

    /// Returns a shared copy of the token's name.
    pub(crate) fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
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

    /// Returns the members to which the client may address records, or `None` if unrestricted.
    #[must_use]
    pub fn may_address(&self) -> Option<&[MemberCode]> {
        self.may_address.as_deref()
    }

    /// Returns whether TAXII and the feeds serve exercises to the client instead of real data.
    pub(crate) fn is_for_exercises(&self) -> bool {
        self.exercises
    }

    /// Fails with 403 unless the token is for the realm of a TAXII root or feed.
    ///
    /// A token is for exactly one realm, because consumers merge everything that they can read.
    pub(crate) fn check_realm(&self, is_exercise: bool) -> Result<(), Problem> {
        let (detail, remedy) = match (is_exercise, self.exercises) {
            (true, false) => (
                "was not created for exercises",
                "create a token with `vatra token add --exercises`",
            ),
            (false, true) => (
                "was created for exercises and cannot access real data over TAXII or feeds",
                "use /api/exercise/ or /feeds/exercise/, or a token created without --exercises",
            ),
            _ => return Ok(()),
        };
        Err(Problem::forbidden(format!("token {:?} {detail}", self.name)).with_remedy(remedy))
    }

    /// Resolves when the client's token is removed or changed. Used to close the client's streams.
    pub(crate) async fn revoked(self) {
        match self.token {
            Some(mut token) => while token.changed().await.is_ok() {},
            None => pending().await,
        }
    }
}
