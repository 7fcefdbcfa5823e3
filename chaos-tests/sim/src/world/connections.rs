//! Connection life cycle: dialling, handshake, frame delivery, idle timeout and redialling.

use vatra_protocol::Lane;
use vatra_replica::{Cost, Input};

use crate::checks::p9_priority::{self, Rank};
use crate::injected_bugs::Bug;
use crate::network::{Frame, InFlight, Pipe, Route};
use crate::world::links::{Cause, Link};
use crate::world::{Event, World};

/// Minimum and maximum idle timeout of a connection, in microseconds.
const IDLE_TIMEOUT_US: (u64, u64) = (2_200_000, 2_800_000);
/// The same for a link on a metered uplink, which outlasts a drop-out.
const UPLINK_IDLE_TIMEOUT_US: (u64, u64) = (6_000_000, 6_600_000);
/// Minimum and maximum delay before a redial, in microseconds.
const DIAL_US: (u64, u64) = (250_000, 2_000_000);
/// Time from connection setup to the first round-trip measurement, in microseconds.
const RTT_MEASUREMENT_US: u64 = 300_000;
/// Maximum number of pushes duplicated after a reconnection.
const REPEATED_MAX: usize = 20;

fn end(node: usize, peer: usize) -> usize {
    usize::from(node > peer)
}

impl World {
    pub(crate) fn link(&self, a: usize, b: usize) -> Option<&Link> {
        self.links.get(a, b)
    }

    pub(crate) fn link_mut(&mut self, a: usize, b: usize) -> Option<&mut Link> {
        self.links.get_mut(a, b)
    }

    pub(crate) fn pipe(&mut self, from: usize, to: usize) -> &mut Pipe {
        let link = self.link_mut(from, to).expect("the nodes are linked");
        &mut link.pipes[end(from, to)]
    }

    /// Returns whether `node` considers its connection to `peer` up.
    #[must_use]
    pub fn is_up(&self, node: usize, peer: usize) -> bool {
        self.link(node, peer)
            .is_some_and(|link| link.up[end(node, peer)])
    }

    /// Returns whether the topology has a link between `a` and `b`.
    #[must_use]
    pub fn is_linked(&self, a: usize, b: usize) -> bool {
        self.link(a, b).is_some()
    }

    /// Returns the one-way delay from `from` to `to` without jitter, in microseconds.
    ///
    /// # Panics
    ///
    /// Panics if the nodes are not linked.
    #[must_use]
    pub fn delay_us(&self, from: usize, to: usize) -> u64 {
        self.link(from, to).expect("the nodes are linked").pipes[end(from, to)]
            .shape
            .delay_us
    }

    /// Returns the bandwidth from `from` to `to` in bytes per second, or `None` if it is unlimited or they are not linked.
    pub(crate) fn rate(&self, from: usize, to: usize) -> Option<u64> {
        let link_rate = self.link(from, to)?.pipes[end(from, to)].shape.rate;
        self.uplinks.bottleneck(from, to, link_rate)
    }

