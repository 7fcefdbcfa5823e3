//! What a replica can say about itself and the federation, honestly: from what it holds and has heard.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::{Head, Incarnation, LogId, MemberCode, MonoMs, NodeKey, Seq, WallMs};

use crate::gossip::Cost;
use crate::input::Now;
use crate::replica::Replica;

/// Everything that status views show.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// This node.
    pub node: NodeKey,
    /// Its member.
    pub member: MemberCode,
    /// The incarnation of its store.
    pub incarnation: Incarnation,
    /// When that incarnation began.
    pub opened: WallMs,
    /// Charter epoch in force.
    pub charter_epoch: u64,
    /// Hash of that epoch.
    pub charter_hash: [u8; 32],
    /// Hash of the durable frontier.
    pub frontier_hash: [u8; 32],
    /// Live links, by node.
    pub links: Vec<LinkStatus>,
    /// Every other node heard of or admitted, by key.
    pub nodes: Vec<NodeStatus>,
    /// What is missing, per member that wrote it.
    pub behind: BTreeMap<MemberCode, MemberLag>,
    /// Logs held, by id.
    pub logs: Vec<LogStatus>,
    /// Logs that peers hold and this node does not take: there is no room for them, or nothing may be of them.
    pub rejected_logs: usize,
    /// Entries held that cannot be read and are being fetched again.
    pub corrupt: usize,
}

/// A live link.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    /// The node at the other end.
    pub node: NodeKey,
    /// Measured round trip in milliseconds.
    pub rtt_ms: u32,
    /// Cost class.
    pub cost: Cost,
    /// Since when.
    pub since: MonoMs,
    /// Hellos were exchanged.
    pub greeted: bool,
    /// Its clock minus ours, in milliseconds.
    pub clock_ahead_ms: i64,
}

/// Another node as its beacons show it.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeKey,
    /// Its member, if its certificate is known.
    pub member: Option<MemberCode>,
    /// When its last beacon came; `None` if none did.
    pub last_seen: Option<MonoMs>,
    /// The incarnation of its store, as that beacon tells.
    pub incarnation: Option<Incarnation>,
    /// Its store takes writes.
    pub writable: bool,
    /// Its frontier hash.
    pub frontier_hash: [u8; 32],
    /// A path of live links leads to it, and it was heard over one since our own link with it ended.
    pub reachable: bool,
    /// Hellos were exchanged on a live link with it.
    pub linked: bool,
    /// When the last link with it ended; `None` while one is live, or if there was none since the start.
    pub unlinked_since: Option<MonoMs>,
    /// Its charter has another epoch than ours under the same number.
    pub has_other_charter: bool,
}

/// How far this node is behind one member's logs, and how it hears of the member, as far as it can know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberLag {
    /// Entries known to exist and not held.
    pub entries: u64,
    /// For how long some were missing, in milliseconds.
    pub behind_ms: u64,
    /// Milliseconds until they are here, at the pace of the last seconds; `None` if nothing is missing or comes.
    pub eta_ms: Option<u64>,
    /// A link with one of its nodes is live. Never for the member of this node, unless it has others.
    pub linked: bool,
    /// A path of live links leads to one of its nodes.
    pub reachable: bool,
    /// When the last link with any of its nodes ended; `None` while one is live, or if there was none.
    pub unlinked_since: Option<MonoMs>,
    /// When any of its nodes was last heard of.
    pub last_seen: Option<MonoMs>,
}

/// One log.
#[derive(Clone, Debug)]
pub struct LogStatus {
    /// Its id.
    pub log: LogId,
    /// Who writes it.
    pub origin: NodeKey,
    /// Of which member.
    pub member: MemberCode,
    /// Durable contiguous entries.
    pub head: Head,
    /// Entries held beyond a gap.
    pub ahead: usize,
    /// Where the log ends because its origin contradicted itself.
    pub forked: Option<u64>,
    /// Entries held at and past that place.
    pub strays: usize,
}

/// Which nodes hold an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reach {
    /// Nodes that hold it, this one included if it does, by key.
    pub holders: BTreeSet<NodeKey>,
    /// Admitted nodes that are not known to hold it.
    pub others: BTreeSet<NodeKey>,
    /// Contiguous entries of the log that each node is known to hold; nodes that said nothing of the log are left
    /// out.
    pub heights: BTreeMap<NodeKey, u64>,
}

