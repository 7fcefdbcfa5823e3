//! Fork detection: nodes converge regardless of the order in which conflicting entries arrive.

use std::collections::BTreeSet;

use proptest::prelude::*;
use vatra_protocol::wire::{FrontierDigest, Message};
use vatra_protocol::{CheckedEntry, Class, EntryHash, Frontier};
use vatra_replica::{Effect, Event, IncarnationReason, Input};

use crate::equivocator::*;
use crate::support::*;

const GARBAGE: EntryHash = EntryHash([0xaa; 32]);

/// The final state of a node: the fork point, its frontier and the hashes of its stored entries.
type Verdict = (Option<u64>, Frontier, BTreeSet<EntryHash>);

fn verdict(node: &mut Node) -> Verdict {
    node.run_for(500);
    let status = node.replica.status(node.now);
    let forked = status
        .logs
        .iter()
        .find(|status| status.log == log())
        .and_then(|status| status.forked);
    (forked, node.replica.frontier(), node.stored())
}

/// Asserts that every permutation of `entries` yields the same verdict when delivered one at a time.
///
/// Some permutations are also delivered in pairs, all at once, and with restarts in the middle and at the end.
fn check(case: &str, entries: &[CheckedEntry], fork_point: Option<u64>) {
    let mut first: Option<Verdict> = None;
    for order in permutations(entries.len()) {
        let ordered: Vec<CheckedEntry> =
            order.iter().map(|index| entries[*index].clone()).collect();
        let thorough = [(2, false), (ordered.len(), false), (1, true)];
        let extra = &thorough[..if order[0] == 0 || entries.len() < 4 {
            3
        } else {
            0
        }];
        for (step, restart) in [(1, false)].iter().chain(extra).copied() {
            let mut node = fresh();
            for (number, group) in ordered.chunks(step).enumerate() {
                deliver(&mut node, 1, group);
                if restart && number == ordered.len() / 2 {
                    node = node.restarted(0);
                    node.greet(1, &Frontier::default());
                }
            }

            // Redeliver the entries, because some may have been dropped during a fork check.
            deliver(&mut node, 1, &ordered);
            let found = verdict(&mut node);
            assert_eq!(
                found.0, fork_point,
                "{case}: {order:?} by {step}, restart {restart}"
            );

            let expected = first.get_or_insert_with(|| found.clone());
            assert_eq!(
                found, *expected,
                "{case}: {order:?} by {step}, restart {restart}"
            );
            assert_eq!(
                found.2.len(),
                entries.len(),
                "{case}: {order:?}: all entries are stored"
            );

            if !extra.is_empty() {
                let mut node = node.restarted(0);
                assert_eq!(
                    verdict(&mut node),
                    *expected,
                    "{case}: {order:?}: the verdict survives a restart"
                );
            }
        }
    }
}

#[test]
fn branches_fork_at_divergence_in_any_order() {
    let root = chain(0, EntryHash::ZERO, &["root"]);
    let a = chain(1, root[0].hash(), &["a1", "a2"]);
    let b = chain(1, root[0].hash(), &["b1", "b2"]);
    check("no fork", &[root.clone(), a.clone()].concat(), None);
    check(
        "two branches",
        &[root.clone(), a.clone(), b.clone()].concat(),
        Some(1),
    );
    check(
        "a short branch",
        &[root.clone(), a.clone(), b[..1].to_vec()].concat(),
        Some(1),
    );

    let c = chain(1, root[0].hash(), &["c1"]);
    check(
        "three branches",
        &[root, a[..1].to_vec(), b, c].concat(),
        Some(1),
    );
}

#[test]
fn log_can_fork_at_first_entry() {
    let a = chain(0, EntryHash::ZERO, &["a0", "a1"]);
    let b = chain(0, EntryHash::ZERO, &["b0", "b1"]);
    check("two first entries", &[a, b].concat(), Some(0));
}

#[test]
fn unchained_entry_forks_log_at_its_predecessor() {
    let trunk = chain(0, EntryHash::ZERO, &["0", "1", "2"]);
    let unchained = chain(3, GARBAGE, &["x3"]);
    check(
        "unchained entry after the head",
        &[trunk.clone(), unchained].concat(),
        Some(2),
    );

    let early = chain(1, GARBAGE, &["x1", "x2"]);
    check(
        "unchained entry after entry 0",
        &[trunk[..2].to_vec(), early].concat(),
        Some(0),
    );

    let doubled = chain(2, GARBAGE, &["x2"]);
    check(
        "conflicting entry that is also unchained",
        &[trunk, doubled].concat(),
        Some(1),
    );
}

