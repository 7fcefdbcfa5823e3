//! S11: entries that a revoked key signed after its last valid entry have no effect on any node that knows the
//! revocation, regardless of how and when they arrived. The same holds for the entries of a member outside the cutoff of
//! its removal or of its root key replacement.

use std::collections::BTreeSet;

use vatra_protocol::charter::Cutoff;
use vatra_protocol::{LogId, MemberCode, NodeKey, Seq};
use vatra_schema::Change;
use vatra_schema::change::record_id;

use crate::checks::stored::running;
use crate::world::World;

/// The end of a member's right to write, as the signers of an epoch intended it.
#[derive(Debug)]
pub struct IntendedCutoff {
    /// The epoch that removes the member or replaces its root key.
    pub epoch: u64,
    /// The affected member.
    pub member: MemberCode,
    /// The keys of the member's nodes at that time. Keys that a thief certifies later are covered too.
    pub keys: BTreeSet<NodeKey>,
    /// The entries that stay valid.
    pub kept: Cutoff,
}

/// Reports entries outside an intended cutoff that a node treats as valid, although it has the epoch.
fn check_intended_cutoffs(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in running(world).filter(|(_, node)| node.outputs.is_none()) {
        let epoch = node
            .replica()
            .map_or(0, |replica| replica.trust().charter().current().epoch);
        let disk = node.disk.durable();
        for cutoff in world
            .monitor
            .cutoffs
            .iter()
            .filter(|cutoff| cutoff.epoch <= epoch)
        {
            let is_cut_off = |(member, key): (MemberCode, NodeKey)| {
                member == cutoff.member
                    && (cutoff.keys.contains(&key) || world.stolen_root_keys.contains(&key))
            };
            let is_outside = |(log, seq, _): &(LogId, u64, _)| {
                disk.origin(log).is_some_and(is_cut_off)
                    && !cutoff.kept.end_of(log).contains(Seq(*seq))
            };
            if let Some((log, seq, _)) = disk.entry_keys().into_iter().find(is_outside) {
                violations.push(format!(
                    "node {index} applies {log}/{seq}, which is outside the cut of {} (S11)",
                    cutoff.member
                ));
            }
        }
    }

    violations
}

/// Reports changes past the end of a revoked log that are still applied, and evidence that is no longer on disk.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = check_intended_cutoffs(world);
    for (index, (node, evidence)) in world.nodes.iter().zip(&world.monitor.evidence).enumerate() {
        let lost = evidence
            .iter()
            .filter(|(log, seq, hash)| node.disk.durable().entry(*log, *seq, *hash).is_none());
        violations.extend(lost.map(|(log, seq, _)| {
            format!("node {index} lost the evidence entry {log}/{seq} (S11)")
        }));
    }

    for (index, node) in world
        .nodes
        .iter()
        .enumerate()
        .filter(|(index, _)| world.is_honest(*index))
    {
        if node.core.is_none() || !world.setup.views {
            continue;
        }

        let disk = node.disk.durable();
        for entry in disk.past_end() {
            let log = entry.header().log;
            let Some((member, _)) = disk.origin(&log) else {
                continue;
            };

            for (id, _, bytes) in entry.changes() {
                let record = match bytes.map(Change::decode) {
                    Some(Ok(Change::Create(create))) => record_id(member, &create),
                    Some(Ok(Change::Edit(edit))) => edit.record,
                    _ => continue,
                };
                if node.oracle.applies(&record, &id) {
                    let seq = entry.header().seq;
                    violations.push(format!(
                        "node {index} applies {log}/{seq}, which is past the end of a revoked log (S11)"
                    ));
                }
            }
        }
    }

    violations
}
