//! Who calls: bearer tokens of which only hashes are kept, with a role and a clearance.

use std::fmt;
use std::future::pending;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use subtle::{Choice, ConditionallySelectable, ConstantTimeEq};
use tokio::sync::watch;
use vatra_model::MemberCode;
use vatra_model::schema::enums::Tlp;

use crate::problem::Problem;

/// Longest token.
const TOKEN_BYTES_MAX: usize = 512;

/// What a caller may do; each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Reads and follows streams.
    Subscriber,
    /// Publishes and answers alerts, keeps contacts.
    Contributor,
    /// Cuts and heals links in drills.
    Operator,
    /// Everything.
    Admin,
}

impl Role {
    /// All roles, the least first.
    pub const ALL: [Role; 4] = [Role::Subscriber, Role::Contributor, Role::Operator, Role::Admin];

    /// The role's word.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Subscriber => "subscriber",
            Role::Contributor => "contributor",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A text names no role.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a role is subscriber, contributor, operator or admin")]
pub struct ParseRoleError;

impl FromStr for Role {
    type Err = ParseRoleError;

    fn from_str(text: &str) -> Result<Role, ParseRoleError> {
        Role::ALL.into_iter().find(|role| role.as_str() == text).ok_or(ParseRoleError)
    }
}

/// A caller as the configuration knows it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Name of the caller, for logs.
    pub name: String,
    /// SHA-256 of the token's text.
    pub sha256: [u8; 32],
    /// What the caller may do.
    pub role: Role,
    /// The strictest label that the caller may read.
    pub clearance: Tlp,
    /// The only members for which the caller may make records; all when `None`.
    pub may_address: Option<Vec<MemberCode>>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("name", &self.name).field("role", &self.role).finish_non_exhaustive()
    }
}

/// An admitted caller.
#[derive(Clone, Debug)]
pub struct Caller {
    name: Arc<str>,
    role: Role,
    clearance: Tlp,
    may_address: Option<Arc<[MemberCode]>>,
    /// Closed when the token is taken back or changed.
    token: Option<watch::Receiver<()>>,
}

impl Caller {
    /// A caller that the API need not ask for a token, such as a test's.
    #[must_use]
    pub fn new(name: &str, role: Role, clearance: Tlp) -> Caller {
        Caller { name: name.into(), role, clearance, may_address: None, token: None }
    }

    /// Its name in the configuration.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn check_role(&self, needed: Role) -> Result<(), Problem> {
        if self.role >= needed {
            return Ok(());
        }
        Err(Problem::forbidden(format!("this needs the role {needed}, the token {:?} has {}", self.name, self.role)))
    }

    /// Its name, to be kept.
    pub(crate) fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    /// What it may do.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// The strictest label that it may read.
    #[must_use]
    pub fn clearance(&self) -> Tlp {
        self.clearance
    }

    /// The only members for which it may make records; all when `None`.
    #[must_use]
    pub fn may_address(&self) -> Option<&[MemberCode]> {
        self.may_address.as_deref()
    }

    /// Resolves when the caller's token is taken back or changed: what it was admitted to then ends.
    pub(crate) async fn dismissed(self) {
        match self.token {
            Some(mut token) => while token.changed().await.is_ok() {},
            None => pending().await,
        }
    }
}

/// Requests per second that a caller may keep up, and the number it may make at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    pub(crate) per_second: u32,
    pub(crate) burst: u32,
}

/// Requests without a valid token that are answered at once, all callers together.
const STRANGERS: Rate = Rate { per_second: 10, burst: 100 };
/// How long each further one waits for its answer.
const STRANGER_PAUSE: Duration = Duration::from_secs(1);
/// Time between two lines of the log about them.
const STRANGERS_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// The callers that are known.
#[derive(Debug)]
pub(crate) struct Authenticator {
    entries: RwLock<Vec<Arc<TokenEntry>>>,
    rate: Rate,
    strangers: Mutex<Strangers>,
}

/// Requests without a valid token.
#[derive(Debug)]
struct Strangers {
    allowance: Allowance,
    /// Those since the last line of the log.
    count: u64,
    logged: Option<Instant>,
}

#[derive(Debug)]
struct TokenEntry {
    sha256: [u8; 32],
    caller: Caller,
    allowance: Mutex<Allowance>,
    /// Tells the caller's streams, by being dropped, that the token is gone.
    _token: watch::Sender<()>,
}

/// A token bucket.
#[derive(Debug)]
struct Allowance {
    left: f64,
    at: Instant,
}

impl Allowance {
    fn new(rate: Rate) -> Allowance {
        Allowance { left: f64::from(rate.burst), at: Instant::now() }
    }

