//! Layout of a store directory.
//!
//! It contains `FORMAT` (format version and engine), `LOCK` (excludes other processes), `ballast` (reserved space that
//! is released to open the store on a full disk), `heights` (see [`crate::heights`]) and the engine's own file or
//! directory.
//!
//! Opening an initialised store requires no writes here, so a store can be served from a read-only disk.

mod lock;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

pub(crate) use self::lock::Locks;
use self::lock::lock;
use crate::durable_file::{self, create_private_dir};
use crate::engine::{EngineError, EngineKind, journal};
use crate::presence::{FileKind, WatchedFile};

/// The on-disk format version that this version reads and writes.
pub const FORMAT_VERSION: u32 = 9;
const FORMAT_HEADER: &str = "vatra store format";
const FORMAT_BYTES_MAX: u64 = 4096;
const BALLAST_BYTES: u64 = 4 * 1024 * 1024;

/// An error returned when a store cannot be opened. The data on disk is unchanged.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum OpenError {
    /// A file operation in the store directory failed.
    #[error("failed to {action} {}", path.display())]
    Io {
        path: PathBuf,
        action: &'static str,
        #[source]
        source: io::Error,
    },
    /// Another process has the store open and must be stopped first.
    #[error("store {} is open in another process{}", dir.display(), pid_suffix(*pid))]
    Locked {
        dir: PathBuf,
        /// The ID of that process, if it is recorded in the lock file.
        pid: Option<u32>,
    },
    /// The store was written by a version with an unsupported format.
    #[error(
        "store {} has format {found}, but this version reads format {supported}; use the version that wrote it, \
             or restore a backup with `vatra node restore`; if that fails, move the directory away, which loses unsent alerts",
        dir.display()
    )]
    UnsupportedFormat {
        dir: PathBuf,
        found: u32,
        /// The format version that this version supports.
        supported: u32,
    },
    /// The `FORMAT` file is invalid, or is missing although engine data exists.
    #[error("invalid store format file {}: {reason}", path.display())]
    Format { path: PathBuf, reason: &'static str },
    /// The store was created with a different engine than the configured one.
    #[error("store {} was created with engine \"{found}\", not \"{wanted}\"; set store.engine to \"{found}\", or convert the store with `vatra node rebuild`", dir.display())]
    EngineMismatch {
        dir: PathBuf,
        /// The engine that the store was created with.
        found: EngineKind,
        /// The configured engine.
        wanted: EngineKind,
    },
    /// The in-memory engine has no directory.
    #[error("the memory engine cannot open a directory")]
    NotOnDisk,
    /// The store was initialised, but its data is missing. Restore it, or remove the directory to start empty.
    #[error("store data {} is missing; restore it, or remove the store directory to start empty", path.display())]
    DataMissing {
        /// The engine's file or directory.
        path: PathBuf,
    },
    /// The engine failed to open its data. If the data is corrupt, the store must be rebuilt.
    #[error("failed to open store {}", dir.display())]
    Engine {
        dir: PathBuf,
        #[source]
        source: EngineError,
    },
}

fn pid_suffix(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (pid {pid})"))
}

/// An exclusive lock on a store that is not open, so that its files can be copied or moved safely.
///
/// The store's data is neither opened nor modified. The lock is released on drop.
#[derive(Debug)]
pub struct StoreLock {
    _lock: Locks,
}

impl StoreLock {
    /// Locks the store in `dir`, or returns `None` if the directory contains no store.
    ///
    /// # Errors
    /// Returns [`OpenError::Locked`] if another process has the store open, or [`OpenError::Io`] if locking fails.
    pub fn acquire(dir: &Path) -> Result<Option<StoreLock>, OpenError> {
        if !dir
            .join("FORMAT")
            .try_exists()
            .map_err(io_error(dir, "access"))?
        {
            return Ok(None);
        }
        Ok(Some(StoreLock { _lock: lock(dir)? }))
    }
}

