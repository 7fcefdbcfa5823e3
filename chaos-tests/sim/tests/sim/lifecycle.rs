//! Stolen keys, the end of a membership, and imports of items that were cancelled or erased.

use vatra_protocol::charter::Retention;
use vatra_protocol::{Class, RecordId};
use vatra_schema::enums::AlertStatus;
use vatra_sim::hostile::Act;
use vatra_sim::{Federation, Setup, World};

use crate::operations::{call, status_op};

/// The second node of the first member.
const SIBLING: usize = 3;
const DAY_MS: u64 = 86_400_000;

/// Returns a converged federation of three members, of which the first has two nodes. Each node has published alerts.
fn federation(seed: u64) -> World {
    let mut federation = Federation::new("simulated", seed, 3);
    federation.add_site(0);
    let sites = federation.sites().to_vec();
    let mut world = World::with_sites(Setup::new(seed, sites.len()), federation, sites);
    world.run_for(2_000);
    for node in (0..=SIBLING).cycle().take(12) {
        world.publish(node, Class::Routine);
        world.run_for(20);
    }

    world.converge(10_000);
    world
}

fn retain_for_one_day(world: &mut World) {
    world.set_retention(
        0,
        Some(Retention {
            seconds: 86_400,
            waived: Vec::new(),
        }),
    );
    world.run_for(1_000);
}

/// Lets `days` pass, in which every node runs its daily timers.
fn wait_days(world: &mut World, days: u64) {
    for _ in 0..days {
        world.skip(DAY_MS);
        world.run_for(5_000);
    }
}

/// Lets `node` perform `act` for three seconds.
fn attack(world: &mut World, node: usize, act: Act) {
    world.make_hostile(node, &[act]);
    world.run_for(3_000);
    world.make_hostile(node, &[]);
    world.run_for(1_000);
    assert!(world.tally.fault_count(act.name()) > 0);
}

fn alert_counts(world: &World) -> Vec<u64> {
    (0..SIBLING)
        .map(|node| world.core(node).state().alerts)
        .collect()
}

fn import(world: &mut World, node: usize, revision: u64) -> Option<RecordId> {
    let op = world.import_op(node, 1, revision);
    world.call_one(node, op).ok().map(|written| written.record)
}

fn cancel(world: &mut World, node: usize, record: RecordId) {
    call(world, node, status_op(record, AlertStatus::Cancelled));
}

#[test]
fn forged_checkpoint_without_retention_hides_nothing() {
    let mut world = federation(1);
    attack(&mut world, SIBLING, Act::ForgeCheckpoint);
    world.assert_honest_invariants("forged checkpoint");
    assert_eq!(alert_counts(&world), [12; 3]);
}

#[test]
fn revocation_restores_alerts_that_stolen_key_hid() {
    for (seed, act) in (1..).zip([
        Act::ForgeCheckpoint,
        Act::ForgeCheckpoint,
        Act::ForgeErasure,
        Act::ForgeErasure,
    ]) {
        let mut world = federation(seed);
        retain_for_one_day(&mut world);
        attack(&mut world, SIBLING, act);
        assert!(
            alert_counts(&world)
                .iter()
                .all(|count| (6..12).contains(count)),
            "{act:?}: {:?}",
            alert_counts(&world)
        );

        world.assert_honest_invariants("before the revocation");
        wait_days(&mut world, 2);
        world.revoke_key(SIBLING, 1);
        world.run_for(5_000);
        world.assert_honest_invariants("after the revocation");
        assert_eq!(alert_counts(&world), [12; 3], "{act:?}");
    }
}

#[test]
fn old_root_key_cannot_publish_through_lagging_node() {
    for end_right_to_write in [World::replace_root, World::remove_member] {
        let mut world = federation(1);
        world.isolate(&[2, SIBLING]);
        world.make_hostile(SIBLING, &[]);
        end_right_to_write(&mut world, SIBLING, 1);
        attack(&mut world, SIBLING, Act::CertifyNode);
        attack(&mut world, SIBLING, Act::WriteOn);
        assert!(
            world.core(2).state().alerts > 12,
            "the lagging node accepts the alerts"
        );

        world.heal_all();
        world.run_for(20_000);
        world.assert_honest_invariants("after the heal");
        assert_eq!([1, 2].map(|node| world.core(node).state().alerts), [12; 2]);
    }
}

#[test]
fn alerts_of_removed_member_end_with_events() {
    let mut world = federation(1);
    world.remove_member(2, 0);
    world.run_for(3_000);
    world.converge(10_000);
}

#[test]
fn rotated_keys_keep_alerts_and_erasures() {
    let mut world = federation(1);
    let record = import(&mut world, 1, 1).expect("the item is new");
    world.erase(1, record);

    for _ in 0..3 {
        world.rekey(1);
        world.run_for(5_000);
        assert!(world.rotate_key(1));
        world.publish(1, Class::Routine);
        world.run_for(5_000);
    }

    world.converge(10_000);
    assert_eq!(alert_counts(&world), [15; 3]);
}

#[test]
fn import_at_partitioned_node_does_not_revive_alert() {
    for end in [cancel, World::erase] {
        let mut world = federation(1);
        world.isolate(&[SIBLING]);
        let record = import(&mut world, 0, 1).expect("the item is new");
        end(&mut world, 0, record);
        assert_eq!(
            [2, 3].map(|revision| import(&mut world, SIBLING, revision)),
            [Some(record); 2]
        );

        world.heal_all();
        world.run_for(10_000);
        world.converge(10_000);
    }
}

#[test]
fn import_after_pruning_does_not_revive_alert() {
    for end in [cancel, World::erase] {
        let mut world = federation(1);
        retain_for_one_day(&mut world);
        let record = import(&mut world, 0, 1).expect("the item is new");
        end(&mut world, 0, record);
        world.run_for(1_000);
        wait_days(&mut world, 20);
        assert!(world.view(SIBLING, record).is_none(), "the alert is pruned");

        import(&mut world, SIBLING, 2);
        world.run_for(1_000);
        world.converge(10_000);
    }
}
