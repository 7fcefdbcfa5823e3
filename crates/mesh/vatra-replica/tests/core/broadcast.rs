//! Dissemination: pushes along the broadcast tree, announcements on other links, and pacing on metered links.

use vatra_protocol::wire::{Beacon, Message, Neighbour, SignedBeacon};
use vatra_protocol::{Class, Frontier, NodeKey};
use vatra_replica::{Cost, Effect, Input};

use crate::support::*;

/// Builds a beacon of node `of` that lists `links` as (neighbour, round-trip time in milliseconds).
fn beacon(node: &Node, of: u8, links: &[(u8, u32)]) -> Input {
    beacon_with(node, of, links, None)
}

/// Builds a beacon like `beacon`, optionally with a certificate.
pub(crate) fn beacon_with(
    node: &Node,
    of: u8,
    links: &[(u8, u32)],
    certificate: Option<Vec<u8>>,
) -> Input {
    let link = |&(to, rtt_ms): &(u8, u32)| Neighbour {
        node: key(to),
        rtt_ms,
        cost: Cost::Wan as u8,
    };
    let beacon = Beacon {
        neighbours: links.iter().map(link).collect(),
        certificate,
        ..bare_beacon(node.now.wall, of)
    };
    let signed = SignedBeacon::sign(&beacon, &secret(of));
    let checked = node
        .replica
        .trust()
        .check_beacon(signed)
        .expect("beacon is valid")
        .expect("node is known");
    Input::Beacon {
        peer: key(of),
        beacon: Box::new(checked),
    }
}

fn announced_to(effects: &[Effect]) -> Vec<NodeKey> {
    let have = |effect: &Effect| match effect {
        Effect::Send {
            peer,
            message: Message::Have { .. },
        } => Some(*peer),
        _ => None,
    };
    effects.iter().filter_map(have).collect()
}

fn pushed_to(effects: &[Effect]) -> Vec<NodeKey> {
    let push = |effect: &Effect| match effect {
        Effect::Push { peers, .. } => Some(peers.clone()),
        _ => None,
    };
    effects.iter().filter_map(push).flatten().collect()
}

/// Returns nodes 0 and 9 of the line topology 9 - 1 - 0 - 2.
fn line_topology() -> (Node, Node) {
    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    for (of, links) in [(9, &[(1, 5)][..]), (1, &[(9, 5), (0, 5)]), (2, &[(0, 5)])] {
        let Input::Beacon { beacon, .. } = beacon(&node, of, links) else {
            unreachable!("`beacon` returns a beacon")
        };
        node.act([Input::Beacon {
            peer: key(1),
            beacon,
        }]);
    }

    node.run_for(2_000);
    (node, Node::new(9))
}

/// Fetched entries are normally only announced, so that each is transferred once. Urgent entries cannot wait for that.
#[test]
fn only_urgent_fetched_entries_are_pushed() {
    let (mut node, mut writer) = line_topology();
    let log = writer.replica.own_log();
    writer.publish(Class::Flash, 1);

    let urgent = writer.sent(&node, 1, Some(7), &[(log, 0), (log, 1)]);
    assert_eq!(
        pushed_to(&node.act([urgent])),
        [key(2); 2],
        "one push per class"
    );

    node.run_for(5_000);
    writer.publish(Class::Routine, 1);
    let routine = writer.sent(&node, 1, Some(8), &[(log, 2)]);
    assert_eq!(pushed_to(&node.act([routine])), []);
    assert_eq!(announced_to(&node.run_for(1_000)), [key(2)]);
}

#[test]
fn flash_entry_is_pushed_on_before_its_origin_is_in_the_topology() {
    let mut node = Node::new(0);
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 2);
    writer.publish(Class::Flash, 1);
    for peer in [1, 3] {
        node.greet(peer, &Frontier::default());
    }

    let flash = writer.sent(&node, 1, Some(7), &[(log, 3)]);
    assert_eq!(pushed_to(&node.act([flash])), [key(3)]);
}

#[test]
fn head_start_is_ignored_until_a_frontier_could_have_revealed_a_rollback() {
    let mut node = Node::new(0);
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Flash, 1);

    node.act([Input::LinkUp {
        peer: key(1),
        cost: Cost::Wan,
    }]);
    node.act([writer.sent(&node, 1, Some(u32::MAX), &[(log, 1)])]);
    assert!(!node.replica.has_entry(&log, vatra_protocol::Seq(1)));

    node.greet(2, &node.replica.frontier());
    node.act([writer.sent(&node, 1, Some(u32::MAX), &[(log, 1)])]);
    assert!(node.replica.has_entry(&log, vatra_protocol::Seq(1)));
}

#[test]
fn flash_announcements_start_promptly_and_repeat_every_250_ms() {
    let mut node = Node::new(0);
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Flash, 50);

    // The writer has no tree, and peer 3 is linked to the sender, so it gets only announcements.
    for (peer, other) in [(1, 3), (3, 1)] {
        node.greet(peer, &Frontier::default());
        node.act([beacon(&node, peer, &[(0, 5), (other, 5)])]);
    }

    let mut announced_at_ms = Vec::new();
    for seq in 0..=50 {
        let pushed = writer.sent(&node, 1, None, &[(log, seq)]);
        let mut effects = node.act([pushed]);
        effects.extend(node.run_for(20));
        if announced_to(&effects).contains(&key(3)) {
            announced_at_ms.push((seq + 1) * 20);
        }
    }

    assert_eq!(announced_at_ms, [60, 300, 560, 800]);
    assert!(
        announced_to(&node.run_for(250)).contains(&key(3)),
        "the last entries are announced too"
    );
}

