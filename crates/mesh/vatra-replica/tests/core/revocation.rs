//! Key revocation: nodes converge regardless of the order in which entries and the revoking charter arrive, and entries
//! past the end are never advertised, served or requested.

use std::collections::BTreeSet;

use vatra_protocol::charter::{Charter, Revocation};
use vatra_protocol::fork::ForkProof;
use vatra_protocol::wire::{Message, Want, WantClasses};
use vatra_protocol::{CheckedEntry, EntryHash, Frontier, Head, LogId, Seq, SignedHeader};
use vatra_replica::{Effect, Event, Input, Reject};

use crate::equivocator::*;
use crate::retired_keys::in_effect;
use crate::support::*;

/// Extends `charter` with an epoch that revokes the equivocator's key after the entry `last`.
pub(crate) fn with_revocation(charter: &Charter, last: Option<&CheckedEntry>) -> Charter {
    let last_valid: Vec<_> = last
        .map(|entry| (log(), entry.header().seq, entry.hash()))
        .into_iter()
        .collect();
    next_epoch(charter, MEMBERS, |epoch| {
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key: key(EQUIVOCATOR),
            cutoff: last_valid.into_iter().collect(),
        }]
    })
}

/// An entry or charter to deliver to a node.
#[derive(Clone)]
enum Delivery<'g> {
    Entry(&'g CheckedEntry),
    Charter(&'g Charter),
}

fn apply(node: &mut Node, delivery: &Delivery<'_>) {
    match delivery {
        Delivery::Entry(entry) => drop(deliver(node, 1, std::slice::from_ref(entry))),
        Delivery::Charter(charter) => drop(node.act([Input::Charter {
            bytes: charter.encode(),
        }])),
    }
}

/// The final state of a node: the fork point, its frontier and the hashes of its valid entries.
type Verdict = (Option<u64>, Frontier, BTreeSet<EntryHash>);

/// Returns the entry with the hash `last`, and those of `entries` that its chain leads to.
fn ancestors(entries: &[CheckedEntry], mut last: Option<EntryHash>) -> BTreeSet<EntryHash> {
    let mut found = BTreeSet::new();
    while let Some(entry) = entries.iter().find(|entry| Some(entry.hash()) == last) {
        found.insert(entry.hash());
        last = Some(entry.header().prev);
    }
    found
}

fn verdict(node: &mut Node) -> Verdict {
    node.run_for(500);
    let status = node.replica.status(node.now);
    let forked = status
        .logs
        .iter()
        .find(|status| status.log == log())
        .and_then(|status| status.forked);
    (forked, node.replica.frontier(), in_effect(node))
}

/// Asserts that every permutation of `entries` and the revoking charter yields the same verdict, with and without
/// restarts.
///
/// `proof` is delivered last, as it would be by a peer that saw both conflicting entries.
fn check(
    case: &str,
    entries: &[CheckedEntry],
    last: Option<&CheckedEntry>,
    proof: Option<&ForkProof>,
) -> Verdict {
    let charter = with_revocation(fresh().replica.trust().charter(), last);
    let valid = ancestors(entries, last.map(CheckedEntry::hash));
    let mut all: Vec<Delivery<'_>> = entries.iter().map(Delivery::Entry).collect();
    all.push(Delivery::Charter(&charter));

    let mut first: Option<Verdict> = None;
    for order in permutations(all.len()) {
        for restart in [false, true] {
            let mut node = fresh();
            for (number, index) in order.iter().enumerate() {
                apply(&mut node, &all[*index]);
                if restart && number == order.len() / 2 {
                    node = node.restarted(0);
                    node.greet(1, &Frontier::default());
                }
            }

            // Redeliver everything, because some entries may have been dropped during a fork check.
            for delivery in &all {
                apply(&mut node, delivery);
            }

            if let Some(proof) = proof {
                node.act([message(1, Message::Fork(Box::new(proof.clone())))]);
                for delivery in &all {
                    apply(&mut node, delivery);
                }
            }

            let found = verdict(&mut node);
            let expected = first.get_or_insert_with(|| found.clone());
            assert_eq!(found, *expected, "{case}: {order:?}, restart {restart}");
            assert_eq!(
                found.2, valid,
                "{case}: {order:?}: exactly the valid entries are in effect"
            );

            if restart {
                let mut node = node.restarted(0);
                assert_eq!(
                    verdict(&mut node),
                    *expected,
                    "{case}: {order:?}: the verdict survives a restart"
                );
            }
        }
    }

    first.expect("there is at least one permutation")
}

fn frontier_at(entry: &CheckedEntry) -> Frontier {
    Frontier(
        [(
            log(),
            Head {
                height: entry.header().seq.0 + 1,
                head: entry.hash(),
            },
        )]
        .into(),
    )
}

#[test]
#[ignore = "slow"]
fn revoked_log_ends_at_last_valid_entry_in_any_order() {
    let entries = chain(0, EntryHash::ZERO, &["open", "before", "last", "after"]);
    assert_eq!(
        check("ends in the middle", &entries, Some(&entries[1]), None).1,
        frontier_at(&entries[1])
    );
    assert_eq!(
        check("ends at the first entry", &entries, Some(&entries[0]), None).1,
        frontier_at(&entries[0])
    );
    assert_eq!(
        check("ends at the last entry", &entries, Some(&entries[3]), None).1,
        frontier_at(&entries[3])
    );
    assert_eq!(
        check("no valid entry", &entries, None, None).1,
        Frontier::default()
    );
}

#[test]
#[ignore = "slow"]
fn fork_below_revocation_keeps_the_branch_of_the_named_entry() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1", "a2"]);
    let b = chain(1, root[0].hash(), &["b1", "b2"]);
    let entries = [root.clone(), a.clone(), b].concat();
    let (forked, _, stored) = check(
        "last valid entry is on a branch",
        &entries,
        Some(&a[1]),
        None,
    );
    assert_eq!((forked, stored.len()), (Some(1), 3));
}

