//! Test of a full mesh of twelve nodes in one process.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use vatra_protocol::{Lane, NodeKey};
use vatra_transport::PeerAddress;

use crate::harness::{Node, TEST_TIMEOUT, eventually};

const NODES: u8 = 12;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twelve_nodes_form_full_mesh_and_exchange_frames() {
    let mut nodes = Vec::new();
    for n in 0..NODES {
        nodes.push(Node::new(200 + n).await);
    }

    let keys: BTreeSet<NodeKey> = nodes.iter().map(Node::key).collect();
    let peers: Vec<PeerAddress> = nodes
        .iter()
        .map(|node| PeerAddress {
            node: Some(node.key()),
            address: node.mesh.local_address().into(),
            dial: true,
        })
        .collect();
    let begun = Instant::now();

    for node in &nodes {
        node.mesh.set_allowed(keys.clone());
        node.mesh.set_peers(peers.clone());
    }

    let others = usize::from(NODES) - 1;
    eventually("every pair of nodes is linked", || {
        nodes.iter().all(|node| node.mesh.links().len() == others)
    })
    .await;
    println!("{NODES} nodes fully linked after {:?}", begun.elapsed());

    // On an overloaded host a link may drop and reconnect, so resend until every node has received from every other.
    let mut senders = vec![BTreeSet::new(); nodes.len()];
    while senders.iter().any(|from| from.len() < others) {
        assert!(
            begun.elapsed() < TEST_TIMEOUT * 2,
            "some nodes did not receive frames from all peers: {senders:?}"
        );

        for node in &nodes {
            for peer in keys.iter().filter(|key| **key != node.key()) {
                let _ = node.send(*peer, Lane::Flash, "here");
            }
        }

        tokio::time::sleep(Duration::from_millis(50)).await;
        for (node, from) in nodes.iter_mut().zip(&mut senders) {
            while node.events.links.try_recv().is_some() {}
            while let Some(frame) = node.events.urgent.try_recv() {
                from.insert(frame.node);
            }
        }
    }

    for (node, from) in nodes.iter().zip(senders) {
        assert_eq!(
            from,
            keys.iter()
                .copied()
                .filter(|key| *key != node.key())
                .collect()
        );
    }
}
