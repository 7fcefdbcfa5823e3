//! Receipts: how soon a sender learns of a delivery over metered links, and what that costs.

use serde_json::json;
use vatra_core::local::LocalOp;
use vatra_protocol::{Class, LogId, RecordId, Seq};
use vatra_replica::{Cost, Input};
use vatra_schema::draft::{AlertPatch, CommentDraft, ResponseDraft};
use vatra_sim::{Setup, Shape, Topology, World, rng, workload};

/// The time within which a sender sees a delivery, for each hop, in milliseconds.
const HOP_MS: u64 = 3_000;
/// The interval between batches of gossip over a metered link, in milliseconds.
const BATCH_MS: u64 = 60_000;

type Place = (LogId, Seq);

/// Returns an idle mesh of satellite links, in which every node has the beacons of all others.
fn satellites(nodes: usize, topology: Topology) -> World {
    let mut world = World::new(Setup {
        cost: Cost::Metered,
        shape: Shape::SATELLITE,
        topology,
        views: false,
        ..Setup::new(540, nodes)
    });
    world.run_for(5 * BATCH_MS);
    world
}

/// Performs `op` at `node`, and returns its record and entry.
fn write(world: &mut World, node: usize, op: LocalOp) -> (RecordId, Place) {
    let written = world.call_one(node, op);
    let written = written.expect("the operation is accepted");
    (written.record, (written.log, written.seq))
}

/// Publishes an alert at node 0. If it `is_sealed`, only the first and the last node can read it.
fn publish(world: &mut World, severity: &str, is_sealed: bool) -> (RecordId, Place) {
    let mut draft = json!({"kind": "incident", "title": "Grid", "severity": severity,
        "sectors": ["energy"], "tlp": "green"});
    if is_sealed {
        let members = [0, world.nodes.len() - 1].map(|node| world.nodes[node].site.member);
        draft["audience"] = json!(members);
        draft["tlp"] = json!("amber");
    }

    let op = world.create_op(0, &draft);
    write(world, 0, op)
}

fn respond(world: &mut World, node: usize, record: RecordId, draft: ResponseDraft) -> Place {
    let draft = Box::new(draft);
    write(world, node, LocalOp::Respond { record, draft }).1
}

fn response(json: &str) -> ResponseDraft {
    ResponseDraft::from_json(json.as_bytes()).expect("the response is valid")
}

/// Returns whether `sender` knows that all nodes have the entries at `places`.
fn is_confirmed(world: &World, sender: usize, places: &[Place]) -> bool {
    let replica = world.replica(sender);
    places
        .iter()
        .all(|(log, seq)| replica.reach(log, *seq).holders.len() == world.nodes.len())
}

#[track_caller]
fn assert_confirmed(world: &mut World, sender: usize, places: &[Place], ms_max: u64) {
    let took = world.run_until(ms_max, |world| is_confirmed(world, sender, places));
    println!("confirmed after {took:?} ms, limit {ms_max} ms");
    assert!(took.is_some(), "no receipt within {ms_max} ms");
}

/// Returns the number of messages with pulses that all nodes send while `run` runs.
fn count_pulses(world: &mut World, run: impl FnOnce(&mut World)) -> u64 {
    let before = world.tally.messages_of("pulses");
    run(world);
    world.tally.messages_of("pulses") - before
}

/// Publishes 4 kB of incompressible bulk data at node 0, which takes a satellite link an eighth of a second.
fn publish_bulk(world: &mut World, number: u64) {
    let change = (0..125).flat_map(|part| rng::derive_bytes(number << 20 | part, "bulk"));
    let publication = Input::Publish {
        readers: None,
        token: 1 << 40 | number,
        class: Class::Bulk,
        changes: vec![change.collect()],
    };
    world.feed(0, publication);
    world.run_for(10);
}

#[test]
fn flash_alert_is_confirmed_within_three_seconds_for_each_hop() {
    for (nodes, topology, hops) in [
        (2, Topology::Line, 1),
        (4, Topology::Line, 3),
        (12, Topology::Star, 1),
    ] {
        let mut world = satellites(nodes, topology);
        for is_sealed in [false, true, false, true] {
            let (_, place) = publish(&mut world, "extreme", is_sealed);
            assert_confirmed(&mut world, 0, &[place], hops * HOP_MS);
        }
    }
}

