//! R3: queues of links and unanswered requests stay within their bounds.

use vatra_model::limits::FRAME_BYTES_MAX;

use crate::sim::network::{LANE_BYTES_MAX, LANE_FRAMES_MAX, LANES};
use crate::sim::world::World;

/// Portions of answers that wait for one peer at most.
pub const RESPONSE_CHUNKS_MAX: usize = 20_000;

/// Queues that hold more than they may.
pub fn check(world: &mut World) -> Vec<String> {
    let mut violations = Vec::new();
    for (a, b) in world.links.pairs() {
        let Some(link) = world.links.get(a, b) else { continue };
        for (pipe, from, to) in [(&link.pipes[0], a, b), (&link.pipes[1], b, a)] {
            let (frames, bytes) = pipe.backlog();
            world.monitor.queued_max = world.monitor.queued_max.max(frames);
            let over = (0..LANES).any(|lane| pipe.queued(lane) > LANE_FRAMES_MAX);
            if over || bytes > LANES * (LANE_BYTES_MAX + FRAME_BYTES_MAX) {
                violations
                    .push(format!("{frames} frames ({bytes} bytes) are queued from node {from} to node {to} (R3)"));
            }
        }
    }
    for (index, node) in world.nodes.iter().enumerate() {
        let waiting: usize = node.serving.values().map(std::collections::VecDeque::len).sum();
        if waiting > RESPONSE_CHUNKS_MAX {
            violations.push(format!("node {index} has {waiting} response chunks queued (R3)"));
        }
    }
    violations
}
