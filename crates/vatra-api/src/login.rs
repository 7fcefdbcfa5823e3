//! One-time login codes, which sign a browser in without the user copying a token.
//!
//! An authenticated client requests a code and opens the console with it. The page then exchanges the code for that
//! client's token. A code is single-use, expires after a minute and is kept only in memory.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use vatra_model::draft::json;

use crate::api::{Call, to_json_response};
use crate::audit::audit_failed_authentication;
use crate::auth::bearer;
use crate::problem::Problem;
use crate::routes::Operation;
use crate::service::Service;

/// Lifetime of a login code.
const CODE_TTL: Duration = Duration::from_secs(60);
/// Maximum number of outstanding codes. The oldest is evicted when the limit is reached.
const CODES_MAX: usize = 64;
const CODE_BYTES: usize = 16;

/// Outstanding login codes.
#[derive(Default)]
pub(crate) struct LoginCodes(Mutex<Vec<PendingLogin>>);

struct PendingLogin {
    sha256: [u8; 32],
    token: Arc<[u8]>,
    expires_at: Instant,
}

/// A one-time code that signs a browser in to the console.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LoginCode {
    /// The login code. Open the console at `/#login=CODE` to use it.
    code: String,
    /// Lifetime of the code, in seconds.
    valid_for_seconds: u64,
}

/// Request to exchange a login code for a token.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoginBody {
    /// The login code.
    #[schemars(length(min = 1, max = 64))]
    code: String,
}

/// Result of a successful login.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LoginToken {
    /// Bearer token of the client that requested the code.
    token: String,
}

impl LoginCodes {
    fn login(&self, code: &str, token: &[u8], now: Instant) {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.retain(|offer| offer.expires_at > now);
        if pending.len() >= CODES_MAX {
            pending.remove(0);
        }
        pending.push(PendingLogin {
            sha256: Sha256::digest(code).into(),
            token: token.into(),
            expires_at: now + CODE_TTL,
        });
    }

    fn redeem(&self, code: &str, now: Instant) -> Option<Arc<[u8]>> {
        let presented: [u8; 32] = Sha256::digest(code).into();
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.retain(|login| login.expires_at > now);
        let index = pending.iter().position(|login| bool::from(login.sha256.ct_eq(&presented)))?;
        Some(pending.remove(index).token)
    }
}

pub(crate) async fn create_code<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    call.require_empty_body().await?;
    let mut random = [0; CODE_BYTES];
    getrandom::fill(&mut random)
        .map_err(|error| Problem::fault(format!("failed to generate random bytes: {error}")))?;
    let code = hex::encode(random);
    call.api.shared.logins.login(&code, bearer(call.request.headers())?, Instant::now());
    Ok(to_json_response(StatusCode::OK, &LoginCode { code, valid_for_seconds: CODE_TTL.as_secs() }))
}

pub(crate) async fn exchange_code<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let LoginBody { code } = json::parse(&call.json_body().await?, &[])?;
    let token = call.api.shared.logins.redeem(&code, Instant::now());
    let Some(token) = token.and_then(|token| String::from_utf8(token.to_vec()).ok()) else {
        audit_failed_authentication(call.service(), call.caller.source(), Operation::Login, "invalid login code");
        // Throttle like a failed token authentication, to limit guessing.
        tokio::time::sleep(call.api.shared.authenticator.throttle_failure()).await;
        return Err(Problem::unauthorized("login code is unknown, already used or expired"));
    };
    Ok(to_json_response(StatusCode::OK, &LoginToken { token }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_code_is_single_use_and_expires() {
        let (logins, now) = (LoginCodes::default(), Instant::now());
        logins.login("one", b"token", now);
        assert_eq!(logins.redeem("other", now), None);
        assert_eq!(logins.redeem("one", now).as_deref(), Some(&b"token"[..]));
        assert_eq!(logins.redeem("one", now), None, "code was already used");
        logins.login("two", b"token", now);
        assert_eq!(logins.redeem("two", now + CODE_TTL), None, "code has expired");
        for number in 0..=CODES_MAX {
            logins.login(&number.to_string(), b"token", now);
        }
        assert_eq!(logins.redeem("0", now), None, "oldest code was evicted");
        assert!(logins.redeem("1", now).is_some());
    }
}
