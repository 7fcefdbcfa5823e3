//! Authentication of tokens and sessions, and their rate limits.
//!
//! Only the SHA-256 hash of each token and session secret is stored. Each has a role and a TLP clearance.

mod sessions;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use axum::http::Uri;
use axum::http::header::{AUTHORIZATION, HeaderMap};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use vatra_api_types::routes::Operation;
use vatra_api_types::{Problem, Query, Role};
use vatra_config::OidcConfig;
use vatra_protocol::pacing::{Rate, TokenBucket};
use vatra_protocol::{MemberCode, MonoMs, Sha256, WallMs};
use vatra_runtime::caller::{Caller, Restrictions};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;

pub(crate) use self::sessions::Credential;
pub use self::sessions::{AccessState, Session};
use crate::middleware::cookies::{SESSION_HEADER, StoredHalf};
use crate::middleware::oidc::Cookie;

/// Maximum length of a token, in bytes.
const TOKEN_BYTES_MAX: usize = 512;

/// Resolution of the last-used time, in milliseconds.
const LAST_USED_STEP_MS: u64 = 60_000;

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
    /// Time from which the token is rejected. `None` means never.
    pub expires: Option<WallMs>,
    /// The only operations that the token may call. `None` means all that its role allows.
    pub operations: Option<&'static [Operation]>,
}

impl Token {
    /// Creates a token that does not expire and has no further restrictions.
    #[must_use]
    pub fn new(name: &str, sha256: [u8; 32], role: Role, clearance: Tlp) -> Token {
        let name = name.to_owned();
        Token {
            name,
            sha256,
            role,
            clearance,
            may_address: None,
            exercises: false,
            expires: None,
            operations: None,
        }
    }

    fn has_expired(&self, now: WallMs) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("name", &self.name)
            .field("role", &self.role)
            .finish_non_exhaustive()
    }
}

/// The credentials that the API accepts.
#[derive(Clone, Debug)]
pub struct AccessConfig {
    /// Accepted bearer tokens.
    pub tokens: Vec<Token>,
    /// The identity provider, if single sign-on is enabled.
    pub oidc: Option<Arc<OidcConfig>>,
    /// Lifetime of a session, in milliseconds.
    pub session_ms: u64,
    /// The people that the site has revoked, with the time up to which their sessions are void. Revoked tokens must
    /// be omitted from `tokens`.
    pub revoked: BTreeMap<String, WallMs>,
}

impl Default for AccessConfig {
    fn default() -> AccessConfig {
        AccessConfig {
            tokens: Vec::new(),
            oidc: None,
            session_ms: 16 * 3_600_000,
            revoked: BTreeMap::new(),
        }
    }
}

/// Rate of failed authentications, across all clients, that are rejected without delay.
const AUTH_FAILURE_RATE: Rate = Rate {
    per_second: 10,
    burst: 100,
};

/// Delay applied to each failed authentication beyond that rate.
const AUTH_FAILURE_DELAY: Duration = Duration::from_secs(1);

/// Minimum interval between log messages about failed authentications.
const AUTH_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Verifies tokens and sessions, and enforces their rate limits.
#[derive(Debug)]
pub(crate) struct Authenticator {
    state: RwLock<State>,
    /// Whether the [`AccessState`] has changed since it was last taken.
    has_changed: AtomicBool,
    rate: Rate,
    failures: Mutex<AuthFailures>,
}

#[derive(Debug)]
struct State {
    config: AccessConfig,
    sessions: BTreeMap<String, Session>,
    /// The valid tokens and sessions by hash. The duration of a lookup reveals nothing about a secret, because the
    /// client cannot choose the hash.
    entries: HashMap<[u8; 32], TokenEntry>,
    /// Last-used times that no entry holds, by hexadecimal hash: those from the access file, and of expired tokens.
    last_used: BTreeMap<String, WallMs>,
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
    token: Token,
    caller: Caller,
    /// Time of the last use in milliseconds since the Unix epoch, or 0.
    last_used: AtomicU64,
    bucket: Mutex<TokenBucket>,
    /// Dropped with the entry, which notifies the client's streams that the token was revoked.
    validity: watch::Sender<()>,
}

/// Returns the time for token buckets.
fn now() -> MonoMs {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    MonoMs(START.elapsed().as_millis() as u64)
}

