//! Dial scheduling with backoff, adaptive concurrency and a byte budget. This module does no I/O: the driver reports
//! outcomes and polls for due attempts.
//!
//! Each disconnected peer has a backoff schedule: a few quick overlapping attempts, then a steady interval, then
//! exponential backoff with jitter. The schedule restarts when a link is lost or connectivity appears to return.
//!
//! The number of concurrent attempts adapts like a congestion window: a success raises it by one and a timeout lowers
//! it by one. Without this, many nodes starting together on a slow host spend all their CPU on handshakes that time
//! out, and never recover (observed with 36 nodes).
//!
//! Attempts to peers that have been unreachable for a while share a byte budget, which stretches their intervals. Later
//! attempts rotate through the alternative routes instead of trying all of them; see [`Effort`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use vatra_protocol::{MemberCode, NodeKey};

use crate::address::DialAddress;
use crate::liveness::LOW_BANDWIDTH_RTT;

mod effort;
mod pacing;

pub(crate) use effort::Effort;
use pacing::Pacing;

/// Number of overlapping attempts at the start of a schedule, and the interval between them.
const QUICK_ATTEMPTS: u32 = 3;
const QUICK_INTERVAL: Duration = Duration::from_millis(400);

/// Interval between attempts during the first [`STEADY_PERIOD`]. It then grows by a factor of 1.5, up to
/// [`INTERVAL_MAX`].
const STEADY_INTERVAL: Duration = Duration::from_secs(1);
const STEADY_PERIOD: Duration = Duration::from_secs(30);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Mean interval between attempts to a silent peer for which an urgent message is waiting. The budget still applies.
const URGENT_INTERVAL: Duration = Duration::from_millis(800);

/// Minimum age of a schedule before [`Dialer::reset_backoff`] restarts it.
const BACKOFF_AGE_MIN: Duration = Duration::from_secs(5);

/// Maximum number of concurrent attempts per peer. An urgent schedule needs this many while nothing responds.
const ATTEMPTS_PER_PEER_MAX: usize = 6;

/// Initial and minimum values of the adaptive limit on concurrent attempts.
const IN_FLIGHT_START: usize = 16;
const IN_FLIGHT_MIN: usize = 6;

/// Maximum random delay before the first attempt, so that peers lost together are not dialled together.
const START_JITTER: Duration = Duration::from_millis(50);

/// Sustained rate of the byte budget, in bytes per second, and the time for which unused budget accumulates.
const BUDGET_BYTES_PER_SECOND: u32 = 300;
const BUDGET_BURST: Duration = Duration::from_secs(10);
/// Time at the start of a schedule during which attempts are exempt from the budget, so that failover is never delayed.
const EXEMPT_PERIOD: Duration = Duration::from_secs(10);

/// Minimum interval, over all peers, between QUIC handshakes that do not wait for the response to a probe. They reach peers
/// behind firewalls that pass nothing but QUIC, and are not charged to the budget.
const UNPROBED_INTERVAL: Duration = Duration::from_secs(120);

/// Maximum pause after a peer has refused this node's key, and the maximum on a low-bandwidth path.
const REFUSAL_PAUSE_MAX: Duration = Duration::from_secs(30);
const REFUSAL_PAUSE_MAX_LOW_BANDWIDTH: Duration = Duration::from_secs(300);

/// The target of a connection attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    /// The node with this key.
    Node(NodeKey),
    /// Any node at an address for which no key is known.
    Address(DialAddress),
}

/// A connection attempt for the driver to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) to: Destination,
    pub(crate) addresses: Vec<DialAddress>,
    pub(crate) effort: Effort,
}

/// Outcome of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Connected,
    /// The peer responded, but the handshake did not complete in time.
    TimedOut,
    /// Nothing responded, so the attempt cost no handshake.
    Silent,
    /// The attempt failed in another way, which gives no information about load.
    Failed,
}

/// Decides which peers to dial, and when.
#[derive(Debug)]
pub(crate) struct Dialer {
    own: NodeKey,
    in_flight: usize,
    /// Current adaptive limit on concurrent attempts. Never exceeds `in_flight_max`.
    in_flight_allowed: usize,
    in_flight_max: usize,
    targets: BTreeMap<Destination, Target>,
    /// The peers for which an urgent message is waiting.
    urgent: BTreeSet<NodeKey>,
    /// Number of attempts still in flight to destinations that are no longer targets.
    orphans: BTreeMap<Destination, usize>,
    /// Time until which the budget has been spent. It is in the past while there is unused budget.
    spent_until: Option<Instant>,
    /// Time of the last handshake without a probe.
    unprobed_at: Option<Instant>,
    /// Time of the last paced handshake with each member across this node's uplink.
    turns: BTreeMap<MemberCode, Instant>,
    rng: SmallRng,
}

