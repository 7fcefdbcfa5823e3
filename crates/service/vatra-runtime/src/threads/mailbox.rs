//! The driver's mailbox: a bounded multi-producer, single-consumer priority queue, with round-robin scheduling between
//! producers within each priority.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;
use vatra_protocol::NodeKey;

/// Priority of a mailbox item. Lower values are received first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Link events, hellos, beacons, requests and queries.
    Control = 0,
    /// Entries and local changes of the classes from `flash` to `priority`.
    Urgent = 1,
    /// Local changes of the other classes.
    Local = 2,
    /// All other work: entries of the other classes, catch-up and bulk imports.
    Bulk = 3,
}

const QUEUES: usize = 4;
/// Maximum number of items per queue. Blocking senders wait for capacity.
const QUEUE_ITEMS_MAX: usize = 4096;
/// Maximum number of bytes per queue. An empty queue accepts one item of any size.
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// Maximum number of queued import groups, in addition to the limits above. This far exceeds the number that the API
/// allows in flight.
const IMPORT_ITEMS_MAX: usize = 512;

/// The party to which an item is attributed. Producers are served round-robin, so a busy producer delays only itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer(NodeKey);

impl Producer {
    /// This node's local clients.
    pub const LOCAL: Producer = Producer(NodeKey([0; 32]));

    /// Groups of alerts that local clients import. They have separate capacity.
    pub const IMPORTS: Producer = Producer(NodeKey([0xff; 32]));

    /// Returns the producer for a peer or for the origin of entries.
    pub(crate) fn of(node: NodeKey) -> Producer {
        Producer(node)
    }
}

/// The scheduling cost of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight {
    /// Number of changes in the item, counted against the limit of a round.
    pub changes: usize,
    /// Memory that the item occupies while it is queued.
    pub bytes: usize,
    /// The producer that is charged for the item.
    pub producer: Producer,
}

impl Weight {
    /// The weight of a local item of negligible size.
    pub const SMALL: Weight = Weight::small(Producer::LOCAL);

    /// Returns the weight of an item of negligible size from `producer`.
    pub const fn small(producer: Producer) -> Weight {
        Weight {
            changes: 1,
            bytes: 0,
            producer,
        }
    }
}

/// A priority queue with a single consumer. Each queue is bounded in items and bytes, and each receive is bounded in
/// changes.
pub struct Mailbox<T> {
    state: Mutex<State<T>>,
    not_empty: Condvar,
    /// Like `not_empty`, for a consumer that is a task.
    wake_task: Notify,
    not_full: Condvar,
}

struct State<T> {
    queues: [Queue<T>; QUEUES],
    is_closed: bool,
    /// Number of senders that are waiting for capacity. Tracking this avoids a system call when there are none.
    senders: usize,
    /// Whether the consumer is waiting and has not been notified yet.
    is_reader_asleep: bool,
}

/// The items of one urgency.
struct Queue<T> {
    producers: BTreeMap<Producer, ProducerQueue<T>>,
    /// Round-robin order of the producers that have queued items.
    turns: VecDeque<Producer>,
    /// Whether imports skipped their last turn.
    have_imports_yielded: bool,
    items: usize,
    bytes: usize,
}

struct ProducerQueue<T> {
    items: VecDeque<(Weight, T)>,
    bytes: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Queue {
            producers: BTreeMap::new(),
            turns: VecDeque::new(),
            have_imports_yielded: false,
            items: 0,
            bytes: 0,
        }
    }
}

impl<T> Queue<T> {
    fn push(&mut self, weight: Weight, item: T) {
        let queue = self.producers.entry(weight.producer).or_insert_with(|| {
            self.turns.push_back(weight.producer);
            ProducerQueue {
                items: VecDeque::new(),
                bytes: 0,
            }
        });
        queue.items.push_back((weight, item));
        queue.bytes += weight.bytes;
        self.bytes += weight.bytes;
        self.items += 1;
    }

