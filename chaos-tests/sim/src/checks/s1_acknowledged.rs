//! S1: an acknowledged entry is never lost, either on the node that acknowledged it or wherever it became durable.
//!
//! An entry that a revocation later retracts is kept as evidence, but need not replicate. A pruned entry need
//! not be stored.

use vatra_protocol::charter::Cutoff;
use vatra_protocol::{EntryHash, EntryHeader, LogId, Seq};

use crate::disk::removals::read_entry;
use crate::node::Node;
use crate::world::World;

/// Identity of an entry: log, sequence number and hash.
pub type EntryKey = (LogId, u64, EntryHash);

/// Checks, after a start, that every acknowledged entry is on disk and known to the restored replica.
#[must_use]
pub fn at_start(index: usize, node: &Node) -> Vec<String> {
    let Some(replica) = node.replica() else {
        return Vec::new();
    };

    let frontier = replica.frontier();
    let disk = node.disk.durable();
    let lost = node.acknowledged.iter().filter(|(log, seq, hash)| {
        let is_known = frontier.head(log).height > *seq || replica.has_entry(log, Seq(*seq));
        let is_accounted_for =
            is_known || disk.is_stray(log, *seq) || !disk.covers(log, *seq, *hash);
        (disk.entry(*log, *seq, *hash).is_none() || !is_accounted_for) && !disk.is_pruned(log, *seq)
    });
    lost.map(|(log, seq, _)| {
        format!("node {index} started without {log}/{seq}, which it had acknowledged (S1)")
    })
    .collect()
}

/// Reports acknowledged entries that are no longer on the disk of the node that acknowledged them.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut lost = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        for (log, seq, hash) in &node.acknowledged {
            if node.disk.durable().entry(*log, *seq, *hash).is_none() {
                lost.push(format!(
                    "node {index} lost {log}/{seq}, which it had acknowledged (S1)"
                ));
            }
        }
        lost.extend(deleted_without_statement(node).map(|entry| {
            format!(
                "node {index} deleted a change of {}/{} that no statement names (S1)",
                entry.log, entry.seq
            )
        }));
    }

    lost
}

/// Returns an entry that is neither erased nor pruned but is not complete in the node's store, if there is one.
fn deleted_without_statement(node: &Node) -> Option<EntryHeader> {
    let disk = node.disk.durable();
    // Reading a corrupt row would reveal it to the node.
    let core = node
        .core
        .as_ref()
        .filter(|_| disk.has_removals() && node.outputs.is_none())?;
    let is_readable =
        |header: &EntryHeader| !node.disk.unreadable.contains(&(header.log, header.seq.0));
    let lost = disk
        .all()
        .into_iter()
        .filter(|entry| is_readable(entry.header()))
        .find(|entry| {
            let stored = read_entry(core, entry);
            let is_stored = |index: u16| {
                stored
                    .as_ref()
                    .is_some_and(|stored| stored.changes[usize::from(index)].bytes().is_some())
            };
            entry.changes().any(|(id, index, bytes)| {
                bytes.is_some() && !disk.hidden_changes().contains(&id) && !is_stored(index)
            })
        });
    lost.map(|entry| *entry.header())
}

/// Checks, after convergence, that every running honest node stores the entries that any of them acknowledged.
#[must_use]
pub fn everywhere(world: &World) -> Vec<String> {
    let honest = |index: usize, node: &Node| node.core.is_some() && world.is_honest(index);
    let running = || {
        world
            .nodes
            .iter()
            .enumerate()
            .filter(|(index, node)| honest(*index, node))
    };
    let acknowledged = running()
        .flat_map(|(_, node)| &node.acknowledged)
        .chain(&world.recoverable);

    // Skip entries that any node considers revoked. A node that has never seen a log cannot know that a revocation ends
    // it.
    let covered = |(log, seq, hash): &&EntryKey| {
        running().all(|(_, node)| node.disk.durable().covers(log, *seq, *hash))
    };
    let mut missing = Vec::new();
    for (log, seq, hash) in acknowledged.filter(covered) {
        for (index, node) in running().filter(|(_, node)| !node.disk.durable().is_pruned(log, *seq))
        {
            if node.disk.durable().entry(*log, *seq, *hash).is_none() {
                missing.push(format!(
                    "node {index} never received the acknowledged entry {log}/{seq} (S1)"
                ));
            }
        }
    }

    missing
}

/// Returns the entries that `node` acknowledged and another node stores. They must return to `node` after its store is
/// restored from a backup.
#[must_use]
pub fn stored_elsewhere(world: &World, node: usize) -> Vec<EntryKey> {
    let acknowledged = world.nodes[node].acknowledged.iter().copied();
    let elsewhere = |(log, seq, hash): &EntryKey| {
        let others = world
            .nodes
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != node);
        others
            .into_iter()
            .any(|(_, other)| other.disk.durable().entry(*log, *seq, *hash).is_some())
    };
    acknowledged.filter(elsewhere).collect()
}

/// Reports an entry of `logs` that has taken effect at the node `via`, but that the `cutoff` drafted there would retract.
pub(crate) fn retracted_by(
    world: &World,
    via: usize,
    logs: &[LogId],
    cutoff: &Cutoff,
) -> Option<String> {
    let disk = &world.nodes[via].disk;
    let (log, seq, _) = disk
        .durable()
        .entry_keys()
        .into_iter()
        .find(|(log, seq, hash)| {
            logs.contains(log) && !cutoff.end_of(log).covers(Seq(*seq), *hash)
        })?;

    Some(format!(
        "the cut drafted at node {via} retracts the delivered entry {log}/{seq} (S1)"
    ))
}
