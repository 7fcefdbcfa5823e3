//! Broadcast efficiency: in a stable mesh of any shape, each node receives exactly one copy of each entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_protocol::wire::Message;
use vatra_protocol::{Class, NodeKey};
use vatra_replica::{Effect, Input};

use crate::support::*;

/// A set of nodes with lossless, in-order message delivery.
pub(crate) struct Mesh {
    pub(crate) nodes: Vec<Node>,
    /// The nodes that gossip as usual, but pass on neither entries nor charters.
    pub(crate) withholding: BTreeSet<u8>,
    in_flight: VecDeque<(u8, Input)>,
    copies: BTreeMap<u8, u64>,
    fetched: u64,
}

impl Mesh {
    fn new(count: u8, links: &[(u8, u8)]) -> Mesh {
        let nodes = (0..count).map(Node::new).collect();
        Mesh::with_nodes(nodes, links)
    }

    pub(crate) fn with_nodes(nodes: Vec<Node>, links: &[(u8, u8)]) -> Mesh {
        let mut mesh = Mesh {
            nodes,
            withholding: BTreeSet::new(),
            in_flight: VecDeque::new(),
            copies: BTreeMap::new(),
            fetched: 0,
        };
        for &(a, b) in links {
            for (here, there) in [(a, b), (b, a)] {
                mesh.feed(
                    here,
                    Input::LinkUp {
                        peer: key(there),
                        cost: vatra_replica::Cost::Wan,
                    },
                );
            }
        }

        mesh.settle();
        mesh
    }

    pub(crate) fn feed(&mut self, index: u8, input: Input) {
        let effects = self.nodes[usize::from(index)].act([input]);
        self.perform(index, effects);
    }

    fn perform(&mut self, index: u8, effects: Vec<Effect>) {
        let number = |peer| {
            (0..MEMBERS)
                .find(|other| key(*other) == peer)
                .expect("peer is a member")
        };
        for effect in effects {
            match effect {
                Effect::Push { .. }
                | Effect::Serve { .. }
                | Effect::Send {
                    message: Message::Charter { .. } | Message::CharterPart(_),
                    ..
                } if self.withholding.contains(&index) => {}
                Effect::Send {
                    peer,
                    message: Message::Beacon(signed),
                } => {
                    let to = number(peer);
                    let trust = self.nodes[usize::from(to)].replica.trust();
                    let Ok(Some(beacon)) = trust.check_beacon(signed) else {
                        continue;
                    };

                    self.in_flight.push_back((
                        to,
                        Input::Beacon {
                            peer: key(index),
                            beacon: Box::new(beacon),
                        },
                    ));
                }
                Effect::Send {
                    peer,
                    message: sent,
                } => self
                    .in_flight
                    .push_back((number(peer), message(index, sent))),
                Effect::Push { peers, entries, .. } => {
                    let ids: Vec<_> = entries
                        .iter()
                        .map(|e| (e.header().log, e.header().seq.0))
                        .collect();
                    for to in peers.into_iter().map(number) {
                        *self.copies.entry(to).or_insert(0) += ids.len() as u64;
                        self.send(index, to, None, &ids);
                    }
                }
                Effect::Serve { peer, want, .. } => {
                    let to = number(peer);
                    let stored = self.nodes[usize::from(index)]
                        .entries
                        .range((want.log, want.from)..(want.log, want.to))
                        .filter(|(_, entry)| want.classes.include(entry.header().class));
                    let ids: Vec<_> = stored.map(|(id, _)| *id).collect();
                    *self.copies.entry(to).or_insert(0) += ids.len() as u64;
                    self.fetched += ids.len() as u64;
                    self.send(index, to, Some(want.request), &ids);
                    self.in_flight.push_back((
                        to,
                        message(
                            index,
                            Message::Done {
                                request: want.request,
                                more: false,
                            },
                        ),
                    ));
                }
                Effect::Close { peer, reason } => {
                    panic!("node {index} closed its link to {peer}: {reason}")
                }
                _ => {}
            }
        }
    }

    fn send(
        &mut self,
        from: u8,
        to: u8,
        request: Option<u32>,
        ids: &[(vatra_protocol::LogId, u64)],
    ) {
        let input =
            self.nodes[usize::from(from)].sent(&self.nodes[usize::from(to)], from, request, ids);
        self.in_flight.push_back((to, input));
    }

    /// Delivers all messages and advances time by four seconds, which is enough for the mesh to become idle.
    fn settle(&mut self) {
        self.run_for(4_000);
    }

    /// Delivers all messages while time advances by `ms` milliseconds, in steps of 100.
    pub(crate) fn run_for(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            while let Some((to, input)) = self.in_flight.pop_front() {
                self.feed(to, input);
            }
            for index in 0..self.nodes.len() {
                let effects = self.nodes[index].tick_after(100);
                self.perform(
                    u8::try_from(index).expect("node index fits in a byte"),
                    effects,
                );
            }
        }
    }
}

fn shapes(count: u8) -> Vec<(&'static str, Vec<(u8, u8)>)> {
    let line: Vec<_> = (1..count).map(|b| (b - 1, b)).collect();
    let mut ring = line.clone();
    if count > 2 {
        ring.push((0, count - 1));
    }

    let full = (0..count)
        .flat_map(|a| (a + 1..count).map(move |b| (a, b)))
        .collect();
    vec![
        ("line", line),
        ("ring", ring),
        ("star", (1..count).map(|b| (0, b)).collect()),
        ("full mesh", full),
    ]
}

