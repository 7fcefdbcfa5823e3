//! Repair of corrupt entries: they are fetched again, and restored only if their hash matches.

use vatra_protocol::wire::{Message, Want};
use vatra_protocol::{Class, Frontier, LogId, Seq};
use vatra_replica::{Effect, Event, IncarnationReason, Input};

use crate::support::*;

/// Returns node 0, the writer of a log of ten entries, and that log. Node 0 and its linked `peers` have all the
/// entries.
fn replicated(peers: &[u8]) -> (Node, Node, LogId) {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 9);

    let mut node = Node::new(0);
    let frontier = writer.replica.frontier();
    for peer in peers {
        node.greet(*peer, &frontier);
    }

    let all: Vec<(LogId, u64)> = (0..10).map(|seq| (log, seq)).collect();
    let input = writer.sent(&node, peers[0], None, &all);
    node.act([input]);
    assert_eq!(node.height(log), 10);

    node.act(peers.iter().map(|peer| have(*peer, log, 10)));
    node.run_for(15_000);
    (node, writer, log)
}

/// Removes entries from the node's disk and reports them as corrupt.
fn corrupt(node: &mut Node, log: LogId, seqs: &[u64]) -> Vec<Effect> {
    for corrupt_seq in seqs {
        node.entries
            .remove(&(log, *corrupt_seq))
            .expect("entry is stored");
    }
    node.act([Input::Corrupt {
        log,
        seqs: seqs.iter().map(|seq| Seq(*seq)).collect(),
    }])
}

fn done(peer: u8, request: u32) -> Input {
    message(
        peer,
        Message::Done {
            request,
            more: false,
        },
    )
}

fn ranges(requests: &[(vatra_protocol::NodeKey, Want)]) -> Vec<(u64, u64)> {
    let mut ranges: Vec<_> = requests
        .iter()
        .map(|(_, want)| (want.from, want.to))
        .collect();
    ranges.sort_unstable();
    ranges
}

fn repaired(effects: &[Effect]) -> Vec<u64> {
    let seq = |event: &Event| match event {
        Event::Repaired { seq, .. } => Some(seq.0),
        _ => None,
    };
    events(effects).iter().filter_map(seq).collect()
}

#[test]
fn corrupt_entries_are_repaired_without_broadcast() {
    let (mut node, writer, log) = replicated(&[1, 2]);
    let before = node.replica.frontier();
    let effects = corrupt(&mut node, log, &[3, 4, 5, 9]);
    assert_eq!(
        node.replica.frontier(),
        before,
        "the advertised frontier is unchanged"
    );

    let requests = wants(&effects);
    assert_eq!(
        ranges(&requests),
        [(3, 6), (9, 10)],
        "consecutive corrupt entries are requested together"
    );

    for (peer, want) in requests {
        let peer = if peer == key(1) { 1 } else { 2 };
        let ids: Vec<_> = (want.from..want.to).map(|seq| (log, seq)).collect();
        let input = writer.sent(&node, peer, Some(want.request), &ids);
        let mut effects = node.act([input]);
        effects.extend(node.act([done(peer, want.request)]));

        let found = repaired(&effects);
        assert_eq!(found.len() as u64, want.to - want.from, "{effects:?}");
        let is_outgoing =
            |effect: &&Effect| matches!(effect, Effect::Push { .. } | Effect::Send { .. });
        assert_eq!(
            effects.iter().filter(is_outgoing).count(),
            0,
            "a repair sends nothing to other peers: {effects:?}"
        );
    }

    assert_eq!(node.entries.len(), 10);
    assert_eq!(node.replica.status(node.now).corrupt, 0);
    assert_eq!(node.replica.frontier(), before);
}

#[test]
fn replacements_are_buffered_until_hash_is_known() {
    let (mut node, writer, log) = replicated(&[1]);
    let requests = wants(&corrupt(&mut node, log, &[3, 4, 5]));
    let want = requests[0].1;

    // The entries arrive in ascending order, but only the hash of the highest is known at first.
    for seq in [3, 4] {
        let input = writer.sent(&node, 1, Some(want.request), &[(log, seq)]);
        assert_eq!(
            repaired(&node.act([input])),
            Vec::<u64>::new(),
            "entry {seq}"
        );
    }

    let input = writer.sent(&node, 1, Some(want.request), &[(log, 5)]);
    assert_eq!(repaired(&node.act([input])).len(), 3);
}

