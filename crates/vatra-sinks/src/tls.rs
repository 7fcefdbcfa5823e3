//! TLS client configuration: the receiver is verified by a certificate authority, by its self-signed certificate, or by
//! a pinned fingerprint.

use std::error::Error;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use sha2::{Digest as _, Sha256};
use vatra_model::draft::DraftError;

#[derive(Debug)]
enum Trust {
    /// The SHA-256 fingerprint of the only acceptable certificate.
    Pin([u8; 32]),
    /// The usual verification, and the certificates that the sink names as its roots.
    Roots(Arc<WebPkiServerVerifier>, Vec<CertificateDer<'static>>),
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    provider: Arc<CryptoProvider>,
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .flatten()
        .collect()
}

/// Builds a TLS client configuration from the sink settings of the same names. Without `ca` and `pin`, it trusts the system's roots.
///
/// # Errors
/// Fails if a certificate, key or fingerprint is malformed.
pub fn client_config(
    ca: Option<&str>,
    pin: Option<&str>,
    certificate: Option<&str>,
) -> Result<Arc<ClientConfig>, DraftError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let trust = if let Some(pin) = pin {
        let mut fingerprint = [0; 32];
        hex::decode_to_slice(pin.replace(':', ""), &mut fingerprint).map_err(|_| {
            let remedy = "use the 64 hexadecimal digits that `openssl x509 -noout -fingerprint -sha256` prints";
            DraftError::new("pin", "is not a SHA-256 fingerprint", remedy)
        })?;
        Trust::Pin(fingerprint)
    } else {
        let (mut roots, named) = (RootCertStore::empty(), ca.map(certificates));
        roots.add_parsable_certificates(
            named
                .clone()
                .unwrap_or_else(|| rustls_native_certs::load_native_certs().certs),
        );
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
        let verifier = verifier.map_err(|_| {
            let remedy = "provide the receiver's CA certificate in PEM format";
            DraftError::new("ca", "contains no usable certificate", remedy)
        })?;
        Trust::Roots(verifier, named.unwrap_or_default())
    };
    let build = || -> Result<ClientConfig, Box<dyn Error>> {
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier { trust, provider }));
        Ok(match certificate {
            Some(pem) => builder.with_client_auth_cert(
                certificates(pem),
                PrivateKeyDer::from_pem_slice(pem.as_bytes())?,
            )?,
            None => builder.with_no_client_auth(),
        })
    };
    build().map(Arc::new).map_err(|error| {
        let remedy = "provide a certificate and its private key in PEM format";
        DraftError::new("certificate", format!("is invalid: {error}"), remedy)
    })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.trust {
            Trust::Pin(pin) if Sha256::digest(certificate)[..] == pin[..] => {
                Ok(ServerCertVerified::assertion())
            }
            Trust::Pin(_) => Err(rustls::Error::General(
                "the certificate does not match the pin".to_owned(),
            )),
            Trust::Roots(verifier, named) => {
                match verifier.verify_server_cert(certificate, intermediates, name, ocsp, now) {
                    // `openssl req -x509` marks its certificate as a CA. webpki rejects that for a server, with this
                    // error, after it has checked the dates.
                    Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                        if named.iter().any(|root| root[..] == certificate[..]) =>
                    {
                        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                        Ok(ServerCertVerified::assertion())
                    }
                    result => result,
                }
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
