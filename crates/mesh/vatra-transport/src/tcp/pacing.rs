//! Acknowledgement-based pacing, which gives lanes their priorities on a TCP connection. This module does no I/O.
//!
//! Bytes that have entered Yamux, Noise or the socket cannot be overtaken. The sender therefore limits its
//! unacknowledged bytes to a window: the bytes that the peer acknowledged in the last minimum RTT plus [`QUEUE_DELAY`].
//! The window doubles every round trip until the queues along the path delay a frame by that much.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use vatra_protocol::Lane;

/// Queueing delay at which the window stops growing. An urgent frame waits about this long behind bulk data.
const QUEUE_DELAY: Duration = Duration::from_millis(400);

/// Minimum and maximum window, in bytes.
const WINDOW_BYTES_MIN: usize = 4 << 10;
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// Number of received bytes of one lane at which the receiver sends an acknowledgement.
pub(super) const ACK_BYTES: u32 = 1 << 10;

/// Unacknowledged bytes that a lane may have regardless of the window, so that no lane can starve another. It exceeds
/// [`ACK_BYTES`], so a blocked lane always receives an acknowledgement.
const LANE_RESERVE_BYTES: usize = 2 * ACK_BYTES as usize;

/// Minimum number of writes per window. The receiver can decrypt and acknowledge a write only when all of it has arrived.
const WRITES_PER_WINDOW: usize = 8;

/// Period within which acknowledgements are merged into one sample.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);

/// Total bytes of each lane, modulo 2^32, in the order of [`Lane::ALL`].
pub(super) type LaneTotals = [u32; Lane::COUNT];

/// The sender's window.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// Unacknowledged bytes of each lane.
    in_flight: [usize; Lane::COUNT],
    acknowledged: LaneTotals,
    /// Times and byte counts of recent acknowledgements, oldest first.
    samples: VecDeque<(Instant, usize)>,
}

impl Pacer {
    /// Returns the number of bytes that `lane` may write now, or 0 if it must wait for an acknowledgement.
    ///
    /// Only this lane and more urgent ones count against the window, so a lane never waits for a less urgent one.
    pub(super) fn allowance(&mut self, now: Instant, lane: Lane, min_rtt: Duration) -> usize {
        self.expire(now, min_rtt);
        let recent: usize = self.samples.iter().map(|(_, bytes)| bytes).sum();
        let window = (WINDOW_BYTES_MIN + recent).min(WINDOW_BYTES_MAX);
        let used: usize = self.in_flight[..=lane.index()].iter().sum();
        if used < window || self.in_flight[lane.index()] < LANE_RESERVE_BYTES {
            (window / WRITES_PER_WINDOW).max(LANE_RESERVE_BYTES)
        } else {
            0
        }
    }

    pub(super) fn sent(&mut self, lane: Lane, bytes: usize) {
        self.in_flight[lane.index()] += bytes;
    }

    /// Records the peer's totals of received bytes. Bytes that were never sent are ignored.
    pub(super) fn acknowledge(&mut self, now: Instant, totals: LaneTotals, min_rtt: Duration) {
        let mut bytes = 0;
        for ((in_flight, before), total) in
            self.in_flight.iter_mut().zip(self.acknowledged).zip(totals)
        {
            // The totals are untrusted. Without the limit, a peer could inflate the window with bytes that it never
            // got.
            let new = (total.wrapping_sub(before) as usize).min(*in_flight);
            *in_flight -= new;
            bytes += new;
        }

        self.acknowledged = totals;
        self.expire(now, min_rtt);
        match self.samples.back_mut() {
            Some((at, sample)) if now < *at + SAMPLE_PERIOD => *sample += bytes,
            _ => self.samples.push_back((now, bytes)),
        }
    }

    fn expire(&mut self, now: Instant, min_rtt: Duration) {
        while self
            .samples
            .front()
            .is_some_and(|(at, _)| *at + min_rtt + QUEUE_DELAY < now)
        {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Sends bulk data for a minute through a bottleneck with an unlimited queue. Returns the utilisation and the
    /// longest queueing delay of the last 30 seconds.
    fn saturate(bytes_per_second: f64, rtt: Duration) -> (f64, Duration) {
        let start = Instant::now();
        let mut pacer = Pacer::default();
        let mut acks = VecDeque::new();
        let mut totals = LaneTotals::default();
        let mut idle_at = start;
        let mut sent = 0;
        let mut delay_max = Duration::ZERO;
        for now in (0..60_000).map(|ms| start + ms * MS) {
            while let Some((_, totals)) = acks.front().copied().filter(|(at, _)| *at <= now) {
                acks.pop_front();
                pacer.acknowledge(now, totals, rtt);
            }

            while let bytes @ 1.. = pacer.allowance(now, Lane::Bulk, rtt) {
                pacer.sent(Lane::Bulk, bytes);
                idle_at =
                    idle_at.max(now) + Duration::from_secs_f64(bytes as f64 / bytes_per_second);
                totals[Lane::Bulk.index()] = totals[Lane::Bulk.index()].wrapping_add(bytes as u32);
                acks.push_back((idle_at + rtt, totals));
                if now >= start + 30_000 * MS {
                    sent += bytes;
                    delay_max = delay_max.max(idle_at - now);
                }
            }

            assert!(
                pacer.allowance(now, Lane::Flash, rtt) > 0,
                "bulk data must not block a more urgent lane"
            );
        }

        (sent as f64 / 30.0 / bytes_per_second, delay_max)
    }

    #[test]
    fn window_fills_link_and_keeps_queue_short() {
        for (bytes_per_second, rtt_ms) in [(8e3, 600), (32e3, 600), (1e6, 50), (12e6, 100)] {
            let (utilisation, delay) = saturate(bytes_per_second, rtt_ms * MS);
            let delay_max = 2 * QUEUE_DELAY
                + Duration::from_secs_f64(WINDOW_BYTES_MIN as f64 / bytes_per_second);
            assert!(
                utilisation > 0.95 && delay < delay_max,
                "{bytes_per_second} B/s: {utilisation}, {delay:?}"
            );
        }
    }

    #[test]
    fn unacknowledged_urgent_lane_leaves_reserve_for_others() {
        let now = Instant::now();
        let mut pacer = Pacer::default();
        pacer.sent(Lane::Control, WINDOW_BYTES_MIN);
        assert_eq!(
            [Lane::Control, Lane::Bulk].map(|lane| pacer.allowance(now, lane, MS)),
            [0, LANE_RESERVE_BYTES]
        );

        pacer.sent(Lane::Bulk, LANE_RESERVE_BYTES);
        assert_eq!(pacer.allowance(now, Lane::Bulk, MS), 0);
    }

    #[test]
    fn acknowledgement_of_unsent_bytes_does_not_open_window() {
        let now = Instant::now();
        let mut pacer = Pacer::default();
        pacer.acknowledge(now, [1 << 30; Lane::COUNT], MS);
        pacer.sent(Lane::Bulk, WINDOW_BYTES_MIN);
        assert_eq!(pacer.allowance(now, Lane::Bulk, MS), 0);
    }
}