#[test]
fn conflicting_entry_is_not_accepted_as_repair() {
    let (mut node, writer, log) = replicated(&[1]);

    // A clone of the writer signs a different entry with the same sequence number.
    let mut twin = Node::new(9);
    twin.publish(Class::Routine, 3);
    twin.publish(Class::Priority, 1);
    assert_eq!(twin.replica.own_log(), log);

    let want = wants(&corrupt(&mut node, log, &[4]))[0].1;
    assert_ne!(
        twin.entries[&(log, 4)].hash(),
        writer.entries[&(log, 4)].hash()
    );

    let input = twin.sent(&node, 1, Some(want.request), &[(log, 4)]);
    assert_eq!(repaired(&node.act([input])), Vec::<u64>::new());
    assert_eq!(
        node.replica.status(node.now).corrupt,
        1,
        "the entry is still corrupt"
    );

    node.act([done(1, want.request)]);
    let retried = wants(&node.run_for(5_000));
    assert_eq!(
        retried.len(),
        1,
        "the entry is requested again: {retried:?}"
    );
    let input = writer.sent(&node, 1, Some(retried[0].1.request), &[(log, 4)]);
    assert_eq!(repaired(&node.act([input])), [4]);
}

#[test]
fn repair_tries_each_peer_then_backs_off() {
    let (mut node, writer, log) = replicated(&[1, 2]);
    let (first, want) = wants(&corrupt(&mut node, log, &[4]))[0];
    let number = |key_of| if key_of == key(1) { 1 } else { 2 };
    let effects = node.act([done(number(first), want.request)]);
    let (second, want) = wants(&effects)[0];
    assert_ne!(first, second);

    let effects = node.act([done(number(second), want.request)]);
    assert!(
        wants(&effects).is_empty(),
        "no peer is asked twice in one round"
    );
    assert!(wants(&node.run_for(3_000)).is_empty());
    let mut retried = wants(&node.run_for(2_000));
    assert!(!retried.is_empty(), "a new round starts after the backoff");

    while let Some((peer, want)) = retried.pop() {
        retried.extend(wants(&node.act([done(number(peer), want.request)])));
    }

    // A newly linked peer is asked immediately.
    let effects = node.greet(3, &writer.replica.frontier());
    let requests: Vec<_> = wants(&effects)
        .into_iter()
        .filter(|(peer, _)| *peer == key(3))
        .collect();
    assert_eq!(ranges(&requests), [(4, 5)]);
}

#[test]
fn repair_is_retried_after_failed_write() {
    let (mut node, writer, log) = replicated(&[1]);
    let want = wants(&corrupt(&mut node, log, &[4]))[0].1;
    node.writes_fail = true;
    let input = writer.sent(&node, 1, Some(want.request), &[(log, 4)]);

    // A real store keeps the log's height when an entry below it is unreadable. Restore the entry temporarily to mimic
    // that.
    node.entries
        .insert((log, 4), writer.entries[&(log, 4)].clone());
    assert_eq!(repaired(&node.act([input])), Vec::<u64>::new());

    node.entries.remove(&(log, 4));
    node.writes_fail = false;
    let requests = wants(&node.run_for(4_000));
    assert_eq!(ranges(&requests), [(4, 5)], "{requests:?}");
    let input = writer.sent(&node, 1, Some(requests[0].1.request), &[(log, 4)]);
    assert_eq!(repaired(&node.act([input])), [4]);
}

