//! Mesh topology and shortest-path broadcast trees.
//!
//! Every node runs Dijkstra's algorithm on the same beacons, and so computes the same tree rooted at each origin. While
//! nodes have different beacons, a tree edge may be missing or duplicated. Announcements and catch-up repair missed
//! pushes, and duplicates are harmless.
//!
//! A tree also gives each node a second parent, if there is one. Flash entries use both, so that they do not wait until a
//! dead link is detected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use vatra_protocol::NodeKey;

/// The cost class of a link, ordered from cheapest to most expensive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Cost {
    /// A link within a site.
    Lan = 0,
    /// A link between sites.
    #[default]
    Wan = 1,
    /// A link on which traffic must be minimised, such as satellite or mobile.
    Metered = 2,
}

impl Cost {
    /// Decodes a cost from its wire value. Unknown values are treated as metered.
    #[must_use]
    pub fn from_u8(number: u8) -> Cost {
        match number {
            0 => Cost::Lan,
            1 => Cost::Wan,
            _ => Cost::Metered,
        }
    }
}

/// One node's view of the mesh, as an undirected weighted graph.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topology {
    /// All nodes, sorted by key. The other fields refer to nodes by their index in this list.
    nodes: Vec<NodeKey>,
    /// The adjacency list of each node, sorted by neighbour.
    edges: Vec<Vec<Edge>>,
    /// The index of the local node.
    me: Option<usize>,
    /// The neighbours for which the local node is a watcher (see `WATCHERS`).
    watched: Vec<usize>,
    /// The local node's children in each origin's tree, computed on demand.
    children: BTreeMap<NodeKey, Arc<Children>>,
}

/// The neighbours to which a node forwards the entries of one origin.
#[derive(Debug, Default)]
pub(crate) struct Children {
    /// Those whose shortest path from the origin leads through the node.
    pub(crate) first: Vec<NodeKey>,
    /// Those whose second route leads through the node.
    pub(crate) second: Vec<NodeKey>,
    /// Whether the origin's tree contains the node.
    pub(crate) is_in_tree: bool,
}

/// The path from an origin to one node of its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) to: NodeKey,
    /// The node that follows the local node on the path, if the path leads through it.
    pub(crate) next_hop: Option<NodeKey>,
    pub(crate) metered_links: u64,
}

/// A set of nodes that are joined by unmetered links. Islands are ordered by size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Island {
    pub(crate) size: usize,
    /// The smallest key, which identifies the island.
    pub(crate) first: NodeKey,
}

/// The shortest paths from one origin. The vectors have an item for each node.
struct Tree {
    origin: usize,
    parents: Vec<Option<usize>>,
    distances: Vec<u64>,
}

/// The links that each node reports: neighbour, round-trip time in milliseconds and cost. If a neighbour is listed
/// twice, the last item wins.
pub(crate) type ReportedLinks = BTreeMap<NodeKey, Vec<(NodeKey, (u32, Cost))>>;

#[derive(Clone, Copy, Debug)]
struct Edge {
    to: usize,
    weight: u64,
    cost: Cost,
}

/// The weight of a metered link.
const METERED_WEIGHT: u64 = 100_000;
/// Maximum number of cached trees, enough for a full federation. The cache is cleared when it is full.
const TREES_MAX: usize = 256;
/// Number of watchers per node: the neighbours that announce heights to it in addition to the pushes it gets along
/// trees.
///
/// Three tolerate one malicious and one partitioned watcher, and a fixed number keeps the cost independent of mesh
/// size.
const WATCHERS: usize = 3;
/// Number of watchers for a node that has only one or two unmetered links.
const WATCHERS_MIN: usize = 2;

impl Topology {
    /// Rebuilds the graph from the reported links.
    ///
    /// A link counts if both ends report it, or if `me` reports it and the other end has not sent a beacon yet. Its
    /// weight uses the worse of the two reports.
    pub(crate) fn rebuild(&mut self, me: NodeKey, mut reported: ReportedLinks) {
        self.children.clear();
        for (node, links) in &mut reported {
            links.retain(|(to, _)| to != node);
            links.sort_by_key(|(to, _)| *to);
            links.dedup_by(|later, kept| {
                let is_same = later.0 == kept.0;
                if is_same {
                    *kept = *later;
                }
                is_same
            });
        }

        let silent: Vec<NodeKey> = reported
            .get(&me)
            .into_iter()
            .flatten()
            .map(|(to, _)| *to)
            .filter(|to| !reported.contains_key(to))
            .collect();
        self.nodes = reported.keys().copied().chain(silent).collect();
        self.nodes.sort_unstable();
        self.me = self.index_of(&me);
        self.edges = vec![Vec::new(); self.nodes.len()];

        self.add_edges(me, &reported);

        let own = self.me.map_or(&[][..], |me| &self.edges[me]);
        self.watched = own
            .iter()
            .map(|edge| edge.to)
            .filter(|to| self.watchers(*to).any(|w| Some(w) == self.me))
            .collect();
    }

