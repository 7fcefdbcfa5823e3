//! Detection of a store whose files have been deleted, moved or replaced while it is open.
//!
//! Writes to an open file succeed after its name has been removed, but the next start does not find them. This wrapper
//! therefore checks, before every commit, that the store's paths still lead to the files that were opened.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use parking_lot::Mutex;

use crate::engine::circuit_breaker::{CircuitBreaker, PROBE_INTERVAL};
use crate::engine::{
    Batch, Engine, EngineError, EngineKind, EngineSnapshot, Health, ReadOnlyReason,
};

/// An engine wrapper that rejects commits while a file of the store is missing. Reads continue.
#[derive(Debug)]
pub(crate) struct PresenceCheckedEngine {
    inner: Box<dyn Engine>,
    files: Mutex<Vec<WatchedFile>>,
    breaker: CircuitBreaker,
    next_idle_check: Mutex<Instant>,
}

/// A file that the next start needs.
#[derive(Debug)]
pub(crate) struct WatchedFile {
    path: PathBuf,
    kind: FileKind,
    /// The file that must be at `path`, or `None` if any file will do.
    expected: Option<FileId>,
}

/// The use of a file, which determines whether another file may take its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// The file is only read at startup, so a copy is as good as the original.
    Static,
    /// The file stays open for writing.
    Journal,
    /// The file stays open for writing, until compaction replaces it.
    Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl WatchedFile {
    /// Watches the file that is currently at `path`.
    pub(crate) fn new(path: PathBuf, kind: FileKind) -> WatchedFile {
        let expected = match kind {
            FileKind::Static => None,
            FileKind::Journal | FileKind::Data => FileId::of(&path).ok(),
        };

        WatchedFile {
            path,
            kind,
            expected,
        }
    }

    fn is_missing(&self) -> bool {
        match FileId::of(&self.path) {
            Ok(found) => self.expected.is_some_and(|expected| expected != found),
            // Other errors say nothing about the file. If the disk is failing, the commit reports that.
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }
}

impl FileId {
    fn of(path: &Path) -> std::io::Result<FileId> {
        let metadata = fs::metadata(path)?;
        Ok(FileId {
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }
}

impl PresenceCheckedEngine {
    pub(crate) fn new(inner: Box<dyn Engine>, files: Vec<WatchedFile>) -> PresenceCheckedEngine {
        PresenceCheckedEngine {
            inner,
            files: Mutex::new(files),
            breaker: CircuitBreaker::default(),
            next_idle_check: Mutex::new(Instant::now()),
        }
    }

    /// Checks every file, and trips or resets the breaker accordingly.
    fn check(&self) -> Result<(), EngineError> {
        let files = self.files.lock();
        let Some(missing) = files.iter().find(|file| file.is_missing()) else {
            if self.breaker.reset() {
                tracing::info!("store files are back in place");
            }
            return Ok(());
        };

        if self.breaker.trip(ReadOnlyReason::Missing) {
            let file = missing.path.display();
            tracing::error!(%file, "store file was deleted, moved or replaced; rejecting commits");
        }

        Err(EngineError::ReadOnly(ReadOnlyReason::Missing))
    }

    /// Returns `true` at most once per [`PROBE_INTERVAL`].
    fn is_idle_check_due(&self) -> bool {
        let now = Instant::now();
        let mut next = self.next_idle_check.lock();
        if now < *next {
            return false;
        }

        *next = now + PROBE_INTERVAL;
        true
    }

    fn expect_data_file(&self, identify: impl Fn(&Path) -> Option<FileId>) {
        for file in self.files.lock().iter_mut() {
            if file.kind == FileKind::Data {
                file.expected = identify(&file.path);
            }
        }
    }
}

impl Engine for PresenceCheckedEngine {
    fn commit(&self, batch: &Batch) -> Result<(), EngineError> {
        // A check after the commit would add nothing: the store can equally be deleted just after the acknowledgement.
        self.check()?;
        self.inner.commit(batch)
    }

    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError> {
        self.inner.snapshot()
    }

    fn health(&self) -> Health {
        // A quiet node must report the loss before an alert arrives. The breaker records the result.
        if self.is_idle_check_due() {
            let _ = self.check();
        }

        match self.breaker.health() {
            Health::Writable => self.inner.health(),
            read_only => read_only,
        }
    }

    fn kind(&self) -> EngineKind {
        self.inner.kind()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }

    fn compact(&self) -> Result<(), EngineError> {
        // Compaction works by path, so it would overwrite another store that has taken the place of this one.
        self.check()?;

        self.expect_data_file(|_| None);
        let compacted = self.inner.compact();
        self.expect_data_file(|path| FileId::of(path).ok());

        compacted
    }
}
