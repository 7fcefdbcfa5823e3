//! The redb engine: copy-on-write B-trees in a single file, with quick repair enabled.
//!
//! After any I/O error, a redb handle rejects all operations. Readers then get a handle that never writes the file (see
//! [`overlay`]), so they can see all data for as long as the disk is readable. Commits are rejected and retried at most
//! once per second, and only a commit reopens the file for writing. A redb panic on a corrupt file becomes an error.
//!
//! After a failed fsync, the page cache may hold data that is not on disk. The engine never relies on that data: a
//! commit rewrites every page that it references unless an earlier fsync made it durable, and opening for writing first
//! rewrites and syncs the header.

mod compaction;
mod handle;
mod overlay;

use std::fmt;
use std::fs::File;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{
    Database, Durability, ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata,
    TableDefinition,
};

use crate::corruption::verify_checksum;
use crate::engine::circuit_breaker::CircuitBreaker;
use crate::engine::fault::{catch_engine_panic, from_io, from_panic, reason};
use crate::engine::memory::bound;
use crate::engine::{
    Batch, Direction, Engine, EngineError, EngineKind, EngineSnapshot, Health, KeyRange, OpRef,
    ReadOnlyReason, Visitor,
};
use crate::space::Space;

use self::handle::{Access, Opener, RedbFile};
use self::overlay::Overlay;

/// Minimum number of appended rows for which a cursor is used.
const CURSOR_ROWS_MIN: usize = 16;

/// An engine backed by one redb file.
pub(crate) struct RedbEngine {
    shared: Arc<RedbFile>,
    path: Option<PathBuf>,
    breaker: CircuitBreaker,
    /// Held for the duration of a commit. During compaction, it collects the commits that the copy is missing.
    writer: Mutex<Option<Vec<Batch>>>,
    cache_bytes: usize,
}

type Table = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// A failed commit.
struct CommitFailure {
    error: EngineError,
    /// The previous values of the rows, in the batch's sorted order. Set if the failure came so late that the batch may
    /// be on disk anyway.
    before: Option<Vec<Option<Vec<u8>>>>,
}

const fn table(space: Space) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
    TableDefinition::new(space.name())
}

impl RedbEngine {
    /// Opens or creates the file. Falls back to read-only access if the disk rejects writes.
    pub(crate) fn open(path: &Path, cache_bytes: usize) -> Result<RedbEngine, EngineError> {
        let file = path.to_path_buf();
        let open = move |access| {
            let mut database = Database::builder();
            database.set_cache_size(cache_bytes);
            match access {
                Access::Write => database.create(&file),
                Access::Read => open_overlay(&database, &file),
            }
        };

        compaction::remove_copy(path);
        Ok(RedbEngine {
            cache_bytes,
            ..RedbEngine::open_with(Box::new(open), Some(path.to_path_buf()))?
        })
    }

    /// Opens the file without ever writing to it. Commits stay in memory.
    pub(crate) fn open_read_only(
        path: &Path,
        cache_bytes: usize,
    ) -> Result<RedbEngine, EngineError> {
        let file = path.to_path_buf();
        let open = move |_| open_overlay(Database::builder().set_cache_size(cache_bytes), &file);
        RedbEngine::open_with(Box::new(open), None)
    }

    /// Opens a database through `open`. Tests use this to inject a faulty disk.
    pub(crate) fn open_with(
        open: Opener,
        path: Option<PathBuf>,
    ) -> Result<RedbEngine, EngineError> {
        let breaker = CircuitBreaker::default();
        let shared = RedbFile::open(open, Access::Write).or_else(|(open, error)| {
            let reason = reason(&error);
            if reason == ReadOnlyReason::Corrupt {
                return Err(error);
            }

            // Report the write error, which is more informative than the subsequent read error.
            let Ok(shared) = RedbFile::open(open, Access::Read) else {
                return Err(error);
            };

            breaker.trip(reason);
            tracing::error!(%error, "store opened read-only; writes resume when the disk recovers");
            Ok(shared)
        })?;

        Ok(RedbEngine {
            shared: Arc::new(shared),
            path,
            breaker,
            writer: Mutex::default(),
            cache_bytes: 0,
        })
    }

