//! A journal before an engine: a small commit is durable as soon as it is appended to a file, which costs one flush of a
//! page or two. The engine gets the rows of many such commits together, a moment later.
//!
//! Two files take turns: while commits go to one, the engine takes in what stands in the other, which is then cleared. Rows
//! that the engine lacks are held in memory as well, above it, for readers ([`Memtable`]). Opening replays both files.
//!
//! What must stay true, whenever the power fails:
//! - A commit is answered once its rows are durable, in a file or in the engine.
//! - A file is cleared only after the engine has all of it, and takes commits only after it was cleared. So the files hold
//!   the latest commits without a gap, and replaying them over an engine that has some of them gives the latest rows.
//! - Large commits, and all while a disk fails, go to the engine itself. Before the first of them the engine gets every row of
//!   the files, and both are cleared: replaying them would bring back older rows.

mod file;
mod memtable;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::engine::circuit_breaker::CircuitBreaker;
use crate::engine::fault::{from_io, reason};
use crate::engine::{Batch, Engine, EngineError, EngineKind, EngineSnapshot, Health};

use self::file::{JOURNAL_BYTES, JournalFile, Record};
use self::memtable::{Memtable, MemtableSnapshot};

/// Names of the two files, beside the engine's.
const FILE_NAMES: [&str; 2] = ["journal-a", "journal-b"];
/// Bytes of a batch above which it goes to the engine itself: flushing it once costs less than writing it twice.
const BATCH_BYTES_MAX: usize = 128 * 1024;
/// Bytes in a file at which the engine takes it in at once.
const CHECKPOINT_BYTES: u64 = JOURNAL_BYTES / 4;
/// Time that commits are gathered before the engine takes them in. That costs three flushes, and an alert that comes just then
/// shares the disk with them.
const CHECKPOINT_DELAY: Duration = if cfg!(test) { Duration::from_millis(3) } else { Duration::from_secs(5) };

/// An engine with a journal before it.
pub(crate) struct JournaledEngine {
    inner: Arc<Inner>,
    checkpointer: Option<JoinHandle<()>>,
}

struct Inner {
    engine: Box<dyn Engine>,
    /// Held by the one commit at work. Whoever needs `merging` too takes this first.
    writer: Mutex<Writer>,
    /// The file that the engine takes in, or that waits for its turn. Held while the engine takes rows in.
    standby: Mutex<JournalFile>,
    /// Held by whoever has the files change places, so that nobody waits for `merging` with `writer` in hand.
    rotation: Mutex<()>,
    recent: Mutex<MemtableState>,
    /// Shut after a failure of a file, as the engine's own is after one of it.
    breaker: CircuitBreaker,
    signal: Mutex<Signal>,
    signalled: Condvar,
}

struct Writer {
    file: JournalFile,
    /// Number of the last commit.
    last: u64,
    /// The file may end with a commit that was refused: nothing is appended before it is cleared.
    is_broken: bool,
}

/// What the engine lacks.
#[derive(Default)]
struct MemtableState {
    rows: Memtable,
    /// Raised each time that the engine has taken rows in.
    generation: u64,
}

/// What the merging thread is told.
#[derive(Default)]
struct Signal {
    has_rows: bool,
    is_urgent: bool,
    is_stopped: bool,
}

impl JournaledEngine {
    /// Opens the files in a directory, or makes them, and gives the engine what they hold.
    pub(crate) fn open(engine: Box<dyn Engine>, dir: &Path) -> Result<JournaledEngine, EngineError> {
        let [(file, first), (standby, second)] = [open_file(dir, FILE_NAMES[0])?, open_file(dir, FILE_NAMES[1])?];
        let mut rows = Memtable::default();
        let mut last = 0;
        let mut records: Vec<_> = first.iter().chain(&second).collect();
        records.sort_by_key(|record| record.number);
        for record in records {
            if last > 0 && record.number != last + 1 {
                tracing::error!(after = last, "corrupt write-ahead log; discarding later commits");
                break;
            }
            last = record.number;
            rows.insert(record.number, record.ops());
        }
        let is_broken = !(file.is_clear() && standby.is_clear());
        let inner = Arc::new(Inner {
            engine,
            writer: Mutex::new(Writer { file, last, is_broken }),
            standby: Mutex::new(standby),
            recent: Mutex::new(MemtableState { rows, generation: 0 }),
            breaker: CircuitBreaker::default(),
            rotation: Mutex::default(),
            signal: Mutex::default(),
            signalled: Condvar::new(),
        });
        if is_broken && let Err(error) = inner.checkpoint_all(&mut inner.writer()) {
            // They are served from memory, and come before the next commit.
            tracing::error!(%error, "failed to checkpoint the write-ahead log during recovery");
        }
        let checkpointer = std::thread::Builder::new().name("store-merge".into()).spawn({
            let inner = inner.clone();
            move || inner.run_checkpointer()
        });
        Ok(JournaledEngine { inner, checkpointer: Some(checkpointer.map_err(EngineError::Io)?) })
    }
}

