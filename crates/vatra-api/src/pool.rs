//! Places and memory are shared between callers, so that none can take all.
//!
//! A caller may take more as long as it then has no more than was free before. So one caller gets half, two get a third
//! each, and the next finds something (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet
//! switches", 1998).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::auth::Caller;
use crate::problem::Problem;

/// Something of which there is only so much.
#[derive(Debug)]
pub(crate) struct Pool {
    /// What it has, in the plural.
    what: &'static str,
    max: AtomicUsize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    total: usize,
    by_caller: BTreeMap<Arc<str>, usize>,
}

impl Pool {
    pub(crate) fn new(what: &'static str, max: usize) -> Arc<Pool> {
        Arc::new(Pool { what, max: AtomicUsize::new(max), taken: Mutex::default() })
    }

    /// Has so much of it from now on; what is taken stays taken.
    pub(crate) fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Gives a caller some of it, or says that it has its share.
    pub(crate) fn acquire(self: &Arc<Pool>, caller: &Caller, amount: usize) -> Result<Share, Problem> {
        let mut share = Share { pool: Arc::clone(self), caller: caller.shared_name(), amount: 0 };
        share.grow(amount)?;
        Ok(share)
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        // Nothing that holds the lock can panic half-way.
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a caller has of a pool; given back in the end.
#[derive(Debug)]
pub(crate) struct Share {
    pool: Arc<Pool>,
    caller: Arc<str>,
    amount: usize,
}

impl Share {
    /// Whose it is.
    pub(crate) fn is_of(&self, caller: &Caller) -> bool {
        *self.caller == *caller.name()
    }

    /// Takes more.
    pub(crate) fn grow(&mut self, amount: usize) -> Result<(), Problem> {
        let (what, max) = (self.pool.what, self.pool.max.load(Ordering::Relaxed));
        let mut taken = self.pool.taken();
        let held = taken.by_caller.get(&self.caller).copied().unwrap_or_default();
        if held + amount > max.saturating_sub(taken.total) {
            let detail = format!("{:?} has its share of the {max} {what}; the rest is kept for others", self.caller);
            return Err(Problem::busy(detail).with_limit(max as u64));
        }
        taken.total += amount;
        taken.by_caller.insert(Arc::clone(&self.caller), held + amount);
        drop(taken);
        self.amount += amount;
        Ok(())
    }
}

impl Share {
    /// Gives a value back, for a closure that is to hold the share.
    pub(crate) fn while_held<T>(&self, value: T) -> T {
        value
    }

    /// Bytes that hold the share as long as any of them are there.
    pub(crate) fn keep(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Kept { bytes, _share: self })
    }
}

struct Kept {
    bytes: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Kept {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.pool.taken();
        taken.total -= self.amount;
        if let Some(held) = taken.by_caller.get_mut(&self.caller) {
            *held -= self.amount;
            if *held == 0 {
                taken.by_caller.remove(&self.caller);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::schema::enums::Tlp;

    use super::*;
    use crate::auth::Role;

    fn take_all(pool: &Arc<Pool>, name: &str) -> Vec<Share> {
        let caller = Caller::new(name, Role::Subscriber, Tlp::Clear);
        std::iter::from_fn(|| pool.acquire(&caller, 1).ok()).collect()
    }

    #[test]
    fn there_is_always_something_left_for_the_next_caller() {
        let pool = Pool::new("places", 1024);
        let mut shares = Vec::new();
        for (name, expected) in [("a", 512), ("b", 256), ("c", 128), ("d", 64)] {
            let share = take_all(&pool, name);
            assert_eq!(share.len(), expected, "{name}");
            shares.push(share);
        }
        assert!(take_all(&pool, "a").is_empty());
        shares.clear();
        assert_eq!(take_all(&pool, "b").len(), 512, "what is dropped is free again");
    }

    #[test]
    fn small_pools_serve_one_at_least() {
        for max in 1..4 {
            assert!(!take_all(&Pool::new("places", max), "a").is_empty(), "{max}");
        }
    }

    #[test]
    fn what_is_refused_is_not_counted() {
        let pool = Pool::new("bytes", 100);
        let caller = Caller::new("a", Role::Subscriber, Tlp::Clear);
        let mut share = pool.acquire(&caller, 30).unwrap();
        assert_eq!(share.grow(60).unwrap_err().status().as_u16(), 503);
        share.grow(20).unwrap();
        drop(share);
        assert!(pool.acquire(&caller, 100).is_ok());
    }

    #[test]
    fn a_pool_that_shrinks_takes_nothing_away() {
        let pool = Pool::new("places", 10);
        let shares = take_all(&pool, "a");
        pool.set_max(shares.len() - 1);
        assert!(take_all(&pool, "b").is_empty());
        drop(shares);
        assert!(!take_all(&pool, "b").is_empty());
    }
}
