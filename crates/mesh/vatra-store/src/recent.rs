//! Write buffer for ID rows, which reduces write amplification.
//!
//! Record IDs are hashes, so each new ID row falls on a different page of the `ids` key space, and writing those pages
//! costs more than the rest of a commit. Instead, a commit writes all its ID rows into one row of the `recent` key
//! space and keeps them in memory. Once the buffer is large, an incremental sweep spills them into `ids` in key order,
//! so that neighbouring rows are written together. The `recent` rows are replayed on open.
//!
//! Invariants:
//! - Replaying the `recent` rows in order yields the rows in memory.
//! - A `recent` row is deleted only after a complete sweep has run since it was written.
//! - For each ID, the row in memory is newer than the row in `ids`.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::{Position, RecordId};

use crate::corruption::checksum;
use crate::engine::Batch;
use crate::rows::{FieldReader, ID_VALUE_BYTES, IdRow};
use crate::space::Space;

/// Number of buffered ID rows, at 48 bytes each, above which the sweep spills some.
pub(crate) const RECENT_ROWS_MAX: usize = 64 * 1024;
/// Minimum number of ID rows to spill when the buffer is over its limit.
const SPILL_ROWS_MIN: usize = 512;
/// Maximum number of `recent` rows that one commit deletes.
const DELETED_ROWS_MAX: u64 = 4;
/// Number of buckets. Rows are bucketed by the first 12 bits of their ID.
const BUCKETS: u16 = 1 << 12;
/// Number of buffer versions kept for readers. A slower reader must take a new snapshot.
///
/// During a bulk import, each version holds about a megabyte of unshared buckets.
const VERSIONS_MAX: usize = 8;

/// Fan-out of the three-level tree whose leaves are the buckets. A single-change commit copies only three nodes.
const FAN_OUT: usize = 1 << 4;
const _: () = assert!(FAN_OUT.pow(3) == BUCKETS as usize);

type Bucket = [(RecordId, IdRow)];
type Node<T> = [Arc<T>; FAN_OUT];

/// The buffered ID rows as of one commit. Clones share their buckets.
#[derive(Clone, Debug)]
pub(crate) struct RecentIds {
    /// The number of the last commit that contained ID rows, counted from 1. It is the key of that commit's `recent`
    /// row.
    stage: u64,
    /// The number of records that have a stream position.
    record_count: u64,
    buckets: Node<Node<Node<Bucket>>>,
    row_count: usize,
    /// The next bucket to spill.
    next_bucket: u16,
    /// The last commit number before the current sweep began.
    sweep_stage: u64,
    /// The commit number (see `stage`) up to which `recent` rows have been spilled into `ids` and can be deleted.
    obsolete_stage: u64,
    /// The commit number of the oldest `recent` row on disk.
    oldest_stage: u64,
}

/// The contents of a `recent` row.
struct StageRow {
    record_count: u64,
    /// The half-open range of buckets that the commit spilled into `ids`.
    spilled: (u16, u16),
    ids: Vec<(RecordId, IdRow)>,
}

impl RecentIds {
    pub(crate) fn new() -> RecentIds {
        RecentIds {
            stage: 0,
            record_count: 0,
            buckets: Default::default(),
            row_count: 0,
            next_bucket: 0,
            sweep_stage: 0,
            obsolete_stage: 0,
            oldest_stage: 1,
        }
    }

    /// Returns the number of records that have a stream position.
    pub(crate) fn record_count(&self) -> u64 {
        self.record_count
    }

    /// Returns the buffered ID row of `record`, if any.
    pub(crate) fn id(&self, record: RecordId) -> Option<IdRow> {
        let bucket = self.bucket(bucket_of(record));
        let index = bucket
            .binary_search_by_key(&record, |(record, _)| *record)
            .ok()?;
        Some(bucket[index].1)
    }

    /// Returns the buffered rows in ID order, starting at `record`.
    pub(crate) fn iter_from(&self, record: RecordId) -> impl Iterator<Item = (RecordId, IdRow)> {
        let buckets = (bucket_of(record)..BUCKETS).map(|bucket| self.bucket(bucket));
        buckets
            .flatten()
            .copied()
            .skip_while(move |(id, _)| *id < record)
    }

