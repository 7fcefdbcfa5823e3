//! Replication in every topology: each write reaches every node, about once.

use vatra_protocol::Class;
use vatra_sim::{Setup, Shape, Topology, World, seeds};

/// Maximum time to converge after the last write, in milliseconds.
const SETTLE_MS: u64 = 5_000;

#[test]
fn two_nodes_replicate_in_both_directions() {
    for seed in seeds(1, 5) {
        let mut world = World::new(Setup::new(seed, 2));
        world.run_for(2_000);
        world.publish(0, Class::Flash);
        world.publish(1, Class::Routine);
        world.converge(SETTLE_MS);
        world.work_for(40, 100);
        world.converge(SETTLE_MS);
        assert!(world.tally.written >= 42, "seed {seed}: {:?}", world.tally);
        assert!(
            world.nodes[0].oracle.visible().count() > 10,
            "seed {seed}: too few records are visible"
        );
    }
}

#[test]
fn every_topology_delivers_to_all_nodes() {
    for topology in [
        Topology::Line,
        Topology::Ring,
        Topology::Star,
        Topology::Full,
    ] {
        for seed in seeds(10, 4) {
            let mut world = World::new(Setup {
                topology,
                ..Setup::new(seed, 5)
            });
            world.run_for(1_000);
            world.work_for(60, 60);
            world.converge(SETTLE_MS);

            let copies = world.tally.copies_per_delivery();
            assert!(
                copies < 1.6,
                "seed {seed}, {topology:?}: {copies} copies per delivery, {:?}",
                world.tally
            );
        }
    }
}

#[test]
fn nodes_converge_over_lossy_links() {
    for seed in seeds(30, 4) {
        let mut world = World::new(Setup {
            shape: Shape::ROUGH,
            skew_ms: 600_000,
            ..Setup::new(seed, 4)
        });
        world.run_for(1_000);
        world.work_for(80, 50);
        world.converge(2 * SETTLE_MS);
        assert!(
            world.tally.duplicates > 0,
            "seed {seed}: no frame was duplicated"
        );
    }
}

#[test]
fn same_seed_produces_same_history() {
    let run = |seed| {
        let mut world = World::new(Setup {
            shape: Shape::ROUGH,
            skew_ms: 1_000,
            ..Setup::new(seed, 4)
        });
        world.run_for(1_000);
        world.work_for(30, 50);
        world.crash_randomly(1);
        world.work_for(10, 50);
        world.start(1);
        world.converge(10_000);
        world.history_hash()
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}

#[test]
fn clock_skew_does_not_affect_accepted_entries() {
    // Run the same operations at the same virtual times, with correct clocks and with up to a year of skew.
    let run = |seed, skew_ms| {
        let mut world = World::new(Setup {
            skew_ms,
            ..Setup::new(seed, 3)
        });
        world.run_for(1_000);
        world.isolate(&[0]);
        for number in 0..60 {
            world.publish(number % 3, Class::ALL[number % 4]);
            world.run_for(70);
        }

        world.crash_randomly(1);
        world.heal_all();
        world.run_for(500);
        world.start(1);
        world.converge(SETTLE_MS);

        let slots: Vec<_> = world.nodes[2]
            .disk
            .durable()
            .entries
            .keys()
            .copied()
            .collect();
        (
            slots,
            world
                .nodes
                .iter()
                .map(|node| node.oracle.visible().count())
                .collect::<Vec<_>>(),
        )
    };
    for seed in seeds(50, 3) {
        assert_eq!(run(seed, 0), run(seed, 365 * 24 * 3_600_000), "seed {seed}");
    }
}