#[test]
fn receipts_cross_only_the_metered_links_that_lead_to_the_sender() {
    let mut world = satellites(12, Topology::Star);
    let frames_to = |world: &World, leaf| world.pipe_counts_of(0, leaf).frames;

    for _ in 0..3 {
        let before = frames_to(&world, 2);
        let op = world.create_op(
            1,
            &json!({"kind": "incident", "title": "Grid", "severity": "extreme",
                "sectors": ["energy"], "tlp": "green"}),
        );
        let (_, place) = write(&mut world, 1, op);
        assert_confirmed(&mut world, 1, &[place], 2 * HOP_MS);

        // The alert itself, and at most one batch with pulses and beacons.
        let frames = frames_to(&world, 2) - before;
        assert!(frames <= 4, "another leaf received {frames} frames");
    }
}

#[test]
fn flash_alert_is_confirmed_early_in_a_large_busy_mesh() {
    let mut world = World::new(Setup {
        topology: Topology::Sparse(4),
        views: false,
        ..Setup::new(541, 30)
    });
    world.run_for(10_000);

    // With this many changing logs, ordinary pulses are about 6 s apart.
    for node in 0..30 {
        world.publish(node, Class::Routine);
    }
    world.run_for(3_000);

    for _ in 0..2 {
        let (_, place) = publish(&mut world, "extreme", false);
        assert_confirmed(&mut world, 0, &[place], HOP_MS);
    }
}

