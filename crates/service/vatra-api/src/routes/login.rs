//! Handlers for signing in and out, and for revoking tokens.

use std::sync::Arc;
use std::time::Instant;

use axum::http::header::SET_COOKIE;
use vatra_api_types::routes::{
    BeginSso, CompleteSso, Login, OfferLogin, Operation, ReadLoginOptions, RevokeToken, SignOut,
};
use vatra_api_types::{
    LoginBody, LoginCode, LoginOptions, LoginToken, Problem, SessionEnd, SsoCallback, SsoRedirect,
    TokenRevocation,
};
use vatra_config::{NAME_CHARS_MAX, OidcConfig, SSO_PREFIX, is_valid_name};
use vatra_protocol::{Sha256, WallMs};
use vatra_runtime::audit::{AuditClass, AuditEvent};
use vatra_runtime::clock::wall;

use crate::context::Call;
use crate::middleware::audit::audit_failed_authentication;
use crate::middleware::auth::{Credential, bearer, random_secret};
use crate::middleware::cookies::{SESSION_HEADER, StoredHalf};
use crate::middleware::login_codes::CODE_TTL;
use crate::middleware::oidc::{Cookie, SignInError};
use crate::response::{Handled, Reply};

/// Time in which a person must complete a sign-in at the identity provider, in seconds.
const SSO_SECONDS: u64 = 600;

pub(crate) async fn create_code(call: Call, _: OfferLogin) -> Handled<LoginCode> {
    // Otherwise a session could renew itself forever.
    if call.caller.is_session() {
        return Err(Problem::forbidden("a session cannot open another session")
            .with_remedy("use an API token"));
    }

    let code = random_secret()?;
    let token = hex::encode(Sha256::digest(bearer(call.request.headers())?));
    call.api.shared.logins.offer(
        &code,
        (call.caller.name().to_owned(), token),
        Instant::now(),
    );

    Ok(Reply::json(&LoginCode {
        code,
        valid_for_seconds: CODE_TTL.as_secs(),
    }))
}

pub(crate) async fn exchange_code(
    call: Call,
    Login {
        body: LoginBody { code },
    }: Login,
) -> Handled<LoginToken> {
    let shared = call.api.shared.clone();
    let open = |(name, hash): (String, String)| {
        shared
            .authenticator
            .open_session(&name, Credential::Token(hash))
    };
    let Some((token, expires)) = shared
        .logins
        .redeem(&code, Instant::now())
        .map_or(Ok(None), open)?
    else {
        let detail = "login code is unknown, already used or expired".to_owned();
        return Err(fail(
            call,
            Operation::Login,
            SignInError::Rejected {
                reason: "invalid login code",
                detail,
            },
        )
        .await);
    };

    shared.save_access_state().await;

    let headers = call.request.headers();
    if !headers.contains_key(SESSION_HEADER) {
        return Ok(Reply::json(&LoginToken { token, expires }));
    }

    let (stored, other) = StoredHalf::split(&token);
    let cookie = stored.set_cookie(headers, other, seconds_until(expires));
    let token = stored.0.to_owned();
    Ok(Reply::json(&LoginToken { token, expires }).with_header(SET_COOKIE, cookie))
}

pub(crate) async fn options(call: Call, _: ReadLoginOptions) -> Handled<LoginOptions> {
    let Some(oidc) = call.api.shared.authenticator.oidc() else {
        return Ok(Reply::json(&LoginOptions::default()));
    };

    let secret = Cookie::Session.read(&oidc, call.request.headers());
    let is_signed_in =
        secret.is_some_and(|secret| call.api.shared.authenticator.is_session(secret));
    Ok(Reply::json(&LoginOptions {
        sso_console_url: Some(oidc.redirect_url.clone()),
        is_signed_in,
    }))
}

pub(crate) async fn begin_sso(call: Call, _: BeginSso) -> Handled<SsoRedirect> {
    let shared = call.api.shared.clone();
    let oidc = oidc(&call)?;
    let secret = random_secret()?;
    match shared.provider.authorization_url(&oidc, &secret).await {
        Ok(url) => {
            let cookie = Cookie::Login.set(&oidc, &secret, SSO_SECONDS);
            Ok(Reply::json(&SsoRedirect { url }).with_header(SET_COOKIE, cookie))
        }
        Err(error) => Err(fail(call, Operation::BeginSso, error).await),
    }
}

