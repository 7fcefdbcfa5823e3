//! R1: what a core holds in memory stays within its bound, whoever floods it.

use crate::sim::world::World;

/// Bytes that one core holds at most, of the 256 MiB that a node may use.
pub const CORE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Cores that hold too much.
pub fn check(world: &mut World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let bytes = node.replica().map_or(0, vatra_replica::Replica::memory_bytes);
        world.monitor.core_bytes_max = world.monitor.core_bytes_max.max(bytes);
        if bytes > CORE_BYTES_MAX {
            violations.push(format!("the core of node {index} buffers {bytes} bytes (R1)"));
        }
    }
    violations
}