#[test]
fn flash_entries_take_one_more_route_within_a_budget() {
    for (name, links) in shapes(8) {
        let mut mesh = Mesh::new(8, &links);
        let mut publish = |changes: Vec<Vec<u8>>| {
            mesh.copies.clear();
            let effects = mesh.nodes[0].act([Input::Publish {
                token: 0,
                readers: None,
                class: Class::Flash,
                changes,
            }]);
            mesh.perform(0, effects);
            mesh.settle();
            assert_eq!(mesh.copies.len(), 7, "{name}");
            mesh.copies.values().copied().max()
        };

        // The first publication writes more than one entry.
        publish(vec![vec![1]]);

        let has_second_routes = matches!(name, "ring" | "full mesh");
        let small = publish(vec![vec![1; 100]]);
        assert_eq!(small, Some(1 + u64::from(has_second_routes)), "{name}");

        // The budget has room for only one of these.
        publish(vec![vec![1; 60_000]]);
        assert_eq!(publish(vec![vec![2; 60_000]]), Some(1), "{name}");

        let refused = mesh
            .nodes
            .iter()
            .map(|node| node.replica.second_routes_refused());
        assert_eq!(refused.sum::<u64>() > 0, has_second_routes, "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn each_node_receives_one_copy_in_every_topology() {
    for count in [3, 5, 8, 12] {
        for (name, links) in shapes(count) {
            let mut mesh = Mesh::new(count, &links);
            for writer in [0, count / 2, count - 1] {
                mesh.copies.clear();
                let before = mesh.nodes[usize::from(writer)].entries.len();
                let effects = mesh.nodes[usize::from(writer)].publish(Class::Priority, 2);
                mesh.perform(writer, effects);
                mesh.settle();

                let written = (mesh.nodes[usize::from(writer)].entries.len() - before) as u64;
                let expected: BTreeMap<u8, u64> = (0..count)
                    .filter(|n| *n != writer)
                    .map(|n| (n, written))
                    .collect();
                assert_eq!(
                    mesh.copies, expected,
                    "{name} of {count}, written by {writer}"
                );
            }

            assert_eq!(mesh.fetched, 0, "{name} of {count}");
            let frontiers: Vec<_> = mesh
                .nodes
                .iter()
                .map(|node| node.replica.frontier())
                .collect();
            assert!(
                frontiers.iter().all(|frontier| *frontier == frontiers[0]),
                "{name} of {count}"
            );
        }
    }
}

#[test]
fn gossip_reaches_all_nodes_without_redundant_relaying() {
    let (_, links) = shapes(6).pop().expect("last shape is the full mesh");
    let mut mesh = Mesh::new(6, &links);
    mesh.in_flight.clear();

    for (ms, kind) in [(10_000, "pulse"), (60_000, "beacon")] {
        let effects = mesh.nodes[0].run_for(ms);
        let recipients = announcements(&effects, kind);
        assert_eq!(
            recipients.iter().collect::<BTreeSet<_>>().len(),
            5,
            "each peer gets a {kind}"
        );
        assert!(
            recipients.len() <= 5 * usize::try_from(ms / 10_000).expect("count fits in usize"),
            "{} {kind}s were sent",
            recipients.len()
        );

        mesh.perform(0, effects);
        let arrived: Vec<_> = mesh.in_flight.drain(..).collect();
        for (to, input) in arrived {
            let node = &mut mesh.nodes[usize::from(to)];
            let mut relayed = node.act([input]);
            let beacon = |relayed: &[Effect]| {
                beacons(relayed)
                    .into_iter()
                    .filter(|(_, s)| sender_of(s) == key(0))
                    .count()
            };
            assert_eq!(beacon(&relayed), 0, "every node got the beacon directly");

            // Advance time, so that any queued relay would be sent.
            relayed.extend(node.tick_after(1_000));
            assert_eq!(
                beacon(&relayed)
                    + relayed
                        .iter()
                        .filter(|effect| relays_pulse(effect, key(0)))
                        .count(),
                0
            );
        }
    }

    let (_, line) = shapes(6).remove(0);
    let mesh = Mesh::new(6, &line);
    let statuses = mesh.nodes[5].replica.status(mesh.nodes[5].now).nodes;
    assert!(
        statuses
            .iter()
            .filter(|node| node.last_seen.is_some() && node.reachable)
            .count()
            == 5,
        "{statuses:?}"
    );
}

fn sender_of(signed: &vatra_protocol::wire::SignedBeacon) -> NodeKey {
    signed.beacon().expect("beacon is well-formed").node
}

fn relays_pulse(effect: &Effect, node: NodeKey) -> bool {
    let Effect::Send {
        message: Message::Pulses { pulses },
        ..
    } = effect
    else {
        return false;
    };
    pulses
        .iter()
        .any(|signed| signed.pulse().expect("pulse is well-formed").node == node)
}

/// Returns the recipients of the messages of `kind`, which is "beacon" or "pulse".
fn announcements(effects: &[Effect], kind: &str) -> Vec<NodeKey> {
    let to = |effect: &Effect| match effect {
        Effect::Send {
            peer,
            message: Message::Beacon(_),
        } if kind == "beacon" => Some(*peer),
        Effect::Send {
            peer,
            message: Message::Pulses { .. },
        } if kind == "pulse" => Some(*peer),
        _ => None,
    };
    effects.iter().filter_map(to).collect()
}
