//! Frontier (version vector) exchange.
//!
//! Peers first compare hashes, and then send only the heads that changed since a frontier which both remember. Peers
//! whose advertised hash differs from ours are also polled periodically in round-robin order. A large frontier is sent
//! in pages, each of which is a delta against the pages before it.

use vatra_protocol::limits::UNKNOWN_LOGS_MAX;
use vatra_protocol::wire::{FRONTIER_PAGE_LOGS, FrontierDigest, Message};
use vatra_protocol::{Frontier, Head, NodeKey};

use super::Peers;
use crate::fetch::{accepted_height, is_growing};
use crate::gossip::Cost;
use crate::input::{Effect, Now, Reject};
use crate::replica::Replica;

/// Number of peers polled for their frontier per round. With two, a peer that lies or withholds cannot hide entries for
/// long.
const POLLS_PER_ROUND: usize = 2;
/// Minimum interval between frontier polls over a metered link, in milliseconds.
const POLL_METERED_MS: u64 = 300_000;

impl Peers {
    /// Sends a peer the hash of the last frontier received from it, so that it can reply with a delta.
    pub(super) fn send_resume(&self, peer: NodeKey, effects: &mut Vec<Effect>) {
        if let Some(received) = self
            .cache
            .get(&peer)
            .and_then(|known| known.received.as_ref())
        {
            effects.push(Effect::Send {
                peer,
                message: Message::Resume {
                    last_frontier: received.hash,
                },
            });
        }
    }

    /// Asks a greeted peer for its frontier, as a delta if an earlier one is known.
    pub(crate) fn request_frontier(&self, peer: NodeKey, effects: &mut Vec<Effect>) {
        let last_frontier = self
            .cache
            .get(&peer)
            .and_then(|known| known.received.as_ref())
            .map_or([0; 32], |received| received.hash);
        effects.push(Effect::Send {
            peer,
            message: Message::Resume { last_frontier },
        });
    }

    /// Returns the heights in the last frontier received from each peer on its current link.
    pub(crate) fn last_frontiers(&self) -> Vec<(NodeKey, Vec<(vatra_protocol::LogId, u64)>)> {
        // A peer may have lost entries since an earlier link. Its next frontier would not lower a stale height, and
        // entries below that height are never announced to it.
        let received = self
            .greeted()
            .filter(|(_, peer)| peer.is_frontier_current)
            .filter_map(|(key, _)| Some((*key, &self.cache.get(key)?.received.as_ref()?.frontier)));
        received
            .map(|(key, frontier)| {
                (
                    key,
                    frontier
                        .0
                        .iter()
                        .map(|(log, head)| (*log, head.height))
                        .collect(),
                )
            })
            .collect()
    }

    /// Returns the highest height of `log` in the last frontier received from any linked peer.
    pub(crate) fn highest_in_frontiers(&self, log: &vatra_protocol::LogId) -> u64 {
        let received = self
            .greeted()
            .filter_map(|(key, _)| self.cache.get(key)?.received.as_ref());
        received
            .filter_map(|received| Some(received.frontier.0.get(log)?.height))
            .max()
            .unwrap_or(0)
    }

    /// Records that the peer has the same frontier as this node.
    pub(super) fn record_equal_frontier(&mut self, now: Now, peer: NodeKey, frontier: Frontier) {
        let snapshot = self.cache.snapshot(frontier);
        let known = self.cache.entry(peer, now.mono);
        known.received = Some(snapshot.clone());
        known.is_partial = false;
        known.record_sent(snapshot);
        self.mark_frontier_current(&peer);
    }

    fn mark_frontier_current(&mut self, peer: &NodeKey) {
        if let Some(state) = self.links.get_mut(peer) {
            state.is_frontier_current = true;
        }
    }

