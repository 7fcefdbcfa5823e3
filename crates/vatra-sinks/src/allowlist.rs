//! The allowlist of destinations that sinks may deliver to.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use lettre::message::Mailbox;
use url::{Host, Url};
use vatra_model::draft::DraftError;

use crate::config::{SinkConfig, SinkKind, checked_url, host, own_proxy};
use crate::proxy::Proxy;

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

/// Returns a host name in lower case and in its ASCII form, without a trailing dot.
fn domain_name(text: &str) -> Option<String> {
    let Ok(Host::Domain(name)) = Host::parse(text) else {
        return None;
    };
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_plain.then(|| name.trim_end_matches('.').to_owned())
}

impl FromStr for Destination {
    type Err = ParseDestinationError;

    fn from_str(text: &str) -> Result<Destination, ParseDestinationError> {
        if let Some((user, domain)) = text.rsplit_once('@') {
            let domain = domain_name(domain).ok_or(ParseDestinationError)?;
            return Ok(Destination(Pattern::Recipient {
                user: user.to_owned(),
                domain,
            }));
        }
        if let Ok(network) = text
            .parse()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        {
            return Ok(Destination(Pattern::Network {
                network,
                port: None,
            }));
        }
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| ParseDestinationError)?)),
            None => (text, None),
        };
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Destination(Pattern::Network {
                network: address.into(),
                port,
            }));
        }
        let name =
            domain_name(host.strip_prefix("*.").unwrap_or(host)).ok_or(ParseDestinationError)?;
        Ok(Destination(Pattern::Name {
            name,
            is_wildcard: host.starts_with("*."),
            port,
        }))
    }
}

impl Destination {
    fn permits_host(&self, url: &Url) -> bool {
        let permits_port = |port: &Option<u16>| port.is_none_or(|port| port == effective_port(url));
        match &self.0 {
            Pattern::Network { network, port } => {
                permits_port(port)
                    && host(url)
                        .parse::<IpAddr>()
                        .is_ok_and(|address| network.contains(&address))
            }
            Pattern::Name {
                name,
                is_wildcard,
                port,
            } => {
                let is_match = |host: String| match is_wildcard {
                    true => host
                        .strip_suffix(name)
                        .is_some_and(|prefix| prefix.ends_with('.')),
                    false => host == *name,
                };
                permits_port(port) && domain_name(host(url)).is_some_and(is_match)
            }
            Pattern::Recipient { .. } => false,
        }
    }

    fn permits_recipient(&self, mailbox: &Mailbox) -> bool {
        let Pattern::Recipient { user, domain } = &self.0 else {
            return false;
        };
        let given = mailbox.email.user();
        // Some relays forward a local part that contains these characters to another domain.
        let is_user = if user.is_empty() {
            !given.contains(['%', '!', '@'])
        } else {
            given == user
        };
        is_user && domain_name(mailbox.email.domain()).as_ref() == Some(domain)
    }
}

/// Returns the port that a sink connects to.
fn effective_port(url: &Url) -> u16 {
    url.port_or_known_default().unwrap_or(match url.scheme() {
        "smtps" => 465,
        "starttls" => 587,
        "smtp" => 25,
        _ => 0,
    })
}

