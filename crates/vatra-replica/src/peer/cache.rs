//! What is remembered of a peer between links: frontiers told to it and heard from it, so that the next link
//! begins with what changed, and the beacons that it was shown. Lost with the process; then all is said again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use vatra_model::limits::LINKS_MAX;
use vatra_model::{Frontier, MonoMs, NodeKey};

use super::rate_limit::RateLimiter;

/// Frontiers told to one peer that are remembered: it may have missed the last when its link broke.
const SENT_FRONTIERS_MAX: usize = 3;

/// What was sent so shortly before a link broke may be lost, in milliseconds.
const UNCERTAIN_MS: u64 = 30_000;

/// A frontier with its hash.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) hash: [u8; 32],
    pub(crate) frontier: Frontier,
}

/// One peer, as far as earlier links told.
#[derive(Clone, Debug, Default)]
pub(crate) struct CachedPeer {
    /// The last frontier heard from it.
    pub(crate) received: Option<Arc<Snapshot>>,
    sent: VecDeque<Arc<Snapshot>>,
    /// Count and links of the last beacon of each node that it was shown, or showed us.
    beacons: BTreeMap<NodeKey, (BeaconVersion, MonoMs)>,
    last_used: MonoMs,
}

/// A beacon that a peer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BeaconVersion {
    pub(crate) boot: u64,
    pub(crate) counter: u64,
    pub(crate) links: u64,
}

/// All peers of late; as many as there may be links.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerCache {
    peers: BTreeMap<NodeKey, CachedPeer>,
    /// What nodes have said lately; none gets more by linking again.
    rate_limiters: BTreeMap<NodeKey, RateLimiter>,
    /// The last snapshot taken: equal ones are shared.
    last: Option<Arc<Snapshot>>,
}

impl Snapshot {
    fn of(frontier: Frontier) -> Arc<Snapshot> {
        Arc::new(Snapshot { hash: frontier.hash(), frontier })
    }
}

impl CachedPeer {
    /// It was told this frontier.
    pub(crate) fn record_sent(&mut self, snapshot: Arc<Snapshot>) {
        if self.sent.iter().any(|sent| sent.hash == snapshot.hash) {
            return;
        }
        if self.sent.len() >= SENT_FRONTIERS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back(snapshot);
    }

    /// The last beacon of a node that it has.
    pub(crate) fn beacon_version(&self, node: &NodeKey) -> Option<BeaconVersion> {
        self.beacons.get(node).map(|(version, _)| *version)
    }

    /// It was shown a beacon, or showed it.
    pub(crate) fn record_beacon(&mut self, node: NodeKey, version: BeaconVersion, now: MonoMs) {
        self.beacons.insert(node, (version, now));
    }

    /// It started anew and knows of no beacon.
    pub(crate) fn clear_beacons(&mut self) {
        self.beacons.clear();
    }

    /// Its link broke: what was shown just before may not have come.
    pub(crate) fn drop_recent_beacons(&mut self, now: MonoMs) {
        self.beacons.retain(|_, (_, at)| now.since(*at) > UNCERTAIN_MS);
    }

    /// The frontier with this hash, if it was told lately.
    pub(crate) fn find_sent(&self, hash: &[u8; 32]) -> Option<Arc<Snapshot>> {
        self.sent.iter().find(|sent| sent.hash == *hash).cloned()
    }
}

impl PeerCache {
    /// What is remembered of a peer; the one longest not used makes room for a new one.
    pub(crate) fn entry(&mut self, peer: NodeKey, now: MonoMs) -> &mut CachedPeer {
        if !self.peers.contains_key(&peer) && self.peers.len() >= LINKS_MAX {
            let oldest = self.peers.iter().min_by_key(|(key, known)| (known.last_used, **key)).map(|(key, _)| *key);
            self.peers.remove(&oldest.expect("a full cache is not empty"));
        }
        let known = self.peers.entry(peer).or_default();
        known.last_used = now;
        known
    }

