//! How much may be under way on a path: what fills the line, and little more.
//!
//! QUIC's usual control sends more and more until packets are lost. On a thin line that keeps the queue before it full,
//! seconds long, and an alert waits in it; and each packet that a satellite loses looks to it like a full line. This one goes
//! by what arrives, as BBR does (Cardwell and others, "BBR: Congestion-Based Congestion Control", 2016): the rate at which
//! packets are acknowledged, times the shortest round trip, is what the line itself holds. Nothing is configured.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn::{Connection, VarInt};
use quinn_proto::RttEstimator;

/// Packets under way until a rate is known, and always.
const INITIAL_WINDOW_PACKETS: u64 = 10;
const WINDOW_PACKETS_MIN: u64 = 4;

/// Rounds whose highest rate counts.
const RATE_WINDOW_ROUNDS: usize = 8;

/// The start is over once the rate has grown by less than a quarter for so many rounds.
const ROUNDS_WITHOUT_GROWTH: u32 = 3;

/// More than the line holds, as a share of it and as time: so much can wait in the queue before it. Without any, a rate that
/// has risen would not be found out; and ends that are busy acknowledge late.
const HEADROOM: f64 = 0.25;
const HEADROOM_TIME: Duration = Duration::from_millis(25);

/// Share of lost bytes at which the queue is taken for shorter than the surplus. Radio links lose less by themselves.
const LOSS_MAX: f64 = 0.15;

/// A shortest round trip is believed for so long; then less is sent for a moment, so that the queue runs empty and it can be
/// measured again: paths change.
const MIN_RTT_TTL: Duration = Duration::from_secs(30);

/// Without a full line for so long, what it carried then says nothing any more.
const RATE_TTL: Duration = Duration::from_secs(30);

/// Builds the control of each new path.
#[derive(Debug)]
pub(crate) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(BdpController::new(now, current_mtu))
    }
}

/// Closes a connection. Its last word must not wait for room on the line: quinn 0.11 takes in no acknowledgement any more
/// that would make some, and the other end would learn of the end by silence alone.
pub(crate) fn close(connection: &Connection, code: VarInt) {
    if let Ok(controller) = connection.congestion_state().into_any().downcast::<BdpController>() {
        controller.is_closing.store(true, Ordering::Relaxed);
    }
    connection.close(code, b"");
}

/// State of one path.
#[derive(Clone, Debug)]
struct BdpController {
    mtu: u64,
    round: Round,
    /// Bytes a second of the last rounds, the newest written at `next`.
    rates: [f64; RATE_WINDOW_ROUNDS],
    next: usize,
    /// Highest rate of the start, and rounds since it grew; `None` once the start is over.
    startup: Option<(f64, u32)>,
    /// From 1 down to 0 as packets are lost in numbers.
    headroom_scale: f64,
    min_rtt: Option<MinRtt>,
    /// When there was last more to send than the line took.
    saturated_at: Instant,
    /// Shared by all copies.
    is_closing: Arc<AtomicBool>,
}

/// From a moment until a packet sent after it is acknowledged: one round trip or a little more.
#[derive(Clone, Debug)]
struct Round {
    since: Instant,
    delivered: u64,
    lost: u64,
    is_over: bool,
}

/// The shortest round trip, and how it is kept true.
#[derive(Clone, Copy, Debug)]
struct MinRtt {
    time: Duration,
    /// When it was last seen, nearly.
    confirmed_at: Instant,
    /// While less is sent: until when, and the shortest round trip meanwhile.
    lowest: Option<(Instant, Duration)>,
}

impl Round {
    fn new(since: Instant) -> Round {
        Round { since, delivered: 0, lost: 0, is_over: false }
    }
}

impl BdpController {
    fn new(now: Instant, mtu: u16) -> BdpController {
        BdpController {
            mtu: mtu.into(),
            round: Round::new(now),
            rates: [0.0; RATE_WINDOW_ROUNDS],
            next: 0,
            startup: Some((0.0, 0)),
            headroom_scale: 1.0,
            min_rtt: None,
            saturated_at: now,
            is_closing: Arc::default(),
        }
    }

