//! Status reports on this replica and the federation, based only on local state and on what other nodes advertised.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::limits::SOFTWARE_BYTES_MAX;
use vatra_protocol::wire::Window;
use vatra_protocol::{
    Head, Incarnation, LogId, MemberCode, MonoMs, NodeKey, Seq, SeqRange, WallMs,
};

use crate::gossip::Cost;
use crate::input::Now;
use crate::refusals::UnreadCharter;
use crate::replica::Replica;

/// Time for a charter epoch to arrive after another node has advertised it, in milliseconds.
const EPOCH_GRACE_MS: u64 = 60_000;
/// The same time for a node that has a metered link, over which a large charter takes minutes.
const EPOCH_GRACE_METERED_MS: u64 = 600_000;

/// A snapshot of the replica's state for status pages and health checks.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// This node's key.
    pub node: NodeKey,
    /// This node's member.
    pub member: MemberCode,
    /// The current incarnation of the store.
    pub incarnation: Incarnation,
    /// The time at which that incarnation started.
    pub opened: WallMs,
    /// The current charter epoch.
    pub charter_epoch: u64,
    /// The hash of that epoch.
    pub charter_hash: [u8; 32],
    /// The signed epoch that this version cannot read, or else another unreadable part from a linked peer.
    pub unread_charter: Option<UnreadCharter>,
    /// A charter epoch that should have arrived by now, and a reachable node that advertises it.
    pub overdue_epoch: Option<(u64, NodeKey)>,
    /// The hash of the durable frontier.
    pub frontier_hash: [u8; 32],
    /// The live links, sorted by node key.
    pub links: Vec<LinkStatus>,
    /// All other nodes that are admitted or have sent a beacon, sorted by key.
    pub nodes: Vec<NodeStatus>,
    /// The replication lag for each member's logs.
    pub behind: BTreeMap<MemberCode, MemberLag>,
    /// The known logs, sorted by ID.
    pub logs: Vec<LogStatus>,
    /// The fully pruned logs whose bytes are not deleted yet. A revocation can bring them back.
    pub dormant_logs: Vec<LogStatus>,
    /// Number of peers' logs that this node rejected, because they exceed a quota or cannot contain valid entries.
    pub rejected_logs: usize,
    /// The formats of a later version in which missing entries have arrived, one per member, each with a node
    /// that has sent or exported it.
    pub newer_formats: Vec<(vatra_protocol::wire::NewerFormat, NodeKey)>,
    /// The storage that each node key uses, sorted by member and key.
    pub usage: Vec<crate::OriginUsage>,
    /// Number of corrupt entries awaiting repair.
    pub corrupt: usize,
    /// This node's software version.
    pub software: String,
    /// The maintenance window that this node announces.
    pub window: Option<Window>,
}

/// The status of a live link.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    /// The peer at the other end.
    pub node: NodeKey,
    /// The measured round-trip time, in milliseconds.
    pub rtt_ms: u32,
    /// The higher of the cost classes reported by the two ends.
    pub cost: Cost,
    /// The time at which the link was established.
    pub since: MonoMs,
    /// Whether the peer's hello was accepted.
    pub greeted: bool,
    /// The peer's clock minus ours, in milliseconds.
    pub clock_ahead_ms: i64,
}

/// The status of another node, derived from its beacons and our links.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node's key.
    pub node: NodeKey,
    /// The node's member, if its certificate is known.
    pub member: Option<MemberCode>,
    /// The time at which its last beacon or pulse arrived, or `None` if none has.
    pub last_seen: Option<MonoMs>,
    /// The incarnation reported in its last beacon.
    pub incarnation: Option<Incarnation>,
    /// Whether it last advertised its store as writable.
    pub writable: bool,
    /// The frontier hash that it last advertised, or zeros if there is none.
    pub frontier_hash: [u8; 32],
    /// Whether a path of live links leads to the node. If our own link to it has ended, its advertisements must also
    /// confirm that path.
    pub reachable: bool,
    /// Whether there is a live link to the node, on which its hello was accepted. A spare link counts only while the
    /// node is reachable without it, because its failure is noticed late.
    pub linked: bool,
    /// The time at which the last link to it ended. `None` while it is linked, or if it has not been linked since
    /// startup.
    pub unlinked_since: Option<MonoMs>,
    /// Whether its charter has diverged from ours, with different contents for the same epoch number.
    pub has_other_charter: bool,
    /// The software version in its last beacon.
    pub software: Option<String>,
    /// The time since which it has had different records from the same entries, if that has lasted.
    pub diverged_since: Option<MonoMs>,
    /// What its last beacon says about maintenance, or `None` if no beacon has arrived.
    pub window: Option<WindowReport>,
    /// The nodes to which it had links according to its last beacon.
    pub neighbours: Vec<NodeKey>,
}

