//! Who may connect and whom we dial: puts the caller's wishes into effect and tells whom we turned away.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use vatra_model::NodeKey;

use super::dials::{DialFailure, Dialed, NoConnection};
use super::{ANNOUNCEMENTS_MAX, Owner};
use crate::address::DialAddress;
use crate::config::Admission;
use crate::counters::count;
use crate::dialer::{Destination, Outcome};
use crate::events::{Announcement, DownReason, LinkEvent, RefusedReason};

/// Addresses of one peer that are dialled.
pub(super) const ADDRESSES_PER_PEER_MAX: usize = 8;

/// Connections of one peer at once: the attempts of a dialer overlap, and a restarted peer comes back while its
/// old connection still counts.
const CONNECTIONS_PER_PEER_MAX: usize = 4;

/// Connections at once, beyond two for each link that is allowed.
const CONNECTIONS_SPARE: usize = 16;

/// Connections of keys that the caller does not know yet. As many as there are links, so that a whole federation can meet
/// for the first time at once; no more, because anybody can make keys.
const NEWCOMERS_MAX: usize = 64;

impl Owner {
    /// Brings the links in line with the caller's last word.
    pub(super) fn apply_wanted(&mut self) {
        self.wanted = self.shared.wanted().clone();
        let own = self.shared.node();
        let allowed = self.wanted.admission.allowed.iter().copied();
        let admitted = allowed.filter(|node| *node != own && !self.wanted.cut.holds(*node)).collect();
        let before = std::mem::replace(&mut self.admitted, admitted);
        let linked: BTreeSet<NodeKey> = self.held.values().map(|held| held.link.node).collect();
        for node in linked {
            let was_allowed = before.contains(&node) && !self.admitted.contains(&node);
            if was_allowed || !self.may_link(node) {
                let reason = if self.wanted.cut.holds(node) { DownReason::Cut } else { DownReason::Revoked };
                let steps = self.choice.end_node(node, &reason);
                self.follow(steps);
            }
        }
        self.plan_dials();
    }

    /// Whether a key may link: it is allowed, or it is to be found out whose it is.
    fn may_link(&self, node: NodeKey) -> bool {
        let Admission { refused, admits_others, .. } = &self.wanted.admission;
        let is_other = || node != self.shared.node() && !refused.contains(&node) && !self.wanted.cut.holds(node);
        self.admitted.contains(&node) || (*admits_others && is_other())
    }

    /// Why a connection must not stay, if that is so; asked before any stream is accepted on it.
    pub(super) fn refusal_of(&self, node: NodeKey) -> Option<RefusedReason> {
        if !self.may_link(node) {
            return Some(if self.wanted.cut.holds(node) { RefusedReason::Cut } else { RefusedReason::NotAllowed });
        }
        let of_peer = self.held.values().filter(|held| held.link.node == node).count();
        let is_full = of_peer >= CONNECTIONS_PER_PEER_MAX
            || self.held.len() >= self.limits.links_max.saturating_mul(2).saturating_add(CONNECTIONS_SPARE)
            || (!self.admitted.contains(&node) && self.newcomers().count() >= NEWCOMERS_MAX);
        is_full.then_some(RefusedReason::Limit)
    }

    /// Tells the dialer whom to reach where. At an address whose node nobody has told us, we remember who answered.
    fn plan_dials(&mut self) {
        let mut plan: BTreeMap<Destination, Vec<DialAddress>> = BTreeMap::new();
        let mut configured = BTreeSet::new();
        for peer in &self.wanted.peers {
            let to = match peer.node.or_else(|| self.answered.get(&peer.address).copied()) {
                Some(node) if node == self.shared.node() || !self.may_link(node) => continue,
                Some(node) => {
                    configured.insert(node);
                    Destination::Node(node)
                }
                None if self.wanted.cut.holds_others() => continue,
                None => Destination::Address(peer.address.clone()),
            };
            if peer.dial {
                let addresses = plan.entry(to).or_default();
                if addresses.len() < ADDRESSES_PER_PEER_MAX && !addresses.contains(&peer.address) {
                    addresses.push(peer.address.clone());
                }
            }
        }
        self.choice.keep_room_for(configured);
        self.shared.failed_dials().retain(|to, _| plan.contains_key(to));
        self.dialer.plan(Instant::now(), plan, &self.choice.connected());
    }

    pub(super) fn dial(&mut self, to: Destination, addresses: &[SocketAddr]) {
        if matches!(to, Destination::Node(node) if !self.may_link(node)) {
            return self.dialer.attempt_ended(&to, Outcome::Refused);
        }
        count(&self.shared.totals.dials);
        self.dials.start(&self.listening, to, addresses);
    }

    pub(super) fn on_dialed(&mut self, Dialed { to, met }: Dialed) {
        let failures = match met {
            Ok(met) => {
                self.dialer.attempt_ended(&to, Outcome::Connected);
                if let Destination::Address(address) = to {
                    self.note_answer(address, met.node);
                }
                return self.on_met(met, true);
            }
            Err(failures) => failures,
        };
        tracing::debug!(?to, ?failures, "a dial failed");
        let other = failures.iter().find_map(|failure| match failure.why {
            NoConnection::Other(node) => Some((node, failure.address)),
            _ => None,
        });
        self.dialer.attempt_ended(&to, if other.is_some() { Outcome::Refused } else { Outcome::TimedOut });
        count(&self.shared.totals.dials_failed);
        match (&to, other) {
            (Destination::Address(address), Some((own, _))) => return self.note_answer(address.clone(), own),
            (Destination::Node(expected), Some((node, remote))) => {
                let known = self.answered.len();
                self.answered.retain(|_, answered| answered != expected);
                if self.answered.len() < known {
                    // Another node has the address now.
                    self.plan_dials();
                } else {
                    self.refuse(node, remote, RefusedReason::WrongKey { expected: *expected });
                }
            }
            (_, None) => {}
        }
        if self.dialer.waits_for(&to) {
            let why = failures.iter().map(DialFailure::to_string).collect::<Vec<_>>().join(", ");
            self.shared.failed_dials().insert(to, why);
        }
    }

    /// We know now whose an address is.
    fn note_answer(&mut self, address: DialAddress, node: NodeKey) {
        self.answered.retain(|address, _| self.wanted.peers.iter().any(|peer| peer.address == *address));
        self.answered.insert(address, node);
        self.plan_dials();
    }

    /// Counts and tells that a key was turned away, or found where it should not be.
    pub(super) fn refuse(&mut self, node: NodeKey, remote: SocketAddr, reason: RefusedReason) {
        if reason == RefusedReason::Limit && self.admitted.contains(&node) {
            // Both ends dial, and attempts overlap: a peer of ours that finds its places taken is no news.
            return tracing::debug!(%node, %remote, "a surplus connection was refused");
        }
        count(&self.shared.totals.refused);
        let Some(refusals) = self.refusals.note(Instant::now(), node) else { return };
        tracing::debug!(%node, %remote, %reason, count = refusals, "a connection was refused");
        let event = LinkEvent::Refused { node, remote, reason, count: refusals };
        if self.announcements.len() < ANNOUNCEMENTS_MAX {
            self.announcements.push_back(Announcement { event, starts: None });
        }
    }
}