#[test]
fn fork_proof_ends_log_without_affecting_others() {
    let root = chain(0, EntryHash::ZERO, &["root", "one"]);
    let a = chain(2, root[1].hash(), &["a2", "a3"]);
    let b = chain(2, root[1].hash(), &["b2"]);
    let mut witness = Node::new(0);
    witness.greet(1, &Frontier::default());
    deliver(&mut witness, 1, &[root.clone(), a.clone(), b].concat());
    witness.run_for(1_000);
    assert_eq!(verdict(&mut witness).0, Some(2));

    let proof = witness.forks[&log()].proof.clone();
    let mut node = Node::new(2);
    node.greet(1, &Frontier::default());
    deliver(&mut node, 1, &[root, a].concat());
    assert_eq!(node.height(log()), 4);

    let effects = node.act([message(1, Message::Fork(Box::new(proof.clone())))]);
    assert!(events(&effects).contains(&Event::Forked { log: log(), seq: 2 }));
    assert_eq!(verdict(&mut node).0, Some(2));
    assert_eq!(node.height(log()), 2);
    assert_eq!(node.stored().len(), 4);
    assert_eq!(
        published(&node.publish(Class::Flash, 1)),
        1,
        "other logs are unaffected"
    );

    // A repeated proof and an invalid proof both change nothing.
    let before = verdict(&mut node);
    let mut forged = proof.clone();
    forged.second.signature[5] ^= 1;

    let twice = vatra_protocol::ForkProof {
        second: proof.first,
        ..proof.clone()
    };
    for nothing in [proof, twice] {
        let effects = node.act([message(1, Message::Fork(Box::new(nothing)))]);
        assert!(
            !events(&effects)
                .iter()
                .any(|event| matches!(event, Event::Forked { .. }))
        );
    }

    assert_eq!(verdict(&mut node), before);
    let mut fresh = Node::new(3);
    fresh.greet(1, &Frontier::default());

    let effects = fresh.act([message(1, Message::Fork(Box::new(forged)))]);
    assert!(
        events(&effects)
            .iter()
            .any(|event| matches!(event, Event::Rejected { .. })),
        "a forged proof is rejected"
    );
    assert_eq!(verdict(&mut fresh).0, None);
}

#[test]
fn fork_of_own_log_starts_new_incarnation() {
    let mut owner = Node::new(0);
    owner.greet(1, &Frontier::default());
    owner.publish(Class::Routine, 3);
    let old = owner.replica.own_log();

    // A clone of the same store writes different entries at the same sequence numbers.
    let mut twin = Node::new(0);
    twin.greet(1, &Frontier::default());
    twin.publish(Class::Priority, 3);
    assert_eq!(twin.replica.own_log(), old);

    let input = twin.sent(&owner, 1, None, &[(old, 1), (old, 2), (old, 3)]);
    let effects = owner.act([input]);
    assert!(
        events(&effects)
            .iter()
            .any(|event| matches!(event, Event::NewIncarnation { .. }))
    );

    owner.run_for(500);
    assert_ne!(owner.replica.own_log(), old);
    assert_eq!(published(&owner.publish(Class::Flash, 1)), 1);

    let stored = owner.stored();
    assert!(
        twin.stored()
            .iter()
            .all(|entry| stored.contains(entry) || *entry == twin.entries[&(old, 0)].hash())
    );
}

#[test]
fn unconfirmed_start_writes_to_new_incarnation() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 2);
    let old = node.replica.own_log();
    let publish = |token| Input::Publish {
        readers: None,
        token,
        class: Class::Flash,
        changes: vec![b"x".to_vec()],
    };

    let mut alone = node.restarted(0);
    assert_eq!(
        published(&alone.act([publish(1)])),
        0,
        "the write waits for confirmation"
    );

    let effects = alone.run_for(500);
    assert_eq!(
        published(&effects),
        1,
        "the write proceeds after the confirmation timeout"
    );

    let is_unconfirmed = |event: &Event| {
        matches!(
            event,
            Event::NewIncarnation {
                reason: IncarnationReason::Unconfirmed,
                ..
            }
        )
    };
    assert!(events(&effects).iter().any(is_unconfirmed), "{effects:?}");
    assert_ne!(alone.replica.own_log(), old);

    let mut linked = node.restarted(0);
    assert_eq!(published(&linked.act([publish(1)])), 0);
    let frontier = node.replica.frontier();
    let output = linked.greet(1, &frontier);
    assert_eq!(
        published(&output),
        1,
        "a peer with the same frontier confirms the log"
    );
    assert_eq!(linked.replica.own_log(), old);
}

#[test]
fn restart_before_first_entry_needs_confirmation() {
    let node = Node::new(0);
    let log = node.replica.own_log();
    let publish = |token| Input::Publish {
        readers: None,
        token,
        class: Class::Flash,
        changes: vec![b"x".to_vec()],
    };
    assert_eq!(
        published(&Node::new(0).act([publish(1)])),
        1,
        "a new incarnation needs no confirmation"
    );

    let mut alone = node.restarted(0);
    assert_eq!(
        published(&alone.act([publish(1)])),
        0,
        "the write waits for confirmation"
    );

    let effects = alone.run_for(500);
    assert_eq!(
        published(&effects),
        1,
        "the write proceeds after the confirmation timeout"
    );

    let is_unconfirmed = |event: &Event| {
        matches!(
            event,
            Event::NewIncarnation {
                reason: IncarnationReason::Unconfirmed,
                ..
            }
        )
    };
    assert!(events(&effects).iter().any(is_unconfirmed), "{effects:?}");
    assert_ne!(
        alone.replica.own_log(),
        log,
        "entry 0 of the old log may exist elsewhere"
    );

    let mut linked = node.restarted(0);
    assert_eq!(published(&linked.act([publish(1)])), 0);
    let output = linked.greet(1, &Frontier::default());
    assert_eq!(
        published(&output),
        1,
        "a peer without entries of the log confirms it"
    );
    assert_eq!(linked.replica.own_log(), log);
}

