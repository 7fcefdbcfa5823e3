//! Durability: failed writes, restarts, stranded entries and timer deadlines.

use vatra_protocol::charter::MemberRole;
use vatra_protocol::wire::{FrontierDigest, Message};
use vatra_protocol::{Class, EntryHash, Frontier, Head, Hlc, Incarnation};
use vatra_replica::{
    Effect, Event, IncarnationReason, Input, LogRow, Reject, Replica, Restored, RestoredLog,
    UNSOLICITED,
};

use crate::equivocator::*;
use crate::support::*;

#[test]
fn entries_are_not_sent_or_acknowledged_before_durable() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    let mut effects = Vec::new();
    let publish = Input::Publish {
        readers: None,
        token: 1,
        class: Class::Flash,
        changes: vec![b"x".to_vec()],
    };
    node.replica.handle(node.now, publish, &mut effects);
    node.replica.flush(node.now, &mut effects);

    let batch = match effects.as_slice() {
        [Effect::Persist(batch)] => batch.id,
        other => panic!("{other:?}"),
    };
    assert_eq!(node.replica.frontier(), Frontier::default());

    let mut second = Vec::new();
    node.replica.flush(node.now, &mut second);
    assert!(second.is_empty(), "only one batch is in flight at a time");

    node.replica
        .handle(node.now, Input::Persisted { batch }, &mut second);
    assert!(matches!(second[0], Effect::Published { token: 1, .. }));
    assert!(
        second
            .iter()
            .any(|effect| matches!(effect, Effect::Push { .. }))
    );
}

#[test]
fn failed_write_rejects_publications_and_keeps_descriptors() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 3);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.publish(Class::Routine, 2);

    let own = node.replica.own_log();
    node.writes_fail = true;

    let input = writer.sent(&node, 1, None, &[(log, 0), (log, 1)]);
    let publish = Input::Publish {
        readers: None,
        token: 77,
        class: Class::Flash,
        changes: vec![b"x".to_vec()],
    };
    let effects = node.act([input, publish]);
    assert_eq!(rejected(&effects), 1);
    assert_eq!(published(&effects), 0);
    assert_eq!(node.height(own), 3);
    assert_eq!(node.height(log), 0);

    let effects = node.publish(Class::Flash, 1);
    assert_eq!(
        rejected(&effects),
        1,
        "publications fail immediately while writes are failing"
    );

    node.writes_fail = false;
    node.run_for(2_000);
    // The descriptor was already sent on this link, so only the entries arrive now.
    let Input::Entries { entries, .. } =
        writer.sent(&node, 1, None, &[(log, 0), (log, 1), (log, 2)])
    else {
        unreachable!("`sent` returns entries")
    };
    node.act([Input::Entries {
        peer: Some(key(1)),
        request: None,
        logs: vec![],
        entries,
    }]);
    assert_eq!(node.height(log), 3);
    assert_eq!(published(&node.publish(Class::Flash, 1)), 1);
    assert_eq!(node.height(own), 4, "the rejected change left no gap");
}

/// Lets one write fail while the stored row of the node's log lags behind all its entries, and then publishes.
fn publish_after_failed_write(node: &mut Node) -> Vec<Effect> {
    for row in node.rows.values_mut() {
        row.head = Head::EMPTY;
    }
    node.writes_fail = true;
    assert_eq!(rejected(&node.publish(Class::Routine, 1)), 1);

    node.writes_fail = false;
    node.run_for(2_000);
    node.publish(Class::Routine, 1)
}

#[test]
fn pruned_entries_in_the_store_do_not_end_the_log_after_a_failed_write() {
    let mut node = Node::with_charter(0, charter_with_retention());
    node.publish(Class::Routine, 6);
    node.prune_own_entries(2..4);
    let log = node.replica.own_log();

    assert_eq!(published(&publish_after_failed_write(&mut node)), 1);
    assert_eq!(node.replica.own_log(), log);
}

#[test]
fn node_with_a_gap_in_its_log_publishes_in_a_new_one() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 6);
    let log = node.replica.own_log();
    node.entries.remove(&(log, 3));

    assert_eq!(published(&publish_after_failed_write(&mut node)), 1);
    assert_ne!(node.replica.own_log(), log);
}

