//! What this node believes to be missing here: heights that carry a signature of the log's own node, or are told by a
//! peer that gives what it tells of.
//!
//! A height of somebody else's log is a bare word. It is taken at once, as there may be nobody else left to tell, and
//! counts no more once the peer was asked and gave nothing, however often it is said again, until it gives an entry.

use std::collections::BTreeMap;

use vatra_model::{LogId, MemberCode, NodeKey};

use super::planner::accepted_height;
use super::{Fetch, Fetcher};
use crate::gossip::Beacons;
use crate::input::{Effect, Event, Now};
use crate::log::{LogState, Logs};
use crate::peer::Peers;
use crate::replica::Replica;

impl Replica {
    /// Whether a linked peer has told what it holds, and none has anything more to give.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let is_current = |peer: &crate::peer::Peer, log| {
            self.logs.get(log).is_none_or(|state| {
                state.next_kept(state.durable().height) >= peer.heights.credible(log).min(state.end())
            })
        };
        self.has_complete_own_logs()
            && self.peers.iter().all(|(_, peer)| peer.heights.iter().all(|(log, _)| is_current(peer, log)))
    }

    /// Whether this store has all that its node's key ever wrote, as far as a linked peer knows that has told what it holds.
    #[must_use]
    pub fn has_complete_own_logs(&self) -> bool {
        let is_whole = |log: &LogId| match self.logs.get(log) {
            Some(state) if state.owner() == self.identity.owner() => {
                state.durable().height >= credible_height(&self.logs, &self.peers, self.gossip.beacons(), log)
            }
            Some(_) => true,
            // Whose log it is shows with its first entry.
            None => self.fetch.rejected_logs.contains_key(log),
        };
        let mut reported = self.peers.iter().flat_map(|(_, peer)| peer.heights.iter());
        self.peers.has_any_frontier() && reported.all(|(log, _)| is_whole(log))
    }
}

/// The height of a log that is believed to exist.
fn credible_height(logs: &Logs, peers: &Peers, beacons: &Beacons, log: &LogId) -> u64 {
    let confirmed = peers.iter().map(|(_, peer)| peer.heights.credible(log)).max().unwrap_or(0);
    let signed = logs.get(log).map_or(0, |state| origin_height(beacons, log, state));
    confirmed.max(signed).min(logs.end(log))
}

/// What the node that writes a log signed of its height.
fn origin_height(beacons: &Beacons, log: &LogId, state: &LogState) -> u64 {
    beacons.get(&state.origin()).and_then(|known| known.heights.get(log)).copied().unwrap_or(0)
}

impl Fetch {
    /// Of each member, how many entries are believed to exist and are not held, and for how many milliseconds some were
    /// missing.
    pub(crate) fn missing(
        &self,
        now: Now,
        logs: &Logs,
        peers: &Peers,
        beacons: &Beacons,
    ) -> BTreeMap<MemberCode, (u64, u64)> {
        let mut missing: BTreeMap<MemberCode, (u64, u64)> = BTreeMap::new();
        for (log, state) in logs.iter() {
            let stored = state.durable().height.saturating_add(state.ahead_count() as u64);
            let entries = credible_height(logs, peers, beacons, log).saturating_sub(stored);
            if entries > 0 {
                let since = self.behind_since.get(log).map_or(0, |since| now.mono.since(*since));
                let of_member = missing.entry(state.member()).or_default();
                *of_member = (of_member.0.saturating_add(entries), of_member.1.max(since));
            }
        }
        missing
    }
}

impl Fetcher<'_> {
    fn credible_height(&self, log: &LogId) -> u64 {
        credible_height(self.logs, self.peers, self.beacons, log)
    }

    /// A peer says how much it holds of these logs.
    pub(crate) fn learn_heights(&mut self, now: Now, key: NodeKey, heights: impl IntoIterator<Item = (LogId, u64)>) {
        let (mut ahead, mut may_repair) = (Vec::new(), false);
        let Some(peer) = self.peers.get_mut(&key) else { return };
        let wait = peer.path.push_wait_ms();
        for (log, height) in heights {
            // Nothing past its end is of the log, whoever announces it.
            let height = height.min(self.logs.end(&log));
            may_repair |= height > peer.heights.of(&log) && self.fetch.repair.has_corrupt_entries(&log, 0..height);
            if peer.heights.raise(log, height) && height > accepted_height(self.logs.get(&log)) {
                ahead.push((log, height));
            }
        }
        if may_repair {
            self.retry_repairs_with(now, key);
        }
        ahead.retain(|(log, _)| !self.fetch.rejected_logs.contains_key(log));
        for (log, height) in ahead {
            self.expect_push(now, log, height, wait);
            self.mark_behind(now, log);
        }
    }

    /// A height of a log was told.
    pub(super) fn mark_behind(&mut self, now: Now, log: LogId) {
        if self.credible_height(&log) > accepted_height(self.logs.get(&log)) {
            self.fetch.behind_since.entry(log).or_insert(now.mono);
        }
    }

    /// Heights that a node which is no peer told of its own logs.
    pub(crate) fn record_origin_heights(&mut self, now: Now, node: &NodeKey, heights: &[(LogId, u64)]) {
        for (log, height) in heights {
            if self.logs.get(log).is_some_and(|state| state.origin() == *node && state.accepted().height < *height) {
                self.mark_behind(now, *log);
            }
        }
    }

    /// Less of a log may be believed to exist than before.
    pub(crate) fn clear_behind(&mut self, log: &LogId) {
        if self.fetch.behind_since.contains_key(log) && self.credible_height(log) <= accepted_height(self.logs.get(log))
        {
            self.fetch.behind_since.remove(log);
        }
    }

    /// More of a log is durable.
    pub(crate) fn record_progress(&mut self, log: LogId, height: u64, effects: &mut Vec<Effect>) {
        if self.fetch.behind_since.contains_key(&log) && height >= self.credible_height(&log) {
            self.fetch.behind_since.remove(&log);
            effects.push(Effect::Event(Event::CaughtUp { log, height }));
        }
    }
}
