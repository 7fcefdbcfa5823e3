//! Catch-up (anti-entropy): urgent entries come first, nothing is fetched twice, no peer can stall it, and its cost is
//! bounded.

use vatra_protocol::wire::Message;
use vatra_protocol::{Class, LogId};
use vatra_replica::{Cost, Input};
use vatra_sim::rng::SimRng;
use vatra_sim::{Setup, Shape, Topology, World, seeds, workload};

use crate::operations::stores;

/// Creates a partitioned world in which node 1 is missing `entries` entries of node 0.
fn backlog(seed: u64, entries: u64, shape: Shape) -> World {
    let mut world = World::new(Setup {
        views: false,
        ..Setup::new(seed, 2)
    });
    world.reshape(0, 1, shape);
    world.run_for(2_000);
    world.isolate(&[1]);
    world.run_for(4_000);
    for _ in 0..entries {
        world.publish(0, Class::Routine);
        world.run_for(2);
    }

    world
}

#[test]
fn flash_overtakes_backlog_of_five_thousand() {
    for seed in seeds(300, 1) {
        // At 256 kbit/s with a 600 ms round trip, the backlog takes almost a minute.
        let mut world = backlog(seed, 5_000, Shape::SATELLITE);
        world.heal_all();
        world
            .run_until(20_000, |world| {
                world.nodes[1].disk.durable().entries.len() > 200
            })
            .expect("catch-up begins");
        world.publish(0, Class::Flash);

        let log = world.replica(0).own_log();
        world.run_for(20);

        let seq = world.nodes[0].disk.durable().height(&log) - 1;
        let elapsed_ms = world
            .run_until(30_000, |world| stores(world, 1, log, seq))
            .expect("the flash arrives");
        assert!(
            elapsed_ms <= 3_000,
            "seed {seed}: the flash took {elapsed_ms} ms"
        );

        let backlog = world.nodes[1].disk.durable().entries.len();
        assert!(
            backlog < 4_000,
            "seed {seed}: there was no backlog left to overtake ({backlog} entries)"
        );

        let settled = world.converge(300_000);
        let copies = world.tally.copies_per_delivery();
        assert!(
            copies < 1.15,
            "seed {seed}: {copies} copies per delivery, {settled} ms"
        );
    }
}

#[test]
fn urgent_entry_inside_backlog_is_fetched_first() {
    for seed in seeds(310, 2) {
        let mut world = backlog(seed, 600, Shape::SATELLITE);
        world.publish(0, Class::Flash);
        world.run_for(10);

        let log = world.replica(0).own_log();
        let seq = world.nodes[0].disk.durable().height(&log) - 1;
        for _ in 0..600 {
            world.publish(0, Class::Routine);
            world.run_for(2);
        }

        world.heal_all();
        world
            .run_until(20_000, |world| world.is_up(1, 0))
            .expect("the nodes connect");

        let elapsed_ms = world
            .run_until(60_000, |world| stores(world, 1, log, seq))
            .expect("the flash arrives");
        assert!(
            elapsed_ms <= 5_000,
            "seed {seed}: the flash inside the backlog took {elapsed_ms} ms"
        );
        world.converge(120_000);
    }
}

/// Publishes a flash alert at node 0, and returns its position.
fn publish_flash(world: &mut World) -> (LogId, u64) {
    world.publish(0, Class::Flash);
    world.run_for(20);

    let replica = world.replica(0);
    let log = replica.own_log();
    (log, world.nodes[0].disk.durable().height(&log) - 1)
}

