//! What a link costs, and how long its round trip takes.

use crate::gossip::Cost;

/// Round trip assumed before one was measured, in milliseconds.
const RTT_MS_DEFAULT: u32 = 100;
/// Difference of round trips that says nothing, in milliseconds.
const RTT_MS_NOISE: u32 = 3;
/// How long a push is waited on at most, in milliseconds.
const PUSH_WAIT_MS_MAX: u64 = 3_000;

/// The cost and the round trip of a link.
#[derive(Clone, Debug)]
pub(crate) struct Path {
    /// As measured here when the link came up.
    own_cost: Cost,
    /// As the other end says.
    their_cost: Option<Cost>,
    rtt_ms: u32,
    /// The shortest one measured on this link: without what queues on the line.
    min_rtt_ms: u32,
    /// As told to others: follows the measured one when that has clearly changed.
    advertised_rtt_ms: u32,
}

impl Path {
    pub(super) fn new(cost: Cost) -> Path {
        Path {
            own_cost: cost,
            their_cost: None,
            rtt_ms: RTT_MS_DEFAULT,
            min_rtt_ms: u32::MAX,
            advertised_rtt_ms: RTT_MS_DEFAULT,
        }
    }

    /// What using the link costs: the worse of what both ends say.
    pub(crate) fn cost(&self) -> Cost {
        self.own_cost.max(self.their_cost.unwrap_or(self.own_cost))
    }

    /// The other end said in a beacon what the link costs there.
    pub(crate) fn set_their_cost(&mut self, cost: Option<Cost>) {
        self.their_cost = cost.or(self.their_cost);
    }

    /// Round trip and cost as our beacons tell them.
    pub(crate) fn advertised(&self) -> (u32, Cost) {
        (self.advertised_rtt_ms, self.own_cost)
    }

    /// As last measured, in milliseconds.
    pub(crate) fn rtt_ms(&self) -> u32 {
        self.rtt_ms
    }

    /// Without what queues on the line: going by that, answers would grow without end.
    pub(super) fn idle_rtt_ms(&self) -> u64 {
        u64::from(self.rtt_ms.min(self.min_rtt_ms))
    }

    /// A round trip was measured; `true` if the link has clearly changed.
    pub(super) fn record_rtt(&mut self, rtt_ms: u32) -> bool {
        self.rtt_ms = rtt_ms;
        self.min_rtt_ms = self.min_rtt_ms.min(rtt_ms);
        let advertised = self.advertised_rtt_ms;
        let changed =
            rtt_ms > advertised + advertised / 3 + RTT_MS_NOISE || rtt_ms + advertised / 4 + RTT_MS_NOISE < advertised;
        if changed {
            self.advertised_rtt_ms = rtt_ms;
        }
        changed
    }

    /// How long the other end may take for a sign of life, in milliseconds.
    pub(super) fn timeout_ms(&self) -> u64 {
        let base = if self.cost() == Cost::Metered { 20_000 } else { 5_000 };
        base + 8 * u64::from(self.rtt_ms)
    }

    /// How long an announced entry may take by push before it is pulled, in milliseconds.
    pub(crate) fn push_wait_ms(&self) -> u64 {
        (150 + 2 * u64::from(self.rtt_ms)).min(PUSH_WAIT_MS_MAX)
    }
}