/// What a node's last beacon says about maintenance.
#[derive(Clone, Copy, Debug)]
pub struct WindowReport {
    /// The window, or `None` if the node announces none.
    pub window: Option<Window>,
    /// The time at which the first beacon that says so arrived.
    pub since: MonoMs,
    /// The node's clock in the last beacon.
    pub clock: WallMs,
}

/// This node's replication lag behind one member's logs, and its connectivity to that member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberLag {
    /// Number of entries that are known to exist but are missing here.
    pub entries: u64,
    /// The duration of the longest current lag, in milliseconds.
    pub behind_ms: u64,
    /// Estimated milliseconds to catch up at the recent rate. `None` if nothing is missing or no entries are arriving.
    pub eta_ms: Option<u64>,
    /// Whether there is a live link to one of the member's nodes. For this node's own member, only other nodes count.
    pub linked: bool,
    /// Whether a path of live links leads to one of the member's nodes.
    pub reachable: bool,
    /// The time at which the last link to any of its nodes ended. `None` while one is linked, or if none ever was.
    pub unlinked_since: Option<MonoMs>,
    /// The time at which a beacon or pulse of any of its nodes last arrived.
    pub last_seen: Option<MonoMs>,
}

/// The status of one log.
#[derive(Clone, Debug)]
pub struct LogStatus {
    /// The ID of the log.
    pub log: LogId,
    /// The node that writes the log.
    pub origin: NodeKey,
    /// The member of that node.
    pub member: MemberCode,
    /// The height and last hash of the durable contiguous prefix.
    pub head: Head,
    /// Number of entries beyond a gap.
    pub ahead: usize,
    /// The fork point, if the origin has equivocated.
    pub forked: Option<u64>,
    /// Number of valid entries at or after the fork point.
    pub strays: usize,
    /// The first sequence number at which the log has [branches that its cutoff does not pin](crate::branches::unpinned).
    pub unpinned_fork: Option<u64>,
    /// The first branch that the cutoff does not name, and that has no effect at this node.
    pub refused_branch: Option<crate::branches::RefusedBranch>,
}

/// The delivery state of an entry: the nodes that are known to have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The nodes that have the entry, including this node if it does.
    pub holders: BTreeSet<NodeKey>,
    /// The admitted nodes that are not known to have the entry.
    pub others: BTreeSet<NodeKey>,
    /// The contiguous height of the entry's log at each node. Nodes that have not reported the log are omitted.
    pub heights: BTreeMap<NodeKey, u64>,
}

/// What a node last advertised about its store. It changes when the [`Reach`] of an entry may have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnnouncedFrontier {
    hash: [u8; 32],
    /// The ranges beyond gaps, which the hash does not cover.
    ahead: Vec<(LogId, u64, u64)>,
}

impl Replica {
    /// Returns a snapshot of this replica's state and of its knowledge about other nodes.
    #[must_use]
    pub fn status(&self, now: Now) -> ReplicaStatus {
        let nodes = self.nodes();
        let charter = self.trust.charter();
        let refused_epoch = self.refusals.unread_charter(charter);
        let refused_formats = self.refusals.formats(now.wall, &self.logs, charter);

        ReplicaStatus {
            node: self.identity.key(),
            member: self.identity.member(),
            incarnation: self.identity.incarnation(),
            opened: self.identity.opened(),
            charter_epoch: self.trust.charter().current().epoch,
            charter_hash: self.trust.charter().hash(),
            unread_charter: refused_epoch.or_else(|| self.peers.unread_charter.clone()),
            overdue_epoch: self.overdue_epoch(now, &nodes),
            frontier_hash: self.frontier().hash(),
            links: self.links(now),
            nodes,
            behind: self.behind(now),
            logs: Self::log_statuses(self.logs.iter()),
            dormant_logs: Self::log_statuses(self.logs.dormant()),
            rejected_logs: self.fetch.rejected_count(),
            newer_formats: crate::fetch::newer_formats(&self.logs, &self.peers, refused_formats),
            usage: self.quota_usage().collect(),
            corrupt: self.fetch.repair.len(),
            software: self.identity.software.clone(),
            window: self.gossip.schedule.window(),
        }
    }

