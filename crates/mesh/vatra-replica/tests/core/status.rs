//! Status reports on links, reachability and replication lag.

use vatra_protocol::wire::{Beacon, Hello, Message, Neighbour, SignedBeacon, Uplink};
use vatra_protocol::{Class, Frontier, LogId, MonoMs, Seq};
use vatra_replica::{Cost, Effect, Input, MemberLag};

use crate::support::*;

#[test]
fn member_status_reports_link_state_and_unlink_time() {
    let mut node = Node::new(0);
    let lag = |node: &Node| node.replica.status(node.now).behind[&code(1)];
    assert!(!lag(&node).linked, "there has been no link yet");
    assert_eq!(
        lag(&node).unlinked_since,
        None,
        "there has been no link yet"
    );

    node.greet(1, &Frontier::default());
    node.run_for(5_000);
    assert!(
        lag(&node).linked && lag(&node).reachable,
        "{:?}",
        lag(&node)
    );

    node.act([Input::LinkDown { peer: key(1) }]);
    let ended = node.now.mono;
    node.run_for(5_000);
    assert!(!lag(&node).linked);
    assert_eq!(lag(&node).unlinked_since, Some(ended));
    assert_eq!(ended, MonoMs(1_005_000));

    node.greet(1, &Frontier::default());
    assert!(lag(&node).linked);
    assert_eq!(lag(&node).unlinked_since, None);
}

/// When a node fails, the topology keeps paths to it until its other neighbours notice.
#[test]
fn unlinked_peer_is_reachable_only_after_relayed_beacon() {
    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let relay = |node: &mut Node, peer: u8, of: u8, counter: u64, links: &[u8]| {
        let neighbours = links
            .iter()
            .map(|to| Neighbour {
                node: key(*to),
                rtt_ms: 20,
                cost: 1,
            })
            .collect();
        let certificate = Some(certificate(of).encode());
        let beacon = Beacon {
            counter,
            neighbours,
            certificate,
            ..bare_beacon(node.now.wall, of)
        };

        let checked = node
            .replica
            .trust()
            .check_beacon(SignedBeacon::sign(&beacon, &secret(of)))
            .expect("beacon is valid");
        node.act([Input::Beacon {
            peer: key(peer),
            beacon: Box::new(checked.expect("node is known")),
        }]);
        node.run_for(1_000);
    };

    let is_reachable = |node: &Node| {
        let nodes = node.replica.status(node.now).nodes;
        nodes
            .iter()
            .any(|other| other.node == key(1) && other.reachable)
    };

    relay(&mut node, 1, 1, 101, &[0, 2]);
    relay(&mut node, 2, 2, 101, &[0, 1]);
    assert!(is_reachable(&node));

    node.act([Input::LinkDown { peer: key(1) }]);
    node.run_for(1_000);
    assert!(
        !is_reachable(&node),
        "no beacon has been relayed since the link ended"
    );

    relay(&mut node, 2, 1, 102, &[2]);
    assert!(is_reachable(&node));

    relay(&mut node, 2, 2, 102, &[0]);
    assert!(!is_reachable(&node), "the other peer has lost its link too");
}

#[test]
fn lag_reports_catch_up_eta() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 199);
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());

    let lag = |node: &Node| node.replica.status(node.now).behind[&code(9)];
    for second in 0..4 {
        let ids: Vec<_> = (second * 25..second * 25 + 25)
            .map(|seq| (log, seq))
            .collect();
        let input = writer.sent(&node, 1, Some(7), &ids);
        node.act([input, have(1, log, 200)]);
        node.run_for(1_000);
    }

    // 100 of 200 entries arrived in four seconds.
    assert_eq!(lag(&node).entries, 100, "{:?}", lag(&node));
    assert_eq!(lag(&node).eta_ms, Some(4_000), "{:?}", lag(&node));
    assert!(lag(&node).behind_ms >= 3_000, "{:?}", lag(&node));

    node.run_for(60_000);
    assert_eq!(lag(&node).eta_ms, None, "no entries have arrived recently");

    let ids: Vec<_> = (100..200).map(|seq| (log, seq)).collect();
    let input = writer.sent(&node, 1, Some(8), &ids);
    node.act([input]);
    assert_eq!(lag(&node).entries, 0);
    assert_eq!(lag(&node).eta_ms, None);
    assert_eq!(lag(&node).behind_ms, 0);
}

/// Returns a node with four entries of member 1 but no link to it, the writer with two more entries, and the log.
fn reader() -> (Node, Node, LogId) {
    let mut writer = Node::new(1);
    writer.publish(Class::Routine, 3);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    for peer in [2, 3] {
        node.greet(peer, &Frontier::default());
    }

    let stored = writer.sent(&node, 3, None, &[(log, 0), (log, 1), (log, 2), (log, 3)]);
    node.act([stored]);
    writer.publish(Class::Routine, 2);
    (node, writer, log)
}

fn lag(node: &Node) -> MemberLag {
    node.replica.status(node.now).behind[&code(1)]
}

/// Advances time, and responds to every request to `peer` without entries.
fn respond_empty(node: &mut Node, peer: u8, mut effects: Vec<Effect>, seconds: u64) {
    for _ in 0..seconds * 10 {
        effects.extend(node.run_for(100));
        let requests = wants(&std::mem::take(&mut effects))
            .into_iter()
            .filter(|(of, _)| *of == key(peer));
        for (_, want) in requests.collect::<Vec<_>>() {
            effects.extend(node.act([message(
                peer,
                Message::Done {
                    request: want.request,
                    more: false,
                },
            )]));
        }
    }
}