    /// Sends one page of our frontier, as a delta if the peer's `Resume` named a frontier that we still remember.
    pub(super) fn send_frontier(
        &mut self,
        now: Now,
        peer: NodeKey,
        ours: Frontier,
        effects: &mut Vec<Effect>,
    ) {
        let Some(state) = self.links.get_mut(&peer) else {
            return;
        };

        let resume_from = state.resume_from.take();
        let ours = self.cache.snapshot(ours);
        let known = self.cache.entry(peer, now.mono);
        let base = resume_from.and_then(|hash| known.find_sent(&hash));

        // A delta cannot express that a log has disappeared, as can happen after a failed write.
        let base = base.filter(|base| {
            base.frontier
                .0
                .keys()
                .all(|log| ours.frontier.0.contains_key(log))
        });

        let same = |log, head: &Head| {
            base.as_ref()
                .is_some_and(|base| base.frontier.0.get(log) == Some(head))
        };
        let changed = ours
            .frontier
            .0
            .iter()
            .filter(|(log, head)| !same(*log, head));
        let page: Vec<_> = changed
            .take(FRONTIER_PAGE_LOGS)
            .map(|(log, head)| (*log, *head))
            .collect();
        let heads = page
            .iter()
            .map(|(log, head)| (*log, head.height, head.head))
            .collect();

        if page.len() < FRONTIER_PAGE_LOGS {
            known.record_sent(ours);
        } else {
            // The peer asks for the next page with the hash of what it has so far, so remember exactly that.
            let mut sent = base
                .as_ref()
                .map(|base| base.frontier.clone())
                .unwrap_or_default();
            sent.0.extend(page);
            known.record_sent(super::cache::Snapshot::of(sent));
        }

        let digest = FrontierDigest {
            complete: base.is_none(),
            heads,
        };
        effects.push(Effect::Send {
            peer,
            message: Message::Frontier(digest),
        });
    }
}

impl Replica {
    pub(super) fn handle_frontier(
        &mut self,
        now: Now,
        peer: NodeKey,
        digest: &FrontierDigest,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        let limit = self.fetcher().known_log_count() + UNKNOWN_LOGS_MAX;
        let is_partial = digest.heads.len() >= FRONTIER_PAGE_LOGS;
        let known = self.peers.cache.entry(peer, now.mono);
        let mut theirs = match &known.received {
            Some(received) if !digest.complete => received.frontier.clone(),
            _ => Frontier::default(),
        };
        for &(log, height, head) in &digest.heads {
            theirs.0.insert(log, Head { height, head });
        }

        if theirs.0.len() > limit {
            // Forget the base of the deltas, so that the next poll asks for a complete frontier.
            known.received = None;
            return Err(Reject::Full {
                what: "logs in a frontier",
                limit,
            });
        }

        let wait = self.peers.push_wait_ms();
        let snapshot = self.peers.cache.snapshot(theirs.clone());
        let known = self.peers.cache.entry(peer, now.mono);
        known.received = Some(snapshot);
        known.is_partial = is_partial;
        self.peers.mark_frontier_current(&peer);

        // Without room for another page, the periodic poll continues once the unknown logs have been fetched.
        if is_partial && theirs.0.len() + FRONTIER_PAGE_LOGS <= limit {
            self.peers.send_resume(peer, effects);
        }

        if !is_partial {
            self.forget_dropped_logs(peer, &theirs);
        }

        for (log, head) in &theirs.0 {
            self.fork_exchange()
                .compare_heads(now, peer, *log, head.height, head.head, effects);
            self.learn_peer_heights(now, peer, [(*log, head.height)], effects);
            let state = self.logs.get(log);
            // If pushes are still arriving, leave the grace period running rather than fetch immediately.
            if head.height > accepted_height(state) && !is_growing(state, now.mono, wait) {
                self.fetcher().allow_fetch(*log);
            }
        }

        // A peer that is unaware of a fork at entry 0 may have no head for the log, so the loop above never compared
        // it.
        let forked = self.logs.iter().filter(|(log, state)| {
            !is_partial && state.fork.is_some() && !theirs.0.contains_key(*log)
        });
        for log in forked.map(|(log, _)| *log).collect::<Vec<_>>() {
            self.fork_exchange().compare_fork(now, peer, log, effects);
        }

        self.fetcher().retry_repairs_with(now, peer);

        // A page that lacks our log confirms nothing, because a later page may list it.
        if !is_partial || theirs.0.contains_key(&self.own_log()) {
            self.identity.confirm();
            self.has_compared_own_log = true;
        }

        self.fetch.invalidate_plan();
        Ok(())
    }

