//! Key announcements inside a node's single log: their cost, their delivery, and hostile use.

use std::sync::Arc;

use vatra_core::SealingConfig;
use vatra_core::local::LocalOp;
use vatra_protocol::charter::Retention;
use vatra_protocol::control::KeyAnnouncement;
use vatra_protocol::{Audience, Class, Entry, EntryDraft, Hlc, Secret, Seq};
use vatra_replica::Input;
use vatra_schema::draft::AlertPatch;
use vatra_schema::enums::AlertStatus;
use vatra_schema::{Create, record_id};
use vatra_sim::disk::Keep;
use vatra_sim::federation::Federation;
use vatra_sim::network::Shape;
use vatra_sim::rng::derive_bytes;
use vatra_sim::world::{Setup, World};

use crate::sealing::{
    create, forged_key, import_entry, line, publish, restart_with, sealed_records, settle, signed,
};

/// Number of members. The subsets of all but the first two give 512 audiences.
const MEMBERS: usize = 11;

/// Returns a world in which only the first `nodes` members run a node.
fn with_absent_members(seed: u64, nodes: usize) -> World {
    let federation = Federation::new("simulated", seed, MEMBERS);
    let sites = federation.sites()[..nodes].to_vec();
    let mut world = World::with_sites(Setup::new(seed, nodes), federation, sites);
    world.run_for(5_000);
    world
}

/// Publishes an alert from node 0 to node 1 and to the other members that the bits of `subset` select.
fn publish_to(
    world: &mut World,
    subset: u64,
    number: u64,
    class: Class,
) -> vatra_protocol::RecordId {
    let sites = world.federation.sites().iter().enumerate();
    let members = sites
        .filter(|(index, _)| (subset << 2 | 3) >> index & 1 == 1)
        .map(|(_, site)| site.member);
    let audience = Audience::try_from(Vec::from_iter(members)).ok();
    let create = Box::new(Create {
        audience,
        ..create(world, &[0, 1], number)
    });
    let record = record_id(world.nodes[0].site.member, &create);

    world.publish_op(
        0,
        LocalOp::Create {
            create,
            parts: Vec::new(),
            class,
        },
    );
    record
}

#[test]
fn many_audiences_share_one_log_and_cost_no_more_gossip_than_one() {
    compare_gossip(64);
}

/// Publishes two alerts per second, twice to each of `count` audiences, and compares the gossip with that of the same
/// alerts sent to one audience.
fn compare_gossip(count: u64) {
    let [one, many] = [1, count].map(|audiences| {
        let mut world = with_absent_members(1, 3);
        let before = world.tally.control_bytes;
        for number in 0..2 * count {
            publish_to(&mut world, number % audiences, number, Class::Routine);
            world.run_for(500);
        }

        let gossip = world.tally.control_bytes - before;
        settle(&mut world);
        assert_eq!(sealed_records(&world, 1).len() as u64, 2 * count);

        let heights = Vec::from_iter(
            world
                .replica(2)
                .frontier()
                .0
                .values()
                .map(|head| head.height),
        );
        assert_eq!(
            heights,
            [1 + audiences + 2 * count],
            "one log with one announcement per audience"
        );

        gossip
    });
    println!("{many} bytes of gossip for {count} audiences, {one} for one");
    assert!(
        many * 10 <= one * 12,
        "{many} bytes of gossip for {count} audiences, {one} for one"
    );
}

