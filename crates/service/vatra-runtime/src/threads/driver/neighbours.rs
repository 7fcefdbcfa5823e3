//! Peer management in the driver: admission, dial targets and temporary bans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use vatra_core::boot::REFUSALS;
use vatra_protocol::NodeKey;
use vatra_replica::{Refusals, Trust};
use vatra_store::Commit;
use vatra_transport::{LinkId, Transport, UplinkRole};

use super::{Driver, EpochHeights, HOUSEKEEPING_INTERVAL};
use crate::threads::address_book::AddressBook;
use crate::threads::internal_addresses::sibling_addresses;
use crate::threads::peer_policy::{Bans, PeerPolicy};
use crate::threads::site::host::are_siblings;

/// Maximum number of epochs for which the heights at their adoption stay in memory.
const EPOCHS_WITH_HEIGHTS_MAX: usize = 16;
/// Time after startup during which a node in a large mesh relies on its neighbours to reach the other nodes, rather
/// than dialling them.
const STARTUP_PERIOD: Duration = Duration::from_secs(15);

/// The driver's state for peer management.
pub(super) struct Neighbours {
    /// The current link to each connected node.
    pub(super) links: BTreeMap<NodeKey, LinkId>,
    pub(super) policy: PeerPolicy,
    pub(super) bans: Bans,
    pub(super) address_book: AddressBook,
    /// The refusals that were last written, and the time before which a failed write is not repeated.
    saved_refusals: (Refusals, Instant),
    /// Time of the last reachability check, by the clock that also advances in paused time.
    checked_at: tokio::time::Instant,
    /// The nodes that were reachable when peers were last selected.
    reachable: BTreeSet<NodeKey>,
    /// The siblings that had a link at the last check.
    linked_siblings: Vec<NodeKey>,
    /// Whether the node reached no other member at the last check.
    is_isolated: bool,
    /// Start time of the process.
    started_at: Instant,
    /// Whether peers were last selected during the startup period.
    selected_during_startup: bool,
}

impl Neighbours {
    pub(super) fn new(policy: PeerPolicy, address_book: AddressBook) -> Neighbours {
        let started_at = Instant::now();
        let links = BTreeMap::new();
        let bans = Bans::default();
        Neighbours {
            links,
            policy,
            bans,
            address_book,
            saved_refusals: (Refusals::default(), started_at),
            checked_at: tokio::time::Instant::now(),
            reachable: BTreeSet::new(),
            linked_siblings: Vec::new(),
            is_isolated: true,
            started_at,
            selected_during_startup: true,
        }
    }
}

impl Driver {
    /// Applies ban changes and periodically updates the peer selection. In a large mesh, nodes that are not reachable
    /// through neighbours are dialled directly.
    pub(super) fn update_neighbours(&mut self) {
        let now = Instant::now();
        self.save_refusals(now);
        if self.neighbours.bans.update(now) {
            self.trust_changed();
        }

        // The check walks the topology, so only an isolated node, which has little to do, runs it in every round.
        let is_due = self.neighbours.checked_at.elapsed() >= HOUSEKEEPING_INTERVAL;
        if is_due || self.neighbours.is_isolated {
            self.update_isolation();
        }
        if !is_due {
            return;
        }

        self.neighbours.checked_at = tokio::time::Instant::now();
        self.save_address_book(now);
        self.announce_node_changes();

        let mut awaiting = self.core.replica().nodes_awaiting_flash(self.clock.now());
        awaiting.retain(|node| !self.neighbours.links.contains_key(node));
        self.mesh.set_urgent(awaiting);
        self.update_uplink_roles();

        let has_settled = self.neighbours.selected_during_startup
            && self.neighbours.started_at.elapsed() >= STARTUP_PERIOD;
        let reachable = self.core.replica().reachable();
        let have_sibling_links_changed = self.update_siblings();
        if has_settled || have_sibling_links_changed || reachable != self.neighbours.reachable {
            let trust = self.shared.trust.read().clone();
            self.choose_peers(&trust);
        }
    }

    /// Records the linked siblings, and returns whether they have changed.
    fn update_siblings(&mut self) -> bool {
        let own = self.mesh.node();
        let trust = self.core.replica().trust();
        let neighbours = &mut self.neighbours;

        let mut linked = Vec::from_iter(neighbours.links.keys().copied());
        linked.retain(|node| are_siblings(trust, &own, node));

        let has_changed = linked != neighbours.linked_siblings;
        neighbours.linked_siblings = linked;
        has_changed
    }

    fn update_isolation(&mut self) {
        let is_isolated = self.core.replica().is_isolated();
        if self.neighbours.is_isolated && !is_isolated {
            self.shared.isolation_ended.notify_one();
        }

        self.neighbours.is_isolated = is_isolated;
    }

