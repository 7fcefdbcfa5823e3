//! A scalable Bloom filter of record IDs (Almeida et al., "Scalable Bloom Filters", 2007).
//!
//! Every create looks up its record, and almost always finds none. IDs are hashes, so in a large store each such lookup
//! would read a page that is not cached. The filter answers about 97% of them from memory, for 2 to 6 bytes per record.
//!
//! IDs are inserted before their commit and are never removed, so one filter is valid for every snapshot. It is not
//! stored: the store builds it when it is opened.

use std::ops::ControlFlow;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use fastbloom::AtomicBloomFilter;
use vatra_protocol::RecordId;
use xxhash_rust::xxh3::xxh3_64;

use crate::corruption::verify_checksum;
use crate::engine::{Direction, EngineSnapshot, KeyRange};
use crate::recent::RecentIds;
use crate::space::Space;

/// Minimum number of IDs for which the first layer is sized.
const CAPACITY_MIN: usize = if cfg!(test) { 64 } else { 1 << 17 };
/// Capacity of each further layer, relative to the previous one.
const GROWTH_FACTOR: usize = 4;
/// Maximum number of layers. The last one takes all further IDs, at the cost of more false positives.
const LAYERS_MAX: usize = 6;
/// Bits per ID and probes per lookup. A full layer has 1.1% false positives.
const BITS_PER_ID: usize = 12;
const PROBES: u32 = 3;

/// A superset of the IDs that have a row. It supports one writer and any number of concurrent readers.
pub(crate) struct IdFilter {
    layers: [OnceLock<Layer>; LAYERS_MAX],
}

struct Layer {
    bits: AtomicBloomFilter,
    capacity: usize,
    len: AtomicUsize,
}

impl IdFilter {
    /// Builds the filter from all ID rows.
    ///
    /// Returns `None` if a row is unreadable or corrupt, because the filter might then lack an existing record.
    pub(crate) fn load(snapshot: &dyn EngineSnapshot, recent: &RecentIds) -> Option<IdFilter> {
        let mut unread = snapshot.len(Space::Ids).ok()?;
        let filter = IdFilter {
            layers: Default::default(),
        };
        let buffered = || recent.iter_from(RecordId([0; 16]));

        // A corrupt row count must not cause a huge allocation.
        let expected = usize::try_from(unread.min(1 << 26)).ok()? + buffered().count();
        filter.layers[0].get_or_init(|| Layer::new(CAPACITY_MIN.max(2 * expected)));
        for (record, _) in buffered() {
            filter.insert(record);
        }

        let mut is_intact = true;
        let scanned = snapshot.scan(
            Space::Ids,
            KeyRange::ALL,
            Direction::Forward,
            &mut |key, stored| {
                match RecordId::from_slice(key) {
                    Some(record) if verify_checksum(Space::Ids, key, stored).is_ok() => {
                        filter.insert(record)
                    }
                    _ => is_intact = false,
                }
                unread = unread.wrapping_sub(1);
                ControlFlow::Continue(())
            },
        );
        if scanned.is_err() || !is_intact || unread != 0 {
            return None;
        }

        Some(filter)
    }

    /// Returns `false` if `record` certainly has no ID row.
    pub(crate) fn may_contain(&self, record: RecordId) -> bool {
        let hash = xxh3_64(&record.0);
        self.layers
            .iter()
            .map_while(OnceLock::get)
            .any(|layer| layer.bits.contains_hash(hash))
    }

    pub(crate) fn insert(&self, record: RecordId) {
        let mut capacity = CAPACITY_MIN;
        for (index, layer) in self.layers.iter().enumerate() {
            let layer = layer.get_or_init(|| Layer::new(capacity));
            if layer.len.load(Ordering::Relaxed) < layer.capacity || index + 1 == LAYERS_MAX {
                let was_present = layer.bits.insert_hash(xxh3_64(&record.0));
                layer
                    .len
                    .fetch_add(usize::from(!was_present), Ordering::Relaxed);
                return;
            }
            capacity = layer.capacity * GROWTH_FACTOR;
        }
    }
}

impl Layer {
    fn new(capacity: usize) -> Layer {
        let bits = AtomicBloomFilter::with_num_bits(capacity * BITS_PER_ID)
            .seed(&0)
            .hashes(PROBES);
        Layer {
            bits,
            capacity,
            len: AtomicUsize::new(0),
        }
    }
}

impl std::fmt::Debug for IdFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IdFilter").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Batch, Engine, MemoryDisk};
    use crate::recent::put_checksummed;

    fn record(number: u128) -> RecordId {
        RecordId(number.to_be_bytes())
    }

    fn load(batch: &Batch) -> Option<IdFilter> {
        let engine = MemoryDisk::new().open();
        engine.commit(batch).unwrap();
        IdFilter::load(&*engine.snapshot().unwrap(), &RecentIds::new())
    }

    #[test]
    fn filter_grows_without_false_negatives() {
        let mut batch = Batch::new();
        for number in 0..10 {
            put_checksummed(&mut batch, Space::Ids, &record(number).0, b"row");
        }

        let filter = load(&batch).unwrap();
        for number in 10..5_000 {
            filter.insert(record(number));
        }

        let false_positives = (1 << 32..)
            .take(10_000)
            .filter(|number| filter.may_contain(record(*number)))
            .count();
        assert!(false_positives < 800, "{false_positives} of 10,000");

        // Overfill the last layer.
        for number in 5_000..200_000 {
            filter.insert(record(number));
        }
        assert!((0..200_000).all(|number| filter.may_contain(record(number))));
    }

    #[test]
    fn corrupt_row_disables_filter() {
        let mut batch = Batch::new();
        batch.put(Space::Ids, &record(1).0, b"row without a checksum");
        assert!(load(&batch).is_none());
    }
}
