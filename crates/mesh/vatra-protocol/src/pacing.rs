//! Token-bucket rate limiting and exponential backoff. Neither reads a clock or sleeps.

use std::time::Duration;

use crate::time::MonoMs;

/// The limits of a [`TokenBucket`]. They are passed with every call, so that they can change at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Capacity of the bucket, in tokens.
    pub burst: u64,
    /// Refill rate, in tokens per second.
    pub per_second: u64,
}

/// A token bucket. The default value is a full bucket.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    /// Balance in thousandths of a token, so that each millisecond adds a whole number. It is negative after an
    /// overdraft.
    balance: i64,
    used_at: MonoMs,
}

impl Default for TokenBucket {
    fn default() -> TokenBucket {
        TokenBucket {
            balance: i64::MAX,
            used_at: MonoMs::default(),
        }
    }
}

impl TokenBucket {
    /// Takes `cost` tokens.
    ///
    /// # Errors
    /// Takes nothing, and returns the time that the bucket needs to refill enough, if fewer tokens are available.
    pub fn take(&mut self, now: MonoMs, rate: Rate, cost: u64) -> Result<(), Duration> {
        self.take_if_available(now, rate, cost, cost)
    }

    /// Takes `cost` tokens if at least `required` are available.
    ///
    /// A `required` above `cost` leaves a reserve for other uses. One below it allows an overdraft.
    ///
    /// # Errors
    /// Fails like [`TokenBucket::take`].
    pub fn take_if_available(
        &mut self,
        now: MonoMs,
        rate: Rate,
        cost: u64,
        required: u64,
    ) -> Result<(), Duration> {
        self.balance = self.balance_at(now, rate);
        self.used_at = self.used_at.max(now);
        if self.balance < thousandths(required) {
            let missing = self.balance.abs_diff(thousandths(required));
            return Err(Duration::from_millis(
                missing.div_ceil(rate.per_second.max(1)),
            ));
        }

        self.balance -= thousandths(cost);
        Ok(())
    }

    /// Returns whether the bucket is full at `now`, so that it can be discarded.
    #[must_use]
    pub fn is_full(&self, now: MonoMs, rate: Rate) -> bool {
        self.balance_at(now, rate) == thousandths(rate.burst)
    }

    /// Returns the time of the last attempt to take tokens.
    #[must_use]
    pub fn used_at(&self) -> MonoMs {
        self.used_at
    }

    fn balance_at(&self, now: MonoMs, rate: Rate) -> i64 {
        let refill = now.since(self.used_at).saturating_mul(rate.per_second);
        self.balance
            .saturating_add_unsigned(refill)
            .min(thousandths(rate.burst))
    }
}

fn thousandths(tokens: u64) -> i64 {
    i64::try_from(tokens.saturating_mul(1000)).unwrap_or(i64::MAX)
}

/// An exponential backoff schedule: the delay starts at `min_ms` and doubles with each retry, up to `max_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay, in milliseconds.
    pub min_ms: u64,
    /// The maximum delay, in milliseconds.
    pub max_ms: u64,
}

impl Backoff {
    /// Returns the delay in milliseconds that follows `retries` earlier delays.
    #[must_use]
    pub fn delay_ms(self, retries: u32) -> u64 {
        self.min_ms
            .saturating_mul(2_u64.saturating_pow(retries))
            .min(self.max_ms)
    }

    /// Returns the delay that follows `retries` earlier delays.
    #[must_use]
    pub fn delay(self, retries: u32) -> Duration {
        Duration::from_millis(self.delay_ms(retries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate {
        burst: 10,
        per_second: 4,
    };

    #[test]
    fn bucket_allows_burst_then_refills_up_to_capacity() {
        let mut bucket = TokenBucket::default();
        assert_eq!(bucket.take(MonoMs(0), RATE, 10), Ok(()));
        assert_eq!(
            bucket.take(MonoMs(100), RATE, 1),
            Err(Duration::from_millis(150))
        );
        assert_eq!(bucket.take(MonoMs(250), RATE, 1), Ok(()));
        assert!(!bucket.is_full(MonoMs(2_749), RATE) && bucket.is_full(MonoMs(2_750), RATE));
        assert!(bucket.take(MonoMs(u64::MAX), RATE, 11).is_err());
    }

    #[test]
    fn reserve_is_kept_and_overdraft_is_repaid() {
        let mut bucket = TokenBucket::default();
        assert_eq!(
            (0..10)
                .filter(|_| bucket.take_if_available(MonoMs(0), RATE, 1, 7).is_ok())
                .count(),
            4
        );
        assert_eq!(bucket.take_if_available(MonoMs(0), RATE, 13, 1), Ok(()));
        assert_eq!(bucket.take(MonoMs(0), RATE, 1), Err(Duration::from_secs(2)));
    }

    #[test]
    fn backoff_doubles_up_to_maximum() {
        let backoff = Backoff {
            min_ms: 250,
            max_ms: 1_500,
        };
        assert_eq!(
            [0, 1, 2, 3, 64, u32::MAX].map(|n| backoff.delay_ms(n)),
            [250, 500, 1_000, 1_500, 1_500, 1_500]
        );
    }
}
