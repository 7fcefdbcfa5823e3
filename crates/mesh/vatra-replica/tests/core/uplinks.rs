//! A site behind a metered uplink: the two links that carry its traffic, and the spare ones (docs/design/gossip.md).

use std::collections::BTreeSet;

use vatra_protocol::Class;
use vatra_protocol::certificate::NodeCertificate;
use vatra_replica::{Input, ReplicaConfig};

use crate::mesh::Mesh;
use crate::support::*;

/// The member whose uplink is metered, and its first node.
const SITE: u8 = 0;

/// Returns a full mesh with one node for each item of `members`.
fn metered_mesh(members: &[u8]) -> Mesh {
    let mut nodes = Vec::new();
    let mut links = Vec::new();
    for (index, &member) in (0..).zip(members) {
        let unsigned = NodeCertificate {
            member: code(member),
            ..certificate(index).certificate().clone()
        };
        let config = ReplicaConfig {
            certificate: unsigned.sign(&root(member)).expect("names are valid"),
            ..bare(index, charter(MEMBERS))
        };

        let mut node = Node::with_config(index, config);
        if member == SITE {
            node.act([Input::MeteredUplink]);
        }
        nodes.push(node);
        links.extend((0..index).map(|other| (other, index)));
    }

    // Beacons cross a metered link only in batches.
    let mut mesh = Mesh::with_nodes(nodes, &links);
    mesh.run_for(120_000);
    mesh
}

/// Returns a mesh in which both peers on the listed links withhold, and the two peers on spare links.
fn mesh_with_hostile_peers() -> (Mesh, [u8; 2]) {
    let mut mesh = metered_mesh(&[SITE, 1, 2, 3, 4]);
    mesh.withholding = BTreeSet::from_iter(mesh.listed_peers(SITE));

    let honest = Vec::from_iter((1..=4).filter(|it| !mesh.withholding.contains(it)));
    (mesh, honest.try_into().expect("two links are spare"))
}

impl Mesh {
    fn node(&self, index: u8) -> &Node {
        &self.nodes[usize::from(index)]
    }

    /// Returns the peers of a node whose metered links are not spare.
    fn listed_peers(&self, index: u8) -> Vec<u8> {
        let mut peers = Vec::new();
        for (peer, role) in self.node(index).replica.link_roles() {
            if !role.is_spare {
                peers.extend((0..MEMBERS).find(|it| key(*it) == peer));
            }
        }
        peers
    }

    fn cut(&mut self, one: u8, other: u8) {
        self.feed(one, Input::LinkDown { peer: key(other) });
        self.feed(other, Input::LinkDown { peer: key(one) });
    }

    fn publish(&mut self, author: u8, class: Class, bytes: usize) {
        let input = Input::Publish {
            token: 0,
            readers: None,
            class,
            changes: vec![vec![1; bytes]],
        };
        self.feed(author, input);
    }

    fn has_last_entry(&self, reader: u8, author: u8) -> bool {
        let log = self.node(author).replica.own_log();
        let seq = self.node(author).height(log) - 1;
        self.node(reader).entries.contains_key(&(log, seq))
    }
}

#[test]
fn listed_links_end_at_two_members() {
    // Whatever the order of the keys, one of these would otherwise give both links to member 1.
    for members in [[SITE, 2, 1, 1], [SITE, 1, 2, 1], [SITE, 1, 1, 2]] {
        let peers = metered_mesh(&members).listed_peers(SITE);

        let mut ends = Vec::from_iter(peers.into_iter().map(|it| members[usize::from(it)]));
        ends.sort_unstable();
        assert_eq!(ends, [1, 2], "{members:?}");
    }
}

#[test]
fn listed_links_start_at_two_nodes_of_the_site() {
    let mesh = metered_mesh(&[SITE, SITE, 1, 2, 3]);

    let counts = [0, 1].map(|node| mesh.listed_peers(node).len());
    assert_eq!(counts, [1, 1]);
}

#[test]
fn spare_links_replace_listed_ones_that_fail() {
    let mut mesh = metered_mesh(&[SITE, 1, 2, 3, 4]);
    let lost = mesh.listed_peers(SITE);
    for &peer in &lost {
        mesh.cut(SITE, peer);
    }

    mesh.run_for(3_000);
    assert_eq!(mesh.listed_peers(SITE).len(), 2);

    mesh.publish(lost[0], Class::Priority, 100);
    mesh.run_for(500);
    assert!(mesh.has_last_entry(SITE, lost[0]));
}

