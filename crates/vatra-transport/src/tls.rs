//! TLS 1.3 between nodes: both ends show their node keys as raw public keys (RFC 7250). There are no certificates, so
//! there are no dates, names or authorities to check.

use std::sync::{Arc, OnceLock};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
};
use vatra_model::NodeKey;

use crate::identity::{Identity, node_of};

/// What both ends say that they speak (RFC 7301). Versions are told in the hello of each stream, so that an end of another
/// one can be told so.
const PROTOCOL: &[u8] = b"vatra";

/// What a dial expects to find, and found.
#[derive(Debug)]
pub(crate) struct Expected {
    own: NodeKey,
    node: Option<NodeKey>,
    found: OnceLock<NodeKey>,
}

impl Expected {
    pub(crate) fn new(own: NodeKey, node: Option<NodeKey>) -> Arc<Expected> {
        Arc::new(Expected { own, node, found: OnceLock::new() })
    }

    /// The key that the other end has proven, expected or not.
    pub(crate) fn found(&self) -> Option<NodeKey> {
        self.found.get().copied()
    }
}

/// The TLS side of those who connect to us. Any sound key gets through the handshake, and no further unless it may link.
pub(crate) fn server_config(identity: &Identity) -> Arc<QuicServerConfig> {
    let provider = Arc::new(ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has suites of TLS 1.3")
        .with_client_cert_verifier(Arc::new(AnyNode(provider.signature_verification_algorithms)))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(identity.key())));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    // Each connection proves its key anew.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config.try_into().expect("the provider has the suite that QUIC begins with"))
}

/// The TLS side of one dial. The handshake fails before the other end takes us in, unless it shows what is expected.
pub(crate) fn client_config(
    identity: &Identity,
    provider: &Arc<CryptoProvider>,
    expected: Arc<Expected>,
) -> Arc<QuicClientConfig> {
    let algorithms = provider.signature_verification_algorithms;
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has suites of TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ThatNode { expected, algorithms }))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(identity.key())));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Arc::new(config.try_into().expect("the provider has the suite that QUIC begins with"))
}

/// The node at the other end of a connection, as the handshake has proven it.
pub(crate) fn peer_of(connection: &quinn::Connection) -> Option<NodeKey> {
    let shown = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    node_of(shown.first()?)
}

fn verify(
    message: &[u8],
    key: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(&key[..]), signature, algorithms)
}

fn no_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::PeerIncompatible(PeerIncompatible::Tls13RequiredForQuic))
}

/// Lets any sound node key through.
#[derive(Debug)]
struct AnyNode(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyNode {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        node_of(key).ok_or(CertificateError::BadEncoding)?;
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

/// Lets the expected node through.
#[derive(Debug)]
struct ThatNode {
    expected: Arc<Expected>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ThatNode {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        node_of(key).ok_or(CertificateError::BadEncoding)?;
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
        let node = node_of(key).ok_or(CertificateError::BadEncoding)?;
        let Expected { own, node: expected, found } = &*self.expected;
        found.get_or_init(|| node);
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
