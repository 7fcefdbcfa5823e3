//! Access to whatever is still readable of a store, for a rebuild (docs/design/storage.md).
//!
//! Rows are read through the engine as far as it works. A damaged page can hide any number of intact rows from the
//! engine, so the caller can also search the raw files for values that it is able to verify.

mod intact_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vatra_protocol::LogId;

use self::intact_rows::IntactRows;
use crate::directory::{data_path, format_version};
use crate::engine::EngineError;
use crate::engine::journal::Replay;
use crate::engine::redb_engine::RedbEngine;
use crate::engine::sled_engine::SledEngine;
use crate::heights::{Heights, Recorded};
use crate::reader::OpenStore;
use crate::recent::RecentIds;
use crate::{
    CACHE_BYTES_DEFAULT, EngineKind, FORMAT_VERSION, MemoryDisk, OpenError, ReadOnlyReason, Reader,
    Space,
};

/// Number of bytes that a search reads at once.
const WINDOW_BYTES: usize = 4 << 20;
/// The unit in which a disk fails, in bytes.
const SECTOR_BYTES: usize = 4096;

/// A store that may be damaged. The caller must hold its [`StoreLock`](crate::StoreLock).
#[derive(Debug)]
pub struct Salvage {
    reader: Reader,
    damaged: BTreeSet<Space>,
    entry_count: Option<u64>,
    heights: Option<Heights>,
    files: Vec<PathBuf>,
}

/// The location of bytes in the files of a [`Salvage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSpan {
    file: usize,
    offset: u64,
    len: usize,
}

impl Salvage {
    /// Opens the store in `dir` with the engine that wrote it, and checks every row. Damage is not an error.
    ///
    /// # Errors
    /// Fails if the store has an older format, or if a lack of space or permission prevents opening it.
    pub fn open(dir: &Path) -> Result<Salvage, OpenError> {
        let raw = Salvage::open_raw(dir)?;
        if format_version(dir).is_some_and(|found| found > FORMAT_VERSION) {
            return Ok(raw);
        }

        match Salvage::open_engine(dir) {
            Ok(salvage) => Ok(Salvage {
                heights: raw.heights,
                files: raw.files,
                ..salvage
            }),
            Err(EngineError::Io(error))
                if ReadOnlyReason::from_io(&error) == ReadOnlyReason::Io =>
            {
                Ok(raw)
            }
            Err(EngineError::Corrupt { .. }) => Ok(raw),
            Err(source) => Err(OpenError::Engine {
                dir: dir.to_owned(),
                source,
            }),
        }
    }

    /// Opens only the files in `dir`, without an engine. All rows count as damaged.
    ///
    /// # Errors
    /// Fails if the store has an older format, or if the directory cannot be listed.
    pub fn open_raw(dir: &Path) -> Result<Salvage, OpenError> {
        if let Some(found) = format_version(dir).filter(|found| *found < FORMAT_VERSION) {
            return Err(OpenError::UnsupportedFormat {
                dir: dir.to_owned(),
                found,
                supported: FORMAT_VERSION,
            });
        }

        let mut files = Vec::new();
        list_files(dir, &mut files).map_err(|source| OpenError::Io {
            path: dir.to_owned(),
            action: "list",
            source,
        })?;
        files.sort();

        let empty = Box::new(MemoryDisk::new().open());
        let recorded = Recorded::read(dir);
        Ok(Salvage {
            heights: recorded.is_complete.then_some(recorded.heights),
            files,
            ..Salvage::new(IntactRows::new(empty, None), false)
        })
    }

    /// Opens the store on a simulated disk.
    pub fn open_memory(disk: &MemoryDisk) -> Salvage {
        Salvage::new(IntactRows::new(Box::new(disk.open()), None), true)
    }

