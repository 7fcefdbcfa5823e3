//! Ring buffer of the newest events, encoded once and shared by all subscribers.

use std::collections::VecDeque;
use std::sync::Arc;

use vatra_protocol::Position;

use crate::event::EncodedEvent;

/// A bounded window of the stream that contains every event after `start`, up to and including `end`.
#[derive(Debug)]
pub(crate) struct Ring {
    events: VecDeque<Arc<EncodedEvent>>,
    start: Position,
    end: Position,
    bytes: usize,
    events_max: usize,
    bytes_max: usize,
}

/// The result of [`Ring::after`].
#[derive(Debug)]
pub(crate) enum RingRead {
    /// The next events and the last position that they cover, which is greater than the requested position.
    Events(Vec<Arc<EncodedEvent>>, Position),
    /// The ring has nothing after the requested position.
    UpToDate,
    /// The requested position precedes the window, so the caller must read from the store.
    TooOld,
}

impl Ring {
    pub(crate) fn new(at: Position, events_max: usize, bytes_max: usize) -> Ring {
        Ring {
            events: VecDeque::new(),
            start: at,
            end: at,
            bytes: 0,
            events_max,
            bytes_max,
        }
    }

    /// Returns the last position that the window covers.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// Evicts all events and moves the empty window to `at`.
    pub(crate) fn restart(&mut self, at: Position) {
        self.events.clear();
        self.bytes = 0;
        self.start = at;
        self.end = at;
    }

    /// Evicts the events up to and including `at`, advancing the window if it ends earlier.
    pub(crate) fn evict_to(&mut self, at: Position) {
        let count = self.events.partition_point(|event| event.position() <= at);
        self.bytes -= self
            .events
            .drain(..count)
            .map(|event| event.bytes())
            .sum::<usize>();
        self.start = self.start.max(at);
        self.end = self.end.max(at);
    }

    /// Appends `events` and extends the window to `end`, evicting the oldest events to stay within the limits.
    ///
    /// # Panics
    /// Panics if an event's position is not after the current end of the window.
    pub(crate) fn append(&mut self, events: impl IntoIterator<Item = EncodedEvent>, end: Position) {
        for event in events {
            assert!(
                event.position() > self.end,
                "events must be appended in position order"
            );
            self.end = event.position();
            self.bytes += event.bytes();
            self.events.push_back(Arc::new(event));
        }

        self.end = self.end.max(end);
        while self.events.len() > self.events_max || self.bytes > self.bytes_max {
            let Some(oldest) = self.events.pop_front() else {
                break;
            };
            self.bytes -= oldest.bytes();
            self.start = oldest.position();
        }
    }

    /// Returns at most `limit` events after position `at`.
    pub(crate) fn after(&self, at: Position, limit: usize) -> RingRead {
        if at < self.start {
            return RingRead::TooOld;
        }
        if at >= self.end {
            return RingRead::UpToDate;
        }

        let from = self.events.partition_point(|event| event.position() <= at);
        let events: Vec<_> = self.events.range(from..).take(limit).cloned().collect();

        // If `limit` cut the result short, it covers only the positions up to its last event.
        let end = match events.last() {
            Some(last) if from + events.len() < self.events.len() => last.position(),
            _ => self.end,
        };
        RingRead::Events(events, end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use vatra_protocol::{MemberCode, NodeKey, WallMs};

    use super::*;
    use crate::cursor::{Cursor, StoreId};
    use crate::event::{LocalEvent, Origin};

    fn event(position: u64) -> EncodedEvent {
        let member: MemberCode = "LT".parse().unwrap();
        let origin = Origin {
            member,
            node: NodeKey([1; 32]),
        };
        LocalEvent::Checkpoint {
            is_caught_up: true,
            is_ready: true,
            is_isolated: false,
            at: Position(position),
        }
        .encode(|at| Cursor::bare(StoreId([7; 16]), at), origin, WallMs(0))
    }

    /// Reads to the end of the ring as a subscriber would. Returns `None` if a read reports `TooOld`.
    fn read_all(ring: &Ring, mut at: Position, limit: usize) -> Option<Vec<u64>> {
        let mut seen = Vec::new();
        loop {
            match ring.after(at, limit) {
                RingRead::Events(events, end) => {
                    assert!(end > at, "each read must advance");
                    seen.extend(events.iter().map(|event| event.position().0));
                    at = end;
                }
                RingRead::UpToDate => return Some(seen),
                RingRead::TooOld => return None,
            }
        }
    }

    #[test]
    fn full_ring_evicts_oldest_and_reports_too_old() {
        let mut ring = Ring::new(Position(0), 3, usize::MAX);
        ring.append((1..=4).map(event), Position(6));
        assert_eq!(read_all(&ring, Position(0), 10), None);
        assert_eq!(read_all(&ring, Position(1), 10), Some(vec![2, 3, 4]));
        assert_eq!(read_all(&ring, Position(6), 10), Some(vec![]));

        let bytes_max = event(1).bytes() * 2;
        let mut ring = Ring::new(Position(0), 100, bytes_max);
        ring.append((1..=4).map(event), Position(4));
        assert_eq!(read_all(&ring, Position(2), 10), Some(vec![3, 4]));
        assert_eq!(read_all(&ring, Position(1), 10), None);
    }

    #[test]
    fn explicitly_evicted_positions_report_too_old() {
        let mut ring = Ring::new(Position(0), 10, usize::MAX);
        ring.append((1..=4).map(event), Position(4));
        ring.evict_to(Position(2));
        assert_eq!(read_all(&ring, Position(1), 10), None);
        assert_eq!(read_all(&ring, Position(2), 10), Some(vec![3, 4]));

        ring.evict_to(Position(7));
        assert_eq!(ring.end(), Position(7));
        assert_eq!(ring.bytes, 0);
        assert_eq!(read_all(&ring, Position(6), 10), None);
        assert_eq!(read_all(&ring, Position(7), 10), Some(vec![]));
    }

    proptest! {
        #[test]
        fn reads_return_all_later_events_or_too_old(
            gaps in prop::collection::vec((1..4_u64, any::<bool>()), 1..40),
            at in 0..60_u64,
            limit in 1..5_usize,
            events_max in 1..30_usize,
        ) {
            let mut ring = Ring::new(Position(0), events_max, usize::MAX);
            let mut position = 0;
            let mut all = Vec::new();
            for (gap, is_event) in gaps {
                position += gap;
                if is_event {
                    all.push(position);
                }
                ring.append(is_event.then(|| event(position)), Position(position));
            }

            let expected: Vec<u64> = all.into_iter().filter(|p| *p > at).collect();
            match read_all(&ring, Position(at), limit) {
                Some(seen) => prop_assert_eq!(seen, expected),
                None => prop_assert!(
                    expected.len() >= events_max,
                    "reported TooOld although the events fit in the ring"
                ),
            }
        }
    }
}
