//! Admission control and dial planning: applies the desired state and reports rejected connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use vatra_protocol::NodeKey;

use super::{Driver, PENDING_EVENTS_MAX};
use crate::address::DialAddress;
use crate::counters::increment;
use crate::dialer::Destination;
use crate::events::{DownReason, LinkEvent, PendingEvent, RejectReason};

/// Maximum number of addresses dialled per peer.
const ADDRESSES_PER_PEER_MAX: usize = 8;

/// Maximum number of concurrent connections per peer. Dial attempts overlap, and a restarted peer reconnects while its
/// old connection is still open.
const CONNECTIONS_PER_PEER_MAX: usize = 4;

/// Number of connections allowed in addition to two per permitted link.
const CONNECTIONS_SPARE: usize = 16;

/// Maximum number of provisional links. It matches the default link limit, so that a whole federation can connect for
/// the first time at once. It is no higher because keys are free to generate.
const PROVISIONAL_LINKS_MAX: usize = 64;

impl Driver {
    /// Applies the latest desired state: closes links that are no longer permitted and updates the dial targets.
    pub(super) fn apply_desired_state(&mut self) {
        let previous = std::mem::replace(&mut self.desired, self.shared.desired().clone());
        let own = self.shared.node();
        let admission = self.desired.admission.iter();
        let allowed = admission.flat_map(|it| &it.allowed).copied();
        let admitted = allowed
            .filter(|node| *node != own && !self.desired.cut.contains(*node))
            .collect();
        let before = std::mem::replace(&mut self.admitted, admitted);

        let linked: BTreeSet<NodeKey> = self.state.values().map(|state| state.link.node).collect();
        for node in linked {
            // A key that loses its admission must not keep its link as a provisional one.
            let has_lost_admission = before.contains(&node) && !self.admitted.contains(&node);
            if has_lost_admission || !self.may_link(node) {
                let reason = if self.desired.cut.contains(node) {
                    DownReason::Cut
                } else {
                    DownReason::Revoked
                };
                let actions = self.selector.end_node(node, &reason);
                self.perform(actions);
            }
        }

        self.histories
            .retain(|node, _| self.admitted.contains(node));
        self.plan_dials();
        self.dialer
            .set_urgent(Instant::now(), self.desired.urgent.clone());

        // The change that admitted a key here may also have admitted this node elsewhere.
        if !self.admitted.is_subset(&before) {
            self.dialer.retry_refused();
        }

        let healed = self
            .admitted
            .iter()
            .copied()
            .filter(|node| previous.cut.contains(*node));
        self.dialer.expedite(Instant::now(), healed);
    }

    /// Returns whether `node` may link, either because it is allowed or provisionally.
    fn may_link(&self, node: NodeKey) -> bool {
        let Some(admission) = &self.desired.admission else {
            return false;
        };

        let is_other = || {
            node != self.shared.node()
                && !admission.denied.contains(&node)
                && !self.desired.cut.contains(node)
        };
        self.admitted.contains(&node) || (admission.admits_others && is_other())
    }

    /// Returns the reason to reject a connection from `node`, if any. Checked before any stream is accepted.
    pub(super) fn reject_reason(&self, node: NodeKey) -> Option<RejectReason> {
        if !self.may_link(node) {
            return Some(if self.desired.cut.contains(node) {
                RejectReason::Cut
            } else {
                RejectReason::NotAllowed
            });
        }

        let of_peer = self
            .state
            .values()
            .filter(|state| state.link.node == node)
            .count();

        // Both nodes dial, so a link can have two connections until one is selected.
        let connections_max = self
            .limits
            .links_max
            .saturating_mul(2)
            .saturating_add(CONNECTIONS_SPARE);

        let is_provisional = !self.admitted.contains(&node);
        if of_peer >= CONNECTIONS_PER_PEER_MAX
            || self.state.len() >= connections_max
            || (is_provisional && self.provisional_links().count() >= PROVISIONAL_LINKS_MAX)
        {
            return Some(RejectReason::Limit);
        }

        None
    }

    /// Updates the dialer's targets. An address configured without a key uses the key that was last learned there.
    pub(super) fn plan_dials(&mut self) {
        let mut plan: BTreeMap<Destination, Vec<DialAddress>> = BTreeMap::new();
        let mut configured = BTreeSet::new();
        for peer in &self.desired.peers {
            let known_key = peer
                .node
                .or_else(|| self.shared.learned_keys().get(&peer.address).copied());
            let to = match known_key {
                Some(node) if node == self.shared.node() || !self.may_link(node) => continue,
                Some(node) => {
                    configured.insert(node);
                    Destination::Node(node)
                }

                // The node at this address is unknown, so it may be one that the drill has cut off.
                None if self.desired.cut.contains_unlisted() => continue,
                None => Destination::Address(peer.address.clone()),
            };

            if peer.dial {
                let addresses = plan.entry(to).or_default();
                if addresses.len() < ADDRESSES_PER_PEER_MAX && !addresses.contains(&peer.address) {
                    addresses.push(peer.address.clone());
                }
            }
        }

        self.selector.reserve_for(configured);
        self.update_dialled_addresses();
        self.shared
            .failed_dials()
            .retain(|to, _| plan.contains_key(to));
        self.dials.cancel(|to| !plan.contains_key(to));
        self.dialer
            .set_targets(Instant::now(), plan, &self.selector.connected());
    }

    /// Tells the handshake limiters the IP addresses of the configured peers.
    fn update_dialled_addresses(&mut self) {
        let peers = &self.desired.peers;
        let mut dialled: Vec<_> = peers.iter().filter_map(|peer| peer.address.ip()).collect();
        for resolved in self.network.resolver.export(|_| true).into_values() {
            dialled.extend(resolved);
        }

        self.quic_handshakes.set_dialled(&dialled);
        self.tcp_handshakes.set_dialled(&dialled);
    }

    /// Records the key of the node at an address that was configured without a key.
    pub(super) fn record_learned_key(&mut self, address: DialAddress, node: NodeKey) {
        // Forgetting the addresses that are no longer configured bounds the map.
        self.shared.learned_keys().retain(|address, _| {
            self.desired
                .peers
                .iter()
                .any(|peer| peer.address == *address)
        });
        self.shared.learned_keys().insert(address, node);
        self.plan_dials();
    }

    /// Counts a rejected or unexpected key and reports it, subject to rate limiting.
    pub(super) fn reject(&mut self, node: NodeKey, remote: SocketAddr, reason: RejectReason) {
        if reason == RejectReason::Limit && self.admitted.contains(&node) {
            // Both nodes dial and attempts overlap, so an admitted peer can reach the connection limit in normal
            // operation.
            return tracing::debug!(%node, %remote, "rejected excess connection");
        }

        increment(&self.shared.totals.rejected);
        let Some(rejections) = self.rejections.record(Instant::now(), node) else {
            return;
        };

        tracing::debug!(%node, %remote, %reason, count = rejections, "rejected connection");
        let event = LinkEvent::Rejected {
            node,
            remote,
            reason,
            count: rejections,
        };

        // Strangers can cause these events, so they are dropped rather than queued without a bound.
        if self.pending_events.len() < PENDING_EVENTS_MAX {
            self.pending_events.push_back(PendingEvent {
                event,
                starts: None,
            });
        }
    }
}
