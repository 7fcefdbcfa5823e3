//! The fence: the record of this node's latest start, stored outside the store.
//!
//! A store from before that start is behind its fence. It must then open a new incarnation instead of reusing sequence
//! numbers. A copy that was made since the start matches the fence, and only peers can reveal it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use thiserror::Error;
use vatra_protocol::Incarnation;
use xxhash_rust::xxh3::xxh3_64;

use crate::durable_file;
use crate::engine::ReadOnlyReason;

const FENCE_HEADER: &str = "vatra fence 2";
/// Name of the file beside the fence that lists erased and pruned changes.
const ERASURES_FILE: &str = "erasures";
const FILE_BYTES_MAX: u64 = 4096;

/// The contents of a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceMark {
    /// The incarnation in which the node last ran.
    pub incarnation: Incarnation,
    /// The number of node starts in that incarnation. A store that records fewer is a stale copy.
    pub starts: u64,
}

/// The result of reading a fence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum FenceState {
    /// No fence exists: the node is new, or its directory was copied without the fence.
    Absent,
    /// The fence is valid.
    Valid(FenceMark),
    /// The fence is corrupt. The sequence numbers already used are unknown, so a new incarnation must be opened.
    Corrupt { reason: &'static str },
}

/// An error returned when the fence cannot be read or written.
#[derive(Debug, Error)]
#[error("failed to {action} fence file {}", path.display())]
pub struct FenceError {
    path: PathBuf,
    action: &'static str,
    #[source]
    source: io::Error,
}

impl FenceError {
    /// Classifies the disk failure. The same failure usually prevents commits too.
    #[must_use]
    pub fn reason(&self) -> ReadOnlyReason {
        ReadOnlyReason::from_io(&self.source)
    }

    /// Returns whether the erasure list has a wrong checksum. Unlike a disk failure, this lasts until it is moved away.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        self.source.kind() == io::ErrorKind::InvalidData
    }
}

/// The fence of one node.
#[derive(Debug)]
pub struct Fence {
    storage: FenceStorage,
    state: FenceState,
}

#[derive(Debug)]
enum FenceStorage {
    File(PathBuf),
    Memory(MemoryFence),
}

/// An in-memory fence for simulation, which survives simulated crashes. Clones refer to the same fence.
#[derive(Clone, Debug, Default)]
pub struct MemoryFence(Arc<Mutex<Option<FenceMark>>>, Arc<Mutex<Vec<u8>>>);

impl MemoryFence {
    /// Returns an independent fence with the same contents.
    #[must_use]
    pub fn copy(&self) -> MemoryFence {
        let erasures = self.1.lock().clone();
        MemoryFence(
            Arc::new(Mutex::new(*self.0.lock())),
            Arc::new(Mutex::new(erasures)),
        )
    }
}

impl Fence {
    /// Loads the fence from the file at `path`.
    ///
    /// # Errors
    /// Returns [`FenceError`] if the file exists but cannot be read.
    pub fn load(path: &Path) -> Result<Fence, FenceError> {
        let state = match read(path) {
            Ok(text) => parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => FenceState::Absent,
            Err(source) => {
                return Err(FenceError {
                    path: path.to_path_buf(),
                    action: "read",
                    source,
                });
            }
        };
        Ok(Fence {
            storage: FenceStorage::File(path.to_path_buf()),
            state,
        })
    }

    /// Loads the fence from an in-memory fence.
    #[must_use]
    pub fn load_memory(fence: &MemoryFence) -> Fence {
        let mark = *fence.0.lock();
        Fence {
            storage: FenceStorage::Memory(fence.clone()),
            state: mark.map_or(FenceState::Absent, FenceState::Valid),
        }
    }

    /// Returns the current state of the fence.
    #[must_use]
    pub fn state(&self) -> &FenceState {
        &self.state
    }

    /// Returns the list last passed to [`Fence::save_erasures`], which is empty if there is none.
    ///
    /// # Errors
    /// Returns [`FenceError`] if the file cannot be read, or if it [is corrupt](FenceError::is_corrupt).
    pub fn erasures(&self) -> Result<Vec<u8>, FenceError> {
        let path = match &self.storage {
            FenceStorage::File(path) => path.with_file_name(ERASURES_FILE),
            FenceStorage::Memory(fence) => return Ok(fence.1.lock().clone()),
        };

        read_erasures(&path).map_err(|source| FenceError {
            path,
            action: "read",
            source,
        })
    }

    /// Durably saves the erasure list outside the store, so that it also applies to a restored backup.
    ///
    /// # Errors
    /// Returns [`FenceError`] if the saved list cannot be read, or if the write fails. The saved list is unchanged.
    pub fn save_erasures(&mut self, list: &[u8]) -> Result<(), FenceError> {
        match &self.storage {
            FenceStorage::File(path) => {
                // A list that cannot be read may have erasures that the store lacks.
                self.erasures()?;

                let bytes = [list, &xxh3_64(list).to_be_bytes()].concat();
                let path = path.with_file_name(ERASURES_FILE);
                durable_file::replace(&path, &bytes).map_err(|source| FenceError {
                    path,
                    action: "write",
                    source,
                })?;
            }
            FenceStorage::Memory(fence) => *fence.1.lock() = list.to_vec(),
        }

        Ok(())
    }

