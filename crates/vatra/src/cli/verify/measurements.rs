//! The times at which probes were published and seen, and the figures that follow from them.
//!
//! All times are milliseconds since the start of the run, by the clock of this host, so that the nodes' clocks do not
//! matter. An arrival is noticed by polling, which makes each delay an upper bound.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;
use vatra_protocol::RecordId;
use vatra_timeline::Sample;

use super::digests::Comparisons;
use super::verdict::{Outage, Probe};

/// Delay after which a probe counts as held up, in milliseconds. A healthy satellite route takes about three seconds.
const OVERDUE_MS: u64 = 5_000;

pub(super) struct Measurements {
    started: Instant,
    /// The acknowledged probes, oldest first.
    pub(super) probes: Vec<Probe>,
    /// When the publication of each probe began. The probes of earlier runs have no time.
    sent_ms: BTreeMap<RecordId, u64>,
    /// The probes that each node has been seen to have.
    arrivals: BTreeMap<String, BTreeMap<RecordId, Arrival>>,
    /// The latency of each publication.
    pub(super) writes: Vec<Sample>,
    pub(super) outages: Vec<Outage>,
    pub(super) comparisons: Comparisons,
}

/// The first sighting of a probe at a node.
#[derive(Clone, Copy)]
struct Arrival {
    at_ms: u64,
    presence: Presence,
}

/// Whether a probe is still there. A node can lose one again, for example in a restore.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Confirmed,
    /// The node has to be asked again.
    Outdated,
    Missing,
}

/// The journey of one probe to one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) sent_ms: u64,
    pub(super) arrived_ms: Option<u64>,
}

/// The deliveries from one node to another.
#[derive(Debug, Serialize)]
pub(super) struct Route {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) sent: usize,
    pub(super) arrived: usize,
    /// The longest delay of a probe that arrived.
    pub(super) slowest_ms: Option<u64>,
    pub(super) interruptions: Vec<Interruption>,
    #[serde(skip)]
    pub(super) deliveries: Vec<Delivery>,
}

/// A period in which the probes on a route were held up.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Interruption {
    /// When the first of these probes was published.
    pub(super) from_ms: u64,
    /// When the first of them arrived.
    pub(super) resumed_ms: Option<u64>,
    /// When all of them had arrived, or `None` if some are still missing.
    pub(super) to_ms: Option<u64>,
}

