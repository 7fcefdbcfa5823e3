//! Catch-up over low-bandwidth links and with a lying peer, and urgent entries that overtake a backlog on every hop.

use vatra_protocol::wire::{Hello, Message, PROTOCOL_VERSION};
use vatra_protocol::{Class, LogId, MonoMs};
use vatra_replica::{Cost, Input};
use vatra_sim::rng;
use vatra_sim::{Setup, Shape, Topology, World, seeds};

use crate::operations::stores;

/// A link with 64 kbit/s, a 1.2 s round trip and 1% packet loss.
const LOW_BANDWIDTH: Shape = Shape {
    delay_us: 600_000,
    jitter_us: 20_000,
    loss_permille: 10,
    rate: Some(8_000),
    ..Shape::NEAR
};

/// Creates a partitioned world in which node 1 is missing `entries` entries of node 0.
fn backlog(seed: u64, entries: u64, shape: Shape, cost: Cost) -> World {
    let mut world = World::new(Setup {
        views: false,
        cost,
        shape,
        ..Setup::new(seed, 2)
    });
    world.run_for(5_000);
    world.isolate(&[1]);
    world.run_for(12_000);
    for _ in 0..entries {
        world.publish(0, Class::Routine);
        world.run_for(2);
    }

    world
}

#[test]
fn catch_up_saturates_slow_link_without_duplicates() {
    for cost in [Cost::Wan, Cost::Metered] {
        for seed in seeds(501, 2) {
            let mut world = backlog(seed, 2_000, LOW_BANDWIDTH, cost);
            world.heal_all();
            world
                .run_until(30_000, |world| world.is_up(1, 0) && world.is_up(0, 1))
                .expect("the nodes connect");

            let bytes = world.tally.frame_bytes;
            let copies = world.tally.copies;
            let deliveries = world.tally.deliveries;
            let elapsed_ms = world.converge(600_000);
            let utilisation =
                (world.tally.frame_bytes - bytes) as f64 / (8_000.0 * elapsed_ms as f64 / 1_000.0);

            let copies =
                (world.tally.copies - copies) as f64 / (world.tally.deliveries - deliveries) as f64;
            println!(
                "{cost:?}, seed {seed}: {elapsed_ms} ms, link utilisation {utilisation:.2}, {copies:.3} copies"
            );
            assert!(
                utilisation >= 0.8,
                "seed {seed}, {cost:?}: link utilisation is only {utilisation}"
            );
            assert!(
                copies <= 1.0,
                "seed {seed}, {cost:?}: {copies} copies of each entry"
            );
        }
    }
}

#[test]
fn flash_overtakes_hundred_megabytes_on_every_hop() {
    let slow_link = Shape {
        delay_us: 100_000,
        jitter_us: 5_000,
        rate: Some(32_000),
        ..Shape::NEAR
    };
    for seed in seeds(511, 1) {
        let mut world = World::new(Setup {
            topology: Topology::Line,
            views: false,
            ..Setup::new(seed, 4)
        });
        world.reshape(1, 2, slow_link);
        world.run_for(3_000);
        world.cut(1, 2);
        world.run_for(4_000);

        for number in 0..1_600_u64 {
            // Use incompressible bytes.
            let change: Vec<u8> = (0..2_000_u64)
                .flat_map(|part| rng::derive_bytes(seed ^ (number << 20) ^ part, "bulk"))
                .collect();
            let publication = Input::Publish {
                readers: None,
                token: (1 << 40) | number,
                class: Class::Bulk,
                changes: vec![change],
            };
            world.feed(0, publication);
            world.run_for(20);
        }

        world
            .run_until(60_000, |world| {
                world.nodes[1].disk.durable().entries.len() >= 1_600
            })
            .expect("node 1 receives the whole backlog");
        world.heal(1, 2);
        world
            .run_until(60_000, |world| {
                world.nodes[3].disk.durable().entries.len() >= 5
            })
            .expect("catch-up begins");

        for round in 0..3 {
            world.publish(0, Class::Flash);
            let log = world.replica(0).own_log();
            world.run_for(20);

            let seq = world.nodes[0].disk.durable().height(&log) - 1;
            let took = world
                .run_until(30_000, |world| stores(world, 3, log, seq))
                .expect("the flash arrives");
            println!("seed {seed}: flash {round} took {took} ms over three hops");
            assert!(took <= 3_000, "seed {seed}: flash {round} took {took} ms");
            world.run_for(5_000);
        }

        let done = world.nodes[3].disk.durable().entries.len();
        assert!(
            done < 400,
            "seed {seed}: there was no backlog left to overtake ({done} entries)"
        );
        world.assert_invariants();
    }
}

