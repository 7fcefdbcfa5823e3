//! Partitions, crashes, full disks and restored backups. No acknowledged write is lost, and all nodes converge.

use vatra_protocol::Class;
use vatra_replica::Event;
use vatra_sim::disk::Keep;
use vatra_sim::{Setup, Shape, Topology, World, seeds};

/// Maximum time to converge after the last fault has ended, in milliseconds.
const SETTLE_MS: u64 = 10_000;

#[test]
fn nodes_converge_after_one_way_cuts_and_flapping_links() {
    for seed in seeds(120, 5) {
        let mut world = World::new(Setup {
            topology: Topology::Ring,
            ..Setup::new(seed, 4)
        });
        world.run_for(1_000);
        world.cut_one_way(0, 1);
        world.work_for(20, 100);

        for round in 0..8 {
            world.cut(1, 2);
            world.work_for(5, 100 + 100 * round);
            world.heal(1, 2);
            world.work_for(5, 100);
        }

        world.heal_all();
        world.converge(SETTLE_MS);
    }
}

#[test]
fn crashes_during_writes_lose_no_acknowledged_entry() {
    for seed in seeds(140, 8) {
        let mut world = World::new(Setup {
            sync_us: (2_000, 30_000),
            ..Setup::new(seed, 3)
        });
        world.run_for(1_000);

        for round in 0..6 {
            world.work_for(12, 10);
            let victim = (seed as usize + round) % 3;
            world.crash_randomly(victim);
            world.work_for(6, 200);
            world.start(victim);
            world.work_for(6, 20);
        }

        world.converge(SETTLE_MS);
        assert!(world.tally.crashes == 6, "seed {seed}");
    }
}

#[test]
fn nodes_converge_after_simultaneous_power_loss() {
    for seed in seeds(160, 5) {
        let mut world = World::new(Setup {
            sync_us: (2_000, 30_000),
            ..Setup::new(seed, 3)
        });
        world.run_for(1_000);
        world.work_for(40, 10);
        for node in 0..3 {
            world.crash(node, Keep::Nothing);
        }

        world.run_for(500);
        for node in [2, 0, 1] {
            world.start(node);
            world.run_for(700);
        }

        world.work_for(10, 10);
        world.converge(SETTLE_MS);
    }
}

#[test]
fn full_disk_rejects_writes_and_recovers_automatically() {
    for seed in seeds(180, 5) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.work_for(20, 20);
        world.fill_disk(1, true);
        world.work_for(40, 40);
        assert!(
            world.tally.rejection > 0,
            "seed {seed}: the full disk rejected no write"
        );

        world.run_for(12_000);
        world.fill_disk(1, false);
        world.work_for(10, 40);
        world.converge(SETTLE_MS);
    }
}

#[test]
fn restored_backup_starts_new_incarnation() {
    for seed in seeds(200, 6) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.work_for(30, 20);
        world.converge(SETTLE_MS);
        world.crash(0, Keep::Unsynced);
        let old = world.nodes[0].disk.backup();
        world.start(0);
        world.run_for(3_000);
        world.work_for(30, 20);
        world.converge(SETTLE_MS);
        let before = world.replica(0).incarnation();

        // Restore the backup while no peer is reachable, and keep writing.
        world.crash(0, Keep::Unsynced);
        world.isolate(&[0]);
        world.restore(0, old);
        world.start(0);
        for _ in 0..5 {
            world.publish(0, Class::Priority);
            world.run_for(50);
        }
        world.work_for(20, 20);
        world.heal_all();
        world.converge(SETTLE_MS);
        let after = world.replica(0).incarnation();
        assert_ne!(before, after, "seed {seed}");
    }
}

#[test]
fn peers_reveal_restore_that_fence_misses() {
    // The backup is from the current run, so neither the fence nor the boot number reveals the restore.
    for seed in seeds(220, 6) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.publish(0, Class::Routine);
        world.work_for(20, 20);

        let old = world.nodes[0].disk.backup();
        for _ in 0..5 {
            world.publish(0, Class::Routine);
            world.run_for(30);
        }

        world.converge(SETTLE_MS);
        world.crash(0, Keep::Unsynced);
        world.restore(0, old);
        world.start(0);
        world.run_for(3_000);

        let noticed = world
            .replica_events
            .iter()
            .any(|(node, event)| *node == 0 && matches!(event, Event::NewIncarnation { .. }));
        assert!(
            noticed,
            "seed {seed}: the node did not learn from its peers that it had lost entries"
        );

        world.publish(0, Class::Routine);
        world.converge(SETTLE_MS);
    }
}

