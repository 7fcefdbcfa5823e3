//! Fair sharing of request slots and memory between clients, using dynamic thresholds.
//!
//! An allocation succeeds if the client's total afterwards does not exceed the capacity that was free before it. One
//! busy client therefore gets half of a pool, two get a third each, and capacity remains for the next client (Choudhury
//! and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use vatra_api_types::Problem;
use vatra_runtime::caller::Caller;

/// A limited resource that is shared between clients.
#[derive(Debug)]
pub(crate) struct Pool {
    /// Plural name of the resource, for error messages.
    resource: &'static str,
    max: AtomicUsize,
    usage: Mutex<Usage>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_caller: BTreeMap<Arc<str>, usize>,
}

impl Pool {
    pub(crate) fn new(resource: &'static str, max: usize) -> Arc<Pool> {
        Arc::new(Pool {
            resource,
            released: Notify::new(),
            max: AtomicUsize::new(max),
            usage: Mutex::default(),
        })
    }

    /// Changes the pool's capacity. Existing reservations are unaffected.
    pub(crate) fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Reserves `amount` units for a client. Fails with 503 if that would exceed the client's fair share.
    pub(crate) fn acquire(
        self: &Arc<Pool>,
        caller: &Caller,
        amount: usize,
    ) -> Result<Reservation, Problem> {
        let mut share = Reservation {
            pool: Arc::clone(self),
            caller: caller.shared_name(),
            amount: 0,
        };
        share.grow(amount)?;
        Ok(share)
    }

    /// Like [`Pool::acquire`] for one unit, but waits until the client's share has room.
    pub(crate) async fn acquire_in_turn(self: &Arc<Pool>, caller: &Caller) -> Reservation {
        loop {
            let released = self.released.notified();
            if let Ok(reservation) = self.acquire(caller, 1) {
                return reservation;
            }
            released.await;
        }
    }

    /// Reserves `amount` units for an optimisation, if that leaves most of the client's share for its requests.
    pub(crate) fn acquire_spare(
        self: &Arc<Pool>,
        caller: &Caller,
        amount: usize,
    ) -> Option<Reservation> {
        let usage = self.usage();
        let free = self.max.load(Ordering::Relaxed).saturating_sub(usage.total);
        let reserved = usage
            .by_caller
            .get(caller.name())
            .copied()
            .unwrap_or_default();
        drop(usage);

        // A client with many stalled streams must still be able to publish and to acknowledge.
        if reserved + amount > free / 8 {
            return None;
        }
        self.acquire(caller, amount).ok()
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        // No code can panic partway through an update while holding this lock, so poisoning is harmless.
        self.usage.lock()
    }
}

/// A client's reservation in a pool, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    pool: Arc<Pool>,
    caller: Arc<str>,
    amount: usize,
}

impl Reservation {
    /// Returns whether this reservation belongs to `caller`.
    pub(crate) fn belongs_to(&self, caller: &Caller) -> bool {
        *self.caller == *caller.name()
    }

    /// Reserves `amount` more units. Fails with 503 if that would exceed the client's fair share.
    pub(crate) fn grow(&mut self, amount: usize) -> Result<(), Problem> {
        let resource = self.pool.resource;
        let max = self.pool.max.load(Ordering::Relaxed);
        let mut usage = self.pool.usage();
        let reserved = usage
            .by_caller
            .get(&self.caller)
            .copied()
            .unwrap_or_default();
        if reserved + amount > max.saturating_sub(usage.total) {
            let detail = format!(
                "token {:?} has reached its share of the {max} {resource}; the remainder is reserved for other clients",
                self.caller
            );
            return Err(Problem::busy(detail).with_limit(max as u64));
        }

        usage.total += amount;
        usage
            .by_caller
            .insert(Arc::clone(&self.caller), reserved + amount);
        drop(usage);
        self.amount += amount;
        Ok(())
    }
}

impl Reservation {
    /// Returns `value` unchanged. Calling this in a `move` closure keeps the reservation alive as long as the closure.
    pub(crate) fn while_held<T>(&self, value: T) -> T {
        value
    }

    /// Ties the reservation to `bytes`, so that it is released when the last reference to them is dropped.
    pub(crate) fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes {
            bytes,
            _share: self,
        })
    }
}

struct ReservedBytes {
    bytes: Bytes,
    _share: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = self.pool.usage();
        usage.total -= self.amount;
        if let Some(reserved) = usage.by_caller.get_mut(&self.caller) {
            *reserved -= self.amount;
            if *reserved == 0 {
                usage.by_caller.remove(&self.caller);
            }
        }
        drop(usage);

        // A refused reservation is empty, and must not wake the client that waits for it.
        if self.amount > 0 {
            self.pool.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use vatra_api_types::Role;
    use vatra_schema::enums::Tlp;

    use super::*;

    fn take_all(pool: &Arc<Pool>, name: &str) -> Vec<Reservation> {
        let caller = Caller::new(name, Role::Subscriber, Tlp::Clear);
        std::iter::from_fn(|| pool.acquire(&caller, 1).ok()).collect()
    }

    #[test]
    fn pool_leaves_capacity_for_next_client() {
        let pool = Pool::new("places", 1024);
        let mut shares = Vec::new();
        for (name, expected) in [("a", 512), ("b", 256), ("c", 128), ("d", 64)] {
            let share = take_all(&pool, name);
            assert_eq!(share.len(), expected, "{name}");
            shares.push(share);
        }
        assert!(take_all(&pool, "a").is_empty());

        shares.clear();
        assert_eq!(
            take_all(&pool, "b").len(),
            512,
            "dropped reservations must be released"
        );
    }

    #[test]
    fn small_pool_admits_at_least_one_client() {
        for max in 1..4 {
            assert!(
                !take_all(&Pool::new("places", max), "a").is_empty(),
                "{max}"
            );
        }
    }

    #[test]
    fn failed_reservation_is_not_counted() {
        let pool = Pool::new("bytes", 100);
        let caller = Caller::new("a", Role::Subscriber, Tlp::Clear);
        let mut share = pool.acquire(&caller, 30).unwrap();
        assert_eq!(share.grow(60).unwrap_err().status.as_u16(), 503);
        share.grow(20).unwrap();
        drop(share);
        assert!(pool.acquire(&caller, 100).is_ok());
    }

    #[test]
    fn shrinking_pool_keeps_existing_reservations() {
        let pool = Pool::new("places", 10);
        let shares = take_all(&pool, "a");
        pool.set_max(shares.len() - 1);
        assert!(take_all(&pool, "b").is_empty());
        drop(shares);
        assert!(!take_all(&pool, "b").is_empty());
    }

    #[test]
    fn spare_reservations_leave_room_for_requests_and_other_clients() {
        let pool = Pool::new("bytes", 90);
        let caller = Caller::unrestricted("a");
        let spare = Vec::from_iter(std::iter::from_fn(|| pool.acquire_spare(&caller, 1)));

        assert_eq!(spare.len(), 10);
        assert!(pool.acquire_spare(&Caller::unrestricted("b"), 10).is_some());
        assert_eq!(take_all(&pool, "a").len(), 35);
    }

    #[test]
    fn client_waits_only_for_its_own_share() {
        let pool = Pool::new("places", 4);
        let busy = Caller::unrestricted("a");
        let share = take_all(&pool, "a");

        let mut waiting = std::pin::pin!(pool.acquire_in_turn(&busy));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(
            pool.acquire_in_turn(&Caller::unrestricted("b"))
                .now_or_never()
                .is_some()
        );

        drop(share);
        assert!(waiting.now_or_never().is_some());
    }
}
