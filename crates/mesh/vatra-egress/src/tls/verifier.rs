//! Verification of a server by a certificate authority, by its self-signed certificate, or by a pinned fingerprint.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use vatra_protocol::{FieldError, Sha256};

use super::{Roots, client_provider, parse_certificates};

#[derive(Debug)]
enum Trust {
    /// The SHA-256 fingerprint of the only acceptable certificate.
    Pin([u8; 32]),
    /// The usual verification, and the certificates that the settings name as roots.
    Roots(Arc<WebPkiServerVerifier>, Vec<CertificateDer<'static>>),
}

#[derive(Debug)]
pub(super) struct Verifier {
    trust: Trust,
    /// The host of a proxy, to which `trust` does not apply, and its verifier.
    proxy: Option<(String, Box<Verifier>)>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    /// Creates a verifier that accepts only the certificate with the SHA-256 fingerprint `pin`.
    pub(super) fn pinned(pin: &str) -> Result<Verifier, FieldError> {
        let mut fingerprint = [0; 32];
        if hex::decode_to_slice(pin.replace(':', ""), &mut fingerprint).is_err() {
            return Err(FieldError::new(
                "pin",
                "is not a SHA-256 fingerprint",
                "use the 64 hexadecimal digits that `openssl x509 -noout -fingerprint -sha256` prints",
            ));
        }

        Ok(Verifier {
            trust: Trust::Pin(fingerprint),
            proxy: None,
            provider: client_provider(),
        })
    }

    /// Creates a verifier that trusts the certificates in `ca`, or else the system's roots.
    pub(super) fn trusting(ca: Option<&str>) -> Result<Verifier, FieldError> {
        let roots = match ca {
            Some(pem) => Roots::from_pem(pem.as_bytes()),
            None => Roots::system(),
        };
        let Ok(verifier) =
            WebPkiServerVerifier::builder_with_provider(roots.store(), client_provider()).build()
        else {
            let problem = match ca {
                Some(_) => "contains no usable certificate",
                None => "is required: this host trusts no CA",
            };
            return Err(FieldError::new(
                "ca",
                problem,
                "provide the receiver's CA certificate in PEM format",
            ));
        };

        let named = parse_certificates(ca.unwrap_or_default().as_bytes());
        Ok(Verifier {
            trust: Trust::Roots(verifier, named),
            proxy: None,
            provider: client_provider(),
        })
    }

    /// Leaves the certificates of `host` to `verifier`.
    pub(super) fn with_proxy(self, host: &str, verifier: Verifier) -> Verifier {
        Verifier {
            proxy: Some((host.to_owned(), Box::new(verifier))),
            ..self
        }
    }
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
        if let Some((host, proxy)) = &self.proxy
            && name.to_str().eq_ignore_ascii_case(host)
        {
            return proxy.verify_server_cert(certificate, intermediates, name, ocsp, now);
        }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_and_proxy_are_each_verified_by_their_own_rule() {
        let pinned = |certificate: &str| {
            Verifier::pinned(&hex::encode(Sha256::digest(certificate))).unwrap()
        };
        let verifier = pinned("server").with_proxy("proxy.example", pinned("proxy"));
        let accepts = |host: &str, certificate: &str| {
            let certificate = CertificateDer::from(certificate.as_bytes());
            let name = ServerName::try_from(host).unwrap();
            let now = UnixTime::now();
            verifier
                .verify_server_cert(&certificate, &[], &name, &[], now)
                .is_ok()
        };

        assert!(accepts("soar.example", "server") && !accepts("soar.example", "proxy"));
        assert!(accepts("proxy.example", "proxy") && !accepts("proxy.example", "server"));
    }
}
