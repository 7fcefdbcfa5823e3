//! Tests of links over TCP and WebSocket.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};
use vatra_protocol::Lane;
use vatra_transport::{
    DialAddress, FallbackConfig, LinkEvent, MeshConfig, RejectReason, TlsListener, Transport,
};

use crate::harness::{Node, config, ephemeral_address, eventually, identity, text_from};

fn address(transport: Transport, node: &Node) -> DialAddress {
    let suffix = if transport == Transport::WebSocket {
        "/ws"
    } else {
        ""
    };
    format!(
        "/ip4/127.0.0.1/tcp/{}{suffix}",
        node.mesh.local_address().port()
    )
    .parse()
    .expect("valid multiaddr")
}

/// Returns two nodes that are linked over `transport`. The first dials the second.
async fn pair(transport: Transport) -> (Node, Node) {
    let mut a = Node::new(1).await;
    let mut b = Node::new(2).await;
    let a_key = a.key();
    let b_key = b.key();
    a.allow(&[b_key]);
    b.allow(&[a_key]);
    a.dial(b_key, address(transport, &b));
    tokio::join!(a.up(b_key), b.up(a_key));
    assert_eq!(
        [&a, &b].map(|node| node.mesh.links()[0].transport),
        [transport; 2]
    );

    (a, b)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_of_any_size_arrive_in_order_and_close_code_follows() {
    for transport in [Transport::Tcp, Transport::WebSocket] {
        let (mut a, mut b) = pair(transport).await;
        for size in [0, 1, 1_023, 1_024, 70_000, 1 << 20, 1 << 20, 5] {
            let text = "x".repeat(size);
            a.send(b.key(), Lane::Bulk, &text).expect("linked");
            b.send(a.key(), Lane::Flash, &text).expect("linked");
            assert!(text_from(&mut b.events.bulk).await == (Lane::Bulk, text.clone()));
            assert!(text_from(&mut a.events.urgent).await == (Lane::Flash, text));
        }

        b.allow(&[]);
        assert_eq!(
            a.down(b.key()).await,
            "connection closed: the peer does not allow this node's key"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_bulk_lane_does_not_block_flash() {
    let (a, mut b) = pair(Transport::Tcp).await;
    let frame = Bytes::from(vec![7; 700]);

    // The queue stays full once the receiver's buffer and the window are exhausted.
    eventually("the bulk lane is blocked", || {
        let queued = std::iter::repeat_with(|| a.mesh.send(b.key(), Lane::Bulk, frame.clone()))
            .take_while(Result::is_ok);
        queued.count() == 0 && b.mesh.totals().lanes[Lane::Bulk.index()].received_frames > 0
    })
    .await;
    a.send(b.key(), Lane::Flash, "urgent")
        .expect("the flash lane should be empty");
    assert_eq!(text_from(&mut b.events.urgent).await.1, "urgent");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unexpected_and_unknown_keys_are_rejected() {
    let mut a = Node::new(1).await;
    let mut b = Node::new(2).await;
    let expected = identity(3).node();
    a.allow(&[expected, b.key()]);
    b.allow(&[]);
    a.dial(expected, address(Transport::Tcp, &b));

    let event = a.link_event().await;
    assert!(
        matches!(
            event,
            LinkEvent::Rejected {
                reason: RejectReason::WrongKey { .. },
                ..
            }
        ),
        "{event:?}"
    );

    eventually("the failure is recorded", || {
        a.mesh.failed_dial(expected).is_some()
    })
    .await;
    assert!(
        a.mesh
            .failed_dial(expected)
            .is_some_and(|dial| dial.reason.ends_with("the node there has a different key"))
    );

    a.dial(b.key(), address(Transport::WebSocket, &b));
    let event = b.link_event().await;
    assert!(
        matches!(
            event,
            LinkEvent::Rejected {
                reason: RejectReason::NotAllowed,
                ..
            }
        ),
        "{event:?}"
    );
    assert!(a.mesh.links().is_empty() && b.mesh.links().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_only_tcp_links_learns_its_address() {
    let (a, _b) = pair(Transport::Tcp).await;
    eventually("the peer reports the address", || {
        a.mesh.links()[0].seen_at == Some(a.mesh.local_address())
    })
    .await;
}

#[tokio::test]
async fn busy_tls_port_is_reported_without_preventing_start() {
    let occupant = Node::new(1).await;
    let tls_listener = Some(TlsListener {
        address: occupant.mesh.local_address(),
        config: std::sync::Arc::new(|| None),
    });
    let fallback = Some(FallbackConfig {
        tls_listener,
        ..FallbackConfig::default()
    });
    let node = Node::with(MeshConfig {
        fallback,
        ..config(2, ephemeral_address())
    })
    .await;
    assert!(
        node.mesh
            .tcp_listen_error()
            .is_some_and(|error| error.contains("in use"))
    );
}

#[tokio::test]
async fn disabled_fallback_opens_no_tcp_port() {
    let node = Node::with(MeshConfig {
        fallback: None,
        ..config(1, ephemeral_address())
    })
    .await;
    assert!(TcpStream::connect(node.mesh.local_address()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_and_malformed_connections_block_neither_links_nor_new_peers() {
    let (a, mut b) = pair(Transport::Tcp).await;
    let mut streams = Vec::new();
    for number in 0..600_u16 {
        let socket = TcpSocket::new_v4().expect("a free descriptor");
        socket
            .bind(SocketAddr::from(([127, 0, 1, 1 + (number % 3) as u8], 0)))
            .expect("a loopback address");

        let mut stream = socket
            .connect(b.mesh.local_address())
            .await
            .expect("the node should listen");
        let text: &[u8] = [&b""[..], b"GET / HTTP/1.1\r\n", b"hello, who is there?\r\n"]
            [usize::from(number / 3 % 3)];

        // The node may have closed the connection already.
        let _ = stream.write_all(text).await;
        streams.push(stream);
    }

    eventually("rejections are counted", || {
        b.mesh.totals().handshakes_rejected >= 300
    })
    .await;
    let sent = Instant::now();
    a.send(b.key(), Lane::Flash, "urgent").expect("linked");
    assert_eq!(text_from(&mut b.events.urgent).await.1, "urgent");

    let mut c = Node::new(3).await;
    c.allow(&[b.key()]);
    b.allow(&[a.key(), c.key()]);
    c.dial(b.key(), address(Transport::Tcp, &b));
    c.up(b.key()).await;
    assert!(
        sent.elapsed() < Duration::from_secs(10),
        "the peer waited for idle handshakes to time out"
    );
    assert_eq!(b.mesh.totals().links_down, 0);
}
