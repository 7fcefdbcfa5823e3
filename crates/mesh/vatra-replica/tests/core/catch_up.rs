//! Catch-up planning: which range is requested from which peer, and when a request moves to another peer.

use std::collections::BTreeSet;

use vatra_protocol::wire::{Message, Want, WantClasses};
use vatra_protocol::{Class, Frontier, LogId};
use vatra_replica::{Effect, Event, Input, Reject};

use crate::support::*;

/// Creates node 0 with links to `peers`, which all report `height` for node 9's log. Returns the node, the log and the
/// effects.
fn behind(peers: &[u8], height: u64) -> (Node, LogId, Vec<Effect>) {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 1);

    let mut node = Node::new(0);
    for peer in peers {
        node.greet(*peer, &Frontier::default());
    }

    let input = writer.sent(&node, peers[0], None, &[(log, 0)]);
    node.act([input]);
    let mut effects = Vec::new();
    for peer in peers {
        effects.extend(node.act([have(*peer, log, height)]));
    }

    effects.extend(node.run_for(1_000));
    (node, log, effects)
}

fn done(peer: u8, request: u32, more: bool) -> Input {
    message(peer, Message::Done { request, more })
}

fn overlaps(a: &Want, b: &Want) -> bool {
    let apart =
        a.classes != b.classes && a.classes != WantClasses::All && b.classes != WantClasses::All;
    !apart && a.from < b.to && b.from < a.to
}

fn is_prioritised(want: &Want) -> bool {
    want.classes.is_prioritised()
}

/// Like [`behind`], after the first peer that was asked has responded that the gap has no urgent entries.
fn past_first_window(peers: &[u8], height: u64) -> (Node, Vec<Effect>) {
    let (mut node, _, effects) = behind(peers, height);
    let [(peer, want)] = wants(&effects)[..] else {
        panic!("a long gap starts with one request: {effects:?}");
    };
    assert_eq!((want.classes, want.to), (WantClasses::Urgent, height));

    let index = peers
        .iter()
        .find(|index| key(**index) == peer)
        .expect("the peer is linked");
    let mut effects = node.act([done(*index, want.request, false)]);
    effects.extend(node.run_for(1_000));
    (node, effects)
}

#[test]
fn requested_ranges_do_not_overlap() {
    let (_, effects) = past_first_window(&[1, 2, 3], 20_000);
    let requests = wants(&effects);
    assert!(requests.len() >= 4, "{requests:?}");

    let peers: BTreeSet<_> = requests.iter().map(|(peer, _)| *peer).collect();
    assert!(
        peers.len() >= 2,
        "requests are spread across peers: {requests:?}"
    );
    for (index, (_, first)) in requests.iter().enumerate() {
        for (_, second) in &requests[index + 1..] {
            assert!(!overlaps(first, second), "{first:?} and {second:?}");
        }
    }

    let ordinary: u64 = requests
        .iter()
        .filter(|(_, want)| !is_prioritised(want))
        .map(|(_, want)| want.to - want.from)
        .sum();
    assert!(
        ordinary <= 16_384,
        "more entries were requested than fit beyond a gap: {ordinary}"
    );

    let classes: Vec<_> = requests.iter().map(|(_, want)| want.classes).collect();
    assert_eq!(
        classes[..2],
        [WantClasses::Priority, WantClasses::Urgent],
        "the first peer gets the next class, and another confirms its empty response"
    );
    assert_eq!(
        requests
            .iter()
            .filter(|(_, want)| is_prioritised(want))
            .count(),
        2,
        "prioritised ranges are requested only once"
    );

    let newest = requests
        .iter()
        .find(|(_, want)| !is_prioritised(want))
        .expect("the other classes are requested too");
    assert_eq!(
        newest.1.from,
        20_000 - 4_096,
        "the newest window is requested next, from its start"
    );
}

#[test]
fn request_budget_halves_after_timeout() {
    let (mut node, mut effects) = past_first_window(&[1], 20_000);
    effects.extend(node.run_for(120_000));

    let sweeps = requested(&effects)
        .into_iter()
        .filter(|want| !is_prioritised(want));
    let mut budgets_kib = Vec::from_iter(sweeps.map(|want| want.budget / 1024));
    budgets_kib.dedup();
    assert_eq!(budgets_kib, [128, 64, 32, 16]);
}