    /// Adds an edge for each link that both ends report, and for each link of `me` to a node that reports none.
    fn add_edges(&mut self, me: NodeKey, reported: &ReportedLinks) {
        for (from, links) in reported {
            let Some(at) = self.index_of(from) else {
                continue;
            };

            for (to, (rtt, cost)) in links {
                let Some(other) = self.index_of(to) else {
                    continue;
                };

                match reported.get(to) {
                    Some(back) => {
                        let Ok(found) = back.binary_search_by_key(from, |(to, _)| *to) else {
                            continue;
                        };

                        let (back_rtt, back_cost) = back[found].1;
                        let cost = (*cost).max(back_cost);
                        self.edges[at].push(Edge {
                            to: other,
                            weight: weight((*rtt).max(back_rtt), cost),
                            cost,
                        });
                    }
                    None if *from == me => {
                        let edge = Edge {
                            to: other,
                            weight: weight(*rtt, *cost),
                            cost: *cost,
                        };
                        self.edges[at].push(edge);
                        self.edges[other].push(Edge { to: at, ..edge });
                    }
                    None => {}
                }
            }
        }
    }

    fn index_of(&self, node: &NodeKey) -> Option<usize> {
        self.nodes.binary_search(node).ok()
    }

    /// Returns the neighbours to which this node forwards entries written by `origin`.
    pub(crate) fn children(&mut self, origin: &NodeKey) -> Arc<Children> {
        if let Some(children) = self.children.get(origin) {
            return children.clone();
        }

        if self.children.len() >= TREES_MAX {
            self.children.clear();
        }

        let Some(tree) = self.index_of(origin).map(|origin| self.tree(origin)) else {
            return Arc::default();
        };
        let children = Arc::new(Children {
            first: self.own_children(&tree.parents),
            second: self.own_children(&self.second_parents(&tree)),
            is_in_tree: self.me.is_some_and(|me| tree.distances[me] < u64::MAX),
        });
        self.children.insert(*origin, children.clone());
        children
    }

    /// Returns this node's children in its own tree that are not linked to `sender`.
    pub(crate) fn children_beyond(&mut self, sender: &NodeKey) -> Vec<NodeKey> {
        let Some(me) = self.me.map(|me| self.nodes[me]) else {
            return Vec::new();
        };

        let mut children = self.children(&me).first.clone();
        children.retain(|child| !self.linked(sender, child));
        children
    }

    /// Returns the route to every node of the tree of `origin`, including the origin itself.
    pub(crate) fn routes(&self, origin: &NodeKey) -> Vec<Route> {
        let Some(tree) = self.index_of(origin).map(|origin| self.tree(origin)) else {
            return Vec::new();
        };

        let mut routes = Vec::new();
        for (node, distance) in tree.distances.iter().enumerate() {
            if *distance == u64::MAX {
                continue;
            }

            let mut path = std::iter::successors(Some(node), |hop| tree.parents[*hop]);
            let next_hop = path.find(|hop| self.me.is_some() && tree.parents[*hop] == self.me);
            routes.push(Route {
                to: self.nodes[node],
                next_hop: next_hop.map(|hop| self.nodes[hop]),
                metered_links: distance / METERED_WEIGHT,
            });
        }

        routes
    }

    /// Returns the nodes whose item in `parents` is the local node.
    fn own_children(&self, parents: &[Option<usize>]) -> Vec<NodeKey> {
        parents
            .iter()
            .zip(&self.nodes)
            .filter(|(parent, _)| parent.is_some() && **parent == self.me)
            .map(|(_, child)| *child)
            .collect()
    }

    /// Returns whether this node must announce heights to a neighbour.
    pub(crate) fn watches(&self, neighbour: &NodeKey) -> bool {
        let (Some(me), Some(index)) = (self.me, self.index_of(neighbour)) else {
            return true;
        };

        // If the graph lacks our link, the neighbour's beacon is outdated, and so are the watchers that it implies.
        // Over a metered link, the next beacon can take minutes.
        let is_in_graph = self.edges[me].iter().any(|edge| edge.to == index);
        !is_in_graph || self.watched.contains(&index)
    }

