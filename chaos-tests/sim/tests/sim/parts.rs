//! Large alerts that are split into parts. After partitions, crashes and revocations, every node assembles the same
//! alert.

use std::collections::BTreeSet;

use vatra_protocol::charter::Revocation;
use vatra_protocol::{Class, RecordId, Seq};
use vatra_schema::enums::Tlp;
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, World, seeds, workload};

const SETTLE_MS: u64 = 20_000;

/// Returns the IDs of the indicators of `alert` that are visible at `node`, and the number of its missing parts.
fn visible_indicators(world: &World, node: usize, alert: RecordId) -> (BTreeSet<String>, usize) {
    let views = &world.nodes[node].oracle;
    let view = views.view(&alert).expect("the alert is visible");
    let alert = view.as_alert().expect("the record is an alert");
    let parts: Vec<_> = alert
        .active_parts()
        .iter()
        .map(|part| views.record(&part.id)?.stored_part(Tlp::Green))
        .collect();
    let missing = parts.iter().filter(|part| part.is_none()).count();

    let in_parts = parts
        .into_iter()
        .flatten()
        .flat_map(|part| part.view.indicators);
    (
        alert
            .indicators
            .iter()
            .cloned()
            .chain(in_parts)
            .map(|indicator| indicator.iid)
            .collect(),
        missing,
    )
}

fn large_alerts(world: &World, node: usize) -> Vec<RecordId> {
    let visible = world.nodes[node].oracle.visible();
    visible
        .filter_map(|view| {
            view.as_alert()
                .filter(|alert| !alert.parts.is_empty())
                .map(|alert| alert.id)
        })
        .collect()
}

#[test]
fn large_alerts_replicate_completely_despite_cuts_and_crashes() {
    for seed in seeds(900, 6) {
        let mut world = World::new(Setup::new(seed, 4));
        world.run_for(1_500);
        let member = world.nodes[0].site.member;
        world.isolate(&[1]);

        let op = workload::large_alert(&mut SimRng::new(seed, "parts"), member, 700);
        world.publish_op(0, op);
        world.run_for(300);

        let [alert] = large_alerts(&world, 0)[..] else {
            panic!("seed {seed}: the alert is not visible at its origin")
        };
        let mut expected = visible_indicators(&world, 0, alert).0;
        assert_eq!(expected.len(), 700, "seed {seed}");

        for step in 0..8 {
            let added = 1_000 * (step + 1)..1_000 * (step + 1) + 60;
            let removed = 90 * step;
            world.publish_op(
                0,
                workload::change_indicators(alert, added.clone(), removed),
            );
            world.run_for(200);
            expected.extend(added.map(|number| format!("i{number}")));
            expected.remove(&format!("i{removed}"));
            world.crash_randomly(2);
            world.start(2);
            world.work_for(3, 50);
        }

        world.heal_all();
        world.converge(SETTLE_MS);
        for node in 0..4 {
            assert_eq!(
                visible_indicators(&world, node, alert),
                (expected.clone(), 0),
                "seed {seed}: node {node}"
            );
        }
    }
}

#[test]
fn revocation_retracts_parts() {
    for seed in seeds(910, 4) {
        let mut world = World::new(Setup::new(seed, 4));
        world.run_for(2_000);
        let member = world.nodes[3].site.member;
        let op = workload::large_alert(&mut SimRng::new(seed, "parts"), member, 400);
        world.publish_op(3, op);
        world.converge(SETTLE_MS);

        let [alert] = large_alerts(&world, 0)[..] else {
            panic!("seed {seed}: the alert did not replicate")
        };

        let before = visible_indicators(&world, 0, alert).0;
        let log = world.replica(3).own_log();
        let head = world.nodes[0].disk.durable().logs[&log].head;
        world.publish_op(3, workload::change_indicators(alert, 5_000..5_400, 350));
        world.converge(SETTLE_MS);
        assert_ne!(
            visible_indicators(&world, 0, alert).0,
            before,
            "seed {seed}"
        );

        let revocation = Revocation {
            name: String::new(),
            only_of: None,
            key: world.nodes[3].key(),
            cutoff: [(log, Seq(head.height - 1), head.head)]
                .into_iter()
                .collect(),
        };
        world
            .federation
            .next_epoch(|epoch| epoch.revocations = vec![revocation]);
        world.install_charter(0);
        world.run_for(6_000);
        world.crash_randomly(3);
        world.publish(1, Class::Flash);
        world.converge(SETTLE_MS);

        for node in 0..3 {
            assert_eq!(
                visible_indicators(&world, node, alert),
                (before.clone(), 0),
                "seed {seed}: node {node}"
            );
        }
    }
}