    fn pop(&mut self) -> Option<(Weight, T)> {
        // Imports skip every second turn. Their clients can wait, whereas pushes keep arriving and would have to be
        // dropped.
        if self.turns.front() == Some(&Producer::IMPORTS) {
            self.have_imports_yielded = !self.have_imports_yielded;
            self.turns
                .rotate_left(usize::from(self.have_imports_yielded));
        }

        let producer = self.turns.pop_front()?;
        let queue = self.producers.get_mut(&producer)?;
        let (weight, item) = queue.items.pop_front()?;
        queue.bytes -= weight.bytes;

        if queue.items.is_empty() {
            self.producers.remove(&producer);
        } else {
            self.turns.push_back(producer);
        }

        self.bytes -= weight.bytes;
        self.items -= 1;
        Some((weight, item))
    }

    fn is_crowded_by(&self, producer: Producer) -> bool {
        self.producers.get(&producer).is_some_and(|queue| {
            let free_items = QUEUE_ITEMS_MAX.saturating_sub(self.items);
            queue.items.len() >= free_items
                || queue.bytes >= QUEUE_BYTES_MAX.saturating_sub(self.bytes)
        })
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        let state = State {
            queues: std::array::from_fn(|_| Queue::default()),
            is_closed: false,
            senders: 0,
            is_reader_asleep: false,
        };
        Mailbox {
            state: Mutex::new(state),
            not_empty: Condvar::new(),
            wake_task: Notify::new(),
            not_full: Condvar::new(),
        }
    }
}

impl<T> Mailbox<T> {
    /// Enqueues an item, blocking until there is capacity. Returns `false` if the mailbox is closed. Must not be called
    /// from async code.
    pub(crate) fn post(&self, urgency: Urgency, weight: Weight, item: T) -> bool {
        let mut state = self.lock();
        while !state.has_capacity(urgency, weight) && !state.is_closed {
            state.senders += 1;
            self.not_full.wait(&mut state);
            state.senders -= 1;
        }
        self.enqueue(state, urgency, weight, item)
    }

    /// Enqueues an item without blocking. Returns the item if the queue is full or the mailbox is closed.
    pub fn try_post(&self, urgency: Urgency, weight: Weight, item: T) -> Result<(), T> {
        let state = self.lock();
        if state.is_closed || !state.has_capacity(urgency, weight) {
            return Err(item);
        }
        self.enqueue(state, urgency, weight, item);
        Ok(())
    }

    fn enqueue(
        &self,
        mut state: MutexGuard<'_, State<T>>,
        urgency: Urgency,
        weight: Weight,
        item: T,
    ) -> bool {
        if state.is_closed {
            return false;
        }

        state.queues[urgency as usize].push(weight, item);
        let must_wake = std::mem::take(&mut state.is_reader_asleep);
        drop(state);
        if must_wake {
            self.not_empty.notify_one();
            self.wake_task.notify_one();
        }

        true
    }

    /// Appends queued items to `items`, most urgent first, until they total at least `changes_max` changes.
    ///
    /// Waits until `deadline` for the first item. Returns `false` once the mailbox is closed and empty.
    pub(crate) fn receive(
        &self,
        deadline: Instant,
        changes_max: usize,
        items: &mut Vec<T>,
    ) -> bool {
        let mut state = self.lock();
        while state.is_empty() && !state.is_closed {
            let left = deadline.saturating_duration_since(Instant::now());
            if left == Duration::ZERO {
                return true;
            }
            state.is_reader_asleep = true;
            self.not_empty.wait_for(&mut state, left);
            state.is_reader_asleep = false;
        }

        if state.is_empty() {
            return false;
        }

        let mut changes = 0;
        for queue in &mut state.queues {
            while changes < changes_max {
                let Some((weight, item)) = queue.pop() else {
                    break;
                };
                changes += weight.changes.max(1);
                items.push(item);
            }
        }

        let has_senders = state.senders > 0;
        drop(state);
        if has_senders {
            self.not_full.notify_all();
        }

        true
    }

