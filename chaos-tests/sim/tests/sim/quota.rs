//! The storage quota: writers stop before receivers do, a flood is bounded, and quota is released.

use serde_json::json;
use vatra_core::local::{LocalError, LocalOp, LocalResult};
use vatra_protocol::charter::{Quota, Retention};
use vatra_protocol::{Class, RecordId};
use vatra_replica::Input;
use vatra_schema::enums::AlertStatus;
use vatra_schema::{Change, record_id};
use vatra_sim::checks::r2_disk;
use vatra_sim::world::{Setup, World};

use crate::operations::status_op;

const SHARE: u64 = Quota::BYTES_MIN;

fn with_small_quota(seed: u64) -> World {
    let mut world = World::new(Setup::new(seed, 3));
    world.amend_charter(0, |epoch| {
        epoch.quota = Quota {
            member_bytes: 2 * SHARE,
            node_bytes: SHARE,
        }
    });
    world.run_for(2_000);
    world
}

fn large_alert(world: &mut World, node: usize, severity: &str) -> LocalOp {
    let draft = json!({"kind": "outage", "title": "Grid", "severity": severity, "sectors": ["energy"], "tlp": "green",
        "body": "x".repeat(15_000)});
    world.create_op(node, &draft)
}

fn publish(world: &mut World, node: usize, severity: &str) -> LocalResult {
    let op = large_alert(world, node, severity);
    world.call_one(node, op)
}

/// Publishes alerts until the quota rejects one, and returns the others.
fn fill(world: &mut World, node: usize, severity: &str) -> Vec<RecordId> {
    let mut records = Vec::new();
    loop {
        match publish(world, node, severity) {
            Ok(written) => records.push(written.record),
            Err(LocalError::QuotaExceeded(_)) => return records,
            Err(other) => panic!("{other}"),
        }
        assert!(records.len() < 100, "the quota is not enforced");
    }
}

fn end(world: &mut World, record: RecordId, status: AlertStatus) -> LocalResult {
    world.call_one(0, status_op(record, status))
}

/// Makes `node` sign an alert without checking its quota, as a modified program would.
fn force(world: &mut World, node: usize, class: Class) -> RecordId {
    let LocalOp::Create { create, .. } = large_alert(world, node, "minor") else {
        unreachable!("a create")
    };

    let record = record_id(world.nodes[node].site.member, &create);
    world.feed(
        node,
        Input::Publish {
            token: 0,
            readers: None,
            class,
            changes: vec![Change::Create(*create).encode()],
        },
    );
    world.run_for(20);
    record
}

fn used(world: &World, node: usize, origin: usize) -> u64 {
    let mut usage = world.replica(node).quota_usage();
    usage
        .find(|usage| usage.node == world.nodes[origin].key())
        .map_or(0, |usage| usage.bytes)
}

#[test]
fn every_acknowledged_alert_replicates_to_a_node_that_was_partitioned() {
    let mut world = with_small_quota(1);
    world.isolate(&[2]);
    let routine = fill(&mut world, 0, "minor");
    world.restart(0);
    assert_eq!(
        fill(&mut world, 0, "minor"),
        [],
        "a restart does not reset the usage"
    );

    let flash = fill(&mut world, 0, "extreme");
    assert!(
        routine.len() > 60 && flash.len() >= 3,
        "{} and {} alerts",
        routine.len(),
        flash.len()
    );

    let written = end(&mut world, routine[0], AlertStatus::Cancelled)
        .expect("a cancellation uses the reserve");
    world.heal_all();
    world.converge(60_000);
    assert_eq!(
        world.nodes[2].disk.durable().entries[&(written.log, written.seq.0)]
            .header()
            .class,
        Class::Flash
    );
    assert!(
        routine
            .iter()
            .chain(&flash)
            .all(|record| world.view(2, *record).is_some())
    );
    assert!(r2_disk::is_reached(&world) && publish(&mut world, 1, "minor").is_ok());

    world.converge(60_000);
    world.assert_invariants();
}

#[test]
fn flood_is_bounded_and_flash_alerts_pass_the_gap_until_the_quota_is_raised() {
    let mut world = with_small_quota(2);
    let flood = Vec::from_iter((0..100).map(|_| force(&mut world, 0, Class::Routine)));
    world.isolate(&[2]);

    let flash = force(&mut world, 0, Class::Flash);
    world.restart(2);
    world.heal_all();
    world.run_for(12_000);
    assert!(
        [1, 2].iter().all(
            |node| world.view(*node, flash).is_some() && world.view(*node, flood[99]).is_none()
        )
    );

    (0..10).for_each(|_| _ = force(&mut world, 0, Class::Flash));
    world.run_for(2_000);
    assert!(
        (SHARE..=SHARE + SHARE / 4).contains(&used(&world, 1, 0)),
        "{}",
        used(&world, 1, 0)
    );
    assert!(world.replica(1).quota_usage().any(|usage| usage.is_blocked));

    world.amend_charter(1, |epoch| epoch.quota.node_bytes = 2 * SHARE);
    world.converge(60_000);
    world.assert_invariants();
}

#[test]
fn checker_detects_a_store_that_exceeds_the_quota() {
    let mut world = World::new(Setup::new(3, 2));
    (0..90).for_each(|_| _ = force(&mut world, 0, Class::Routine));
    world.converge(60_000);
    world.amend_charter(1, |epoch| {
        epoch.quota = Quota {
            member_bytes: SHARE,
            node_bytes: SHARE,
        }
    });
    world.run_for(2_000);
    assert!(
        world
            .violations
            .iter()
            .any(|violation| violation.contains("(R2)")),
        "{:?}",
        world.violations
    );
}

#[test]
fn voided_entries_release_their_quota() {
    let mut world = with_small_quota(4);
    (0..10).for_each(|_| _ = force(&mut world, 0, Class::Routine));
    world.converge(60_000);

    let valid = used(&world, 1, 0);
    world.isolate(&[2]);
    (0..20).for_each(|_| _ = force(&mut world, 0, Class::Routine));
    world.run_for(1_000);
    assert!(used(&world, 1, 0) > 2 * valid);

    world.revoke_key(0, 2);
    world.heal_all();
    world.converge(60_000);
    assert_eq!(used(&world, 1, 0), valid);

    world.restart(1);
    assert_eq!(used(&world, 1, 0), valid);
    world.assert_invariants();
}

#[test]
fn erased_and_pruned_alerts_release_their_quota() {
    let mut world = with_small_quota(5);
    let records = fill(&mut world, 0, "minor");
    let pass_days = |world: &mut World| {
        for _ in 0..3 {
            world.run_for(4_000);
            world.skip(8 * 86_400_000);
        }
        world.converge(60_000);
    };

    for record in records[..3].iter() {
        world.erase(0, *record);
    }

    pass_days(&mut world);
    assert!((2..=4).contains(&fill(&mut world, 0, "minor").len()));

    for record in records[3..13].iter() {
        drop(end(&mut world, *record, AlertStatus::Resolved).expect("an ending"));
    }

    world.set_retention(
        0,
        Some(Retention {
            seconds: 60,
            waived: Vec::new(),
        }),
    );
    pass_days(&mut world);
    assert!((8..=11).contains(&fill(&mut world, 0, "minor").len()));

    world.converge(60_000);
    world.assert_invariants();
}
