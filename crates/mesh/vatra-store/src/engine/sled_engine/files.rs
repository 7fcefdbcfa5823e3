//! File handling for sled: opening the database, the fsyncs that sled omits, and free-space checks.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, SystemTime};

use super::classify;
use crate::durable_file;
use crate::engine::EngineError;
use crate::engine::fault::{from_io, guarded};
use crate::fsync;

/// sled's segment size in bytes. A node larger than a quarter of a segment spills into a blob file, which is rare at
/// this size.
const SEGMENT_BYTES: usize = 4 * 1024 * 1024;
/// Free space in bytes below which commits are rejected. On a completely full disk, sled cannot write, read reliably or
/// reopen.
const FREE_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// Free space in bytes below which the database is not opened. Opening writes, and after a failed attempt sled reports
/// corruption.
const OPEN_FREE_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Maximum number of attempts, `LOCK_RETRY` apart, to get the file lock of a database that was just closed.
///
/// sled's threads release the file only when their last task is done. A loaded host may need the full five seconds.
const LOCK_TRIES_MAX: u32 = 500;
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// The files that sled does not sync itself.
pub(super) struct SyncedFiles {
    log: File,
    blobs: BTreeSet<OsString>,
    blobs_changed: Option<SystemTime>,
}

impl SyncedFiles {
    /// Opens the log file, and syncs the configuration file, the blobs and the directories once.
    pub(super) fn open(path: &Path) -> io::Result<SyncedFiles> {
        let mut files = SyncedFiles {
            log: File::open(path.join("db"))?,
            blobs: BTreeSet::new(),
            blobs_changed: None,
        };

        fsync::sync_all(&File::open(path.join("conf"))?)?;
        files.sync(path)?;
        durable_file::sync_directory(path)?;
        durable_file::sync_parent(path)?;
        Ok(files)
    }

    /// Syncs new blob files and then the log. The order matters, because the log references the blobs.
    pub(super) fn sync(&mut self, path: &Path) -> io::Result<()> {
        let blobs = path.join("blobs");
        let changed = blobs.metadata()?.modified()?;
        if self.blobs_changed != Some(changed) {
            let mut present = BTreeSet::new();
            for blob in fs::read_dir(&blobs)? {
                let name = blob?.file_name();
                if !self.blobs.contains(&name) {
                    match File::open(blobs.join(&name)) {
                        Ok(file) => fsync::sync_all(&file)?,
                        // sled deleted the blob in the meantime.
                        Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                        Err(error) => return Err(error),
                    }
                }

                present.insert(name);
            }

            durable_file::sync_directory(&blobs)?;
            self.blobs = present;
            self.blobs_changed = Some(changed);
        }

        fsync::sync_data(&self.log)
    }
}

/// Opens or creates the database, and the files that must be synced with it.
pub(super) fn open_database(
    path: &Path,
    cache_bytes: usize,
) -> Result<(sled::Db, SyncedFiles), EngineError> {
    if path.exists() {
        require_free_bytes(path, OPEN_FREE_BYTES_MIN)?;
    }

    await_close(path);
    let database = guarded("the database directory", || {
        sled::Config::new()
            .path(path)
            .cache_capacity(cache_bytes as u64)
            .segment_size(SEGMENT_BYTES)
            .flush_every_ms(None)
            .open()
            .map_err(classify)
    })?;

    let files = SyncedFiles::open(path).map_err(from_io)?;
    Ok((database, files))
}

/// Waits until the threads of a dropped database have released its files.
pub(super) fn await_close(path: &Path) {
    await_lock(&path.join("db"), || thread::sleep(LOCK_RETRY));
}

/// Waits until sled's file lock is free, because sled fails instead of waiting for it.
///
/// The directory lock excludes other processes, so only a closing sled instance in this process can hold it. After
/// [`LOCK_TRIES_MAX`] attempts, or if the lock cannot be tested, sled is left to report the error.
fn await_lock(log: &Path, mut sleep: impl FnMut()) {
    for _ in 0..LOCK_TRIES_MAX {
        // Open a new handle each time. Dropping it releases the lock, even if the file was replaced.
        match File::open(log).map(|file| file.try_lock()) {
            Ok(Err(TryLockError::WouldBlock)) => sleep(),
            _ => return,
        }
    }
}

/// Fails with a full-disk error while some space remains, because sled is unreliable on a full disk.
pub(super) fn check_free_space(path: &Path) -> Result<(), EngineError> {
    require_free_bytes(path, FREE_BYTES_MIN)
}

fn require_free_bytes(path: &Path, bytes: u64) -> Result<(), EngineError> {
    let space = rustix::fs::statvfs(path).map_err(|error| from_io(error.into()))?;
    let free = space.f_bavail.saturating_mul(space.f_frsize);
    if free >= bytes {
        Ok(())
    } else {
        Err(from_io(io::ErrorKind::StorageFull.into()))
    }
}

/// Returns the disk usage in bytes of the entries of `directory`, without recursing into subdirectories.
pub(super) fn allocated_bytes(directory: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.metadata().ok())
        .map(|metadata| metadata.blocks() * BLOCK_BYTES)
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::sled_engine::SledEngine;
    use crate::fsync::tests::with_failing_fsync;

    #[test]
    fn wait_for_closing_database_is_bounded() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("sled");
        let log = path.join("db");
        let open = SledEngine::open(&path, 1 << 20).unwrap();
        let mut sleeps = 0;
        await_lock(&log, || sleeps += 1);
        assert_eq!(sleeps, LOCK_TRIES_MAX, "sled must lock this file");

        drop(open);
        let take = || {
            let held = File::open(&log).unwrap();
            held.lock().unwrap();
            held
        };
        let mut held = Some(take());
        let mut sleeps = 0;
        await_lock(&log, || {
            sleeps += 1;
            if sleeps == 3 {
                held = None;
            }
        });
        assert_eq!(sleeps, 3);

        let held = take();
        let mut sleeps = 0;
        await_lock(&log, || sleeps += 1);
        assert_eq!(sleeps, LOCK_TRIES_MAX);
        drop(held);
        await_lock(&log, || panic!("the lock must be free"));
        await_lock(&path.join("not there"), || panic!("the lock must be free"));
        SledEngine::open(&path, 1 << 20).unwrap();
    }

    #[test]
    fn every_file_and_directory_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sled");
        fs::create_dir_all(path.join("blobs")).unwrap();
        for name in ["db", "conf", "blobs/1"] {
            fs::write(path.join(name), b"data").unwrap();
        }
        assert!(SyncedFiles::open(&path).is_ok());

        for name in ["db", "conf", "blobs/1", "blobs", ".", ".."] {
            let result = with_failing_fsync(&path.join(name), || SyncedFiles::open(&path));
            assert!(result.is_err(), "{name}");
        }
    }
}
