//! Online compaction.
//!
//! redb's own compaction needs exclusive access and leaves old data in free pages. Instead, a snapshot is copied into a
//! new file, the commits made in the meantime are applied to it, and it replaces the old file.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use redb::Database;
use redb::backends::FileBackend;

use super::handle::{Handle, create_missing_tables};
use super::{RedbEngine, classify, write};
use crate::durable_file::sync_parent;
use crate::engine::fault::{from_io, guarded};
use crate::engine::{
    Batch, Direction, Engine, EngineError, EngineSnapshot, KeyRange, ReadOnlyReason,
};
use crate::{MetaKey, Space};

const EXTENSION: &str = "compacting";
/// Number of bytes copied per fsync. The commit of an alert may have to wait for one such fsync.
const COPY_BATCH_BYTES: usize = 512 << 10;
/// Maximum size in bytes of the commits queued for the copy. Compaction is aborted beyond it.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Maximum time to wait for the readers of the old file to finish.
const READER_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn remove_copy(path: &Path) {
    // Ignore errors: the file usually does not exist.
    let _ = fs::remove_file(path.with_extension(EXTENSION));
}

pub(super) fn queue_commit(queue: &mut Option<Vec<Batch>>, batch: &Batch) {
    let Some(batches) = queue else { return };

    let queued_bytes: usize = batches.iter().map(Batch::byte_len).sum();
    if queued_bytes > QUEUED_BYTES_MAX {
        *queue = None;
    } else {
        batches.push(batch.clone());
    }
}

impl RedbEngine {
    pub(super) fn rewrite(&self, path: &Path) -> Result<(), EngineError> {
        let old = guarded("the database file", || self.copy_and_replace(path));
        *self.writer.lock() = None;
        remove_copy(path);

        let old = old?;
        let since = Instant::now();
        while Arc::strong_count(&old.readers) > 1 && since.elapsed() < READER_DRAIN_TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn copy_and_replace(&self, path: &Path) -> Result<Handle, EngineError> {
        let new = path.with_extension(EXTENSION);
        let copy = self.create_empty_copy(path, &new)?;
        let add = |batch: &Batch| write(&copy, batch).map_err(|failed| failed.error);

        // A commit between these two statements is applied to the copy twice, which is idempotent.
        *self.writer.lock() = Some(Vec::new());
        let snapshot = self.snapshot()?;
        copy_rows(&*snapshot, add)?;

        // Apply most queued commits while writers continue, and block writers only for the remainder.
        let too_busy = || {
            EngineError::Io(io::Error::other(
                "compaction aborted: too much data was written during the copy",
            ))
        };
        let most = self
            .writer
            .lock()
            .as_mut()
            .map(std::mem::take)
            .ok_or_else(too_busy)?;
        for batch in &most {
            add(batch)?;
        }

        let mut writer = self.writer.lock();
        for batch in writer.take().ok_or_else(too_busy)? {
            add(&batch)?;
        }

        let old = self
            .shared
            .replace(copy, || fs::rename(&new, path).map_err(from_io))?;
        if let Err(error) = sync_parent(path) {
            // Reject further writes: a power failure could undo the rename and lose them.
            self.breaker.trip(ReadOnlyReason::Corrupt);
            return Err(from_io(error));
        }
        Ok(old)
    }

    /// Creates an empty database at `new`, with the permissions of the one at `path`.
    fn create_empty_copy(&self, path: &Path, new: &Path) -> Result<Database, EngineError> {
        let file = fs::File::create_new(new).map_err(from_io)?;
        let permissions = fs::metadata(path).map_err(from_io)?.permissions();
        file.set_permissions(permissions).map_err(from_io)?;

        let copy = Database::builder()
            .set_cache_size(self.cache_bytes)
            .create_with_backend(FileBackend::new(file).map_err(classify)?)
            .map_err(classify)?;
        create_missing_tables(&copy)?;
        Ok(copy)
    }
}

/// Passes every row of `snapshot`, except the mark that compaction is due, to `add` in batches.
fn copy_rows(
    snapshot: &dyn EngineSnapshot,
    add: impl Fn(&Batch) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut batch = Batch::new();
    let mut added = Ok(());
    for space in Space::ALL {
        snapshot.scan(
            space,
            KeyRange::ALL,
            Direction::Forward,
            &mut |key, value| {
                if (space, key) != (Space::Meta, MetaKey::GARBAGE.as_bytes()) {
                    batch.put(space, key, value);
                }
                if batch.byte_len() >= COPY_BATCH_BYTES && added.is_ok() {
                    added = add(&std::mem::take(&mut batch));
                }

                if added.is_ok() {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;
    }

    added?;
    add(&batch)
}
