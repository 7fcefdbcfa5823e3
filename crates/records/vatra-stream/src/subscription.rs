//! The pull-based state machine that delivers the stream to one subscriber.

mod flow_control;
mod frontiers;
mod overtaking;
mod receipts;
mod redelivery;
mod rewind;

use std::collections::VecDeque;
use std::fmt;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, Sleep, sleep_until};
use vatra_protocol::Position;
use vatra_store::ReadError;

pub use self::receipts::{Parked, Receipts};
pub use self::redelivery::PastEvent;
pub use self::rewind::Mark;
use crate::clock::wall;
use crate::cursor::{CursorError, ResumePoint, SavedProgress};
use crate::dedup::ItemDeduplicator;
use crate::event::{EncodedEvent, LocalEvent, NodeChange, NodeChangeCounts};
use crate::hub::HubState;
use crate::interest::{Interest, Selection};
use crate::position_set::PositionSet;
use crate::provider::Frontier;
use crate::ring::RingRead;
use crate::subscription::frontiers::PendingFrontier;
use crate::subscription::overtaking::QueueId;

/// Maximum number of events that a subscriber takes from the ring in one batch.
const TAKE_EVENTS: usize = 64;
/// Maximum number of positions that a subscriber reads from the store in one batch.
const READ_POSITIONS: usize = 128;
/// Maximum number of positions in one read of the provider's [index](crate::EventProvider::index_after).
const INDEX_POSITIONS: usize = 4_096;
/// Maximum size of a subscriber's buffered events, in bytes. A single larger event is still buffered.
pub const BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// The starting point of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Start with the oldest retained event. This is a first connection: unless the subscriber is a sink, it has no
    /// records, and gets no `left` events for the changes that are already stored.
    Beginning,
    /// Start after the last durable position, and deliver only new events.
    Now,
    /// Resume after a cursor. If the cursor is unusable, yield an [`Item::Reset`] with the reason and start with the
    /// oldest retained event.
    After(ResumePoint),
    /// Like [`Start::After`], but also leave out the later events that are done.
    Saved(SavedProgress),
    /// Like [`Start::After`] with a portable cursor, but exact about expiries.
    Beyond(Frontier),
    /// The subscriber's cursor could not be parsed. Yield an [`Item::Reset`] and start with the oldest retained event.
    InvalidCursor(CursorError),
}

/// An item yielded by a [`Subscription`].
#[derive(Clone, Debug)]
pub enum Item {
    /// An event that matches the filter, or a `left` event for a record that no longer matches.
    Event(Arc<EncodedEvent>),
    /// A resume position: every event up to it was delivered or did not match. Also serves as a heartbeat.
    Checkpoint(EncodedEvent),
    /// A change to the node's state. See [`Subscription::with_node_changes`].
    NodeChanged(EncodedEvent),
    /// The subscriber was too slow. This is the final item.
    Lagged(EncodedEvent),
    /// The stream cannot resume at the subscriber's cursor, and restarts at the oldest retained event.
    Reset(EncodedEvent),
    /// This node cannot deliver all events. See [`Subscription::incomplete`].
    Incomplete(EncodedEvent),
}

impl Item {
    /// Returns the encoded event to send.
    #[must_use]
    pub fn encoded(&self) -> &EncodedEvent {
        match self {
            Item::Event(event) => event,
            Item::Checkpoint(event)
            | Item::NodeChanged(event)
            | Item::Lagged(event)
            | Item::Reset(event)
            | Item::Incomplete(event) => event,
        }
    }
}

/// Returns the next node state change that has not been delivered, and marks it as delivered.
fn next_node_change(
    node_changes: &mut watch::Receiver<NodeChangeCounts>,
    delivered: &mut NodeChangeCounts,
) -> Option<NodeChange> {
    let now = *node_changes.borrow_and_update();
    if delivered.status != now.status {
        delivered.status = now.status;
        return Some(NodeChange::Status);
    }
    if delivered.reach != now.reach {
        delivered.reach = now.reach;
        return Some(NodeChange::Reach);
    }
    if delivered.claims != now.claims {
        delivered.claims = now.claims;
        return Some(NodeChange::Claims);
    }

    None
}