    /// Returns whether two nodes are directly linked.
    pub(crate) fn linked(&self, a: &NodeKey, b: &NodeKey) -> bool {
        let (Some(a), Some(b)) = (self.index_of(a), self.index_of(b)) else {
            return false;
        };
        self.edges[a]
            .binary_search_by_key(&b, |edge| edge.to)
            .is_ok()
    }

    /// Returns all other nodes that are reachable from `from`.
    pub(crate) fn reachable(&self, from: &NodeKey) -> BTreeSet<NodeKey> {
        let parents = self
            .index_of(from)
            .map(|from| self.tree(from).parents)
            .unwrap_or_default();
        parents
            .iter()
            .zip(&self.nodes)
            .filter(|(parent, _)| parent.is_some())
            .map(|(_, node)| *node)
            .collect()
    }

    /// Returns the island of each node: the nodes that it reaches over unmetered links.
    pub(crate) fn islands(&self) -> BTreeMap<NodeKey, Island> {
        let mut islands = BTreeMap::new();
        for (start, first) in self.nodes.iter().enumerate() {
            if islands.contains_key(first) {
                continue;
            }

            let mut found = BTreeSet::from([start]);
            let mut pending = vec![start];
            while let Some(node) = pending.pop() {
                for edge in &self.edges[node] {
                    if edge.cost != Cost::Metered && found.insert(edge.to) {
                        pending.push(edge.to);
                    }
                }
            }

            let island = Island {
                size: found.len(),
                first: *first,
            };
            islands.extend(found.into_iter().map(|node| (self.nodes[node], island)));
        }
        islands
    }

    /// Selects the watchers of a node from its nearest neighbours.
    ///
    /// Metered links are used only if there are too few others. One watcher is not enough, because it may be the very
    /// parent whose push was lost.
    fn watchers(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        let edges = &self.edges[node];
        let others = edges
            .iter()
            .filter(|edge| edge.cost != Cost::Metered)
            .count();
        let count = if others == 0 {
            WATCHERS
        } else {
            others.clamp(WATCHERS_MIN, WATCHERS)
        };

        // Break near-ties with a hash of both keys, so that no single node watches the whole mesh.
        let tiebreak = |edge: &Edge| mix(&self.nodes[node], &self.nodes[edge.to]);
        let rank = |edge: &Edge| {
            (
                edge.cost == Cost::Metered,
                edge.weight.next_power_of_two(),
                tiebreak(edge),
                edge.to,
            )
        };
        let mut ranked: Vec<_> = edges.iter().map(rank).collect();
        ranked.sort_unstable();
        ranked
            .into_iter()
            .take(count)
            .map(|(.., neighbour)| neighbour)
    }

    /// Runs Dijkstra's algorithm from `origin`. Ties go to the parent with the smaller key, so that all nodes agree.
    fn tree(&self, origin: usize) -> Tree {
        let mut parents: Vec<Option<usize>> = vec![None; self.nodes.len()];
        let mut distances = vec![u64::MAX; self.nodes.len()];
        distances[origin] = 0;

        let mut queue = BinaryHeap::from([Reverse((0_u64, origin))]);
        while let Some(Reverse((distance, node))) = queue.pop() {
            if distances[node] < distance {
                continue;
            }

            for edge in &self.edges[node] {
                let through = distance + edge.weight;
                let known = distances[edge.to];
                let tie = through == known && parents[edge.to].is_some_and(|parent| node < parent);
                if through < known || tie {
                    parents[edge.to] = Some(node);
                    distances[edge.to] = through;
                }
                if through < known {
                    queue.push(Reverse((through, edge.to)));
                }
            }
        }

        Tree {
            origin,
            parents,
            distances,
        }
    }

