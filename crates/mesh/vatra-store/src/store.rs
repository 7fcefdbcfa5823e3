//! The single writer of a store: opening, recovery and commits.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use vatra_protocol::{Position, RecordId};

use crate::commit::{Commit, CommitError};
use crate::compression::{CompressEntry, CompressingEngine};
use crate::corruption::verify_checksum;
use crate::directory::{OpenError, StoreDirectory};
use crate::engine::journal::JournaledEngine;
use crate::engine::redb_engine::RedbEngine;
use crate::engine::sled_engine::SledEngine;
use crate::engine::{
    Batch, Direction, Engine, EngineError, EngineKind, Health, KeyRange, MemoryDisk, ReadOnlyReason,
};
use crate::heights::HeightsFile;
use crate::presence::PresenceCheckedEngine;
use crate::reader::{OpenStore, Reader};
use crate::recent::RecentIds;
use crate::rows::{IdRow, parse_position_key};
use crate::snapshot::{ReadError, Snapshot};
use crate::space::Space;

/// Default size of the engine's cache in bytes. The operating system's page cache also holds the file.
pub const CACHE_BYTES_DEFAULT: usize = 8 * 1024 * 1024;

/// Options for [`Store::open`].
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// The storage engine. It must be the engine that the store was created with.
    pub engine: EngineKind,
    /// The size of the engine's cache in bytes. A small cache slows reads; a large one may be fully resident in memory.
    pub cache_bytes: usize,
    /// Compresses entries as they are written to the engine. For journaled commits, that is after they are
    /// acknowledged.
    pub compress_entry: CompressEntry,
}

impl Default for OpenOptions {
    fn default() -> OpenOptions {
        OpenOptions {
            engine: EngineKind::default(),
            cache_bytes: CACHE_BYTES_DEFAULT,
            compress_entry: |_, _| None,
        }
    }
}

/// Whether a store accepts commits.
pub type StoreHealth = Health;

/// The writer of a store. Each store has exactly one, in one process.
#[derive(Debug)]
pub struct Store {
    shared: Arc<OpenStore>,
    next_position: Position,
    /// Declared before `directory`, so that it is closed while the store is still locked.
    heights: Option<HeightsFile>,
    /// The store directory, or `None` for an in-memory store.
    directory: Option<StoreDirectory>,
    ballast_is_missing: bool,
}

impl Store {
    /// Opens the store in `dir`, creating it if necessary.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(dir: &Path, options: OpenOptions) -> Result<Store, OpenError> {
        if options.engine == EngineKind::Memory {
            return Err(OpenError::NotOnDisk);
        }

        let mut directory = StoreDirectory::acquire(dir, options.engine)?;
        let mut engine = open_engine(&directory, options);
        let is_full = match &engine {
            Ok(engine) => matches!(
                engine.health(),
                Health::ReadOnly {
                    reason: ReadOnlyReason::Full,
                    ..
                }
            ),
            Err(error) => matches!(
                error,
                OpenError::Engine {
                    source: EngineError::Full(_),
                    ..
                }
            ),
        };

        // Recovery may need to write. On a full disk, release the reserved space and try once more.
        if is_full && directory.release_ballast() {
            drop(engine);
            engine = open_engine(&directory, options);
        }

        let engine = engine?;
        directory.mark_complete()?;
        let engine = Box::new(PresenceCheckedEngine::new(
            engine,
            directory.essential_files(),
        ));

