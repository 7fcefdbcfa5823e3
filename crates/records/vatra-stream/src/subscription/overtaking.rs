//! Delivery of urgent events ahead of a backlog (guarantee P9).
//!
//! An urgent event takes the earlier waiting events of its record with it, so each record's events stay in order. They
//! all carry the current view, so the first already has the urgent state. They also carry the subscriber's current
//! cursor, so resuming from one skips nothing. The subscription leaves them out when the backlog reaches them.
//!
//! Flash and follow-up events wait in two queues that take turns, each newest first. The newest event of each
//! class therefore waits for at most one other, and a flood of one class does not bury the other class.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use vatra_protocol::{Class, Position, RecordId};
use vatra_store::ReadError;

use super::undelivered::UndeliveredRanges;
use super::{Subscription, now};
use crate::cursor::Cursor;
use crate::event::{EncodedEvent, StoredEvent};
use crate::hub::HubState;
use crate::interest::Selection;
use crate::provider::UrgentEvent;

/// Number of positions that a subscriber must exceed in lag before urgent events overtake.
const BACKLOG_THRESHOLD: u64 = 16;
/// Maximum number of events in each queue. Older ones are delivered in stream order.
pub(super) const QUEUED_MAX: usize = 16_384;
/// Number of records ahead of the subscriber's position at which follow-ups stop overtaking. Flash events stop at twice
/// as many.
pub(super) const RECORDS_AHEAD_MAX: usize = 2 * QUEUED_MAX;
/// Minimum number of unacknowledged events of each queue, however small the subscriber's window is.
pub(super) const UNACKNOWLEDGED_MIN: usize = 16;
/// Maximum number of earlier events that a flash event takes along. With more, it continues as a follow-up.
pub(super) const FLASH_ESCORTS_MAX: usize = 16;
/// Maximum number of [moot](Queued::is_moot) events of each class that overtake, of those stored before the subscription
/// was opened.
pub(super) const STORED_MOOT_MAX: usize = 64;
/// Maximum age of a moot event that overtakes, in milliseconds.
const MOOT_AGE_MS_MAX: u64 = 24 * 3_600_000;

/// The urgent events that wait for a subscriber, and the records that are ahead of its position.
#[derive(Default)]
pub(super) struct Overtaking {
    is_enabled: bool,
    /// Position up to which the urgent events have been queued.
    scanned_to: Position,
    flash: Queue,
    follow_ups: Queue,
    /// Whether the last event that overtook was a flash event, so that the follow-ups have the next turn.
    was_flash_last: bool,
    /// For each record that has overtaken, the position up to which its events were delivered or did not match.
    pub(super) ahead: HashMap<RecordId, Position>,
}

/// The urgent events of one class.
#[derive(Default)]
struct Queue {
    events: BTreeMap<Position, Queued>,
    /// Position of the newest urgent event for which something was delivered.
    newest_served: Position,
    /// The cursors of the delivered events, until a later cursor is acknowledged. Empty without a window.
    unacknowledged: VecDeque<Position>,
}

#[derive(Clone, Copy)]
struct Queued {
    position: Position,
    record: RecordId,
    /// Whether the record's creation is still in the backlog, and the record has ended or does not match.
    ///
    /// Such an event matters only if the subscriber has the record from an earlier connection. A replay has years of
    /// them, so only recent ones overtake.
    is_moot: bool,
    /// Number of earlier events of the record that were delivered for it.
    escorts: usize,
}

/// The result of reading a record's events up to an urgent one.
struct Advance {
    /// Position of `event`, or of the urgent event if there is none.
    to: Position,
    /// The first of the events that the subscriber receives.
    event: Option<Arc<EncodedEvent>>,
}

/// A copy of a subscription's state, for reads on the blocking thread pool.
struct Reader {
    shared: Arc<HubState>,
    selection: Selection,
    undelivered: Arc<UndeliveredRanges>,
    at: Position,
    opened_at: Position,
    replay: u64,
}

