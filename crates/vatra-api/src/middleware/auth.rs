//! Bearer token authentication and per-token rate limiting.
//!
//! Only the SHA-256 hash of each token is stored. A token has a role and a TLP clearance.

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use axum::http::Uri;
use axum::http::header::{AUTHORIZATION, HeaderMap};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use parking_lot::{Mutex, RwLock};
use sha2::{Digest as _, Sha256};
use subtle::{Choice, ConditionallySelectable as _, ConstantTimeEq as _};
use tokio::sync::watch;
use vatra_api_types::{Problem, Query, Role};
use vatra_model::pacing::{Rate, TokenBucket};
use vatra_model::schema::enums::Tlp;
use vatra_model::{MemberCode, MonoMs};

use crate::service::Caller;

/// Maximum length of a token, in bytes.
const TOKEN_BYTES_MAX: usize = 512;

/// An API token as defined in the configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Name that identifies the client in logs.
    pub name: String,
    /// SHA-256 hash of the token string.
    pub sha256: [u8; 32],
    /// Permission level.
    pub role: Role,
    /// Most restrictive TLP label that the client may read.
    pub clearance: Tlp,
    /// Members to which the client may address records. `None` means unrestricted.
    pub may_address: Option<Vec<MemberCode>>,
    /// Whether TAXII and the feeds serve exercises to the client instead of real data.
    pub exercises: bool,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("name", &self.name).field("role", &self.role).finish_non_exhaustive()
    }
}

/// Rate of failed authentications, across all clients, that are rejected without delay.
const AUTH_FAILURE_RATE: Rate = Rate { per_second: 10, burst: 100 };

/// Delay applied to each failed authentication beyond that rate.
const AUTH_FAILURE_DELAY: Duration = Duration::from_secs(1);

/// Minimum interval between log messages about failed authentications.
const AUTH_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Verifies bearer tokens and enforces their rate limits.
#[derive(Debug)]
pub(crate) struct Authenticator {
    entries: RwLock<Vec<Arc<TokenEntry>>>,
    rate: Rate,
    failures: Mutex<AuthFailures>,
}

/// Throttling state for failed authentications.
#[derive(Debug)]
struct AuthFailures {
    bucket: TokenBucket,
    /// Number of failures since the last log message.
    count: u64,
    logged_at: Option<Instant>,
}

#[derive(Debug)]
struct TokenEntry {
    sha256: [u8; 32],
    caller: Caller,
    bucket: Mutex<TokenBucket>,
    /// Dropped with the entry, which notifies the client's streams that the token was revoked.
    _token: watch::Sender<()>,
}

/// Returns the time for token buckets.
fn now() -> MonoMs {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    MonoMs(START.elapsed().as_millis() as u64)
}

impl Authenticator {
    pub(crate) fn new(tokens: &[Token], rate: Rate) -> Authenticator {
        let failures = AuthFailures { bucket: TokenBucket::default(), count: 0, logged_at: None };
        let entries = tokens.iter().map(|token| Arc::new(TokenEntry::new(token))).collect();
        Authenticator { entries: RwLock::new(entries), rate, failures: Mutex::new(failures) }
    }

    /// Replaces the set of accepted tokens. Unchanged tokens keep their open streams and rate limit state.
    pub(crate) fn set_tokens(&self, tokens: &[Token]) {
        let mut entries = self.entries.write();
        let entry = |token: &Token| match entries.iter().find(|entry| entry.is_for(token)) {
            Some(entry) => Arc::clone(entry),
            None => Arc::new(TokenEntry::new(token)),
        };
        *entries = tokens.iter().map(entry).collect();
    }

    /// Records a failed authentication and returns how long to delay its response, to limit brute-force attempts.
    pub(crate) fn throttle_failure(&self) -> Duration {
        let mut failures = self.failures.lock();
        failures.count += 1;
        if failures.logged_at.is_none_or(|at| at.elapsed() >= AUTH_FAILURE_LOG_INTERVAL) {
            tracing::warn!(requests = failures.count, "rejected requests without a valid token");
            (failures.count, failures.logged_at) = (0, Some(Instant::now()));
        }
        failures.bucket.take(now(), AUTH_FAILURE_RATE, 1).map_or(AUTH_FAILURE_DELAY, |()| Duration::ZERO)
    }

