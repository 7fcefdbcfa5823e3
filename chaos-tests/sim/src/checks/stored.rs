//! Snapshots of disk contents, compared by the view (S2) and convergence (L2) checkers.

use std::collections::BTreeSet;

use vatra_core::NodeCore;
use vatra_protocol::{ChangeId, EntryHash, LogId};

use crate::disk::Image;
use crate::node::Node;
use crate::world::World;

/// The entries on a disk, the sequence number of the fork in each forked log, and the hidden changes of those entries.
pub(super) type StoredSet = (
    BTreeSet<(LogId, u64, EntryHash)>,
    Vec<(LogId, u64)>,
    BTreeSet<ChangeId>,
);

/// Returns the entries, forks and hidden changes in `image`.
pub(super) fn stored_set(image: &Image) -> StoredSet {
    let keys = image.entry_keys();
    let touched = keys.iter().filter(|(_, _, hash)| image.was_hidden(hash));
    let changes = touched
        .filter_map(|(log, seq, hash)| image.entry(*log, *seq, *hash))
        .flat_map(|entry| entry.changes());

    // A change that was deleted under a statement that is now void stays hidden until it has been fetched again.
    let hidden = changes
        .filter(|(id, _, bytes)| bytes.is_none() || image.hidden_changes().contains(id))
        .map(|(id, _, _)| id)
        .collect();
    (keys, image.forked().collect(), hidden)
}

/// Returns the honest nodes whose views reflect their disk: they have no sync in progress, no backlog and no corrupt rows.
pub(super) fn idle(world: &World) -> impl Iterator<Item = (usize, &Node, &NodeCore)> {
    running(world).filter_map(|(index, node)| {
        let is_intact = node.disk.unreadable.is_empty() && !node.disk.has_corrupt_index;
        let core = node
            .core
            .as_ref()
            .filter(|core| is_intact && node.outputs.is_none() && core.is_caught_up())?;
        (!core.views().reader.needs_rebuild()).then_some((index, node, core))
    })
}

/// Returns the honest nodes whose process is alive, with their indices.
pub(super) fn running(world: &World) -> impl Iterator<Item = (usize, &Node)> {
    world
        .nodes
        .iter()
        .enumerate()
        .filter(|(index, node)| node.core.is_some() && world.is_honest(*index))
}
