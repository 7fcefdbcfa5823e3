//! Trust: charters propagate, revocations take effect, foreign nodes are rejected, and protocol violations are
//! harmless.

use std::collections::BTreeSet;

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{MemberRole, Revocation};
use vatra_protocol::wire::{Hello, Message, PROTOCOL_VERSION, Want};
use vatra_protocol::{Class, LogId, Seq, WallMs};
use vatra_replica::{Event, Input, Reject};
use vatra_sim::federation::Site;
use vatra_sim::{Federation, Setup, Topology, World, seeds};

use crate::operations::{deliver, descriptors};

const SETTLE_MS: u64 = 10_000;

fn epoch_of(world: &World, node: usize) -> u64 {
    world.replica(node).trust().charter().current().epoch
}

#[test]
fn newer_charter_propagates_and_survives_restart() {
    for seed in seeds(400, 3) {
        let mut world = World::new(Setup {
            topology: Topology::Line,
            ..Setup::new(seed, 4)
        });
        world.run_for(2_000);
        world
            .federation
            .next_epoch(|epoch| epoch.members[1].name = "Renamed".into());
        world.install_charter(0);
        world.run_for(3_000);
        let epochs: BTreeSet<u64> = (0..4).map(|node| epoch_of(&world, node)).collect();
        assert_eq!(epochs, BTreeSet::from([2]), "seed {seed}");
        world.crash_randomly(3);
        world.start(3);
        assert_eq!(
            epoch_of(&world, 3),
            2,
            "seed {seed}: the charter was not durable"
        );

        // A partitioned node receives the charter when it reconnects.
        world.isolate(&[3]);
        world.run_for(4_000);
        world
            .federation
            .next_epoch(|epoch| epoch.members[1].name = "Renamed again".into());
        world.install_charter(1);
        world.run_for(3_000);
        assert_eq!(epoch_of(&world, 3), 2, "seed {seed}");
        world.heal_all();
        world.run_for(6_000);
        assert_eq!(epoch_of(&world, 3), 3, "seed {seed}");
        world.work_for(20, 50);
        world.converge(SETTLE_MS);
    }
}

#[test]
fn revoked_node_is_disconnected_and_keeps_earlier_entries() {
    for seed in seeds(410, 3) {
        let mut world = World::new(Setup::new(seed, 4));
        world.run_for(2_000);
        world.work_for(30, 30);
        world.publish(3, Class::Routine);
        world.converge(SETTLE_MS);

        let revoked = world.nodes[3].key();
        let log = world.replica(3).own_log();
        let head = world.nodes[0].disk.durable().logs[&log].head;
        world.federation.next_epoch(|epoch| {
            epoch.revocations = vec![Revocation {
                name: String::new(),
                only_of: None,
                key: revoked,
                cutoff: [(log, Seq(head.height - 1), head.head)]
                    .into_iter()
                    .collect(),
            }];
        });
        world.install_charter(0);
        world.run_for(4_000);

        for peer in 0..3 {
            assert!(
                !world.is_up(peer, 3),
                "seed {seed}: node {peer} is connected to a revoked node"
            );
        }

        let rejected_before = world.tally.rejection;
        world.install_charter(3);
        world.publish(3, Class::Flash);
        world.run_for(100);
        assert!(
            world.tally.rejection > rejected_before,
            "seed {seed}: a node accepted a write although it knows that it is revoked"
        );

        world.crash_randomly(3);
        world.work_for(20, 30);
        world.run_for(5_000);

        for node in &world.nodes[..3] {
            assert_eq!(
                node.disk.durable().height(&log),
                head.height,
                "seed {seed}: the entries before the revocation were lost"
            );
        }

        world.converge(SETTLE_MS);
    }
}

