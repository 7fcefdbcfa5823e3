//! L2: connected nodes converge on the same entries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use vatra_protocol::{EntryHash, Frontier, Head, LogId};

use crate::checks::o1_corruption;
use crate::checks::stored::{running, stored_set};
use crate::node::{Node, entry_bytes};
use crate::world::World;

/// Returns whether all running honest nodes store the same entries, advertise the same frontier and have no pending
/// writes.
///
/// A gap may remain if every disk that stored the missing entries was lost or restored from a backup.
#[must_use]
pub fn all_converged(world: &World) -> bool {
    subset_converged(world, |_| true)
}

/// Returns whether the running honest nodes selected by `chosen` have converged, as defined by [`all_converged`].
pub fn subset_converged(world: &World, chosen: impl Fn(usize) -> bool) -> bool {
    let mut first: Option<&Node> = None;
    for (_, node) in running(world).filter(|(index, _)| chosen(*index)) {
        let disk = node.disk.durable();
        if !node.pending.is_empty() || !o1_corruption::is_intact(node) {
            return false;
        }

        match first {
            None => first = Some(node),
            Some(first) => {
                let theirs = first.disk.durable();
                let advertised = |node: &Node| {
                    node.replica()
                        .map(|replica| comparable(node, replica.frontier()))
                };
                if comparable(first, theirs.frontier()) != comparable(node, disk.frontier())
                    || advertised(first) != advertised(node)
                    || stored_set(theirs) != stored_set(disk)
                {
                    return false;
                }
            }
        }
    }

    true
}

/// Returns the time that the busiest link between `nodes` needs to carry what its receiver lacks, in milliseconds.
///
/// Each entry that another of `nodes` stores counts once, with its uncompressed size. Frames that are already queued do not
/// count, so that a node cannot extend its own deadline by sending too much.
#[must_use]
pub fn transfer_ms(world: &World, nodes: &[usize]) -> u64 {
    let mut sizes = BTreeMap::new();
    for node in nodes {
        for (place, entry) in &world.nodes[*node].disk.durable().entries {
            sizes.insert(*place, entry_bytes(entry) as u64);
        }
    }

    let mut longest_ms = 0;
    for &to in nodes {
        let rates = nodes.iter().filter_map(|from| world.rate(*from, to));
        let Some(rate) = rates.min() else {
            continue;
        };

        let disk = world.nodes[to].disk.durable();
        let mut missing_bytes = 0;
        for ((log, seq), bytes) in &sizes {
            if !disk.has_seq(log, *seq) && !disk.is_pruned(log, *seq) {
                missing_bytes += bytes;
            }
        }

        longest_ms = longest_ms.max(missing_bytes * 1_000 / rate);
    }

    longest_ms
}

/// Moves the head of each log that can still grow to the first missing entry that is not pruned.
///
/// A height covers the pruned entries before a missing one only at a node that received them before they were pruned.
fn comparable(node: &Node, mut frontier: Frontier) -> Frontier {
    let disk = node.disk.durable();
    for (log, head) in &mut frontier.0 {
        let missing = disk.next_required(log, head.height);
        let has_gap = disk
            .entries
            .range((*log, missing)..=(*log, u64::MAX))
            .next()
            .is_some();
        let has_ended = disk.forks.contains_key(log) || disk.end_of(log).is_some();
        if (has_gap || !has_ended)
            && missing
                .checked_sub(1)
                .is_some_and(|last| disk.next_required(log, last) > last)
        {
            *head = Head {
                height: missing,
                head: EntryHash::ZERO,
            };
        }
    }

    frontier
}

/// Returns whether all running honest nodes store the same entries and forks for the logs of honest origins.
#[must_use]
pub fn honest_logs_agree(world: &World) -> bool {
    let honest: Vec<_> = running(world).map(|(_, node)| node.key()).collect();
    let honest_part = |node: &Node| -> (BTreeSet<_>, Vec<_>) {
        let disk = node.disk.durable();
        let is_honest = |log: &LogId| {
            disk.origin(log)
                .is_some_and(|(_, origin)| honest.contains(&origin))
        };

        let (entries, forks, _) = stored_set(disk);
        let entries = entries
            .into_iter()
            .filter(|(log, _, _)| is_honest(log))
            .collect();
        (
            entries,
            forks
                .into_iter()
                .filter(|(log, _)| is_honest(log))
                .collect(),
        )
    };
    let mut all = running(world).map(|(_, node)| honest_part(node));
    let Some(first) = all.next() else { return true };
    all.all(|other| other == first)
}

/// Describes the logs and links of each node, one line per node, for the report of a convergence failure.
#[must_use]
pub fn describe(world: &World) -> String {
    let mut text = String::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let disk = node.disk.durable();
        let state = if node.core.is_some() {
            "is running"
        } else {
            "is down"
        };

        let count = disk.entries.len();
        let strays = disk.strays.len();
        let _ = write!(
            text,
            "  node {index} {state}, {count} entries, {strays} strays, {} pending:",
            node.pending.len()
        );

        if !disk.hidden_changes().is_empty() {
            let _ = write!(text, " {} changes hidden", disk.hidden_changes().len());
        }

        if let Some((log, seq)) = node.disk.corrupt.first() {
            let _ = write!(
                text,
                " {} corrupt starting at {}/{seq}",
                node.disk.corrupt.len(),
                log.short()
            );
        }

        for (log, row) in &disk.logs {
            let beyond = disk
                .entries
                .range((*log, row.head.height)..=(*log, u64::MAX))
                .count();
            let _ = write!(text, " {}={}+{beyond}", log.short(), row.head.height);
            let core = node.replica().map(|replica| replica.head(log).height);
            if core.is_some_and(|height| height != disk.height(log)) {
                let _ = write!(text, "(core reports {})", core.unwrap_or(0));
            }

            if let Some(fork) = disk.forks.get(log) {
                let _ = write!(text, "(forked at {})", fork.seq);
            }
        }

        let up: Vec<String> = world
            .peers_of(index)
            .iter()
            .filter(|p| world.is_up(index, **p))
            .map(usize::to_string)
            .collect();
        let _ = writeln!(text, "; connected to {}", up.join(","));
    }

    text
}