#[test]
fn flash_alert_and_its_key_overtake_backlog_and_are_confirmed() {
    let mut world = with_absent_members(2, 2);
    world.reshape(
        0,
        1,
        Shape {
            delay_us: 100_000,
            rate: Some(32_000),
            ..Shape::NEAR
        },
    );
    world.isolate(&[1]);
    world.run_for(12_000);

    // The alert's key is announced after 750 kB of other announcements, and before 400 kB of bulk entries. The whole
    // backlog takes more than 35 s to transfer.
    for number in 0..128 {
        if number == 63 {
            let keys = world.nodes[0].site.sealing.clone();
            restart_with(&mut world, 0, keys);
        }
        publish_to(&mut world, number % 64, number, Class::Bulk);
        world.run_for(500);
    }

    for number in 0..100_u64 {
        let change = (0..125)
            .flat_map(|part| derive_bytes(number << 20 | part, "bulk"))
            .collect();
        world.feed(
            0,
            Input::Publish {
                readers: None,
                token: 1 << 40 | number,
                class: Class::Bulk,
                changes: vec![change],
            },
        );
        world.run_for(20);
    }

    let record = publish_to(&mut world, 62, 1_000, Class::Flash);
    world.run_for(100);
    let log = world.replica(0).own_log();
    let seq = Seq(world.replica(0).next_seq().0 - 1);
    world.heal_all();

    let is_shown = |world: &World| {
        let views = world.core(1).views();
        views.reader.snapshot().is_ok_and(|snapshot| {
            views
                .view(&snapshot, record)
                .is_ok_and(|view| view.is_some())
        })
    };
    world
        .run_until(12_000, is_shown)
        .expect("the alert does not wait for the backlog");

    let is_confirmed = |world: &World| {
        world
            .replica(0)
            .reach(&log, seq)
            .holders
            .contains(&world.nodes[1].key())
    };
    world
        .run_until(10_000, is_confirmed)
        .expect("the origin learns of the delivery");
    assert!(
        world.replica(1).head(&log).height < seq.0,
        "the alert is still beyond a gap"
    );
}

#[test]
fn trial_decryption_is_rate_limited_per_origin_and_not_repeated() {
    let mut world = line(3, 3);
    let keys = Vec::from_iter((1..=160).map(|seq| forged_key(&world, &[1], 1, seq)));
    let useless = KeyAnnouncement {
        wraps: [vec![2], vec![7; 32 * 1168]].concat(),
        head: Vec::new(),
    }
    .encode();
    let entries = signed(
        &world,
        1,
        keys[0].0.log(),
        keys.iter().map(|(key, _)| (key, useless.clone())),
    );

    let logs = vec![
        world
            .replica(0)
            .trust()
            .check_log(keys[0].1.clone())
            .expect("the log is valid"),
    ];

    for entry in &entries {
        world
            .ledger
            .entry((entry.header().log, entry.header().seq.0))
            .or_default()
            .insert(entry.hash());
    }

    world.cut(0, 1);
    world.feed(
        0,
        Input::Entries {
            peer: None,
            request: None,
            logs,
            entries,
        },
    );
    world.run_for(2_000);

    let own = publish(&mut world, &[0, 2], 0);
    world.run_for(100);
    assert!(
        sealed_records(&world, 0).contains_key(&own) && world.core(0).has_unprojected_entries()
    );

    world.run_for(10_000);
    assert!(!world.core(0).has_unprojected_entries());

    let sealing_keys = world.nodes[0].site.sealing.clone();
    restart_with(&mut world, 0, sealing_keys);
    world.run_for(1_000);
    assert!(
        !world.core(0).has_unprojected_entries(),
        "the trials were repeated after a restart"
    );
}

/// Publishes an alert from node 0 to `readers`, checks that they can read it, and returns whether it needed a new key.
pub(crate) fn needs_new_key(world: &mut World, readers: &[usize]) -> bool {
    let announcements = |world: &World| {
        let entries = world.nodes[0].disk.durable().all();
        let headers = entries.iter().map(|entry| entry.header());
        headers.filter(|header| header.is_announcement()).count()
    };

    settle(world);
    let before = announcements(world);
    let number = world.now_ms();
    let record = publish(world, readers, number);
    world.run_for(1_000);
    settle(world);

    for reader in readers {
        assert!(sealed_records(world, *reader).contains_key(&record));
    }
    announcements(world) > before
}

