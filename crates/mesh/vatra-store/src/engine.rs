//! The storage engine interface: ordered key spaces, atomic and durable batches, and consistent snapshots.
//!
//! An engine stores plain bytes. Logs, records and checksums are handled above it, by [`crate::Store`] and
//! [`crate::Reader`].

use std::fmt;
use std::io;
use std::ops::ControlFlow;
use std::str::FromStr;

use thiserror::Error;
use vatra_protocol::WallMs;
use vatra_protocol::text::excerpt;

use crate::space::Space;
pub use batch::{Batch, OpRef};
pub use memory::{DiskImage, MemoryDisk, MemoryEngine, UnsyncedOp};

mod batch;
mod compaction;
pub(crate) mod fault;
pub use self::fault::panics_are_errors;
pub(crate) mod circuit_breaker;
pub(crate) mod journal;
pub(crate) mod memory;
pub(crate) mod redb_engine;
pub(crate) mod sled_engine;
mod undo;

#[cfg(test)]
mod conformance;

/// A key-value storage engine with one writer and any number of concurrent readers.
pub trait Engine: Send + Sync + fmt::Debug {
    /// Commits `batch` atomically. After `Ok`, the batch survives a power failure.
    ///
    /// After an error, later snapshots show no part of the batch. The batch can only reappear if the process exits
    /// before the engine has rolled it back.
    ///
    /// # Errors
    /// See [`EngineError`]. The engine recovers automatically where it can, which [`Engine::health`] reports.
    fn commit(&self, batch: &Batch) -> Result<(), EngineError>;

    /// Returns a view of all commits so far that is isolated from later commits.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn snapshot(&self) -> Result<Box<dyn EngineSnapshot>, EngineError>;

    /// Returns whether the engine currently accepts commits.
    fn health(&self) -> Health;

    /// Returns the kind of engine.
    fn kind(&self) -> EngineKind;

    /// Returns the disk usage in bytes, or 0 for an in-memory engine.
    fn disk_bytes(&self) -> u64;

    /// Rewrites the engine's files without deleted and overwritten data, while commits and reads continue.
    ///
    /// This takes as long as copying the data. The in-memory engine does nothing.
    ///
    /// # Errors
    /// See [`EngineError`]. The stored rows are unchanged.
    fn compact(&self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// A consistent point-in-time view of an engine.
pub trait EngineSnapshot: Send + Sync {
    /// Returns the value stored under `key`, if any.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError>;

    /// Calls `visit` for each row of `range` in key order, until it returns `ControlFlow::Break`.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn scan(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), EngineError>;

    /// Returns the number of rows in `space`. Takes constant time, except with sled, which scans the rows.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn len(&self, space: Space) -> Result<u64, EngineError>;
}

/// A callback that receives the key and value of each row of a scan.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// An inclusive range of keys. A bound of `None` is unbounded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// The first key, inclusive.
    pub from: Option<&'a [u8]>,
    /// The last key, inclusive.
    pub to: Option<&'a [u8]>,
}

impl KeyRange<'_> {
    /// The range of all keys.
    pub const ALL: KeyRange<'static> = KeyRange {
        from: None,
        to: None,
    };

    /// Returns whether the range cannot contain any key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!((self.from, self.to), (Some(from), Some(to)) if from > to)
    }
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending key order.
    Forward,
    /// Descending key order.
    Reverse,
}

/// The available storage engines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum EngineKind {
    /// redb, the default engine.
    #[default]
    Redb,
    /// sled 0.34 with durability workarounds.
    Sled,
    /// An in-memory engine for simulation.
    Memory,
}

impl EngineKind {
    /// Returns the name used in the configuration and in the `FORMAT` file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            EngineKind::Redb => "redb",
            EngineKind::Sled => "sled",
            EngineKind::Memory => "memory",
        }
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An error returned when a string is not the name of an on-disk engine.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("invalid store engine {found:?}: expected \"redb\" or \"sled\"")]
pub struct ParseEngineError {
    found: String,
}

impl FromStr for EngineKind {
    type Err = ParseEngineError;

