//! The scheme and host under which a client has reached this node, for responses that need absolute URLs.

use axum::extract::Request;
use axum::http::header::HOST;
use axum::http::uri::Authority;
use vatra_api_types::Problem;

use crate::middleware::connections::Connection;

/// Headers that show that a request has passed a reverse proxy.
const PROXY_HEADERS: [&str; 5] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-real-ip",
];

/// Returns the scheme and host that the request names.
pub(crate) fn origin_of(request: &Request) -> Result<String, Problem> {
    let host = header(request, HOST.as_str()).and_then(|host| host.parse::<Authority>().ok());
    let Some(host) = host.or(request.uri().authority().cloned()) else {
        return Err(Problem::bad_request(
            "the Host header is missing or invalid",
        ));
    };

    let scheme = if is_https(request) { "https" } else { "http" };
    Ok(format!("{scheme}://{host}"))
}

/// Returns the origin, unless it is missing or a proxy may have changed it.
///
/// A client that followed a wrong guess of `http` would send its token unencrypted.
pub(crate) fn known_origin_of(request: &Request) -> Option<String> {
    let is_proxied = PROXY_HEADERS
        .iter()
        .any(|name| request.headers().contains_key(*name));
    let knows_scheme =
        !is_proxied || is_https(request) || header(request, "x-forwarded-proto") == Some("http");
    let knows_host = header(request, "x-forwarded-host")
        .is_none_or(|host| Some(host) == header(request, HOST.as_str()));
    if !knows_scheme || !knows_host {
        return None;
    }

    origin_of(request).ok()
}

fn is_https(request: &Request) -> bool {
    let connection = request.extensions().get::<Connection>();
    connection.is_some_and(Connection::is_encrypted)
        || header(request, "x-forwarded-proto") == Some("https")
}

fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn origin_is_unknown_behind_a_proxy_that_hides_it() {
        let origin = |headers: &[(&str, &str)]| {
            let mut request = Request::builder().uri("/taxii2/");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            known_origin_of(&request.body(Body::empty()).unwrap())
        };
        let host = ("host", "node.example:8080");
        let proxy = ("x-forwarded-for", "192.0.2.1");
        let https = ("x-forwarded-proto", "https");

        assert_eq!(origin(&[host]).unwrap(), "http://node.example:8080");
        assert_eq!(
            origin(&[host, proxy, https]).unwrap(),
            "https://node.example:8080"
        );
        assert_eq!(origin(&[]), None);
        assert_eq!(origin(&[host, proxy]), None);
        assert_eq!(
            origin(&[host, https, ("x-forwarded-host", "site.example")]),
            None
        );
    }
}