/// Waits for a node state change. Never completes if there is no receiver or the sender was dropped.
async fn wait_for_node_change(
    node_changes: Option<&mut (watch::Receiver<NodeChangeCounts>, NodeChangeCounts)>,
) {
    if let Some((node_changes, _)) = node_changes
        && node_changes.changed().await.is_ok()
    {
        return;
    }
    pending().await
}

/// Error that ends a subscription. The subscriber can resume from its cursor; an operator should check the store.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum StreamError {
    /// The store could not be read.
    #[error("failed to read the event stream after position {at}: {source}")]
    Read {
        /// Last position that was delivered.
        at: Position,
        source: ReadError,
    },
    /// The provider panicked on a record or returned an invalid batch. This indicates a bug.
    #[error("internal error while reading the event stream after position {at}")]
    Internal {
        /// Last position that was delivered.
        at: Position,
    },
}

/// What a request for the next item does at the end of the stream.
#[derive(Clone, Copy)]
enum AtEnd {
    Wait,
    Return,
}

/// An event that has been read and selected for a subscriber.
struct Buffered {
    event: Arc<EncodedEvent>,
    /// The event's own position, or `None` for a [replacement](Subscription::insert_replacements).
    position: Option<Position>,
    /// The queue in whose turn it is sent.
    queue: QueueId,
}

/// A filter with a position in the stream, created by [`Hub::subscribe`](crate::Hub::subscribe).
///
/// A subscription fetches events only when polled, so a slow subscriber does not affect the others.
pub struct Subscription {
    shared: Arc<HubState>,
    /// Unique ID of the subscription within its hub.
    id: u64,
    interest: Arc<Interest>,
    /// Notified when an event may match the subscriber while it is idle.
    wake: Arc<Notify>,
    /// The positions that were sent or filtered out, or done before this connection.
    passed: PositionSet,
    /// See [`Subscription::last_sent`].
    last_sent: Option<Position>,
    /// Events to deliver next: one that overtakes, if any, and then the start of the backlog.
    buffer: VecDeque<Buffered>,
    /// See [`Subscription::limit_buffer`].
    buffer_bytes_max: usize,
    /// Number of positions in the next read from the store. It shrinks while the buffer cannot hold their events.
    read_positions: usize,
    /// Position up to which the backlog has been read into `buffer`.
    scanned_to: Position,
    /// Position below which the ring must not be used, because it may have older views than the subscriber has received
    /// on this or an earlier connection.
    ring_from: Position,
    /// Time at which the last item was yielded, used to detect a slow subscriber.
    yielded_at: Option<Instant>,
    checkpoint_at: Instant,
    /// Timer for `checkpoint_at`. It is reused across waits; otherwise each event would create one timer per
    /// subscriber.
    checkpoint_timer: Option<Pin<Box<Sleep>>>,
    /// Deduplication state, if [`Subscription::once_per_item`] is enabled.
    dedup: Option<ItemDeduplicator>,
    /// Whether `buffer` must still be checked for ended alerts that suppressed duplicates.
    needs_replacement_check: bool,
    /// Reason why the subscriber's cursor is unusable, until the reset has been delivered.
    cursor_error: Option<CursorError>,
    /// Reason why the stream is incomplete, until the subscriber has been told.
    incomplete: Option<String>,
    /// The frontiers of portable cursors, until the positions that they cover have been skipped.
    pending_frontiers: Vec<PendingFrontier>,
    /// Receiver for node state changes and the counts last delivered, if the subscriber opted in.
    node_changes: Option<(watch::Receiver<NodeChangeCounts>, NodeChangeCounts)>,
    /// The urgent queues, if [`Subscription::with_receipts`] is enabled.
    overtaking: overtaking::Overtaking,
    /// Maximum number of unacknowledged events, if [`Subscription::with_ack_window`] is enabled.
    pending_max: Option<usize>,
    /// The subscriber's progress, if [`Subscription::with_receipts`] is enabled.
    receipts: Option<Receipts>,
    /// The last position at subscription time. The subscriber is caught up once it has passed it.
    opened_at: Position,
    /// Whether a checkpoint has been sent since then.
    has_announced_catch_up: bool,
    /// See [`Selection::history_end`].
    history_end: Position,
    /// The number that distinguishes the IDs of the events up to `opened_at`, or 0. See [`Subscription::after_failover`].
    replay: u64,
    /// Time without polling after which the subscriber is disconnected.
    lag_after: Duration,
    is_finished: bool,
}

