//! Write-ahead log (the journal) in front of an engine (docs/design/storage.md).
//!
//! A small commit is durable as soon as it is appended to a journal file, which costs one fsync of a page or two. A
//! background checkpoint later writes the rows of many commits to the engine in one transaction.
//!
//! Two files alternate: while commits are appended to one, the other is checkpointed and then cleared. Rows that are
//! not yet checkpointed are also kept in a [`Memtable`], which readers overlay on the engine. Both files are replayed
//! on open.
//!
//! Invariants, which hold whenever the power fails:
//! - A commit is acknowledged only once its rows are durable, in a journal file or in the engine.
//! - A file is cleared only after all of it is checkpointed, and is reused only after it is cleared. The files
//!   therefore hold the latest commits without a gap, and replaying them over a partly checkpointed engine yields the
//!   latest rows.
//! - Large commits, and all commits while the disk is failing, go directly to the engine. Both files are checkpointed
//!   and cleared first, because replaying them later would restore older rows.

mod file;
mod memtable;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::engine::circuit_breaker::CircuitBreaker;
use crate::engine::fault::{from_io, reason};
use crate::engine::{Batch, Engine, EngineError, EngineKind, EngineSnapshot, Health};

use self::file::{JOURNAL_BYTES, JournalFile, Record};
use self::memtable::{Memtable, MemtableSnapshot};

/// Names of the two journal files in the store directory.
pub(crate) const FILE_NAMES: [&str; 2] = ["journal-a", "journal-b"];
/// Maximum size in bytes of a journaled batch. A larger batch is cheaper to commit directly than to write twice.
const BATCH_BYTES_MAX: usize = 128 * 1024;
/// Size in bytes of the active file that triggers an immediate checkpoint.
const CHECKPOINT_BYTES: u64 = JOURNAL_BYTES / 2;
/// Time for which commits accumulate before a checkpoint. A checkpoint costs three fsyncs, which compete for the disk
/// with any alert that arrives meanwhile.
const CHECKPOINT_DELAY: Duration = if cfg!(test) {
    Duration::from_millis(3)
} else {
    Duration::from_secs(5)
};

/// An engine with a write-ahead log in front of it.
pub(crate) struct JournaledEngine {
    inner: Arc<Inner>,
    checkpointer: Option<JoinHandle<()>>,
}

struct Inner {
    engine: Box<dyn Engine>,
    /// Held for the duration of a commit. Lock order: `writer` before `standby`.
    writer: Mutex<Writer>,
    /// The file that is being checkpointed, or is clear and ready for reuse. Held for the duration of a checkpoint.
    standby: Mutex<JournalFile>,
    /// Held while the files are rotated, so that a rotation never waits for `standby` while it holds `writer`.
    rotation: Mutex<()>,
    recent: Mutex<MemtableState>,
    /// Trips after a journal file fails. The engine has its own breaker for its own failures.
    breaker: CircuitBreaker,
    signal: Mutex<Signal>,
    signalled: Condvar,
}

struct Writer {
    file: JournalFile,
    /// The number of the last commit.
    last: u64,
    /// Whether the file may end with a rejected commit. If so, it must be cleared before the next append.
    is_broken: bool,
}

/// The rows that are not yet checkpointed.
#[derive(Default)]
struct MemtableState {
    rows: Memtable,
    /// Incremented after every write to the engine.
    generation: u64,
}

/// Wake-up conditions of the checkpoint thread.
#[derive(Default)]
struct Signal {
    has_rows: bool,
    is_urgent: bool,
    is_stopped: bool,
}

impl JournaledEngine {
    /// Creates empty journal files in `dir`, replacing any that exist.
    pub(crate) fn create_files(dir: &Path) -> Result<(), EngineError> {
        for name in FILE_NAMES {
            file::create(&dir.join(name)).map_err(from_io)?;
        }
        Ok(())
    }

