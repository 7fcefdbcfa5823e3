//! What a node concludes about its own store from the reports of other nodes.

use std::collections::BTreeSet;

use vatra_protocol::{Class, Frontier};

use crate::pair::Pair;
use crate::support::*;

#[test]
fn member_confirms_a_key_only_while_it_is_reachable_and_has_no_more_of_it() {
    let mut pair = Pair::new();
    pair.nodes[1].publish(Class::Routine, 3);
    let log = pair.nodes[1].replica.own_log();
    pair.link();

    let node = &mut pair.nodes[0];
    let unconfirmed = node.replica.unconfirmed(key(1));
    assert_eq!(unconfirmed.ahead, BTreeSet::new());
    assert_eq!(unconfirmed.silent, (2..MEMBERS).map(code).collect());

    node.act([have(1, log, 9)]);
    assert_eq!(node.replica.unconfirmed(key(1)).ahead, [code(1)].into());
    assert_eq!(node.replica.unconfirmed(key(0)).ahead, BTreeSet::new());

    pair.partition();
    let unconfirmed = pair.nodes[0].replica.unconfirmed(key(0));
    assert!(unconfirmed.silent.contains(&code(1)));
}

#[test]
fn linked_member_counts_as_ahead_until_it_has_reported() {
    let mut node = Node::new(0);
    assert!(node.replica.is_isolated());

    node.greet(1, &Frontier::default());
    assert!(!node.replica.is_isolated());
    assert_eq!(node.replica.unconfirmed(key(0)).ahead, [code(1)].into());
}

#[test]
fn node_recovers_only_from_a_peer_that_is_not_recovering() {
    for is_peer_recovering in [false, true] {
        let mut pair = Pair::new();
        let peer = &mut pair.nodes[1];
        peer.replica.set_recovering(peer.now, is_peer_recovering);
        assert!(!pair.nodes[0].replica.has_recovered());

        pair.link();
        assert_eq!(pair.nodes[0].replica.has_recovered(), !is_peer_recovering);
    }
}
