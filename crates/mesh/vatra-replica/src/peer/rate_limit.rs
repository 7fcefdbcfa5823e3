//! Per-peer rate limiting with token buckets.
//!
//! One bucket is charged for each message according to its processing cost, and another for response bytes. A flooding
//! peer delays only itself. A message over the limit is counted and dropped, and the protocol recovers as it does from
//! a lost announcement.

use vatra_protocol::MonoMs;
use vatra_protocol::pacing::{Rate, TokenBucket};
use vatra_protocol::wire::Message;

use crate::rejection::Reject;

/// Capacity of the message bucket, in tokens. It covers the initial exchange on a new link in a full federation.
const MESSAGES_BURST: u64 = 200_000;
/// Refill rate of the message bucket, in tokens per second: twice the traffic that 60 honest nodes cause.
const MESSAGES_PER_S: u64 = 12_000;
/// Maximum usage that relayed beacons and pulses, and unknown messages, may cause, so that a peer which relays a flood
/// can still send its own messages.
const RELAYED_MAX: u64 = MESSAGES_BURST / 2;
/// Maximum usage that small messages may cause. The rest is reserved for frontiers and charters, because a charter may
/// revoke the flooding node.
const SMALL_MAX: u64 = MESSAGES_BURST * 3 / 4;
/// Cost of a charter, a charter request or a link rejection, in tokens.
const CHARTER: u64 = 12_500;
/// Cost of a frontier or a frontier request, in tokens. Each new link needs two, and a link may reconnect once per
/// second.
const FRONTIER: u64 = 5_000;
/// Cost of a `Have` announcement, in tokens. Honest peers send at most 20 per second.
const HAVE: u64 = 250;
/// Number of heights in one `Have` for which the cost is charged again.
const HAVE_HEIGHTS: usize = 256;
/// Cost of a beacon, a pulse or a fork-related message, in tokens. The latter may require a store lookup.
const SMALL: u64 = 24;
/// Cost of a range request, in tokens.
const WANT: u64 = 12;
/// Capacity of a peer's response bucket, in bytes.
const RESPONSE_BURST_BYTES: u64 = 256 * 1024 * 1024;
/// Total refill rate of the response buckets in bytes per second, shared equally among the requesting peers.
const RESPONSE_BYTES_PER_S: u64 = 64 * 1024 * 1024;
/// Time in which an empty message bucket refills completely, in milliseconds.
const REFILL_MS: u64 = MESSAGES_BURST * 1000 / MESSAGES_PER_S + 1;

/// The rate limits of one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateLimiter {
    messages: TokenBucket,
    responses: TokenBucket,
    /// The time of the peer's last range request.
    last_request: Option<MonoMs>,
}

impl RateLimiter {
    /// Charges `cost` tokens to the message bucket, unless its usage would exceed `limit`.
    fn spend(&mut self, now: MonoMs, cost: u64, limit: u64) -> Result<(), Reject> {
        let rate = Rate {
            burst: MESSAGES_BURST,
            per_second: MESSAGES_PER_S,
        };

        let reserve = MESSAGES_BURST.saturating_sub(limit);
        self.messages
            .take_if_available(now, rate, cost, cost + reserve)
            .map_err(|_| Reject::Full {
                what: "messages from a peer",
                limit: MESSAGES_BURST as usize,
            })
    }

    /// Charges for `message`, or fails if the peer has exceeded its rate limit.
    pub(super) fn admit(&mut self, now: MonoMs, message: &Message) -> Result<(), Reject> {
        let (cost, limit) = match message {
            Message::Have { heights } => (
                HAVE * (1 + (heights.len() / HAVE_HEIGHTS) as u64),
                SMALL_MAX,
            ),
            Message::Frontier(_) | Message::Resume { .. } => (FRONTIER, MESSAGES_BURST),
            Message::Charter { .. }
            | Message::WantCharter { .. }
            | Message::Rejected { .. }
            | Message::IncompatibleHello { .. } => (CHARTER, MESSAGES_BURST),
            // The burst covers all parts of the largest charter.
            Message::CharterPart(_) | Message::WantCharterPart { .. } => (CHARTER, MESSAGES_BURST),
            Message::Pulses { pulses } => (SMALL * pulses.len().max(1) as u64, RELAYED_MAX),
            Message::Fork(_)
            | Message::Probe { .. }
            | Message::Header { .. }
            | Message::WantStrayList { .. }
            | Message::StrayList(_)
            | Message::WantStrays { .. }
            | Message::WantOutages { .. }
            | Message::Outages { .. }
            | Message::Site { .. } => (SMALL, SMALL_MAX),
            Message::Beacon(_) | Message::Unknown { .. } => (SMALL, RELAYED_MAX),
            // These are bounded elsewhere: one hello is accepted per link, responses follow our own requests, and
            // `admit_response` limits range requests, which need a reply even when rejected.
            Message::Hello(_) | Message::Entries(_) | Message::Done { .. } | Message::Want(_) => {
                (0, u64::MAX)
            }
        };
        self.spend(now, cost, limit)
    }

