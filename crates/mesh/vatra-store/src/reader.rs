//! Concurrent read access to a store. Readers work on snapshots, in parallel with the writer.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::{EntryHash, LogId, Position, RecordId, Seq};

use crate::chain::{ChainEnd, CommitId};
use crate::directory::Locks;
use crate::engine::{
    Direction, Engine, EngineError, EngineKind, EngineSnapshot, Health, KeyRange, Visitor,
};
use crate::id_filter::IdFilter;
use crate::page::{Page, PageLimits};
use crate::recent::{RecentIds, RecentVersions};
use crate::rows::{EntryRow, IdRow, MetaKey, StrayRow, StreamRow, parse_position_key};
use crate::scrub::{CorruptionTracker, ScrubReport};
use crate::snapshot::{Counts, ReadError, SmallRows, Snapshot};
use crate::space::Space;

/// The state shared by the readers and the writer of a store.
#[derive(Debug)]
pub(crate) struct OpenStore {
    pub(crate) engine: Box<dyn Engine>,
    pub(crate) recent: RecentVersions,
    /// The filter in front of ID lookups, or `None` if it could not be built.
    pub(crate) id_filter: Option<Arc<IdFilter>>,
    pub(crate) corruption: Arc<CorruptionTracker>,
    chain_end: Mutex<ChainEnd>,
    /// Declared last so that it is dropped after the engine: a process that finds the store unlocked can open it.
    _lock: Option<Arc<Locks>>,
}

/// Maximum number of attempts to take a snapshot while rapid commits keep evicting its ID buffer version.
const SNAPSHOT_TRIES_MAX: usize = 100;

impl OpenStore {
    pub(crate) fn new(
        engine: Box<dyn Engine>,
        recent: RecentIds,
        lock: Option<Arc<Locks>>,
    ) -> OpenStore {
        let id_filter = engine
            .snapshot()
            .ok()
            .and_then(|snapshot| IdFilter::load(&*snapshot, &recent))
            .map(Arc::new);
        OpenStore {
            engine,
            recent: RecentVersions::new(recent),
            id_filter,
            corruption: Arc::default(),
            chain_end: Mutex::default(),
            _lock: lock,
        }
    }

    pub(crate) fn chain_end(&self) -> MutexGuard<'_, ChainEnd> {
        self.chain_end.lock()
    }

    /// Returns an engine snapshot and the matching version of the ID buffer.
    fn snapshot(&self) -> Result<(Box<dyn EngineSnapshot>, Arc<RecentIds>), EngineError> {
        for _ in 0..SNAPSHOT_TRIES_MAX {
            let snapshot = self.engine.snapshot()?;
            if let Some(recent) = self.recent.of_stage(last_stage(&*snapshot)?) {
                return Ok((snapshot, recent));
            }
        }
        Err(EngineError::Reopened)
    }
}

/// Returns the stage of `snapshot`: the number of its last commit that contained ID rows.
fn last_stage(snapshot: &dyn EngineSnapshot) -> Result<u64, EngineError> {
    let mut stage = 0;
    snapshot.scan(
        Space::Recent,
        KeyRange::ALL,
        Direction::Reverse,
        &mut |key, _| {
            stage = parse_position_key(key).unwrap_or_default().0;
            ControlFlow::Break(())
        },
    )?;
    Ok(stage)
}

/// A read handle that can be used from any thread and is cheap to clone.
///
/// Each method reads from a new snapshot. Use a [`Snapshot`] to make several consistent reads.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(crate) shared: Arc<OpenStore>,
}

