//! S2: nodes with the same entries have the same views.

use std::collections::BTreeMap;

use crate::checks::stored::{StoredSet, running, stored_set};
use crate::world::World;

/// Compares each core's digest with its oracle, and the oracles of nodes that store the same entries with each other.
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

        // The core is comparable with the oracle only if it has no sync in progress, no corrupt rows and no backlog.
        if let Some(core) = &node.core
            && node.outputs.is_none()
            && node.disk.unreadable.is_empty()
            && !node.disk.has_corrupt_index
            && core.is_caught_up()
            && core.state().digest != digest
        {
            violations.push(format!(
                "the views of node {index} do not match its stored entries (S2)"
            ));
        }

        match digests.get(&stored) {
            Some((other, theirs)) if *theirs != digest => {
                violations.push(format!(
                    "nodes {other} and {index} store the same entries but have different views (S2)"
                ));
            }
            Some(_) => {}
            None => drop(digests.insert(stored, (index, digest))),
        }
    }

    violations
}
