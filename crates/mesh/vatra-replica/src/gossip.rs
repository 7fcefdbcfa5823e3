//! Link-state gossip: nodes advertise their links in beacons and their heights in pulses (docs/design/gossip.md).
//!
//! Every node builds the mesh topology from the beacons, and derives the broadcast trees from it.

mod beacons;
mod receipts;
mod relay;
mod schedule;
mod topology;
mod uplinks;

use vatra_protocol::NodeKey;

use crate::identity::Identity;
use crate::input::Now;
use crate::log::Logs;
use crate::peer::{Peer, Peers};
use crate::replica::Replica;
use crate::trust::Trust;
pub(crate) use beacons::{Beacons, KnownBeacon};
use receipts::Receipts;
use schedule::BeaconSchedule;
pub use topology::Cost;
use topology::ReportedLinks;
pub(crate) use topology::Topology;
pub use uplinks::LinkRole;
pub(crate) use uplinks::OptionalLink;
use uplinks::Uplinks;

/// This node's advertisements, those received from other nodes, and the resulting topology.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    pub(crate) schedule: BeaconSchedule,
    pub(crate) receipts: Receipts,
    pub(crate) uplinks: Uplinks,
    beacons: Beacons,
    topology: Topology,
    is_topology_fresh: bool,
}

/// The parts of a replica that gossip borrows. It mutates only its own state and the state of peers.
pub(crate) struct Gossiper<'r> {
    gossip: &'r mut Gossip,
    peers: &'r mut Peers,
    logs: &'r Logs,
    identity: &'r Identity,
    trust: &'r Trust,
    /// Whether the store accepts writes.
    is_writable: bool,
}

impl Replica {
    pub(crate) fn gossiper(&mut self) -> Gossiper<'_> {
        Gossiper {
            gossip: &mut self.gossip,
            peers: &mut self.peers,
            logs: &self.logs,
            identity: &self.identity,
            trust: &self.trust,
            is_writable: self.writes.is_writable(),
        }
    }
}

impl Gossip {
    pub(crate) fn new(now: Now) -> Gossip {
        Gossip {
            schedule: BeaconSchedule::new(now),
            ..Gossip::default()
        }
    }

    pub(crate) fn beacons(&self) -> &Beacons {
        &self.beacons
    }

    /// Invalidates the topology after a link or charter change. It is rebuilt on next use.
    pub(crate) fn links_changed(&mut self) {
        self.is_topology_fresh = false;
        self.uplinks.needs_review = true;
    }

    /// Drops the beacons of nodes that the charter no longer admits.
    pub(crate) fn retain_admitted(&mut self, trust: &Trust) {
        self.beacons.retain(|node| trust.node(node).is_some());
    }

    /// Returns the topology, rebuilding it first if it is stale.
    pub(crate) fn topology(&mut self, me: NodeKey, peers: &mut Peers) -> &mut Topology {
        if !self.is_topology_fresh {
            self.is_topology_fresh = true;
            self.topology.rebuild(me, self.reported_links(me, peers));
            for (key, peer) in peers.iter_mut() {
                peer.outgoing.is_watched_by_others = !self.topology.watches(key);
            }
        }
        &mut self.topology
    }

    /// Returns an up-to-date copy of the topology. The cached topology is rebuilt only when it is needed for sending.
    pub(crate) fn topology_snapshot(&self, me: NodeKey, peers: &Peers) -> Topology {
        let mut topology = self.topology.clone();
        if !self.is_topology_fresh {
            topology.rebuild(me, self.reported_links(me, peers));
        }
        topology
    }

    /// Returns the links of every node, as reported in its latest beacon.
    pub(crate) fn reported_links(&self, me: NodeKey, peers: &Peers) -> ReportedLinks {
        let mut reported = ReportedLinks::new();
        for (node, known) in self.beacons.iter() {
            let links = &known.beacon.neighbours;
            let links = links
                .iter()
                .map(|link| (link.node, (link.rtt_ms, Cost::from_u8(link.cost))));
            reported.insert(*node, links.collect());
        }

        // Use the values that we advertised rather than the latest measurements, so that all nodes compute the same
        // trees.
        let advertised = |key: &NodeKey, peer: &Peer| {
            self.schedule
                .advertised_link(key)
                .unwrap_or(peer.path.advertised())
        };
        reported.insert(
            me,
            peers
                .listed()
                .map(|(key, peer)| (*key, advertised(key, peer)))
                .collect(),
        );
        reported
    }
}