#[test]
fn entries_beyond_gap_survive_restart() {
    for seed in seeds(240, 5) {
        let mut world = World::new(Setup {
            views: false,
            ..Setup::new(seed, 2)
        });
        world.reshape(
            0,
            1,
            Shape {
                rate: Some(40_000),
                ..Shape::NEAR
            },
        );
        world.run_for(1_000);
        world.isolate(&[1]);
        world.run_for(4_000);

        for _ in 0..600 {
            world.publish(0, Class::Routine);
            world.run_for(3);
        }

        world.heal_all();
        let linked = world.run_until(10_000, |world| {
            world.is_up(0, 1) && world.nodes[1].disk.durable().entries.len() > 100
        });
        assert!(linked.is_some(), "seed {seed}: catch-up did not begin");

        // A flash alert overtakes the catch-up and is stored beyond the gap.
        world.publish(0, Class::Flash);
        let gap = world.run_until(10_000, |world| {
            let disk = world.nodes[1].disk.durable();
            disk.entries.len() as u64 > disk.logs.values().map(|row| row.head.height).sum::<u64>()
        });
        assert!(gap.is_some(), "seed {seed}: no gap occurred");

        world.crash_randomly(1);
        world.run_for(3_000);
        world.start(1);
        world.converge(60_000);
    }
}

/// Seeds that failed in the past.
const REGRESSION_SEEDS: &str = include_str!("../../../seeds/chance.txt");

#[test]
fn nodes_converge_after_random_faults() {
    let regressions = REGRESSION_SEEDS
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split(' ').next());
    let mut all: Vec<u64> = regressions
        .map(|seed| seed.parse().expect("each line starts with a seed"))
        .collect();
    let wanted = seeds(1_000, 12);

    // A single seed was selected with `VATRA_SIM_SEED`, so skip the regression seeds.
    if wanted.len() == 1 {
        all.clear();
    }

    all.extend(wanted);
    for seed in all {
        run_random_faults(seed);
    }
}

fn run_random_faults(seed: u64) {
    let nodes = 3 + (seed % 4) as usize;
    let topology = [
        Topology::Full,
        Topology::Ring,
        Topology::Line,
        Topology::Star,
    ][(seed / 4 % 4) as usize];

    let shape = if seed.is_multiple_of(2) {
        Shape::ROUGH
    } else {
        Shape::NEAR
    };
    let setup = Setup {
        topology,
        shape,
        skew_ms: 3_600_000,
        sync_us: (300, 20_000),
        ..Setup::new(seed, nodes)
    };

    let mut world = World::new(setup);
    world.run_for(500);
    for _ in 0..25 {
        world.inject_random_fault();
        world.work_for(6, 150);
    }

    world.end_all_faults();
    world.converge(30_000);
}

/// An entry overtakes its predecessors and reaches only one node. The only disk with the predecessors is then restored
/// from a backup.
#[test]
fn entries_beyond_permanent_gap_reach_all_nodes() {
    for seed in seeds(260, 3) {
        let mut world = World::new(Setup {
            topology: Topology::Line,
            ..Setup::new(seed, 3)
        });
        world.run_for(2_000);
        world.publish(0, Class::Routine);
        world.converge(SETTLE_MS);
        world.crash(0, Keep::Unsynced);

        let old = world.nodes[0].disk.backup();
        world.start(0);
        world.run_for(3_000);

        // Routine alerts saturate a slow link, the flash alert overtakes them, and then the node crashes.
        world.isolate(&[2]);
        world.reshape(
            0,
            1,
            Shape {
                rate: Some(2_000),
                ..Shape::NEAR
            },
        );
        world.run_for(3_000);
        for _ in 0..6 {
            world.publish(0, Class::Routine);
            world.run_for(5);
        }

        world.publish(0, Class::Flash);
        let log = world.replica(0).own_log();
        let gap = world.run_until(10_000, |world| {
            let disk = world.nodes[1].disk.durable();
            disk.entries
                .keys()
                .any(|(stored, seq)| *stored == log && *seq > disk.height(&log))
        });
        assert!(gap.is_some(), "seed {seed}: the flash did not overtake");

        world.crash(0, Keep::Nothing);
        world.restore(0, old);
        world.start(0);
        world.heal_all();
        world.reshape(0, 1, Shape::NEAR);
        world.converge(60_000);

        let stored = world.nodes[2]
            .disk
            .durable()
            .entries
            .keys()
            .filter(|(stored, _)| *stored == log)
            .count() as u64;
        assert!(
            stored > world.nodes[2].disk.durable().height(&log),
            "seed {seed}: the gap was unexpectedly filled"
        );
    }
}
