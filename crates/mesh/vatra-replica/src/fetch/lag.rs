//! Replication lag: how many entries are known to exist but are missing locally.
//!
//! A height is credible if the log's origin signed it in a beacon or pulse, or if a peer reported it and serves entries
//! on request. A peer's report about another node's log cannot be verified. It is accepted immediately, because that
//! peer may be the only remaining source. Once the peer fails to serve the log, its reports are ignored until it
//! delivers an entry.

use std::collections::BTreeMap;

use vatra_protocol::{LogId, MemberCode, NodeKey, SeqRange};

use super::newer::{lacks_readable, newer_count};
use super::planner::accepted_height;
use super::{Fetch, Fetcher};
use crate::gossip::Beacons;
use crate::input::{Effect, Event, Now};
use crate::log::{LogState, Logs};
use crate::peer::Peers;
use crate::replica::Replica;

impl Replica {
    /// Returns whether at least one linked peer has sent its frontier and no peer credibly has entries that are missing
    /// here. Entries of an origin that is over its quota do not count, nor do entries that need a later version.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let is_current = |peer: &crate::peer::Peer, log| {
            self.logs.get(log).is_none_or(|state| {
                let top = peer.heights.credible(log).min(state.end());
                state.next_kept(state.durable().height) >= top
                    || self.logs.is_blocked(log)
                    || (peer.heights.newer.has_log(log)
                        && !lacks_readable(&self.logs, peer, log, SeqRange::new(0, top)))
            })
        };
        self.has_complete_own_logs()
            && self
                .peers
                .iter()
                .all(|(_, peer)| peer.heights.iter().all(|(log, _)| is_current(peer, log)))
    }

    /// Returns whether the prioritised entries of every linked peer have arrived, with those that they depend on.
    ///
    /// Only the entries in a peer's last frontier count, so a steady flow of new ones does not postpone the result.
    /// Entries of an origin that is over its quota do not count. A peer that never serves what it has reported can keep the
    /// result `false`, so a caller must limit its wait.
    #[must_use]
    pub fn has_prioritised_entries(&self) -> bool {
        let frontiers = BTreeMap::from_iter(self.peers.last_frontiers());

        self.peers.greeted().all(|(key, peer)| {
            let Some(frontier) = frontiers.get(key) else {
                return false;
            };

            // The reported height is lower than the frontier's if the peer has turned out to overstate it.
            let lacks_entries = frontier.iter().any(|(log, height)| {
                self.may_lack_prioritised(log, peer.heights.of(log).min(*height), key)
            });
            self.peers.has_frontier(key)
                && !lacks_entries
                && !self.fetch.dependencies.are_awaited_from(key)
        })
    }

    /// Returns whether `peer` may have prioritised entries of `log` below `top` that are missing here.
    fn may_lack_prioritised(&self, log: &LogId, top: u64, peer: &NodeKey) -> bool {
        let state = self.logs.get(log);
        let range = SeqRange::new(accepted_height(state), top.min(self.logs.end(log)));
        if range.is_empty() || self.logs.is_blocked(log) {
            return false;
        }

        let unserved = match self.fetch.states.get(log) {
            Some(fetch) => fetch.coverage.unserved(range, self.trust.member(peer)),
            None => vec![range],
        };
        unserved.iter().any(|range| match state {
            Some(state) => state.gaps(range.from, range.to).next().is_some(),
            None => !range.is_empty() && self.wants_unknown_log(log, range.to),
        })
    }

    /// Returns whether a log that this node does not know can have entries below `height` that it would store.
    pub(crate) fn wants_unknown_log(&self, log: &LogId, height: u64) -> bool {
        let is_pruned = self
            .removals()
            .iter()
            .any(|(_, dropped)| dropped.pruned.next_kept(*log, 0) >= height);
        height > 0 && !is_pruned && !self.fetch.rejected_logs.contains_key(log)
    }

    /// Returns whether the store has every entry written with this node's key, as far as linked peers know.
    ///
    /// Returns `false` until at least one linked peer has sent its frontier.
    #[must_use]
    pub fn has_complete_own_logs(&self) -> bool {
        let is_whole = |log: &LogId| match self.logs.get(log) {
            Some(state) if state.owner() == self.identity.owner() => {
                state.durable().height
                    >= credible_height(&self.logs, &self.peers, self.gossip.beacons(), log)
            }
            Some(_) => true,
            // An unknown log could be ours: its owner is known only once an entry has arrived.
            None => self.fetch.rejected_logs.contains_key(log),
        };

        // The owner of a log that this version cannot read would never become known.
        let mut reported = self.peers.iter().flat_map(|(_, peer)| {
            let logs = peer.heights.iter().map(|(log, _)| log);
            logs.filter(|log| self.logs.get(log).is_some() || !peer.heights.newer.has_log(log))
        });
        self.peers.has_any_frontier() && reported.all(is_whole)
    }
}

