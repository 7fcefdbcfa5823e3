//! Lost nodes, restores and escalations behind a backlog.

use serde_json::{Value, json};
use vatra_protocol::{Class, RecordId};
use vatra_replica::Input;
use vatra_sim::disk::Keep;
use vatra_sim::{Setup, Shape, Topology, World, rng, seeds};

use crate::operations::{call, patch_op};

/// A link with 256 kbit/s and a round trip of 200 ms.
const SLOW: Shape = Shape {
    delay_us: 100_000,
    rate: Some(32_000),
    ..Shape::NEAR
};

fn publish(world: &mut World, severity: &str) -> RecordId {
    let draft = json!({"kind": "outage", "title": "Substation", "severity": severity, "sectors": ["energy"], "tlp": "green"});
    let op = world.create_op(0, &draft);
    call(world, 0, op)
}

fn edit(world: &mut World, record: RecordId, patch: &Value) {
    call(world, 0, patch_op(record, patch));
}

/// Writes `mebibytes` of incompressible bulk entries on node 0.
fn write_backlog(world: &mut World, mebibytes: u64) {
    for number in 0..mebibytes * 32 {
        let change = (0..1_024)
            .flat_map(|part| rng::derive_bytes((number << 20) ^ part, "bulk"))
            .collect();
        world.feed(
            0,
            Input::Publish {
                readers: None,
                token: (1 << 40) | number,
                class: Class::Bulk,
                changes: vec![change],
            },
        );
        world.run_for(5);
    }
}

/// Returns the milliseconds until `node` shows `record` as node 0 does.
fn wait_delivered(world: &mut World, node: usize, record: RecordId) -> u64 {
    let digest = |world: &World, node| {
        world
            .view(node, record)
            .map(|view| view.digest_item().to_vec())
    };
    let expected = digest(world, 0);
    world
        .run_until(60_000, |world| digest(world, node) == expected)
        .expect("the change overtakes the backlog")
}

/// Destroys node 0 after an alert has overtaken its backlog, and returns that alert.
pub(crate) fn lose_node_behind_backlog(setup: Setup) -> (World, RecordId) {
    let mut world = World::new(setup);
    for peer in 1..world.nodes.len() {
        world.reshape(0, peer, SLOW);
    }
    world.run_for(3_000);

    write_backlog(&mut world, 2);
    let alert = publish(&mut world, "extreme");
    wait_delivered(&mut world, 1, alert);

    world.wipe(0);
    world.retire(0);
    world.run_for(15_000);
    (world, alert)
}

#[test]
fn ending_log_of_lost_node_keeps_delivered_alerts() {
    for seed in seeds(4_901, 2) {
        for end_log in [World::revoke_key, World::remove_member] {
            let (mut world, alert) = lose_node_behind_backlog(Setup::new(seed, 4));
            end_log(&mut world, 0, 1);
            world.converge(60_000);
            assert!(world.fault_counts()["cutoff_gaps"] > 0, "seed {seed}");

            // A node that starts from nothing must also get past the gap.
            world.wipe(3);
            world.start(3);
            world.converge(60_000);

            for node in 1..4 {
                assert!(
                    world.view(node, alert).is_some(),
                    "seed {seed}, node {node}"
                );
            }
            world.assert_invariants();
        }
    }
}

#[test]
fn recovery_includes_entries_beyond_gap() {
    let (mut world, alert) = lose_node_behind_backlog(Setup::new(4_905, 3));
    world.crash(2, Keep::Nothing);
    world.restore(2, Default::default());
    world.start(2);
    assert!(world.core(2).recovery().is_recovering);

    world
        .run_until(30_000, |world| !world.core(2).recovery().is_recovering)
        .expect("the recovery ends");
    assert!(world.view(2, alert).is_some());
}

#[test]
fn restore_keeps_unsent_alerts() {
    let mut world = World::new(Setup::new(4_911, 3));
    world.work_for(20, 50);
    let backup = world.nodes[0].disk.backup();
    world.isolate(&[0]);
    let unsent = publish(&mut world, "extreme");

    world.crash(0, Keep::Nothing);
    world.restore_backup(0, backup);
    world.start(0);
    world.heal_all();

    world.converge(60_000);
    assert!(world.view(1, unsent).is_some());
    world.assert_invariants();
}

#[test]
fn erasure_that_only_a_fence_remembers_reaches_every_node() {
    let mut world = World::new(Setup::new(4_921, 3));
    let alert = publish(&mut world, "minor");
    world.converge(30_000);
    let [owner, witness] = [0, 1].map(|node| world.nodes[node].disk.backup());

    world.crash(2, Keep::Unsynced);
    world.erase(0, alert);
    world.run_for(3_000);
    world.crash(1, Keep::Unsynced);
    world.wipe(0);
    world.restore(0, owner);
    world.restore(1, witness);

    for node in 0..3 {
        world.start(node);
    }
    let is_hidden = |world: &World| (0..3).all(|node| world.view(node, alert).is_none());
    world
        .run_until(60_000, is_hidden)
        .expect("the erasure spreads again");
    world.converge(60_000);
    world.assert_invariants();
}

/// Returns the milliseconds from the end of a partition until an alert that was written behind 16 MiB has crossed a slow
/// link and a relay. The alert is edited with `patch` first, if there is one.
fn delivery_after_partition(severity: &str, patch: Option<Value>) -> u64 {
    let mut world = World::new(Setup {
        topology: Topology::Line,
        ..Setup::new(4_931, 3)
    });
    world.reshape(0, 1, SLOW);
    world.run_for(3_000);
    world.cut(0, 1);
    world.run_for(12_000);

    write_backlog(&mut world, 16);
    let alert = publish(&mut world, severity);
    if let Some(patch) = patch {
        edit(
            &mut world,
            alert,
            &json!({"body": "A second site is affected."}),
        );
        edit(&mut world, alert, &patch);
    }

    world.heal(0, 1);
    world
        .run_until(60_000, |world| world.is_up(0, 1) || world.is_up(1, 0))
        .expect("the nodes connect");
    wait_delivered(&mut world, 2, alert)
}

#[test]
fn escalations_cancellations_and_routine_alerts_overtake_files() {
    let flash_ms = delivery_after_partition("extreme", None);
    let priority_ms = delivery_after_partition("moderate", None);
    let patches = [
        Some(json!({"severity": "extreme"})),
        Some(json!({"status": "cancelled"})),
        None,
    ];
    let times_ms = patches.map(|patch| delivery_after_partition("minor", patch));

    println!(
        "flash: {flash_ms} ms; priority: {priority_ms} ms; raised, cancelled and routine: {times_ms:?} ms"
    );
    let [raised_ms, cancelled_ms, routine_ms] = times_ms;

    // A flash alert is sent without a request, whereas the earlier changes of an edited alert must be requested.
    assert!(2 * flash_ms <= priority_ms);
    assert!(raised_ms.max(cancelled_ms) <= 2 * priority_ms);

    // A requester learns from the first response that the backlog consists of files. Each part takes a second.
    assert!(routine_ms <= priority_ms + 2_000);
}