impl Replica {
    /// The state of this replica and what it knows of others.
    #[must_use]
    pub fn status(&self, now: Now) -> ReplicaStatus {
        ReplicaStatus {
            node: self.identity.key(),
            member: self.identity.member(),
            incarnation: self.identity.incarnation(),
            opened: self.identity.opened(),
            charter_epoch: self.trust.charter().current().epoch,
            charter_hash: self.trust.charter().hash(),
            frontier_hash: self.frontier().hash(),
            links: self.links(),
            nodes: self.nodes(),
            behind: self.behind(now),
            logs: self.log_statuses(),
            rejected_logs: self.fetch.rejected_count(),
            corrupt: self.fetch.repair.len(),
        }
    }

    fn links(&self) -> Vec<LinkStatus> {
        let link = |(key, peer): (&NodeKey, &crate::peer::Peer)| LinkStatus {
            node: *key,
            rtt_ms: peer.path.rtt_ms(),
            cost: peer.path.cost(),
            since: peer.since,
            greeted: peer.greeted,
            clock_ahead_ms: peer.clock_ahead_ms,
        };
        self.peers.iter().map(link).collect()
    }

    fn nodes(&self) -> Vec<NodeStatus> {
        let admitted = self.trust.nodes().map(|certificate| certificate.key);
        let known: BTreeSet<NodeKey> = admitted.chain(self.gossip.beacons().iter().map(|(node, _)| *node)).collect();
        let others = known.into_iter().filter(|node| *node != self.identity.key());
        let reachable = self.reachable();
        let status = |node: NodeKey| {
            let latest = self.gossip.beacons().get(&node);
            NodeStatus {
                node,
                member: self.trust.member(&node),
                last_seen: latest.map(|latest| latest.last_seen),
                incarnation: latest.map(|latest| latest.beacon.incarnation),
                writable: latest.is_some_and(crate::gossip::KnownBeacon::writable),
                frontier_hash: latest.map_or([0; 32], crate::gossip::KnownBeacon::frontier_hash),
                reachable: reachable.contains(&node) && self.is_seen_since_unlink(&node),
                linked: self.peers.is_greeted(&node),
                unlinked_since: self.peers.unlinked.get(&node).copied(),
                has_other_charter: self.has_other_charter(&node),
            }
        };
        others.map(status).collect()
    }

    /// Whether a node has another epoch than this one under the same number.
    fn has_other_charter(&self, node: &NodeKey) -> bool {
        let differs = |latest: &crate::gossip::KnownBeacon| {
            let ours = self.trust.charter().short_hash(latest.beacon.charter_epoch);
            ours.is_some_and(|ours| ours != latest.beacon.charter_hash)
        };
        self.peers.with_other_charter.contains(node) || self.gossip.beacons().get(node).is_some_and(differs)
    }

    /// The nodes to which a path of live links leads. The map itself is renewed only when something is to be sent along it.
    #[must_use]
    pub fn reachable(&self) -> BTreeSet<NodeKey> {
        let me = self.identity.key();
        self.gossip.topology_snapshot(me, &self.peers).reachable(&me)
    }

    /// Whether what was last heard of a node can have come after our own link with it ended. Until its other neighbours
    /// notice that it is gone, the map alone has a path to it.
    fn is_seen_since_unlink(&self, node: &NodeKey) -> bool {
        let (Some(unlinked_at), Some(latest)) = (self.peers.unlinked.get(node), self.gossip.beacons().get(node)) else {
            return true;
        };
        latest.last_seen > *unlinked_at
            || latest.beacon.neighbours.iter().all(|neighbour| neighbour.node != self.identity.key())
    }

    /// Per member: the heights that are believed to exist, minus what is held.
    fn behind(&self, now: Now) -> BTreeMap<MemberCode, MemberLag> {
        let mut lags: BTreeMap<MemberCode, MemberLag> = BTreeMap::new();
        for member in &self.trust.charter().current().members {
            lags.insert(member.code, MemberLag::default());
        }
        for (member, (entries, behind_ms)) in self.fetch.missing(now, &self.logs, &self.peers, self.gossip.beacons()) {
            let lag = lags.entry(member).or_default();
            (lag.entries, lag.behind_ms) = (entries, behind_ms);
        }
        for node in self.nodes() {
            let Some(lag) = node.member.map(|member| lags.entry(member).or_default()) else { continue };
            lag.linked |= node.linked;
            lag.reachable |= node.reachable;
            lag.last_seen = lag.last_seen.max(node.last_seen);
            lag.unlinked_since = lag.unlinked_since.max(node.unlinked_since);
        }
        for (member, lag) in &mut lags {
            lag.unlinked_since = lag.unlinked_since.filter(|_| !lag.linked);
            lag.eta_ms = (lag.entries > 0).then(|| self.fetch.rates.eta_ms(now.mono, member, lag.entries)).flatten();
        }
        lags
    }

