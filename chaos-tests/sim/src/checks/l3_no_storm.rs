//! L3: no retry or traffic storms.
//!
//! During and after any fault, each node's dials, requests and bytes stay within bounds. No node keeps requesting
//! entries that a peer does not supply.

use std::collections::{BTreeMap, VecDeque};

use vatra_protocol::wire::Message;

use crate::world::World;

/// Maximum dials per second by a node with few links.
pub const DIALS_MAX: u32 = 40;
/// Maximum dials per second and link, if that allows more than [`DIALS_MAX`]. A node dials all its peers at startup and
/// may retry each once.
pub const DIALS_PER_LINK_MAX: u32 = 2;
/// Maximum frames per second that a node sends, per link.
pub const FRAMES_PER_LINK_MAX: u32 = 2_000;
/// Maximum bytes per second that a node sends.
pub const BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Length of the sliding window over which empty responses are counted, in seconds.
pub const EMPTY_WINDOW_SECONDS: usize = 5;
/// Maximum number of empty responses from one peer to one node within the window.
///
/// Random seeds come close to it when a node restarts its catch-up several times, because most logs have no urgent
/// entries. A retry loop paced only by the round-trip time produces hundreds.
pub const EMPTY_RESPONSES_MAX: u32 = 100;
/// Maximum number of outstanding requests tracked per node and peer.
const OUTSTANDING_MAX: usize = 1_024;

/// Tracks the catch-up requests of one node to one peer, and counts those that return no entries.
#[derive(Clone, Debug, Default)]
pub struct RequestTracker {
    /// Outstanding requests by ID, and whether any entries have arrived for each.
    outstanding: BTreeMap<u32, bool>,
    /// Empty responses in the current second.
    empty_count: u32,
    /// Empty responses in each earlier second of the window.
    window: VecDeque<u32>,
    /// Empty responses since the start of the simulation.
    pub empty_total: u64,
    /// Highest number of empty responses within [`EMPTY_WINDOW_SECONDS`].
    pub empty_peak: u32,
}

impl RequestTracker {
    /// Starts tracking `message` if it is a request for entries or strays.
    pub fn on_sent(&mut self, message: &Message) {
        let request = match message {
            Message::Want(want) => want.request,
            Message::WantStrays { request, .. } => *request,
            _ => return,
        };
        if self.outstanding.len() >= OUTSTANDING_MAX {
            self.outstanding.pop_first();
        }
        self.outstanding.insert(request, false);
    }

    /// Records that entries arrived in response to `request`.
    pub fn on_entries(&mut self, request: u32) {
        if let Some(has_entries) = self.outstanding.get_mut(&request) {
            *has_entries = true;
        }
    }

    /// Records the end of the response to `request`.
    pub fn on_done(&mut self, request: u32) {
        if self.outstanding.remove(&request) == Some(false) {
            self.empty_count += 1;
            self.empty_total += 1;
        }
    }

    /// Discards the outstanding requests, after the connection has closed.
    pub fn on_disconnect(&mut self) {
        self.outstanding.clear();
    }

    /// Advances the window by one second and returns the number of empty responses in it.
    fn advance_window(&mut self) -> u32 {
        self.window.push_back(std::mem::take(&mut self.empty_count));
        if self.window.len() > EMPTY_WINDOW_SECONDS {
            self.window.pop_front();
        }

        let recent = self.window.iter().sum();
        self.empty_peak = self.empty_peak.max(recent);
        if recent > EMPTY_RESPONSES_MAX {
            // Reset the window so that one burst is reported only once.
            self.window.clear();
        }

        recent
    }
}

/// Outgoing traffic of one node in the current second.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Connection attempts.
    pub dials: u32,
    /// Frames sent.
    pub frames: u32,
    /// Total size of those frames, in bytes.
    pub bytes: u64,
}

/// Checks the last second of traffic of every honest node, and resets the counters.
pub fn check(world: &mut World) -> Vec<String> {
    let mut violations = Vec::new();
    for index in 0..world.nodes.len() {
        let load = std::mem::take(&mut world.monitor.loads[index]);
        if !world.is_honest(index) {
            continue;
        }

        let links = u32::try_from(world.peers_of(index).len())
            .unwrap_or(u32::MAX)
            .max(1);
        if load.dials > DIALS_MAX.max(links.saturating_mul(DIALS_PER_LINK_MAX)) {
            violations.push(format!(
                "node {index} dialled {} times in a second (L3)",
                load.dials
            ));
        }

        if load.frames > links.saturating_mul(FRAMES_PER_LINK_MAX) {
            violations.push(format!(
                "node {index} sent {} frames over {links} links in a second (L3)",
                load.frames
            ));
        }

        if load.bytes > BYTES_MAX {
            violations.push(format!(
                "node {index} sent {} bytes in a second (L3)",
                load.bytes
            ));
        }
    }

    let honest: Vec<bool> = (0..world.nodes.len())
        .map(|index| world.is_honest(index))
        .collect();
    for ((node, peer), tracker) in &mut world.monitor.requests {
        let recent = tracker.advance_window();
        if recent > EMPTY_RESPONSES_MAX && honest.get(*node) == Some(&true) {
            violations.push(format!(
                "node {node} received {recent} empty responses from node {peer} in {EMPTY_WINDOW_SECONDS} s (L3)"
            ));
        }
    }

    violations
}