impl Measurements {
    pub(super) fn new(earlier: Vec<Probe>) -> Measurements {
        Measurements {
            started: Instant::now(),
            probes: earlier,
            sent_ms: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            writes: Vec::new(),
            outages: Vec::new(),
            comparisons: Comparisons::default(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    pub(super) fn ms_at(&self, instant: Instant) -> u64 {
        let elapsed = instant.saturating_duration_since(self.started);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// Records a probe that was just acknowledged, and whose publication began at `sent`.
    pub(super) fn record_probe(&mut self, probe: Probe, sent: Instant) {
        let sent_ms = self.ms_at(sent);
        self.writes.push(Sample::between_ms(sent_ms, self.now_ms()));
        self.sent_ms.insert(probe.id, sent_ms);
        self.probes.push(probe);
    }

    /// Records whether `node` has a probe now. The delay of a probe that was lost and recovered stays that of its first
    /// arrival.
    pub(super) fn record_presence(&mut self, node: &str, id: RecordId, is_present: bool) {
        let at_ms = self.now_ms();
        let presence = if is_present {
            Presence::Confirmed
        } else {
            Presence::Missing
        };

        let arrivals = self.arrivals.entry(node.to_owned()).or_default();
        if let Some(arrival) = arrivals.get_mut(&id) {
            arrival.presence = presence;
        } else if is_present {
            arrivals.insert(id, Arrival { at_ms, presence });
        }
    }

    /// Makes the probes that were first seen before `before_ms` outstanding again. Returns whether there are any.
    pub(super) fn outdate_arrivals(&mut self, before_ms: u64) -> bool {
        let mut has_any = false;
        for arrival in self.arrivals.values_mut().flat_map(BTreeMap::values_mut) {
            if arrival.at_ms < before_ms && arrival.presence == Presence::Confirmed {
                arrival.presence = Presence::Outdated;
                has_any = true;
            }
        }
        has_any
    }

    pub(super) fn has_arrived(&self, node: &str, id: RecordId) -> bool {
        self.arrival(node, id)
            .is_some_and(|arrival| arrival.presence == Presence::Confirmed)
    }

    /// Returns whether a probe was ever seen at a node other than its `origin`.
    pub(super) fn was_replicated(&self, id: RecordId, origin: &str) -> bool {
        let mut nodes = self.arrivals.iter();
        nodes.any(|(node, arrivals)| node != origin && arrivals.contains_key(&id))
    }

    fn arrived_ms(&self, node: &str, id: RecordId) -> Option<u64> {
        let arrival = self.arrival(node, id)?;
        (arrival.presence != Presence::Missing).then_some(arrival.at_ms)
    }

    fn arrival(&self, node: &str, id: RecordId) -> Option<Arrival> {
        self.arrivals.get(node)?.get(&id).copied()
    }

    /// Returns the probes that `node` has not been seen to have, by origin and oldest first.
    pub(super) fn outstanding(&self, node: &str) -> BTreeMap<String, Vec<Probe>> {
        let mut outstanding: BTreeMap<String, Vec<Probe>> = BTreeMap::new();
        for probe in &self.probes {
            if !self.has_arrived(node, probe.id) {
                let of_origin = outstanding.entry(probe.origin.clone()).or_default();
                of_origin.push(probe.clone());
            }
        }
        outstanding
    }

    /// Starts an outage of `node` at `since`, unless one is in progress. Returns whether it is new.
    pub(super) fn begin_outage(&mut self, node: &str, since: Instant, error: String) -> bool {
        if self.open_outage(node).is_some() {
            return false;
        }

        self.outages.push(Outage {
            node: node.to_owned(),
            from_ms: self.ms_at(since),
            to_ms: None,
            error,
        });
        true
    }

    /// Ends the outage of `node`. Returns whether it had one.
    pub(super) fn end_outage(&mut self, node: &str) -> bool {
        let now_ms = self.now_ms();
        let Some(outage) = self.open_outage(node) else {
            return false;
        };

        outage.to_ms = Some(now_ms);
        true
    }

    fn open_outage(&mut self, node: &str) -> Option<&mut Outage> {
        let mut outages = self.outages.iter_mut();
        outages.find(|outage| outage.node == node && outage.to_ms.is_none())
    }

    /// Summarises the probes of this run from the node `from` to the node `to`.
    pub(super) fn route(&self, from: &str, to: &str) -> Route {
        let mut deliveries = Vec::new();
        for probe in self.probes.iter().filter(|probe| probe.origin == from) {
            if let Some(sent_ms) = self.sent_ms.get(&probe.id) {
                deliveries.push(Delivery {
                    sent_ms: *sent_ms,
                    arrived_ms: self.arrived_ms(to, probe.id),
                });
            }
        }

        let delays = deliveries
            .iter()
            .filter_map(|delivery| Some(delivery.arrived_ms? - delivery.sent_ms));
        Route {
            from: from.to_owned(),
            to: to.to_owned(),
            sent: deliveries.len(),
            arrived: delays.clone().count(),
            slowest_ms: delays.max(),
            interruptions: interruptions(&deliveries, self.now_ms()),
            deliveries,
        }
    }
}

/// Merges the overlapping journeys of overdue probes. `deliveries` are in the order of their publication.
fn interruptions(deliveries: &[Delivery], now_ms: u64) -> Vec<Interruption> {
    let mut interruptions: Vec<Interruption> = Vec::new();
    for delivery in deliveries {
        let delay_ms = delivery.arrived_ms.unwrap_or(now_ms) - delivery.sent_ms;
        if delay_ms < OVERDUE_MS {
            continue;
        }

        let overlapping = interruptions
            .last_mut()
            .filter(|last| last.to_ms.is_none_or(|to_ms| delivery.sent_ms <= to_ms));
        let Some(last) = overlapping else {
            interruptions.push(Interruption {
                from_ms: delivery.sent_ms,
                resumed_ms: delivery.arrived_ms,
                to_ms: delivery.arrived_ms,
            });
            continue;
        };

        last.resumed_ms = last.resumed_ms.into_iter().chain(delivery.arrived_ms).min();
        last.to_ms = match (last.to_ms, delivery.arrived_ms) {
            (Some(to_ms), Some(arrived_ms)) => Some(to_ms.max(arrived_ms)),
            _ => None,
        };
    }

    interruptions
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn probe_that_a_node_loses_again_is_missing_but_was_replicated() {
        let probe = Probe::example("ua", 0);
        let id = probe.id;
        let mut measurements = Measurements::new(Vec::new());
        measurements.record_probe(probe, Instant::now());

        measurements.record_presence("ua", id, true);
        measurements.record_presence("lt", id, false);
        assert!(!measurements.was_replicated(id, "ua"));

        measurements.record_presence("lt", id, true);
        let first_delay_ms = measurements.route("ua", "lt").slowest_ms;
        assert!(measurements.outdate_arrivals(u64::MAX));
        assert!(!measurements.has_arrived("lt", id));

        measurements.record_presence("lt", id, false);
        assert_eq!(measurements.route("ua", "lt").arrived, 0);
        assert!(measurements.was_replicated(id, "ua"));

        measurements.started -= Duration::from_secs(1);
        measurements.record_presence("lt", id, true);
        assert_eq!(measurements.route("ua", "lt").slowest_ms, first_delay_ms);
    }

    #[test]
    fn overdue_probes_merge_into_interruptions() {
        let deliveries = [
            (0, Some(100)),
            (2_000, Some(21_000)),
            (4_000, Some(20_000)),
            (22_000, Some(22_100)),
            (30_000, None),
            (32_000, Some(39_000)),
            (39_000, None),
        ];
        let deliveries = deliveries.map(|(sent_ms, arrived_ms)| Delivery {
            sent_ms,
            arrived_ms,
        });

        let healed = Interruption {
            from_ms: 2_000,
            resumed_ms: Some(20_000),
            to_ms: Some(21_000),
        };
        let open = Interruption {
            from_ms: 30_000,
            resumed_ms: Some(39_000),
            to_ms: None,
        };
        assert_eq!(interruptions(&deliveries, 40_000), [healed, open]);
    }
}