#[test]
fn own_corrupt_entry_starts_new_incarnation_only_if_lost() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 5);
    let log = node.replica.own_log();
    let saved = node.entries.clone();
    node.greet(1, &node.replica.frontier());
    node.run_for(15_000);

    let want = wants(&corrupt(&mut node, log, &[2]))[0].1;
    let mut other = Node::new(1);
    other.rows.clone_from(&node.rows);
    other.entries = saved;

    let input = other.sent(&node, 1, Some(want.request), &[(log, 2)]);
    assert_eq!(repaired(&node.act([input])), [2]);
    assert_eq!(node.replica.own_log(), log);

    // No peer has the next corrupt entry. Other nodes would stall at that gap, so the log must not be extended.
    let want = wants(&corrupt(&mut node, log, &[3]))[0].1;
    let effects = node.act([done(1, want.request)]);
    assert!(
        events(&effects).iter().any(|event| matches!(
            event,
            Event::NewIncarnation {
                reason: IncarnationReason::Corrupt,
                ..
            }
        )),
        "{effects:?}"
    );
    assert_ne!(node.replica.own_log(), log);

    let incarnation = node.replica.own_log();
    node.run_for(120_000);
    assert_eq!(
        node.replica.own_log(),
        incarnation,
        "only one new incarnation is started"
    );
}

#[test]
fn run_is_repaired_from_two_partial_copies() {
    let (mut node, writer, log) = replicated(&[1, 2]);
    let number = |peer| if peer == key(1) { 1 } else { 2 };
    let (first, want) = wants(&corrupt(&mut node, log, &[3, 4, 5]))[0];

    // The first peer is missing the top entry, and the second peer has only that one.
    let input = writer.sent(
        &node,
        number(first),
        Some(want.request),
        &[(log, 3), (log, 4)],
    );
    node.act([input]);

    let effects = node.act([done(number(first), want.request)]);
    let (second, want) = wants(&effects)[0];
    assert_ne!(first, second);

    let input = writer.sent(&node, number(second), Some(want.request), &[(log, 5)]);
    let mut requests = wants(&node.act([input]));
    requests.extend(wants(&node.act([done(number(second), want.request)])));

    let mut filled = Vec::new();
    for _ in 0..4 {
        let Some((peer, want)) = requests.pop() else {
            break;
        };

        let stored: Vec<_> = (want.from..want.to)
            .filter(|seq| peer == first && *seq < 5)
            .map(|seq| (log, seq))
            .collect();
        let input = writer.sent(&node, number(peer), Some(want.request), &stored);
        let mut effects = node.act([input]);
        effects.extend(node.act([done(number(peer), want.request)]));
        filled.extend(repaired(&effects));
        requests.extend(wants(&effects));
    }

    filled.sort_unstable();
    assert_eq!(filled, [3, 4], "the rest is repaired without a backoff");
}

#[test]
fn abandoned_log_receives_no_further_entries() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 5);
    let log = node.replica.own_log();
    node.writes_fail = true;
    node.publish(Class::Routine, 1);
    node.writes_fail = false;

    let mut effects = Vec::new();
    node.replica
        .abandon_own_logs(vatra_replica::IncarnationReason::Corrupt, &mut effects);
    assert!(events(&effects).iter().any(|event| matches!(
        event,
        Event::NewIncarnation {
            reason: IncarnationReason::Corrupt,
            ..
        }
    )));

    node.run_for(2_000);
    assert_eq!(published(&node.publish(Class::Routine, 1)), 1);
    assert_ne!(node.replica.own_log(), log);
    assert_eq!(
        node.entries.keys().filter(|(of, _)| *of == log).count(),
        6,
        "the old log is unchanged"
    );
}

#[test]
fn corruption_reports_for_unknown_entries_are_ignored() {
    let (mut node, _, log) = replicated(&[1]);
    let unknown = LogId([7; 16]);
    let to_seqs = |seqs: &[u64]| seqs.iter().map(|seq| Seq(*seq)).collect::<Vec<_>>();
    let inputs = [
        Input::Corrupt {
            log,
            seqs: to_seqs(&[10, 11, u64::MAX]),
        },
        Input::Corrupt {
            log: unknown,
            seqs: to_seqs(&[0]),
        },
    ];
    assert!(wants(&node.act(inputs)).is_empty());
    assert_eq!(node.replica.status(node.now).corrupt, 0);

    node.greet(2, &Frontier::default());

    // A report with more entries than the tracking limit is harmless.
    let all: Vec<u64> = (0..10).chain(1_000..20_000).collect();
    let effects = node.act([Input::Corrupt {
        log,
        seqs: to_seqs(&all),
    }]);
    assert_eq!(node.replica.status(node.now).corrupt, 10);
    assert_eq!(ranges(&wants(&effects)), [(0, 10)]);
}

