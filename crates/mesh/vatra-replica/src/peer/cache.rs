//! Peer state that outlives a link: exchanged frontiers, relayed beacons and rate limits.
//!
//! It lets a new link start with a delta. The cache is not persisted, so everything is sent again after a restart.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use vatra_protocol::limits::LINKS_MAX;
use vatra_protocol::{Frontier, MonoMs, NodeKey};

use super::rate_limit::RateLimiter;
use super::requests::Penalty;

/// Number of sent frontiers kept per peer. The peer may have missed the latest ones when its link failed.
const SENT_FRONTIERS_MAX: usize = 3;

/// Period before a link failure in which sent messages may have been lost, in milliseconds.
const UNCERTAIN_MS: u64 = 30_000;

/// A frontier and its cached hash.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) hash: [u8; 32],
    pub(crate) frontier: Frontier,
}

/// The cached state of one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct CachedPeer {
    /// The last frontier received from the peer.
    pub(crate) received: Option<Arc<Snapshot>>,
    /// Whether further pages of `received` are outstanding.
    pub(crate) is_partial: bool,
    pub(super) penalty: Option<Penalty>,
    sent: VecDeque<Arc<Snapshot>>,
    /// For each node, the last beacon sent to or received from the peer, and the time of that exchange.
    beacons: BTreeMap<NodeKey, (BeaconVersion, MonoMs)>,
    last_used: MonoMs,
}

/// The identity of a beacon, with the digest of its links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BeaconVersion {
    pub(crate) boot: u64,
    pub(crate) counter: u64,
    pub(crate) links: u64,
}

/// A least-recently-used cache of up to `LINKS_MAX` peers, and the rate limiters of recently active nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerCache {
    peers: BTreeMap<NodeKey, CachedPeer>,
    /// Rate limiters by node. They are kept across links, so that reconnecting does not reset a limit.
    rate_limiters: BTreeMap<NodeKey, RateLimiter>,
    /// The most recent snapshot, which is shared while the frontier is unchanged.
    last: Option<Arc<Snapshot>>,
}

impl Snapshot {
    pub(super) fn of(frontier: Frontier) -> Arc<Snapshot> {
        Arc::new(Snapshot {
            hash: frontier.hash(),
            frontier,
        })
    }
}

impl CachedPeer {
    /// Records a frontier as sent to the peer.
    pub(crate) fn record_sent(&mut self, snapshot: Arc<Snapshot>) {
        if self.sent.iter().any(|sent| sent.hash == snapshot.hash) {
            return;
        }
        if self.sent.len() >= SENT_FRONTIERS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back(snapshot);
    }

    /// Returns the version of the last beacon of `node` that the peer is known to have.
    pub(crate) fn beacon_version(&self, node: &NodeKey) -> Option<BeaconVersion> {
        self.beacons.get(node).map(|(version, _)| *version)
    }

    /// Records that a beacon of `node` was sent to or received from the peer.
    pub(crate) fn record_beacon(&mut self, node: NodeKey, version: BeaconVersion, now: MonoMs) {
        self.beacons.insert(node, (version, now));
    }

    /// Clears the record of the peer's beacons, because it has restarted.
    pub(crate) fn clear_beacons(&mut self) {
        self.beacons.clear();
    }

    /// Drops the record of beacons exchanged shortly before the link failed, because they may not have arrived.
    pub(crate) fn drop_recent_beacons(&mut self, now: MonoMs) {
        self.beacons
            .retain(|_, (_, at)| now.since(*at) > UNCERTAIN_MS);
    }

    /// Returns the recently sent frontier with this hash, if any.
    pub(crate) fn find_sent(&self, hash: &[u8; 32]) -> Option<Arc<Snapshot>> {
        self.sent.iter().find(|sent| sent.hash == *hash).cloned()
    }
}

impl PeerCache {
    /// Returns the cached state of `peer`, creating it and evicting the least recently used peer if necessary.
    pub(crate) fn entry(&mut self, peer: NodeKey, now: MonoMs) -> &mut CachedPeer {
        if !self.peers.contains_key(&peer) && self.peers.len() >= LINKS_MAX {
            let oldest = self
                .peers
                .iter()
                .min_by_key(|(key, known)| (known.last_used, **key))
                .map(|(key, _)| *key);
            self.peers
                .remove(&oldest.expect("a full cache is not empty"));
        }

        let known = self.peers.entry(peer).or_default();
        known.last_used = now;
        known
    }

    /// Returns the cached state of `peer`, if any.
    pub(crate) fn get(&self, peer: &NodeKey) -> Option<&CachedPeer> {
        self.peers.get(peer)
    }