    /// Durably records a node start. Call this after the store has recorded the same start.
    ///
    /// # Errors
    /// Returns [`FenceError`] if the write fails. The fence is unchanged.
    pub fn record_start(
        &mut self,
        incarnation: Incarnation,
        starts: u64,
    ) -> Result<(), FenceError> {
        let mark = FenceMark {
            incarnation,
            starts,
        };

        match &self.storage {
            FenceStorage::File(path) => {
                durable_file::replace(path, render(mark).as_bytes()).map_err(|source| {
                    FenceError {
                        path: path.clone(),
                        action: "write",
                        source,
                    }
                })?;
            }
            FenceStorage::Memory(fence) => *fence.0.lock() = Some(mark),
        }

        self.state = FenceState::Valid(mark);
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    use std::io::Read;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_erasures(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes?,
    };

    match bytes.split_last_chunk() {
        Some((list, checksum)) if xxh3_64(list).to_be_bytes() == *checksum => Ok(list.to_vec()),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "its checksum does not match",
        )),
    }
}

fn render(mark: FenceMark) -> String {
    let FenceMark {
        incarnation,
        starts,
    } = mark;
    let body = format!(
        "{FENCE_HEADER}\nincarnation {:016x}\nstarts {starts}\n",
        incarnation.0
    );
    format!("{body}checksum {:016x}\n", xxh3_64(body.as_bytes()))
}

fn parse(bytes: &[u8]) -> FenceState {
    let corrupt = |reason| FenceState::Corrupt { reason };
    let Ok(text) = std::str::from_utf8(bytes) else {
        return corrupt("file is not valid UTF-8");
    };

    let lines: Vec<&str> = text.lines().collect();
    let [FENCE_HEADER, incarnation, starts, _checksum] = lines[..] else {
        return corrupt("file does not have the expected header and four lines");
    };

    let incarnation = incarnation
        .strip_prefix("incarnation ")
        .and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let starts = starts
        .strip_prefix("starts ")
        .and_then(|number| number.parse().ok());
    let (Some(incarnation), Some(starts)) = (incarnation, starts) else {
        return corrupt("file contains an invalid number");
    };

    let mark = FenceMark {
        incarnation: Incarnation(incarnation),
        starts,
    };
    if render(mark) == text {
        FenceState::Valid(mark)
    } else {
        corrupt("checksum mismatch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: FenceMark = FenceMark {
        incarnation: Incarnation(0xab),
        starts: 3,
    };

    #[test]
    fn latest_start_is_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let memory = MemoryFence::default();
        let from_file = || Fence::load(&dir.path().join("fence")).unwrap();
        let from_memory = || Fence::load_memory(&memory);

        for load in [&from_file as &dyn Fn() -> Fence, &from_memory] {
            assert_eq!(*load().state(), FenceState::Absent);

            load().record_start(Incarnation(0xcd), 7).unwrap();
            load().record_start(MARK.incarnation, MARK.starts).unwrap();
            assert_eq!(*load().state(), FenceState::Valid(MARK));
        }
    }

    #[test]
    fn torn_or_corrupt_fence_is_detected_and_replaceable() {
        let intact = render(MARK).into_bytes();
        assert_eq!(parse(&intact), FenceState::Valid(MARK));

        for length in 0..intact.len() {
            assert!(
                matches!(parse(&intact[..length]), FenceState::Corrupt { .. }),
                "truncated to {length}"
            );
        }

        for bit in 0..intact.len() * 8 {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                matches!(parse(&flipped), FenceState::Corrupt { .. }),
                "bit {bit}"
            );
        }

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fence");
        std::fs::write(&path, &intact[..20]).unwrap();
        let mut fence = Fence::load(&path).unwrap();
        assert!(matches!(fence.state(), FenceState::Corrupt { .. }));

        fence.record_start(MARK.incarnation, MARK.starts).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), intact);
    }

    #[test]
    fn failed_write_returns_error_and_leaves_fence_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let mut fence = Fence::load(&dir.path().join("missing/fence")).unwrap();
        let error = fence.record_start(Incarnation(1), 1).unwrap_err();
        let message = error.to_string();
        assert!(
            message.starts_with("failed to write fence file") && message.ends_with("missing/fence"),
            "{error}"
        );
        assert!(
            std::error::Error::source(&error).is_some(),
            "the cause must be available as the error source"
        );
        assert_eq!(*fence.state(), FenceState::Absent);
    }

    #[test]
    fn corrupt_erasure_list_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(ERASURES_FILE);
        let mut fence = Fence::load(&dir.path().join("fence")).unwrap();
        assert_eq!(fence.erasures().unwrap(), b"");
        fence.save_erasures(b"list").unwrap();
        assert_eq!(fence.erasures().unwrap(), b"list");

        let intact = std::fs::read(&path).unwrap();
        for corrupt in [&intact[1..], &intact[..3], &[]] {
            std::fs::write(&path, corrupt).unwrap();
            assert!(fence.erasures().unwrap_err().is_corrupt());
            assert!(fence.save_erasures(b"other").unwrap_err().is_corrupt());
            assert_eq!(std::fs::read(&path).unwrap(), corrupt);
        }
    }
}
