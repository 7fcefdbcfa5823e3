//! BBR-style congestion control that keeps bottleneck queues short.
//!
//! Loss-based congestion control grows its window until packets are dropped. On a low-bandwidth link this fills the
//! bottleneck queue with seconds of data, which delays urgent frames (bufferbloat), and it mistakes random satellite
//! loss for congestion. This controller instead estimates the bandwidth-delay product (BDP) as the delivery rate times
//! the minimum RTT, and keeps the window slightly above it (Cardwell and others, "BBR: Congestion-Based Congestion
//! Control", 2016). It needs no configuration.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn::{Connection, VarInt};
use quinn_proto::RttEstimator;

/// Initial and minimum congestion window, in packets.
const INITIAL_WINDOW_PACKETS: u64 = 10;
const WINDOW_PACKETS_MIN: u64 = 4;

/// Number of rounds over which the maximum delivery rate is taken.
const RATE_WINDOW_ROUNDS: usize = 8;

/// Startup ends after this many rounds in which the rate grew by less than 25%.
const ROUNDS_WITHOUT_GROWTH: u32 = 3;

/// Window headroom above the BDP: a fraction of the BDP, plus a duration at the delivery rate. The headroom bounds the
/// queue at the bottleneck. It is needed to discover an increase in bandwidth, and to tolerate late acknowledgements
/// from a busy peer.
const HEADROOM: f64 = 0.25;
const HEADROOM_TIME: Duration = Duration::from_millis(25);

/// Loss ratio above which the bottleneck queue is assumed to be smaller than the headroom. Random loss on radio links
/// is lower.
const LOSS_MAX: f64 = 0.15;

/// Lifetime of a minimum RTT sample. Paths change, so the window is then reduced briefly to drain the queue and measure
/// again.
const MIN_RTT_TTL: Duration = Duration::from_secs(30);

/// Time for which the sender may be application-limited before its rate samples are discarded.
const RATE_TTL: Duration = Duration::from_secs(30);

/// Time after the loss of a packet for which a path counts as lossy.
const LOSSY_PERIOD: Duration = Duration::from_secs(60);

/// Time without a sent packet after which a sender with a full window counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_millis(500);

/// Packets up to this size fit in any path, in bytes.
const SMALL_PACKET_BYTES: u64 = 400;
/// The packet size that QUIC requires of a path, in bytes. quinn handles the loss of larger packets by lowering the MTU.
const BASE_PACKET_BYTES: u64 = 1_200;
/// Difference in size up to which a packet counts as a retransmission of another, in bytes.
const SIZE_TOLERANCE_BYTES: u64 = 64;
/// Number of large packets without an acknowledgement from which a path counts as dropping them.
const UNACKNOWLEDGED_MAX: u32 = 3;

/// Creates a controller for each new path.
#[derive(Debug)]
pub(crate) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(BdpController::new(now, current_mtu))
    }
}

/// Closes a connection, exempting the close frame from congestion control.
///
/// quinn 0.11 stops processing acknowledgements once a connection is closing, so a full window would block the close
/// frame and the peer would have to wait for a timeout.
pub(crate) fn close(connection: &Connection, code: VarInt) {
    if let Some(controller) = controller(connection) {
        controller.phase.is_closing.store(true, Ordering::Relaxed);
    }
    connection.close(code, b"");
}

/// Lets the next packet exceed the congestion window.
///
/// While data waits for a full window, quinn 0.11 sends no acknowledgements either. After a drop-out, the peer would hear
/// nothing until the next probe timeout, which has backed off.
pub(crate) fn allow_probe(connection: &Connection) {
    if let Some(controller) = controller(connection) {
        controller.phase.is_probing.store(true, Ordering::Relaxed);
    }
}

/// Marks the end of the handshake, some of whose packets are never acknowledged.
pub(crate) fn mark_established(connection: &Connection) {
    if let Some(controller) = controller(connection) {
        controller
            .phase
            .is_established
            .store(true, Ordering::Relaxed);
    }
}