    /// Takes one, or says how long it is until there is one.
    fn spend(&mut self, rate: Rate) -> Result<(), Duration> {
        let now = Instant::now();
        let earned = now.saturating_duration_since(self.at).as_secs_f64() * f64::from(rate.per_second);
        self.left = (self.left + earned).min(f64::from(rate.burst));
        self.at = now;
        if self.left < 1.0 {
            return Err(Duration::from_secs_f64((1.0 - self.left) / f64::from(rate.per_second.max(1))));
        }
        self.left -= 1.0;
        Ok(())
    }
}

impl Authenticator {
    pub(crate) fn new(tokens: &[Token], rate: Rate) -> Authenticator {
        let strangers = Strangers { allowance: Allowance::new(STRANGERS), count: 0, logged: None };
        let entries = tokens.iter().map(|token| Arc::new(TokenEntry::new(token, rate))).collect();
        Authenticator { entries: RwLock::new(entries), rate, strangers: Mutex::new(strangers) }
    }

    /// Knows these tokens and no others from now on. One that was known just so keeps its streams and its allowance.
    pub(crate) fn set_tokens(&self, tokens: &[Token]) {
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        let entry = |token: &Token| match entries.iter().find(|entry| entry.has(token)) {
            Some(entry) => Arc::clone(entry),
            None => Arc::new(TokenEntry::new(token, self.rate)),
        };
        *entries = tokens.iter().map(entry).collect();
    }

    /// Notes a request without a valid token; says how long its answer has to wait, so that nobody tries many.
    pub(crate) fn pause_for_stranger(&self) -> Duration {
        let mut strangers = self.strangers.lock().unwrap_or_else(PoisonError::into_inner);
        strangers.count += 1;
        if strangers.logged.is_none_or(|at| at.elapsed() >= STRANGERS_LOGGED_EVERY) {
            tracing::warn!(requests = strangers.count, "requests came without a valid token");
            (strangers.count, strangers.logged) = (0, Some(Instant::now()));
        }
        strangers.allowance.spend(STRANGERS).map_or(STRANGER_PAUSE, |()| Duration::ZERO)
    }

    /// The caller of a request, if its token is known and within its rate.
    pub(crate) fn admit(&self, headers: &HeaderMap) -> Result<Caller, Problem> {
        let entry = self.entry(bearer(headers)?).ok_or_else(|| Problem::unauthorized("the token is not known here"))?;
        entry.spend(self.rate)?;
        Ok(entry.caller.clone())
    }

    /// The guest with this token. Takes the same time whether and where it is found.
    fn entry(&self, token: &[u8]) -> Option<Arc<TokenEntry>> {
        let presented: [u8; 32] = Sha256::digest(token).into();
        let entries = self.entries.read().unwrap_or_else(PoisonError::into_inner);
        let mut found = u32::MAX;
        for (index, entry) in (0_u32..).zip(entries.iter()) {
            let is_it: Choice = entry.sha256.ct_eq(&presented);
            found.conditional_assign(&index, is_it);
        }
        entries.get(usize::try_from(found).ok()?).cloned()
    }
}

impl TokenEntry {
    fn new(token: &Token, rate: Rate) -> TokenEntry {
        let (sender, receiver) = watch::channel(());
        let caller = Caller::new(&token.name, token.role, token.clearance);
        TokenEntry {
            sha256: token.sha256,
            caller: Caller {
                token: Some(receiver),
                may_address: token.may_address.as_deref().map(Arc::from),
                ..caller
            },
            allowance: Mutex::new(Allowance::new(rate)),
            _token: sender,
        }
    }

    /// Whether it was made of just this token.
    fn has(&self, token: &Token) -> bool {
        let Caller { name, role, clearance, .. } = &self.caller;
        (self.sha256, &**name, *role, *clearance) == (token.sha256, &*token.name, token.role, token.clearance)
            && self.caller.may_address() == token.may_address.as_deref()
    }

    fn spend(&self, rate: Rate) -> Result<(), Problem> {
        let spent = self.allowance.lock().unwrap_or_else(PoisonError::into_inner).spend(rate);
        spent.map_err(|wait| {
            let detail = format!("the token {:?} may make {} requests per second", self.caller.name, rate.per_second);
            let status = axum::http::StatusCode::TOO_MANY_REQUESTS;
            Problem::new(status, "too-many-requests", "Too many requests", detail)
                .with_limit(u64::from(rate.per_second))
                .with_retry_after(wait.as_secs() + 1)
        })
    }
}

