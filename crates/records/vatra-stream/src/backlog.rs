//! The search for the oldest urgent event that waits for a consumer (guarantee P11).
//!
//! It compares the stream with the evidence of delivery, so it works whether or not anything is delivering. It stops at
//! the first waiting event and never returns to an earlier one, so its cost does not depend on the size of a backlog.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vatra_protocol::{Position, RecordId, WallMs};

use crate::cursor::CursorPart;
use crate::event::EncodedEvent;
use crate::interest::Interest;
use crate::position_set::PositionSet;
use crate::provider::{Arrival, EventProvider, UrgentEvent};
use crate::subscription::Receipts;

/// Interval at which a waiting event is read again, because its record may no longer concern the consumer.
const REREAD_INTERVAL: Duration = Duration::from_secs(5);

/// What a consumer wants, and the evidence of what it has received. Any one piece of evidence suffices.
#[derive(Debug)]
pub struct Consumption {
    /// The consumer's filter and clearance.
    pub interest: Arc<Interest>,
    /// Its saved progress, if that refers to this store.
    pub done: PositionSet,
    /// Its portable cursor, including the logs that this implies.
    pub frontier: Vec<CursorPart>,
    /// The time at which that cursor was recorded.
    pub frontier_at: WallMs,
    /// Its latest subscription on this node.
    pub receipts: Option<Receipts>,
    /// The records that it has rejected, whose events wait although the cursors have passed them.
    pub rejected: BTreeSet<RecordId>,
    /// The time before which stored events are history, which is replayed but never late.
    pub history_until: WallMs,
}

/// An urgent event that a consumer has not received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingEvent {
    /// Position of the event.
    pub position: Position,
    /// Time at which this node stored it, unless the store cannot be read.
    pub stored_at: Option<WallMs>,
}

/// The urgent events that wait for one consumer. Created by [`Hub::backlog`](crate::Hub::backlog).
pub struct Backlog {
    provider: Arc<dyn EventProvider>,
    /// The events that were stored before this value was created. There may be years of them.
    stored: Search,
    /// The later events. They do not wait for the other search, and no clock can make them history.
    live: Search,
}

/// The search in one range of the stream.
struct Search {
    /// Position up to which no event waits.
    cleared_to: Position,
    end: Position,
    may_have_history: bool,
    /// The last waiting event that was found, and the time at which it was read.
    found: Option<(Position, Instant)>,
}

impl Backlog {
    pub(crate) fn new(provider: Arc<dyn EventProvider>) -> Backlog {
        let last = *provider.durable().borrow();
        Backlog {
            provider,
            stored: Search {
                cleared_to: Position(0),
                end: last,
                may_have_history: true,
                found: None,
            },
            live: Search {
                cleared_to: last,
                end: Position(u64::MAX),
                may_have_history: false,
                found: None,
            },
        }
    }

    /// Returns whether all urgent events are known not to wait. Does not read from disk.
    #[must_use]
    pub fn is_cleared(&self) -> bool {
        let provider = self.provider.as_ref();
        self.stored.next(provider).is_none() && self.live.next(provider).is_none()
    }

    /// Returns the oldest urgent event that is known to wait for `consumer`. Blocks on the disk.
    ///
    /// The search pauses after the time `budget`, and the next call continues it.
    pub fn oldest(&mut self, consumer: &Consumption, budget: Duration) -> Option<WaitingEvent> {
        let provider = self.provider.as_ref();
        let deadline = Instant::now() + budget;

        let live = self.live.run(provider, consumer, deadline);
        let stored = self.stored.run(provider, consumer, deadline);
        stored.or(live)
    }
}

impl Search {
    fn next(&self, provider: &dyn EventProvider) -> Option<UrgentEvent> {
        let event = provider.next_urgent(self.cleared_to)?;
        (event.position <= self.end).then_some(event)
    }

    /// Examines events until one waits or `deadline` has passed, but at least one.
    fn run(
        &mut self,
        provider: &dyn EventProvider,
        consumer: &Consumption,
        deadline: Instant,
    ) -> Option<WaitingEvent> {
        loop {
            let event = self.next(provider)?;
            if let Some(waiting) = self.examine(provider, consumer, &event) {
                return Some(waiting);
            }

            self.cleared_to = event.position;
            if Instant::now() >= deadline {
                return None;
            }
        }
    }

    /// Returns `event` if it waits. The checks are in the order of their cost.
    fn examine(
        &mut self,
        provider: &dyn EventProvider,
        consumer: &Consumption,
        event: &UrgentEvent,
    ) -> Option<WaitingEvent> {
        let position = event.position;

        // A rejection is recorded together with the progress beyond it, so it must be read afterwards.
        let is_settled = consumer.has_settled(event);
        let is_rejected = consumer.has_rejected(event.record);
        if (is_settled && !is_rejected) || is_moot(provider, consumer, event) {
            return None;
        }

        let arrival = provider.arrival(position, &consumer.frontier);
        if !is_rejected && arrival.is_some_and(|it| consumer.is_in_frontier(it)) {
            return None;
        }

        let found = self.found.filter(|(found, _)| *found == position);
        let is_history = arrival.is_some_and(|it| it.stored_at < consumer.history_until);
        if self.may_have_history && is_history && found.is_none() {
            return None;
        }

        if found.is_none_or(|(_, read_at)| read_at.elapsed() >= REREAD_INTERVAL) {
            if !is_selected(provider, &consumer.interest, event) {
                return None;
            }
            self.found = Some((position, Instant::now()));
        }

        let stored_at = arrival.map(|it| it.stored_at);
        Some(WaitingEvent {
            position,
            stored_at,
        })
    }
}

impl Consumption {
    fn has_settled(&self, event: &UrgentEvent) -> bool {
        let receipts = self.receipts.as_ref();
        self.done.contains(event.position)
            || receipts.is_some_and(|it| it.has_settled(event.position))
    }

    fn has_rejected(&self, record: RecordId) -> bool {
        let receipts = self.receipts.as_ref();
        self.rejected.contains(&record) || receipts.is_some_and(|it| it.is_rejected(record))
    }

    fn is_in_frontier(&self, arrival: Arrival) -> bool {
        // A notice, such as that of an erasure, refers to an entry that the consumer may have had for long.
        arrival.is_covered && (!arrival.is_notice || arrival.stored_at < self.frontier_at)
    }
}

/// Returns whether `event` concerns an ended or unwanted record that the consumer has never been sent. Nobody needs
/// such an event soon, so it cannot be late.
fn is_moot(provider: &dyn EventProvider, consumer: &Consumption, event: &UrgentEvent) -> bool {
    if event.summary.is_none_or(|it| consumer.interest.wants(&it)) {
        return false;
    }
    if event.position == event.created {
        return true;
    }

    let receipts = consumer.receipts.as_ref();
    let was_sent = consumer.done.contains(event.created)
        || receipts.is_some_and(|it| it.has_passed(event.created))
        || provider
            .arrival(event.created, &consumer.frontier)
            .is_some_and(|it| it.is_covered);
    !was_sent
}

/// Returns whether a subscriber with `interest` receives `event`. One that cannot be read is not delivered either, so it
/// counts.
fn is_selected(provider: &dyn EventProvider, interest: &Interest, event: &UrgentEvent) -> bool {
    match provider.event_at(event.position, event.position) {
        Ok(Some(stored)) => {
            let encoded = EncodedEvent::new(&stored, provider.store_id());
            interest.select(Arc::new(encoded)).is_some()
        }
        Ok(None) => false,
        Err(_) => true,
    }
}
