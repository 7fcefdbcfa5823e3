//! A record of what one subscriber has been sent and has confirmed, which other tasks can read.
//!
//! A cursor cannot tell this, because the events that overtake a backlog do not advance it.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vatra_protocol::{Position, RecordId};

use super::Subscription;
use crate::interest::Interest;

/// Number of events that a [busy](Receipts::is_busy) subscriber confirms within [`BUSY_WINDOW`]: two per second, which a
/// receiver on another continent achieves.
pub(super) const BUSY_EVENTS_MIN: usize = 90;
/// Period over which they are counted.
const BUSY_WINDOW: Duration = Duration::from_secs(45);

/// The progress of one [`Subscription`], which outlives it. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Receipts(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    interest: Option<Arc<Interest>>,
    /// Position up to which every event was sent or did not match.
    at: Position,
    /// The same position for each record that has overtaken.
    ahead: HashMap<RecordId, Position>,
    /// The unconfirmed events, in the order in which they were sent. The subscription's windows bound their number.
    sent: VecDeque<Sent>,
    /// Their positions.
    unconfirmed: HashSet<Position>,
    /// The times of the last [`BUSY_EVENTS_MIN`] confirmations.
    confirmed_at: VecDeque<Instant>,
    /// The records that the receiver has rejected.
    rejected: BTreeSet<RecordId>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    position: Position,
    /// The position in the event's cursor, which is earlier if the event has overtaken.
    cursor: Position,
}

impl Receipts {
    /// Returns the receipts for the subscriber's next connection, which keep only its throughput.
    #[must_use]
    pub fn successor(&self) -> Receipts {
        let state = State {
            confirmed_at: self.0.lock().confirmed_at.clone(),
            ..State::default()
        };
        Receipts(Arc::new(Mutex::new(state)))
    }

    /// Confirms the events up to the first unconfirmed one that has this `cursor`.
    ///
    /// Events that overtake share a cursor, so each needs an acknowledgement of its own, or one of a later cursor.
    pub fn acknowledge(&self, cursor: Position) {
        let mut state = self.0.lock();
        state.confirm_before(cursor);
        if state.sent.front().is_some_and(|it| it.cursor == cursor) {
            state.confirm_next();
        }
    }

    /// Returns whether the subscriber has recently confirmed at least two events per second.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let times = &self.0.lock().confirmed_at;
        times.len() == BUSY_EVENTS_MIN && times[0].elapsed() < BUSY_WINDOW
    }

    /// Returns the filter and the clearance of the subscription, once it has been opened.
    #[must_use]
    pub fn interest(&self) -> Option<Arc<Interest>> {
        self.0.lock().interest.clone()
    }

    /// Returns whether the event of `record` at `position` was sent or did not match.
    pub(crate) fn has_passed(&self, record: RecordId, position: Position) -> bool {
        self.0.lock().has_passed(record, position)
    }

    /// Returns whether the event of `record` at `position` was confirmed or did not match.
    pub(crate) fn has_settled(&self, record: RecordId, position: Position) -> bool {
        let state = self.0.lock();
        state.has_passed(record, position) && !state.unconfirmed.contains(&position)
    }

    pub(crate) fn is_rejected(&self, record: RecordId) -> bool {
        self.0.lock().rejected.contains(&record)
    }

    pub(super) fn forget_rejections(&self) {
        self.0.lock().rejected.clear();
    }
}

impl Subscription {
    /// Records the subscriber's progress in `receipts`.
    ///
    /// The subscription must have an [acknowledgement window](Self::with_ack_window), or the caller must
    /// [confirm](Self::confirm_all) what it takes.
    #[must_use]
    pub fn with_receipts(mut self, receipts: Receipts) -> Subscription {
        receipts.0.lock().interest = Some(Arc::clone(&self.interest));
        self.receipts = Some(receipts);
        self
    }

    /// Confirms every event so far. `rejected` are all records whose events the receiver has not accepted.
    pub fn confirm_all(&self, rejected: impl Iterator<Item = RecordId>) {
        let Some(receipts) = &self.receipts else {
            return;
        };

        let mut state = receipts.0.lock();
        state.rejected = rejected.collect();
        state.confirm_before(Position(u64::MAX));
    }

    /// Records that the event at `position` is sent next, with the subscriber's current cursor.
    pub(super) fn note_sent(&self, position: Position) {
        let Some(receipts) = &self.receipts else {
            return;
        };

        let mut state = receipts.0.lock();
        let cursor = self.at;
        state.sent.push_back(Sent { position, cursor });
        state.unconfirmed.insert(position);

        // A second connection under the same name gets the acknowledgements, but they open this window too.
        if let Some(window) = &self.ack_window {
            state.confirm_before(window.acknowledged());
        }
    }

    /// Records that the events of `record` up to `to` were sent or did not match.
    pub(super) fn note_ahead(&self, record: RecordId, to: Position) {
        if let Some(receipts) = &self.receipts {
            receipts.0.lock().ahead.insert(record, to);
        }
    }

    /// Records the subscriber's position.
    pub(super) fn note_position(&self) {
        if let Some(receipts) = &self.receipts {
            receipts.0.lock().at = self.at;
        }
    }

    /// Forgets the records that are no longer ahead of the subscriber's position.
    pub(super) fn forget_passed_records(&mut self) {
        self.overtaking.forget_up_to(self.at);
        if let Some(receipts) = &self.receipts {
            let mut state = receipts.0.lock();
            state.at = self.at;
            state.ahead.retain(|_, ahead| *ahead > self.at);
        }
    }
}

impl State {
    fn has_passed(&self, record: RecordId, position: Position) -> bool {
        let ahead = self.ahead.get(&record);
        position <= self.at || ahead.is_some_and(|ahead| position <= *ahead)
    }

    fn confirm_before(&mut self, cursor: Position) {
        while self.sent.front().is_some_and(|it| it.cursor < cursor) {
            self.confirm_next();
        }
    }

    fn confirm_next(&mut self) {
        let Some(sent) = self.sent.pop_front() else {
            return;
        };
        self.unconfirmed.remove(&sent.position);

        if self.confirmed_at.len() == BUSY_EVENTS_MIN {
            self.confirmed_at.pop_front();
        }
        self.confirmed_at.push_back(Instant::now());
    }
}
