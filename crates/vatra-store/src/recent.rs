//! Id rows that were written lately and not yet put where they belong.
//!
//! Record ids are hashes: each new id row lies on another page of the `ids` space, and writing those pages costs
//! more than all the rest of a commit. So a commit writes its id rows side by side into one row of the `recent`
//! space, and memory knows them. Once there are many, a sweep through the ids in order moves some at a time,
//! neighbours together, into `ids`. Reopening replays the `recent` rows.
//!
//! What must stay true: `recent` rows replayed in order give the rows in memory; a `recent` row is deleted only
//! after a whole sweep has passed since it was written; for each id, memory is newer than the `ids` space.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use vatra_model::{Position, RecordId};

use crate::corruption::checksum;
use crate::engine::Batch;
use crate::rows::{FieldReader, ID_VALUE_BYTES, IdRow};
use crate::space::Space;

/// Id rows in memory before the sweep begins to move some: 48 bytes each.
pub(crate) const RECENT_ROWS_MAX: usize = 64 * 1024;
/// Id rows that the sweep moves at least, when it moves any.
const SPILL_ROWS_MIN: usize = 512;
/// `recent` rows that one commit deletes at most.
const DELETED_ROWS_MAX: u64 = 4;
/// Rows are kept by the first 12 bits of their id.
const BUCKETS: u16 = 1 << 12;
/// How many states back a reader may still find its own; a slower one takes another snapshot. In a bulk import each
/// state holds a megabyte of buckets that no other shares.
const VERSIONS_MAX: usize = 8;

/// Buckets are the leaves of a tree of three levels, each node with so many children: a commit of one change copies three nodes.
const FAN_OUT: usize = 1 << 4;
const _: () = assert!(FAN_OUT.pow(3) == BUCKETS as usize);

type Bucket = Vec<(RecordId, IdRow)>;
type Node<T> = [Arc<T>; FAN_OUT];

/// The recent id rows after one commit. Cloning shares the buckets.
#[derive(Clone, Debug)]
pub(crate) struct RecentIds {
    /// Numbers the commits that held id rows, from 1; the key of their `recent` row.
    stage: u64,
    /// Records that have a position.
    record_count: u64,
    buckets: Node<Node<Node<Bucket>>>,
    row_count: usize,
    /// The bucket that the sweep comes to next.
    next_bucket: u16,
    /// The last stage before the present sweep began.
    sweep_stage: u64,
    /// `recent` rows up to this stage are no longer needed.
    obsolete_stage: u64,
    /// The oldest `recent` row on disk.
    oldest_stage: u64,
}

/// What a `recent` row says.
struct StageRow {
    record_count: u64,
    /// The buckets that were moved into `ids`: from the first to before the second.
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

    /// Records that have a position.
    pub(crate) fn record_count(&self) -> u64 {
        self.record_count
    }

    /// The recent row of a record.
    pub(crate) fn id(&self, record: RecordId) -> Option<IdRow> {
        let bucket = self.bucket(bucket_of(record));
        let index = bucket.binary_search_by_key(&record, |(record, _)| *record).ok()?;
        Some(bucket[index].1)
    }

    /// Recent rows by id from one id on.
    pub(crate) fn iter_from(&self, record: RecordId) -> impl Iterator<Item = (RecordId, IdRow)> {
        let buckets = (bucket_of(record)..BUCKETS).map(|bucket| self.bucket(bucket));
        buckets.flatten().copied().skip_while(move |(id, _)| *id < record)
    }

    /// The state after a commit with these id rows, and what it writes. `first` is the first position of the
    /// commit: records created from there on are new.
    pub(crate) fn staged(&self, ids: &[(RecordId, IdRow)], first: Position, batch: &mut Batch) -> RecentIds {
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
        let row = StageRow { record_count: next.record_count, spilled: (from, to), ids: ids.to_vec() };
        put_checksummed(batch, Space::Recent, &next.stage.to_be_bytes(), &row.encode());
        next
    }

    /// Knows these rows, in memory alone, in place of damaged stages up to the last one.
    pub(crate) fn insert_unpersisted(&mut self, ids: &[(RecordId, IdRow)], last_stage: u64) {
        self.insert(ids);
        self.stage = self.stage.max(last_stage);
    }