    /// Returns the highest epoch beyond ours that a reachable node has advertised for some time, and that node.
    ///
    /// An older node does not forward an epoch that it cannot read, so the nodes behind it have no other evidence.
    fn overdue_epoch(&self, now: Now, nodes: &[NodeStatus]) -> Option<(u64, NodeKey)> {
        let is_metered = self
            .peers
            .iter()
            .any(|(_, peer)| peer.path.cost() == Cost::Metered);
        let grace_ms = if is_metered {
            EPOCH_GRACE_METERED_MS
        } else {
            EPOCH_GRACE_MS
        };

        let overdue = |status: &NodeStatus| {
            let latest = self.gossip.beacons().get(&status.node)?;
            let epoch = latest.beacon.charter_epoch;
            let is_overdue = epoch > self.trust.charter().current().epoch
                && now.mono.since(latest.epoch_since) >= grace_ms;
            is_overdue.then_some((epoch, status.node))
        };

        let witnesses = nodes
            .iter()
            .filter(|node| node.reachable && !node.has_other_charter);
        witnesses.filter_map(overdue).max()
    }

    fn links(&self, now: Now) -> Vec<LinkStatus> {
        let link = |(key, peer): (&NodeKey, &crate::peer::Peer)| LinkStatus {
            node: *key,
            rtt_ms: peer.path.rtt_ms(),
            cost: peer.path.cost(),
            since: peer.since,
            greeted: peer.greeted,
            clock_ahead_ms: self.clocks.ahead_ms(key, now),
        };
        self.peers.iter().map(link).collect()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeStatus> {
        let admitted = self.trust.nodes().map(|certificate| certificate.key);
        let known: BTreeSet<NodeKey> = admitted
            .chain(self.gossip.beacons().iter().map(|(node, _)| *node))
            .collect();
        let others = known
            .into_iter()
            .filter(|node| *node != self.identity.key());
        let reachable = self.reachable();
        let status = |node: NodeKey| {
            let latest = self.gossip.beacons().get(&node);
            let is_spare = self.peers.get(&node).is_some_and(|peer| peer.is_spare());
            let links = latest.map_or(&[][..], |latest| &latest.beacon.neighbours);
            NodeStatus {
                node,
                member: self.trust.member(&node),
                last_seen: latest.map(|latest| latest.last_seen),
                incarnation: latest.map(|latest| latest.beacon.incarnation),
                writable: latest.is_some_and(crate::gossip::KnownBeacon::writable),
                frontier_hash: latest.map_or([0; 32], crate::gossip::KnownBeacon::frontier_hash),
                reachable: reachable.contains(&node) && self.is_seen_since_unlink(&node),
                linked: self.peers.is_greeted(&node) && (!is_spare || reachable.contains(&node)),
                unlinked_since: self.peers.unlinked.get(&node).copied(),
                has_other_charter: self.has_other_charter(&node),
                software: latest.map(|latest| {
                    // Another node chose this text, and it ends up in terminals and logs.
                    let printable = latest
                        .beacon
                        .software
                        .chars()
                        .filter(|c| c.is_ascii_graphic() || *c == ' ');
                    printable.take(SOFTWARE_BYTES_MAX).collect()
                }),
                diverged_since: self.divergence.since(&node),
                window: latest.map(|latest| WindowReport {
                    window: latest.beacon.appended.window,
                    since: latest.window_since,
                    clock: latest.beacon.clock,
                }),
                neighbours: links.iter().map(|link| link.node).collect(),
            }
        };
        others.map(status).collect()
    }

    /// Returns whether a node's charter has different contents from ours for the same epoch number.
    fn has_other_charter(&self, node: &NodeKey) -> bool {
        let differs = |latest: &crate::gossip::KnownBeacon| {
            let ours = self.trust.charter().short_hash(latest.beacon.charter_epoch);
            ours.is_some_and(|ours| ours != latest.beacon.charter_hash)
        };
        self.peers.with_other_charter.contains(node)
            || self.gossip.beacons().get(node).is_some_and(differs)
    }

    /// Returns the other nodes to which a path of live links leads, according to the latest beacons.
    #[must_use]
    pub fn reachable(&self) -> BTreeSet<NodeKey> {
        let me = self.identity.key();
        self.gossip
            .topology_snapshot(me, &self.peers)
            .reachable(&me)
    }

    /// Returns whether a node's latest advertisement could postdate the end of our own link to it.
    ///
    /// The topology alone is not enough, because it keeps a path to a failed node until its other neighbours notice the
    /// failure.
    fn is_seen_since_unlink(&self, node: &NodeKey) -> bool {
        let (Some(unlinked_at), Some(latest)) = (
            self.peers.unlinked.get(node),
            self.gossip.beacons().get(node),
        ) else {
            return true;
        };
        latest.last_seen > *unlinked_at || !latest.lists(&self.identity.key())
    }

    /// Returns the lag and connectivity of each member.
    fn behind(&self, now: Now) -> BTreeMap<MemberCode, MemberLag> {
        let mut lags: BTreeMap<MemberCode, MemberLag> = BTreeMap::new();
        for member in &self.trust.charter().current().members {
            lags.insert(member.code, MemberLag::default());
        }

        let beacons = self.gossip.beacons();
        for (member, missing) in self.fetch.missing(now, &self.logs, &self.peers, beacons) {
            let lag = lags.entry(member).or_default();
            lag.entries = missing.entries;
            lag.behind_ms = missing.behind_ms;
        }

        for node in self.nodes() {
            let Some(lag) = node.member.map(|member| lags.entry(member).or_default()) else {
                continue;
            };
            lag.linked |= node.linked;
            lag.reachable |= node.reachable;
            lag.last_seen = lag.last_seen.max(node.last_seen);
            lag.unlinked_since = lag.unlinked_since.max(node.unlinked_since);
        }

        for (member, lag) in &mut lags {
            lag.unlinked_since = lag.unlinked_since.filter(|_| !lag.linked);
            if lag.entries > 0 {
                lag.eta_ms = self.fetch.rates.eta_ms(now.mono, member, lag.entries);
            }
        }

        lags
    }

    fn log_statuses<'l>(
        logs: impl Iterator<Item = (&'l LogId, &'l crate::log::LogState)>,
    ) -> Vec<LogStatus> {
        let status = |(log, state): (&LogId, &crate::log::LogState)| LogStatus {
            log: *log,
            origin: state.origin(),
            member: state.member(),
            head: state.durable(),
            ahead: state.ahead_count(),
            forked: state.fork.as_ref().map(|fork| fork.seq),
            strays: state.fork.as_ref().map_or(0, crate::log::Fork::stray_count),
            unpinned_fork: state.unpinned_fork(),
            refused_branch: state.refused_branch(),
        };
        logs.map(status).collect()
    }

