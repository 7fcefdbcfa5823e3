//! Origin checks and CORS (Fetch Standard, section 3.2).
//!
//! Browsers may call the API only from its own origin or from an origin listed in the configuration.

use axum::body::Body;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, HOST, HeaderMap, ORIGIN, VARY,
};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use parking_lot::RwLock;
use vatra_api_types::Problem;

/// Request headers that cross-origin pages may send.
const REQUEST_HEADERS: HeaderValue = HeaderValue::from_static(
    "authorization, content-type, idempotency-key, if-match, last-event-id",
);

/// Response headers that cross-origin pages may read.
const EXPOSED_HEADERS: HeaderValue =
    HeaderValue::from_static("etag, location, retry-after, vatra-bundle-entries, vatra-tlp");

/// Time for which a browser may cache a preflight result, in seconds.
const MAX_AGE: HeaderValue = HeaderValue::from_static("600");

/// Allowlist of foreign origins, such as `https://console.example`.
pub(crate) struct AllowedOrigins(RwLock<Vec<String>>);

impl AllowedOrigins {
    pub(crate) fn new(origins: Vec<String>) -> AllowedOrigins {
        AllowedOrigins(RwLock::new(origins))
    }

    /// Replaces the allowlist.
    pub(crate) fn set(&self, origins: Vec<String>) {
        *self.0.write() = origins;
    }

    /// Rejects a request whose `Origin` is neither the API's own nor allowlisted, to prevent cross-site request
    /// forgery.
    pub(crate) fn check(&self, headers: &HeaderMap, is_encrypted: bool) -> Result<(), Problem> {
        let Some(origin) = headers.get(ORIGIN) else {
            return Ok(());
        };
        if self.allowed_origin(headers).is_some()
            || is_own_origin(origin.to_str().unwrap_or_default(), headers, is_encrypted)
        {
            return Ok(());
        }

        Err(
            Problem::forbidden("cross-origin requests from this origin are not allowed")
                .with_field("Origin")
                .with_remedy("add the origin to api.origins in the node's node.toml"),
        )
    }

    /// Returns the CORS headers for the response. Empty unless the request's origin is allowlisted.
    pub(crate) fn response_headers(&self, headers: &HeaderMap) -> HeaderMap {
        let mut cors = HeaderMap::new();
        if let Some(origin) = self.allowed_origin(headers) {
            cors.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            cors.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
            cors.insert(VARY, HeaderValue::from_static("origin"));
        }
        cors
    }

    /// Returns the response to a preflight request, or `None` if its origin is not allowlisted.
    pub(crate) fn preflight(&self, headers: &HeaderMap, methods: &str) -> Option<Response> {
        self.allowed_origin(headers)?;
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;

        let cors = response.headers_mut();
        cors.extend(self.response_headers(headers));
        cors.insert(
            ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_str(methods).ok()?,
        );
        cors.insert(ACCESS_CONTROL_ALLOW_HEADERS, REQUEST_HEADERS);
        cors.insert(ACCESS_CONTROL_MAX_AGE, MAX_AGE);
        Some(response)
    }

    /// Returns the request's origin if it is allowlisted.
    fn allowed_origin<'h>(&self, headers: &'h HeaderMap) -> Option<&'h HeaderValue> {
        let origin = headers.get(ORIGIN)?;
        let origins = self.0.read();
        origins
            .iter()
            .any(|allowed| allowed.as_bytes() == origin.as_bytes())
            .then_some(origin)
    }
}

/// Returns whether `origin` is the API's own origin.
///
/// Over TLS, the origin must match the `Host` header, which the browser has verified against the certificate. Without
/// TLS, the host must also be an IP address or `localhost`, because an attacker's page can make its own name resolve to
/// this host (DNS rebinding).
fn is_own_origin(origin: &str, headers: &HeaderMap, is_encrypted: bool) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else {
        return false;
    };
    if is_encrypted {
        return origin.strip_prefix("https://") == Some(host);
    }

    let Some(authority) = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"))
    else {
        return false;
    };

    let Ok(uri) = format!("http://{authority}").parse::<Uri>() else {
        return false;
    };

    let name = uri
        .host()
        .unwrap_or_default()
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    authority == host && (name == "localhost" || name.parse::<std::net::IpAddr>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_and_allowlisted_origins_are_accepted() {
        let check_over = |is_encrypted: bool, origin: &str, host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(ORIGIN, origin.parse().unwrap());
            headers.insert(HOST, host.parse().unwrap());
            AllowedOrigins::new(vec!["https://console.example".to_owned()])
                .check(&headers, is_encrypted)
                .is_ok()
        };
        let check = |origin: &str, host: &str| check_over(false, origin, host);
        assert!(check("http://127.0.0.1:4101", "127.0.0.1:4101"));
        assert!(check("http://[::1]:4101", "[::1]:4101"));
        assert!(check("http://localhost:4101", "localhost:4101"));
        assert!(check("https://console.example", "127.0.0.1:4101"));

        for (origin, host) in [
            ("http://evil.example", "127.0.0.1:4101"),
            ("http://evil.example:4101", "evil.example:4101"),
            ("http://127.0.0.1:1", "127.0.0.1:4101"),
            ("null", "127.0.0.1:4101"),
            ("", ""),
        ] {
            assert!(!check(origin, host), "{origin} at {host}");
        }

        assert!(
            AllowedOrigins::new(Vec::new())
                .check(&HeaderMap::new(), false)
                .is_ok()
        );
        assert!(check_over(
            true,
            "https://vatra.cert.example:4443",
            "vatra.cert.example:4443"
        ));
        assert!(!check_over(
            true,
            "http://vatra.cert.example:4443",
            "vatra.cert.example:4443"
        ));
        assert!(!check_over(
            true,
            "https://evil.example",
            "vatra.cert.example:4443"
        ));
    }
}
