//! Endings that must outlast or leave their record: readdressed copies, pruning under wrong clocks, and later imports.

use serde_json::{Value, json};
use vatra_core::ReaddressParams;
use vatra_core::local::{LocalError, LocalOp, UpsertOptions};
use vatra_projection::listing::Listing;
use vatra_protocol::charter::{Quota, Retention};
use vatra_protocol::{Audience, Class, Position, RecordId};
use vatra_replica::Input;
use vatra_schema::change::{Initiator, Tombstone};
use vatra_schema::draft::AlertPatch;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::{AlertView, Summary};
use vatra_schema::{Change, Op};
use vatra_sim::{Federation, Setup, World};
use vatra_stream::EventType;

use crate::operations::{call, patch_op};

/// The owner's first node, the nodes of two other members, and the owner's second node.
const OWNER: usize = 0;
const READER: usize = 1;
const NEWCOMER: usize = 2;
const SIBLING: usize = 3;
const RETENTION_MS: u64 = 16_000;

/// Starts three members, of which the first has `siblings` additional nodes.
fn world(seed: u64, siblings: usize) -> World {
    let mut federation = Federation::new("simulated", seed, 3);
    for _ in 0..siblings {
        federation.add_site(OWNER);
    }

    let sites = federation.sites().to_vec();
    let mut world = World::with_sites(Setup::new(seed, sites.len()), federation, sites);
    world.run_for(2_000);
    world
}

fn codes(world: &World, nodes: &[usize]) -> Vec<String> {
    nodes
        .iter()
        .map(|node| world.nodes[*node].site.member.to_string())
        .collect()
}

fn publish(world: &mut World, fields: Value) -> RecordId {
    let mut draft = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green"});
    draft
        .as_object_mut()
        .expect("an object")
        .extend(fields.as_object().cloned().expect("an object"));

    let op = world.create_op(OWNER, &draft);
    let record = call(world, OWNER, op);
    world.converge(10_000);
    record
}

fn patch(world: &mut World, node: usize, record: RecordId, fields: Value) {
    call(world, node, patch_op(record, &fields));
}

fn end(world: &mut World, node: usize, record: RecordId, status: AlertStatus) {
    let timeline = json!({"add": [{"at": "2026-01-01T00:00:00Z", "text": "secret reason"}]});
    let mut patch = AlertPatch::from_json(json!({"timeline": timeline}).to_string().as_bytes())
        .expect("a valid patch");
    patch.status = AlertPatch::status(status).status;
    call(
        world,
        node,
        LocalOp::PatchAlert {
            record,
            patch: Box::new(patch),
        },
    );
}

fn readdress(world: &mut World, record: RecordId, readers: &[usize]) -> RecordId {
    readdress_as(world, record, readers, None)
}

fn readdress_as(
    world: &mut World,
    record: RecordId,
    readers: &[usize],
    tlp: Option<Tlp>,
) -> RecordId {
    let members = Vec::from_iter(
        readers
            .iter()
            .chain([&OWNER])
            .map(|node| world.nodes[*node].site.member),
    );
    let audience = Some(Audience::try_from(members).expect("the audience is valid"));
    call(
        world,
        OWNER,
        LocalOp::Readdress {
            record,
            request: ReaddressParams {
                audience,
                tlp,
                reason: None,
                is_dry_run: false,
            },
        },
    )
}

fn alert(world: &World, node: usize, record: RecordId) -> Option<AlertView> {
    world.view(node, record)?.as_alert().cloned()
}

fn state(world: &World, node: usize, record: RecordId) -> Option<(AlertStatus, bool)> {
    alert(world, node, record).map(|alert| (alert.status, alert.cancel_disputed))
}

fn heal(world: &mut World) {
    world.heal_all();
    world.run_for(15_000);
    world.converge(30_000);
}

