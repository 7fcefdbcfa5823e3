//! S2: equal entries make equal views.

use std::collections::BTreeMap;

use crate::sim::checks::stored::{StoredSet, running, stored_set};
use crate::sim::world::World;

/// Nodes that hold the same entries show the same.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    if !world.setup.views {
        return violations;
    }
    let mut digests: BTreeMap<StoredSet, (usize, [u8; 32])> = BTreeMap::new();
    for (index, node) in running(world) {
        let stored = stored_set(node.disk.durable());
        let digest = node.oracle.digest().0;
        if let Some(core) = &node.core
            && node.outputs.is_none()
            && node.disk.unreadable.is_empty()
            && !node.disk.has_corrupt_index
            && core.is_caught_up()
            && core.state().digest != digest
        {
            violations.push(format!("the views of node {index} do not match its stored entries (S2)"));
        }
        match digests.get(&stored) {
            Some((other, theirs)) if *theirs != digest => {
                violations
                    .push(format!("nodes {other} and {index} store the same entries but have different views (S2)"));
            }
            Some(_) => {}
            None => drop(digests.insert(stored, (index, digest))),
        }
    }
    violations
}
