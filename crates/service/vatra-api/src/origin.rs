//! The scheme and host under which a client has reached this node, for responses that need absolute URLs.

use std::net::SocketAddr;

use axum::extract::Request;
use axum::http::Version;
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
    // By default, nginx replaces the host with that of the node and adds no header. Only the version gives it away.
    let is_stated = header(request, "x-forwarded-proto").is_some();
    if !is_stated && request.version() < Version::HTTP_11 {
        return None;
    }

    let host = header(request, HOST.as_str());
    let knows_host = header(request, "x-forwarded-host").is_none_or(|it| Some(it) == host);
    let knows_scheme = is_https(request)
        || header(request, "x-forwarded-proto") == Some("http")
        || is_direct(request);
    if !knows_scheme || !knows_host {
        return None;
    }

    origin_of(request).ok()
}

/// Returns whether the client has addressed this node's own socket. A proxy that terminates TLS need not add any header.
fn is_direct(request: &Request) -> bool {
    let headers = request.headers();
    if PROXY_HEADERS.iter().any(|name| headers.contains_key(*name)) {
        return false;
    }

    let connection = request.extensions().get::<Connection>();
    let Some(local) = connection.and_then(Connection::local_address) else {
        return false;
    };

    let local = SocketAddr::new(local.ip().to_canonical(), local.port());
    let own_hosts = [local.to_string(), format!("localhost:{}", local.port())];
    header(request, HOST.as_str()).is_some_and(|host| own_hosts.iter().any(|own| own == host))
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
    use crate::middleware::connections::UnauthenticatedConnections;

    const OWN_HOST: (&str, &str) = ("host", "127.0.0.1:8080");
    const PUBLIC_HOST: (&str, &str) = ("host", "site.example:8080");
    const HTTPS: (&str, &str) = ("x-forwarded-proto", "https");

    /// Returns the known origin of a request that arrives without TLS at [`OWN_HOST`].
    fn origin(version: Version, headers: &[(&str, &str)]) -> Option<String> {
        let local: SocketAddr = OWN_HOST.1.parse().unwrap();
        let connections = UnauthenticatedConnections::new(1);
        let (connection, _) = connections.register(local.ip(), Some(local), false);

        let mut request = Request::builder().version(version).extension(connection);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        known_origin_of(&request.body(Body::empty()).unwrap())
    }

    #[test]
    fn origin_is_known_for_a_direct_client_and_behind_a_proxy_that_states_it() {
        let direct = origin(Version::HTTP_11, &[OWN_HOST]);
        assert_eq!(direct.unwrap(), "http://127.0.0.1:8080");

        let proxied = origin(Version::HTTP_10, &[PUBLIC_HOST, HTTPS]);
        assert_eq!(proxied.unwrap(), "https://site.example:8080");
    }

    #[test]
    fn origin_is_unknown_behind_a_proxy_that_hides_it() {
        let forwarded_for = ("x-forwarded-for", "192.0.2.1");
        let forwarded_host = ("x-forwarded-host", "site.example");

        assert_eq!(origin(Version::HTTP_11, &[]), None);
        assert_eq!(origin(Version::HTTP_11, &[PUBLIC_HOST]), None);
        assert_eq!(origin(Version::HTTP_10, &[OWN_HOST]), None);
        assert_eq!(origin(Version::HTTP_11, &[OWN_HOST, forwarded_for]), None);
        assert_eq!(
            origin(Version::HTTP_11, &[OWN_HOST, HTTPS, forwarded_host]),
            None
        );
    }
}