#[test]
fn empty_urgent_response_is_confirmed_by_second_member() {
    let flash_of = |requests: &[(vatra_protocol::NodeKey, Want)]| -> Vec<_> {
        let flash = requests
            .iter()
            .filter(|(_, want)| want.classes == WantClasses::Urgent);
        flash
            .map(|(peer, want)| (*peer, want.from, want.to, want.request))
            .collect()
    };

    let (mut node, _, effects) = behind(&[1, 2, 3], 10_000);
    let index = |peer| {
        (1..4)
            .find(|index| key(*index) == peer)
            .expect("request went to a linked peer")
    };

    let requests = flash_of(&wants(&effects));
    let ranges: Vec<_> = requests
        .iter()
        .map(|(_, from, to, _)| (*from, *to))
        .collect();
    assert_eq!(ranges, [(1, 10_000)], "one request covers the gap");

    for (peer, from, to, request) in requests {
        let effects = node.act([done(index(peer), request, false)]);
        let second = flash_of(&wants(&effects));
        assert_eq!(
            second.len(),
            1,
            "an empty response is checked with another member: {second:?}"
        );
        assert_ne!(second[0].0, peer);
        assert_eq!(second[0].1, from, "the same range is requested");
        assert_eq!(second[0].2, to, "the same range is requested");

        let effects = node.act([done(index(second[0].0), second[0].3, false)]);
        assert!(
            flash_of(&wants(&effects)).is_empty(),
            "two members are enough"
        );
    }

    let (mut node, _, effects) = behind(&[1], 10_000);
    for (_, _, _, request) in flash_of(&wants(&effects)) {
        let effects = node.act([done(1, request, false)]);
        assert!(
            flash_of(&wants(&effects)).is_empty(),
            "no other member is available to confirm"
        );
    }
}

#[test]
fn stalled_requests_move_to_another_peer() {
    let (mut node, log, effects) = behind(&[1], 100);
    assert!(wants(&effects).iter().all(|(peer, _)| *peer == key(1)));

    node.greet(2, &Frontier::default());
    node.act([have(2, log, 100)]);
    let effects = node.run_for(7_000);
    let requests = wants(&effects);
    assert!(
        !requests.is_empty() && requests.iter().all(|(peer, _)| *peer == key(2)),
        "{requests:?}"
    );
}

#[test]
fn requests_stop_after_empty_responses() {
    let (mut node, _, effects) = behind(&[1], 1 << 60);
    let mut waiting: Vec<_> = wants(&effects);
    let mut requests = 0;
    while let Some((_, want)) = waiting.pop() {
        requests += 1;
        assert!(requests < 200, "requests do not terminate");
        waiting.extend(wants(&node.act([done(1, want.request, false)])));
    }

    let quiet = wants(&node.run_for(9_000));
    assert!(
        quiet.len() < 100,
        "{} requests were sent without a new announcement",
        quiet.len()
    );
}

#[test]
fn reconnecting_does_not_reset_the_backoff_after_empty_responses() {
    // Returns the number of requests until the node backs off.
    let lie = |node: &mut Node| {
        node.greet(1, &Frontier::default());
        let heights = (0..64).map(|log| (LogId([log; 16]), 1 << 60)).collect();
        node.act([message(1, Message::Have { heights })]);

        let mut waiting = wants(&node.run_for(3_500));
        let mut requests = 0;
        while let Some((_, want)) = waiting.pop() {
            requests += 1;
            waiting.extend(wants(&node.act([done(1, want.request, false)])));
        }

        node.act([Input::LinkDown { peer: key(1) }]);
        requests
    };

    let mut node = Node::new(0);
    let first = lie(&mut node);
    let second = lie(&mut node);
    assert!(second < first, "{second} requests after {first}");

    node.run_for(10_000);
    assert_eq!(lie(&mut node), first);
}

#[test]
fn conflicting_responses_do_not_cause_request_loop() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 5);

    // A clone of the writer produces a chain that does not continue the stored one.
    let mut twin = Node::new(9);
    twin.publish(Class::Flash, 7);
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());

    let ids: Vec<_> = (0..6).map(|seq| (log, seq)).collect();
    let input = writer.sent(&node, 1, None, &ids);
    node.act([input]);
    node.act([have(1, log, 8)]);

    let mut waiting = wants(&node.run_for(1_000));
    let mut requests = 0;
    while let Some((_, want)) = waiting.pop() {
        requests += 1;
        assert!(requests < 20, "conflicting entries are fetched in a loop");
        let ids: Vec<_> = (want.from..want.to).map(|seq| (log, seq)).collect();
        let input = twin.sent(&node, 1, Some(want.request), &ids);
        let effects = node.act([input, done(1, want.request, false)]);
        waiting.extend(wants(&effects));
    }

    assert!(requests > 0);
    assert_eq!(node.height(log), 5, "the two chains diverge after entry 4");
    assert_eq!(
        node.forks[&log].seq, 5,
        "the two chains diverge after entry 4"
    );
    assert!(
        node.stored().contains(&twin.entries[&(log, 6)].hash()),
        "the clone's entries are stored as strays"
    );
}

