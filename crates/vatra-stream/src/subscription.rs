//! One subscriber's way through the stream.

mod out_of_order;
mod undelivered;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use thiserror::Error;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, Sleep, sleep_until};
use vatra_model::{LogId, Position, WallMs};
use vatra_store::ReadError;

use crate::cursor::{CursorError, ResumePoint};
use crate::dedup::ItemDeduplicator;
use crate::event::{EncodedEvent, LocalEvent, NodeChange, NodeChangeCounts};
use crate::hub::HubState;
use crate::interest::Interest;
use crate::ring::RingRead;
use crate::subscription::undelivered::UndeliveredRanges;

/// Events that a subscriber takes from the ring at once.
const TAKE_EVENTS: usize = 64;
/// Positions that a subscriber reads from the store at once.
const READ_POSITIONS: usize = 128;
/// Bytes of events that a subscriber holds, beyond its first.
const BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// Where a subscription begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the oldest event that the store holds.
    Beginning,
    /// With what comes from now on.
    Now,
    /// After a cursor. If that cannot be, with the oldest event, after an [`Item::Reset`] that says why.
    After(ResumePoint),
    /// After a cursor that cannot even be read: the same.
    InvalidCursor(CursorError),
}

/// What a subscription yields.
#[derive(Clone, Debug)]
pub enum Item {
    /// An event that passes the filter, or tells that its record has left it.
    Event(Arc<EncodedEvent>),
    /// A place to come back to: everything up to it was told or did not match. Also the sign of life.
    Checkpoint(EncodedEvent),
    /// Something changed about the node; for readers that asked for it.
    NodeChanged(EncodedEvent),
    /// The reader was too slow; the last item.
    Lagged(EncodedEvent),
    /// The stream cannot go on from the reader's cursor; it goes on with the oldest event that is held.
    Reset(EncodedEvent),
}

impl Item {
    /// The bytes to send.
    #[must_use]
    pub fn encoded(&self) -> &EncodedEvent {
        match self {
            Item::Event(event) => event,
            Item::Checkpoint(event) | Item::NodeChanged(event) | Item::Lagged(event) | Item::Reset(event) => event,
        }
    }
}

/// The next of the changes that the reader was not told.
fn next_node_change(
    (node_changes, delivered): &mut (watch::Receiver<NodeChangeCounts>, NodeChangeCounts),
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
    (delivered.claims != now.claims).then(|| {
        delivered.claims = now.claims;
        NodeChange::Claims
    })
}

async fn wait_for_node_change(node_changes: Option<&mut (watch::Receiver<NodeChangeCounts>, NodeChangeCounts)>) {
    if let Some((node_changes, _)) = node_changes
        && node_changes.changed().await.is_ok()
    {
        return;
    }
    pending().await
}

/// The stream cannot go on. The reader comes back with its cursor; an operator looks at the store.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum StreamError {
    /// The store could not be read.
    #[error("failed to read the event stream after position {at}: {source}")]
    Read {
        /// The last position that was told.
        at: Position,
        source: ReadError,
    },
    /// The source failed on a record, or gave events that do not follow: a fault of this program.
    #[error("internal error while reading the event stream after position {at}")]
    Internal {
        /// The last position that was told.
        at: Position,
    },
}

