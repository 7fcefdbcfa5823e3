//! What other nodes have confirmed about this node's store.
//!
//! One peer cannot show that a store is complete: it may have been cut off, or restored in the same incident.

use std::collections::BTreeSet;

use vatra_protocol::wire::PULSE_AHEAD_MAX;
use vatra_protocol::{LogId, MemberCode, NodeKey};

use crate::{Now, Replica};

/// The members that have not confirmed that this node stores all their entries of some key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unconfirmed {
    /// Members that have reported entries which are missing here, or that are linked and have yet to report.
    pub ahead: BTreeSet<MemberCode>,
    /// Other members that have not reported all they store, usually because they are unreachable.
    pub silent: BTreeSet<MemberCode>,
}

impl Replica {
    /// Returns the members that may store entries of `origin` which this node lacks.
    ///
    /// The origin itself counts only while it is reachable, because its unsent entries may have been destroyed with it.
    pub fn unconfirmed(&self, origin: NodeKey) -> Unconfirmed {
        let nodes = self.nodes();
        let mut unconfirmed = Unconfirmed::default();
        for member in &self.trust.charter().current().members {
            let mut is_known = member.code == self.identity.member();
            let mut is_ahead = false;
            let mut is_silent = false;
            for node in nodes.iter().filter(|node| node.member == Some(member.code)) {
                is_known = true;
                if node.node != origin || node.reachable {
                    is_ahead |=
                        self.has_more_of(&node.node, origin) || self.awaits_report(&node.node);
                    is_silent |= !node.reachable || !self.has_full_report(&node.node);
                }
            }

            if is_ahead {
                unconfirmed.ahead.insert(member.code);
            } else if is_silent || !is_known {
                unconfirmed.silent.insert(member.code);
            }
        }

        unconfirmed
    }

    /// Returns whether this node has caught up with a peer that is not itself recovering, or with the whole federation.
    pub fn has_recovered(&self) -> bool {
        let nodes = self.nodes();
        let members = &self.trust.charter().current().members;
        if nodes.is_empty() && members.len() == 1 {
            return true;
        }

        let has_intact_peer = self
            .intact_peers()
            .any(|peer| self.has_entries_beyond_gaps(&peer));

        // If every node is recovering, none would ever find an intact peer. Together they have all that is left.
        let reaches_all = members.iter().all(|member| {
            member.code == self.identity.member()
                || nodes
                    .iter()
                    .any(|node| node.reachable && node.member == Some(member.code))
        });
        let are_all_recovering = reaches_all
            && nodes.iter().filter(|node| node.reachable).all(|node| {
                let latest = self.gossip.beacons().get(&node.node);
                latest.is_some_and(|latest| latest.beacon.recovering)
            });

        (has_intact_peer || are_all_recovering) && self.is_caught_up()
    }

    /// Returns the linked peers that have sent their frontier, and are known not to be recovering.
    pub fn intact_peers(&self) -> impl Iterator<Item = NodeKey> {
        self.linked_peers().filter(|peer| {
            let latest = self.gossip.beacons().get(peer);
            self.peers.has_frontier(peer) && latest.is_some_and(|latest| !latest.beacon.recovering)
        })
    }

    /// Returns whether the charter has other members, and none of their nodes is reachable.
    pub fn is_isolated(&self) -> bool {
        let own = Some(self.identity.member());
        let nodes = self.nodes();
        let reaches_other = nodes
            .iter()
            .any(|node| node.member != own && (node.linked || node.reachable));

        self.trust.charter().current().members.len() > 1 && !reaches_other
    }

    /// Sets whether beacons tell other nodes that they cannot rely on this store to be current.
    pub fn set_recovering(&mut self, now: Now, is_recovering: bool) {
        let schedule = &mut self.gossip.schedule;
        if schedule.is_recovering != is_recovering {
            schedule.is_recovering = is_recovering;
            schedule.beacon_changed(now.mono);
        }
    }

    fn awaits_report(&self, node: &NodeKey) -> bool {
        let latest = self.gossip.beacons().get(node);
        self.peers.is_greeted(node) && latest.is_none_or(|latest| latest.report.is_none())
    }

    /// Returns whether `peer` has reported what it stores beyond gaps, and all of that has arrived. No height covers it.
    fn has_entries_beyond_gaps(&self, peer: &NodeKey) -> bool {
        let is_stored = |(log, from, to): &(LogId, u64, u64)| match self.logs.get(log) {
            Some(state) => {
                self.logs.is_blocked(log)
                    || state.gaps(*from, state.end().min(*to)).next().is_none()
            }
            None => !self.wants_unknown_log(log, *to),
        };

        let latest = self.gossip.beacons().get(peer);
        latest.is_some_and(|latest| latest.report.is_some() && latest.ahead().iter().all(is_stored))
    }

    fn has_full_report(&self, node: &NodeKey) -> bool {
        // A report with the maximum number of ranges may have been truncated.
        let latest = self.gossip.beacons().get(node);
        latest
            .is_some_and(|latest| latest.report.is_some() && latest.ahead().len() < PULSE_AHEAD_MAX)
    }

    /// Returns whether `node` has reported entries that are missing here and that `origin` may have written.
    fn has_more_of(&self, node: &NodeKey, origin: NodeKey) -> bool {
        let is_missing = |log: &LogId, from: u64, to: u64| match self.logs.get(log) {
            Some(state) => {
                state.origin() == origin && state.gaps(from, to.min(state.end())).next().is_some()
            }
            // The origin of a log is known only once an entry has arrived, which takes a link.
            None => self.peers.is_greeted(node) && self.wants_unknown_log(log, to),
        };

        let ahead = self
            .gossip
            .beacons()
            .get(node)
            .map_or(&[][..], |latest| latest.ahead());
        self.heights_of(node)
            .iter()
            .any(|(log, height)| is_missing(log, 0, *height))
            || ahead
                .iter()
                .any(|(log, from, to)| is_missing(log, *from, *to))
    }
}
