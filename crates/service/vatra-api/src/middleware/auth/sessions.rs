//! Console sessions, and the file in which they and the last use of each token outlast a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vatra_config::state_file::StateFile;
use vatra_config::{OidcConfig, revoked_until};
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;

use super::{AccessConfig, Authenticator, Token};
use crate::middleware::oidc::revalidation::{Grant, Standing};

/// Maximum number of sessions. At the limit, the name with the most sessions loses its oldest.
const SESSIONS_MAX: usize = 1024;

/// A signed-in browser. Its permissions are not stored, but derived from the current configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Session {
    /// Name of the token, or [`SSO_PREFIX`](vatra_config::SSO_PREFIX) followed by the name of the person.
    pub name: String,
    /// Time of the sign-in.
    pub created: WallMs,
    /// Time at which the session ends.
    pub expires: WallMs,
    pub(crate) credential: Credential,
}

/// The credential with which a session was opened.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Credential {
    /// The local token with this hash, in hexadecimal.
    Token(String),
    /// An ID token from `issuer`, for a member of these configured groups.
    Provider {
        issuer: String,
        groups: Vec<String>,
        /// `None` in a session that version 0.4.0 has opened.
        grant: Option<Grant>,
    },
}

/// The content of the access file. It contains the identity provider's tokens, but only hashes of the node's own
/// tokens and of session secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AccessState {
    /// The open sessions, by the hexadecimal SHA-256 hash of their secret.
    pub sessions: BTreeMap<String, Session>,
    /// The last use of each token and session, by hash. It lags by up to a minute.
    pub last_used: BTreeMap<String, WallMs>,
}

impl Session {
    /// Returns the permissions of the session with the hash `sha256`, or `None` if `config` grants it none.
    pub(super) fn to_token(&self, sha256: [u8; 32], config: &AccessConfig) -> Option<Token> {
        let token = match &self.credential {
            Credential::Token(hash) => config
                .tokens
                .iter()
                .find(|token| token.name == self.name && hex::encode(token.sha256) == *hash)?
                .clone(),
            Credential::Provider { issuer, groups, .. } => {
                let oidc = config.oidc.as_ref().filter(|oidc| oidc.issuer == *issuer)?;
                let rule = oidc.rule_for(groups)?;
                if revoked_until(&config.revoked, &self.name, rule.clearance) >= Some(self.created)
                {
                    return None;
                }

                Token::new(&self.name, sha256, rule.role, rule.clearance)
            }
        };

        // The token may have been given this role since the sign-in.
        if token.role.is_restricted() {
            return None;
        }

        let expires = self.expires.min(self.created.plus(config.session_ms));
        Some(Token {
            sha256,
            expires: Some(token.expires.map_or(expires, |own| own.min(expires))),
            ..token
        })
    }
}

impl Authenticator {
    /// Returns the identity provider, and its grants by the hash of their session. Returns `None` if there is no grant.
    pub(crate) fn grants(&self) -> Option<(Arc<OidcConfig>, BTreeMap<String, Grant>)> {
        // Both are read under one lock, so that a reload cannot send a grant to another provider.
        let state = self.state.read();
        let oidc = state.config.oidc.clone()?;

        let mut grants = BTreeMap::new();
        for (hash, session) in &state.sessions {
            if let Credential::Provider {
                grant: Some(grant), ..
            } = &session.credential
            {
                grants.insert(hash.clone(), grant.clone());
            }
        }

        (!grants.is_empty()).then_some((oidc, grants))
    }

    /// Applies what the provider has said about the session `hash`. Returns its name and the reason if that ends it.
    pub(crate) fn apply_standing(
        &self,
        hash: &str,
        renewed: Grant,
        standing: Standing,
    ) -> Option<(String, String)> {
        self.update(wall(), |state| {
            let oidc = state.config.oidc.as_ref()?;
            let credential = &mut state.sessions.get_mut(hash)?.credential;
            let Credential::Provider { groups, grant, .. } = credential else {
                return None;
            };
            *grant = Some(renewed);

            let reason = match standing {
                Standing::Valid | Standing::Unknown(_) => return None,
                Standing::Refused(reason) => reason,
                Standing::Member(current) => {
                    let deciding = &oidc.rule_for(groups)?.name;

                    // Only a sign-in adds a group, because the audit log records the deciding one there.
                    groups.retain(|group| current.contains(group));
                    if groups.contains(deciding) {
                        return None;
                    }
                    format!("the person is no longer in the group {deciding}")
                }
            };
            Some((state.sessions.remove(hash)?.name, reason))
        })
    }
}

impl StateFile for AccessState {
    const BYTES_MAX: usize = 64 << 20;
    const IS_CACHE: bool = true;

    fn parse(bytes: &[u8]) -> Option<AccessState> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Makes room for one more session.
pub(super) fn evict(sessions: &mut BTreeMap<String, Session>) {
    if sessions.len() < SESSIONS_MAX {
        return;
    }

    let mut counts = BTreeMap::<&str, usize>::new();
    for session in sessions.values() {
        *counts.entry(&session.name).or_default() += 1;
    }

    let victim = sessions
        .iter()
        .max_by_key(|(_, it)| (counts[&*it.name], std::cmp::Reverse(it.created)));
    if let Some((hash, name)) = victim.map(|(hash, session)| (hash.clone(), session.name.clone())) {
        tracing::warn!(
            name,
            limit = SESSIONS_MAX,
            "ended the oldest session because the session limit was reached"
        );
        sessions.remove(&hash);
    }
}
