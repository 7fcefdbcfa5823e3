//! Circuit breaker for commits. It trips after a failed commit and then admits at most one attempt per second.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::WallMs;

use crate::engine::{Health, ReadOnlyReason};

/// Time for which commits are rejected after a failure, before the next attempt is admitted.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A circuit breaker that either admits commits or is tripped for a reason.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    tripped: Mutex<Option<Trip>>,
}

#[derive(Clone, Copy, Debug)]
struct Trip {
    reason: ReadOnlyReason,
    since: WallMs,
    next_probe: Instant,
}

impl CircuitBreaker {
    /// Admits a commit attempt, or returns the reason for rejecting it. Corruption is never retried.
    pub(crate) fn admit(&self) -> Result<(), ReadOnlyReason> {
        match *self.lock() {
            Some(trip)
                if trip.reason == ReadOnlyReason::Corrupt || Instant::now() < trip.next_probe =>
            {
                Err(trip.reason)
            }
            _ => Ok(()),
        }
    }

    /// Trips the breaker after a failed commit. Returns `true` if it was not already tripped.
    pub(crate) fn trip(&self, reason: ReadOnlyReason) -> bool {
        let mut tripped = self.lock();
        let was_healthy = tripped.is_none();
        let since = match *tripped {
            Some(trip) => trip.since,
            None => wall_now(),
        };
        *tripped = Some(Trip {
            reason,
            since,
            next_probe: Instant::now() + PROBE_INTERVAL,
        });
        was_healthy
    }

    /// Resets the breaker after a successful commit. Returns whether it was tripped.
    pub(crate) fn reset(&self) -> bool {
        self.lock().take().is_some()
    }

    /// Admits the next attempt immediately.
    #[cfg(test)]
    pub(crate) fn probe_now(&self) {
        if let Some(trip) = self.lock().as_mut() {
            trip.next_probe = Instant::now();
        }
    }

    /// Returns the health status for operators.
    pub(crate) fn health(&self) -> Health {
        match *self.lock() {
            None => Health::Writable,
            Some(Trip { reason, since, .. }) => Health::ReadOnly { reason, since },
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Trip>> {
        self.tripped.lock()
    }
}

fn wall_now() -> WallMs {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    WallMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tripped_breaker_rejects_until_probe_and_permanently_on_corruption() {
        let breaker = CircuitBreaker::default();
        assert_eq!(breaker.admit(), Ok(()));
        assert!(breaker.trip(ReadOnlyReason::Full));
        assert!(!breaker.trip(ReadOnlyReason::Io));
        assert_eq!(breaker.admit(), Err(ReadOnlyReason::Io));

        breaker.probe_now();
        assert_eq!(breaker.admit(), Ok(()));
        assert!(breaker.reset());
        assert_eq!(breaker.health(), Health::Writable);

        breaker.trip(ReadOnlyReason::Corrupt);
        breaker.probe_now();
        assert_eq!(breaker.admit(), Err(ReadOnlyReason::Corrupt));
    }
}
