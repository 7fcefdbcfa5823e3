//! R3: link queues and queued responses stay bounded.

use vatra_protocol::Lane;
use vatra_protocol::limits::FRAME_BYTES_MAX;

use crate::network::{LANE_BYTES_MAX, LANE_FRAMES_MAX};
use crate::world::World;

/// Maximum number of response chunks that one node may have queued.
pub const RESPONSE_CHUNKS_MAX: usize = 20_000;

/// Reports queues that exceed their bounds, and records the peak link queue length.
pub fn check(world: &mut World) -> Vec<String> {
    let mut violations = Vec::new();
    for (a, b) in world.links.pairs() {
        let Some(link) = world.links.get(a, b) else {
            continue;
        };
        for (pipe, from, to) in [(&link.pipes[0], a, b), (&link.pipes[1], b, a)] {
            let (frames, bytes) = pipe.backlog();
            world.monitor.queued_max = world.monitor.queued_max.max(frames);
            let over = Lane::ALL
                .into_iter()
                .any(|lane| pipe.queued(lane) > LANE_FRAMES_MAX);
            if over || bytes > Lane::COUNT * (LANE_BYTES_MAX + FRAME_BYTES_MAX) {
                violations.push(format!(
                    "{frames} frames ({bytes} bytes) are queued from node {from} to node {to} (R3)"
                ));
            }
        }
    }

    for (index, node) in world.nodes.iter().enumerate() {
        let waiting: usize = node
            .serving
            .values()
            .map(std::collections::VecDeque::len)
            .sum();
        if waiting > RESPONSE_CHUNKS_MAX {
            violations.push(format!(
                "node {index} has {waiting} response chunks queued (R3)"
            ));
        }
    }

    violations
}
