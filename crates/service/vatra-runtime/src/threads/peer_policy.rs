//! Peer selection: decides which nodes may connect, which addresses are dialled, and which peers are temporarily
//! banned.
//!
//! Peers come either from the charter and the nodes' own announcements, or only from the operator's list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use vatra_config::{PeerConfig, PeerDiscovery};
use vatra_protocol::{MemberCode, NodeKey};
use vatra_replica::Trust;
use vatra_transport::{Admission, PeerAddress};

use crate::threads::site::host::are_siblings;

/// The operator's peer configuration.
#[derive(Clone, Debug)]
pub struct PeerPolicy {
    discovery: PeerDiscovery,
    /// The explicitly listed peers.
    listed: Vec<PeerConfig>,
}

impl PeerPolicy {
    /// Creates the policy from `mesh.peers` and the peers that `node.toml` lists.
    pub fn new(discovery: PeerDiscovery, listed: &[PeerConfig]) -> PeerPolicy {
        PeerPolicy {
            discovery,
            listed: listed.to_vec(),
        }
    }

    /// Returns the transport's admission rules.
    ///
    /// If peers come from the charter, any node with a certificate that the charter admits may connect. The certificate
    /// arrives in the first message, so unknown keys are admitted provisionally.
    pub(crate) fn admission(
        &self,
        trust: &Trust,
        own: NodeKey,
        banned: BTreeSet<NodeKey>,
    ) -> Admission {
        let admits_others = self.discovery == PeerDiscovery::Charter;
        let listed = self
            .listed
            .iter()
            .map(|peer| peer.certificate.certificate())
            .map(|node| (node.member, node.key))
            .filter(|(member, key)| !trust.charter().is_revoked(*member, key))
            .map(|(_, key)| key);

        let known = trust
            .nodes()
            .map(|certificate| certificate.key)
            .filter(|_| admits_others);
        let allowed = listed
            .chain(known)
            .filter(|key| *key != own && !banned.contains(key));
        Admission {
            allowed: allowed.collect(),
            denied: banned,
            admits_others,
        }
    }

    /// Returns the peer addresses in order of preference: those that the site's other nodes have announced, listed peers,
    /// the member addresses in the charter, and those that other nodes have announced.
    ///
    /// In a large mesh, nodes other than this node's [`neighbours`] are dialled only if they are not reachable through
    /// the mesh, and not while `is_starting` is set.
    pub(crate) fn peers<'a>(
        &self,
        trust: &Trust,
        own: NodeKey,
        announced: impl Iterator<Item = (&'a NodeKey, &'a [SocketAddr])>,
        reachable: &BTreeSet<NodeKey>,
        is_starting: bool,
    ) -> Vec<PeerAddress> {
        let listed = self.listed.iter().filter_map(|peer| {
            Some(PeerAddress {
                node: Some(peer.certificate.certificate().key),
                address: peer.address.clone()?,
                dial: peer.dial,
            })
        });
        if self.discovery == PeerDiscovery::Listed {
            return listed.collect();
        }

        let wanted = desired_peers(trust, own);
        let is_dialled =
            |node: &NodeKey| wanted.contains(node) || !(is_starting || reachable.contains(node));
        let mut siblings = Vec::new();
        let mut others = Vec::new();
        for (node, addresses) in announced.filter(|(node, _)| is_dialled(node)) {
            let peers = if are_siblings(trust, &own, node) {
                &mut siblings
            } else {
                &mut others
            };

            let addresses = addresses.iter().map(|address| (*address).into());
            peers.extend(addresses.map(|address| PeerAddress {
                node: Some(*node),
                address,
                dial: true,
            }));
        }

        let reached: BTreeSet<MemberCode> = reachable
            .iter()
            .filter_map(|node| trust.member(node))
            .collect();
        let members = trust.charter().current().members.iter();
        let codes: BTreeSet<MemberCode> = members.clone().map(|member| member.code).collect();
        let first = trust
            .member(&own)
            .map(|own| neighbours(own, &codes))
            .unwrap_or_default();

        let is_small = codes.len() <= FULL_MESH_NODES_MAX;
        let members = members.filter(|member| {
            is_small
                || first.contains(&member.code)
                || !(is_starting || reached.contains(&member.code))
        });
        let of_charter = members
            .flat_map(|member| &member.addresses)
            .filter_map(|address| address.parse().ok())
            .map(|address| PeerAddress {
                node: None,
                address,
                dial: true,
            });

        siblings
            .into_iter()
            .chain(listed)
            .chain(of_charter)
            .chain(others)
            .collect()
    }
}

/// Maximum number of nodes for a full mesh, in which every node dials every other and alerts take one hop.
const FULL_MESH_NODES_MAX: usize = 16;

/// Returns the nodes to keep links to: all nodes in a small mesh, otherwise this member's other nodes and this node's
/// `neighbours`.
pub fn desired_peers(trust: &Trust, own: NodeKey) -> BTreeSet<NodeKey> {
    // Sort by member first, so that node neighbours match the member neighbours whose charter addresses are dialled at
    // startup.
    let nodes: BTreeSet<(MemberCode, NodeKey)> =
        trust.nodes().map(|node| (node.member, node.key)).collect();
    let others = |nodes: BTreeSet<(MemberCode, NodeKey)>| {
        nodes
            .into_iter()
            .map(|(_, key)| key)
            .filter(|key| *key != own)
            .collect()
    };

    let Some(member) = trust
        .member(&own)
        .filter(|_| nodes.len() > FULL_MESH_NODES_MAX)
    else {
        return others(nodes);
    };

    let siblings = nodes.iter().copied().filter(|(code, _)| *code == member);
    others(siblings.chain(neighbours((member, own), &nodes)).collect())
}

