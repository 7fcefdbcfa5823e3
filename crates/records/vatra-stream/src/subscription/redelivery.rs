//! Redelivery of a record's latest event, for the dead letters of sinks.

use std::sync::Arc;

use vatra_protocol::{ChangeId, RecordId, WallMs};

use super::{StreamError, Subscription};
use crate::Doubt;
use crate::event::{EncodedEvent, EventType, StoredEvent};

impl Subscription {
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
        let shared = self.shared.clone();
        let at = self.position();
        let read = tokio::task::spawn_blocking(move || shared.provider.was_retracted(record))
            .await
            .map_err(|_| StreamError::Internal { at })?;
        read.map_err(|source| StreamError::Read { at, source })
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
        let at = self.position();
        let read = tokio::task::spawn_blocking(move || shared.provider.latest(record))
            .await
            .map_err(|_| StreamError::Internal { at })?;
        let Some(event) = read.map_err(|source| StreamError::Read { at, source })? else {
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
}
