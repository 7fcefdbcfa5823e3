//! In-memory cache of the newest events, so that subscribers at the end of the stream never read from disk.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use vatra_protocol::Position;
use vatra_stream::{EventType, StoredEvent};

/// Maximum number of cached events. This matches the size of the stream's ring buffer, which is filled from this cache.
const EVENTS_MAX: usize = 4_096;
/// Maximum total size of the cached views.
const BYTES_MAX: usize = 16 << 20;

/// A sliding window over the end of the event stream.
#[derive(Default)]
pub struct RecentEvents {
    window: RwLock<Window>,
    /// The latest [`vatra_core::ReaderUpdate::stale_to`].
    stale_to: AtomicU64,
    /// Position of the newest views that any subscriber may have read from the store.
    store_read_at: AtomicU64,
}

#[derive(Default)]
struct Window {
    events: VecDeque<StoredEvent>,
    bytes: usize,
    /// Position after which every event is in the window.
    after: Position,
}

impl RecentEvents {
    /// Creates an empty window at stream position `end`.
    pub(crate) fn starting_at(end: Position) -> RecentEvents {
        RecentEvents {
            window: RwLock::new(Window {
                after: end,
                ..Window::default()
            }),
            ..RecentEvents::default()
        }
    }

    /// Appends durable events in stream order, evicting the oldest ones if a limit is exceeded.
    pub(crate) fn add(&self, events: Vec<StoredEvent>) {
        let mut window = self.window.write();
        for event in events {
            // The same commit has made this event stale.
            if event.position <= window.after {
                continue;
            }

            window.bytes += event.view.len();
            window.events.push_back(event);
        }

        while window.events.len() > EVENTS_MAX || window.bytes > BYTES_MAX {
            let Some(oldest) = window.events.pop_front() else {
                break;
            };
            window.bytes -= oldest.view.len();
            window.after = oldest.position;
        }
    }

    /// Evicts the events up to `at`, because fewer readers may see some of them. They are read from the store from now on.
    pub(crate) fn invalidate_to(&self, at: Position) {
        let mut window = self.window.write();
        let count = window.events.partition_point(|event| event.position <= at);
        let bytes = window
            .events
            .drain(..count)
            .map(|event| event.view.len())
            .sum::<usize>();
        window.bytes -= bytes;
        window.after = window.after.max(at);
        self.stale_to.fetch_max(at.0, Ordering::AcqRel);
    }

    /// Returns the position up to which previously emitted events may be stale.
    pub fn stale_to(&self) -> Position {
        Position(self.stale_to.load(Ordering::Acquire))
    }

    /// Records that events were read from the store while its last position was `last`.
    pub fn record_store_read(&self, last: Position) {
        self.store_read_at.fetch_max(last.0, Ordering::AcqRel);
    }

    /// Returns the store's last position at the time of the most recent read from it.
    pub fn store_read_at(&self) -> Position {
        Position(self.store_read_at.load(Ordering::Acquire))
    }

    /// Returns up to `limit` events following the position `after`, or `None` if they must be read from the store.
    ///
    /// The store attaches a record's current view to each event, whereas the window has the view as of that event. A
    /// subscriber that switches from the store to the window must not see a record regress (guarantee S6), so views are
    /// replaced by the newest one that the store may have returned.
    pub fn after(&self, after: Position, limit: usize) -> Option<Vec<StoredEvent>> {
        let window = self.window.read();
        if after < window.after {
            return None;
        }

        let from = window
            .events
            .partition_point(|event| event.position <= after);
        let mut events: Vec<StoredEvent> =
            window.events.range(from..).take(limit).cloned().collect();
        let store_read_at = self.store_read_at();
        if !events.is_empty() && window.events.back()?.position < store_read_at {
            // A commit is visible in the store shortly before its events reach the window.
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
            if let Some(newer) = newest
                .get(&event.record)
                .filter(|newer| newer.position > event.position)
            {
                event.view = newer.view.clone();
                event.summary = newer.summary;
            }
        }

        Some(events)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use vatra_projection::testing::{ProjectorFixture, batch_from_another_node, create};

    use super::*;

    /// Returns edits of one alert. The view of each is its position as text.
    fn edits(positions: RangeInclusive<u64>) -> Vec<StoredEvent> {
        let batch = batch_from_another_node(create(0));
        let created = ProjectorFixture::new().commit_chunk(&batch).remove(0);

        let edit = |position: u64| StoredEvent {
            position: Position(position),
            event_type: EventType::AlertUpdated,
            view: position.to_string().into_bytes().into(),
            ..created.clone()
        };
        positions.map(edit).collect()
    }

    /// Returns the view of the event that follows `position`, unless it must be read from the store.
    fn view_after(recent: &RecentEvents, position: u64) -> Option<String> {
        let events = recent.after(Position(position), 1)?;
        Some(String::from_utf8_lossy(&events[0].view).into_owned())
    }

    #[test]
    fn evicted_event_is_read_from_the_store() {
        let recent = RecentEvents::default();
        recent.add(edits(1..=EVENTS_MAX as u64 + 1));

        assert_eq!(view_after(&recent, 0), None);
        assert_eq!(view_after(&recent, 1).unwrap(), "2");
    }

    #[test]
    fn stale_event_is_read_from_the_store() {
        let recent = RecentEvents::default();
        recent.add(edits(1..=3));
        recent.invalidate_to(Position(2));

        assert_eq!(recent.stale_to(), Position(2));
        assert_eq!(view_after(&recent, 1), None);
        assert_eq!(view_after(&recent, 2).unwrap(), "3");
    }

    #[test]
    fn view_is_never_older_than_one_that_the_store_has_returned() {
        let recent = RecentEvents::default();
        recent.add(edits(1..=2));
        recent.record_store_read(Position(3));
        assert_eq!(view_after(&recent, 0), None);

        recent.add(edits(3..=4));
        assert_eq!(view_after(&recent, 0).unwrap(), "3");
    }
}
