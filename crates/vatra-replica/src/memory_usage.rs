//! About how many bytes a replica holds in memory: counted by hand from what it keeps, so that a bound can be
//! tested without an allocator.

use std::sync::Arc;

use vatra_model::CheckedEntry;

use crate::gossip::KnownBeacon;
use crate::log::LogState;
use crate::peer::Peer;
use crate::replica::Replica;

/// A log with its descriptor and certificate.
const LOG_BYTES: usize = 700;
/// What is known of a node, or of an entry that waits or cannot be read, beside what it says.
const RECORD_BYTES: usize = 300;
/// An entry beyond a gap or past a fork, a log in a frontier that is remembered, a request under way.
const ITEM_BYTES: usize = 110;
/// A height or key in a map.
const HEIGHT_BYTES: usize = 40;

impl Replica {
    /// Bytes held, to within a small factor.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let logs: usize = self.logs.iter().map(|(_, log)| log_bytes(log)).sum();
        let kept = self.forks.suspects().chain(self.fetch.repair.candidates());
        let waiting: usize = self.writes.entries().chain(kept).map(entry_bytes).sum();
        let peers: usize = self.peers.iter().map(|(_, peer)| peer_bytes(peer)).sum();
        let heard: usize = self.gossip.beacons().iter().map(|(_, heard)| heard_bytes(heard)).sum();
        let (fetched, ranges) = self.fetch.counts();
        let (heads, shown) = self.peers.memory.counts();
        let records = self.peers.memory.allowance_count() + self.fetch.repair.len();
        let items = fetched + self.fetch.rejected_count() + heads;
        logs + waiting
            + peers
            + heard
            + records * RECORD_BYTES
            + items * ITEM_BYTES
            + shown * HEIGHT_BYTES
            + ranges * 16
    }
}

fn entry_bytes(entry: &Arc<CheckedEntry>) -> usize {
    RECORD_BYTES + entry.header().changes_len as usize
}

fn log_bytes(log: &LogState) -> usize {
    let fork = log.fork.as_ref();
    let waiting: usize = fork.map_or(0, |fork| fork.waiting().map(entry_bytes).sum());
    LOG_BYTES + (log.ahead_count() + fork.map_or(0, crate::log::Fork::stray_count)) * ITEM_BYTES + waiting
}

fn peer_bytes(peer: &Peer) -> usize {
    let named = peer.heights.len() + peer.sent_up_to.len() + peer.outgoing.len();
    named * HEIGHT_BYTES + peer.requests.iter().len() * ITEM_BYTES
}

/// What a node said is kept as it came and as it reads.
fn heard_bytes(heard: &KnownBeacon) -> usize {
    let pulse = heard.pulse.as_ref().map_or(0, |(_, signed)| signed.body.len());
    RECORD_BYTES + 2 * (heard.signed.body.len() + pulse) + heard.heights.len() * HEIGHT_BYTES
}