impl Subscription {
    /// Delivers [urgent events](StoredEvent::urgent_class) ahead of a backlog. The events of each record stay in order.
    pub fn urgent_first(mut self) -> Subscription {
        self.overtaking.is_enabled = true;
        self
    }

    /// Returns the position up to which every event of `record` was delivered or did not match.
    pub(super) fn delivered_to(&self, record: RecordId) -> Position {
        let ahead = self.overtaking.ahead.get(&record);
        ahead.map_or(self.at, |ahead| self.at.max(*ahead))
    }

    /// Puts the next event that overtakes at the front of the buffer, if there is one. This method is cancel safe.
    pub(super) async fn overtake(&mut self) {
        if !self.overtaking.is_enabled || self.cursor_error.is_some() {
            return;
        }

        // Events that did not match are no backlog.
        if self.buffer.is_empty() {
            self.at = self.at.max(self.scanned_to);
        }

        // Only one event is read at a time, so that it can neither become stale nor delay a newer urgent event.
        while self
            .buffer
            .front()
            .is_none_or(|next| next.position() > self.at)
        {
            self.queue_urgent_events().await;
            let Some((class, queued)) = self.next_turn() else {
                return;
            };
            if self.shared.window().is_closed {
                return;
            }

            let reader = self.reader();
            let after = self.delivered_to(queued.record);
            let is_moot = queued.is_moot && after == self.at;
            let read = tokio::task::spawn_blocking(move || {
                if is_moot && !reader.is_recent(queued)? {
                    return Ok(None);
                }
                reader.advance(queued, after).map(Some)
            });
            let read = read.await;
            self.ring_from = self.shared.provider.views_ahead_to();

            // If the read has failed, the event is delivered in stream order.
            self.overtaking.queue(class).events.remove(&queued.position);
            if let Ok(Ok(Some(advance))) = read {
                self.finish_turn(class, queued, advance);
            }
        }
    }

    /// Queues the urgent events that were stored since the last call, if the subscriber has a backlog.
    async fn queue_urgent_events(&mut self) {
        let last = *self.shared.provider.durable().borrow();
        let after = self.overtaking.scanned_to.max(self.at);

        // Behind an acknowledgement window, even the next event can wait indefinitely.
        let is_blocked = self.ack_window.as_mut().is_some_and(|it| it.is_full());
        let has_backlog = is_blocked || last.0 > self.at.0 + BACKLOG_THRESHOLD;
        if after >= last || !has_backlog {
            return;
        }

        let reader = self.reader();
        let found = tokio::task::spawn_blocking(move || reader.find(after, last)).await;
        self.overtaking.scanned_to = last;
        for (class, queued) in found.unwrap_or_default() {
            self.overtaking.queue(class).insert(queued);
        }
    }

    /// Returns the urgent event to serve next, with its class.
    fn next_turn(&mut self) -> Option<(Class, Queued)> {
        let mut classes = [Class::Flash, Class::FollowUp];
        if self.overtaking.was_flash_last {
            classes.reverse();
        }

        for class in classes {
            if let Some(queued) = self.newest_waiting(class)
                && self.has_room(class, queued.position)
            {
                return Some((class, queued));
            }
        }
        None
    }

    /// Returns the newest queued event of `class`, after discarding those that have been delivered.
    fn newest_waiting(&mut self, class: Class) -> Option<Queued> {
        loop {
            let queued = *self.overtaking.queue(class).events.last_key_value()?.1;
            if queued.position > self.delivered_to(queued.record) {
                return Some(queued);
            }
            self.overtaking.queue(class).events.pop_last();
        }
    }