/// Returns 256 random bits in hexadecimal.
pub(crate) fn random_secret() -> Result<String, Problem> {
    let mut random = [0; 32];
    getrandom::fill(&mut random)
        .map_err(|error| Problem::fault(format!("failed to generate random bytes: {error}")))?;
    Ok(hex::encode(random))
}

impl State {
    /// Derives the entries from the configuration and the sessions, and ends the sessions that are no longer valid.
    ///
    /// Unchanged entries keep their open streams and their rate limit state.
    fn rebuild(&mut self, now: WallMs) {
        self.last_used = self.last_used();
        let mut valid = Vec::from_iter(
            self.config
                .tokens
                .iter()
                .map(|token| (token.clone(), false)),
        );
        self.sessions.retain(|hash, session| {
            let sha256 = hex::decode(hash)
                .ok()
                .and_then(|bytes| bytes.try_into().ok());
            let token = sha256.and_then(|sha256| session.to_token(sha256, &self.config));
            token
                .filter(|token| !token.has_expired(now))
                .map(|token| valid.push((token, true)))
                .is_some()
        });

        let mut old = std::mem::take(&mut self.entries);
        for (token, is_session) in valid
            .into_iter()
            .filter(|(token, _)| !token.has_expired(now))
        {
            let unchanged = old
                .remove(&token.sha256)
                .filter(|entry| entry.token == token);
            self.entries.insert(
                token.sha256,
                unchanged.unwrap_or_else(|| TokenEntry::new(token, is_session)),
            );
        }
    }

    /// Returns the last use of each configured token and open session. The use of a session is also a use of its token.
    fn last_used(&self) -> BTreeMap<String, WallMs> {
        let hashes = self
            .config
            .tokens
            .iter()
            .map(|token| hex::encode(token.sha256))
            .chain(self.sessions.keys().cloned());
        let mut times = BTreeMap::from_iter(
            hashes.filter_map(|hash| Some((hash.clone(), *self.last_used.get(&hash)?))),
        );
        for (sha256, entry) in &self.entries {
            let at = WallMs(entry.last_used.load(Ordering::Relaxed));
            if at.0 == 0 {
                continue;
            }

            let hash = hex::encode(sha256);
            let parent = match self.sessions.get(&hash).map(|session| &session.credential) {
                Some(Credential::Token(parent)) => Some(parent.clone()),
                _ => None,
            };
            for hash in parent.into_iter().chain([hash]) {
                times
                    .entry(hash)
                    .and_modify(|known| *known = at.max(*known))
                    .or_insert(at);
            }
        }

        times
    }

    /// Returns the token of a request or, if it has none, the secret of its browser's session.
    fn secret<'h>(&self, headers: &'h HeaderMap) -> Result<Cow<'h, [u8]>, Problem> {
        if headers.contains_key(AUTHORIZATION) || !headers.contains_key(SESSION_HEADER) {
            return bearer(headers).map(Cow::Borrowed);
        }

        let secret = match (StoredHalf::of(headers), &self.config.oidc) {
            (Some(half), _) => half.join(headers),
            (None, Some(oidc)) => Cookie::Session.read(oidc, headers).map(str::to_owned),
            (None, None) => None,
        };
        secret
            .map(|secret| Cow::Owned(secret.into_bytes()))
            .ok_or_else(|| Problem::unauthorized("the session has ended"))
    }

    /// Returns the time at which the configured token with this hash expires.
    fn expiry(&self, sha256: [u8; 32]) -> Option<WallMs> {
        self.config
            .tokens
            .iter()
            .find(|token| token.sha256 == sha256)?
            .expires
    }
}

impl Authenticator {
    pub(crate) fn new(config: AccessConfig, saved: AccessState, rate: Rate) -> Authenticator {
        let failures = Mutex::new(AuthFailures {
            bucket: TokenBucket::default(),
            count: 0,
            logged_at: None,
        });

        let mut state = State {
            config,
            sessions: saved.sessions,
            entries: HashMap::new(),
            last_used: saved.last_used,
        };
        state.rebuild(wall());

        Authenticator {
            state: RwLock::new(state),
            has_changed: true.into(),
            rate,
            failures,
        }
    }

    fn update<T>(&self, now: WallMs, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.write();
        let result = change(&mut state);
        state.rebuild(now);
        self.has_changed.store(true, Ordering::Relaxed);
        result
    }

    /// Replaces the accepted credentials. Streams of those that were removed or changed are closed.
    pub(crate) fn configure(&self, config: AccessConfig) {
        self.update(wall(), |state| state.config = config);
    }

