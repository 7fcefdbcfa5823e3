//! What one peer may say and ask for in a while: one budget, of which each message takes what it may cost us. A peer that
//! floods is cut short here and delays only itself: what is refused changes nothing, is counted, and is said again later
//! by the rules for lost announcements.

use vatra_model::MonoMs;
use vatra_model::wire::Message;

use crate::rejection::Reject;

/// Units that a peer may spend at once: on all that is said when a link begins, in a whole federation.
const MESSAGES_BURST: u64 = 200_000;
/// Units that it gets back in a second: twice what 60 honest nodes make it say.
const MESSAGES_PER_S: u64 = 12_000;
/// Up to where others' beacons and pulses may use the budget up: whoever passes on what a member floods must still be heard.
const RELAYED_MAX: u64 = MESSAGES_BURST / 2;
/// Up to where everything small may: the rest is for frontiers and charters, which may revoke who floods.
const SMALL_MAX: u64 = MESSAGES_BURST * 3 / 4;
/// A charter, or a request for ours.
const CHARTER: u64 = 12_500;
/// A frontier, or a request for ours: two for each link, which may be renewed once a second.
const FRONTIER: u64 = 5_000;
/// A digest of heights; honest peers send 20 a second at most.
const HAVE: u64 = 250;
/// Heights in one digest that cost as much as another digest.
const HAVE_HEIGHTS: usize = 256;
/// A beacon or a pulse; a question or an answer about a fork, which may cost a look into the store.
const SMALL: u64 = 24;
/// A request for entries.
const WANT: u64 = 12;
/// Bytes that answers to one peer may be worth at once.
const RESPONSE_BURST_BYTES: u64 = 256 * 1024 * 1024;
/// Bytes a second that answers to all peers together may be worth; those that ask share them.
const RESPONSE_BYTES_PER_S: u64 = 64 * 1024 * 1024;
/// After this long all that was spent is there again, in milliseconds.
const REFILL_MS: u64 = MESSAGES_BURST * 1000 / MESSAGES_PER_S + 1;

/// What was spent of a budget that refills at a rate.
#[derive(Clone, Copy, Debug, Default)]
struct TokenBucket {
    thousandths: u64,
    at: MonoMs,
}

/// The budgets of one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateLimiter {
    messages: TokenBucket,
    responses: TokenBucket,
    /// When it last asked for entries.
    last_request: Option<MonoMs>,
}

impl TokenBucket {
    fn spend(&mut self, now: MonoMs, cost: u64, burst: u64, per_s: u64) -> bool {
        let refilled = now.since(self.at).saturating_mul(per_s);
        self.thousandths = self.thousandths.saturating_sub(refilled);
        self.at = self.at.max(now);
        let spent = self.thousandths.saturating_add(cost.saturating_mul(1000));
        let is_within = cost == 0 || spent <= burst.saturating_mul(1000);
        if is_within {
            self.thousandths = spent;
        }
        is_within
    }
}

impl RateLimiter {
    /// Takes the cost of a message if the budget is not used up beyond a limit by then.
    fn spend(&mut self, now: MonoMs, cost: u64, limit: u64) -> Result<(), Reject> {
        let is_within = self.messages.spend(now, cost, limit, MESSAGES_PER_S);
        is_within.then_some(()).ok_or(Reject::Full { what: "messages from a peer", limit: MESSAGES_BURST as usize })
    }

    /// Whether a message of a peer is still within what it may say.
    pub(super) fn admit(&mut self, now: MonoMs, message: &Message) -> Result<(), Reject> {
        let (cost, limit) = match message {
            Message::Have { heights } => (HAVE * (1 + (heights.len() / HAVE_HEIGHTS) as u64), SMALL_MAX),
            Message::Frontier(_) | Message::Resume { .. } => (FRONTIER, MESSAGES_BURST),
            Message::Charter { .. } | Message::WantCharter { .. } | Message::Rejected { .. } => {
                (CHARTER, MESSAGES_BURST)
            }
            Message::Pulses { pulses } => (SMALL * pulses.len().max(1) as u64, RELAYED_MAX),
            Message::Fork(_)
            | Message::Probe { .. }
            | Message::Header { .. }
            | Message::WantStrayList { .. }
            | Message::StrayList(_)
            | Message::WantStrays { .. }
            | Message::Site { .. } => (SMALL, SMALL_MAX),
            Message::Beacon(_) => (SMALL, RELAYED_MAX),
            // Hellos are taken once, what was asked for is bounded by what asked, and who is refused an answer is told so.
            Message::Hello(_) | Message::Entries(_) | Message::Done { .. } | Message::Want(_) => (0, u64::MAX),
        };
        self.spend(now, cost, limit)
    }

    /// Whether a beacon that came over its link may still be looked at.
    pub(crate) fn admit_beacon(&mut self, now: MonoMs) -> Result<(), Reject> {
        self.spend(now, SMALL, RELAYED_MAX)
    }

    /// Whether a request may be answered that is worth so many bytes, when so many peers ask.
    pub(super) fn admit_response(&mut self, now: MonoMs, bytes: u64, requesters: u64) -> Result<(), Reject> {
        self.last_request = Some(now);
        self.spend(now, WANT, SMALL_MAX)?;
        let is_within =
            self.responses.spend(now, bytes, RESPONSE_BURST_BYTES, RESPONSE_BYTES_PER_S / requesters.max(1));
        is_within
            .then_some(())
            .ok_or(Reject::Full { what: "response bytes for a peer", limit: RESPONSE_BURST_BYTES as usize })
    }

    /// Whether nothing is left of what was spent.
    pub(super) fn is_refilled(&self, now: MonoMs) -> bool {
        now.since(self.messages.at) >= REFILL_MS
    }

    /// Whether it asked for entries within so many milliseconds.
    pub(super) fn requested_within(&self, now: MonoMs, ms: u64) -> bool {
        self.last_request.is_some_and(|requested_at| now.since(requested_at) < ms)
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::LogId;

    use super::*;

    #[test]
    fn flood_is_limited_and_bucket_refills() {
        let mut limiter = RateLimiter::default();
        let have = Message::Have { heights: vec![(LogId([1; 16]), 1)] };
        let mut admitted = |now| (0..10_000).filter(|_| limiter.admit(now, &have).is_ok()).count() as u64;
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
    fn requesting_peers_share_response_rate() {
        let served_bytes = |requesters| {
            let mut limiter = RateLimiter::default();
            let bytes = 4 * 1024 * 1024;
            let is_admitted = |ms: &u64| limiter.admit_response(MonoMs(*ms), bytes, requesters).is_ok();
            (0..60_000).filter(is_admitted).count() as u64 * bytes
        };
        let (alone, shared) = (served_bytes(1), served_bytes(4));
        assert!(alone <= RESPONSE_BURST_BYTES + 60 * RESPONSE_BYTES_PER_S, "{alone}");
        assert!(shared <= RESPONSE_BURST_BYTES + 15 * RESPONSE_BYTES_PER_S, "{shared}");
        assert!(shared >= 15 * RESPONSE_BYTES_PER_S, "{shared}");
    }
}
