//! In-memory engine and simulated disk.
//!
//! Simulates crashes, rollbacks, a full disk and bit flips. It uses no clock and no randomness: the caller decides
//! which writes survive.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::{LogId, Seq, WallMs};

use crate::engine::{
    Batch, Direction, Engine, EngineError, EngineKind, EngineSnapshot, Health, KeyRange,
    ReadOnlyReason, Visitor,
};
use crate::rows::entry_key;
use crate::space::Space;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A simulated disk. It outlives the stores opened on it, and clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<DiskState>>,
}

/// A point-in-time copy of a disk, for [`MemoryDisk::restore`].
#[derive(Clone, Debug)]
pub struct DiskImage {
    spaces: [Arc<Rows>; Space::COUNT],
}

/// Identifies one operation of a batch that was not synced at the time of a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsyncedOp {
    /// The index of the batch, counted from the oldest unsynced one.
    pub batch_index: usize,
    /// The index of the operation in the batch, ordered by key space and key.
    pub op_index: usize,
    /// The number of operations in the batch.
    pub op_count: usize,
}

#[derive(Debug, Default)]
struct DiskState {
    /// The visible rows: the durable rows with the unsynced batches applied.
    spaces: [Arc<Rows>; Space::COUNT],
    unsynced: Vec<UnsyncedBatch>,
    /// Incremented by each crash, which invalidates the engines opened before it.
    generation: u64,
    fault: Option<ReadOnlyReason>,
    /// Number of commits rejected because of an injected fault.
    rejected: u64,
    sync_is_held: bool,
}

/// A batch that a crash may lose, with the previous values of its rows.
#[derive(Debug)]
struct UnsyncedBatch {
    ops: Vec<OwnedOp>,
}

#[derive(Debug)]
struct OwnedOp {
    space: Space,
    key: Vec<u8>,
    after: Option<Vec<u8>>,
    before: Option<Vec<u8>>,
}

impl MemoryDisk {
    /// Creates an empty disk on which every commit is immediately durable.
    #[must_use]
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Opens an engine on this disk. The engine is closed by the next crash.
    #[must_use]
    pub fn open(&self) -> MemoryEngine {
        let generation = self.lock().generation;
        MemoryEngine {
            disk: self.clone(),
            generation,
        }
    }

    /// Sets whether commits return before they are durable, as on a disk that ignores fsync.
    pub fn hold_sync(&self, held: bool) {
        self.lock().sync_is_held = held;
    }

    /// Makes all commits so far durable.
    pub fn sync(&self) {
        self.lock().unsynced.clear();
    }

    /// Returns the number of committed batches that a crash could lose.
    #[must_use]
    pub fn unsynced_count(&self) -> usize {
        self.lock().unsynced.len()
    }

    /// Simulates a power failure, which closes all open engines.
    ///
    /// `keep` decides for each unsynced operation whether it reached the disk. Keeping all or none of a batch's
    /// operations models an atomic engine. Any other choice models a torn write.
    pub fn crash(&self, keep: &mut dyn FnMut(UnsyncedOp) -> bool) {
        let mut state = self.lock();
        state.generation += 1;
        let unsynced = std::mem::take(&mut state.unsynced);

        // Undo all unsynced operations, newest first, then redo those that survive.
        for op in unsynced
            .iter()
            .rev()
            .flat_map(|batch| batch.ops.iter().rev())
        {
            state.set(op.space, &op.key, op.before.as_deref());
        }

        for (batch_index, batch) in unsynced.iter().enumerate() {
            for (op_index, op) in batch.ops.iter().enumerate() {
                if keep(UnsyncedOp {
                    batch_index,
                    op_index,
                    op_count: batch.ops.len(),
                }) {
                    state.set(op.space, &op.key, op.after.as_deref());
                }
            }
        }
    }

    /// Copies the disk's contents, as a backup or a cloned host would.
    #[must_use]
    pub fn image(&self) -> DiskImage {
        DiskImage {
            spaces: self.lock().spaces.clone(),
        }
    }

    /// Restores the disk to `image` and closes all open engines.
    pub fn restore(&self, image: &DiskImage) {
        let mut state = self.lock();
        state.generation += 1;
        state.unsynced.clear();
        state.spaces = image.spaces.clone();
    }

    /// Empties the disk, as if it had been replaced, and closes all open engines.
    pub fn wipe(&self) {
        self.restore(&DiskImage {
            spaces: Default::default(),
        });
    }

    /// Makes all further commits fail with the given reason. `None` clears the fault.
    pub fn set_fault(&self, fault: Option<ReadOnlyReason>) {
        self.lock().fault = fault;
    }

