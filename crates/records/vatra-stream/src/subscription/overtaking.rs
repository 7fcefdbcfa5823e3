//! Delivery of urgent events ahead of a backlog (guarantee P9, docs/design/delivery.md).
//!
//! Each authoring member has four queues of urgent events, each newest first. The backlog is one more queue, oldest
//! first. The queue that was served longest ago goes next, so no flood can starve another queue.
//!
//! A turn sends the oldest unsent event of the urgent event's record, so each record's events stay in order. They all
//! carry the current view, so the first already has the urgent state.

pub(super) mod feeds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::{Class, MemberCode, Position, RecordId};
use vatra_schema::enums::{AlertStatus, Severity};
use vatra_store::ReadError;

use self::feeds::AheadOfFeeds;
use super::{Buffered, Subscription};
use crate::event::{EncodedEvent, StoredEvent};
use crate::hub::HubState;
use crate::interest::{Interest, Selection};
use crate::provider::UrgentEvent;

/// Number of waiting positions that a subscriber must exceed before urgent events overtake.
const BACKLOG_THRESHOLD: u64 = 16;
/// Maximum number of earlier events that a flash event takes along. With more, it continues as a follow-up.
pub(super) const FLASH_ESCORTS_MAX: usize = 16;

/// Identifies a queue of a subscription. Of two queues that have not been served, the smaller goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueId {
    Urgent(Urgency, MemberCode),
    Backlog,
    /// The events that [pass a feed](feeds). They take the turns of the backlog.
    AheadOfFeeds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// A flash event of an active, extreme alert.
    Extreme,
    /// A flash event of a record that has ended.
    Ended,
    /// Any other flash event.
    Flash,
    FollowUp,
}

/// The order in which the queues were last served.
#[derive(Clone, Debug, Default)]
pub(super) struct Turns {
    count: u64,
    latest: BTreeMap<QueueId, u64>,
}

/// The urgent events that wait for a subscriber.
#[derive(Default)]
pub(super) struct Overtaking {
    /// Position up to which the urgent events have been queued.
    scanned_to: Position,
    /// The positions in each urgent queue. They are a subset of the provider's index of urgent events.
    queues: BTreeMap<QueueId, BTreeSet<Position>>,
    /// The queued events that have taken earlier events of their records along.
    escorts: BTreeMap<Position, Escort>,
    pub(super) turns: Turns,
    /// See [`Subscription::overtake_any_backlog`].
    is_eager: bool,
    /// See [`Subscription::with_feeds_last`].
    ahead_of_feeds: Option<AheadOfFeeds>,
}

/// The progress through the earlier events of an urgent event's record.
#[derive(Clone, Copy, Default)]
struct Escort {
    /// Position up to which they were sent or filtered out.
    passed_to: Position,
    /// Number of events that were sent.
    count: usize,
}

/// The event for which a turn is taken.
#[derive(Clone, Copy)]
struct Target {
    position: Position,
    /// Its record, unless the provider's index of urgent events has that.
    record: Option<RecordId>,
    /// The last event of the record into which an earlier one may be coalesced.
    last: Position,
}

/// The result of reading some events of a record.
#[derive(Default)]
struct Advance {
    /// The positions that have no event for the subscriber.
    skipped: Vec<Position>,
    /// The first event that the subscriber receives, with its position.
    event: Option<(Position, Arc<EncodedEvent>)>,
}

/// A copy of a subscription's state, for reads on the blocking thread pool.
struct Reader {
    shared: Arc<HubState>,
    selection: Selection,
    at: Position,
    opened_at: Position,
    replay: u64,
}

impl Subscription {
    /// Sets whether urgent events also overtake a short backlog. That matters while each event may cost a timeout.
    pub fn overtake_any_backlog(&mut self, is_enabled: bool) {
        self.overtaking.is_eager = is_enabled;
    }

    /// Serves the urgent queues until one has put an event at the front of the buffer, or the backlog has its turn. This
    /// method is cancel safe.
    pub(super) async fn overtake(&mut self) {
        if self.receipts.is_none() || self.cursor_error.is_some() {
            return;
        }

        // Events that did not match are no backlog.
        if self.buffer.is_empty() {
            self.skip_up_to(self.scanned_to);
        }

        // A search of a long feed must not keep the feed itself waiting.
        let mut may_search = true;

        // Only one event is read at a time, so that it can neither become stale nor delay a newer urgent event.
        while self
            .buffer
            .front()
            .is_none_or(|next| next.queue == QueueId::Backlog)
        {
            let last = *self.shared.provider.durable().borrow();
            let waiting = last.0.saturating_sub(self.passed.count());
            let threshold = if self.overtaking.is_eager {
                1
            } else {
                BACKLOG_THRESHOLD
            };
            if waiting <= threshold || self.shared.window().is_closed {
                return;
            }

            self.queue_urgent_events(last).await;
            if let Some((queue, position)) = self.next_turn() {
                self.serve(queue, position).await;
            } else if !self.pass_feed(last, &mut may_search).await {
                return;
            }
        }
    }

