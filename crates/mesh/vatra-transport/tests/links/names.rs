//! Tests of dialling by host name and over IPv6.

use std::net::{Ipv6Addr, SocketAddr};

use vatra_transport::{DialAddress, PeerAddress};

use crate::harness::{Node, config, eventually};

fn name(host: &str, port: u16) -> DialAddress {
    format!("{host}:{port}")
        .parse()
        .expect("valid host name and port")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_name_is_resolved_on_each_dial() {
    let mut a = Node::new(60).await;
    let mut b = Node::new(61).await;
    let a_key = a.key();
    let b_key = b.key();
    a.allow(&[b_key]);
    b.allow(&[a_key]);
    let address = b.mesh.local_address();

    // `localhost` may also resolve to an IPv6 address, on which no node listens.
    a.dial(b_key, name("localhost", address.port()));
    tokio::join!(a.up(b_key), b.up(a_key));
    drop(b);
    a.down(b_key).await;

    let mut b = Node::restart(61, address).await;
    b.allow(&[a_key]);
    tokio::join!(a.up(b_key), b.up(a_key));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresolvable_name_is_reported_without_blocking_other_peers() {
    let mut a = Node::new(62).await;
    let mut b = Node::new(63).await;
    let a_key = a.key();
    let b_key = b.key();
    let lost = crate::harness::identity(64).node();
    a.allow(&[b_key, lost]);
    b.allow(&[a_key]);

    let peer = |node, address| PeerAddress {
        node: Some(node),
        address,
        dial: true,
    };

    // RFC 2606 reserves `.invalid`, so this name never resolves.
    a.mesh.set_peers(vec![
        peer(lost, name("node.invalid", 4100)),
        peer(b_key, b.mesh.local_address().into()),
    ]);
    tokio::join!(a.up(b_key), b.up(a_key));

    let is_reported = || {
        a.mesh
            .failed_dial(lost)
            .is_some_and(|dial| dial.reason.starts_with("failed to resolve node.invalid"))
    };
    eventually("the lookup failure is reported", is_reported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_link_over_ipv6_loopback() {
    let listen = SocketAddr::from((Ipv6Addr::LOCALHOST, 0));
    if std::net::UdpSocket::bind(listen).is_err() {
        println!("skipped: this host has no IPv6");
        return;
    }

    let mut a = Node::new(65).await;
    let mut b = Node::with(config(66, listen)).await;
    let a_key = a.key();
    let b_key = b.key();
    a.allow(&[b_key]);
    b.allow(&[a_key]);
    a.dial(b_key, b.mesh.local_address());
    tokio::join!(a.up(b_key), b.up(a_key));
}
