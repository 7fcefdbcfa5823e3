//! Fair queueing of received frames by CPU time: the peer that has used the least verification time is served next.
//!
//! A peer that sends many frames, or expensive ones, therefore delays only itself. A peer does not accumulate credit
//! while it is idle.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use vatra_protocol::NodeKey;

/// Maximum number of peers whose usage is tracked. This exceeds the maximum number of links.
const PEERS_MAX: usize = 4 * vatra_protocol::limits::LINKS_MAX;

/// Per-peer queues, scheduled by accumulated processing time.
pub(crate) struct FairQueue<T> {
    peers: BTreeMap<NodeKey, Peer<T>>,
    /// Virtual time: the usage of the most recently served peer when its item was dequeued.
    virtual_time: Duration,
    len: usize,
}

struct Peer<T> {
    used: Duration,
    items: VecDeque<T>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue {
            peers: BTreeMap::new(),
            virtual_time: Duration::ZERO,
            len: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Returns whether no item is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends an item to a peer's queue.
    pub(crate) fn push(&mut self, peer: NodeKey, item: T) {
        if self.peers.len() >= PEERS_MAX {
            self.peers.retain(|_, peer| !peer.items.is_empty());
        }

        let now = self.virtual_time;
        let peer = self.peers.entry(peer).or_insert_with(|| Peer {
            used: now,
            items: VecDeque::new(),
        });
        if peer.items.is_empty() {
            // Advance a peer that was idle to the virtual time, so that it cannot bank credit.
            peer.used = peer.used.max(now);
        }

        peer.items.push_back(item);
        self.len += 1;
    }

    /// Removes and returns the next item of the peer with the lowest usage.
    pub(crate) fn next(&mut self) -> Option<(NodeKey, T)> {
        let waiting = self
            .peers
            .iter_mut()
            .filter(|(_, peer)| !peer.items.is_empty());
        let (key, peer) = waiting.min_by_key(|(_, peer)| peer.used)?;
        self.virtual_time = peer.used;
        self.len -= 1;
        peer.items.pop_front().map(|item| (*key, item))
    }

    /// Adds `time` to a peer's usage.
    pub(crate) fn charge(&mut self, peer: &NodeKey, time: Duration) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.used += time;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOD: NodeKey = NodeKey([1; 32]);
    const HONEST: NodeKey = NodeKey([2; 32]);

    /// Dequeues and charges the next item. Items of the flooding peer are expensive.
    fn step(queue: &mut FairQueue<u32>) -> Option<u32> {
        let (peer, item) = queue.next()?;
        queue.charge(
            &peer,
            Duration::from_millis(if peer == FLOOD { 50 } else { 1 }),
        );
        Some(item)
    }

    #[test]
    fn expensive_peer_yields_to_cheap_peer() {
        let mut queue = FairQueue::default();
        for number in 0..1_000 {
            queue.push(FLOOD, number);
        }
        assert_eq!(step(&mut queue), Some(0));

        for number in 0..40 {
            queue.push(HONEST, 10_000 + number);
        }

        let next: Vec<u32> = (0..40).filter_map(|_| step(&mut queue)).collect();
        let honest = next.iter().filter(|item| **item >= 10_000).count();
        assert!(
            honest >= 39,
            "only {honest} of 40 items were from the honest peer"
        );
    }

    #[test]
    fn idle_peer_accumulates_no_credit() {
        let mut queue = FairQueue::default();
        queue.push(HONEST, 0);
        assert_eq!(step(&mut queue), Some(0));
        for number in 0..100 {
            queue.push(FLOOD, number);
            assert_eq!(step(&mut queue), Some(number));
        }

        for number in 0..200 {
            queue.push(HONEST, number);
        }

        for number in 0..10 {
            queue.push(FLOOD, 1_000 + number);
        }

        let first: Vec<u32> = (0..120).filter_map(|_| step(&mut queue)).collect();
        assert!(
            first.iter().any(|item| *item >= 1_000),
            "a busy peer must not be starved for its earlier usage"
        );
    }

    #[test]
    fn every_item_is_served_and_tracked_peers_are_bounded() {
        let mut queue = FairQueue::default();
        for number in 0..2 * PEERS_MAX {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&number.to_le_bytes());
            queue.push(NodeKey(key), number);
            assert_eq!(queue.next().map(|(_, item)| item), Some(number));
        }

        assert!(queue.is_empty() && queue.next().is_none());
        assert!(queue.peers.len() <= PEERS_MAX);
    }
}