    /// Opens the journal files in `dir`, and replays them into the engine.
    pub(crate) fn open(
        engine: Box<dyn Engine>,
        dir: &Path,
    ) -> Result<JournaledEngine, EngineError> {
        let (mut file, first) = open_file(dir, FILE_NAMES[0])?;
        let (mut standby, second) = open_file(dir, FILE_NAMES[1])?;

        // The standby file is cleared first, so it must be the older one. After another crash, the older commits alone
        // would be replayed over the newer rows.
        let last_of = |records: &[Record]| records.last().map(|record| record.number);
        if last_of(&first) < last_of(&second) {
            std::mem::swap(&mut file, &mut standby);
        }

        let Replay {
            rows,
            last,
            is_complete,
        } = replay(first.iter().chain(&second).collect());
        if !is_complete {
            return Err(EngineError::Corrupt {
                location: "the write-ahead log",
                detail: format!("the commit after number {last} is missing"),
            });
        }

        let is_broken = !(file.is_clear() && standby.is_clear());
        let inner = Arc::new(Inner {
            engine,
            writer: Mutex::new(Writer {
                file,
                last,
                is_broken,
            }),
            standby: Mutex::new(standby),
            recent: Mutex::new(MemtableState {
                rows,
                generation: 0,
            }),
            breaker: CircuitBreaker::default(),
            rotation: Mutex::default(),
            signal: Mutex::default(),
            signalled: Condvar::new(),
        });
        if is_broken && let Err(error) = inner.checkpoint_all(&mut inner.writer()) {
            // The rows are served from the memtable, and the checkpoint is retried before the next commit.
            tracing::error!(%error, "failed to checkpoint the write-ahead log during recovery");
        }

        let checkpointer = std::thread::Builder::new()
            .name("store-merge".into())
            .spawn({
                let inner = inner.clone();
                move || inner.run_checkpointer()
            });
        Ok(JournaledEngine {
            inner,
            checkpointer: Some(checkpointer.map_err(EngineError::Io)?),
        })
    }
}

/// The rows of the journaled commits, up to the first one that is missing.
pub(crate) struct Replay {
    rows: Memtable,
    last: u64,
    /// Whether no commit is known to be missing.
    pub(crate) is_complete: bool,
}

impl Replay {
    /// Reads the journal files in `dir` without changing them.
    pub(crate) fn salvage(dir: &Path) -> Replay {
        let files = FILE_NAMES.map(|name| file::salvage(&dir.join(name)));
        let mut replay = replay(files.iter().flat_map(|(records, _)| records).collect());
        replay.is_complete &= files.iter().all(|(_, is_complete)| *is_complete);
        replay
    }

    /// Returns a snapshot that shows the rows on top of `base`.
    pub(crate) fn overlay(&self, base: Box<dyn EngineSnapshot>) -> Box<dyn EngineSnapshot> {
        Box::new(MemtableSnapshot {
            base,
            rows: self.rows.clone(),
        })
    }
}

fn replay(mut records: Vec<&Record>) -> Replay {
    records.sort_by_key(|record| record.number);

    let mut replay = Replay {
        rows: Memtable::default(),
        last: 0,
        is_complete: true,
    };
    for record in records {
        if replay.last > 0 && record.number != replay.last + 1 {
            replay.is_complete = false;
            break;
        }

        replay.last = record.number;
        replay.rows.insert(record.number, record.ops());
    }

    replay
}

/// Opens one journal file.
///
/// An unreadable file is fatal: if it became readable later, its replay would overwrite newer rows.
fn open_file(dir: &Path, name: &str) -> Result<(JournalFile, Vec<Record>), EngineError> {
    let path = dir.join(name);
    JournalFile::open(&path).map_err(|error| {
        let detail = format!("{}: {error}", path.display());
        if error.kind() == io::ErrorKind::InvalidData {
            return EngineError::Corrupt {
                location: "the write-ahead log",
                detail,
            };
        }
        from_io(io::Error::new(error.kind(), detail))
    })
}