    /// What is remembered of a peer, if anything is.
    pub(crate) fn get(&self, peer: &NodeKey) -> Option<&CachedPeer> {
        self.peers.get(peer)
    }

    /// What a node may say now.
    pub(crate) fn rate_limiter(&mut self, node: NodeKey, now: MonoMs) -> &mut RateLimiter {
        if !self.rate_limiters.contains_key(&node) {
            self.rate_limiters.retain(|_, limiter| !limiter.is_refilled(now));
        }
        self.rate_limiters.entry(node).or_default()
    }

    /// How many nodes have asked for entries within so many milliseconds.
    pub(super) fn requester_count(&self, now: MonoMs, ms: u64) -> u64 {
        self.rate_limiters.values().filter(|limiter| limiter.requested_within(now, ms)).count() as u64
    }

    /// Of how many nodes it is kept what they may say.
    pub(crate) fn rate_limiter_count(&self) -> usize {
        self.rate_limiters.len()
    }

    /// Logs in the frontiers that are remembered, each frontier once, and marks of beacons that were shown.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let peers = || self.peers.values();
        let snapshots = peers().flat_map(|known| known.sent.iter().chain(&known.received)).chain(&self.last);
        let different: BTreeMap<*const Snapshot, usize> =
            snapshots.map(|snapshot| (Arc::as_ptr(snapshot), snapshot.frontier.0.len())).collect();
        (different.values().sum(), peers().map(|known| known.beacons.len()).sum())
    }

    /// A snapshot of this frontier, shared with the last one if that was the same.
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
    use vatra_model::wire::Message;
    use vatra_model::{EntryHash, Head, LogId};

    use super::*;

    fn frontier(height: u64) -> Frontier {
        Frontier([(LogId([1; 16]), Head { height, head: EntryHash([2; 32]) })].into())
    }

    #[test]
    fn only_latest_sent_frontiers_are_kept() {
        let mut cache = PeerCache::default();
        let peer = NodeKey([1; 32]);
        for height in 1..=5 {
            let snapshot = cache.snapshot(frontier(height));
            cache.entry(peer, MonoMs(0)).record_sent(snapshot);
        }
        let is_kept = |height| cache.get(&peer).expect("peer is cached").find_sent(&frontier(height).hash()).is_some();
        assert_eq!([1, 2, 3, 4, 5].map(is_kept), [false, false, true, true, true]);
    }

    #[test]
    fn cache_evicts_least_recently_used_peer() {
        let mut cache = PeerCache::default();
        for number in 0..=LINKS_MAX {
            cache.entry(NodeKey([u8::try_from(number).expect("index fits in a byte"); 32]), MonoMs(number as u64));
        }
        assert_eq!(cache.peers.len(), LINKS_MAX);
        assert!(cache.get(&NodeKey([0; 32])).is_none() && cache.get(&NodeKey([1; 32])).is_some());
    }

    #[test]
    fn rate_limiter_is_dropped_only_after_refill() {
        let (mut cache, charter) = (PeerCache::default(), Message::Charter { bytes: vec![] });
        let (flooder, now) = (NodeKey([1; 32]), MonoMs(1_000));
        while cache.rate_limiter(flooder, now).admit(now, &charter).is_ok() {}
        cache.rate_limiter(NodeKey([2; 32]), now);
        assert!(cache.rate_limiter(flooder, now).admit(now, &charter).is_err());
        cache.rate_limiter(NodeKey([3; 32]), now.plus(60_000));
        assert_eq!(cache.rate_limiter_count(), 1);
    }

    #[test]
    fn equal_frontiers_share_one_snapshot() {
        let mut cache = PeerCache::default();
        let (a, b) = (cache.snapshot(frontier(1)), cache.snapshot(frontier(1)));
        assert!(Arc::ptr_eq(&a, &b));
    }
}
