//! Patterns for the destinations that an operator permits. Host names are compared as text, and never resolved.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use url::Host;

/// One permitted destination.
///
/// | Text | Permits |
/// |---|---|
/// | `soar.example`, `192.0.2.7`, `[2001:db8::7]` | that host, on any port |
/// | `soar.example:8443` | that host, on one port |
/// | `*.cert.example` | every subdomain, optionally with a port |
/// | `10.20.0.0/16` | every IP address in the network, but no host name |
/// | `duty@cert.example`, `@cert.example` | one e-mail recipient, or all in a domain |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination(Pattern);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Pattern {
    Name {
        name: String,
        is_wildcard: bool,
        port: Option<u16>,
    },
    Network {
        network: IpNet,
        port: Option<u16>,
    },
    Recipient {
        user: String,
        domain: String,
    },
}

/// The error returned for text that is not a [`Destination`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a host (soar.example:443, *.cert.example), a network (10.20.0.0/16) or an e-mail recipient \
     (duty@cert.example, @cert.example)"
)]
pub struct ParseDestinationError;

impl Destination {
    /// Returns whether this permits connections to `port` of `host`, which is a name or an IP address without brackets.
    #[must_use]
    pub fn permits_host(&self, host: &str, port: u16) -> bool {
        match &self.0 {
            Pattern::Network {
                network,
                port: only_port,
            } => {
                let Ok(address) = host.parse::<IpAddr>() else {
                    return false;
                };
                network.contains(&address) && only_port.is_none_or(|only| only == port)
            }
            Pattern::Name {
                name,
                is_wildcard,
                port: only_port,
            } => {
                let Some(host) = domain_name(host) else {
                    return false;
                };

                let is_match = if *is_wildcard {
                    host.strip_suffix(name)
                        .is_some_and(|prefix| prefix.ends_with('.'))
                } else {
                    host == *name
                };
                is_match && only_port.is_none_or(|only| only == port)
            }
            Pattern::Recipient { .. } => false,
        }
    }

    /// Returns whether this permits e-mail to `user@domain`.
    #[must_use]
    pub fn permits_recipient(&self, user: &str, domain: &str) -> bool {
        let Pattern::Recipient {
            user: only_user,
            domain: only_domain,
        } = &self.0
        else {
            return false;
        };

        let is_user_permitted = if only_user.is_empty() {
            // Some relays forward a local part that contains these characters to another domain.
            !user.contains(['%', '!', '@'])
        } else {
            user == only_user
        };
        is_user_permitted && domain_name(domain).as_ref() == Some(only_domain)
    }
}

impl FromStr for Destination {
    type Err = ParseDestinationError;

    fn from_str(text: &str) -> Result<Destination, ParseDestinationError> {
        parse_pattern(text)
            .map(Destination)
            .ok_or(ParseDestinationError)
    }
}

fn parse_pattern(text: &str) -> Option<Pattern> {
    if let Some((user, domain)) = text.rsplit_once('@') {
        return Some(Pattern::Recipient {
            user: user.to_owned(),
            domain: domain_name(domain)?,
        });
    }
    if let Ok(network) = text.parse() {
        return Some(Pattern::Network {
            network,
            port: None,
        });
    }

    // The last colon of an IPv6 address does not introduce a port.
    let is_address = text.ends_with(']') || text.parse::<IpAddr>().is_ok();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !is_address => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };

    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Some(Pattern::Network {
            network: address.into(),
            port,
        });
    }
    Some(Pattern::Name {
        name: domain_name(host.strip_prefix("*.").unwrap_or(host))?,
        is_wildcard: host.starts_with("*."),
        port,
    })
}

/// Returns a host name in lower case and in its ASCII form, without a trailing dot.
fn domain_name(text: &str) -> Option<String> {
    let Ok(Host::Domain(name)) = Host::parse(text) else {
        return None;
    };

    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !name.bytes().all(is_plain) {
        return None;
    }
    Some(name.trim_end_matches('.').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_destinations_are_rejected() {
        for text in [
            "",
            "*",
            "https://soar.example",
            "soar.example/hook",
            "soar.example:x",
            "a@",
            "10.0.0.0/33",
        ] {
            assert_eq!(
                text.parse::<Destination>(),
                Err(ParseDestinationError),
                "{text}"
            );
        }
    }
}