#[test]
fn read_only_store_pauses_catch_up_without_spinning() {
    let mut node = Node::new(0);
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 40);

    let log = writer.replica.own_log();
    node.greet(1, &Frontier::default());
    node.act([have(1, log, 41)]);
    assert!(!wants(&node.run_for(1_000)).is_empty());
    node.replica.set_writable(false);

    // `Node::act` panics if a deadline stays in the past.
    let effects = node.run_for(60_000);
    assert_eq!(
        wants(&effects),
        vec![],
        "no entries are requested while the store is read-only"
    );
    assert_eq!(rejected(&node.publish(Class::Flash, 1)), 1);

    node.replica.set_writable(true);
    assert!(
        !wants(&node.run_for(15_000)).is_empty(),
        "catch-up resumes automatically"
    );
}

#[test]
fn restart_restores_heights_and_entries_beyond_gap() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 6);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.publish(Class::Routine, 2);
    node.greet(1, &Frontier::default());

    let input = writer.sent(&node, 1, None, &[(log, 0), (log, 1), (log, 4), (log, 5)]);
    node.act([input]);
    let restored = Restored {
        incarnation: Incarnation(1),
        opened: node.now.wall,
        boot: 2,
        hlc: Hlc::default(),
        logs: node.disk(),
    };

    let own = node.replica.own_log();
    let frontier = node.replica.frontier();
    node.replica = Replica::new(config(0, charter(MEMBERS)), restored, node.now)
        .expect("stored state is valid");
    assert_eq!(node.replica.own_log(), own);
    assert_eq!(node.replica.frontier(), frontier);
    assert!(
        node.replica.has_entry(&log, vatra_protocol::Seq(5)),
        "entries beyond a gap are restored"
    );

    node.greet(1, &Frontier::default());
    node.act([have(1, log, 7)]);
    let requests: Vec<(u64, u64)> = wants(&node.run_for(1_000))
        .iter()
        .filter(|(_, want)| !want.classes.is_prioritised())
        .map(|(_, want)| (want.from, want.to))
        .collect();
    assert_eq!(
        requests,
        [(2, 4), (6, 7)],
        "only missing ranges are requested"
    );

    let input = writer.sent(&node, 1, None, &[(log, 2), (log, 3)]);
    node.act([input]);
    assert_eq!(
        node.height(log),
        6,
        "the restored entries become contiguous"
    );

    let empty = FrontierDigest {
        complete: true,
        heads: vec![],
    };
    node.act([message(1, Message::Frontier(empty))]);
    node.publish(Class::Routine, 1);
    assert_eq!(node.height(own), 4);
}

#[test]
fn partially_written_batch_is_announced() {
    let mut writer = Node::new(9);
    writer.publish(Class::Flash, 2);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let mut effects = Vec::new();
    let input = writer.sent(&node, 1, None, &[(log, 0), (log, 1)]);
    node.replica.handle(node.now, input, &mut effects);
    node.replica.flush(node.now, &mut effects);

    let batch = effects
        .iter()
        .find_map(|effect| match effect {
            Effect::Persist(batch) => Some(batch.clone()),
            _ => None,
        })
        .expect("flush emitted a batch");

    // The first of the two entries reached the disk before the write failed.
    let head = Head {
        height: 1,
        head: writer.entries[&(log, 0)].hash(),
    };
    let row = LogRow {
        head,
        ..batch
            .logs
            .iter()
            .find(|(id, _)| *id == log)
            .expect("batch has a row for the log")
            .1
            .clone()
    };

    let mut logs = node.disk();
    logs.push(RestoredLog {
        row,
        ahead: vec![],
        fork: None,
        strays: vec![],
        local_pins: None,
    });

    effects.clear();
    node.replica.handle(
        node.now,
        Input::PersistFailed {
            batch: batch.id,
            logs,
        },
        &mut effects,
    );
    node.now.mono = node.now.mono.plus(60);
    node.replica.handle(node.now, Input::Tick, &mut effects);

    let announced = effects.iter().filter_map(|effect| match effect {
        Effect::Send {
            peer,
            message: Message::Have { heights },
        } => Some((*peer, heights.clone())),
        _ => None,
    });
    assert!(
        announced
            .clone()
            .any(|announced| announced == (key(2), vec![(log, 1)])),
        "{:?}",
        announced.collect::<Vec<_>>()
    );
}

