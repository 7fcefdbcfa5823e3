//! Fixtures for an equivocating member whose entries are signed by hand, and for a node that receives them.

use std::sync::{Arc, OnceLock};

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    CheckedEntry, Class, Entry, EntryDraft, EntryHash, Frontier, Hlc, Incarnation, LogId, Realm,
    Secret, Seq,
};
use vatra_replica::{Effect, Input};

use crate::support::*;

/// The index of the equivocating member.
pub(crate) const EQUIVOCATOR: u8 = 9;

pub(crate) fn log() -> LogId {
    LogId::derive(code(EQUIVOCATOR), &key(EQUIVOCATOR), Incarnation(77))
}

pub(crate) fn entry(seq: u64, prev: EntryHash, payload: &str) -> CheckedEntry {
    sign_entry(&secret(EQUIVOCATOR), log(), seq, prev, payload)
}

/// Signs an entry directly, without a replica.
pub(crate) fn sign_entry(
    secret: &Secret,
    log: LogId,
    seq: u64,
    prev: EntryHash,
    payload: &str,
) -> CheckedEntry {
    let hlc = Hlc(1_000 + seq);
    let class = Class::Routine;
    let seq = Seq(seq);
    let draft = EntryDraft {
        realm: Realm::OPS,
        log,
        seq,
        prev,
        hlc,
        class,
        key: None,
    };
    Entry::sign(&draft, vec![payload.as_bytes().to_vec()], secret).expect("entry is within limits")
}

/// Builds the descriptor of a node's federation log in one incarnation.
pub(crate) fn descriptor(certificate: &SignedCertificate, incarnation: u64) -> LogDescriptor {
    LogDescriptor {
        certificate: certificate.encode().into(),
        incarnation: Incarnation(incarnation),
    }
}

/// Builds a chain that starts at sequence number `from`, with one entry per payload.
pub(crate) fn chain(from: u64, mut prev: EntryHash, payload: &[&str]) -> Vec<CheckedEntry> {
    let mut next = |(seq, payload): (u64, &&str)| {
        let entry = entry(seq, prev, payload);
        prev = entry.hash();
        entry
    };
    (from..).zip(payload).map(&mut next).collect()
}

/// Builds the input for a push of the equivocator's `entries` by peer `from`.
pub(crate) fn pushed(to: &Node, from: u8, entries: &[CheckedEntry]) -> Input {
    let known = to
        .replica
        .trust()
        .check_log(descriptor(&certificate(EQUIVOCATOR), 77))
        .expect("equivocator is a member");
    let entries = entries.iter().cloned().map(Arc::new).collect();
    Input::Entries {
        peer: Some(key(from)),
        request: None,
        logs: vec![known],
        entries,
    }
}

pub(crate) fn deliver(node: &mut Node, from: u8, entries: &[CheckedEntry]) -> Vec<Effect> {
    let input = pushed(node, from, entries);
    node.act([input])
}

pub(crate) fn permutations(count: usize) -> Vec<Vec<usize>> {
    if count == 0 {
        return vec![vec![]];
    }

    let shorter = permutations(count - 1);
    let insert = |order: &Vec<usize>| {
        (0..=order.len())
            .map(|at| [&order[..at], &[count - 1], &order[at..]].concat())
            .collect::<Vec<_>>()
    };
    shorter.iter().flat_map(insert).collect()
}

/// Creates node 0 with a link to peer 1. The charter is cached, because signing it dominates the test time.
pub(crate) fn fresh() -> Node {
    static CHARTER: OnceLock<Charter> = OnceLock::new();
    let charter = CHARTER.get_or_init(|| charter(MEMBERS)).clone();
    let mut node = Node::with_config(0, bare(0, charter));
    node.greet(1, &Frontier::default());
    node
}