    /// Returns the nodes that are known to have an entry, based on the heights and ranges that they advertised.
    #[must_use]
    pub fn reach(&self, log: &LogId, seq: Seq) -> Reach {
        let state = self.logs.get(log);
        let heights = self.known_heights(log);
        let is_stray = state.is_some_and(|state| state.end() <= seq.0);
        let nodes = heights.iter().filter(|(node, height)| {
            if is_stray {
                // Heights do not cover strays. A peer has this stray if its set hash equals ours.
                self.forks.strays.are_shared(node, log, &self.logs)
            } else {
                **height > seq.0
            }
        });
        let mut holders: BTreeSet<NodeKey> = nodes.map(|(node, _)| *node).collect();

        let ahead = self.gossip.beacons().iter().filter(|(_, latest)| {
            !is_stray
                && latest
                    .ranges
                    .iter()
                    .any(|(of, from, to)| of == log && (*from..*to).contains(&seq.0))
        });
        holders.extend(ahead.map(|(node, _)| *node));
        if is_stray || state.is_some_and(|state| state.contains_durable(seq.0)) {
            holders.insert(self.identity.key());
        }

        let admitted: BTreeSet<NodeKey> = self
            .trust
            .nodes()
            .map(|certificate| certificate.key)
            .collect();
        let others = admitted.difference(&holders).copied().collect();
        Reach {
            holders,
            others,
            heights,
        }
    }

