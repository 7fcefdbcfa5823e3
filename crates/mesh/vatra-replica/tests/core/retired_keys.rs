//! Entries that a retired key signs below its cutoff (docs/design/trust.md).

use std::collections::BTreeSet;

use vatra_protocol::charter::Revocation;
use vatra_protocol::erasure::{Pruned, Statement};
use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::wire::{Message, StrayList};
use vatra_protocol::{
    ChangeId, CheckedEntry, Entry, EntryDraft, EntryHash, ForkProof, Frontier, Seq, SignedHeader,
};
use vatra_replica::branches::RefusedBranch;
use vatra_replica::{Effect, Event, Input, LogStatus};

use crate::equivocator::*;
use crate::pair::Pair;
use crate::revocation::{with_revocation, writer_of};
use crate::support::*;

fn genuine_log(length: usize) -> Vec<CheckedEntry> {
    chain(0, EntryHash::ZERO, &vec!["genuine"; length])
}

/// Returns a branch of `length` entries that replaces the one with the number `seq`.
fn forge(genuine: &[CheckedEntry], seq: usize, length: usize) -> Vec<CheckedEntry> {
    chain(
        seq as u64,
        genuine[seq].header().prev,
        &vec!["forged"; length],
    )
}

fn revocation(node: &Node, genuine: &[CheckedEntry]) -> Input {
    let charter = with_revocation(node.replica.trust().charter(), genuine.last());
    Input::Charter {
        bytes: charter.encode(),
    }
}

/// Returns a node that has `genuine` and its cutoff.
fn complete_node(genuine: &[CheckedEntry]) -> Node {
    let mut node = fresh();
    deliver(&mut node, 1, genuine);
    node.act([revocation(&node, genuine)]);
    node
}

fn restarted(node: &Node) -> Node {
    let mut node = node.restarted(0);
    node.greet(1, &Frontier::default());
    node
}

fn status(node: &Node) -> LogStatus {
    let mut logs = node.replica.status(node.now).logs.into_iter();
    logs.find(|it| it.log == log()).expect("the log is known")
}

fn hashes(entries: &[CheckedEntry]) -> BTreeSet<EntryHash> {
    entries.iter().map(CheckedEntry::hash).collect()
}

/// Returns the stored entries that the cutoff and the stored local pins leave in effect.
pub(crate) fn in_effect(node: &Node) -> BTreeSet<EntryHash> {
    let charter = node.replica.trust().charter();
    let cutoff = charter.log_end(writer_of(EQUIVOCATOR), &log());
    let pinned = node.local_pins.get(&log()).map(|pins| pins.end.clone());
    let end = pinned.or(cutoff).expect("the key is revoked");

    let stored = node.entries.values().chain(node.strays.values());
    stored
        .filter(|entry| end.covers(entry.header().seq, entry.hash()))
        .map(|entry| entry.hash())
        .collect()
}

fn rejections(effects: &[Effect]) -> usize {
    let events = events(effects).into_iter();
    events
        .filter(|it| matches!(it, Event::Rejected { .. }))
        .count()
}

fn proof(genuine: &CheckedEntry, forged: &CheckedEntry) -> Input {
    let proof = ForkProof::new(
        descriptor(&certificate(EQUIVOCATOR), 77),
        SignedHeader::of(genuine.entry()),
        SignedHeader::of(forged.entry()),
    );
    message(1, Message::Fork(Box::new(proof)))
}

#[test]
fn complete_node_records_the_fork_but_stores_and_requests_no_forgery() {
    let genuine = genuine_log(6);
    let forged = forge(&genuine, 2, 2);
    let mut node = complete_node(&genuine);

    for _ in 0..2 {
        deliver(&mut node, 1, &forged);
        assert_eq!(node.stored(), hashes(&genuine));

        let refused = RefusedBranch {
            seq: 2,
            is_proven: true,
        };
        assert_eq!(status(&node).refused_branch, Some(refused));
        node = restarted(&node);
    }

    // An older version lists the forgery as a stray.
    let list = StrayList {
        log: log(),
        fork_point: 2,
        trunk: None,
        head: EntryHash([1; 32]),
        complete: true,
        items: Vec::from_iter(forged.iter().map(|it| (it.header().seq.0, it.hash()))),
    };
    let effects = node.act([message(1, Message::StrayList(list))]);
    let is_request = |effect: &Effect| {
        matches!(
            effect,
            Effect::Send {
                message: Message::WantStrays { .. },
                ..
            }
        )
    };
    assert!(!effects.iter().any(is_request) && rejections(&effects) == 0);
}

#[test]
fn complete_node_refuses_a_forgery_that_a_pruned_entry_separates_from_the_cutoff() {
    let mut pruned = Pruned::default();
    pruned.insert_entries(log(), 3, 4);
    let checkpoint = Statement::Checkpoint {
        epoch: 2,
        ranges: pruned.ranges().collect(),
    };

    let mut genuine = genuine_log(5);
    let last = genuine[4].header();
    let draft = EntryDraft {
        realm: last.realm,
        log: log(),
        seq: Seq(5),
        prev: genuine[4].hash(),
        hlc: last.hlc,
        class: last.class,
        key: None,
    };
    let signed = Entry::sign(&draft, vec![checkpoint.encode()], &secret(EQUIVOCATOR));
    genuine.push(signed.expect("the entry is within the limits"));

    let charter = next_epoch(&charter_with_retention(), MEMBERS, |epoch| {
        let mut revocation = Revocation {
            name: String::new(),
            only_of: None,
            key: key(EQUIVOCATOR),
            cutoff: [(log(), Seq(5), genuine[5].hash())].into_iter().collect(),
        };
        let statement = ChangeId::derive(&genuine[5].hash(), 0);
        revocation.cutoff.statements.insert(statement);
        epoch.revocations = vec![revocation];
    });
    let mut node = Node::with_charter(0, charter);
    node.greet(1, &Frontier::default());
    deliver(&mut node, 1, &genuine);
    let stored = node.stored();
    assert!(!stored.contains(&genuine[3].hash()), "entry 3 is pruned");

    // The second forged entry has the pruned number.
    let forged = forge(&genuine, 2, 2);
    for _ in 0..2 {
        deliver(&mut node, 1, &forged);
    }
    assert_eq!(node.stored(), stored);

    let refused = RefusedBranch {
        seq: 2,
        is_proven: false,
    };
    assert_eq!(status(&node).refused_branch, Some(refused));
}