    /// Like [`Mailbox::receive`], but does not block the thread.
    pub(crate) async fn receive_async(
        &self,
        deadline: tokio::time::Instant,
        changes_max: usize,
        items: &mut Vec<T>,
    ) -> bool {
        let must_wait = {
            let mut state = self.lock();
            state.is_reader_asleep = state.is_empty() && !state.is_closed;
            state.is_reader_asleep
        };
        if must_wait {
            // Paused time would never pass a deadline that keeps being due.
            let deadline = deadline.max(tokio::time::Instant::now() + Duration::from_millis(1));
            let _ = tokio::time::timeout_at(deadline, self.wake_task.notified()).await;
        }

        self.receive(Instant::now(), changes_max, items)
    }

    /// Closes the mailbox to new items. Queued items can still be received.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.not_empty.notify_all();
        self.wake_task.notify_one();
        self.not_full.notify_all();
    }

    /// Returns whether the mailbox is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Returns the number of queued items.
    pub(crate) fn len(&self) -> usize {
        self.lock().queues.iter().map(|queue| queue.items).sum()
    }

    /// Returns whether `producer` occupies at least as much of the queue as is still free. Its pushes are then dropped
    /// and left to catch-up.
    ///
    /// A single producer can fill half of a queue and two can fill a third each, so there is always capacity for another
    /// (dynamic thresholds, Choudhury and Hahne, 1998).
    pub(crate) fn is_crowded_by(&self, urgency: Urgency, producer: Producer) -> bool {
        self.lock().queues[urgency as usize].is_crowded_by(producer)
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }
}

impl<T> State<T> {
    fn has_capacity(&self, urgency: Urgency, weight: Weight) -> bool {
        let queue = &self.queues[urgency as usize];
        if weight.producer == Producer::IMPORTS {
            // Catch-up can fill the queue completely, which must not cause an import to be rejected.
            return queue
                .producers
                .get(&weight.producer)
                .is_none_or(|imports| imports.items.len() < IMPORT_ITEMS_MAX);
        }

        queue.items == 0
            || (queue.items < QUEUE_ITEMS_MAX && queue.bytes + weight.bytes <= QUEUE_BYTES_MAX)
    }

