//! Cookies (RFC 6265), and the console's session secret, which is split between a cookie and the browser's storage.
//!
//! A page opens the console in a new tab, so all tabs must share a session. Neither place would be safe alone: a script
//! can read the storage, and every port of the host receives the cookie. See docs/design/access.md.

use axum::http::header::{COOKIE, HeaderMap, ORIGIN};
use vatra_protocol::Sha256;

/// Header that must accompany a session cookie. Other origins cannot send it, which prevents cross-site request forgery.
pub(crate) const SESSION_HEADER: &str = "vatra-session";

/// Length of each half of a session secret, in hexadecimal digits.
const HALF_DIGITS: usize = 32;

/// The half of a session secret that the console stores, and sends in [`SESSION_HEADER`].
#[derive(Clone, Copy)]
pub(crate) struct StoredHalf<'a>(pub(crate) &'a str);

impl<'a> StoredHalf<'a> {
    /// Splits a new session secret, and returns the half for the cookie too.
    pub(crate) fn split(secret: &'a str) -> (StoredHalf<'a>, &'a str) {
        let (stored, other) = secret.split_at(HALF_DIGITS);
        (StoredHalf(stored), other)
    }

    /// Returns the half that a request has, if any.
    pub(crate) fn of(headers: &'a HeaderMap) -> Option<StoredHalf<'a>> {
        let value = headers.get(SESSION_HEADER)?.to_str().ok()?;
        (value.len() == HALF_DIGITS).then_some(StoredHalf(value))
    }

    /// Returns the whole secret, if the request has the cookie with the other half.
    pub(crate) fn join(self, headers: &HeaderMap) -> Option<String> {
        let other = read(headers, &self.cookie_name())?;
        Some(format!("{}{other}", self.0))
    }

    /// Returns the `Set-Cookie` value for the `other` half, in response to a request with these `headers`.
    pub(crate) fn set_cookie(self, headers: &HeaderMap, other: &str, seconds: u64) -> String {
        // TLS may end at a proxy, so only the browser knows the scheme.
        let is_plain = headers
            .get(ORIGIN)
            .is_some_and(|origin| origin.as_bytes().starts_with(b"http://"));

        let attributes = attributes(seconds);
        let secure = if is_plain { "" } else { "; Secure" };
        format!("{}={other}; {attributes}{secure}", self.cookie_name())
    }

    /// Each session has its own cookie, because a browser may be signed in to several nodes on one host.
    fn cookie_name(self) -> String {
        format!("vatra-half-{}", hex::encode(&Sha256::digest(self.0)[..4]))
    }
}

/// Returns the attributes that every cookie has. A lifetime of 0 seconds deletes the cookie.
pub(crate) fn attributes(seconds: u64) -> String {
    format!("Max-Age={seconds}; Path=/; HttpOnly; SameSite=Strict")
}

/// Returns the value of the cookie `name` in a request.
pub(crate) fn read<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let prefix = format!("{name}=");

    let lines = headers.get_all(COOKIE).iter();
    let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let value = pairs.find_map(|pair| pair.trim_ascii().strip_prefix(prefix.as_bytes()))?;
    str::from_utf8(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_has_half_of_the_secret_and_is_secure_unless_the_page_is_not() {
        let secret = "a".repeat(HALF_DIGITS) + &"b".repeat(HALF_DIGITS);
        let (stored, other) = StoredHalf::split(&secret);

        for (origin, is_secure) in [
            ("https://vatra.example", true),
            ("null", true),
            ("http://127.0.0.1:4101", false),
        ] {
            let mut headers = HeaderMap::from_iter([(ORIGIN, origin.parse().unwrap())]);
            let line = stored.set_cookie(&headers, other, 60);
            assert!(!line.contains(stored.0), "{line}");
            assert_eq!(line.ends_with("; Secure"), is_secure, "{line}");
            assert_eq!(stored.join(&headers), None);

            let (pair, _) = line.split_once(';').unwrap();
            headers.insert(COOKIE, pair.parse().unwrap());
            assert_eq!(stored.join(&headers).as_ref(), Some(&secret));
        }
    }
}