#[test]
fn chain_retracts_a_forgery_in_any_order_of_arrival() {
    let genuine = genuine_log(4);
    let forged = forge(&genuine, 1, 2);
    let pieces = [&forged[..], &genuine[1..2], &genuine[2..]];

    for order in permutations(pieces.len() + 1) {
        let mut node = fresh();
        deliver(&mut node, 1, &genuine[..1]);

        // A peer offers everything again after a fork check, which may have dropped an entry.
        for &index in order.iter().chain(&order) {
            match pieces.get(index) {
                Some(entries) => deliver(&mut node, 1, entries),
                None if node.charter.is_none() => node.act([revocation(&node, &genuine)]),
                None => continue,
            };
        }

        assert_eq!(in_effect(&node), hashes(&genuine), "{order:?}");
        assert_eq!(status(&node).unpinned_fork, None, "{order:?}");
        let frontier = node.replica.frontier();
        assert_eq!(restarted(&node).replica.frontier(), frontier, "{order:?}");
    }
}

#[test]
fn local_pins_outlast_their_chain_and_are_derived_for_an_older_store() {
    let genuine = genuine_log(4);
    let mut node = fresh();
    deliver(&mut node, 1, &genuine);
    deliver(&mut node, 1, &forge(&genuine, 1, 1));
    assert_eq!(node.stored().len(), 5, "the key is not revoked yet");
    node.act([revocation(&node, &genuine)]);
    let pins = node.local_pins.clone();

    node.local_pins.clear();
    node = restarted(&node);
    assert_eq!(
        (&node.local_pins, in_effect(&node)),
        (&pins, hashes(&genuine))
    );

    node.entries.remove(&(log(), 3));
    assert_eq!(restarted(&node).local_pins, pins);
}

#[test]
fn branches_stay_in_effect_until_the_chain_arrives() {
    let genuine = genuine_log(4);
    let forged = forge(&genuine, 1, 1);
    let mut node = fresh();
    node.act([revocation(&node, &genuine)]);
    deliver(&mut node, 1, &genuine[..2]);
    deliver(&mut node, 1, &forged);
    deliver(&mut node, 1, &genuine[3..]);

    assert!(in_effect(&node).is_superset(&hashes(&genuine[..2])));
    assert!(in_effect(&node).contains(&forged[0].hash()));
    assert_eq!(status(&node).unpinned_fork, Some(1));
    assert!(node.local_pins[&log()].is_undecided);

    deliver(&mut node, 1, &genuine[2..3]);
    assert_eq!(in_effect(&node), hashes(&genuine));
    assert!(!node.local_pins[&log()].is_undecided);
}

#[test]
#[ignore = "slow"]
fn deep_fork_does_not_spread() {
    let genuine = genuine_log(STRAYS_MAX + 2);
    let forged = forge(&genuine, 2, 1);

    let mut complete = complete_node(&genuine);
    assert_eq!(rejections(&deliver(&mut complete, 1, &forged)), 1);
    assert_eq!(status(&complete).forked, None);

    let mut new = Node::with_charter(0, with_revocation(&charter(MEMBERS), genuine.last()));
    new.greet(1, &Frontier::default());
    new.act([proof(&genuine[2], &forged[0])]);
    deliver(&mut new, 1, &genuine);
    assert_eq!(new.stored(), hashes(&genuine));

    // A node that may have stored the forgery must report it.
    let mut fooled = fresh();
    fooled.act([revocation(&fooled, &genuine)]);
    deliver(&mut fooled, 1, &[&genuine[..2], &forged].concat());
    deliver(&mut fooled, 1, &genuine[2..3]);
    assert_eq!(status(&fooled).unpinned_fork, Some(2));
}

#[test]
#[ignore = "slow"]
fn genuine_entries_replace_a_full_set_of_forgeries() {
    let genuine = genuine_log(6);
    let forgery = |number| entry(2, genuine[1].hash(), &format!("forged {number}"));
    let forged = Vec::from_iter((0..STRAYS_MAX).map(forgery));

    let mut pair = Pair::new();
    for (node, entries) in pair.nodes.iter_mut().zip([&genuine[..], &genuine[..2]]) {
        deliver(node, 2, entries);
    }
    deliver(&mut pair.nodes[1], 2, &forged[..2]);
    deliver(&mut pair.nodes[1], 2, &forged);
    assert_eq!(status(&pair.nodes[1]).strays, STRAYS_MAX);

    for node in &mut pair.nodes {
        node.act([revocation(node, &genuine)]);
    }
    pair.link();

    let is_repaired = |pair: &Pair| status(&pair.nodes[1]).strays == 4;
    assert!(pair.seconds_until(60, is_repaired).is_some());
    for node in &pair.nodes {
        assert_eq!(in_effect(node), hashes(&genuine));
    }
}
