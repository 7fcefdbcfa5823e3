//! Tests of the invariant checkers. Each injected bug must be reported by its checker within a few seeds, and the same
//! scenarios must pass without a bug.

use vatra_protocol::charter::Revocation;
use vatra_protocol::{Class, Seq};
use vatra_sim::checks::{code_of, r4_traffic};
use vatra_sim::disk::Keep;
use vatra_sim::hostile::Act;
use vatra_sim::injected_bugs::Bug;
use vatra_sim::rng::SimRng;
use vatra_sim::{Fidelity, Setup, Shape, World};

use crate::operations::{deliver, descriptors};
use crate::priority::{self, Backlog, Path, Sealing};

/// Number of seeds within which a bug must be reported.
const SEEDS: u64 = 6;

fn all_violations(mut world: World, more: Vec<String>) -> Vec<String> {
    let mut violations = world.check_all().to_vec();
    violations.extend(more);
    violations
}

/// Runs edits, responses and cancellations while nodes lose power and restart.
fn crashes(setup: Setup) -> Vec<String> {
    let mut world = World::new(Setup {
        sync_us: (2_000, 30_000),
        ..setup
    });
    world.run_for(1_000);

    for round in 0..6 {
        world.work_for(25, 20);
        world.isolate(&[round % 4]);
        world.work_for(15, 60);
        world.crash_randomly((round + 1) % 4);
        world.work_for(10, 200);
        world.heal_all();
        world.start((round + 1) % 4);
        world.work_for(10, 20);
    }

    world.settle(15_000);
    all_violations(world, Vec::new())
}

/// Cuts the power of nodes during writes, each time leaving a torn batch.
fn torn_writes(setup: Setup) -> Vec<String> {
    let mut world = World::new(Setup {
        sync_us: (20_000, 60_000),
        ..setup
    });
    world.run_for(1_000);

    for round in 0..12 {
        world.isolate(&[round % 4]);
        world.work_for(20, 15);
        world.heal_all();
        world.work_for(20, 15);
        world.crash_with_torn_write((round + 1) % 4);
        world.run_for(300);
        world.start((round + 1) % 4);
        world.run_for(1_000);
    }

    assert!(
        world
            .fault_counts()
            .get("torn_writes_found")
            .is_some_and(|count| *count >= 3),
        "{:?}",
        world.fault_counts()
    );

    world.settle(15_000);
    all_violations(world, Vec::new())
}

/// Partitions a node and heals the partition.
fn cut_and_heal(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    world.isolate(&[2]);
    world.work_for(40, 200);
    world.heal_all();
    world.settle(10_000);
    all_violations(world, Vec::new())
}

/// Destroys a node whose alert has overtaken its backlog, and revokes its key.
fn lost_node(setup: Setup) -> Vec<String> {
    let (mut world, _) = crate::recovery::lose_node_behind_backlog(setup);
    world.revoke_key(0, 1);
    world.settle(30_000);
    all_violations(world, Vec::new())
}

/// Delivers the entries of three nodes to the fourth one by one, in random order.
fn reordering(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    world.isolate(&[3]);
    world.run_for(3_000);
    world.work_for(60, 60);
    world.run_for(1_000);

    let mut entries: Vec<_> = world.nodes[0]
        .disk
        .durable()
        .entries
        .values()
        .cloned()
        .collect();
    SimRng::new(world.setup.seed, "disorder").shuffle(&mut entries);

    let logs = descriptors(&world, 0);
    for (number, entry) in entries.iter().enumerate() {
        deliver(&mut world, 3, &logs, entry);
        world.run_for(7);

        if number % 8 == 0 {
            world.check_all();
        }
    }

    world.heal_all();
    world.settle(15_000);
    all_violations(world, Vec::new())
}

/// Injects intermittent write errors.
fn failing_disk(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    for round in 0..4 {
        world.fail_writes(1, 400);
        world.work_for(20, 30);
        world.fail_writes(1, 0);
        world.run_for(13_000);
        world.crash_randomly(round % 4);
        world.start(round % 4);
    }

    world.settle(20_000);
    all_violations(world, Vec::new())
}

/// Runs a Byzantine member that writes in the logs of other nodes.
fn forger(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.make_hostile(3, &[Act::WriteOthers]);
    world.run_for(1_000);
    world.work_for(40, 100);
    world.run_for(3_000);
    all_violations(world, Vec::new())
}

