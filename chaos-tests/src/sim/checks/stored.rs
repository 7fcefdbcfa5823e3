//! Snapshots of disk contents, compared by the view (S2) and convergence (L2) checkers.

use std::collections::BTreeSet;

use vatra_model::{EntryHash, LogId};

use crate::sim::disk::Image;
use crate::sim::node::Node;
use crate::sim::world::World;

/// The entries on a disk, and the sequence number of the fork in each forked log.
pub(super) type StoredSet = (BTreeSet<(LogId, u64, EntryHash)>, Vec<(LogId, u64)>);

/// Returns the entries and forks in `image`.
pub(super) fn stored_set(image: &Image) -> StoredSet {
    (image.entry_keys(), image.forked().collect())
}

/// Returns the honest nodes whose process is alive, with their indices.
pub(super) fn running(world: &World) -> impl Iterator<Item = (usize, &Node)> {
    world.nodes.iter().enumerate().filter(|(index, node)| node.core.is_some() && world.is_honest(*index))
}