#[test]
fn raised_label_reaches_every_version_that_was_not_released() {
    // A sibling raises the first version during a partition. A co-writer raises a version that it alone may edit.
    for (seed, raiser, raised) in [
        (1, SIBLING, 0),
        (2, READER, 0),
        (3, SIBLING, 1),
        (4, OWNER, 1),
    ] {
        let mut world = world(seed, 1);
        let members = codes(&world, &[OWNER, READER]);
        let first = publish(
            &mut world,
            json!({"tlp": "amber", "audience": members, "writers": members}),
        );
        let second = readdress(&mut world, first, &[NEWCOMER]);
        world.converge(10_000);

        if raiser != OWNER {
            world.isolate(&[raiser]);
        }
        let third = readdress(&mut world, second, &[READER, NEWCOMER]);
        let released = readdress_as(&mut world, third, &[NEWCOMER], Some(Tlp::Green));
        patch(
            &mut world,
            raiser,
            [first, second][raised],
            json!({"tlp": "red"}),
        );
        heal(&mut world);

        let label = |node, record| alert(&world, node, record).map(|alert| alert.tlp);
        for (node, record) in [
            (READER, first),
            (NEWCOMER, second),
            (READER, third),
            (NEWCOMER, third),
        ] {
            assert_eq!(label(node, record), Some(Tlp::Red), "seed {seed}");
        }
        assert_eq!(label(NEWCOMER, released), Some(Tlp::Green), "seed {seed}");
    }
}

#[test]
fn owner_forwards_the_raise_of_a_co_writer_whatever_the_audience_of_the_copy() {
    for (seed, readers) in [
        (1, &[OWNER][..]),
        (2, &[NEWCOMER]),
        (3, &[READER, NEWCOMER]),
    ] {
        let mut world = world(seed, 1);
        let members = codes(&world, &[OWNER, READER]);
        let draft = json!({"tlp": "amber", "audience": members, "writers": members});
        let originals = [(); 2].map(|()| publish(&mut world, draft.clone()));
        world.converge(10_000);

        world.isolate(&[READER]);
        let copy = readdress(&mut world, originals[0], readers);
        let released = readdress_as(&mut world, originals[1], readers, Some(Tlp::Green));
        patch(&mut world, OWNER, released, json!({"tlp": "amber"}));
        for original in originals {
            patch(&mut world, READER, original, json!({"tlp": "red"}));
        }
        heal(&mut world);

        let label = |record| alert(&world, OWNER, record).map(|alert| alert.tlp);
        assert_eq!(label(copy), Some(Tlp::Red), "seed {seed}");
        assert_eq!(label(released), Some(Tlp::Amber), "seed {seed}");
    }
}

#[test]
fn ending_reaches_chain_of_concurrent_copies_without_its_reason() {
    for (seed, status, first) in [
        (1, AlertStatus::Cancelled, OWNER),
        (2, AlertStatus::Resolved, SIBLING),
    ] {
        let mut world = world(seed, 1);
        let audience = codes(&world, &[OWNER, READER]);
        let original = publish(&mut world, json!({"audience": audience}));
        world.partition(&[vec![OWNER], vec![SIBLING], vec![READER, NEWCOMER]]);
        let copy = readdress(&mut world, original, &[READER, NEWCOMER]);
        let last = readdress(&mut world, copy, &[NEWCOMER]);
        end(&mut world, SIBLING, original, status);
        // One node learns the other side's changes and restarts at once, and then each node forwards the ending alone.
        world.transfer_bundles(OWNER + SIBLING - first, first);
        world.restart(first);
        world.transfer_bundles(first, OWNER + SIBLING - first);
        world.transfer_bundles(OWNER + SIBLING - first, first);
        world.run_for(3_000);
        heal(&mut world);

        let seen = alert(&world, NEWCOMER, last).expect("the newcomer reads the last copy");
        assert_eq!(seen.status, status, "{seen:?}");
        assert!(!seen.cancel_disputed, "{seen:?}");
        assert_eq!(seen.timeline.len(), 1, "{seen:?}");
        assert!(!format!("{seen:?} {:?}", alert(&world, NEWCOMER, copy)).contains("secret"));
        let old = format!(
            "{:?} {:?}",
            alert(&world, READER, original),
            alert(&world, READER, last)
        );
        assert!(
            !old.contains(&format!("{copy:?}")) && !old.contains(&format!("{last:?}")),
            "{old}"
        );
    }
}

