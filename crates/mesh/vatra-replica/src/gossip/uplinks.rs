//! The choice of the metered links that carry traffic (docs/design/gossip.md).
//!
//! A site behind one satellite terminal has a link to every other node, and they all share that terminal. Of the links
//! between two [islands](Island), the beacons of the smaller one list only two. Trees use only links that both ends list,
//! so every version computes the same trees. The other links are *spare*.

use std::collections::BTreeMap;

use vatra_protocol::{MemberCode, MonoMs, NodeKey};

use super::topology::Island;
use crate::input::{Effect, Now};
use crate::replica::Replica;

/// Time for which a message proves that its link works, in milliseconds. No link is found to be dead that quickly.
const PROOF_MS: u64 = 500;

/// The use of a metered link whose ends both allow it to be spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkRole {
    /// Whether the link is in no broadcast tree.
    pub is_spare: bool,
    /// Whether this node is on the smaller island, which decides that.
    pub is_local: bool,
    /// The member of the peer.
    pub member: MemberCode,
}

/// The state of such a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OptionalLink {
    pub(crate) role: LinkRole,
    /// Whether this node's beacon lists the link.
    pub(crate) is_listed: bool,
    heard_at: MonoMs,
    /// Whether this node has asked for a message, in order to list the link.
    is_probed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Uplinks {
    pub(super) needs_review: bool,
    /// The largest size of this node's island since it has last shrunk.
    island_size_max: usize,
    /// Whether the island has lost a third of its nodes since the last beacon. Other sites may then need to list other links.
    pub(super) has_island_shrunk: bool,
}

/// A link from this node's island to a larger one. Those that are listed sort first, which keeps the choice stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Crossing {
    is_unlisted: bool,
    near: NodeKey,
    far: NodeKey,
    far_member: Option<MemberCode>,
}

impl OptionalLink {
    pub(crate) fn new(now: MonoMs, member: MemberCode) -> OptionalLink {
        OptionalLink {
            role: LinkRole {
                is_spare: false,
                is_local: false,
                member,
            },
            is_listed: false,
            heard_at: now,
            is_probed: false,
        }
    }
}

impl Uplinks {
    pub(crate) fn record_message(&mut self, now: MonoMs, link: &mut OptionalLink) {
        link.heard_at = now;
        self.needs_review |= std::mem::take(&mut link.is_probed);
    }

    /// Returns whether the island has just shrunk.
    fn record_island_size(&mut self, size: usize) -> bool {
        let has_shrunk = 3 * size <= 2 * self.island_size_max;
        if has_shrunk {
            self.has_island_shrunk = true;
            self.island_size_max = 0;
        }

        self.island_size_max = self.island_size_max.max(size);
        has_shrunk
    }
}

impl Replica {
    /// Returns the role of each live link that may be spare. The transport probes and dials spare links less eagerly.
    pub fn link_roles(&self) -> impl Iterator<Item = (NodeKey, LinkRole)> {
        self.peers
            .iter()
            .filter_map(|(key, peer)| Some((*key, peer.optional?.role)))
    }

    /// Decides which links are spare, if the mesh has changed.
    pub(crate) fn review_uplinks(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if !std::mem::take(&mut self.gossip.uplinks.needs_review) {
            return;
        }
        let optional = Vec::from_iter(self.link_roles().map(|(key, _)| key));
        if optional.is_empty() {
            return;
        }

        let me = self.identity.key();
        let islands = self.gossip.topology(me, &mut self.peers).islands();
        let island_of = |node: NodeKey| {
            islands.get(&node).copied().unwrap_or(Island {
                size: 1,
                first: node,
            })
        };
        if self.gossip.uplinks.record_island_size(island_of(me).size) {
            self.gossip.schedule.beacon_changed(now.mono);
        }

        let mut chosen = Vec::new();
        for crossings in self.crossings(island_of).into_values() {
            chosen.extend(self.choose_working(now, &crossings, effects));
        }

        for key in optional {
            let is_local = island_of(me) < island_of(key);
            let is_spare = if is_local {
                !chosen.iter().any(|it| (it.near, it.far) == (me, key))
            } else {
                self.gossip
                    .beacons
                    .get(&key)
                    .is_some_and(|it| !it.lists(&me))
            };
            self.assign_role(now, key, is_local, is_spare);
        }
    }