    fn is_empty(&self) -> bool {
        self.queues.iter().all(|queue| queue.items == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(10)
    }

    #[test]
    fn urgent_items_are_received_first() {
        let mailbox = Mailbox::default();
        for number in 0..3 {
            assert!(mailbox.post(Urgency::Bulk, Weight::SMALL, number));
        }
        assert!(mailbox.post(Urgency::Urgent, Weight::SMALL, 100));

        let mut items = Vec::new();
        assert!(mailbox.receive(soon(), 2, &mut items));
        assert_eq!(items, [100, 0]);
    }

    #[test]
    fn full_queue_rejects_and_closed_mailbox_drains() {
        let mailbox = Mailbox::default();
        for number in 0..QUEUE_ITEMS_MAX {
            assert_eq!(
                mailbox.try_post(Urgency::Local, Weight::SMALL, number),
                Ok(())
            );
        }

        assert_eq!(mailbox.try_post(Urgency::Local, Weight::SMALL, 7), Err(7));
        assert_eq!(mailbox.try_post(Urgency::Control, Weight::SMALL, 8), Ok(()));

        mailbox.close();
        assert!(!mailbox.post(Urgency::Control, Weight::SMALL, 9));

        let mut items = Vec::new();
        while mailbox.receive(soon(), usize::MAX, &mut items) {}
        assert_eq!(items.len(), QUEUE_ITEMS_MAX + 1);
    }

    #[test]
    fn byte_limit_applies_except_to_first_item() {
        let mailbox = Mailbox::default();
        let huge = Weight {
            bytes: 2 * QUEUE_BYTES_MAX,
            ..Weight::SMALL
        };
        assert_eq!(mailbox.try_post(Urgency::Bulk, huge, 1), Ok(()));
        assert_eq!(
            mailbox.try_post(
                Urgency::Bulk,
                Weight {
                    bytes: 1,
                    ..Weight::SMALL
                },
                2
            ),
            Err(2)
        );

        let mut items = Vec::new();
        assert!(mailbox.receive(soon(), 1, &mut items));
        assert_eq!(
            mailbox.try_post(
                Urgency::Bulk,
                Weight {
                    bytes: 1,
                    ..Weight::SMALL
                },
                2
            ),
            Ok(())
        );
    }

    #[test]
    fn producers_are_served_round_robin() {
        let mailbox = Mailbox::default();
        let [flood, honest, other] = [1, 2, 3].map(|number| Producer::of(NodeKey([number; 32])));
        let put = |producer, item| {
            assert!(mailbox.post(
                Urgency::Bulk,
                Weight {
                    changes: 10,
                    bytes: 1,
                    producer
                },
                item
            ))
        };
        for number in 0..100 {
            put(flood, number);
        }

        put(honest, 1_000);
        put(other, 2_000);
        put(honest, 1_001);

        let mut items = Vec::new();
        assert!(mailbox.receive(soon(), 60, &mut items));
        assert_eq!(
            items,
            [0, 1_000, 2_000, 1, 1_001, 2],
            "every producer is served before the flooding one is served again"
        );

        items.clear();
        while mailbox.len() > 0 {
            assert!(mailbox.receive(soon(), 60, &mut items));
        }
        assert_eq!(
            items,
            (3..100).collect::<Vec<_>>(),
            "items of one producer must stay in order"
        );
    }

    #[test]
    fn imports_get_capacity_and_turns_during_catch_up() {
        let mailbox = Mailbox::default();
        let peer = Weight::small(Producer::of(NodeKey([1; 32])));
        let import = Weight::small(Producer::IMPORTS);
        while mailbox.try_post(Urgency::Bulk, peer, "fetched").is_ok() {}

        let taken = std::iter::repeat_with(|| mailbox.try_post(Urgency::Bulk, import, "imported"));
        assert_eq!(taken.take_while(Result::is_ok).count(), IMPORT_ITEMS_MAX);
        assert!(mailbox.post(Urgency::Local, Weight::SMALL, "single"));

        let mut items = Vec::new();
        assert!(mailbox.receive(soon(), 7, &mut items));
        assert_eq!(
            items,
            [
                "single", "fetched", "fetched", "imported", "fetched", "fetched", "imported"
            ]
        );
    }

    #[test]
    fn crowding_affects_only_offending_producer() {
        let mailbox = Mailbox::default();
        let [flood, honest] = [1, 2].map(|number| Producer::of(NodeKey([number; 32])));
        let share = Weight {
            changes: 1,
            bytes: QUEUE_BYTES_MAX / 2,
            producer: flood,
        };

        assert!(!mailbox.is_crowded_by(Urgency::Bulk, flood));
        assert_eq!(mailbox.try_post(Urgency::Bulk, share, 1), Ok(()));
        assert!(mailbox.is_crowded_by(Urgency::Bulk, flood));
        assert!(
            !mailbox.is_crowded_by(Urgency::Bulk, honest)
                && !mailbox.is_crowded_by(Urgency::Urgent, flood)
        );

        let mut count = 0;
        while !mailbox.is_crowded_by(Urgency::Bulk, honest) {
            count += 1;
            assert_eq!(
                mailbox.try_post(Urgency::Bulk, Weight::small(honest), count),
                Ok(())
            );
        }

        assert!(
            (1_000..QUEUE_ITEMS_MAX / 2 + 1).contains(&count),
            "a producer may fill about half of the free capacity: {count}"
        );

        let third = Producer::of(NodeKey([3; 32]));
        assert!(
            !mailbox.is_crowded_by(Urgency::Bulk, third),
            "a new producer always has capacity"
        );
    }

    #[test]
    fn blocked_sender_resumes_when_capacity_frees() {
        let mailbox = std::sync::Arc::new(Mailbox::default());
        for number in 0..QUEUE_ITEMS_MAX {
            assert!(mailbox.post(Urgency::Bulk, Weight::SMALL, number));
        }

        let sender = {
            let mailbox = mailbox.clone();
            std::thread::spawn(move || mailbox.post(Urgency::Bulk, Weight::SMALL, usize::MAX))
        };

        let mut items = Vec::new();
        while items.len() <= QUEUE_ITEMS_MAX {
            assert!(mailbox.receive(soon(), 10, &mut items));
        }
        assert_eq!(items.last(), Some(&usize::MAX));
        assert!(sender.join().expect("sender thread does not panic"));
    }
}
