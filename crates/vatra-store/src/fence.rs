//! The fence: how far this node may have numbered its own entries, kept outside the store.
//!
//! A store that was restored, rolled back or cloned is behind its fence, and then must open a new incarnation
//! instead of numbering entries a second time. The promise runs ahead in steps, so that it is rarely written.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use thiserror::Error;
use vatra_model::{Incarnation, Seq};
use xxhash_rust::xxh3::xxh3_64;

use crate::durable_file;
use crate::engine::ReadOnlyReason;

/// How far a promise runs ahead of the seq that asked for it.
pub const FENCE_STEP: u64 = 1024;

const FENCE_HEADER: &str = "vatra fence 1";
/// The file beside the fence that says what was erased and pruned.
const ERASURES_FILE: &str = "erasures";
const FILE_BYTES_MAX: u64 = 4096;

/// What the fence says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceMark {
    /// The incarnation that numbered entries last.
    pub incarnation: Incarnation,
    /// No entry of any log of that incarnation has a greater seq.
    pub reserved: Seq,
    /// Starts of the node in that incarnation. A store that knows of fewer is an old copy of itself.
    pub starts: u64,
}

/// What was found where the fence should be.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum FenceState {
    /// There was no fence: a new node, or one whose directory was copied without it.
    Absent,
    /// The fence is whole.
    Valid(FenceMark),
    /// There is a fence, but it cannot be read. Nothing is known of earlier numbers: open a new incarnation.
    Corrupt { reason: &'static str },
}

/// The fence could not be read or written. A fence that was not raised must not be relied on: do not sign.
#[derive(Debug, Error)]
#[error("failed to {action} fence file {}", path.display())]
pub struct FenceError {
    path: PathBuf,
    action: &'static str,
    #[source]
    source: io::Error,
}

