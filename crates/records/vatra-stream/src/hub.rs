//! Fan-out of the store's events to subscribers: admission control, the shared ring buffer, and the feeder task that
//! fills it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep_until};
use vatra_protocol::{Class, Position};
use vatra_schema::enums::Tlp;

use crate::backlog::Backlog;
use crate::cursor::{Cursor, CursorError, History, KeyTag, ResumePoint, StoreId};
use crate::event::{EncodedEvent, Origin, StoredEvent};
use crate::filter::Filter;
use crate::idle::IdleSubscribers;
use crate::interest::Interest;
use crate::position_set::PositionSet;
use crate::provider::{EventBatch, EventProvider, Frontier};
use crate::ring::Ring;
use crate::subscription::{Start, Subscription};

/// Maximum number of positions that the feeder reads in one batch.
const FEED_POSITIONS: usize = 256;
/// Maximum backlog, in positions, that the feeder reads on its own task. Larger backlogs use the blocking thread pool.
const FEED_INLINE_POSITIONS: u64 = 8;
/// Number of subscribers that the feeder wakes before it yields to other tasks.
const WAKE_BATCH_SIZE: usize = 16;
/// Number of subscribers from which wake-ups are batched. Each costs a write to a socket, however many events it covers.
const BATCHED_SUBSCRIBERS_MIN: usize = 200;

/// Minimum interval between batched wake-ups. A flash alert never waits for it.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of subscribers that read from the store concurrently to catch up.
const CATCH_UP_READERS_MAX: usize = 4;

/// Limits and timeouts of a [`Hub`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubConfig {
    /// Maximum number of concurrent subscribers; further ones are rejected. Can be changed at run time with
    /// [`Hub::set_subscribers_max`].
    pub subscribers_max: usize,
    /// Time after which a subscriber that has not requested its next item is disconnected, if events are pending. A low
    /// value disconnects subscribers on poor links; a high value retains dead ones.
    pub lag_after: Duration,
    /// Interval between checkpoints, which are sent regardless of the filter. A low value wastes bandwidth on idle
    /// streams; a high value lets an idle subscriber's cursor fall behind.
    pub checkpoint_every: Duration,
    /// Maximum number of encoded events in the ring buffer.
    pub ring_events_max: usize,
    /// Maximum total size of the encoded events in the ring buffer, in bytes.
    pub ring_bytes_max: usize,
}

impl Default for HubConfig {
    fn default() -> HubConfig {
        HubConfig {
            subscribers_max: 4096,
            lag_after: Duration::from_secs(30),
            checkpoint_every: Duration::from_secs(5),
            ring_events_max: 4096,
            ring_bytes_max: 8 * 1024 * 1024,
        }
    }
}

/// Error returned when the hub rejects a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SubscribeError {
    /// The subscriber limit has been reached. Retry later or on another node.
    #[error("the limit of {max} concurrent subscribers has been reached")]
    Full {
        /// Maximum number of concurrent subscribers.
        max: usize,
    },
}

/// Statistics of a [`Hub`]. Counters are cumulative since the hub was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// Current number of subscribers.
    pub subscribers: usize,
    /// Number of subscribers disconnected for being too slow.
    pub lagged_count: u64,
    /// Number of subscriptions rejected because of the subscriber limit.
    pub rejected_count: u64,
    /// Number of failed store reads.
    pub read_failed_count: u64,
}

/// Distributes the store's events to subscribers.
///
/// Clones are handles to the same hub. Dropping the last handle ends all subscriptions.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<HubState>,
    _close_guard: Arc<CloseGuard>,
}

/// Guard that closes the hub when the last [`Hub`] handle is dropped.
struct CloseGuard {
    shared: Arc<HubState>,
}

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// The most recent events and the subscribers that are waiting for more. They share one lock, so that a subscriber
/// cannot miss a wake-up.
pub(crate) struct Window {
    pub(crate) ring: Ring,
    pub(crate) idle: IdleSubscribers,
    pub(crate) is_closed: bool,
}

