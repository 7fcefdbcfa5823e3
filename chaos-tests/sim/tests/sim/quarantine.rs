//! Quarantine and release in random sequences with edits, erasures, crashes, restores and partitions.

use vatra_core::local::LocalOp;
use vatra_schema::draft::AlertPatch;
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, World, seeds};

const NODES: usize = 3;

/// Lets `node` publish a TLP:CLEAR alert, and then edit it twice. The second edit raises the label.
fn raise_label(world: &mut World, node: usize, between: impl FnOnce(&mut World)) {
    let draft = serde_json::json!({"kind": "threat", "title": "Public", "severity": "minor", "sectors": ["energy"], "tlp": "clear"});
    let create = world.create_op(node, &draft);
    let record = create.record(world.core(node).member());
    world.call(node, vec![create]);
    world.run_for(500);
    between(world);

    for patch in [
        r#"{"title": "First"}"#,
        r#"{"title": "Second", "tlp": "green"}"#,
    ] {
        let patch = Box::new(AlertPatch::from_json(patch.as_bytes()).expect("the patch is valid"));
        world.call(node, vec![LocalOp::PatchAlert { record, patch }]);
    }
}

#[test]
fn views_follow_the_quarantine_and_converge_after_release() {
    for seed in seeds(1, 12) {
        let mut world = World::new(Setup::new(seed, NODES));
        let mut rng = SimRng::new(seed, "quarantine");
        world.work_for(20, 50);
        let backup = world.nodes[0].disk.backup();

        for _ in 0..30 {
            let origin = 1 + usize::from(rng.permille(300));
            match rng.below(10) {
                0 => raise_label(&mut world, origin, |world| {
                    world.quarantine(0, origin, None)
                }),
                1 | 2 => world.quarantine(0, origin, Some(rng.below(8_000))),
                3 | 4 => world.release(0, origin),
                5 => {
                    world.crash_randomly(0);
                    world.start(0);
                }
                6 => {
                    world.crash_randomly(0);
                    world.restore_backup(0, backup.clone());
                    world.start(0);
                }
                7 => {
                    if let Some(record) = rng.pick(&world.nodes[origin].oracle.ids()).copied() {
                        world.erase(origin, record);
                    }
                }
                8 => world.isolate(&[origin]),
                _ => world.heal_all(),
            }

            // Without a pause, the next step interrupts the scan that this one has started.
            if rng.permille(700) {
                world.work_for(8, 50);
                world.run_for(300);
                world.assert_invariants();
            }
        }

        for origin in 1..NODES {
            world.release(0, origin);
        }
        world.heal_all();
        world.converge(200_000);
        world.run_for(1_000);
        assert_eq!(
            world.core(0).state().digest,
            world.core(1).state().digest,
            "seed {seed}"
        );
    }
}
