//! The present handle of the database file: which one readers have, and when another takes its place.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use redb::{Database, ReadableDatabase};

use super::{CommitFailure, ReadView, classify, table, write};
use crate::engine::fault::{catch_engine_panic, guarded};
use crate::engine::{Batch, EngineError};
use crate::space::Space;

/// Opens the database file, the first time and after each failure.
pub(super) type Opener = Box<dyn Fn(Access) -> Result<Database, redb::DatabaseError> + Send + Sync>;

/// What may be done to the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// It is read and written.
    Write,
    /// It is only read: what redb writes stays in memory.
    Read,
}

/// The handle that the writer and all readers share.
pub(super) struct RedbFile {
    open: Opener,
    handle: RwLock<Handle>,
    /// The latest generation that was seen to be unusable.
    dead_generation: AtomicU64,
    /// Takes back a batch that may have reached the disk although its commit failed. Readers never see that batch,
    /// and nothing else is committed before this is.
    pending_rollback: Mutex<Option<Batch>>,
}

/// An opened file, until the next failure.
pub(super) struct Handle {
    database: Option<Database>,
    access: Access,
    /// Raised at each opening, from 1.
    pub(super) generation: u64,
    /// Each snapshot holds a clone.
    pub(super) readers: Arc<()>,
    /// What snapshots read until the next commit. With a journal before the engine that is seconds away, and opening the
    /// tables anew for each alert takes longer than reading them.
    cached_view: Mutex<Option<Arc<ReadView>>>,
}

impl RedbFile {
    /// Opens the file for the first time.
    pub(super) fn open(open: Opener, access: Access) -> Result<RedbFile, (Opener, EngineError)> {
        match open_database(&open, access) {
            Ok(database) => {
                let handle = RwLock::new(Handle::new(database, access, 1));
                Ok(RedbFile { open, handle, dead_generation: AtomicU64::new(0), pending_rollback: Mutex::default() })
            }
            Err(error) => Err((open, error)),
        }
    }

    /// A usable handle; opens the file again, for reading, when the last one died.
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
            // In memory alone.
            self.roll_back(&handle)?;
        }
        drop(handle);
        let handle = self.read();
        if self.is_usable(&handle) { Ok(handle) } else { Err(EngineError::Closed) }
    }

    /// The present handle if it writes the file; opens it for writing otherwise.
    pub(super) fn writable(&self) -> Result<RwLockReadGuard<'_, Handle>, EngineError> {
        // One that died while it was read still holds the file's lock; this closes it.
        let handle = self.readable()?;
        if handle.access == Access::Write {
            return Ok(handle);
        }
        drop(handle);
        // The file is opened beside the readers' handle: they go on while the disk fails, or keeps this waiting. No more
        // than the header is written by it, and that as it was.
        let database = open_database(&self.open, Access::Write)?;
        let mut handle = self.write();
        // From here on pages may be written that older snapshots refer to.
        handle.close();
        handle.set(database, Access::Write);
        self.roll_back(&handle)?;
        *self.pending_rollback() = None;
        drop(handle);
        let handle = self.read();
        // A reader may have met a failure since.
        if self.is_usable(&handle) && handle.access == Access::Write { Ok(handle) } else { Err(EngineError::Closed) }
    }

    /// A commit failed: the handle is dead, and what the commit may have left is taken back by whoever opens the next.
    pub(super) fn fail(&self, handle: &Handle, inverse: Option<Batch>) {
        *self.pending_rollback() = inverse;
        self.mark_dead(handle.generation);
    }

    /// Puts a copy of the file in its place. Gives the old handle, whose snapshots work until it is dropped.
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

    /// Takes back, in a newly opened file, what a failed commit may have left there.
    fn roll_back(&self, handle: &Handle) -> Result<(), EngineError> {
        let pending = self.pending_rollback();
        let Some(inverse) = &*pending else { return Ok(()) };
        let result = guarded("the database file", || handle.write(inverse).map_err(|failed| failed.error));
        if result.is_err() {
            self.mark_dead(handle.generation);
        }
        result
    }

    fn is_usable(&self, handle: &Handle) -> bool {
        handle.database.is_some() && self.dead_generation.load(Ordering::Acquire) < handle.generation
    }

    fn pending_rollback(&self) -> MutexGuard<'_, Option<Batch>> {
        self.pending_rollback.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // Opening is the only thing done under the write lock and is itself guarded against panics.
    fn read(&self) -> RwLockReadGuard<'_, Handle> {
        self.handle.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Handle> {
        self.handle.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    fn new(database: Database, access: Access, generation: u64) -> Handle {
        Handle { database: Some(database), access, generation, readers: Arc::default(), cached_view: Mutex::default() }
    }

    /// A transaction that reads all that was committed.
    pub(super) fn read_view(&self) -> Result<Arc<ReadView>, EngineError> {
        // Held while the transaction begins: one that began before a commit must not be kept after it.
        let mut cached = self.cached_view();
        if let Some(view) = &*cached {
            return Ok(Arc::clone(view));
        }
        let transaction = guarded("the database file", || self.database().begin_read().map_err(classify))?;
        Ok(Arc::clone(cached.insert(Arc::new(ReadView { transaction, tables: Default::default() }))))
    }

    /// Writes a batch; snapshots that are taken from then on see it.
    pub(super) fn write(&self, batch: &Batch) -> Result<(), CommitFailure> {
        let written = write(self.database(), batch);
        self.cached_view().take();
        written
    }

    fn cached_view(&self) -> MutexGuard<'_, Option<Arc<ReadView>>> {
        self.cached_view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The database of a handle that [`RedbFile`] gave out.
    fn database(&self) -> &Database {
        self.database.as_ref().expect("usable handle should have a database")
    }

    /// Closes the file and releases its lock; snapshots of it answer `Reopened` from now on.
    fn close(&mut self) {
        let view = self.cached_view().take();
        let old = self.database.take();
        // redb may panic while closing a file that it failed on.
        let _ = catch_engine_panic(move || drop(view));
        let _ = catch_engine_panic(move || drop(old));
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

/// So that later reads never meet a missing table.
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
