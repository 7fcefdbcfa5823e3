//! Revalidation of sessions with the identity provider, so that a disabled account loses its access.
//!
//! The node redeems the session's refresh token (OpenID Connect Core 1.0, section 12), or else presents its access token
//! to the UserInfo endpoint. Only a refusal ends a session. Any other failure leaves it open, because the duty officer
//! must keep working during a partition.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use openidconnect::{AccessToken, OAuth2TokenResponse as _, RefreshToken, RequestTokenError};
use serde::{Deserialize, Serialize};
use vatra_config::OidcConfig;
use vatra_node::NodeHandle;
use vatra_runtime::audit::{AuditClass, AuditEvent};

use super::{Endpoints, Provider, SignInError, claim, groups_in, id_token, rejected, unavailable};
use crate::middleware::auth::Authenticator;

/// Time between two rounds of checks, in seconds.
const INTERVAL_SECONDS: u64 = 180;
/// Maximum number of sessions that are checked at once.
const CHECKS_MAX: usize = 4;

/// The errors of the token endpoint that concern the person.
///
/// Keycloak and Entra ID answer `invalid_grant` for a disabled account or an ended session. Entra ID answers
/// `interaction_required` if a policy demands a new sign-in. `invalid_client` is not among them: with an expired client
/// secret, nobody could sign in again.
const REFUSALS: [&str; 5] = [
    "invalid_grant",
    "interaction_required",
    "login_required",
    "consent_required",
    "access_denied",
];

/// What the node needs to ask the provider about a person again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The provider's permanent identifier of the person.
    pub(crate) subject: String,
    pub(super) token: GrantToken,
    /// Whether the groups came in the ID token, so that the UserInfo endpoint need not know them.
    pub(super) has_groups_in_id_token: bool,
}

/// A token of the provider. Its `Debug` output is redacted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum GrantToken {
    Refresh(RefreshToken),
    /// The provider has issued no refresh token.
    Access(AccessToken),
}

/// What the provider has said about a person.
pub(crate) enum Standing {
    /// The person is in these groups.
    Member(Vec<String>),
    /// The account is valid, but the response says nothing about groups.
    Valid,
    /// The provider has refused the grant, for this reason.
    Refused(String),
    /// There is no usable response, for this reason.
    Unknown(String),
}

/// The result of checking all sessions once.
#[derive(Default)]
struct Round {
    /// The name of each session that has ended, with the reason.
    ended: Vec<(String, String)>,
    /// Why a session could not be checked.
    failure: Option<String>,
}

/// Checks the sessions at once, and then at every interval. Never returns.
pub(crate) async fn run(node: &NodeHandle, authenticator: &Authenticator, provider: &Provider) {
    let mut was_failing = false;
    loop {
        let Round { ended, failure } = check_all(authenticator, provider).await;
        for (name, reason) in ended {
            tracing::info!(
                user = name,
                ?reason,
                "ended a session that the identity provider no longer confirms"
            );
            let event = AuditEvent::done("node".to_owned(), "endSession", vec![name]);
            node.audit_request(event, AuditClass::Essential, None);
        }

        if let Some(reason) = failure.as_ref().filter(|_| !was_failing) {
            tracing::warn!(
                ?reason,
                "failed to check sessions with the identity provider; they stay open"
            );
        }
        was_failing = failure.is_some();

        tokio::time::sleep(Duration::from_secs(INTERVAL_SECONDS)).await;
    }
}

async fn check_all(authenticator: &Authenticator, provider: &Provider) -> Round {
    let mut round = Round::default();
    let Some((config, grants)) = authenticator.grants() else {
        return round;
    };

    let endpoints = match provider.discover(&config).await {
        Ok(endpoints) => endpoints,
        Err(SignInError::Unavailable(detail) | SignInError::Rejected { detail, .. }) => {
            round.failure = Some(detail);
            return round;
        }
    };

    let checks = grants.into_iter().map(|(session, mut grant)| {
        let (endpoints, config) = (endpoints.clone(), config.clone());
        async move {
            let standing = match ask(&endpoints, &config, &mut grant).await {
                Ok(standing) => standing,
                Err(SignInError::Rejected { detail, .. }) => Standing::Refused(detail),
                Err(SignInError::Unavailable(cause)) => Standing::Unknown(cause),
            };
            (session, grant, standing)
        }
    });

    let mut results = pin!(stream::iter(Vec::from_iter(checks)).buffer_unordered(CHECKS_MAX));
    while let Some((session, grant, standing)) = results.next().await {
        if let Standing::Unknown(cause) = &standing {
            round.failure = Some(cause.clone());
        }
        round
            .ended
            .extend(authenticator.apply_standing(&session, grant, standing));
    }

    round
}

/// Asks the provider about the person of `grant`. Stores a rotated refresh token in it, even if a later step fails.
async fn ask(
    endpoints: &Endpoints,
    config: &OidcConfig,
    grant: &mut Grant,
) -> Result<Standing, SignInError> {
    let (access_token, id_token) = match &mut grant.token {
        GrantToken::Refresh(token) => refresh(endpoints, token).await?,
        GrantToken::Access(token) => (token.clone(), None),
    };

    let mut sources = Vec::new();
    if let Some(token) = &id_token {
        let claims = id_token::verify(config, &endpoints.metadata, token, None)
            .map_err(|reason| SignInError::Unavailable(format!("invalid ID token: {reason}")))?;
        if claims["sub"] != grant.subject.as_str() {
            return Err(rejected("invalid ID token", "it is about another person"));
        }
        sources.push(claims);
    }

    if claim(&sources, &config.groups_claim).is_none() {
        sources.extend(endpoints.user_info(&access_token, &grant.subject).await?);
    }

    // A missing claim means that the person has no group, but only where the groups were at the sign-in.
    let lacks_source = grant.has_groups_in_id_token && id_token.is_none();
    if lacks_source && claim(&sources, &config.groups_claim).is_none() {
        return Ok(Standing::Valid);
    }

    Ok(Standing::Member(groups_in(&sources, &config.groups_claim)))
}

/// Redeems `token`, and replaces it if the provider rotates it. Returns the access token and any unverified ID token.
async fn refresh(
    endpoints: &Endpoints,
    token: &mut RefreshToken,
) -> Result<(AccessToken, Option<String>), SignInError> {
    let id_token = Arc::default();
    let send = endpoints.token_client(&id_token);
    let request = endpoints
        .client
        .exchange_refresh_token(token)
        .map_err(|error| unavailable(&error))?;

    let response = match request.request_async(&send).await {
        Ok(response) => response,
        Err(RequestTokenError::ServerResponse(response))
            if REFUSALS.contains(&response.error().as_ref()) =>
        {
            return Err(rejected("invalid refresh token", response));
        }
        Err(error) => return Err(unavailable(&error)),
    };

    if let Some(rotated) = response.refresh_token() {
        *token = rotated.clone();
    }
    Ok((response.access_token().clone(), id_token.get().cloned()))
}

#[cfg(test)]
mod tests;
