//! Online compaction.
//!
//! redb's own compaction needs exclusive access and leaves old data in free pages. Instead, a snapshot is copied into a
//! new file, the commits made in the meantime are applied to it, and it replaces the old file.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::Database;
use redb::backends::FileBackend;

use super::handle::{Handle, create_missing_tables};
use super::{RedbEngine, classify, write};
use crate::durable_file::sync_parent;
use crate::engine::compaction::{copy_rows, too_busy};
use crate::engine::fault::{from_io, guarded};
use crate::engine::{Batch, Engine, EngineError, ReadOnlyReason};

const EXTENSION: &str = "compacting";

/// Maximum time to wait for the readers of the old file to finish.
const READER_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn remove_copy(path: &Path) {
    // Ignore errors: the file usually does not exist.
    let _ = fs::remove_file(path.with_extension(EXTENSION));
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
            .create_with_backend(FileBackend::new(file))
            .map_err(classify)?;
        create_missing_tables(&copy)?;
        Ok(copy)
    }
}