    pub(crate) fn oidc(&self) -> Option<Arc<OidcConfig>> {
        self.state.read().config.oidc.clone()
    }

    /// Opens a session, and returns its secret and its end. Returns `None` if `credential` grants no access.
    pub(crate) fn open_session(
        &self,
        name: &str,
        credential: Credential,
    ) -> Result<Option<(String, WallMs)>, Problem> {
        let secret = random_secret()?;
        let created = wall();
        let sha256 = Sha256::digest(&secret);
        self.update(created, |state| {
            let session = Session {
                name: name.to_owned(),
                created,
                expires: created.plus(state.config.session_ms),
                credential,
            };
            if session.to_token(sha256, &state.config).is_some() {
                sessions::evict(&mut state.sessions);
                state.sessions.insert(hex::encode(sha256), session);
            }
        });

        Ok(self
            .state
            .read()
            .entries
            .get(&sha256)
            .and_then(|entry| Some((secret, entry.token.expires?))))
    }

    pub(crate) fn is_session(&self, secret: &str) -> bool {
        self.state
            .read()
            .sessions
            .contains_key(&hex::encode(Sha256::digest(secret)))
    }

    /// Returns the clearance of each open session that is named `name`.
    pub(crate) fn sessions_of(&self, name: &str) -> Vec<Tlp> {
        let state = self.state.read();
        let callers = state.entries.values().map(|entry| &entry.caller);
        callers
            .filter(|caller| caller.is_session() && caller.name() == name)
            .map(Caller::clearance)
            .collect()
    }

    /// Ends the session of a request. Returns `false` if the request has a token instead.
    pub(crate) fn close_session(&self, headers: &HeaderMap) -> bool {
        self.update(wall(), |state| {
            let hash = state
                .secret(headers)
                .map(|secret| hex::encode(Sha256::digest(secret)));
            hash.is_ok_and(|hash| state.sessions.remove(&hash).is_some())
        })
    }

    /// Closes the streams of the tokens and sessions that have expired at `now`.
    pub(crate) fn remove_expired(&self, now: WallMs) {
        let state = self.state.read();
        let has_expired = state
            .entries
            .values()
            .any(|entry| entry.token.has_expired(now));

        // A clock that was ahead may have been corrected since.
        let is_valid_again =
            |token: &Token| !token.has_expired(now) && !state.entries.contains_key(&token.sha256);
        if has_expired || state.config.tokens.iter().any(is_valid_again) {
            drop(state);
            self.update(now, |_| {});
        }
    }

    /// Returns the last use of each token and session by its hexadecimal hash. One that has an open stream is in use at
    /// `now`.
    pub(crate) fn token_use(&self, now: WallMs) -> BTreeMap<String, WallMs> {
        let state = self.state.read();
        for entry in state.entries.values() {
            // The entry's own caller has one receiver, and each request in progress has another.
            if entry.validity.receiver_count() > 1 {
                self.record_use(entry, now);
            }
        }

        state.last_used()
    }

    fn record_use(&self, entry: &TokenEntry, now: WallMs) {
        if entry.last_used.load(Ordering::Relaxed).abs_diff(now.0) >= LAST_USED_STEP_MS {
            entry.last_used.store(now.0, Ordering::Relaxed);
            self.has_changed.store(true, Ordering::Relaxed);
        }
    }

    /// Records that the client of an expired token still presents it.
    fn record_expired_use(&self, sha256: [u8; 32], now: WallMs) {
        let hash = hex::encode(sha256);
        let is_recent = |at: &WallMs| at.0.abs_diff(now.0) < LAST_USED_STEP_MS;
        if self
            .state
            .read()
            .last_used
            .get(&hash)
            .is_some_and(is_recent)
        {
            return;
        }

        self.state.write().last_used.insert(hash, now);
        self.has_changed.store(true, Ordering::Relaxed);
    }

    /// Returns the state to save, unless it is unchanged since the last call.
    pub(crate) fn take_changed_state(&self) -> Option<AccessState> {
        self.has_changed.swap(false, Ordering::Relaxed).then(|| {
            let state = self.state.read();
            let sessions = state.sessions.clone();
            AccessState {
                sessions,
                last_used: state.last_used(),
            }
        })
    }

