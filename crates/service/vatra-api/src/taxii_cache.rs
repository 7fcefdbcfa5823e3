//! Cache of the alerts through which TAXII clients are paging, so that each page does not load its alert again.
//!
//! The key of an alert changes with every change, label, quarantine and erasure, and has the reader's clearance. An
//! outdated alert is therefore never found, and is freed once it has been unused for [`UNUSED_MAX`].

use std::collections::BTreeSet;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lru::LruCache;
use parking_lot::Mutex;
use vatra_formats::export::stix::Indicators;
use vatra_node::read::{ExportKey, ExportedRecord};
use vatra_protocol::WallMs;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::view::WallUs;

/// Maximum size of the cache, in bytes.
const BYTES_MAX: usize = 64 << 20;
/// Time after which an alert that no page has used is removed.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// Approximate size of what lists and dates one object or revision, in bytes.
const LISTING_BYTES: usize = 160;

/// An alert with its indicators in the order of the collection.
pub(crate) struct SortedAlert {
    pub(crate) record: ExportedRecord,
    pub(crate) indicators: Indicators,
    /// The `date_added` of each of [`Indicators::objects`], with its index.
    pub(crate) order: Vec<(WallUs, usize)>,
    /// The dates at which the alert has objects.
    pub(crate) listed_at: BTreeSet<WallMs>,
}

impl SortedAlert {
    /// Returns the approximate size in bytes.
    fn bytes(&self) -> usize {
        let record = &self.record;
        let listed = record.history.inventory.elements.len() + record.dates.len();

        record.view.canonical_bytes().len()
            + self.order.len() * (size_of::<Indicator>() + LISTING_BYTES)
            + listed * LISTING_BYTES
    }
}

/// The most recently used alerts.
#[derive(Default)]
pub(crate) struct AlertCache(Mutex<Entries<ExportKey, SortedAlert>>);

impl AlertCache {
    pub(crate) fn get(&self, key: &ExportKey) -> Option<Arc<SortedAlert>> {
        self.0.lock().get(key, Instant::now())
    }

    pub(crate) fn insert(&self, key: ExportKey, alert: Arc<SortedAlert>) {
        let bytes = alert.bytes();
        self.0.lock().insert(key, alert, bytes, Instant::now());
    }

    pub(crate) fn remove_unused(&self, now: Instant) {
        self.0.lock().evict(now);
    }
}

struct Entries<K, V> {
    by_use: LruCache<K, Entry<V>>,
    bytes: usize,
}

struct Entry<V> {
    value: Arc<V>,
    bytes: usize,
    used_at: Instant,
}

impl<K: Eq + Hash, V> Default for Entries<K, V> {
    fn default() -> Entries<K, V> {
        Entries {
            by_use: LruCache::unbounded(),
            bytes: 0,
        }
    }
}

impl<K: Eq + Hash, V> Entries<K, V> {
    fn get(&mut self, key: &K, now: Instant) -> Option<Arc<V>> {
        let entry = self.by_use.get_mut(key)?;
        entry.used_at = now;
        Some(Arc::clone(&entry.value))
    }

    fn insert(&mut self, key: K, value: Arc<V>, bytes: usize, now: Instant) {
        let entry = Entry {
            value,
            bytes,
            used_at: now,
        };

        self.bytes += bytes;
        if let Some(replaced) = self.by_use.put(key, entry) {
            self.bytes -= replaced.bytes;
        }
        self.evict(now);
    }

    /// Removes the entries that are unused, or exceed the size of the cache.
    fn evict(&mut self, now: Instant) {
        while let Some((_, oldest)) = self.by_use.peek_lru()
            && (self.bytes > BYTES_MAX || now >= oldest.used_at + UNUSED_MAX)
        {
            self.bytes -= oldest.bytes;
            self.by_use.pop_lru();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_bounded_by_size_and_by_time() {
        let mut entries = Entries::default();
        let start = Instant::now();
        for key in [1, 2, 2] {
            entries.insert(key, Arc::new(()), BYTES_MAX / 2, start);
        }

        let later = start + UNUSED_MAX / 2;
        assert!(entries.get(&1, start).is_some());
        entries.insert(3, Arc::new(()), 1, later);
        assert!(entries.get(&2, later).is_none());

        entries.evict(start + UNUSED_MAX);
        assert!(entries.get(&1, later).is_none());
        assert_eq!(entries.bytes, 1);
    }
}