    pub(crate) fn peers_of(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|peer| self.links.get(node, *peer).is_some())
            .collect()
    }

    pub(crate) fn schedule_dial(&mut self, a: usize, b: usize, is_immediate: bool) {
        let wait = if is_immediate {
            10_000
        } else {
            self.network_rng.between(DIAL_US.0, DIAL_US.1)
        };
        let at = self.now_us + wait;

        if self.has_bug(Bug::NeverRedial) && !is_immediate {
            return;
        }
        let Some(link) = self.link_mut(a, b) else {
            return;
        };

        if !link.is_dialing && link.is_wanted {
            link.is_dialing = true;
            let at = at.max(link.banned_until);
            self.schedule(at, Event::Dial { a, b });
        }
    }

    pub(crate) fn dial(&mut self, a: usize, b: usize) {
        let now = self.now_us;
        let Some(link) = self.link_mut(a, b) else {
            return;
        };

        link.is_dialing = false;
        let open =
            link.is_wanted && !link.pipes.iter().any(Pipe::is_cut) && link.banned_until <= now;
        let ends_up = link.up;
        if ends_up == [true, true] {
            return;
        }

        self.monitor.on_dial(a, b);
        let running = self.nodes[a].is_running() && self.nodes[b].is_running();
        if !open
            || !running
            || self.twin_is_up(a, b)
            || !self.is_admitted(a, b)
            || !self.is_admitted(b, a)
        {
            return self.schedule_dial(a, b, false);
        }

        for (node, peer) in [(a, b), (b, a)] {
            if self.is_up(node, peer) {
                // The peer reconnected before this end noticed that the old connection was dead.
                self.close_connection(node, peer);
                self.drain();
            }
        }

        let link = self.link_mut(a, b).expect("looked up above");
        link.number += 1;
        link.pipes.iter_mut().for_each(Pipe::clear);

        let number = link.number;
        let there = link.pipes[end(a, b)].shape.delay_us;
        let back = link.pipes[end(b, a)].shape.delay_us;
        link.handshake_until[end(b, a)] = now + there;
        link.handshake_until[end(a, b)] = now + there + back;
        self.tally.connections += 1;
        self.schedule(
            now + there,
            Event::Up {
                node: b,
                peer: a,
                number,
            },
        );

        self.schedule(
            now + there + back,
            Event::Up {
                node: a,
                peer: b,
                number,
            },
        );
    }

    /// Returns whether the TLS handshake admits `peer`, which requires a certificate that is valid under the charter in
    /// force.
    ///
    /// Nodes of another federation are admitted deliberately, to test that the core also rejects them.
    fn is_admitted(&self, node: usize, peer: usize) -> bool {
        let ours = &self.nodes[node].site;
        let theirs = &self.nodes[peer].site;
        let known = |replica: &vatra_replica::Replica| {
            replica.trust().node(&theirs.key).is_some()
                || replica.trust().charter().admit(&theirs.certificate).is_ok()
        };
        ours.charter.founding_hash() != theirs.charter.founding_hash()
            || self.nodes[node].replica().is_some_and(known)
    }

    pub(crate) fn on_connected(&mut self, node: usize, peer: usize, number: u64) {
        let default_cost = self.setup.cost;
        let Some(link) = self.link_mut(node, peer) else {
            return;
        };
        if link.number != number || self.nodes[node].core.is_none() {
            return;
        }
        if self.nodes[node].is_paused {
            return self.nodes[node]
                .deferred
                .push(Event::Up { node, peer, number });
        }

        let link = self.link_mut(node, peer).expect("looked up above");
        let cost = link.cost.unwrap_or(default_cost);
        link.up[end(node, peer)] = true;

        let timeout_us = self.random_idle_timeout(node, peer);
        let cut_number = self.pipe(peer, node).cut_number;
        if self.pipe(peer, node).is_cut() || !self.nodes[peer].is_running() {
            self.schedule(
                self.now_us + timeout_us,
                Event::IdleTimeout {
                    node,
                    peer,
                    number,
                    cut_number,
                },
            );
        }

        self.nodes[node].reset_connection(peer);
        self.history.record(self.now_us, node, b"up");

        let key = self.nodes[peer].key();
        self.inbox
            .push_back((node, Input::LinkUp { peer: key, cost }));
        self.drain();
        self.repeat_pushes(node, peer);
        self.schedule(
            self.now_us + RTT_MEASUREMENT_US,
            Event::RttMeasured { node, peer, number },
        );
    }

    /// Randomly resends recent pushes after a reconnection, to simulate duplicate delivery.
    fn repeat_pushes(&mut self, node: usize, peer: usize) {
        let before = self.nodes[node].pushed.remove(&peer).unwrap_or_default();
        let duplicate_permille = self.pipe(node, peer).shape.duplicate_permille;
        if !before.is_empty() && self.network_rng.permille(duplicate_permille * 10) {
            for entry in before.into_iter().rev().take(REPEATED_MAX) {
                self.tally.duplicates += 1;
                let lane = Lane::from(entry.header().class);
                self.send_entries(node, peer, None, lane, None, &[entry.entry()]);
            }
        }
    }

    pub(crate) fn on_rtt_measured(&mut self, node: usize, peer: usize, number: u64) {
        let Some(link) = self.link(node, peer) else {
            return;
        };

        if link.number == number && self.is_up(node, peer) {
            let link = self.link(node, peer).expect("looked up above");
            let rtt: u64 = link
                .pipes
                .iter()
                .map(|pipe| pipe.shape.delay_us + pipe.shape.jitter_us / 2)
                .sum();
            let rtt_ms = u32::try_from(rtt.div_ceil(1000)).unwrap_or(u32::MAX);
            let key = self.nodes[peer].key();
            self.inbox
                .push_back((node, Input::RoundTrip { peer: key, rtt_ms }));
        }
    }

    /// Schedules the idle timeout by which `node` notices that its link was cut or that `peer` has stopped.
    pub(crate) fn schedule_idle_timeout(&mut self, node: usize, peer: usize) {
        let timeout_us = self.random_idle_timeout(node, peer);
        let Some(link) = self.link(node, peer) else {
            return;
        };

        let number = link.number;
        let cut_number = self.pipe(peer, node).cut_number;
        self.schedule(
            self.now_us + timeout_us,
            Event::IdleTimeout {
                node,
                peer,
                number,
                cut_number,
            },
        );
    }

    fn random_idle_timeout(&mut self, node: usize, peer: usize) -> u64 {
        let key = self.nodes[peer].key();
        let replica = self.nodes[node].replica();
        let has_role = replica.is_some_and(|it| it.link_roles().any(|(other, _)| other == key));

        let (min_us, max_us) = if has_role {
            UPLINK_IDLE_TIMEOUT_US
        } else {
            IDLE_TIMEOUT_US
        };
        self.network_rng.between(min_us, max_us)
    }

    pub(crate) fn on_idle_timeout(
        &mut self,
        node: usize,
        peer: usize,
        number: u64,
        cut_number: u64,
    ) {
        if !self.is_up(node, peer)
            || self
                .link(node, peer)
                .is_none_or(|link| link.number != number)
        {
            return;
        }

        if self.nodes[node].is_paused {
            return self.nodes[node].deferred.push(Event::IdleTimeout {
                node,
                peer,
                number,
                cut_number,
            });
        }

        let other_is_up = self.is_up(peer, node) && self.nodes[peer].is_running();
        let pipe = self.pipe(peer, node);
        if !other_is_up || (pipe.is_cut() && pipe.cut_number == cut_number) {
            self.close_connection(node, peer);
        }
    }

    /// Sets the cost class of a link, or restores the default if `cost` is `None`.
    ///
    /// Nodes read the cost when a connection comes up, so a change closes the current connection.
    pub fn set_cost(&mut self, a: usize, b: usize, cost: Option<Cost>) {
        let default_cost = self.setup.cost;
        let Some(link) = self.link_mut(a, b) else {
            return;
        };

        let before = std::mem::replace(&mut link.cost, cost);
        if before.unwrap_or(default_cost) != cost.unwrap_or(default_cost) {
            for (node, peer) in [(a, b), (b, a)] {
                if self.is_up(node, peer) {
                    self.close_connection(node, peer);
                }
            }
        }
    }

    /// Closes the connection at `node`. The peer learns of it after one link delay, or by timeout if the link is cut.
    pub(crate) fn close_connection(&mut self, node: usize, peer: usize) {
        let Some(link) = self.link_mut(node, peer) else {
            return;
        };

        link.up[end(node, peer)] = false;
        let number = link.number;
        if link.pipes.iter().any(Pipe::is_cut) {
            link.record_cause(Cause::Cut);
        }

        self.discard_queued(node, peer);
        let pipe = self.pipe(node, peer);
        let is_cut = pipe.is_cut();
        let delay = pipe.shape.delay_us;
        self.nodes[node].reset_connection(peer);
        self.monitor
            .requests
            .entry((node, peer))
            .or_default()
            .on_disconnect();
        self.history.record(self.now_us, node, b"down");

        let key = self.nodes[peer].key();
        self.inbox.push_back((node, Input::LinkDown { peer: key }));
        if !self.is_up(peer, node) {
            return self.schedule_dial(node, peer, false);
        }

        if is_cut {
            self.schedule_idle_timeout(peer, node);
        } else {
            let cut_number = self.pipe(node, peer).cut_number;
            self.schedule(
                self.now_us + delay,
                Event::IdleTimeout {
                    node: peer,
                    peer: node,
                    number,
                    cut_number,
                },
            );
        }
    }

    /// Drops the connection of a process that has exited. The peer notices by timeout.
    pub(crate) fn drop_connection_on_exit(&mut self, node: usize, peer: usize) {
        let Some(link) = self.link_mut(node, peer) else {
            return;
        };

        if link.up != [false; 2] {
            link.record_cause(Cause::Kill);
        }

        link.up[end(node, peer)] = false;
        self.discard_queued(node, peer);
        self.schedule_idle_timeout(peer, node);
    }

    /// Discards the frames that `node` has queued for `peer` and counts them as lost.
    fn discard_queued(&mut self, node: usize, peer: usize) {
        let Some(link) = self.link_mut(node, peer) else {
            return;
        };

        let pipe = &mut link.pipes[end(node, peer)];
        let waiting = pipe.backlog().0 as u64;
        pipe.clear();
        link.count_lost(end(node, peer), link.number, waiting);
        self.tally.lost += waiting;
    }

    /// Queues a frame. Returns `false` if the lane is full or the connection is down.
    ///
    /// A frame without a `rank` is exempt from P9. Only the pushes and responses of honest nodes have one.
    pub(crate) fn send_frame(
        &mut self,
        from: usize,
        to: usize,
        lane: Lane,
        rank: Option<Rank>,
        frame: Frame,
    ) -> bool {
        if !self.is_up(from, to) {
            return false;
        }

        let rank = rank.filter(|_| self.is_honest(from));
        if let Some(rank) = rank
            && let Some(violation) = p9_priority::check(self, from, to, lane, rank)
        {
            self.violation(violation);
        }

        let bytes = frame.bytes();
        let unbounded = self.has_bug(Bug::UnboundedQueue);
        let pipe = self.pipe(from, to);
        if !pipe.has_capacity(lane, bytes) && !unbounded {
            return false;
        }

        self.tally.frame_bytes += bytes as u64;
        self.monitor.on_frame_sent(from, bytes);
        self.pipe(from, to).queue(lane, frame, rank);
        self.advance_pipe(from, to, false);
        true
    }

    pub(crate) fn on_pipe_free(&mut self, from: usize, to: usize, number: u64) {
        if self
            .link(from, to)
            .is_some_and(|link| link.number == number)
        {
            self.advance_pipe(from, to, true);
            self.pump(from, to);
        }
    }

    fn advance_pipe(&mut self, from: usize, to: usize, mut is_free: bool) {
        let number = self.link(from, to).expect("the nodes are linked").number;
        loop {
            let now = self.now_us;
            let link = self.links.get_mut(from, to).expect("the nodes are linked");
            let route = Route {
                from,
                to,
                uplinks: &mut self.uplinks,
            };
            let Some(step) =
                link.pipes[end(from, to)].send(now, is_free, route, &mut self.network_rng)
            else {
                return;
            };

            if let Some((in_flight, at)) = step.completed {
                self.schedule(
                    at,
                    Event::Arrive {
                        from,
                        to,
                        number,
                        in_flight,
                    },
                );
            }

            if let Some(at) = step.free_at {
                return self.schedule(at, Event::PipeFree { from, to, number });
            }

            is_free = true;
        }
    }

    pub(crate) fn arrive(&mut self, from: usize, to: usize, number: u64, in_flight: InFlight) {
        let current = self
            .link(from, to)
            .is_some_and(|link| link.number == number);
        let handshake_end = self
            .link(from, to)
            .map_or(0, |link| link.handshake_until[end(to, from)]);
        if current && !self.is_up(to, from) && self.now_us < handshake_end {
            // The link became faster during the handshake. Delay the frame until the connection is up.
            return self.schedule(
                handshake_end + 1,
                Event::Arrive {
                    from,
                    to,
                    number,
                    in_flight,
                },
            );
        }

        if current && self.nodes[to].is_paused {
            // Defer before checking the connection, because the event that brings it up may be deferred too.
            return self.nodes[to].deferred.push(Event::Arrive {
                from,
                to,
                number,
                in_flight,
            });
        }

        if !current || !self.is_up(to, from) {
            let is_dead = self.nodes[to].core.is_none();
            if let Some(link) = self.link_mut(from, to) {
                if current && is_dead {
                    link.record_cause(Cause::Kill);
                }
                link.count_lost(end(from, to), number, 1);
            }
            self.tally.lost += 1;
            return;
        }

        if self.pipe(from, to).is_cut() {
            return self.pipe(from, to).stall(in_flight);
        }

        if in_flight.is_corrupt {
            self.decode_corrupted(from, to, &in_flight);
        }

        let duplicate_permille = self.pipe(from, to).shape.duplicate_permille;
        let again = self
            .network_rng
            .permille(duplicate_permille)
            .then(|| in_flight.clone());
        self.receive(from, to, in_flight);

        if let Some(in_flight) = again.filter(|_| self.is_up(to, from)) {
            self.tally.duplicates += 1;
            self.receive(from, to, in_flight);
        }
    }

    pub(crate) fn heal_pipe(&mut self, from: usize, to: usize) {
        let Some(link) = self.link(from, to) else {
            return;
        };

        let number = link.number;
        for in_flight in self.pipe(from, to).heal() {
            self.schedule(
                self.now_us,
                Event::Arrive {
                    from,
                    to,
                    number,
                    in_flight,
                },
            );
        }
    }
}
