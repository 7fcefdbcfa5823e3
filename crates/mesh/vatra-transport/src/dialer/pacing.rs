//! Pacing of handshakes after the outage of a metered uplink.
//!
//! Simultaneous handshakes on all links would fill the uplink just when alerts are waiting. The peer of a lost spare link
//! is therefore only probed, and waits for its turn once it responds. No turn depends on another peer, which may be gone.

use std::time::{Duration, Instant};

use vatra_protocol::NodeKey;

use super::{Backoff, Destination, Dialer, QUICK_ATTEMPTS, Target, UNPROBED_INTERVAL};
use crate::config::UplinkRole;

/// Interval between the turns of a node behind the uplink. A site of three nodes starts one handshake a second.
const TURN_INTERVAL: Duration = Duration::from_secs(3);
/// The same for a peer for which an urgent message is waiting.
const TURN_INTERVAL_URGENT: Duration = Duration::from_secs(1);
/// Time for which the other nodes, which cannot coordinate their handshakes, leave them to the node behind the uplink.
const REMOTE_DELAY: Duration = Duration::from_secs(40);
/// Time after which a peer that is silent again loses its turn.
const TURN_DURATION: Duration = Duration::from_secs(15);

/// The progress of a peer whose spare link was lost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pacing {
    role: UplinkRole,
    stage: Stage,
    /// Start of the stage.
    since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Attempts end at the first response.
    Probing,
    /// The peer has responded, and is not dialled until its turn.
    Waiting,
    /// The peer is dialled like any other.
    Dialling,
}

impl Pacing {
    fn enter(&mut self, now: Instant, stage: Stage) {
        self.stage = stage;
        self.since = now;
    }
}

impl Target {
    pub(super) fn awaits_turn(&self) -> bool {
        self.pacing
            .is_some_and(|pacing| pacing.stage == Stage::Waiting)
    }

    /// Returns whether an attempt must end before its handshake.
    pub(super) fn defers_handshake(&self, is_urgent: bool) -> bool {
        self.pacing.is_some_and(|pacing| {
            pacing.stage == Stage::Probing && (pacing.role.is_local || !is_urgent)
        })
    }

    /// Returns whether a handshake without a probe is allowed. It bypasses the pacing, so a short outage has none.
    pub(super) fn may_skip_probe(&self, now: Instant) -> bool {
        self.pacing
            .is_none_or(|pacing| now >= pacing.since + UNPROBED_INTERVAL)
    }
}

impl Dialer {
    /// Paces the next handshake with `node`, whose spare link has failed.
    pub(crate) fn pace(&mut self, now: Instant, node: NodeKey, role: UplinkRole) {
        if let Some(target) = self.targets.get_mut(&Destination::Node(node))
            && target.connections == 0
        {
            target.pacing = Some(Pacing {
                role,
                stage: Stage::Probing,
                since: now,
            });
        }
    }

    /// Records that `to` has responded to an attempt that deferred its handshake.
    pub(crate) fn responded(&mut self, now: Instant, to: &Destination) {
        if let Some(target) = self.targets.get_mut(to)
            && let Some(pacing) = &mut target.pacing
            && pacing.stage == Stage::Probing
        {
            pacing.enter(now, Stage::Waiting);

            // The uplink is back, so the formerly listed peers should be dialled now.
            self.reset_backoff(now);
        }
    }

    /// Returns the earliest time of the turn of `to`, if it is waiting for one.
    pub(super) fn turn_at(&self, to: &Destination, target: &Target) -> Option<Instant> {
        let pacing = target.pacing.filter(|_| target.awaits_turn())?;
        let is_urgent = self.is_urgent(to);
        if !pacing.role.is_local {
            let delay = if is_urgent {
                Duration::ZERO
            } else {
                REMOTE_DELAY
            };
            return Some(pacing.since + delay);
        }

        let interval = if is_urgent {
            TURN_INTERVAL_URGENT
        } else {
            TURN_INTERVAL
        };
        let last_turn = self.turns.values().max();
        Some(last_turn.map_or(pacing.since, |at| *at + interval))
    }

    /// Ends the turns of silent peers, and starts those that are due.
    pub(super) fn advance_turns(&mut self, now: Instant) {
        for target in self.targets.values_mut() {
            if let Some(pacing) = &mut target.pacing
                && pacing.stage == Stage::Dialling
                && target.is_silent
                && now >= pacing.since + TURN_DURATION
            {
                pacing.enter(now, Stage::Probing);
            }
        }

        while let Some(to) = self.next_turn(now)
            && let Some(target) = self.targets.get_mut(&to)
            && let Some(pacing) = &mut target.pacing
        {
            pacing.enter(now, Stage::Dialling);
            if pacing.role.is_local {
                self.turns.insert(pacing.role.member, now);
            }

            // The peer is known to respond, so one quick attempt is enough.
            target.backoff = Backoff {
                attempts: QUICK_ATTEMPTS - 1,
                next: now,
                ..Backoff::start(now, Duration::ZERO, &mut self.rng)
            };
        }
    }

    /// Returns the peer whose turn it is. Members alternate, so that one with many nodes cannot delay the others.
    fn next_turn(&self, now: Instant) -> Option<Destination> {
        self.targets
            .iter()
            .filter(|(to, target)| self.turn_at(to, target).is_some_and(|at| at <= now))
            .filter_map(|(to, target)| Some((to, target.pacing?)))
            .min_by_key(|(_, pacing)| (self.turns.get(&pacing.role.member), pacing.since))
            .map(|(to, _)| to.clone())
    }
}