pub(crate) struct HubState {
    pub(crate) provider: Arc<dyn EventProvider>,
    pub(crate) store: StoreId,
    pub(crate) node: Origin,
    pub(crate) config: HubConfig,
    pub(crate) catch_up: Semaphore,
    /// The queue before `catch_up` for subscribers with a reduced buffer, so that thousands of them delay no others.
    pub(crate) limited_catch_up: Semaphore,
    window: Mutex<Window>,
    /// Wakes the feeder when a subscriber joins or the hub closes.
    wake_feeder: Notify,
    /// Wakes the subscribers that wait for an acknowledgement when the hub closes.
    pub(crate) closed: Notify,
    next_subscriber_id: AtomicU64,
    subscribers: AtomicUsize,
    subscribers_max: AtomicUsize,
    pub(crate) lagged_count: AtomicU64,
    rejected_count: AtomicU64,
    pub(crate) read_failed_count: AtomicU64,
}

impl Hub {
    /// Creates a hub over `provider` and spawns its feeder task. `node` is the CloudEvents source of control events.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn start(provider: Arc<dyn EventProvider>, node: Origin, config: HubConfig) -> Hub {
        let durable = provider.durable();
        let last = *durable.borrow();
        let shared = Arc::new(HubState {
            store: provider.store_id(),
            provider,
            node,
            config,
            catch_up: Semaphore::new(CATCH_UP_READERS_MAX),
            limited_catch_up: Semaphore::new(CATCH_UP_READERS_MAX / 2),
            window: Mutex::new(Window {
                ring: Ring::new(last, config.ring_events_max, config.ring_bytes_max),
                idle: IdleSubscribers::default(),
                is_closed: false,
            }),
            wake_feeder: Notify::new(),
            closed: Notify::new(),
            next_subscriber_id: AtomicU64::new(0),
            subscribers: AtomicUsize::new(0),
            subscribers_max: AtomicUsize::new(config.subscribers_max),
            lagged_count: AtomicU64::new(0),
            rejected_count: AtomicU64::new(0),
            read_failed_count: AtomicU64::new(0),
        });
        tokio::spawn(feed(Arc::clone(&shared), durable));