#[test]
fn forwarded_ending_is_disputed_by_updates_that_it_missed_and_is_not_repeated() {
    let mut world = world(3, 1);
    let audience = codes(&world, &[OWNER, READER]);
    let [before, after] = [(); 2].map(|()| publish(&mut world, json!({"audience": audience})));
    let [kept, dropped] = [(); 2].map(|()| {
        publish(
            &mut world,
            json!({"audience": audience, "writers": audience}),
        )
    });

    world.isolate(&[OWNER]);
    patch(&mut world, OWNER, before, json!({"title": "Confirmed"}));
    let copies =
        [before, after, kept].map(|record| readdress(&mut world, record, &[READER, NEWCOMER]));
    let without_co_writer = readdress(&mut world, dropped, &[NEWCOMER]);
    patch(&mut world, OWNER, copies[1], json!({"title": "Confirmed"}));

    for (node, record) in [
        (SIBLING, before),
        (SIBLING, after),
        (READER, kept),
        (READER, dropped),
    ] {
        end(&mut world, node, record, AlertStatus::Cancelled);
    }

    heal(&mut world);
    let disputed = Some((AlertStatus::Active, true));
    assert_eq!(
        [copies[0], copies[1], copies[2], without_co_writer]
            .map(|copy| state(&world, NEWCOMER, copy)),
        [
            disputed,
            disputed,
            Some((AlertStatus::Cancelled, false)),
            disputed
        ]
    );

    end(&mut world, OWNER, copies[1], AlertStatus::Active);
    world.restart(SIBLING);
    heal(&mut world);
    assert_eq!(
        state(&world, NEWCOMER, copies[1]),
        Some((AlertStatus::Active, false))
    );
}

/// Writes a version of the imported `item` at `node`, as an alarm does.
fn put(world: &mut World, node: usize, item: &str, source_status: Option<&str>) -> RecordId {
    let draft = json!({
        "kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        "audience": codes(world, &[OWNER, READER]), "external_id": item, "source_status": source_status,
    });
    let LocalOp::Create {
        create,
        parts,
        class,
    } = world.create_op(node, &draft)
    else {
        unreachable!()
    };

    let options = UpsertOptions {
        records_ending: true,
        ..UpsertOptions::default()
    };
    call(
        world,
        node,
        LocalOp::Upsert {
            create,
            parts,
            class,
            options,
        },
    )
}

#[test]
fn ending_by_the_source_is_forwarded_whether_or_not_it_missed_the_readdressing() {
    let mut world = world(5, 1);
    let originals = ["concurrent", "later"].map(|item| put(&mut world, OWNER, item, None));
    world.converge(10_000);

    world.isolate(&[OWNER]);
    let copies = originals.map(|record| readdress(&mut world, record, &[NEWCOMER]));
    put(&mut world, SIBLING, "concurrent", Some("resolved"));
    put(&mut world, OWNER, "later", Some("resolved"));

    // The owner must react on its own, when the ending arrives long after the copy was made.
    world.run_for(3_000);
    world.transfer_bundles(SIBLING, OWNER);
    world.run_for(3_000);
    let expected = [Some((AlertStatus::Resolved, false)); 2];
    assert_eq!(copies.map(|copy| state(&world, OWNER, copy)), expected);

    heal(&mut world);
    assert_eq!(copies.map(|copy| state(&world, NEWCOMER, copy)), expected);
}

fn enable_pruning(world: &mut World) {
    let seconds = u32::try_from(RETENTION_MS / 1_000).expect("the period is short");
    world.set_retention(
        OWNER,
        Some(Retention {
            seconds,
            waived: Vec::new(),
        }),
    );
}

