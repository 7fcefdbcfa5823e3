//! Revocation of a token, or of the sessions of a person, at every node of the site (docs/design/access.md).

use vatra_api_types::{ServiceError, ServiceErrorKind, TokenRevocation};
use vatra_config::{ApiConfig, SSO_PREFIX, revocation_key};
use vatra_protocol::WallMs;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::shutdown_error;
use vatra_runtime::threads::names::name_of;
use vatra_runtime::threads::site::host::relays;
use vatra_schema::enums::Tlp;
use vatra_site::{Confirmation, REVOKED_PEOPLE_MAX, Revocations};

use super::Admin;

/// The names of the siblings, by their answer about a revoked name.
#[derive(Default)]
struct Answers {
    confirmed: Vec<String>,
    namesakes: Vec<String>,
    unconfirmed: Vec<String>,
}

impl Admin {
    /// Revokes, at every node of the site, the hash of this node's token `name` or the sessions of the person `name`.
    ///
    /// `sessions` are the clearances of this node's sessions of that name. Returns once the revocation is durable and in
    /// effect on this node, and the linked siblings have confirmed it or timed out. Repeating it is harmless.
    ///
    /// With `keep`, the caller first takes over the sinks and sources of the token, which would otherwise be paused. If
    /// that fails, nothing is revoked.
    ///
    /// # Errors
    /// Fails with `Invalid` if this node has no such token, or with `Conflict` if only siblings have one. Fails with
    /// `NotCleared` if a match has a higher clearance than the caller, or if no session matches and the caller may not
    /// revoke those of other nodes.
    pub async fn revoke_token(
        &self,
        caller: &Caller,
        name: &str,
        sessions: &[Tlp],
        keep: bool,
    ) -> Result<TokenRevocation, ServiceError> {
        self.context.check_site_authority()?;

        let now = wall();
        let revoked = if name.starts_with(SSO_PREFIX) {
            self.person_revocation(caller, name, sessions, now)?
        } else if let Some(revoked) =
            token_revocation(caller, name, &self.context.config().api, now)?
        {
            revoked
        } else {
            return Err(unknown_token(name, &self.ask_siblings(name).await));
        };

        let sha256 = revoked.tokens.keys().next().cloned();
        let mut created = Vec::new();
        if keep && let Some(sha256) = &sha256 {
            created = self
                .delivery
                .connectors
                .take_over(caller, name, sha256)
                .await
                .map_err(|error| ServiceError {
                    detail: format!("nothing was revoked: {}", error.detail),
                    ..error
                })?;
        }
        self.revoke_locally(name, &revoked).await?;

        if let Some(sha256) = &sha256 {
            let paused = self.delivery.connectors.created_by(sha256).into_iter();
            created.extend(paused.map(|(_, connector)| connector));
        }

        let answers = self.ask_siblings(name).await;
        let mut result = TokenRevocation {
            name: name.to_owned(),
            revoked: revoked.people.values().copied().max().unwrap_or(now),
            sha256,
            sessions: sessions.len(),
            confirmed: answers.confirmed,
            namesakes: answers.namesakes,
            unconfirmed: answers.unconfirmed,
            relays: Vec::new(),
            created,
        };

        let trust = self.context.trust();
        let config = self.context.config();
        for relay in relays(&trust, config.certificate.certificate()) {
            result.relays.push(name_of(&trust, &relay));
        }
        Ok(result)
    }

    /// Has the siblings confirm this node's revocations, and asks them for a token called `name`.
    async fn ask_siblings(&self, name: &str) -> Answers {
        let confirmations = self.context.site().confirm_revocation(name).await;
        let trust = self.context.trust();

        let mut answers = Answers::default();
        for (sibling, confirmation) in confirmations {
            let nodes = match confirmation {
                Confirmation::Confirmed => &mut answers.confirmed,
                Confirmation::Namesake => &mut answers.namesakes,
                Confirmation::Missing => &mut answers.unconfirmed,
            };
            nodes.push(name_of(&trust, &sibling));
        }
        answers
    }

    /// Returns the revocation of the existing sessions of the person `name`, up to the caller's clearance.
    fn person_revocation(
        &self,
        caller: &Caller,
        name: &str,
        sessions: &[Tlp],
        now: WallMs,
    ) -> Result<Revocations, ServiceError> {
        let site = self.context.site();
        let key = revocation_key(name, caller.clearance());
        let earlier = site.revocations().people.get(&key).copied();
        let is_full = earlier.is_none() && site.own_revoked_people() >= REVOKED_PEOPLE_MAX;
        authorise(caller, sessions.iter().copied().max(), is_full)?;

        // The clock may have been set back since the earlier revocation.
        let at = earlier.unwrap_or_default().max(now);
        Ok(Revocations::of_person(key, at))
    }