    /// Returns the buffer after a commit of `ids`, and adds the necessary writes to `batch`.
    ///
    /// `first` is the commit's first stream position. Records created at or after it are counted as new.
    pub(crate) fn staged(
        &self,
        ids: &[(RecordId, IdRow)],
        first: Position,
        batch: &mut Batch,
    ) -> RecentIds {
        let mut next = self.clone();
        if ids.is_empty() {
            return next;
        }

        next.stage += 1;
        let from = next.next_bucket;
        let to = next.spill(ids, batch);
        next.advance_sweep(from, to);
        next.insert(ids);
        next.record_count += ids.iter().filter(|(_, id)| id.created >= first).count() as u64;
        next.delete_obsolete(batch);

        let row = StageRow {
            record_count: next.record_count,
            spilled: (from, to),
            ids: ids.to_vec(),
        };
        put_checksummed(
            batch,
            Space::Recent,
            &next.stage.to_be_bytes(),
            &row.encode(),
        );
        next
    }

    /// Replays one `recent` row. Stages must be replayed in order.
    ///
    /// Returns `None`, without changing the buffer, if the row is malformed.
    pub(crate) fn replay(&mut self, stage: u64, value: &[u8]) -> Option<()> {
        let row = StageRow::decode(value)?;
        if self.stage == 0 {
            self.oldest_stage = stage;
            self.obsolete_stage = stage - 1;
            self.sweep_stage = stage - 1;
        }

        self.stage = stage;
        self.record_count = row.record_count;
        let (from, to) = row.spilled;
        for bucket in from..to {
            self.clear_bucket(bucket);
        }

        self.next_bucket = from;
        self.advance_sweep(from, to);
        self.insert(&row.ids);
        Some(())
    }

    /// Spills buckets into `ids` if necessary, starting at `next_bucket`. Returns the first bucket not spilled.
    fn spill(&mut self, incoming: &[(RecordId, IdRow)], batch: &mut Batch) -> u16 {
        let from = self.next_bucket;

        // A tombstone occupies the buffer until it is swept, so deletions also advance the sweep.
        let deleted = incoming
            .iter()
            .filter(|(_, id)| *id == IdRow::DELETED)
            .count();
        let wanted = if self.row_count + incoming.len() > RECENT_ROWS_MAX {
            SPILL_ROWS_MIN.max(2 * incoming.len())
        } else {
            4 * deleted
        };

        let mut moved = 0;
        let mut to = from;
        while to < BUCKETS && moved < wanted {
            for (record, id) in self.bucket(to) {
                if *id == IdRow::DELETED {
                    batch.delete(Space::Ids, &record.0);
                } else {
                    put_checksummed(batch, Space::Ids, &record.0, &id.encode());
                }
            }
            moved += self.clear_bucket(to);
            to += 1;
        }

        to
    }

    /// Advances the sweep past the buckets `from..to`, wrapping around at the end.
    fn advance_sweep(&mut self, from: u16, to: u16) {
        if from == to {
            return;
        }

        if from == 0 {
            self.sweep_stage = self.stage - 1;
        }
        self.next_bucket = to;

        if to == BUCKETS {
            self.next_bucket = 0;
            // Every row written before this sweep began has now been spilled.
            self.obsolete_stage = self.sweep_stage;
        }
    }

    fn clear_bucket(&mut self, bucket: u16) -> usize {
        let rows = self.bucket(bucket).len();
        if rows > 0 {
            *self.bucket_mut(bucket) = Arc::default();
        }
        self.row_count -= rows;
        rows
    }

    fn insert(&mut self, ids: &[(RecordId, IdRow)]) {
        for (record, id) in ids {
            let bucket = self.bucket_mut(bucket_of(*record));
            match bucket.binary_search_by_key(record, |(record, _)| *record) {
                Ok(index) => Arc::make_mut(bucket)[index].1 = *id,
                Err(index) => {
                    let (before, after) = bucket.split_at(index);
                    *bucket = before
                        .iter()
                        .chain([&(*record, *id)])
                        .chain(after)
                        .copied()
                        .collect();
                    self.row_count += 1;
                }
            }
        }
    }

    fn bucket(&self, bucket: u16) -> &Bucket {
        let [top, middle, leaf] = path_to(bucket);
        &self.buckets[top][middle][leaf]
    }

    fn bucket_mut(&mut self, bucket: u16) -> &mut Arc<Bucket> {
        let [top, middle, leaf] = path_to(bucket);
        &mut Arc::make_mut(&mut Arc::make_mut(&mut self.buckets[top])[middle])[leaf]
    }

