//! Negative tests of the invariant checkers: each is given a state that violates its invariant.

use vatra_protocol::Class;
use vatra_protocol::wire::{Message, Want};
use vatra_replica::Cost;
use vatra_sim::checks::r4_traffic;
use vatra_sim::node::entry_bytes;
use vatra_sim::{Setup, Shape, World, checks};

fn settled() -> World {
    let mut world = World::new(Setup::new(1, 3));
    world.run_for(2_000);
    world.work_for(30, 30);
    world.converge(5_000);
    world
}

fn mentions(violations: &[String], invariant: &str) -> bool {
    violations.iter().any(|line| line.contains(invariant))
}

#[test]
fn lost_acknowledged_entry_is_detected() {
    let mut world = settled();
    world.publish(0, Class::Routine);
    world.run_for(1_000);
    let empty = World::new(Setup::new(1, 3)).nodes[0].disk.backup();
    world.nodes[0].disk.restore(empty);
    assert!(mentions(&checks::all(&world), "(S1)"));
}

#[test]
fn divergent_views_are_detected() {
    let mut world = settled();
    assert_eq!(checks::all(&world), Vec::<String>::new());
    world.nodes[1].oracle = Default::default();
    assert!(mentions(&checks::all(&world), "(S2)"));
}

#[test]
fn unsigned_entries_are_detected() {
    let mut world = settled();
    world.ledger.clear();
    assert!(mentions(&checks::all(&world), "(S3)"));
}

#[test]
fn sending_before_durable_is_detected() {
    let world = settled();
    let log = world.replica(0).own_log();
    let height = world.nodes[0].disk.durable().height(&log);
    let have = |height| Message::Have {
        heights: vec![(log, height)],
    };
    assert_eq!(
        checks::p2_durability::in_message(&world.nodes[0], &have(height)),
        None
    );
    assert!(checks::p2_durability::in_message(&world.nodes[0], &have(height + 1)).is_some());

    let fresh = World::new(Setup::new(2, 1));
    let entries: Vec<_> = world.nodes[0]
        .disk
        .durable()
        .entries
        .values()
        .map(|entry| entry.entry())
        .collect();
    assert!(checks::p2_durability::in_entries(&fresh.nodes[0], &entries).is_some());
}

#[test]
fn convergence_failure_is_detected() {
    let mut world = settled();
    world.isolate(&[2]);
    world.publish(2, Class::Routine);

    let failed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.converge(3_000)));
    let text = failed.expect_err("a partitioned world cannot converge");
    let text = text
        .downcast_ref::<String>()
        .expect("the panic payload is a string");
    assert!(
        text.contains("(L2)") && text.contains("VATRA_SIM_SEED=1"),
        "{text}"
    );
}

#[test]
fn transfer_time_follows_the_missing_bytes_and_the_bandwidth() {
    let transfer_ms = |world: &World| checks::l2_convergence::transfer_ms(world, &[0, 1, 2]);
    let shape = |rate| Shape {
        rate: Some(rate),
        ..Shape::NEAR
    };

    let mut world = settled();
    world.reshape(0, 1, shape(1_000));
    assert_eq!(transfer_ms(&world), 0, "nothing is missing");

    world.isolate(&[2]);
    world.publish(0, Class::Routine);
    world.run_for(5_000);
    assert_eq!(transfer_ms(&world), 0, "node 2 has only unlimited links");

    let log = world.replica(0).own_log();
    let disk = world.nodes[0].disk.durable();
    let bytes = entry_bytes(&disk.entries[&(log, disk.height(&log) - 1)]) as u64;
    world.reshape(1, 2, shape(500));
    assert_eq!(transfer_ms(&world), 2 * bytes);
}