        let ballast_is_missing = !directory.ensure_ballast();
        Store::from_engine(engine, Some(directory), ballast_is_missing).map_err(|source| {
            OpenError::Engine {
                dir: dir.to_path_buf(),
                source,
            }
        })
    }

    /// Opens the store on a simulated disk.
    ///
    /// # Errors
    /// Fails if the ID rows of a recent commit are corrupt. The store must then be rebuilt.
    pub fn open_memory(disk: &MemoryDisk) -> Result<Store, EngineError> {
        Store::from_engine(Box::new(disk.open()), None, false)
    }

    /// Opens a store on a caller-provided engine.
    ///
    /// # Errors
    /// See [`EngineError`].
    pub fn open_engine(engine: Box<dyn Engine>) -> Result<Store, EngineError> {
        Store::from_engine(engine, None, false)
    }

    fn from_engine(
        engine: Box<dyn Engine>,
        directory: Option<StoreDirectory>,
        ballast_is_missing: bool,
    ) -> Result<Store, EngineError> {
        let recent = load_recent(&*engine)?;
        let heights = match &directory {
            Some(directory) => HeightsFile::open(directory.path(), &*engine)?,
            None => None,
        };
        let lock = directory.as_ref().map(StoreDirectory::lock);
        let shared = Arc::new(OpenStore::new(engine, recent, lock));
        let reader = Reader {
            shared: Arc::clone(&shared),
        };
        let last = reader.last_position().map_err(as_engine_error)?;
        let last_commit = reader.snapshot().and_then(|it| it.last_commit());
        shared.chain_end().completed = last_commit.map_err(as_engine_error)?;

        Ok(Store {
            shared,
            next_position: Position(last.0 + 1),
            heights,
            directory,
            ballast_is_missing,
        })
    }

    /// Returns a reader of this store.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Returns the stream position that the next change must use.
    #[must_use]
    pub fn next_position(&self) -> Position {
        self.next_position
    }

    /// Writes `commit` atomically, and returns once it is durable.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub fn commit(&mut self, commit: &Commit) -> Result<(), CommitError> {
        let previous = self.shared.chain_end().completed;
        let id = previous.extended(&commit.stream);
        let mut batch = commit.to_batch(self.next_position, id)?;

        self.shared.chain_end().started = id;
        self.commit_with_ids(&commit.ids, &mut batch)?;
        self.shared.chain_end().completed = id;
        self.next_position = Position(self.next_position.0 + commit.stream.len() as u64);

        if let Some(heights) = &mut self.heights {
            heights.record(commit, &*self.shared.engine);
        }
        Ok(())
    }

    fn commit_with_ids(
        &mut self,
        ids: &[(RecordId, IdRow)],
        batch: &mut Batch,
    ) -> Result<(), CommitError> {
        if let Some(filter) = &self.shared.id_filter {
            for (record, _) in ids {
                filter.insert(*record);
            }
        }

        let recent = &self.shared.recent;
        if !ids.is_empty() {
            recent.add(recent.latest().staged(ids, self.next_position, batch));
        }

        if let Err(error) = self.shared.engine.commit(batch) {
            if !ids.is_empty() {
                recent.roll_back();
            }
            // The ballast may be gone by the time space is available again, so check it after the next successful
            // commit.
            self.ballast_is_missing = true;
            return Err(error.into());
        }

        self.shared.corruption.mark_written(batch);
        if self.ballast_is_missing {
            self.ballast_is_missing = !self
                .directory
                .as_ref()
                .is_some_and(StoreDirectory::ensure_ballast);
        }
        Ok(())
    }

    /// Returns the underlying engine, for fault injection. Its values end with their checksums.
    #[must_use]
    pub fn engine(&self) -> &dyn Engine {
        &*self.shared.engine
    }

    /// Copies every row of `source` into this store, which must be empty, and closes it.
    ///
    /// # Errors
    /// Fails on an I/O error on either disk, or if the destination is full.
    pub fn fill_from(mut self, source: &Snapshot) -> Result<(), EngineError> {
        const BATCH_BYTES: usize = 4 << 20;

        // The copy bypasses `commit`, so the next open must derive the heights from the rows.
        if let Some(heights) = self.heights.take() {
            heights.remove().map_err(EngineError::Io)?;
        }

        let mut batch = Batch::new();
        let mut written = Ok(());
        for space in Space::ALL {
            source.raw().scan(
                space,
                KeyRange::ALL,
                Direction::Forward,
                &mut |key, stored| {
                    batch.put(space, key, stored);
                    if batch.byte_len() >= BATCH_BYTES && written.is_ok() {
                        written = self.engine().commit(&std::mem::take(&mut batch));
                    }
                    if written.is_ok() {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                },
            )?;
        }

        written.and_then(|()| self.engine().commit(&batch))
    }

    /// Returns whether the store currently accepts commits.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        self.shared.engine.health()
    }
}

/// Replays the `recent` rows into the ID buffer.
///
/// Fails if one is corrupt. It is then unknown which records it listed, so any lookup could miss a record that exists.
fn load_recent(engine: &dyn Engine) -> Result<RecentIds, EngineError> {
    let mut recent = RecentIds::new();
    let mut is_corrupt = false;
    engine.snapshot()?.scan(
        Space::Recent,
        KeyRange::ALL,
        Direction::Forward,
        &mut |key, stored| {
            let replayed = parse_position_key(key).and_then(|stage| {
                recent.replay(stage.0, verify_checksum(Space::Recent, key, stored).ok()?)
            });
            if replayed.is_none() {
                is_corrupt = true;
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        },
    )?;

    if is_corrupt {
        return Err(EngineError::Corrupt {
            location: Space::Recent.name(),
            detail: "the ID rows of a commit are unreadable".to_owned(),
        });
    }

    Ok(recent)
}

fn as_engine_error(error: ReadError) -> EngineError {
    match error {
        ReadError::Engine(error) => error,
        ReadError::Corrupt(corruption) => EngineError::Corrupt {
            location: corruption.space.name(),
            detail: corruption.to_string(),
        },
    }
}

fn open_engine(
    directory: &StoreDirectory,
    options: OpenOptions,
) -> Result<Box<dyn Engine>, OpenError> {
    let opened: Result<Box<dyn Engine>, EngineError> = match options.engine {
        EngineKind::Redb => open_redb(directory, options),
        EngineKind::Sled => {
            SledEngine::open(&directory.data_path(), options.cache_bytes).map(|engine| {
                Box::new(CompressingEngine::new(engine, options.compress_entry)) as Box<dyn Engine>
            })
        }
        EngineKind::Memory => return Err(OpenError::NotOnDisk),
    };
    opened.map_err(|source| OpenError::Engine {
        dir: directory.path().to_path_buf(),
        source,
    })
}

fn open_redb(
    directory: &StoreDirectory,
    options: OpenOptions,
) -> Result<Box<dyn Engine>, EngineError> {
    // In an initialised store, a missing journal is damage and must not be replaced by an empty one.
    if !directory.is_complete() {
        JournaledEngine::create_files(directory.path())?;
    }

    let engine = RedbEngine::open(&directory.data_path(), options.cache_bytes)?;
    let engine = CompressingEngine::new(engine, options.compress_entry);
    let engine = JournaledEngine::open(Box::new(engine), directory.path())?;
    Ok(Box::new(engine))
}

#[cfg(test)]
mod power_loss_tests;
#[cfg(test)]
mod process_tests;
#[cfg(test)]
mod tests;