    /// Deletes a few obsolete `recent` rows, so that a single-change commit never pays for thousands.
    fn delete_obsolete(&mut self, batch: &mut Batch) {
        for _ in 0..DELETED_ROWS_MAX {
            if self.oldest_stage > self.obsolete_stage {
                return;
            }
            batch.delete(Space::Recent, &self.oldest_stage.to_be_bytes());
            self.oldest_stage += 1;
        }
    }
}

impl StageRow {
    fn encode(&self) -> Vec<u8> {
        const HEAD_BYTES: usize = 8 + 2 + 2;

        let mut value =
            Vec::with_capacity(HEAD_BYTES + self.ids.len() * (RecordId::LEN + ID_VALUE_BYTES));
        value.extend(self.record_count.to_be_bytes());
        value.extend(self.spilled.0.to_be_bytes());
        value.extend(self.spilled.1.to_be_bytes());
        for (record, id) in &self.ids {
            value.extend(record.0);
            value.extend(id.encode());
        }

        value
    }

    fn decode(value: &[u8]) -> Option<StageRow> {
        let mut fields = FieldReader(value);
        let record_count = fields.u64()?;
        let spilled = (
            u16::from_be_bytes(fields.take()?),
            u16::from_be_bytes(fields.take()?),
        );
        if spilled.0 > spilled.1 || spilled.1 > BUCKETS {
            return None;
        }

        let mut ids = Vec::new();
        while !fields.0.is_empty() {
            let record = RecordId(fields.take()?);
            ids.push((record, IdRow::decode(&fields.take::<ID_VALUE_BYTES>()?)?));
        }

        Some(StageRow {
            record_count,
            spilled,
            ids,
        })
    }
}

/// Decodes the ID rows in a `recent` row.
pub(crate) fn ids_of(value: &[u8]) -> Option<Vec<(RecordId, IdRow)>> {
    StageRow::decode(value).map(|row| row.ids)
}

pub(crate) fn put_checksummed(batch: &mut Batch, space: Space, key: &[u8], value: &[u8]) {
    batch.put_parts(space, key, &[value, &checksum(space, key, value)]);
}

/// Returns the child index at each tree level on the path to `bucket`.
fn path_to(bucket: u16) -> [usize; 3] {
    let bucket = usize::from(bucket);
    [
        bucket / FAN_OUT / FAN_OUT,
        bucket / FAN_OUT % FAN_OUT,
        bucket % FAN_OUT,
    ]
}

fn bucket_of(record: RecordId) -> u16 {
    u16::from_be_bytes([record.0[0], record.0[1]]) >> 4
}

/// The latest versions of the buffer, from which each reader picks the one that matches its engine snapshot.
#[derive(Debug)]
pub(crate) struct RecentVersions {
    versions: Mutex<VecDeque<Arc<RecentIds>>>,
}

impl RecentVersions {
    pub(crate) fn new(first: RecentIds) -> RecentVersions {
        RecentVersions {
            versions: Mutex::new(VecDeque::from([Arc::new(first)])),
        }
    }

    /// Returns the version after the last commit.
    pub(crate) fn latest(&self) -> Arc<RecentIds> {
        Arc::clone(
            self.lock()
                .back()
                .expect("at least one version should exist"),
        )
    }

    /// Returns the version for `stage`, unless it has been evicted.
    pub(crate) fn of_stage(&self, stage: u64) -> Option<Arc<RecentIds>> {
        self.lock()
            .iter()
            .rev()
            .find(|version| version.stage == stage)
            .map(Arc::clone)
    }

    /// Adds the version for an upcoming commit. It must be available before the commit's rows become visible.
    pub(crate) fn add(&self, next: RecentIds) {
        let mut versions = self.lock();
        if versions.len() == VERSIONS_MAX {
            versions.pop_front();
        }
        versions.push_back(Arc::new(next));
    }

    /// Removes the latest version after its commit failed.
    pub(crate) fn roll_back(&self) {
        let mut versions = self.lock();
        versions.pop_back();
        assert!(
            !versions.is_empty(),
            "only an added version may be rolled back"
        );
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<RecentIds>>> {
        self.versions.lock()
    }
}

#[cfg(test)]
mod tests;