/// Returns the ranges that are sent unsolicited to any peer.
fn unsolicited(effects: &[Effect]) -> Vec<(u64, u64)> {
    let ranges = effects.iter().filter_map(|effect| match effect {
        Effect::Serve { want, .. } if want.request == UNSOLICITED => Some((want.from, want.to)),
        _ => None,
    });
    ranges.collect()
}

#[test]
fn false_claim_to_fill_gap_does_not_block_stranded_entries() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 20);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.greet(2, &Frontier::default());

    let input = writer.sent(&node, 1, None, &[(log, 3), (log, 4), (log, 9)]);
    node.act([input, have(2, log, 21)]);

    // Peer 2 responds to every request without entries, and then repeats its claim.
    let mut effects = Vec::new();
    for _ in 0..60 {
        for (peer, want) in wants(&effects) {
            assert_eq!(peer, key(2), "only peer 2 claims a higher height");
            node.act([message(
                2,
                Message::Done {
                    request: want.request,
                    more: false,
                },
            )]);
        }

        effects = node.act([have(2, log, 21)]);
        effects.extend(node.run_for(1_000));
        if !unsolicited(&effects).is_empty() {
            break;
        }
    }

    assert_eq!(
        unsolicited(&effects),
        [(3, 10)],
        "the peer that did not supply them gets the stranded entries"
    );
}

#[test]
fn stranded_entries_are_sent_once_in_batches() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 101);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());

    // No node has entry 0.
    let ids: Vec<_> = (1..101).map(|seq| (log, seq)).collect();
    let input = writer.sent(&node, 1, None, &ids);
    node.act([input, Input::LinkDown { peer: key(1) }]);
    node.greet(2, &Frontier::default());

    let parts = unsolicited(&node.run_for(60_000));
    assert_eq!(
        parts,
        [(1, 33), (33, 65), (65, 97), (97, 101)],
        "each entry is sent once per link"
    );

    node.greet(1, &Frontier::default());
    let later = writer.sent(&node, 1, Some(UNSOLICITED), &[(log, 101)]);
    node.act([later, Input::LinkDown { peer: key(1) }]);
    assert_eq!(
        unsolicited(&node.run_for(60_000)),
        [(101, 102)],
        "only the new entry is sent"
    );
}

#[test]
fn slow_catch_up_is_not_mistaken_for_a_permanent_gap() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 10);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.greet(2, &Frontier::default());

    // Peer 1 has the whole log. Peer 2 is behind us, and returns the entry that we relayed to it.
    let pushed = writer.sent(&node, 1, None, &[(log, 9)]);
    let returned = writer.sent(&node, 2, Some(UNSOLICITED), &[(log, 9)]);
    node.act([pushed, have(1, log, 10)]);
    node.act([returned]);
    assert_eq!(unsolicited(&node.run_for(2_000)), []);

    let is_for_peer_1 =
        |effect: &Effect| matches!(effect, Effect::Serve { peer, .. } if *peer == key(1));
    node.greet(3, &Frontier::default());
    let effects = node.run_for(30_000);
    assert_eq!(unsolicited(&effects), [(9, 10)], "only peer 3 lacks it");
    assert!(!effects.iter().any(is_for_peer_1));
}

#[test]
fn stranded_entries_skip_their_supplier_and_repeat_pushes_late() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 5);
    writer.publish(Class::Flash, 1);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.greet(2, &Frontier::default());

    let first = writer.sent(&node, 1, None, &[(log, 2), (log, 4)]);
    let second = writer.sent(&node, 2, None, &[(log, 3)]);
    node.act([first, second]);
    let mut ranges = unsolicited(&node.run_for(25_000));
    ranges.sort_unstable();
    assert_eq!(ranges, [(2, 3), (3, 4), (4, 5)]);

    let flash = writer.sent(&node, 1, None, &[(log, 6)]);
    let effects = node.act([flash]);
    assert!(effects.iter().any(|it| matches!(it, Effect::Push { .. })));
    assert_eq!(unsolicited(&node.run_for(25_000)), []);
    assert_eq!(unsolicited(&node.run_for(600_000)), [(6, 7)]);
}

