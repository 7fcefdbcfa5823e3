//! Status of members and their nodes: reachability, replication lag, forks and quarantined changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_api_types::{
    ForkStatus, LinkState, LinkStatus, MemberStatus, NodeStatus, QuarantineStatus, Reachability,
    ReplicationLag,
};
use vatra_model::{MemberCode, NodeKey, WallMs};
use vatra_projection::quarantine::WHOLE_ENTRY;
use vatra_replica::{ReplicaStatus, Trust};

use super::{NodeService, status};

/// Maximum number of quarantined changes in a status response.
const QUARANTINE_SHOWN_MAX: usize = 20;

impl NodeService {
    pub(super) fn trust(&self) -> Arc<Trust> {
        self.inner.shared.trust.read().clone()
    }

    /// Returns the status of every member of the charter, ordered by code.
    pub(super) fn members(&self, replica: &ReplicaStatus) -> Vec<MemberStatus> {
        let trust = self.trust();
        let mut nodes: BTreeMap<MemberCode, Vec<NodeStatus>> = BTreeMap::new();
        for (member, node) in self.node_statuses(replica, &trust) {
            nodes.entry(member).or_default().push(node);
        }
        let forks = self.forks(replica);
        let quarantined = self.inner.shared.quarantine.by_member();
        let members = trust.charter().current().members.iter().map(|member| {
            let nodes = nodes.remove(&member.code).unwrap_or_default();
            let forks = forks.iter().filter(|fork| fork.member == member.code);
            let behind = replica
                .behind
                .get(&member.code)
                .map_or(ReplicationLag::default(), status::behind);
            let mut status = member_status(member.code, nodes, behind, forks);
            if status.reachability == Reachability::Unreachable {
                // The addresses in the charter are dialled without a key until a node has responded there.
                let addresses = member
                    .addresses
                    .iter()
                    .filter_map(|address| address.parse().ok());
                let failures =
                    addresses.filter_map(|address| self.inner.mesh.failed_dial_to(&address));
                let mut reasons = Vec::from_iter(status.reason.take());
                reasons.extend(Vec::from_iter(
                    failures.filter(|failure| !reasons.concat().contains(failure)),
                ));
                status.reason = (!reasons.is_empty()).then(|| reasons.join("; "));
            }
            MemberStatus {
                quarantined: quarantined.get(&member.code).copied().unwrap_or(0),
                ..status
            }
        });
        members.collect()
    }

    /// Returns the status of every admitted node, together with its member.
    pub(super) fn node_statuses(
        &self,
        replica: &ReplicaStatus,
        trust: &Trust,
    ) -> Vec<(MemberCode, NodeStatus)> {
        let links: BTreeMap<NodeKey, LinkStatus> = self
            .links(replica)
            .into_iter()
            .map(|link| (link.node, link))
            .collect();
        let nodes = trust.nodes().map(|certificate| {
            let node = certificate.key;
            let gossip = replica.nodes.iter().find(|status| status.node == node);
            let last_seen = gossip
                .and_then(|gossip| gossip.last_seen)
                .map(|at| self.inner.clock.wall_of(at));
            let link = links.get(&node);
            let is_linked = link.is_some_and(|link| link.state == LinkState::Up);
            let disconnect = self
                .inner
                .shared
                .links
                .last_disconnect(&node)
                .filter(|_| !is_linked);
            let reachability = match gossip {
                _ if node == replica.node => Reachability::Own,
                _ if is_linked => Reachability::Linked,
                Some(gossip) if gossip.reachable => Reachability::Relayed,
                _ => Reachability::Unreachable,
            };
            let disconnected_at = disconnect.as_ref().map(|disconnect| disconnect.at);
            let status = NodeStatus {
                node,
                name: certificate.node.clone(),
                certificate: trust
                    .signed_certificate(&node)
                    .map(|signed| BASE64_STANDARD.encode(signed.encode())),
                reachability,
                since: match reachability {
                    Reachability::Own => Some(self.inner.started.wall),
                    Reachability::Linked => link.and_then(|link| link.since),
                    Reachability::Relayed => disconnected_at,
                    Reachability::Unreachable => disconnected_at.max(last_seen),
                },
                reason: self
                    .link_down_reason(node, disconnect)
                    .filter(|_| !is_linked && node != replica.node),
                heard_at: if node == replica.node {
                    Some(crate::runtime::clock::wall())
                } else {
                    last_seen
                },
                writable: gossip
                    .filter(|gossip| gossip.last_seen.is_some())
                    .map(|gossip| gossip.writable),
                clock_ahead_ms: replica
                    .links
                    .iter()
                    .find(|link| link.node == node)
                    .map(|link| link.clock_ahead_ms),
            };
            (certificate.member, status)
        });
        nodes.collect()
    }

