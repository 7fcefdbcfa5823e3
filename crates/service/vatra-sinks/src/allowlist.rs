//! Checks of a sink's destinations against the operator's allowlist.

use lettre::message::Mailbox;
use url::Url;
use vatra_egress::address::host;
use vatra_egress::allowlist::Destination;
use vatra_protocol::FieldError;

use crate::config::{SinkConfig, SinkKind, checked_url, own_proxy, port};
use crate::transport::proxy::Proxy;

/// Checks that `allowed` permits the sink's receiver, the proxy that the sink names and, for e-mail, every recipient.
///
/// Host names are compared as text. No name is resolved.
///
/// # Errors
/// Fails with the field `url`, `proxy` or `to` if a destination is not permitted.
pub fn check_destinations(config: &SinkConfig, allowed: &[Destination]) -> Result<(), FieldError> {
    let url = checked_url(config)?;
    if !permits_host(allowed, config.kind, &url) {
        return Err(forbidden("url", &config.receiver()));
    }

    if let Some(proxy) = own_proxy(config) {
        let server = Proxy::parse(proxy)?.url;
        if !permits_host(allowed, config.kind, &server) {
            return Err(forbidden("proxy", server.as_str()));
        }
    }

    for recipient in &config.to {
        if !permits_recipient(allowed, recipient) {
            return Err(forbidden("to", recipient));
        }
    }
    Ok(())
}

fn permits_host(allowed: &[Destination], kind: SinkKind, url: &Url) -> bool {
    allowed
        .iter()
        .any(|destination| destination.permits_host(host(url), port(kind, url)))
}

fn permits_recipient(allowed: &[Destination], recipient: &str) -> bool {
    let Ok(Mailbox { email, .. }) = recipient.parse() else {
        return false;
    };
    allowed
        .iter()
        .any(|destination| destination.permits_recipient(email.user(), email.domain()))
}

fn forbidden(field: &str, destination: &str) -> FieldError {
    FieldError::new(
        field,
        format!("names {destination}, which is not in sinks.allow"),
        "add it to sinks.allow in node.toml on every node of the site",
    )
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
        let allowed = "relay.example:587 @cert.example duty@other.example";
        let relay = "starttls://relay.example";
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
}
