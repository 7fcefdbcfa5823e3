//! Statistics of a run: event and traffic counters, and the hash of its history.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::Xxh3;

use crate::event_log::EventLog;

/// The counters of one run.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Messages sent, by kind.
    pub messages: Counts,
    /// Copies of entries received over links.
    pub copies: u64,
    /// Copies that arrived in responses.
    pub fetched: u64,
    /// Copies that arrived in unsolicited responses, which carry entries beyond a gap that no node can fill.
    pub unsolicited: u64,
    /// Entries that became durable at a node other than their origin.
    pub deliveries: u64,
    /// Total size of the delivered entries, in bytes.
    pub delivered_bytes: u64,
    /// The flash entries among the copies.
    pub flash_copies: u64,
    /// The flash entries among the deliveries.
    pub flash_deliveries: u64,
    /// Total size of the delivered flash entries, in bytes.
    pub flash_delivered_bytes: u64,
    /// Entries that became durable at their origin.
    pub written: u64,
    /// Total packed size of all frames sent, in bytes.
    pub frame_bytes: u64,
    /// Total packed size of control frames, which carry no entries, in bytes.
    pub control_bytes: u64,
    /// Writes that were acknowledged.
    pub acknowledged: u64,
    /// Writes that were rejected.
    pub rejection: u64,
    /// Frames that failed to decode or verify, by reason.
    pub rejected_frames: BTreeMap<String, u64>,
    /// Frames that were delivered twice.
    pub duplicates: u64,
    /// Frames lost when their connection closed.
    pub lost: u64,
    /// Pushes dropped because their lane was full.
    pub shed: u64,
    /// Fork detections. A node counts a log's first fork, and each later one at a lower sequence number.
    pub forks: u64,
    /// Connections established.
    pub connections: u64,
    /// Node crashes.
    pub crashes: u64,
    /// Unsynced batches lost in crashes.
    pub lost_batches: u64,
    /// Simulation events processed.
    pub events: u64,
    /// Number of times that each injected fault took effect, by name.
    pub fault_counts: BTreeMap<&'static str, u64>,
}

/// Counters for a small set of frequently repeated names.
#[derive(Clone, Default)]
pub struct Counts(Vec<(&'static str, u64)>);

impl Counts {
    fn add(&mut self, name: &'static str) {
        // Names are usually the same static string, so compare pointers before contents.
        let index = self
            .0
            .iter()
            .position(|(known, _)| std::ptr::eq(*known, name) || *known == name);
        match index {
            Some(index) => self.0[index].1 += 1,
            None => self.0.push((name, 1)),
        }
    }

    fn of(&self, name: &str) -> u64 {
        self.0
            .iter()
            .find(|(known, _)| *known == name)
            .map_or(0, |(_, count)| *count)
    }

    fn sum(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }
}

impl std::fmt::Debug for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.0.iter().copied()).finish()
    }
}

impl Tally {
    /// Counts a message of the given kind.
    pub fn message(&mut self, kind: &'static str) {
        self.messages.add(kind);
    }

    /// Counts one occurrence of `fault` taking effect.
    pub fn count_fault(&mut self, fault: &'static str) {
        self.count_faults(fault, 1);
    }

    /// Counts `times` occurrences of `fault` taking effect.
    pub fn count_faults(&mut self, fault: &'static str, times: u64) {
        if times > 0 {
            *self.fault_counts.entry(fault).or_insert(0) += times;
        }
    }

    /// Returns how often `fault` took effect.
    #[must_use]
    pub fn fault_count(&self, fault: &str) -> u64 {
        self.fault_counts.get(fault).copied().unwrap_or(0)
    }

    /// Returns the number of messages of the given kind.
    #[must_use]
    pub fn messages_of(&self, kind: &str) -> u64 {
        self.messages.of(kind)
    }

    /// Returns the number of messages of all kinds.
    #[must_use]
    pub fn messages_total(&self) -> u64 {
        self.messages.sum()
    }

    /// Returns the average number of copies received per delivered entry.
    #[must_use]
    pub fn copies_per_delivery(&self) -> f64 {
        // The conversions are exact, because counts stay far below 2^52.
        self.copies as f64 / (self.deliveries.max(1)) as f64
    }
}

/// A running hash of all events, in order. Identical runs have identical hashes. The hash is not cryptographic.
#[derive(Clone, Default)]
pub struct History {
    hash: Xxh3,
    /// The hashed events, if recording is enabled.
    pub log: Option<EventLog>,
}

impl History {
    /// Adds an event to the hash, and to the event log if recording is enabled.
    pub fn record(&mut self, at: u64, node: usize, payload: &[u8]) {
        let mut head = [0; 24];
        head[..8].copy_from_slice(&at.to_le_bytes());
        head[8..16].copy_from_slice(&(node as u64).to_le_bytes());
        head[16..].copy_from_slice(&(payload.len() as u64).to_le_bytes());
        self.hash.update(&head);
        self.hash.update(payload);

        if let Some(kept) = &mut self.log {
            kept.record(at, node, payload);
        }
    }

    /// Returns the current hash in hexadecimal.
    #[must_use]
    pub fn hash(&self) -> String {
        hex::encode(self.hash.digest128().to_be_bytes())
    }
}
