//! What is remembered of a peer between links: frontiers told to it and heard from it, so that the next link
//! begins with what changed, and the beacons that it was shown. Lost with the process; then all is said again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use vatra_model::limits::LINKS_MAX;
use vatra_model::{Frontier, MonoMs, NodeKey};

use super::rate_limit::Allowance;

/// Frontiers told to one peer that are remembered: it may have missed the last when its link broke.
const TOLD_MAX: usize = 3;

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
pub(crate) struct Remembered {
    /// The last frontier heard from it.
    pub(crate) heard: Option<Arc<Snapshot>>,
    told: VecDeque<Arc<Snapshot>>,
    /// Count and links of the last beacon of each node that it was shown, or showed us.
    shown: BTreeMap<NodeKey, (Shown, MonoMs)>,
    used: MonoMs,
}

/// A beacon that a peer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shown {
    pub(crate) boot: u64,
    pub(crate) counter: u64,
    pub(crate) links: u64,
}

/// All peers of late; as many as there may be links.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    peers: BTreeMap<NodeKey, Remembered>,
    /// What nodes have said lately; none gets more by linking again.
    allowances: BTreeMap<NodeKey, Allowance>,
    /// The last snapshot taken: equal ones are shared.
    last: Option<Arc<Snapshot>>,
}

impl Snapshot {
    fn of(frontier: Frontier) -> Arc<Snapshot> {
        Arc::new(Snapshot { hash: frontier.hash(), frontier })
    }
}

impl Remembered {
    /// It was told this frontier.
    pub(crate) fn tell(&mut self, snapshot: Arc<Snapshot>) {
        if self.told.iter().any(|told| told.hash == snapshot.hash) {
            return;
        }
        if self.told.len() >= TOLD_MAX {
            self.told.pop_front();
        }
        self.told.push_back(snapshot);
    }

    /// The last beacon of a node that it has.
    pub(crate) fn shown(&self, node: &NodeKey) -> Option<Shown> {
        self.shown.get(node).map(|(shown, _)| *shown)
    }

    /// It was shown a beacon, or showed it.
    pub(crate) fn show(&mut self, node: NodeKey, shown: Shown, now: MonoMs) {
        self.shown.insert(node, (shown, now));
    }

    /// It started anew and knows of no beacon.
    pub(crate) fn forget_shown(&mut self) {
        self.shown.clear();
    }

    /// Its link broke: what was shown just before may not have come.
    pub(crate) fn doubt_shown(&mut self, now: MonoMs) {
        self.shown.retain(|_, (_, at)| now.since(*at) > UNCERTAIN_MS);
    }

    /// The frontier with this hash, if it was told lately.
    pub(crate) fn told(&self, hash: &[u8; 32]) -> Option<Arc<Snapshot>> {
        self.told.iter().find(|told| told.hash == *hash).cloned()
    }
}

impl Memory {
    /// What is remembered of a peer; the one longest not used makes room for a new one.
    pub(crate) fn of(&mut self, peer: NodeKey, now: MonoMs) -> &mut Remembered {
        if !self.peers.contains_key(&peer) && self.peers.len() >= LINKS_MAX {
            let oldest = self.peers.iter().min_by_key(|(key, known)| (known.used, **key)).map(|(key, _)| *key);
            self.peers.remove(&oldest.expect("there are some"));
        }
        let known = self.peers.entry(peer).or_default();
        known.used = now;
        known
    }

    /// What is remembered of a peer, if anything is.
    pub(crate) fn get(&self, peer: &NodeKey) -> Option<&Remembered> {
        self.peers.get(peer)
    }

    /// What a node may say now.
    pub(crate) fn allowance(&mut self, node: NodeKey, now: MonoMs) -> &mut Allowance {
        if !self.allowances.contains_key(&node) {
            self.allowances.retain(|_, allowance| !allowance.is_refilled(now));
        }
        self.allowances.entry(node).or_default()
    }

    /// How many nodes have asked for entries within so many milliseconds.
    pub(super) fn asking(&self, now: MonoMs, ms: u64) -> u64 {
        self.allowances.values().filter(|allowance| allowance.asked_within(now, ms)).count() as u64
    }

    /// Of how many nodes it is kept what they may say.
    pub(crate) fn allowance_count(&self) -> usize {
        self.allowances.len()
    }

    /// Logs in the frontiers that are remembered, each frontier once, and marks of beacons that were shown.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let peers = || self.peers.values();
        let snapshots = peers().flat_map(|known| known.told.iter().chain(&known.heard)).chain(&self.last);
        let different: BTreeMap<*const Snapshot, usize> =
            snapshots.map(|snapshot| (Arc::as_ptr(snapshot), snapshot.frontier.0.len())).collect();
        (different.values().sum(), peers().map(|known| known.shown.len()).sum())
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
    fn the_last_few_frontiers_are_remembered() {
        let mut memory = Memory::default();
        let peer = NodeKey([1; 32]);
        for height in 1..=5 {
            let snapshot = memory.snapshot(frontier(height));
            memory.of(peer, MonoMs(0)).tell(snapshot);
        }
        let told = |height| memory.get(&peer).expect("there").told(&frontier(height).hash()).is_some();
        assert_eq!([1, 2, 3, 4, 5].map(told), [false, false, true, true, true]);
    }

    #[test]
    fn peers_are_bounded_and_the_longest_unused_goes() {
        let mut memory = Memory::default();
        for number in 0..=LINKS_MAX {
            memory.of(NodeKey([u8::try_from(number).expect("few"); 32]), MonoMs(number as u64));
        }
        assert_eq!(memory.peers.len(), LINKS_MAX);
        assert!(memory.get(&NodeKey([0; 32])).is_none() && memory.get(&NodeKey([1; 32])).is_some());
    }

    #[test]
    fn what_was_said_is_forgotten_when_it_counts_no_more() {
        let (mut memory, charter) = (Memory::default(), Message::Charter { bytes: vec![] });
        let (flooder, now) = (NodeKey([1; 32]), MonoMs(1_000));
        while memory.allowance(flooder, now).admit(now, &charter).is_ok() {}
        memory.allowance(NodeKey([2; 32]), now);
        assert!(memory.allowance(flooder, now).admit(now, &charter).is_err());
        memory.allowance(NodeKey([3; 32]), now.plus(60_000));
        assert_eq!(memory.allowance_count(), 1);
    }

    #[test]
    fn equal_snapshots_are_shared() {
        let mut memory = Memory::default();
        let (a, b) = (memory.snapshot(frontier(1)), memory.snapshot(frontier(1)));
        assert!(Arc::ptr_eq(&a, &b));
    }
}
