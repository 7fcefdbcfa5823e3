//! Console sign-in with a one-time code or through an identity provider, and the revocation of tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::WallMs;
use vatra_schema::string_schemas::Line;

/// A one-time code that signs a browser in to the console.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LoginCode {
    /// The login code. Open the console at `/#login=CODE` to use it.
    pub code: String,
    /// Lifetime of the code, in seconds.
    pub valid_for_seconds: u64,
}

/// Request to exchange a login code for a session.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginBody {
    /// The login code.
    #[schemars(length(min = 1, max = 64))]
    pub code: String,
}

/// Result of a successful login.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LoginToken {
    /// Secret of the new session. It is sent like a bearer token, and has the permissions of the token that requested
    /// the code. If the request has the header `Vatra-Session`, this is only half of the secret, which is sent in that
    /// header. The other half is in a cookie.
    pub token: String,
    /// Time at which the session ends.
    pub expires: WallMs,
}

/// The ways to sign in, other than with a token.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LoginOptions {
    /// URL under which the console offers single sign-on, or `null` if it is not configured.
    pub sso_console_url: Option<String>,
    /// Whether the request has the cookie of an open session.
    pub is_signed_in: bool,
}

/// The start of a sign-in at the identity provider.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SsoRedirect {
    /// URL to open in the browser.
    pub url: String,
}

/// The query parameters with which the identity provider has sent the browser back.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SsoCallback {
    /// The authorization code.
    pub code: String,
    /// The `state` of the sign-in.
    pub state: String,
}

/// The end of a session.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SessionEnd {
    /// Time at which the session ends or has ended, or `null` if the client has a token instead of a session.
    pub expires: Option<WallMs>,
}

/// Request to revoke a token at every node of the site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeTokenBody {
    /// Name of a token of this node, or `sso:NAME` for the sessions of a person. At most 64 characters.
    #[schemars(with = "Line")]
    pub name: String,
    /// Whether the caller takes over the sinks and sources that the token has created, so that they keep running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep: bool,
}

/// A revocation that is in effect on this node, and how far it has spread in the site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenRevocation {
    /// The name of the token or person.
    pub name: String,
    /// Time of the revocation. A person's sessions that were opened up to this time are rejected.
    pub revoked: WallMs,
    /// The revoked SHA-256 hash in hexadecimal, or `null` for a person.
    pub sha256: Option<String>,
    /// Number of sessions that it ended on this node.
    pub sessions: usize,
    /// The other reading nodes of the site that have saved the revocation, and accept no token of that name.
    pub confirmed: Vec<String>,
    /// The reading nodes that have saved it, but still accept another token of that name.
    pub namesakes: Vec<String>,
    /// The reading nodes that have not confirmed it. They may accept the credential until they link to one that has.
    pub unconfirmed: Vec<String>,
    /// The site's relay-only nodes. They never confirm a revocation, and apply it once they link to a reading node.
    pub relays: Vec<String>,
    /// The sinks and sources that the token has created.
    pub created: Vec<CreatedConnector>,
}

/// A sink or source that a revoked token has created.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CreatedConnector {
    /// Name of the sink or source.
    pub name: String,
    /// Whether it is a source.
    pub source: bool,
    /// Scheme, host and port of the other system.
    pub address: String,
    /// Whether the caller has taken it over. Otherwise it is paused until an administrator approves it.
    pub kept: bool,
}
