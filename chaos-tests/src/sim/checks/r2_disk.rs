//! R2: the entries of one origin stay within their quota on an honest node's disk, if the setup defines a quota.

use std::collections::BTreeMap;

use vatra_model::{LogId, NodeKey};

use crate::sim::disk::Image;
use crate::sim::node::entry_bytes;
use crate::sim::world::World;

/// Returns the bytes of entries in `image` for each origin.
#[must_use]
pub fn by_origin(image: &Image) -> BTreeMap<NodeKey, u64> {
    let mut logs: BTreeMap<LogId, u64> = BTreeMap::new();
    for (&(log, _), entry) in &image.entries {
        *logs.entry(log).or_insert(0) += entry_bytes(entry) as u64;
    }
    let mut origins = BTreeMap::new();
    for (log, bytes) in logs {
        if let Some((_, origin)) = image.origin(&log) {
            *origins.entry(origin).or_insert(0) += bytes;
        }
    }
    origins
}

/// Reports origins that exceed the quota on the disk of an honest node.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let Some(bound) = world.setup.origin_bytes_max else { return Vec::new() };
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate().filter(|(index, _)| world.is_honest(*index)) {
        let over = by_origin(node.disk.durable()).into_iter().filter(|(_, bytes)| *bytes > bound);
        violations.extend(
            over.map(|(origin, bytes)| format!("{origin} uses {bytes} bytes on the disk of node {index} (R2)")),
        );
    }
    violations
}