/// T15: three isolated nodes receive a revocation, the last valid entry and a later entry, in every combination of
/// orders, and then connect. The key is revoked either by the federation or by its own member.
#[test]
fn revocation_converges_in_every_arrival_order() {
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];

    let mut past = 0;
    let mut visible_counts = BTreeSet::new();
    for number in 0..2 * orders.len().pow(3) {
        let of_node = [number % 6, number / 6 % 6, number / 36 % 6].map(|order| orders[order]);
        let is_by_member = number >= orders.len().pow(3);
        let mut world = World::new(Setup::new(480 + number as u64, 4));
        for node in 0..4 {
            world.isolate(&[node]);
        }

        world.run_for(1_500);
        world.publish(3, Class::Flash);
        world.run_for(100);
        world.publish(3, Class::Flash);
        world.run_for(100);

        let log = world.replica(3).own_log();
        let disk = world.nodes[3].disk.durable();
        let entries: Vec<_> = disk.entries.values().cloned().collect();
        let [before, after] = entries
            .last_chunk()
            .expect("the node wrote two entries")
            .clone();

        let opening = entries[..entries.len() - 2].to_vec();
        let descriptor = disk.logs[&log].descriptor.clone();
        let key = world.nodes[3].key();
        let last_valid = vec![(log, before.header().seq, before.hash())];
        world.crash_randomly(3);

        if is_by_member {
            world.federation.revoke_own_key(3, last_valid);
        } else {
            let revocation = Revocation {
                name: String::new(),
                only_of: None,
                key,
                cutoff: last_valid.into_iter().collect(),
            };
            world
                .federation
                .next_epoch(|epoch| epoch.revocations = vec![revocation]);
        }

        for (node, order) in of_node.into_iter().enumerate() {
            for step in order {
                let entries = match step {
                    0 => {
                        world.install_charter(node);
                        continue;
                    }
                    1 => [&opening[..], std::slice::from_ref(&before)].concat(),
                    _ => vec![after.clone()],
                };

                let trust = world.replica(node).trust();
                let logs = vec![
                    trust
                        .check_log(descriptor.clone())
                        .expect("the log belongs to a member"),
                ];
                world.feed(
                    node,
                    Input::Entries {
                        peer: None,
                        request: None,
                        logs,
                        entries,
                    },
                );
                world.run_for(20);
            }

            past += world.nodes[node].disk.durable().past_end().count();
        }

        world.heal_all();
        world.converge(SETTLE_MS);
        for node in &world.nodes[..3] {
            assert_eq!(
                node.disk.durable().height(&log),
                before.header().seq.0 + 1,
                "{of_node:?}"
            );
            visible_counts.insert(node.oracle.visible().count());
        }
    }

    assert!(
        past > 200,
        "only {past} entries past the end were stored before the revocation arrived"
    );
    assert_eq!(
        visible_counts,
        BTreeSet::from([1]),
        "exactly the alert written before the revocation must be visible"
    );
}

#[test]
fn new_member_entries_are_accepted_in_any_arrival_order() {
    for seed in seeds(420, 4) {
        // Nodes 0 to 2 start with a charter that does not list the last member, which runs node 3.
        let full = Federation::new("simulated", seed, 4);
        let mut federation = Federation::with_founders("simulated", seed, 4, 3);
        let mut sites: Vec<Site> = federation.sites().to_vec();
        federation.next_epoch(|epoch| epoch.members = full.charter().current().members.clone());
        sites[3].charter = federation.charter().clone();

        let mut world = World::with_sites(
            Setup {
                topology: Topology::Line,
                ..Setup::new(seed, 4)
            },
            federation,
            sites,
        );
        world.run_for(2_000);
        assert_eq!(epoch_of(&world, 0), 1, "seed {seed}");

        world.install_charter(1);
        world.publish(3, Class::Routine);
        world.run_for(10_000);
        world.work_for(20, 30);
        world.publish(3, Class::Flash);
        world.converge(SETTLE_MS);
        assert_eq!(epoch_of(&world, 0), 2, "seed {seed}");
    }
}