    fn log_statuses(&self) -> Vec<LogStatus> {
        let status = |(log, state): (&LogId, &crate::log::LogState)| LogStatus {
            log: *log,
            origin: state.origin(),
            member: state.member(),
            head: state.durable(),
            ahead: state.ahead_count(),
            forked: state.fork.as_ref().map(|fork| fork.seq),
            strays: state.fork.as_ref().map_or(0, crate::log::Fork::stray_count),
        };
        self.logs.iter().map(status).collect()
    }

    /// Which nodes hold an entry, from what they announced.
    #[must_use]
    pub fn reach(&self, log: &LogId, seq: Seq) -> Reach {
        let (state, heights) = (self.logs.get(log), self.known_heights(log));
        let is_stray = state.is_some_and(|state| state.end() <= seq.0);
        let nodes = heights.iter().filter(|(node, height)| match is_stray {
            // Heights tell nothing of strays: those that are known to hold the same of them hold this one.
            true => self.forks.strays.are_shared(node, log, &self.logs),
            false => **height > seq.0,
        });
        let mut holders: BTreeSet<NodeKey> = nodes.map(|(node, _)| *node).collect();
        if is_stray || state.is_some_and(|state| state.contains_durable(seq.0)) {
            holders.insert(self.identity.key());
        }
        let admitted: BTreeSet<NodeKey> = self.trust.nodes().map(|certificate| certificate.key).collect();
        let others = admitted.difference(&holders).copied().collect();
        Reach { holders, others, heights }
    }

    /// How far every node is known to hold a log, this one included.
    fn known_heights(&self, log: &LogId) -> BTreeMap<NodeKey, u64> {
        let own = self.logs.get(log).map(|state| (self.identity.key(), state.durable().height));
        let announced =
            self.gossip.beacons().iter().filter_map(|(node, latest)| Some((*node, *latest.heights.get(log)?)));
        let linked = self.peers.iter().map(|(node, peer)| (*node, peer.heights.of(log)));
        let mut heights = BTreeMap::new();
        for (node, height) in own.into_iter().chain(announced).chain(linked.filter(|(_, height)| *height > 0)) {
            let highest = heights.entry(node).or_insert(height);
            *highest = height.max(*highest);
        }
        heights
    }

    /// How many logs that peers hold this node does not take, as [`ReplicaStatus::rejected_logs`].
    #[must_use]
    pub fn rejected_logs(&self) -> usize {
        self.fetch.rejected_count()
    }

    /// Whether an entry is held, durable or about to be.
    #[must_use]
    pub fn has_entry(&self, log: &LogId, seq: Seq) -> bool {
        self.logs.get(log).is_some_and(|state| state.contains(seq.0))
    }

    /// The heights that a node has told, in its beacons and over a link. Empty for a node that was not heard since
    /// this one started. A log of which it seems to hold another chain is left out until the fork is found: what it holds
    /// there may be other entries than ours, and pruning their places would lose them.
    #[must_use]
    pub fn heights_of(&self, node: &NodeKey) -> BTreeMap<LogId, u64> {
        let mut heights = self.gossip.beacons().get(node).map(|latest| latest.heights.clone()).unwrap_or_default();
        for (log, known) in self.peers.get(node).into_iter().flat_map(|peer| peer.heights.iter()) {
            let height = heights.entry(*log).or_insert(0);
            *height = (*height).max(*known);
        }
        heights.retain(|log, _| !self.forks.is_bisecting_with(*log, *node));
        heights
    }

    /// The median of what the clocks of other nodes showed when they were last heard.
    #[must_use]
    pub fn median_remote_clock(&self) -> Option<WallMs> {
        let latest = self
            .gossip
            .beacons()
            .iter()
            .map(|(_, latest)| latest.pulse.as_ref().map_or(latest.beacon.clock, |(pulse, _)| pulse.clock));
        let mut clocks = Vec::from_iter(latest);
        clocks.sort_unstable();
        clocks.get(clocks.len() / 2).copied()
    }

    /// The hash of what each node said last that it holds.
    #[must_use]
    pub fn announced_frontiers(&self) -> BTreeMap<NodeKey, [u8; 32]> {
        self.gossip.beacons().iter().map(|(node, latest)| (*node, latest.frontier_hash())).collect()
    }

    /// All logs of which anything is described, by id.
    pub fn known_logs(&self) -> impl Iterator<Item = LogId> {
        self.logs.iter().map(|(log, _)| *log)
    }
}
