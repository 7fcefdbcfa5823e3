//! Peer addresses: `HOST:PORT`, WebSocket URLs and multiaddrs.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use libp2p_core::Multiaddr;
use libp2p_core::multiaddr::Protocol;
use thiserror::Error;
use url::Url;

/// Maximum length of a host name and of each of its labels, in characters (RFC 1035).
const NAME_CHARS_MAX: usize = 253;
const LABEL_CHARS_MAX: usize = 63;

/// An address at which a peer can be dialled.
///
/// | Form | Transports |
/// |---|---|
/// | `node.example.org:4100` | QUIC, and TCP on the same port |
/// | `/dns/node.example.org/udp/4100/quic-v1` | QUIC only |
/// | `/ip4/192.0.2.7/tcp/4100` | TCP only |
/// | `wss://node.example.org/mesh`, or `/dns/node.example.org/tcp/443/tls/ws` | WebSocket over TLS |
/// | `ws://192.0.2.7:4100`, or `/ip4/192.0.2.7/tcp/4100/ws` | WebSocket |
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DialAddress {
    pub(crate) host: Host,
    pub(crate) port: u16,
    pub(crate) scheme: Scheme,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Ip(IpAddr),
    Name(String),
}

/// The transports that an address offers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scheme {
    QuicOrTcp,
    Quic,
    Tcp,
    WebSocket { has_tls: bool, path: String },
}

impl DialAddress {
    /// Returns the host's IP address, or `None` if it has a name.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        match self.host {
            Host::Ip(ip) => Some(ip),
            Host::Name(_) => None,
        }
    }

    /// Returns the name or the IP address of the host.
    #[must_use]
    pub fn host(&self) -> String {
        self.host.to_string()
    }

    /// Returns the port, or `None` for a WebSocket address, whose port is usually not the node's mesh port.
    #[must_use]
    pub fn mesh_port(&self) -> Option<u16> {
        (!matches!(self.scheme, Scheme::WebSocket { .. })).then_some(self.port)
    }

    pub(crate) fn has_quic(&self) -> bool {
        matches!(self.scheme, Scheme::QuicOrTcp | Scheme::Quic)
    }

    /// Returns `HOST:PORT`.
    pub(crate) fn authority(&self) -> String {
        match self.ip() {
            Some(ip) => SocketAddr::new(ip, self.port).to_string(),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    pub(crate) fn tcp_multiaddr(&self) -> Multiaddr {
        self.host_multiaddr().with(Protocol::Tcp(self.port))
    }

    fn host_multiaddr(&self) -> Multiaddr {
        match &self.host {
            Host::Ip(ip) => (*ip).into(),
            Host::Name(name) => Protocol::Dns(name.into()).into(),
        }
    }
}

impl From<SocketAddr> for DialAddress {
    fn from(address: SocketAddr) -> DialAddress {
        DialAddress {
            host: Host::Ip(address.ip()),
            port: address.port(),
            scheme: Scheme::QuicOrTcp,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Ip(ip) => ip.fmt(f),
            Host::Name(name) => name.fmt(f),
        }
    }
}

impl fmt::Display for DialAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.scheme {
            Scheme::QuicOrTcp => f.write_str(&self.authority()),
            Scheme::Quic => self
                .host_multiaddr()
                .with(Protocol::Udp(self.port))
                .with(Protocol::QuicV1)
                .fmt(f),
            Scheme::Tcp => self.tcp_multiaddr().fmt(f),
            Scheme::WebSocket { has_tls, path } => {
                write!(
                    f,
                    "{}://{}{path}",
                    if *has_tls { "wss" } else { "ws" },
                    self.authority()
                )
            }
        }
    }
}

/// Error returned when parsing an invalid [`DialAddress`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ParseAddressError {
    /// The port is missing or out of range.
    #[error(
        "expected a host and a port from 1 to 65535, such as node.example.org:4100, 192.0.2.7:4100 or \
             [2001:db8::7]:4100"
    )]
    Port,
    /// An IPv6 address is not enclosed in brackets, so its port is ambiguous.
    #[error("an IPv6 address must be enclosed in brackets, such as [2001:db8::7]:4100")]
    Brackets,
    /// The IP address is the wildcard address.
    #[error("{0} is a wildcard address and cannot be dialled")]
    Unspecified(SocketAddr),
    /// The URL is not a plain WebSocket URL.
    #[error(
        "expected a WebSocket URL without credentials, query or fragment, such as wss://node.example.org/mesh"
    )]
    Url,
    /// The multiaddr is invalid or names an unsupported protocol.
    #[error(
        "expected a multiaddr of /ip4, /ip6 or /dns, followed by /udp/PORT/quic-v1, /tcp/PORT or /tcp/PORT/tls/ws"
    )]
    Multiaddr,
    /// The host is neither an IP address nor a valid host name.
    #[error("expected an IP address or a valid host name: {reason}")]
    Host { reason: &'static str },
}