#[test]
fn clocks_of_one_member_neither_cause_nor_prevent_pruning() {
    const DAY_MS: i64 = 86_400_000;
    let mut world = world(4, 3);
    let expires = world.nodes[OWNER]
        .now(world.now_us())
        .wall
        .plus(30 * DAY_MS.unsigned_abs());
    let record = publish(&mut world, json!({"expires": expires}));
    enable_pruning(&mut world);
    let site = [OWNER, 3, 4, 5];
    for node in &site {
        world.jump_clock(*node, 90 * DAY_MS);
    }
    world.run_for(4 * RETENTION_MS);
    assert_eq!(
        state(&world, READER, record),
        Some((AlertStatus::Active, false))
    );

    for node in &site {
        world.jump_clock(*node, -90 * DAY_MS);
    }
    world.jump_clock(READER, -365 * DAY_MS);
    end(&mut world, OWNER, record, AlertStatus::Cancelled);
    world.run_for(4 * RETENTION_MS);
    assert_eq!(state(&world, NEWCOMER, record), None);
    world.converge(10_000);
}

fn import(world: &mut World, node: usize, item: u64) -> Result<RecordId, LocalError> {
    let op = world.import_op(node, item, 1);
    world.call_one(node, op).map(|written| written.record)
}

/// Returns the types of the events that `node` has for `record`, and its status in the node's list.
fn events_and_listed(
    world: &World,
    node: usize,
    record: RecordId,
) -> (Vec<EventType>, Option<AlertStatus>) {
    let views = world.core(node).views();
    let events = views
        .events(Position(0), 1_000)
        .expect("the store is readable")
        .0;
    let listed = Listing::load(views)
        .expect("the store is readable")
        .get(record)
        .map(|row| row.summary.status);
    (
        events
            .iter()
            .filter(|event| event.record == record)
            .map(|event| event.event_type)
            .collect(),
        listed,
    )
}

/// Enables pruning, and lets two grace periods pass.
fn prune_and_delete(world: &mut World) {
    enable_pruning(world);
    world.run_for(2 * RETENTION_MS);
    for _ in 0..2 {
        world.skip(8 * 86_400_000);
        world.run_for(2 * RETENTION_MS);
    }
}

/// Imports three items at the owner while its second node is cut off, ends or erases them, and waits until they and the
/// erasure have been pruned.
fn world_with_tombstones(seed: u64) -> (World, [RecordId; 3]) {
    let mut world = world(seed, 1);
    world.isolate(&[SIBLING]);

    let records = [0, 1, 2].map(|item| import(&mut world, OWNER, item).expect("the item is new"));
    end(&mut world, OWNER, records[0], AlertStatus::Cancelled);
    end(&mut world, OWNER, records[1], AlertStatus::Resolved);
    world.erase(OWNER, records[2]);
    prune_and_delete(&mut world);
    assert_eq!(
        records.map(|record| state(&world, READER, record)),
        [None; 3]
    );

    (world, records)
}

#[test]
fn tombstones_refuse_imports_at_every_node_until_a_person_republishes() {
    let (mut world, records) = world_with_tombstones(5);
    heal(&mut world);
    world.restart(OWNER);
    world.run_for(2_000);

    let cancelled = AlertStatus::Cancelled;
    let resolved = AlertStatus::Resolved;
    let refusals = [
        LocalError::Tombstoned(cancelled),
        LocalError::Tombstoned(resolved),
        LocalError::Erased(records[2]),
    ];
    for node in [OWNER, SIBLING] {
        assert_eq!(
            [0, 1, 2].map(|item| import(&mut world, node, item)),
            refusals.clone().map(Err)
        );
    }

    assert!(
        import(&mut world, READER, 0).is_ok(),
        "another member's import is a different record"
    );

    let LocalOp::Upsert {
        mut create,
        parts,
        class,
        ..
    } = world.import_op(SIBLING, 0, 1)
    else {
        unreachable!()
    };

    create.initiator = Initiator::Person;
    call(
        &mut world,
        SIBLING,
        LocalOp::Create {
            create,
            parts,
            class,
        },
    );
    world.converge(10_000);

    let update = world.import_op(OWNER, 0, 2);
    call(&mut world, OWNER, update);
    world.converge(10_000);
    let seen = alert(&world, READER, records[0]).expect("the alert is published again");
    assert_eq!(seen.status, AlertStatus::Active);
    assert_eq!(seen.title.as_str(), "Item 0, revision 2");
}

