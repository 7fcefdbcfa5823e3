//! Traffic and link counters for status reports, metrics and benchmarks.

use std::sync::atomic::{AtomicU64, Ordering};

use vatra_protocol::Lane;

/// Traffic counters of one lane. Byte counts include frame headers, but exclude transport overhead and retransmissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneCounters {
    /// Number of frames sent.
    pub sent_frames: u64,
    /// Number of bytes sent.
    pub sent_bytes: u64,
    /// Number of frames received.
    pub received_frames: u64,
    /// Number of bytes received.
    pub received_bytes: u64,
    /// Number of outgoing frames dropped because the queue was full.
    pub shed: u64,
}

/// Cumulative counters over all current and past links since the transport started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeshTotals {
    /// Traffic per lane, in the order of [`Lane::ALL`].
    pub lanes: [LaneCounters; Lane::COUNT],
    /// Number of links established.
    pub links_up: u64,
    /// Number of links that went down.
    pub links_down: u64,
    /// Number of connection attempts started.
    pub dials: u64,
    /// Number of connection attempts that failed.
    pub dials_failed: u64,
    /// Number of authenticated connections rejected.
    pub rejected: u64,
    /// Number of UDP datagrams that belong to no connection and did not start a handshake.
    pub packets_rejected: u64,
    /// Number of incoming handshakes that failed, timed out or exceeded a limit.
    pub handshakes_rejected: u64,
    /// Number of received copies of flash frames that were redundant, malformed or over the limit.
    pub copies_dropped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    lanes: [AtomicLaneCounters; Lane::COUNT],
    pub(crate) links_up: AtomicU64,
    pub(crate) links_down: AtomicU64,
    pub(crate) dials: AtomicU64,
    pub(crate) dials_failed: AtomicU64,
    pub(crate) rejected: AtomicU64,
    pub(crate) packets_rejected: AtomicU64,
    pub(crate) handshakes_rejected: AtomicU64,
    pub(crate) copies_dropped: AtomicU64,
}

#[derive(Debug, Default)]
struct AtomicLaneCounters {
    sent_frames: AtomicU64,
    sent_bytes: AtomicU64,
    received_frames: AtomicU64,
    received_bytes: AtomicU64,
    shed: AtomicU64,
}

/// Increments `counter` by one.
pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Counters {
    pub(crate) fn sent(&self, lane: Lane, frames: u64, bytes: u64) {
        let counters = &self.lanes[lane.index()];
        counters.sent_frames.fetch_add(frames, Ordering::Relaxed);
        counters.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn received(&self, lane: Lane, bytes: u64) {
        let counters = &self.lanes[lane.index()];
        increment(&counters.received_frames);
        counters.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn shed(&self, lane: Lane) {
        increment(&self.lanes[lane.index()].shed);
    }

    pub(crate) fn read(&self, lane: Lane) -> LaneCounters {
        let counters = &self.lanes[lane.index()];
        LaneCounters {
            sent_frames: counters.sent_frames.load(Ordering::Relaxed),
            sent_bytes: counters.sent_bytes.load(Ordering::Relaxed),
            received_frames: counters.received_frames.load(Ordering::Relaxed),
            received_bytes: counters.received_bytes.load(Ordering::Relaxed),
            shed: counters.shed.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn totals(&self) -> MeshTotals {
        MeshTotals {
            lanes: Lane::ALL.map(|lane| self.read(lane)),
            links_up: self.links_up.load(Ordering::Relaxed),
            links_down: self.links_down.load(Ordering::Relaxed),
            dials: self.dials.load(Ordering::Relaxed),
            dials_failed: self.dials_failed.load(Ordering::Relaxed),
            rejected: self.rejected.load(Ordering::Relaxed),
            packets_rejected: self.packets_rejected.load(Ordering::Relaxed),
            handshakes_rejected: self.handshakes_rejected.load(Ordering::Relaxed),
            copies_dropped: self.copies_dropped.load(Ordering::Relaxed),
        }
    }
}