/// Returns the highest credible height of a log, capped at the log's end.
fn credible_height(logs: &Logs, peers: &Peers, beacons: &Beacons, log: &LogId) -> u64 {
    let confirmed = peers
        .iter()
        .map(|(_, peer)| peer.heights.credible(log))
        .max()
        .unwrap_or(0);
    let Some(state) = logs.get(log) else {
        return confirmed;
    };
    let signed = origin_height(beacons, log, state);
    let height = confirmed.max(signed).min(state.end());

    // If the entry after a pruned run is lost, the nodes that had the run stay ahead, but nothing is missing here.
    let ours = state.accepted().height;
    if state.next_kept(ours) >= height {
        return height.min(ours);
    }

    height
}

/// Returns the height that the log's origin signed in its beacons and pulses, or 0 if there is none.
fn origin_height(beacons: &Beacons, log: &LogId, state: &LogState) -> u64 {
    beacons
        .get(&state.origin())
        .and_then(|known| known.heights.get(log))
        .copied()
        .unwrap_or(0)
}

/// The entries of one member that are known to exist but are missing here.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Missing {
    pub(crate) entries: u64,
    /// The duration of the longest lag among the member's logs, in milliseconds.
    pub(crate) behind_ms: u64,
}

impl Fetch {
    /// Returns what is missing of each lagging member.
    pub(crate) fn missing(
        &self,
        now: Now,
        logs: &Logs,
        peers: &Peers,
        beacons: &Beacons,
    ) -> BTreeMap<MemberCode, Missing> {
        let mut missing: BTreeMap<MemberCode, Missing> = BTreeMap::new();
        for (log, state) in logs.iter() {
            let stored = state
                .durable()
                .height
                .saturating_add(state.ahead_count() as u64);
            let height = credible_height(logs, peers, beacons, log);
            if height <= stored {
                continue;
            }

            // Entries that need a later version are reported as such, because no link can supply them.
            let newer = peers
                .iter()
                .map(|(_, peer)| newer_count(logs, peer, log, height));
            let entries = (height - stored).saturating_sub(newer.max().unwrap_or(0));
            if entries > 0 {
                let since = self
                    .behind_since
                    .get(log)
                    .map_or(0, |since| now.mono.since(*since));
                let of_member = missing.entry(state.member()).or_default();
                of_member.entries = of_member.entries.saturating_add(entries);
                of_member.behind_ms = of_member.behind_ms.max(since);
            }
        }

        missing
    }
}

impl Fetcher<'_> {
    fn credible_height(&self, log: &LogId) -> u64 {
        credible_height(self.logs, self.peers, self.beacons, log)
    }

    /// Records the heights that a peer reported, and schedules a fetch for each log on which the peer is ahead.
    pub(crate) fn learn_heights(
        &mut self,
        now: Now,
        key: NodeKey,
        heights: impl IntoIterator<Item = (LogId, u64)>,
    ) {
        let mut ahead = Vec::new();
        let mut may_repair = false;
        let known_logs = self.known_log_count();
        let Some(peer) = self.peers.get_mut(&key) else {
            return;
        };

        peer.heights.set_known_logs(known_logs);
        let wait = peer.path.push_wait_ms();
        for (log, height) in heights {
            // Entries past a fork or revocation are not part of the log, whichever peer announces them.
            let height = height.min(self.logs.end(&log));
            may_repair |= height > peer.heights.of(&log)
                && self.fetch.repair.has_corrupt_entries(&log, 0..height);
            if peer.heights.raise(log, height) && height > accepted_height(self.logs.get(&log)) {
                ahead.push((log, height));
            }
        }

        if may_repair {
            self.retry_repairs_with(now, key);
        }

        ahead.retain(|(log, _)| !self.fetch.rejected_logs.contains_key(log));
        for (log, height) in ahead {
            self.record_claim(now, key, log);
            self.expect_push(now, log, height, wait);
            self.mark_behind(now, log);
        }
    }

    /// Starts the lag timer of a log if its credible height exceeds ours.
    pub(super) fn mark_behind(&mut self, now: Now, log: LogId) {
        if self.credible_height(&log) > accepted_height(self.logs.get(&log)) {
            self.fetch.behind_since.entry(log).or_insert(now.mono);
        }
    }

    /// Starts lag timers from the heights that a node without a direct link reported for its own logs.
    pub(crate) fn record_origin_heights(
        &mut self,
        now: Now,
        node: &NodeKey,
        heights: &[(LogId, u64)],
    ) {
        for (log, height) in heights {
            if self
                .logs
                .get(log)
                .is_some_and(|state| state.origin() == *node && state.accepted().height < *height)
            {
                self.mark_behind(now, *log);
            }
        }
    }

    /// Stops the lag timer of a log if its credible height no longer exceeds ours.
    pub(crate) fn clear_behind(&mut self, log: &LogId) {
        if self.fetch.behind_since.contains_key(log)
            && self.credible_height(log) <= accepted_height(self.logs.get(log))
        {
            self.fetch.behind_since.remove(log);
        }
    }

    /// Records a new durable height, and emits `CaughtUp` if it ends the log's lag.
    pub(crate) fn record_progress(&mut self, log: LogId, height: u64, effects: &mut Vec<Effect>) {
        if self.fetch.behind_since.contains_key(&log) && height >= self.credible_height(&log) {
            self.fetch.behind_since.remove(&log);
            effects.push(Effect::Event(Event::CaughtUp { log, height }));
        }
    }
}
