//! Status of this node's links.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use vatra_api_types::{LinkState, LinkStatus, LinkTransport};
use vatra_config::PeerDiscovery;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::{NodeKey, WallMs};
use vatra_replica::ReplicaStatus;
use vatra_runtime::threads::links::LinkFailure;
use vatra_runtime::threads::peer_policy;
use vatra_transport::{LinkInfo, Transport};

use super::MeshView;

impl MeshView {
    /// Returns the status of all established links and of the links to configured peers that are down.
    pub(crate) fn links(&self, replica: &ReplicaStatus) -> Vec<LinkStatus> {
        let trust = self.context.trust();
        let live: BTreeMap<NodeKey, LinkInfo> = self
            .mesh
            .links()
            .into_iter()
            .map(|link| (link.node, link))
            .collect();

        let mut nodes = BTreeSet::from_iter(self.wanted_peers());
        nodes.extend(live.keys());

        let mut statuses = Vec::new();
        for node in nodes {
            let Some(certificate) = trust.node(&node) else {
                continue;
            };
            let is_greeted = replica
                .links
                .iter()
                .any(|link| link.node == node && link.greeted);
            statuses.push(self.link_status(certificate, live.get(&node), is_greeted));
        }

        statuses
    }

    fn link_status(
        &self,
        peer: &NodeCertificate,
        link: Option<&LinkInfo>,
        is_greeted: bool,
    ) -> LinkStatus {
        let lanes = || link.iter().flat_map(|link| &link.lanes);
        let mut status = LinkStatus {
            node: peer.key,
            name: Some(peer.node.clone()),
            member: peer.member,
            state: LinkState::Down,
            since: None,
            rtt_ms: None,
            transport: None,
            proxied: false,
            route_failure: None,
            bytes_in: lanes().map(|lane| lane.received_bytes).sum(),
            bytes_out: lanes().map(|lane| lane.sent_bytes).sum(),
            reason: None,
            cause: None,
        };

        match link {
            // A link carries entries only after the hello exchange.
            Some(link) if is_greeted => {
                status.state = LinkState::Up;
                status.since = Some(wall_ms(link.since));
                status.rtt_ms = Some(link.rtt.as_secs_f64() * 1000.0);
                status.transport = Some(match link.transport {
                    Transport::Quic => LinkTransport::Quic,
                    Transport::Tcp => LinkTransport::Tcp,
                    Transport::WebSocket => LinkTransport::WebSocket,
                });
                status.proxied = link.is_proxied;
                status.route_failure = link.route_failure.clone();
            }
            _ => {
                let disconnect = self.context.links().last_disconnect(&peer.key);
                status.since = disconnect.map(|disconnect| disconnect.at);
                if let Some(failure) = self.link_failure(peer.key) {
                    status.reason = Some(failure.reason);
                    status.cause = failure.cause;
                }
            }
        }

        status
    }

    /// Returns the nodes that this node tries to keep links to.
    pub(crate) fn wanted_peers(&self) -> Vec<NodeKey> {
        let config = self.context.config();
        let mut peers: Vec<NodeKey> = config.peer_keys().collect();
        if config.mesh.peers == PeerDiscovery::Charter {
            let wanted =
                peer_policy::desired_peers(&self.context.trust(), self.mesh.node()).into_iter();
            peers.extend(wanted.filter(|key| !config.peer_keys().any(|listed| listed == *key)));
        }

        peers
    }

    /// Returns the reason why there is no link to `node`: the refusal of a hello, the last dial error, or the
    /// reason why the last link closed.
    pub(super) fn link_failure(&self, node: NodeKey) -> Option<LinkFailure> {
        let links = self.context.links();
        links
            .refusal(&node)
            .or_else(|| self.mesh.failed_dial(node).map(LinkFailure::from))
            .or_else(|| Some(links.last_disconnect(&node)?.failure))
    }
}

pub(crate) fn wall_ms(at: SystemTime) -> WallMs {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
