//! The node status report: store, links, incarnations and replication lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use vatra_api_types::{
    CutStatus, FrontierStatus, IncarnationStatus, LinkState, LinkStatus, LinkTransport,
    ReplicationLag, ServiceError, Status, StoreState, StoreStatus,
};
use vatra_model::view::Digest;
use vatra_model::{MemberCode, NodeKey, WallMs};
use vatra_replica::{MemberLag, ReplicaStatus};
use vatra_store::{FORMAT_VERSION, Health};
use vatra_transport::{LinkInfo, Transport};

use super::doctor::{Incarnations, own_logs};
use super::{NodeService, shutdown_error};
use crate::config::PeerSource;
use crate::health;
use crate::runtime::links::Disconnect;
use crate::runtime::peer_policy;

/// Interval at which a request that is waiting for the driver checks for a stalled disk.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl NodeService {
    pub(super) async fn replica_status(&self) -> Result<(ReplicaStatus, Health), ServiceError> {
        let response = self
            .inner
            .shared
            .query(|core, now| (core.replica().status(now), core.health()));
        let mut response = response.ok_or_else(shutdown_error)?;
        loop {
            match tokio::time::timeout(STALL_CHECK_INTERVAL, &mut response).await {
                Ok(response) => return response.map_err(|_| shutdown_error()),
                // The driver can be blocked on the disk for minutes, so fail instead of waiting.
                Err(_) => self.inner.shared.disk.check()?,
            }
        }
    }

    pub(super) async fn report(&self) -> Result<Status, ServiceError> {
        let (replica, health) = self.replica_status().await?;
        let shared = &self.inner.shared;
        let state = *shared.state.borrow();
        let behind = replica
            .behind
            .iter()
            .map(|(member, lag)| (*member, behind(lag)));
        let members = self.members(&replica);
        let own_logs = own_logs(&replica);
        let incarnations = self
            .read(move |inner| Incarnations::read(&inner.shared.views, &own_logs))
            .await;
        let incarnations = incarnations.unwrap_or_else(|error| {
            tracing::error!(?error, "failed to read incarnations");
            Incarnations::default()
        });
        let local_incarnations = incarnations.local.clone();
        let diagnosis = health::diagnose(&self.facts(&replica, health, incarnations));
        let heights = replica.logs.iter().map(|log| log.head.height);
        Ok(Status {
            node: replica.node,
            name: self.inner.name.clone(),
            member: replica.member,
            site: self.inner.site.clone(),
            site_group: self.site_group(),
            incarnation: replica.incarnation,
            version: self.inner.version.to_owned(),
            started_at: self.inner.started.wall,
            digest: Digest(state.digest),
            alerts: state.alerts,
            contacts: state.contacts,
            position: *shared.durable.borrow(),
            links: self.links(&replica),
            behind: behind.collect(),
            members,
            incarnations: local_incarnations
                .into_iter()
                .map(incarnation_status)
                .collect(),
            forks: self.forks(&replica),
            quarantined: shared.quarantine.by_member().values().sum(),
            quarantine: self.quarantine(),
            charter_epoch: replica.charter_epoch,
            charter_hash: hex::encode(replica.charter_hash),
            store: self.store_status(&health),
            cuts: self
                .inner
                .drills
                .active()
                .into_iter()
                .map(cut_status)
                .collect(),
            state: diagnosis.state,
            healthy: diagnosis.healthy,
            issues: diagnosis.issues(),
            frontier: FrontierStatus {
                logs: replica.logs.len() as u64,
                entries: heights.sum(),
                hash: hex::encode(replica.frontier_hash),
            },
        })
    }

    pub(super) fn store_status(&self, health: &Health) -> StoreStatus {
        let reader = &self.inner.shared.views.reader;
        StoreStatus {
            state: if matches!(health, Health::Writable) {
                StoreState::Ok
            } else {
                StoreState::ReadOnly
            },
            engine: reader.engine().to_string(),
            format: FORMAT_VERSION,
            reason: match health {
                Health::Writable => None,
                Health::ReadOnly { reason, .. } => Some(reason.to_string()),
            },
            damaged: reader.corrupt_count(),
        }
    }

    /// Returns the status of all established links and of the links to configured peers that are down.
    pub(super) fn links(&self, replica: &ReplicaStatus) -> Vec<LinkStatus> {
        let trust = self.inner.shared.trust.read().clone();
        let live: BTreeMap<NodeKey, LinkInfo> = self
            .inner
            .mesh
            .links()
            .into_iter()
            .map(|link| (link.node, link))
            .collect();
        let greeted: BTreeSet<NodeKey> = replica
            .links
            .iter()
            .filter(|link| link.greeted)
            .map(|link| link.node)
            .collect();
        let mut nodes: BTreeSet<NodeKey> = self.wanted_peers().into_iter().collect();
        nodes.extend(live.keys());
        let status = |node: NodeKey| {
            let certificate = trust.node(&node)?;
            let link = live.get(&node);
            // A link carries entries only after the hello exchange.
            let up = link.filter(|_| greeted.contains(&node));
            let disconnect = self.inner.shared.links.last_disconnect(&node);
            Some(LinkStatus {
                node,
                name: Some(certificate.node.clone()),
                member: certificate.member,
                state: if up.is_some() {
                    LinkState::Up
                } else {
                    LinkState::Down
                },
                since: match up {
                    Some(link) => Some(wall_of(link)),
                    None => disconnect.as_ref().map(|disconnect| disconnect.at),
                },
                rtt_ms: up.map(|link| link.rtt.as_secs_f64() * 1000.0),
                transport: up.map(|link| match link.transport {
                    Transport::Quic => LinkTransport::Quic,
                    Transport::Tcp => LinkTransport::Tcp,
                    Transport::WebSocket => LinkTransport::WebSocket,
                }),
                proxied: up.is_some_and(|link| link.is_proxied),
                route_failure: up.and_then(|link| link.route_failure.clone()),
                bytes_in: link.map_or(0, |link| traffic(link).0),
                bytes_out: link.map_or(0, |link| traffic(link).1),
                reason: if up.is_some() {
                    None
                } else {
                    self.link_down_reason(node, disconnect)
                },
            })
        };
        nodes.into_iter().filter_map(status).collect()
    }

    /// Returns the nodes that this node tries to keep links to.
    pub(super) fn wanted_peers(&self) -> Vec<NodeKey> {
        let config = self.inner.config.borrow().clone();
        let mut peers: Vec<NodeKey> = config.peer_keys().collect();
        if config.mesh.peers == PeerSource::Charter {
            let wanted =
                peer_policy::desired_peers(&self.trust(), self.inner.mesh.node()).into_iter();
            peers.extend(wanted.filter(|key| !config.peer_keys().any(|listed| listed == *key)));
        }
        peers
    }

    /// Returns the reason why there is no link to `node`: its rejection of this node, the last dial error, or the
    /// reason why the last link closed.
    pub(super) fn link_down_reason(
        &self,
        node: NodeKey,
        disconnect: Option<Disconnect>,
    ) -> Option<String> {
        let rejection = self
            .inner
            .shared
            .links
            .rejected_by(&node)
            .map(|rejection| rejection.reason);
        rejection
            .or_else(|| self.inner.mesh.failed_dial(node))
            .or(disconnect.map(|disconnect| disconnect.reason))
    }

    /// Returns the time at which any node of `member` was last seen.
    pub(super) async fn query_last_seen(
        &self,
        member: MemberCode,
    ) -> Result<Option<WallMs>, ServiceError> {
        let (replica, _) = self.replica_status().await?;
        Ok(self.last_seen(&replica, member))
    }

    pub(super) fn last_seen(&self, replica: &ReplicaStatus, member: MemberCode) -> Option<WallMs> {
        if member == replica.member {
            return Some(crate::runtime::clock::wall());
        }
        let nodes = replica
            .nodes
            .iter()
            .filter(|node| node.member == Some(member));
        nodes
            .filter_map(|node| node.last_seen)
            .max()
            .map(|at| self.inner.clock.wall_of(at))
    }
}

pub(super) fn behind(lag: &MemberLag) -> ReplicationLag {
    ReplicationLag {
        entries: lag.entries,
        seconds: lag.behind_ms / 1000,
        eta_seconds: lag.eta_ms.map(|eta| eta.div_ceil(1000)),
    }
}

fn incarnation_status(
    incarnation: vatra_projection::incarnations::IncarnationInfo,
) -> IncarnationStatus {
    IncarnationStatus {
        incarnation: incarnation.number,
        opened: incarnation.opened,
        reason: incarnation.reason,
    }
}

pub(super) fn cut_status(drill: crate::runtime::drill::Drill) -> CutStatus {
    CutStatus {
        members: drill.members.into_iter().collect(),
        since: drill.since,
        until: drill.until,
        reason: drill.reason,
        by: drill.by,
    }
}

pub(super) fn wall_of(link: &LinkInfo) -> WallMs {
    wall_ms(link.since)
}

pub(super) fn wall_ms(at: SystemTime) -> WallMs {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Returns the bytes received and sent on a link.
fn traffic(link: &LinkInfo) -> (u64, u64) {
    link.lanes.iter().fold((0, 0), |(received, sent), lane| {
        (received + lane.received_bytes, sent + lane.sent_bytes)
    })
}
