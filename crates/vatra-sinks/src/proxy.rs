//! HTTP CONNECT proxies for webhooks (RFC 9110, section 9.3.6), with Basic authentication.

use bytes::Bytes;
use http_body_util::Empty;
use hyper::client::conn::http1::handshake;
use hyper::header::HeaderValue;
use hyper::{Request, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use url::Url;
use vatra_model::draft::DraftError;

use crate::config::{SinkConfig, is_encrypted, is_loopback, own_proxy};
use crate::connect::{Endpoint, Stream, check_public};
use crate::message::SendError;
use crate::tls::client_config;

pub(crate) struct Proxy {
    pub(crate) server: Endpoint,
    authorization: Option<HeaderValue>,
}

/// Returns the value of an environment variable. As for links, the name in lower case takes precedence.
pub(crate) fn environment(name: &str) -> Option<String> {
    let values = [name.to_lowercase(), name.to_owned()]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok());
    values.into_iter().find(|value| !value.is_empty())
}

impl Proxy {
    /// Parses a proxy's URL. The error does not repeat it, because it may contain a password.
    pub(crate) fn parse(text: &str) -> Result<Proxy, DraftError> {
        let parse = || {
            // Such a character is an unencoded part of the password, whose start would be taken for the host.
            if text
                .split_once("://")
                .map_or(text, |(_, rest)| rest)
                .trim_end_matches('/')
                .contains(['/', '?', '#'])
            {
                return None;
            }
            let parsed = Matcher::builder()
                .all(text)
                .build()
                .intercept(&Uri::from_static("https://any.invalid"))?;
            let url = Url::parse(&parsed.uri().to_string()).ok()?;
            if !matches!(url.scheme(), "http" | "https") || !url.username().is_empty() {
                return None;
            }
            let tls = is_encrypted(&url)
                .then(|| client_config(None, None, None))
                .transpose()
                .ok()?;
            Some(Proxy {
                server: Endpoint { url, tls },
                authorization: parsed.basic_auth().cloned(),
            })
        };
        parse().ok_or_else(|| {
            let remedy = "use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT with a percent-encoded password";
            DraftError::new("proxy", "is not the URL of an HTTP proxy", remedy)
        })
    }

    /// Returns the sink's own proxy, or else the one that the environment names for `receiver`.
    pub(crate) fn select(
        config: &SinkConfig,
        receiver: &Url,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Proxy>, DraftError> {
        if config.proxy.is_some() || !is_encrypted(receiver) || is_loopback(receiver) {
            return own_proxy(config).map(Proxy::parse).transpose();
        }
        let Some(text) = variable("HTTPS_PROXY") else {
            return Ok(None);
        };
        // An unusable proxy must not stop the sink, because it may be meant for other programs.
        let proxy = Proxy::parse(&text)
            .inspect_err(|_| tracing::warn!("ignoring invalid HTTPS_PROXY"))
            .ok();
        let matcher = Matcher::builder()
            .all(text)
            .no(variable("NO_PROXY").unwrap_or_default())
            .build();
        let target = receiver.origin().ascii_serialization().parse::<Uri>();
        Ok(proxy.filter(|_| target.is_ok_and(|target| matcher.intercept(&target).is_some())))
    }

    /// Connects to `receiver` through a tunnel. TLS is end to end.
    pub(crate) async fn connect(
        &self,
        receiver: &Endpoint,
        allow_private: bool,
    ) -> Result<Box<dyn Stream>, SendError> {
        // The proxy resolves the name again. It needs the name rather than an address to apply its own rules.
        if !allow_private {
            let reason =
                "cannot resolve the receiver to check that it is public; use --allow-private";
            check_public(
                &receiver
                    .resolve(443)
                    .await
                    .map_err(|_| SendError::Unavailable(reason.to_owned()))?,
            )?;
        }
        let url = &receiver.url;
        let target = format!(
            "{}:{}",
            url.host_str().unwrap_or_default(),
            url.port_or_known_default().unwrap_or(443)
        );
        let mut request = Request::connect(&target).header("host", &target);
        if let Some(authorization) = &self.authorization {
            request = request.header("proxy-authorization", authorization);
        }
        let stream = self.server.connect(80, true).await;
        let stream = stream
            .map_err(|error| SendError::Unavailable(format!("cannot reach the proxy: {error}")))?;
        let (mut sender, driver) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver.with_upgrades());
        let response = sender
            .send_request(request.body(Empty::<Bytes>::new())?)
            .await?;
        if !response.status().is_success() {
            return Err(SendError::Unavailable(format!(
                "the proxy responded with HTTP {}",
                response.status()
            )));
        }
        let tunnel = TokioIo::new(hyper::upgrade::on(response).await?);
        Ok(receiver.secure(Box::new(tunnel)).await?)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn setting_overrides_environment() {
        let variable = |name: &str| {
            Some(
                if name == "NO_PROXY" {
                    ".lan"
                } else {
                    "u:p@site.example:3128"
                }
                .to_owned(),
            )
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
                variable,
            );
            assert_eq!(
                proxy
                    .unwrap()
                    .as_ref()
                    .and_then(|proxy| proxy.server.url.host_str()),
                expected,
                "{url}"
            );
        }
    }
}