    /// Repeats what a commit did. Stages come in order; one that is damaged is left out. `None`: the row is
    /// malformed, and nothing changed.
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

    /// Writes rows from the next bucket on to where they belong, if there are too many; says up to which bucket.
    fn spill(&mut self, incoming: &[(RecordId, IdRow)], batch: &mut Batch) -> u16 {
        let from = self.next_bucket;
        // A deleted row takes room until the sweep has passed, so deleting moves the sweep on.
        let deleted = incoming.iter().filter(|(_, id)| *id == IdRow::DELETED).count();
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

    /// The sweep passed these buckets; at the end it begins anew.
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
            // Everything written before this sweep began was passed by it.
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
            let bucket = Arc::make_mut(self.bucket_mut(bucket_of(*record)));
            match bucket.binary_search_by_key(record, |(record, _)| *record) {
                Ok(index) => bucket[index].1 = *id,
                Err(index) => {
                    // A copy has no room to spare, and would double its memory for one row.
                    bucket.reserve_exact(1);
                    bucket.insert(index, (*record, *id));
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

    /// A few at a time: a commit of one change must not pay for thousands.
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
        let mut value = Vec::with_capacity(HEAD_BYTES + self.ids.len() * (RecordId::LEN + ID_VALUE_BYTES));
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
        let spilled = (u16::from_be_bytes(fields.take()?), u16::from_be_bytes(fields.take()?));
        if spilled.0 > spilled.1 || spilled.1 > BUCKETS {
            return None;
        }
        let mut ids = Vec::new();
        while !fields.0.is_empty() {
            let record = RecordId(fields.take()?);
            ids.push((record, IdRow::decode(&fields.take::<ID_VALUE_BYTES>()?)?));
        }
        Some(StageRow { record_count, spilled, ids })
    }
}

/// The id rows that a `recent` row holds.
pub(crate) fn ids_of(value: &[u8]) -> Option<Vec<(RecordId, IdRow)>> {
    StageRow::decode(value).map(|row| row.ids)
}

pub(crate) fn put_checksummed(batch: &mut Batch, space: Space, key: &[u8], value: &[u8]) {
    batch.put_parts(space, key, &[value, &checksum(space, key, value)]);
}

/// Which child leads to a bucket, on each level.
fn path_to(bucket: u16) -> [usize; 3] {
    let bucket = usize::from(bucket);
    [bucket / FAN_OUT / FAN_OUT, bucket / FAN_OUT % FAN_OUT, bucket % FAN_OUT]
}

fn bucket_of(record: RecordId) -> u16 {
    u16::from_be_bytes([record.0[0], record.0[1]]) >> 4
}

/// The latest states, so that each reader finds the one that its engine snapshot goes with.
#[derive(Debug)]
pub(crate) struct RecentVersions {
    versions: Mutex<VecDeque<Arc<RecentIds>>>,
}

impl RecentVersions {
    pub(crate) fn new(first: RecentIds) -> RecentVersions {
        RecentVersions { versions: Mutex::new(VecDeque::from([Arc::new(first)])) }
    }

    /// The state after the last commit.
    pub(crate) fn latest(&self) -> Arc<RecentIds> {
        Arc::clone(self.lock().back().expect("at least one version should exist"))
    }

    /// The state after the commit of a stage, unless that is long ago.
    pub(crate) fn of_stage(&self, stage: u64) -> Option<Arc<RecentIds>> {
        self.lock().iter().rev().find(|version| version.stage == stage).map(Arc::clone)
    }

    /// Adds the state after a commit that is about to be made, so that it is there when its rows are.
    pub(crate) fn add(&self, next: RecentIds) {
        let mut versions = self.lock();
        if versions.len() == VERSIONS_MAX {
            versions.pop_front();
        }
        versions.push_back(Arc::new(next));
    }

    /// The commit of the latest state failed.
    pub(crate) fn roll_back(&self) {
        let mut versions = self.lock();
        versions.pop_back();
        assert!(!versions.is_empty(), "only an added version may be rolled back");
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<RecentIds>>> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