/// Forges the hello of a stopped node, as an attacker with its key would send it.
fn forged_hello(world: &World, node: usize) -> Message {
    let site = &world.nodes[node].site;
    Message::Hello(Hello {
        version: PROTOCOL_VERSION,
        version_min: PROTOCOL_VERSION,
        certificate: site.certificate.encode(),
        founding: site.charter.founding_hash(),
        charter_epoch: site.charter.current().epoch,
        charter_hash: site.charter.hash(),
        frontier_hash: [9; 32],
        clock: world.nodes[0].now(world.now_ms() * 1000).wall,
        uplink: Default::default(),
    })
}

#[test]
fn lying_unresponsive_peer_cannot_block_catch_up() {
    for seed in seeds(521, 4) {
        let mut world = World::new(Setup {
            views: false,
            ..Setup::new(seed, 4)
        });
        world.run_for(3_000);
        world.crash(3, vatra_sim::disk::Keep::Nothing);
        world.isolate(&[2]);
        world.run_for(5_000);

        for _ in 0..300 {
            world.publish(0, Class::Routine);
            world.publish(1, Class::Priority);
            world.run_for(5);
        }

        // The liar connects first and claims to have every entry, plus many that do not exist.
        let liar = world.nodes[3].key();
        let hello = Box::new(forged_hello(&world, 3));
        world.feed(
            2,
            Input::LinkUp {
                peer: liar,
                cost: Cost::Lan,
            },
        );
        world.feed(
            2,
            Input::Message {
                peer: liar,
                message: hello,
            },
        );

        let logs: Vec<LogId> = (0..2).map(|n| world.replica(n).own_log()).collect();
        let mut heights: Vec<(LogId, u64)> = logs.iter().map(|log| (*log, 301)).collect();
        heights.extend((0..50).map(|number| (LogId([number; 16]), 1 << 40)));
        world.feed(
            2,
            Input::Message {
                peer: liar,
                message: Box::new(Message::Have { heights }),
            },
        );
        world.run_for(500);
        world.heal_all();

        let before = (world.tally.copies, world.tally.deliveries);
        world
            .run_until(10_000, |world| world.is_up(2, 0) && world.is_up(2, 1))
            .expect("the nodes connect");

        let is_incomplete = |world: &World| {
            logs.iter()
                .any(|log| (1..300).any(|seq| !stores(world, 2, *log, seq)))
        };
        let elapsed_ms = world
            .run_until(60_000, |world| !is_incomplete(world))
            .expect("the other peers supply all entries");
        let copies =
            (world.tally.copies - before.0) as f64 / (world.tally.deliveries - before.1) as f64;
        println!("seed {seed}: {elapsed_ms} ms, {copies:.3} copies");
        assert!(
            elapsed_ms <= 15_000,
            "seed {seed}: the liar delayed catch-up by {elapsed_ms} ms"
        );
        assert!(copies <= 1.05, "seed {seed}: {copies} copies of each entry");

        let status = world
            .replica(2)
            .status(world.nodes[2].now(world.now_ms() * 1000));
        assert!(
            status
                .links
                .iter()
                .any(|link| link.node == liar && link.since > MonoMs(0)),
            "the liar must still be connected"
        );
    }
}
