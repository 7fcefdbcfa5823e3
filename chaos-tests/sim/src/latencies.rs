//! Replication latency: the time from durability at an entry's origin to durability at each other node.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use vatra_protocol::LogId;

use crate::scenario::timings::{Delivery, Sample, WriteId};

/// Replication latency samples. Recording is off by default, because it uses memory for every entry.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    is_enabled: bool,
    written: BTreeMap<(LogId, u64), (usize, u64)>,
    /// Writer, receiver and latency in microseconds of each delivery.
    deliveries: Vec<(usize, usize, u64)>,
    /// Entries that each node has received. Receiving one again after a disk loss does not count as a delivery.
    reached: BTreeSet<(usize, (LogId, u64))>,
    /// The latency of each delivery, with the time at which its entry was written.
    pub samples: Vec<Delivery>,
    /// The node and the time of each arrival of an entry that the node had lost.
    pub refills: Vec<(usize, u64)>,
}

impl Latencies {
    /// Discards all samples and enables recording.
    pub fn start(&mut self) {
        *self = Latencies {
            is_enabled: true,
            ..Latencies::default()
        };
    }

    /// Records that the entry at `slot` (log and sequence number) became durable at its origin.
    pub fn written(&mut self, node: usize, at: u64, slot: (LogId, u64)) {
        if !self.is_enabled {
            return;
        }

        if let btree_map::Entry::Vacant(first) = self.written.entry(slot) {
            first.insert((node, at));
        } else {
            self.refills.push((node, at));
        }
    }

    /// Records that the entry at `slot` became durable at a node other than its origin.
    pub fn delivered(&mut self, node: usize, at: u64, slot: (LogId, u64)) {
        let Some(&(writer, written)) = self.written.get(&slot) else {
            return;
        };
        if !self.reached.insert((node, slot)) {
            self.refills.push((node, at));
            return;
        }

        let (log, seq) = slot;
        self.samples.push(Delivery {
            write: WriteId::Entry(log, seq),
            writer,
            node,
            sample: Sample {
                at_us: written,
                latency_us: at - written,
            },
        });
        self.deliveries.push((writer, node, at - written));
    }

    /// Returns the writer, receiver and latency in microseconds of each delivery, in arrival order.
    #[must_use]
    pub fn deliveries(&self) -> &[(usize, usize, u64)] {
        &self.deliveries
    }

    /// Returns the `permille` quantile of the latency in milliseconds, or 0 if there are no samples.
    #[must_use]
    pub fn quantile_ms(&self, permille: usize) -> f64 {
        let mut times: Vec<u64> = self.deliveries.iter().map(|(_, _, us)| *us).collect();
        times.sort_unstable();
        let index = (times.len() * permille / 1000).min(times.len().saturating_sub(1));
        // The conversion is exact, because simulated times stay far below 2^52.
        times.get(index).map_or(0.0, |us| *us as f64 / 1000.0)
    }
}
