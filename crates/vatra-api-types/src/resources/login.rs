//! One-time login codes, which sign a browser in without the user copying a token.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A one-time code that signs a browser in to the console.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LoginCode {
    /// The login code. Open the console at `/#login=CODE` to use it.
    pub code: String,
    /// Lifetime of the code, in seconds.
    pub valid_for_seconds: u64,
}

/// Request to exchange a login code for a token.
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
    /// Bearer token of the client that requested the code.
    pub token: String,
}
