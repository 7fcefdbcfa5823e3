//! Tests of connection selection, including a property test of two nodes under arbitrary event orders.

use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn key(n: u8) -> NodeKey {
    NodeKey([n; 32])
}

fn new_selector(own: u8) -> ConnectionSelector {
    ConnectionSelector::new(key(own), 5 * SECOND, 2)
}

fn lost() -> DownReason {
    DownReason::Lost {
        detail: "gone".into(),
    }
}

fn close_duplicate(link: u64) -> Action {
    Action::Close(LinkId(link), CloseReason::Duplicate)
}

#[test]
fn smaller_key_selects_first_connection_and_closes_others() {
    let now = Instant::now();
    let mut smaller = new_selector(1);
    assert_eq!(
        smaller.established(now, LinkId(1), key(2), false, false),
        [Action::Open(LinkId(1))]
    );
    assert_eq!(
        smaller.established(now, LinkId(2), key(2), true, false),
        [close_duplicate(2)]
    );
    assert_eq!(smaller.ready(now, LinkId(1)), [Action::Up(LinkId(1))]);
    assert_eq!(smaller.ready(now, LinkId(1)), []);
    assert_eq!(
        smaller.established(now + SECOND, LinkId(3), key(2), false, false),
        [close_duplicate(3)]
    );
    assert_eq!(
        smaller.stream_arrived(LinkId(2), false),
        StreamDecision::reject(vec![])
    );
    assert_eq!(
        smaller.stream_arrived(LinkId(1), false),
        StreamDecision::accept(vec![])
    );
}

#[test]
fn migration_replaces_link_once() {
    let start = Instant::now();
    let mut smaller = new_selector(1);
    smaller.established(start, LinkId(1), key(2), true, false);
    smaller.ready(start, LinkId(1));

    let now = start + 5 * SECOND;
    let reason = DownReason::Migrated;
    let closed = [
        Action::Down(LinkId(1), reason.clone()),
        Action::Close(LinkId(1), CloseReason::Down(reason)),
    ];
    assert_eq!(
        smaller.migrated(now, LinkId(2), key(2)),
        [&closed[..], &[Action::Open(LinkId(2))]].concat()
    );
    assert_eq!(
        smaller.migrated(now, LinkId(3), key(2)),
        [close_duplicate(3)]
    );
}

#[test]
fn larger_key_selects_connection_with_incoming_streams() {
    let now = Instant::now();
    let mut larger = new_selector(3);
    assert_eq!(larger.established(now, LinkId(1), key(2), true, false), []);
    assert_eq!(larger.established(now, LinkId(2), key(2), false, false), []);
    assert_eq!(
        larger.stream_arrived(LinkId(2), false),
        StreamDecision::accept(vec![Action::Open(LinkId(2))])
    );
    assert_eq!(larger.ready(now, LinkId(2)), [Action::Up(LinkId(2))]);
    assert_eq!(larger.closed(LinkId(1), lost()), []);

    // The selector restarts. Its streams on a new connection replace the old link immediately.
    assert_eq!(larger.established(now, LinkId(3), key(2), false, false), []);
    let replaced = DownReason::Replaced;
    let expected = vec![
        Action::Down(LinkId(2), replaced.clone()),
        Action::Close(LinkId(2), CloseReason::Down(replaced)),
        Action::Open(LinkId(3)),
    ];
    assert_eq!(
        larger.stream_arrived(LinkId(3), false),
        StreamDecision::accept(expected)
    );
    assert_eq!(
        larger.stream_arrived(LinkId(2), false),
        StreamDecision::reject(vec![]),
        "a closed connection must not be selected again"
    );
}

#[test]
fn incoming_connection_after_dial_race_replaces_link() {
    let now = Instant::now();
    let mut smaller = new_selector(1);
    smaller.established(now, LinkId(1), key(2), true, false);
    smaller.ready(now, LinkId(1));

    let later = now + DIAL_RACE_MAX;
    assert_eq!(
        smaller.established(later, LinkId(2), key(2), true, false),
        [close_duplicate(2)]
    );

    let replaced = DownReason::Replaced;
    let expected = [
        Action::Down(LinkId(1), replaced.clone()),
        Action::Close(LinkId(1), CloseReason::Down(replaced)),
        Action::Open(LinkId(3)),
    ];
    assert_eq!(
        smaller.established(later, LinkId(3), key(2), false, false),
        expected
    );
}

#[test]
fn connection_is_closed_after_setup_timeout() {
    let now = Instant::now();
    for own in [1, 3] {
        let mut selector = new_selector(own);
        selector.established(now, LinkId(1), key(2), true, false);
        assert_eq!(selector.deadline(), Some(now + 5 * SECOND));
        assert_eq!(selector.expire(now + 4 * SECOND), []);
        assert_eq!(
            selector.expire(now + 5 * SECOND),
            [Action::Close(LinkId(1), CloseReason::SetupTimeout)]
        );
        assert_eq!(
            (selector.deadline(), selector.expire(now + 6 * SECOND)),
            (None, vec![])
        );
        assert_eq!(selector.closed(LinkId(1), lost()), []);
        assert_eq!(selector.connected(), BTreeMap::new());
    }
}