#[test]
fn stray_without_fork_is_detected() {
    let mut world = settled();
    let mut twin = World::new(Setup::new(1, 3));
    twin.run_for(2_000);
    twin.publish(0, Class::Flash);
    twin.publish(0, Class::Flash);
    twin.run_for(1_000);

    let other = twin.nodes[0].disk.backup();
    let mut backup = world.nodes[0].disk.backup();
    for (&(log, seq), entry) in &other.image.entries {
        if backup
            .image
            .hash(log, seq)
            .is_some_and(|stored| stored != entry.hash())
        {
            backup
                .image
                .strays
                .insert((log, seq, entry.hash()), entry.clone());
        }
    }

    assert!(
        !backup.image.strays.is_empty(),
        "the two worlds wrote identical entries"
    );

    world.nodes[0].disk.restore(backup);
    assert!(
        mentions(&checks::all(&world), "(S5)"),
        "two entries share a sequence number, but no fork is recorded"
    );
}

#[test]
fn write_failure_after_restart_is_detected() {
    let mut world = settled();
    world.crash(1, vatra_sim::disk::Keep::Unsynced);
    world.start(1);
    world.nodes[1]
        .disk
        .fail_writes(Some(vatra_store::ReadOnlyReason::Io));
    world.publish(1, Class::Routine);
    world.run_for(4_000);
    assert!(
        !mentions(&world.violations, "(L4)"),
        "{:?}",
        world.violations
    );

    world.run_for(3_000);
    assert!(
        mentions(&world.violations, "(L4)"),
        "{:?}",
        world.violations
    );
}

#[test]
fn excess_traffic_is_detected() {
    let mut world = World::new(Setup {
        cost: Cost::Metered,
        shape: Shape::SATELLITE,
        ..Setup::new(1, 3)
    });

    // Until all nodes know the topology, two of them may push the same entry.
    world.run_for(150_000);
    let before = world.tally.clone();
    world.work_for(30, 30);
    world.converge(20_000);
    assert_eq!(
        r4_traffic::check(&before, &world.tally),
        Vec::<String>::new()
    );

    let mut doubled = world.tally.clone();
    doubled.copies += doubled.deliveries;
    assert!(mentions(
        &r4_traffic::check(&before, &doubled),
        "copies were transmitted per delivery (R4)"
    ));

    doubled.frame_bytes += 2 * doubled.delivered_bytes;
    assert!(mentions(
        &r4_traffic::check(&before, &doubled),
        "bytes were transmitted per delivered byte"
    ));

    world.run_for(60_000);
    let idle = r4_traffic::metered(&world);
    assert_eq!(idle.len(), 3);
    world.run_for(60_000);
    let (peak, violations) = r4_traffic::check_idle(&world, &idle, 60.0);
    assert!(
        peak.is_some_and(|bits| bits > 0.0) && violations.is_empty(),
        "{peak:?} {violations:?}"
    );
    // The same bytes within one second exceed the limit.
    assert!(mentions(
        &r4_traffic::check_idle(&world, &idle, 1.0).1,
        "on the idle metered link"
    ));
}

#[test]
fn every_checked_invariant_appears_in_reports() {
    for code in checks::CODES {
        assert!(
            vatra_sim::scenario::verdict::INVARIANTS
                .iter()
                .any(|one| one.id == *code),
            "{code}"
        );
    }
}

#[test]
fn repeated_empty_responses_are_detected() {
    let run_requests = |times: u32| {
        let mut world = settled();
        let log = world.replica(0).own_log();
        for request in 1_000..1_000 + times {
            let tracker = world.monitor.requests.entry((0, 1)).or_default();
            let classes = vatra_protocol::wire::WantClasses::All;
            tracker.on_sent(&Message::Want(Want {
                request,
                log,
                from: 0,
                to: 1,
                classes,
                budget: 1,
            }));

            // Every second request receives entries.
            if request % 2 == 0 {
                tracker.on_entries(request);
            }
            tracker.on_done(request);

            // A second `Done` matches no outstanding request and must not be counted.
            tracker.on_done(request);
            world.run_for(10);
        }

        // The periodic checks run only while there are events.
        world.work_for(30, 100);
        world.violations
    };
    assert_eq!(run_requests(160), Vec::<String>::new());
    assert!(
        mentions(&run_requests(300), "empty responses"),
        "{:?}",
        run_requests(300)
    );
}