    fn open_engine(dir: &Path) -> Result<Salvage, EngineError> {
        let sled = data_path(dir, EngineKind::Sled);
        let (rows, is_current) = if sled.exists() {
            let engine = SledEngine::open_unchecked(&sled, CACHE_BYTES_DEFAULT)?;
            let is_current = !engine.has_lost_commits();
            (IntactRows::new(Box::new(engine), None), is_current)
        } else {
            let path = data_path(dir, EngineKind::Redb);
            let engine = RedbEngine::open_read_only(&path, CACHE_BYTES_DEFAULT)?;
            let journal = Replay::salvage(dir);
            let is_current =
                journal.is_complete && path.metadata().is_ok_and(|file| file.len() > 0);
            (IntactRows::new(Box::new(engine), Some(journal)), is_current)
        };

        let is_truncated = rows
            .raw()
            .is_ok_and(|raw| Recorded::read(dir).truncated_log(&*raw).is_some());
        Ok(Salvage::new(rows, is_current && !is_truncated))
    }

    /// `is_current` says that no whole commit is known to be missing.
    fn new(rows: IntactRows, is_current: bool) -> Salvage {
        let damaged = Space::ALL
            .into_iter()
            .filter(|space| !is_current || !rows.are_all_intact(*space))
            .collect();
        let entry_count = rows.written(Space::Entries).filter(|_| is_current);
        let shared = Arc::new(OpenStore::new(Box::new(rows), RecentIds::new(), None));

        Salvage {
            reader: Reader { shared },
            damaged,
            entry_count,
            heights: None,
            files: Vec::new(),
        }
    }

    /// Returns a reader that omits unreadable rows instead of failing. It has no ID rows.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Returns the key spaces in which rows are, or may be, missing or outdated.
    pub fn damaged(&self) -> &BTreeSet<Space> {
        &self.damaged
    }

    /// Returns the number of entries that the store had before it was damaged, if that is known.
    pub fn entry_count(&self) -> Option<u64> {
        self.entry_count
    }

    /// Returns for each log the sequence number after the highest entry that the store has acknowledged, if that is known.
    pub fn heights(&self) -> Option<&BTreeMap<LogId, u64>> {
        self.heights.as_ref()
    }

    /// Searches the raw files for values that start with `first_byte` and have at most `len_max` bytes.
    ///
    /// `measure` returns the length of the value at the start of its argument, if there is one. Free pages are searched
    /// too, so the results include deleted values, duplicates and the values of failed commits.
    pub fn search(
        &self,
        first_byte: u8,
        len_max: usize,
        measure: fn(&[u8]) -> Option<usize>,
    ) -> Vec<FileSpan> {
        let mut found = Vec::new();
        for (file, path) in self.files.iter().enumerate() {
            let size = path.metadata().map_or(0, |metadata| metadata.len());
            for offset in (0..size).step_by(WINDOW_BYTES) {
                let len = (size - offset).min((WINDOW_BYTES + len_max) as u64) as usize;
                let window = self.read(FileSpan { file, offset, len });
                for (at, byte) in window.iter().enumerate().take(WINDOW_BYTES) {
                    if *byte == first_byte
                        && let Some(len) = measure(&window[at..]).filter(|len| *len <= len_max)
                    {
                        found.push(FileSpan {
                            file,
                            offset: offset + at as u64,
                            len,
                        });
                    }
                }
            }
        }

        found
    }

    /// Reads bytes that [`Salvage::search`] has found. Unreadable sectors are returned as zeros.
    pub fn read(&self, span: FileSpan) -> Vec<u8> {
        let mut bytes = vec![0; span.len];
        if let Ok(file) = File::open(&self.files[span.file])
            && file.read_exact_at(&mut bytes, span.offset).is_err()
        {
            for (offset, sector) in (span.offset..)
                .step_by(SECTOR_BYTES)
                .zip(bytes.chunks_mut(SECTOR_BYTES))
            {
                let _may_be_unreadable = file.read_exact_at(sector, offset);
            }
        }

        bytes
    }
}

fn list_files(dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for item in fs::read_dir(dir)? {
        let item = item?;
        let kind = item.file_type()?;
        if kind.is_dir() {
            list_files(&item.path(), files)?;
        } else if kind.is_file() {
            files.push(item.path());
        }
    }

    Ok(())
}