    /// Charges for a beacon received on the peer's link, or fails if the peer has exceeded its rate limit.
    pub(crate) fn admit_beacon(&mut self, now: MonoMs) -> Result<(), Reject> {
        self.spend(now, SMALL, RELAYED_MAX)
    }

    /// Charges for a response of up to `bytes` bytes, while `requesters` peers share the total response rate.
    pub(super) fn admit_response(
        &mut self,
        now: MonoMs,
        bytes: u64,
        requesters: u64,
    ) -> Result<(), Reject> {
        self.last_request = Some(now);
        self.spend(now, WANT, SMALL_MAX)?;
        let rate = Rate {
            burst: RESPONSE_BURST_BYTES,
            per_second: RESPONSE_BYTES_PER_S / requesters.max(1),
        };
        self.responses
            .take(now, rate, bytes)
            .map_err(|_| Reject::Full {
                what: "response bytes for a peer",
                limit: RESPONSE_BURST_BYTES as usize,
            })
    }

    /// Returns whether the message bucket has been idle long enough to be full.
    pub(super) fn is_refilled(&self, now: MonoMs) -> bool {
        now.since(self.messages.used_at()) >= REFILL_MS
    }

    /// Returns whether the peer sent a range request within the last `ms` milliseconds.
    pub(super) fn requested_within(&self, now: MonoMs, ms: u64) -> bool {
        self.last_request
            .is_some_and(|requested_at| now.since(requested_at) < ms)
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::LogId;

    use super::*;

    #[test]
    fn flood_is_limited_and_bucket_refills() {
        let mut limiter = RateLimiter::default();
        let have = Message::Have {
            heights: vec![(LogId([1; 16]), 1)],
        };
        let mut admitted = |now| {
            (0..10_000)
                .filter(|_| limiter.admit(now, &have).is_ok())
                .count() as u64
        };

        let now = MonoMs(1_000_000);
        assert_eq!(admitted(now), SMALL_MAX / HAVE);
        assert_eq!(admitted(now.plus(1_000)), MESSAGES_PER_S / HAVE);
        assert_eq!(admitted(now.plus(1_000 + REFILL_MS)), SMALL_MAX / HAVE);

        let charter = Message::Charter { bytes: Vec::new() };
        assert!(
            limiter.admit(now.plus(1_000 + REFILL_MS), &charter).is_ok(),
            "a charter must still pass, because it may revoke the flooding node"
        );
    }

    #[test]
    fn unknown_messages_cost_tokens_but_cannot_displace_known_ones() {
        let mut limiter = RateLimiter::default();
        let now = MonoMs(1_000_000);
        let unknown = Message::Unknown { number: 99 };

        let admitted = (0..10_000).filter(|_| limiter.admit(now, &unknown).is_ok());
        assert_eq!(admitted.count() as u64, RELAYED_MAX / SMALL);

        let have = Message::Have { heights: vec![] };
        assert_eq!(limiter.admit(now, &have), Ok(()));
    }

    #[test]
    fn requesting_peers_share_response_rate() {
        let served_bytes = |requesters| {
            let mut limiter = RateLimiter::default();
            let bytes = 4 * 1024 * 1024;
            let is_admitted = |ms: &u64| {
                limiter
                    .admit_response(MonoMs(*ms), bytes, requesters)
                    .is_ok()
            };
            (0..60_000).filter(is_admitted).count() as u64 * bytes
        };

        let alone = served_bytes(1);
        let shared = served_bytes(4);
        assert!(
            alone <= RESPONSE_BURST_BYTES + 60 * RESPONSE_BYTES_PER_S,
            "{alone}"
        );
        assert!(
            shared <= RESPONSE_BURST_BYTES + 15 * RESPONSE_BYTES_PER_S,
            "{shared}"
        );
        assert!(shared >= 15 * RESPONSE_BYTES_PER_S, "{shared}");
    }
}