    /// Makes one commit attempt. A failure invalidates the current handle.
    fn attempt(&self, batch: &Batch) -> Result<(), EngineError> {
        let handle = self.shared.writable()?;
        let failed = match catch_engine_panic(|| handle.write(batch)) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failed)) => failed,
            // A panic can occur at any point. It trips the breaker permanently, so no rollback is needed.
            Err(panic) => CommitFailure {
                error: from_panic("the database file", &*panic),
                before: None,
            },
        };
        self.shared
            .fail(&handle, failed.before.map(|before| inverse(batch, &before)));
        Err(failed.error)
    }
}

impl Engine for RedbEngine {
    fn commit(&self, batch: &Batch) -> Result<(), EngineError> {
        let mut writer = self.writer.lock();
        self.breaker.admit().map_err(EngineError::ReadOnly)?;
        let Err(error) = self.attempt(batch) else {
            super::compaction::queue_commit(&mut writer, batch);
            if self.breaker.reset() {
                tracing::info!("store is writable again");
            }
            return Ok(());
        };

        if self.breaker.trip(reason(&error)) {
            tracing::error!(%error, "commit failed; store is read-only until the disk recovers");
        }

        // Reopen the file for readers now, rather than on the next read.
        if let Err(error) = self.shared.readable() {
            tracing::error!(%error, "failed to reopen the store for reading after a failed commit");
        }

        Err(error)
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        let handle = self.shared.readable()?;
        match handle.read_view() {
            Ok(view) => Ok(Box::new(RedbSnapshot {
                view,
                shared: Arc::clone(&self.shared),
                generation: handle.generation,
                _reader: handle.readers.clone(),
            })),
            Err(error) => {
                self.shared.mark_dead(handle.generation);
                Err(error)
            }
        }
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.path
            .as_deref()
            .map_or(Ok(()), |path| self.rewrite(path))
    }

    fn health(&self) -> Health {
        self.breaker.health()
    }

    fn kind(&self) -> EngineKind {
        EngineKind::Redb
    }

    fn disk_bytes(&self) -> u64 {
        const BLOCK_BYTES: u64 = 512;
        let Some(path) = &self.path else { return 0 };
        match path.metadata() {
            Ok(metadata) => metadata.blocks() * BLOCK_BYTES,
            Err(_) => 0,
        }
    }
}

impl fmt::Debug for RedbEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbEngine")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

/// A read transaction and the tables opened in it. All snapshots between two commits share one.
struct ReadView {
    transaction: ReadTransaction,
    tables: [OnceLock<Table>; Space::COUNT],
}

struct RedbSnapshot {
    view: Arc<ReadView>,
    shared: Arc<RedbFile>,
    generation: u64,
    _reader: Arc<()>,
}

impl RedbSnapshot {
    /// Runs a read. After an error that invalidates the handle, the next reader or writer reopens the file.
    fn run<T>(
        &self,
        space: Space,
        read: impl FnOnce(&Table) -> Result<T, redb::Error>,
    ) -> Result<T, EngineError> {
        let result = catch_engine_panic(|| read(self.table(space)?));
        let (error, handle_is_usable) = match result {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(redb::Error::Corrupted(detail))) => (
                EngineError::Corrupt {
                    location: space.name(),
                    detail,
                },
                true,
            ),
            Ok(Err(error)) => (classify(error), false),
            // The panic may have poisoned redb's internal locks.
            Err(panic) => (from_panic(space.name(), &*panic), false),
        };
        if !handle_is_usable {
            self.shared.mark_dead(self.generation);
        }

        Err(error)
    }

    fn table(&self, space: Space) -> Result<&Table, redb::Error> {
        let cell = &self.view.tables[space.slot()];
        if let Some(table) = cell.get() {
            return Ok(table);
        }
        let table = self.view.transaction.open_table(table(space))?;
        Ok(cell.get_or_init(|| table))
    }
}

