//! Endings that must outlast or leave their record: readdressed copies, pruning under wrong clocks, and later imports.

use chaos_tests::sim::{Federation, Setup, World};
use serde_json::{Value, json};
use vatra_model::charter::Retention;
use vatra_model::draft::AlertPatch;
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::AlertView;
use vatra_model::{Audience, RecordId};
use vatra_node::core::ReaddressParams;
use vatra_node::core::local::LocalOp;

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

fn call(world: &mut World, node: usize, op: LocalOp) -> RecordId {
    world.call(node, vec![op]).remove(0).expect("the operation should succeed").record
}

fn codes(world: &World, nodes: &[usize]) -> Vec<String> {
    nodes.iter().map(|node| world.nodes[*node].site.member.to_string()).collect()
}

fn publish(world: &mut World, fields: Value) -> RecordId {
    let mut draft =
        json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"], "tlp": "green"});
    draft.as_object_mut().expect("an object").extend(fields.as_object().cloned().expect("an object"));
    let op = world.create_op(OWNER, &draft);
    let record = call(world, OWNER, op);
    world.converge(10_000);
    record
}

fn patch(world: &mut World, node: usize, record: RecordId, fields: Value) {
    let patch = Box::new(AlertPatch::from_json(fields.to_string().as_bytes()).expect("the patch is valid"));
    call(world, node, LocalOp::PatchAlert { record, patch });
}

fn end(world: &mut World, node: usize, record: RecordId, status: AlertStatus) {
    let timeline = json!({"add": [{"at": "2026-01-01T00:00:00Z", "text": "secret reason"}]});
    let mut patch = AlertPatch::from_json(json!({"timeline": timeline}).to_string().as_bytes()).expect("a valid patch");
    patch.status = AlertPatch::status(status).status;
    call(world, node, LocalOp::PatchAlert { record, patch: Box::new(patch) });
}

fn readdress(world: &mut World, record: RecordId, readers: &[usize]) -> RecordId {
    let members = Vec::from_iter(readers.iter().chain([&OWNER]).map(|node| world.nodes[*node].site.member));
    let audience = Some(Audience::try_from(members).expect("the audience is valid"));
    call(world, OWNER, LocalOp::Readdress { record, request: ReaddressParams { audience, tlp: None, reason: None } })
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
fn ending_reaches_chain_of_concurrent_copies_without_its_reason() {
    for (seed, status, first) in [(1, AlertStatus::Cancelled, OWNER), (2, AlertStatus::Resolved, SIBLING)] {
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
        assert_eq!((seen.status, seen.cancel_disputed, seen.timeline.len()), (status, false, 1), "{seen:?}");
        assert!(!format!("{seen:?} {:?}", alert(&world, NEWCOMER, copy)).contains("secret"));
        let old = format!("{:?} {:?}", alert(&world, READER, original), alert(&world, READER, last));
        assert!(!old.contains(&format!("{copy:?}")) && !old.contains(&format!("{last:?}")), "{old}");
    }
}

#[test]
fn forwarded_ending_is_disputed_by_updates_that_it_missed_and_is_not_repeated() {
    let mut world = world(3, 1);
    let audience = codes(&world, &[OWNER, READER]);
    let [before, after] = [(); 2].map(|()| publish(&mut world, json!({"audience": audience})));
    let [kept, dropped] = [(); 2].map(|()| publish(&mut world, json!({"audience": audience, "writers": audience})));
    world.isolate(&[OWNER]);
    patch(&mut world, OWNER, before, json!({"title": "Confirmed"}));
    let copies = [before, after, kept].map(|record| readdress(&mut world, record, &[READER, NEWCOMER]));
    let without_co_writer = readdress(&mut world, dropped, &[NEWCOMER]);
    patch(&mut world, OWNER, copies[1], json!({"title": "Confirmed"}));
    for (node, record) in [(SIBLING, before), (SIBLING, after), (READER, kept), (READER, dropped)] {
        end(&mut world, node, record, AlertStatus::Cancelled);
    }
    heal(&mut world);
    let disputed = Some((AlertStatus::Active, true));
    assert_eq!(
        [copies[0], copies[1], copies[2], without_co_writer].map(|copy| state(&world, NEWCOMER, copy)),
        [disputed, disputed, Some((AlertStatus::Cancelled, false)), disputed]
    );

    end(&mut world, OWNER, copies[1], AlertStatus::Active);
    world.restart(SIBLING);
    heal(&mut world);
    assert_eq!(state(&world, NEWCOMER, copies[1]), Some((AlertStatus::Active, false)));
}

fn enable_pruning(world: &mut World) {
    let seconds = u32::try_from(RETENTION_MS / 1_000).expect("the period is short");
    world.set_retention(OWNER, Some(Retention { seconds, waived: Vec::new() }));
}

#[test]
fn clocks_of_one_member_neither_cause_nor_prevent_pruning() {
    const DAY_MS: i64 = 86_400_000;
    let mut world = world(4, 3);
    let expires = world.nodes[OWNER].now(world.now_us()).wall.plus(30 * DAY_MS.unsigned_abs());
    let record = publish(&mut world, json!({"expires": expires}));
    enable_pruning(&mut world);
    let site = [OWNER, 3, 4, 5];
    site.iter().for_each(|node| world.jump_clock(*node, 90 * DAY_MS));
    world.run_for(4 * RETENTION_MS);
    assert_eq!(state(&world, READER, record), Some((AlertStatus::Active, false)));

    site.iter().for_each(|node| world.jump_clock(*node, -90 * DAY_MS));
    world.jump_clock(READER, -365 * DAY_MS);
    end(&mut world, OWNER, record, AlertStatus::Cancelled);
    world.run_for(4 * RETENTION_MS);
    assert_eq!(state(&world, NEWCOMER, record), None);
    world.converge(10_000);
}
