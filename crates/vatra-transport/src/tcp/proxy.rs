//! HTTP CONNECT proxies (RFC 9110, section 9.3.6), with Basic authentication (RFC 7617).

use std::{fmt, io};

use http::HeaderValue;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use vatra_egress::proxy::{ParseProxyError, ProxyConfig};

use super::Io;
use crate::address::{DialAddress, Host};

/// Maximum size of the proxy's response header, in bytes, and maximum number of its fields.
const RESPONSE_BYTES_MAX: usize = 8 << 10;
const FIELDS_MAX: usize = 64;

/// An HTTP proxy for outgoing TCP connections, and the hosts that are exempt from it.
#[derive(Clone)]
pub struct Proxy {
    server: ProxyServer,
    config: ProxyConfig,
}

/// The address and credentials of a proxy.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ProxyServer {
    pub(crate) address: DialAddress,
    /// Whether the connection to the proxy itself uses TLS.
    pub(crate) has_tls: bool,
    authorisation: Option<HeaderValue>,
}

impl Proxy {
    /// Returns the address of the proxy.
    #[must_use]
    pub fn address(&self) -> &DialAddress {
        &self.server.address
    }

    /// Parses a proxy URL and a list of exempt hosts, in the formats of `HTTPS_PROXY` and `NO_PROXY`.
    ///
    /// Special characters in the credentials must be percent-encoded.
    ///
    /// # Errors
    /// Fails if `url` is not an `http` or `https` URL with a valid host.
    pub fn new(url: &str, exemptions: &str) -> Result<Proxy, ParseProxyError> {
        let config = ProxyConfig::parse(url, exemptions)?;

        let authority = config.uri().authority().ok_or(ParseProxyError)?;
        let address = if authority.as_str() == authority.host() {
            let default_port = if config.has_tls() { 443 } else { 80 };
            format!("{authority}:{default_port}")
        } else {
            authority.to_string()
        };

        let server = ProxyServer {
            address: address.parse().map_err(|_| ParseProxyError)?,
            has_tls: config.has_tls(),
            authorisation: config.authorization().cloned(),
        };
        Ok(Proxy { server, config })
    }

    pub(crate) fn host(&self) -> &Host {
        &self.server.address.host
    }

    /// Returns the proxy server, unless `target` is exempt.
    pub(crate) fn server_for(&self, target: &DialAddress) -> Option<&ProxyServer> {
        let origin = format!("https://{}", target.authority());
        self.config.applies_to(&origin).then_some(&self.server)
    }
}

impl PartialEq for Proxy {
    fn eq(&self, other: &Proxy) -> bool {
        self.server == other.server && self.config.exemptions() == other.config.exemptions()
    }
}

impl Eq for Proxy {}

impl fmt::Debug for Proxy {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({})", self.server.address)
    }
}

impl ProxyServer {
    /// Asks the proxy at the other end of `stream` to connect to `target`. The proxy resolves host names.
    pub(crate) async fn tunnel(
        &self,
        stream: &mut impl Io,
        target: &DialAddress,
    ) -> io::Result<()> {
        let authority = target.authority();
        let mut request =
            format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n").into_bytes();
        if let Some(value) = &self.authorisation {
            request.extend([b"Proxy-Authorization: ", value.as_bytes(), b"\r\n"].concat());
        }

        request.extend(b"\r\n");
        stream.write_all(&request).await?;
        stream.flush().await?;

        // The peer sends nothing before this node does, so a successful response is not followed by other data.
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
                _ => "it could not connect to the peer",
            };
            return Err(io::Error::other(format!(
                "the proxy responded with status {status}: {explanation}"
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> DialAddress {
        text.parse().expect("valid address")
    }

    #[test]
    fn exempt_hosts_bypass_proxy() {
        let proxy = Proxy::new("proxy.example:3128", ".lan, 10.0.0.0/8").expect("valid proxy");
        let targets = [
            "node.example:4100",
            "[2001:db8::7]:4100",
            "kyiv-2.lan:4100",
            "10.1.2.3:4100",
        ];
        assert_eq!(
            targets.map(|text| proxy.server_for(&address(text)).is_some()),
            [true, true, false, false]
        );
    }

    #[test]
    fn invalid_url_is_rejected_and_password_is_not_displayed() {
        for url in [
            "",
            "socks5://proxy.example:1080",
            "http://proxy.example:0",
            "http://proxy.example:99999",
            "http://u:12/3@p:1",
        ] {
            assert_eq!(Proxy::new(url, ""), Err(ParseProxyError), "{url}");
        }

        let proxy = Proxy::new("https://user:secret@proxy.example", "").expect("valid proxy");
        assert_eq!(format!("{proxy:?}"), "Proxy(proxy.example:443)");
    }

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

        let proxy = Proxy::new("proxy.example:3128", "").expect("valid proxy");
        let error = proxy
            .server
            .tunnel(&mut ours, &address("node.example:4100"))
            .await
            .expect_err("header too long");
        assert_eq!(error.to_string(), "the proxy sent no complete response");
    }
}
