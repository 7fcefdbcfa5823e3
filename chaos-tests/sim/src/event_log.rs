//! Event log of one run, used to find where two runs diverge or how an entry reached a node.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use vatra_protocol::EntryHash;

/// Maximum number of events that are recorded.
const EVENTS_MAX: usize = 5_000_000;

/// The recorded history of a run.
#[derive(Clone, Debug, Default)]
pub struct EventLog {
    /// Events in chronological order.
    pub events: Vec<LoggedEvent>,
    /// The first arrival of each entry at each node.
    pub arrivals: BTreeMap<(usize, EntryHash), Arrival>,
    /// The time at which each entry became durable at each node, in microseconds.
    pub durable: BTreeMap<(usize, EntryHash), u64>,
}

/// One recorded event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedEvent {
    /// Virtual time, in microseconds since the start.
    pub at: u64,
    /// Index of the node.
    pub node: usize,
    /// Description of the event.
    pub description: String,
}

/// The arrival of an entry at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Virtual time, in microseconds since the start.
    pub at: u64,
    /// Index of the sending node.
    pub from: usize,
    /// Whether the entry arrived in a response rather than a push.
    pub is_response: bool,
}

impl EventLog {
    /// Records an event. `payload` is a label, or the 32-byte hash of an entry that became durable.
    ///
    /// An empty `payload` annotates the previous event: `at` is then the size of its frame and `node` is its lane.
    pub fn record(&mut self, at: u64, node: usize, payload: &[u8]) {
        if payload.is_empty() {
            // Append the size and lane of the frame that was recorded last.
            if let Some(event) = self.events.last_mut() {
                let _ = write!(event.description, " of {at} bytes in lane {node}");
            }
            return;
        }

        if let Ok(hash) = <[u8; 32]>::try_from(payload) {
            self.durable.entry((node, EntryHash(hash))).or_insert(at);
        }

        if self.events.len() < EVENTS_MAX {
            self.events.push(LoggedEvent {
                at,
                node,
                description: describe(payload),
            });
        }
    }

    /// Records that the entries with these `hashes` arrived at node `to`.
    pub fn record_arrivals(
        &mut self,
        at: u64,
        to: usize,
        from: usize,
        is_response: bool,
        hashes: impl Iterator<Item = EntryHash>,
    ) {
        for hash in hashes {
            self.arrivals.entry((to, hash)).or_insert(Arrival {
                at,
                from,
                is_response,
            });
        }
    }

    /// Formats the events as text, one per line.
    #[must_use]
    pub fn lines(&self) -> String {
        let mut text = String::new();
        for event in &self.events {
            let _ = writeln!(text, "{} {} {}", event.at, event.node, event.description);
        }
        text
    }
}

fn describe(payload: &[u8]) -> String {
    match payload {
        hash if hash.len() == 32 => format!("durable {}", hex::encode(&hash[..8])),
        label => String::from_utf8_lossy(label).into_owned(),
    }
}
