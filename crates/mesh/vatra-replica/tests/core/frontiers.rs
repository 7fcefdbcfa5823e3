//! Frontier exchange: deltas across reconnections, and round-robin polling of peers whose frontier differs.

use vatra_protocol::wire::{Beacon, FrontierDigest, Message, SignedBeacon};
use vatra_protocol::{Class, EntryHash, Frontier, Head, LogId, NodeKey, WallMs};
use vatra_replica::{CheckedBeacon, Effect, Input};

use crate::support::*;

/// Creates a node that has entries from ten other nodes.
fn node_with_ten_logs() -> Node {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    for writer in 2..12 {
        let mut writer = Node::new(writer);
        writer.publish(Class::Routine, 1);
        let ids: Vec<_> = writer.entries.keys().copied().collect();
        let input = writer.sent(&node, 1, None, &ids);
        node.act([input]);
    }

    node.act([Input::LinkDown { peer: key(1) }]);
    node
}

fn frontiers(effects: &[Effect]) -> Vec<FrontierDigest> {
    let frontier = |effect: &Effect| match effect {
        Effect::Send {
            message: Message::Frontier(digest),
            ..
        } => Some(digest.clone()),
        _ => None,
    };
    effects.iter().filter_map(frontier).collect()
}

fn resumes(effects: &[Effect]) -> Vec<(NodeKey, [u8; 32])> {
    let resume = |effect: &Effect| match effect {
        Effect::Send {
            peer,
            message: Message::Resume {
                last_frontier: hash,
            },
        } => Some((*peer, *hash)),
        _ => None,
    };
    effects.iter().filter_map(resume).collect()
}

#[test]
fn frontier_is_sent_as_delta_after_resume() {
    let mut node = node_with_ten_logs();
    let sent = frontiers(&node.greet(1, &Frontier::default()));
    assert_eq!(sent.len(), 1);
    assert!(sent[0].complete);
    assert_eq!(sent[0].heads.len(), 10);

    let last_hash = node.replica.frontier().hash();
    node.act([Input::LinkDown { peer: key(1) }]);
    node.publish(Class::Routine, 1);

    let own = node.replica.own_log();
    for (resume, expected) in [(last_hash, vec![own]), ([9; 32], vec![])] {
        node.act([Input::LinkUp {
            peer: key(1),
            cost: vatra_replica::Cost::Wan,
        }]);
        node.act([message(
            1,
            Message::Resume {
                last_frontier: resume,
            },
        )]);

        let sent = frontiers(&node.greet_linked(1, &Frontier::default()));
        let changed: Vec<LogId> = sent[0].heads.iter().map(|(log, _, _)| *log).collect();
        if expected.is_empty() {
            assert!(
                sent[0].complete,
                "an unknown hash gets the complete frontier"
            );
            assert_eq!(
                changed.len(),
                11,
                "an unknown hash gets the complete frontier"
            );
        } else {
            assert!(!sent[0].complete);
            assert_eq!(changed, expected);
        }

        node.act([Input::LinkDown { peer: key(1) }]);
    }
}

#[test]
fn received_frontier_is_cached_and_extended_by_delta() {
    let mut node = Node::new(0);
    let heads = |number: u8, height| (LogId([number; 16]), height, EntryHash([number; 32]));
    node.greet(1, &Frontier::default());

    let digest = FrontierDigest {
        complete: true,
        heads: (1..=5).map(|number| heads(number, 3)).collect(),
    };
    node.act([message(1, Message::Frontier(digest))]);
    node.act([Input::LinkDown { peer: key(1) }]);

    let effects = node.act([Input::LinkUp {
        peer: key(1),
        cost: vatra_replica::Cost::Wan,
    }]);
    let first = effects
        .iter()
        .find(|effect| matches!(effect, Effect::Send { .. }));
    let first_hash = resumes(&effects)[0].1;
    assert!(
        matches!(
            first,
            Some(Effect::Send {
                message: Message::Resume { .. },
                ..
            })
        ),
        "`Resume` must precede the hello: {first:?}"
    );

    let theirs = Frontier(
        [(
            LogId([3; 16]),
            Head {
                height: 4,
                head: EntryHash([3; 32]),
            },
        )]
        .into(),
    );
    node.greet_linked(1, &theirs);

    // The delta lists only the third log, which has one more entry.
    let digest = FrontierDigest {
        complete: false,
        heads: vec![heads(3, 4)],
    };
    let mut effects = node.act([message(1, Message::Frontier(digest))]);
    let responses = respond_empty(&mut node, &effects);
    effects.extend(responses);

    let requests: std::collections::BTreeSet<LogId> =
        wants(&effects).iter().map(|(_, want)| want.log).collect();
    assert_eq!(
        requests.len(),
        5,
        "all five logs are still missing: {requests:?}"
    );
    assert!(
        wants(&effects)
            .iter()
            .any(|(_, want)| want.log == LogId([3; 16]) && want.to == 4)
    );

    node.act([Input::LinkDown { peer: key(1) }]);
    let second_hash = resumes(&node.act([Input::LinkUp {
        peer: key(1),
        cost: vatra_replica::Cost::Wan,
    }]))[0]
        .1;
    assert_ne!(
        first_hash, second_hash,
        "the cached frontier includes the delta"
    );
}

