//! Tests of two processes that share a key, such as a host and its running clone.

use std::time::{Duration, Instant};

use vatra_transport::LinkEvent;

use crate::harness::{Node, eventually, identity, ordered};

/// Runs with each node as the connection selector (the smaller key).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_key_takeovers_are_damped_and_reported_to_all_nodes() {
    let (smaller, larger) = ordered(70, 71);
    for (peer, shared) in [(smaller, larger), (larger, smaller)] {
        let mut peer = Node::new(peer).await;
        let peer_key = peer.key();
        let shared_key = identity(shared).node();
        peer.allow(&[shared_key]);

        let copies = [Node::new(shared).await, Node::new(shared).await];
        for copy in &copies {
            copy.allow(&[peer_key]);
            copy.dial(peer_key, peer.mesh.local_address());
        }

        let begun = Instant::now();
        let mut addresses = copies.each_ref().map(|copy| copy.mesh.local_address());
        addresses.sort();

        let knows = |node: &Node, is_own: bool| {
            node.mesh.shared_keys().iter().any(|key| {
                let mut holders = key.holders;
                holders.sort();
                key.node == shared_key
                    && key.reported_by.is_some() == is_own
                    && holders == addresses
            })
        };

        eventually("the peer has detected both processes", || {
            knows(&peer, false)
        })
        .await;
        for copy in &copies {
            eventually("both processes have been notified", || knows(copy, true)).await;
        }

        let seconds = begun.elapsed().as_secs_f64();
        let links = peer.mesh.totals().links_up;

        // After successive takeovers, the link is protected for 1, 2 and then at least 3 seconds.
        println!("{links} links in {seconds:.1} s");
        assert!(
            (links as f64) < 4.0 + seconds / 3.0,
            "{links} links in {seconds:.1} s"
        );

        let mut reports = 0;
        while let Some(event) = peer.events.links.try_recv() {
            reports +=
                u32::from(matches!(event, LinkEvent::KeyShared { node, .. } if node == shared_key));
        }
        assert_eq!(reports, 1, "the shared key must be reported only once");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_change_is_not_reported_as_shared_key() {
    let mut peer = Node::new(72).await;
    let mut node = Node::new(73).await;
    let peer_key = peer.key();
    let key = node.key();
    peer.allow(&[key]);

    for _ in 0..2 {
        node.allow(&[peer_key]);
        node.dial(peer_key, peer.mesh.local_address());
        tokio::join!(peer.up(key), node.up(peer_key));
        // Stop without a graceful shutdown, as when a host is moved.
        drop(node);
        node = Node::new(73).await;
        let begun = Instant::now();
        peer.down(key).await;
        assert!(begun.elapsed() < Duration::from_secs(10));
    }

    assert_eq!(peer.mesh.shared_keys(), []);
}