#[test]
fn unserved_height_stops_counting_as_lag() {
    let (mut node, writer, log) = reader();
    for _ in 0..60 {
        let effects = node.act([have(2, log, 1 << 40)]);
        respond_empty(&mut node, 2, effects, 2);
        assert!(lag(&node).behind_ms < 5_000, "{:?}", lag(&node));
    }

    let effects = node.act([have(2, log, 1 << 40)]);
    assert_eq!(
        lag(&node).entries,
        0,
        "repeating the claim does not restore its credibility"
    );
    assert_eq!(
        lag(&node).behind_ms,
        0,
        "repeating the claim does not restore its credibility"
    );

    respond_empty(&mut node, 2, effects, 1);

    // An honest peer's height counts immediately, even though no other source confirms it.
    node.act([have(3, log, 6)]);
    assert_eq!(lag(&node).entries, 2);

    let rest = writer.sent(&node, 3, None, &[(log, 4), (log, 5)]);
    node.act([rest]);
    assert_eq!(lag(&node).entries, 0);
    assert_eq!(lag(&node).behind_ms, 0);
}

#[test]
fn delivery_restores_peer_credibility() {
    let (mut node, mut writer, log) = reader();
    let effects = node.act([have(2, log, 6)]);
    assert_eq!(lag(&node).entries, 2);

    respond_empty(&mut node, 2, effects, 5);
    let effects = node.act([have(2, log, 6)]);
    assert_eq!(lag(&node).entries, 0, "the peer failed to serve the log");

    respond_empty(&mut node, 2, effects, 5);
    writer.publish(Class::Routine, 40);
    let mut effects = node.act([have(2, log, 46)]);
    effects.extend(node.run_for(3_000));

    let want = wants(&effects)
        .into_iter()
        .map(|(_, want)| want)
        .find(|want| want.to - want.from > 1)
        .expect("range is requested");
    let first = writer.sent(&node, 2, Some(want.request), &[(log, want.from)]);
    node.act([first]);
    assert_eq!(lag(&node).entries, 41);
}

/// The peer never responds, not even with an empty response.
#[test]
fn silent_peer_height_stops_counting_within_minutes() {
    let (mut node, _, log) = reader();
    node.act([have(2, log, 1 << 40)]);
    node.run_for(30_000);
    assert!(lag(&node).entries > 0, "the peer's link may just be slow");

    for _ in 0..60 {
        node.act([have(2, log, 1 << 40)]);
        node.run_for(10_000);
    }
    assert_eq!(lag(&node).entries, 0);
    assert_eq!(lag(&node).behind_ms, 0);
}

/// A beacon's signature proves only the heights of its own node's logs.
#[test]
fn relayed_beacon_counts_only_for_its_own_logs() {
    let (mut node, _, log) = reader();
    let beacon = |of: u8, heights: Vec<(LogId, u64)>| Beacon {
        heights,
        certificate: Some(certificate(of).encode()),
        ..bare_beacon(node.now.wall, of)
    };
    let others = beacon(5, vec![(log, 1 << 40)]);
    let own = beacon(1, vec![(log, 6)]);
    let relay = |node: &mut Node, of: u8, beacon: &Beacon| {
        let signed = SignedBeacon::sign(beacon, &secret(of));
        let checked = node
            .replica
            .trust()
            .check_beacon(signed)
            .expect("beacon is valid")
            .expect("node is known");
        node.act([Input::Beacon {
            peer: key(2),
            beacon: Box::new(checked),
        }]);
        node.run_for(3_000);
    };

    relay(&mut node, 5, &others);
    assert_eq!(lag(&node).entries, 0);
    assert_eq!(lag(&node).behind_ms, 0);

    relay(&mut node, 1, &own);
    assert_eq!(lag(&node).entries, 2);
    assert_eq!(lag(&node).behind_ms, 3_000);
}

#[test]
fn peer_has_an_entry_only_once_its_height_is_beyond_it() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 3);
    let log = node.replica.own_log();
    node.greet(1, &Frontier::default());
    node.act([have(1, log, 2)]);

    let delivered = node.replica.reach(&log, Seq(1));
    assert_eq!(delivered.holders, [key(0), key(1)].into());
    assert!(!delivered.others.contains(&key(1)));

    let undelivered = node.replica.reach(&log, Seq(2));
    assert_eq!(undelivered.holders, [key(0)].into());
    assert!(undelivered.others.contains(&key(1)));
}

#[test]
fn either_end_can_declare_a_link_metered() {
    for (is_declared, uplink, cost, role_count) in [
        (false, Uplink::Unmetered, Cost::Wan, 0),
        (false, Uplink::Metered, Cost::Metered, 1),
        (true, Uplink::Unmetered, Cost::Metered, 1),
        (false, Uplink::Unstated, Cost::Wan, 0),
        (true, Uplink::Unstated, Cost::Metered, 1),
    ] {
        let mut node = Node::new(0);
        if is_declared {
            node.act([Input::MeteredUplink]);
        }
        node.act([Input::LinkUp {
            peer: key(1),
            cost: Cost::Wan,
        }]);

        let hello = hello(
            node.replica.trust().charter(),
            &certificate(1),
            &Frontier::default(),
        );
        node.act([message(1, Message::Hello(Hello { uplink, ..hello }))]);
        assert_eq!(node.replica.status(node.now).links[0].cost, cost);
        assert_eq!(node.replica.link_roles().count(), role_count);
    }
}