pub(crate) async fn complete_sso(
    call: Call,
    CompleteSso {
        body: SsoCallback { code, state },
    }: CompleteSso,
) -> Handled<SessionEnd> {
    let shared = call.api.shared.clone();
    let oidc = oidc(&call)?;
    let address = call.caller.address();
    let secret = Cookie::Login
        .read(&oidc, call.request.headers())
        .map(str::to_owned);
    let person = match secret {
        Some(secret) => {
            shared
                .provider
                .authenticate(&oidc, &secret, &state, code)
                .await
        }
        None => {
            let detail = "the sign-in has expired, or was started in another browser".to_owned();
            Err(SignInError::Rejected {
                reason: "invalid state",
                detail,
            })
        }
    };

    let mut person = match person {
        Ok(person) => person,
        Err(error) => return Err(fail(call, Operation::CompleteSso, error).await),
    };
    let name = format!("{SSO_PREFIX}{}", person.name);
    if !is_valid_name(&name) {
        let detail = format!(
            "the name from the identity provider is not printable or exceeds {NAME_CHARS_MAX} characters"
        );
        let detail = format!("{detail}; ask an administrator to change api.oidc.name_claim");
        let error = SignInError::Rejected {
            reason: "invalid name",
            detail,
        };
        return Err(fail(call, Operation::CompleteSso, error).await);
    }

    person
        .groups
        .retain(|group| oidc.groups.iter().any(|rule| rule.name == *group));

    let mut subjects = vec![format!("sub={}", person.grant.subject)];
    if let Some(rule) = oidc.rule_for(&person.groups) {
        subjects.push(format!("group={}", rule.name));
    }

    let credential = Credential::Provider {
        issuer: oidc.issuer.clone(),
        groups: person.groups,
        grant: Some(person.grant),
    };
    let session = shared.authenticator.open_session(&name, credential)?;
    let event = AuditEvent::done(
        format!("user {name}"),
        &Operation::CompleteSso.id(),
        subjects,
    );

    let Some((secret, expires)) = session else {
        tracing::warn!(
        user = name,
        claim = oidc.groups_claim,
        expected = ?Vec::from_iter(oidc.groups.iter().map(|rule| &rule.name)),
        received = %person.evidence,
        "refused sign-in because no group matches"
        );

        shared.node.audit_request(
            AuditEvent {
                outcome: "forbidden",
                ..event
            },
            AuditClass::Routine,
            address,
        );

        if person.has_group_overage {
            let problem = Problem::forbidden(format!(
                "the identity provider has left out the groups of {}, as Entra ID does above 200 groups (group overage)",
                person.name
            ));
            return Err(problem.with_remedy(
                "ask an administrator to have it send only the groups that are assigned to this application",
            ));
        }

        let problem = Problem::forbidden(format!(
            "{} is not in any group that has access to this node",
            person.name
        ));
        return Err(problem.with_remedy(
            "ask an administrator to compare [api.oidc] with the claims in the node's log",
        ));
    };

    shared
        .node
        .audit_request(event, AuditClass::Essential, address);
    shared.save_access_state().await;

    let cookie = Cookie::Session.set(&oidc, &secret, seconds_until(expires));
    let reply = Reply::json(&SessionEnd {
        expires: Some(expires),
    })
    .with_header(SET_COOKIE, cookie);
    Ok(reply.with_header(SET_COOKIE, Cookie::Login.set(&oidc, "", 0)))
}

pub(crate) async fn sign_out(call: Call, _: SignOut) -> Handled<SessionEnd> {
    let shared = call.api.shared.clone();
    let has_ended = shared.authenticator.close_session(call.request.headers());

    // The browser may have a cookie of its own while this tab uses a token.
    let is_sso = call.caller.name().starts_with(SSO_PREFIX);
    let oidc = if is_sso {
        shared.authenticator.oidc()
    } else {
        None
    };
    shared.save_access_state().await;

    let reply = Reply::json(&SessionEnd {
        expires: has_ended.then(wall),
    });
    let headers = call.request.headers();
    match (oidc, StoredHalf::of(headers)) {
        (Some(oidc), _) => Ok(reply.with_header(SET_COOKIE, Cookie::Session.set(&oidc, "", 0))),
        (None, Some(half)) => Ok(reply.with_header(SET_COOKIE, half.set_cookie(headers, "", 0))),
        (None, None) => Ok(reply),
    }
}

pub(crate) async fn revoke(
    call: Call,
    RevokeToken { body }: RevokeToken,
) -> Handled<TokenRevocation> {
    let name = body.name;
    if !is_valid_name(&name) {
        return Err(Problem::field(
            "name",
            format!("must have 1 to {NAME_CHARS_MAX} printable characters"),
        ));
    }

    let sessions = call.api.shared.authenticator.sessions_of(&name);
    let revocation = call
        .node()
        .admin()
        .revoke_token(&call.caller, &name, &sessions, body.keep)
        .await?;
    call.api.shared.save_access_state().await;

    Ok(Reply::json(&revocation).with_audit_detail(name))
}

fn seconds_until(at: WallMs) -> u64 {
    at.0.saturating_sub(wall().0) / 1000
}

fn oidc(call: &Call) -> Result<Arc<OidcConfig>, Problem> {
    let missing = || {
        Problem::not_found("single sign-on is not configured")
            .with_remedy("sign in with an API token")
    };
    call.api.shared.authenticator.oidc().ok_or_else(missing)
}

/// Audits a failed sign-in, and delays the response like that to an invalid token.
async fn fail(call: Call, operation: Operation, error: SignInError) -> Problem {
    let (reason, problem) = match error {
        SignInError::Rejected { reason, detail } => (reason, Problem::unauthorized(detail)),
        SignInError::Unavailable(cause) => {
            let problem = Problem::busy(format!("the identity provider is not available: {cause}"));
            (
                "identity provider unavailable",
                problem.with_remedy("sign in with an API token, or try again later"),
            )
        }
    };
    audit_failed_authentication(call.node(), call.caller.address(), operation, reason);
    tokio::time::sleep(call.api.shared.authenticator.throttle_failure()).await;
    problem
}
