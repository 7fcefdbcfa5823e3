//! S11: entries that a revoked key signed after its last valid entry have no effect on any node that knows the
//! revocation, regardless of how and when they arrived. The same holds for the entries of a member outside the cutoff of
//! its removal or of its root key replacement.
//!
//! A node that also has the key's whole log accepts nothing more from that key, and one that was fooled earlier retracts
//! the forgery. No entry that the drafter of the cutoff held is retracted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::charter::{Cutoff, LogEnd};
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{CheckedEntry, EntryHash, LogId, MemberCode, NodeKey, Seq};
use vatra_replica::Batch;
use vatra_schema::Change;
use vatra_schema::change::record_id;

use crate::checks::stored::running;
use crate::disk::Image;
use crate::federation::Site;
use crate::world::World;

/// A log for which a cutoff was drafted.
#[derive(Debug)]
pub struct RetiredLog {
    /// The descriptor of the log.
    pub descriptor: LogDescriptor,
    /// The identity of the node that wrote the log, unless its key was replaced earlier.
    pub site: Option<Site>,
    /// The valid entries that every drafter held.
    pub drafted: BTreeMap<(u64, EntryHash), Arc<CheckedEntry>>,
    /// The entries that a thief has signed since, and that no later drafter held.
    pub forged: BTreeSet<EntryHash>,
}

impl RetiredLog {
    /// Returns whether `disk` has all unpruned entries of `log` that `end` keeps, and no others than its drafters held.
    fn is_complete_on(&self, disk: &Image, log: &LogId, end: &LogEnd) -> bool {
        let mut stored = BTreeSet::new();
        for entry in disk.entries_from(log, 0) {
            let seq = entry.header().seq;
            if disk.covers(log, seq.0, entry.hash()) && !disk.is_pruned(log, seq.0) {
                stored.insert((seq.0, entry.hash()));
            }
        }

        let numbers = BTreeSet::from_iter(stored.iter().map(|(seq, _)| *seq));
        let mut kept = end.ranges().iter().flat_map(|it| it.first.0..=it.last.0);
        let mut pins = end.pins().iter().map(|pin| (pin.seq.0, pin.hash));

        stored.iter().all(|key| self.drafted.contains_key(key))
            && kept.all(|seq| numbers.contains(&seq) || disk.is_pruned(log, seq))
            && pins.all(|pin| stored.contains(&pin) || disk.is_pruned(log, pin.0))
    }
}

impl World {
    /// Records that the node `via` has drafted a cutoff of `log`.
    pub(crate) fn record_retired_log(&mut self, via: usize, log: LogId) {
        let disk = self.nodes[via].disk.durable();
        let mut held = BTreeMap::new();
        for entry in disk.entries_from(&log, 0) {
            let seq = entry.header().seq.0;
            if disk.covers(&log, seq, entry.hash()) {
                held.insert((seq, entry.hash()), entry.clone());
            }
        }

        let key = disk.origin(&log).map(|(_, key)| key);
        let writer = self.nodes.iter().find(|node| Some(node.key()) == key);
        let retired = self.monitor.retired.entry(log).or_insert(RetiredLog {
            descriptor: disk.logs[&log].descriptor.clone(),
            site: writer.map(|node| node.site.clone()),
            drafted: held.clone(),
            forged: BTreeSet::new(),
        });

        retired.drafted.retain(|key, _| held.contains_key(key));
        for (_, hash) in held.keys() {
            retired.forged.remove(hash);
        }
    }
}

/// Reports the entries of retired keys in `batch`, if the node already had the cutoff and the whole log.
#[must_use]
pub fn check_batch(world: &World, index: usize, batch: &Batch) -> Vec<String> {
    let node = &world.nodes[index];
    let disk = node.disk.durable();

    // A node treats an unreadable entry as missing, and a new charter may keep other entries.
    let charter = node.replica().map(|replica| replica.trust().charter());
    if node.disk.had_unreadable || !charter.is_some_and(|it| node.disk.has_applied(it)) {
        return Vec::new();
    }

    let mut violations = Vec::new();
    for entry in &batch.entries {
        let log = entry.header().log;
        let seq = entry.header().seq.0;
        let (Some(retired), Some(end)) = (world.monitor.retired.get(&log), disk.cutoff_of(&log))
        else {
            continue;
        };

        // A genuine entry may return because it was deleted under a checkpoint that has become void.
        let is_new = disk.entry(log, seq, entry.hash()).is_none()
            && (retired.forged.contains(&entry.hash()) || disk.has_seq(&log, seq));
        if is_new && retired.is_complete_on(disk, &log, &end) {
            violations.push(format!(
                "node {index} accepted {log}/{seq}, although it had the cutoff and the whole log (S11)"
            ));
        }
    }

    violations
}

/// Checks, after convergence, that no forgery is in effect if the hash chain of its log has survived.
#[must_use]
pub fn everywhere(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (log, retired) in &world.monitor.retired {
        let has_chain = running(world).any(|(_, node)| {
            let disk = node.disk.durable();
            let end = disk.cutoff_of(log).unwrap_or_default();
            let is_whole = |(seq, hash): &(u64, EntryHash)| {
                disk.entry(*log, *seq, *hash).is_some() && !disk.is_pruned(log, *seq)
            };
            retired.drafted.len() as u64 >= end.entry_count()
                && retired.drafted.keys().all(is_whole)
        });
        if !has_chain {
            continue;
        }

        for (index, node) in running(world) {
            let disk = node.disk.durable();
            for entry in disk.entries_from(log, 0) {
                let seq = entry.header().seq.0;
                if retired.forged.contains(&entry.hash()) && disk.covers(log, seq, entry.hash()) {
                    violations.push(format!(
                        "node {index} applies {log}/{seq}, which a retired key has signed (S11)"
                    ));
                }
            }
        }
    }

    violations
}

/// Reports entries that a cutoff keeps and that its drafter held, but that a node treats as void.
fn check_drafted_entries(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in running(world) {
        let disk = node.disk.durable();
        for (log, retired) in &world.monitor.retired {
            let Some(end) = disk.cutoff_of(log) else {
                continue;
            };

            for &(seq, hash) in retired.drafted.keys() {
                if end.covers(Seq(seq), hash) && !disk.covers(log, seq, hash) {
                    violations.push(format!(
                        "node {index} retracts {log}/{seq}, which the drafter of the cutoff held (S11)"
                    ));
                }
            }
        }
    }

    violations
}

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
    violations.extend(check_drafted_entries(world));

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