    /// Adds `revoked` to this node's ledger, and waits until it is durable and the API applies it.
    async fn revoke_locally(&self, name: &str, revoked: &Revocations) -> Result<(), ServiceError> {
        let site = self.context.site();
        let is_durable = site.revoke(name, revoked).await;

        // A full list drops its oldest entry, which is the new one if the clock has been set back.
        if !site.revocations().covers(revoked) {
            let detail =
                "nothing was revoked: this node's list is full of revocations with a later time";
            return Err(ServiceError::new(ServiceErrorKind::Unavailable, detail)
                .with_remedy("check this node's clock, or use another node"));
        }

        let is_applied = |api: &ApiConfig| {
            let has_person = |(key, at)| api.revoked_people.get(key) >= Some(at);
            revoked.people.iter().all(has_person)
                && !api.tokens.iter().any(|token| token.is_revoked(revoked))
        };
        self.context
            .config_changes()
            .wait_for(|config| is_applied(&config.api))
            .await
            .map_err(|_| shutdown_error())?;

        if !is_durable {
            let detail = "the revocation is in effect on this node, but is not saved yet and may be lost in a restart";
            return Err(
                ServiceError::new(ServiceErrorKind::Unavailable, detail).with_remedy(
                    "run `vatra doctor` to see why site-state cannot be saved, and then repeat the request",
                ),
            );
        }
        Ok(())
    }
}

/// Returns the revocation of the token that `api` defines as `name`, even if it is revoked already.
fn token_revocation(
    caller: &Caller,
    name: &str,
    api: &ApiConfig,
    now: WallMs,
) -> Result<Option<Revocations>, ServiceError> {
    let mut defined = api.tokens.iter().chain(&api.revoked_tokens);
    let Some(token) = defined.find(|token| token.name == name) else {
        return Ok(None);
    };

    authorise(caller, Some(token.tlp), false)?;
    Ok(Some(Revocations::of_token(hex::encode(token.sha256), now)))
}

/// Returns the error for a name that is not one of this node's tokens. It names the siblings that may have one.
fn unknown_token(name: &str, answers: &Answers) -> ServiceError {
    let mut kind = ServiceErrorKind::Invalid;
    let mut detail = format!("this node has no token named {name:?}, so nothing was revoked");
    if !answers.namesakes.is_empty() {
        kind = ServiceErrorKind::Conflict;
        detail = format!(
            "{detail}; such a token is still accepted by {}",
            answers.namesakes.join(", ")
        );
    }
    if !answers.unconfirmed.is_empty() {
        detail = format!(
            "{detail}; no answer from {}",
            answers.unconfirmed.join(", ")
        );
    }

    ServiceError::new(kind, detail).with_field("name").with_remedy(
        "use a node whose `vatra token list` shows the token; a changed tokens file must reach the node first, and a \
         changed node.toml needs a reload",
    )
}

/// Checks that `caller` may revoke a name. `highest` is the highest clearance that it has on this node, if any.
///
/// A node's share has twice [`REVOKED_PEOPLE_MAX`] people. Only the host and names that have a session can use the second
/// half, so a stolen session cannot prevent its own revocation by filling the list.
fn authorise(caller: &Caller, highest: Option<Tlp>, is_full: bool) -> Result<(), ServiceError> {
    let detail = match highest {
        Some(highest) if !caller.is_cleared_for(highest) => {
            "name belongs to a credential with a higher clearance".to_owned()
        }
        None if !caller.is_cleared_for(Tlp::Red) => {
            "name matches no session on this node".to_owned()
        }
        None if is_full && !caller.is_host() => format!(
            "name matches nothing on this node, which has revoked {REVOKED_PEOPLE_MAX} names"
        ),
        _ => return Ok(()),
    };

    Err(ServiceError::forbidden(detail)
        .with_field("name")
        .with_remedy(
            "check the name, and run `vatra token remove NAME --dir DIR` on the node's host",
        ))
}

#[cfg(test)]
mod tests {
    use vatra_api_types::Role;
    use vatra_config::HELPER_TOKEN_NAME;

    use super::*;

    #[test]
    fn full_list_still_accepts_existing_names_and_the_host() {
        let admin = Caller::new("admin", Role::Admin, Tlp::Red);
        let host = Caller::new(HELPER_TOKEN_NAME, Role::Admin, Tlp::Red);

        assert!(authorise(&admin, None, true).is_err());
        assert!(authorise(&admin, Some(Tlp::Red), true).is_ok());
        assert!(authorise(&host, None, true).is_ok());
    }
}
