//! Least-recently-used cache of edited records.
//!
//! An entry is used only if its header equals the one in the reader's snapshot. The cache therefore needs no
//! invalidation, and never bypasses the sealing of that header.

use lru::LruCache;
use vatra_protocol::RecordId;
use vatra_record::Record;

/// Maximum total [`Record::weight`] in bytes.
///
/// An update of a long list visits all its parts several times in the same order, so every lookup misses unless they
/// fit together.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct RecordCache {
    records: LruCache<RecordId, CachedRecord>,
    bytes: usize,
}

struct CachedRecord {
    header: Vec<u8>,
    record: Record,
    bytes: usize,
}

impl Default for RecordCache {
    fn default() -> RecordCache {
        RecordCache {
            records: LruCache::unbounded(),
            bytes: 0,
        }
    }
}

impl RecordCache {
    /// Returns the version of a record that has this [`Record::save_header`], if it is cached.
    pub(super) fn get(&mut self, id: RecordId, header: &[u8]) -> Option<Record> {
        let cached = self.records.get(&id)?;
        (cached.header == header).then(|| cached.record.clone())
    }

    pub(super) fn contains(&self, id: RecordId) -> bool {
        self.records.contains(&id)
    }

    /// Replaces the cached version of `record`. A record that exceeds the whole capacity is not cached.
    pub(super) fn insert(&mut self, header: Vec<u8>, record: Record) {
        self.remove(record.id());
        let bytes = 2 * header.len() + record.weight();
        if bytes > BYTES_MAX {
            return;
        }

        self.bytes += bytes;
        self.records.put(
            record.id(),
            CachedRecord {
                header,
                record,
                bytes,
            },
        );
        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.records.pop_lru()
        {
            self.bytes -= oldest.bytes;
        }
    }

    pub(super) fn remove(&mut self, id: RecordId) {
        if let Some(cached) = self.records.pop(&id) {
            self.bytes -= cached.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_record_is_evicted_and_other_versions_miss() {
        let id = |number| RecordId([number; 16]);
        let header = vec![0; BYTES_MAX / 4];
        let mut cache = RecordCache::default();
        cache.insert(header.clone(), Record::new(id(1)));
        cache.insert(header.clone(), Record::new(id(2)));

        assert!(cache.get(id(1), &header).is_some());
        assert!(cache.get(id(1), b"another version").is_none());

        cache.insert(header, Record::new(id(3)));
        cache.insert(vec![0; BYTES_MAX], Record::new(id(4)));
        assert_eq!(
            [1, 2, 3, 4].map(|number| cache.contains(id(number))),
            [true, false, true, false]
        );
    }
}