#[test]
fn link_limit_applies_to_both_roles() {
    let now = Instant::now();
    let too_many = |link| Action::Close(LinkId(link), CloseReason::TooManyLinks);
    let mut smaller = new_selector(1);
    smaller.established(now, LinkId(1), key(2), true, false);
    smaller.established(now, LinkId(2), key(3), true, false);
    assert_eq!(
        smaller.established(now, LinkId(3), key(4), true, false),
        [too_many(3)]
    );

    let mut larger = new_selector(9);
    for link in 1..=3 {
        larger.established(now, LinkId(link), key(link as u8), true, false);
    }

    larger.stream_arrived(LinkId(1), false);
    larger.stream_arrived(LinkId(2), false);
    assert_eq!(
        larger.stream_arrived(LinkId(3), false),
        StreamDecision::reject(vec![too_many(3)])
    );
}

#[test]
fn link_down_is_reported_once() {
    let now = Instant::now();
    let mut selector = new_selector(1);
    selector.established(now, LinkId(1), key(2), true, false);
    selector.ready(now, LinkId(1));
    selector.established(now, LinkId(2), key(3), true, false);

    let actions = selector.end_node(key(2), &DownReason::Cut);
    assert_eq!(
        actions,
        [
            Action::Down(LinkId(1), DownReason::Cut),
            Action::Close(LinkId(1), CloseReason::Down(DownReason::Cut))
        ]
    );
    assert_eq!(selector.closed(LinkId(1), lost()), []);
    assert_eq!(
        selector.end_node(key(3), &DownReason::Cut).len(),
        1,
        "a link in setup must not be reported as down"
    );
    assert_eq!(selector.end(LinkId(7), lost()), []);
}

/// A member can certify many nodes, all of which may dial.
#[test]
fn link_slots_are_reserved_for_configured_peers() {
    let now = Instant::now();
    for own in [1, 90] {
        let mut selector = ConnectionSelector::new(key(own), 5 * SECOND, 3);
        selector.reserve_for([key(50), key(51)].into());

        let mut is_linked = |node: u8| {
            let link = LinkId(node.into());
            let mut actions = selector.established(now, link, key(node), false, false);
            if own > node {
                actions.extend(selector.stream_arrived(link, false).actions);
            }
            actions == [Action::Open(link)]
        };
        let linked: Vec<u8> = [60, 61, 62, 50, 63, 51, 64]
            .into_iter()
            .filter(|node| is_linked(*node))
            .collect();
        assert_eq!(linked, [60, 50, 51], "own key {own}");
    }
}

/// State of one connection at each of its two ends.
#[derive(Clone, Copy, Default)]
struct Wire {
    seen: [bool; 2],
    opened: [bool; 2],
    closed: [bool; 2],
}

proptest! {
    /// Both nodes eventually select the same connection, in whatever order connections, streams and closes arrive.
    #[test]
    fn both_nodes_select_same_connection(
        dialers in proptest::collection::vec(any::<bool>(), 1..5),
        order in proptest::collection::vec(any::<(u8, u8)>(), 0..200),
    ) {
        let now = Instant::now();
        let mut ends = [new_selector(1), new_selector(2)];
        let mut wires = vec![Wire::default(); dialers.len()];
        let settle = (0..200).map(|n| (n, 0_u8)).chain((0..200).map(|n| (n, 1)));
        let rounds = order
            .into_iter()
            .chain(settle.clone().map(|(n, side)| (n as u8, side)))
            .chain(settle.map(|(n, s)| (n as u8, s)));
        for (index, what) in rounds {
            let index = usize::from(index) % wires.len();
            let (side, other) = if what % 2 == 0 { (0, 1) } else { (1, 0) };
            let link = LinkId(index as u64);
            let mut steps = Vec::new();
            if !wires[index].seen[side] {
                wires[index].seen[side] = true;
                let peer = key(other as u8 + 1);
                steps =
                    ends[side].established(now, link, peer, dialers[index] == (side == 0), false);
            } else if wires[index].closed[other] && !wires[index].closed[side] {
                wires[index].closed[side] = true;
                steps = ends[side].closed(link, lost());
            } else if wires[index].opened[other] && !wires[index].closed[side] {
                steps = ends[side].stream_arrived(link, false).actions;
            }

            for step in steps {
                match step {
                    Action::Open(link) => wires[link.0 as usize].opened[side] = true,
                    Action::Close(link, _) => wires[link.0 as usize].closed[side] = true,
                    Action::Up(_) | Action::Down(..) => {}
                }
            }
        }

        let chosen: Vec<Vec<LinkId>> = ends
            .iter()
            .map(|end| end.selected.values().copied().collect())
            .collect();
        prop_assert_eq!(&chosen[0], &chosen[1]);
        prop_assert_eq!(chosen[0].len(), 1);

        let open: Vec<usize> = (0..wires.len())
            .filter(|&n| wires[n].closed == [false, false])
            .collect();
        prop_assert_eq!(open, vec![chosen[0][0].0 as usize]);
    }
}