/// Replaces the sealing keys of the running node 0, and the members that it holds.
pub(crate) fn reload(world: &mut World, keys: Vec<[u8; 32]>, held: &[usize]) {
    world.nodes[0].site.sealing = keys;
    let sealing = SealingConfig {
        keys: world.nodes[0].site.sealing_keys(),
        hold: Vec::from_iter(held.iter().map(|node| world.nodes[*node].site.member)),
    };

    let core = world.nodes[0].core.as_mut().expect("the node is running");
    core.set_sealing(sealing).expect("the store is readable");
}

#[test]
fn restart_announces_no_key_again() {
    let mut world = line(6, 3);
    assert!(needs_new_key(&mut world, &[0, 1]));
    assert!(needs_new_key(&mut world, &[0, 2]));

    world.restart(0);
    assert!(!needs_new_key(&mut world, &[0, 1]));
    assert!(!needs_new_key(&mut world, &[0, 2]));
    assert!(needs_new_key(&mut world, &[0, 1, 2]));

    // The sealing key can arrive after the start, for example in a mounted file.
    let keys = world.nodes[0].site.sealing.clone();
    restart_with(&mut world, 0, Vec::new());
    reload(&mut world, keys, &[]);
    assert!(!needs_new_key(&mut world, &[0, 1]));
}

#[test]
fn rekey_while_writer_is_stopped_begins_new_key() {
    let mut world = line(7, 3);
    assert!(needs_new_key(&mut world, &[0, 1]));
    assert!(needs_new_key(&mut world, &[0, 2]));

    world.crash(0, Keep::Unsynced);
    let keys = vec![world.nodes[1].site.sealing[0], world.federation.rekey(1)];
    world.install_charter(1);
    restart_with(&mut world, 1, keys);
    world.start(0);
    assert!(needs_new_key(&mut world, &[0, 1]));
    assert!(!needs_new_key(&mut world, &[0, 2]));

    // The writer returns without the sealing key that encrypts its rows.
    world.crash(0, Keep::Unsynced);
    let new_key = world.federation.rekey(0);
    world.install_charter(1);
    restart_with(&mut world, 0, vec![new_key]);
    assert!(needs_new_key(&mut world, &[0, 2]));
}

#[test]
fn held_member_cannot_read_with_reloaded_key() {
    let mut world = line(8, 3);
    assert!(needs_new_key(&mut world, &[0, 1, 2]));

    world.restart(0);
    settle(&mut world);
    let keys = world.nodes[0].site.sealing.clone();
    reload(&mut world, keys, &[2]);

    let record = publish(&mut world, &[0, 1, 2], 0);
    settle(&mut world);
    assert!(sealed_records(&world, 1).contains_key(&record));
    assert!(!sealed_records(&world, 2).contains_key(&record));
}

#[test]
fn new_incarnation_begins_new_key() {
    let mut world = line(9, 2);
    assert!(needs_new_key(&mut world, &[0, 1]));

    // The fence detects an older store at the start.
    let backup = world.nodes[0].disk.backup();
    world.restart(0);
    settle(&mut world);
    world.crash(0, Keep::Unsynced);
    world.restore(0, backup);
    world.start(0);
    assert!(needs_new_key(&mut world, &[0, 1]));

    // An isolated node leaves its log only after it has loaded the keys.
    world.isolate(&[0]);
    world.restart(0);
    world.publish(0, Class::Routine);
    world.run_for(1_000);
    world.heal_all();
    assert!(needs_new_key(&mut world, &[0, 1]));
}