/// Restores a store from a backup of an earlier run. The node then writes while its only reachable peer is missing the
/// same entries. Without the fence, it would treat that peer as confirmation that its store is current.
fn stale_backup(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    world.publish(0, Class::Routine);
    world.work_for(20, 20);
    world.crash(0, Keep::Unsynced);

    let old = world.nodes[0].disk.backup();
    world.start(0);
    world.run_for(3_000);
    world.isolate(&[1]);
    world.run_for(6_000);
    for _ in 0..5 {
        world.publish(0, Class::Routine);
        world.run_for(30);
    }

    world.run_for(1_000);
    world.crash(0, Keep::Unsynced);
    world.heal_all();
    world.isolate(&[0, 1]);
    world.restore(0, old);
    world.start(0);
    world
        .run_until(10_000, |world| world.is_up(0, 1) && world.is_up(1, 0))
        .expect("the nodes connect");
    world.run_for(1_000);

    for _ in 0..5 {
        world.publish(0, Class::Priority);
        world.run_for(50);
    }

    all_violations(world, Vec::new())
}

/// Sets a wall clock back between two runs of a node.
fn clock_set_back(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    world.publish(0, Class::Routine);
    world.run_for(1_000);
    world.crash(0, Keep::Unsynced);
    world.jump_clock(0, -3_600_000);
    world.start(0);
    world.publish(0, Class::Routine);
    world.run_for(1_000);
    all_violations(world, Vec::new())
}

/// Lets a partitioned node catch up, and checks the traffic amplification.
fn catch_up(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(2_000);
    world.isolate(&[3]);
    world.run_for(4_000);
    world.work_for(150, 20);

    let before = world.tally.clone();
    world.heal_all();
    world.settle(15_000);
    let cost = r4_traffic::check(&before, &world.tally);
    all_violations(world, cost)
}

/// Saturates a slow link with bulk alerts, then publishes a flash alert.
fn flash_after_bulk(setup: Setup) -> Vec<String> {
    let mut world = World::new(Setup {
        nodes: 2,
        views: false,
        ..setup
    });
    world.reshape(
        0,
        1,
        Shape {
            rate: Some(10_000),
            ..Shape::SATELLITE
        },
    );
    world.run_for(3_000);

    for _ in 0..1_500 {
        world.publish(0, Class::Bulk);
        world.run_for(1);
    }

    world.publish(0, Class::Flash);
    world.run_for(3_000);
    all_violations(world, Vec::new())
}

/// Makes each kind of urgent change while a slow link carries an import of priority alerts.
fn urgent_changes_after_import(setup: Setup) -> Vec<String> {
    let (world, _) = priority::run_cell(
        Setup { nodes: 2, ..setup },
        Backlog::Priority,
        Path::Push,
        Sealing::Unsealed,
    );
    all_violations(world, Vec::new())
}

/// Corrupts the rows on one disk while another node needs to fetch them.
fn bit_rot(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    world.isolate(&[3]);
    world.work_for(60, 20);
    world.run_for(3_000);
    world.flip_bits(0, 1_000);
    world.heal_all();
    world.run_for(5_000);
    world.crash_randomly(0);
    world.start(0);
    world.settle(15_000);
    all_violations(world, Vec::new())
}

/// Runs a workload over links that corrupt frames.
fn corrupt_link(setup: Setup) -> Vec<String> {
    let mut world = World::new(Setup {
        shape: Shape {
            corrupt_deep_permille: 100,
            ..Shape::NEAR
        },
        ..setup
    });
    world.run_for(1_000);
    world.work_for(40, 50);
    world.settle(10_000);
    all_violations(world, Vec::new())
}

/// Revokes a key from a sequence number before its node's newest entries.
fn retroactive_revocation(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);
    world.publish(3, Class::Routine);
    world.settle(5_000);

    let key = world.nodes[3].key();
    let disk = world.nodes[3].disk.durable();
    let own = disk
        .logs
        .keys()
        .filter(|log| disk.origin(log).is_some_and(|(_, origin)| origin == key));
    let heads = own
        .map(|log| (*log, disk.trunk(log)))
        .filter(|(_, head)| head.height > 0);
    let last_valid: Vec<_> = heads
        .map(|(log, head)| (log, Seq(head.height - 1), head.head))
        .collect();

    world.work_for(20, 50);
    world.publish(3, Class::Routine);
    world.settle(5_000);
    world.federation.next_epoch(|epoch| {
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key,
            cutoff: last_valid.into_iter().collect(),
        }]
    });
    world.install_charter(0);
    world.run_for(3_000);
    world.crash(3, Keep::Unsynced);
    world.settle(10_000);
    all_violations(world, Vec::new())
}

/// Erases one of two active alerts.
fn erasure(setup: Setup) -> Vec<String> {
    let mut world = World::new(setup);
    world.run_for(1_000);

    let ops = vec![world.import_op(0, 1, 1), world.import_op(0, 2, 1)];
    let written = world.call(0, ops).remove(0).expect("the item is new");
    world.settle(5_000);
    world.erase(0, written.record);
    world.run_for(1_000);
    world.settle(5_000);
    all_violations(world, Vec::new())
}

