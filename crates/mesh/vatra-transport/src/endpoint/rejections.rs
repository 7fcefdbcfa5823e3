//! Per-key rate limiting of events about rejected connections.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use vatra_protocol::NodeKey;

/// Minimum interval between events about the same key.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of tracked keys. At the limit, new keys produce no events until older entries expire.
const KEYS_MAX: usize = 1_024;

/// For each rejected key, the time of its last event and the number of rejections since.
#[derive(Debug, Default)]
pub(crate) struct RejectionLimiter {
    keys: BTreeMap<NodeKey, (Instant, u64)>,
}

impl RejectionLimiter {
    /// Records a rejection. If an event is due, returns the number of rejections that it covers.
    pub(crate) fn record(&mut self, now: Instant, node: NodeKey) -> Option<u64> {
        if let Some((reported_at, count)) = self.keys.get_mut(&node) {
            *count += 1;
            if now.saturating_duration_since(*reported_at) < REPORT_INTERVAL {
                return None;
            }
            *reported_at = now;
            return Some(std::mem::take(count));
        }

        if self.keys.len() >= KEYS_MAX {
            self.keys.retain(|_, (reported_at, _)| {
                now.saturating_duration_since(*reported_at) < REPORT_INTERVAL
            });
        }

        if self.keys.len() >= KEYS_MAX {
            return None;
        }

        self.keys.insert(node, (now, 0));
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_reported_immediately_then_every_ten_seconds() {
        let start = Instant::now();
        let mut limiter = RejectionLimiter::default();
        let node = NodeKey([1; 32]);
        let reported: Vec<(u64, u64)> = (0..25)
            .filter_map(|second| {
                Some((
                    second,
                    limiter.record(start + Duration::from_secs(second), node)?,
                ))
            })
            .collect();
        assert_eq!(reported, [(0, 1), (10, 10), (20, 10)]);
    }

    #[test]
    fn tracked_keys_are_bounded() {
        let now = Instant::now();
        let mut limiter = RejectionLimiter::default();
        let key = |n: u32| {
            let mut bytes = [0; 32];
            bytes[..4].copy_from_slice(&n.to_le_bytes());
            NodeKey(bytes)
        };
        let reported = (0..5_000)
            .filter(|&n| limiter.record(now, key(n)).is_some())
            .count();
        assert_eq!(reported, KEYS_MAX);
        assert_eq!(limiter.keys.len(), KEYS_MAX);
        assert_eq!(limiter.record(now + REPORT_INTERVAL, key(9_999)), Some(1));
        assert_eq!(limiter.keys.len(), 1);
    }
}
