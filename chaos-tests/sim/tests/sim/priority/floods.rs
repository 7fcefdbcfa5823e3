//! A new flash alert overtakes a flood of changes that are urgent themselves.

use vatra_core::local::WriteResult;
use vatra_protocol::{Class, RecordId};
use vatra_sim::{Setup, seeds};

use super::{ACKNOWLEDGE, AUTHOR, FLASH, Mesh, SLOW, Sealing, Step};

/// Number of changes in a flood.
const FLOOD_CHANGES: usize = 5_000;
/// Number of those that are written one at a time, as by a script. They are pushed on another lane than the batches.
const SINGLE_CHANGES: usize = 500;
/// Number of operations in each of the other calls.
const CALL_OPS: usize = 500;
/// Number of a flood's changes by whose arrival the alert must be visible. It exceeds the first window of a catch-up.
const AHEAD_MAX: usize = 250;

/// How the flash alert travels, and whether it is published before or after the flood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    PushedAfter,
    FetchedAfter,
    FetchedBefore,
}

/// Publishes one flash alert at `owner` for each change of a flood, and replicates them.
fn publish_subjects(mesh: &mut Mesh, owner: usize) -> Vec<RecordId> {
    let mut records = Vec::new();
    for _ in 0..FLOOD_CHANGES / CALL_OPS {
        let ops = (0..CALL_OPS)
            .map(|_| mesh.create_op(owner, FLASH, 10))
            .collect();
        records.extend(mesh.write(owner, ops).iter().map(|written| written.record));
    }

    mesh.finish();

    // A raised label is a follow-up only once its author knows that every node has the alert.
    mesh.world.run_for(15_000);
    records
}

fn flood(mesh: &mut Mesh, records: &[RecordId], step: Step) -> Vec<WriteResult> {
    let (single, batched) = records.split_at(SINGLE_CHANGES);

    let mut written = Vec::new();
    for call in single.chunks(1).chain(batched.chunks(CALL_OPS)) {
        let ops = call
            .iter()
            .map(|record| mesh.step_op(*record, step))
            .collect();
        written.extend(mesh.write(AUTHOR, ops));
    }

    let disk = mesh.world.nodes[AUTHOR].disk.durable();
    for change in &written {
        let entry = &disk.entries[&(change.log, change.seq.0)];
        assert_eq!(entry.header().class, Class::FollowUp);
    }
    written
}

fn assert_flash_overtakes(owner: usize, step: Step, order: Order) {
    for seed in seeds(911, 1) {
        let mut mesh = Mesh::new(Setup::new(seed, 2), Sealing::Unsealed);
        let records = publish_subjects(&mut mesh, owner);

        mesh.shape_last_link(SLOW);
        if order != Order::PushedAfter {
            mesh.partition();
        }

        let earlier = (order == Order::FetchedBefore).then(|| mesh.publish(AUTHOR, FLASH));
        let written = flood(&mut mesh, &records, step);
        let alert = earlier.unwrap_or_else(|| mesh.publish(AUTHOR, FLASH));

        if order != Order::PushedAfter {
            mesh.heal_for_catch_up();
        }
        mesh.await_arrival(&written, AHEAD_MAX);

        assert!(mesh.has_arrived(alert), "seed {seed}, {order:?}");
        mesh.world.assert_invariants();
    }
}

#[test]
fn pushed_flash_overtakes_raised_labels() {
    assert_flash_overtakes(AUTHOR, Step::RaiseLabel, Order::PushedAfter);
}

#[test]
fn fetched_flash_overtakes_older_raised_labels() {
    assert_flash_overtakes(AUTHOR, Step::RaiseLabel, Order::FetchedAfter);
}

#[test]
fn fetched_flash_overtakes_newer_raised_labels() {
    assert_flash_overtakes(AUTHOR, Step::RaiseLabel, Order::FetchedBefore);
}

#[test]
fn pushed_flash_overtakes_responses() {
    assert_flash_overtakes(1, ACKNOWLEDGE, Order::PushedAfter);
}

#[test]
fn fetched_flash_overtakes_older_responses() {
    assert_flash_overtakes(1, ACKNOWLEDGE, Order::FetchedAfter);
}

#[test]
fn fetched_flash_overtakes_newer_responses() {
    assert_flash_overtakes(1, ACKNOWLEDGE, Order::FetchedBefore);
}
