//! Writes that follow a raised label, at a member that receives them in any order. The monitor checks every commit (S7).

use serde_json::{Value, json};
use vatra_core::local::LocalOp;
use vatra_protocol::RecordId;
use vatra_schema::enums::Tlp;
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, World, seeds, workload};

use crate::operations::{call, deliver, descriptors, patch_op};

const OWNER: usize = 0;
const CO_WRITER: usize = 1;
const READER: usize = 2;
const SETTLE_MS: u64 = 200_000;

fn domains(prefix: &str, count: usize) -> Value {
    let domain = |number| json!({"value": format!("{prefix}-{number}.example")});
    (0..count).map(domain).collect()
}

/// Publishes a TLP:GREEN alert with two writers and `indicators`, sealed for all three members.
fn publish(world: &mut World, indicators: usize) -> RecordId {
    let members = [OWNER, CO_WRITER, READER].map(|node| world.core(node).member());
    let draft = json!({
        "kind": "incident", "title": "Intrusion", "severity": "moderate", "sectors": ["energy"], "tlp": "green",
        "audience": members, "writers": members[..READER], "indicators": domains("first", indicators),
    });

    let create = world.create_op(OWNER, &draft);
    let record = call(world, OWNER, create);
    world.converge(SETTLE_MS);
    record
}

/// Gives the reader the entries of the owner one by one, in random order.
fn deliver_shuffled(world: &mut World, rng: &mut SimRng) {
    let logs = descriptors(world, OWNER);
    let mut entries = world.nodes[OWNER].disk.durable().all();
    while !entries.is_empty() {
        let entry = entries.swap_remove(rng.below(entries.len() as u64) as usize);
        deliver(world, READER, &logs, &entry);
        world.run_for(50);

        match rng.below(30) {
            0 => world.quarantine(READER, OWNER, Some(rng.below(500))),
            1 => world.quarantine(READER, CO_WRITER, None),
            2 | 3 => world.release(READER, OWNER),
            4 => world.restart(READER),
            _ => {}
        }
    }
}

/// Lets both writers raise the label and `write` while the reader is cut off, and then delivers that in any order.
fn check_any_order(indicators: usize, write: fn(&World, usize, RecordId, u64) -> LocalOp) {
    for seed in seeds(1_170, 6) {
        let mut world = World::new(Setup::new(seed, 3));
        let mut rng = SimRng::new(seed, "labels");
        world.run_for(2_000);
        let record = publish(&mut world, indicators);
        world.isolate(&[READER]);

        let mut number = 0;
        for label in [Tlp::Amber, Tlp::AmberStrict, Tlp::Red] {
            let raiser = rng.below(2) as usize;
            call(&mut world, raiser, workload::raise(record, label));

            for writer in [OWNER, CO_WRITER, OWNER] {
                world.run_for(1_000);
                number += 1;
                let op = write(&world, writer, record, number);
                call(&mut world, writer, op);
            }
        }

        deliver_shuffled(&mut world, &mut rng);
        world.release(READER, OWNER);
        world.release(READER, CO_WRITER);
        world.heal_all();
        world.converge(SETTLE_MS);
        world.run_for(1_000);

        // The owner has received everything in causal order, so nothing has waited there.
        world.assert_invariants();
        assert_eq!(
            world.view(READER, record),
            world.view(OWNER, record),
            "seed {seed}"
        );
    }
}

#[test]
fn response_is_never_shown_under_an_earlier_label() {
    check_any_order(0, |world, writer, record, number| {
        workload::respond(record, world.core(writer).member(), number)
    });
}

#[test]
fn indicator_is_never_shown_under_an_earlier_label() {
    check_any_order(400, |_, _, record, number| {
        let added = domains(&format!("added-{number}"), 3);
        patch_op(record, &json!({"indicators": {"add": added}}))
    });
}
