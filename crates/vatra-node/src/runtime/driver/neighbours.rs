//! With whom this node links: who is let in, who is dialled, who is kept away for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use vatra_model::{Incarnation, NodeKey};
use vatra_replica::Trust;
use vatra_transport::LinkId;

use super::{Driver, HOUSEKEEPING_INTERVAL};
use crate::maintenance::mark_own_logs_complete;
use crate::runtime::address_book::AddressBook;
use crate::runtime::peer_policy::{Bans, PeerPolicy};

/// How long a node that has just started leaves it to its neighbours in a large mesh to reach the others.
const STARTUP_PERIOD: Duration = Duration::from_secs(15);

/// What is known of them.
pub(super) struct Neighbours {
    /// Live links.
    pub(super) links: BTreeMap<NodeKey, LinkId>,
    pub(super) policy: PeerPolicy,
    pub(super) bans: Bans,
    pub(super) address_book: AddressBook,
    /// Nodes to which live links led when peers were chosen last, and when that was looked at.
    reachable: (Instant, BTreeSet<NodeKey>),
    /// When the process started, and whether peers were chosen last as for one that has just done so.
    started_at: Instant,
    selected_during_startup: bool,
    /// The incarnation in which it was noted that the store has all that this node wrote.
    confirmed_incarnation: Option<Incarnation>,
}

impl Neighbours {
    pub(super) fn new(policy: PeerPolicy, address_book: AddressBook) -> Neighbours {
        let (started_at, reachable) = (Instant::now(), (Instant::now(), BTreeSet::new()));
        let (links, bans) = (BTreeMap::new(), Bans::default());
        Neighbours {
            links,
            policy,
            bans,
            address_book,
            reachable,
            started_at,
            selected_during_startup: true,
            confirmed_incarnation: None,
        }
    }
}

impl Driver {
    /// Looks now and then whether others are to be linked. In a large mesh whoever cannot be reached through others is
    /// dialled too.
    pub(super) fn update_neighbours(&mut self) {
        let now = Instant::now();
        if self.neighbours.bans.update(now) {
            self.trust_changed();
        }
        if now.duration_since(self.neighbours.reachable.0) < HOUSEKEEPING_INTERVAL {
            return;
        }
        self.neighbours.reachable.0 = now;
        self.persist_peer_state(now);
        self.announce_node_changes();
        let has_settled =
            self.neighbours.selected_during_startup && self.neighbours.started_at.elapsed() >= STARTUP_PERIOD;
        if has_settled || self.core.replica().reachable() != self.neighbours.reachable.1 {
            let trust = self.shared.trust.read().unwrap_or_else(PoisonError::into_inner).clone();
            self.choose_peers(&trust);
        }
    }

    /// Readers and the mesh learn whom to believe and to link.
    pub(super) fn trust_changed(&mut self) {
        let trust = Arc::new(self.core.replica().trust().clone());
        *self.shared.trust.write().unwrap_or_else(PoisonError::into_inner) = trust.clone();
        let banned = self.neighbours.bans.active();
        self.mesh.set_admission(self.neighbours.policy.admission(&trust, self.mesh.node(), banned));
        self.choose_peers(&trust);
    }

    /// Tells the mesh whom to dial.
    fn choose_peers(&mut self, trust: &Trust) {
        let replica = self.core.replica();
        let reachable = replica.reachable();
        let neighbours = &mut self.neighbours;
        neighbours.address_book.learn(trust, replica.addresses());
        neighbours.selected_during_startup = neighbours.started_at.elapsed() < STARTUP_PERIOD;
        let (addresses, is_starting) = (neighbours.address_book.iter(), neighbours.selected_during_startup);
        self.mesh.set_peers(neighbours.policy.peers(trust, self.mesh.node(), addresses, &reachable, is_starting));
        neighbours.reachable = (Instant::now(), reachable);
    }

    /// Writes down where other nodes are, and that one confirmed that this store has all that the node wrote.
    pub(super) fn persist_peer_state(&mut self, now: Instant) {
        if !self.core.is_writable() {
            return;
        }
        let mut commit = self.neighbours.address_book.take_pending_commit(now).unwrap_or_default();
        let (incarnation, is_complete) =
            (self.core.replica().incarnation(), self.core.replica().has_complete_own_logs());
        if self.neighbours.confirmed_incarnation != Some(incarnation) && is_complete {
            mark_own_logs_complete(&mut commit, incarnation);
        }
        if commit.meta.is_empty() {
            return;
        }
        match self.core.commit_rows(&commit) {
            Ok(()) => self.neighbours.confirmed_incarnation = Some(incarnation).filter(|_| is_complete),
            Err(error) => {
                tracing::warn!(%error, "failed to save peer addresses and state; peers will announce them again");
            }
        }
    }
}