#[test]
fn entry_beyond_gap_does_not_trigger_request() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 60);
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());

    let input = writer.sent(&node, 1, None, &[(log, 60)]);
    node.act([input]);
    assert_eq!(
        wants(&node.run_for(30_000)),
        vec![],
        "no peer has claimed the missing entries"
    );

    let effects = node.act([have(1, log, 61)]);
    assert!(
        wants(&effects).is_empty(),
        "the entries may still arrive by push"
    );

    let later = wants(&node.run_for(1_000));
    assert!(
        later
            .iter()
            .any(|(_, want)| want.from == 0 && want.to == 60 && !is_prioritised(want)),
        "{later:?}"
    );
}

#[test]
fn fetch_waits_while_pushes_arrive() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 50);

    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.act([have(1, log, 51)]);

    for seq in 0..51 {
        let input = writer.sent(&node, 1, None, &[(log, seq)]);
        assert_eq!(wants(&node.act([input])), vec![]);
        assert_eq!(
            wants(&node.run_for(150)),
            vec![],
            "entry {seq} shows that pushes are still arriving"
        );
    }

    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.act([have(1, log, 51)]);
    assert!(
        !wants(&node.run_for(600)).is_empty(),
        "entries are requested if no push arrives"
    );
}

#[test]
fn slow_pushes_do_not_defer_fetch_indefinitely() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 100);

    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    node.act([have(2, log, 101)]);
    let mut effects = Vec::new();
    for seq in 0..60 {
        let input = writer.sent(&node, 1, None, &[(log, seq)]);
        node.act([input]);
        effects.extend(node.run_for(250));
    }
    assert!(
        wants(&effects)
            .iter()
            .any(|(peer, want)| *peer == key(2) && want.to == 101),
        "{:?}",
        wants(&effects)
    );
}

#[test]
fn overstated_height_delays_fetch_by_one_timeout() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 4);
    writer.publish(Class::Flash, 1);

    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let ids: Vec<_> = (0..5).map(|seq| (log, seq)).collect();
    let input = writer.sent(&node, 2, None, &ids);
    node.act([input]);

    // The nearer peer claims the maximum height, and the other one really has one more flash entry.
    node.act([
        Input::RoundTrip {
            peer: key(1),
            rtt_ms: 1,
        },
        have(1, log, u64::MAX),
    ]);
    node.run_for(2_000);
    node.act([have(2, log, 6)]);

    let mut is_delivered = false;
    for _ in 0..100 {
        let requests = wants(&node.run_for(100));
        for (_, want) in requests.iter().filter(|(peer, _)| *peer == key(2)) {
            if (want.from..want.to).contains(&5) && want.classes.include(Class::Flash) {
                let input = writer.sent(&node, 2, Some(want.request), &[(log, 5)]);
                node.act([input]);
                is_delivered = true;
            }
            node.act([done(2, want.request, false)]);
        }

        if is_delivered {
            break;
        }
    }

    assert_eq!(
        node.height(log),
        6,
        "the flash entry is fetched from the honest peer within ten seconds"
    );
}

#[test]
fn busy_peer_is_retried_after_backoff() {
    let (mut node, log, effects) = behind(&[1], 40);
    let first = wants(&effects);
    let mut soon: Vec<Effect> = Vec::new();
    for (_, want) in &first {
        soon.extend(node.act([done(1, want.request, true)]));
    }
    assert_eq!(
        wants(&soon),
        vec![],
        "no request is sent during the backoff"
    );

    let retried = wants(&node.run_for(1_100));
    let contents = |requests: &[(vatra_protocol::NodeKey, Want)]| {
        requests
            .iter()
            .map(|(_, want)| (want.log, want.classes, want.from, want.to))
            .collect::<Vec<_>>()
    };
    assert!(first.iter().any(|(_, want)| want.log == log));
    assert_eq!(
        contents(&retried),
        contents(&first),
        "the same requests are repeated in the same order"
    );
}