impl Inner {
    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    fn standby(&self) -> MutexGuard<'_, JournalFile> {
        self.standby.lock()
    }

    fn recent(&self) -> MutexGuard<'_, MemtableState> {
        self.recent.lock()
    }

    fn signal(&self) -> MutexGuard<'_, Signal> {
        self.signal.lock()
    }

    /// Appends `batch` to the journal, or commits it directly to the engine.
    fn write(&self, writer: &mut Writer, batch: &Batch) -> Result<(), EngineError> {
        let is_small = batch.byte_len() <= BATCH_BYTES_MAX && writer.file.has_capacity(batch);
        if !is_small || writer.is_broken || self.engine.health() != Health::Writable {
            self.checkpoint_all(writer)?;
            let committed = self.engine.commit(batch);
            // A concurrent reader's engine snapshot may lack this commit. Force a retry, so that later memtable rows
            // are never overlaid on that snapshot.
            self.recent().generation += 1;
            return committed;
        }

        let number = writer.last + 1;
        if let Err(error) = writer.file.append(number, batch) {
            writer.is_broken = true;
            return Err(from_io(error));
        }

        writer.last = number;
        self.recent().rows.insert(number, batch.sorted());
        let is_urgent = writer.file.len() >= CHECKPOINT_BYTES;
        let mut signal = self.signal();
        if !signal.has_rows || (is_urgent && !signal.is_urgent) {
            signal.has_rows = true;
            signal.is_urgent = is_urgent;
            self.signalled.notify_one();
        }
        Ok(())
    }

    /// Checkpoints all journaled commits and clears both files.
    fn checkpoint_all(&self, writer: &mut Writer) -> Result<(), EngineError> {
        let mut standby = self.standby();

        // Set the flag first, so that after any failure below the checkpoint is repeated before the next append.
        writer.is_broken = true;
        self.checkpoint(writer.last)?;
        standby
            .clear()
            .and_then(|()| writer.file.clear())
            .map_err(from_io)?;
        writer.is_broken = false;
        Ok(())
    }

    /// Writes the memtable to the engine, and evicts the rows of commits up to `last`.
    fn checkpoint(&self, last: u64) -> Result<(), EngineError> {
        let rows = self.recent().rows.clone();
        if rows.is_empty() {
            return Ok(());
        }

        self.engine.commit(&rows.to_batch())?;
        let mut recent = self.recent();
        recent.rows.evict_through(last);
        recent.generation += 1;
        Ok(())
    }

    fn run_checkpointer(&self) {
        loop {
            let mut signal = self.signal();
            self.signalled
                .wait_while(&mut signal, |signal| !signal.has_rows && !signal.is_stopped);
            self.signalled.wait_while_for(
                &mut signal,
                |signal| !signal.is_urgent && !signal.is_stopped,
                CHECKPOINT_DELAY,
            );

            if signal.is_stopped {
                return;
            }

            *signal = Signal::default();
            drop(signal);
            let _rotation = self.rotation.lock();

            if let Err(error) = self.rotate_and_checkpoint() {
                tracing::error!(%error, "failed to checkpoint the write-ahead log");
            }
        }
    }

    /// Swaps the two files and checkpoints the previously active one, while commits continue in the other.
    fn rotate_and_checkpoint(&self) -> Result<(), EngineError> {
        let mut writer = self.writer();
        let mut standby = self.standby();
        if writer.is_broken || !standby.is_clear() {
            // An earlier failure left a file uncleared. The next commit checkpoints and clears both.
            writer.is_broken = true;
            return Ok(());
        }

        std::mem::swap(&mut writer.file, &mut *standby);
        let last = writer.last;

        // Let commits continue. It is harmless if the checkpoint includes some of them.
        drop(writer);
        self.checkpoint(last)?;
        standby.clear().map_err(from_io)
    }
}

impl Engine for JournaledEngine {
    fn commit(&self, batch: &Batch) -> Result<(), EngineError> {
        let inner = &*self.inner;
        let mut writer = inner.writer();
        inner.breaker.admit().map_err(EngineError::ReadOnly)?;

        let written = inner.write(&mut writer, batch);
        match &written {
            Ok(()) => {
                if inner.breaker.reset() {
                    tracing::info!("write-ahead log is writable again");
                }
            }
            // Trip only on journal failures. The engine has its own breaker and reports its own failures.
            Err(error) if inner.engine.health() == Health::Writable => {
                if inner.breaker.trip(reason(error)) {
                    tracing::error!(%error, "failed to write to the write-ahead log; rejecting commits until the disk recovers");
                }
            }
            Err(_) => {}
        }

        written
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        loop {
            let before = self.inner.recent().generation;
            let base = self.inner.engine.snapshot()?;
            let recent = self.inner.recent();
            // Retry after a concurrent checkpoint: its rows may be in neither the snapshot nor the memtable.
            if recent.generation == before {
                return Ok(Box::new(MemtableSnapshot {
                    base,
                    rows: recent.rows.clone(),
                }));
            }
        }
    }

    fn compact(&self) -> Result<(), EngineError> {
        let rotation = self.inner.rotation.lock();
        // Cleared files still contain old rows, which may include erased data. Overwrite both.
        for _ in FILE_NAMES {
            self.inner.rotate_and_checkpoint()?;
            self.inner.standby().wipe().map_err(from_io)?;
        }
        drop(rotation);
        self.inner.engine.compact()
    }

    fn health(&self) -> Health {
        match self.inner.breaker.health() {
            Health::Writable => self.inner.engine.health(),
            read_only => read_only,
        }
    }

    fn kind(&self) -> EngineKind {
        self.inner.engine.kind()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.engine.disk_bytes() + FILE_NAMES.len() as u64 * JOURNAL_BYTES
    }
}

impl Drop for JournaledEngine {
    fn drop(&mut self) {
        self.inner.signal().is_stopped = true;
        self.inner.signalled.notify_one();
        if let Some(checkpointer) = self.checkpointer.take() {
            // A panic in the thread has already been reported.
            let _ = checkpointer.join();
        }
        if self.inner.engine.health() != Health::Writable {
            // A retry would reopen the engine's file by path, which may refer to another store by now.
            return;
        }

        if let Err(error) = self.inner.checkpoint_all(&mut self.inner.writer()) {
            tracing::warn!(%error, "failed to checkpoint on close; the write-ahead log will be replayed at the next start");
        }
    }
}

impl fmt::Debug for JournaledEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournaledEngine")
            .field("engine", &self.inner.engine)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