/// A filter with a place in the stream. It takes events only when asked, so a slow reader costs its own place and
/// nobody else's.
pub struct Subscription {
    shared: Arc<HubState>,
    /// Tells it apart from the others.
    id: u64,
    interest: Arc<Interest>,
    /// Told when something may concern the reader while it waits at the end of the stream.
    wake: Arc<Notify>,
    /// Everything up to here was told or did not match.
    at: Position,
    /// Events to tell next; all of them are after `at`.
    buffer: VecDeque<Arc<EncodedEvent>>,
    /// Nothing else up to here matches, once `held` is told.
    scanned_to: Position,
    /// Below this the ring may have older views than this reader has seen, on this connection or the one before.
    ring_from: Position,
    /// When the last item was given; a reader that is not slow asks for the next at once.
    yielded_at: Option<Instant>,
    checkpoint_at: Instant,
    /// Ends at that time. It is kept from wait to wait: a thousand subscribers would set a thousand timers for each event.
    checkpoint_timer: Option<Pin<Box<Sleep>>>,
    /// What the reader heard of items, if it wants to hear of each once.
    dedup: Option<ItemDeduplicator>,
    /// Whether what is held may end alerts that stand for others.
    needs_replacement_check: bool,
    /// Why the reader's cursor is of no use, until that is told.
    cursor_error: Option<CursorError>,
    /// What the reader has, until it is known what it has not heard.
    pending_frontier: Option<(BTreeMap<LogId, u64>, Position)>,
    /// Where what it has not heard is among what came before it.
    undelivered: UndeliveredRanges,
    /// What changes about the node, for a reader that wants to know, and what it was told last.
    node_changes: Option<(watch::Receiver<NodeChangeCounts>, NodeChangeCounts)>,
    /// Flash alerts that overtake the rest, for a reader that wants that.
    flash_priority: Option<out_of_order::FlashPriority>,
    /// A reader that stays away for longer is cut off.
    lag_after: Duration,
    is_finished: bool,
}

impl Subscription {
    pub(crate) fn new(
        shared: Arc<HubState>,
        id: u64,
        at: Position,
        cursor_error: Option<CursorError>,
        interest: Interest,
    ) -> Subscription {
        Subscription {
            flash_priority: None,
            lag_after: shared.config.lag_after,
            ring_from: shared.source.views_ahead_to(),
            shared,
            id,
            interest: Arc::new(interest),
            wake: Arc::default(),
            at,
            buffer: VecDeque::new(),
            scanned_to: at,
            yielded_at: None,
            // The first item is a checkpoint, so that a reader has a cursor before anything happens.
            checkpoint_at: Instant::now(),
            checkpoint_timer: None,
            dedup: None,
            needs_replacement_check: false,
            cursor_error,
            pending_frontier: None,
            undelivered: UndeliveredRanges::default(),
            node_changes: None,
            is_finished: false,
        }
    }

    /// The reader has so many entries of each log, and hears the others of those up to a position.
    pub(crate) fn with_frontier(mut self, heights: BTreeMap<LogId, u64>, to: Position) -> Subscription {
        self.pending_frontier = Some((heights, to));
        self
    }

    /// The reader also hears when the state of the node or the reach of its records has changed; what they are now it asks.
    #[must_use]
    pub fn with_node_changes(mut self) -> Subscription {
        self.node_changes = self.shared.source.node_changes().map(|mut node_changes| {
            let current = *node_changes.borrow_and_update();
            (node_changes, current)
        });
        self
    }

    /// Of the alerts that several members have about the same item, the reader hears the first, and of another only once
    /// it is graver.
    #[must_use]
    pub fn once_per_item(mut self) -> Subscription {
        self.dedup = Some(ItemDeduplicator::default());
        self
    }

    /// The reader may take as long as it needs: it holds no connection.
    pub fn without_lag_timeout(mut self) -> Subscription {
        self.lag_after = Duration::MAX;
        self
    }

    /// The next item; waits for it. `None` after the last one, or when the hub was closed.
    ///
    /// # Errors
    /// See [`StreamError`]; the subscription is over then.
    pub async fn next(&mut self) -> Result<Option<Item>, StreamError> {
        if self.check_lagged() {
            return Ok(Some(self.finish_lagged()));
        }
        self.resolve_frontier().await.inspect_err(|_| self.is_finished = true)?;
        while !self.is_finished {
            self.prioritize_flash().await;
            if self.needs_replacement_check {
                self.insert_replacements().await;
            }
            if let Some(item) = self.next_ready()? {
                return Ok(Some(item));
            }
            self.advance().await.inspect_err(|_| self.is_finished = true)?;
        }
        Ok(None)
    }

    /// The next item if it is there without waiting, for readers that send several at once.
    ///
    /// # Errors
    /// As [`Subscription::next`].
    pub fn try_next(&mut self) -> Result<Option<Item>, StreamError> {
        if self.is_finished || self.needs_replacement_check || self.pending_frontier.is_some() {
            Ok(None)
        } else {
            self.next_ready()
        }
    }

    /// Everything up to here was told or did not match.
    #[must_use]
    pub fn position(&self) -> Position {
        self.at
    }