macro_rules! delegate_to_snapshot {
    ($($(#[$doc:meta])* $name:ident($($arg:ident: $type:ty),*) -> $out:ty;)*) => {$(
        $(#[$doc])*
        ///
        /// # Errors
        /// See [`ReadError`].
        pub fn $name(&self, $($arg: $type),*) -> Result<$out, ReadError> {
            self.with_snapshot(|snapshot| snapshot.$name($($arg),*))
        }
    )*};
}

impl Reader {
    /// Takes a snapshot of the store.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn snapshot(&self) -> Result<Snapshot, ReadError> {
        let (engine, recent) = self.shared.corruption.watch(self.shared.snapshot())?;
        Ok(Snapshot {
            engine: Box::new(WatchedSnapshot {
                inner: engine,
                corruption: Arc::clone(&self.shared.corruption),
            }),
            recent,
            id_filter: self.shared.id_filter.clone(),
            corruption: Arc::clone(&self.shared.corruption),
        })
    }

    /// Returns the last durable commit that has stream rows. Does not read from disk.
    ///
    /// `read_to` is the last position that the caller has seen in a snapshot. The result covers it.
    #[must_use]
    pub fn last_commit(&self, read_to: Position) -> CommitId {
        let end = *self.shared.chain_end();
        if read_to > end.completed.end && read_to <= end.started.end {
            end.started
        } else {
            end.completed
        }
    }

    delegate_to_snapshot! {
        /// Calls [`Snapshot::has_commit`] on a new snapshot.
        has_commit(id: CommitId) -> bool;
        /// Calls [`Snapshot::entry`] on a new snapshot.
        entry(log: LogId, seq: Seq) -> Option<Vec<u8>>;
        /// Calls [`Snapshot::entries`] on a new snapshot.
        entries(log: LogId, from: Seq, to: Seq, limits: PageLimits) -> Page<EntryRow, Seq>;
        /// Calls [`Snapshot::entries_reverse`] on a new snapshot.
        entries_reverse(log: LogId, from: Seq, to: Seq, limits: PageLimits) -> Page<EntryRow, Seq>;
        /// Calls [`Snapshot::log_row`] on a new snapshot.
        log_row(log: LogId) -> Option<Vec<u8>>;
        /// Calls [`Snapshot::log_rows`] on a new snapshot.
        log_rows() -> Page<(LogId, Vec<u8>), LogId>;
        /// Calls [`Snapshot::strays`] on a new snapshot.
        strays(log: LogId, limits: PageLimits) -> Page<StrayRow, (LogId, Seq, EntryHash)>;
        /// Calls [`Snapshot::id`] on a new snapshot.
        id(record: RecordId) -> Option<IdRow>;
        /// Calls [`Snapshot::ids_after`] on a new snapshot.
        ids_after(after: Option<RecordId>, limit: usize) -> Page<(RecordId, IdRow), RecordId>;
        /// Calls [`Snapshot::document`] on a new snapshot.
        document(record: RecordId) -> Option<Vec<u8>>;
        /// Calls [`Snapshot::last_position`] on a new snapshot.
        last_position() -> Position;
        /// Calls [`Snapshot::stream_row`] on a new snapshot.
        stream_row(position: Position) -> Option<StreamRow>;
        /// Calls [`Snapshot::stream_after`] on a new snapshot.
        stream_after(after: Position, limit: usize) -> Page<StreamRow, Position>;
        /// Calls [`Snapshot::stream_before`] on a new snapshot.
        stream_before(before: Option<Position>, limit: usize) -> Page<StreamRow, Position>;
        /// Calls [`Snapshot::history`] on a new snapshot.
        history(record: RecordId, after: Position, limit: usize) -> Vec<Position>;
        /// Calls [`Snapshot::meta`] on a new snapshot.
        meta(key: MetaKey) -> Option<Vec<u8>>;
        /// Calls [`Snapshot::index`] on a new snapshot.
        index(key: &[u8]) -> Option<Vec<u8>>;
        /// Calls [`Snapshot::index_with_prefix`] on a new snapshot.
        index_with_prefix(prefix: &[u8], after: Option<&[u8]>, limit: usize) -> SmallRows;
        /// Calls [`Snapshot::site_rows`] on a new snapshot.
        site_rows() -> SmallRows;
        /// Calls [`Snapshot::scrub`] on a new snapshot.
        scrub(space: Space, after: Option<&[u8]>, limits: PageLimits) -> ScrubReport;
        /// Calls [`Snapshot::counts`] on a new snapshot.
        counts() -> Counts;
    }

    /// Returns the store's disk usage in bytes.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.shared.engine.disk_bytes()
    }

    /// Compacts the store. See [`Engine::compact`].
    ///
    /// # Errors
    /// Fails if the disk has no space for the copy or an I/O error occurs. The stored rows are unchanged.
    pub fn compact(&self) -> Result<(), EngineError> {
        self.shared.engine.compact()
    }

    /// Reports that the caller found derived rows that do not match the entries. See [`Reader::needs_rebuild`].
    pub fn report_inconsistency(&self) {
        self.shared.corruption.record_inconsistency();
    }

    /// Returns whether the store currently accepts commits.
    #[must_use]
    pub fn health(&self) -> Health {
        self.shared.engine.health()
    }

    /// Returns the kind of engine that backs the store.
    #[must_use]
    pub fn engine(&self) -> EngineKind {
        self.shared.engine.kind()
    }

    /// Returns the number of rows found corrupt since the store was opened and not rewritten since.
    ///
    /// The count is at most [`CORRUPT_ROWS_MAX`](crate::CORRUPT_ROWS_MAX).
    #[must_use]
    pub fn corrupt_count(&self) -> u64 {
        self.shared.corruption.len() as u64
    }

    /// Returns whether a row other than an entry was found corrupt or inconsistent since the store was opened.
    ///
    /// Such rows are derived from entries, so queries are only reliable again after the store is rebuilt from its
    /// entries.
    #[must_use]
    pub fn needs_rebuild(&self) -> bool {
        self.shared.corruption.needs_rebuild()
    }

    /// Returns the entries found corrupt since the last call that are still corrupt, and those missing from gaps
    /// between stored entries.
    ///
    /// # Errors
    /// See [`ReadError`]. The entries are then returned by the next call.
    pub fn take_corrupt_entries(&self) -> Result<BTreeSet<(LogId, Seq)>, ReadError> {
        let reported = self.shared.corruption.take_entries();
        if reported.is_empty() {
            return Ok(reported);
        }

        let corrupt = self
            .snapshot()
            .and_then(|snapshot| snapshot.filter_corrupt(reported.clone()));
        if corrupt.is_err() {
            self.shared.corruption.requeue(reported);
        }

        corrupt
    }

    /// Runs `read` on a new snapshot, and retries once if the engine was reopened concurrently.
    fn with_snapshot<T>(
        &self,
        read: impl Fn(&Snapshot) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        match self.snapshot().and_then(|snapshot| read(&snapshot)) {
            Err(ReadError::Engine(EngineError::Reopened)) => read(&self.snapshot()?),
            result => result,
        }
    }
}

/// A snapshot that marks the store for a rebuild when its engine meets a damaged page.
struct WatchedSnapshot {
    inner: Box<dyn EngineSnapshot>,
    corruption: Arc<CorruptionTracker>,
}

impl EngineSnapshot for WatchedSnapshot {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        self.corruption.watch(self.inner.get(space, key))
    }

    fn scan(
        &self,
        space: Space,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.corruption
            .watch(self.inner.scan(space, range, direction, visit))
    }

    fn len(&self, space: Space) -> Result<u64, EngineError> {
        self.corruption.watch(self.inner.len(space))
    }
}
