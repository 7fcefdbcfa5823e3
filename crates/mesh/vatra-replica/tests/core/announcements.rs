//! What a beacon announces in its appended fields: a maintenance window, and addresses for siblings.

use std::net::SocketAddr;

use vatra_protocol::WallMs;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::wire::Window;
use vatra_replica::{Input, ReplicaConfig};

use crate::mesh::Mesh;
use crate::support::*;

const LAN: &str = "10.11.12.13:4100";

/// Links node 0 and node 2 through node 1, over metered links, and waits until the mesh is idle.
fn metered_line(mut nodes: Vec<Node>) -> Mesh {
    for node in &mut nodes {
        node.act([Input::MeteredUplink]);
    }

    let mut mesh = Mesh::with_nodes(nodes, &[(0, 1), (1, 2)]);
    mesh.run_for(250_000);
    mesh
}

/// Returns a node that has the key `index`, and belongs to the site of node 0.
fn sibling(index: u8) -> Node {
    let certificate = NodeCertificate {
        member: code(0),
        ..certificate(index).certificate().clone()
    };
    let config = ReplicaConfig {
        certificate: certificate.sign(&root(0)).expect("names are valid"),
        ..bare(index, charter(MEMBERS))
    };
    Node::with_config(index, config)
}

fn lan_addresses() -> Input {
    Input::Addresses {
        observed: Vec::new(),
        lan: vec![LAN.parse().expect("valid address")],
    }
}

/// Returns the addresses of node 0 that `node` can read, if it takes every node for a sibling.
fn readable(node: &Node) -> Vec<SocketAddr> {
    let mut all = node.replica.addresses(|_| true);
    let (_, addresses) = all.find(|(of, _)| *of == key(0)).expect("a beacon");
    addresses
}

#[test]
fn window_and_its_end_cross_metered_links() {
    let mut mesh = metered_line((0..3).map(Node::new).collect());
    let window = Window {
        until: WallMs(7),
        is_for_site: true,
    };

    for announced in [Some(window), None] {
        mesh.feed(0, Input::Window(announced));

        // A metered link sends one batch a minute.
        for receiver in [1, 2] {
            mesh.run_for(61_000);
            let node = &mesh.nodes[receiver];
            let mut nodes = node.replica.status(node.now).nodes.into_iter();
            let report = nodes.find(|it| it.node == key(0)).and_then(|it| it.window);
            assert_eq!(report.expect("a beacon").window, announced);
        }
    }
}

#[test]
fn only_a_sibling_reads_the_lan_addresses_that_another_member_relays() {
    // The siblings do not know of each other at first.
    let mut nodes = vec![
        sibling(0),
        Node::with_config(1, bare(1, charter(MEMBERS))),
        sibling(2),
    ];
    nodes[0].act([lan_addresses()]);
    let mesh = metered_line(nodes);

    assert_eq!(readable(&mesh.nodes[2]), [LAN.parse().expect("valid")]);
    assert_eq!(readable(&mesh.nodes[1]), []);
}

#[test]
fn beacon_has_no_addresses_for_a_sibling_that_is_linked() {
    let mut nodes = vec![sibling(0), sibling(1)];
    nodes[0].act([lan_addresses()]);
    let mesh = Mesh::with_nodes(nodes, &[(0, 1)]);

    assert_eq!(readable(&mesh.nodes[1]), []);
}