    /// Whether an event that was read earlier must not go out any more, because its record was erased since.
    #[must_use]
    pub fn is_withdrawn(&self, event: &EncodedEvent) -> bool {
        // Who has left a filter is told so all the same: the erasure itself does not pass that filter.
        event.position() <= self.shared.source.stale_to()
            && !event.has_left()
            && event.visible_record().is_some_and(|record| self.is_removed(record))
    }

    /// Whether the node shows a record no longer.
    #[must_use]
    pub fn is_removed(&self, record: vatra_model::RecordId) -> bool {
        self.shared.source.is_removed(record)
    }

    /// Whether the reader stayed away too long from something that waits for it.
    fn check_lagged(&mut self) -> bool {
        let timed_out = self.yielded_at.take().is_some_and(|at| at.elapsed() > self.lag_after);
        timed_out && !self.is_finished && self.last() > self.at
    }

    fn finish_lagged(&mut self) -> Item {
        self.is_finished = true;
        self.shared.lagged_count.fetch_add(1, Ordering::Relaxed);
        Item::Lagged(self.encode(LocalEvent::Lagged { from: self.at, to: self.last() }))
    }

    /// What can be told at once.
    fn next_ready(&mut self) -> Result<Option<Item>, StreamError> {
        let now = Instant::now();
        while self.buffer.front().is_some_and(|event| self.is_withdrawn(event)) {
            self.buffer.pop_front();
        }
        let item = if let Some(event) = self.buffer.pop_front() {
            self.at = event.position();
            Item::Event(event)
        } else {
            self.at = self.at.max(self.scanned_to);
            let pruned_to = self.shared.source.pruned_to();
            if self.at < pruned_to || self.cursor_error.is_some() {
                let reason = match self.cursor_error.take() {
                    Some(error) => error.to_string(),
                    None => format!("events after position {} are no longer retained", self.at),
                };
                self.at = self.at.max(pruned_to);
                self.scanned_to = self.at;
                Item::Reset(self.encode(LocalEvent::Reset { to: self.at, reason }))
            } else if now >= self.checkpoint_at {
                Item::Checkpoint(self.encode(LocalEvent::Checkpoint { at: self.at }))
            } else if let Some(changed) = self.node_changes.as_mut().and_then(next_node_change) {
                // It says nothing of the stream, so the next checkpoint stays due when it is.
                self.yielded_at = Some(now);
                return Ok(Some(Item::NodeChanged(
                    self.encode(LocalEvent::NodeChanged { at: self.at, change: changed }),
                )));
            } else {
                return Ok(None);
            }
        };
        if !matches!(item, Item::Event(_)) {
            self.checkpoint_at = now + self.shared.config.checkpoint_every;
            self.checkpoint_timer = None;
        }
        self.yielded_at = Some(now);
        Ok(Some(item))
    }

    /// Looks further along the stream, or waits for it to grow or for a checkpoint to be due.
    async fn advance(&mut self) -> Result<(), StreamError> {
        let ring_read = {
            let mut window = self.shared.window();
            if window.is_closed {
                self.is_finished = true;
                return Ok(());
            }
            let ring_read = window.ring.after(self.at, TAKE_EVENTS);
            if matches!(ring_read, RingRead::UpToDate) {
                window.idle.add(self.id, &self.interest, self.at, &self.wake);
            }
            ring_read
        };
        match ring_read {
            RingRead::Events(events, end) if self.at >= self.ring_from => {
                self.buffer_events(events, end);
                Ok(())
            }
            RingRead::Events(..) | RingRead::TooOld => self.read_store().await,
            RingRead::UpToDate => {
                let checkpoint = self.checkpoint_timer.get_or_insert_with(|| Box::pin(sleep_until(self.checkpoint_at)));
                tokio::select! {
                    biased;
                    () = self.wake.notified() => {}
                    () = checkpoint => {}
                    () = wait_for_node_change(self.node_changes.as_mut()) => {}
                }
                let skipped_to = self.shared.window().idle.remove(self.id);
                self.scanned_to = self.scanned_to.max(skipped_to.unwrap_or(self.at));
                Ok(())
            }
        }
    }