/// A file that cannot be read now may be read later, over newer rows: the store is not opened without it.
fn open_file(dir: &Path, name: &str) -> Result<(JournalFile, Vec<Record>), EngineError> {
    let path = dir.join(name);
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    JournalFile::open(&path).map_err(|error| from_io(named(error)))
}

impl Inner {
    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn standby(&self) -> MutexGuard<'_, JournalFile> {
        self.standby.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn recent(&self) -> MutexGuard<'_, MemtableState> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn signal(&self) -> MutexGuard<'_, Signal> {
        self.signal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends a batch to the journal, or gives it to the engine itself.
    fn write(&self, writer: &mut Writer, batch: &Batch) -> Result<(), EngineError> {
        let is_small = batch.byte_len() <= BATCH_BYTES_MAX && writer.file.has_capacity(batch);
        if !is_small || writer.is_broken || self.engine.health() != Health::Writable {
            self.checkpoint_all(writer)?;
            let committed = self.engine.commit(batch);
            // A reader that began before has a snapshot without it: later rows must not stand above that.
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
            (signal.has_rows, signal.is_urgent) = (true, is_urgent);
            self.signalled.notify_one();
        }
        Ok(())
    }

    /// The engine takes in all that it lacks, and both files are cleared.
    fn checkpoint_all(&self, writer: &mut Writer) -> Result<(), EngineError> {
        let mut standby = self.standby();
        // Whatever fails on the way is done before anything is appended.
        writer.is_broken = true;
        self.checkpoint(writer.last)?;
        standby.clear().and_then(|()| writer.file.clear()).map_err(from_io)?;
        writer.is_broken = false;
        Ok(())
    }

    /// The engine takes in all commits up to one.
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
            let signal = self.signal();
            let woken = self.signalled.wait_while(signal, |signal| !signal.has_rows && !signal.is_stopped);
            let signal = woken.unwrap_or_else(PoisonError::into_inner);
            let woken = self
                .signalled
                .wait_timeout_while(signal, CHECKPOINT_DELAY, |signal| !signal.is_urgent && !signal.is_stopped);
            let (mut signal, _) = woken.unwrap_or_else(PoisonError::into_inner);
            if signal.is_stopped {
                return;
            }
            *signal = Signal::default();
            drop(signal);
            let _rotation = self.rotation.lock().unwrap_or_else(PoisonError::into_inner);
            if let Err(error) = self.rotate_and_checkpoint() {
                tracing::error!(%error, "failed to checkpoint the write-ahead log");
            }
        }
    }

    /// The engine takes in the file that commits went to, while they go to the other.
    fn rotate_and_checkpoint(&self) -> Result<(), EngineError> {
        let mut writer = self.writer();
        let mut standby = self.standby();
        if writer.is_broken || !standby.is_clear() {
            // After a failure: the next commit brings both files in order.
            writer.is_broken = true;
            return Ok(());
        }
        std::mem::swap(&mut writer.file, &mut *standby);
        let last = writer.last;
        // Later commits wait for nothing but the file: what of them is taken in too does no harm.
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
            // The engine has a gate of its own, and says by itself why it is shut.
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
            // Rows that the engine took in since are perhaps in neither of the two.
            if recent.generation == before {
                return Ok(Box::new(MemtableSnapshot { base, rows: recent.rows.clone() }));
            }
        }
    }

    fn compact(&self) -> Result<(), EngineError> {
        let rotation = self.inner.rotation.lock().unwrap_or_else(PoisonError::into_inner);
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
            // One that panicked has said so.
            let _ = checkpointer.join();
        }
        if self.inner.engine.health() != Health::Writable {
            // Trying again opens the engine's file by its name, where another store may be by now.
            return;
        }
        if let Err(error) = self.inner.checkpoint_all(&mut self.inner.writer()) {
            tracing::warn!(%error, "failed to checkpoint on close; the write-ahead log will be replayed at the next start");
        }
    }
}

impl fmt::Debug for JournaledEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournaledEngine").field("engine", &self.inner.engine).finish_non_exhaustive()
    }
}
