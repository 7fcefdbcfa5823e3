//! The sled 0.34.7 engine, with workarounds for durability and isolation.
//!
//! sled's `flush` only requests write-back (`sync_file_range`), so each commit also calls fsync on the log file. sled
//! never syncs its configuration file, its directories or the blob files that hold large nodes, so those are synced
//! here too. sled has no snapshots, which are emulated with an [`UndoLog`].
//!
//! On a full disk, sled can neither read reliably nor open, so commits are rejected while some space remains. After any
//! other failure, the old handle serves reads as far as sled allows, until the next commit attempt reopens the
//! database.

mod compaction;
mod files;
mod watermark;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::files::{SyncedFiles, allocated_bytes, check_free_space, open_database};
use self::watermark::Watermark;
use crate::engine::circuit_breaker::CircuitBreaker;
use crate::engine::fault::{catch_engine_panic, from_io, guarded, reason};
use crate::engine::undo::UndoLog;
use crate::engine::{
    Batch, Direction, Engine, EngineError, EngineKind, EngineSnapshot, Health, KeyRange, Visitor,
};
use crate::space::Space;

/// Number of rows that a scan reads per lock acquisition, so that a long scan does not block commits.
const SCAN_CHUNK_ROWS: usize = 256;

/// An engine backed by one sled directory.
pub(crate) struct SledEngine {
    shared: Arc<Mutex<SledState>>,
    breaker: CircuitBreaker,
    writer: Mutex<Writer>,
}

/// State shared by the readers and the writer.
struct SledState {
    /// The database, or `None` while it cannot be reopened.
    database: Option<sled::Db>,
    undo: UndoLog,
}

/// State used only by the commit in progress.
struct Writer {
    path: PathBuf,
    cache_bytes: usize,
    files: SyncedFiles,
    /// Whether a commit failed, so that the database must be reopened and the commit rolled back.
    is_broken: bool,
    watermark: Watermark,
    /// During compaction, the commits that the copy is missing.
    queued: Option<Vec<Batch>>,
}

impl SledEngine {
    /// Opens or creates the database directory. Fails if sled has discarded commits that were durable.
    pub(crate) fn open(path: &Path, cache_bytes: usize) -> Result<SledEngine, EngineError> {
        compaction::remove_copy(path);
        watermark::keep_log(path);

        let engine = SledEngine::open_unchecked(path, cache_bytes)?;
        if engine.has_lost_commits() {
            return Err(EngineError::Corrupt {
                location: "the database directory",
                detail: "durable commits are missing".to_owned(),
            });
        }

        watermark::discard_kept_log(path);
        Ok(engine)
    }

    /// Returns whether the database is older than its last durable commit.
    pub(crate) fn has_lost_commits(&self) -> bool {
        self.writer.lock().watermark.has_lost_commits
    }

    /// Opens the database with whatever sled can recover.
    pub(crate) fn open_unchecked(
        path: &Path,
        cache_bytes: usize,
    ) -> Result<SledEngine, EngineError> {
        let (database, files) = open_database(path, cache_bytes)?;
        let watermark = Watermark::load(path, &database)?;
        Ok(SledEngine {
            shared: Arc::new(Mutex::new(SledState {
                database: Some(database),
                undo: UndoLog::default(),
            })),
            breaker: CircuitBreaker::default(),
            writer: Mutex::new(Writer {
                path: path.to_path_buf(),
                cache_bytes,
                files,
                is_broken: false,
                watermark,
                queued: None,
            }),
        })
    }

    fn lock(&self) -> MutexGuard<'_, SledState> {
        self.shared.lock()
    }

    /// Reopens the database after a failure and rolls back the failed commit.
    fn recover(&self, writer: &mut Writer) -> Result<(), EngineError> {
        let old = self.lock().database.take();
        // Closing makes sled write, may panic and can take seconds. Do it outside the lock, so that readers get
        // `Closed` instead of blocking.
        let _ = catch_engine_panic(move || drop(old));
        let (database, files) = open_database(&writer.path, writer.cache_bytes)?;
        writer.files = files;

        let mut shared = self.lock();
        let mut inverse = sled::Batch::default();
        for (key, before) in shared.undo.unpublished() {
            match before {
                Some(value) => inverse.insert(key, value),
                None => inverse.remove(key),
            }
        }

        shared.database = Some(database.clone());
        drop(shared);
        guarded("the database directory", || {
            database.apply_batch(inverse).map_err(classify)
        })?;
        writer.make_durable(&database)?;
        writer.is_broken = false;
        Ok(())
    }

    fn write(&self, writer: &mut Writer, batch: &Batch) -> Result<(), EngineError> {
        let mut shared = self.lock();
        let database = shared.database.clone().ok_or(EngineError::Closed)?;
        guarded("the database directory", || {
            let mut changes = sled::Batch::default();
            for op in batch.sorted() {
                let key = tagged(op.space, op.key);
                let before = database.get(&key).map_err(classify)?;
                shared.undo.record(&key, before.map(|value| value.to_vec()));
                match op.value {
                    Some(value) => changes.insert(key, value),
                    None => changes.remove(key),
                }
            }

            writer.watermark.advance(&mut changes);
            database.apply_batch(changes).map_err(classify)
        })?;

        drop(shared);
        writer.make_durable(&database)?;
        self.lock().undo.publish();
        writer.watermark.save(&writer.path);
        super::compaction::queue_commit(&mut writer.queued, batch);
        Ok(())
    }
}

