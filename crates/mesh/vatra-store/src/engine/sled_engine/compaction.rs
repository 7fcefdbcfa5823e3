//! Online compaction. sled reuses its segments only eventually, so erased bytes are purged by building a new database.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::files::{await_close, check_free_space, open_database};
use super::{SledEngine, Writer, classify, tagged};
use crate::durable_file::sync_parent;
use crate::engine::compaction::{copy_rows, too_busy};
use crate::engine::fault::{from_io, guarded};
use crate::engine::{Batch, Engine, EngineError, ReadOnlyReason};

fn copy_path(path: &Path) -> PathBuf {
    path.with_extension("compacting")
}

pub(super) fn remove_copy(path: &Path) {
    let _may_be_absent = fs::remove_dir_all(copy_path(path));
}

impl SledEngine {
    pub(super) fn rewrite(&self) -> Result<(), EngineError> {
        let mut writer = self.writer.lock();
        writer.queued = Some(Vec::new());
        let path = writer.path.clone();
        let cache_bytes = writer.cache_bytes;
        drop(writer);

        let result = guarded("the database directory", || {
            self.copy_and_replace(&copy_path(&path), cache_bytes)
        });
        self.writer.lock().queued = None;
        remove_copy(&path);
        result
    }

    fn copy_and_replace(&self, new: &Path, cache_bytes: usize) -> Result<(), EngineError> {
        let (copy, mut files) = open_database(new, cache_bytes)?;
        let add = |batch: &Batch| {
            check_free_space(new)?;
            for op in batch.sorted() {
                let key = tagged(op.space, op.key);
                match op.value {
                    Some(value) => copy.insert(key, value),
                    None => copy.remove(key),
                }
                .map_err(classify)?;
            }

            Ok(())
        };
        copy_rows(&*self.snapshot()?, add)?;
        copy.flush().map_err(classify)?;

        let mut writer = self.writer.lock();
        for batch in writer.queued.take().ok_or_else(too_busy)? {
            add(&batch)?;
        }
        let mut count = sled::Batch::default();
        writer.watermark.advance(&mut count);
        copy.apply_batch(count).map_err(classify)?;
        copy.flush().map_err(classify)?;
        files.sync(new).map_err(from_io)?;
        writer.watermark.save(new);

        drop(copy);
        await_close(new);
        self.replace(&mut writer, new)
    }

    /// Exchanges the database with the closed one in `new`. Readers wait meanwhile, because sled finds its files by path.
    fn replace(&self, writer: &mut Writer, new: &Path) -> Result<(), EngineError> {
        let mut shared = self.lock();
        // If the database cannot be reopened below, the next commit tries again.
        let was_broken = std::mem::replace(&mut writer.is_broken, true);
        shared.database = None;
        await_close(&writer.path);

        let exchanged = renameat_with(CWD, new, CWD, &writer.path, RenameFlags::EXCHANGE);
        if exchanged.is_ok() && sync_parent(&writer.path).is_err() {
            // Reject further writes: a power failure could undo the exchange and lose them.
            self.breaker.trip(ReadOnlyReason::Corrupt);
        }

        let (database, files) = open_database(&writer.path, writer.cache_bytes)?;
        shared.database = Some(database);
        writer.files = files;
        writer.is_broken = was_broken;
        exchanged.map_err(|error| from_io(error.into()))
    }
}