impl Subscription {
    pub(crate) fn new(
        shared: Arc<HubState>,
        id: u64,
        done: PositionSet,
        cursor_error: Option<CursorError>,
        interest: Interest,
    ) -> Subscription {
        let opened_at = *shared.provider.durable().borrow();
        Subscription {
            overtaking: overtaking::Overtaking::default(),
            pending_max: None,
            receipts: None,
            opened_at,
            has_announced_catch_up: false,
            history_end: Position(0),
            replay: 0,
            lag_after: shared.config.lag_after,
            ring_from: shared.provider.views_ahead_to(),
            shared,
            id,
            interest: Arc::new(interest),
            wake: Arc::default(),
            scanned_to: done.prefix_end(),
            passed: done,
            last_sent: None,
            buffer: VecDeque::new(),
            buffer_bytes_max: BUFFER_BYTES_MAX,
            read_positions: READ_POSITIONS,
            yielded_at: None,
            // Make the first checkpoint due immediately, so that the subscriber has a cursor before any event occurs.
            checkpoint_at: Instant::now(),
            checkpoint_timer: None,
            dedup: None,
            needs_replacement_check: false,
            cursor_error,
            incomplete: None,
            pending_frontiers: Vec::new(),
            node_changes: None,
            is_finished: false,
        }
    }

    /// Leaves out the `left` events of the changes that are already stored, for a subscriber that has no records.
    pub(crate) fn without_past_departures(mut self) -> Subscription {
        self.history_end = self.opened_at;
        self.shared.provider.advance_views_to(self.opened_at);
        self
    }

    /// Gives the stored events new IDs, for a subscriber that may have followed another store since it received them.
    ///
    /// That store may have lagged. The subscriber then needs these events again, even if it discards repeated IDs. Each
    /// of them has the present state of its record, because the subscriber may already have that state.
    #[must_use]
    pub fn after_failover(mut self) -> Subscription {
        self.replay = wall().0;
        self.shared.provider.advance_views_to(self.opened_at);
        self
    }

    /// Enables [`Item::NodeChanged`] notifications. They carry no data, so the subscriber must query the new state.
    #[must_use]
    pub fn with_node_changes(mut self) -> Subscription {
        self.node_changes = self.shared.provider.node_changes().map(|mut node_changes| {
            let current = *node_changes.borrow_and_update();
            (node_changes, current)
        });
        self
    }

    /// Deduplicates the alerts that one member publishes about the same item. After the first, another alert is
    /// delivered only if it is more severe or the delivered alert has ended.
    #[must_use]
    pub fn once_per_item(mut self) -> Subscription {
        self.dedup = Some(ItemDeduplicator::default());
        self
    }

    /// Starts the stream with an [`Item::Incomplete`] that gives `reason`.
    #[must_use]
    pub fn incomplete(mut self, reason: String) -> Subscription {
        self.incomplete = Some(reason);
        self
    }

    /// Disables the lag timeout, for a subscriber that does not occupy a connection.
    pub fn without_lag_timeout(mut self) -> Subscription {
        self.lag_after = Duration::MAX;
        self
    }

    /// Reads at most `bytes_max` bytes, or one event, ahead from now on. The default is [`BUFFER_BYTES_MAX`].
    pub fn limit_buffer(&mut self, bytes_max: usize) {
        self.buffer_bytes_max = bytes_max;
    }

