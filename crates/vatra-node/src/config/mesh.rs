//! The `[mesh]` section: how the node listens for links and reaches its peers.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use vatra_transport::{FallbackConfig, Proxy, TlsListener};

use super::{PeerSource, TlsConfig};

/// Settings of the `[mesh]` section.
#[derive(Clone, Debug, PartialEq)]
pub struct MeshConfig {
    /// UDP and TCP address to listen on for links.
    pub listen: SocketAddr,
    /// Source of the node's peers.
    pub peers: PeerSource,
    /// Whether the node announces the addresses of its network interfaces to the other nodes of its site.
    pub announces_lan: bool,
    /// Settings of the TCP and WebSocket fallback, or `None` if it is disabled.
    pub fallback: Option<FallbackSettings>,
}

/// Settings of the TCP and WebSocket fallback.
#[derive(Clone, Debug, PartialEq)]
pub struct FallbackSettings {
    /// The HTTP proxy for outgoing connections.
    pub proxy: ProxySetting,
    /// File with certificate authorities that are trusted in addition to those of the system.
    pub ca_file: Option<PathBuf>,
    /// Addresses of the reverse proxies in front of the node.
    pub reverse_proxies: Vec<IpAddr>,
    /// Listener for WebSocket connections over TLS.
    pub tls: Option<TlsConfig>,
}

/// The source of the HTTP proxy for outgoing links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxySetting {
    /// `HTTPS_PROXY` and `NO_PROXY`, if they are set.
    Environment,
    /// No proxy is used.
    Disabled,
    /// The proxy in `node.toml`.
    Configured(Proxy),
}

impl FallbackSettings {
    /// Reads the certificate authorities and the environment, and returns the transport's configuration.
    ///
    /// # Errors
    /// Fails if `ca_file` cannot be read or contains no certificate.
    pub fn load(&self) -> anyhow::Result<FallbackConfig> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if let Some(file) = &self.ca_file {
            let context = || format!("mesh.ca_file: {}", file.display());
            let (added, _) = roots.add_parsable_certificates(
                CertificateDer::pem_file_iter(file)
                    .with_context(context)?
                    .flatten(),
            );
            anyhow::ensure!(
                added > 0,
                "{}: expected CA certificates in PEM format",
                context()
            );
        }
        let tls_listener = self.tls.clone().map(
            |TlsConfig {
                 listen,
                 certificate,
             }| TlsListener {
                address: listen,
                config: Arc::new(move || certificate.server_config()),
            },
        );
        let proxy = match &self.proxy {
            ProxySetting::Environment => proxy_from_environment(),
            ProxySetting::Disabled => None,
            ProxySetting::Configured(proxy) => Some(proxy.clone()),
        };
        Ok(FallbackConfig {
            proxy,
            roots: Arc::new(roots),
            tls_listener,
            reverse_proxies: self.reverse_proxies.clone(),
        })
    }
}

/// Returns the proxy that the environment names. An unusable one must not prevent startup, because it may be meant for
/// other programs.
fn proxy_from_environment() -> Option<Proxy> {
    let variable = |name: &str| {
        let values = [name.to_lowercase(), name.to_owned()]
            .into_iter()
            .filter_map(|name| std::env::var(name).ok());
        values.into_iter().find(|value| !value.is_empty())
    };
    let proxy = Proxy::new(
        &variable("HTTPS_PROXY")?,
        &variable("NO_PROXY").unwrap_or_default(),
    );
    proxy
        .inspect_err(|error| tracing::warn!(%error, "ignoring HTTPS_PROXY; links use no proxy"))
        .ok()
}
