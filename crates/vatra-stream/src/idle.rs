//! Subscribers that have heard everything and wait. An event wakes only those whom it may concern; for the others their
//! place moves on, so that a thousand idle subscribers cost next to nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;
use vatra_model::Position;

use crate::event::EncodedEvent;
use crate::interest::Interest;

#[derive(Debug)]
struct Sleeper {
    interest: Arc<Interest>,
    /// Nothing up to here concerns it.
    at: Position,
    wake: Arc<Notify>,
}

/// All who wait, by the numbers of their subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Sleepers(BTreeMap<u64, Sleeper>);

impl Sleepers {
    /// A subscriber waits that has heard everything up to the end of the stream.
    pub(crate) fn add(&mut self, number: u64, interest: &Arc<Interest>, at: Position, wake: &Arc<Notify>) {
        let (interest, wake) = (Arc::clone(interest), Arc::clone(wake));
        self.0.insert(number, Sleeper { interest, at, wake });
    }

    /// A subscriber goes on, or away; up to where nothing concerned it meanwhile.
    pub(crate) fn remove(&mut self, number: u64) -> Option<Position> {
        self.0.remove(&number).map(|sleeper| sleeper.at)
    }

    /// The stream has grown by these events up to a position. Gives those who are to be woken.
    pub(crate) fn pass(&mut self, from: Position, events: &[EncodedEvent], to: Position) -> Vec<Arc<Notify>> {
        let mut woken = Vec::new();
        // Who stands before was woken by an earlier event; who stands behind came before the stream was read up to there.
        for sleeper in self.0.values_mut().filter(|sleeper| (from..to).contains(&sleeper.at)) {
            let mut news = events.iter().filter(|event| event.position() > sleeper.at);
            if news.any(|event| sleeper.interest.may_answer(event)) {
                woken.push(Arc::clone(&sleeper.wake));
            } else {
                sleeper.at = to;
            }
        }
        woken
    }

    /// Wakes all: the stream has ended, or jumped.
    pub(crate) fn wake_all(&self) {
        self.0.values().for_each(|sleeper| sleeper.wake.notify_one());
    }
}