    /// Authenticates a request. Fails with 401 if the token is missing or unknown, and 429 if it exceeds its rate
    /// limit.
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, Problem> {
        let entry = self.entry(bearer(headers)?).ok_or_else(|| Problem::unauthorized("unknown token"))?;
        entry.check_rate(self.rate)?;
        Ok(entry.caller.clone())
    }

    /// Looks up a token. The comparison takes the same time whether and where the token is found.
    fn entry(&self, token: &[u8]) -> Option<Arc<TokenEntry>> {
        let presented: [u8; 32] = Sha256::digest(token).into();
        let entries = self.entries.read();
        let mut found = u32::MAX;
        for (index, entry) in (0_u32..).zip(entries.iter()) {
            let is_match: Choice = entry.sha256.ct_eq(&presented);
            found.conditional_assign(&index, is_match);
        }
        entries.get(usize::try_from(found).ok()?).cloned()
    }
}

impl TokenEntry {
    fn new(token: &Token) -> TokenEntry {
        let (sender, receiver) = watch::channel(());
        let caller = Caller::new(&token.name, token.role, token.clearance);
        TokenEntry {
            sha256: token.sha256,
            caller: Caller {
                token: Some(receiver),
                may_address: token.may_address.as_deref().map(Arc::from),
                exercises: token.exercises,
                ..caller
            },
            bucket: Mutex::default(),
            _token: sender,
        }
    }

    /// Returns whether this entry has the same hash, name and permissions as `token`.
    fn is_for(&self, token: &Token) -> bool {
        let Caller { name, role, clearance, .. } = &self.caller;
        (self.sha256, &**name, *role, *clearance) == (token.sha256, &*token.name, token.role, token.clearance)
            && self.caller.may_address() == token.may_address.as_deref()
            && self.caller.exercises == token.exercises
    }

    fn check_rate(&self, rate: Rate) -> Result<(), Problem> {
        let result = self.bucket.lock().take(now(), rate, 1);
        result.map_err(|wait| {
            let detail = format!(
                "token {:?} exceeded its rate limit of {} requests per second",
                self.caller.name, rate.per_second
            );
            let status = axum::http::StatusCode::TOO_MANY_REQUESTS;
            Problem::new(status, "too-many-requests", "Too many requests", detail)
                .with_limit(rate.per_second)
                .with_retry_after(wait.as_secs() + 1)
        })
    }
}

/// Rewrites HTTP Basic credentials (RFC 7617) as a bearer token, using the password as the token.
///
/// Many TAXII and feed clients support only Basic authentication. Returns `None` if the header was left unchanged.
pub(crate) fn basic_as_bearer(headers: &mut HeaderMap) -> Option<()> {
    let value = headers.get_mut(AUTHORIZATION)?;
    let (_, encoded) =
        value.to_str().ok()?.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    *value = format!("Bearer {}", pair.split_once(':')?.1).parse().ok()?;
    Some(())
}

/// Copies the `token` parameter of a blocklist request into a bearer header, unless the request has credentials already.
///
/// Resolvers and firewalls often fetch a URL without any way to add a header. Returns `None` if nothing was changed.
pub(crate) fn parameter_as_bearer(uri: &Uri, headers: &mut HeaderMap) -> Option<()> {
    let is_blocklist =
        ["/feeds/indicators/", "/feeds/exercise/indicators/"].iter().any(|it| uri.path().starts_with(it));
    let query = uri.query().filter(|_| is_blocklist && !headers.contains_key(AUTHORIZATION))?;
    let token: String = Query::parse(query).ok()?.take("token").ok()??;
    headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().ok()?);
    Some(())
}

