//! The process's monotonic and wall clocks, converted to the core's time types.

use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;
use vatra_protocol::{MonoMs, WallMs};
use vatra_replica::{ClockVerdict, Now};
pub use vatra_stream::clock::wall;

/// Source of [`Now`] values. Monotonic time is measured from the clock's creation.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    pub(crate) fn start() -> Clock {
        Clock {
            start: Instant::now(),
        }
    }

    /// Reads both clocks.
    pub fn now(&self) -> Now {
        Now {
            mono: self.mono(Instant::now()),
            wall: wall(),
        }
    }

    /// Converts an `Instant` to the core's monotonic time.
    pub(crate) fn mono(&self, at: Instant) -> MonoMs {
        let ms = at.saturating_duration_since(self.start).as_millis();
        MonoMs(u64::try_from(ms).unwrap_or(u64::MAX))
    }

    /// Converts the core's monotonic time to an `Instant` that is at most one day in the future.
    pub(crate) fn instant(&self, at: MonoMs) -> Instant {
        // The limit avoids overflow. The caller asks the core for a new deadline when this one passes.
        let day = Duration::from_secs(86_400);
        let now = Instant::now();
        self.start
            .checked_add(Duration::from_millis(at.0))
            .map_or(now + day, |instant| instant.min(now + day))
    }

    /// Converts the core's monotonic time to wall-clock time, using the current offset between the two.
    pub fn wall_of(&self, at: MonoMs) -> WallMs {
        let now = self.now();
        WallMs((now.wall.0 + at.0).saturating_sub(now.mono.0))
    }
}

/// The clock with the core's latest verdict on it. Reading it does not wait for the driver.
#[derive(Debug)]
pub struct JudgedClock {
    clock: Clock,
    verdict: RwLock<ClockVerdict>,
}

impl JudgedClock {
    pub(crate) fn new(clock: Clock, verdict: ClockVerdict) -> JudgedClock {
        JudgedClock {
            clock,
            verdict: RwLock::new(verdict),
        }
    }

    pub(crate) fn set_verdict(&self, verdict: ClockVerdict) {
        *self.verdict.write() = verdict;
    }

    /// Returns the verdict of the core's last round.
    pub fn verdict(&self) -> ClockVerdict {
        *self.verdict.read()
    }

    /// Returns the current [`ClockVerdict::trusted_time`].
    pub fn trusted_time(&self) -> WallMs {
        self.verdict().trusted_time(self.clock.now())
    }

    /// Returns the current [`ClockVerdict::expiry_time`].
    pub fn expiry_time(&self) -> WallMs {
        self.verdict().expiry_time(self.clock.now())
    }
}