/// Returns the time since which large packets have been sent repeatedly without any being acknowledged.
///
/// If this persists while small packets arrive, the path is an MTU black hole (RFC 8899, section 4.3).
pub(crate) fn retransmitting_since(connection: &Connection) -> Option<Instant> {
    controller(connection)?.large_packets.failing_since
}

/// Returns whether a full congestion window has kept this node from sending anything for a while.
pub(crate) fn is_blocked(connection: &Connection) -> bool {
    controller(connection).is_some_and(|controller| controller.is_blocked(Instant::now()))
}

/// Returns whether the path has recently lost a packet that this node sent.
pub(crate) fn is_lossy(connection: &Connection) -> bool {
    controller(connection)
        .and_then(|controller| controller.lost_at)
        .is_some_and(|at| at.elapsed() < LOSSY_PERIOD)
}

fn controller(connection: &Connection) -> Option<Box<BdpController>> {
    connection.congestion_state().into_any().downcast().ok()
}

/// The large packets that have been sent since one of their size was acknowledged.
#[derive(Clone, Copy, Debug, Default)]
struct LargePackets {
    /// Size from which a packet is comparable to the first of them, in bytes.
    bytes_min: u64,
    unacknowledged: u32,
    /// Time at which their number reached [`UNACKNOWLEDGED_MAX`].
    failing_since: Option<Instant>,
}

impl LargePackets {
    fn sent(&mut self, now: Instant, bytes: u64) {
        if self.unacknowledged == 0 {
            self.bytes_min = bytes
                .min(BASE_PACKET_BYTES)
                .saturating_sub(SIZE_TOLERANCE_BYTES)
                .max(SMALL_PACKET_BYTES);
        }

        if bytes >= self.bytes_min {
            self.unacknowledged = self.unacknowledged.saturating_add(1);
        }

        if self.unacknowledged >= UNACKNOWLEDGED_MAX {
            self.failing_since.get_or_insert(now);
        }
    }

    fn acknowledged(&mut self, bytes: u64) {
        if bytes >= self.bytes_min {
            *self = LargePackets::default();
        }
    }
}

/// The phase of a connection. Shared with clones of its controller, because quinn gives access only to a clone.
#[derive(Debug, Default)]
struct Phase {
    is_established: AtomicBool,
    /// Whether the next packet may exceed the window.
    is_probing: AtomicBool,
    is_closing: AtomicBool,
}

/// Congestion control state of one path.
#[derive(Clone, Debug)]
struct BdpController {
    mtu: u64,
    round: Round,
    /// Ring buffer of recent delivery rates, in bytes per second. `next` is the slot to write next.
    rates: [f64; RATE_WINDOW_ROUNDS],
    next: usize,
    /// `None` after startup.
    startup: Option<Startup>,
    /// Scale of the headroom, from 0 to 1. Halved after each lossy round and restored gradually.
    headroom_scale: f64,
    min_rtt: Option<MinRtt>,
    /// Time of the last round that was not application-limited.
    saturated_at: Instant,
    /// Time at which the last loss was detected.
    lost_at: Option<Instant>,
    large_packets: LargePackets,
    /// An upper bound of the bytes in flight. quinn states the exact number only with an acknowledgement.
    in_flight: u64,
    last_sent_at: Instant,
    phase: Arc<Phase>,
}

/// The growth of the delivery rate during startup.
#[derive(Clone, Copy, Debug, Default)]
struct Startup {
    /// The rate of the last round in which it grew, in bytes per second.
    best_rate: f64,
    rounds_without_growth: u32,
}

impl Startup {
    /// Returns the state after a round with the delivery rate `rate`, or `None` if the rate has stopped growing.
    fn after_round(self, rate: f64) -> Option<Startup> {
        if rate >= self.best_rate * 1.25 {
            return Some(Startup {
                best_rate: rate,
                rounds_without_growth: 0,
            });
        }

        let rounds_without_growth = self.rounds_without_growth + 1;
        if rounds_without_growth >= ROUNDS_WITHOUT_GROWTH {
            return None;
        }

        Some(Startup {
            rounds_without_growth,
            ..self
        })
    }
}

