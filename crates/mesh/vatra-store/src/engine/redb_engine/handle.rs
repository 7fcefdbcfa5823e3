//! Lifecycle of the database handle: sharing it with readers and reopening it after failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{Database, ReadableDatabase};

use super::{CommitFailure, ReadView, classify, table, write};
use crate::engine::fault::{catch_engine_panic, guarded};
use crate::engine::{Batch, EngineError};
use crate::space::Space;

/// Opens the database file, initially and after each failure.
pub(super) type Opener = Box<dyn Fn(Access) -> Result<Database, redb::DatabaseError> + Send + Sync>;

/// The mode in which the file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read-write access.
    Write,
    /// Read-only access. Writes by redb stay in memory.
    Read,
}

/// The database file, shared by the writer and all readers.
pub(super) struct RedbFile {
    open: Opener,
    handle: RwLock<Handle>,
    /// The latest generation known to be unusable.
    dead_generation: AtomicU64,
    /// The rollback of a failed commit that may have reached the disk. Readers never see the failed batch, and the
    /// rollback precedes any other commit.
    pending_rollback: Mutex<Option<Batch>>,
}

/// An open database, valid until the next failure.
pub(super) struct Handle {
    database: Option<Database>,
    access: Access,
    /// Incremented each time the file is opened, starting at 1.
    pub(super) generation: u64,
    /// Counts open snapshots, each of which holds a clone.
    pub(super) readers: Arc<()>,
    /// The read view that snapshots share until the next commit. Behind the write-ahead log, commits are seconds apart,
    /// and reopening the tables for each alert takes longer than reading them.
    cached_view: Mutex<Option<Arc<ReadView>>>,
    /// Whether a commit was attempted through this handle.
    has_written: AtomicBool,
}

impl RedbFile {
    /// Opens the file for the first time.
    pub(super) fn open(open: Opener, access: Access) -> Result<RedbFile, (Opener, EngineError)> {
        match open_database(&open, access) {
            Ok(database) => {
                let handle = RwLock::new(Handle::new(database, access, 1));
                Ok(RedbFile {
                    open,
                    handle,
                    dead_generation: AtomicU64::new(0),
                    pending_rollback: Mutex::default(),
                })
            }
            Err(error) => Err((open, error)),
        }
    }

    /// Returns a usable handle, reopening the file read-only if the previous handle was invalidated.
    pub(super) fn readable(&self) -> Result<RwLockReadGuard<'_, Handle>, EngineError> {
        let handle = self.read();
        if self.is_usable(&handle) {
            return Ok(handle);
        }

        drop(handle);
        let mut handle = self.write();
        if !self.is_usable(&handle) {
            handle.close();
            handle.set(open_database(&self.open, Access::Read)?, Access::Read);
            // The rollback is applied only to the in-memory overlay.
            self.roll_back(&handle)?;
        }

        drop(handle);
        let handle = self.read();
        if self.is_usable(&handle) {
            Ok(handle)
        } else {
            Err(EngineError::Closed)
        }
    }

    /// Returns a writable handle, reopening the file if necessary.
    pub(super) fn writable(&self) -> Result<RwLockReadGuard<'_, Handle>, EngineError> {
        // A handle that was invalidated by a read still holds the file lock. This call closes it.
        let handle = self.readable()?;
        if handle.access == Access::Write {
            return Ok(handle);
        }

        drop(handle);

        // Keep the readers' handle open, so that reads continue if this call fails or blocks. Opening only rewrites the
        // header, unchanged.
        let database = open_database(&self.open, Access::Write)?;
        let mut handle = self.write();

        // Close the old handle: from here on, pages that older snapshots reference may be overwritten.
        handle.close();
        handle.set(database, Access::Write);
        self.roll_back(&handle)?;
        *self.pending_rollback() = None;
        drop(handle);
        let handle = self.read();

        // A reader may have invalidated the handle in the meantime.
        if self.is_usable(&handle) && handle.access == Access::Write {
            Ok(handle)
        } else {
            Err(EngineError::Closed)
        }
    }

    /// Invalidates `handle` after a failed commit, and schedules `inverse` to be applied when the file is reopened.
    pub(super) fn fail(&self, handle: &Handle, inverse: Option<Batch>) {
        *self.pending_rollback() = inverse;
        self.mark_dead(handle.generation);
    }

    /// Replaces the database with `copy`. Returns the old handle, whose snapshots stay valid until it is dropped.
    pub(super) fn replace(
        &self,
        copy: Database,
        rename: impl FnOnce() -> Result<(), EngineError>,
    ) -> Result<Handle, EngineError> {
        let mut handle = self.write();
        rename()?;
        let next = Handle::new(copy, Access::Write, handle.generation + 1);
        Ok(std::mem::replace(&mut handle, next))
    }

    pub(super) fn mark_dead(&self, generation: u64) {
        self.dead_generation.fetch_max(generation, Ordering::AcqRel);
    }

    /// Applies the pending rollback, if any, to a newly opened file.
    fn roll_back(&self, handle: &Handle) -> Result<(), EngineError> {
        let pending = self.pending_rollback();
        let Some(inverse) = &*pending else {
            return Ok(());
        };

        let result = guarded("the database file", || {
            handle.write(inverse).map_err(|failed| failed.error)
        });
        if result.is_err() {
            self.mark_dead(handle.generation);
        }

        result
    }

    fn is_usable(&self, handle: &Handle) -> bool {
        handle.database.is_some()
            && self.dead_generation.load(Ordering::Acquire) < handle.generation
    }

    fn pending_rollback(&self) -> MutexGuard<'_, Option<Batch>> {
        self.pending_rollback.lock()
    }

    fn read(&self) -> RwLockReadGuard<'_, Handle> {
        self.handle.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Handle> {
        self.handle.write()
    }
}