    /// Returns, for each larger island, this node's links to it and those that the rest of its own island lists.
    fn crossings(&self, island_of: impl Fn(NodeKey) -> Island) -> BTreeMap<Island, Vec<Crossing>> {
        let me = self.identity.key();
        let mut crossings = BTreeMap::<Island, Vec<Crossing>>::new();
        let mut add = |near, far, is_unlisted| {
            if island_of(me) < island_of(far) {
                let far_member = self.trust.member(&far);
                let crossing = Crossing {
                    is_unlisted,
                    near,
                    far,
                    far_member,
                };
                crossings.entry(island_of(far)).or_default().push(crossing);
            }
        };

        for (key, peer) in self.peers.greeted() {
            add(me, *key, peer.optional.is_some_and(|it| !it.is_listed));
        }
        for (node, known) in self.gossip.beacons.iter() {
            if island_of(*node) == island_of(me) {
                for link in &known.beacon.neighbours {
                    add(*node, link.node, false);
                }
            }
        }
        crossings
    }

    /// Chooses among the `crossings` that are known to work, and probes those that would be better.
    ///
    /// If the whole uplink has failed, the spare links are dead too, but nobody has noticed. Listing them would hide the
    /// outage.
    fn choose_working(
        &mut self,
        now: Now,
        crossings: &[Crossing],
        effects: &mut Vec<Effect>,
    ) -> Vec<Crossing> {
        let is_working = |crossing: &Crossing| {
            let link = self.peers.get(&crossing.far).and_then(|peer| peer.optional);
            !crossing.is_unlisted || link.is_some_and(|it| now.mono.since(it.heard_at) <= PROOF_MS)
        };
        let (working, doubtful): (Vec<_>, Vec<_>) = crossings.iter().copied().partition(is_working);
        let chosen = choose_two(&working);

        // A new choice causes another review, which sees whether a better one remains.
        let is_settled = chosen.iter().all(|it| !it.is_unlisted);
        let best = choose_two(crossings);
        for crossing in doubtful {
            let is_wanted = chosen.len() < 2 || best.contains(&crossing);
            let link = self
                .peers
                .get_mut(&crossing.far)
                .and_then(|peer| peer.optional.as_mut());
            if is_settled
                && is_wanted
                && let Some(link) = link.filter(|it| !it.is_probed)
            {
                link.is_probed = true;
                self.peers.request_frontier(crossing.far, effects);
            }
        }
        chosen
    }

    fn assign_role(&mut self, now: Now, key: NodeKey, is_local: bool, is_spare: bool) {
        let Some(link) = self
            .peers
            .get_mut(&key)
            .and_then(|peer| peer.optional.as_mut())
        else {
            return;
        };
        let before = *link;
        link.role = LinkRole {
            is_spare,
            is_local,
            ..link.role
        };

        // The larger island lists every link, so that the smaller one can decide alone.
        link.is_listed = !(is_local && is_spare);
        if link.is_listed != before.is_listed {
            self.gossip.links_changed();
            self.gossip.schedule.beacon_changed(now.mono);
        }

        if is_spare != before.role.is_spare {
            self.fetch.invalidate_plan();
        }
        if before.role.is_spare && !is_spare {
            self.gossiper().introduce(now, key);
            self.announce_everything(now, key);
        }
    }
}

/// Returns up to two of `crossings`. If possible, they lead to different members, and start at different nodes.
fn choose_two(crossings: &[Crossing]) -> Vec<Crossing> {
    let Some(&first) = crossings.iter().min() else {
        return Vec::new();
    };

    let others = crossings.iter().copied().filter(|it| *it != first);
    let second = others.min_by_key(|it| {
        (
            it.far_member == first.far_member,
            it.near == first.near,
            *it,
        )
    });
    [first].into_iter().chain(second).collect()
}
