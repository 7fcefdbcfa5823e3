//! A simulated partition that is short enough to need no optimisation, so that `cargo test` runs it.

use vatra_sim::{Setup, World, seeds};

/// Maximum time to converge after the partition has ended, in milliseconds.
const SETTLE_MS: u64 = 10_000;

#[test]
fn both_sides_of_partition_accept_writes_and_converge() {
    for seed in seeds(100, 5) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(1_000);
        world.isolate(&[0]);
        world.run_for(4_000);

        for node in 0..3 {
            assert!(
                !world.is_up(0, node) && !world.is_up(node, 0),
                "seed {seed}: the partition was not detected"
            );
        }

        world.work_for(60, 50);
        assert!(
            !world.has_converged(),
            "seed {seed}: entries crossed the partition"
        );

        let local = world.nodes[0].acknowledged.len();
        assert!(
            local > 5,
            "seed {seed}: only {local} writes were acknowledged during the partition"
        );

        world.heal_all();
        world.converge(SETTLE_MS);
    }
}
