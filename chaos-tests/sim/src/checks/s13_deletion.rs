//! S13: an active alert is hidden only if its owner erased it, and an erased alert or a cancelled import never returns.
//!
//! The checker compares each node with what clients asked for, and does not consult the node's statements. A forged
//! statement excuses a hidden alert only if its key belongs to the alert's owner, and only until the node learns that the
//! key's right to write has ended.

use std::collections::BTreeMap;

use vatra_core::local::{LocalOp, WriteResult};
use vatra_protocol::{LogId, MemberCode, RecordId};
use vatra_schema::change::{IdSeed, Initiator, record_id};
use vatra_schema::draft::Patched;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::View;

use crate::checks::s1_acknowledged::EntryKey;
use crate::checks::stored::idle;
use crate::disk::Image;
use crate::world::World;

/// What clients have requested, and what nodes have acknowledged.
#[derive(Debug, Default)]
pub struct Intents {
    /// The purpose of each operation of the calls in progress, by node and call token.
    calls: BTreeMap<(usize, u64), Vec<Purpose>>,
    alerts: BTreeMap<RecordId, Alert>,
    /// The logs that contain forged statements with which the protocol lets a key hide its own member's records.
    forged: BTreeMap<LogId, MemberCode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Write,
    End,
    Erase,
    Other,
}

#[derive(Debug)]
struct Alert {
    owner: MemberCode,
    is_sealed: bool,
    is_import: bool,
    /// Whether the alert expires, or any client has asked to end or erase it.
    may_disappear: bool,
    /// Whether a person has edited or republished the alert, which may dispute or override its ending.
    is_edited: bool,
    /// The acknowledged operations, in order of acknowledgement.
    acknowledged: Vec<(Purpose, EntryKey)>,
}

impl Intents {
    /// Records that a client of `member` submitted `ops` to `node` as the call `token`.
    pub(crate) fn on_call(&mut self, node: usize, token: u64, member: MemberCode, ops: &[LocalOp]) {
        let purposes = ops.iter().map(|op| self.note(member, op)).collect();
        self.calls.insert((node, token), purposes);
    }

    fn note(&mut self, member: MemberCode, op: &LocalOp) -> Purpose {
        let (record, purpose) = match op {
            LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. } => {
                let expires = |op: &vatra_schema::Op| matches!(op, vatra_schema::Op::Set { field, .. } if field == "expires");
                let alert = self
                    .alerts
                    .entry(record_id(member, create))
                    .or_insert_with(|| Alert {
                        owner: member,
                        is_sealed: create.audience.is_some(),
                        is_import: matches!(create.id_seed, IdSeed::External(_)),
                        may_disappear: false,
                        is_edited: false,
                        acknowledged: Vec::new(),
                    });
                alert.may_disappear |= create.ops.iter().any(expires);
                alert.is_edited |= create.is_republished();

                if alert.is_import && create.initiator == Initiator::Person {
                    // A person may deliberately publish the item again, which supersedes its ending.
                    alert
                        .acknowledged
                        .retain(|(purpose, _)| *purpose == Purpose::Write);
                }

                return Purpose::Write;
            }
            LocalOp::PatchAlert { record, patch } if matches!(patch.status, Patched::To(status) if status.is_terminal()) => {
                (record, Purpose::End)
            }
            LocalOp::Erase { record, .. } => (record, Purpose::Erase),
            LocalOp::PatchAlert { record, .. } | LocalOp::Readdress { record, .. } => {
                (record, Purpose::Other)
            }
            _ => return Purpose::Other,
        };
        if let Some(alert) = self.alerts.get_mut(record) {
            alert.may_disappear |=
                purpose != Purpose::Other || matches!(op, LocalOp::Readdress { .. });
            alert.is_edited |= purpose == Purpose::Other;
        }

