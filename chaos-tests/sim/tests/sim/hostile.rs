//! Byzantine members with a valid key. Honest nodes keep equal views, lose none of each other's entries, stay within
//! their resource bounds and never panic.

use vatra_protocol::Class;
use vatra_sim::hostile::Act;
use vatra_sim::{Setup, World, seeds};

/// Number of nodes. The last one is hostile.
const NODES: usize = 5;
/// Maximum time for an honest alert to reach every honest node under any attack, in milliseconds.
const HONEST_MS_MAX: u64 = 3_000;

/// Runs a workload while one member performs `acts`.
fn world_under_attack(seed: u64, acts: &[Act]) -> World {
    let mut world = World::new(Setup::new(seed, NODES));
    world.run_for(1_000);
    world.publish(NODES - 1, Class::Routine);
    world.work_for(10, 50);
    if acts.contains(&Act::Backdate) {
        world.publish(1, Class::Routine);
        world.run_for(5_000);
        assert!(world.rotate_key(1), "seed {seed}: no key is retired");
    }

    world.make_hostile(NODES - 1, acts);
    world.work_for(15, 150);

    // A partitioned node returns and must catch up, at first from the hostile node only.
    world.isolate(&[0]);
    world.work_for(20, 200);
    world.heal(0, NODES - 1);
    world.run_for(5_000);
    world.heal_all();
    world
        .run_until(10_000, |world| (1..NODES).all(|node| world.is_up(0, node)))
        .expect("the nodes connect");
    world.work_for(10, 100);
    world
}

fn honest_entries_reach_all(world: &mut World, name: &str) {
    let seed = world.setup.seed;
    world.publish(0, Class::Flash);
    world.run_for(30);

    let log = world.replica(0).own_log();
    let seq = world.nodes[0].disk.durable().height(&log) - 1;
    let arrived = |world: &World| {
        (0..NODES - 1).all(|node| world.nodes[node].disk.durable().hash(log, seq).is_some())
    };
    let elapsed_ms = world.run_until(HONEST_MS_MAX, arrived);
    assert!(
        elapsed_ms.is_some(),
        "seed {seed}, {name}: an honest flash did not reach all honest nodes in time"
    );
    assert!(
        world.tally.fault_count(name) > 0,
        "seed {seed}: {name} never took effect, {:?}",
        world.tally.fault_counts
    );
}

#[test]
fn non_forking_attacks_do_not_affect_convergence() {
    for act in Act::ALL.into_iter().filter(|act| !act.forks()) {
        for seed in seeds(700, 1) {
            let mut world = world_under_attack(seed, &[act]);
            honest_entries_reach_all(&mut world, act.name());
            world.converge(20_000);
        }
    }
}

#[test]
fn forking_attacks_do_not_affect_honest_logs() {
    for act in Act::ALL.into_iter().filter(|act| act.forks()) {
        for seed in seeds(720, 1) {
            let mut world = world_under_attack(seed, &[act]);
            honest_entries_reach_all(&mut world, act.name());
            world.settle_honest_logs(20_000);
            world.assert_honest_invariants(act.name());
        }
    }
}

#[test]
fn combined_attacks_do_not_affect_honest_logs() {
    for seed in seeds(740, 1) {
        let mut world = world_under_attack(seed, &Act::ALL);
        honest_entries_reach_all(&mut world, Act::Flood.name());
        world.settle_honest_logs(20_000);
        world.assert_honest_invariants("all acts");
        println!(
            "peak core bytes {}, peak queued frames {}",
            world.monitor.core_bytes_max, world.monitor.queued_max
        );
    }
}
