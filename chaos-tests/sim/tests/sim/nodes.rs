//! Faults of single nodes and links: paused processes, bad disks, wrong clocks and partitions. Each fault must take
//! effect, and no acknowledged write may be lost.

use vatra_protocol::Class;
use vatra_sim::{Setup, Shape, World, seeds};

const SETTLE_MS: u64 = 15_000;

fn fault_count(world: &World, fault: &str) -> u64 {
    world.fault_counts().get(fault).copied().unwrap_or(0)
}

#[test]
fn paused_process_resumes_and_converges() {
    for seed in seeds(500, 4) {
        let mut world = World::new(Setup::new(seed, 4));
        world.run_for(1_000);
        world.work_for(10, 30);
        world.pause(1);
        world.work_for(20, 300);
        assert!(
            !world.is_up(0, 1),
            "seed {seed}: the pause was not detected"
        );

        world.resume(1);
        world.work_for(10, 30);

        // A short pause is not detected at all.
        let connections = world.tally.connections;
        world.run_for(5_000);
        world.pause(2);
        world.run_for(500);
        world.resume(2);
        world.run_for(5_000);
        world.converge(SETTLE_MS);
        assert!(
            world.tally.connections <= connections + 3,
            "seed {seed}: a short pause caused reconnections"
        );
        assert_eq!(fault_count(&world, "pauses"), 2, "seed {seed}");
    }
}

#[test]
fn slow_and_failing_disks_lose_no_acknowledged_write() {
    for seed in seeds(510, 4) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.slow_disk(0, true);
        world.fail_writes(1, 300);
        world.work_for(40, 100);
        world.slow_disk(0, false);
        world.fail_writes(1, 0);
        world.run_for(12_000);
        world.work_for(10, 50);
        world.converge(SETTLE_MS);
        assert!(
            fault_count(&world, "slow_syncs") > 0 && fault_count(&world, "write_errors") > 0,
            "seed {seed}: {:?}",
            world.fault_counts()
        );
    }
}

#[test]
fn lying_disk_recovers_entries_from_peers() {
    for seed in seeds(520, 4) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.work_for(20, 20);
        world.lie_about_writes(0, true);
        for _ in 0..10 {
            world.publish(0, Class::Routine);
            world.run_for(60);
        }

        world.run_for(1_000);
        world.crash_randomly(0);
        assert!(
            fault_count(&world, "lied_entries") > 0,
            "seed {seed}: the lying disk lost no entries"
        );

        world.start(0);
        world.run_for(3_000);
        world.work_for(10, 50);
        world.converge(SETTLE_MS);
    }
}

#[test]
fn corrupt_rows_are_detected_and_refetched() {
    for seed in seeds(530, 4) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.work_for(60, 20);
        world.converge(SETTLE_MS);
        let entry_count = world.nodes[1].disk.durable().entries.len();
        world.flip_bits(1, 10);

        // A node that catches up in the meantime must not be served the corrupt rows.
        world.wipe(2);
        world.start(2);
        world.run_for(6_000);
        world.scrub(1);
        world.work_for(10, 50);
        world.converge(SETTLE_MS);
        assert!(
            world.nodes[1].disk.durable().entries.len() >= entry_count,
            "seed {seed}: the rows were not repaired"
        );

        let detected = fault_count(&world, "flips_found");
        let repaired = fault_count(&world, "flips_repaired");
        assert_eq!(detected, 10, "seed {seed}: {:?}", world.fault_counts());
        assert_eq!(repaired, 10, "seed {seed}: {:?}", world.fault_counts());

        // A restart detects further corruption, including rows that the startup itself reads.
        world.flip_bits(1, entry_count / 2);
        world.crash_randomly(1);
        world.start(1);
        world.work_for(10, 50);
        world.converge(SETTLE_MS);
        assert!(world.nodes[1].disk.corrupt.is_empty(), "seed {seed}");
    }
}

#[test]
fn wiped_node_recovers_from_peers() {
    for seed in seeds(540, 4) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.work_for(40, 20);
        world.converge(SETTLE_MS);
        world.wipe(1);
        world.work_for(10, 50);
        world.start(1);
        world.publish(1, Class::Flash);
        world.work_for(10, 50);
        world.converge(SETTLE_MS);
        assert_eq!(fault_count(&world, "wipes"), 1, "seed {seed}");
    }
}

#[test]
fn nodes_converge_despite_clock_jumps_drift_and_pre_epoch_time() {
    for seed in seeds(550, 4) {
        let mut world = World::new(Setup::new(seed, 4));
        world.run_for(1_000);
        world.jump_clock(0, 86_400_000);
        world.drift_clock(1, 50_000);
        world.clock_before_1970(2);
        world.work_for(30, 100);
        world.jump_clock(0, -2 * 86_400_000);
        world.crash_randomly(0);
        world.start(0);
        world.work_for(30, 100);
        world.converge(SETTLE_MS);
        assert_eq!(fault_count(&world, "clock_jumps"), 3, "seed {seed}");
    }
}