    /// Returns the highest known height of `log` at each node, including this one.
    fn known_heights(&self, log: &LogId) -> BTreeMap<NodeKey, u64> {
        let own = self
            .logs
            .get(log)
            .map(|state| (self.identity.key(), state.durable().height));
        let announced = self
            .gossip
            .beacons()
            .iter()
            .filter_map(|(node, latest)| Some((*node, *latest.heights.get(log)?)));

        let linked = self
            .peers
            .iter()
            .map(|(node, peer)| (*node, peer.heights.of(log)));
        let reports = own
            .into_iter()
            .chain(announced)
            .chain(linked.filter(|(_, height)| *height > 0));

        let mut heights = BTreeMap::new();
        for (node, height) in reports {
            let highest = heights.entry(node).or_insert(height);
            *highest = height.max(*highest);
        }

        heights
    }

    /// Returns the number of rejected logs, as in [`ReplicaStatus::rejected_logs`].
    #[must_use]
    pub fn rejected_logs(&self) -> usize {
        self.fetch.rejected_count()
    }

    /// Returns whether an entry has been accepted, whether or not it is durable yet.
    #[must_use]
    pub fn has_entry(&self, log: &LogId, seq: Seq) -> bool {
        self.logs
            .get(log)
            .is_some_and(|state| state.contains(seq.0))
    }

    /// Returns the heights that `node` has reported in gossip or over a link. The map is empty if it has reported none
    /// since startup.
    ///
    /// A log is omitted while a fork is being located with that node. The node may have different entries at the same
    /// sequence numbers, and pruning on the basis of its height would lose them.
    #[must_use]
    pub fn heights_of(&self, node: &NodeKey) -> BTreeMap<LogId, u64> {
        let mut heights = self
            .gossip
            .beacons()
            .get(node)
            .map(|latest| latest.heights.clone())
            .unwrap_or_default();
        let peer_heights = self
            .peers
            .get(node)
            .into_iter()
            .flat_map(|peer| peer.heights.iter());
        for (log, known) in peer_heights {
            let height = heights.entry(*log).or_insert(0);
            *height = (*height).max(*known);
        }

        heights.retain(|log, _| !self.forks.is_bisecting_with(*log, *node));
        heights
    }

    /// Returns the entries that `node` has reported beyond gaps. Logs are omitted as in [`Replica::heights_of`].
    #[must_use]
    pub fn ranges_of(&self, node: &NodeKey) -> Vec<(LogId, SeqRange)> {
        let latest = self.gossip.beacons().get(node);
        let reported = latest.into_iter().flat_map(|latest| &latest.ranges);

        // Beyond a fork, the node may have another entry with the same sequence number.
        reported
            .filter(|(log, ..)| !self.forks.is_bisecting_with(*log, *node))
            .map(|(log, from, to)| (*log, SeqRange::new(*from, self.logs.end(log).min(*to))))
            .collect()
    }

    /// Returns the median of the members' wall clocks, with one vote for each member whose clock is known.
    ///
    /// A member's vote is the median of its nodes' clocks, including this node's. Ties resolve to the earlier time, so
    /// the result is ahead only if the clocks of most members are.
    #[must_use]
    pub fn federation_time(&self, now: Now) -> WallMs {
        let mut members = BTreeMap::from([(self.identity.member(), vec![now.wall])]);
        for (node, latest) in self.gossip.beacons().iter() {
            let clock = latest
                .pulse
                .as_ref()
                .map_or(latest.beacon.clock, |(pulse, _)| pulse.clock);
            if let Some(member) = self.trust.member(node) {
                members
                    .entry(member)
                    .or_default()
                    .push(clock.plus(now.mono.since(latest.last_seen)));
            }
        }

        let lower_median = |mut clocks: Vec<WallMs>| {
            clocks.sort_unstable();
            clocks[(clocks.len() - 1) / 2]
        };
        lower_median(members.into_values().map(lower_median).collect())
    }

    /// Returns what each node last advertised about its store.
    #[must_use]
    pub fn announced_frontiers(&self) -> BTreeMap<NodeKey, AnnouncedFrontier> {
        let mut frontiers = BTreeMap::new();
        for (node, latest) in self.gossip.beacons().iter() {
            let frontier = AnnouncedFrontier {
                hash: latest.frontier_hash(),
                ahead: latest.ahead().to_vec(),
            };
            frontiers.insert(*node, frontier);
        }

        frontiers
    }

    /// Returns the IDs of all registered logs, in ascending order.
    pub fn known_logs(&self) -> impl Iterator<Item = LogId> {
        self.logs.iter().map(|(log, _)| *log)
    }
}
