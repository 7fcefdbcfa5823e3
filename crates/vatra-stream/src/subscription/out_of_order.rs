//! Events that a reader gets outside of the order of the stream: flash alerts before a backlog, and a record once more.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_model::view::Summary;
use vatra_model::{Position, RecordId};

use super::{StreamError, Subscription};
use crate::event::{EncodedEvent, StoredEvent};

/// A reader that is behind by more positions has a backlog.
const BACKLOG_THRESHOLD: u64 = 16;
/// Alerts that are fetched ahead at once.
const FLASH_BATCH_SIZE: usize = 16;
/// Alerts that may have overtaken at a time; further ones wait their turn.
const DELIVERED_EARLY_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct FlashPriority {
    scanned_to: Position,
    /// Where the events stand that were told early.
    delivered_early: BTreeSet<Position>,
}

impl Subscription {
    /// New flash alerts overtake a backlog. Only a record's first event does, so that the events of each stay in order. It has the
    /// reader's cursor of that moment, so that nothing before it counts as heard.
    pub fn flash_first(mut self) -> Subscription {
        self.flash_priority = Some(FlashPriority::default());
        self
    }

    pub(super) fn was_delivered_early(&self, position: Position) -> bool {
        self.flash_priority.as_ref().is_some_and(|priority| priority.delivered_early.contains(&position))
    }

    pub(super) async fn prioritize_flash(&mut self) {
        let Some(priority) = &mut self.flash_priority else { return };
        let (at, last) = (self.at, *self.shared.source.durable().borrow());
        let after = priority.scanned_to.max(self.scanned_to);
        let has_early_event = self.buffer.front().is_some_and(|event| event.position() == at);
        if after >= last || last.0 <= at.0 + BACKLOG_THRESHOLD || has_early_event || self.cursor_error.is_some() {
            return;
        }
        priority.delivered_early = priority.delivered_early.split_off(&at);
        if priority.delivered_early.len() >= DELIVERED_EARLY_MAX {
            return;
        }
        let (shared, interest, undelivered) = (self.shared.clone(), self.interest.clone(), self.undelivered.clone());
        let is_wanted = move |position, summary: &Summary| {
            position <= last && interest.matches_summary(summary) && undelivered.contains(position)
        };
        let flash_events =
            tokio::task::spawn_blocking(move || shared.source.new_flash_alerts(after, FLASH_BATCH_SIZE, &is_wanted))
                .await;
        // What cannot be read now comes in its turn.
        let flash_events = flash_events.ok().and_then(Result::ok).unwrap_or_default();
        priority.scanned_to = flash_events.get(FLASH_BATCH_SIZE - 1).map_or(last, |event| event.position);
        for event in flash_events.into_iter().rev() {
            let position = event.position;
            let early = EncodedEvent::new(&StoredEvent { position: at, ..event }, self.shared.store);
            if let Some(early) = self.interest.select(Arc::new(early)) {
                priority.delivered_early.insert(position);
                self.buffer.push_front(early);
            }
        }
    }

    /// The latest event of a record that the reader was to hear of earlier; as `left` if it passes the filter no longer.
    /// `None` while the stream has not come that far.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn redeliver(&self, record: RecordId) -> Result<Option<Arc<EncodedEvent>>, StreamError> {
        let (shared, at) = (self.shared.clone(), self.at);
        let read = tokio::task::spawn_blocking(move || shared.source.latest(record))
            .await
            .map_err(|_| StreamError::Internal { at })?;
        let Some(event) = read.map_err(|source| StreamError::Read { at, source })? else { return Ok(None) };
        // Older ones of the record would follow it.
        if event.position > at {
            return Ok(None);
        }
        let event =
            Arc::new(EncodedEvent::new(&StoredEvent { earlier: [event.summary, None], ..event }, self.shared.store));
        let Some(now) = event.summary() else { return Ok(Some(event)) };
        Ok(self.interest.select(event.clone()).or_else(|| event.left(now.tlp <= self.interest.clearance)))
    }
}