        purpose
    }

    /// Records the results of a call. Each is the result and the entry of an operation that wrote something.
    pub(crate) fn on_response(
        &mut self,
        node: usize,
        token: u64,
        results: &[Option<(&WriteResult, EntryKey)>],
    ) {
        for (purpose, result) in self
            .calls
            .remove(&(node, token))
            .into_iter()
            .flatten()
            .zip(results)
        {
            if let Some((written, entry)) = result.filter(|_| purpose != Purpose::Other)
                && let Some(alert) = self.alerts.get_mut(&written.record)
            {
                alert.acknowledged.push((purpose, entry));
            }
        }
    }

    /// Records that a hostile key of `member` signed a statement in `log` that is valid until the key is revoked.
    pub(crate) fn on_forgery(&mut self, log: LogId, member: MemberCode) {
        self.forged.insert(log, member);
    }

    /// Returns the alerts of `member` that clients have submitted, each with whether it was imported from a source.
    pub(crate) fn alerts_of(&self, member: MemberCode) -> impl Iterator<Item = (RecordId, bool)> {
        self.alerts
            .iter()
            .filter(move |(_, alert)| alert.owner == member)
            .map(|(id, alert)| (*id, alert.is_import))
    }

    /// Returns whether a forged statement may legitimately hide the records of `member` on `disk`.
    fn is_compromised(&self, member: MemberCode, disk: &Image) -> bool {
        self.forged
            .iter()
            .any(|(log, forger)| *forger == member && disk.end_of(log).is_none())
    }
}

/// Returns whether a checkpoint of `owner` prunes this entry.
///
/// After an undetectable rollback, the pruned entry may be another one with the same sequence number.
fn is_pruned(disk: &Image, owner: MemberCode, (log, seq, hash): &EntryKey) -> bool {
    disk.is_pruned_by(owner, log, *seq)
        && disk.hash(*log, *seq).is_none_or(|stored| stored == *hash)
}

/// Reports active alerts that are hidden although no client ended or erased them.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let intents = &world.monitor.intents;
    let mut violations = Vec::new();
    for (index, node, _) in idle(world).filter(|(_, node, _)| node.disk.durable().has_removals()) {
        let disk = node.disk.durable();
        for (record, alert) in &intents.alerts {
            if alert.may_disappear || intents.is_compromised(alert.owner, disk) {
                continue;
            }
            let Some((_, (log, seq, hash))) = alert.acknowledged.first() else {
                continue;
            };

            // The oracle has no sealed records. It also lacks those whose deleted bytes have not been fetched again.
            let is_stored = disk
                .entry(*log, *seq, *hash)
                .is_some_and(|entry| entry.changes().all(|(.., bytes)| bytes.is_some()));
            let is_invisible = world.setup.views
                && !alert.is_sealed
                && is_stored
                && node.oracle.view(record).is_none();

            let is_pruned = is_pruned(disk, alert.owner, &(*log, *seq, *hash));
            if disk.covers(log, *seq, *hash) && (is_invisible || is_pruned) {
                let subject = format!("the active alert {record} in entry {log}/{seq}");
                violations.push(format!(
                    "node {index} hides {subject}, which no client erased (S13)"
                ));
            }
        }
    }

    violations
}

/// Checks, after convergence, that no node shows an erased alert, or shows a cancelled import as active.
#[must_use]
pub fn everywhere(world: &World) -> Vec<String> {
    // A cutoff voids the statements of a Byzantine key, including those that a client requested.
    let hostile: Vec<MemberCode> = world
        .hostile
        .keys()
        .map(|node| world.nodes[*node].site.member)
        .collect();

    let mut violations = Vec::new();
    for (index, node, _) in idle(world) {
        let disk = node.disk.durable();
        for (record, alert) in &world.monitor.intents.alerts {
            let is_valid = |entry: &EntryKey| {
                let (log, seq, hash) = *entry;
                let is_stored = disk.entry(log, seq, hash).is_some();
                (is_stored || is_pruned(disk, alert.owner, entry)) && disk.covers(&log, seq, hash)
            };
            let has = |wanted| {
                alert
                    .acknowledged
                    .iter()
                    .any(|(purpose, entry)| *purpose == wanted && is_valid(entry))
            };

            // An ending waits for the changes that it depends on, which may have been lost with a disk.
            let is_complete = || {
                alert.acknowledged.iter().all(|(_, entry)| {
                    is_valid(entry)
                        && (disk.height(&entry.0) > entry.1 || disk.is_pruned(&entry.0, entry.1))
                })
            };

            let is_erased = has(Purpose::Erase);
            let is_ended =
                alert.is_import && !alert.is_edited && has(Purpose::End) && is_complete();
            if !(is_erased || is_ended) || hostile.contains(&alert.owner) {
                continue;
            }
            let Some(View::Alert(view)) = world.view(index, *record) else {
                continue;
            };

            if is_erased {
                violations.push(format!(
                    "node {index} shows the erased alert {record} (S13)"
                ));
            } else if view.status == AlertStatus::Active || view.cancel_disputed {
                violations.push(format!(
                    "node {index} shows the ended import {record} as active or disputed (S13)"
                ));
            }
        }
    }

    violations
}