#[test]
fn truncated_run_is_repaired_from_top() {
    let (mut node, writer, log) = replicated(&[1]);
    let mut requests = wants(&corrupt(&mut node, log, &[2, 3, 4, 5]));
    assert_eq!(ranges(&requests), [(2, 6)]);

    let mut filled = Vec::new();
    for _ in 0..20 {
        let Some((_, want)) = requests.pop() else {
            break;
        };

        // Each response contains only one entry.
        let input = writer.sent(&node, 1, Some(want.request), &[(log, want.from)]);
        let more = want.to > want.from + 1;
        let mut effects = node.act([input]);
        effects.extend(node.act([message(
            1,
            Message::Done {
                request: want.request,
                more,
            },
        )]));
        effects.extend(node.run_for(4_500));
        filled.extend(repaired(&effects));
        requests.extend(wants(&effects));
    }

    filled.sort_unstable();
    assert_eq!(filled, [2, 3, 4, 5]);
}

#[test]
fn unreadable_successors_are_also_repaired() {
    let (mut node, writer, log) = replicated(&[1]);
    for seq in [5, 6, 7] {
        node.entries.remove(&(log, seq)).expect("entry is stored");
    }

    // Only the lowest of the three is reported.
    let mut requests = wants(&node.act([Input::Corrupt {
        log,
        seqs: vec![Seq(5)],
    }]));
    requests.extend(wants(&node.run_for(10_000)));

    let mut filled = Vec::new();
    while let Some((_, want)) = requests.pop() {
        let ids: Vec<_> = (want.from..want.to).map(|seq| (log, seq)).collect();
        let input = writer.sent(&node, 1, Some(want.request), &ids);
        filled.extend(repaired(&node.act([input])));
        requests.extend(wants(&node.act([done(1, want.request)])));
    }

    filled.sort_unstable();
    assert_eq!(filled, [5, 6, 7]);
}

#[test]
fn lost_link_or_busy_peer_does_not_start_new_incarnation() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 5);
    let log = node.replica.own_log();
    node.greet(1, &node.replica.frontier());
    node.run_for(15_000);

    let want = wants(&corrupt(&mut node, log, &[2]))[0].1;
    node.act([message(
        1,
        Message::Done {
            request: want.request,
            more: true,
        },
    )]);
    node.run_for(3_000);
    node.act([Input::LinkDown { peer: key(1) }]);
    node.run_for(60_000);
    assert_eq!(node.replica.own_log(), log);
    assert_eq!(node.replica.status(node.now).corrupt, 1);
}

#[test]
fn repair_handles_more_entries_than_tracking_limit() {
    const COUNT: u64 = 4_300;

    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, COUNT as usize - 1);
    let mut node = Node::new(0);
    node.greet(1, &writer.replica.frontier());

    let all: Vec<(LogId, u64)> = (0..COUNT).map(|seq| (log, seq)).collect();
    let input = writer.sent(&node, 1, None, &all);
    node.act([input, have(1, log, COUNT)]);
    assert_eq!(node.height(log), COUNT);

    // Only the newest entry is readable, and each scan reports the others in ascending order.
    node.entries.retain(|(_, seq), _| *seq == COUNT - 1);
    for _ in 0..3 {
        let missing: Vec<Seq> = (0..COUNT)
            .filter(|seq| !node.entries.contains_key(&(log, *seq)))
            .map(Seq)
            .collect();
        let mut requests = wants(&node.act([Input::Corrupt { log, seqs: missing }]));
        while let Some((_, want)) = requests.pop() {
            let ids: Vec<_> = (want.from..want.to).map(|seq| (log, seq)).collect();
            let input = writer.sent(&node, 1, Some(want.request), &ids);
            requests.extend(wants(&node.act([input])));
            requests.extend(wants(&node.act([done(1, want.request)])));
        }
    }

    assert_eq!(node.entries.len() as u64, COUNT);
    assert_eq!(node.replica.status(node.now).corrupt, 0);
}