    /// Returns whether the limits allow the urgent event at `position` to overtake now.
    fn has_room(&mut self, class: Class, position: Position) -> bool {
        let is_flash = class == Class::Flash;
        let records_max = if is_flash {
            2 * RECORDS_AHEAD_MAX
        } else {
            RECORDS_AHEAD_MAX
        };
        if self.overtaking.ahead.len() >= records_max {
            return false;
        }
        let Some(window) = &self.ack_window else {
            return true;
        };

        // Events that overtake share a cursor, so only the acknowledgement of a later event shows that they were read.
        let queue = self.overtaking.queue(class);
        let acknowledged = window.acknowledged();
        let read = queue
            .unacknowledged
            .partition_point(|at| *at < acknowledged);
        queue.unacknowledged.drain(..read);

        // Older urgent events must not fill the subscriber's buffers, where nothing can overtake them. But neither may
        // they hold back a new one.
        let count = queue.unacknowledged.len();
        let window_size = window.pending_max().max(UNACKNOWLEDGED_MIN);
        let newest_max = if is_flash {
            records_max
        } else {
            2 * window_size
        };
        count < window_size || (position >= queue.newest_served && count < newest_max)
    }

    /// Records that the record of `queued` has advanced, and buffers its event.
    fn finish_turn(&mut self, class: Class, queued: Queued, advance: Advance) {
        self.overtaking.ahead.insert(queued.record, advance.to);
        self.unbuffer(queued.record);

        if advance.to < queued.position {
            // Thousands of responses to one alert must not delay the other flash events.
            let escorts = queued.escorts + 1;
            let class = if escorts < FLASH_ESCORTS_MAX {
                class
            } else {
                Class::FollowUp
            };
            self.overtaking
                .queue(class)
                .insert(Queued { escorts, ..queued });
        }

        let Some(event) = advance.event.filter(|event| self.passes_dedup(event)) else {
            self.note_ahead(queued.record, advance.to);
            return;
        };

        // In this order, so that the event never appears to have been skipped.
        self.note_sent(advance.to);
        self.note_ahead(queued.record, advance.to);

        if let Some(dedup) = &self.dedup
            && let Some(item) = event.summary().and_then(|summary| summary.item)
        {
            self.needs_replacement_check |= dedup.has_ended(&item);
        }
        self.buffer.push_front(event);

        self.overtaking.was_flash_last = class == Class::Flash;
        let queue = self.overtaking.queue(class);
        queue.newest_served = queue.newest_served.max(queued.position);
        if self.ack_window.is_some() {
            queue.unacknowledged.push_back(self.at);
        }
    }

    /// Discards the buffer from the first event of `record` on, so that it is read again. That event has overtaken, or
    /// has an older view than one that has.
    fn unbuffer(&mut self, record: RecordId) {
        let Some(first) = self
            .buffer
            .iter()
            .position(|it| it.record() == Some(record))
        else {
            return;
        };

        for event in self.buffer.drain(first..) {
            if let Some(dedup) = &mut self.dedup
                && let Some(item) = event.summary().and_then(|summary| summary.item)
            {
                dedup.reopen(&item);
            }
        }
        self.scanned_to = self.buffer.back().map_or(self.at, |last| last.position());
    }

    fn reader(&self) -> Reader {
        Reader {
            shared: Arc::clone(&self.shared),
            selection: self.selection(),
            undelivered: Arc::clone(&self.undelivered),
            at: self.at,
            opened_at: self.opened_at,
            replay: self.replay,
        }
    }
}

impl Overtaking {
    /// Returns whether `event`, which was read in stream order, has already overtaken.
    pub(super) fn has_delivered(&self, event: &EncodedEvent) -> bool {
        let ahead = event.record().and_then(|record| self.ahead.get(&record));
        ahead.is_some_and(|ahead| event.position() <= *ahead)
    }

    /// Forgets the records that are no longer ahead of a subscriber at position `at`.
    pub(super) fn forget_up_to(&mut self, at: Position) {
        self.ahead.retain(|_, ahead| *ahead > at);
    }