/// A locked store directory. The lock is held until this value and all clones of the lock are dropped.
#[derive(Debug)]
pub(crate) struct StoreDirectory {
    dir: PathBuf,
    engine: EngineKind,
    is_complete: bool,
    lock: Arc<Locks>,
}

impl StoreDirectory {
    /// Creates the directory if necessary, locks it, and validates or creates its `FORMAT` file.
    pub(crate) fn acquire(dir: &Path, wanted: EngineKind) -> Result<StoreDirectory, OpenError> {
        create_directory(dir)?;
        let lock = lock(dir)?;

        let found = match read_format(&dir.join("FORMAT"))? {
            Some(format) => format,
            None => create_format(dir, wanted)?,
        };
        if found.version != FORMAT_VERSION {
            return Err(OpenError::UnsupportedFormat {
                dir: dir.to_path_buf(),
                found: found.version,
                supported: FORMAT_VERSION,
            });
        }
        if found.engine != wanted {
            return Err(OpenError::EngineMismatch {
                dir: dir.to_path_buf(),
                found: found.engine,
                wanted,
            });
        }

        let directory = StoreDirectory {
            dir: dir.to_path_buf(),
            engine: wanted,
            is_complete: found.is_complete,
            lock: Arc::new(lock),
        };
        let data = directory.data_path();
        match (found.is_complete, data.exists()) {
            (true, false) => return Err(OpenError::DataMissing { path: data }),
            // Creation was interrupted, so no commit in this data was ever acknowledged.
            (false, true) => remove(&data)?,
            _ => {}
        }
        Ok(directory)
    }

    /// Returns the lock, for readers that may use the engine's data after the writer is dropped.
    pub(crate) fn lock(&self) -> Arc<Locks> {
        Arc::clone(&self.lock)
    }

    /// Returns the path of the engine's file or directory.
    pub(crate) fn data_path(&self) -> PathBuf {
        data_path(&self.dir, self.engine)
    }

    /// Returns the files without which the store cannot be opened again.
    pub(crate) fn essential_files(&self) -> Vec<WatchedFile> {
        let data = self.data_path();
        let mut files = vec![WatchedFile::new(self.dir.join("FORMAT"), FileKind::Static)];

        if self.engine == EngineKind::Sled {
            files.push(WatchedFile::new(data.join("db"), FileKind::Data));
            return files;
        }

        files.push(WatchedFile::new(data, FileKind::Data));
        for name in journal::FILE_NAMES {
            files.push(WatchedFile::new(self.dir.join(name), FileKind::Journal));
        }

        files
    }

    /// Returns the path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns whether the store has been initialised.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Durably marks the store as initialised.
    pub(crate) fn mark_complete(&mut self) -> Result<(), OpenError> {
        if self.is_complete {
            return Ok(());
        }

        durable_file::sync_directory(&self.dir).map_err(io_error(&self.dir, "fsync"))?;
        write_format(
            &self.dir,
            &Format {
                version: FORMAT_VERSION,
                engine: self.engine,
                is_complete: true,
            },
        )?;
        self.is_complete = true;
        Ok(())
    }

    /// Deletes the ballast file to free space on a full disk. Returns whether it was deleted.
    pub(crate) fn release_ballast(&self) -> bool {
        fs::remove_file(self.ballast_path()).is_ok()
    }

    /// Tries to allocate the ballast file. Returns whether it now exists.
    pub(crate) fn ensure_ballast(&self) -> bool {
        let path = self.ballast_path();
        if path
            .metadata()
            .is_ok_and(|metadata| metadata.len() == BALLAST_BYTES)
        {
            return true;
        }

        let reserve = || -> io::Result<()> {
            let file = File::create(&path)?;
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, BALLAST_BYTES)?;
            Ok(())
        };
        let reserved = reserve().is_ok();
        if !reserved {
            let _ = fs::remove_file(&path);
        }

        reserved
    }

    fn ballast_path(&self) -> PathBuf {
        self.dir.join("ballast")
    }
}

