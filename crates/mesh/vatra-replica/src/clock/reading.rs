//! Estimation of another node's clock from the times in its messages.
//!
//! A delay can only make a clock look slow, so the estimate is a maximum filter: it follows the least delayed message of
//! a series. A series ends when the times in the messages themselves jump, which no delay can cause.

use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::{MonoMs, WallMs};

use super::ClockOffset;

/// Time for which a series of relayed messages must continue before it counts, in milliseconds. The first ones may have
/// been stored by a relay long ago.
const RELAYED_SERIES_MS_MIN: u64 = 5_000;
/// The estimate may fall by one part in this many of the elapsed time, so that it follows a clock that runs slow.
const DRIFT_DIVISOR: u64 = 100;

/// What is known about the clock of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The arrival of the first message of the current series.
    began_at: MonoMs,
    /// The time in the latest message, and its arrival.
    latest: (WallMs, MonoMs),
    /// The estimate from the current series.
    estimate: ClockOffset,
    /// The latest estimate that counts, and its time.
    vote: Option<(ClockOffset, MonoMs)>,
}

impl Reading {
    /// Begins a series with a message that shows `clock`.
    pub(super) fn new(now: MonoMs, clock: WallMs) -> Reading {
        Reading {
            began_at: now,
            latest: (clock, now),
            estimate: ClockOffset::new(clock, now),
            vote: None,
        }
    }

    /// Adds a message that shows `clock`. It `is_direct` if it came from the node itself.
    pub(super) fn add(&mut self, now: MonoMs, clock: WallMs, is_direct: bool) {
        // After a long silence, the clock may have been set back although its messages show later times.
        let (previous, arrived_at) = self.latest;
        if clock < previous || clock > previous.plus(CLOCK_SKEW_FLAG_MS) {
            *self = Reading {
                vote: self.vote,
                ..Reading::new(now, clock)
            };
        }

        let drift_ms = now.since(arrived_at) / DRIFT_DIVISOR;
        let lowest = ClockOffset(self.estimate.0.saturating_sub_unsigned(drift_ms));
        self.estimate = ClockOffset::new(clock, now).max(lowest);
        self.latest = (clock, now);

        if is_direct || now.since(self.began_at) >= RELAYED_SERIES_MS_MIN {
            self.vote = Some((self.estimate, now));
        }
    }

    /// Returns the node's clock and the time at which it was last read, once that is known.
    pub(super) fn vote(&self) -> Option<(ClockOffset, MonoMs)> {
        self.vote
    }
}