#[test]
fn bundles_deliver_entries_across_partition() {
    for seed in seeds(560, 3) {
        let mut world = World::new(Setup::new(seed, 4));
        world.partition(&[vec![0, 1], vec![2, 3]]);
        world.run_for(3_000);
        world.work_for(40, 30);
        world.run_for(2_000);
        for (from, to) in [(0, 2), (3, 1), (0, 2)] {
            world.transfer_bundles(from, to);
            world.run_for(3_000);
        }

        // Both halves store every entry, although no link between them ever worked.
        world.converge(SETTLE_MS);
        assert!(
            (0..2).all(|a| (2..4).all(|b| !world.is_up(a, b))),
            "seed {seed}: a link crossed the cut"
        );
    }
}

#[test]
fn every_partition_shape_takes_effect_and_heals() {
    type Cut = fn(&mut World);

    let cuts: [(&str, Cut); 9] = [
        ("partition", |world| {
            world.partition(&[vec![0, 1], vec![2, 3, 4]])
        }),
        ("deaf", |world| world.cut_inbound(1)),
        ("mute", |world| world.cut_outbound(2)),
        ("bridge", |world| world.bridge(&[0, 1], &[3, 4])),
        ("ring", |world| world.cut_to_chain(&[4, 2, 0, 3, 1], true)),
        ("line", |world| world.cut_to_chain(&[4, 2, 0, 3, 1], false)),
        ("star", |world| world.star(3)),
        ("flap", |world| world.flap(0, 1, 400, 8_000)),
        ("swizzle", |world| world.swizzle(600)),
    ];

    for (name, cut) in cuts {
        for seed in seeds(580, 2) {
            let mut world = World::new(Setup::new(seed, 5));
            world.run_for(1_000);
            let connections = world.tally.connections;
            cut(&mut world);
            world.work_for(40, 200);
            world.run_for(6_000);

            // Except for full partitions, every shape leaves an indirect path.
            if !matches!(name, "partition" | "deaf" | "mute") {
                world.converge(SETTLE_MS);
            }

            world.heal_all();
            world.run_for(6_000);
            world.converge(SETTLE_MS);
            assert!(
                fault_count(&world, "dropped_by_cut") > 0,
                "seed {seed}, {name}: the cut blocked no frame"
            );

            let goes_unnoticed = name == "flap";
            assert!(
                goes_unnoticed || world.tally.connections > connections,
                "seed {seed}, {name}: no connection was re-established"
            );
        }
    }
}

#[test]
fn frames_lost_to_kills_and_cuts_are_counted_separately() {
    for seed in seeds(585, 3) {
        let mut world = World::new(Setup::new(seed, 4));
        world.run_for(1_000);
        for node in 0..4 {
            world.work_for(10, 30);
            world.crash_randomly(node);
            world.work_for(20, 30);
            world.start(node);
        }

        world.run_for(6_000);
        let counts = world.fault_counts();
        assert!(
            fault_count(&world, "dropped_by_kill") > 0,
            "seed {seed}: {counts:?}"
        );
        assert_eq!(
            fault_count(&world, "dropped_by_cut"),
            0,
            "seed {seed}: {counts:?}"
        );

        let killed = fault_count(&world, "dropped_by_kill");
        world.isolate(&[1]);
        world.work_for(40, 100);
        world.heal_all();
        world.converge(SETTLE_MS);
        assert!(
            fault_count(&world, "dropped_by_cut") > 0,
            "seed {seed}: {:?}",
            world.fault_counts()
        );
        assert_eq!(
            fault_count(&world, "dropped_by_kill"),
            killed,
            "seed {seed}: {:?}",
            world.fault_counts()
        );
    }
}

#[test]
fn healed_subset_converges_while_other_faults_persist() {
    for seed in seeds(590, 4) {
        let mut world = World::new(Setup::new(seed, 6));
        world.run_for(1_000);
        for _ in 0..10 {
            world.inject_random_fault();
            world.work_for(6, 150);
        }

        let core = world.random_core(4);
        world.heal_core(&core);
        world.work_for(10, 50);
        world.converge_core(&core, 20_000);
        assert_eq!(core.len(), 4, "seed {seed}");
    }
}

#[test]
fn nodes_converge_over_corrupting_and_reordering_links() {
    for seed in seeds(600, 4) {
        let mut world = World::new(Setup {
            shape: Shape::HOSTILE,
            ..Setup::new(seed, 4)
        });
        world.run_for(1_000);
        world.work_for(180, 60);
        world.converge(30_000);

        for fault in [
            "burst_losses",
            "corrupt_packets",
            "corrupt_frames",
            "reordered",
            "duplicates",
        ] {
            assert!(
                fault_count(&world, fault) > 0,
                "seed {seed}: {fault} never took effect, {:?}",
                world.fault_counts()
            );
        }
    }
}

#[test]
fn nodes_converge_despite_mtu_black_hole() {
    for seed in seeds(610, 3) {
        let mut world = World::new(Setup {
            views: false,
            ..Setup::new(seed, 2)
        });
        world.reshape(
            0,
            1,
            Shape {
                mtu: 1_200,
                ..Shape::NEAR
            },
        );
        world.isolate(&[1]);
        world.run_for(4_000);

        for _ in 0..200 {
            world.publish(0, Class::Routine);
            world.run_for(2);
        }

        world.heal_all();
        world.converge(SETTLE_MS);
        assert!(
            fault_count(&world, "black_holes") > 0,
            "seed {seed}: no frame was too large"
        );
    }
}
