//! Registry of idle subscribers, which have consumed the whole stream and are waiting for new events.
//!
//! An event wakes only the subscribers that it may match. The others have their position advanced without being woken,
//! so a thousand idle subscribers cost almost nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;
use vatra_protocol::Position;

use crate::event::EncodedEvent;
use crate::interest::Interest;

#[derive(Debug)]
struct IdleSubscriber {
    interest: Arc<Interest>,
    /// Position up to which no event matches the subscriber.
    at: Position,
    wake: Arc<Notify>,
}

/// All idle subscribers, by subscription ID.
#[derive(Debug, Default)]
pub(crate) struct IdleSubscribers(BTreeMap<u64, IdleSubscriber>);

impl IdleSubscribers {
    /// Registers a subscriber that has consumed the stream up to `at`.
    pub(crate) fn add(
        &mut self,
        id: u64,
        interest: &Arc<Interest>,
        at: Position,
        wake: &Arc<Notify>,
    ) {
        let interest = Arc::clone(interest);
        let wake = Arc::clone(wake);
        self.0.insert(id, IdleSubscriber { interest, at, wake });
    }

    /// Deregisters a subscriber and returns the position up to which no event matched it while it was idle.
    pub(crate) fn remove(&mut self, id: u64) -> Option<Position> {
        self.0.remove(&id).map(|subscriber| subscriber.at)
    }

    /// Processes the new `events` after `from` and up to `to`. Returns the subscribers to wake, and advances the others
    /// to `to`.
    pub(crate) fn advance(
        &mut self,
        from: Position,
        events: &[EncodedEvent],
        to: Position,
    ) -> Vec<Arc<Notify>> {
        let mut woken = Vec::new();
        // A subscriber before `from` was already woken by an earlier event. A subscriber at or after `to` is ahead of
        // the feeder.
        for subscriber in self
            .0
            .values_mut()
            .filter(|subscriber| (from..to).contains(&subscriber.at))
        {
            let mut pending = events
                .iter()
                .filter(|event| event.position() > subscriber.at);
            if pending.any(|event| subscriber.interest.may_select(event)) {
                woken.push(Arc::clone(&subscriber.wake));
            } else {
                subscriber.at = to;
            }
        }

        woken
    }

    /// Wakes every idle subscriber. Called when the hub closes or the ring skips positions.
    pub(crate) fn wake_all(&self) {
        for subscriber in self.0.values() {
            subscriber.wake.notify_one();
        }
    }
}