/// Takes the password of Basic authentication (RFC 7617) for a token: many clients of TAXII and of feeds know nothing else.
pub(crate) fn basic_as_bearer(headers: &mut HeaderMap) -> Option<()> {
    let value = headers.get_mut(AUTHORIZATION)?;
    let (_, encoded) =
        value.to_str().ok()?.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    *value = format!("Bearer {}", pair.split_once(':')?.1).parse().ok()?;
    Some(())
}

pub(crate) fn bearer(headers: &HeaderMap) -> Result<&[u8], Problem> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Problem::unauthorized("send one header Authorization: Bearer <token>"));
    };
    let value = value.as_bytes();
    let token = value
        .split_at_checked(7)
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "))
        .map(|(_, token)| token.trim_ascii());
    match token {
        Some(token) if !token.is_empty() && token.len() <= TOKEN_BYTES_MAX => Ok(token),
        _ => Err(Problem::unauthorized("send Authorization: Bearer <token>")),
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
        }
    }

    fn authenticator(burst: u32) -> Authenticator {
        let tokens = [token("reader", "r", Role::Subscriber), token("boss", "b", Role::Admin)];
        Authenticator::new(&tokens, Rate { per_second: 1, burst })
    }

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, value.parse().unwrap());
        headers
    }

    #[test]
    fn only_known_tokens_of_sufficient_role_are_admitted() {
        let authenticator = authenticator(100);
        let status = |value: &str, role| {
            authenticator
                .admit(&headers(value))
                .and_then(|caller| caller.check_role(role).map(|()| caller))
                .map_err(|p| p.status().as_u16())
        };
        assert_eq!(status("Bearer r", Role::Subscriber).unwrap().name(), "reader");
        assert_eq!(status("bearer b", Role::Admin).unwrap().name(), "boss");
        assert_eq!(status("Bearer r", Role::Contributor).unwrap_err(), 403);
        for bad in ["Bearer x", "Bearer ", "Bearer", "Basic r", "r", "Bearer r r"] {
            assert_eq!(status(bad, Role::Subscriber).unwrap_err(), 401, "{bad:?}");
        }
        assert_eq!(authenticator.admit(&HeaderMap::new()).unwrap_err().status().as_u16(), 401);
        let mut twice = headers("Bearer r");
        twice.append(AUTHORIZATION, "Bearer b".parse().unwrap());
        assert_eq!(authenticator.admit(&twice).unwrap_err().status().as_u16(), 401);
    }

    #[test]
    fn a_token_that_is_used_up_hurts_no_other() {
        let authenticator = authenticator(2);
        let status = |value: &str| authenticator.admit(&headers(value)).map_err(|p| p.status().as_u16());
        assert!(status("Bearer r").is_ok() && status("Bearer r").is_ok());
        assert_eq!(status("Bearer r").unwrap_err(), 429);
        assert!(status("Bearer b").is_ok());
    }

    #[test]
    fn who_tries_many_tokens_has_to_wait() {
        let authenticator = authenticator(1);
        let pauses: Vec<Duration> = (0..200).map(|_| authenticator.pause_for_stranger()).collect();
        assert_eq!(pauses[99], Duration::ZERO);
        assert_eq!(pauses.last(), Some(&STRANGER_PAUSE));
    }

    #[test]
    fn nobody_is_known_without_tokens() {
        let authenticator = Authenticator::new(&[], Rate { per_second: 1, burst: 1 });
        assert_eq!(authenticator.admit(&headers("Bearer r")).unwrap_err().status().as_u16(), 401);
    }

    #[test]
    fn who_is_no_longer_known_as_before_is_dismissed() {
        let authenticator = authenticator(2);
        let admit = |value: &str| authenticator.admit(&headers(value));
        let (reader, boss) = (admit("Bearer r").unwrap(), admit("Bearer b").unwrap());
        let is_dismissed = |caller: &Caller| caller.clone().dismissed().now_or_never().is_some();
        let weaker = Token { clearance: Tlp::Clear, ..token("reader", "r", Role::Subscriber) };
        authenticator.set_tokens(&[token("boss", "b", Role::Admin), weaker]);
        assert_eq!((is_dismissed(&reader), is_dismissed(&boss)), (true, false));
        assert_eq!(admit("Bearer r").unwrap().clearance(), Tlp::Clear);
        assert!(admit("Bearer b").is_ok());
        assert_eq!(admit("Bearer b").unwrap_err().status().as_u16(), 429, "a change gives nobody a new allowance");
        authenticator.set_tokens(&[]);
        assert_eq!(admit("Bearer b").unwrap_err().status().as_u16(), 401);
        assert!(is_dismissed(&boss));
    }
}