impl Drop for RedbFile {
    fn drop(&mut self) {
        let mut handle = self.write();
        // An invalidated handle may hold poisoned locks, so it must be closed where a panic can be caught.
        if self.is_usable(&handle) && !handle.has_written.load(Ordering::Relaxed) {
            handle.close_without_commit();
        }
    }
}

impl Handle {
    fn new(database: Database, access: Access, generation: u64) -> Handle {
        Handle {
            database: Some(database),
            access,
            generation,
            readers: Arc::default(),
            cached_view: Mutex::default(),
            has_written: AtomicBool::new(false),
        }
    }

    /// Returns a read view of all commits so far.
    pub(super) fn read_view(&self) -> Result<Arc<ReadView>, EngineError> {
        // Hold the lock while the transaction begins, so that a view from before a commit is never cached after it.
        let mut cached = self.cached_view();
        if let Some(view) = &*cached {
            return Ok(Arc::clone(view));
        }

        let transaction = guarded("the database file", || {
            self.database().begin_read().map_err(classify)
        })?;
        Ok(Arc::clone(cached.insert(Arc::new(ReadView {
            transaction,
            tables: Default::default(),
        }))))
    }

    /// Commits `batch` and invalidates the cached view, so that new snapshots see it.
    pub(super) fn write(&self, batch: &Batch) -> Result<(), CommitFailure> {
        self.has_written.store(true, Ordering::Relaxed);
        let written = write(self.database(), batch);
        self.cached_view().take();
        written
    }

    fn cached_view(&self) -> MutexGuard<'_, Option<Arc<ReadView>>> {
        self.cached_view.lock()
    }

    /// Returns the database. [`RedbFile`] only hands out handles that have one.
    fn database(&self) -> &Database {
        self.database
            .as_ref()
            .expect("usable handle should have a database")
    }

    /// Closes the file and releases its lock. Its snapshots return `Reopened` from then on.
    fn close(&mut self) {
        let view = self.cached_view().take();
        let old = self.database.take();
        // redb may panic while closing a file after an error.
        let _ = catch_engine_panic(move || drop(view));
        let _ = catch_engine_panic(move || drop(old));
    }

    /// Closes the file without the commit that redb normally makes on close.
    ///
    /// A process that only reads the store, such as `vatra fsck`, must not commit to a file that may be corrupt. redb
    /// skips the commit if the database is dropped during unwinding. The next open needs no scan, because every commit
    /// stores the allocator state.
    fn close_without_commit(&mut self) {
        self.cached_view().take();
        let database = self.database.take();
        let _ = catch_engine_panic(move || {
            let _database = database;
            std::panic::resume_unwind(Box::new(()))
        });
    }

    fn set(&mut self, database: Database, access: Access) {
        self.database = Some(database);
        self.access = access;
        self.generation += 1;
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.close();
    }
}

fn open_database(open: &Opener, access: Access) -> Result<Database, EngineError> {
    guarded("the database file", || {
        let database = open(access).map_err(classify)?;
        create_missing_tables(&database)?;
        Ok(database)
    })
}

/// Creates the table of every key space, so that reads never find one missing.
pub(super) fn create_missing_tables(database: &Database) -> Result<(), EngineError> {
    let transaction = database.begin_read().map_err(classify)?;
    let tables_present = transaction.list_tables().map_err(classify)?.count();
    drop(transaction);
    if tables_present == Space::COUNT {
        return Ok(());
    }

    let mut transaction = database.begin_write().map_err(classify)?;
    transaction.set_quick_repair(true);
    for space in Space::ALL {
        transaction.open_table(table(space)).map_err(classify)?;
    }

    transaction.commit().map_err(classify)
}
