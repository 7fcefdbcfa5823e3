//! The keys that nodes announce in advance, for `@all` and the charter's groups.

use vatra_core::standing_keys::SETTLE_MS;
use vatra_protocol::Class;
use vatra_protocol::charter::{CharterEpoch, MemberRole, Quota, Retention};
use vatra_sim::World;

use crate::key_announcements::{needs_new_key, reload};
use crate::sealing::{line, publish, restart_with, sealed_records, settle};

/// Returns the number of announcements that each node stores of its own logs.
fn key_counts(world: &World) -> Vec<usize> {
    let mut counts = Vec::new();
    for node in &world.nodes {
        let disk = node.disk.durable();
        let mut keys = disk.all();
        keys.retain(|entry| {
            let origin = disk.origin(&entry.header().log);
            entry.header().is_announcement() && origin.is_some_and(|(_, key)| key == node.key())
        });

        assert!(keys.iter().all(|key| key.header().class.is_urgent()));
        counts.push(keys.len());
    }

    counts
}

/// Lets the nodes notice what has changed and take their turns. Returns their [`key_counts`].
fn announce(world: &mut World) -> Vec<usize> {
    world.run_for(30_000);
    assert!(world.await_standing_keys());
    settle(world);
    key_counts(world)
}

fn add_group(epoch: &mut CharterEpoch, name: &str, members: &[usize]) {
    let codes = Vec::from_iter(members.iter().map(|index| epoch.members[*index].code));
    let group = codes.try_into().expect("the group has members");
    epoch.groups.insert(name.to_owned(), group);
}

#[test]
fn members_that_can_seal_announce_one_key_for_each_standing_audience() {
    let mut world = line(1, 4);
    world.amend_charter(0, |epoch| {
        epoch.members[3].role = MemberRole::Observer;
        add_group(epoch, "pair", &[0, 2]);
        add_group(epoch, "same-pair", &[0, 2]);
        add_group(epoch, "everyone", &[0, 1, 2, 3]);
        add_group(epoch, "alone", &[0]);
        add_group(epoch, "others", &[1, 2, 3]);
    });

    // Like a relay, node 1 has no sealing key.
    restart_with(&mut world, 1, Vec::new());
    world.run_for(SETTLE_MS - 10_000);
    assert_eq!(key_counts(&world), [0; 4]);
    assert_eq!(announce(&mut world), [2, 0, 3, 0]);
    assert!(!needs_new_key(&mut world, &[0, 2]));

    // Neither a restart, nor an epoch with the same members, nor the next day adds a key.
    world.restart(0);
    world.amend_charter(2, |_| {});
    assert_eq!(announce(&mut world), [2, 0, 3, 0]);
    world.skip(2 * 86_400_000);
    assert_eq!(announce(&mut world), [2, 0, 3, 0]);
}

#[test]
fn only_the_eight_largest_groups_get_keys() {
    let mut world = line(2, 5);
    world.amend_charter(0, |epoch| {
        for subset in 1..15 {
            let members = (0..5).filter(|index| (subset << 1 | 1) >> index & 1 == 1);
            add_group(epoch, &format!("g{subset}"), &Vec::from_iter(members));
        }
    });

    assert_eq!(announce(&mut world)[0], 9);
    assert!(!needs_new_key(&mut world, &[0, 1, 2, 3, 4]));
    assert!(!needs_new_key(&mut world, &[0, 2, 3, 4]));
    assert!(needs_new_key(&mut world, &[0, 4]));
}

#[test]
fn isolated_node_announces_nothing() {
    let mut world = line(3, 2);
    world.isolate(&[0]);
    for _ in 0..3 {
        world.restart(0);
        world.publish(0, Class::Routine);
        world.run_for(2 * SETTLE_MS);
    }
    assert_eq!(key_counts(&world), [0, 0]);

    world.heal_all();
    assert_eq!(announce(&mut world), [1, 1]);
}

#[test]
fn key_is_not_used_after_a_hold_or_a_rekey() {
    let mut world = line(4, 3);
    assert_eq!(announce(&mut world), [1, 1, 1]);

    let keys = world.nodes[0].site.sealing.clone();
    reload(&mut world, keys, &[2]);
    let record = publish(&mut world, &[0, 1, 2], 0);
    settle(&mut world);
    assert!(sealed_records(&world, 1).contains_key(&record));
    assert!(!sealed_records(&world, 2).contains_key(&record));

    // Changes in quick succession share one announcement, and a write that cannot wait for it makes its own.
    for node in 0..3 {
        world.rekey(node);
        world.run_for(60_000);
    }
    assert!(needs_new_key(&mut world, &[0, 1, 2]));
    assert_eq!(announce(&mut world), [3, 2, 2]);
}

#[test]
fn keys_leave_half_of_a_small_quota_to_alerts() {
    let mut world = line(5, 2);
    world.amend_charter(0, |epoch| {
        epoch.quota = Quota {
            member_bytes: Quota::BYTES_MIN,
            node_bytes: Quota::BYTES_MIN,
        };
    });

    let draft = serde_json::json!({"kind": "threat", "title": "Report", "severity": "minor", "sectors": ["energy"],
        "tlp": "green", "body": "x".repeat(16_000)});
    while world
        .replica(0)
        .quota_usage()
        .all(|it| it.bytes < Quota::BYTES_MIN * 3 / 5)
    {
        let op = world.create_op(0, &draft);
        world.call_one(0, op).expect("the alert fits");
    }

    assert_eq!(announce(&mut world), [0, 1]);
}

/// A node leaves a log with several old keys, so that they can be pruned. It would then announce these again.
#[test]
fn standing_keys_do_not_end_their_log_under_retention() {
    let mut world = line(6, 4);
    world.amend_charter(0, |epoch| {
        for (index, members) in [&[0, 1][..], &[0, 2], &[0, 3], &[0, 1, 2], &[0, 1, 3]]
            .iter()
            .enumerate()
        {
            add_group(epoch, &format!("g{index}"), members);
        }
        epoch.retention = Some(Retention {
            seconds: 80,
            waived: Vec::new(),
        });
    });

    let log = world.replica(0).own_log();
    assert_eq!(announce(&mut world)[0], 6);
    world.run_for(300_000);
    assert_eq!(world.replica(0).own_log(), log);
}