/// Checks that `allowed` permits the sink's receiver, the proxy that the sink names and, for e-mail, every recipient.
///
/// Host names are compared as text. No name is resolved.
///
/// # Errors
/// Fails with the field `url`, `proxy` or `to` if a destination is not permitted.
pub fn check_destinations(config: &SinkConfig, allowed: &[Destination]) -> Result<(), DraftError> {
    let forbidden = |field, destination: &str| {
        let problem = format!("names {destination}, which is not in sinks.allow");
        DraftError::new(
            field,
            problem,
            "add it to sinks.allow in node.toml on every node of the site",
        )
    };
    let mut url = checked_url(config)?;
    let default_port = match config.kind {
        SinkKind::Syslog => Some(crate::syslog::default_port(&url)),
        SinkKind::Nats => Some(4222),
        SinkKind::Webhook | SinkKind::Email => None,
    };
    // Setting the port fails only for a URL without a host, which `checked_url` rejects.
    let _ = url.set_port(url.port().or(default_port));
    if !allowed
        .iter()
        .any(|destination| destination.permits_host(&url))
    {
        return Err(forbidden("url", &config.receiver()));
    }
    if let Some(Proxy { server, .. }) = own_proxy(config).map(Proxy::parse).transpose()?
        && !allowed
            .iter()
            .any(|destination| destination.permits_host(&server.url))
    {
        return Err(forbidden("proxy", server.url.as_str()));
    }
    let is_permitted = |to: &&String| {
        to.parse().is_ok_and(|mailbox| {
            allowed
                .iter()
                .any(|destination| destination.permits_recipient(&mailbox))
        })
    };
    config
        .to
        .iter()
        .find(|to| !is_permitted(to))
        .map_or(Ok(()), |to| Err(forbidden("to", to)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the rejected field, if any.
    fn check(allowed: &str, kind: &str, url: &str, to: &[&str]) -> Option<String> {
        let allowed: Vec<Destination> = allowed
            .split_whitespace()
            .map(|text| text.parse().unwrap())
            .collect();
        let config: SinkConfig =
            serde_json::from_value(json!({"kind": kind, "url": url, "tlp": "green", "to": to}))
                .unwrap();
        check_destinations(&config, &allowed)
            .err()
            .map(|error| error.field)
    }

    #[test]
    fn hosts_are_matched_for_every_kind_of_sink() {
        let allowed =
            "soar.example:443 *.cert.example 10.20.0.0/16 [2001:db8::7]:6514 bus.example:4222";
        let cases = [
            ("webhook", "https://SOAR.example./hook", true),
            ("webhook", "https://soar.example:8443/", false),
            ("webhook", "http://soar.example/", false),
            ("webhook", "https://soar.example.other.example/", false),
            ("webhook", "https://other.example/soar.example", false),
            ("webhook", "https://a.b.cert.example:1/", true),
            ("webhook", "https://cert.example/", false),
            ("webhook", "https://notcert.example/", false),
            ("syslog", "tls://10.20.1.2", true),
            ("syslog", "tls://10.21.1.2", false),
            ("syslog", "tls://[2001:db8::7]", true),
            ("syslog", "tcp://[2001:db8::7]", false),
            ("nats", "tls://[2001:db8::7]", false),
            ("nats", "nats://Bus.Example", true),
        ];
        for (kind, url, is_allowed) in cases {
            assert_eq!(
                check(allowed, kind, url, &[]).is_none(),
                is_allowed,
                "{url}"
            );
        }
        assert_eq!(
            check("", "webhook", "https://soar.example/", &[]).as_deref(),
            Some("url")
        );
    }

    #[test]
    fn proxy_of_a_sink_must_be_permitted() {
        let proxy = "http://user:secret@proxy.example:3128";
        let config = json!({"kind": "webhook", "url": "https://soar.example", "tlp": "green", "proxy": proxy});
        let config: SinkConfig = serde_json::from_value(config).unwrap();
        let allowed =
            ["soar.example", "proxy.example:3128"].map(|text| text.parse::<Destination>().unwrap());
        assert!(
            check_destinations(&config, &allowed).is_ok()
                && check_destinations(&config, &allowed[1..]).is_err()
        );
        let error = check_destinations(&config, &allowed[..1]).unwrap_err();
        assert!(
            error.field == "proxy" && !error.problem.contains("secret"),
            "{error:?}"
        );
    }

    #[test]
    fn email_needs_permitted_relay_and_recipients() {
        let (allowed, relay) = (
            "relay.example:587 @cert.example duty@other.example",
            "starttls://relay.example",
        );
        assert_eq!(
            check(
                allowed,
                "email",
                relay,
                &["a@Cert.example", "Duty <duty@other.example>"]
            ),
            None
        );
        assert_eq!(
            check(
                allowed,
                "email",
                "smtps://relay.example",
                &["a@cert.example"]
            )
            .as_deref(),
            Some("url")
        );
        for to in [
            "a@other.example",
            "a@sub.cert.example",
            "a%other.example@cert.example",
        ] {
            assert_eq!(
                check(allowed, "email", relay, &["a@cert.example", to]).as_deref(),
                Some("to"),
                "{to}"
            );
        }
    }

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