#[derive(Debug)]
struct Target {
    addresses: Vec<DialAddress>,
    /// Number of connections to the peer, in either direction. The peer is dialled only while this is zero.
    connections: usize,
    in_flight: usize,
    /// Start delay. The node with the larger key waits half an interval, so that the two nodes' attempts alternate.
    lag: Duration,
    backoff: Backoff,
    /// Number of handshakes that have timed out since the last connection.
    timeouts: u32,
    /// Whether the last attempt that ended got no response.
    is_silent: bool,
    /// Present from the failure of a spare link until the next connection.
    pacing: Option<Pacing>,
    /// Time of the first refusal since the last link.
    refused_since: Option<Instant>,
    /// End of the pause after the last refusal. It outlasts a restart of the schedule.
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct Backoff {
    since: Instant,
    attempts: u32,
    interval: Duration,
    next: Instant,
    /// Time up to which scheduled attempts are exempt from the budget.
    exempt_until: Instant,
}

impl Dialer {
    pub(crate) fn new(own: NodeKey, in_flight_max: usize, seed: u64) -> Dialer {
        let in_flight_max = in_flight_max.max(1);
        Dialer {
            own,
            in_flight: 0,
            in_flight_allowed: IN_FLIGHT_START.min(in_flight_max),
            in_flight_max,
            targets: BTreeMap::new(),
            urgent: BTreeSet::new(),
            orphans: BTreeMap::new(),
            spent_until: None,
            unprobed_at: None,
            turns: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Replaces the set of targets. Existing targets keep their schedule unless their addresses changed.
    pub(crate) fn set_targets(
        &mut self,
        now: Instant,
        plan: BTreeMap<Destination, Vec<DialAddress>>,
        connected: &BTreeMap<NodeKey, usize>,
    ) {
        let gone: Vec<Destination> = self
            .targets
            .keys()
            .filter(|to| !plan.contains_key(to))
            .cloned()
            .collect();

        // Attempts outlive their target. If it is added again before they end, they must count against it.
        for to in gone {
            if let Some(target) = self.targets.remove(&to)
                && target.in_flight > 0
            {
                *self.orphans.entry(to).or_default() += target.in_flight;
            }
        }

        for (to, addresses) in plan {
            match self.targets.get_mut(&to) {
                Some(target) if target.addresses == addresses => {}
                Some(target) => {
                    target.addresses = addresses;
                    target.paused_until = None;
                    target.backoff = Backoff::start(now, target.lag, &mut self.rng);
                }
                None => self.add_target(now, to, addresses, connected),
            }
        }
    }

    fn add_target(
        &mut self,
        now: Instant,
        to: Destination,
        addresses: Vec<DialAddress>,
        connected: &BTreeMap<NodeKey, usize>,
    ) {
        let (lag, connections) = match &to {
            Destination::Node(node) => {
                let lag = if self.own < *node {
                    Duration::ZERO
                } else {
                    QUICK_INTERVAL / 2
                };
                (lag, connected.get(node).copied().unwrap_or(0))
            }
            Destination::Address(_) => (Duration::ZERO, 0),
        };

        let backoff = Backoff::start(now, lag, &mut self.rng);
        let in_flight = self.orphans.remove(&to).unwrap_or(0);
        let target = Target {
            addresses,
            connections,
            in_flight,
            lag,
            backoff,
            timeouts: 0,
            is_silent: false,
            pacing: None,
            refused_since: None,
            paused_until: None,
        };
        self.targets.insert(to, target);
    }

    /// Records a new connection to the peer.
    pub(crate) fn connected(&mut self, node: NodeKey) {
        if let Some(target) = self.targets.get_mut(&Destination::Node(node)) {
            target.connections += 1;
            target.timeouts = 0;
            target.pacing = None;
        }
    }

    /// Records the end of a connection to the peer.
    ///
    /// If it was `healthy` (it carried a link), the schedule restarts. Otherwise the peer may be rejecting this node,
    /// so the backoff continues.
    pub(crate) fn disconnected(&mut self, now: Instant, node: NodeKey, healthy: bool) {
        let Some(target) = self.targets.get_mut(&Destination::Node(node)) else {
            return;
        };
        target.connections = target.connections.saturating_sub(1);
        if healthy {
            target.refused_since = None;
            target.paused_until = None;
            target.backoff = Backoff::start(now, target.lag, &mut self.rng);
        }
    }

    /// Records that the peer has refused this node's key after a handshake on a path with the given RTT.
    ///
    /// The pause grows with the time for which the peer has refused, so a node that is admitted soon also links soon.
    pub(crate) fn refused(&mut self, now: Instant, node: NodeKey, rtt: Duration, has_links: bool) {
        let Some(target) = self.targets.get_mut(&Destination::Node(node)) else {
            return;
        };

        // A node without links cannot learn of its admission, and its peers may be unable to dial it.
        let pause_max = if !has_links {
            INTERVAL_MAX
        } else if rtt >= LOW_BANDWIDTH_RTT {
            REFUSAL_PAUSE_MAX_LOW_BANDWIDTH
        } else {
            REFUSAL_PAUSE_MAX
        };
        let since = *target.refused_since.get_or_insert(now);
        let pause = (now.saturating_duration_since(since) + 8 * rtt).min(pause_max);
        target.paused_until = Some(now + pause.mul_f64(self.rng.random_range(0.5..1.0)));
    }

    /// Allows another attempt to each peer that has refused this node.
    pub(crate) fn retry_refused(&mut self) {
        for target in self.targets.values_mut() {
            target.paused_until = None;
        }
    }

    /// Returns whether `to` is a target.
    pub(crate) fn is_target(&self, to: &Destination) -> bool {
        self.targets.contains_key(to)
    }

    /// Returns whether `to` is a target that has no connection.
    pub(crate) fn needs_connection(&self, to: &Destination) -> bool {
        self.targets
            .get(to)
            .is_some_and(|target| target.connections == 0)
    }

    /// Returns the addresses of `to`, in order of preference.
    pub(crate) fn addresses(&self, to: &Destination) -> &[DialAddress] {
        self.targets.get(to).map_or(&[], |target| &target.addresses)
    }

    /// Records the outcome of an attempt and adapts the concurrency limit.
    pub(crate) fn attempt_ended(&mut self, to: &Destination, outcome: Outcome) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.in_flight_allowed = match outcome {
            Outcome::Connected => (self.in_flight_allowed + 1).min(self.in_flight_max),
            Outcome::TimedOut => {
                (self.in_flight_allowed - 1).max(IN_FLIGHT_MIN.min(self.in_flight_max))
            }
            Outcome::Silent | Outcome::Failed => self.in_flight_allowed,
        };

        if let Some(target) = self.targets.get_mut(to) {
            target.in_flight = target.in_flight.saturating_sub(1);
            target.is_silent = outcome == Outcome::Silent;
            target.timeouts = if outcome == Outcome::TimedOut {
                target.timeouts.saturating_add(1)
            } else {
                0
            };
        } else if let Some(count) = self.orphans.get_mut(to) {
            *count -= 1;
            if *count == 0 {
                self.orphans.remove(to);
            }
        }
    }

    /// Restarts the older schedules of disconnected peers. Called when connectivity may have returned, for example
    /// after another peer was reached. Only the first attempt of each is exempt from the budget.
    pub(crate) fn reset_backoff(&mut self, now: Instant) {
        for target in self.targets.values_mut() {
            if target.connections == 0
                && now.saturating_duration_since(target.backoff.since) >= BACKOFF_AGE_MIN
            {
                let restarted = Backoff::start(now, target.lag, &mut self.rng);
                target.backoff = Backoff {
                    exempt_until: restarted.next.max(target.backoff.exempt_until),
                    ..restarted
                };
            }
        }
    }

    /// Makes the first attempt to each of the `nodes` due now. The usual delay keeps two nodes that start or lose their
    /// link together from dialling at the same time, which does not apply when only this node ends a drill.
    pub(crate) fn expedite(&mut self, now: Instant, nodes: impl Iterator<Item = NodeKey>) {
        for node in nodes {
            if let Some(target) = self.targets.get_mut(&Destination::Node(node)) {
                target.backoff.next = now;
            }
        }
    }

    /// Replaces the set of peers for which an urgent message is waiting. Those that are new to it are due now.
    pub(crate) fn set_urgent(&mut self, now: Instant, urgent: BTreeSet<NodeKey>) {
        let previous = std::mem::replace(&mut self.urgent, urgent);
        for node in self.urgent.difference(&previous) {
            if let Some(target) = self.targets.get_mut(&Destination::Node(*node)) {
                target.backoff.next = target.backoff.next.min(now);
            }
        }
    }

    fn is_urgent(&self, to: &Destination) -> bool {
        matches!(to, Destination::Node(node) if self.urgent.contains(node))
    }

    /// Returns the attempts to start now. Peers with no attempt in flight come first, then the most overdue.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Attempt> {
        self.advance_turns(now);

        let mut due: Vec<(bool, Instant, Destination)> = self
            .targets
            .iter()
            .filter(|(_, target)| target.may_dial() && target.backoff.next <= now)
            .map(|(to, target)| (target.in_flight > 0, target.backoff.next, to.clone()))
            .collect();
        due.sort_unstable();

        let mut attempts = Vec::new();
        for (overlaps, _, to) in due {
            // Overlapping attempts sort last and have the lower limit, so no later attempt has capacity either.
            if !self.has_capacity(overlaps) {
                break;
            }

            let spent_until = self.spent_until;
            let is_urgent = self.is_urgent(&to);
            let Some(target) = self.targets.get_mut(&to) else {
                continue;
            };
            if target.ready_at(spent_until) > now {
                continue;
            }

            let is_exempt = target.backoff.is_exempt();
            let mut effort = Effort::new(
                target.backoff.attempts,
                is_exempt,
                target.timeouts,
                &target.addresses,
            );
            effort.defers_handshake = target.defers_handshake(is_urgent);
            if !is_exempt {
                let cost_bytes = effort.cost_bytes(&target.addresses);
                let cost = Duration::from_secs(cost_bytes.into()) / BUDGET_BYTES_PER_SECOND;

                // Counting from `now` at the earliest keeps a long idle time from saving up more than one burst.
                let start = spent_until.map_or(now, |until| until.max(now));
                self.spent_until = Some(start + cost);

                effort.skips_probe = (is_urgent || target.may_skip_probe(now))
                    && self
                        .unprobed_at
                        .is_none_or(|at| now >= at + UNPROBED_INTERVAL);
                if effort.skips_probe {
                    self.unprobed_at = Some(now);
                }
            }

            target.in_flight += 1;

            // The budget does not count handshakes, so a peer that responds and then refuses the link must back off.
            let is_urgent = is_urgent && target.is_silent;
            target.backoff.attempted(now, is_urgent, &mut self.rng);
            self.in_flight += 1;
            attempts.push(Attempt {
                to,
                addresses: target.addresses.clone(),
                effort,
            });
        }

        attempts
    }