/// Nodes that know of the revocation reject the conflicting entry. A node that stored it earlier proves the fork to the
/// others.
#[test]
#[ignore = "slow"]
fn named_entry_wins_conflict_at_last_valid_seq() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1", "a2"]);
    let b = chain(1, root[0].hash(), &["b1"]);
    let entries = [root.clone(), a.clone(), b.clone()].concat();
    let descriptor = {
        let mut node = fresh();
        deliver(&mut node, 1, &root);
        node.replica
            .descriptor(&log())
            .expect("log is registered")
            .clone()
    };

    let header = |entry: &CheckedEntry| SignedHeader::of(entry.entry());
    let proof = ForkProof::new(descriptor, header(&a[0]), header(&b[0]));
    let (forked, _, stored) = check(
        "conflict at the last valid entry",
        &entries,
        Some(&a[0]),
        Some(&proof),
    );
    assert_eq!(forked, Some(1));
    assert_eq!(stored.len(), 2);
}

#[test]
fn named_entry_does_not_overwrite_conflicting_entry() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1"]);
    let b = chain(1, root[0].hash(), &["b1", "b2"]);
    let mut node = fresh();
    deliver(&mut node, 1, &root);
    deliver(&mut node, 1, &b);

    let charter = with_revocation(node.replica.trust().charter(), Some(&a[0]));
    node.act([Input::Charter {
        bytes: charter.encode(),
    }]);
    assert_eq!(
        node.height(log()),
        1,
        "the stored entry 1 is not the one that the revocation names"
    );

    deliver(&mut node, 1, &a);
    node.run_for(500);

    let stored = node.stored();
    assert!(
        b.iter().all(|entry| stored.contains(&entry.hash())),
        "the conflicting entries are kept as evidence"
    );
    assert!(
        stored.contains(&a[0].hash()),
        "the named entry is stored too"
    );
}

#[test]
#[ignore = "slow"]
fn fork_past_revocation_is_ignored() {
    let trunk = chain(0, EntryHash::ZERO, &["t0", "t1"]);
    let a = chain(2, trunk[1].hash(), &["a2"]);
    let b = chain(2, trunk[1].hash(), &["b2"]);
    let entries = [trunk.clone(), a, b].concat();
    let (forked, frontier, _) = check("fork past the end", &entries, Some(&trunk[0]), None);
    assert_eq!(forked, None);
    assert_eq!(frontier, frontier_at(&trunk[0]));

    let (forked, frontier, _) = check("fork at the end", &entries, Some(&trunk[1]), None);
    assert_eq!(forked, None);
    assert_eq!(frontier, frontier_at(&trunk[1]));
}

