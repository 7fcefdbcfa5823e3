//! Tests that an allowed peer that violates the protocol is disconnected without affecting other links, and that a peer
//! with other lanes is not.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, RecvStream, SendStream};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, SignatureScheme};
use tokio::time::timeout;
use vatra_protocol::{Lane, NodeKey};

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
            aws_lc_rs::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(secret)).expect("valid key");
        let key = Arc::new(CertifiedKey::new(
            vec![CertificateDer::from(presented)],
            signer,
        ));
        let mut tls =
            rustls::ClientConfig::builder_with_provider(vatra_egress::tls::client_provider())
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

/// Returns the frame that opens `lane`, from a peer that has `lanes` lanes.
fn hello(lane: u8, lanes: u8) -> Vec<u8> {
    vec![4, 0, 0, 0, 1, 0, lane, lanes]
}

fn frame(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_le_bytes()[..], text.as_bytes()].concat()
}

/// Reads the frame that starts a stream or responds to its hello.
async fn first_frame(stream: &mut RecvStream) -> Vec<u8> {
    let read = async {
        let mut length = [0; 4];
        stream.read_exact(&mut length).await?;
        let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
        stream.read_exact(&mut bytes).await.map(|()| bytes)
    };
    timeout(TEST_TIMEOUT, read)
        .await
        .expect("the frame should arrive in time")
        .expect("the stream should be open")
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
async fn peer_with_more_lanes_links_and_only_the_unknown_lane_is_rejected() {
    let (smaller, larger) = ordered(140, 141);
    for (own, later_seed) in [(smaller, larger), (larger, smaller)] {
        let mut node = Node::new(own).await;
        let later_key = identity(later_seed).node();
        node.allow(&[later_key]);
        let mut later = Hostile::dial(later_seed, &node).await;

        let mut streams = Vec::new();
        for lane in 0..12 {
            let bytes = [hello(lane, 12), frame("first")].concat();
            let (send, mut receive) = later.open(&bytes).await.expect("open connection");
            let response = first_frame(&mut receive).await;
            assert_eq!(response[..4], [1, 0, lane, u8::from(lane < 8)]);
            streams.push((send, receive));
        }
        node.up(later_key).await;

        let (control, _) = &mut streams[0];
        control.write_all(&frame("second")).await.expect("linked");
        assert_eq!(text_from(&mut node.events.control).await.1, "first");
        assert_eq!(text_from(&mut node.events.control).await.1, "second");

        later.connection.close(77_u8.into(), &[]);
        let reason = node.down(later_key).await;
        assert!(reason.contains("with code 77"), "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_with_only_the_control_lane_exchanges_frames() {
    let (smaller, larger) = ordered(143, 144);
    for (own, other_seed) in [(smaller, larger), (larger, smaller)] {
        let mut node = Node::new(own).await;
        let other_key = identity(other_seed).node();
        node.allow(&[other_key]);
        let mut other = Hostile::dial(other_seed, &node).await;

        let _control = other.open(&[hello(0, 1), frame("yours")].concat()).await;
        node.up(other_key).await;
        assert_eq!(text_from(&mut node.events.control).await.1, "yours");

        node.send(other_key, Lane::Control, "mine").expect("linked");
        let (_send, mut receive) = other.connection.accept_bi().await.expect("linked");
        assert_eq!(first_frame(&mut receive).await[..4], [1, 0, 0, 8]);
        assert_eq!(first_frame(&mut receive).await, b"mine");

        let lanes = node.mesh.links()[0].lanes;
        assert!(lanes[1..].iter().all(|lane| lane.sent_frames == 0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_lane_closes_connection() {
    check(146, async |hostile| {
        let first = hostile.open(&hello(1, 8)).await;
        let second = hostile.open(&hello(1, 8)).await;
        first.into_iter().chain(second).collect()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_streams_close_connection() {
    check(149, async |hostile| {
        let mut streams = Vec::new();
        for lane in 0..=Lane::COUNT_MAX as u8 {
            streams.extend(hostile.open(&hello(100 + lane, 8)).await);
        }

        // The setup timeout would also close the connection, but with another code.
        let closed = hostile.connection.closed().await;
        let is_violation = matches!(
            &closed,
            ConnectionError::ApplicationClosed(close) if close.error_code == 4_u8.into()
        );
        assert!(is_violation, "{closed}");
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
        let bytes = [hello(1, 8), frame("bad")].concat();
        let mut streams: Vec<Stream> = hostile.open(&bytes).await.into_iter().collect();
        // The control lane is not opened, so the link never comes up.
        if let Some((_, receive)) = streams.first_mut() {
            let mut response = [0; 8];
            let _ = timeout(Duration::from_secs(1), receive.read_exact(&mut response)).await;
        }
        streams
    })
    .await;
}