    /// Returns for each node an unmetered neighbour that the origin reaches without any node of the first route.
    fn second_parents(&self, tree: &Tree) -> Vec<Option<usize>> {
        let mut nearest_first = Vec::new();
        for (node, parent) in tree.parents.iter().enumerate() {
            nearest_first.extend(parent.map(|parent| (node, parent)));
        }
        nearest_first.sort_by_key(|(node, _)| tree.distances[*node]);

        // A branch is named after its first hop. Paths in different branches share only the origin.
        let mut branches = vec![tree.origin; self.nodes.len()];
        for &(node, parent) in &nearest_first {
            branches[node] = if parent == tree.origin {
                node
            } else {
                branches[parent]
            };
        }

        // Start with the farthest nodes, because a node's choice depends on whether its child has a second parent.
        let mut second_parents: Vec<Option<usize>> = vec![None; self.nodes.len()];
        for &(node, parent) in nearest_first.iter().rev() {
            // In a ring, the only other route to a node leads through its child.
            let is_disjoint = |via: usize| {
                let is_child = tree.parents[via] == Some(node);
                branches[via] != branches[node] || (is_child && second_parents[via].is_some())
            };

            // The links between two sites usually fail together, so a route through a third site is better.
            let is_remote = !self.are_siblings(tree.origin, node);
            let rank = |edge: &&Edge| {
                let is_at_either_site =
                    edge.cost == Cost::Lan || self.are_siblings(tree.origin, edge.to);
                let distance = tree.distances[edge.to].saturating_add(edge.weight);
                (is_remote && is_at_either_site, distance, edge.to)
            };

            let best = self.edges[node]
                .iter()
                .filter(|edge| {
                    edge.cost != Cost::Metered && edge.to != parent && is_disjoint(edge.to)
                })
                .min_by_key(rank);
            second_parents[node] = best.map(|edge| edge.to);
        }

        second_parents
    }

    fn are_siblings(&self, a: usize, b: usize) -> bool {
        let edges = &self.edges[a];
        edges
            .binary_search_by_key(&b, |edge| edge.to)
            .is_ok_and(|found| edges[found].cost == Cost::Lan)
    }
}

/// Returns the weight of a link: its advertised round-trip time plus a per-hop cost for disk writes.
///
/// Metered links are a last resort and have a fixed high weight (docs/design/gossip.md). A backlog alone multiplies
/// their round-trip time, and nodes learn of that up to half a minute apart. In the meantime, each node could assume
/// that another one pushes over the link, and none would.
fn weight(rtt_ms: u32, cost: Cost) -> u64 {
    let hop = match cost {
        Cost::Lan => 2,
        Cost::Wan => 4,
        Cost::Metered => return METERED_WEIGHT,
    };
    hop + u64::from(rtt_ms.clamp(1, 16_384))
}