    /// Tells the transport which metered links are spare, so that it probes and redials them less eagerly.
    fn update_uplink_roles(&self) {
        let mut roles = BTreeMap::new();
        for (node, role) in self.core.replica().link_roles() {
            let role = UplinkRole {
                is_spare: role.is_spare,
                is_local: role.is_local,
                member: role.member,
            };
            roles.insert(node, role);
        }

        self.mesh.set_uplink_roles(roles);
    }

    /// Publishes the core's current trust state to the other threads, and updates the transport's admission list and
    /// peers.
    pub(super) fn trust_changed(&mut self) {
        let trust = Arc::new(self.core.replica().trust().clone());

        // This comes first, so that whoever sees a new member can tell which entries precede it.
        self.record_heights_at(trust.charter().current().epoch);
        *self.shared.trust.write() = trust.clone();
        self.shared.drills.refresh();

        let banned = self.neighbours.bans.active();
        self.mesh.set_admission(
            self.neighbours
                .policy
                .admission(&trust, self.mesh.node(), banned),
        );
        self.choose_peers(&trust);
    }

    fn record_heights_at(&self, epoch: u64) {
        let mut by_epoch = self.shared.heights_at_epochs.write();
        by_epoch.entry(epoch).or_insert_with(|| {
            let replica = self.core.replica();
            let trust = replica.trust();
            let roots = Vec::from_iter(
                trust
                    .charter()
                    .epochs()
                    .last()
                    .into_iter()
                    .flat_map(|it| it.signers()),
            );
            let own = trust.nodes().find(|node| node.key == self.mesh.node());
            let has_signed = |code| {
                let member = trust.charter().current().member(code);
                member.is_some_and(|it| roots.contains(&&it.root))
                    && own.is_none_or(|own| own.member != code)
            };

            let signers = trust.nodes().filter(|node| has_signed(node.member));
            let frontier = replica.frontier();
            EpochHeights {
                own: frontier
                    .0
                    .iter()
                    .map(|(log, head)| (*log, head.height))
                    .collect(),
                signers: signers
                    .map(|node| (node.key, replica.heights_of(&node.key)))
                    .collect(),
            }
        });

        if by_epoch.len() > EPOCHS_WITH_HEIGHTS_MAX {
            by_epoch.pop_first();
        }
    }

    /// Updates the set of peers that the transport dials.
    fn choose_peers(&mut self, trust: &Trust) {
        let replica = self.core.replica();
        let reachable = replica.reachable();
        let neighbours = &mut self.neighbours;
        let own = self.mesh.node();
        let own_addresses = self.mesh.interface_addresses();
        let links = self.mesh.links();
        let is_sibling = |node: &NodeKey| are_siblings(trust, &own, node);

        let mut announced = Vec::new();
        for (node, mut addresses) in replica.addresses(is_sibling) {
            if is_sibling(&node) {
                // Only over QUIC does a node dial from the port on which it listens.
                let link = links
                    .iter()
                    .find(|link| link.node == node && link.transport == Transport::Quic);
                let known = neighbours.address_book.of(&node);
                addresses = sibling_addresses(link.map(|link| link.remote), &addresses, known);
            }

            // Hosts share the addresses of their container bridges.
            addresses.retain(|address| !own_addresses.contains(address));
            announced.push((node, addresses));
        }

        neighbours.address_book.learn(trust, announced.into_iter());
        neighbours.selected_during_startup = neighbours.started_at.elapsed() < STARTUP_PERIOD;

        let addresses = neighbours.address_book.iter();
        let is_starting = neighbours.selected_during_startup;
        self.mesh.set_peers(neighbours.policy.peers(
            trust,
            own,
            addresses,
            &reachable,
            is_starting,
        ));
        neighbours.checked_at = tokio::time::Instant::now();
        neighbours.reachable = reachable;
    }

    /// Writes what the replica has refused as being of a later version, if that has changed.
    fn save_refusals(&mut self, now: Instant) {
        let (saved, retry) = &mut self.neighbours.saved_refusals;
        let refusals = self.core.replica().refusals();
        if *refusals == *saved || now < *retry || !self.core.is_writable() {
            return;
        }

        let refusals = refusals.clone();
        let mut commit = Commit::default();
        commit.meta.push((REFUSALS, refusals.encode()));
        match self.core.commit_rows(&commit) {
            Ok(()) => *saved = refusals,
            Err(error) => {
                *retry = now + HOUSEKEEPING_INTERVAL;
                tracing::warn!(%error, "failed to save what needs a later version");
            }
        }
    }

    pub(super) fn save_address_book(&mut self, now: Instant) {
        if !self.core.is_writable() {
            return;
        }

        let address_book = &mut self.neighbours.address_book;
        address_book.set_names(self.mesh.resolved_names());
        address_book.learn_certificates(self.core.replica().trust(), self.mesh.node());
        if let Some(commit) = address_book.take_pending_commit(now)
            && let Err(error) = self.core.commit_rows(&commit)
        {
            address_book.retry_later();
            tracing::warn!(%error, "failed to save the addresses and certificates of peers");
        }
    }
}