#[test]
fn tombstone_defeats_import_of_lagging_node_in_either_order() {
    let (mut world, records) = world_with_tombstones(6);
    world.partition(&[vec![OWNER], vec![READER], vec![NEWCOMER], vec![SIBLING]]);
    assert_eq!(
        [0, 1, 2].map(|item| import(&mut world, SIBLING, item)),
        records.map(Ok)
    );

    // The reader has the tombstones first and the sibling the imports. Neither of them is the tombstones' signer.
    world.transfer_bundles(SIBLING, READER);
    world.run_for(500);

    // A real bundle also carries the charter, without which the checkpoints are not valid.
    world.install_charter(SIBLING);
    world.transfer_bundles(READER, SIBLING);
    world.run_for(500);

    for (record, status) in records.into_iter().zip([
        AlertStatus::Cancelled,
        AlertStatus::Resolved,
        AlertStatus::Cancelled,
    ]) {
        assert_eq!(
            alert(&world, READER, record),
            alert(&world, SIBLING, record)
        );
        assert_eq!(state(&world, READER, record), Some((status, false)));
        assert_eq!(events_and_listed(&world, READER, record).1, Some(status));
        let (events, listed) = events_and_listed(&world, SIBLING, record);
        assert_eq!(events.len(), 2, "{events:?}");
        assert_eq!(listed, Some(status), "{events:?}");
    }

    world.heal_all();
    world
        .run_until(RETENTION_MS / 2, |world| {
            world.view(NEWCOMER, records[0]).is_some()
        })
        .expect("the import arrives");
    world.run_for(3_000);
    assert_eq!(
        [READER, NEWCOMER].map(|node| state(&world, node, records[2])),
        [None; 2],
        "it is erased again"
    );

    heal(&mut world);
}

#[test]
fn revoking_the_signer_of_a_tombstone_reactivates_the_import() {
    let mut world = world(7, 1);
    world.isolate(&[SIBLING]);

    let record = import(&mut world, OWNER, 0).expect("the item is new");
    world.erase(OWNER, record);
    world.run_for(2_000);
    world.partition(&[vec![OWNER], vec![READER], vec![NEWCOMER], vec![SIBLING]]);
    import(&mut world, SIBLING, 0).expect("the sibling has no tombstone");
    world.transfer_bundles(SIBLING, READER);
    world.run_for(500);
    assert_eq!(
        state(&world, READER, record),
        Some((AlertStatus::Cancelled, false))
    );

    world.revoke_key(OWNER, SIBLING);
    world.install_charter(READER);
    world.run_for(2_000);
    assert_eq!(
        events_and_listed(&world, READER, record).1,
        Some(AlertStatus::Active)
    );
    assert_eq!(
        state(&world, READER, record),
        Some((AlertStatus::Active, false))
    );
}

#[test]
fn undone_erasure_leaves_an_ordinary_import() {
    let mut world = world(8, 1);
    let record = import(&mut world, OWNER, 0).expect("the item is new");
    world.converge(10_000);
    world.make_hostile(SIBLING, &[]);
    world.erase(SIBLING, record);
    world.run_for(2_000);
    assert_eq!(
        import(&mut world, OWNER, 0),
        Err(LocalError::Erased(record))
    );

    // The cutoff keeps the entry with the tombstone, but not the erasure.
    world.revoke_key(SIBLING, OWNER);
    world.run_for(5_000);
    assert_eq!(
        state(&world, READER, record),
        Some((AlertStatus::Active, false))
    );
    assert_eq!(
        events_and_listed(&world, READER, record).1,
        Some(AlertStatus::Active)
    );

    let snapshot = world
        .core(READER)
        .views()
        .reader
        .snapshot()
        .expect("the store is readable");
    let rows = snapshot
        .stream_after(Position(0), 1_000)
        .expect("the store is readable")
        .rows;
    let mut summaries = rows
        .iter()
        .filter_map(|row| Summary::from_bytes(&row.summary));
    assert!(
        summaries.all(|summary| summary.status == AlertStatus::Active),
        "no event shows it as ended"
    );
    drop(snapshot);
    assert_eq!(import(&mut world, OWNER, 0), Ok(record));

    end(&mut world, OWNER, record, AlertStatus::Resolved);
    prune_and_delete(&mut world);
    assert_eq!(
        import(&mut world, OWNER, 0),
        Err(LocalError::Tombstoned(AlertStatus::Resolved))
    );
}