#[test]
fn oversized_announcement_is_rejected_after_many_fake_logs() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    for round in 0..3_u32 {
        for part in 0..100_u32 {
            let log = |number: u32| {
                LogId(std::array::from_fn(|at| {
                    (round * 100_000 + part * 100 + number).to_le_bytes()[at % 4]
                }))
            };
            let heights = (0..100).map(|number| (log(number), 5)).collect();
            node.act([message(1, Message::Have { heights })]);
        }

        node.act([Input::LinkDown { peer: key(1) }]);
        node.run_for(30_000);
        node.greet(1, &Frontier::default());
    }

    let too_many = node.act([message(
        1,
        Message::Have {
            heights: vec![(LogId([1; 16]), 1); 5_000],
        },
    )]);

    let full = |event: &Event| {
        matches!(
            event,
            Event::Rejected {
                reject: Reject::Full { .. },
                ..
            }
        )
    };
    assert!(events(&too_many).iter().any(full));
}

#[test]
fn served_range_is_clamped_to_durable_entries() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.publish(Class::Routine, 3);

    let log = node.replica.own_log();
    let want_range = |from, to| Want {
        request: 3,
        log,
        from,
        to,
        classes: WantClasses::All,
        budget: 0,
    };

    let served = |effects: Vec<Effect>| {
        effects.into_iter().find_map(|effect| match effect {
            Effect::Serve { want, .. } => Some((want.from, want.to, want.budget > 0)),
            _ => None,
        })
    };
    assert_eq!(
        served(node.act([message(1, Message::Want(want_range(1, u64::MAX)))])),
        Some((1, 4, true))
    );
    assert_eq!(
        served(node.act([message(1, Message::Want(want_range(u64::MAX, u64::MAX)))])),
        Some((4, 4, true))
    );
    assert_eq!(
        served(node.act([message(1, Message::Want(want_range(2, 1)))])),
        None
    );
}

/// Creates node 0 with a link to node 1, which reports `height` for each of `count` unknown logs. Returns the node and
/// its requests.
fn behind_in_many_logs(count: u8, height: u64) -> (Node, Vec<Want>) {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());

    let heights = (1..=count).map(|log| (LogId([log; 16]), height)).collect();
    let mut effects = node.act([message(1, Message::Have { heights })]);
    effects.extend(node.run_for(1_000));
    (node, requested(&effects))
}

fn requested(effects: &[Effect]) -> Vec<Want> {
    wants(effects).into_iter().map(|(_, want)| want).collect()
}

#[test]
fn flash_entries_of_many_logs_are_requested_together_and_never_with_the_backlog() {
    let (_, requests) = behind_in_many_logs(20, 10);

    let classes: Vec<_> = requests.iter().map(|want| want.classes).collect();
    assert_eq!(classes[..8], [WantClasses::Urgent; 8]);
    assert_eq!(classes[8..], [WantClasses::Rest; 8]);
}

#[test]
fn sweep_spans_stored_urgent_entries() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    for _ in 0..5 {
        writer.publish(Class::Routine, 1);
        writer.publish(Class::Flash, 1);
    }
    writer.publish(Class::Routine, 1);

    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    let flash = [2, 4, 6, 8, 10].map(|seq| (log, seq));
    let input = writer.sent(&node, 1, None, &flash);
    let mut effects = node.act([input, have(1, log, 12)]);
    effects.extend(node.run_for(1_000));

    let sweeps = requested(&effects)
        .into_iter()
        .filter(|want| !is_prioritised(want));
    let sweeps: Vec<_> = sweeps
        .map(|want| (want.classes, want.from, want.to))
        .collect();
    assert_eq!(sweeps, [(WantClasses::Rest, 0, 12)]);
}

#[test]
fn pruned_entries_before_a_lost_one_are_not_reported_as_missing() {
    let charter = charter_with_retention();
    let mut writer = Node::with_charter(9, charter.clone());
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 4);
    writer.prune_own_entries(2..4);

    // Entry 4 is lost. The peer received entries 2 and 3 before they were pruned.
    let mut node = Node::with_charter(0, charter);
    node.greet(1, &Frontier::default());
    let input = writer.sent(&node, 1, None, &[(log, 0), (log, 1), (log, 5)]);
    node.act([input, have(1, log, 4)]);
    node.run_for(1_000);

    assert_eq!(node.height(log), 2);
    assert_eq!(node.replica.status(node.now).behind[&code(9)].entries, 0);
}