/// No node has the named entry. The stored entry at its sequence number has no effect, and the named one is not
/// requested endlessly.
#[test]
fn missing_named_entry_ends_log_at_its_predecessor() {
    let entries = chain(0, EntryHash::ZERO, &["open", "one", "two"]);
    let named = chain(1, entries[0].hash(), &["unseen"]);
    let mut node = fresh();
    deliver(&mut node, 1, &entries);

    let charter = with_revocation(node.replica.trust().charter(), Some(&named[0]));
    node.act([Input::Charter {
        bytes: charter.encode(),
    }]);
    assert_eq!(node.replica.frontier(), frontier_at(&entries[0]));
    assert_eq!(
        wants(&node.run_for(60_000)),
        vec![],
        "no peer claims to have the named entry"
    );
    assert_eq!(node.restarted(0).tick_after(1).len(), 0);
}

#[test]
fn entries_past_revocation_are_not_served_or_counted_as_lag() {
    let entries = chain(0, EntryHash::ZERO, &["open", "one", "two", "three"]);
    let mut node = fresh();
    deliver(&mut node, 1, &entries);
    node.act([have(1, log(), 9)]);

    let charter = with_revocation(node.replica.trust().charter(), Some(&entries[1]));
    let effects = node.act([Input::Charter {
        bytes: charter.encode(),
    }]);
    assert!(
        !events(&effects)
            .iter()
            .any(|event| matches!(event, Event::Rejected { .. }))
    );

    let want = Want {
        request: 7,
        log: log(),
        from: 0,
        to: 9,
        classes: WantClasses::All,
        budget: 1 << 20,
    };
    let effects = node.act([message(1, Message::Want(want))]);
    let served: Vec<(u64, u64)> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Serve { want, .. } => Some((want.from, want.to)),
            _ => None,
        })
        .collect();
    assert_eq!(served, vec![(0, 2)]);

    let lag = node.replica.status(node.now).behind[&code(EQUIVOCATOR)];
    assert_eq!(
        lag.entries, 0,
        "entries past the end do not count as missing"
    );
    assert_eq!(wants(&node.run_for(30_000)), vec![]);
    assert_eq!(
        node.entries.len(),
        4,
        "entries past the end stay on disk as evidence"
    );

    // The entries are rejected if they arrive again.
    let redelivered = deliver(&mut node, 1, &entries[2..]);
    let is_rejected = |event: &Event| {
        matches!(
            event,
            Event::Rejected {
                reject: Reject::NotEntitled { .. },
                ..
            }
        )
    };
    assert_eq!(
        events(&redelivered)
            .iter()
            .filter(|event| is_rejected(event))
            .count(),
        2
    );
}

/// The charter arrives while a batch is in flight. Its invalidated entries reach the disk, but must not be sent to
/// peers.
#[test]
fn in_flight_entries_past_revocation_are_not_pushed() {
    let entries = chain(0, EntryHash::ZERO, &["open", "one", "two", "three"]);
    let mut node = fresh();
    node.greet(2, &Frontier::default());

    let charter = with_revocation(node.replica.trust().charter(), Some(&entries[1]));
    let mut effects = Vec::new();
    node.replica
        .handle(node.now, pushed(&node, 1, &entries[..3]), &mut effects);
    node.replica.flush(node.now, &mut effects);
    node.replica
        .handle(node.now, pushed(&node, 1, &entries[3..]), &mut effects);
    node.replica.handle(
        node.now,
        Input::Charter {
            bytes: charter.encode(),
        },
        &mut effects,
    );

    let effects_before = effects.len();
    let effects = node.drive(effects);
    assert!(effects_before > 0);

    let pushed: Vec<Seq> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Push { entries, .. } => Some(entries.iter().map(|entry| entry.header().seq)),
            _ => None,
        })
        .flatten()
        .collect();
    assert!(pushed.iter().all(|seq| seq.0 < 2), "{pushed:?}");

    node.run_for(500);
    assert_eq!(node.replica.frontier(), frontier_at(&entries[1]));
    assert_eq!(
        node.entries.keys().map(|(_, seq)| *seq).collect::<Vec<_>>(),
        vec![0, 1, 2],
        "entry 3 was only staged, so it is dropped"
    );
}