impl FromStr for DialAddress {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<DialAddress, ParseAddressError> {
        if text.starts_with('/') {
            parse_multiaddr(text)
        } else if text.contains("://") {
            parse_url(text)
        } else {
            parse_authority(text)
        }
    }
}

fn parse_url(text: &str) -> Result<DialAddress, ParseAddressError> {
    let url = Url::parse(text).map_err(|_| ParseAddressError::Url)?;
    let is_websocket = matches!(url.scheme(), "ws" | "wss");
    let has_credentials = !url.username().is_empty() || url.password().is_some();
    if !is_websocket || has_credentials || url.query().is_some() || url.fragment().is_some() {
        return Err(ParseAddressError::Url);
    }

    let host = url.host_str().ok_or(ParseAddressError::Url)?;
    let port = url.port_or_known_default().ok_or(ParseAddressError::Url)?;
    let scheme = Scheme::WebSocket {
        has_tls: url.scheme() == "wss",
        path: url.path().to_owned(),
    };
    Ok(DialAddress {
        scheme,
        ..parse_authority(&format!("{host}:{port}"))?
    })
}

fn parse_multiaddr(text: &str) -> Result<DialAddress, ParseAddressError> {
    use Protocol::{Dns, Dns4, Dns6, Ip4, Ip6, QuicV1, Tcp, Tls, Udp, Ws, Wss};

    let multiaddr: Multiaddr = text.parse().map_err(|_| ParseAddressError::Multiaddr)?;
    let protocols = Vec::from_iter(&multiaddr);
    let at_port = |port: &u16| match protocols.first() {
        Some(Ip4(ip)) => parse_authority(&format!("{ip}:{port}")),
        Some(Ip6(ip)) => parse_authority(&format!("[{ip}]:{port}")),
        Some(Dns(name) | Dns4(name) | Dns6(name)) => parse_authority(&format!("{name}:{port}")),
        _ => Err(ParseAddressError::Multiaddr),
    };

    // Parsing the equivalent URL encodes the path, which is later sent in an HTTP request.
    let websocket = |scheme: &str, port, path: &str| {
        parse_url(&format!(
            "{scheme}://{}/{}",
            at_port(port)?.authority(),
            path.trim_start_matches('/')
        ))
    };

    match protocols.get(1..).unwrap_or_default() {
        [Udp(port), QuicV1] => Ok(DialAddress {
            scheme: Scheme::Quic,
            ..at_port(port)?
        }),
        [Tcp(port)] => Ok(DialAddress {
            scheme: Scheme::Tcp,
            ..at_port(port)?
        }),
        [Tcp(port), Ws(path)] => websocket("ws", port, path),
        [Tcp(port), Wss(path)] | [Tcp(port), Tls, Ws(path)] => websocket("wss", port, path),
        _ => Err(ParseAddressError::Multiaddr),
    }
}

fn parse_authority(text: &str) -> Result<DialAddress, ParseAddressError> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return match address {
            _ if address.port() == 0 => Err(ParseAddressError::Port),
            _ if address.ip().is_unspecified() => Err(ParseAddressError::Unspecified(address)),
            _ => Ok(address.into()),
        };
    }
    let (host, port) = text.rsplit_once(':').ok_or(ParseAddressError::Port)?;
    if host.contains(':') {
        return Err(ParseAddressError::Brackets);
    }
    // Integer parsing accepts a leading `+`, which is not valid in a port.
    let is_digits = port.bytes().all(|byte| byte.is_ascii_digit());
    let port = match port.parse() {
        Ok(number) if is_digits && number != 0 => number,
        _ => return Err(ParseAddressError::Port),
    };

    match host_name_error(host) {
        None => Ok(DialAddress {
            host: Host::Name(host.to_owned()),
            port,
            scheme: Scheme::QuicOrTcp,
        }),
        Some(reason) => Err(ParseAddressError::Host { reason }),
    }
}

