//! The TLS, proxy and redirect settings of HTTP clients.

use reqwest::{Client, ClientBuilder, redirect};
use rustls::ClientConfig;
use url::Url;

use crate::address::is_loopback;

/// The proxy that an HTTP client uses.
#[derive(Clone, Debug)]
pub enum ProxyPolicy {
    /// No proxy, whatever the environment says.
    Direct,
    /// The proxy that `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select, as `reqwest` interprets them.
    Environment,
    /// One proxy for all requests.
    Fixed(Box<reqwest::Proxy>),
}

impl ProxyPolicy {
    /// Returns the policy for `server` if no proxy is configured. The environment does not apply to a loopback address.
    #[must_use]
    pub fn default_for(server: &Url) -> ProxyPolicy {
        if is_loopback(server) {
            ProxyPolicy::Direct
        } else {
            ProxyPolicy::Environment
        }
    }

    /// Returns the policy that sends all requests through the proxy at `url`.
    ///
    /// # Errors
    /// Fails if `url` is not the URL of a proxy.
    pub fn fixed(url: Url) -> Result<ProxyPolicy, reqwest::Error> {
        let proxy = reqwest::Proxy::all(url)?;
        Ok(ProxyPolicy::Fixed(Box::new(proxy)))
    }
}

/// Starts building an HTTP client. The caller adds its timeouts.
///
/// The client never follows a redirect, which would bypass the caller's checks of the destination.
pub fn client_builder(tls: ClientConfig, proxy: ProxyPolicy) -> ClientBuilder {
    let builder = Client::builder()
        .redirect(redirect::Policy::none())
        .tls_backend_preconfigured(tls);

    match proxy {
        ProxyPolicy::Direct => builder.no_proxy(),
        ProxyPolicy::Environment => builder,
        ProxyPolicy::Fixed(proxy) => builder.proxy(*proxy),
    }
}
