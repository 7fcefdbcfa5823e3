//! S12: HLC timestamps increase strictly along a log, across restarts and regardless of the wall clocks.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::{EntryHash, Hlc, LogId, NodeKey};

use crate::disk::Image;
use crate::node::Node;
use crate::world::World;

/// Reports entries in honest logs whose timestamp is not greater than that of the preceding entry.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    let hostile = world.hostile_logs();
    let origins: BTreeSet<NodeKey> = world
        .nodes
        .iter()
        .filter(|node| node.may_fork)
        .map(Node::key)
        .collect();
    let may_fork = |disk: &Image| -> BTreeSet<LogId> {
        let is_theirs = |log: &&LogId| {
            disk.origin(log)
                .is_some_and(|(_, origin)| origins.contains(&origin))
        };
        disk.logs.keys().filter(is_theirs).copied().collect()
    };

    for (index, node) in world.nodes.iter().enumerate() {
        let mut last: BTreeMap<LogId, (u64, EntryHash, Hlc)> = BTreeMap::new();
        let disk = node.disk.durable();
        let may_fork = may_fork(disk);

        // Skip strays: several incarnations of the origin wrote the entries past a fork.
        for (&(log, seq), entry) in disk
            .entries
            .iter()
            .filter(|((log, seq), _)| !disk.is_stray(log, *seq))
        {
            // An unreadable entry may belong to another incarnation without any node having detected the fork.
            if hostile.contains(&log) || node.disk.corrupt.contains(&(log, seq)) {
                continue;
            }

            let timestamp = entry.header().hlc;
            let Some((before, hash, earlier)) = last.insert(log, (seq, entry.hash(), timestamp))
            else {
                continue;
            };

            // After an undetectable rollback, the origin may have rewritten sequence numbers below entries that other
            // nodes store beyond a gap. The fork reaches the disk one batch after the entries that close the gap.
            let follows = before + 1 == seq && entry.header().prev == hash;
            let is_exempt = !follows && may_fork.contains(&log);
            if earlier >= timestamp && !is_exempt {
                violations.push(format!(
                    "on node {index} the timestamp of {log}/{seq}, {timestamp:?}, is not later than the \
                         preceding {earlier:?} (S12)"
                ));
            }
        }
    }

    violations
}
