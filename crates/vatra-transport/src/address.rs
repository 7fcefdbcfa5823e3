//! Peer addresses: an IP address, or a host name that is resolved again on every dial.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use thiserror::Error;

/// Maximum length of a host name and of each of its labels, in characters (RFC 1035).
const NAME_CHARS_MAX: usize = 253;
const LABEL_CHARS_MAX: usize = 63;

/// A UDP address at which a peer can be dialled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum DialAddress {
    /// An IP address and port.
    Ip(SocketAddr),
    /// A host name and port. Each dial tries the addresses to which the name currently resolves.
    Name {
        /// Host name, as passed to the system resolver.
        host: String,
        port: u16,
    },
}

impl DialAddress {
    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            DialAddress::Ip(address) => address.port(),
            DialAddress::Name { port, .. } => *port,
        }
    }
}

impl From<SocketAddr> for DialAddress {
    fn from(address: SocketAddr) -> DialAddress {
        DialAddress::Ip(address)
    }
}

impl fmt::Display for DialAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DialAddress::Ip(address) => address.fmt(f),
            DialAddress::Name { host, port } => write!(f, "{host}:{port}"),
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
    /// The host is neither an IP address nor a valid host name.
    #[error("{host:?} is not a valid IP address or host name: {reason}")]
    Host {
        /// The text before the port.
        host: String,
        reason: &'static str,
    },
}

impl FromStr for DialAddress {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<DialAddress, ParseAddressError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return match address {
                _ if address.port() == 0 => Err(ParseAddressError::Port),
                _ if address.ip().is_unspecified() => Err(ParseAddressError::Unspecified(address)),
                _ => Ok(DialAddress::Ip(address)),
            };
        }
        let (host, port) = text.rsplit_once(':').ok_or(ParseAddressError::Port)?;
        if host.contains(':') && !host.contains('/') {
            return Err(ParseAddressError::Brackets);
        }
        // Integer parsing accepts a leading `+`, which is not valid in a port.
        let port = Some(port).filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()));
        let port = port.and_then(|port| port.parse().ok()).filter(|port| *port != 0).ok_or(ParseAddressError::Port)?;
        match host_name_error(host) {
            None => Ok(DialAddress::Name { host: host.to_owned(), port }),
            Some(reason) => Err(ParseAddressError::Host { host: host.chars().take(NAME_CHARS_MAX).collect(), reason }),
        }
    }
}

/// Returns the reason why `host` is not a valid host name, or `None` if it is valid.
fn host_name_error(host: &str) -> Option<&'static str> {
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        let is_plain = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_');
        !label.is_empty()
            && label.len() <= LABEL_CHARS_MAX
            && is_plain
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // Resolvers treat a name whose last label is numeric as an IP address in a legacy notation.
    let last = name.rsplit('.').next().unwrap_or_default();
    let digits = last.strip_prefix("0x").or_else(|| last.strip_prefix("0X"));
    let is_number = digits.map_or(!last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()), |digits| {
        digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    if !name.is_ascii() {
        Some("use its ASCII (Punycode) form, which begins with xn--")
    } else if name.len() > NAME_CHARS_MAX {
        Some("it has more than 253 characters")
    } else if !name.split('.').all(is_label) {
        Some("each label between dots must be 1 to 63 letters, digits or hyphens, with no hyphen at either end")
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
            let address: DialAddress = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(matches!(address, DialAddress::Ip(_)), "{text}");
            assert_eq!(address.to_string(), text);
        }
        for text in ["node.example.org:4100", "localhost:4100", "a-b.example.:65535", "node_1:4100", "xn--kyv-noa.ua:1"]
        {
            let address: DialAddress = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(matches!(address, DialAddress::Name { .. }), "{text}");
            assert_eq!(address.to_string(), text);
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
            ("https://node.example.org:4100", "between dots"),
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