    /// Returns whether stored events remain to be delivered or filtered out.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        !self.buffer.is_empty() || self.scanned_to.max(self.position()) < self.stream_end()
    }

    /// Brings the next checkpoint forward to `deadline`, so that [`Subscription::next`] returns by then.
    pub fn checkpoint_by(&mut self, deadline: Instant) {
        if deadline < self.checkpoint_at {
            self.checkpoint_at = deadline;
            self.checkpoint_timer = None;
        }
    }

    /// Waits for the next item. Returns `None` after the final item or once the hub has been closed.
    ///
    /// # Errors
    /// Returns a [`StreamError`] if the provider fails, which ends the subscription.
    pub async fn next(&mut self) -> Result<Option<Item>, StreamError> {
        self.next_item(AtEnd::Wait).await
    }

    /// Like [`Subscription::next`], but returns `None` instead of waiting for a new event.
    ///
    /// No later event has an older view than any other subscription has read so far.
    ///
    /// # Errors
    /// See [`Subscription::next`].
    pub async fn next_stored(&mut self) -> Result<Option<Item>, StreamError> {
        self.ring_from = self.shared.provider.views_ahead_to();
        self.next_item(AtEnd::Return).await
    }

    async fn next_item(&mut self, at_end: AtEnd) -> Result<Option<Item>, StreamError> {
        if self.check_lagged() {
            let lagged = self.finish_lagged();
            return Ok(Some(self.tagged(lagged)));
        }

        self.resolve_frontiers()
            .await
            .inspect_err(|_| self.is_finished = true)?;

        while !self.is_finished {
            let has_room = self.prepare_next().await;
            if let Some(item) = self.next_ready(has_room) {
                return Ok(Some(self.tagged(item)));
            }

            if !self.buffer.is_empty() {
                self.wait_for_acknowledgement().await;
                continue;
            }

            let at = self.position();
            let advanced = match at_end {
                AtEnd::Wait => self.advance().await,
                AtEnd::Return if at >= *self.shared.provider.durable().borrow() => break,
                // The ring can lag behind the store, and then makes its reader wait.
                AtEnd::Return => self.read_store().await,
            };
            advanced.inspect_err(|_| self.is_finished = true)?;

            // The search for a matching event may take many reads, and urgent events must not wait for all of them.
            if self.buffer.is_empty() && self.scanned_to > at {
                self.overtaking.turns.record(QueueId::Backlog);
            }
        }

        Ok(None)
    }

    /// Returns the next item if one is buffered or urgent. Lets the caller send items in batches.
    ///
    /// # Errors
    /// See [`Subscription::next`].
    pub async fn try_next(&mut self) -> Result<Option<Item>, StreamError> {
        if self.is_finished || !self.pending_frontiers.is_empty() {
            return Ok(None);
        }

        let has_room = self.prepare_next().await;
        let item = self.next_ready(has_room);
        Ok(item.map(|item| self.tagged(item)))
    }

    /// Returns the position up to which every event was delivered or did not match.
    #[must_use]
    pub fn position(&self) -> Position {
        self.passed.prefix_end()
    }

    /// Returns the filter that selects the events.
    #[must_use]
    pub fn filter(&self) -> &crate::Filter {
        &self.interest.filter
    }

    /// Returns the last position of the stream when the subscription was opened.
    #[must_use]
    pub fn opened_at(&self) -> Position {
        self.opened_at
    }

    /// Returns whether an event that was read earlier must no longer be sent, because its record has since been removed
    /// or labelled above the subscriber's clearance.
    ///
    /// The retraction or `left` event that follows reaches every subscriber that may have the record.
    #[must_use]
    pub fn is_withdrawn(&self, event: &EncodedEvent) -> bool {
        let provider = &self.shared.provider;
        if event.position() > provider.stale_to() {
            return false;
        }
        let Some(record) = event.visible_record() else {
            return false;
        };

        match provider.label(record) {
            // A `left` event for a record above the clearance has no content.
            Some(label) => label > self.interest.clearance && self.interest.may_read(event),
            None => true,
        }
    }

    /// Returns the position of the node's newest durable event.
    #[must_use]
    pub fn stream_end(&self) -> Position {
        *self.shared.provider.durable().borrow()
    }

    /// Returns whether a record is no longer visible on this node.
    #[must_use]
    pub fn is_removed(&self, record: vatra_protocol::RecordId) -> bool {
        self.shared.provider.label(record).is_none()
    }

    /// Returns whether the subscriber exceeded the lag timeout while events were pending.
    fn check_lagged(&mut self) -> bool {
        let timed_out = self
            .yielded_at
            .take()
            .is_some_and(|at| at.elapsed() > self.lag_after);
        timed_out && !self.is_finished && self.last() > self.position()
    }

    fn finish_lagged(&mut self) -> Item {
        self.is_finished = true;
        self.shared.lagged_count.fetch_add(1, Ordering::Relaxed);
        Item::Lagged(self.encode(LocalEvent::Lagged {
            from: self.position(),
            to: self.last(),
        }))
    }

    /// Adds the events to the buffer that must precede those in it. Returns whether the window has room for an event.
    async fn prepare_next(&mut self) -> bool {
        // An acknowledgement can arrive at any time. Checking again later would let the backlog take any turn.
        if self.is_window_full() {
            return false;
        }

        self.overtake().await;
        if self.needs_replacement_check {
            self.insert_replacements().await;
        }
        true
    }

    /// Removes the first event from the buffer that may still be sent, and counts it as sent.
    fn take_buffered(&mut self) -> Option<Arc<EncodedEvent>> {
        loop {
            let next = self.buffer.pop_front()?;
            if self.is_withdrawn(&next.event) {
                if let Some(position) = next.position {
                    self.skip(position..=position);
                }
                continue;
            }

            if next.queue == QueueId::Backlog {
                self.overtaking.turns.record(next.queue);
            }
            self.mark_sent(next.position, next.queue);
            self.skip_up_to(next.event.position());
            return Some(next.event);
        }
    }

    /// Returns the next item that is available without I/O: a buffered event if the window `has_room`, a reset, a
    /// checkpoint or a node state change, in that order.
    fn next_ready(&mut self, has_room: bool) -> Option<Item> {
        // The acknowledgement of any item ends a reset, so none may precede it.
        if self.cursor_error.is_none()
            && let Some(reason) = self.incomplete.take()
        {
            let event = LocalEvent::Incomplete {
                at: self.position(),
                reason,
            };
            return Some(Item::Incomplete(self.encode(event)));
        }

        let now = Instant::now();
        let item = if has_room && let Some(event) = self.take_buffered() {
            Item::Event(event)
        } else {
            if self.buffer.is_empty() {
                self.skip_up_to(self.scanned_to);
            }

            let has_caught_up = self.position() >= self.opened_at && !self.has_announced_catch_up;
            let pruned_to = self.shared.provider.pruned_to();
            if self.position() < pruned_to || self.cursor_error.is_some() {
                self.reset(pruned_to)
            } else if now >= self.checkpoint_at || has_caught_up {
                self.has_announced_catch_up |= has_caught_up;
                self.checkpoint()
            } else if let Some((receiver, delivered)) = &mut self.node_changes
                && let Some(change) = next_node_change(receiver, delivered)
            {
                // Return early: this item does not report stream progress, so it must not postpone the next checkpoint.
                self.yielded_at = Some(now);
                let event = LocalEvent::NodeChanged {
                    at: self.position(),
                    change,
                };
                return Some(Item::NodeChanged(self.encode(event)));
            } else {
                return None;
            }
        };
        if !matches!(item, Item::Event(_)) {
            self.checkpoint_at = now + self.shared.config.checkpoint_every;
            self.checkpoint_timer = None;
        }

        self.yielded_at = Some(now);
        Some(item)
    }

    fn checkpoint(&self) -> Item {
        let provider = &self.shared.provider;
        // In this order, so that the position covers everything that the recovery has stored.
        let is_current =
            !provider.is_recovering() && self.position() >= *provider.durable().borrow();

        // A node that cannot store does not know which alerts it has missed.
        let is_ready = provider.is_ready();
        Item::Checkpoint(self.encode(LocalEvent::Checkpoint {
            at: self.position(),
            is_caught_up: is_current && is_ready,
            is_ready,
            is_isolated: provider.is_isolated(),
        }))
    }

    /// Moves past the events that are no longer retained, and returns the item that tells the subscriber why.
    fn reset(&mut self, pruned_to: Position) -> Item {
        let reason = match self.cursor_error.take() {
            Some(error) => error.to_string(),
            None => format!(
                "events after position {} are no longer retained",
                self.position()
            ),
        };

        self.skip_up_to(pruned_to);
        self.scanned_to = self.position();
        Item::Reset(self.encode(LocalEvent::Reset {
            to: self.position(),
            reason,
        }))
    }

    /// Refills the buffer from the ring or the store. At the end of the stream, waits for a matching event, a
    /// checkpoint or a node state change.
    async fn advance(&mut self) -> Result<(), StreamError> {
        let ring_read = {
            let mut window = self.shared.window();
            if window.is_closed {
                self.is_finished = true;
                return Ok(());
            }

            let ring_read = window.ring.after(self.position(), TAKE_EVENTS);
            // Register under the lock that was used to read the ring, so that no append can occur in between.
            if matches!(ring_read, RingRead::UpToDate) {
                window
                    .idle
                    .add(self.id, &self.interest, self.position(), &self.wake);
            }

            ring_read
        };

        match ring_read {
            RingRead::Events(events, end) if self.may_use_ring() => {
                self.buffer_events(events, end);
                Ok(())
            }
            RingRead::Events(..) | RingRead::TooOld => self.read_store().await,
            RingRead::UpToDate => {
                let checkpoint = self
                    .checkpoint_timer
                    .get_or_insert_with(|| Box::pin(sleep_until(self.checkpoint_at)));
                tokio::select! {
                    biased;
                    () = self.wake.notified() => {}
                    () = checkpoint => {}
                    () = wait_for_node_change(self.node_changes.as_mut()) => {}
                }

                let skipped_to = self.shared.window().idle.remove(self.id);
                self.scanned_to = self.scanned_to.max(skipped_to.unwrap_or(self.position()));
                Ok(())
            }
        }
    }

    fn may_use_ring(&self) -> bool {
        // The feeder evicts stale events only when it next runs, and it does not run without subscribers.
        let is_stale = self.position() < self.shared.provider.stale_to();

        // The ring has each view as of its event. Without the `left` event that follows, the subscriber would keep it.
        let is_in_history = self.position() < self.history_end;
        !is_stale && !is_in_history && self.position() >= self.ring_from && !self.is_replaying()
    }

    fn selection(&self) -> Selection {
        Selection {
            interest: Arc::clone(&self.interest),
            history_end: self.history_end,
        }
    }

    fn is_replaying(&self) -> bool {
        self.replay != 0 && self.position() < self.opened_at
    }

    async fn read_store(&mut self) -> Result<(), StreamError> {
        let replay = if self.is_replaying() { self.replay } else { 0 };
        let at = self.position();
        let shared = Arc::clone(&self.shared);
        let selection = self.selection();
        let positions = self.read_positions;

        // The semaphores are never closed. If they were, reading without a permit would only reduce fairness.
        let mut turn = None;
        if self.buffer_bytes_max < BUFFER_BYTES_MAX && at < self.opened_at {
            turn = self.shared.limited_catch_up.acquire().await.ok();
        }
        let permit = self.shared.catch_up.acquire().await.ok();
        let task = tokio::task::spawn_blocking(move || {
            let batch = shared.provider.selected_after(at, positions, &selection)?;
            let follows = batch.follows(at);
            let events: Vec<_> = batch
                .events
                .iter()
                .filter(|event| selection.may_select(event.position, &event.outline()))
                .map(|event| Arc::new(shared.encode(event, replay)))
                .collect();
            Ok(follows.then_some((events, batch.end)))
        });
        let read = task.await;
        self.ring_from = self.shared.provider.views_ahead_to();
        drop((permit, turn));

        match read {
            Ok(Ok(Some((events, end)))) => {
                self.buffer_events(events, end);
                Ok(())
            }
            Ok(Err(source)) => {
                self.shared
                    .read_failed_count
                    .fetch_add(1, Ordering::Relaxed);
                Err(StreamError::Read { at, source })
            }
            Ok(Ok(None)) | Err(_) => Err(StreamError::Internal { at }),
        }
    }

    /// Buffers the matching events of a batch that covers the stream up to `end`.
    fn buffer_events(&mut self, events: Vec<Arc<EncodedEvent>>, end: Position) {
        debug_assert!(
            self.buffer.is_empty(),
            "the buffer must be drained before it is refilled"
        );

        self.scanned_to = end;
        self.needs_replacement_check = self.dedup.is_some();

        let selection = self.selection();
        let mut bytes = 0;
        for event in events {
            let position = event.position();
            if self.passed.contains(position) {
                continue;
            }
            let Some(event) = selection.select(position, event) else {
                continue;
            };
            if !self.passes_dedup(&event) {
                continue;
            }

            bytes += event.bytes();
            if bytes > self.buffer_bytes_max
                && let Some(last) = self.buffer.back()
            {
                // The buffer is full. The rest of the batch is read again once it has been drained.
                self.scanned_to = last.event.position();
                self.read_positions = self.read_positions.div_ceil(4);
                return;
            }

            self.buffer.push_back(Buffered {
                event,
                position: Some(position),
                queue: QueueId::Backlog,
            });
        }

        self.read_positions = READ_POSITIONS.min(2 * self.read_positions);
    }

    /// Returns whether `event` is not suppressed as a duplicate, and if so counts it as delivered.
    fn passes_dedup(&mut self, event: &EncodedEvent) -> bool {
        self.dedup.as_mut().is_none_or(|items| {
            items.should_deliver(event.visible_record(), event.summary(), event.has_left())
        })
    }

    /// Inserts a replacement before each buffered event that ends the only delivered alert about an item, if another
    /// alert about that item is still active.
    ///
    /// Without this, a dashboard would show no alert for the item. The replacement has the cursor just before that of
    /// the ending event, so a disconnect between the two loses neither.
    async fn insert_replacements(&mut self) {
        let mut index = 0;
        while let (Some(ending), Some(dedup)) = (self.buffer.get(index), &mut self.dedup) {
            let event = &ending.event;
            let queue = ending.queue;
            if let Some(summary) = event.summary()
                && let Some(item) = summary.item
                && dedup.has_ended(&item)
            {
                let shared = Arc::clone(&self.shared);
                let at =
                    Position(event.position().0.saturating_sub(1)).max(self.passed.prefix_end());
                let read = tokio::task::spawn_blocking(move || {
                    let events = shared.provider.active_alerts(item, at)?;
                    Ok::<_, ReadError>(
                        events
                            .iter()
                            .map(|event| Arc::new(shared.encode(event, 0)))
                            .collect(),
                    )
                });

                // If the read fails, the replacement is delivered with its next change.
                let others: Vec<Arc<EncodedEvent>> = match read.await {
                    Ok(Ok(events)) => events,
                    Ok(Err(_)) | Err(_) => Vec::new(),
                };
                let next = others
                    .into_iter()
                    .find_map(|event| self.interest.select(event));
                if let Some(next) = next
                    && dedup.should_deliver(next.visible_record(), next.summary(), false)
                {
                    let replacement = Buffered {
                        event: next,
                        position: None,
                        queue,
                    };
                    self.buffer.insert(index, replacement);
                    index += 1;
                }
            }

            index += 1;
        }

        self.needs_replacement_check = false;
    }

    fn last(&self) -> Position {
        self.shared.window().ring.end().max(self.scanned_to)
    }

    fn encode(&self, event: LocalEvent) -> EncodedEvent {
        event.encode(|at| self.shared.cursor(at), self.shared.node, wall())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.shared.unsubscribe(self.id);

        if let Some(receipts) = &self.receipts {
            receipts.close();
        }
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("at", &self.position())
            .field("interest", &self.interest)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
