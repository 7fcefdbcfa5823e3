//! Outgoing connections: dials of unlinked peers, and attempts to move links to better routes.

use std::collections::BTreeMap;
use std::time::Instant;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{ConnectionState, Driver};
use crate::address::DialAddress;
use crate::connection::{DialError, Transport};
use crate::counters::increment;
use crate::dialer::{Attempt, Destination, Effort, Outcome};
use crate::events::{LinkId, RejectReason};
use crate::handle::FailedDial;
use crate::race::{DialFailure, LocalEnd, Race, RaceResult, Rank};

/// Attempts in progress.
#[derive(Default)]
pub(super) struct Dials {
    pub(super) tasks: JoinSet<DialResult>,
    /// Cancels the attempts to each destination.
    cancellations: BTreeMap<Destination, CancellationToken>,
}

/// Result of a task in [`Dials`].
pub(super) enum DialResult {
    /// The result is `None` if the attempt was cancelled.
    Attempt(Attempt, Option<RaceResult>),
    /// An attempt to replace this link.
    Migration(LinkId, RaceResult),
}

impl Dials {
    /// Cancels the attempts to the destinations that `is_obsolete` selects.
    pub(super) fn cancel(&mut self, is_obsolete: impl Fn(&Destination) -> bool) {
        for (_, token) in self.cancellations.iter().filter(|(to, _)| is_obsolete(to)) {
            token.cancel();
        }
        self.cancellations.retain(|_, token| !token.is_cancelled());
    }
}

impl Driver {
    pub(super) fn dial(&mut self, attempt: Attempt) {
        increment(&self.shared.totals.dials);
        let race = self.race(&attempt.to, attempt.addresses.clone(), attempt.effort);
        let cancellation = self
            .dials
            .cancellations
            .entry(attempt.to.clone())
            .or_default()
            .clone();
        self.dials.tasks.spawn(async move {
            DialResult::Attempt(attempt, cancellation.run_until_cancelled(race.run()).await)
        });
    }

    fn race(&self, to: &Destination, addresses: Vec<DialAddress>, effort: Effort) -> Race {
        let expected = match to {
            Destination::Node(node) => Some(*node),
            Destination::Address(_) => None,
        };
        let history = expected.map(|node| self.history(node)).unwrap_or_default();
        let prefers_tcp = history.prefers_tcp() && self.network.upgrader.is_some();
        let network = self.network.clone();
        let segment_bytes = history.segment_bytes();
        Race {
            network,
            expected,
            addresses,
            effort,
            prefers_tcp,
            segment_bytes,
            was_spare: history.was_spare,
            current: None,
        }
    }

    /// Tries better routes for the links that are due, which keep working in the meantime.
    pub(super) fn start_migrations(&mut self, now: Instant) {
        let due = self
            .state
            .iter()
            .filter(|(_, state)| state.next_migration.is_some_and(|at| at <= now));
        for id in Vec::from_iter(due.map(|(id, _)| *id)) {
            let race = self.migration(&self.state[&id]);
            if race.has_routes() {
                self.state
                    .entry(id)
                    .and_modify(|state| state.next_migration = None);
                self.dials
                    .tasks
                    .spawn(async move { DialResult::Migration(id, race.run().await) });
            } else {
                self.schedule_migration(id);
            }
        }
    }

    fn migration(&self, state: &ConnectionState) -> Race {
        let to = Destination::Node(state.link.node);
        let mut addresses = self.dialer.addresses(&to).to_vec();
        addresses.retain(|address| !state.foreign_addresses.contains(address));

        // Only the node that dialled knows the route. The other node can only offer a better transport.
        let position = |dialled| addresses.iter().position(|address| address == dialled);
        let current = Rank {
            is_fallback: state.link.transport != Transport::Quic,
            is_indirect: state.link.local_end.is_some_and(LocalEnd::is_indirect),
            address: state.dialled.as_ref().and_then(position).unwrap_or(0),
        };

        // QUIC is what a migration is looking for, so TCP gets no head start.
        Race {
            current: Some(current),
            prefers_tcp: false,
            ..self.race(&to, addresses, Effort::migration(state.migrations))
        }
    }

    pub(super) fn schedule_migration(&mut self, id: LinkId) {
        let Some(history) = self
            .state
            .get(&id)
            .map(|state| self.history(state.link.node))
        else {
            return;
        };

        self.state.entry(id).and_modify(|state| {
            let dialed_by_us = state.dialled.is_some();
            let delay = history.migration_delay(state.migrations, dialed_by_us);
            state.next_migration = Some(Instant::now() + delay);
            state.migrations = state.migrations.saturating_add(1);
        });
    }

