//! TCP and TLS connections to receivers, with an address check that prevents server-side request forgery (SSRF).

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use url::Url;
use vatra_model::draft::DraftError;

use crate::config::{SinkConfig, host, is_encrypted};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    pub(crate) fn new(config: &SinkConfig) -> Result<Endpoint, DraftError> {
        let url = crate::config::checked_url(config)?;
        let tls = is_encrypted(&url).then(|| tls(config)).transpose()?.map(Arc::new);
        Ok(Endpoint { url, tls })
    }

    /// Resolves the host name, checks the addresses and connects to one of exactly those addresses, which defeats DNS
    /// rebinding.
    pub(crate) async fn connect(&self, default_port: u16, allow_private: bool) -> io::Result<Box<dyn Stream>> {
        let host = host(&self.url);
        let addresses: Vec<SocketAddr> =
            lookup_host((host, self.url.port_or_known_default().unwrap_or(default_port))).await?.collect();
        if let Some(private) = addresses.iter().find(|address| !allow_private && !is_public(address.ip())) {
            return Err(io::Error::other(format!(
                "{} is a private address, which this sink does not allow",
                private.ip()
            )));
        }
        let stream = TcpStream::connect(&addresses[..]).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(tls.clone()).connect(name, stream).await?))
    }
}

fn tls(config: &SinkConfig) -> Result<ClientConfig, DraftError> {
    let certificates = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(
        config.ca.as_deref().map_or_else(|| rustls_native_certs::load_native_certs().certs, certificates),
    );
    if roots.is_empty() {
        return Err(DraftError::new(
            "ca",
            "contains no usable certificate",
            "provide the receiver's CA certificate in PEM format",
        ));
    }
    let build = || -> Result<ClientConfig, Box<dyn Error>> {
        let builder = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let builder = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        Ok(match &config.certificate {
            Some(pem) => {
                builder.with_client_auth_cert(certificates(pem), PrivateKeyDer::from_pem_slice(pem.as_bytes())?)?
            }
            None => builder.with_no_client_auth(),
        })
    };
    build().map_err(|error| {
        DraftError::new(
            "certificate",
            format!("is invalid: {error}"),
            "provide a certificate and its private key in PEM format",
        )
    })
}

/// Returns whether `address` is a public internet address (see RFC 6890).
pub(crate) fn is_public(address: IpAddr) -> bool {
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
        assert!(["203.0.113.7", "100.128.0.1", "2001:db8::1"].into_iter().all(is_public));
        let private =
            "127.0.0.1 0.0.0.0 10.1.2.3 172.16.0.1 169.254.1.1 100.64.0.1 ::1 :: fd00::1 fe80::1 ::ffff:10.1.2.3";
        assert_eq!(private.split(' ').find(|address| is_public(address)), None);
    }
}