#[test]
fn foreign_federation_node_is_rejected() {
    for seed in seeds(430, 3) {
        let federation = Federation::new("simulated", seed, 3);
        let other = Federation::new("foreign", seed, 2);
        let mut sites: Vec<Site> = federation.sites().to_vec();
        sites.push(other.sites()[1].clone());

        let mut world = World::with_sites(Setup::new(seed, 4), federation, sites);
        world.run_for(2_000);
        world.publish(3, Class::Flash);
        world.publish(0, Class::Flash);
        world.work_for(10, 100);
        world.run_for(5_000);

        for node in 0..3 {
            assert!(
                !world.is_up(node, 3),
                "seed {seed}: node {node} is connected to a foreign node"
            );
        }

        let own = world.replica(3).own_log();
        for (index, node) in world.nodes.iter().enumerate() {
            let foreign = node
                .disk
                .durable()
                .entries
                .keys()
                .filter(|(log, _)| (*log == own) != (index == 3))
                .count();
            assert_eq!(
                foreign, 0,
                "seed {seed}: node {index} stores entries of another federation"
            );
        }

        world.assert_invariants();
    }
}

#[test]
fn node_survives_protocol_violations() {
    for seed in seeds(440, 3) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(2_000);
        world.work_for(10, 20);
        world.converge(SETTLE_MS);

        let peer = world.nodes[1].key();
        let unknown_peer = vatra_protocol::NodeKey([7; 32]);
        let log = world.replica(0).own_log();

        let hello = |version: u16, certificate: &SignedCertificate| Hello {
            version,
            version_min: version,
            certificate: certificate.encode(),
            founding: world.federation.charter().founding_hash(),
            charter_epoch: u64::MAX,
            charter_hash: [1; 32],
            frontier_hash: [2; 32],
            clock: WallMs(u64::MAX),
            uplink: Default::default(),
        };

        let own = &world.nodes[1].site.certificate;
        let other = &world.nodes[2].site.certificate;
        let want = |from, to| Want {
            request: 1,
            log,
            from,
            to,
            classes: vatra_protocol::wire::WantClasses::All,
            budget: u32::MAX,
        };

        let messages = vec![
            Message::Hello(hello(PROTOCOL_VERSION, own)),
            Message::Hello(hello(PROTOCOL_VERSION, other)),
            Message::Want(want(5, 1)),
            Message::Want(want(0, u64::MAX)),
            Message::Want(want(u64::MAX, u64::MAX)),
            Message::Want(Want {
                log: LogId([9; 16]),
                ..want(0, 10)
            }),
            Message::Done {
                request: 77,
                more: true,
            },
            Message::Done {
                request: 0,
                more: false,
            },
            Message::WantCharter { after: 0 },
            Message::WantCharter { after: u64::MAX },
            Message::Charter {
                bytes: vec![0xff; 100],
            },
            Message::Charter {
                bytes: world.federation.charter().encode(),
            },
            Message::Have {
                heights: vec![(log, 0), (LogId([8; 16]), u64::MAX)],
            },
            Message::Have {
                heights: vec![(log, 1); 5_000],
            },
            Message::Frontier(vatra_protocol::wire::FrontierDigest {
                complete: true,
                heads: vec![(LogId([6; 16]), u64::MAX, vatra_protocol::EntryHash([1; 32]))],
            }),
        ];

        for message in messages {
            for from in [peer, unknown_peer] {
                world.feed(
                    0,
                    Input::Message {
                        peer: from,
                        message: Box::new(message.clone()),
                    },
                );
                world.feed(0, Input::Shed { peer: from });
                world.feed(
                    0,
                    Input::RoundTrip {
                        peer: from,
                        rtt_ms: u32::MAX,
                    },
                );
            }

            world.run_for(100);
        }

        world.feed(0, Input::LinkDown { peer: unknown_peer });
        world.feed(0, Input::Persisted { batch: 999 });
        let rejections = world
            .replica_events
            .iter()
            .filter(|(node, event)| *node == 0 && matches!(event, Event::Rejected { .. }));
        assert!(
            rejections.count() >= 4,
            "seed {seed}: {:?}",
            world.replica_events
        );

        world.work_for(20, 50);
        world.converge(30_000);
    }
}