#[test]
fn dropped_unsolicited_entries_are_requested_again() {
    let mut writer = Node::new(9);
    writer.publish(Class::Routine, 9);
    let log = writer.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.greet(2, &Frontier::default());

    let requests = |effects: &[Effect]| -> Vec<_> {
        wants(effects)
            .into_iter()
            .map(|(peer, want)| (peer, want.from, want.to))
            .collect()
    };

    // Peer 1 sends while the store is read-only, and peer 2 while a write fails.
    node.replica.set_writable(false);
    let input = writer.sent(&node, 1, Some(UNSOLICITED), &[(log, 5), (log, 7)]);
    node.act([input]);
    node.replica.set_writable(true);
    assert_eq!(requests(&node.run_for(10)), [(key(1), 5, 8)]);

    node.writes_fail = true;
    let input = writer.sent(&node, 2, Some(UNSOLICITED), &[(log, 3)]);
    node.act([input]);
    node.writes_fail = false;
    assert_eq!(
        requests(&node.run_for(2_000)),
        [(key(2), 3, 4)],
        "the range is requested once writes succeed"
    );
    assert!(
        requests(&node.run_for(2_000)).is_empty(),
        "the range is requested only once"
    );
}

#[test]
fn charter_and_incarnation_survive_failed_write() {
    let charter = next_epoch(&charter(MEMBERS), MEMBERS, |_| {});
    let mut node = Node::new(0);
    node.publish(Class::Routine, 2);
    node.greet(1, &Frontier::default());
    let own = node.replica.own_log();
    node.writes_fail = true;

    // A peer reveals that the store is stale, and a new charter arrives in the same round.
    node.act([
        have(1, own, 9),
        Input::Charter {
            bytes: charter.encode(),
        },
    ]);
    assert_eq!((node.charter.clone(), node.opened.clone()), (None, vec![]));

    node.run_for(5_000);
    node.writes_fail = false;
    node.run_for(5_000);
    assert_eq!(node.charter, Some(charter.encode()));
    assert_eq!(node.opened, [node.replica.incarnation()]);
    assert_ne!(node.replica.own_log(), own);
}

/// Unlike a height, a signed entry of our own log is proof of a stale store, so it always starts a new incarnation.
#[test]
fn unknown_own_entry_starts_new_incarnation() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 2);
    let own = node.replica.own_log();
    let mut old = node.restarted(0);
    node.publish(Class::Routine, 2);

    let frontier = old.replica.frontier();
    old.greet(1, &frontier);
    let newest = node.sent(&old, 1, None, &[(own, 4)]);
    let effects = old.act([newest]);
    assert_ne!(old.replica.own_log(), own);

    let is_new_incarnation = |event: &Event| {
        matches!(
            event,
            Event::NewIncarnation {
                reason: IncarnationReason::StaleStore,
                ..
            }
        )
    };
    assert_eq!(
        events(&effects)
            .iter()
            .filter(|event| is_new_incarnation(event))
            .count(),
        1
    );

    old.publish(Class::Flash, 1);
    assert!((0..=4).all(|seq| {
        old.entries
            .get(&(own, seq))
            .is_none_or(|e| e.hash() == node.entries[&(own, seq)].hash())
    }));
}

/// Nodes without a direct link order incarnations by start time, and a stale store knows only the earlier ones.
#[test]
fn incarnation_start_follows_wall_clock_and_increases() {
    for (passed, behind) in [(90_000_000, 0), (0, 90_000_000)] {
        let mut node = Node::new(0);
        node.publish(Class::Routine, 2);
        let mut old = node.restarted(0);
        node.publish(Class::Routine, 1);
        let before = old.replica.status(old.now).opened;
        old.now.wall = vatra_protocol::WallMs(old.now.wall.0 + passed - behind);

        let newest = node.sent(&old, 1, None, &[(node.replica.own_log(), 3)]);
        old.greet(1, &Frontier::default());
        old.act([newest]);

        let opened = old.replica.status(old.now).opened;
        assert!(
            opened > before && (behind > 0 || opened == old.now.wall),
            "{opened:?} after {before:?}"
        );
    }
}

