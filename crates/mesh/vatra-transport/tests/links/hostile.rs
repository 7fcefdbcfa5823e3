//! Tests that an allowed peer that violates the protocol is disconnected without affecting other links.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, SignatureScheme};
use tokio::time::timeout;
use vatra_protocol::{Lane, NodeKey};
use vatra_transport::LinkEvent;

use crate::harness::{Node, TEST_TIMEOUT, ephemeral_address, identity, ordered, pair, text_from};

type Stream = (SendStream, RecvStream);

/// A QUIC peer with a valid key that writes arbitrary streams. Implemented only from docs/reference/protocol.md.
struct Hostile {
    connection: Connection,
    _endpoint: Endpoint,
}

impl Hostile {
    async fn dial(seed: u8, target: &Node) -> Hostile {
        let secret = [&hex("302e020100300506032b657004220420")[..], &[seed; 32]].concat();
        let presented = [
            &hex("302a300506032b6570032100")[..],
            identity(seed).node().as_bytes(),
        ]
        .concat();

        let signer =
            ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(secret)).expect("valid key");
        let key = Arc::new(CertifiedKey::new(
            vec![CertificateDer::from(presented)],
            signer,
        ));
        #[expect(
            deprecated,
            reason = "ring is our only provider, although it has no post-quantum key exchange"
        )]
        let mut tls =
            rustls::ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
                .with_protocol_versions(&[&rustls::version::TLS13])
                .expect("TLS 1.3")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AcceptAnyServer))
                .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
        tls.alpn_protocols = vec![b"vatra".to_vec()];

        let config = ClientConfig::new(Arc::new(
            QuicClientConfig::try_from(tls).expect("provider should support QUIC"),
        ));
        let endpoint = Endpoint::client(ephemeral_address()).expect("a free port");
        let connecting = endpoint
            .connect_with(config, target.mesh.local_address(), "node")
            .expect("valid address");
        Hostile {
            connection: connecting
                .await
                .expect("handshake should succeed with a valid key"),
            _endpoint: endpoint,
        }
    }

    async fn open(&mut self, bytes: &[u8]) -> Option<Stream> {
        let (mut send, receive) = self.connection.open_bi().await.ok()?;
        send.write_all(bytes).await.ok()?;
        Some((send, receive))
    }

    async fn until_closed(&mut self) {
        timeout(TEST_TIMEOUT, self.connection.closed())
            .await
            .expect("connection should be closed in time");
    }
}

fn hex(text: &str) -> Vec<u8> {
    let digits = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex digits");
    (0..text.len()).step_by(2).map(digits).collect()
}

/// Verifier that accepts any server.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        unreachable!("QUIC uses only TLS 1.3")
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

fn hello(version: u16, lane: u8) -> Vec<u8> {
    [&4_u32.to_le_bytes()[..], &version.to_le_bytes(), &[lane, 0]].concat()
}

/// Runs `misbehave` against a node that also has an honest link, with the node in each connection selection role.
/// Asserts that only the hostile connection is closed.
async fn check(seed: u8, misbehave: impl AsyncFn(&mut Hostile) -> Vec<Stream>) {
    let (smaller, larger) = ordered(seed, seed + 1);
    for (own, hostile_seed) in [(smaller, larger), (larger, smaller)] {
        let (mut node, mut honest) = pair(own, seed + 2).await;
        let hostile_key: NodeKey = identity(hostile_seed).node();
        node.allow(&[honest.key(), hostile_key]);
        let mut hostile = Hostile::dial(hostile_seed, &node).await;
        let streams = misbehave(&mut hostile).await;
        hostile.until_closed().await;
        drop(streams);

        assert_eq!(
            node.mesh.totals().links_up,
            1,
            "only the honest link may come up"
        );
        assert_eq!(node.events.links.try_recv(), None);
        let node_key = node.key();
        let honest_key = honest.key();
        node.send(honest_key, Lane::Flash, "still").expect("linked");
        assert_eq!(text_from(&mut honest.events.urgent).await.1, "still");
        honest.send(node_key, Lane::Flash, "here").expect("linked");
        assert_eq!(text_from(&mut node.events.urgent).await.1, "here");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_mismatch_closes_connection_and_tells_both_sides() {
    let (smaller, larger) = ordered(140, 141);
    for (own, later_seed) in [(smaller, larger), (larger, smaller)] {
        let (mut node, mut honest) = pair(own, 142).await;
        node.allow(&[honest.key(), identity(later_seed).node()]);
        let mut later = Hostile::dial(later_seed, &node).await;
        let (_send, mut receive) = later.open(&hello(2, 0)).await.expect("open connection");

        let mut response = [0; 8];
        timeout(TEST_TIMEOUT, receive.read_exact(&mut response))
            .await
            .expect("the response should arrive in time")
            .expect("the response should precede the close");
        assert_eq!(response[..], hello(1, 0)[..]);
        later.until_closed().await;

        let LinkEvent::Rejected { reason, .. } = node.link_event().await else {
            panic!("the mismatch should be reported");
        };
        assert_eq!(
            reason.to_string(),
            "incompatible framing versions: this node uses version 1, and the peer version 2; upgrade the older node"
        );

        assert_eq!(node.mesh.totals().links_up, 1);
        node.send(honest.key(), Lane::Flash, "still")
            .expect("linked");
        assert_eq!(text_from(&mut honest.events.urgent).await.1, "still");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_lane_closes_connection() {
    check(143, async |hostile| {
        hostile.open(&hello(1, 99)).await.into_iter().collect()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_lane_closes_connection() {
    check(146, async |hostile| {
        let first = hostile.open(&hello(1, 0)).await;
        let second = hostile.open(&hello(1, 0)).await;
        first.into_iter().chain(second).collect()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_streams_close_connection() {
    check(149, async |hostile| {
        let mut streams = Vec::new();
        for lane in 0..7 {
            // The connection may already be closed when the last stream is opened.
            streams.extend(hostile.open(&hello(1, lane % 6)).await);
        }
        streams
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_hello_closes_connection() {
    check(152, async |hostile| {
        hostile
            .open(&u32::MAX.to_le_bytes())
            .await
            .into_iter()
            .collect()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_without_streams_times_out() {
    check(155, async |_| Vec::new()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_before_link_is_up_are_not_delivered() {
    check(158, async |hostile| {
        let frame = [&hello(1, 1)[..], &3_u32.to_le_bytes(), b"bad"].concat();
        let mut streams: Vec<Stream> = hostile.open(&frame).await.into_iter().collect();
        // Only one lane is opened, so the link never comes up.
        if let Some((_, receive)) = streams.first_mut() {
            let mut response = [0; 8];
            let _ = timeout(Duration::from_secs(1), receive.read_exact(&mut response)).await;
        }
        streams
    })
    .await;
}
