//! TLS client configuration, and the cryptography provider that servers share.
//!
//! [`client_config`] and [`client_config_with_certificate`] verify the server's certificate chain against [`Roots`].
//! [`ServerSettings`] also accepts a self-signed certificate or a pinned fingerprint.

mod provider;
mod roots;
mod verifier;

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use thiserror::Error;
use vatra_protocol::FieldError;

pub use self::provider::{
    HYBRID_VARIABLE, HybridSettingError, classical_provider, client_provider,
    install_default_provider, server_provider,
};
pub use self::roots::Roots;
use self::verifier::Verifier;

/// Builds a configuration that trusts `roots` and presents no client certificate.
#[must_use]
pub fn client_config(roots: &Roots) -> ClientConfig {
    builder()
        .with_root_certificates(roots.store())
        .with_no_client_auth()
}

/// Builds a configuration that trusts `roots` and presents the certificate chain and private key in `pem`.
///
/// # Errors
/// Fails if `pem` has no private key, or no certificate for that key.
pub fn client_config_with_certificate(
    roots: &Roots,
    pem: &[u8],
) -> Result<ClientConfig, ClientCertificateError> {
    present_certificate(builder().with_root_certificates(roots.store()), pem)
}

/// Returns the certificates in `pem`, skipping malformed sections.
#[must_use]
pub fn parse_certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).flatten().collect()
}

/// The TLS settings for one server, such as the receiver of a sink or an identity provider.
///
/// Without `ca` and `pin`, the system's roots are trusted.
#[derive(Clone, Copy, Default)]
pub struct ServerSettings<'a> {
    /// The only trusted authorities, or the server's self-signed certificate, in PEM format.
    pub ca: Option<&'a str>,
    /// The SHA-256 fingerprint of the only acceptable certificate, in hexadecimal. It takes precedence over `ca`.
    pub pin: Option<&'a str>,
    /// A client certificate and its private key, in PEM format.
    pub certificate: Option<&'a str>,
}

impl ServerSettings<'_> {
    /// Builds the configuration for connections to the server.
    ///
    /// # Errors
    /// Fails with the name of the field if a certificate, key or fingerprint is malformed, or if no root is trusted.
    pub fn client_config(&self) -> Result<ClientConfig, FieldError> {
        self.config_with(self.verifier()?)
    }

    /// Builds the configuration for an HTTP client that reaches the host `server` through the HTTPS proxy at the host
    /// `proxy`. `reqwest` uses one configuration for both, but the proxy is verified against the system's roots.
    ///
    /// # Errors
    /// Fails like [`ServerSettings::client_config`].
    pub fn client_config_with_proxy(
        &self,
        server: &str,
        proxy: &str,
    ) -> Result<ClientConfig, FieldError> {
        // A verifier sees only the name. If the two share it, an exception for the proxy would void the server's pin.
        let is_same_host = server
            .trim_end_matches('.')
            .eq_ignore_ascii_case(proxy.trim_end_matches('.'));
        if is_same_host {
            return self.client_config();
        }

        let verifier = self
            .verifier()?
            .with_proxy(proxy, Verifier::trusting(None)?);
        self.config_with(verifier)
    }

    fn verifier(&self) -> Result<Verifier, FieldError> {
        match self.pin {
            Some(pin) => Verifier::pinned(pin),
            None => Verifier::trusting(self.ca),
        }
    }

    fn config_with(&self, verifier: Verifier) -> Result<ClientConfig, FieldError> {
        let builder = builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        match self.certificate {
            Some(pem) => Ok(present_certificate(builder, pem.as_bytes())?),
            None => Ok(builder.with_no_client_auth()),
        }
    }
}

/// Error returned for an unusable client certificate.
#[derive(Debug, Error)]
pub enum ClientCertificateError {
    /// The text contains no private key.
    #[error(transparent)]
    NoKey(#[from] pem::Error),
    /// The key is unsupported, or the certificate is missing or belongs to another key.
    #[error(transparent)]
    Unusable(#[from] rustls::Error),
}

/// Reports the error for the `certificate` setting of a sink or source.
impl From<ClientCertificateError> for FieldError {
    fn from(error: ClientCertificateError) -> FieldError {
        FieldError::new(
            "certificate",
            format!("is invalid: {error}"),
            "provide a certificate and its private key in PEM format",
        )
    }
}

fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(client_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default TLS versions")
}

fn present_certificate(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    pem: &[u8],
) -> Result<ClientConfig, ClientCertificateError> {
    let chain = parse_certificates(pem);
    let key = PrivateKeyDer::from_pem_slice(pem)?;
    Ok(builder.with_client_auth_cert(chain, key)?)
}