/// Of several revocations of one key, the one with the lowest end applies.
#[test]
fn later_epoch_can_only_lower_revocation_end() {
    let entries = chain(0, EntryHash::ZERO, &["open", "one", "two", "three"]);
    let mut node = fresh();
    deliver(&mut node, 1, &entries);

    let second = with_revocation(node.replica.trust().charter(), Some(&entries[2]));
    let third = with_revocation(&second, Some(&entries[1]));
    let fourth = next_epoch(
        &with_revocation(&third, Some(&entries[3])),
        MEMBERS,
        |epoch| epoch.revocations.clear(),
    );
    for (charter, end) in [(&second, 2), (&third, 1), (&fourth, 1)] {
        node.act([Input::Charter {
            bytes: charter.encode(),
        }]);
        assert_eq!(node.replica.frontier(), frontier_at(&entries[end]));
    }

    assert!(
        node.replica.trust().node(&key(EQUIVOCATOR)).is_none(),
        "the key stays revoked"
    );

    let mut late = fresh();
    late.act([Input::Charter {
        bytes: fourth.encode(),
    }]);
    deliver(&mut late, 1, &entries);
    assert_eq!(late.replica.frontier(), node.replica.frontier());

    let unknown = LogId([3; 16]);
    assert_eq!(
        fourth
            .log_end(writer_of(EQUIVOCATOR), &unknown)
            .map(|end| end.height()),
        Some(0),
        "a log that no revocation names has no valid entry"
    );
    assert_eq!(fourth.log_end(writer_of(1), &log()), None);
}

/// An invalid entry that is only staged when the charter arrives is dropped, and never reaches the disk.
#[test]
fn revocation_in_same_round_keeps_durable_entries() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1", "a2"]);
    let b = chain(1, root[0].hash(), &["b1", "b2"]);
    for (named, pushed_with) in [
        (&a[0], &b[..1]),
        (&a[1], &b[..]),
        (&a[0], &a[..]),
        (&a[1], &a[..1]),
    ] {
        let mut node = fresh();
        deliver(&mut node, 1, &root);

        let charter = with_revocation(node.replica.trust().charter(), Some(named));
        let input = pushed(&node, 1, pushed_with);
        node.act([
            input,
            Input::Charter {
                bytes: charter.encode(),
            },
        ]);
        node.run_for(500);
        assert!(
            node.replica.frontier().head(&log()).height > 0,
            "the remaining entries are advertised"
        );

        deliver(&mut node, 1, &a);
        node.run_for(500);
        assert!(node.stored().contains(&named.hash()));
        assert_eq!(
            node.restarted(0).replica.head(&log()).height,
            node.replica.head(&log()).height
        );
    }
}

/// A conflicting entry beyond a gap is evidence, and the named entry must not overwrite it.
#[test]
fn conflicting_entry_beyond_gap_is_kept() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1"]);
    let b = chain(1, root[0].hash(), &["b1"]);
    for restart in [false, true] {
        let mut node = fresh();
        deliver(&mut node, 1, &b);
        let charter = with_revocation(node.replica.trust().charter(), Some(&a[0]));
        node.act([Input::Charter {
            bytes: charter.encode(),
        }]);
        if restart {
            node = node.restarted(0);
            node.greet(1, &Frontier::default());
        }

        deliver(&mut node, 1, &[root.clone(), a.clone()].concat());
        node.run_for(1_000);
        deliver(&mut node, 1, &a);
        node.run_for(1_000);
        assert!(
            node.stored().contains(&a[0].hash()) && node.stored().contains(&b[0].hash()),
            "restart {restart}"
        );
    }
}

/// The entries before the corrupt one are still advertised, and it is fetched again.
#[test]
fn corrupt_last_valid_entry_is_refetched() {
    let entries = chain(0, EntryHash::ZERO, &["open", "one", "two", "three"]);
    let mut node = fresh();
    deliver(&mut node, 1, &entries);
    node.entries.remove(&(log(), 2));

    let charter = with_revocation(node.replica.trust().charter(), Some(&entries[2]));
    node.act([Input::Charter {
        bytes: charter.encode(),
    }]);
    assert_eq!(node.replica.frontier(), frontier_at(&entries[1]));

    let emitted = node.act([have(1, log(), 3)]);
    let emitted: Vec<_> = emitted.into_iter().chain(node.run_for(5_000)).collect();
    assert!(
        wants(&emitted)
            .iter()
            .any(|(_, want)| (want.from, want.to) == (2, 3)),
        "{:?}",
        wants(&emitted)
    );

    deliver(&mut node, 1, &entries[2..3]);
    assert_eq!(node.replica.frontier(), frontier_at(&entries[2]));
}

/// The conflicting entry and the charter arrive in one round, so the entry never reaches the disk and causes no
/// conflict.
#[test]
fn staged_conflicting_entry_is_discarded() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1"]);
    let b = chain(1, root[0].hash(), &["b1"]);
    let mut node = fresh();
    let charter = with_revocation(node.replica.trust().charter(), Some(&a[0]));
    let input = pushed(&node, 1, &b);
    node.act([
        input,
        Input::Charter {
            bytes: charter.encode(),
        },
    ]);
    deliver(&mut node, 1, &[root, a.clone()].concat());
    assert_eq!(node.replica.frontier(), frontier_at(&a[0]));
}