    /// Queues the urgent events up to `last` that were stored since the last call.
    async fn queue_urgent_events(&mut self, last: Position) {
        let after = self.overtaking.scanned_to.max(self.position());
        if after >= last {
            return;
        }

        let reader = self.reader();
        let found = tokio::task::spawn_blocking(move || reader.find(after, last)).await;
        self.overtaking.scanned_to = last;
        for (queue, position) in found.unwrap_or_default() {
            self.overtaking.enqueue(queue, position);
        }
    }

    /// Returns the urgent queue that goes next and its newest position, or `None` if the backlog goes next.
    fn next_turn(&mut self) -> Option<(QueueId, Position)> {
        let overtaking = &mut self.overtaking;
        loop {
            let candidates = overtaking.queues.keys().copied().chain([QueueId::Backlog]);
            let queue = candidates.min_by_key(|it| (overtaking.turns.latest_of(*it), *it))?;
            let position = *overtaking.queues.get(&queue)?.last()?;
            if !self.passed.contains(position) {
                return Some((queue, position));
            }

            // Another queue has delivered this event.
            overtaking.dequeue(queue, position);
        }
    }

    /// Takes the turn of `queue`, whose newest event is at `position`.
    async fn serve(&mut self, queue: QueueId, position: Position) {
        let escort = self.overtaking.escorts.get(&position);
        let escort = escort.copied().unwrap_or_default();
        let target = Target {
            position,
            record: None,
            last: position,
        };
        let reached = self.take_turn(queue, escort.passed_to, target).await;
        self.overtaking.dequeue(queue, position);

        if let Some(reached) = reached
            && reached.passed_to < position
        {
            let count = escort.count + reached.count;
            let escort = Escort { count, ..reached };
            self.overtaking.requeue(queue, position, escort);
        }
    }

    /// Buffers the oldest unsent event after `after` that leads up to `target`, and returns the progress of this turn.
    ///
    /// Returns `None` if the read has failed. The event then stays in the backlog.
    async fn take_turn(
        &mut self,
        queue: QueueId,
        after: Position,
        target: Target,
    ) -> Option<Escort> {
        let read = self.read_record(after, target).await;
        self.ring_from = self.shared.provider.views_ahead_to();
        self.overtaking.turns.record(queue);

        let (record, advance) = read?;
        for skipped in &advance.skipped {
            self.skip(*skipped..=*skipped);
        }

        let found = advance.event.as_ref().map(|(position, _)| *position);
        let passed_to = found.or(advance.skipped.last().copied());
        let passed_to = passed_to.unwrap_or(target.position);

        let event = advance.event.as_ref().map(|(_, event)| event.as_ref());
        self.unbuffer(record, passed_to, event);
        if let Some((position, event)) = advance.event {
            self.buffer_first(queue, position, event);
        }

        let count = usize::from(found.is_some());
        Some(Escort { passed_to, count })
    }

    /// Reads the oldest unsent events after `after` of the record of `target`.
    ///
    /// Returns `None` if the store cannot be read, or if the record has been pruned.
    async fn read_record(&self, after: Position, target: Target) -> Option<(RecordId, Advance)> {
        let mut after = after.max(self.position());
        loop {
            let reader = self.reader();
            let read = tokio::task::spawn_blocking(move || reader.positions(after, target));
            let (record, mut positions) = read.await.ok()??;

            after = *positions.last()?;
            positions.retain(|position| !self.passed.contains(*position));
            if !positions.is_empty() {
                let reader = self.reader();
                let read =
                    tokio::task::spawn_blocking(move || reader.advance(positions, target.last));
                return Some((record, read.await.ok()?.ok()?));
            }
        }
    }

    /// Makes the event at `position` the next one, unless it is suppressed as a duplicate.
    fn buffer_first(&mut self, queue: QueueId, position: Position, event: Arc<EncodedEvent>) {
        if !self.passes_dedup(&event) {
            return self.skip(position..=position);
        }

        if let Some(dedup) = &self.dedup
            && let Some(item) = event.summary().and_then(|summary| summary.item)
        {
            self.needs_replacement_check |= dedup.has_ended(&item);
        }

        self.buffer.push_front(Buffered {
            event,
            position: Some(position),
            queue,
        });
    }

    /// Removes the events of `record` up to `passed_to` from the buffer, because `next` takes their place.
    ///
    /// A buffered event with another view than `next` is outdated. The buffer is read again from there.
    fn unbuffer(&mut self, record: RecordId, passed_to: Position, next: Option<&EncodedEvent>) {
        let is_of_record = |it: &Buffered| it.event.record() == Some(record);
        let is_current = |it: &Buffered| next.is_some_and(|next| next.view() == it.event.view());
        let mut buffered = self.buffer.iter();
        let outdated = buffered.position(|it| is_of_record(it) && !is_current(it));

        if let Some(first) = outdated {
            for Buffered { event, .. } in self.buffer.drain(first..) {
                if let Some(dedup) = &mut self.dedup
                    && let Some(item) = event.summary().and_then(|summary| summary.item)
                {
                    dedup.reopen(&item);
                }
            }

            let last = self.buffer.back().map(|it| it.event.position());
            self.scanned_to = last.unwrap_or(self.position());
        }

        self.buffer
            .retain(|it| !is_of_record(it) || it.position > Some(passed_to));
    }

