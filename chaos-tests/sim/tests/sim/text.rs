//! Concurrent edits of a report under partitions, partial heals and restarts.
//!
//! `VATRA_SIM_MORE=50` runs 1,000 seeds.

use serde_json::json;
use vatra_core::local::{CallOptions, LocalError, LocalOp};
use vatra_protocol::RecordId;
use vatra_schema::draft::{AlertPatch, Patched};
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertView, View};
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, World, seeds};

const NODES: usize = 4;

fn report(world: &World, node: usize, record: RecordId) -> AlertView {
    match world.view(node, record) {
        Some(View::Alert(alert)) => *alert,
        other => panic!("node {node} shows {other:?}"),
    }
}

fn paragraphs(report: &AlertView) -> Vec<String> {
    let body = report.body.as_deref().unwrap_or_default();
    body.split("\n\n").map(str::to_owned).collect()
}

/// Publishes a report that every member may edit. It is sealed for every second seed.
fn publish(world: &mut World, seed: u64, paragraphs: &[String]) -> RecordId {
    let members = Vec::from_iter(world.nodes.iter().map(|node| node.site.member));
    let mut draft = json!({
        "kind": "incident", "title": "Situation report", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        "writers": members, "body": paragraphs.join("\n\n"),
    });
    if seed.is_multiple_of(2) {
        draft["audience"] = json!(members);
    }

    let op = world.create_op(0, &draft);
    let written = world.call_one(0, op).expect("the report is valid");
    world.converge(60_000);
    written.record
}

#[test]
fn every_paragraph_survives_random_partitions() {
    for seed in seeds(50_000, 20) {
        let mut world = World::new(Setup::new(seed, NODES));
        let mut rng = SimRng::new(seed, "text");
        let mut expected = Vec::from_iter((0..NODES).map(|node| format!("Site {node} is quiet.")));
        let record = publish(&mut world, seed, &expected);

        let mut merges = 0;
        for round in 0..6 {
            world.heal_all();
            let mut side = Vec::from_iter((1..NODES - 1).filter(|_| rng.permille(500)));
            side.push(0);
            let rotation = rng.below(NODES as u64) as usize;
            world.isolate(&Vec::from_iter(
                side.iter().map(|node| (node + rotation) % NODES),
            ));

            for node in 0..NODES {
                if rng.permille(100) {
                    world.restart(node);
                }
                world.run_for(rng.below(3_000));

                // While an ancestor is still in transit, a node shows a conflict, and an edit would resolve it.
                let shown = report(&world, node, record);
                if !shown.conflicts.is_empty() {
                    continue;
                }
                merges += shown.merged.len();

                let mut text = paragraphs(&shown);
                let before = expected.clone();
                if rng.permille(500) {
                    expected[node] = format!("Site {node} has {round} outages.");
                    text[node].clone_from(&expected[node]);
                } else {
                    let added = format!("Update {round} from {node}.");
                    text.push(added.clone());
                    expected.push(added);
                }

                let patch = Box::new(AlertPatch {
                    body: Patched::To(text.join("\n\n")),
                    ..AlertPatch::default()
                });

                // Without the precondition, this edit would overwrite one that arrives at the same moment.
                let options = CallOptions {
                    versions: Some(vec![shown.version_tag()]),
                    ..CallOptions::with_clearance(Tlp::Red)
                };
                let ops = vec![LocalOp::PatchAlert { record, patch }];
                match world.call_with(node, ops, options).remove(0) {
                    Err(LocalError::Stale(_)) => expected = before,
                    result => assert!(result.is_ok(), "seed {seed}: {result:?}"),
                }
            }
        }

        world.heal_all();
        world.converge(120_000);
        world.assert_invariants();

        let healed = report(&world, 0, record);
        assert!(
            healed.conflicts.is_empty(),
            "seed {seed}: {:?}",
            healed.conflicts
        );
        assert!(
            merges + healed.merged.len() > 0,
            "seed {seed}: nothing was merged"
        );
        for node in 1..NODES {
            assert_eq!(report(&world, node, record), healed, "seed {seed}");
        }

        let mut shown = paragraphs(&healed);
        shown.sort();
        expected.sort();
        assert_eq!(shown, expected, "seed {seed}");
    }
}