#[test]
fn unchanged_beacon_is_repeated_rarely_on_metered_link() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.act([Input::LinkUp {
        peer: key(2),
        cost: Cost::Metered,
    }]);
    node.greet_linked(2, &Frontier::default());
    node.run_for(90_000);

    let sent_to = |effects: &[Effect]| {
        [1, 2].map(|to| {
            beacons(effects)
                .iter()
                .filter(|(peer, _)| *peer == key(to))
                .count()
        })
    };
    assert_eq!(sent_to(&node.run_for(1_200_000)), [20, 2]);

    let mut effects = node.greet(3, &Frontier::default());
    effects.extend(node.run_for(59_000));
    assert_eq!(
        sent_to(&effects),
        [1, 1],
        "a new link is advertised to both peers"
    );
}

#[test]
fn entries_below_peer_height_are_not_pushed() {
    let (mut node, mut writer) = line_topology();
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 2);
    let first = writer.sent(&node, 1, None, &[(log, 0)]);
    assert_eq!(pushed_to(&node.act([first])), [key(2)]);

    node.act([have(2, log, 2)]);
    let rest = writer.sent(&node, 1, None, &[(log, 1), (log, 2)]);
    let effects = node.act([rest]);
    assert_eq!(
        pushed_to(&effects),
        [key(2)],
        "only the missing entry is pushed"
    );

    let pushed = effects.iter().find_map(|effect| match effect {
        Effect::Push { entries, .. } => Some(
            entries
                .iter()
                .map(|entry| entry.header().seq.0)
                .collect::<Vec<_>>(),
        ),
        _ => None,
    });
    assert_eq!(pushed, Some(vec![2]));
}

/// A child that withholds an entry must not be able to hide it from the writer's other neighbours, even if other nodes
/// are their watchers.
#[test]
fn writer_announces_to_all_neighbours_outside_its_tree() {
    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    // Nodes 1 to 5 are close to each other. Node 0 is close to node 1, but far from node 2.
    let near = |of: u8| {
        (1..6)
            .filter(|to| *to != of)
            .map(|to| (to, 5))
            .collect::<Vec<_>>()
    };
    for of in 1..6 {
        let own: &[(u8, u32)] = match of {
            1 => &[(0, 5)],
            2 => &[(0, 900)],
            _ => &[],
        };
        let links = [near(of), own.to_vec()].concat();
        let Input::Beacon { beacon, .. } = beacon(&node, of, &links) else {
            unreachable!("`beacon` returns a beacon")
        };

        node.act([Input::Beacon {
            peer: key(1),
            beacon,
        }]);
    }

    node.run_for(2_000);
    node.publish(Class::Flash, 1);
    node.run_for(5_000);

    let effects = node.publish(Class::Routine, 1);
    assert_eq!(
        pushed_to(&effects),
        [key(1)],
        "node 2 is reached through node 1"
    );
    let later = node.run_for(1_000);
    assert_eq!(announced_to(&later), [key(2)]);
}

#[test]
fn own_beacon_is_sent_first_on_metered_link() {
    // Use the largest key, so that key order alone would send our beacon last.
    let me = (0..MEMBERS)
        .max_by_key(|index| key(*index))
        .expect("federation has members");
    let others: Vec<u8> = (0..MEMBERS).filter(|index| *index != me).collect();
    let mut node = Node::new(me);
    for peer in &others[1..] {
        node.greet(*peer, &Frontier::default());
        let input = beacon(&node, *peer, &[(me, 5)]);
        node.act([input]);
    }

    node.run_for(5_000);
    let mut effects = node.act([Input::LinkUp {
        peer: key(others[0]),
        cost: Cost::Metered,
    }]);
    effects.extend(node.greet_linked(others[0], &Frontier::default()));
    effects.extend(node.run_for(2_000));

    let relayed: Vec<NodeKey> = beacons(&effects)
        .into_iter()
        .filter(|(peer, _)| *peer == key(others[0]))
        .map(|(_, signed)| signed.beacon().expect("beacon is well-formed").node)
        .collect();
    assert_eq!(
        relayed.first(),
        Some(&key(me)),
        "our beacon completes the link in the topology: {relayed:?}"
    );
    assert!(
        relayed.len() > 1 && relayed.len() <= 2 + 8,
        "beacons are sent in small batches: {}",
        relayed.len()
    );
}

/// The entries beyond the gap came from a different peer than the entry that closes it, and no height covered them.
#[test]
fn peer_that_closes_gap_is_sent_new_height() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 3);

    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let input = writer.sent(&node, 2, None, &[(log, 1), (log, 2), (log, 3)]);
    node.act([input]);
    let input = writer.sent(&node, 1, None, &[(log, 0)]);
    let mut effects = node.act([input]);
    assert_eq!(node.height(log), 4);

    effects.extend(node.run_for(3_000));
    let recipients = effects.iter().filter_map(|effect| match effect {
        Effect::Send {
            peer,
            message: Message::Have { heights },
        } if heights.contains(&(log, 4)) => Some(*peer),
        _ => None,
    });
    assert!(recipients.collect::<Vec<_>>().contains(&key(1)));
}