    fn reader(&self) -> Reader {
        Reader {
            shared: Arc::clone(&self.shared),
            selection: self.selection(),
            at: self.position(),
            opened_at: self.opened_at,
            replay: self.replay,
        }
    }
}

impl QueueId {
    fn of(event: &UrgentEvent) -> QueueId {
        let active = event
            .summary
            .filter(|it| it.status == AlertStatus::Active && !it.is_expired);
        let urgency = match active {
            _ if event.class != Class::Flash => Urgency::FollowUp,
            None => Urgency::Ended,
            Some(summary) if summary.severity == Severity::Extreme => Urgency::Extreme,
            Some(_) => Urgency::Flash,
        };
        QueueId::Urgent(urgency, event.author)
    }
}

impl Turns {
    /// Records that `queue` has been served.
    pub(super) fn record(&mut self, queue: QueueId) {
        let queue = match queue {
            QueueId::AheadOfFeeds => QueueId::Backlog,
            queue => queue,
        };

        self.count += 1;
        self.latest.insert(queue, self.count);
    }

    /// Returns the number of the latest turn of `queue`, or 0 if it has had none.
    fn latest_of(&self, queue: QueueId) -> u64 {
        self.latest.get(&queue).copied().unwrap_or(0)
    }
}

impl Overtaking {
    /// Empties the queues, so that they are filled again with every event that has not been passed.
    pub(super) fn restart(&mut self) {
        self.scanned_to = Position(0);
        self.queues.clear();
        self.escorts.clear();
        if let Some(ahead) = &mut self.ahead_of_feeds {
            *ahead = AheadOfFeeds::default();
        }
    }

    fn enqueue(&mut self, queue: QueueId, position: Position) {
        self.queues.entry(queue).or_default().insert(position);
    }

    fn dequeue(&mut self, queue: QueueId, position: Position) {
        self.escorts.remove(&position);
        if let Some(positions) = self.queues.get_mut(&queue) {
            positions.remove(&position);
            if positions.is_empty() {
                self.queues.remove(&queue);
            }
        }
    }

    /// Queues the event at `position` again, because its turn went to an earlier event of its record.
    fn requeue(&mut self, queue: QueueId, position: Position, escort: Escort) {
        // Thousands of responses to one alert must not delay the member's other flash events.
        let queue = match queue {
            QueueId::Urgent(_, member) if escort.count >= FLASH_ESCORTS_MAX => {
                QueueId::Urgent(Urgency::FollowUp, member)
            }
            queue => queue,
        };

        self.enqueue(queue, position);
        self.escorts.insert(position, escort);
    }
}

impl Reader {
    /// Returns the urgent events after `after` and up to `last` that may concern the subscriber, with their queues.
    fn find(&self, after: Position, last: Position) -> Vec<(QueueId, Position)> {
        let mut found = Vec::new();
        self.shared.provider.visit_urgent(after, &mut |event| {
            if event.position <= last && may_concern(&self.selection.interest, &event) {
                found.push((QueueId::of(&event), event.position));
            }
        });
        found
    }

    /// Returns the record of `target`, and the next positions of that record after `after`.
    fn positions(&self, after: Position, target: Target) -> Option<(RecordId, Vec<Position>)> {
        let provider = &self.shared.provider;
        let Target { position, .. } = target;
        let record = target.record.or_else(|| {
            let event = provider.next_urgent(Position(position.0 - 1))?;
            (event.position == position).then_some(event.record)
        })?;

        let positions = provider.record_positions(record, after, position).ok()?;
        Some((record, positions))
    }

    /// Reads the events at `positions`, which lead up to `last`, until there is one that the subscriber receives.
    fn advance(&self, positions: Vec<Position>, last: Position) -> Result<Advance, ReadError> {
        let mut advance = Advance::default();
        for position in positions {
            let stored = self.shared.provider.event_at(position, last)?;
            if let Some(event) = stored.and_then(|stored| self.select(&stored)) {
                advance.event = Some((position, event));
                break;
            }

            advance.skipped.push(position);
        }
        Ok(advance)
    }

    /// Returns what the subscriber receives for `stored`. The cursor covers no unsent event, so resuming from it skips
    /// nothing.
    fn select(&self, stored: &StoredEvent) -> Option<Arc<EncodedEvent>> {
        let replay = if stored.position <= self.opened_at {
            self.replay
        } else {
            0
        };

        let cursor = self.shared.cursor(self.at);
        let event = Arc::new(EncodedEvent::with_cursor(stored, cursor, replay));
        self.selection.select(stored.position, event)
    }
}

/// Returns `false` if a subscriber with `interest` gains nothing from receiving `event` early.
fn may_concern(interest: &Interest, event: &UrgentEvent) -> bool {
    let Some(summary) = &event.summary else {
        return true;
    };

    // Any later event may withdraw a record that the subscriber has.
    if event.position == event.created {
        interest.wants(summary)
    } else {
        interest.filter.can_ever_match(summary, None)
    }
}