pub(crate) fn bearer(headers: &HeaderMap) -> Result<&[u8], Problem> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Problem::unauthorized("expected exactly one Authorization: Bearer <token> header"));
    };
    let value = value.as_bytes();
    let token = value
        .split_at_checked(7)
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "))
        .map(|(_, token)| token.trim_ascii());
    match token {
        Some(token) if !token.is_empty() && token.len() <= TOKEN_BYTES_MAX => Ok(token),
        _ => Err(Problem::unauthorized("invalid Authorization header: expected Bearer <token>")),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn token(name: &str, text: &str, role: Role) -> Token {
        Token {
            name: name.to_owned(),
            sha256: Sha256::digest(text).into(),
            role,
            clearance: Tlp::Green,
            may_address: None,
            exercises: false,
        }
    }

    fn authenticator(burst: u64) -> Authenticator {
        let tokens = [token("reader", "r", Role::Subscriber), token("boss", "b", Role::Admin)];
        Authenticator::new(&tokens, Rate { per_second: 1, burst })
    }

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, value.parse().unwrap());
        headers
    }

    #[test]
    fn authentication_requires_known_token_and_sufficient_role() {
        let authenticator = authenticator(100);
        let status = |value: &str, role| {
            authenticator
                .authenticate(&headers(value))
                .and_then(|caller| caller.check_role(role).map(|()| caller))
                .map_err(|p| p.status.as_u16())
        };
        assert_eq!(status("Bearer r", Role::Subscriber).unwrap().name(), "reader");
        assert_eq!(status("bearer b", Role::Admin).unwrap().name(), "boss");
        assert_eq!(status("Bearer r", Role::Contributor).unwrap_err(), 403);
        for bad in ["Bearer x", "Bearer ", "Bearer", "Basic r", "r", "Bearer r r"] {
            assert_eq!(status(bad, Role::Subscriber).unwrap_err(), 401, "{bad:?}");
        }
        assert_eq!(authenticator.authenticate(&HeaderMap::new()).unwrap_err().status.as_u16(), 401);
        let mut twice = headers("Bearer r");
        twice.append(AUTHORIZATION, "Bearer b".parse().unwrap());
        assert_eq!(authenticator.authenticate(&twice).unwrap_err().status.as_u16(), 401);
    }

    #[test]
    fn rate_limit_is_per_token() {
        let authenticator = authenticator(2);
        let status = |value: &str| authenticator.authenticate(&headers(value)).map_err(|p| p.status.as_u16());
        assert!(status("Bearer r").is_ok() && status("Bearer r").is_ok());
        assert_eq!(status("Bearer r").unwrap_err(), 429);
        assert!(status("Bearer b").is_ok());
    }

    #[test]
    fn repeated_auth_failures_are_delayed() {
        let authenticator = authenticator(1);
        let pauses: Vec<Duration> = (0..200).map(|_| authenticator.throttle_failure()).collect();
        assert_eq!(pauses[99], Duration::ZERO);
        assert_eq!(pauses.last(), Some(&AUTH_FAILURE_DELAY));
    }

    #[test]
    fn empty_token_list_rejects_all_clients() {
        let authenticator = Authenticator::new(&[], Rate { per_second: 1, burst: 1 });
        assert_eq!(authenticator.authenticate(&headers("Bearer r")).unwrap_err().status.as_u16(), 401);
    }

    #[test]
    fn changed_or_removed_token_is_revoked() {
        let authenticator = authenticator(2);
        let admit = |value: &str| authenticator.authenticate(&headers(value));
        let (reader, boss) = (admit("Bearer r").unwrap(), admit("Bearer b").unwrap());
        let is_revoked = |caller: &Caller| caller.clone().revoked().now_or_never().is_some();
        let weaker = Token { clearance: Tlp::Clear, ..token("reader", "r", Role::Subscriber) };
        authenticator.set_tokens(&[token("boss", "b", Role::Admin), weaker]);
        assert_eq!((is_revoked(&reader), is_revoked(&boss)), (true, false));
        assert_eq!(admit("Bearer r").unwrap().clearance(), Tlp::Clear);
        assert!(admit("Bearer b").is_ok());
        assert_eq!(
            admit("Bearer b").unwrap_err().status.as_u16(),
            429,
            "reloading tokens must not reset the rate limit"
        );
        authenticator.set_tokens(&[]);
        assert_eq!(admit("Bearer b").unwrap_err().status.as_u16(), 401);
        assert!(is_revoked(&boss));
    }
}
