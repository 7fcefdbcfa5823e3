//! Console sessions, and the file in which they and the last use of each token outlast a restart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_config::revoked_until;
use vatra_config::state_file::StateFile;
use vatra_protocol::WallMs;

use super::{AccessConfig, Token};

/// Maximum number of sessions. At the limit, the name with the most sessions loses its oldest.
const SESSIONS_MAX: usize = 1024;

/// A signed-in browser. Its permissions are not stored, but derived from the current configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Credential {
    /// The local token with this hash, in hexadecimal.
    Token(String),
    /// An ID token from `issuer`, for a member of these configured groups.
    Provider { issuer: String, groups: Vec<String> },
}

/// The content of the access file. It contains hashes, but no token and no session secret.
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
            Credential::Provider { issuer, groups } => {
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
