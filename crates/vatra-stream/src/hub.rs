//! The meeting point of the store's events and the subscribers: admission, the ring, and its feeder.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{Notify, Semaphore, watch};
use vatra_model::Position;
use vatra_model::schema::enums::Tlp;

use crate::cursor::{ResumePoint, StoreId};
use crate::event::{EncodedEvent, Origin};
use crate::filter::Filter;
use crate::idle::IdleSubscribers;
use crate::interest::Interest;
use crate::ring::Ring;
use crate::source::{EventBatch, EventSource};
use crate::subscription::{Start, Subscription};

/// Positions that the feeder reads at once.
const FEED_POSITIONS: usize = 256;
/// A stretch this short is read where the feeder runs; a longer one where blocking is allowed.
const FEED_INLINE_POSITIONS: u64 = 8;
/// Subscribers that are woken before others have a turn.
const WAKE_BATCH_SIZE: usize = 16;
/// Subscribers that may read the store at the same time to catch up.
const CATCH_UP_READERS_MAX: usize = 4;

/// Bounds of a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubConfig {
    /// Most subscribers at a time; one more is refused. [`Hub::set_subscribers_max`] changes it.
    pub subscribers_max: usize,
    /// A subscriber that does not come for its next item this long, while there is one, is cut off. Too low cuts
    /// off readers on a bad line, too high keeps dead ones.
    pub lag_after: Duration,
    /// How often a subscriber gets a checkpoint at least, whatever its filter passes. Too low wastes bytes on
    /// idle streams, too high lets an idle subscriber's cursor grow old.
    pub checkpoint_every: Duration,
    /// Most events that are kept encoded.
    pub ring_events_max: usize,
    /// Most bytes of events that are kept encoded.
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

/// A subscription was refused. Nothing was opened.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SubscribeError {
    /// There is no room; retry later or at another node.
    #[error("the limit of {max} concurrent subscribers has been reached")]
    Full {
        /// The number of places.
        max: usize,
    },
}

/// Counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// Subscribers at the moment.
    pub subscribers: usize,
    /// Subscribers that were cut off because they were too slow.
    pub lagged_count: u64,
    /// Subscriptions refused for lack of room.
    pub rejected_count: u64,
    /// Reads of the store that failed.
    pub read_failed_count: u64,
}

/// Hands the store's events to subscribers. Clones are the same hub; its subscriptions end with the last of them.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<HubState>,
    _close_guard: Arc<CloseGuard>,
}

/// Lives as long as the handles of a hub.
struct CloseGuard {
    shared: Arc<HubState>,
}

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// The end of the stream, and who waits there.
pub(crate) struct Window {
    pub(crate) ring: Ring,
    pub(crate) idle: IdleSubscribers,
    pub(crate) is_closed: bool,
}

pub(crate) struct HubState {
    pub(crate) source: Arc<dyn EventSource>,
    pub(crate) store: StoreId,
    pub(crate) node: Origin,
    pub(crate) config: HubConfig,
    pub(crate) catch_up: Semaphore,
    window: Mutex<Window>,
    wake_feeder: Notify,
    next_subscriber_id: AtomicU64,
    subscribers: AtomicUsize,
    subscribers_max: AtomicUsize,
    pub(crate) lagged_count: AtomicU64,
    rejected_count: AtomicU64,
    pub(crate) read_failed_count: AtomicU64,
}

