//! A timeout that a slow machine cannot exhaust.
//!
//! It counts only the time in which a program could have made progress and has not: not while it runs or waits for a
//! processor, a disk or a node, and not while this process was too slow to watch it.

use std::time::{Duration, Instant};

/// Maximum time for which one observation counts.
const OBSERVATION_MAX: Duration = Duration::from_secs(2);
/// Number of timeouts after which a program fails even though it is still busy, as in an endless loop.
const TIMEOUTS_MAX: u32 = 10;

pub(super) struct Patience {
    timeout: Duration,
    observed_at: Instant,
    /// The time for which the program has been idle since its last activity.
    idle: Duration,
    /// The time since it has last come closer to its goal.
    total: Duration,
}

impl Patience {
    pub(super) fn new(timeout: Duration) -> Patience {
        Patience {
            timeout,
            observed_at: Instant::now(),
            idle: Duration::ZERO,
            total: Duration::ZERO,
        }
    }

    /// Counts the time since the last observation.
    pub(super) fn observe(&mut self, now: Instant, is_busy: bool) {
        let elapsed = OBSERVATION_MAX.min(now.saturating_duration_since(self.observed_at));
        self.observed_at = now;

        self.total += elapsed;
        if !is_busy {
            self.idle += elapsed;
        }
    }

    /// Notes that the program has done something, which it may do for ever without reaching its goal.
    pub(super) fn note_activity(&mut self) {
        self.idle = Duration::ZERO;
    }

    /// Notes that the program is closer to its goal than ever.
    pub(super) fn note_advance(&mut self) {
        self.idle = Duration::ZERO;
        self.total = Duration::ZERO;
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.idle > self.timeout || self.total > self.timeout.saturating_mul(TIMEOUTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of observations that a timeout of ten seconds lasts.
    fn observations(
        seconds_apart: u64,
        is_busy: bool,
        note: impl Fn(&mut Patience),
    ) -> Option<u64> {
        let mut patience = Patience::new(Duration::from_secs(10));
        let started = patience.observed_at;

        (1..1_000).find(|count| {
            patience.observe(
                started + Duration::from_secs(count * seconds_apart),
                is_busy,
            );
            note(&mut patience);
            patience.is_exhausted()
        })
    }

    #[test]
    fn only_observed_idle_time_counts_until_the_upper_bound() {
        assert_eq!(observations(1, false, |_| ()), Some(11));
        assert_eq!(observations(60, false, |_| ()), Some(6));
        assert_eq!(observations(1, true, |_| ()), Some(101));
        assert_eq!(observations(1, false, Patience::note_activity), Some(101));
        assert_eq!(observations(1, false, Patience::note_advance), None);
    }
}
