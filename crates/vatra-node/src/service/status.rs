//! What the node says about itself and others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use vatra_api::{
    Behind, CutStatus, FrontierStatus, IncarnationStatus, LinkState, LinkStatus, Refusal, Status, StoreState,
    StoreStatus,
};
use vatra_model::view::Digest;
use vatra_model::{MemberCode, NodeKey, WallMs};
use vatra_replica::{MemberLag, ReplicaStatus};
use vatra_store::{FORMAT_VERSION, Health};
use vatra_transport::LinkInfo;

use super::doctor::{Incarnations, own_logs};
use super::{NodeService, stopping};
use crate::config::PeerSource;
use crate::health;
use crate::runtime::links::Ended;
use crate::runtime::peer_policy;

/// How often who waits for the driver looks whether that waits for its disk.
const DISK_LOOKED_AT_EVERY: Duration = Duration::from_secs(1);

impl NodeService {
    pub(super) async fn replica_status(&self) -> Result<(ReplicaStatus, Health), Refusal> {
        let answer = self.inner.shared.ask(|core, now| (core.replica().status(now), core.health()));
        let mut answer = answer.ok_or_else(stopping)?;
        loop {
            match tokio::time::timeout(DISK_LOOKED_AT_EVERY, &mut answer).await {
                Ok(answer) => return answer.map_err(|_| stopping()),
                // The driver may have to wait for minutes.
                Err(_) => self.inner.shared.disk.check()?,
            }
        }
    }

    pub(super) async fn report(&self) -> Result<Status, Refusal> {
        let (replica, health) = self.replica_status().await?;
        let shared = &self.inner.shared;
        let state = *shared.state.borrow();
        let behind = replica.behind.iter().map(|(member, lag)| (*member, behind(lag)));
        let members = self.members(&replica);
        let own_logs = own_logs(&replica);
        let incarnations = self.read(move |inner| Incarnations::read(&inner.shared.views, &own_logs)).await;
        let incarnations = incarnations.unwrap_or_else(|error| {
            tracing::error!(?error, "the incarnations of the store cannot be read");
            Incarnations::default()
        });
        let known = incarnations.here.clone();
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
            lives: known.into_iter().map(incarnation_status).collect(),
            forks: self.forks(&replica),
            quarantined: shared.quarantine.by_member().values().sum(),
            quarantine: self.quarantine(),
            charter_epoch: replica.charter_epoch,
            charter_hash: hex::encode(replica.charter_hash),
            store: self.store_status(&health),
            cuts: self.inner.drills.present().into_iter().map(cut_status).collect(),
            state: diagnosis.state,
            healthy: diagnosis.healthy,
            troubles: diagnosis.troubles(),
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
            state: if matches!(health, Health::Writable) { StoreState::Ok } else { StoreState::ReadOnly },
            engine: reader.engine().to_string(),
            format: FORMAT_VERSION,
            reason: match health {
                Health::Writable => None,
                Health::ReadOnly { reason, .. } => Some(reason.to_string()),
            },
            damaged: reader.damaged_count(),
        }
    }

    /// Links that are up, and those of configured peers that are not.
    pub(super) fn links(&self, replica: &ReplicaStatus) -> Vec<LinkStatus> {
        let trust = self.inner.shared.trust.read().unwrap_or_else(PoisonError::into_inner).clone();
        let live: BTreeMap<NodeKey, LinkInfo> =
            self.inner.mesh.links().into_iter().map(|link| (link.node, link)).collect();
        let greeted: BTreeSet<NodeKey> =
            replica.links.iter().filter(|link| link.greeted).map(|link| link.node).collect();
        let mut nodes: BTreeSet<NodeKey> = self.wanted_peers().into_iter().collect();
        nodes.extend(live.keys());
        let status = |node: NodeKey| {
            let certificate = trust.node(&node)?;
            let link = live.get(&node);
            // A link carries entries once hellos were exchanged.
            let up = link.filter(|_| greeted.contains(&node));
            let ended = self.inner.shared.links.ended(&node);
            Some(LinkStatus {
                node,
                name: Some(certificate.node.clone()),
                member: certificate.member,
                state: if up.is_some() { LinkState::Up } else { LinkState::Down },
                since: match up {
                    Some(link) => Some(wall_of(link)),
                    None => ended.as_ref().map(|ended| ended.at),
                },
                rtt_ms: up.map(|link| link.rtt.as_secs_f64() * 1000.0),
                bytes_in: link.map_or(0, |link| traffic(link).0),
                bytes_out: link.map_or(0, |link| traffic(link).1),
                reason: if up.is_some() { None } else { self.why_not_linked(node, ended) },
            })
        };
        nodes.into_iter().filter_map(status).collect()
    }

    /// The nodes that this one wants to be linked with.
    pub(super) fn wanted_peers(&self) -> Vec<NodeKey> {
        let config = self.inner.config.borrow().clone();
        let mut peers: Vec<NodeKey> = config.peer_keys().collect();
        if config.mesh.peers == PeerSource::Charter {
            let wanted = peer_policy::wanted(&self.trust(), self.inner.mesh.node()).into_iter();
            peers.extend(wanted.filter(|key| !config.peer_keys().any(|listed| listed == *key)));
        }
        peers
    }

    /// Why there is no link to a node: what the last dial came to, or how the last link ended.
    pub(super) fn why_not_linked(&self, node: NodeKey, ended: Option<Ended>) -> Option<String> {
        let refused = self.inner.shared.links.refused_by(&node).map(|refused| refused.reason);
        refused.or_else(|| self.inner.mesh.failed_dial(node)).or(ended.map(|ended| ended.reason))
    }

    /// When any node of a member was last heard of.
    pub(super) async fn heard_of(&self, member: MemberCode) -> Result<Option<WallMs>, Refusal> {
        let (replica, _) = self.replica_status().await?;
        Ok(self.heard(&replica, member))
    }

    pub(super) fn heard(&self, replica: &ReplicaStatus, member: MemberCode) -> Option<WallMs> {
        if member == replica.member {
            return Some(crate::runtime::clock::wall());
        }
        let nodes = replica.nodes.iter().filter(|node| node.member == Some(member));
        nodes.filter_map(|node| node.heard).max().map(|at| self.inner.clock.wall_of(at))
    }
}

pub(super) fn behind(lag: &MemberLag) -> Behind {
    Behind {
        entries: lag.entries,
        seconds: lag.behind_ms / 1000,
        eta_seconds: lag.eta_ms.map(|eta| eta.div_ceil(1000)),
    }
}

fn incarnation_status(incarnation: vatra_projection::incarnations::IncarnationNote) -> IncarnationStatus {
    IncarnationStatus { incarnation: incarnation.number, opened: incarnation.opened, reason: incarnation.reason }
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

/// Bytes in and out.
fn traffic(link: &LinkInfo) -> (u64, u64) {
    link.lanes.iter().fold((0, 0), |(received, sent), lane| (received + lane.received_bytes, sent + lane.sent_bytes))
}