impl Hub {
    /// A hub over a source, told by this node. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(source: Arc<dyn EventSource>, node: Origin, config: HubConfig) -> Hub {
        let durable = source.durable();
        let last = *durable.borrow();
        let shared = Arc::new(HubState {
            store: source.store_id(),
            source,
            node,
            config,
            catch_up: Semaphore::new(CATCH_UP_READERS_MAX),
            window: Mutex::new(Window {
                ring: Ring::new(last, config.ring_events_max, config.ring_bytes_max),
                idle: IdleSubscribers::default(),
                is_closed: false,
            }),
            wake_feeder: Notify::new(),
            next_subscriber_id: AtomicU64::new(0),
            subscribers: AtomicUsize::new(0),
            subscribers_max: AtomicUsize::new(config.subscribers_max),
            lagged_count: AtomicU64::new(0),
            rejected_count: AtomicU64::new(0),
            read_failed_count: AtomicU64::new(0),
        });
        tokio::spawn(feed(Arc::clone(&shared), durable));
        Hub { _close_guard: Arc::new(CloseGuard { shared: Arc::clone(&shared) }), shared }
    }

    /// Ends all subscriptions; their readers come back with their cursors.
    pub fn close(&self) {
        self.shared.close();
    }

    /// Opens a subscription for a reader with this clearance: records with a stricter label do not pass.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub fn subscribe(&self, start: &Start, filter: Filter, clearance: Tlp) -> Result<Subscription, SubscribeError> {
        let last = *self.shared.source.durable().borrow();
        let oldest = self.shared.source.pruned_to();
        let (at, cursor_error) = match start {
            Start::Beginning | Start::After(ResumePoint::Portable(_)) => (oldest, None),
            Start::Now => (last, None),
            Start::After(ResumePoint::Cursor(cursor)) => match cursor.resolve(self.shared.store, last) {
                Ok(at) => (at, None),
                Err(error) => (oldest, Some(error)),
            },
            Start::InvalidCursor(error) => (oldest, Some(error.clone())),
        };
        let max = self.subscribers_max();
        let admitted = self
            .shared
            .subscribers
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |count| (count < max).then_some(count + 1));
        if admitted.is_err() {
            self.shared.rejected_count.fetch_add(1, Ordering::Relaxed);
            return Err(SubscribeError::Full { max });
        }
        // From the first subscriber on the feeder has work.
        self.shared.wake_feeder.notify_one();
        let id = self.shared.next_subscriber_id.fetch_add(1, Ordering::Relaxed);
        let subscription =
            Subscription::new(Arc::clone(&self.shared), id, at, cursor_error, Interest { filter, clearance });
        Ok(match start {
            Start::After(ResumePoint::Portable(heights)) => subscription.with_frontier(heights.clone(), last),
            _ => subscription,
        })
    }

    /// Most subscribers at a time.
    #[must_use]
    pub fn subscribers_max(&self) -> usize {
        self.shared.subscribers_max.load(Ordering::Relaxed)
    }

    /// Takes so many subscribers at a time from now on; those that are there stay.
    pub fn set_subscribers_max(&self, max: usize) {
        self.shared.subscribers_max.store(max, Ordering::Relaxed);
    }

    /// The store whose positions the cursors are.
    #[must_use]
    pub fn store_id(&self) -> StoreId {
        self.shared.store
    }

    /// The last durable position.
    #[must_use]
    pub fn last_position(&self) -> Position {
        *self.shared.source.durable().borrow()
    }

    /// Counts since the start.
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
        // Whoever panicked with the lock held did so before or after a whole append.
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn unsubscribe(&self, id: u64) {
        self.window().idle.remove(id);
        self.subscribers.fetch_sub(1, Ordering::AcqRel);
    }

    /// Follows the store up to `last`.
    async fn catch_up_to(self: &Arc<HubState>, last: Position) {
        loop {
            let at = {
                let mut window = self.window();
                let end = window.ring.end();
                window.ring.evict_to(self.source.stale_to());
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
                // Whoever is behind reads the store by itself; the window begins where it is useful.
                self.restart_ring_at(Position(last.0 - window));
                continue;
            }
            match self.read(at, missing).await {
                Some(batch) => {
                    let encoded: Vec<_> =
                        batch.events.iter().map(|event| EncodedEvent::new(event, self.store)).collect();
                    self.append(at, encoded, batch.end).await;
                }
                // Subscribers read by themselves, fail, and come back: nobody waits in silence.
                None => {
                    self.read_failed_count.fetch_add(1, Ordering::Relaxed);
                    return self.restart_ring_at(last);
                }
            }
        }
    }

    /// Reads on from a position; `None` when the source fails, panics or does not advance in order.
    async fn read(&self, at: Position, missing: u64) -> Option<EventBatch> {
        let source = Arc::clone(&self.source);
        let read = move || {
            // A panic while one record is projected must not end the feeder for all.
            let batch = catch_unwind(AssertUnwindSafe(|| source.events_after(at, FEED_POSITIONS)));
            batch.ok()?.ok().filter(|batch| batch.follows(at))
        };
        if missing <= FEED_INLINE_POSITIONS { read() } else { tokio::task::spawn_blocking(read).await.ok()? }
    }

    /// Adds events to the ring and wakes whom they may concern, some at a time: what else the runtime has to do, such as
    /// answering whoever published, has its turn in between.
    async fn append(&self, at: Position, events: Vec<EncodedEvent>, end: Position) {
        let woken = {
            let mut window = self.window();
            let woken = window.idle.advance(at, &events, end);
            window.ring.append(events, end);
            woken
        };
        for batch in woken.chunks(WAKE_BATCH_SIZE) {
            batch.iter().for_each(|wake| wake.notify_one());
            tokio::task::yield_now().await;
        }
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
    }
}

/// Keeps the ring at the end of the store while anybody listens.
async fn feed(shared: Arc<HubState>, mut durable: watch::Receiver<Position>) {
    while !shared.window().is_closed {
        let last = *durable.borrow_and_update();
        if shared.subscribers.load(Ordering::Acquire) > 0 {
            shared.catch_up_to(last).await;
        }
        tokio::select! {
            changed = durable.changed() => if changed.is_err() { return shared.close() },
            () = shared.wake_feeder.notified() => {}
        }
    }
}