#[test]
fn false_height_claims_start_only_one_incarnation() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.publish(Class::Routine, 1);

    let mut incarnations = BTreeSet::from([node.replica.own_log()]);
    for round in 1..20 {
        let own = node.replica.own_log();
        node.act([have(1, own, 1_000 * round)]);
        node.publish(Class::Routine, 1);
        node.run_for(1_000);
        incarnations.insert(node.replica.own_log());
    }

    assert_eq!(
        incarnations.len(),
        2,
        "an unproven height is trusted only once"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Delivers a random tree of branches in random orders and batch sizes.
    #[test]
    fn random_branch_trees_converge(
        shape in prop::collection::vec((0..6_usize, any::<bool>()), 1..9),
        orders in prop::collection::vec(any::<u64>(), 3),
    ) {
        let mut entries = vec![entry(0, EntryHash::ZERO, "root")];
        for (number, (parent, is_unchained)) in shape.iter().enumerate() {
            let parent = &entries[parent % entries.len()];
            let seq = parent.header().seq.0 + 1;
            let prev = if *is_unchained && number % 4 == 3 {
                GARBAGE
            } else {
                parent.hash()
            };
            entries.push(entry(seq, prev, &format!("{number}")));
        }

        let mut first: Option<Verdict> = None;
        for order in orders {
            let mut shuffled = entries.clone();
            let mut rng = vatra_replica::SeededRng::new([order as u8; 32]);
            for end in (1..shuffled.len()).rev() {
                shuffled.swap(end, rng.below(end as u64 + 1) as usize);
            }

            let mut node = fresh();
            let step = 1 + (order % 3) as usize;
            for group in shuffled.chunks(step) {
                deliver(&mut node, 1, group);
            }

            deliver(&mut node, 1, &shuffled);
            let found = verdict(&mut node);
            let expected = first.get_or_insert_with(|| found.clone());
            prop_assert_eq!(&found, &*expected);
        }
    }
}

#[test]
fn new_incarnation_is_advertised_promptly() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    node.run_for(5_000);

    let effects = node.act([have(1, node.replica.own_log(), 7)]);
    let opened = events(&effects)
        .into_iter()
        .find_map(|event| match event {
            Event::NewIncarnation { incarnation, .. } => Some(incarnation),
            _ => None,
        })
        .expect("a higher height for our log starts an incarnation");

    // Peers ignore the pulses of an incarnation until a beacon has announced it.
    let sent = beacons(&effects)
        .into_iter()
        .chain(beacons(&node.run_for(3_000)));
    let incarnations: Vec<_> = sent
        .map(|(_, signed)| signed.beacon().expect("valid").incarnation)
        .collect();
    assert_eq!(incarnations, [opened]);
}

#[test]
fn peer_without_forked_log_receives_proof() {
    let a = chain(0, EntryHash::ZERO, &["a0", "a1"]);
    let b = chain(0, EntryHash::ZERO, &["b0"]);
    let mut node = fresh();
    deliver(&mut node, 1, &[a, b].concat());
    assert_eq!(verdict(&mut node).0, Some(0));

    let proofs = |effects: &[Effect]| {
        let to = effects.iter().filter_map(|effect| match effect {
            Effect::Send {
                peer,
                message: Message::Fork(_),
            } => Some(*peer),
            _ => None,
        });
        to.collect::<Vec<_>>()
    };

    // The peer has no entries of the log, so its frontier does not list it.
    let mut effects = node.greet(2, &Frontier::default());
    let heads = vec![];
    effects.extend(node.act([message(
        2,
        Message::Frontier(FrontierDigest {
            complete: true,
            heads,
        }),
    )]));
    assert_eq!(proofs(&effects), [key(2)]);
}

/// Pruning relies on peers' heights. Counting the height of a different chain would prune that chain's entries.
#[test]
fn heights_of_omits_log_with_conflicting_head() {
    let mut node = Node::new(0);
    let log = node.replica.own_log();
    node.publish(Class::Routine, 2);

    let ours = node.replica.head(&log);
    for (peer, head) in [(1, ours.head), (2, GARBAGE)] {
        node.greet(peer, &Frontier::default());
        let heads = vec![(log, ours.height, head)];
        node.act([message(
            peer,
            Message::Frontier(FrontierDigest {
                complete: true,
                heads,
            }),
        )]);
    }

    assert_eq!(
        [1, 2].map(|peer| node.replica.heights_of(&key(peer)).get(&log).copied()),
        [Some(3), None]
    );
}
