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

use crate::identity::{Identity, decode_raw_key};

/// What both ends say that they speak (RFC 7301). Versions are told in the hello of each stream, so that an end of another
/// one can be told so.
const ALPN: &[u8] = b"vatra";

/// What a dial expects to find, and found.
#[derive(Debug)]
pub(crate) struct KeyExpectation {
    own: NodeKey,
    node: Option<NodeKey>,
    proven_key: OnceLock<NodeKey>,
}

impl KeyExpectation {
    pub(crate) fn new(own: NodeKey, node: Option<NodeKey>) -> Arc<KeyExpectation> {
        Arc::new(KeyExpectation { own, node, proven_key: OnceLock::new() })
    }

    /// The key that the other end has proven, expected or not.
    pub(crate) fn proven_key(&self) -> Option<NodeKey> {
        self.proven_key.get().copied()
    }
}

/// The TLS side of those who connect to us. Any sound key gets through the handshake, and no further unless it may link.
pub(crate) fn server_config(identity: &Identity) -> Arc<QuicServerConfig> {
    let provider = Arc::new(ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("the ring provider supports TLS 1.3")
        .with_client_cert_verifier(Arc::new(AnyKeyVerifier(provider.signature_verification_algorithms)))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(identity.key())));
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Each connection proves its key anew.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config.try_into().expect("the ring provider has QUIC's initial cipher suite"))
}

/// The TLS side of one dial. The handshake fails before the other end takes us in, unless it shows what is expected.
pub(crate) fn client_config(
    identity: &Identity,
    provider: &Arc<CryptoProvider>,
    expected: Arc<KeyExpectation>,
) -> Arc<QuicClientConfig> {
    let algorithms = provider.signature_verification_algorithms;
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("the ring provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ExpectedKeyVerifier { expected, algorithms }))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(identity.key())));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Arc::new(config.try_into().expect("the ring provider has QUIC's initial cipher suite"))
}

/// The node at the other end of a connection, as the handshake has proven it.
pub(crate) fn peer_key(connection: &quinn::Connection) -> Option<NodeKey> {
    let presented = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    decode_raw_key(presented.first()?)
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

/// Lets the expected node through.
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
        let KeyExpectation { own, node: expected, proven_key } = &*self.expected;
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