#[test]
fn incompatible_protocol_version_closes_link() {
    let mut world = World::new(Setup::new(450, 2));
    world.run_for(2_000);
    let peer = world.nodes[1].key();
    let hello = Message::IncompatibleHello {
        version: PROTOCOL_VERSION + 5,
        version_min: PROTOCOL_VERSION + 3,
    };

    world.feed(
        0,
        Input::LinkUp {
            peer,
            cost: vatra_replica::Cost::Wan,
        },
    );
    world.feed(
        0,
        Input::Message {
            peer,
            message: Box::new(hello),
        },
    );
    assert!(!world.is_up(0, 1), "the connection is still up");

    world.run_for(40_000);
    world.work_for(5, 50);
    world.converge(SETTLE_MS);
}

#[test]
fn observer_reads_but_cannot_write() {
    for seed in seeds(460, 2) {
        let mut federation = Federation::new("simulated", seed, 3);
        federation.next_epoch(|epoch| epoch.members[2].role = MemberRole::Observer);
        let charter = federation.charter().clone();
        let sites: Vec<Site> = federation
            .sites()
            .iter()
            .map(|site| Site {
                charter: charter.clone(),
                ..site.clone()
            })
            .collect();
        let mut world = World::with_sites(Setup::new(seed, 3), federation, sites);
        world.run_for(2_000);

        world.publish(0, Class::Flash);
        world.publish(2, Class::Flash);
        world.converge(SETTLE_MS);
        assert_eq!(world.tally.rejection, 1, "seed {seed}");
        assert_eq!(world.tally.acknowledged, 1, "seed {seed}");
        assert_eq!(
            world.nodes[2].oracle.visible().count(),
            1,
            "seed {seed}: the observer does not show exactly one alert"
        );
    }
}

#[test]
fn duplicated_and_reordered_entries_converge() {
    for seed in seeds(470, 3) {
        let mut world = World::new(Setup::new(seed, 2));
        world.run_for(2_000);
        world.work_for(60, 30);
        world.converge(SETTLE_MS);

        let mut fresh = World::new(Setup::new(seed, 2));
        fresh.run_for(2_000);
        fresh.isolate(&[1]);
        fresh.run_for(4_000);

        // Deliver the entries of the first world to the second one by one, in random order and with duplicates.
        let mut entries: Vec<_> = world.nodes[0]
            .disk
            .durable()
            .entries
            .values()
            .cloned()
            .collect();
        entries.extend(entries.clone().into_iter().step_by(3));
        let mut rng = vatra_sim::rng::SimRng::new(seed, "disorder");
        rng.shuffle(&mut entries);

        let logs = descriptors(&world, 0);

        for (slot, signed) in &world.ledger {
            fresh.ledger.entry(*slot).or_default().extend(signed);
        }

        for entry in &entries {
            deliver(&mut fresh, 1, &logs, entry);
            fresh.run_for(7);
        }

        assert_eq!(
            fresh.nodes[1].disk.durable().frontier(),
            world.nodes[0].disk.durable().frontier(),
            "seed {seed}"
        );
        assert_eq!(
            fresh.nodes[1].oracle.digest(),
            world.nodes[0].oracle.digest(),
            "seed {seed}"
        );

        // Entries imported out of band are relayed once the link returns.
        fresh.heal_all();
        fresh.converge(SETTLE_MS);
        assert_eq!(
            fresh.nodes[0].disk.durable().frontier(),
            world.nodes[0].disk.durable().frontier(),
            "seed {seed}"
        );

        let refused = fresh.replica_events.iter().find(|(_, event)| {
            matches!(
                event,
                Event::Forked { .. }
                    | Event::Rejected {
                        reject: Reject::NotEntitled { .. },
                        ..
                    }
            )
        });
        assert_eq!(refused, None, "seed {seed}");
    }
}