/// A measurement round. It ends when a packet sent after its start is acknowledged, which takes at least one RTT.
#[derive(Clone, Debug)]
struct Round {
    since: Instant,
    delivered: u64,
    lost: u64,
    highest_rtt: Duration,
    is_over: bool,
}

/// Minimum RTT estimate.
#[derive(Clone, Copy, Debug)]
struct MinRtt {
    time: Duration,
    /// Time at which a sample was last within 12.5% of the minimum.
    confirmed_at: Instant,
    probe: Option<RttProbe>,
}

/// A period with a reduced window, in which the minimum RTT is measured again.
#[derive(Clone, Copy, Debug)]
struct RttProbe {
    until: Instant,
    /// The lowest sample so far.
    lowest: Duration,
}

impl MinRtt {
    fn confirmed(now: Instant, time: Duration) -> MinRtt {
        MinRtt {
            time,
            confirmed_at: now,
            probe: None,
        }
    }
}

impl Round {
    fn new(since: Instant) -> Round {
        Round {
            since,
            delivered: 0,
            lost: 0,
            highest_rtt: Duration::ZERO,
            is_over: false,
        }
    }
}

impl BdpController {
    fn new(now: Instant, mtu: u16) -> BdpController {
        BdpController {
            mtu: mtu.into(),
            round: Round::new(now),
            rates: [0.0; RATE_WINDOW_ROUNDS],
            next: 0,
            startup: Some(Startup::default()),
            headroom_scale: 1.0,
            min_rtt: None,
            saturated_at: now,
            lost_at: None,
            large_packets: LargePackets::default(),
            in_flight: 0,
            last_sent_at: now,
            phase: Arc::default(),
        }
    }

    fn rate(&self) -> f64 {
        self.rates.iter().copied().fold(0.0, f64::max)
    }

    fn is_blocked(&self, now: Instant) -> bool {
        self.in_flight + self.mtu > self.window() && now >= self.last_sent_at + BLOCKED_AFTER
    }

    fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.large_packets.acknowledged(bytes);
        self.round.delivered += bytes;
        self.round.is_over |= sent >= self.round.since;

