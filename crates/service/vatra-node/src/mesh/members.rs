//! Status of members and their nodes: reachability, replication lag and forks.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_api_types::{
    ForkStatus, LinkDownCause, LinkState, LinkStatus, MemberStatus, NodeStatus, Reachability,
    ReplicationLag, ServiceError,
};
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::CharterMember;
use vatra_protocol::{MemberCode, NodeKey, WallMs};
use vatra_replica::{MemberLag, ReplicaStatus, Trust};
use vatra_runtime::clock::wall;
use vatra_runtime::threads::links::LinkFailure;

use super::MeshView;

impl MeshView {
    /// Returns the status of every member of the charter, ordered by code.
    pub(crate) fn members(&self, replica: &ReplicaStatus) -> Vec<MemberStatus> {
        let trust = self.context.trust();
        let forks = self.forks(replica);
        let suppressed = self.context.suppressed_changes().by_member();

        let mut nodes: BTreeMap<MemberCode, Vec<NodeStatus>> = BTreeMap::new();
        for (member, node) in self.node_statuses(replica, &trust) {
            nodes.entry(member).or_default().push(node);
        }

        let mut statuses = Vec::new();
        for member in &trust.charter().current().members {
            let nodes = nodes.remove(&member.code).unwrap_or_default();
            let lag = replica
                .behind
                .get(&member.code)
                .map(behind)
                .unwrap_or_default();
            let forks = forks.iter().filter(|fork| fork.member == member.code);

            let mut status = member_status(member.code, nodes, lag, forks);
            status.suppressed = suppressed.get(&member.code).copied().unwrap_or(0);
            if status.reachability == Reachability::Unreachable {
                self.add_dial_failures(member, &mut status);
            }
            statuses.push(status);
        }

        self.add_windows(&mut statuses);
        statuses
    }

    /// Adds the failures at the member's addresses in the charter, which are dialled without a key until a node has
    /// responded there.
    fn add_dial_failures(&self, member: &CharterMember, status: &mut MemberStatus) {
        for address in &member.addresses {
            let Ok(address) = address.parse() else {
                continue;
            };

            // A node of an incompatible version never gets to present its certificate, so it has no status of its own.
            let version_failure = || {
                let node = self.mesh.learned_key(&address)?;
                self.link_failure(node)
                    .filter(|failure| failure.cause == Some(LinkDownCause::Version))
            };
            let dial_failure = self.mesh.failed_dial_to(&address).map(LinkFailure::from);
            let Some(LinkFailure { reason, cause }) = dial_failure.or_else(version_failure) else {
                continue;
            };

            status.cause = status.cause.max(cause);
            status.reason = match status.reason.take() {
                Some(known) if known.contains(&reason) => Some(known),
                Some(known) => Some(format!("{known}; {reason}")),
                None => Some(reason),
            };
        }
    }

    pub(crate) async fn unreachable_members(&self) -> Result<Vec<MemberCode>, ServiceError> {
        let (replica, _) = self.context.replica_status().await?;

        let members = self.members(&replica).into_iter();
        let unreachable = members.filter(|status| status.reachability == Reachability::Unreachable);
        Ok(unreachable.map(|status| status.member).collect())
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

        let mut statuses = Vec::new();
        for certificate in trust.nodes() {
            let status = self.node_status(replica, trust, certificate, links.get(&certificate.key));
            statuses.push((certificate.member, status));
        }

        statuses
    }