    /// Returns the next time at which [`Dialer::due`] will return an attempt, if nothing else changes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let turns = self
            .targets
            .iter()
            .filter_map(|(to, target)| self.turn_at(to, target));
        self.targets
            .values()
            .filter(|target| target.may_dial() && self.has_capacity(target.in_flight > 0))
            .map(|target| target.ready_at(self.spent_until))
            .chain(turns)
            .min()
    }

    /// Returns whether another attempt may start. An attempt that overlaps another to the same peer may use only half
    /// of the limit.
    fn has_capacity(&self, overlaps: bool) -> bool {
        // Repeated attempts to a few silent peers must leave room for the first attempt to another.
        let allowed = if overlaps {
            self.in_flight_allowed / 2
        } else {
            self.in_flight_allowed
        };
        self.in_flight < allowed
    }
}

impl Target {
    fn may_dial(&self) -> bool {
        let is_refusing = self.refused_since.is_some() && !self.is_silent;

        // On a slow path, overlapping handshakes would delay each other.
        let in_flight_max = if self.timeouts == 0 && !is_refusing {
            ATTEMPTS_PER_PEER_MAX
        } else {
            1
        };
        self.connections == 0 && self.in_flight < in_flight_max && !self.awaits_turn()
    }

    /// Returns the time at which both the schedule and the budget allow the next attempt.
    fn ready_at(&self, spent_until: Option<Instant>) -> Instant {
        let scheduled = self.backoff.next;
        let next = self
            .paused_until
            .map_or(scheduled, |until| until.max(scheduled));
        if !self.backoff.is_exempt()
            && let Some(until) = spent_until
            && let Some(affordable) = until.checked_sub(BUDGET_BURST)
        {
            return affordable.max(next);
        }

        next
    }
}

