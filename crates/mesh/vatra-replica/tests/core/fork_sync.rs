//! Fork and stray reconciliation between two nodes: they converge despite gaps and malicious peers, and then stop
//! exchanging lists.

use vatra_protocol::wire::{Message, StrayList};
use vatra_protocol::{CheckedEntry, EntryHash, Frontier, LogId, SignedHeader};

use crate::equivocator::*;
use crate::pair::*;
use crate::support::*;

const UNKNOWN_PREV: EntryHash = EntryHash([3; 32]);

fn many(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{prefix} {number}"))
        .collect()
}

/// Builds a trunk of five entries and two branches at entry 5, of lengths `strays` and 1.
fn with_trunk(strays: usize) -> Vec<CheckedEntry> {
    let trunk = chain(0, EntryHash::ZERO, &["0", "1", "2", "3", "4"]);
    let payloads = many("s", strays);
    let a = chain(
        5,
        trunk[4].hash(),
        &payloads.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let b = chain(5, trunk[4].hash(), &["other"]);
    [trunk, a, b].concat()
}

/// Builds a log that also forks at entry 5, but whose entries 1 to 4 no node ever receives.
fn without_trunk(strays: usize) -> Vec<CheckedEntry> {
    let payloads = many("s", strays);
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(
        5,
        UNKNOWN_PREV,
        &payloads.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    [root, a, chain(5, UNKNOWN_PREV, &["other"])].concat()
}

fn deliver_to_both(pair: &mut Pair, entries: &[CheckedEntry]) {
    for at in 0..2 {
        let effects = deliver(&mut pair.nodes[at], EQUIVOCATOR, entries);
        pair.perform(at, effects);
    }
    pair.run(30_000);
    assert!(pair.has_converged());
}

#[test]
fn stray_sync_stops_once_peers_agree() {
    for entries in [with_trunk(1_000), without_trunk(1_000)] {
        let mut pair = Pair::new();
        pair.link();
        deliver_to_both(&mut pair, &entries);
        assert_eq!(pair.forks(), [Some(5), Some(5)]);
        pair.listed = 0;
        pair.run(600_000);
        assert_eq!(pair.listed, 0);
    }
}

/// One stray is listed, but its row cannot be read.
#[test]
fn stray_sync_backs_off_for_unreadable_stray() {
    let mut pair = Pair::new();
    let entries = with_trunk(1_000);
    deliver(&mut pair.nodes[0], 3, &entries);
    deliver(&mut pair.nodes[1], 3, &entries[..6]);
    pair.lost = Some(entries[700].hash());
    pair.run(1_000);
    pair.link();
    pair.run(30_000);
    assert_eq!(
        pair.nodes[0]
            .stored()
            .difference(&pair.nodes[1].stored())
            .count(),
        1,
        "only the unreadable stray is missing"
    );

    pair.listed = 0;
    pair.run(600_000);
    assert!(
        pair.listed <= 10 * 1_001,
        "{} strays listed in ten minutes",
        pair.listed
    );
}

/// A stray received on one side of a partition must reach the other side, however incomplete the trunk is.
#[test]
fn stray_received_during_partition_syncs_after_heal() {
    let at_the_beginning = [
        chain(0, EntryHash::ZERO, &["a0", "a1"]),
        chain(0, EntryHash::ZERO, &["b0"]),
    ]
    .concat();

    let whole = with_trunk(3);
    let incomplete = without_trunk(3);
    let late_whole = chain(5, whole[4].hash(), &["late"]);
    let cases = [
        (&whole, late_whole, 5),
        (&incomplete, chain(5, UNKNOWN_PREV, &["late"]), 5),
        (&at_the_beginning, chain(0, EntryHash::ZERO, &["late"]), 0),
    ];
    for (entries, late, fork_point) in cases {
        let mut pair = Pair::new();
        pair.link();
        deliver_to_both(&mut pair, entries);
        assert_eq!(pair.forks(), [Some(fork_point), Some(fork_point)]);

        pair.partition();
        deliver(&mut pair.nodes[0], EQUIVOCATOR, &late);
        pair.run(1_000);
        assert!(!pair.has_converged());

        pair.link();
        assert!(
            pair.seconds_until(60, Pair::has_converged).is_some(),
            "forked at {fork_point}"
        );
    }
}

#[test]
fn late_peer_learns_of_fork_beyond_gap() {
    let mut pair = Pair::new();
    let entries = without_trunk(1);
    deliver(&mut pair.nodes[0], EQUIVOCATOR, &entries);
    deliver(&mut pair.nodes[1], EQUIVOCATOR, &entries[..2]);
    pair.run(1_000);
    pair.link();
    assert!(
        pair.seconds_until(60, |pair| pair.forks() == [Some(5), Some(5)]
            && pair.has_converged())
            .is_some()
    );
}

/// A fork that both nodes know must not hide an earlier one on the other side of a gap.
#[test]
fn earlier_fork_below_gap_is_found() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1"]);
    let b = chain(1, root[0].hash(), &["b1"]);
    let above = [
        chain(5, UNKNOWN_PREV, &["x"]),
        chain(5, UNKNOWN_PREV, &["y"]),
    ]
    .concat();

    let mut pair = Pair::new();
    deliver(
        &mut pair.nodes[0],
        3,
        &[root.clone(), a, above.clone()].concat(),
    );
    deliver(&mut pair.nodes[1], 3, &[root, b, above].concat());
    pair.run(1_000);
    assert_eq!(pair.forks(), [Some(5), Some(5)]);

    pair.link();
    assert!(
        pair.seconds_until(60, |pair| pair.forks() == [Some(1), Some(1)]
            && pair.has_converged())
            .is_some()
    );
}

/// A peer claims a different chain and then slowly responds with our own headers. That must not delay comparisons with
/// other peers.
#[test]
fn misleading_peer_does_not_block_other_bisections() {
    let mut pair = Pair::new();
    pair.probe_delay_ms = Some(47_300);

    let trunk = chain(0, EntryHash::ZERO, &["0", "1", "2"]);
    let a = chain(3, trunk[2].hash(), &["a"]);
    let b = chain(3, trunk[2].hash(), &["b"]);
    deliver(&mut pair.nodes[0], 3, &[trunk.clone(), a].concat());
    deliver(&mut pair.nodes[1], 3, &[trunk, b].concat());
    for at in 0..2 {
        pair.nodes[at].greet(THIRD, &Frontier::default());
        pair.feed(at, conflicting_head(4));
    }

    pair.run(13_700);
    pair.link();
    assert!(
        pair.seconds_until(60, |pair| pair.forks() == [Some(3), Some(3)])
            .is_some()
    );
}

/// List requests for unforked or nonexistent logs must not create any state.
#[test]
fn list_requests_for_fake_logs_do_not_block_proofs() {
    let mut pair = Pair::new();
    pair.nodes[0].greet(THIRD, &Frontier::default());
    for number in 0..4_096_u64 {
        let log = LogId(
            [number.to_be_bytes(), [7; 8]]
                .concat()
                .try_into()
                .expect("16 bytes"),
        );
        pair.feed(0, message(THIRD, Message::WantStrayList { log }));
    }

    let entries = with_trunk(3);
    deliver(&mut pair.nodes[0], 3, &entries);
    deliver(&mut pair.nodes[1], 3, &entries[..6]);
    pair.run(1_000);
    pair.link();
    assert!(
        pair.seconds_until(60, |pair| pair.forks() == [Some(5), Some(5)]
            && pair.has_converged())
            .is_some()
    );
}

/// Strays that one peer announces but never serves must still be requested from other peers.
#[test]
fn withheld_strays_are_requested_from_other_peers() {
    let mut pair = Pair::new();
    let entries = with_trunk(3);
    deliver(&mut pair.nodes[0], 3, &entries);
    deliver(&mut pair.nodes[1], 3, &entries);
    pair.run(1_000);

    let late: Vec<CheckedEntry> = many("late", 5)
        .iter()
        .flat_map(|payload| chain(5, entries[4].hash(), &[payload.as_str()]))
        .collect();
    deliver(&mut pair.nodes[0], 3, &late);
    pair.nodes[1].greet(THIRD, &Frontier::default());

    let items = late.iter().map(|entry| (5, entry.hash())).collect();
    let trunk = Some(entries[4].hash());
    let list = StrayList {
        log: log(),
        fork_point: 5,
        trunk,
        head: EntryHash([5; 32]),
        complete: false,
        items,
    };
    let announce = |pair: &mut Pair| pair.feed(1, message(THIRD, Message::StrayList(list.clone())));
    announce(&mut pair);
    pair.link();

    for _ in 0..120 {
        if pair.has_converged() {
            return;
        }
        announce(&mut pair);
        pair.run(500);
    }

    panic!("the strays did not arrive within a minute");
}

/// Strays at the fork point are checked against the trunk again once it is complete.
#[test]
fn late_trunk_lowers_fork_point() {
    let trunk = chain(0, EntryHash::ZERO, &["0", "1", "2"]);
    let unchained = chain(2, UNKNOWN_PREV, &["x2"]);
    let orders = [
        [&trunk[0], &trunk[1], &trunk[2], &unchained[0]],
        [&trunk[2], &unchained[0], &trunk[0], &trunk[1]],
    ];
    for order in orders {
        let mut node = fresh();
        for entry in order {
            deliver(&mut node, 1, std::slice::from_ref(entry));
        }

        node.run_for(60_000);
        assert_eq!(forked(&node), Some(1));

        let mut node = node.restarted(0);
        node.greet(1, &Frontier::default());
        node.run_for(60_000);
        assert_eq!(forked(&node), Some(1), "the fork point survives a restart");
    }
}

/// The single header that a bisection loads must not resolve a pending fork check on the next entry.
#[test]
fn bisection_lookup_keeps_pending_suspect() {
    let trunk = chain(0, EntryHash::ZERO, &["0", "1", "2", "3"]);
    let other = chain(2, trunk[1].hash(), &["other 2"]);
    let mut node = fresh();
    deliver(&mut node, 1, &trunk);

    // Restart, so that the hashes of the contiguous prefix are no longer in memory.
    let mut node = node.restarted(0);
    node.greet(1, &Frontier::default());
    node.greet(THIRD, &Frontier::default());
    node.act([conflicting_head(4)]);
    let header = Some(SignedHeader::of(trunk[1].entry()));
    let mut effects = Vec::new();

    // The conflicting entry arrives while the bisection's store lookup is pending.
    node.replica.handle(
        node.now,
        message(
            THIRD,
            Message::Header {
                log: log(),
                seq: 1,
                header,
            },
        ),
        &mut effects,
    );

    let input = pushed(&node, 1, &other);
    node.replica.handle(node.now, input, &mut effects);
    node.drive(effects);
    node.run_for(30_000);
    assert_eq!(forked(&node), Some(2));
}

/// List requests achieve nothing while the store is read-only. Their backoff must not persist once it is writable.
#[test]
fn stray_sync_resumes_promptly_when_store_becomes_writable() {
    let mut pair = Pair::new();
    let entries = with_trunk(3);
    deliver(&mut pair.nodes[0], 3, &entries);
    deliver(&mut pair.nodes[1], 3, &entries);
    pair.run(1_000);
    pair.nodes[1].replica.set_writable(false);

    let late = chain(5, entries[4].hash(), &["late"]);
    deliver(&mut pair.nodes[0], 3, &late);
    pair.link();
    pair.run(300_000);
    assert!(!pair.has_converged());

    pair.nodes[1].replica.set_writable(true);
    assert!(
        pair.seconds_until(10, Pair::has_converged).is_some(),
        "the backoff was reset"
    );
}