        Hub {
            _close_guard: Arc::new(CloseGuard {
                shared: Arc::clone(&shared),
            }),
            shared,
        }
    }

    /// Ends all subscriptions. Subscribers can resume later from their cursors.
    pub fn close(&self) {
        self.shared.close();
    }

    /// Opens a subscription. Records whose TLP label is more restrictive than `clearance` are not delivered.
    ///
    /// An unusable cursor is not an error: the subscription starts with an [`Item::Reset`](crate::Item::Reset).
    ///
    /// # Errors
    /// Returns [`SubscribeError::Full`] if the subscriber limit has been reached.
    pub fn subscribe(
        &self,
        start: &Start,
        filter: Filter,
        clearance: Tlp,
    ) -> Result<Subscription, SubscribeError> {
        let max = self.subscribers_max();
        let admitted =
            self.shared
                .subscribers
                .try_update(Ordering::AcqRel, Ordering::Acquire, |count| {
                    (count < max).then_some(count + 1)
                });
        if admitted.is_err() {
            self.shared.rejected_count.fetch_add(1, Ordering::Relaxed);
            return Err(SubscribeError::Full { max });
        }

        let subscription = self.open(start, filter, clearance);
        if *start == Start::Beginning {
            return Ok(subscription.without_past_departures());
        }
        Ok(subscription)
    }

    /// Like [`Hub::subscribe`], but exempt from the subscriber limit, so that clients cannot keep a sink from running.
    /// The caller must bound the number of such subscriptions.
    #[must_use]
    pub fn subscribe_sink(&self, start: &Start, filter: Filter, clearance: Tlp) -> Subscription {
        self.shared.subscribers.fetch_add(1, Ordering::AcqRel);
        self.open(start, filter, clearance)
    }

    /// Opens a subscription for a subscriber that has already been counted.
    fn open(&self, start: &Start, filter: Filter, clearance: Tlp) -> Subscription {
        let last = *self.shared.provider.durable().borrow();
        let oldest = PositionSet::up_to(self.shared.provider.pruned_to());
        let resumed = match start {
            Start::Beginning | Start::After(ResumePoint::Portable(_)) | Start::Beyond(_) => {
                Ok(oldest.clone())
            }
            Start::Now => Ok(PositionSet::up_to(last)),
            Start::After(ResumePoint::Cursor(cursor)) => self
                .check(cursor)
                .map(|()| PositionSet::up_to(cursor.position)),
            Start::Saved(saved) => self.check(&saved.cursor).map(|()| saved.done.clone()),
            Start::InvalidCursor(error) => Err(error.clone()),
        };
        let (done, cursor_error) = match resumed {
            Ok(done) => (done, None),
            Err(error) => (oldest, Some(error)),
        };

        // The feeder does not read while there are no subscribers, so wake it.
        self.shared.wake_feeder.notify_one();
        let id = self
            .shared
            .next_subscriber_id
            .fetch_add(1, Ordering::Relaxed);
        let is_reset = cursor_error.is_some();
        let subscription = Subscription::new(
            Arc::clone(&self.shared),
            id,
            done,
            cursor_error,
            Interest { filter, clearance },
        );

        match start {
            Start::After(ResumePoint::Portable(parts)) => {
                let frontier = Frontier {
                    parts: parts.clone(),
                    expired_to: None,
                };
                subscription.with_frontier(frontier, last)
            }
            Start::Beyond(frontier) => subscription.with_frontier(frontier.clone(), last),
            _ if is_reset => subscription.after_failover(),
            _ => subscription,
        }
    }

    /// Returns the cursor that covers the stream up to `position`.
    #[must_use]
    pub fn cursor(&self, position: Position) -> Cursor {
        self.shared.cursor(position)
    }

    /// Checks that a stream can resume from `cursor`. This may take one short read of the store.
    ///
    /// # Errors
    /// Fails if the cursor belongs to another store, to no history, or to one that this store has discarded.
    pub fn check(&self, cursor: &Cursor) -> Result<(), CursorError> {
        let provider = &self.shared.provider;

        // A read of the store can show a commit shortly before it is announced as durable.
        let last = self.last_position().max(provider.last_commit().end);
        cursor.resolve(self.shared.store, last)?;

        match cursor.history {
            Some(history) if provider.has_commit(history.commit) => Ok(()),
            Some(_) => Err(CursorError::DiscardedHistory),
            None => Err(CursorError::NoHistory),
        }
    }

    /// Returns whether this node has issued `cursor` in a history that it no longer has.
    #[must_use]
    pub fn has_discarded(&self, cursor: &Cursor) -> bool {
        let node = KeyTag::of(&self.shared.node.node.0);
        let is_own = cursor.history.is_some_and(|it| it.node == node);
        is_own && self.check(cursor).is_err()
    }

    /// Starts to watch the urgent events that wait for one consumer.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        Backlog::new(Arc::clone(&self.shared.provider))
    }

    /// Returns the maximum number of concurrent subscribers.
    #[must_use]
    pub fn subscribers_max(&self) -> usize {
        self.shared.subscribers_max.load(Ordering::Relaxed)
    }

    /// Sets the maximum number of concurrent subscribers. Existing subscriptions are not affected.
    pub fn set_subscribers_max(&self, max: usize) {
        self.shared.subscribers_max.store(max, Ordering::Relaxed);
    }

    /// Returns the ID of the store to which this hub's cursors refer.
    #[must_use]
    pub fn store_id(&self) -> StoreId {
        self.shared.store
    }

    /// Returns the last durable position.
    #[must_use]
    pub fn last_position(&self) -> Position {
        *self.shared.provider.durable().borrow()
    }

    /// Returns the current statistics.
    #[must_use]
    pub fn stats(&self) -> HubStats {
        HubStats {
            subscribers: self.shared.subscribers.load(Ordering::Acquire),
            lagged_count: self.shared.lagged_count.load(Ordering::Relaxed),
            rejected_count: self.shared.rejected_count.load(Ordering::Relaxed),
            read_failed_count: self.shared.read_failed_count.load(Ordering::Relaxed),
        }
    }
}