/// While the entry that closes a gap is staged, the entries beyond the gap are durable but that entry is not.
#[test]
fn corruption_found_while_gap_closes_is_tracked() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 3);
    let mut node = Node::new(0);
    node.greet(1, &writer.replica.frontier());

    let input = writer.sent(&node, 1, None, &[(log, 1), (log, 2), (log, 3)]);
    node.act([input]);
    assert_eq!(node.height(log), 0);

    let input = writer.sent(&node, 1, None, &[(log, 0)]);
    let mut effects = Vec::new();
    node.replica.handle(node.now, input, &mut effects);
    node.entries.remove(&(log, 2)).expect("entry is stored");
    node.replica.handle(
        node.now,
        Input::Corrupt {
            log,
            seqs: vec![Seq(0), Seq(2)],
        },
        &mut effects,
    );

    let effects = node.drive(effects);
    let corrupt = events(&effects)
        .into_iter()
        .filter(|event| matches!(event, Event::Corrupt { .. }));
    assert_eq!(
        corrupt.collect::<Vec<_>>(),
        [Event::Corrupt { log, seq: Seq(2) }],
        "a staged entry cannot be corrupt"
    );
    assert_eq!(node.height(log), 4);
    assert_eq!(node.replica.status(node.now).corrupt, 1);

    let mut requests = wants(&effects);
    requests.extend(wants(&node.run_for(5_000)));

    let want = requests
        .iter()
        .find(|(_, want)| (want.from, want.to) == (2, 3))
        .expect("corrupt entry is requested")
        .1;
    let input = writer.sent(&node, 1, Some(want.request), &[(log, 2)]);
    let effects = node.act([input, done(1, want.request)]);
    assert_eq!(repaired(&effects), [2]);
    assert_eq!(node.replica.status(node.now).corrupt, 0);
}

/// Heights do not cover entries beyond a peer's own gap, so peers with a lower height are asked too.
#[test]
fn repair_falls_back_to_peers_with_lower_height() {
    let (mut node, writer, log) = replicated(&[1]);
    let mut incomplete = writer.replica.frontier();
    incomplete.0.clear();
    node.greet(2, &incomplete);

    let mut effects = corrupt(&mut node, log, &[5]);
    let first = wants(&effects);
    assert_eq!(
        first.iter().map(|(peer, _)| *peer).collect::<Vec<_>>(),
        [key(1)],
        "the peer whose height covers the entry is asked first"
    );

    effects = node.act([done(1, first[0].1.request)]);
    effects.extend(node.run_for(3_000));
    let second: Vec<_> = wants(&effects)
        .into_iter()
        .filter(|(_, want)| want.from == 5)
        .collect();
    assert_eq!(
        second.iter().map(|(peer, _)| *peer).collect::<Vec<_>>(),
        [key(2)]
    );

    let input = writer.sent(&node, 2, Some(second[0].1.request), &[(log, 5)]);
    assert_eq!(repaired(&node.act([input])), [5]);
}

/// A peer without our corrupt entry may just be behind. A new incarnation starts only if a peer that claimed the entry
/// does not have it, or after about a minute of retries.
#[test]
fn lagging_peer_starts_new_incarnation_only_after_retries() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 5);
    let log = node.replica.own_log();
    node.greet(1, &Frontier::default());

    let mut effects = corrupt(&mut node, log, &[2]);
    let mut requested_at = Vec::new();
    for second in 0..300 {
        let of_entry = wants(&effects)
            .into_iter()
            .filter(|(_, want)| (want.log, want.from) == (log, 2));
        let requests: Vec<u32> = of_entry.map(|(_, want)| want.request).collect();
        requested_at.extend(requests.iter().map(|_| second));
        effects = node.act(requests.into_iter().map(|request| done(1, request)));
        effects.extend(node.run_for(1_000));

        if node.replica.own_log() != log {
            break;
        }
    }

    assert_ne!(
        node.replica.own_log(),
        log,
        "new entries must not stay behind a permanent gap"
    );
    assert!(
        requested_at.len() >= 5 && *requested_at.last().expect("entry was requested") >= 40,
        "requests were sent after {requested_at:?} s"
    );
}
