//! Tests of spare links that share an uplink.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use vatra_transport::{PeerAddress, PeerSet, UplinkRole};

use crate::harness::{Node, Relay, eventually};

/// A node behind an uplink, which has dialled three peers and has only spare links.
struct Site {
    node: Node,
    peers: Vec<(Node, Relay)>,
}

impl Site {
    async fn new() -> Site {
        let role = |is_local| UplinkRole {
            is_spare: true,
            is_local,
            member: "UA".parse().expect("valid code"),
        };
        let node = Node::new(1).await;
        let mut peers = Vec::new();
        let mut addresses = Vec::new();
        let mut roles = BTreeMap::new();
        for seed in 2..5 {
            let peer = Node::new(seed).await;
            let relay = Relay::to(peer.mesh.local_address()).await;
            peer.allow(&[node.key()]);
            peer.mesh
                .set_uplink_roles([(node.key(), role(false))].into());
            addresses.push(PeerAddress {
                node: Some(peer.key()),
                address: relay.address.into(),
                dial: true,
            });
            roles.insert(peer.key(), role(true));
            peers.push((peer, relay));
        }
        node.mesh.set_allowed(roles.keys().copied().collect());
        node.mesh.set_peers(addresses);
        node.mesh.set_uplink_roles(roles);

        eventually("the links are idle", || {
            let mut links = node.mesh.links();
            links.retain(|link| link.since.elapsed().is_ok_and(|up| up.as_secs() >= 4));
            links.len() == 3
        })
        .await;
        Site { node, peers }
    }

    /// Cuts or restores the uplink, and returns the time until all links have followed.
    async fn set_cut(&self, is_cut: bool) -> Duration {
        let begun = Instant::now();
        for (_, relay) in &self.peers {
            relay.lose(is_cut, is_cut);
        }

        let expected = if is_cut { 0 } else { self.peers.len() };
        eventually("the links follow the uplink", || {
            self.node.mesh.links().len() == expected
        })
        .await;
        begun.elapsed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_only_spare_links_detects_outage_promptly() {
    let site = Site::new().await;
    let detected = site.set_cut(true).await;

    // A drop-out of 3 s is no outage.
    assert!((4..7).contains(&detected.as_secs()), "{detected:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spare_link_outlives_the_other_links_of_its_uplink() {
    let site = Site::new().await;
    let mesh = &site.node.mesh;
    let links_down = mesh.totals().links_down;
    let newest = mesh
        .links()
        .into_iter()
        .max_by_key(|link| link.link)
        .expect("linked");
    for (peer, relay) in &site.peers {
        let is_lost = peer.key() != newest.node;
        relay.lose(is_lost, is_lost);
    }

    eventually("two links are lost", || {
        mesh.totals().links_down >= links_down + 2
    })
    .await;
    assert_eq!(
        Vec::from_iter(mesh.links().iter().map(|link| link.link)),
        [newest.link]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn briefly_promoted_links_are_paced_after_outage() {
    let site = Site::new().await;
    site.node.mesh.set_uplink_roles(BTreeMap::new());
    site.set_cut(true).await;

    let restored = site.set_cut(false).await;
    assert!((6..15).contains(&restored.as_secs()), "{restored:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_are_not_paced_after_drill() {
    let site = Site::new().await;
    for (peer, _) in &site.peers {
        peer.mesh.cut(PeerSet::All);
    }
    eventually("the links are cut", || site.node.mesh.links().is_empty()).await;
    for (peer, _) in &site.peers {
        peer.mesh.heal(PeerSet::All);
    }

    let restored = site.set_cut(false).await;
    assert!(restored < Duration::from_secs(5), "{restored:?}");
}