/// Writes the `FORMAT` file of a new store. Fails if `dir` already has data, whose format is then unknown.
fn create_format(dir: &Path, engine: EngineKind) -> Result<Format, OpenError> {
    let engines = [
        (
            EngineKind::Redb,
            "file is missing although redb data exists",
        ),
        (
            EngineKind::Sled,
            "file is missing although sled data exists",
        ),
    ];
    for (kind, reason) in engines {
        if data_path(dir, kind).exists() {
            let path = dir.join("FORMAT");
            return Err(OpenError::Format { path, reason });
        }
    }

    let format = Format {
        version: FORMAT_VERSION,
        engine,
        is_complete: false,
    };
    write_format(dir, &format)?;
    Ok(format)
}

/// The contents of the `FORMAT` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Format {
    version: u32,
    engine: EngineKind,
    is_complete: bool,
}

pub(crate) fn data_path(dir: &Path, engine: EngineKind) -> PathBuf {
    match engine {
        EngineKind::Redb | EngineKind::Memory => dir.join("store.redb"),
        EngineKind::Sled => dir.join("sled"),
    }
}

/// Returns the format version of the store in `dir`, if its `FORMAT` file is readable.
pub(crate) fn format_version(dir: &Path) -> Option<u32> {
    Some(read_format(&dir.join("FORMAT")).ok()??.version)
}

fn create_directory(dir: &Path) -> Result<(), OpenError> {
    let create = || -> io::Result<()> {
        if !dir.is_dir() {
            create_private_dir(dir)?;
            durable_file::sync_parent(dir)?;
        }
        Ok(())
    };
    create().map_err(io_error(dir, "create"))
}

fn read_format(path: &Path) -> Result<Option<Format>, OpenError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(io_error(path, "open")(source)),
    };

    let mut bytes = Vec::new();
    file.take(FORMAT_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(io_error(path, "read"))?;

    parse_format(&bytes)
        .map(Some)
        .map_err(|reason| OpenError::Format {
            path: path.to_path_buf(),
            reason,
        })
}

fn parse_format(bytes: &[u8]) -> Result<Format, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "file is not valid UTF-8")?;
    let mut lines = text.lines();
    let version = lines
        .next()
        .and_then(|line| line.strip_prefix(FORMAT_HEADER))
        .ok_or("invalid header line")?;
    let version: u32 = version
        .trim()
        .parse()
        .map_err(|_| "format version is not a number")?;
    if version == 0 {
        return Err("format version 0 is invalid");
    }

    let engine = lines
        .next()
        .and_then(|line| line.strip_prefix("engine "))
        .ok_or("engine line is missing")?;
    let engine = match engine.parse() {
        Ok(engine) => engine,
        // A newer format may name an unknown engine. It is rejected later by its version number.
        Err(_) if version > FORMAT_VERSION => EngineKind::default(),
        Err(_) => return Err("unknown engine"),
    };

    let is_complete = match lines.next() {
        Some("state complete") => true,
        Some("state creating") => false,
        _ if version > FORMAT_VERSION => true,
        _ => return Err("state line is missing or invalid"),
    };

    Ok(Format {
        version,
        engine,
        is_complete,
    })
}

fn write_format(dir: &Path, format: &Format) -> Result<(), OpenError> {
    let path = dir.join("FORMAT");
    let state = if format.is_complete {
        "complete"
    } else {
        "creating"
    };
    let text = format!(
        "{FORMAT_HEADER} {}\nengine {}\nstate {state}\n",
        format.version, format.engine
    );
    durable_file::replace(&path, text.as_bytes()).map_err(io_error(&path, "write"))
}

fn remove(path: &Path) -> Result<(), OpenError> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    removed.map_err(io_error(path, "remove"))
}

fn io_error<'a>(path: &'a Path, action: &'static str) -> impl FnOnce(io::Error) -> OpenError + 'a {
    move |source| OpenError::Io {
        path: path.to_path_buf(),
        action,
        source,
    }
}

#[cfg(test)]
mod tests;
