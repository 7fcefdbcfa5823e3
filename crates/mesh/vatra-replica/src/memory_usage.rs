//! Estimate of a replica's memory usage, computed from its collections so that tests can check bounds without
//! instrumenting the allocator.

use std::sync::Arc;

use vatra_protocol::CheckedEntry;

use crate::gossip::KnownBeacon;
use crate::log::LogState;
use crate::peer::Peer;
use crate::replica::Replica;

/// Approximate size of a log with its descriptor and certificate, in bytes.
const LOG_BYTES: usize = 700;
/// Approximate overhead of a known node, a buffered entry or a corrupt entry, excluding its payload, in bytes.
const RECORD_BYTES: usize = 300;
/// Approximate size of an entry beyond a gap, a stray, a head in a cached frontier or an in-flight request, in bytes.
const ITEM_BYTES: usize = 110;
/// Approximate size of a height or key in a map, in bytes.
const HEIGHT_BYTES: usize = 40;

impl Replica {
    /// Returns the memory that this replica uses in bytes, accurate to within a small factor.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let logs: usize = self.logs.iter().map(|(_, log)| log_bytes(log)).sum();
        let kept = self.forks.suspects().chain(self.fetch.repair.candidates());
        let waiting: usize = self.writes.entries().chain(kept).map(entry_bytes).sum();
        let peers: usize = self.peers.iter().map(|(_, peer)| peer_bytes(peer)).sum();
        let beacons: usize = self
            .gossip
            .beacons()
            .iter()
            .map(|(_, beacons)| beacon_bytes(beacons))
            .sum();

        let fetched = self.fetch.log_count();
        let ranges = self.fetch.range_count();
        let heads = self.peers.cache.head_count();
        let versions = self.peers.cache.beacon_version_count();
        let records = self.peers.cache.rate_limiter_count() + self.fetch.repair.len();
        let items = fetched + self.fetch.rejected_count() + heads;
        logs + waiting
            + peers
            + beacons
            + records * RECORD_BYTES
            + items * ITEM_BYTES
            + versions * HEIGHT_BYTES
            + ranges * 16
    }
}

fn entry_bytes(entry: &Arc<CheckedEntry>) -> usize {
    RECORD_BYTES + entry.header().changes_len as usize
}

fn log_bytes(log: &LogState) -> usize {
    let fork = log.fork.as_ref();
    let waiting: usize = fork.map_or(0, |fork| fork.waiting().map(entry_bytes).sum());
    LOG_BYTES
        + (log.ahead_count() + fork.map_or(0, crate::log::Fork::stray_count)) * ITEM_BYTES
        + waiting
}

fn peer_bytes(peer: &Peer) -> usize {
    let named = peer.heights.len() + peer.stranded.len() + peer.outgoing.len();
    named * HEIGHT_BYTES + peer.requests.iter().len() * ITEM_BYTES
}

/// Returns the size of a node's beacon and pulse, which are kept both encoded and decoded.
fn beacon_bytes(known: &KnownBeacon) -> usize {
    let pulse = known
        .pulse
        .as_ref()
        .map_or(0, |(_, signed)| signed.body.len());
    let listed = known.heights.len() + known.ranges.len();
    RECORD_BYTES + 2 * (known.signed.body.len() + pulse) + listed * HEIGHT_BYTES
}
