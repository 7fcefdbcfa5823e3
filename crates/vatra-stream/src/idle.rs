//! Subscribers that have heard everything and wait. An event wakes only those whom it may concern; for the others their
//! place moves on, so that a thousand idle subscribers cost next to nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;
use vatra_model::Position;

use crate::event::EncodedEvent;
use crate::interest::Interest;

#[derive(Debug)]
struct IdleSubscriber {
    interest: Arc<Interest>,
    /// Nothing up to here concerns it.
    at: Position,
    wake: Arc<Notify>,
}

/// All who wait, by the numbers of their subscriptions.
#[derive(Debug, Default)]
pub(crate) struct IdleSubscribers(BTreeMap<u64, IdleSubscriber>);

impl IdleSubscribers {
    /// A subscriber waits that has heard everything up to the end of the stream.
    pub(crate) fn add(&mut self, id: u64, interest: &Arc<Interest>, at: Position, wake: &Arc<Notify>) {
        let (interest, wake) = (Arc::clone(interest), Arc::clone(wake));
        self.0.insert(id, IdleSubscriber { interest, at, wake });
    }

    /// A subscriber goes on, or away; up to where nothing concerned it meanwhile.
    pub(crate) fn remove(&mut self, id: u64) -> Option<Position> {
        self.0.remove(&id).map(|subscriber| subscriber.at)
    }

    /// The stream has grown by these events up to a position. Gives those who are to be woken.
    pub(crate) fn advance(&mut self, from: Position, events: &[EncodedEvent], to: Position) -> Vec<Arc<Notify>> {
        let mut woken = Vec::new();
        // Who stands before was woken by an earlier event; who stands behind came before the stream was read up to there.
        for subscriber in self.0.values_mut().filter(|subscriber| (from..to).contains(&subscriber.at)) {
            let mut pending = events.iter().filter(|event| event.position() > subscriber.at);
            if pending.any(|event| subscriber.interest.may_select(event)) {
                woken.push(Arc::clone(&subscriber.wake));
            } else {
                subscriber.at = to;
            }
        }
        woken
    }

    /// Wakes all: the stream has ended, or jumped.
    pub(crate) fn wake_all(&self) {
        self.0.values().for_each(|subscriber| subscriber.wake.notify_one());
    }
}