impl Backoff {
    fn start(now: Instant, lag: Duration, rng: &mut SmallRng) -> Backoff {
        let next = now + lag + START_JITTER.mul_f64(rng.random_range(0.0..1.0));
        Backoff {
            since: next,
            attempts: 0,
            interval: STEADY_INTERVAL,
            next,
            exempt_until: next + EXEMPT_PERIOD,
        }
    }

    fn is_exempt(&self) -> bool {
        self.next <= self.exempt_until
    }

    fn attempted(&mut self, now: Instant, is_urgent: bool, rng: &mut SmallRng) {
        self.attempts += 1;
        self.next = if self.attempts < QUICK_ATTEMPTS {
            // Use a fixed grid, so that a late timer does not delay the following attempts.
            (self.since + QUICK_INTERVAL * self.attempts).max(now + QUICK_INTERVAL / 2)
        } else if is_urgent {
            now + URGENT_INTERVAL.mul_f64(rng.random_range(0.9..1.1))
        } else if now.saturating_duration_since(self.since) < STEADY_PERIOD {
            // Add ±25% jitter, so that nodes that lost the same path do not dial in lockstep.
            now + STEADY_INTERVAL.mul_f64(rng.random_range(0.75..1.25))
        } else {
            self.interval = self.interval.mul_f64(1.5).min(INTERVAL_MAX);
            now + self.interval.mul_f64(rng.random_range(0.8..1.0))
        };
    }
}

#[cfg(test)]
mod tests;
