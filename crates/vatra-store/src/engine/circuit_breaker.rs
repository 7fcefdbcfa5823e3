//! The gate in front of an engine's commits: shut after a failed one, tried again at most once per second.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use vatra_model::WallMs;

use crate::engine::{Health, ReadOnlyReason};

/// How long commits are refused after a failed one before the next is tried.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Open, or shut with a reason.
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
    /// Whether a commit may be tried now.
    pub(crate) fn admit(&self) -> Result<(), ReadOnlyReason> {
        match *self.lock() {
            Some(trip) if trip.reason == ReadOnlyReason::Corrupt || Instant::now() < trip.next_probe => {
                Err(trip.reason)
            }
            _ => Ok(()),
        }
    }

    /// Shuts the gate after a failed commit, or keeps it shut. Says whether it was open before.
    pub(crate) fn trip(&self, reason: ReadOnlyReason) -> bool {
        let mut tripped = self.lock();
        let was_healthy = tripped.is_none();
        let since = tripped.map_or_else(wall_now, |tripped| tripped.since);
        *tripped = Some(Trip { reason, since, next_probe: Instant::now() + PROBE_INTERVAL });
        was_healthy
    }

    /// Opens the gate after a commit. Says whether it was shut before.
    pub(crate) fn reset(&self) -> bool {
        self.lock().take().is_some()
    }

    /// Lets the next commit be tried at once.
    #[cfg(test)]
    pub(crate) fn probe_now(&self) {
        if let Some(trip) = self.lock().as_mut() {
            trip.next_probe = Instant::now();
        }
    }

    /// What to tell operators.
    pub(crate) fn health(&self) -> Health {
        match *self.lock() {
            None => Health::Writable,
            Some(Trip { reason, since, .. }) => Health::ReadOnly { reason, since },
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Trip>> {
        // Nothing panics while the lock is held, and the state is a plain value.
        self.tripped.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wall_now() -> WallMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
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