/// Returns the reason why `host` is not a valid host name, or `None` if it is valid.
fn host_name_error(host: &str) -> Option<&'static str> {
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        let is_plain = label
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_');
        !label.is_empty()
            && label.len() <= LABEL_CHARS_MAX
            && is_plain
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // Resolvers treat a name whose last label is numeric as an IP address in a legacy notation.
    let last = name.rsplit('.').next().unwrap_or_default();
    let is_number = match last.strip_prefix("0x").or_else(|| last.strip_prefix("0X")) {
        Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()),
    };

    if !name.is_ascii() {
        Some("use its ASCII (Punycode) form, which begins with xn--")
    } else if name.len() > NAME_CHARS_MAX {
        Some("it has more than 253 characters")
    } else if !name.split('.').all(is_label) {
        Some(
            "each label between dots must be 1 to 63 letters, digits or hyphens, with no hyphen at either end",
        )
    } else if is_number {
        Some("it ends in a number but is not a complete IP address")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_addresses_and_host_names_round_trip() {
        for text in ["192.0.2.7:4100", "[2001:db8::7]:4100", "[::1]:1"] {
            let address: DialAddress = text
                .parse()
                .unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(address.ip().is_some(), "{text}");
            assert_eq!(address.to_string(), text);
        }

        for text in [
            "node.example.org:4100",
            "localhost:4100",
            "a-b.example.:65535",
            "node_1:4100",
            "xn--kyv-noa.ua:1",
        ] {
            let address: DialAddress = text
                .parse()
                .unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(address.ip().is_none(), "{text}");
            assert_eq!(address.to_string(), text);
        }
    }

    #[test]
    fn urls_and_multiaddrs_have_canonical_form() {
        for (text, canonical) in [
            (
                "/dns4/node.example.org/udp/4100/quic-v1",
                "/dns/node.example.org/udp/4100/quic-v1",
            ),
            ("/ip6/2001:db8::7/tcp/4100", "/ip6/2001:db8::7/tcp/4100"),
            ("wss://node.example.org", "wss://node.example.org:443/"),
            (
                "/dns/node.example.org/tcp/443/wss",
                "wss://node.example.org:443/",
            ),
            (
                "/dns/node.example.org/tcp/443/tls/x-parity-ws/%2Fa%20b%2Fmesh",
                "wss://node.example.org:443/a%20b/mesh",
            ),
            ("/ip6/2001:db8::7/tcp/4100/ws", "ws://[2001:db8::7]:4100/"),
        ] {
            let address: DialAddress = text
                .parse()
                .unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(
                (address.to_string(), canonical.parse()),
                (canonical.to_owned(), Ok(address))
            );
        }
    }

    #[test]
    fn invalid_address_is_rejected_with_reason() {
        let long = format!("{}:1", ["a"; 128].join("."));
        for (text, expected) in [
            ("", "a host and a port"),
            ("node.example.org", "a host and a port"),
            ("192.0.2.7", "a host and a port"),
            ("192.0.2.7:0", "a host and a port"),
            ("node.example.org:0", "a host and a port"),
            ("node.example.org:65536", "a host and a port"),
            ("node.example.org:+80", "a host and a port"),
            ("node.example.org:", "a host and a port"),
            ("2001:db8::7:4100", "in brackets"),
            ("0.0.0.0:4100", "cannot be dialled"),
            ("[::]:4100", "cannot be dialled"),
            (":4100", "between dots"),
            ("a..b:4100", "between dots"),
            ("-a.example:4100", "between dots"),
            ("no space.example:4100", "between dots"),
            ("https://node.example.org:4100", "a WebSocket URL"),
            ("wss://user@node.example.org", "a WebSocket URL"),
            ("wss://node.example.org/?a=b", "a WebSocket URL"),
            ("/", "a multiaddr"),
            ("/ip4/192.0.2.7/udp/4100", "a multiaddr"),
            ("/tcp/1/tcp/2", "a multiaddr"),
            ("/ip4/0.0.0.0/tcp/4100", "cannot be dialled"),
            ("/dns/a..b/tcp/4100", "between dots"),
            ("київ.ua:4100", "xn--"),
            ("192.0.2:4100", "ends in a number"),
            ("300.1.2.3:4100", "ends in a number"),
            ("0x7f000001:4100", "ends in a number"),
            (&long, "more than 253"),
        ] {
            let error = text.parse::<DialAddress>().expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
