//! A record of what one connection has been sent and has acknowledged, which other tasks can read
//! (docs/design/delivery.md).
//!
//! Events are delivered out of order, so progress is a set of positions. Resumption and lateness both read that set, and
//! the order of delivery affects only latency.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use vatra_protocol::{Position, RecordId};

use super::Subscription;
use super::overtaking::{QueueId, Turns};
use crate::PositionSet;
use crate::cursor::{CursorError, DeliveryTag};
use crate::interest::Interest;

/// Number of events that a [busy](Receipts::is_busy) subscriber confirms within [`BUSY_WINDOW`]: two per second, which a
/// receiver on another continent achieves.
pub(super) const BUSY_EVENTS_MIN: usize = 90;
/// Period over which they are counted.
const BUSY_WINDOW: Duration = Duration::from_secs(45);

/// The progress of one [`Subscription`], which outlives it. Clones share their state.
#[derive(Clone, Debug)]
pub struct Receipts(Arc<Shared>);

/// The records that are [parked](Subscription::park), and how far all others have come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parked {
    /// The records.
    pub records: Vec<RecordId>,
    /// The position up to which every event is done, or belongs to one of them.
    pub others_done_to: Position,
}

#[derive(Debug)]
struct Shared {
    /// The tag of the first item. It is random, so that the tags of other connections are unknown.
    first_tag: DeliveryTag,
    state: Mutex<State>,
    acknowledged: Notify,
}

#[derive(Debug, Default)]
struct State {
    interest: Option<Arc<Interest>>,
    /// The positions that are never delivered again, or `None` before the first acknowledgement.
    done: Option<PositionSet>,
    /// The positions that were filtered out, or done before this connection. They join `done` only with an
    /// acknowledgement, so that a look at the subscription through a narrower filter changes nothing.
    skipped: PositionSet,
    /// Number of tags that were issued.
    item_count: u64,
    /// The events that wait for an acknowledgement, in the order in which they were sent.
    unacknowledged: VecDeque<Sent>,
    /// The turns of the acknowledged events. An event that nobody has read must not cost its queue a turn.
    turns: Turns,
    /// The times of the last [`BUSY_EVENTS_MIN`] confirmations.
    confirmed_at: VecDeque<Instant>,
    /// The records that the receiver has rejected.
    rejected: BTreeSet<RecordId>,
    /// The events of each [parked](Subscription::park) record.
    parked: BTreeMap<RecordId, PositionSet>,
    /// The events that were parked, and wait for the next confirmation.
    unparked: PositionSet,
    /// Whether the subscription exists.
    is_open: bool,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    /// The number of tagged items before this one.
    index: u64,
    /// See [`Buffered::position`](super::Buffered::position).
    position: Option<Position>,
    queue: QueueId,
}

impl Default for Receipts {
    fn default() -> Receipts {
        Receipts::new(State::default())
    }
}

impl Receipts {
    fn new(state: State) -> Receipts {
        let first_tag = DeliveryTag(RandomState::new().hash_one(SystemTime::now()));
        Receipts(Arc::new(Shared {
            first_tag,
            state: Mutex::new(state),
            acknowledged: Notify::new(),
        }))
    }

    /// Returns the receipts for the subscriber's next connection, which keep its throughput and the turns of its queues.
    #[must_use]
    pub fn successor(&self) -> Receipts {
        let state = self.0.state.lock();
        Receipts::new(State {
            confirmed_at: state.confirmed_at.clone(),
            turns: state.turns.clone(),
            ..State::default()
        })
    }

    /// Acknowledges the item with `tag` and all that were sent before it, and returns the positions that are done.
    ///
    /// # Errors
    /// Returns [`CursorError::UnknownTag`] if no item of this connection has the tag.
    pub fn acknowledge(&self, tag: DeliveryTag) -> Result<PositionSet, CursorError> {
        let mut state = self.0.state.lock();
        let index = tag.0.wrapping_sub(self.0.first_tag.0);
        if index >= state.item_count {
            return Err(CursorError::UnknownTag);
        }

        self.0.acknowledged.notify_one();
        Ok(state.confirm_up_to(index).clone())
    }

    /// Returns the positions that were confirmed or filtered out, or `None` before the first confirmation.
    #[must_use]
    pub fn done(&self) -> Option<PositionSet> {
        self.0.state.lock().done.clone()
    }

    /// Returns the parked records, or `None` before the first confirmation.
    #[must_use]
    pub fn parked(&self) -> Option<Parked> {
        let state = self.0.state.lock();
        let mut positions = state.done.clone()?;
        for parked in state.parked.values() {
            positions.merge(parked);
        }

        Some(Parked {
            records: state.parked.keys().copied().collect(),
            others_done_to: positions.prefix_end(),
        })
    }