impl HubState {
    pub(crate) fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }

    pub(crate) fn cursor(&self, position: Position) -> Cursor {
        let history = History {
            node: KeyTag::of(&self.node.node.0),
            commit: self.provider.last_commit(),
        };
        Cursor {
            history: Some(history),
            ..Cursor::bare(self.store, position)
        }
    }

    /// Encodes an event that is delivered in stream order. See [`EncodedEvent::with_cursor`] for `replay`.
    pub(crate) fn encode(&self, event: &StoredEvent, replay: u64) -> EncodedEvent {
        EncodedEvent::with_cursor(event, self.cursor(event.position), replay)
    }

    pub(crate) fn unsubscribe(&self, id: u64) {
        self.window().idle.remove(id);
        self.subscribers.fetch_sub(1, Ordering::AcqRel);
    }

    /// Fills the ring buffer from the store up to position `last`.
    async fn catch_up_to(self: &Arc<HubState>, last: Position, wake_ups: &mut WakeUps) {
        loop {
            let at = {
                let mut window = self.window();
                let end = window.ring.end();
                // Subscribers read stale positions from the store.
                window.ring.evict_to(self.provider.stale_to());
                if window.ring.end() > end {
                    window.idle.wake_all();
                }
                window.ring.end()
            };
            if at >= last {
                return;
            }

            let missing = last.0 - at.0;
            let window = self.config.ring_events_max.max(FEED_POSITIONS) as u64;
            if missing > window {
                // The ring cannot fit the whole backlog, so skip ahead. Subscribers that are further behind read from
                // the store.
                self.restart_ring_at(Position(last.0 - window));
                continue;
            }

            match self.read(at, missing).await {
                Some(batch) => {
                    let encoded: Vec<_> = batch
                        .events
                        .iter()
                        .map(|event| self.encode(event, 0))
                        .collect();
                    self.append(at, encoded, batch.end, wake_ups);
                    wake_ups.send_if_due().await;
                }
                // Skip the unreadable range. Each subscriber then reads it from the store and gets the error, instead
                // of waiting indefinitely.
                None => {
                    self.read_failed_count.fetch_add(1, Ordering::Relaxed);
                    return self.restart_ring_at(last);
                }
            }
        }
    }

    /// Reads the next batch after `at`. Returns `None` if the provider fails, panics, or returns a batch that is out of
    /// order or does not advance.
    async fn read(&self, at: Position, missing: u64) -> Option<EventBatch> {
        let provider = Arc::clone(&self.provider);
        let read = move || {
            // A panic while projecting one record must not stop the feeder for all subscribers.
            let batch = catch_unwind(AssertUnwindSafe(|| {
                provider.events_after(at, FEED_POSITIONS)
            }));
            batch.ok()?.ok().filter(|batch| batch.follows(at))
        };
        if missing <= FEED_INLINE_POSITIONS {
            read()
        } else {
            tokio::task::spawn_blocking(read).await.ok()?
        }
    }

    /// Appends events to the ring, and schedules a wake-up for the idle subscribers that they may match.
    fn append(
        &self,
        at: Position,
        events: Vec<EncodedEvent>,
        end: Position,
        wake_ups: &mut WakeUps,
    ) {
        if events
            .iter()
            .any(|event| event.class() == Some(Class::Flash))
        {
            wake_ups.due = Instant::now();
        }

        let mut window = self.window();
        wake_ups
            .pending
            .extend(window.idle.advance(at, &events, end));
        window.ring.append(events, end);
    }

    fn restart_ring_at(&self, at: Position) {
        let mut window = self.window();
        window.ring.restart(at);
        window.idle.wake_all();
    }

    fn close(&self) {
        let mut window = self.window();
        window.is_closed = true;
        window.idle.wake_all();
        drop(window);
        self.wake_feeder.notify_one();
        self.closed.notify_waiters();
    }
}

/// The idle subscribers that have new events.
struct WakeUps {
    pending: Vec<Arc<Notify>>,
    due: Instant,
}

impl WakeUps {
    /// Yields between batches, so that other tasks can run, such as the one that responds to the publisher.
    async fn send_if_due(&mut self) {
        if Instant::now() < self.due {
            return;
        }
        if self.pending.len() >= BATCHED_SUBSCRIBERS_MIN {
            self.due = Instant::now() + BATCH_INTERVAL;
        }

        for batch in std::mem::take(&mut self.pending).chunks(WAKE_BATCH_SIZE) {
            for wake in batch {
                wake.notify_one();
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Runs the feeder task, which keeps the ring up to date with the store while there are subscribers.
async fn feed(shared: Arc<HubState>, mut durable: watch::Receiver<Position>) {
    let mut wake_ups = WakeUps {
        pending: Vec::new(),
        due: Instant::now(),
    };
    while !shared.window().is_closed {
        let last = *durable.borrow_and_update();
        if shared.subscribers.load(Ordering::Acquire) > 0 {
            shared.catch_up_to(last, &mut wake_ups).await;
        } else if shared.window().ring.end() < last {
            // Otherwise, the next subscriber would make the feeder read a whole ring of events, whatever its filter.
            shared.restart_ring_at(last);
        }
        tokio::select! {
            changed = durable.changed() => if changed.is_err() { return shared.close() },
            () = shared.wake_feeder.notified() => {}
            () = sleep_until(wake_ups.due), if !wake_ups.pending.is_empty() => wake_ups.send_if_due().await,
        }
    }
}