    /// Returns the most recently quarantined changes.
    pub(super) fn quarantine(&self) -> Vec<QuarantineStatus> {
        let newest = self
            .inner
            .shared
            .quarantine
            .newest()
            .into_iter()
            .take(QUARANTINE_SHOWN_MAX);
        let status = newest.map(|change| QuarantineStatus {
            log: change.log,
            seq: change.seq,
            index: (change.index != WHOLE_ENTRY).then_some(change.index),
            member: change.member,
            node: change.node,
            reason: change.reason.name().into(),
            is_fault: change.reason.is_bug(),
            at: change.at,
        });
        status.collect()
    }

    /// Returns the forked logs, whose origin signed two different entries with the same sequence number.
    pub(super) fn forks(&self, replica: &ReplicaStatus) -> Vec<ForkStatus> {
        let trust = self.trust();
        let current = |node: NodeKey| match node == replica.node {
            true => Some(replica.incarnation),
            false => replica
                .nodes
                .iter()
                .find(|status| status.node == node)
                .and_then(|status| status.incarnation),
        };
        let forks = replica.logs.iter().filter_map(|log| {
            let seq = log.forked?;
            let name = trust
                .node(&log.origin)
                .map_or_else(|| log.origin.short(), |node| node.node.clone());
            let forked = self
                .inner
                .shared
                .views
                .origins
                .descriptor(&log.log)
                .map(|descriptor| descriptor.incarnation);
            let settled = current(log.origin)
                .zip(forked)
                .is_some_and(|(current, forked)| current != forked);
            Some(ForkStatus {
                log: log.log,
                node: log.origin,
                name,
                member: log.member,
                seq,
                strays: log.strays as u64,
                settled,
            })
        });
        forks.collect()
    }
}

/// Aggregates node statuses into a member status. A member's reachability is that of its most reachable node.
fn member_status<'a>(
    member: MemberCode,
    nodes: Vec<NodeStatus>,
    behind: ReplicationLag,
    forks: impl Iterator<Item = &'a ForkStatus>,
) -> MemberStatus {
    let reachability = nodes
        .iter()
        .map(|node| node.reachability)
        .max()
        .unwrap_or(Reachability::Unreachable);
    let best = || {
        nodes
            .iter()
            .filter(|node| node.reachability == reachability)
    };
    let since = match reachability {
        // A member has been linked since its oldest link came up, and unreachable since its last node was lost.
        Reachability::Own | Reachability::Linked => best().filter_map(|node| node.since).min(),
        Reachability::Relayed | Reachability::Unreachable => {
            best().filter_map(|node| node.since).max()
        }
    };
    let reason = match reachability {
        Reachability::Own | Reachability::Linked => None,
        _ => best()
            .max_by_key(|node| node.since)
            .and_then(|node| node.reason.clone()),
    };
    let last_seen: Option<WallMs> = nodes.iter().filter_map(|node| node.heard_at).max();
    let (forks, strays) = forks.fold((0, 0), |(forks, strays), fork| {
        (forks + 1, strays + fork.strays)
    });
    MemberStatus {
        member,
        reachability,
        since,
        reason,
        heard_at: last_seen,
        behind,
        forks,
        strays,
        quarantined: 0,
        nodes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(reachability: Reachability, since: Option<u64>, reason: Option<&str>) -> NodeStatus {
        NodeStatus {
            node: NodeKey([1; 32]),
            name: "lt-1".to_owned(),
            certificate: None,
            reachability,
            since: since.map(WallMs),
            reason: reason.map(str::to_owned),
            heard_at: since.map(WallMs),
            writable: None,
            clock_ahead_ms: None,
        }
    }

    fn member(nodes: Vec<NodeStatus>) -> (Reachability, Option<u64>, Option<String>) {
        let status = member_status(
            "LT".parse().unwrap(),
            nodes,
            ReplicationLag::default(),
            [].iter(),
        );
        (
            status.reachability,
            status.since.map(|since| since.0),
            status.reason,
        )
    }

    #[test]
    fn member_reachability_is_that_of_best_node() {
        use Reachability::{Linked, Relayed, Unreachable};
        assert_eq!(
            member(vec![]),
            (Unreachable, None, None),
            "the member has no known node"
        );
        let down = || node(Unreachable, Some(9), Some("silent"));
        assert_eq!(
            member(vec![
                node(Linked, Some(7), None),
                node(Linked, Some(5), None),
                down()
            ]),
            (Linked, Some(5), None)
        );
        assert_eq!(
            member(vec![down(), node(Relayed, Some(3), Some("left"))]),
            (Relayed, Some(3), Some("left".into()))
        );
        assert_eq!(
            member(vec![node(Unreachable, Some(2), Some("left")), down()]),
            (Unreachable, Some(9), Some("silent".into())),
            "the member is unreachable since its last node was lost"
        );
    }
}