#[test]
fn imports_are_pruned_when_the_quota_admits_no_more_endings() {
    let mut world = world(9, 0);
    let bytes = Quota::BYTES_MIN;
    world.amend_charter(OWNER, |epoch| {
        epoch.quota = Quota {
            member_bytes: bytes,
            node_bytes: bytes,
        }
    });
    world.run_for(2_000);

    let text = "x".repeat(15_000);
    let mut records = Vec::new();
    for item in 0..100 {
        let LocalOp::Upsert {
            mut create,
            parts,
            class,
            ..
        } = world.import_op(OWNER, item, 1)
        else {
            unreachable!()
        };

        create.ops.push(Op::Set {
            field: "body".to_owned(),
            value: vatra_schema::Value::Text(text.clone()),
        });
        records.extend(
            world
                .call_one(
                    OWNER,
                    LocalOp::Create {
                        create,
                        parts,
                        class,
                    },
                )
                .map(|at| at.record),
        );
    }

    let ended = records.iter().take_while(|record| {
        let mut patch = AlertPatch::from_json(json!({"instruction": text}).to_string().as_bytes())
            .expect("a valid patch");
        patch.status = AlertPatch::status(AlertStatus::Resolved).status;
        world.call(
            OWNER,
            vec![LocalOp::PatchAlert {
                record: **record,
                patch: Box::new(patch),
            }],
        )[0]
        .is_ok()
    });
    assert!(
        (2..records.len()).contains(&ended.count()),
        "the endings use up their reserve"
    );
    assert!(matches!(
        import(&mut world, OWNER, 100),
        Err(LocalError::QuotaExceeded(_))
    ));

    prune_and_delete(&mut world);
    assert_eq!(state(&world, READER, records[0]), None);
    assert_eq!(
        import(&mut world, OWNER, 0),
        Err(LocalError::Tombstoned(AlertStatus::Resolved))
    );
    world.converge(10_000);
}

#[test]
fn backdated_ending_is_not_pruned_before_its_key_can_be_revoked() {
    let mut world = world(10, 1);
    let records = [0, 1].map(|item| import(&mut world, OWNER, item).expect("the item is new"));
    enable_pruning(&mut world);
    world.run_for(2 * RETENTION_MS);
    world.make_hostile(SIBLING, &[]);
    world.skip(3_600_000);
    world.jump_clock(SIBLING, -1_800_000);
    end(&mut world, SIBLING, records[0], AlertStatus::Cancelled);

    let tombstone = Tombstone {
        record: records[1],
        status: AlertStatus::Cancelled,
        erased: None,
        is_newer: false,
        audience: None,
    };

    let changes = vec![Change::Tombstone(tombstone).encode()];
    world.feed(
        SIBLING,
        Input::Publish {
            token: 0,
            readers: None,
            class: Class::Priority,
            changes,
        },
    );
    world.run_for(RETENTION_MS * 3 / 4);
    assert_eq!(
        records.map(|record| state(&world, READER, record)),
        [Some((AlertStatus::Cancelled, false)); 2]
    );

    world.run_for(2 * RETENTION_MS);
    assert_eq!(
        records.map(|record| state(&world, READER, record)),
        [None; 2],
        "pruning is only postponed"
    );
}
