//! Decides when which peer is dialled. Sans-IO: the caller tells what happened and asks what is due.
//!
//! A *run* is the series of attempts since a peer was lost or news
//! gave hope: a few quick overlapping attempts, then a steady rhythm, then a growing gap with jitter.
//!
//! How many attempts run at once follows what comes of them, as TCP's window does: an attempt that connects lets
//! one more run, one that times out lets one fewer. Otherwise a starting crowd of nodes that share a slow machine
//! spends all its time on handshakes that time out, and never recovers (tried with 36).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use vatra_model::NodeKey;

use crate::address::DialAddress;

/// Attempts at the start of a run, overlapping, and the time between them.
const QUICK_ATTEMPTS: u32 = 3;
const QUICK_INTERVAL: Duration = Duration::from_millis(400);

/// Time between attempts until the run is [`STEADY_FOR`] old; then it grows by half up to [`GAP_MAX`].
const STEADY_INTERVAL: Duration = Duration::from_secs(1);
const STEADY_PERIOD: Duration = Duration::from_secs(30);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// A run younger than this is not started again by mere hope, see [`Dialer::encourage`].
const BACKOFF_AGE_MIN: Duration = Duration::from_secs(5);

/// Attempts at one peer that may overlap.
const ATTEMPTS_PER_PEER_MAX: usize = 4;

/// Attempts that may run at once at the start, and however many time out.
const IN_FLIGHT_START: usize = 16;
const IN_FLIGHT_MIN: usize = 6;

/// Runs of several peers that begin at one moment are spread over this time.
const START_JITTER: Duration = Duration::from_millis(50);

/// Whom an attempt is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    /// The node with this key.
    Node(NodeKey),
    /// Whoever answers at an address whose node nobody has told us.
    Address(DialAddress),
}

/// An attempt to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) to: Destination,
    pub(crate) addresses: Vec<DialAddress>,
}

/// What came of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Connected,
    /// No answer in time.
    TimedOut,
    /// An answer, but no connection.
    Rejected,
}

/// Whom to dial, and when next.
#[derive(Debug)]
pub(crate) struct Dialer {
    own: NodeKey,
    in_flight: usize,
    /// Attempts that may run at once now, and at the very most.
    in_flight_allowed: usize,
    in_flight_max: usize,
    targets: BTreeMap<Destination, Target>,
    /// Attempts under way at those that are no target any more.
    orphans: BTreeMap<Destination, usize>,
    rng: SmallRng,
}

#[derive(Debug)]
struct Target {
    addresses: Vec<DialAddress>,
    /// Connections to the peer, whoever made them. While there is one, we do not dial.
    connections: usize,
    in_flight: usize,
    /// The end with the larger key begins half a gap later, so that the attempts of two ends alternate.
    lag: Duration,
    backoff: Backoff,
}

#[derive(Debug)]
struct Backoff {
    since: Instant,
    attempts: u32,
    interval: Duration,
    next: Instant,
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
            orphans: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Replaces the targets. Runs of targets that stay go on; a changed address starts a new one.
    pub(crate) fn set_targets(
        &mut self,
        now: Instant,
        plan: BTreeMap<Destination, Vec<DialAddress>>,
        connected: &BTreeMap<NodeKey, usize>,
    ) {
        let gone: Vec<Destination> = self.targets.keys().filter(|to| !plan.contains_key(to)).cloned().collect();
        for to in gone {
            let in_flight = self.targets.remove(&to).map_or(0, |target| target.in_flight);
            if in_flight > 0 {
                *self.orphans.entry(to).or_default() += in_flight;
            }
        }
        for (to, addresses) in plan {
            match self.targets.get_mut(&to) {
                Some(target) if target.addresses == addresses => {}
                Some(target) => {
                    target.addresses = addresses;
                    target.backoff = Backoff::start(now, target.lag, &mut self.rng);
                }
                None => {
                    let (lag, connections) = match &to {
                        Destination::Node(node) => {
                            let lag = if self.own < *node { Duration::ZERO } else { QUICK_INTERVAL / 2 };
                            (lag, connected.get(node).copied().unwrap_or(0))
                        }
                        Destination::Address(_) => (Duration::ZERO, 0),
                    };
                    let backoff = Backoff::start(now, lag, &mut self.rng);
                    let in_flight = self.orphans.remove(&to).unwrap_or(0);
                    self.targets.insert(to, Target { addresses, connections, in_flight, lag, backoff });
                }
            }
        }
    }

    /// A connection to the peer exists.
    pub(crate) fn connected(&mut self, node: NodeKey) {
        if let Some(target) = self.targets.get_mut(&Destination::Node(node)) {
            target.connections += 1;
        }
    }

