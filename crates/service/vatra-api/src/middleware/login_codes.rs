//! One-time login codes, which sign a browser in without the user copying a token.
//!
//! An authenticated client requests a code and opens the console with it. The page then exchanges the code for a
//! session with that client's permissions. A code is single-use, expires after a minute and is kept only in memory.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;
use vatra_protocol::Sha256;

/// Lifetime of a login code.
pub(crate) const CODE_TTL: Duration = Duration::from_secs(60);

/// Maximum number of outstanding codes. The oldest is evicted when the limit is reached.
const CODES_MAX: usize = 64;

/// The name of the token that requested a code, and its hash in hexadecimal.
type Requester = (String, String);

/// Outstanding login codes.
#[derive(Default)]
pub(crate) struct LoginCodes(Mutex<Vec<PendingLogin>>);

impl LoginCodes {
    pub(crate) fn offer(&self, code: &str, token: Requester, now: Instant) {
        let mut pending = self.0.lock();
        pending.retain(|offer| offer.expires_at > now);
        if pending.len() >= CODES_MAX {
            pending.remove(0);
        }

        pending.push(PendingLogin {
            sha256: Sha256::digest(code),
            token,
            expires_at: now + CODE_TTL,
        });
    }

    pub(crate) fn redeem(&self, code: &str, now: Instant) -> Option<Requester> {
        let presented = Sha256::digest(code);
        let mut pending = self.0.lock();
        pending.retain(|login| login.expires_at > now);
        let index = pending
            .iter()
            .position(|login| bool::from(login.sha256.ct_eq(&presented)))?;
        Some(pending.remove(index).token)
    }
}

struct PendingLogin {
    sha256: [u8; 32],
    token: Requester,
    expires_at: Instant,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_code_is_single_use_and_expires() {
        let token = || ("desk".to_owned(), "00".to_owned());
        let logins = LoginCodes::default();
        let now = Instant::now();
        logins.offer("one", token(), now);
        assert_eq!(logins.redeem("other", now), None);
        assert_eq!(logins.redeem("one", now), Some(token()));
        assert_eq!(logins.redeem("one", now), None, "code was already used");

        logins.offer("two", token(), now);
        assert_eq!(
            logins.redeem("two", now + CODE_TTL),
            None,
            "code has expired"
        );

        for number in 0..=CODES_MAX {
            logins.offer(&number.to_string(), token(), now);
        }
        assert_eq!(logins.redeem("0", now), None, "oldest code was evicted");
        assert!(logins.redeem("1", now).is_some());
    }
}