    /// Records a failed authentication and returns how long to delay its response, to limit brute-force attempts.
    pub(crate) fn throttle_failure(&self) -> Duration {
        let mut failures = self.failures.lock();
        failures.count += 1;
        if failures
            .logged_at
            .is_none_or(|at| at.elapsed() >= AUTH_FAILURE_LOG_INTERVAL)
        {
            tracing::warn!(
                requests = failures.count,
                "rejected requests without a valid token"
            );
            failures.count = 0;
            failures.logged_at = Some(Instant::now());
        }

        failures
            .bucket
            .take(now(), AUTH_FAILURE_RATE, 1)
            .map_or(AUTH_FAILURE_DELAY, |()| Duration::ZERO)
    }

    /// Authenticates a request. Fails with 401 if its credentials are missing, unknown or expired, and with 429 if it
    /// exceeds their rate limit.
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, Problem> {
        let state = self.state.read();
        let now = wall();
        let sha256 = Sha256::digest(state.secret(headers)?);
        let Some(entry) = state
            .entries
            .get(&sha256)
            .filter(|entry| !entry.token.has_expired(now))
        else {
            let Some(at) = state.expiry(sha256) else {
                return Err(Problem::unauthorized("unknown token"));
            };

            drop(state);
            self.record_expired_use(sha256, now);
            return Err(Problem::unauthorized(format!("the token expired at {at}"))
                .with_remedy("ask an administrator for a new token"));
        };

        entry.check_rate(self.rate)?;
        self.record_use(entry, now);
        Ok(entry.caller.clone())
    }

    /// Describes for the audit log why a request was rejected with 401.
    pub(crate) fn failure_reason(&self, headers: &HeaderMap) -> &'static str {
        let is_expired = |token: &[u8]| self.state.read().expiry(Sha256::digest(token)).is_some();
        match headers.contains_key(AUTHORIZATION) {
            true if bearer(headers).is_ok_and(is_expired) => "expired token",
            true => "invalid token",
            false if headers.contains_key(SESSION_HEADER) => "invalid session",
            false => "no token",
        }
    }
}

impl TokenEntry {
    fn new(token: Token, is_session: bool) -> TokenEntry {
        let (sender, receiver) = watch::channel(());
        let restrictions = Restrictions {
            may_address: token.may_address.as_deref().map(Arc::from),
            is_for_exercises: token.exercises,
            operations: token.operations,
        };
        let caller = Caller::new(&token.name, token.role, token.clearance).with_credential(
            restrictions,
            is_session,
            receiver,
        );

        TokenEntry {
            token,
            caller,
            last_used: 0.into(),
            bucket: Mutex::default(),
            validity: sender,
        }
    }

    fn check_rate(&self, rate: Rate) -> Result<(), Problem> {
        let result = self.bucket.lock().take(now(), rate, 1);
        result.map_err(|wait| {
            let detail = format!(
                "token {:?} exceeded its rate limit of {} requests per second",
                self.caller.name(),
                rate.per_second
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
    let (_, encoded) = value
        .to_str()
        .ok()?
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    *value = format!("Bearer {}", pair.split_once(':')?.1).parse().ok()?;
    Some(())
}

/// Copies the `token` parameter of a request for a blocklist or a calendar into a bearer header, unless the request has credentials already.
///
/// Resolvers, firewalls and calendar programs often fetch a URL without any way to add a header. Returns `None` if nothing was changed.
pub(crate) fn parameter_as_bearer(uri: &Uri, headers: &mut HeaderMap) -> Option<()> {
    let accepts_token = [
        "/feeds/shifts",
        "/feeds/indicators/",
        "/feeds/exercise/indicators/",
    ]
    .iter()
    .any(|it| uri.path().starts_with(it));
    let query = uri
        .query()
        .filter(|_| accepts_token && !headers.contains_key(AUTHORIZATION))?;
    let token: String = Query::parse(query).ok()?.take("token").ok()??;
    headers.insert(AUTHORIZATION, format!("Bearer {token}").parse().ok()?);
    Some(())
}

pub(crate) fn bearer(headers: &HeaderMap) -> Result<&[u8], Problem> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Problem::unauthorized(
            "expected exactly one Authorization: Bearer <token> header",
        ));
    };

    let value = value.as_bytes();
    let token = value
        .split_at_checked(7)
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "))
        .map(|(_, token)| token.trim_ascii());
    match token {
        Some(token) if !token.is_empty() && token.len() <= TOKEN_BYTES_MAX => Ok(token),
        _ => Err(Problem::unauthorized(
            "invalid Authorization header: expected Bearer <token>",
        )),
    }
}

#[cfg(test)]
mod tests;
