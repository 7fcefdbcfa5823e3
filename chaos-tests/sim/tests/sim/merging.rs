//! Automatic writes and the removal of a co-writer's changes never undo a cancellation.

use serde_json::json;
use vatra_protocol::RecordId;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::AlertView;
use vatra_sim::federation::Federation;
use vatra_sim::{Setup, World};

use crate::operations::{call, patch_op};

const SETTLE_MS: u64 = 20_000;

fn alert(world: &World, node: usize, record: RecordId) -> AlertView {
    world
        .view(node, record)
        .and_then(|view| view.as_alert().cloned())
        .expect("the alert is visible")
}

#[test]
fn update_from_the_source_does_not_dispute_a_cancellation() {
    let mut federation = Federation::new("simulated", 2, 1);
    let second = federation.add_site(0);
    let sites = federation.sites().to_vec();
    let mut world = World::with_sites(Setup::new(1, 3), federation, sites);
    world.run_for(2_000);
    let import = world.import_op(0, 1, 1);
    let record = call(&mut world, 0, import);
    world.converge(SETTLE_MS);

    world.isolate(&[second]);
    call(
        &mut world,
        0,
        patch_op(record, &json!({"status": "cancelled"})),
    );

    let import = world.import_op(second, 1, 2);
    call(&mut world, second, import);
    world.heal_all();
    world.converge(SETTLE_MS);

    let view = alert(&world, 1, record);
    assert_eq!(view.status, AlertStatus::Cancelled);
    assert_eq!(view.title.as_str(), "Item 1, revision 2");
    assert!(view.conflicts.is_empty(), "{view:?}");
}

#[test]
fn co_writer_that_revokes_its_key_does_not_undo_the_owners_cancellation() {
    let mut world = World::new(Setup::new(1, 3));
    world.run_for(2_000);
    let writers = [0, 1].map(|node| world.nodes[node].site.member);
    let draft = json!({"kind": "threat", "title": "Shared", "severity": "extreme", "sectors": ["energy"],
        "tlp": "green", "writers": writers});
    let create = world.create_op(0, &draft);
    let record = call(&mut world, 0, create);
    world.converge(SETTLE_MS);

    // Node 2 misses the co-writer's edit, so the revocation that it drafts excludes that edit.
    world.isolate(&[2]);
    call(
        &mut world,
        1,
        patch_op(record, &json!({"title": "Theirs", "body": "Theirs"})),
    );
    world.run_for(2_000);
    assert_eq!(alert(&world, 0, record).title, "Theirs");

    call(
        &mut world,
        0,
        patch_op(
            record,
            &json!({"status": "cancelled", "title": "False alarm"}),
        ),
    );
    world.revoke_key(1, 2);
    world.heal_all();
    world.converge(SETTLE_MS);

    for node in [0, 2] {
        let view = alert(&world, node, record);
        assert_eq!(view.status, AlertStatus::Cancelled);
        assert_eq!(view.title.as_str(), "False alarm");
        assert_eq!(view.body, None);
    }
}
