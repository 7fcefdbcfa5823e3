//! Forks caused by undetectable rollbacks. No acknowledged write is lost, all nodes converge, and every node can keep
//! writing.

use vatra_protocol::Class;
use vatra_sim::disk::Keep;
use vatra_sim::{Setup, Topology, World, seeds};

const SETTLE_MS: u64 = 60_000;

fn publish(world: &mut World, node: usize, count: usize) {
    for number in 0..count {
        world.publish(node, Class::ALL[number % 4]);
        world.run_for(40);
    }
}

/// Forks the log of node 0. It writes `branch` entries that only node 2 receives, and is then rolled back undetectably.
/// Node 1, which missed those entries, confirms the old head, and node 0 writes `second` new entries.
fn fork_of_node_0(seed: u64, branch: usize, second: usize) -> World {
    let mut world = World::new(Setup::new(seed, 3));
    world.run_for(2_000);
    world.work_for(20, 40);
    world.converge(SETTLE_MS);

    let image = world.nodes[0].disk.backup();
    world.isolate(&[1]);
    world.run_for(4_000);
    publish(&mut world, 0, branch);

    world.run_for(2_000);
    world.crash(0, Keep::Nothing);
    world.roll_back(0, image);
    world.heal_all();
    world.isolate(&[2]);
    world.start(0);
    world.run_for(8_000);
    assert!(
        world.is_up(0, 1),
        "seed {seed}: node 1 is not connected to confirm the head"
    );

    publish(&mut world, 0, second);
    world.run_for(2_000);
    world
}

#[test]
fn undetected_rollback_forks_log_without_loss() {
    for seed in seeds(600, 6) {
        let (branch, second) =
            [(3, 3), (1, 9), (9, 1), (40, 25), (25, 40), (200, 3)][seed as usize % 6];
        let mut world = fork_of_node_0(seed, branch, second);
        assert_eq!(
            world.tally.forks, 0,
            "seed {seed}: no node can have detected the fork yet"
        );

        let old = world.replica(0).own_log();
        world.heal_all();
        world.run_for(6_000);
        world.converge(SETTLE_MS);

        for node in &world.nodes {
            let fork = node.disk.durable().forks.get(&old);
            assert!(
                fork.is_some(),
                "seed {seed}: a node has not recorded the fork"
            );
        }

        let replica = world.replica(0);
        assert_ne!(
            replica.own_log(),
            old,
            "seed {seed}: the origin still writes to its forked log"
        );

        world.publish(0, Class::Flash);
        world.converge(SETTLE_MS);
        assert_eq!(
            world.tally.rejection, 0,
            "seed {seed}: a write was rejected"
        );

        // The state survives a restart of every node.
        for node in 0..3 {
            world.crash_randomly(node);
            world.start(node);
        }

        world.work_for(20, 40);
        world.converge(SETTLE_MS);
    }
}

#[test]
fn isolated_start_after_rollback_does_not_fork() {
    for seed in seeds(610, 4) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(2_000);
        world.work_for(20, 40);
        world.converge(SETTLE_MS);

        let image = world.nodes[0].disk.backup();
        publish(&mut world, 0, 10);
        world.converge(SETTLE_MS);
        world.crash(0, Keep::Nothing);
        world.roll_back(0, image);
        world.isolate(&[0]);
        world.start(0);

        publish(&mut world, 0, 10);
        publish(&mut world, 1, 10);
        world.heal_all();
        world.run_for(6_000);
        world.converge(SETTLE_MS);
        assert_eq!(world.tally.forks, 0, "seed {seed}");
        assert_eq!(world.tally.rejection, 0, "seed {seed}");
    }
}

#[test]
fn fork_proof_reaches_distant_and_late_nodes() {
    for seed in seeds(620, 3) {
        let mut world = World::new(Setup {
            topology: Topology::Line,
            ..Setup::new(seed, 5)
        });
        world.run_for(3_000);
        world.work_for(20, 40);
        world.converge(SETTLE_MS);

        // Node 2 sends one branch only to the nodes on its left, and the other only to those on its right.
        let image = world.nodes[2].disk.backup();
        world.cut(2, 3);
        world.run_for(4_000);
        publish(&mut world, 2, 12);
        world.run_for(2_000);
        world.crash(2, Keep::Nothing);
        world.roll_back(2, image);
        world.cut(1, 2);
        world.heal(2, 3);
        world.start(2);
        world.run_for(8_000);
        publish(&mut world, 2, 7);

        world.run_for(2_000);
        world.crash_randomly(4);
        world.heal_all();
        world.run_for(8_000);
        world.start(4);
        world.run_for(4_000);
        world.converge(SETTLE_MS);
        assert!(
            world
                .nodes
                .iter()
                .all(|node| node.disk.durable().forks.len() == 1),
            "seed {seed}: a node has not recorded the fork"
        );
    }
}