    /// Forgets the heights that `peer` has reported for unknown logs which its `frontier` no longer lists.
    ///
    /// A cutoff ends all logs of a key, but this node cannot tell who wrote a log of which it has no entry. It would ask
    /// for each class of each such log in vain.
    fn forget_dropped_logs(&mut self, peer: NodeKey, frontier: &Frontier) {
        let Some(state) = self.peers.get_mut(&peer) else {
            return;
        };

        let mut dropped = Vec::from_iter(state.heights.iter().map(|(log, _)| *log));
        dropped.retain(|log| !frontier.0.contains_key(log) && self.logs.get(log).is_none());
        for log in &dropped {
            state.heights.lower(log, 0);
        }

        for log in dropped {
            self.fetch.log_changed(log);
            self.fetcher().clear_behind(&log);
        }
    }

    /// Sends our frontier to all peers if a cutoff has removed whole logs from it, which no announcement can express.
    pub(crate) fn announce_dropped_logs(&mut self, now: Now, effects: &mut Vec<Effect>) {
        // An unresolved log is missing from the frontier too, but only until its lookup has finished.
        if !self.peers.has_dropped_logs || self.logs.iter().any(|(_, it)| it.is_unresolved()) {
            return;
        }

        self.peers.has_dropped_logs = false;
        for peer in Vec::from_iter(self.linked_peers()) {
            self.peers
                .send_frontier(now, peer, self.logs.frontier(), effects);
        }
    }

    /// Requests the frontiers of the next idle peers whose advertised hash differs from ours, or that have sent none.
    ///
    /// In an idle mesh of honest nodes all frontiers are equal, and nothing is sent.
    pub(crate) fn poll_frontiers(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let frontier = self.logs.frontier();
        let ours = frontier.hash();
        self.gossip.adopt_equal_frontiers(&frontier, ours);

        let differs = |peer: &NodeKey| {
            self.gossip
                .beacons()
                .get(peer)
                .is_some_and(|latest| latest.frontier_hash() != ours)
        };
        let eligible = self.peers.greeted().filter(|(key, peer)| {
            // The many spare links of a site must not all be polled just after an outage.
            let polled_at = peer
                .outgoing
                .frontier_polled
                .or(peer.is_spare().then_some(peer.since));
            let is_throttled = peer.path.cost() == Cost::Metered
                && polled_at.is_some_and(|at| now.mono.since(at) < POLL_METERED_MS);

            // The frontier of the handshake may have been lost or rejected.
            let is_unknown = self
                .peers
                .cache
                .get(key)
                .is_none_or(|known| known.received.is_none());
            let is_idle = peer.requests.iter().len() == 0;
            is_idle && !is_throttled && (differs(key) || is_unknown)
        });

        let mut candidates: Vec<NodeKey> = eligible.map(|(key, _)| *key).collect();
        let begin = candidates
            .iter()
            .position(|key| Some(*key) > self.peers.last_polled)
            .unwrap_or(0);
        candidates.rotate_left(begin);

        for peer in candidates.into_iter().take(POLLS_PER_ROUND) {
            self.peers.last_polled = Some(peer);
            if let Some(state) = self.peers.get_mut(&peer) {
                state.outgoing.frontier_polled = Some(now.mono);
            }

            self.peers.request_frontier(peer, effects);
        }
    }
}