    fn from_str(text: &str) -> Result<Self, ParseEngineError> {
        match text {
            "redb" => Ok(EngineKind::Redb),
            "sled" => Ok(EngineKind::Sled),
            _ => Err(ParseEngineError {
                found: excerpt(text),
            }),
        }
    }
}

/// Whether an engine accepts commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Health {
    /// Commits are accepted.
    Writable,
    /// Commits are rejected, but reads continue.
    ReadOnly {
        reason: ReadOnlyReason,
        /// The local time at which the engine became read-only.
        since: WallMs,
    },
}

/// The reason an engine rejects commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOnlyReason {
    /// The disk is full or a quota is exhausted. One commit per second is attempted, so writes resume once space is
    /// available.
    Full,
    /// The disk is mounted read-only, or write permission is denied. One commit per second is attempted.
    ReadOnly,
    /// A read, write or fsync failed. One commit per second is attempted.
    Io,
    /// The engine's data structures are corrupt, or the engine panicked. No commit is attempted until a restart. An
    /// operator should check the disk and run `vatra fsck`.
    Corrupt,
    /// A file of the store has been deleted, moved or replaced, so the next start would not find what is written.
    /// Commits resume if the file is moved back.
    Missing,
}

impl ReadOnlyReason {
    /// Classifies the error from a failed write to the store or to a file beside it.
    #[must_use]
    pub fn from_io(error: &io::Error) -> ReadOnlyReason {
        match error.kind() {
            io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::FileTooLarge => ReadOnlyReason::Full,
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                ReadOnlyReason::ReadOnly
            }
            _ => ReadOnlyReason::Io,
        }
    }

    /// Returns the action that an operator should take.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            ReadOnlyReason::Full => {
                "free up space on the disk that holds the node directory; the node resumes automatically"
            }
            ReadOnlyReason::ReadOnly => {
                "check the system log for the cause and remount the disk read-write; the node resumes \
                     automatically"
            }
            ReadOnlyReason::Io => {
                "check the disk and the system log; the node resumes automatically once the disk works"
            }
            ReadOnlyReason::Corrupt => "stop the node, check the disk and run `vatra fsck`",
            ReadOnlyReason::Missing => {
                "if the store was moved, move it back, and the node resumes automatically. Otherwise do not stop the \
                     node yet, because it has the only copy of its unsent alerts: run `vatra node backup`, then stop \
                     the node and restore that backup with `vatra node restore`"
            }
        }
    }
}

impl fmt::Display for ReadOnlyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReadOnlyReason::Full => "the disk is full",
            ReadOnlyReason::ReadOnly => "the disk is read-only",
            ReadOnlyReason::Io => "the disk is failing",
            ReadOnlyReason::Corrupt => "the store is corrupt",
            ReadOnlyReason::Missing => "the store has been deleted or moved",
        })
    }
}

/// An error returned by an engine. No part of a rejected batch is visible to readers.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum EngineError {
    /// The disk is full. The engine is read-only and retries automatically. An operator should free space.
    #[error("no space left on the store's disk: {0}")]
    Full(#[source] io::Error),
    /// A disk operation failed. The engine was reopened, is read-only and retries automatically. An operator should
    /// check the disk.
    #[error("I/O error on the store's disk: {0}")]
    Io(#[source] io::Error),
    /// The engine is already read-only and the next retry is not due. The disk was not accessed.
    #[error("the store is read-only because {0}")]
    ReadOnly(ReadOnlyReason),
    /// The engine detected corruption in its data structures, or panicked on them. An operator should run `vatra fsck`.
    #[error("the store engine detected corruption in {location}: {detail}")]
    Corrupt {
        /// The key space that was being read, or the whole database.
        location: &'static str,
        detail: String,
    },
    /// The engine was reopened after this snapshot was taken. Take a new snapshot.
    #[error("the store was reopened after this snapshot was taken")]
    Reopened,
    /// The engine is closed, because the simulated host crashed or the file could not be reopened yet.
    #[error("the store is currently closed")]
    Closed,
}
