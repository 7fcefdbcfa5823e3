//! TCP and TLS connections to receivers, with an address check that prevents server-side request forgery (SSRF).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use url::Url;
use vatra_model::draft::DraftError;

use crate::config::{SinkConfig, host, is_encrypted};
use crate::tls::client_config;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    pub(crate) fn new(config: &SinkConfig) -> Result<Endpoint, DraftError> {
        let url = crate::config::checked_url(config)?;
        let tls = is_encrypted(&url)
            .then(|| {
                client_config(
                    config.ca.as_deref(),
                    config.pin.as_deref(),
                    config.certificate.as_deref(),
                )
            })
            .transpose()?;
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
        Ok(lookup_host((
            host(&self.url),
            self.url.port_or_known_default().unwrap_or(default_port),
        ))
        .await?
        .collect())
    }

    /// Performs the TLS handshake on `stream`, if the endpoint uses TLS.
    pub(crate) async fn secure(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let Some(tls) = &self.tls else {
            return Ok(stream);
        };
        let name = ServerName::try_from(host(&self.url).to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(
            TlsConnector::from(tls.clone())
                .connect(name, stream)
                .await?,
        ))
    }
}

/// Fails if any of `addresses` is not public.
pub(crate) fn check_public(addresses: &[SocketAddr]) -> io::Result<()> {
    match addresses
        .iter()
        .map(SocketAddr::ip)
        .find(|address| !is_public(*address))
    {
        Some(private) => Err(io::Error::other(format!(
            "{private} is a private address, which this sink does not allow"
        ))),
        None => Ok(()),
    }
}

/// Returns whether `address` is a public internet address (see RFC 6890).
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_special = matches!(
                address.octets(),
                [0 | 127 | 224.., ..] | [100, 64..128, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_special || address.is_private() || address.is_link_local())
        }
        // Accept global unicast (2000::/3), except the prefixes that can embed an IPv4 address, such as Teredo and
        // 6to4.
        IpAddr::V6(address) => match address.segments() {
            [0x2001, 0..0x200, ..] | [0x2002, ..] => false,
            [first, ..] => first >> 13 == 1,
        },
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn private_and_special_addresses_are_not_public() {
        let is_public = |text: &str| super::is_public(text.parse().unwrap());
        assert!(
            ["203.0.113.7", "100.128.0.1", "2001:db8::1"]
                .into_iter()
                .all(is_public)
        );
        let private = "127.0.0.1 0.0.0.0 10.1.2.3 172.16.0.1 169.254.1.1 100.64.0.1 ::1 :: fd00::1 fe80::1 ::ffff:10.1.2.3";
        assert_eq!(private.split(' ').find(|address| is_public(address)), None);
    }
}
