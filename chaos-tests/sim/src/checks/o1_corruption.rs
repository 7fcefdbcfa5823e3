//! O1: corruption at rest is detected before the data is used.
//!
//! An unreadable entry is never sent, is detected at startup, and is repaired once a peer that stores it is connected.

use vatra_protocol::{Entry, LogId};

use crate::node::Node;
use crate::world::World;

/// Returns the first entry of a response whose row on the sender's disk is corrupt, as `log/seq`.
#[must_use]
pub fn first_corrupt(node: &Node, entries: &[Entry]) -> Option<String> {
    // Stray rows are separate from the log's rows. They hold other entries with the same sequence number, or a second
    // copy.
    let is_corrupt = |entry: &&Entry| {
        let log = entry.header.log;
        let seq = entry.header.seq.0;
        let hash = entry.header.hash();
        let disk = node.disk.durable();
        let has_stray_copy = disk.strays.contains_key(&(log, seq, hash));
        node.disk.corrupt.contains(&(log, seq))
            && disk.hash(log, seq) == Some(hash)
            && !has_stray_copy
    };
    let first = entries.iter().find(is_corrupt)?;
    Some(format!("{}/{}", first.header.log, first.header.seq))
}

/// Returns whether `node` can serve every entry that it stores, as it must after convergence.
#[must_use]
pub fn is_intact(node: &Node) -> bool {
    let disk = node.disk.durable();
    // Entries past the end of a revoked log are evidence and are not served. A corrupt stray may have been fetched
    // again into a stray row.
    let has_stray_copy = |log: &LogId, seq: u64| {
        disk.hash(*log, seq)
            .is_some_and(|hash| disk.strays.contains_key(&(*log, seq, hash)))
    };
    node.disk
        .corrupt
        .iter()
        .all(|(log, seq)| disk.is_past_end(log, *seq) || has_stray_copy(log, *seq))
}

/// Checks that the scrub at startup found every corrupt row. Each must have been dropped, be reported as corrupt, or
/// count as missing.
#[must_use]
pub fn at_start(world: &World, node: usize) -> Vec<String> {
    let started = &world.nodes[node];
    if started.outputs.is_some() {
        // A sync is in progress, so the core learns the scrub's result only in its next round.
        return Vec::new();
    }

    let Some(status) = started
        .replica()
        .map(|replica| replica.status(started.now(world.now_us)))
    else {
        return Vec::new();
    };

    // A corrupt entry past a fork is fetched again as a stray. One past the end of a revoked log is not fetched.
    let disk = started.disk.durable();
    let is_off_trunk =
        |log: &LogId, seq: u64| disk.is_stray(log, seq) || disk.is_past_end(log, seq);

    // If the last valid entry of a revoked log is unreadable, the log ends before it until it is fetched again.
    let reported_height = |log: &LogId| {
        status
            .logs
            .iter()
            .find(|stored| stored.log == *log)
            .map_or(0, |stored| stored.head.height)
    };

    let is_missing =
        |log: &LogId, seq: u64| disk.height(log) == seq + 1 && reported_height(log) == seq;
    let in_log = started
        .disk
        .corrupt
        .iter()
        .filter(|(log, seq)| !is_off_trunk(log, *seq) && !is_missing(log, *seq));
    let corrupt_rows = in_log.count();
    if corrupt_rows <= status.corrupt {
        Vec::new()
    } else {
        vec![format!(
            "node {node} started with {corrupt_rows} corrupt rows and did not detect them all (O1)"
        )]
    }
}