    /// A connection to the peer ended. `healthy` means that it carried a link, so a new run begins; otherwise
    /// the peer may be turning us away, and the old run goes on.
    pub(crate) fn disconnected(&mut self, now: Instant, node: NodeKey, healthy: bool) {
        let Some(target) = self.targets.get_mut(&Destination::Node(node)) else { return };
        target.connections = target.connections.saturating_sub(1);
        if healthy {
            target.backoff = Backoff::start(now, target.lag, &mut self.rng);
        }
    }

    /// Whether somebody is to be dialled.
    pub(crate) fn is_target(&self, to: &Destination) -> bool {
        self.targets.contains_key(to)
    }

    /// Whether somebody is to be dialled and has no connection.
    pub(crate) fn needs_connection(&self, to: &Destination) -> bool {
        self.targets.get(to).is_some_and(|target| target.connections == 0)
    }

    /// An attempt beside those of [`Dialer::due`] is made, because something that one of them waited for is there.
    pub(crate) fn attempt_began(&mut self, to: &Destination) {
        if let Some(target) = self.targets.get_mut(to) {
            target.in_flight += 1;
            self.in_flight += 1;
        }
    }

    /// An attempt handed out by [`Dialer::due`] ended, one way or the other.
    pub(crate) fn attempt_ended(&mut self, to: &Destination, outcome: Outcome) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.in_flight_allowed = match outcome {
            Outcome::Connected => (self.in_flight_allowed + 1).min(self.in_flight_max),
            Outcome::TimedOut => (self.in_flight_allowed - 1).max(IN_FLIGHT_MIN.min(self.in_flight_max)),
            Outcome::Rejected => self.in_flight_allowed,
        };
        if let Some(target) = self.targets.get_mut(to) {
            target.in_flight = target.in_flight.saturating_sub(1);
        } else if let Some(count) = self.orphans.get_mut(to) {
            *count -= 1;
            if *count == 0 {
                self.orphans.remove(to);
            }
        }
    }

    /// Another peer was reached or our address changed: the network may be back for everyone.
    pub(crate) fn reset_backoff(&mut self, now: Instant) {
        for target in self.targets.values_mut() {
            if target.connections == 0 && now.saturating_duration_since(target.backoff.since) >= BACKOFF_AGE_MIN {
                target.backoff = Backoff::start(now, target.lag, &mut self.rng);
            }
        }
    }

    /// Attempts to make now: first at peers without one under way, then the longest due.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Attempt> {
        let mut due: Vec<(bool, Instant, Destination)> = self
            .targets
            .iter()
            .filter(|(_, target)| target.may_dial() && target.backoff.next <= now)
            .map(|(to, target)| (target.in_flight > 0, target.backoff.next, to.clone()))
            .collect();
        due.sort_unstable();
        let mut attempts = Vec::new();
        for (overlaps, _, to) in due {
            if !self.has_capacity(overlaps) {
                break;
            }
            let Some(target) = self.targets.get_mut(&to) else { continue };
            target.in_flight += 1;
            target.backoff.attempted(now, &mut self.rng);
            self.in_flight += 1;
            attempts.push(Attempt { to, addresses: target.addresses.clone() });
        }
        attempts
    }

    /// When [`Dialer::due`] next has something, unless something happens before.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.targets
            .values()
            .filter(|target| target.may_dial() && self.has_capacity(target.in_flight > 0))
            .map(|target| target.backoff.next)
            .min()
    }

    /// Attempts that overlap another at the same peer are for quiet times.
    fn has_capacity(&self, overlaps: bool) -> bool {
        let allowed = if overlaps { self.in_flight_allowed / 2 } else { self.in_flight_allowed };
        self.in_flight < allowed
    }
}

impl Target {
    fn may_dial(&self) -> bool {
        self.connections == 0 && self.in_flight < ATTEMPTS_PER_PEER_MAX
    }
}

impl Backoff {
    fn start(now: Instant, lag: Duration, rng: &mut SmallRng) -> Backoff {
        let next = now + lag + START_JITTER.mul_f64(rng.random_range(0.0..1.0));
        Backoff { since: next, attempts: 0, interval: STEADY_INTERVAL, next }
    }

    fn attempted(&mut self, now: Instant, rng: &mut SmallRng) {
        self.attempts += 1;
        self.next = if self.attempts < QUICK_ATTEMPTS {
            // On a fixed grid, so that a late timer does not shift all that follow.
            (self.since + QUICK_INTERVAL * self.attempts).max(now + QUICK_INTERVAL / 2)
        } else if now.saturating_duration_since(self.since) < STEADY_PERIOD {
            // A quarter off either way, so that nodes that lost the same path do not dial in step.
            now + STEADY_INTERVAL.mul_f64(rng.random_range(0.75..1.25))
        } else {
            self.interval = self.interval.mul_f64(1.5).min(INTERVAL_MAX);
            now + self.interval.mul_f64(rng.random_range(0.8..1.0))
        };
    }
}

#[cfg(test)]
mod tests;