#[test]
fn questions_and_requests_for_help_are_confirmed() {
    let mut world = satellites(3, Topology::Line);
    for (severity, is_sealed) in [("extreme", false), ("extreme", true), ("moderate", true)] {
        let (record, _) = publish(&mut world, severity, is_sealed);
        world.run_for(5_000);

        let mut question = response("{}");
        question.comment = Some(CommentDraft {
            id: None,
            by: "desk".to_owned(),
            to: Some(world.nodes[0].site.member),
            text: "Which substations?".to_owned(),
        });
        for draft in [question, response(r#"{"assistance": "requested"}"#)] {
            let place = respond(&mut world, 2, record, draft);
            assert_confirmed(&mut world, 2, &[place], 2 * HOP_MS);
        }
    }

    world.assert_invariants();
}

#[test]
fn acknowledgements_and_notes_cause_no_receipts() {
    let mut world = satellites(2, Topology::Line);
    let records = [false, true, false, true].map(|it| publish(&mut world, "extreme", it).0);
    world.run_for(5_000);

    let pulses = count_pulses(&mut world, |world| {
        for record in records {
            for json in [r#"{"acknowledged": {"by": "desk"}}"#, r#"{"note": "Seen"}"#] {
                respond(world, 1, record, response(json));
                world.run_for(5_000);
            }
        }
    });
    assert!(pulses <= 2, "{pulses} pulses in less than a minute");
}

#[test]
fn raised_alert_is_confirmed_with_its_parts() {
    let mut world = satellites(2, Topology::Line);
    let member = world.nodes[0].site.member;
    let op = workload::large_alert(&mut rng::SimRng::new(1, "alert"), member, 1_500);
    let (record, _) = write(&mut world, 0, op);
    world.run_for(10_000);

    let patch = json!({"severity": "extreme",
        "indicators": {"add": [{"type": "domain", "value": "new.example"}], "remove": ["i1499"]}});
    let patch = AlertPatch::from_json(patch.to_string().as_bytes()).expect("the patch is valid");
    let patch = Box::new(patch);
    let (_, (log, seq)) = write(&mut world, 0, LocalOp::PatchAlert { record, patch });

    let last = Seq(world.replica(0).next_seq().0 - 1);
    assert!(seq < last, "the parts have an entry of their own");
    assert_confirmed(&mut world, 0, &[(log, seq), (log, last)], HOP_MS);
}

#[test]
fn other_alerts_are_confirmed_before_the_desk_must_telephone() {
    for nodes in [2, 5] {
        let mut world = satellites(nodes, Topology::Line);
        for _ in 0..3 {
            let (_, place) = publish(&mut world, "moderate", false);
            assert_confirmed(&mut world, 0, &[place], BATCH_MS + nodes as u64 * HOP_MS);
            world.run_for(7_000);
        }
    }
}

#[test]
fn flood_of_flash_alerts_is_confirmed_by_few_pulses() {
    const NODES: u64 = 8;
    let mut world = satellites(NODES as usize, Topology::Star);

    let flood = |world: &mut World, seconds| {
        count_pulses(world, |world| {
            for _ in 0..2 * seconds {
                world.publish(0, Class::Flash);
                world.run_for(500);
            }
        })
    };
    let at_first = flood(&mut world, 120);
    let later = flood(&mut world, 60);
    println!("{at_first} pulses for the first 240 alerts, {later} for the next 120");
    assert!(at_first <= (NODES - 1) * 84, "{at_first} pulses");
    assert!(later <= (NODES - 1) * 24, "{later} pulses");

    let (_, place) = publish(&mut world, "extreme", false);
    assert_confirmed(&mut world, 0, &[place], 2 * HOP_MS);

    assert!(world.await_standing_keys());

    // The pulses repeat the last change for 90 s. After that, a link carries one in each direction for each batch.
    world.run_for(3 * BATCH_MS);
    let idle = count_pulses(&mut world, |world| world.run_for(10 * BATCH_MS));
    assert!(idle <= (NODES - 1) * 2 * 10, "{idle} pulses while idle");
}

/// Returns two nodes, of which node 1 has just begun to fetch a long backlog, and the flash alerts in that backlog.
fn catching_up(age_ms: u64) -> (World, Vec<Place>) {
    let mut world = satellites(2, Topology::Line);
    world.isolate(&[1]);
    world.run_for(BATCH_MS);

    let mut alerts = Vec::new();
    for number in 0..1_200 {
        publish_bulk(&mut world, number);
        if number % 15 == 0 {
            alerts.push(publish(&mut world, "extreme", false).1);
        }
    }

    world.skip(age_ms);
    world.heal_all();
    world
        .run_until(2 * BATCH_MS, |world| world.is_up(1, 0) && world.is_up(0, 1))
        .expect("the nodes connect");
    (world, alerts)
}

fn assert_beyond_gap(world: &World, (log, seq): Place) {
    let height = world.replica(1).head(&log).height;
    assert!(height < seq.0, "the catch-up has ended too early");
}

#[test]
fn alerts_beyond_more_gaps_than_a_pulse_lists_are_confirmed_and_stay_so() {
    let (mut world, alerts) = catching_up(0);
    assert_confirmed(&mut world, 0, &alerts, 5 * HOP_MS);

    let is_retracted = |world: &World| !is_confirmed(world, 0, &alerts[40..]);
    assert_eq!(world.run_until(BATCH_MS, is_retracted), None);
    assert_beyond_gap(&world, alerts[79]);
}

#[test]
fn history_causes_no_receipts_and_delays_none() {
    let (mut world, _) = catching_up(2 * 24 * 3_600_000);
    world.run_for(1_500);
    let pulses = count_pulses(&mut world, |world| world.run_for(20_000));
    assert!(pulses <= 2, "{pulses} pulses in less than a minute");

    let (_, place) = publish(&mut world, "extreme", false);
    assert_confirmed(&mut world, 0, &[place], HOP_MS);
    assert_beyond_gap(&world, place);
}

#[test]
fn receipt_that_was_lost_with_its_link_is_repeated_on_the_next() {
    let mut world = satellites(2, Topology::Line);
    for number in 0..1_000 {
        publish_bulk(&mut world, number);
    }

    let (_, (log, seq)) = publish(&mut world, "extreme", false);
    let has_arrived = |world: &World| crate::operations::stores(world, 1, log, seq.0);
    world
        .run_until(HOP_MS, has_arrived)
        .expect("the alert overtakes the backlog");
    world.cut(0, 1);
    world.run_for(10_000);
    assert!(!is_confirmed(&world, 0, &[(log, seq)]));

    world.heal_all();
    let is_linked = |world: &World| world.replica(0).link_roles().count() == 1;
    world
        .run_until(BATCH_MS, is_linked)
        .expect("the link returns");
    assert_confirmed(&mut world, 0, &[(log, seq)], HOP_MS);
}