mod trees {
    use proptest::prelude::*;

    use super::*;

    /// One test step. The numbers in a round index the entries, followed by the charters.
    #[derive(Clone, Debug)]
    enum Step {
        Round(Vec<usize>),
        FailedRound(Vec<usize>),
        Restart,
    }

    fn step() -> impl Strategy<Value = Step> {
        let round = || prop::collection::vec(0..12_usize, 1..4);
        prop_oneof![6 => round().prop_map(Step::Round), 1 => round().prop_map(Step::FailedRound), 1 => Just(Step::Restart)]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

        /// Delivers three branches and one or two revocations in random rounds, with failed writes and restarts.
        #[test]
        #[ignore = "slow"]
        fn random_delivery_with_revocations_converges(
            steps in prop::collection::vec(prop::collection::vec(step(), 1..10), 2..4),
            ends in prop::collection::vec(prop::option::weighted(0.9, 0..10_usize), 1..3),
        ) {
            let root = chain(0, EntryHash::ZERO, &["root"]);
            let a = chain(1, root[0].hash(), &["a1", "a2", "a3", "a4"]);
            let b = chain(1, root[0].hash(), &["b1", "b2", "b3"]);
            let c = chain(3, a[1].hash(), &["c3", "c4"]);
            let all = [root, a, b, c].concat();
            let mut charters: Vec<Charter> = vec![fresh().replica.trust().charter().clone()];
            for end in ends {
                charters.push(with_revocation(
                    &charters[charters.len() - 1],
                    end.map(|end| &all[end]),
                ));
            }

            let newest = charters[charters.len() - 1].clone();
            let charters = &charters[1..];
            let end = newest
                .log_end(writer_of(EQUIVOCATOR), &log())
                .expect("key is revoked");
            let valid = ancestors(&all, end.last().map(|(_, hash)| hash));

            let proof = {
                let mut node = fresh();
                deliver(&mut node, 1, &all[..1]);
                let header = |entry: &CheckedEntry| SignedHeader::of(entry.entry());
                ForkProof::new(
                    node.replica
                        .descriptor(&log())
                        .expect("log is registered")
                        .clone(),
                    header(&all[1]),
                    header(&all[5]),
                )
            };

            let mut first: Option<Verdict> = None;
            for steps in steps {
                let mut node = fresh();
                let inputs = |node: &Node, numbers: &[usize]| -> Vec<Input> {
                    numbers
                        .iter()
                        .map(|number| match all.get(*number) {
                            Some(entry) => pushed(node, 1, std::slice::from_ref(entry)),
                            None => Input::Charter {
                                bytes: charters[(number - all.len()) % charters.len()].encode(),
                            },
                        })
                        .collect()
                };

                for step in steps {
                    match step {
                        Step::Round(numbers) => drop(node.act(inputs(&node, &numbers))),
                        Step::FailedRound(numbers) => {
                            node.writes_fail = true;
                            node.act(inputs(&node, &numbers));
                            node.writes_fail = false;
                            node.run_for(2_000);
                        }
                        Step::Restart => {
                            node = node.restarted(0);
                            node.greet(1, &Frontier::default());
                        }
                    }
                }

                // Finally deliver everything several times, because entries may be dropped during fork checks.
                node.act([Input::Charter {
                    bytes: newest.encode(),
                }]);

                for _ in 0..4 {
                    for entry in &all {
                        deliver(&mut node, 1, std::slice::from_ref(entry));
                    }
                    node.act([message(1, Message::Fork(Box::new(proof.clone())))]);
                    node.run_for(500);
                }

                let found = verdict(&mut node);
                prop_assert_eq!(&found.2, &valid, "exactly the valid entries are in effect");
                let expected = first.get_or_insert_with(|| found.clone());
                prop_assert_eq!(&found, &*expected);

                let mut restarted = node.restarted(0);
                prop_assert_eq!(
                    verdict(&mut restarted),
                    found,
                    "the verdict survives a restart"
                );
            }
        }
    }
}

pub(crate) fn writer_of(node: u8) -> vatra_protocol::charter::Writer {
    vatra_protocol::charter::Writer {
        member: code(node),
        key: key(node),
        term: 0,
    }
}
