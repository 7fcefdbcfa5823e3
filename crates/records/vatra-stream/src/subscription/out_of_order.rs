//! Out-of-order delivery: flash alerts that overtake a backlog, and redelivery of a record's latest event.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::{ChangeId, Position, RecordId, WallMs};
use vatra_schema::view::Summary;

use super::{StreamError, Subscription};
use crate::Doubt;
use crate::event::{EncodedEvent, EventType, StoredEvent};

/// Number of positions that a subscriber must exceed in lag before flash alerts are delivered early.
const BACKLOG_THRESHOLD: u64 = 16;
/// Maximum number of flash alerts fetched ahead in one batch.
const FLASH_BATCH_SIZE: usize = 16;
/// Maximum number of alerts that may be ahead of the subscriber's position. Further alerts are delivered in stream
/// order.
const DELIVERED_EARLY_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct FlashPriority {
    scanned_to: Position,
    /// Stream positions of the events that were delivered early.
    delivered_early: BTreeSet<Position>,
}

impl Subscription {
    /// Delivers new flash alerts ahead of a backlog.
    ///
    /// Only a record's first event is delivered early, so the events of each record stay in order. The early event
    /// carries the subscriber's current cursor, so resuming from it does not skip the backlog.
    pub fn flash_first(mut self) -> Subscription {
        self.flash_priority = Some(FlashPriority::default());
        self
    }

    pub(super) fn was_delivered_early(&self, position: Position) -> bool {
        self.flash_priority
            .as_ref()
            .is_some_and(|priority| priority.delivered_early.contains(&position))
    }

    /// Moves newly created flash alerts to the front of the buffer if the subscriber has a backlog.
    pub(super) async fn prioritize_flash(&mut self) {
        let Some(priority) = &mut self.flash_priority else {
            return;
        };
        let at = self.at;
        let last = *self.shared.provider.durable().borrow();

        // Behind an acknowledgement window, even a buffered event can wait indefinitely.
        let (sent_to, is_blocked) = match &mut self.ack_window {
            Some(window) => (at, window.is_full()),
            None => (self.scanned_to, false),
        };
        let has_backlog = is_blocked || last.0 > at.0 + BACKLOG_THRESHOLD;
        let after = priority.scanned_to.max(sent_to);
        let has_early_event = self
            .buffer
            .front()
            .is_some_and(|event| event.position() == at);
        if after >= last || !has_backlog || has_early_event || self.cursor_error.is_some() {
            return;
        }

        priority.delivered_early = priority.delivered_early.split_off(&at);
        if priority.delivered_early.len() >= DELIVERED_EARLY_MAX {
            return;
        }

        let shared = self.shared.clone();
        let interest = self.interest.clone();
        let undelivered = self.undelivered.clone();
        let is_wanted = move |position, summary: &Summary| {
            position <= last && interest.matches_summary(summary) && undelivered.contains(position)
        };
        let read = tokio::task::spawn_blocking(move || {
            shared
                .provider
                .new_flash_alerts(after, FLASH_BATCH_SIZE, &is_wanted)
        })
        .await;

        // If the read fails, the alerts are delivered in stream order.
        let flash_events = match read {
            Ok(Ok(events)) => events,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        priority.scanned_to = match flash_events.get(FLASH_BATCH_SIZE - 1) {
            Some(end_of_full_batch) => end_of_full_batch.position,
            None => last,
        };

        for event in flash_events.into_iter().rev() {
            let position = event.position;
            let early = EncodedEvent::new(
                &StoredEvent {
                    position: at,
                    ..event
                },
                self.shared.store,
            );
            if let Some(early) = self.interest.select(Arc::new(early)) {
                priority.delivered_early.insert(position);
                self.buffer
                    .retain(|buffered| buffered.position() != position);
                self.buffer.push_front(early);
            }
        }
    }

    /// Returns a `retracted` event for a record that was erased at about the time `at`, for redelivery.
    ///
    /// The erased changes are no longer known, so the event's ID is derived from the record's, and its source is this
    /// node.
    #[must_use]
    pub fn erasure_notice(
        &self,
        record: RecordId,
        is_contact: bool,
        at: WallMs,
    ) -> Arc<EncodedEvent> {
        let (event_type, kind) = if is_contact {
            (EventType::ContactRetracted, "contact")
        } else {
            (EventType::AlertRetracted, "alert")
        };
        let event = StoredEvent {
            position: self.at,
            event_type,
            record,
            change: ChangeId(record.0),
            origin: self.shared.node,
            made_at: at,
            received_at: at,
            is_notice: false,
            is_void: false,
            is_precaution: false,
            doubt: Doubt::NONE,
            summary: None,
            earlier: [None; 2],
            view: format!("{{\"id\":\"{record}\",\"kind\":\"{kind}\",\"shown\":false}}")
                .into_bytes()
                .into(),
        };
        Arc::new(EncodedEvent::new(&event, self.shared.store))
    }

    /// Returns the latest event of a record for redelivery, as a `left` event if the record no longer matches the
    /// filter.
    ///
    /// Returns `None` if the record has no event or the subscription has not yet reached its latest one.
    ///
    /// # Errors
    /// Returns a [`StreamError`] if the store cannot be read.
    pub async fn redeliver(
        &self,
        record: RecordId,
    ) -> Result<Option<Arc<EncodedEvent>>, StreamError> {
        let shared = self.shared.clone();
        let at = self.at;
        let read = tokio::task::spawn_blocking(move || shared.provider.latest(record))
            .await
            .map_err(|_| StreamError::Internal { at })?;
        let Some(event) = read.map_err(|source| StreamError::Read { at, source })? else {
            return Ok(None);
        };

        // Delivering it now would put it ahead of older events of the same record.
        if event.position > at {
            return Ok(None);
        }

        let event = Arc::new(EncodedEvent::new(
            &StoredEvent {
                earlier: [event.summary, None],
                ..event
            },
            self.shared.store,
        ));
        let Some(now) = event.summary() else {
            return Ok(Some(event));
        };

        Ok(self
            .interest
            .select(event.clone())
            .or_else(|| event.left(now.tlp <= self.interest.clearance)))
    }
}