    fn node_status(
        &self,
        replica: &ReplicaStatus,
        trust: &Trust,
        certificate: &NodeCertificate,
        link: Option<&LinkStatus>,
    ) -> NodeStatus {
        let node = certificate.key;
        let is_own = node == replica.node;
        let gossip = replica.nodes.iter().find(|status| status.node == node);
        let is_linked = link.is_some_and(|link| link.state == LinkState::Up)
            && gossip.is_some_and(|gossip| gossip.linked);
        let last_seen = gossip
            .and_then(|gossip| gossip.last_seen)
            .map(|at| self.context.clock.wall_of(at));

        let disconnect = self.context.links().last_disconnect(&node);
        let disconnected_at = disconnect.map(|disconnect| disconnect.at);
        let failure = if is_own || is_linked {
            None
        } else {
            self.link_failure(node)
        };

        let (reachability, since) = if is_own {
            (Reachability::Own, Some(self.context.started.wall))
        } else if is_linked {
            (Reachability::Linked, link.and_then(|link| link.since))
        } else if gossip.is_some_and(|gossip| gossip.reachable) {
            (Reachability::Relayed, disconnected_at)
        } else {
            (Reachability::Unreachable, disconnected_at.max(last_seen))
        };

        NodeStatus {
            node,
            name: certificate.node.clone(),
            certificate: trust
                .signed_certificate(&node)
                .map(|signed| BASE64_STANDARD.encode(signed.encode())),
            reachability,
            since,
            cause: failure.as_ref().and_then(|failure| failure.cause),
            reason: failure.map(|failure| failure.reason),
            last_seen_at: if is_own { Some(wall()) } else { last_seen },
            writable: gossip
                .filter(|gossip| gossip.last_seen.is_some())
                .map(|gossip| gossip.writable),
            clock_ahead_ms: replica
                .links
                .iter()
                .find(|link| link.node == node)
                .map(|link| link.clock_ahead_ms),
            version: if is_own {
                Some(replica.software.clone())
            } else {
                gossip.and_then(|gossip| gossip.software.clone())
            },
            diverged_since: gossip
                .and_then(|gossip| gossip.diverged_since)
                .map(|at| self.context.clock.wall_of(at)),
            maintenance_until: None,
        }
    }

    /// Returns the time at which any node of `member` was last seen.
    pub(crate) fn last_seen(&self, replica: &ReplicaStatus, member: MemberCode) -> Option<WallMs> {
        if member == replica.member {
            return Some(wall());
        }

        let nodes = replica
            .nodes
            .iter()
            .filter(|node| node.member == Some(member));
        nodes
            .filter_map(|node| node.last_seen)
            .max()
            .map(|at| self.context.clock.wall_of(at))
    }

    /// Returns the forked logs, whose origin signed two different entries with the same sequence number.
    pub(crate) fn forks(&self, replica: &ReplicaStatus) -> Vec<ForkStatus> {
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

            // The descriptor also names a node whose key has been revoked.
            let descriptor = self.context.origins().descriptor(&log.log);
            let signed = descriptor
                .as_ref()
                .map(|it| SignedCertificate::decode(&it.certificate));
            let name = match signed {
                Some(Ok(signed)) => signed.certificate().node.clone(),
                _ => log.origin.short(),
            };

            let forked = descriptor.map(|descriptor| descriptor.incarnation);
            let settled = current(log.origin)
                .zip(forked)
                .is_some_and(|(current, forked)| current != forked);

            let end = self.context.origins().end_of(&log.log);
            let last = end.as_ref().and_then(|end| end.last());
            let refused = log.refused_branch.zip(last);
            let refused = refused.map(|(branch, (last_seq, _))| vatra_api_types::RefusedBranch {
                seq: branch.seq,
                last_seq: last_seq.0,
                proven: branch.is_proven,
            });

            Some(ForkStatus {
                log: log.log,
                node: log.origin,
                name,
                member: log.member,
                seq,
                strays: log.strays as u64,
                settled,
                ended: end.is_some(),
                unpinned_seq: log.unpinned_fork,
                refused,
            })
        });
        forks.collect()
    }
}

pub(crate) fn behind(lag: &MemberLag) -> ReplicationLag {
    ReplicationLag {
        entries: lag.entries,
        seconds: lag.behind_ms / 1000,
        eta_seconds: lag.eta_ms.map(|eta| eta.div_ceil(1000)),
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

    let last_lost = match reachability {
        Reachability::Own | Reachability::Linked => None,
        _ => best().max_by_key(|node| node.since),
    };

    let last_seen: Option<WallMs> = nodes.iter().filter_map(|node| node.last_seen_at).max();
    let (forks, strays) = forks.fold((0, 0), |(forks, strays), fork| {
        (forks + 1, strays + fork.strays)
    });
    MemberStatus {
        member,
        reachability,
        since,
        unreachable_since: None,
        reason: last_lost.and_then(|node| node.reason.clone()),
        cause: last_lost.and_then(|node| node.cause),
        last_seen_at: last_seen,
        behind,
        forks,
        strays,
        suppressed: 0,
        nodes,
        excused_until: None,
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
            cause: None,
            last_seen_at: since.map(WallMs),
            writable: None,
            clock_ahead_ms: None,
            version: None,
            diverged_since: None,
            maintenance_until: None,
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
