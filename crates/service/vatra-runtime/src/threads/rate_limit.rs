//! Token-bucket rate limiting of pushed entries, per peer and origin.
//!
//! Entries over the limit are dropped, not rejected. Catch-up delivers them later by class and byte budget, so a flood
//! from one origin never delays the pushes of others. Each peer has its own buckets, so a peer that replays an origin's
//! old entries cannot exhaust the rate limit for that origin's entries from other peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use vatra_protocol::limits::LINKS_MAX;
use vatra_protocol::pacing::{Rate, TokenBucket};
use vatra_protocol::{MonoMs, NodeKey};

/// Number of changes that cost one token, so that packing changes into a large entry does not evade the limit.
const CHANGES_PER_TOKEN: usize = 16;
/// Bucket capacity, expressed as time at the configured rate. This allows bursts such as imports while limiting the
/// sustained rate.
const BURST_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of buckets per peer. Full buckets are evicted when the limit is reached.
const ORIGINS_MAX: usize = 512;
/// Maximum number of buckets across all peers, including disconnected ones.
const BUCKETS_MAX: usize = LINKS_MAX * ORIGINS_MAX;

/// The limit on pushed entries per second and origin. It is shared so that a reload can change it.
pub type OriginRate = Arc<AtomicU32>;

/// Rate limiter for pushed entries.
pub(crate) struct PushRateLimiter {
    per_second: OriginRate,
    /// The origin of the buckets' time.
    started: Instant,
    /// Token buckets, keyed by peer and origin.
    buckets: BTreeMap<(NodeKey, NodeKey), TokenBucket>,
}

impl PushRateLimiter {
    pub(crate) fn new(per_second: OriginRate) -> PushRateLimiter {
        PushRateLimiter {
            per_second,
            started: Instant::now(),
            buckets: BTreeMap::new(),
        }
    }

    /// Returns whether to accept an entry with `changes` changes that `peer` pushed for `origin`, and charges the
    /// bucket if so.
    pub(crate) fn admits(
        &mut self,
        peer: NodeKey,
        origin: NodeKey,
        changes: usize,
        now: Instant,
    ) -> bool {
        let now = MonoMs(
            u64::try_from(now.saturating_duration_since(self.started).as_millis())
                .unwrap_or(u64::MAX),
        );
        let per_second = u64::from(self.per_second.load(Ordering::Relaxed));
        let rate = Rate {
            burst: per_second * BURST_WINDOW.as_secs(),
            per_second,
        };

        let is_full = |buckets: &BTreeMap<(NodeKey, NodeKey), TokenBucket>| {
            let of_peer = buckets.range((peer, NodeKey([0; 32]))..=(peer, NodeKey([0xff; 32])));
            of_peer.count() >= ORIGINS_MAX || buckets.len() >= BUCKETS_MAX
        };
        if !self.buckets.contains_key(&(peer, origin)) && is_full(&self.buckets) {
            self.buckets.retain(|_, bucket| !bucket.is_full(now, rate));
            if is_full(&self.buckets) {
                return false;
            }
        }

        let cost = changes.div_ceil(CHANGES_PER_TOKEN).max(1) as u64;
        // Allow an overdraft, or a large entry could never fit in a small bucket.
        self.buckets
            .entry((peer, origin))
            .or_default()
            .take_if_available(now, rate, cost, 1)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeKey = NodeKey([7; 32]);

    #[test]
    fn origin_gets_one_minute_burst_then_sustained_rate() {
        let rate = OriginRate::new(10.into());
        let mut limiter = PushRateLimiter::new(rate.clone());
        let start = Instant::now();
        let mut take = |origin: u8, after: u64| {
            let now = start + Duration::from_secs(after);
            (0..5_000)
                .filter(|_| limiter.admits(PEER, NodeKey([origin; 32]), 1, now))
                .count()
        };
        assert_eq!(take(1, 0), 600);
        assert_eq!(take(1, 1), 10);
        assert_eq!(take(2, 1), 600, "origins have separate buckets");
        assert_eq!(take(1, 3), 20);
        assert_eq!(take(1, 1_000), 600);

        rate.store(20, Ordering::Relaxed);
        assert_eq!(take(1, 1_001), 20, "a new rate applies immediately");
    }

    #[test]
    fn large_entry_costs_multiple_tokens() {
        let mut limiter = PushRateLimiter::new(OriginRate::new(10.into()));
        let start = Instant::now();
        let mut take = |after: u64| {
            (0..5_000)
                .filter(|_| {
                    limiter.admits(
                        PEER,
                        NodeKey([1; 32]),
                        256,
                        start + Duration::from_secs(after),
                    )
                })
                .count()
        };
        assert_eq!(take(0), 38, "600 tokens at 16 per entry");
        assert_eq!(take(1), 1);
        assert_eq!(take(2), 0, "the negative balance must be repaid first");
        assert_eq!(take(3), 1);
    }

    #[test]
    fn buckets_are_bounded_and_isolated_per_peer() {
        let mut limiter = PushRateLimiter::new(OriginRate::new(1.into()));
        let start = Instant::now();
        let key = |number: usize| {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&number.to_le_bytes());
            NodeKey(key)
        };
        for number in 0..=ORIGINS_MAX {
            assert_eq!(
                limiter.admits(PEER, key(number), 1, start),
                number < ORIGINS_MAX
            );
        }

        let replays = (0..5_000)
            .filter(|_| limiter.admits(PEER, key(1), 1, start))
            .count();
        assert_eq!(replays, 59);

        let other = NodeKey([8; 32]);
        assert!(
            limiter.admits(other, key(1), 1, start),
            "another peer has its own bucket for this origin"
        );
        assert!(limiter.admits(other, key(ORIGINS_MAX), 1, start));
        assert!(
            limiter.admits(PEER, NodeKey([9; 32]), 1, start + Duration::from_secs(62)),
            "refilled buckets can be evicted"
        );
    }
}