    fn queue(&mut self, class: Class) -> &mut Queue {
        if class == Class::Flash {
            &mut self.flash
        } else {
            &mut self.follow_ups
        }
    }
}

impl Queue {
    fn insert(&mut self, queued: Queued) {
        self.events.insert(queued.position, queued);
        if self.events.len() > QUEUED_MAX {
            self.events.pop_first();
        }
    }
}

impl Reader {
    /// Returns the newest urgent events after `after` and up to `last` that may concern the subscriber.
    fn find(&self, after: Position, last: Position) -> Vec<(Class, Queued)> {
        #[derive(Default)]
        struct Counts {
            queued: usize,
            stored_moot: usize,
        }

        let mut found = Vec::new();
        let mut counts = BTreeMap::<Class, Counts>::new();
        self.shared.provider.visit_urgent(after, &mut |event| {
            let counts = counts.entry(event.class).or_default();
            if event.position > last || counts.queued == QUEUED_MAX {
                return;
            }
            let Some(queued) = self.assess(&event) else {
                return;
            };

            if queued.is_moot && event.position <= self.opened_at {
                if counts.stored_moot == STORED_MOOT_MAX {
                    return;
                }
                counts.stored_moot += 1;
            }

            counts.queued += 1;
            found.push((event.class, queued));
        });
        found
    }

    /// Returns `event` as it is queued, or `None` if the subscriber gains nothing from receiving it early.
    fn assess(&self, event: &UrgentEvent) -> Option<Queued> {
        if !self.undelivered.contains(event.position) {
            return None;
        }

        let interest = &self.selection.interest;
        let mut is_moot = false;
        if let Some(summary) = &event.summary {
            let is_unseen = event.created > self.at && self.undelivered.contains(event.created);
            is_moot = is_unseen && !interest.wants(summary);

            let is_moot_creation = is_moot && event.position == event.created;
            if is_moot_creation || !interest.filter.can_ever_match(summary, None) {
                return None;
            }
        }

        Some(Queued {
            position: event.position,
            record: event.record,
            is_moot,
            escorts: 0,
        })
    }

    /// Returns whether the change of `queued` was made within the last [`MOOT_AGE_MS_MAX`].
    fn is_recent(&self, queued: Queued) -> Result<bool, ReadError> {
        let mut is_recent = false;
        let before = Position(queued.position.0 - 1);
        let mut visit = |event: StoredEvent| {
            is_recent = event.made_at.plus(MOOT_AGE_MS_MAX) > now();
            ControlFlow::Break(())
        };

        let provider = &self.shared.provider;
        provider.visit_record(queued.record, before, queued.position, &mut visit)?;
        Ok(is_recent)
    }

    /// Reads the record's events after `after` and up to `queued`, until there is one that the subscriber receives.
    fn advance(&self, queued: Queued, after: Position) -> Result<Advance, ReadError> {
        let mut advance = Advance {
            to: queued.position,
            event: None,
        };
        let mut visit = |stored: StoredEvent| {
            advance.event = self.select(&stored);
            if advance.event.is_none() {
                return ControlFlow::Continue(());
            }

            advance.to = stored.position;
            ControlFlow::Break(())
        };

        let provider = &self.shared.provider;
        provider.visit_record(queued.record, after, queued.position, &mut visit)?;
        Ok(advance)
    }

    /// Returns what the subscriber receives for `stored`, with its current cursor.
    fn select(&self, stored: &StoredEvent) -> Option<Arc<EncodedEvent>> {
        if !self.undelivered.contains(stored.position) {
            return None;
        }

        let cursor = Cursor {
            store: self.shared.store,
            position: self.at,
        };
        let replay = if stored.position <= self.opened_at {
            self.replay
        } else {
            0
        };
        let event = Arc::new(EncodedEvent::with_cursor(stored, cursor, replay));
        self.selection.select(stored.position, event)
    }
}
