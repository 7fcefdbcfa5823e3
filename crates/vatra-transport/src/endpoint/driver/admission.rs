//! Who may connect and whom we dial: puts the caller's wishes into effect and tells whom we turned away.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use vatra_model::NodeKey;

use super::dials::{DialError, DialFailure, DialResult};
use super::{Driver, PENDING_EVENTS_MAX};
use crate::address::DialAddress;
use crate::config::Admission;
use crate::counters::increment;
use crate::dialer::{Destination, Outcome};
use crate::events::{DownReason, LinkEvent, PendingEvent, RejectReason};

/// Addresses of one peer that are dialled.
pub(super) const ADDRESSES_PER_PEER_MAX: usize = 8;

/// Connections of one peer at once: the attempts of a dialer overlap, and a restarted peer comes back while its
/// old connection still counts.
const CONNECTIONS_PER_PEER_MAX: usize = 4;

/// Connections at once, beyond two for each link that is allowed.
const CONNECTIONS_SPARE: usize = 16;

/// Connections of keys that the caller does not know yet. As many as there are links, so that a whole federation can meet
/// for the first time at once; no more, because anybody can make keys.
const PROVISIONAL_LINKS_MAX: usize = 64;

impl Driver {
    /// Brings the links in line with the caller's last word.
    pub(super) fn apply_desired_state(&mut self) {
        self.desired = self.shared.desired().clone();
        let own = self.shared.node();
        let allowed = self.desired.admission.allowed.iter().copied();
        let admitted = allowed.filter(|node| *node != own && !self.desired.cut.contains(*node)).collect();
        let before = std::mem::replace(&mut self.admitted, admitted);
        let linked: BTreeSet<NodeKey> = self.state.values().map(|state| state.link.node).collect();
        for node in linked {
            let was_allowed = before.contains(&node) && !self.admitted.contains(&node);
            if was_allowed || !self.may_link(node) {
                let reason = if self.desired.cut.contains(node) { DownReason::Cut } else { DownReason::Revoked };
                let actions = self.selector.end_node(node, &reason);
                self.perform(actions);
            }
        }
        self.plan_dials();
    }

    /// Whether a key may link: it is allowed, or it is to be found out whose it is.
    fn may_link(&self, node: NodeKey) -> bool {
        let Admission { denied, admits_others, .. } = &self.desired.admission;
        let is_other = || node != self.shared.node() && !denied.contains(&node) && !self.desired.cut.contains(node);
        self.admitted.contains(&node) || (*admits_others && is_other())
    }

    /// Why a connection must not stay, if that is so; asked before any stream is accepted on it.
    pub(super) fn reject_reason(&self, node: NodeKey) -> Option<RejectReason> {
        if !self.may_link(node) {
            return Some(if self.desired.cut.contains(node) { RejectReason::Cut } else { RejectReason::NotAllowed });
        }
        let of_peer = self.state.values().filter(|state| state.link.node == node).count();
        let is_full = of_peer >= CONNECTIONS_PER_PEER_MAX
            || self.state.len() >= self.limits.links_max.saturating_mul(2).saturating_add(CONNECTIONS_SPARE)
            || (!self.admitted.contains(&node) && self.provisional_links().count() >= PROVISIONAL_LINKS_MAX);
        is_full.then_some(RejectReason::Limit)
    }

    /// Tells the dialer whom to reach where. At an address whose node nobody has told us, we remember who answered.
    fn plan_dials(&mut self) {
        let mut plan: BTreeMap<Destination, Vec<DialAddress>> = BTreeMap::new();
        let mut configured = BTreeSet::new();
        for peer in &self.desired.peers {
            let to = match peer.node.or_else(|| self.learned.get(&peer.address).copied()) {
                Some(node) if node == self.shared.node() || !self.may_link(node) => continue,
                Some(node) => {
                    configured.insert(node);
                    Destination::Node(node)
                }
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
        self.shared.failed_dials().retain(|to, _| plan.contains_key(to));
        self.dialer.set_targets(Instant::now(), plan, &self.selector.connected());
    }

    pub(super) fn dial(&mut self, to: Destination, addresses: &[SocketAddr]) {
        if matches!(to, Destination::Node(node) if !self.may_link(node)) {
            return self.dialer.attempt_ended(&to, Outcome::Rejected);
        }
        increment(&self.shared.totals.dials);
        self.dials.start(&self.listening, to, addresses);
    }

    pub(super) fn on_dialed(&mut self, DialResult { to, result }: DialResult) {
        let failures = match result {
            Ok(result) => {
                self.dialer.attempt_ended(&to, Outcome::Connected);
                if let Destination::Address(address) = to {
                    self.record_learned_key(address, result.node);
                }
                return self.on_authenticated(result, true);
            }
            Err(failures) => failures,
        };
        tracing::debug!(?to, ?failures, "dial failed");
        let other = failures.iter().find_map(|failure| match failure.cause {
            DialError::WrongKey(node) => Some((node, failure.address)),
            _ => None,
        });
        self.dialer.attempt_ended(&to, if other.is_some() { Outcome::Rejected } else { Outcome::TimedOut });
        increment(&self.shared.totals.dials_failed);
        match (&to, other) {
            (Destination::Address(address), Some((own, _))) => return self.record_learned_key(address.clone(), own),
            (Destination::Node(expected), Some((node, remote))) => {
                let known = self.learned.len();
                self.learned.retain(|_, answered| answered != expected);
                if self.learned.len() < known {
                    // Another node has the address now.
                    self.plan_dials();
                } else {
                    self.reject(node, remote, RejectReason::WrongKey { expected: *expected });
                }
            }
            (_, None) => {}
        }
        if self.dialer.needs_connection(&to) {
            let reason = failures.iter().map(DialFailure::to_string).collect::<Vec<_>>().join(", ");
            self.shared.failed_dials().insert(to, reason);
        }
    }

    /// We know now whose an address is.
    fn record_learned_key(&mut self, address: DialAddress, node: NodeKey) {
        self.learned.retain(|address, _| self.desired.peers.iter().any(|peer| peer.address == *address));
        self.learned.insert(address, node);
        self.plan_dials();
    }

    /// Counts and tells that a key was turned away, or found where it should not be.
    pub(super) fn reject(&mut self, node: NodeKey, remote: SocketAddr, reason: RejectReason) {
        if reason == RejectReason::Limit && self.admitted.contains(&node) {
            // Both ends dial, and attempts overlap: a peer of ours that finds its places taken is no news.
            return tracing::debug!(%node, %remote, "rejected excess connection");
        }
        increment(&self.shared.totals.rejected);
        let Some(rejections) = self.rejections.record(Instant::now(), node) else { return };
        tracing::debug!(%node, %remote, %reason, count = rejections, "rejected connection");
        let event = LinkEvent::Rejected { node, remote, reason, count: rejections };
        if self.pending_events.len() < PENDING_EVENTS_MAX {
            self.pending_events.push_back(PendingEvent { event, starts: None });
        }
    }
}