    /// Returns the number of commits that were rejected because of an injected fault.
    #[must_use]
    pub fn rejected_count(&self) -> u64 {
        self.lock().rejected
    }

    /// Flips one bit of a stored entry. Returns whether the entry exists.
    pub fn flip_entry(&self, log: LogId, seq: Seq, bit: usize) -> bool {
        self.flip_bit(Space::Entries, &entry_key(log, seq), bit)
    }

    /// Flips one bit of a stored value. `bit` is taken modulo the value's length. Returns whether the row exists.
    pub fn flip_bit(&self, space: Space, key: &[u8], bit: usize) -> bool {
        let mut state = self.lock();
        let rows = Arc::make_mut(&mut state.spaces[space.slot()]);
        match rows.get_mut(key) {
            Some(value) if !value.is_empty() => {
                let bit = bit % (value.len() * 8);
                value[bit / 8] ^= 1 << (bit % 8);
                true
            }
            _ => false,
        }
    }

    /// Deletes a row, as if the disk had lost it. Returns whether the row existed.
    pub fn lose_row(&self, space: Space, key: &[u8]) -> bool {
        let mut state = self.lock();
        Arc::make_mut(&mut state.spaces[space.slot()])
            .remove(key)
            .is_some()
    }

    /// Returns the keys of `space`, for example to choose one for [`MemoryDisk::flip_bit`].
    #[must_use]
    pub fn keys(&self, space: Space) -> Vec<Vec<u8>> {
        self.lock().spaces[space.slot()].keys().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }
}

impl DiskState {
    fn apply(&mut self, batch: &Batch) {
        let mut ops = Vec::with_capacity(batch.len());
        for op in batch.sorted() {
            let before = self.set(op.space, op.key, op.value);
            ops.push(OwnedOp {
                space: op.space,
                key: op.key.to_vec(),
                after: op.value.map(<[u8]>::to_vec),
                before,
            });
        }

        self.unsynced.push(UnsyncedBatch { ops });
    }

    fn set(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) -> Option<Vec<u8>> {
        let rows = Arc::make_mut(&mut self.spaces[space.slot()]);
        match value {
            Some(value) => rows.insert(key.to_vec(), value.to_vec()),
            None => rows.remove(key),
        }
    }
}

/// An engine on a [`MemoryDisk`].
#[derive(Debug)]
pub struct MemoryEngine {
    disk: MemoryDisk,
    generation: u64,
}

impl MemoryEngine {
    fn lock_if_open(&self) -> Result<MutexGuard<'_, DiskState>, EngineError> {
        let state = self.disk.lock();
        if state.generation == self.generation {
            Ok(state)
        } else {
            Err(EngineError::Closed)
        }
    }
}

impl Engine for MemoryEngine {
    fn commit(&self, batch: &Batch) -> Result<(), EngineError> {
        let mut state = self.lock_if_open()?;
        if let Some(reason) = state.fault {
            state.rejected += 1;
            return Err(EngineError::ReadOnly(reason));
        }
        if state.sync_is_held {
            state.apply(batch);
            return Ok(());
        }

        // A durable commit is never rolled back, so no undo data is kept.
        state.unsynced.clear();
        for op in batch.sorted() {
            state.set(op.space, op.key, op.value);
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        Ok(Box::new(MemorySnapshot {
            spaces: self.lock_if_open()?.spaces.clone(),
        }))
    }

    fn health(&self) -> Health {
        match self.disk.lock().fault {
            None => Health::Writable,
            Some(reason) => Health::ReadOnly {
                reason,
                since: WallMs::default(),
            },
        }
    }

    fn kind(&self) -> EngineKind {
        EngineKind::Memory
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

struct MemorySnapshot {
    spaces: [Arc<Rows>; Space::COUNT],
}

impl EngineSnapshot for MemorySnapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.spaces[space.slot()].get(key).cloned())
    }

    fn scan(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), EngineError> {
        if range.is_empty() {
            return Ok(());
        }

        let bounds = (bound(range.from), bound(range.to));
        let mut rows = self.spaces[space.slot()].range::<[u8], _>(bounds);
        let mut step = |(key, value): (&Vec<u8>, &Vec<u8>)| visit(key, value);
        let _: ControlFlow<()> = match direction {
            Direction::Forward => rows.try_for_each(&mut step),
            Direction::Reverse => rows.rev().try_for_each(&mut step),
        };
        Ok(())
    }

    fn len(&self, space: Space) -> Result<u64, EngineError> {
        Ok(self.spaces[space.slot()].len() as u64)
    }
}

/// Converts an optional key into an inclusive bound.
pub(crate) fn bound(key: Option<&[u8]>) -> Bound<&[u8]> {
    key.map_or(Bound::Unbounded, Bound::Included)
}