    /// Returns the rate limiter of `node`. Creating one also drops the limiters that have refilled.
    pub(crate) fn rate_limiter(&mut self, node: NodeKey, now: MonoMs) -> &mut RateLimiter {
        if !self.rate_limiters.contains_key(&node) {
            self.rate_limiters
                .retain(|_, limiter| !limiter.is_refilled(now));
        }
        self.rate_limiters.entry(node).or_default()
    }

    /// Returns the number of nodes that sent a range request within the last `ms` milliseconds.
    pub(super) fn requester_count(&self, now: MonoMs, ms: u64) -> u64 {
        self.rate_limiters
            .values()
            .filter(|limiter| limiter.requested_within(now, ms))
            .count() as u64
    }

    /// Returns the number of rate limiters.
    pub(crate) fn rate_limiter_count(&self) -> usize {
        self.rate_limiters.len()
    }

    /// Returns the number of heads in all distinct cached frontiers.
    pub(crate) fn head_count(&self) -> usize {
        let snapshots = self
            .peers
            .values()
            .flat_map(|known| known.sent.iter().chain(&known.received))
            .chain(&self.last);

        // Peers share snapshots, so count each allocation once.
        let different: BTreeMap<*const Snapshot, usize> = snapshots
            .map(|snapshot| (Arc::as_ptr(snapshot), snapshot.frontier.0.len()))
            .collect();
        different.values().sum()
    }

    /// Returns the number of recorded beacon versions.
    pub(crate) fn beacon_version_count(&self) -> usize {
        self.peers.values().map(|known| known.beacons.len()).sum()
    }

    /// Returns a snapshot of `frontier`, reusing the previous snapshot if it is equal.
    pub(crate) fn snapshot(&mut self, frontier: Frontier) -> Arc<Snapshot> {
        if let Some(last) = self.last.as_ref().filter(|last| last.frontier == frontier) {
            return last.clone();
        }
        let snapshot = Snapshot::of(frontier);
        self.last = Some(snapshot.clone());
        snapshot
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::wire::Message;
    use vatra_protocol::{EntryHash, Head, LogId};

    use super::*;

    fn frontier(height: u64) -> Frontier {
        Frontier(
            [(
                LogId([1; 16]),
                Head {
                    height,
                    head: EntryHash([2; 32]),
                },
            )]
            .into(),
        )
    }

    #[test]
    fn only_latest_sent_frontiers_are_kept() {
        let mut cache = PeerCache::default();
        let peer = NodeKey([1; 32]);
        for height in 1..=5 {
            let snapshot = cache.snapshot(frontier(height));
            cache.entry(peer, MonoMs(0)).record_sent(snapshot);
        }

        let is_kept = |height| {
            cache
                .get(&peer)
                .expect("peer is cached")
                .find_sent(&frontier(height).hash())
                .is_some()
        };
        assert_eq!(
            [1, 2, 3, 4, 5].map(is_kept),
            [false, false, true, true, true]
        );
    }

    #[test]
    fn cache_evicts_least_recently_used_peer() {
        let mut cache = PeerCache::default();
        for number in 0..=LINKS_MAX {
            cache.entry(
                NodeKey([u8::try_from(number).expect("index fits in a byte"); 32]),
                MonoMs(number as u64),
            );
        }

        assert_eq!(cache.peers.len(), LINKS_MAX);
        assert!(cache.get(&NodeKey([0; 32])).is_none() && cache.get(&NodeKey([1; 32])).is_some());
    }

    #[test]
    fn rate_limiter_is_dropped_only_after_refill() {
        let mut cache = PeerCache::default();
        let charter = Message::Charter { bytes: vec![] };
        let flooder = NodeKey([1; 32]);
        let now = MonoMs(1_000);
        while cache
            .rate_limiter(flooder, now)
            .admit(now, &charter)
            .is_ok()
        {}

        cache.rate_limiter(NodeKey([2; 32]), now);
        assert!(
            cache
                .rate_limiter(flooder, now)
                .admit(now, &charter)
                .is_err()
        );

        cache.rate_limiter(NodeKey([3; 32]), now.plus(60_000));
        assert_eq!(cache.rate_limiter_count(), 1);
    }

    #[test]
    fn equal_frontiers_share_one_snapshot() {
        let mut cache = PeerCache::default();
        let a = cache.snapshot(frontier(1));
        let b = cache.snapshot(frontier(1));
        assert!(Arc::ptr_eq(&a, &b));
    }
}