    pub(super) fn on_dialed(&mut self, result: DialResult) {
        match result {
            DialResult::Attempt(attempt, None) => {
                self.dialer.attempt_ended(&attempt.to, Outcome::Failed)
            }
            DialResult::Attempt(Attempt { to, .. }, Some(Ok((peer, route)))) => {
                self.dialer.attempt_ended(&to, Outcome::Connected);
                if let Destination::Address(address) = to {
                    self.record_learned_key(address, peer.node);
                }

                let is_migration = false;
                self.on_authenticated(peer, Some(route), is_migration);
            }
            DialResult::Attempt(attempt, Some(Err(failures))) => {
                self.on_dial_failed(attempt, &failures)
            }
            DialResult::Migration(id, result) => {
                self.schedule_migration(id);
                match (result, self.state.get_mut(&id)) {
                    (Ok((peer, route)), current) => {
                        // If the link has ended in the meantime, this is an ordinary connection.
                        let is_migration = current.is_some();
                        self.on_authenticated(peer, Some(route), is_migration);
                    }
                    (Err(failures), Some(state)) => {
                        // An address that leads to another node, such as a private one that is also used on this
                        // network, would otherwise cost a handshake at every attempt.
                        let foreign = failures
                            .iter()
                            .filter(|failure| matches!(failure.cause, DialError::WrongKey(_)));
                        state
                            .foreign_addresses
                            .extend(foreign.map(|failure| failure.address.clone()));
                        state.link.set_route_failure(describe(&failures));
                    }
                    (Err(_), None) => {}
                }
            }
        }
    }

    fn on_dial_failed(&mut self, attempt: Attempt, failures: &[DialFailure]) {
        let Attempt { to, effort, .. } = attempt;
        if failures.iter().any(DialFailure::is_deferred) {
            self.dialer.attempt_ended(&to, Outcome::Failed);
            self.shared.failed_dials().remove(&to);
            return self.dialer.responded(Instant::now(), &to);
        }

        tracing::debug!(?to, ?failures, "dial failed");

        let is_slow = |failure: &DialFailure| {
            matches!(
                failure.cause,
                DialError::HandshakeTimeout | DialError::PacketSize
            )
        };
        let is_silent = |failure: &DialFailure| {
            matches!(failure.cause, DialError::Timeout | DialError::Refused)
        };
        let other = failures.iter().find_map(|failure| match failure.cause {
            DialError::WrongKey(node) => Some((node, failure.remote)),
            _ => None,
        });

        let outcome = if failures.iter().any(is_slow) {
            Outcome::TimedOut
        } else if other.is_none() && failures.iter().any(is_silent) {
            Outcome::Silent
        } else {
            Outcome::Failed
        };
        self.dialer.attempt_ended(&to, outcome);
        increment(&self.shared.totals.dials_failed);

        match (&to, other) {
            (Destination::Address(address), Some((node, _))) => {
                // The address usually leads to this node itself. Once its key is known, it is no longer dialled.
                return self.record_learned_key(address.clone(), node);
            }
            (Destination::Node(expected), Some((node, remote))) => {
                let known = self.shared.learned_keys().len();
                self.shared
                    .learned_keys()
                    .retain(|_, answered| answered != expected);

                if self.shared.learned_keys().len() < known {
                    // A learned address now belongs to a different node.
                    self.plan_dials();
                } else if let Some(remote) = remote {
                    let reason = RejectReason::WrongKey {
                        expected: *expected,
                    };
                    self.reject(node, remote, reason);
                }
            }
            (_, None) => {}
        }

        // An attempt that left out the default TCP route would replace a complete report with a partial one.
        let is_complete = effort.tcp_local_end == Some(0) || other.is_some();
        if self.dialer.needs_connection(&to) && is_complete && !failures.is_empty() {
            let failure = FailedDial {
                reason: describe(failures),
                is_drill: false,
            };
            self.shared.failed_dials().insert(to, failure);
        }
    }
}

/// Describes the failures in an order that does not depend on their timing.
fn describe(failures: &[DialFailure]) -> String {
    let mut lines = Vec::from_iter(failures.iter().map(DialFailure::to_string));
    lines.sort_unstable();
    lines.join("; ")
}