impl FenceError {
    /// Why the disk does not take it; most often it takes no commits either.
    #[must_use]
    pub fn reason(&self) -> ReadOnlyReason {
        ReadOnlyReason::from_io(&self.source)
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

/// A fence in memory, for simulation; it outlives crashes. Clones are the same fence.
#[derive(Clone, Debug, Default)]
pub struct MemoryFence(Arc<Mutex<Option<FenceMark>>>, Arc<Mutex<Vec<u8>>>);

impl MemoryFence {
    /// Another fence that says the same.
    #[must_use]
    pub fn copy(&self) -> MemoryFence {
        let erasures = self.1.lock().unwrap_or_else(PoisonError::into_inner).clone();
        MemoryFence(
            Arc::new(Mutex::new(*self.0.lock().unwrap_or_else(PoisonError::into_inner))),
            Arc::new(Mutex::new(erasures)),
        )
    }
}

impl Fence {
    /// Reads the fence file.
    ///
    /// # Errors
    /// [`FenceError`] when the file is there but cannot be read at all.
    pub fn load(path: &Path) -> Result<Fence, FenceError> {
        let state = match read(path) {
            Ok(text) => parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => FenceState::Absent,
            Err(source) => return Err(FenceError { path: path.to_path_buf(), action: "read", source }),
        };
        Ok(Fence { storage: FenceStorage::File(path.to_path_buf()), state })
    }

    /// The fence in memory.
    #[must_use]
    pub fn load_memory(fence: &MemoryFence) -> Fence {
        let mark = *fence.0.lock().unwrap_or_else(PoisonError::into_inner);
        Fence {
            storage: FenceStorage::Memory(fence.clone()),
            state: mark.map_or(FenceState::Absent, FenceState::Valid),
        }
    }

    /// What the fence says now.
    #[must_use]
    pub fn state(&self) -> &FenceState {
        &self.state
    }

    /// Whether an entry of this incarnation may have this seq without raising the fence first.
    #[must_use]
    pub fn covers(&self, incarnation: Incarnation, seq: Seq) -> bool {
        matches!(&self.state, FenceState::Valid(mark) if mark.incarnation == incarnation && seq <= mark.reserved)
    }

    /// Makes sure, durably, that the fence covers this seq; writes only when it does not yet. Call it before
    /// an entry is signed. Another incarnation than the one held replaces it.
    ///
    /// # Errors
    /// [`FenceError`]: the fence is as it was; do not sign.
    pub fn raise(&mut self, incarnation: Incarnation, seq: Seq) -> Result<(), FenceError> {
        if self.covers(incarnation, seq) {
            return Ok(());
        }
        let starts = match &self.state {
            FenceState::Valid(mark) if mark.incarnation == incarnation => mark.starts,
            _ => 0,
        };
        self.write(FenceMark { incarnation, reserved: Seq(seq.0.saturating_add(FENCE_STEP)), starts })
    }

    /// Notes a start of the node, durably. Call it once the store has noted the same start.
    ///
    /// # Errors
    /// [`FenceError`]: the fence is as it was.
    pub fn record_start(&mut self, incarnation: Incarnation, starts: u64) -> Result<(), FenceError> {
        let reserved = match &self.state {
            FenceState::Valid(mark) if mark.incarnation == incarnation => mark.reserved,
            _ => Seq(0),
        };
        self.write(FenceMark { incarnation, reserved, starts })
    }

    /// What [`Fence::keep_erasures`] was last given; nothing if that is not there or damaged. The store has it too.
    #[must_use]
    pub fn erasures(&self) -> Vec<u8> {
        let bytes = match &self.storage {
            FenceStorage::File(path) => std::fs::read(path.with_file_name(ERASURES_FILE)).unwrap_or_default(),
            FenceStorage::Memory(fence) => fence.1.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        };
        let verified = bytes.split_last_chunk().filter(|(body, sum)| xxh3_64(body).to_be_bytes() == **sum);
        verified.map(|(body, _)| body.to_vec()).unwrap_or_default()
    }

    /// Keeps the list of what was erased outside the store, durably, for an old store that is put back.
    ///
    /// # Errors
    /// [`FenceError`]: the list is as it was.
    pub fn save_erasures(&mut self, list: &[u8]) -> Result<(), FenceError> {
        let bytes = [list, &xxh3_64(list).to_be_bytes()].concat();
        match &self.storage {
            FenceStorage::File(path) => {
                let path = path.with_file_name(ERASURES_FILE);
                durable_file::replace(&path, &bytes).map_err(|source| FenceError { path, action: "write", source })?;
            }
            FenceStorage::Memory(fence) => *fence.1.lock().unwrap_or_else(PoisonError::into_inner) = bytes,
        }
        Ok(())
    }

    fn write(&mut self, mark: FenceMark) -> Result<(), FenceError> {
        match &self.storage {
            FenceStorage::File(path) => {
                durable_file::replace(path, render(mark).as_bytes()).map_err(|source| FenceError {
                    path: path.clone(),
                    action: "write",
                    source,
                })?;
            }
            FenceStorage::Memory(fence) => *fence.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(mark),
        }
        self.state = FenceState::Valid(mark);
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    use std::io::Read;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn render(mark: FenceMark) -> String {
    let FenceMark { incarnation, reserved, starts } = mark;
    let body = format!("{FENCE_HEADER}\nincarnation {:016x}\npromised {reserved}\nstarts {starts}\n", incarnation.0);
    format!("{body}checksum {:016x}\n", xxh3_64(body.as_bytes()))
}

fn parse(bytes: &[u8]) -> FenceState {
    let corrupt = |reason| FenceState::Corrupt { reason };
    let Ok(text) = std::str::from_utf8(bytes) else { return corrupt("file is not valid UTF-8") };
    let lines: Vec<&str> = text.lines().collect();
    let [FENCE_HEADER, incarnation, reserved, starts, _checksum] = lines[..] else {
        return corrupt("file does not have the expected header and five lines");
    };
    let incarnation = incarnation.strip_prefix("incarnation ").and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let reserved = reserved.strip_prefix("promised ").and_then(|number| number.parse().ok());
    let starts = starts.strip_prefix("starts ").and_then(|number| number.parse().ok());
    let (Some(incarnation), Some(reserved), Some(starts)) = (incarnation, reserved, starts) else {
        return corrupt("file contains an invalid number");
    };
    let mark = FenceMark { incarnation: Incarnation(incarnation), reserved: Seq(reserved), starts };
    if render(mark) == text { FenceState::Valid(mark) } else { corrupt("checksum mismatch") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: FenceMark = FenceMark { incarnation: Incarnation(0xab), reserved: Seq(1024), starts: 0 };

    #[test]
    fn fence_is_raised_in_steps_and_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fence");
        let mut fence = Fence::load(&path).unwrap();
        assert_eq!(*fence.state(), FenceState::Absent);
        fence.raise(Incarnation(0xab), Seq(0)).unwrap();
        let first = std::fs::read(&path).unwrap();
        fence.raise(Incarnation(0xab), Seq(FENCE_STEP)).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), first, "a covered sequence number must not cause a write");
        assert_eq!(*Fence::load(&path).unwrap().state(), FenceState::Valid(MARK));
        fence.raise(Incarnation(0xab), Seq(FENCE_STEP + 1)).unwrap();
        assert!(Fence::load(&path).unwrap().covers(Incarnation(0xab), Seq(2 * FENCE_STEP + 1)));
        fence.raise(Incarnation(0xcd), Seq(0)).unwrap();
        assert!(!Fence::load(&path).unwrap().covers(Incarnation(0xab), Seq(0)));
    }

    #[test]
    fn start_count_is_persisted_with_reservation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fence");
        let mut fence = Fence::load(&path).unwrap();
        fence.record_start(Incarnation(0xab), 1).unwrap();
        fence.raise(Incarnation(0xab), Seq(7)).unwrap();
        fence.record_start(Incarnation(0xab), 2).unwrap();
        let mark = FenceMark { reserved: Seq(7 + FENCE_STEP), starts: 2, ..MARK };
        assert_eq!(*Fence::load(&path).unwrap().state(), FenceState::Valid(mark));
        fence.record_start(Incarnation(0xcd), 1).unwrap();
        assert!(!Fence::load(&path).unwrap().covers(Incarnation(0xcd), Seq(1)));
    }

    #[test]
    fn torn_or_corrupt_fence_is_detected_and_replaceable() {
        let intact = render(MARK).into_bytes();
        assert_eq!(parse(&intact), FenceState::Valid(MARK));
        for cut in 0..intact.len() {
            assert!(matches!(parse(&intact[..cut]), FenceState::Corrupt { .. }), "cut at {cut}");
        }
        for bit in 0..intact.len() * 8 {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(parse(&flipped), FenceState::Corrupt { .. }), "bit {bit}");
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fence");
        std::fs::write(&path, &intact[..20]).unwrap();
        let mut fence = Fence::load(&path).unwrap();
        assert!(!fence.covers(MARK.incarnation, Seq(0)));
        fence.raise(Incarnation(7), Seq(0)).unwrap();
        assert!(Fence::load(&path).unwrap().covers(Incarnation(7), Seq(0)));
    }

    #[test]
    fn failed_write_returns_error_and_does_not_raise_fence() {
        let dir = tempfile::tempdir().unwrap();
        let mut fence = Fence::load(&dir.path().join("missing/fence")).unwrap();
        let error = fence.raise(Incarnation(1), Seq(0)).unwrap_err();
        let message = error.to_string();
        assert!(message.starts_with("failed to write fence file") && message.ends_with("missing/fence"), "{error}");
        assert!(std::error::Error::source(&error).is_some(), "the cause must be available as the error source");
        assert!(!fence.covers(Incarnation(1), Seq(0)));
    }

    #[test]
    fn memory_fence_persists_across_loads() {
        let memory = MemoryFence::default();
        Fence::load_memory(&memory).raise(Incarnation(1), Seq(5)).unwrap();
        assert!(Fence::load_memory(&memory).covers(Incarnation(1), Seq(5 + FENCE_STEP)));
    }
}