    /// Looks once through what is stored for what the reader has not heard.
    async fn resolve_frontier(&mut self) -> Result<(), StreamError> {
        let Some((heights, to)) = self.pending_frontier.take() else { return Ok(()) };
        let (at, shared) = (self.at, Arc::clone(&self.shared));
        match tokio::task::spawn_blocking(move || shared.source.undelivered_ranges(&heights, to)).await {
            Ok(Ok(ranges)) => {
                self.undelivered = UndeliveredRanges::new(ranges, to);
                self.at = self.undelivered.skip_from(at);
                self.scanned_to = self.at;
                Ok(())
            }
            Ok(Err(source)) => Err(StreamError::Read { at, source }),
            Err(_) => Err(StreamError::Internal { at }),
        }
    }

    async fn read_store(&mut self) -> Result<(), StreamError> {
        let at = self.at;
        let shared = Arc::clone(&self.shared);
        // The semaphore is never closed; were it, reading without a turn would only be less fair.
        let permit = self.shared.catch_up.acquire().await.ok();
        let read = tokio::task::spawn_blocking(move || {
            let batch = shared.source.events_after(at, READ_POSITIONS)?;
            let follows = batch.follows(at);
            let store = shared.store;
            let events: Vec<_> = batch.events.iter().map(|event| Arc::new(EncodedEvent::new(event, store))).collect();
            Ok(follows.then_some((events, batch.end)))
        });
        let read = read.await;
        self.ring_from = self.shared.source.views_ahead_to();
        drop(permit);
        match read {
            Ok(Ok(Some((events, end)))) => {
                self.buffer_events(events, end);
                Ok(())
            }
            Ok(Err(source)) => {
                self.shared.read_failed_count.fetch_add(1, Ordering::Relaxed);
                Err(StreamError::Read { at, source })
            }
            Ok(Ok(None)) | Err(_) => Err(StreamError::Internal { at }),
        }
    }

    /// Takes what passes of a stretch up to `end`.
    fn buffer_events(&mut self, events: Vec<Arc<EncodedEvent>>, end: Position) {
        debug_assert!(self.buffer.is_empty(), "the buffer must be drained before it is refilled");
        self.scanned_to = self.undelivered.skip_from(end);
        self.needs_replacement_check = self.dedup.is_some();
        let mut bytes = 0;
        for event in events {
            if !self.undelivered.contains(event.position()) || self.was_delivered_early(event.position()) {
                continue;
            }
            let Some(event) = self.interest.select(event) else { continue };
            if self.dedup.as_mut().is_some_and(|items| !items.should_deliver(event.summary(), event.has_left())) {
                continue;
            }
            bytes += event.bytes();
            if bytes > BUFFER_BYTES_MAX && !self.buffer.is_empty() {
                self.scanned_to = self.buffer.back().map_or(self.at, |last| last.position());
                return;
            }
            self.buffer.push_back(event);
        }
    }

    /// Where the one alert that stood for an item has ended and another member's is in force, puts that one before the
    /// ending: a board must not go dark. It has the cursor before the ending's, so that neither is lost between the two.
    async fn insert_replacements(&mut self) {
        let mut index = 0;
        while let (Some(event), Some(dedup)) = (self.buffer.get(index), &mut self.dedup) {
            let item = event.summary().and_then(|summary| summary.item).filter(|item| dedup.has_ended(item));
            if let Some(item) = item {
                let (shared, at) = (Arc::clone(&self.shared), Position(event.position().0.saturating_sub(1)));
                let read = tokio::task::spawn_blocking(move || {
                    let events = shared.source.active_alerts(item, at)?;
                    Ok::<_, ReadError>(
                        events.iter().map(|event| Arc::new(EncodedEvent::new(event, shared.store))).collect(),
                    )
                });
                // What cannot be read now is told with its next change.
                let others: Vec<Arc<EncodedEvent>> = read.await.ok().and_then(Result::ok).unwrap_or_default();
                let next = others.into_iter().find_map(|event| self.interest.select(event));
                if let Some(next) = next.filter(|next| dedup.should_deliver(next.summary(), false)) {
                    self.buffer.insert(index, next);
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
        event.encode(self.shared.store, self.shared.node, now())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.shared.unsubscribe(self.id);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("at", &self.at).field("interest", &self.interest).finish_non_exhaustive()
    }
}

fn now() -> WallMs {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
