//! Detection and damping of link takeovers between two processes that share a key, such as a host and its running
//! clone. This module does no I/O.
//!
//! Without damping, the two processes would displace each other's links continuously and keep all of their peers busy.
//! After each takeover the link is therefore protected for an exponentially growing time. Half of the peers favour one
//! process and half the other, so both have links most of the time. The unfavoured process is still admitted
//! periodically, because it may have no other peer and may be the one that is in use.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use vatra_protocol::NodeKey;

/// Protection period after the first takeover, and its maximum. The period doubles with each further takeover.
const PROTECTION_MIN: Duration = Duration::from_secs(1);
const PROTECTION_MAX: Duration = Duration::from_secs(30);
/// Maximum protection period for the unfavoured process. Long enough to exchange new entries.
const UNFAVOURED_PROTECTION_MAX: Duration = Duration::from_secs(3);

/// Number of takeovers at which a key is reported as shared, even if no address has recurred.
const REPORT_THRESHOLD: u32 = 3;

/// Time without a takeover after which a key is no longer considered shared.
pub(crate) const TAKEOVER_TTL: Duration = Duration::from_secs(600);

/// Addresses of two processes that use the same key.
pub(crate) type Holders = [SocketAddr; 2];

/// Takeover history by key. Only admitted keys are recorded, so its size is bounded by the number of nodes in the
/// federation.
#[derive(Debug, Default)]
pub(crate) struct Takeovers {
    keys: BTreeMap<NodeKey, Takeover>,
}

#[derive(Debug)]
struct Takeover {
    count: u32,
    last: Instant,
    protection: Duration,
    /// Addresses of the previous and current holders of the link.
    holders: Holders,
    /// Whether an address has regained a link that it had lost.
    has_returned: bool,
}

impl Takeovers {
    /// Returns whether the node's live link is currently protected against a takeover from another address.
    pub(crate) fn protects(&self, now: Instant, node: &NodeKey) -> bool {
        self.keys
            .get(node)
            .is_some_and(|takeover| now < takeover.last + takeover.protection)
    }

    /// Records that a connection from `holders[1]` replaced a live link from `holders[0]`. `favours_lower` selects
    /// which of the two addresses this node favours.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        node: NodeKey,
        holders: Holders,
        favours_lower: bool,
    ) {
        self.keys
            .retain(|_, takeover| now < takeover.last + TAKEOVER_TTL);

        let before = self.keys.get(&node);
        let count = before.map_or(0, |before| before.count).saturating_add(1);

        // A node that changes its address does not normally go back to the old one, but two processes take turns.
        let has_returned =
            before.is_some_and(|before| before.has_returned || before.holders[0] == holders[1]);

        let is_favoured = (holders[1] < holders[0]) == favours_lower;
        let protection_max = if is_favoured {
            PROTECTION_MAX
        } else {
            UNFAVOURED_PROTECTION_MAX
        };

        // The limit on the exponent only prevents an overflow.
        let doublings = (count - 1).min(16);
        let protection = PROTECTION_MIN
            .saturating_mul(1 << doublings)
            .min(protection_max);

        self.keys.insert(
            node,
            Takeover {
                count,
                last: now,
                protection,
                holders,
                has_returned,
            },
        );
    }

    /// Returns the addresses of the two processes that share a key, once the takeovers rule out a simple address
    /// change.
    pub(crate) fn holders(&self, now: Instant, node: &NodeKey) -> Option<Holders> {
        let takeover = self
            .keys
            .get(node)
            .filter(|takeover| now < takeover.last + TAKEOVER_TTL)?;
        (takeover.has_returned || takeover.count >= REPORT_THRESHOLD).then_some(takeover.holders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeKey = NodeKey([1; 32]);

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 3], port))
    }

    #[test]
    fn takeover_interval_grows_exponentially() {
        let start = Instant::now();
        let mut takeovers = Takeovers::default();
        let mut holders = [at(1), at(2)];
        let mut changes = Vec::new();
        for tenth in 0..1_200 {
            let now = start + Duration::from_millis(100) * tenth;
            if !takeovers.protects(now, &NODE) {
                takeovers.record(now, NODE, holders, true);
                holders.reverse();
                changes.push(tenth / 10);
            }
        }

        assert_eq!(changes, [0, 1, 3, 6, 14, 17, 47, 50, 80, 83, 113, 116]);
        let later = start + Duration::from_secs(116) + TAKEOVER_TTL;
        assert!(!takeovers.protects(later, &NODE));
        assert_eq!(takeovers.holders(later, &NODE), None);

        takeovers.record(later, NODE, holders, true);
        assert_eq!(
            takeovers.holders(later, &NODE),
            None,
            "an expired history must start again"
        );
    }

    #[test]
    fn shared_key_is_reported_after_return_but_not_after_move() {
        let now = Instant::now();
        let mut takeovers = Takeovers::default();
        takeovers.record(now, NODE, [at(1), at(2)], true);
        assert_eq!(
            takeovers.holders(now, &NODE),
            None,
            "a single address change is not a shared key"
        );

        takeovers.record(now, NODE, [at(2), at(1)], true);
        assert_eq!(takeovers.holders(now, &NODE), Some([at(2), at(1)]));
        assert_eq!(takeovers.holders(now, &NodeKey([2; 32])), None);

        let mut mapped = Takeovers::default();
        for port in 1..=3 {
            assert_eq!(mapped.holders(now, &NODE), None);
            mapped.record(now, NODE, [at(port), at(port + 1)], true);
        }
        assert_eq!(
            mapped.holders(now, &NODE),
            Some([at(3), at(4)]),
            "behind NAT, each connection has a new port"
        );
    }
}
