//! TCP and TLS connections to receivers, with an address check that prevents server-side request forgery (SSRF).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use url::Url;
use vatra_egress::address::{first_private, host};
use vatra_egress::tls::ServerSettings;
use vatra_protocol::FieldError;

use crate::config::{SinkConfig, checked_url, is_encrypted};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    pub(crate) fn new(config: &SinkConfig) -> Result<Endpoint, FieldError> {
        let settings = ServerSettings {
            ca: config.ca.as_deref(),
            pin: config.pin.as_deref(),
            certificate: config.certificate.as_deref(),
        };
        Endpoint::with_settings(checked_url(config)?, settings)
    }

    /// Creates an endpoint that applies `settings` if the scheme of `url` uses TLS.
    pub(crate) fn with_settings(
        url: Url,
        settings: ServerSettings<'_>,
    ) -> Result<Endpoint, FieldError> {
        let tls = if is_encrypted(&url) {
            Some(Arc::new(settings.client_config()?))
        } else {
            None
        };
        Ok(Endpoint { url, tls })
    }

    /// Resolves the host name, checks the addresses and connects to one of exactly those addresses, which defeats DNS
    /// rebinding.
    pub(crate) async fn connect(
        &self,
        default_port: u16,
        allow_private: bool,
    ) -> io::Result<Box<dyn Stream>> {
        let addresses = self.resolve(default_port).await?;
        if !allow_private {
            check_public(&addresses)?;
        }
        let stream = TcpStream::connect(&addresses[..]).await?;
        stream.set_nodelay(true)?;
        self.secure(Box::new(stream)).await
    }

    pub(crate) async fn resolve(&self, default_port: u16) -> io::Result<Vec<SocketAddr>> {
        let port = self.url.port_or_known_default().unwrap_or(default_port);
        let addresses = lookup_host((host(&self.url), port)).await?;
        Ok(addresses.collect())
    }

    /// Performs the TLS handshake on `stream`, if the endpoint uses TLS.
    pub(crate) async fn secure(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let Some(tls) = &self.tls else {
            return Ok(stream);
        };

        let name = ServerName::try_from(host(&self.url).to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(tls.clone())
            .connect(name, stream)
            .await?;
        Ok(Box::new(stream))
    }
}

/// Fails if any of `addresses` is not public.
pub(crate) fn check_public(addresses: &[SocketAddr]) -> io::Result<()> {
    match first_private(addresses) {
        Some(private) => Err(io::Error::other(format!(
            "{private} is a private address, which this sink does not allow"
        ))),
        None => Ok(()),
    }
}