fn setup(seed: u64) -> Setup {
    Setup {
        fidelity: Fidelity::Fast,
        ..Setup::new(seed, 4)
    }
}

/// Runs `scenario` with `bug` injected, seed by seed, until one of the invariants in `codes` reports a violation.
fn assert_caught(bug: Bug, codes: &[&str], scenario: fn(Setup) -> Vec<String>) {
    let mut others = Vec::new();
    for seed in 1..=SEEDS {
        let violations = scenario(setup(seed).with_bug(bug));
        others.extend(violations.iter().filter_map(|line| code_of(line)));
        if violations
            .iter()
            .any(|line| code_of(line).is_some_and(|code| codes.contains(&code)))
        {
            return;
        }
    }

    panic!(
        "{bug:?} was not caught by {codes:?} within {SEEDS} seeds; other invariants reported: {others:?}"
    );
}

macro_rules! injected_bug_tests {
    ($($name:ident: $bug:ident, $codes:expr, $scenario:ident;)*) => {
        $(
            #[test]
            fn $name() {
                assert_caught(Bug::$bug, &$codes, $scenario);
            }
        )*
    };
}

injected_bug_tests! {
    acknowledged_before_durable_is_caught: AcknowledgedBeforeDurable, ["S1", "P2"], crashes;
    pushed_before_durable_is_caught: PushedBeforeDurable, ["P2"], crashes;
    ignored_write_error_is_caught: WriteErrorIgnored, ["S1", "P2"], failing_disk;
    unverified_signature_is_caught: AnySignature, ["S3"], forger;
    ignored_fence_is_caught: FenceIgnored, ["S5"], stale_backup;
    hlc_reset_on_restart_is_caught: HlcResetOnRestart, ["S12"], clock_set_back;
    duplicate_responses_are_caught: DuplicateResponses, ["R4"], catch_up;
    cancel_lost_on_restart_is_caught: CancelLostOnRestart, ["S7", "S6"], crashes;
    last_arrival_wins_is_caught: LastArrivalWins, ["S2"], reordering;
    ignored_dependencies_are_caught: DepsIgnored, ["S7"], reordering;
    flash_behind_bulk_is_caught: FlashBehindBulk, ["P9"], flash_after_bulk;
    flash_behind_follow_ups_is_caught: FlashBehindFollowUps, ["P9"], urgent_changes_after_import;
    dependencies_behind_import_are_caught: DependenciesBehindImport, ["P9"], urgent_changes_after_import;
    missing_redial_is_caught: NeverRedial, ["L2"], cut_and_heal;
    unbounded_queue_is_caught: UnboundedQueue, ["R3"], flash_after_bulk;
    served_corrupt_row_is_caught: CorruptRowServed, ["O1"], bit_rot;
    accepted_torn_batch_is_caught: TornBatchAccepted, ["S1", "S8", "P2", "L2"], torn_writes;
    skipping_cursor_is_caught: CursorSkips, ["S8"], crashes;
    decoder_panic_is_caught: DecoderPanics, ["O4"], corrupt_link;
    dropped_sync_outputs_are_caught: SyncOutputsDropped, ["L1"], crashes;
    visible_revoked_change_is_caught: RevokedStaysVisible, ["S11"], retroactive_revocation;
    log_ended_at_first_gap_is_caught: LogEndsAtFirstGap, ["S1"], lost_node;
    wrong_erasure_is_caught: WrongRecordErased, ["S13"], erasure;
    missing_retraction_event_is_caught: RetractionNotEmitted, ["S8"], erasure;
    missing_left_event_is_caught: LeftNotEmitted, ["S8"], erasure;
}

macro_rules! control_tests {
    ($($name:ident: $scenario:ident;)*) => {
        $(
            #[test]
            fn $name() {
                assert_eq!($scenario(setup(1)), Vec::<String>::new());
            }
        )*
    };
}

control_tests! {
    erasure_passes_without_bug: erasure;
    lost_node_passes_without_bug: lost_node;
    crashes_pass_without_bug: crashes;
    torn_writes_pass_without_bug: torn_writes;
    cut_and_heal_passes_without_bug: cut_and_heal;
    reordering_passes_without_bug: reordering;
    failing_disk_passes_without_bug: failing_disk;
    forger_passes_without_bug: forger;
    stale_backup_passes_without_bug: stale_backup;
    clock_set_back_passes_without_bug: clock_set_back;
    catch_up_passes_without_bug: catch_up;
    flash_after_bulk_passes_without_bug: flash_after_bulk;
    urgent_changes_after_import_pass_without_bug: urgent_changes_after_import;
    bit_rot_passes_without_bug: bit_rot;
    corrupt_link_passes_without_bug: corrupt_link;
    retroactive_revocation_passes_without_bug: retroactive_revocation;
}
