//! Cost and round-trip time (RTT) of a link, and the timeouts derived from them.

use crate::gossip::Cost;

/// RTT assumed until the first measurement, in milliseconds.
const RTT_MS_DEFAULT: u32 = 100;
/// RTT difference that is treated as noise, in milliseconds.
const RTT_MS_NOISE: u32 = 3;
/// Maximum time to wait for a push, in milliseconds.
const PUSH_WAIT_MS_MAX: u64 = 3_000;
/// Time to wait for a push in addition to two RTTs, in milliseconds.
const PUSH_WAIT_MS: u64 = 150;
/// Time to wait for a response in addition to eight RTTs, in milliseconds.
const TIMEOUT_MS: u64 = 5_000;
/// The equivalent of `TIMEOUT_MS` for metered links.
const TIMEOUT_METERED_MS: u64 = 20_000;

/// The cost and RTT of one link.
#[derive(Clone, Debug)]
pub(crate) struct Path {
    /// The cost measured locally when the link was established.
    own_cost: Cost,
    /// The cost that the peer reports.
    their_cost: Option<Cost>,
    rtt_ms: u32,
    /// The minimum RTT measured on this link, which excludes queueing delay.
    min_rtt_ms: u32,
    /// The RTT advertised in beacons. It follows the measured RTT only after a significant change.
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

    /// Returns the higher of the costs reported by the two ends.
    pub(crate) fn cost(&self) -> Cost {
        self.own_cost.max(self.their_cost.unwrap_or(self.own_cost))
    }

    /// Corrects the measured cost, once the peer is known.
    pub(super) fn set_own_cost(&mut self, cost: Cost) {
        self.own_cost = cost;
    }

    /// Records the cost that the peer's beacon reports for this link, if any.
    pub(crate) fn set_their_cost(&mut self, cost: Option<Cost>) {
        self.their_cost = cost.or(self.their_cost);
    }

    /// Returns the RTT and cost to advertise in our beacons.
    pub(crate) fn advertised(&self) -> (u32, Cost) {
        (self.advertised_rtt_ms, self.own_cost)
    }

    /// Returns the latest measured RTT, in milliseconds.
    pub(crate) fn rtt_ms(&self) -> u32 {
        self.rtt_ms
    }

    /// Returns the RTT without queueing delay, in milliseconds. Sizing requests by the loaded RTT would make them grow
    /// without bound.
    pub(super) fn idle_rtt_ms(&self) -> u64 {
        u64::from(self.rtt_ms.min(self.min_rtt_ms))
    }

    /// Records an RTT sample. Returns `true` if it is about a third above or a quarter below the advertised RTT, which
    /// it then replaces.
    pub(super) fn record_rtt(&mut self, rtt_ms: u32) -> bool {
        self.rtt_ms = rtt_ms;
        self.min_rtt_ms = self.min_rtt_ms.min(rtt_ms);

        // Each change floods a beacon and makes every node recompute its trees, so jitter must not count as one.
        let advertised = self.advertised_rtt_ms;
        let has_risen = rtt_ms > advertised + advertised / 3 + RTT_MS_NOISE;
        let has_fallen = rtt_ms + advertised / 4 + RTT_MS_NOISE < advertised;
        let changed = has_risen || has_fallen;
        if changed {
            self.advertised_rtt_ms = rtt_ms;
        }

        changed
    }

    /// Returns how long to wait for any response on this link, in milliseconds.
    pub(super) fn timeout_ms(&self) -> u64 {
        let base = if self.cost() == Cost::Metered {
            TIMEOUT_METERED_MS
        } else {
            TIMEOUT_MS
        };
        base + 8 * u64::from(self.rtt_ms)
    }

    /// Returns how long to wait for an announced entry to arrive by push before requesting it, in milliseconds.
    pub(crate) fn push_wait_ms(&self) -> u64 {
        (PUSH_WAIT_MS + 2 * u64::from(self.rtt_ms)).min(PUSH_WAIT_MS_MAX)
    }
}
