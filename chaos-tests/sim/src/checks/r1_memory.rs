//! R1: the memory of a core stays bounded, even under a flood.

use crate::world::World;

/// Maximum bytes that one core may buffer, out of the node's memory budget of 256 MiB.
pub const CORE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Reports cores that exceed [`CORE_BYTES_MAX`], and records the peak usage.
pub fn check(world: &mut World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let bytes = node
            .replica()
            .map_or(0, vatra_replica::Replica::memory_bytes);
        world.monitor.core_bytes_max = world.monitor.core_bytes_max.max(bytes);
        if bytes > CORE_BYTES_MAX {
            violations.push(format!(
                "the core of node {index} buffers {bytes} bytes (R1)"
            ));
        }
    }

    violations
}