#[test]
fn both_ends_agree_on_the_listed_links() {
    let mesh = metered_mesh(&[SITE, 1, 2, 3, 4]);

    let listed = BTreeSet::from_iter(mesh.listed_peers(SITE));
    let listing = BTreeSet::from_iter((1..=4).filter(|it| mesh.listed_peers(*it) == [SITE]));
    assert_eq!(listed, listing);
}

/// The threat model states these bounds.
#[test]
fn peers_on_both_listed_links_delay_an_entry_only_within_its_bound() {
    let (mut mesh, [honest, _]) = mesh_with_hostile_peers();

    for (author, reader) in [(honest, SITE), (SITE, honest)] {
        for (class, bytes, delay_ms) in [
            (Class::Routine, 100, 15_000),
            (Class::Flash, 1_000, 100),
            (Class::Flash, 10_000, 3_000),
            (Class::FollowUp, 100, 3_000),
        ] {
            mesh.publish(author, class, bytes);
            mesh.run_for(delay_ms);
            assert!(
                mesh.has_last_entry(reader, author),
                "{class:?} of {bytes} bytes from node {author}"
            );

            // The next entry must not benefit from the requests for this one.
            mesh.run_for(20_000);
        }
    }
}

#[test]
fn trickle_on_a_listed_link_holds_a_backlog_up_only_within_its_bound() {
    const INTERVAL_MS: u64 = 5_000;

    // Only more than 2 kB/s counts as progress.
    for (bytes, delay_ms) in [(100, 15_000), (17_000, 1_815_000)] {
        let (mut mesh, [author, _]) = mesh_with_hostile_peers();
        let hostile = mesh.listed_peers(SITE)[0];
        let log = mesh.node(author).replica.own_log();
        let rounds = delay_ms / INTERVAL_MS;
        for _ in 0..rounds + 2 {
            mesh.publish(author, Class::Routine, bytes);
        }

        for seq in 0..rounds {
            let entry = mesh
                .node(author)
                .sent(mesh.node(SITE), hostile, None, &[(log, seq)]);
            mesh.feed(SITE, entry);
            mesh.run_for(INTERVAL_MS);
        }
        assert!(mesh.has_last_entry(SITE, author), "{bytes} bytes");
    }
}

#[test]
fn large_entries_earn_the_listed_links_a_bounded_pause() {
    let (mut mesh, [author, _]) = mesh_with_hostile_peers();
    let hostile = mesh.listed_peers(SITE)[0];
    let log = mesh.node(author).replica.own_log();
    for _ in 0..5 {
        mesh.publish(author, Class::Routine, 60_000);
    }
    mesh.run_for(5_000);

    let deliver = |mesh: &mut Mesh, seqs: std::ops::Range<u64>| {
        let places = Vec::from_iter(seqs.map(|seq| (log, seq)));
        let entries = mesh
            .node(author)
            .sent(mesh.node(SITE), hostile, None, &places);
        mesh.feed(SITE, entries);
    };
    deliver(&mut mesh, 0..4);
    mesh.run_for(23_000);
    assert!(!mesh.has_last_entry(SITE, author), "a pause is no failure");
    mesh.run_for(2_000);
    assert!(mesh.has_last_entry(SITE, author), "the credit is bounded");

    mesh.publish(author, Class::Routine, 60_000);
    mesh.run_for(5_000);
    let height = mesh.node(author).height(log);
    deliver(&mut mesh, height - 1..height);
    mesh.run_for(1_000);
    mesh.publish(author, Class::Routine, 100);
    mesh.run_for(15_000);
    assert!(
        mesh.has_last_entry(SITE, author),
        "the credit ends with its transfer"
    );
}

#[test]
fn flash_entry_of_an_unlinked_author_arrives_over_a_spare_link() {
    let (mut mesh, [author, _]) = mesh_with_hostile_peers();

    // An announcement states a height, so the relay must already have the start of the log.
    mesh.publish(author, Class::Routine, 100);
    mesh.run_for(20_000);
    mesh.cut(SITE, author);
    mesh.run_for(60_000);

    mesh.publish(author, Class::Flash, 100);
    mesh.run_for(8_000);
    assert!(mesh.has_last_entry(SITE, author));
}

#[test]
fn withheld_charter_arrives_over_a_spare_link() {
    let (mut mesh, [honest, _]) = mesh_with_hostile_peers();
    let next = next_epoch(&charter(MEMBERS), MEMBERS, |_| {});

    mesh.feed(
        honest,
        Input::Charter {
            bytes: next.encode(),
        },
    );
    let epoch = |mesh: &Mesh| mesh.node(SITE).replica.trust().charter().current().epoch;

    mesh.run_for(60_000);
    assert_eq!(epoch(&mesh), 1, "the listed links have a head start");

    mesh.run_for(120_000);
    assert_eq!(epoch(&mesh), 2);
}