/// An entry written after another was received has a higher timestamp, regardless of clock skew.
#[test]
fn hlc_exceeds_received_timestamps() {
    let mut ahead = Node::new(9);
    ahead.now.wall = vatra_protocol::WallMs(ahead.now.wall.0 + 20_000);
    ahead.publish(Class::Routine, 1);

    let log = ahead.replica.own_log();
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());

    let theirs = ahead.sent(&node, 1, None, &[(log, 0), (log, 1)]);
    node.act([theirs]);
    node.publish(Class::Routine, 1);
    let own = node.replica.own_log();
    assert!(node.entries[&(own, 1)].header().hlc > ahead.entries[&(log, 1)].header().hlc);
}

#[test]
fn stray_is_accepted_again_after_failed_write() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1"]);
    let b = chain(1, root[0].hash(), &["b1", "b2"]);
    let mut node = fresh();
    for entries in [&root[..], &a, &b[..1]] {
        deliver(&mut node, 1, entries);
    }

    node.run_for(500);
    assert!(
        node.forks.contains_key(&log()),
        "two signed entries at one sequence number fork the log"
    );

    node.writes_fail = true;
    deliver(&mut node, 1, &b[1..]);
    assert!(!node.stored().contains(&b[1].hash()));

    node.writes_fail = false;
    node.run_for(2_000);
    deliver(&mut node, 1, &b[1..]);
    assert!(node.stored().contains(&b[1].hash()));
}

/// A newer charter arrives while an older one is being written, and that write fails.
#[test]
fn newest_charter_is_written_after_failure() {
    let second = next_epoch(&charter(3), 3, |_| {});
    let third = next_epoch(&second, 3, |epoch| {
        epoch.members.push(charter_member(3, MemberRole::Member))
    });
    let mut node = Node::with_charter(0, charter(3));
    node.greet(1, &Frontier::default());

    let mut effects = Vec::new();
    node.replica.handle(
        node.now,
        Input::Charter {
            bytes: second.encode(),
        },
        &mut effects,
    );
    node.replica.flush(node.now, &mut effects);

    let batch = effects.iter().find_map(|effect| match effect {
        Effect::Persist(batch) => Some(batch.id),
        _ => None,
    });

    node.replica.handle(
        node.now,
        Input::Charter {
            bytes: third.encode(),
        },
        &mut effects,
    );

    let logs = node.disk();
    node.replica.handle(
        node.now,
        Input::PersistFailed {
            batch: batch.expect("flush emitted a batch"),
            logs,
        },
        &mut effects,
    );
    node.run_for(60_000);
    assert_eq!(node.charter, Some(third.encode()));
}

/// The stored charter predates one of the stored logs.
#[test]
fn unadmitted_stored_log_is_skipped_at_startup() {
    let newer = next_epoch(&charter(3), 3, |epoch| {
        epoch.members.push(charter_member(3, MemberRole::Member))
    });
    let mut writer = Node::with_charter(3, newer.clone());
    writer.publish(Class::Routine, 1);

    let log = writer.replica.own_log();
    let mut node = Node::with_charter(0, newer.clone());
    node.greet(1, &Frontier::default());
    node.publish(Class::Routine, 1);
    let [first, second] = [(); 2].map(|()| writer.sent(&node, 1, None, &[(log, 0), (log, 1)]));
    node.act([first]);

    let restored = |logs| Restored {
        incarnation: node.replica.incarnation(),
        opened: node.now.wall,
        boot: 2,
        hlc: Hlc::default(),
        logs,
    };
    let mut started = Replica::new(bare(0, charter(3)), restored(node.disk()), node.now)
        .expect("the other logs are valid");
    assert!(
        matches!(started.skipped_logs(), [Reject::Admit(_)]),
        "{:?}",
        started.skipped_logs()
    );

    let own = started.own_log();
    assert_eq!(started.head(&log).height, 0);
    assert_eq!(started.head(&own).height, 2);

    // The newer charter arrives, followed by the skipped log.
    let mut effects = Vec::new();
    for input in [
        Input::Charter {
            bytes: newer.encode(),
        },
        second,
    ] {
        started.handle(node.now, input, &mut effects);
    }

    started.flush(node.now, &mut effects);
    let staged = effects.iter().filter_map(|effect| match effect {
        Effect::Persist(batch) => Some(batch.entries.len()),
        _ => None,
    });
    assert_eq!(staged.sum::<usize>(), 2);
}