impl EngineSnapshot for RedbSnapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        self.run(space, |table| {
            Ok(table.get(key)?.map(|value| value.value().to_vec()))
        })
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

        self.run(space, |table| {
            let mut rows = table.range((bound(range.from), bound(range.to)))?;
            loop {
                let row = match direction {
                    Direction::Forward => rows.next(),
                    Direction::Reverse => rows.next_back(),
                };
                let Some(row) = row else { return Ok(()) };
                let (key, value) = row?;
                if let ControlFlow::Break(()) = visit(key.value(), value.value()) {
                    return Ok(());
                }
            }
        })
    }

    fn len(&self, space: Space) -> Result<u64, EngineError> {
        self.run(space, |table| Ok(table.len()?))
    }
}

/// Writes `batch` in one transaction. A failure of the final commit step also returns the rows' previous values.
fn write(database: &Database, batch: &Batch) -> Result<(), CommitFailure> {
    let early = |error: redb::Error| CommitFailure {
        error: classify(error),
        before: None,
    };
    let mut transaction = database
        .begin_write()
        .map_err(|error| early(error.into()))?;
    transaction
        .set_durability(Durability::Immediate)
        .map_err(|error| early(error.into()))?;

    // Persist the allocator state, so that recovery after a crash takes a millisecond instead of a full file scan.
    transaction.set_quick_repair(true);
    let ops = batch.sorted();
    let mut before = Vec::with_capacity(ops.len());
    for run in ops.chunk_by(|a, b| a.space == b.space) {
        let mut table = transaction
            .open_table(table(run[0].space))
            .map_err(|error| early(error.into()))?;

        // Only the stream is always written at its end.
        if run[0].space == Space::Stream && try_append(&mut table, run).map_err(early)? {
            before.extend(run.iter().map(|_| None));
            continue;
        }

        for op in run {
            let old = match op.value {
                Some(value) => table.insert(op.key, value),
                None => table.remove(op.key),
            };
            before.push(
                old.map_err(|error| early(error.into()))?
                    .map(|old| old.value().to_vec()),
            );
        }
    }

    transaction.commit().map_err(|error| CommitFailure {
        error: classify(error),
        before: Some(before),
    })
}

/// Appends `ops` with a cursor, which is about three times as fast as `insert`, if they are many sorted puts that all follow
/// the last row. Returns whether it did.
fn try_append(
    table: &mut redb::Table<'_, &[u8], &[u8]>,
    ops: &[OpRef<'_>],
) -> Result<bool, redb::Error> {
    if ops.len() < CURSOR_ROWS_MIN || ops.iter().any(|op| op.value.is_none()) {
        return Ok(false);
    }

    // The cursor compares only with the last key. If that were corrupt, rows could land where lookups never find them.
    let is_before = |key: &[u8], stored: &[u8]| {
        key < ops[0].key && verify_checksum(ops[0].space, key, stored).is_ok()
    };
    if !table
        .last()?
        .is_none_or(|(key, stored)| is_before(key.value(), stored.value()))
    {
        return Ok(false);
    }

    let mut cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for op in ops {
        cursor.insert_before(op.key, op.value.unwrap_or_default())?;
    }

    cursor.close()?;
    Ok(true)
}

/// Returns the batch that undoes `batch`, given the previous values of its rows.
fn inverse(batch: &Batch, before: &[Option<Vec<u8>>]) -> Batch {
    let mut inverse = Batch::new();
    for (op, before) in batch.sorted().into_iter().zip(before) {
        match before {
            Some(value) => inverse.put(op.space, op.key, value),
            None => inverse.delete(op.space, op.key),
        }
    }
    inverse
}

fn open_overlay(builder: &redb::Builder, file: &Path) -> Result<Database, redb::DatabaseError> {
    builder.create_with_backend(Overlay::new(FileBackend::new(File::open(file)?))?)
}

fn classify(error: impl Into<redb::Error>) -> EngineError {
    match error.into() {
        redb::Error::Io(error) => from_io(error),
        redb::Error::PreviousIo | redb::Error::DatabaseClosed => EngineError::Reopened,
        redb::Error::LockPoisoned(_) | redb::Error::TransactionPoisoned => EngineError::Io(
            io::Error::other("an earlier engine operation was interrupted"),
        ),
        other => EngineError::Corrupt {
            location: "the database file",
            detail: other.to_string(),
        },
    }
}

#[cfg(test)]
mod tests;
