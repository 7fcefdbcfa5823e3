//! How long entries take from the disk of the node that wrote them to the disks of the others.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::LogId;

use crate::scenario::timings::Sample;

/// Times of entries; counted only while a test asks for it, as it costs memory for each of them.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    is_enabled: bool,
    written: BTreeMap<(LogId, u64), (usize, u64)>,
    /// Writer, reader and time between their disks, in microseconds.
    deliveries: Vec<(usize, usize, u64)>,
    /// Who has had which entry: one that comes again after a lost disk is no delivery.
    reached: BTreeSet<(usize, (LogId, u64))>,
    /// When each was written, too.
    pub samples: Vec<Sample>,
}

impl Latencies {
    /// Counts from now on, and forgets what was counted.
    pub fn start(&mut self) {
        *self = Latencies { is_enabled: true, ..Latencies::default() };
    }

    /// An entry became durable at the node that wrote it.
    pub fn written(&mut self, node: usize, at: u64, slot: (LogId, u64)) {
        if self.is_enabled {
            self.written.entry(slot).or_insert((node, at));
        }
    }

    /// An entry became durable at another node.
    pub fn delivered(&mut self, node: usize, at: u64, slot: (LogId, u64)) {
        if let Some((writer, written)) = self.written.get(&slot)
            && self.reached.insert((node, slot))
        {
            self.samples.push(Sample { at_us: *written, latency_us: at - written });
            self.deliveries.push((*writer, node, at - written));
        }
    }

    /// Writer, reader and microseconds of each delivery, in the order in which they came.
    #[must_use]
    pub fn deliveries(&self) -> &[(usize, usize, u64)] {
        &self.deliveries
    }

    /// The time within which so many in a thousand of the deliveries came, in milliseconds.
    #[must_use]
    pub fn quantile_ms(&self, permille: usize) -> f64 {
        let mut times: Vec<u64> = self.deliveries.iter().map(|(_, _, us)| *us).collect();
        times.sort_unstable();
        let index = (times.len() * permille / 1000).min(times.len().saturating_sub(1));
        // Times of a run stay far below 2^52.
        times.get(index).map_or(0.0, |us| *us as f64 / 1000.0)
    }
}