    fn rate(&self) -> f64 {
        self.rates.iter().copied().fold(0.0, f64::max)
    }

    fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.round.delivered += bytes;
        self.round.is_over |= sent >= self.round.since;
        self.update_min_rtt(now, now.saturating_duration_since(sent));
    }

    /// Takes in a round trip.
    fn update_min_rtt(&mut self, now: Instant, time: Duration) {
        let min_rtt = self.min_rtt.get_or_insert(MinRtt { time, confirmed_at: now, lowest: None });
        if time <= min_rtt.time + min_rtt.time / 8 {
            *min_rtt = MinRtt { time: time.min(min_rtt.time), confirmed_at: now, lowest: None };
            return;
        }
        min_rtt.lowest = match min_rtt.lowest {
            Some((until, measured)) if now >= until => {
                *min_rtt = MinRtt { time: measured.min(time), confirmed_at: now, lowest: None };
                return;
            }
            Some((until, measured)) => Some((until, measured.min(time))),
            None if now.saturating_duration_since(min_rtt.confirmed_at) >= MIN_RTT_TTL => Some((now + 2 * time, time)),
            None => None,
        };
    }

    /// All acknowledgements of a packet are taken in.
    fn end_acks(&mut self, now: Instant, is_app_limited: bool) {
        let took = now.saturating_duration_since(self.round.since).as_secs_f64();
        if !self.round.is_over || took <= 0.0 {
            return;
        }
        let Round { delivered, lost, .. } = std::mem::replace(&mut self.round, Round::new(now));
        let rate = delivered as f64 / took;
        if now.saturating_duration_since(self.saturated_at) >= RATE_TTL {
            (self.rates, self.startup, self.saturated_at) = ([0.0; RATE_WINDOW_ROUNDS], Some((0.0, 0)), now);
        }
        // Who had nothing to send has not seen what the line can do, unless it was more than before.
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
        self.headroom_scale = if is_lossy { self.headroom_scale / 2.0 } else { (self.headroom_scale + 0.125).min(1.0) };
        self.startup = match self.startup {
            Some(_) if is_lossy => None,
            Some((best, _)) if rate >= best * 1.25 => Some((rate, 0)),
            Some((best, rounds)) if rounds + 1 < ROUNDS_WITHOUT_GROWTH => Some((best, rounds + 1)),
            _ => None,
        };
    }

    fn window(&self) -> u64 {
        let Some(min_rtt) = self.min_rtt.filter(|_| self.rate() > 0.0) else {
            return INITIAL_WINDOW_PACKETS * self.mtu;
        };
        let bdp = self.rate() * min_rtt.time.as_secs_f64();
        let headroom = self.headroom_scale * (HEADROOM * bdp + self.rate() * HEADROOM_TIME.as_secs_f64());
        let allowed = if min_rtt.lowest.is_some() {
            bdp / 2.0
        } else if self.startup.is_some() {
            // Twice as much in each round trip, as everywhere.
            (2.0 * bdp + headroom).max((INITIAL_WINDOW_PACKETS * self.mtu) as f64)
        } else {
            bdp + headroom
        };
        (allowed as u64).max(WINDOW_PACKETS_MIN * self.mtu)
    }
}

impl Controller for BdpController {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        self.acknowledged(now, sent, bytes);
    }

    fn on_end_acks(&mut self, now: Instant, _: u64, app_limited: bool, _: Option<u64>) {
        self.end_acks(now, app_limited);
    }

    fn on_congestion_event(&mut self, now: Instant, _: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        if is_persistent_congestion {
            // Nothing came through for long: the path may be another one.
            let is_closing = self.is_closing.clone();
            *self =
                BdpController { is_closing, ..BdpController::new(now, u16::try_from(self.mtu).unwrap_or(u16::MAX)) };
        }
        self.round.lost += lost_bytes;
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu.into();
    }

    fn window(&self) -> u64 {
        // quinn sends while one more packet stays below the window.
        if self.is_closing.load(Ordering::Relaxed) { u64::MAX } else { self.window() + 1 }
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
