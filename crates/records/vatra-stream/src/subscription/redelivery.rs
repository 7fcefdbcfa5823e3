//! Redelivery of events that a subscriber has already passed, for the retries of sinks.

use std::sync::Arc;

use vatra_protocol::{ChangeId, Position, RecordId, WallMs};
use vatra_store::ReadError;

use super::{StreamError, Subscription};
use crate::Doubt;
use crate::event::{EncodedEvent, EventType, StoredEvent};
use crate::provider::EventProvider;

/// An event that a subscriber has passed, without its record.
#[derive(Clone, Copy, Debug)]
pub struct PastEvent {
    /// Position in this store's stream.
    pub position: Position,
    /// Kind of change.
    pub event_type: EventType,
    /// The change, or `None` for a notice, which only borrows the ID of one.
    pub change: Option<ChangeId>,
}

impl Subscription {
    /// Returns the position of the event that was yielded last. [`EncodedEvent::position`] is lower if it has overtaken
    /// others.
    #[must_use]
    pub fn last_sent(&self) -> Option<Position> {
        self.last_sent
    }

    /// Reads the event at `position` again, with its record's current view.
    ///
    /// Returns `None` if the subscriber would no longer receive it, for example after an erasure.
    ///
    /// # Errors
    /// Returns a [`StreamError`] if the store cannot be read.
    pub async fn read_again(
        &self,
        position: Position,
    ) -> Result<Option<Arc<EncodedEvent>>, StreamError> {
        let read = self.read(move |provider| provider.event_at(position, position));
        let Some(event) = read.await? else {
            return Ok(None);
        };

        // A retry keeps the ID of the first attempt, unless the record has changed.
        let replay = if position <= self.opened_at {
            self.replay
        } else {
            0
        };
        let cursor = self.shared.cursor(position.min(self.position()));
        let event = Arc::new(EncodedEvent::with_cursor(&event, cursor, replay));
        Ok(self.selection().select(position, event))
    }

    /// Returns the events of `record` that the subscriber has passed, oldest first. This reads each of them.
    ///
    /// # Errors
    /// Returns a [`StreamError`] if the store cannot be read.
    pub async fn past_events(&self, record: RecordId) -> Result<Vec<PastEvent>, StreamError> {
        let mut events = self
            .read(move |provider| events_of(provider, record))
            .await?;
        events.retain(|event| self.passed.contains(event.position));
        Ok(events)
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
            position: self.position(),
            event_type,
            record,
            change: ChangeId(record.0),
            origin: self.shared.node,
            made_at: at,
            received_at: at,
            is_notice: false,
            is_void: false,
            is_precaution: false,
            urgent_class: None,
            doubt: Doubt::NONE,
            summary: None,
            earlier: [None; 2],
            view: format!("{{\"id\":\"{record}\",\"kind\":\"{kind}\",\"shown\":false}}")
                .into_bytes()
                .into(),
        };
        Arc::new(self.shared.encode(&event, 0))
    }

    /// Returns whether a change of `record` was ever retracted. Its restoration repeats events under their old IDs.
    ///
    /// # Errors
    /// Returns a [`StreamError`] if the store cannot be read.
    pub async fn was_retracted(&self, record: RecordId) -> Result<bool, StreamError> {
        self.read(move |provider| provider.was_retracted(record))
            .await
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
        let at = self.position();
        let Some(event) = self.read(move |provider| provider.latest(record)).await? else {
            return Ok(None);
        };

        // Delivering it now would put it ahead of older events of the same record.
        if !self.passed.contains(event.position) {
            return Ok(None);
        }

        let cursor = self.shared.cursor(event.position.min(at));
        let event = StoredEvent {
            earlier: [event.summary, None],
            ..event
        };
        let event = Arc::new(EncodedEvent::with_cursor(&event, cursor, 0));
        let Some(now) = event.summary() else {
            return Ok(Some(event));
        };

        Ok(self
            .interest
            .select(event.clone())
            .or_else(|| event.left(now.tlp <= self.interest.clearance)))
    }

    /// Runs `read` on the blocking thread pool.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn EventProvider) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, StreamError> {
        let shared = self.shared.clone();
        let at = self.position();
        let result = tokio::task::spawn_blocking(move || read(&*shared.provider))
            .await
            .map_err(|_| StreamError::Internal { at })?;
        result.map_err(|source| StreamError::Read { at, source })
    }
}

fn events_of(provider: &dyn EventProvider, record: RecordId) -> Result<Vec<PastEvent>, ReadError> {
    let mut events = Vec::new();
    let Some(latest) = provider.latest(record)? else {
        return Ok(events);
    };

    let mut after = Position(0);
    loop {
        let positions = provider.record_positions(record, after, latest.position)?;
        let Some(last) = positions.last() else {
            return Ok(events);
        };
        after = *last;

        for position in positions {
            if let Some(event) = provider.event_at(position, position)? {
                events.push(PastEvent {
                    position,
                    event_type: event.event_type,
                    change: (!event.is_notice).then_some(event.change),
                });
            }
        }
    }
}
