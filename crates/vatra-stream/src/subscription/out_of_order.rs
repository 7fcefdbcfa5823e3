//! Events that a reader gets outside of the order of the stream: flash alerts before a backlog, and a record once more.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_model::view::Summary;
use vatra_model::{Position, RecordId};

use super::{StreamError, Subscription};
use crate::event::{EncodedEvent, StoredEvent};

/// A reader that is behind by more positions has a backlog.
const BACKLOG: u64 = 16;
/// Alerts that are fetched ahead at once.
const AT_ONCE: usize = 16;
/// Alerts that may have overtaken at a time; further ones wait their turn.
const OVERTAKEN_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Overtaking {
    looked_to: Position,
    /// Where the events stand that were told early.
    told: BTreeSet<Position>,
}

impl Subscription {
    /// New flash alerts overtake a backlog. Only a record's first event does, so that the events of each stay in order. It has the
    /// reader's cursor of that moment, so that nothing before it counts as heard.
    pub fn flash_first(mut self) -> Subscription {
        self.overtaking = Some(Overtaking::default());
        self
    }

    pub(super) fn has_overtaken(&self, position: Position) -> bool {
        self.overtaking.as_ref().is_some_and(|overtaking| overtaking.told.contains(&position))
    }

    pub(super) async fn overtake(&mut self) {
        let Some(overtaking) = &mut self.overtaking else { return };
        let (at, last) = (self.at, *self.shared.source.durable().borrow());
        let after = overtaking.looked_to.max(self.held_to);
        let is_under_way = self.held.front().is_some_and(|event| event.position() == at);
        if after >= last || last.0 <= at.0 + BACKLOG || is_under_way || self.lost.is_some() {
            return;
        }
        overtaking.told = overtaking.told.split_off(&at);
        if overtaking.told.len() >= OVERTAKEN_MAX {
            return;
        }
        let (shared, interest, unheard) = (self.shared.clone(), self.interest.clone(), self.unheard.clone());
        let is_wanted =
            move |position, summary: &Summary| position <= last && interest.fits(summary) && unheard.has(position);
        let found = tokio::task::spawn_blocking(move || shared.source.new_flash(after, AT_ONCE, &is_wanted)).await;
        // What cannot be read now comes in its turn.
        let found = found.ok().and_then(Result::ok).unwrap_or_default();
        overtaking.looked_to = found.get(AT_ONCE - 1).map_or(last, |event| event.position);
        for event in found.into_iter().rev() {
            let position = event.position;
            let early = EncodedEvent::of(&StoredEvent { position: at, ..event }, self.shared.store);
            if let Some(early) = self.interest.answer(Arc::new(early)) {
                overtaking.told.insert(position);
                self.held.push_front(early);
            }
        }
    }

    /// The latest event of a record that the reader was to hear of earlier; as `left` if it passes the filter no longer.
    /// `None` while the stream has not come that far.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn once_more(&self, record: RecordId) -> Result<Option<Arc<EncodedEvent>>, StreamError> {
        let (shared, at) = (self.shared.clone(), self.at);
        let read = tokio::task::spawn_blocking(move || shared.source.latest(record))
            .await
            .map_err(|_| StreamError::Broken { at })?;
        let Some(event) = read.map_err(|source| StreamError::Read { at, source })? else { return Ok(None) };
        // Older ones of the record would follow it.
        if event.position > at {
            return Ok(None);
        }
        let event =
            Arc::new(EncodedEvent::of(&StoredEvent { earlier: [event.summary, None], ..event }, self.shared.store));
        let Some(now) = event.summary() else { return Ok(Some(event)) };
        Ok(self.interest.answer(event.clone()).or_else(|| event.left(now.tlp <= self.interest.clearance)))
    }
}
