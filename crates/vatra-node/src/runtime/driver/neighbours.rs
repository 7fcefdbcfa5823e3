//! With whom this node links: who is let in, who is dialled, who is kept away for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use vatra_model::{Incarnation, NodeKey};
use vatra_replica::Trust;
use vatra_transport::LinkId;

use super::{Driver, LOOK_EVERY};
use crate::maintenance::note_whole;
use crate::runtime::address_book::Whereabouts;
use crate::runtime::peer_policy::{Bans, PeerPolicy};

/// How long a node that has just started leaves it to its neighbours in a large mesh to reach the others.
const STARTING_FOR: Duration = Duration::from_secs(15);

/// What is known of them.
pub(super) struct Neighbours {
    /// Live links.
    pub(super) links: BTreeMap<NodeKey, LinkId>,
    pub(super) policy: PeerPolicy,
    pub(super) bans: Bans,
    pub(super) whereabouts: Whereabouts,
    /// Nodes to which live links led when peers were chosen last, and when that was looked at.
    reachable: (Instant, BTreeSet<NodeKey>),
    /// When the process started, and whether peers were chosen last as for one that has just done so.
    began: Instant,
    chose_as_starting: bool,
    /// The incarnation in which it was noted that the store has all that this node wrote.
    whole_in: Option<Incarnation>,
}

impl Neighbours {
    pub(super) fn new(policy: PeerPolicy, whereabouts: Whereabouts) -> Neighbours {
        let (began, reachable) = (Instant::now(), (Instant::now(), BTreeSet::new()));
        let (links, bans) = (BTreeMap::new(), Bans::default());
        Neighbours { links, policy, bans, whereabouts, reachable, began, chose_as_starting: true, whole_in: None }
    }
}

impl Driver {
    /// Looks now and then whether others are to be linked. In a large mesh whoever cannot be reached through others is
    /// dialled too.
    pub(super) fn follow_neighbours(&mut self) {
        let now = Instant::now();
        if self.neighbours.bans.have_changed(now) {
            self.trust_changed();
        }
        if now.duration_since(self.neighbours.reachable.0) < LOOK_EVERY {
            return;
        }
        self.neighbours.reachable.0 = now;
        self.keep_what_others_told(now);
        self.announce_node_changes();
        let has_settled = self.neighbours.chose_as_starting && self.neighbours.began.elapsed() >= STARTING_FOR;
        if has_settled || self.core.replica().reachable() != self.neighbours.reachable.1 {
            let trust = self.shared.trust.read().unwrap_or_else(PoisonError::into_inner).clone();
            self.choose_peers(&trust);
        }
    }

    /// Readers and the mesh learn whom to believe and to link.
    pub(super) fn trust_changed(&mut self) {
        let trust = Arc::new(self.core.replica().trust().clone());
        *self.shared.trust.write().unwrap_or_else(PoisonError::into_inner) = trust.clone();
        let banned = self.neighbours.bans.in_force();
        self.mesh.set_admission(self.neighbours.policy.admission(&trust, self.mesh.node(), banned));
        self.choose_peers(&trust);
    }

    /// Tells the mesh whom to dial.
    fn choose_peers(&mut self, trust: &Trust) {
        let replica = self.core.replica();
        let reachable = replica.reachable();
        let known = &mut self.neighbours;
        known.whereabouts.learn(trust, replica.addresses());
        known.chose_as_starting = known.began.elapsed() < STARTING_FOR;
        let (places, is_starting) = (known.whereabouts.iter(), known.chose_as_starting);
        self.mesh.set_peers(known.policy.peers(trust, self.mesh.node(), places, &reachable, is_starting));
        known.reachable = (Instant::now(), reachable);
    }

    /// Writes down where other nodes are, and that one confirmed that this store has all that the node wrote.
    pub(super) fn keep_what_others_told(&mut self, now: Instant) {
        if !self.core.is_writable() {
            return;
        }
        let mut commit = self.neighbours.whereabouts.unwritten(now).unwrap_or_default();
        let (incarnation, is_whole) = (self.core.replica().incarnation(), self.core.replica().holds_own_logs());
        if self.neighbours.whole_in != Some(incarnation) && is_whole {
            note_whole(&mut commit, incarnation);
        }
        if commit.meta.is_empty() {
            return;
        }
        match self.core.keep(&commit) {
            Ok(()) => self.neighbours.whole_in = Some(incarnation).filter(|_| is_whole),
            Err(error) => {
                tracing::warn!(%error, "what others told of themselves could not be written; they tell it again");
            }
        }
    }
}