/// Sends an empty response to every request until none remain.
fn respond_empty(node: &mut Node, first: &[Effect]) -> Vec<Effect> {
    let mut open = wants(first);
    let mut output = Vec::new();
    while let Some((_, want)) = open.pop() {
        let done = message(
            1,
            Message::Done {
                request: want.request,
                more: false,
            },
        );
        let effects = node.act([done]);
        open.extend(wants(&effects));
        output.extend(effects);
    }

    output
}

/// Builds a beacon with a different frontier hash but no heights.
fn silent_beacon(peer: u8) -> Input {
    let beacon = Beacon {
        frontier_hash: [peer; 32],
        complete: false,
        ..bare_beacon(WallMs(1), peer)
    };
    let signed = SignedBeacon::sign(&beacon, &secret(peer));
    Input::Beacon {
        peer: key(peer),
        beacon: Box::new(CheckedBeacon {
            signed,
            beacon,
            certificate: None,
        }),
    }
}

#[test]
fn differing_peers_are_polled_round_robin() {
    let mut node = Node::new(0);
    for peer in 1..=5 {
        node.greet(peer, &Frontier::default());
        node.act([silent_beacon(peer)]);
    }

    let mut polls = std::collections::BTreeMap::new();
    for _ in 0..5 {
        let round = resumes(&node.run_for(10_000));
        assert_eq!(round.len(), 2, "{round:?}");
        for (peer, _) in round {
            *polls.entry(peer).or_insert(0) += 1;
        }
    }

    assert_eq!(
        polls,
        (1..=5).map(|peer| (key(peer), 2)).collect(),
        "all peers are polled equally often"
    );

    // Entries that four peers withhold are discovered when the fifth is polled.
    let log = LogId([7; 16]);
    let digest = FrontierDigest {
        complete: true,
        heads: vec![(log, 1, EntryHash([7; 32]))],
    };
    let effects = node.act([message(5, Message::Frontier(digest))]);
    assert_eq!(
        wants(&effects)
            .iter()
            .filter(|(_, want)| !want.classes.is_prioritised())
            .map(|(peer, want)| (*peer, want.log))
            .collect::<Vec<_>>(),
        [(key(5), log)]
    );
}

#[test]
fn peer_with_equal_frontier_is_not_polled() {
    let mut node = Node::new(0);
    let ours = node.replica.frontier();
    node.greet(1, &ours);

    let Input::Beacon { peer, beacon } = silent_beacon(1) else {
        unreachable!("`silent_beacon` returns a beacon")
    };

    let mut beacon = *beacon;
    beacon.beacon.frontier_hash = ours.hash();
    node.act([Input::Beacon {
        peer,
        beacon: Box::new(beacon),
    }]);
    assert_eq!(resumes(&node.run_for(60_000)), []);
}

#[test]
fn peer_is_polled_if_our_frontier_changed_during_the_handshake() {
    let mut node = Node::new(0);
    let announced = node.replica.frontier();
    node.act([Input::LinkUp {
        peer: key(1),
        cost: vatra_replica::Cost::Wan,
    }]);
    node.publish(Class::Routine, 1);

    // The peer's frontier equals the one in our hello, so it sends nothing more.
    node.greet_linked(1, &announced);
    assert!(!node.replica.is_caught_up());
    assert_eq!(resumes(&node.run_for(10_000)).len(), 1);

    node.act([message(
        1,
        Message::Frontier(FrontierDigest {
            complete: true,
            heads: Vec::new(),
        }),
    )]);
    assert!(node.replica.is_caught_up());
    assert_eq!(resumes(&node.run_for(30_000)), []);
}

