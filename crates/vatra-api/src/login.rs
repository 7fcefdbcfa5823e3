//! How a browser signs in without anybody copying a token: a caller gets a code, opens the console with it, and the page
//! changes it for the caller's token. A code works once and for a minute; nothing of it is written anywhere.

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
use crate::auth::bearer;
use crate::problem::Problem;
use crate::service::Service;

/// How long a code works.
const CODE_TTL: Duration = Duration::from_secs(60);
/// Codes that wait; the oldest makes room.
const CODES_MAX: usize = 64;
const CODE_BYTES: usize = 16;

/// Codes that wait for their browsers.
#[derive(Default)]
pub(crate) struct LoginCodes(Mutex<Vec<PendingLogin>>);

struct PendingLogin {
    sha256: [u8; 32],
    token: Arc<[u8]>,
    expires_at: Instant,
}

/// A code with which a browser signs in.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LoginCode {
    /// The code: open the console at `/#login=CODE`.
    code: String,
    /// For how many seconds it works.
    valid_for_seconds: u64,
}

/// A code that was got before.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoginBody {
    /// The code.
    #[schemars(length(min = 1, max = 64))]
    code: String,
}

/// What a browser signs in with.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LoginToken {
    /// The token.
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
        // As for wrong tokens: nobody tries many.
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
