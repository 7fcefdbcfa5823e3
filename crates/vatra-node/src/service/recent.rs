//! The newest events, kept in memory so that followers at the end of the stream never read the disk.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use vatra_model::Position;
use vatra_stream::{EventType, StoredEvent};

/// Events kept: as many as the stream's ring, which is fed from here, holds.
const EVENTS_MAX: usize = 4_096;
/// Bytes of views kept.
const BYTES_MAX: usize = 16 << 20;

/// A window at the end of the stream.
#[derive(Default)]
pub(crate) struct RecentEvents {
    window: RwLock<Window>,
    /// What was told up to here may read otherwise since.
    stale_to: AtomicU64,
    /// A reader may have got views from the store that are as new as this position.
    store_read_at: AtomicU64,
}

#[derive(Default)]
struct Window {
    events: VecDeque<StoredEvent>,
    bytes: usize,
    /// Everything after this position is in the window.
    after: Position,
}

impl RecentEvents {
    /// An empty window at the end of the stream.
    pub(crate) fn starting_at(end: Position) -> RecentEvents {
        RecentEvents { window: RwLock::new(Window { after: end, ..Window::default() }), ..RecentEvents::default() }
    }

    /// Adds events that have become durable, in order.
    pub(crate) fn add(&self, events: Vec<StoredEvent>) {
        let mut window = self.window.write().unwrap_or_else(PoisonError::into_inner);
        for event in events {
            window.bytes += event.view.len();
            window.events.push_back(event);
        }
        while window.events.len() > EVENTS_MAX || window.bytes > BYTES_MAX {
            let Some(oldest) = window.events.pop_front() else { break };
            window.bytes -= oldest.view.len();
            window.after = oldest.position;
        }
    }

    /// Events up to a position are read from the store from now on: some have lost their effect.
    pub(crate) fn invalidate_to(&self, at: Position) {
        let mut window = self.window.write().unwrap_or_else(PoisonError::into_inner);
        let count = window.events.partition_point(|event| event.position <= at);
        let bytes = window.events.drain(..count).map(|event| event.view.len()).sum::<usize>();
        window.bytes -= bytes;
        window.after = window.after.max(at);
        self.stale_to.store(at.0, Ordering::Release);
    }

    /// Up to where what was told may read otherwise since.
    pub(crate) fn stale_to(&self) -> Position {
        Position(self.stale_to.load(Ordering::Acquire))
    }

    /// Events were read from the store when this was its last position.
    pub(crate) fn record_store_read(&self, last: Position) {
        self.store_read_at.fetch_max(last.0, Ordering::AcqRel);
    }

    /// The store's last position when events were last read from it.
    pub(crate) fn store_read_at(&self) -> Position {
        Position(self.store_read_at.load(Ordering::Acquire))
    }

    /// Events after a position, `None` if they must be read from the store.
    ///
    /// The store gives each event its record's present view, while the window has the view of the event's own time. A reader
    /// that comes from the store must not see a record go back (S6), so no view here is older than what the store has shown.
    pub(crate) fn after(&self, after: Position, limit: usize) -> Option<Vec<StoredEvent>> {
        let window = self.window.read().unwrap_or_else(PoisonError::into_inner);
        if after < window.after {
            return None;
        }
        let from = window.events.partition_point(|event| event.position <= after);
        let mut events: Vec<StoredEvent> = window.events.range(from..).take(limit).cloned().collect();
        let store_read_at = self.store_read_at();
        if !events.is_empty() && window.events.back()?.position < store_read_at {
            // A commit is in the store a moment before its events are here.
            return None;
        }
        let newest: HashMap<_, _> = window
            .events
            .range(from..)
            .take_while(|event| event.position <= store_read_at)
            .filter(|event| event.event_type != EventType::AlertCreated && event.summary.is_some())
            .map(|event| (event.record, event))
            .collect();
        for event in events.iter_mut().filter(|event| event.summary.is_some()) {
            if let Some(newer) = newest.get(&event.record).filter(|newer| newer.position > event.position) {
                (event.view, event.summary) = (newer.view.clone(), newer.summary);
            }
        }
        Some(events)
    }
}