    /// Returns whether the subscription has been opened, and not yet dropped.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.state.lock().is_open
    }

    /// Returns whether the subscriber has recently confirmed at least two events per second.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let times = &self.0.state.lock().confirmed_at;
        times.len() == BUSY_EVENTS_MIN && times[0].elapsed() < BUSY_WINDOW
    }

    /// Returns the filter and the clearance of the subscription, once it has been opened.
    #[must_use]
    pub fn interest(&self) -> Option<Arc<Interest>> {
        self.0.state.lock().interest.clone()
    }

    /// Returns whether the event at `position` was confirmed or filtered out.
    pub(crate) fn has_settled(&self, position: Position) -> bool {
        self.0.state.lock().has_settled(position)
    }

    /// Returns whether the event at `position` was sent or filtered out.
    pub(crate) fn has_passed(&self, position: Position) -> bool {
        let state = self.0.state.lock();
        let mut sent = state.unacknowledged.iter();
        state.has_settled(position) || sent.any(|it| it.position == Some(position))
    }

    pub(crate) fn is_rejected(&self, record: RecordId) -> bool {
        self.0.state.lock().rejected.contains(&record)
    }

    pub(super) fn close(&self) {
        let mut state = self.0.state.lock();
        state.is_open = false;

        // Another node may deliver the rejected records from now on.
        state.rejected.clear();
    }

    pub(super) fn unacknowledged_count(&self) -> usize {
        self.0.state.lock().unacknowledged.len()
    }

    /// Forgets that the unacknowledged events after the first `count` were sent.
    pub(super) fn truncate_unacknowledged(&self, count: usize) {
        self.0.state.lock().unacknowledged.truncate(count);
    }

    /// Waits for an acknowledgement.
    pub(super) async fn acknowledged(&self) {
        self.0.acknowledged.notified().await;
    }

    /// Returns the tag of the item that is being sent.
    pub(super) fn issue_tag(&self) -> DeliveryTag {
        let mut state = self.0.state.lock();
        let tag = self.0.first_tag.0.wrapping_add(state.item_count);
        state.item_count += 1;
        DeliveryTag(tag)
    }
}

impl Subscription {
    /// Delivers urgent events first, and records the subscriber's progress in `receipts`.
    ///
    /// Unless there is an [acknowledgement window](Self::with_ack_window), the caller must [confirm](Self::confirm_all)
    /// what it takes.
    #[must_use]
    pub fn with_receipts(mut self, receipts: Receipts) -> Subscription {
        let mut state = receipts.0.state.lock();
        state.is_open = true;
        state.interest = Some(Arc::clone(&self.interest));
        state.skipped = self.passed.clone();
        self.overtaking.turns = state.turns.clone();
        drop(state);

        self.receipts = Some(receipts);
        self
    }

    /// Confirms every event so far. `rejected` are all records whose events the receiver has not accepted.
    pub fn confirm_all(&self, rejected: impl Iterator<Item = RecordId>) {
        let Some(receipts) = &self.receipts else {
            return;
        };

        let mut state = receipts.0.state.lock();
        state.rejected = rejected.collect();
        state.confirm_up_to(u64::MAX);
    }

    /// Keeps the unconfirmed events, which belong to `record`, from being done until [`Subscription::unpark`]. A
    /// subscription that resumes from the receipts delivers them again.
    pub fn park(&self, record: RecordId) {
        let Some(receipts) = &self.receipts else {
            return;
        };

        let state = &mut *receipts.0.state.lock();
        let parked = state.parked.entry(record).or_default();
        for position in state.unacknowledged.drain(..).filter_map(|it| it.position) {
            parked.insert(position..=position);
        }
    }

    /// Lets the next confirmation cover the parked events of `record`.
    pub fn unpark(&self, record: RecordId) {
        if let Some(receipts) = &self.receipts {
            let mut state = receipts.0.state.lock();
            let parked = state.parked.remove(&record).unwrap_or_default();
            state.unparked.merge(&parked);
        }
    }

    /// Records that the event at `position` is the next item, in the turn of `queue`.
    pub(super) fn mark_sent(&mut self, position: Option<Position>, queue: QueueId) {
        self.last_sent = position;
        if let Some(position) = position {
            self.passed.insert(position..=position);
        }

        if let Some(receipts) = &self.receipts {
            let mut state = receipts.0.state.lock();
            let index = state.item_count;
            state.unacknowledged.push_back(Sent {
                index,
                position,
                queue,
            });
        }
    }

    /// Records that `range`, of which nothing was sent, has no event for the subscriber.
    pub(super) fn skip(&mut self, range: RangeInclusive<Position>) {
        self.passed.insert(range.clone());
        if let Some(receipts) = &self.receipts {
            receipts.0.state.lock().skipped.insert(range);
        }
    }

    /// Skips every position up to `end` that has not been sent.
    pub(super) fn skip_up_to(&mut self, end: Position) {
        for gap in self.passed.gaps_up_to(end) {
            self.skip(gap);
        }
    }
}

impl State {
    fn has_settled(&self, position: Position) -> bool {
        let is_done = self.done.as_ref().is_some_and(|it| it.contains(position));
        is_done || self.skipped.contains(position)
    }

    /// Confirms the events up to the item with `index`, and returns the positions that are done.
    fn confirm_up_to(&mut self, index: u64) -> &PositionSet {
        let done = self.done.get_or_insert_default();
        done.merge(&std::mem::take(&mut self.skipped));
        done.merge(&std::mem::take(&mut self.unparked));

        let count = self.unacknowledged.partition_point(|it| it.index <= index);
        for sent in self.unacknowledged.drain(..count) {
            if let Some(position) = sent.position {
                done.insert(position..=position);
            }
            self.turns.record(sent.queue);

            if self.confirmed_at.len() == BUSY_EVENTS_MIN {
                self.confirmed_at.pop_front();
            }
            self.confirmed_at.push_back(Instant::now());
        }
        done
    }
}