/// Returns the nodes to dial in a large mesh: those at distances 1, 2, 4, 8 and so on along the sorted ring, as in a
/// Chord finger table.
///
/// Every node computes the same topology without coordination. Incoming links roughly double each node's degree, and 60
/// nodes are at most 3 hops apart.
fn neighbours<T: Copy + Ord>(own: T, nodes: &BTreeSet<T>) -> BTreeSet<T> {
    let nodes: Vec<&T> = nodes.iter().collect();
    let Some(index) = nodes.iter().position(|node| **node == own) else {
        return BTreeSet::new();
    };

    let distances = std::iter::successors(Some(1), |distance| Some(distance * 2))
        .take_while(|step| *step < nodes.len());
    distances
        .map(|distance| *nodes[(index + distance) % nodes.len()])
        .collect()
}

/// Temporary bans of peers.
#[derive(Debug, Default)]
pub(crate) struct Bans(BTreeMap<NodeKey, Ban>);

#[derive(Debug)]
struct Ban {
    from: Instant,
    until: Instant,
    is_active: bool,
}

impl Bans {
    /// Bans a peer between `from` and `until`. Messages that are sent before `from` can still reach it.
    pub(crate) fn add(&mut self, node: NodeKey, from: Instant, until: Instant) {
        self.0.insert(
            node,
            Ban {
                from,
                until,
                is_active: false,
            },
        );
    }

    /// Activates and expires bans as of `now`. Returns whether anything changed.
    pub(crate) fn update(&mut self, now: Instant) -> bool {
        let before = self.0.len();
        self.0.retain(|_, ban| ban.until > now);
        let mut has_changed = self.0.len() < before;
        for ban in self
            .0
            .values_mut()
            .filter(|ban| !ban.is_active && ban.from <= now)
        {
            ban.is_active = true;
            has_changed = true;
        }

        has_changed
    }

    /// Returns whether `node` is banned, or is about to be.
    pub(crate) fn contains(&self, node: &NodeKey) -> bool {
        self.0.contains_key(node)
    }

    /// Returns the peers that are currently banned.
    pub(crate) fn active(&self) -> BTreeSet<NodeKey> {
        self.0
            .iter()
            .filter(|(_, ban)| ban.is_active)
            .map(|(node, _)| *node)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use vatra_config::{NodeConfig, testing};

    use super::*;

    #[test]
    fn unknown_keys_are_admitted_only_with_charter_peers() {
        let home = tempfile::tempdir().unwrap();
        let lab = testing::lab(
            &home.path().join("lab"),
            &["UA", "LT", "PL"],
            5000,
            PeerDiscovery::Listed,
        );
        let nodes: Vec<NodeConfig> = lab
            .iter()
            .map(|dir| NodeConfig::load(dir).unwrap())
            .collect();
        let key = |index: usize| nodes[index].certificate.certificate().key;
        let mut trust = Trust::new(nodes[0].charter.clone());
        trust.learn(&nodes[2].certificate).unwrap();

        let listed = PeerPolicy::new(PeerDiscovery::Listed, &nodes[0].peers);
        let admission = listed.admission(&trust, key(0), BTreeSet::new());
        assert_eq!(admission.allowed, BTreeSet::from([key(1)]));
        assert!(!admission.admits_others);
        let empty = BTreeSet::new();
        assert_eq!(
            listed
                .peers(&trust, key(0), std::iter::empty(), &empty, false)
                .len(),
            1
        );

        let by_charter = PeerPolicy::new(PeerDiscovery::Charter, &[]);
        let admission = by_charter.admission(&trust, key(0), BTreeSet::from([key(2)]));
        assert_eq!(admission.allowed, BTreeSet::new());
        assert!(admission.admits_others);
        assert_eq!(
            admission.denied,
            BTreeSet::from([key(2)]),
            "a banned key must not be admitted as an unknown one"
        );
        let unknown = by_charter.peers(&trust, key(0), std::iter::empty(), &empty, false);
        assert_eq!(
            unknown.iter().filter(|peer| peer.node.is_none()).count(),
            3,
            "expected one address per member"
        );
    }

    #[test]
    fn large_mesh_has_redundant_links_and_small_diameter() {
        for count in [17, 60, 200] {
            let nodes: BTreeSet<NodeKey> = (0..count)
                .map(|number: u8| NodeKey([number.wrapping_mul(37); 32]))
                .collect();
            assert_eq!(nodes.len(), usize::from(count));

            let mut links: BTreeMap<NodeKey, BTreeSet<NodeKey>> = BTreeMap::new();
            for node in &nodes {
                let dialled = neighbours(*node, &nodes);
                assert!(dialled.len() <= 8 && !dialled.contains(node), "{count}");
                for other in dialled {
                    links.entry(*node).or_default().insert(other);
                    links.entry(other).or_default().insert(*node);
                }
            }

            assert!(links.values().all(|links| links.len() >= 6), "{count}");
            let first = *nodes.first().unwrap();
            let mut reached = BTreeSet::from([first]);
            let mut hops = 0;
            while reached.len() < nodes.len() {
                reached = reached
                    .iter()
                    .flat_map(|node| links[node].iter().chain([node]))
                    .copied()
                    .collect();
                hops += 1;
            }

            assert!(hops <= 4, "{count} nodes are {hops} hops apart");
        }
    }

    #[test]
    fn ban_starts_after_delay_and_expires() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let mut bans = Bans::default();
        let peer = NodeKey([1; 32]);
        bans.add(peer, start + second, start + 3 * second);
        assert!(!bans.update(start) && bans.active().is_empty());
        assert!(bans.update(start + second) && bans.active() == BTreeSet::from([peer]));
        assert!(!bans.update(start + 2 * second));
        assert!(bans.update(start + 3 * second) && bans.active().is_empty());
    }
}
