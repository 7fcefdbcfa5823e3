//! The HTTP proxy of the TCP fallback.

use std::{fmt, io};

use http::HeaderValue;
use vatra_egress::proxy::{ParseProxyError, ProxyConfig, open_tunnel};

use super::Io;
use crate::address::{DialAddress, Host};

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
        open_tunnel(stream, &target.authority(), self.authorisation.as_ref()).await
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
}
