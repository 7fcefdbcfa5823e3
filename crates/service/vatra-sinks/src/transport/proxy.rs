//! Selection of the HTTP proxy of a webhook.

use url::Url;
use vatra_egress::address::is_loopback;
use vatra_egress::http::ProxyPolicy;
use vatra_egress::proxy::{ProxyConfig, ProxyVariables};
use vatra_protocol::FieldError;

use crate::config::{SinkConfig, is_encrypted, own_proxy};

pub(crate) struct Proxy {
    /// The address of the proxy, without credentials.
    pub(crate) url: Url,
    /// The policy that sends every request to it.
    pub(crate) policy: ProxyPolicy,
    config: ProxyConfig,
}

impl Proxy {
    /// Parses a proxy's URL. The error does not repeat it, because it may contain a password.
    pub(crate) fn parse(text: &str) -> Result<Proxy, FieldError> {
        Proxy::new(text, "").ok_or_else(|| {
            FieldError::new(
                "proxy",
                "is not the URL of an HTTP proxy",
                "use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT with a percent-encoded password",
            )
        })
    }

    fn new(text: &str, exemptions: &str) -> Option<Proxy> {
        let config = ProxyConfig::parse(text, exemptions).ok()?;
        let url = Url::parse(&config.uri().to_string()).ok()?;
        if !url.username().is_empty() {
            return None;
        }

        let mut server = reqwest::Proxy::all(url.clone()).ok()?;
        if let Some(credentials) = config.authorization() {
            server = server.custom_http_auth(credentials.clone());
        }

        Some(Proxy {
            url,
            policy: ProxyPolicy::Fixed(Box::new(server)),
            config,
        })
    }

    /// Returns the sink's own proxy, or else the one that the environment names for `receiver`.
    pub(crate) fn select(
        config: &SinkConfig,
        receiver: &Url,
        environment: Option<ProxyVariables>,
    ) -> Result<Option<Proxy>, FieldError> {
        if config.proxy.is_some() || !is_encrypted(receiver) || is_loopback(receiver) {
            return own_proxy(config).map(Proxy::parse).transpose();
        }

        let Some(variables) = environment else {
            return Ok(None);
        };
        // An unusable proxy must not stop the sink, because it may be meant for other programs.
        let Some(proxy) = Proxy::new(&variables.url, &variables.exemptions) else {
            tracing::warn!("ignoring invalid HTTPS_PROXY");
            return Ok(None);
        };

        let origin = receiver.origin().ascii_serialization();
        if !proxy.config.applies_to(&origin) {
            return Ok(None);
        }
        Ok(Some(proxy))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn setting_overrides_environment() {
        let environment = || ProxyVariables {
            url: "u:p@site.example:3128".to_owned(),
            exemptions: ".lan".to_owned(),
        };
        for (url, setting, expected) in [
            ("https://soar.example/", None, Some("site.example")),
            ("https://soar.lan/", None, None),
            ("https://localhost/", None, None),
            ("http://soar.example/", None, None),
            ("https://soar.example/", Some("none"), None),
            (
                "https://soar.lan/",
                Some("http://own.example"),
                Some("own.example"),
            ),
        ] {
            let config = json!({"kind": "webhook", "url": url, "tlp": "green", "proxy": setting});
            let proxy = Proxy::select(
                &serde_json::from_value(config).unwrap(),
                &url.parse().unwrap(),
                Some(environment()),
            );
            assert_eq!(
                proxy
                    .unwrap()
                    .as_ref()
                    .and_then(|proxy| proxy.url.host_str()),
                expected,
                "{url}"
            );
        }
    }
}