#[test]
fn beacons_are_resent_only_to_restarted_peer() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.greet(2, &Frontier::default());
    node.act([silent_beacon(2)]);

    let relayed = |effects: &[Effect]| {
        let to_1 = beacons(effects)
            .into_iter()
            .filter(|(peer, _)| *peer == key(1));
        to_1.filter(|(_, signed)| signed.beacon().is_ok_and(|beacon| beacon.node == key(2)))
            .count()
    };
    assert_eq!(relayed(&node.run_for(40_000)), 1);
    node.act([Input::LinkDown { peer: key(1) }]);

    // The peer names a frontier that we sent, so it has not restarted.
    node.act([Input::LinkUp {
        peer: key(1),
        cost: vatra_replica::Cost::Wan,
    }]);
    node.act([message(
        1,
        Message::Resume {
            last_frontier: node.replica.frontier().hash(),
        },
    )]);

    let mut effects = node.greet_linked(1, &Frontier::default());
    effects.extend(node.run_for(40_000));
    assert_eq!(relayed(&effects), 0);

    node.act([Input::LinkDown { peer: key(1) }]);
    let mut effects = node.greet(1, &Frontier::default());
    effects.extend(node.run_for(2_000));
    assert_eq!(relayed(&effects), 1);
}

#[test]
fn beacon_counter_increases_across_restart() {
    // A read-only disk cannot record a start, so the counter must increase even if the boot number does not.
    let counters = |node: &mut Node| -> Vec<u64> {
        let mut effects = node.greet(1, &Frontier::default());
        effects.extend(node.run_for(120_000));
        beacons(&effects)
            .iter()
            .map(|(_, signed)| signed.beacon().expect("beacon is well-formed").counter)
            .collect()
    };

    let mut node = Node::new(0);
    let before = counters(&mut node);
    let after = counters(&mut node.restarted(0));
    assert!(
        before.len() > 1 && before.last() < after.first(),
        "{before:?}, then {after:?}"
    );
}

/// Creates a node that has published an entry after sending its hello to peer 1, whose hello has yet to arrive.
fn node_with_outdated_hello() -> Node {
    let mut node = Node::new(0);
    node.act([Input::LinkUp {
        peer: key(1),
        cost: vatra_replica::Cost::Wan,
    }]);
    node.publish(Class::Routine, 1);
    node
}

#[test]
fn frontier_is_requested_from_peer_that_matches_outdated_hello() {
    let mut node = node_with_outdated_hello();

    let effects = node.greet_linked(1, &Frontier::default());
    assert_eq!(frontiers(&effects).len(), 1);
    assert_eq!(
        resumes(&effects).len(),
        1,
        "the peer found the hashes equal and sends nothing by itself"
    );
}

#[test]
fn frontier_is_sent_to_peer_that_differs_from_outdated_hello() {
    let mut node = node_with_outdated_hello();

    let current = node.replica.frontier();
    let effects = node.greet_linked(1, &current);
    assert_eq!(
        frontiers(&effects).len(),
        1,
        "the peer found the hashes different and expects a frontier"
    );
    assert!(resumes(&effects).is_empty());
}

#[test]
fn statement_does_not_restore_the_heights_of_an_earlier_link() {
    let charter = charter_with_retention();
    let mut writer = Node::with_charter(9, charter.clone());
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 1);
    writer.prune_own_entries(1..2);

    // Peer 1 had all our entries, and returns without them.
    let mut node = Node::with_charter(0, charter);
    let own = node.replica.own_log();
    node.publish(Class::Routine, 3);
    node.greet(1, &node.replica.frontier());
    node.run_for(1_000);
    node.act([Input::LinkDown { peer: key(1) }]);
    node.greet(1, &Frontier::default());

    // The statement arrives before the peer's new frontier.
    node.greet(2, &Frontier::default());
    let input = writer.sent(&node, 2, None, &[(log, 0), (log, 1), (log, 2)]);
    node.act([input]);

    let is_announced = node.run_for(1_000).iter().any(|effect| match effect {
        Effect::Send {
            peer,
            message: Message::Have { heights },
        } => *peer == key(1) && heights.iter().any(|(log, _)| *log == own),
        _ => false,
    });
    assert!(is_announced, "the peer is assumed to have our entries");
}