impl Engine for SledEngine {
    fn commit(&self, batch: &Batch) -> Result<(), EngineError> {
        let mut writer = self.writer.lock();
        self.breaker.admit().map_err(EngineError::ReadOnly)?;
        let result = check_free_space(&writer.path).and_then(|()| {
            if writer.is_broken {
                self.recover(&mut writer)?;
            }
            let result = self.write(&mut writer, batch);
            writer.is_broken = result.is_err();
            result
        });

        match result {
            Ok(()) => {
                if self.breaker.reset() {
                    tracing::info!("store is writable again");
                }
                Ok(())
            }
            Err(error) => {
                if self.breaker.trip(reason(&error)) {
                    tracing::error!(%error, "commit failed; store is read-only until the disk recovers");
                }
                Err(error)
            }
        }
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        let generation = self.lock().undo.begin();
        Ok(Box::new(SledSnapshot {
            shared: Arc::clone(&self.shared),
            generation,
        }))
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.rewrite()
    }

    fn health(&self) -> Health {
        self.breaker.health()
    }

    fn kind(&self) -> EngineKind {
        EngineKind::Sled
    }

    fn disk_bytes(&self) -> u64 {
        let writer = self.writer.lock();
        allocated_bytes(&writer.path) + allocated_bytes(&writer.path.join("blobs"))
    }
}

impl fmt::Debug for SledEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledEngine").finish_non_exhaustive()
    }
}

impl Writer {
    /// Blocks until all applied batches are durable.
    fn make_durable(&mut self, database: &sled::Db) -> Result<(), EngineError> {
        guarded("the database directory", || {
            database.flush().map(|_| ()).map_err(classify)
        })?;
        self.files.sync(&self.path).map_err(from_io)
    }
}

struct SledSnapshot {
    shared: Arc<Mutex<SledState>>,
    generation: u64,
}

impl SledSnapshot {
    fn run<T>(
        &self,
        space: Space,
        read: impl FnOnce(&sled::Db, &UndoLog) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        let shared = self.shared.lock();
        if shared.undo.is_invalidated(self.generation) {
            return Err(EngineError::Reopened);
        }
        let database = shared.database.as_ref().ok_or(EngineError::Closed)?;
        guarded(space.name(), || read(database, &shared.undo))
    }

    /// Reads the next chunk of `range`. Also returns the last key covered, or `None` if the range is exhausted.
    fn chunk(
        &self,
        space: Space,
        range: &KeyBounds,
        direction: Direction,
    ) -> Result<(Rows, Option<Vec<u8>>), EngineError> {
        self.run(space, |database, undo| {
            let mut rows = Rows::new();
            let mut present = database.range::<Vec<u8>, _>(range.clone());
            let mut end = None;
            for _ in 0..SCAN_CHUNK_ROWS {
                let row = match direction {
                    Direction::Forward => present.next(),
                    Direction::Reverse => present.next_back(),
                };
                end = match row {
                    None => None,
                    Some(row) => {
                        let (key, value) = row.map_err(classify)?;
                        rows.insert(key.to_vec(), value.to_vec());
                        Some(key.to_vec())
                    }
                };

                if end.is_none() {
                    break;
                }
            }

            let seen: KeyBounds = match (&end, direction) {
                (None, _) => range.clone(),
                (Some(end), Direction::Forward) => (range.0.clone(), Bound::Included(end.clone())),
                (Some(end), Direction::Reverse) => (Bound::Included(end.clone()), range.1.clone()),
            };

            // Revert the rows that changed after the snapshot was taken.
            for (key, old) in undo.old_range(seen, self.generation) {
                match old {
                    Some(value) => rows.insert(key.to_vec(), value.to_vec()),
                    None => rows.remove(key),
                };
            }

            Ok((rows, end))
        })
    }
}

type KeyBounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

impl EngineSnapshot for SledSnapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let key = tagged(space, key);
        self.run(space, |database, undo| {
            match undo.old(&key, self.generation) {
                Some(old) => Ok(old.map(<[u8]>::to_vec)),
                None => Ok(database
                    .get(&key)
                    .map_err(classify)?
                    .map(|value| value.to_vec())),
            }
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

        let from = Bound::Included(tagged(space, range.from.unwrap_or_default()));

        // The tag of the next key space is greater than every key of this one.
        let to = match range.to {
            Some(to) => Bound::Included(tagged(space, to)),
            None => Bound::Excluded(vec![space as u8 + 1]),
        };
        let mut remaining = (from, to);
        loop {
            let (rows, end) = self.chunk(space, &remaining, direction)?;
            let mut step = |(key, value): (&Vec<u8>, &Vec<u8>)| visit(&key[1..], value);
            let flow = match direction {
                Direction::Forward => rows.iter().try_for_each(&mut step),
                Direction::Reverse => rows.iter().rev().try_for_each(&mut step),
            };
            let (Some(end), ControlFlow::Continue(())) = (end, flow) else {
                return Ok(());
            };

            match direction {
                Direction::Forward => remaining.0 = Bound::Excluded(end),
                Direction::Reverse => remaining.1 = Bound::Excluded(end),
            }
        }
    }

    fn len(&self, space: Space) -> Result<u64, EngineError> {
        let mut count = 0;
        self.scan(space, KeyRange::ALL, Direction::Forward, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }
}

impl Drop for SledSnapshot {
    fn drop(&mut self) {
        self.shared.lock().undo.end(self.generation);
    }
}

fn tagged(space: Space, key: &[u8]) -> Vec<u8> {
    let mut tagged = Vec::with_capacity(key.len() + 1);
    tagged.push(space as u8);
    tagged.extend_from_slice(key);
    tagged
}

fn classify(error: sled::Error) -> EngineError {
    match error {
        sled::Error::Io(error) => from_io(error),
        other => EngineError::Corrupt {
            location: "the database directory",
            detail: other.to_string(),
        },
    }
}