#[test]
fn flash_overtakes_a_few_large_entries_after_a_heal() {
    for seed in seeds(315, 2) {
        // A restarted node does not remember its flash entries, so only catch-up can put them first.
        for (is_restarted, round_trips_max) in [(false, 1), (true, 3)] {
            let mut world = backlog(seed, 0, Shape::SATELLITE);
            let member = world.nodes[0].site.member;
            let mut rng = SimRng::new(seed, "backlog");
            for _ in 0..3 {
                let alert = |number| workload::alert(&mut rng, member, Class::Routine, number);
                let alerts = (0..250).map(alert).collect();
                world.submit(0, alerts);
                world.run_for(50);
            }

            let (log, seq) = publish_flash(&mut world);
            assert!((3..8).contains(&seq), "seed {seed}: {seq} entries");
            if is_restarted {
                world.restart(0);
            }

            world.heal_all();
            world
                .run_until(20_000, |world| world.is_up(0, 1) && world.is_up(1, 0))
                .expect("the nodes connect");
            let elapsed_ms = world
                .run_until(60_000, |world| stores(world, 1, log, seq))
                .expect("the flash arrives");

            let earlier = (0..seq).filter(|seq| stores(&world, 1, log, *seq)).count();
            assert_eq!(
                earlier, 0,
                "seed {seed}: routine entries arrived first (P9)"
            );
            assert!(
                elapsed_ms <= 600 * round_trips_max,
                "seed {seed}: the flash took {elapsed_ms} ms"
            );
            world.converge(120_000);
        }
    }
}

#[test]
fn flash_does_not_wait_until_a_dead_link_is_detected() {
    for seed in seeds(317, 3) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(10_000);
        world.cut(0, 1);

        let (log, seq) = publish_flash(&mut world);
        world.run_for(60);
        assert!(stores(&world, 1, log, seq), "seed {seed}");
    }
}

#[test]
fn flash_is_awaited_until_the_peer_confirms_it() {
    let awaiting = |world: &World| {
        let replica = world.replica(0);
        replica
            .nodes_awaiting_flash(world.nodes[0].now(world.now_us()))
            .len()
    };

    let mut world = backlog(319, 1, Shape::NEAR);
    assert_eq!(awaiting(&world), 0);
    publish_flash(&mut world);
    assert_eq!(awaiting(&world), 1);

    world.heal_all();
    world
        .run_until(30_000, |world| awaiting(world) == 0)
        .expect("the peer confirms the flash");
}

#[test]
fn large_backlog_is_fetched_once_from_several_peers() {
    for seed in seeds(320, 1) {
        let mut world = World::new(Setup {
            views: false,
            ..Setup::new(seed, 4)
        });
        world.run_for(2_000);
        world.isolate(&[3]);
        world.run_for(4_000);

        for _ in 0..3_000 {
            for node in 0..3 {
                world.publish(node, Class::Routine);
            }
            world.run_for(3);
        }

        world.run_for(2_000);
        let before = (world.tally.copies, world.tally.deliveries);
        world.heal_all();

        let linked = world
            .run_until(10_000, |world| world.is_up(3, 0))
            .expect("the nodes connect");
        let elapsed_ms = world.converge(20_000);
        let copies = world.tally.copies - before.0;
        let deliveries = world.tally.deliveries - before.1;
        assert!(deliveries >= 9_000, "seed {seed}: {deliveries} deliveries");
        assert!(
            copies as f64 <= deliveries as f64 * 1.05,
            "seed {seed}: {copies} copies for {deliveries} deliveries"
        );
        assert!(
            elapsed_ms <= 5_000,
            "seed {seed}: converged in {elapsed_ms} ms after connecting in {linked} ms"
        );
    }
}

