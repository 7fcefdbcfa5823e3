//! The directory of a store: `FORMAT` (format version and engine), `LOCK` (one process at a time), `ballast`
//! (space to open with when the disk is full) and the engine's own file or directory.
//!
//! A complete store is opened without writing anything here, so that it can be served from a disk that is read-only.

mod lock;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

pub(crate) use self::lock::Locks;
use self::lock::lock;
use crate::durable_file;
use crate::engine::{EngineError, EngineKind};
use crate::owner::create_private_dir;

/// The format that this version writes.
pub const FORMAT_VERSION: u32 = 3;
/// The oldest format that it reads: it has no journal, and is raised when the store is opened.
const FORMAT_VERSION_MIN: u32 = 2;
const FORMAT_HEADER: &str = "vatra store format";
const FORMAT_BYTES_MAX: u64 = 4096;
const BALLAST_BYTES: u64 = 4 * 1024 * 1024;

/// A store could not be opened. What is on disk is unchanged.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum OpenError {
    /// A file of the store could not be read or written.
    #[error("failed to {action} {}", path.display())]
    Io {
        path: PathBuf,
        action: &'static str,
        #[source]
        source: io::Error,
    },
    /// Another process has the store open. Stop it first.
    #[error("store {} is open in another process{}", dir.display(), pid_suffix(*pid))]
    Locked {
        dir: PathBuf,
        /// The process id, if the holder wrote it down.
        pid: Option<u32>,
    },
    /// Another version of this program wrote the store. Use that version.
    #[error(
        "store {} has format {found}, but this version reads format {supported}; use the version that wrote it, \
             or move the directory away to start empty and resynchronise from peers",
        dir.display()
    )]
    UnsupportedFormat {
        dir: PathBuf,
        found: u32,
        /// The format that this version reads.
        supported: u32,
    },
    /// The file `FORMAT` is not one of ours, or is missing beside an engine's file.
    #[error("invalid store format file {}: {reason}", path.display())]
    Format { path: PathBuf, reason: &'static str },
    /// The store was made with another engine than the configuration names.
    #[error("store {} was created with engine \"{found}\", not \"{wanted}\"; set store.engine to \"{found}\"", dir.display())]
    EngineMismatch {
        dir: PathBuf,
        /// The engine it was made with.
        found: EngineKind,
        /// The engine asked for.
        wanted: EngineKind,
    },
    /// This binary was built without the engine.
    #[error("this binary was built without the store engine \"{engine}\"")]
    EngineNotBuilt {
        /// The engine asked for.
        engine: EngineKind,
    },
    /// The store was complete once, and its data is gone. Restore it, or remove the directory to start empty.
    #[error("store data {} is missing; restore it, or remove the store directory to start empty", path.display())]
    DataMissing {
        /// The engine's file or directory.
        path: PathBuf,
    },
    /// The engine could not open its data. On damage: restore a backup, or remove the store directory and let
    /// peers send everything again.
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

/// The lock of a store that nobody has open, so that its files can be copied or moved as they are. The store is
/// not opened and nothing in it is changed. Dropping it lets go of the lock.
#[derive(Debug)]
pub struct StoreLock {
    _lock: Locks,
}

impl StoreLock {
    /// Locks the store in a directory; `None` if there is none.
    ///
    /// # Errors
    /// [`OpenError::Locked`] while another process has it open; [`OpenError::Io`] if the lock cannot be had.
    pub fn acquire(dir: &Path) -> Result<Option<StoreLock>, OpenError> {
        if !dir.join("FORMAT").try_exists().map_err(io_error(dir, "access"))? {
            return Ok(None);
        }
        Ok(Some(StoreLock { _lock: lock(dir)? }))
    }
}

/// A store directory held by this process, until it and all clones of its lock are dropped.
#[derive(Debug)]
pub(crate) struct StoreDirectory {
    dir: PathBuf,
    engine: EngineKind,
    is_complete: bool,
    version: u32,
    lock: Arc<Locks>,
}

impl StoreDirectory {
    /// Makes the directory where there is none, locks it, checks its format and brings it up to date.
    pub(crate) fn acquire(dir: &Path, wanted: EngineKind) -> Result<StoreDirectory, OpenError> {
        create_directory(dir)?;
        let lock = lock(dir)?;
        let path = dir.join("FORMAT");
        let found = match read_format(&path)? {
            Some(format) => format,
            None => {
                if let Some(stray) =
                    [EngineKind::Redb, EngineKind::Sled].into_iter().find(|kind| data_path(dir, *kind).exists())
                {
                    return Err(OpenError::Format {
                        path,
                        reason: match stray {
                            EngineKind::Sled => "file is missing although sled data exists",
                            _ => "file is missing although redb data exists",
                        },
                    });
                }
                let format = Format { version: FORMAT_VERSION, engine: wanted, is_complete: false };
                write_format(dir, &format)?;
                format
            }
        };
        if !(FORMAT_VERSION_MIN..=FORMAT_VERSION).contains(&found.version) {
            let (dir, found) = (dir.to_path_buf(), found.version);
            return Err(OpenError::UnsupportedFormat { dir, found, supported: FORMAT_VERSION });
        }
        if found.engine != wanted {
            return Err(OpenError::EngineMismatch { dir: dir.to_path_buf(), found: found.engine, wanted });
        }
        let (dir_path, lock) = (dir.to_path_buf(), Arc::new(lock));
        let Format { version, is_complete, .. } = found;
        let directory = StoreDirectory { dir: dir_path, engine: wanted, is_complete, version, lock };
        let data = directory.data_path();
        match (found.is_complete, data.exists()) {
            (true, false) => return Err(OpenError::DataMissing { path: data }),
            // Making it was cut short, so nobody was told of anything in it.
            (false, true) => remove(&data)?,
            _ => {}
        }
        Ok(directory)
    }

    /// The lock, for whoever may use the engine's data longer than the writer.
    pub(crate) fn lock(&self) -> Arc<Locks> {
        Arc::clone(&self.lock)
    }

    /// Where the engine keeps its data.
    pub(crate) fn data_path(&self) -> PathBuf {
        data_path(&self.dir, self.engine)
    }

    /// The directory itself.
    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// Notes durably that the engine's data exists from now on, in this version's format.
    pub(crate) fn mark_complete(&mut self) -> Result<(), OpenError> {
        if self.is_complete && self.version == FORMAT_VERSION {
            return Ok(());
        }
        durable_file::sync_directory(&self.dir).map_err(io_error(&self.dir, "fsync"))?;
        write_format(&self.dir, &Format { version: FORMAT_VERSION, engine: self.engine, is_complete: true })?;
        (self.is_complete, self.version) = (true, FORMAT_VERSION);
        Ok(())
    }

    /// Gives up the space kept for opening on a full disk. Says whether there was any.
    pub(crate) fn release_ballast(&self) -> bool {
        fs::remove_file(self.ballast_path()).is_ok()
    }

    /// Sets space aside for opening on a full disk. Best effort: says whether it is there now.
    pub(crate) fn ensure_ballast(&self) -> bool {
        let path = self.ballast_path();
        if path.metadata().is_ok_and(|metadata| metadata.len() == BALLAST_BYTES) {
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

/// What the file `FORMAT` says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Format {
    version: u32,
    engine: EngineKind,
    is_complete: bool,
}

fn data_path(dir: &Path, engine: EngineKind) -> PathBuf {
    match engine {
        EngineKind::Redb | EngineKind::Memory => dir.join("store.redb"),
        EngineKind::Sled => dir.join("sled"),
    }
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
    file.take(FORMAT_BYTES_MAX).read_to_end(&mut bytes).map_err(io_error(path, "read"))?;
    parse_format(&bytes).map(Some).map_err(|reason| OpenError::Format { path: path.to_path_buf(), reason })
}

fn parse_format(bytes: &[u8]) -> Result<Format, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "file is not valid UTF-8")?;
    let mut lines = text.lines();
    let version = lines.next().and_then(|line| line.strip_prefix(FORMAT_HEADER)).ok_or("invalid header line")?;
    let version: u32 = version.trim().parse().map_err(|_| "format version is not a number")?;
    if version == 0 {
        return Err("format version 0 is invalid");
    }
    let engine = lines.next().and_then(|line| line.strip_prefix("engine ")).ok_or("engine line is missing")?;
    let engine = match engine.parse() {
        Ok(engine) => engine,
        // A newer version may know more engines; it is refused by its version number.
        Err(_) if version > FORMAT_VERSION => EngineKind::default(),
        Err(_) => return Err("unknown engine"),
    };
    let is_complete = match lines.next() {
        Some("state complete") => true,
        Some("state creating") => false,
        _ if version > FORMAT_VERSION => true,
        _ => return Err("state line is missing or invalid"),
    };
    Ok(Format { version, engine, is_complete })
}

fn write_format(dir: &Path, format: &Format) -> Result<(), OpenError> {
    let path = dir.join("FORMAT");
    let state = if format.is_complete { "complete" } else { "creating" };
    let text = format!("{FORMAT_HEADER} {}\nengine {}\nstate {state}\n", format.version, format.engine);
    durable_file::replace(&path, text.as_bytes()).map_err(io_error(&path, "write"))
}

fn remove(path: &Path) -> Result<(), OpenError> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.map_err(io_error(path, "remove"))
}

fn io_error<'a>(path: &'a Path, action: &'static str) -> impl FnOnce(io::Error) -> OpenError + 'a {
    move |source| OpenError::Io { path: path.to_path_buf(), action, source }
}

#[cfg(test)]
mod tests;
