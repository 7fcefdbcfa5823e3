//! How nodes know of each other: what they say of themselves, how that travels, and the map that it adds up to.

mod beacons;
mod relay;
mod schedule;
mod topology;

use vatra_model::NodeKey;

use crate::identity::Identity;
use crate::input::Now;
use crate::log::Logs;
use crate::peer::{Peer, Peers};
use crate::replica::Replica;
use crate::trust::Trust;

pub(crate) use beacons::{Beacons, KnownBeacon};
use schedule::BeaconSchedule;
pub use topology::Cost;
use topology::ReportedLinks;
pub(crate) use topology::Topology;

/// What this node says of itself, what others said, and the map of links.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    pub(crate) schedule: BeaconSchedule,
    beacons: Beacons,
    topology: Topology,
    is_topology_fresh: bool,
}

/// Gossip at work: it changes what is known of nodes and what is noted for peers, and nothing else.
pub(crate) struct Gossiper<'r> {
    gossip: &'r mut Gossip,
    peers: &'r mut Peers,
    logs: &'r Logs,
    identity: &'r Identity,
    trust: &'r Trust,
    /// The store takes writes.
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
        Gossip { schedule: BeaconSchedule::new(now), ..Gossip::default() }
    }

    pub(crate) fn beacons(&self) -> &Beacons {
        &self.beacons
    }

    /// A link came or went, or a newer charter is in force: the map is worked out anew when it is needed.
    pub(crate) fn links_changed(&mut self) {
        self.is_topology_fresh = false;
    }

    /// Forgets nodes that the charter admits no more.
    pub(crate) fn retain_admitted(&mut self, trust: &Trust) {
        self.beacons.retain(|node| trust.node(node).is_some());
    }

    /// The map, worked out anew if anything of it changed: of others as their beacons say, of us as ours said.
    pub(crate) fn topology(&mut self, me: NodeKey, peers: &mut Peers) -> &mut Topology {
        if !std::mem::replace(&mut self.is_topology_fresh, true) {
            self.topology.rebuild(me, self.reported_links(me, peers));
            for (key, peer) in peers.iter_mut() {
                peer.outgoing.is_watched_by_others = !self.topology.watches(key);
            }
        }
        &mut self.topology
    }

    /// The map as it would be worked out now. The map itself is renewed only when something is to be sent along it.
    pub(crate) fn topology_snapshot(&self, me: NodeKey, peers: &Peers) -> Topology {
        let mut topology = self.topology.clone();
        if !self.is_topology_fresh {
            topology.rebuild(me, self.reported_links(me, peers));
        }
        topology
    }

    /// Who is linked with whom, as the last beacons say.
    pub(crate) fn reported_links(&self, me: NodeKey, peers: &Peers) -> ReportedLinks {
        let mut reported = ReportedLinks::new();
        for (node, known) in self.beacons.iter() {
            let links = &known.beacon.neighbours;
            let links = links.iter().map(|link| (link.node, (link.rtt_ms, Cost::from_u8(link.cost))));
            reported.insert(*node, links.collect());
        }
        let advertised =
            |key: &NodeKey, peer: &Peer| self.schedule.advertised_link(key).unwrap_or(peer.path.advertised());
        reported.insert(me, peers.greeted().map(|(key, peer)| (*key, advertised(key, peer))).collect());
        reported
    }
}