        let rtt = now.saturating_duration_since(sent);
        self.round.highest_rtt = self.round.highest_rtt.max(rtt);
        self.update_min_rtt(now, rtt);
    }

    /// Updates the minimum RTT with a sample, starting or finishing a probe if the estimate has expired.
    fn update_min_rtt(&mut self, now: Instant, time: Duration) {
        let min_rtt = self.min_rtt.get_or_insert(MinRtt::confirmed(now, time));
        if time <= min_rtt.time + min_rtt.time / 8 {
            *min_rtt = MinRtt::confirmed(now, time.min(min_rtt.time));
            return;
        }

        // A higher sample may only measure our own queue, so the minimum rises only after a probe has drained it.
        if let Some(probe) = min_rtt.probe {
            let lowest = probe.lowest.min(time);
            if now >= probe.until {
                *min_rtt = MinRtt::confirmed(now, lowest);
            } else {
                min_rtt.probe = Some(RttProbe { lowest, ..probe });
            }
        } else if now.saturating_duration_since(min_rtt.confirmed_at) >= MIN_RTT_TTL {
            // One round trip drains the queue, and the second measures the path without it.
            min_rtt.probe = Some(RttProbe {
                until: now + 2 * time,
                lowest: time,
            });
        }
    }

    /// Ends the round, if it is complete, after a batch of acknowledgements, and updates the rate, headroom and startup
    /// state.
    fn end_acks(&mut self, now: Instant, is_app_limited: bool) {
        let took = now
            .saturating_duration_since(self.round.since)
            .as_secs_f64();
        if !self.round.is_over || took <= 0.0 {
            return;
        }

        let Round {
            delivered,
            lost,
            highest_rtt,
            ..
        } = std::mem::replace(&mut self.round, Round::new(now));
        let rate = delivered as f64 / took;

        // An application-limited round never lowers the estimate, so an old one would outlive a drop in bandwidth.
        if now.saturating_duration_since(self.saturated_at) >= RATE_TTL {
            self.rates = [0.0; RATE_WINDOW_ROUNDS];
            self.startup = Some(Startup::default());
            self.saturated_at = now;
        }

        // An application-limited round underestimates the bandwidth, so use its rate only if it exceeds the current
        // estimate.
        if is_app_limited {
            if rate > self.rate() {
                self.rates[self.next] = rate;
            }
            return;
        }

        self.saturated_at = now;
        self.rates[self.next] = rate;
        self.next = (self.next + 1) % RATE_WINDOW_ROUNDS;

        let is_lossy = lost as f64 > LOSS_MAX * (delivered + lost) as f64;
        self.headroom_scale = if is_lossy {
            self.headroom_scale / 2.0
        } else {
            (self.headroom_scale + 0.125).min(1.0)
        };

        // Waiting until the rate stops growing would queue a whole round trip of data in front of new frames. Growing
        // delay reveals the bottleneck earlier (RFC 9406).
        let has_queue = self.min_rtt.is_some_and(|min_rtt| {
            highest_rtt > min_rtt.time.mul_f64(1.0 + HEADROOM) + 2 * HEADROOM_TIME
        });
        if is_lossy || has_queue {
            self.startup = None;
        } else if let Some(startup) = self.startup {
            self.startup = startup.after_round(rate);
        }
    }

    /// Returns the congestion window in bytes.
    fn window(&self) -> u64 {
        let min_rtt = match self.min_rtt {
            Some(min_rtt) if self.rate() > 0.0 => min_rtt,
            _ => return INITIAL_WINDOW_PACKETS * self.mtu,
        };

        let bdp = self.rate() * min_rtt.time.as_secs_f64();
        let headroom =
            self.headroom_scale * (HEADROOM * bdp + self.rate() * HEADROOM_TIME.as_secs_f64());
        let allowed = if min_rtt.probe.is_some() {
            bdp / 2.0
        } else if self.startup.is_some() {
            // During startup, double the window every round trip, as in slow start.
            (2.0 * bdp + headroom).max((INITIAL_WINDOW_PACKETS * self.mtu) as f64)
        } else {
            bdp + headroom
        };
        (allowed as u64).max(WINDOW_PACKETS_MIN * self.mtu)
    }
}

impl Controller for BdpController {
    fn on_sent(&mut self, now: Instant, bytes: u64, _: u64) {
        self.in_flight += bytes;
        self.last_sent_at = now;
        self.phase.is_probing.store(false, Ordering::Relaxed);

        if self.phase.is_established.load(Ordering::Relaxed) {
            self.large_packets.sent(now, bytes);
        }
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        self.acknowledged(now, sent, bytes);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _: Option<u64>) {
        self.in_flight = in_flight;
        self.end_acks(now, app_limited);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        _: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        if is_persistent_congestion {
            // Persistent congestion suggests that the path has changed, so start again. The record of large packets is
            // kept, because the reset must not hide an MTU black hole.
            let phase = self.phase.clone();
            let large_packets = self.large_packets;
            *self = BdpController {
                phase,
                large_packets,
                in_flight: self.in_flight,
                ..BdpController::new(now, u16::try_from(self.mtu).unwrap_or(u16::MAX))
            };
        }

        self.in_flight = self.in_flight.saturating_sub(lost_bytes);
        self.round.lost += lost_bytes;
        // An ECN mark is a congestion event without loss.
        if lost_bytes > 0 {
            self.lost_at = Some(now);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu.into();
    }

    fn window(&self) -> u64 {
        // quinn sends a packet only if the bytes in flight stay strictly below the window.
        if self.phase.is_closing.load(Ordering::Relaxed) {
            u64::MAX
        } else if self.phase.is_probing.load(Ordering::Relaxed) {
            self.window().max(self.in_flight + self.mtu) + 1
        } else {
            self.window() + 1
        }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW_PACKETS * self.mtu
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests;