/// Returns a pseudo-random number derived from two keys, identical on every node.
fn mix(a: &NodeKey, b: &NodeKey) -> u64 {
    let part = |key: &NodeKey| {
        key.0
            .first_chunk()
            .map_or(0, |bytes| u64::from_le_bytes(*bytes))
    };
    (part(a) ^ part(b).rotate_left(23))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(29)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> NodeKey {
        NodeKey([number; 32])
    }

    fn map(links: &[(u8, u8, u32)]) -> ReportedLinks {
        let mut reported = ReportedLinks::new();
        for &(a, b, rtt) in links {
            reported
                .entry(key(a))
                .or_default()
                .push((key(b), (rtt, Cost::Wan)));
            reported
                .entry(key(b))
                .or_default()
                .push((key(a), (rtt, Cost::Wan)));
        }

        reported
    }

    /// Returns the children of node `of` in the tree rooted at `origin`.
    fn children(reported: &ReportedLinks, origin: u8, of: u8) -> Vec<NodeKey> {
        let mut topology = Topology::default();
        topology.rebuild(key(of), reported.clone());
        topology.children(&key(origin)).first.clone()
    }

    /// Returns the nodes that send `node` a second copy of the flash entries of node 1.
    fn second_parents(reported: &ReportedLinks, node: u8) -> Vec<u8> {
        let is_parent = |parent: &NodeKey| {
            let mut topology = Topology::default();
            topology.rebuild(*parent, reported.clone());
            topology.children(&key(1)).second.contains(&key(node))
        };
        let parents = reported.keys().copied().filter(is_parent);
        parents.map(|parent| parent.0[0]).collect()
    }

    fn set_cost(reported: &mut ReportedLinks, a: u8, b: u8, cost: Cost) {
        for (from, to) in [(a, b), (b, a)] {
            let links = reported.entry(key(from)).or_default();
            links.push((key(to), (1, cost)));
        }
    }

    #[test]
    fn second_route_goes_the_other_way_round_a_ring() {
        let ring = map(&[(1, 2, 5), (2, 3, 5), (3, 4, 5), (4, 1, 5)]);
        assert_eq!(second_parents(&ring, 1), [0; 0]);
        assert_eq!(second_parents(&ring, 2), [3]);
        assert_eq!(second_parents(&ring, 3), [4]);
        assert_eq!(second_parents(&ring, 4), [3]);

        let chain = map(&[(1, 2, 5), (2, 3, 5)]);
        assert_eq!(second_parents(&chain, 2), [0; 0]);
    }

    #[test]
    fn second_route_avoids_metered_links() {
        let mut reported = map(&[(1, 2, 5), (1, 3, 5)]);
        set_cost(&mut reported, 2, 3, Cost::Metered);
        assert_eq!(second_parents(&reported, 2), [0; 0]);
    }

    #[test]
    fn second_route_prefers_a_third_site() {
        // Nodes 1 and 2 are one site, nodes 3 and 4 another, and node 5 is far from both.
        let between_sites = [(1, 3, 10), (1, 4, 10), (2, 3, 10), (2, 4, 10)];
        let to_third_site = [(1, 5, 90), (2, 5, 90), (3, 5, 90), (4, 5, 90)];
        let mut reported = map(&[between_sites, to_third_site].concat());
        set_cost(&mut reported, 1, 2, Cost::Lan);
        set_cost(&mut reported, 3, 4, Cost::Lan);

        assert_eq!(second_parents(&reported, 3), [5]);
        assert_eq!(second_parents(&reported, 4), [5]);
    }

    #[test]
    fn tree_covers_ring_without_duplicates() {
        let ring = map(&[(1, 2, 5), (2, 3, 5), (3, 4, 5), (4, 1, 5)]);
        assert_eq!(children(&ring, 1, 1), [key(2), key(4)]);
        assert_eq!(children(&ring, 1, 2), [key(3)]);
        assert_eq!(children(&ring, 1, 4), []);
    }

    #[test]
    fn tree_prefers_detour_over_metered_link() {
        let mut reported = map(&[(1, 2, 300), (1, 3, 20), (3, 2, 20)]);
        reported
            .get_mut(&key(1))
            .expect("node is in the map")
            .push((key(2), (300, Cost::Metered)));
        assert_eq!(children(&reported, 1, 3), [key(2)]);
        assert_eq!(children(&reported, 1, 1), [key(3)]);
    }

    /// Node 2 has metered links to nodes 1 and 3, which see different round-trip times while a backlog fills those
    /// links.
    #[test]
    fn nodes_agree_on_metered_parent_despite_different_rtts() {
        let reported = |to_1: u32, to_3: u32| {
            let mut reported = map(&[(1, 3, 10), (1, 4, 10), (3, 4, 20)]);
            for (from, to, rtt) in [(1, 2, to_1), (2, 1, to_1), (3, 2, to_3), (2, 3, to_3)] {
                reported
                    .entry(key(from))
                    .or_default()
                    .push((key(to), (rtt, Cost::Metered)));
            }
            reported
        };

        for (origin, parent) in [(1, 1), (3, 3), (4, 1)] {
            for (known_by_1, known_by_3) in
                [((600, 5_000), (5_000, 600)), ((5_000, 600), (600, 5_000))]
            {
                let known = |by: u8| if by == 1 { known_by_1 } else { known_by_3 };
                let pushes = |by: u8| {
                    children(&reported(known(by).0, known(by).1), origin, by).contains(&key(2))
                };
                let pushing: Vec<u8> = [1, 3].into_iter().filter(|by| pushes(*by)).collect();
                assert_eq!(pushing, [parent], "tree rooted at {origin}");
            }
        }
    }

    #[test]
    fn link_reported_by_one_end_counts_only_locally() {
        let mut reported = map(&[(1, 2, 5)]);
        reported
            .entry(key(1))
            .or_default()
            .push((key(3), (5, Cost::Wan)));

        let mut topology = Topology::default();
        topology.rebuild(key(2), reported.clone());
        assert!(!topology.reachable(&key(1)).contains(&key(3)));

        topology.rebuild(key(1), reported);
        assert!(
            topology.reachable(&key(1)).contains(&key(3)),
            "our own link counts before the other end has sent a beacon"
        );
    }

    #[test]
    fn self_links_are_ignored_and_last_duplicate_wins() {
        let plain = map(&[(1, 2, 5), (2, 3, 5), (1, 3, 9)]);
        let mut odd = plain.clone();
        odd.entry(key(1))
            .or_default()
            .push((key(1), (1, Cost::Lan)));
        odd.entry(key(1))
            .or_default()
            .insert(0, (key(2), (5_000, Cost::Metered)));

        for (origin, of) in [(1, 1), (1, 2), (2, 2), (3, 2)] {
            assert_eq!(
                children(&odd, origin, of),
                children(&plain, origin, of),
                "children of {of} in the tree rooted at {origin}"
            );
        }

        let mut topology = Topology::default();
        topology.rebuild(
            key(1),
            ReportedLinks::from([(key(1), vec![(key(1), (1, Cost::Lan))])]),
        );
        assert!(
            topology.watches(&key(1))
                && topology.reachable(&key(1)).is_empty()
                && !topology.linked(&key(1), &key(1))
        );
    }

    #[test]
    fn each_node_has_three_watchers_and_load_is_spread() {
        let pairs =
            (0..60_u8).flat_map(|a| (a + 1..60).map(move |b| (a, b, 20 + u32::from(a ^ b) % 4)));
        let links = map(&pairs.collect::<Vec<_>>());
        let mut watchers = BTreeMap::new();
        for me in 0..60 {
            let mut topology = Topology::default();
            topology.rebuild(key(me), links.clone());
            let watched = (0..60)
                .filter(|node| *node != me && topology.watches(&key(*node)))
                .count();
            assert!(watched <= 12, "node {me} watches {watched} nodes");

            for node in (0..60).filter(|node| *node != me && topology.watches(&key(*node))) {
                *watchers.entry(node).or_insert(0) += 1;
            }
            assert!(
                topology.watches(&key(99)),
                "every node watches a neighbour that is not in the graph"
            );
        }

        assert_eq!(watchers, (0..60).map(|node| (node, WATCHERS)).collect());
    }

    #[test]
    fn metered_link_is_watched_only_without_enough_alternatives() {
        let metered = |links: &[(u8, u8, u32)]| {
            let mut reported = map(links);
            for (a, b) in [(1, 2), (2, 1), (3, 4), (4, 3)] {
                reported
                    .get_mut(&key(a))
                    .expect("node is in the map")
                    .push((key(b), (300, Cost::Metered)));
            }
            reported
        };

        let watches = |me: u8, node: u8, reported: &ReportedLinks| {
            let mut topology = Topology::default();
            topology.rebuild(key(me), reported.clone());
            topology.watches(&key(node))
        };

        let one_unmetered = metered(&[(1, 2, 300), (1, 3, 20), (3, 2, 500), (3, 4, 300)]);
        assert!(
            watches(3, 2, &one_unmetered) && watches(1, 2, &one_unmetered),
            "one watcher is not enough: node 3 may be the parent that loses a push"
        );
        assert!(watches(3, 4, &one_unmetered), "node 4 has no other link");

        let two_unmetered = metered(&[
            (1, 2, 300),
            (1, 3, 20),
            (3, 2, 500),
            (3, 4, 300),
            (5, 2, 500),
            (5, 3, 20),
        ]);
        assert!(
            watches(3, 2, &two_unmetered)
                && watches(5, 2, &two_unmetered)
                && !watches(1, 2, &two_unmetered)
        );
    }

    #[test]
    fn neighbour_whose_beacon_omits_our_link_is_watched() {
        let mut reported = map(&[(1, 2, 20), (2, 3, 20)]);
        reported
            .get_mut(&key(1))
            .expect("node is in the map")
            .push((key(3), (300, Cost::Metered)));

        let mut topology = Topology::default();
        topology.rebuild(key(1), reported);

        assert!(topology.watches(&key(3)));
    }

    proptest! {
        #[test]
        fn reachable_nodes_have_exactly_one_parent(
            links in prop::collection::vec((0..8_u8, 0..8_u8, 1..100_u32), 0..20),
        ) {
            let reported = map(&links);
            let mut topology = Topology::default();
            topology.rebuild(key(9), reported.clone());

            for origin in 0..8 {
                let mut covered = BTreeMap::new();
                for parent in 0..8 {
                    for child in children(&reported, origin, parent) {
                        prop_assert_eq!(covered.insert(child, parent), None);
                    }
                }

                for node in 0..8 {
                    let reachable = topology.reachable(&key(origin)).contains(&key(node));
                    prop_assert_eq!(covered.contains_key(&key(node)), reachable);
                    prop_assert!(!reachable || node != origin);
                }
            }
        }
    }
}