#[test]
fn false_heights_cause_no_stall_or_request_storm() {
    for seed in seeds(330, 3) {
        let mut world = World::new(Setup::new(seed, 3));
        world.run_for(2_000);
        world.isolate(&[2]);
        world.run_for(4_000);
        world.work_for(20, 20);
        world.heal_all();
        world
            .run_until(10_000, |world| world.is_up(2, 0) && world.is_up(2, 1))
            .expect("the nodes connect");

        // Node 1 claims impossible heights for the log of node 0 and for a nonexistent log.
        let liar = world.nodes[1].key();
        let log = world.replica(0).own_log();
        let before = world.tally.messages_of("want");

        for round in 0..20_u8 {
            let heights = vec![(log, u64::MAX), (LogId([round; 16]), 1 << 60)];
            world.feed(
                2,
                Input::Message {
                    peer: liar,
                    message: Box::new(Message::Have { heights }),
                },
            );
            world.run_for(100);
            world.publish(0, Class::Routine);
        }

        world.converge(10_000);
        let wants = world.tally.messages_of("want") - before;
        assert!(wants < 20 * 2 * 70, "seed {seed}: {wants} requests");

        world.run_for(30_000);
        let calm = world.tally.messages_of("want");
        world.run_for(60_000);

        let later = world.tally.messages_of("want") - calm;
        assert!(
            later < 200,
            "seed {seed}: {later} requests per minute after the false claims ended"
        );
    }
}

#[test]
fn idle_mesh_sends_little_traffic() {
    for seed in seeds(340, 2) {
        let mut world = World::new(Setup::new(seed, 5));
        world.run_for(5_000);
        world.work_for(20, 50);
        world.converge(5_000);
        world.run_for(15_000);
        let messages = world.tally.messages_total();
        let copies = world.tally.copies;
        world.run_for(60_000);
        let rate = (world.tally.messages_total() - messages) as f64 / 60.0 / 20.0;
        assert!(
            rate <= 1.0,
            "seed {seed}: {rate} messages per second on each directed link, {:?}",
            world.tally.messages
        );
        assert_eq!(
            world.tally.copies, copies,
            "seed {seed}: entries were sent although none are missing"
        );

        let mut world = World::new(Setup {
            cost: Cost::Metered,
            shape: Shape::SATELLITE,
            ..Setup::new(seed, 2)
        });
        world.run_for(30_000);
        let bytes = world.tally.frame_bytes;
        world.run_for(600_000);
        let bits = (world.tally.frame_bytes - bytes) as f64 * 8.0 / 600.0 / 2.0;
        assert!(
            bits <= 1_000.0,
            "seed {seed}: {bits} bit/s on an idle metered link"
        );
    }
}

#[test]
fn healthy_mesh_sends_each_entry_once() {
    for (nodes, topology) in [
        (3, Topology::Full),
        (8, Topology::Full),
        (8, Topology::Ring),
        (8, Topology::Star),
        (8, Topology::Line),
    ] {
        for seed in seeds(350, 1) {
            let mut world = World::new(Setup {
                topology,
                views: false,
                ..Setup::new(seed, nodes)
            });
            world.run_for(5_000);
            for number in 0..60 {
                world.publish(number % nodes, Class::Routine);
                world.run_for(30);
            }

            world.converge(5_000);
            let copies = world.tally.copies_per_delivery();
            let cost = world.tally.messages_total() as f64 / world.tally.deliveries as f64;
            println!(
                "{nodes} nodes, {topology:?}: {copies:.3} copies, {cost:.1} messages per delivery, {:?}",
                world.tally.messages
            );
            assert!(
                copies <= 1.1,
                "seed {seed}, {nodes} nodes, {topology:?}: {copies} copies per delivery"
            );
        }
    }
}

#[test]
fn burst_on_slow_link_is_not_fetched_while_pushed() {
    for topology in [Topology::Line, Topology::Full] {
        for seed in seeds(360, 2) {
            let mut world = World::new(Setup {
                shape: Shape::SATELLITE,
                topology,
                views: false,
                ..Setup::new(seed, 3)
            });
            world.run_for(5_000);
            for _ in 0..800 {
                world.publish(0, Class::Routine);
                world.run_for(4);
            }

            let elapsed_ms = world.converge(200_000);
            let copies = world.tally.copies_per_delivery();
            println!(
                "{topology:?}: {copies:.3} copies, {elapsed_ms} ms, {:?}",
                world.tally.messages
            );
            assert!(
                copies <= 1.2,
                "seed {seed}, {topology:?}: {copies} copies per delivery in {elapsed_ms} ms"
            );
        }
    }
}
