//! Mutual TLS 1.3 authentication with node keys as raw public keys (RFC 7250).
//!
//! No certificates are used, so there are no validity periods, names or certificate authorities to verify.

use std::sync::{Arc, OnceLock};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};
use vatra_egress::tls::{classical_provider, server_provider};
use vatra_protocol::NodeKey;

use crate::identity::{Identity, decode_raw_key};

/// ALPN protocol id (RFC 7301). It has no version: versions are exchanged in each stream's hello, so that a mismatch
/// can be reported.
const ALPN: &[u8] = b"vatra";

/// The key that a dial expects, and the key that the peer actually proved.
#[derive(Debug)]
pub(crate) struct KeyExpectation {
    own: NodeKey,
    node: Option<NodeKey>,
    proven_key: OnceLock<NodeKey>,
}

impl KeyExpectation {
    pub(crate) fn new(own: NodeKey, node: Option<NodeKey>) -> Arc<KeyExpectation> {
        Arc::new(KeyExpectation {
            own,
            node,
            proven_key: OnceLock::new(),
        })
    }

    /// Returns the key that the peer proved, whether or not it was the expected one.
    pub(crate) fn proven_key(&self) -> Option<NodeKey> {
        self.proven_key.get().copied()
    }
}

/// Builds the TLS configuration for incoming connections. Any valid key completes the handshake, and admission is
/// checked afterwards.
pub(crate) fn server_config(identity: &Identity) -> Arc<QuicServerConfig> {
    let provider = server_provider();
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .with_client_cert_verifier(Arc::new(AnyKeyVerifier(
            provider.signature_verification_algorithms,
        )))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
            identity.key(),
        )));
    config.alpn_protocols = vec![ALPN.to_vec()];

    // Disable session resumption, so that every connection proves its key.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;

    Arc::new(
        config
            .try_into()
            .expect("the provider has QUIC's initial cipher suite"),
    )
}

/// Builds the TLS configuration for one dial. If the peer's key is not the expected one, the handshake fails before the
/// peer accepts the connection.
pub(crate) fn client_config(
    identity: &Identity,
    expected: Arc<KeyExpectation>,
) -> Arc<QuicClientConfig> {
    // The hybrid key exchange slows the heal of a jammed or satellite link (docs/design/transport.md).
    let provider = classical_provider();
    let algorithms = provider.signature_verification_algorithms;
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ExpectedKeyVerifier {
            expected,
            algorithms,
        }))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
            identity.key(),
        )));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();

    Arc::new(
        config
            .try_into()
            .expect("the provider has QUIC's initial cipher suite"),
    )
}

/// Returns the node key that the peer proved in the handshake.
pub(crate) fn peer_key(connection: &quinn::Connection) -> Option<NodeKey> {
    let presented = connection
        .peer_identity()?
        .downcast::<Vec<CertificateDer<'static>>>()
        .ok()?;
    decode_raw_key(presented.first()?)
}

fn verify(
    message: &[u8],
    key: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(
        message,
        &SubjectPublicKeyInfoDer::from(&key[..]),
        signature,
        algorithms,
    )
}

fn no_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::PeerIncompatible(
        PeerIncompatible::Tls13RequiredForQuic,
    ))
}

/// Client verifier that accepts any valid node key.
#[derive(Debug)]
struct AnyKeyVerifier(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        decode_raw_key(key).ok_or(CertificateError::BadEncoding)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify(message, key, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// Server verifier that accepts only the expected key (or any key if none is expected), and never this node's own key.
#[derive(Debug)]
struct ExpectedKeyVerifier {
    expected: Arc<KeyExpectation>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ExpectedKeyVerifier {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The key is compared with the expected one in `verify_tls13_signature`, once the peer has proven it.
        decode_raw_key(key).ok_or(CertificateError::BadEncoding)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let proven = verify(message, key, signature, &self.algorithms)?;
        let node = decode_raw_key(key).ok_or(CertificateError::BadEncoding)?;
        let KeyExpectation {
            own,
            node: expected,
            proven_key,
        } = &*self.expected;

        // Record the key only after the signature has been verified, so that a reported key is always authentic.
        proven_key.get_or_init(|| node);
        if node == *own || expected.is_some_and(|expected| expected != node) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }

        Ok(proven)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
