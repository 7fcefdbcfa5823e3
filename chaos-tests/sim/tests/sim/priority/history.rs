//! A node that joins gets the present before the past.

use vatra_core::local::{LocalOp, WriteResult};
use vatra_protocol::Class;
use vatra_protocol::limits::{AHEAD_ENTRIES_MAX, AHEAD_RESERVE};
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::View;
use vatra_sim::{Setup, Shape, World, seeds};

use super::{
    ACKNOWLEDGE, AUTHOR, FEED_ITEM, FLASH, MINOR, MODERATE, Mesh, RESOLVE, SLOW, Sealing, Step,
    TRANSFER_MS_MAX,
};

/// Returns a mesh whose last node has received nothing, and is cut off.
fn before_joining(seed: u64, nodes: usize) -> Mesh {
    let mut mesh = Mesh::new(Setup::new(seed, nodes), Sealing::Unsealed);
    mesh.shape_last_link(SLOW);
    mesh.world.isolate(&[mesh.receiver]);
    mesh.world.run_for(4_000);
    mesh
}

/// Publishes `count` severe alerts, ends each with `ending`, and returns their creates.
fn write_ended_alerts(
    mesh: &mut Mesh,
    count: usize,
    body_bytes: usize,
    ending: Step,
) -> Vec<WriteResult> {
    let mut creates = Vec::new();
    for _ in 0..count {
        let op = mesh.create_op(AUTHOR, r#"{"severity": "severe"}"#, body_bytes);
        let create = mesh.write(AUTHOR, vec![op]).remove(0);
        mesh.perform(create.record, ending);
        creates.push(create);
    }

    creates
}

/// Runs until `node` stores all of `creates`, and checks that it never shows one of these ended alerts as active.
fn assert_never_active(world: &mut World, node: usize, creates: &[WriteResult]) {
    let seed = world.setup.seed;
    let mut missing = Vec::from_iter(creates);
    let has_all = |world: &World| {
        let disk = world.nodes[node].disk.durable();
        for create in missing.extract_if(.., |create| disk.has_seq(&create.log, create.seq.0)) {
            if let Some(View::Alert(alert)) = world.view(node, create.record) {
                let seq = create.seq;
                assert_ne!(
                    alert.status,
                    AlertStatus::Active,
                    "seed {seed}, entry {seq}"
                );
            }
        }
        missing.is_empty()
    };

    world
        .run_until(TRANSFER_MS_MAX, has_all)
        .expect("the history arrives");
}

/// Runs until the nodes converge, and checks that few entries were transferred twice.
fn assert_fetched_once(mesh: &mut Mesh) {
    mesh.world.converge(TRANSFER_MS_MAX);

    let seed = mesh.world.setup.seed;
    let copies = mesh.world.tally.copies_per_delivery();
    assert!(copies <= 1.1, "seed {seed}: {copies} copies per delivery");
}

#[test]
fn active_alert_arrives_before_the_ended_ones() {
    for seed in seeds(921, 1) {
        let mut mesh = before_joining(seed, 2);
        let ended = write_ended_alerts(&mut mesh, 400, 3_000, RESOLVE);
        let active = mesh.publish(AUTHOR, FLASH);
        for _ in 0..30 {
            mesh.publish(AUTHOR, MINOR);
        }

        mesh.heal_for_catch_up();
        mesh.await_arrival(&ended, 1);
        assert!(mesh.has_arrived(active), "seed {seed}");

        assert_never_active(&mut mesh.world, mesh.receiver, &ended);
        assert_fetched_once(&mut mesh);
    }
}

#[test]
fn ended_alerts_never_look_active_to_a_node_with_two_peers() {
    for seed in seeds(922, 1) {
        let mut mesh = before_joining(seed, 3);
        mesh.world.reshape(AUTHOR, mesh.receiver, SLOW);

        // While one peer serves the flash entries, the other answers so many sweeps without any that it is tested.
        let ended = write_ended_alerts(&mut mesh, 1_500, 10, RESOLVE);

        mesh.heal_for_catch_up();
        assert_never_active(&mut mesh.world, mesh.receiver, &ended);
        mesh.finish();
    }
}

#[test]
fn alert_never_arrives_before_its_raised_label() {
    for (seed, rating) in [(926, FLASH), (927, MODERATE)] {
        let mut mesh = Mesh::new(Setup::new(seed, 2), Sealing::Sealed);
        let others = Vec::from_iter((0..250).map(|_| mesh.publish(mesh.receiver, FLASH)));
        mesh.finish();
        mesh.partition();

        let record = mesh.publish(AUTHOR, rating);
        mesh.perform(record, Step::RaiseLabel);
        for other in others {
            mesh.perform(other, ACKNOWLEDGE);
        }

        mesh.heal_for_catch_up();
        let receiver = mesh.receiver;
        mesh.world
            .run_until(TRANSFER_MS_MAX, |world| {
                world.view(receiver, record).is_some()
            })
            .expect("the alert arrives");
        assert!(mesh.has_arrived(record), "seed {seed}");
    }
}

#[test]
fn catch_up_continues_where_a_failed_link_left_it() {
    for seed in seeds(928, 1) {
        let mut mesh = before_joining(seed, 2);
        for _ in 0..100 {
            write_ended_alerts(&mut mesh, 1, 3_000, RESOLVE);
            mesh.publish(AUTHOR, MINOR);
        }

        let mut stored = 0;
        for _ in 0..3 {
            let receiver = mesh.receiver;
            mesh.world.heal_all();
            mesh.world
                .run_until(30_000, |world| world.is_up(receiver, AUTHOR))
                .expect("the nodes connect");
            mesh.world.run_for(4_000);
            mesh.partition();
            mesh.world.run_for(20_000);

            let now_stored = mesh.world.nodes[receiver].disk.durable().entries.len();
            assert!(
                now_stored >= stored + 5,
                "seed {seed}: {stored}, then {now_stored}"
            );
            stored = now_stored;
        }
    }
}

#[test]
fn history_with_erasures_is_fetched_once() {
    for seed in seeds(923, 1) {
        let mut mesh = before_joining(seed, 2);
        let mut ended = Vec::new();
        for _ in 0..20 {
            ended.extend(write_ended_alerts(&mut mesh, 9, 3_000, RESOLVE));
            write_ended_alerts(&mut mesh, 1, 3_000, Step::Erase);
            mesh.publish(AUTHOR, MINOR);
        }

        mesh.heal_for_catch_up();
        assert_never_active(&mut mesh.world, mesh.receiver, &ended);
        assert_fetched_once(&mut mesh);
    }
}

#[test]
fn rosters_and_minor_alerts_arrive_before_a_feed() {
    for seed in seeds(924, 1) {
        let mut mesh = before_joining(seed, 2);
        let member = mesh.world.nodes[AUTHOR].site.member;

        let mut feed = Vec::new();
        let mut wanted = Vec::new();
        for day in 0..1_500_u128 {
            if day % 300 == 150 {
                let json = br#"{"name": "Officer", "phones": [{"number": "+12025550100"}]}"#;
                let draft = ContactDraft::from_json(json).expect("the draft is valid");
                let class = draft.class();
                let create = draft.into_create(member, day.to_le_bytes());
                let op = LocalOp::Create {
                    create: Box::new(create.expect("the draft is valid")),
                    parts: Vec::new(),
                    class,
                };
                wanted.push(mesh.write(AUTHOR, vec![op])[0].record);
            }

            let op = mesh.create_op(AUTHOR, FEED_ITEM, 700);
            feed.extend(mesh.write(AUTHOR, vec![op]));
        }
        wanted.push(mesh.publish(AUTHOR, MINOR));

        mesh.heal_for_catch_up();
        mesh.await_arrival(&feed, feed.len() / 4);
        for record in wanted {
            assert!(mesh.has_arrived(record), "seed {seed}: {record}");
        }

        assert_fetched_once(&mut mesh);
    }
}

#[test]
fn history_with_more_urgent_entries_than_fit_beyond_a_gap_converges() {
    for seed in seeds(925, 1) {
        let mut mesh = before_joining(seed, 2);
        mesh.shape_last_link(Shape::NEAR);

        // The other classes leave small gaps between the flash entries, and compete for the room beyond them.
        for number in 0..AHEAD_ENTRIES_MAX + AHEAD_RESERVE + 100 {
            mesh.world.publish(AUTHOR, Class::Flash);
            if number % 4 == 0 {
                mesh.world.publish(AUTHOR, Class::ALL[1 + number / 4 % 3]);
            }
            mesh.world.run_for(3);
        }
        let active = mesh.publish(AUTHOR, FLASH);

        mesh.heal_for_catch_up();
        let log = mesh.world.nodes[AUTHOR]
            .disk
            .durable()
            .entries
            .keys()
            .next();
        let (log, _) = *log.expect("the author has written");
        let has_begun = |world: &World| !world.nodes[1].disk.durable().entries.is_empty();
        mesh.world
            .run_until(20_000, has_begun)
            .expect("catch-up begins");
        assert!(mesh.has_arrived(active), "seed {seed}");

        let height = mesh.world.nodes[AUTHOR].disk.durable().height(&log);
        mesh.world
            .run_until(60_000, |world| {
                world.nodes[1].disk.durable().height(&log) == height
            })
            .expect("the gap closes");
        assert_fetched_once(&mut mesh);
    }
}