#[test]
fn key_with_corrupt_announcement_is_not_reloaded() {
    let mut world = line(10, 2);
    assert!(needs_new_key(&mut world, &[0, 1]));

    // A start verifies the newest entries anyway, so the announcement must be older.
    for _ in 0..260 {
        world.publish(0, Class::Routine);
        world.run_for(20);
    }
    settle(&mut world);

    let log = world.replica(0).own_log();
    world.crash(0, Keep::Unsynced);
    world.nodes[0].disk.corrupt.insert((log, 1));
    world.nodes[0].disk.flip(log, 1, 100);
    world.start(0);
    assert_eq!(world.replica(0).own_log(), log);
    assert!(needs_new_key(&mut world, &[0, 1]));

    // The copy that repaired the announcement came from another node.
    assert_ne!(world.replica(0).own_log(), log);
}

#[test]
fn key_planted_with_stolen_node_key_is_not_reloaded() {
    let mut world = line(11, 2);
    assert!(needs_new_key(&mut world, &[0, 1]));

    let replica = world.replica(0);
    let head = replica.head(&replica.own_log());
    let (key, descriptor) = forged_key(&world, &[0, 1], replica.incarnation().0, head.height);
    let draft = EntryDraft {
        realm: key.realm(),
        log: key.log(),
        seq: Seq(head.height),
        prev: head.head,
        hlc: Hlc(world.core(0).state().hlc.0 + 1),
        class: Class::Flash,
        key: Some(key.reference()),
    };
    let secret =
        Secret::from_seed(&world.nodes[0].site.secret).with_scheme(world.setup.fidelity.scheme());
    let entry = Entry::sign(&draft, key.announcement().to_changes(), &secret)
        .expect("the announcement is within the size limit");

    world.nodes[0].may_fork = true;
    import_entry(&mut world, 0, descriptor, Arc::new(entry));
    settle(&mut world);
    world.restart(0);
    assert!(needs_new_key(&mut world, &[0, 1]));
}

#[test]
fn key_is_announced_again_after_failed_write() {
    let mut world = line(4, 2);
    world.publish(0, Class::Routine);
    settle(&mut world);
    world.fill_disk(0, true);
    publish(&mut world, &[0, 1], 0);
    world.run_for(2_000);
    world.fill_disk(0, false);
    world.run_for(20_000);

    let record = publish(&mut world, &[0, 1], 1);
    settle(&mut world);
    assert!(sealed_records(&world, 1).keys().eq([&record]));
}

#[test]
fn announcements_of_ended_exercises_are_pruned_with_their_log() {
    let mut world = line(5, 3);
    world.set_retention(
        0,
        Some(Retention {
            seconds: 80,
            waived: Vec::new(),
        }),
    );

    let audience = [0, 1].map(|node| world.nodes[node].site.member.to_string());
    for number in 0..6 {
        let draft = serde_json::json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"],
            "tlp": "green", "audience": audience, "exercise": format!("DRILL-{number}")});
        let op = world.create_op(0, &draft);
        let record = world.call(0, vec![op])[0]
            .as_ref()
            .expect("the alert is accepted")
            .record;
        let patch = Box::new(AlertPatch::status(AlertStatus::Resolved));
        assert!(world.call(0, vec![LocalOp::PatchAlert { record, patch }])[0].is_ok());
    }

    settle(&mut world);
    let log = world.replica(0).own_log();
    let rows = |world: &World, node| {
        let count = |prefix: &str| {
            world
                .core(node)
                .views()
                .reader
                .index_with_prefix(prefix.as_bytes(), None, 99)
        };
        ["key/", "tried/", "closed/"]
            .map(|prefix| count(prefix).expect("the store is readable").rows.len())
    };
    assert_eq!(rows(&world, 1), [6, 0, 0]);
    assert_eq!(rows(&world, 2), [0, 6, 12]);

    for _ in 0..3 {
        world.skip(8 * 86_400_000);
        world.run_for(60_000);
    }

    for node in 0..3 {
        assert_eq!(rows(&world, node), [0; 3], "node {node}");
        assert!(
            world
                .core(node)
                .views()
                .reader
                .entry(log, Seq(1))
                .is_ok_and(|entry| entry.is_none())
        );
    }
}
