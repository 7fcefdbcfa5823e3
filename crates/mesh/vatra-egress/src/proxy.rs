//! HTTP CONNECT proxies (RFC 9110, section 9.3.6), for callers that open their own connections.
//!
//! Clients that use `reqwest` select their proxy with [`ProxyPolicy`](crate::http::ProxyPolicy).

use std::io;
use std::sync::Arc;

use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Maximum size of the proxy's response header, in bytes, and maximum number of its fields.
const RESPONSE_BYTES_MAX: usize = 8 << 10;
const FIELDS_MAX: usize = 64;

/// An HTTP proxy, its credentials, and the hosts that are exempt from it.
#[derive(Clone)]
pub struct ProxyConfig {
    uri: Uri,
    authorization: Option<HeaderValue>,
    exemptions: String,
    matcher: Arc<Matcher>,
}

/// Error returned for an invalid proxy URL. It does not repeat the URL, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "expected an HTTP proxy, such as http://proxy.example.org:3128 or http://USER:PASSWORD@192.0.2.1:3128 (percent-encode the password)"
)]
pub struct ParseProxyError;

impl ProxyConfig {
    /// Parses a proxy URL and a list of exempt hosts, in the formats of `HTTPS_PROXY` and `NO_PROXY`.
    ///
    /// Special characters in the credentials must be percent-encoded.
    ///
    /// # Errors
    /// Fails if `url` is not an `http` or `https` URL.
    pub fn parse(url: &str, exemptions: &str) -> Result<ProxyConfig, ParseProxyError> {
        // Such a character is an unencoded part of the password, whose start would otherwise be taken for the host.
        let authority = url.split_once("://").map_or(url, |(_, rest)| rest);
        if authority.trim_end_matches('/').contains(['/', '?', '#']) {
            return Err(ParseProxyError);
        }

        // A matcher reveals its proxy only for a target that is not exempt.
        let any_target = Uri::from_static("https://any.invalid");
        let without_exemptions = Matcher::builder().all(url).build_lossy();
        let server = without_exemptions
            .intercept(&any_target)
            .ok_or(ParseProxyError)?;
        if !matches!(server.uri().scheme_str(), Some("http" | "https")) {
            return Err(ParseProxyError);
        }

        Ok(ProxyConfig {
            uri: server.uri().clone(),
            authorization: server.basic_auth().cloned(),
            exemptions: exemptions.to_owned(),
            matcher: Arc::new(Matcher::builder().all(url).no(exemptions).build_lossy()),
        })
    }

    /// Returns the scheme and authority of the proxy.
    #[must_use]
    pub fn uri(&self) -> &Uri {
        &self.uri
    }

    /// Returns whether the connection to the proxy itself uses TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Returns the value of the `Proxy-Authorization` header (RFC 7617), if the URL has credentials.
    #[must_use]
    pub fn authorization(&self) -> Option<&HeaderValue> {
        self.authorization.as_ref()
    }

    /// Returns the list of exempt hosts, as it was given.
    #[must_use]
    pub fn exemptions(&self) -> &str {
        &self.exemptions
    }

    /// Returns whether connections to `origin`, such as `https://soar.example:8443`, go through the proxy.
    #[must_use]
    pub fn applies_to(&self, origin: &str) -> bool {
        match origin.parse() {
            Ok(origin) => self.matcher.intercept(&origin).is_some(),
            Err(_) => false,
        }
    }
}

/// Asks the proxy at the other end of `stream` to connect to `authority`, which is `HOST:PORT`.
///
/// The proxy resolves host names. `authorization` is its [`ProxyConfig::authorization`]. The caller sets the timeout, and
/// must speak first in the tunnel, as in TLS and HTTP.
///
/// # Errors
/// Fails on an I/O error, if the proxy refuses, or if its response header is malformed or exceeds 8 KiB.
pub async fn open_tunnel(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    authority: &str,
    authorization: Option<&HeaderValue>,
) -> io::Result<()> {
    let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n").into_bytes();
    if let Some(value) = authorization {
        request.extend([b"Proxy-Authorization: ", value.as_bytes(), b"\r\n"].concat());
    }

    request.extend(b"\r\n");
    stream.write_all(&request).await?;
    stream.flush().await?;

    // The server sends nothing before its client does, so a successful response is not followed by other data.
    let mut header = Vec::new();
    loop {
        let limit = (RESPONSE_BYTES_MAX - header.len()) as u64;
        if (&mut *stream).take(limit).read_buf(&mut header).await? == 0 {
            return Err(io::Error::other("the proxy sent no complete response"));
        }

        let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
        let mut response = httparse::Response::new(&mut fields);
        let parsed = response
            .parse(&header)
            .map_err(|_| io::Error::other("the proxy's response is not HTTP"))?;
        let Some(status) = response.code.filter(|_| parsed.is_complete()) else {
            continue;
        };

        let explanation = match status {
            200..300 => return Ok(()),
            // tinyproxy responds to a wrong password with 401.
            401 | 407 => "check the user name and password",
            403 => "it does not allow this host or port",
            _ => "it could not connect to the destination",
        };
        return Err(io::Error::other(format!(
            "the proxy responded with status {status}: {explanation}"
        )));
    }
}

/// The values of `HTTPS_PROXY` and `NO_PROXY`.
///
/// An unusable proxy may be meant for other programs, so callers log it and continue without a proxy.
pub struct ProxyVariables {
    /// URL of the proxy.
    pub url: String,
    /// The exempt hosts, separated by commas.
    pub exemptions: String,
}

impl ProxyVariables {
    /// Reads the variables from the environment of the process. Returns `None` if it names no proxy.
    #[must_use]
    pub fn read() -> Option<ProxyVariables> {
        Some(ProxyVariables {
            url: variable("HTTPS_PROXY")?,
            exemptions: variable("NO_PROXY").unwrap_or_default(),
        })
    }
}

/// Returns the value of an environment variable, unless it is empty. The name in lower case takes precedence.
fn variable(name: &str) -> Option<String> {
    for name in [&name.to_lowercase(), name] {
        if let Ok(value) = std::env::var(name)
            && !value.is_empty()
        {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unterminated_response_is_bounded() {
        let (mut ours, mut theirs) = tokio::io::duplex(4 * RESPONSE_BYTES_MAX);
        let response = [
            &b"HTTP/1.1 200 OK\r\nVia: "[..],
            &[b'a'; 2 * RESPONSE_BYTES_MAX],
        ]
        .concat();
        theirs
            .write_all(&response)
            .await
            .expect("the pipe should have capacity");

        let error = open_tunnel(&mut ours, "node.example:4100", None)
            .await
            .expect_err("header too long");
        assert_eq!(error.to_string(), "the proxy sent no complete response");
    }
}
