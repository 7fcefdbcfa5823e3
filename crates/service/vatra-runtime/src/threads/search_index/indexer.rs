//! The thread that keeps the search index consistent with the listing.
//!
//! New changes are found by following the stream. At startup, and after records have been removed, every document is
//! compared with its list row instead. That also makes the index valid after the store was restored or rebuilt.
//!
//! Sealed alerts have a separate index in memory, which reaches the disk only as an encrypted file.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::MutexGuard;
use vatra_projection::listing::ListRow;
use vatra_projection::rows::garbage;
use vatra_projection::views::Views;
use vatra_protocol::Position;
use vatra_schema::RecordKind;
use vatra_schema::view::{AlertView, View};
use vatra_search::{Index, IndexError};
use vatra_store::{PAGE_ROWS_MAX, Snapshot};

use super::State;
use super::sealed_file::SealedFile;
use crate::disk::RESERVED_BYTES;
use crate::list_version::{LatestRevision, list_version};
use crate::threads::driver::DriverHandle;

/// Interval at which the backlog is checked while no search is waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between attempts after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the checksums of the index files are verified.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3600);
/// Number of stream rows that are left to accumulate while more keep arriving. A commit costs as much as many
/// documents, and an alert that changes several times in a batch is indexed once.
const COMMIT_ROWS_MIN: u64 = 1_000;

/// Number of stream rows after which a commit is made, so that searches benefit from a partial catch-up.
const COMMIT_ROWS_MAX: usize = 25_000;
/// Size of the uncommitted documents at which a commit is made, in bytes. This bounds the writer's queue.
const COMMIT_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the index of sealed alerts, in bytes.
const SEALED_BYTES_MAX: usize = 1 << 30;
/// Number of alerts that are read from one snapshot of the store, and between two pauses.
const BATCH_ALERTS: usize = 128;
/// Number of list rows that are examined while the listing is locked.
const ROWS_PER_LOCK: usize = 16_384;
/// Rate of new stream rows per second above which the node is importing or catching up.
const BUSY_ROWS_PER_SECOND: f64 = 500.0;
/// Time after a response to a catch-up request for which the node counts as busy. The peer applies it, and asks for more.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
/// Pause after a batch while the node is busy, and after a purge, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 40;
/// The same while the node is not busy. It lets the writer's thread keep up, because its queue cannot be made to yield.
const IDLE_PAUSE_FACTOR: u32 = 4;
/// Maximum time for which indexing does not start while changes keep arriving.
const DEFERRAL_MAX: Duration = Duration::from_secs(60);
/// Maximum duration of one pause.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Name of the empty file that a shutdown leaves in the index directory if no purge is due. Opening the index deletes it.
const PURGED_FILE: &str = "purged";

/// The state of the indexing thread.
pub(crate) struct Indexer {
    shared: Arc<DriverHandle>,
    /// The index directory, or `None` if the store is in memory too.
    path: Option<PathBuf>,
    /// The time and the end of the stream at the last check of the node's load.
    load_sample: (Instant, Position),
    /// The number of entries that had been served to peers at that check.
    served: u64,
    /// The time until which a peer is assumed to be catching up.
    serving_until: Instant,
}

/// The open indexes and their progress.
struct Indexes {
    /// The index of unsealed alerts, and that of sealed alerts.
    both: [Index; 2],
    /// The saved copy of the index of sealed alerts, or `None` if the store is in memory.
    sealed_file: Option<SealedFile>,
    /// Whether replaced documents may have terms that the store no longer has.
    is_purge_due: bool,
    /// The position up to which the stream has been read.
    read_to: Position,
    /// An upper bound of the keys in either index.
    key_max: u64,
    /// The earliest time for the next background reconciliation. Purges are not rate-limited.
    reconcile_after: Instant,
    verified_at: Instant,
    /// Whether a sealed alert has been left out for lack of memory.
    is_full: bool,
}

/// What must be indexed of an alert.
struct Content {
    alert: Box<AlertView>,
    list: List,
}

/// The state of the indicators of an alert.
#[derive(PartialEq, Eq)]
enum List {
    /// They are few, and are indexed with the rest.
    Short,
    /// The index has them already, so they were not read.
    Unchanged,
    /// They have this version.
    Changed(u64),
}

impl Content {
    /// Reads the alert of `row`, and its parts unless their version is `indexed_list`.
    fn read(
        views: &Views,
        snapshot: &Snapshot,
        row: &ListRow,
        revision: LatestRevision,
        indexed_list: Option<u64>,
    ) -> vatra_projection::Result<Option<Content>> {
        let Some(View::Alert(mut alert)) = views.shown_view(snapshot, row.record)? else {
            return Ok(None);
        };

        let list = match list_version(snapshot, &alert, revision)? {
            None => List::Short,
            version if version == indexed_list => List::Unchanged,
            Some(version) => {
                let parts = views.part_views(snapshot, &alert)?;
                alert.inline_parts(parts);
                List::Changed(version)
            }
        };
        Ok(Some(Content { alert, list }))
    }

    fn add_to(mut self, index: &mut Index, row: &ListRow) -> Result<(), IndexError> {
        if let List::Changed(version) = self.list {
            index.add_list(row.created.0, version, &self.alert)?;
        }
        if self.list != List::Short {
            self.alert.indicators.clear();
        }

        index.add(row.created.0, version_of(row), &self.alert)
    }
}

impl Indexer {
    pub(crate) fn new(shared: Arc<DriverHandle>, path: Option<PathBuf>) -> Indexer {
        let load_sample = (Instant::now(), *shared.durable.borrow());
        Indexer {
            shared,
            path,
            load_sample,
            served: 0,
            serving_until: Instant::now(),
        }
    }

    /// Maintains the index until it is closed. No failure of the index stops the node.
    pub(crate) fn run(mut self) {
        let shared = self.shared.clone();
        let mut indexes = None;
        let mut failures = 0;
        let search = &shared.search;
        while !search.state.lock().is_closed {
            let purges = search.state.lock().purges_requested;
            let Err(error) = self.step(&mut indexes, purges) else {
                failures = 0;
                continue;
            };

            failures += 1;
            let problem = format!("{error:#}");
            indexes = None;
            search.update(|state| {
                state.searchers = None;
                state.indexed_to = None;
                state.is_corrupt = false;
            });

            // If it was the store that failed, keep the files unless they must be purged.
            let must_delete =
                error.is::<IndexError>() || purges > search.state.lock().purges_attempted;
            let is_deleted = must_delete
                && self
                    .path
                    .as_deref()
                    .is_none_or(|path| Index::delete(path).is_ok());
            search.state.lock().has_stale_files = !is_deleted;
            if failures <= 2 {
                tracing::warn!(error = problem, "search index is unusable; rebuilding it");
            }

            if failures > 1 {
                search.update(|state| {
                    state.problem = Some(problem);
                    state.purges_attempted = purges;
                });
                search.changed.wait_while_for(
                    &mut search.state.lock(),
                    |state| !state.is_closed,
                    RETRY_INTERVAL,
                );
            }
        }

        if indexes.is_some_and(|indexes| !indexes.is_purge_due) {
            self.mark_purged();
        }
    }

    /// Tells the next start that it need not purge, which would rewrite every segment in which an alert was edited.
    fn mark_purged(&self) {
        let garbage = garbage(&self.shared.views.reader);
        let has_erased_bytes = !garbage.is_ok_and(|count| count < u64::MAX);
        if has_erased_bytes || self.shared.search.state.lock().is_stale {
            return;
        }

        if let Some(path) = &self.path
            && let Err(error) = File::create(path.join(PURGED_FILE))
        {
            tracing::debug!(%error, "failed to mark the search index as purged");
        }
    }

    /// Does the next piece of work, and then waits if there is no more. `purges` is the number of purge requests.
    fn step(&mut self, open: &mut Option<Indexes>, purges: u64) -> anyhow::Result<()> {
        let shared = self.shared.clone();
        let search = &shared.search;
        let indexes = match open {
            Some(indexes) => indexes,
            None => open.insert(self.open()?),
        };

        let space = self.check_space(0);
        let mut state = search.state.lock();
        if state.is_corrupt {
            return Err(IndexError::Corrupt.into());
        }

        // Keep serving what is indexed. A purge may proceed, because it frees space or deletes the index.
        let has_work = state.indexed_to < Some(*shared.durable.borrow());
        if has_work
            && purges == state.purges_attempted
            && let Err(error) = space
        {
            state.problem = Some(error.to_string());
            search.changed.notify_all();
            search
                .changed
                .wait_while_for(&mut state, |state| !state.is_closed, POLL_INTERVAL);
            return Ok(());
        }

        let must_reconcile = state.indexed_to.is_none()
            || purges > state.purges_attempted
            || (state.is_stale && indexes.reconcile_after <= Instant::now());
        indexes.is_purge_due |=
            must_reconcile && (state.is_stale || purges > state.purges_attempted);
        state.is_stale &= !must_reconcile;
        let reloads = state.reloads;
        drop(state);

        let end = *shared.durable.borrow();
        if must_reconcile {
            self.reconcile(indexes, end)?;
        } else {
            self.follow(indexes, end)?;
        }
        if indexes.verified_at.elapsed() > VERIFY_INTERVAL {
            indexes.verified_at = Instant::now();
            indexes.both[0].verify()?;
        }
        self.commit(indexes)?;

        let mut state = search.state.lock();
        // After a reload or a failed search in the meantime, the next step must start again.
        let is_current = state.reloads == reloads && !state.is_corrupt;
        state.indexed_to = is_current.then_some(indexes.read_to);
        state.purges_attempted = purges;
        state.has_stale_files = false;
        state.problem = indexes
            .is_full
            .then(|| format!("sealed alerts exceed its limit of {SEALED_BYTES_MAX} bytes"));

        let backlog = shared.durable.borrow().0.saturating_sub(indexes.read_to.0);
        shared.metrics.search_backlog.set(backlog.cast_signed());
        search.changed.notify_all();

        if indexes.read_to >= end {
            if is_current && !state.is_urgent() && !state.is_stale {
                MutexGuard::unlocked(&mut state, || self.save_sealed(indexes));
            }
            wait_for_work(&shared, &mut state, indexes.read_to);
        }

        Ok(())
    }

    fn open(&self) -> Result<Indexes, IndexError> {
        let is_purged = self
            .path
            .as_ref()
            .is_some_and(|path| path.join(PURGED_FILE).exists());

        let (both, sealed_file) = match &self.path {
            Some(path) => {
                let unsealed = Index::open(path)?;
                let keys = self.shared.origins.keys.sealing_keys();
                let (file, sealed) = SealedFile::open(path, &keys)?;
                ([unsealed, sealed], Some(file))
            }
            None => ([Index::in_memory()?, Index::in_memory()?], None),
        };

        let reconcile_after = Instant::now();
        let verified_at = Instant::now();
        Ok(Indexes {
            both,
            sealed_file,
            is_purge_due: !is_purged,
            read_to: Position(0),
            key_max: 0,
            reconcile_after,
            verified_at,
            is_full: false,
        })
    }

    fn save_sealed(&self, indexes: &mut Indexes) {
        if let Some(file) = &mut indexes.sealed_file {
            let keys = self.shared.origins.keys.sealing_keys();
            file.save_if_due(&mut indexes.both[1], &keys, |bytes| self.check_space(bytes));
        }
    }

    /// Fails if `bytes` more would leave the disk nearly full, because the remaining space is for alerts.
    fn check_space(&self, bytes: u64) -> anyhow::Result<()> {
        let Some(Ok(disk)) = self.path.as_deref().map(rustix::fs::statvfs) else {
            return Ok(());
        };

        let [free, total] =
            [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let reserved = RESERVED_BYTES.min(total / 8);
        anyhow::ensure!(
            free >= reserved + bytes,
            "only {free} bytes are free, and {reserved} are reserved for the store"
        );
        Ok(())
    }

    fn commit(&self, indexes: &mut Indexes) -> Result<(), IndexError> {
        indexes.both.iter_mut().try_for_each(Index::commit)?;
        let searchers = indexes.both.each_ref().map(Index::searcher);
        self.shared.search.state.lock().searchers = Some(searchers);
        Ok(())
    }

    /// Indexes the alerts that have stream rows up to `end`, or the first [`COMMIT_ROWS_MAX`] of those rows.
    fn follow(&mut self, indexes: &mut Indexes, end: Position) -> anyhow::Result<()> {
        let shared = self.shared.clone();
        let mut keys = BTreeSet::new();
        let mut read_to = indexes.read_to;
        while read_to < end && read_to.0 - indexes.read_to.0 < COMMIT_ROWS_MAX as u64 {
            let page = shared
                .views
                .reader
                .snapshot()?
                .stream_after(read_to, PAGE_ROWS_MAX)?;
            let listing = shared.listing.read();
            let records = page
                .rows
                .iter()
                .map(|row| shared.origins.unmasked(*row).record);
            keys.extend(records.filter_map(|record| Some(listing.get(record)?.created.0)));
            read_to = match page.last {
                Some(last) if page.has_more => last.min(end),
                _ => end,
            };
        }

        self.index(indexes, &Vec::from_iter(keys))?;
        indexes.read_to = read_to;
        Ok(())
    }

    /// Purges the documents that differ from their list rows, and indexes the alerts that then have no document.
    fn reconcile(&mut self, indexes: &mut Indexes, end: Position) -> anyhow::Result<()> {
        let shared = self.shared.clone();
        let started = Instant::now();
        let mut current = Vec::new();
        let files = [None, indexes.sealed_file.as_mut()];
        for (index, mut file) in indexes.both.iter_mut().zip(files) {
            let mut must_purge = indexes.is_purge_due;
            let mut documents = Vec::new();
            index
                .searcher()
                .for_each_document(|key, version| documents.push((key, version)))?;

            for chunk in documents.chunks(ROWS_PER_LOCK) {
                let listing = shared.listing.read();
                let is_current = |(key, version): &&(u64, u32)| {
                    listing
                        .created_at(Position(*key))
                        .is_some_and(|row| version_of(row) == *version)
                };
                let (kept, outdated): (Vec<&(u64, u32)>, Vec<_>) =
                    chunk.iter().partition(is_current);
                drop(listing);
                current.extend(kept.into_iter().map(|(key, _)| *key));
                for (key, _) in outdated {
                    index.remove(*key)?;
                    must_purge = true;
                    if let Some(file) = &mut file {
                        file.note_removal();
                    }
                }
            }

            if must_purge {
                if let Some(file) = file {
                    file.purge(index).map_err(IndexError::from)?;
                }
                index.purge()?;
            }
        }

        indexes.is_purge_due = false;
        current.sort_unstable();
        indexes.reconcile_after = Instant::now() + started.elapsed() * PAUSE_FACTOR;
        indexes.key_max = current.last().copied().unwrap_or(0);
        indexes.is_full = false;

        let mut missing = Vec::new();
        let mut after = Some(Position(0));
        while let Some(from) = after.take() {
            for row in shared.listing.read().all_after(from).take(ROWS_PER_LOCK) {
                after = Some(row.created);
                let is_alert = !row.is_hidden && row.summary.record_kind == RecordKind::Alert;
                if is_alert && current.binary_search(&row.created.0).is_err() {
                    missing.push(row.created.0);
                }
            }
        }

        drop(current);
        if !missing.is_empty() {
            // Until they are added, the new searchers lack alerts that the previous ones had.
            shared.search.state.lock().indexed_to = None;
        }

        self.commit(indexes)?;
        self.index(indexes, &missing)?;
        indexes.read_to = end;
        Ok(())
    }

    /// Adds or replaces the documents of the alerts with these keys, which are in ascending order.
    fn index(&mut self, indexes: &mut Indexes, keys: &[u64]) -> anyhow::Result<()> {
        let shared = self.shared.clone();
        for batch in keys.chunks(BATCH_ALERTS) {
            self.check_space(0)?;
            let started = Instant::now();

            // Read the rows before taking the snapshot, so that no document is older than its version.
            let listing = shared.listing.read();
            let rows = batch
                .iter()
                .filter_map(|key| listing.created_at(Position(*key)));
            let alerts = rows.filter(|row| row.summary.record_kind == RecordKind::Alert);
            let alerts =
                Vec::from_iter(alerts.map(|row| (*row, LatestRevision::of(&listing, row))));
            drop(listing);

            let snapshot = shared.views.reader.snapshot()?;
            for (row, revision) in &alerts {
                let key = row.created.0;
                let is_replaced = key <= indexes.key_max;
                indexes.key_max = indexes.key_max.max(key);

                let index = &mut indexes.both[usize::from(row.summary.is_sealed)];
                let mut indexed_list = None;
                if is_replaced && row.summary.contents.has_indicators {
                    indexed_list = index.searcher().list_version(key)?;
                }

                let content = if row.summary.is_sealed && index.memory_bytes() > SEALED_BYTES_MAX {
                    indexes.is_full = true;
                    None
                } else {
                    match Content::read(&shared.views, &snapshot, row, *revision, indexed_list) {
                        Err(error) if error.is_io() => {
                            Err(error).context("failed to read the store")?
                        }
                        // A corrupt record gets a new stream row once it is repaired.
                        content => content.ok().flatten(),
                    }
                };

                let bytes_before = index.uncommitted_bytes();
                if content
                    .as_ref()
                    .is_some_and(|it| it.list == List::Unchanged)
                {
                    index.remove_except_list(key)?;
                } else if is_replaced {
                    index.remove(key)?;
                }
                if let Some(content) = content {
                    content.add_to(index, row)?;
                }

                if row.summary.is_sealed
                    && let Some(file) = &mut indexes.sealed_file
                {
                    file.note_addition(index.uncommitted_bytes() - bytes_before);
                    if is_replaced {
                        file.note_removal();
                    }
                }

                if index.uncommitted_bytes() > COMMIT_BYTES_MAX {
                    self.commit(indexes)?;
                }
            }

            drop(snapshot);
            if batch.len() == BATCH_ALERTS && !self.yield_while_busy(started.elapsed()) {
                break;
            }
        }

        Ok(())
    }

    /// Pauses after a batch unless urgent work is pending, and for longer during an import or while this node or a peer
    /// catches up. Returns `false` once closed.
    fn yield_while_busy(&mut self, worked: Duration) -> bool {
        let search = &self.shared.search;
        let now = Instant::now();
        let end = *self.shared.durable.borrow();
        let (since, from) = self.load_sample;

        // A large commit may take longer than one batch, so measure over at least a second.
        let seconds = now.duration_since(since).as_secs_f64().max(1.0);
        if seconds > 1.0 {
            self.load_sample = (now, end);
        }

        let is_ingesting = (end.0 - from.0) as f64 > BUSY_ROWS_PER_SECOND * seconds;

        let served = self.shared.metrics.served.get();
        if served > self.served {
            self.served = served;
            self.serving_until = now + CATCH_UP_TIME;
        }

        let mut state = search.state.lock();
        let factor = if is_ingesting {
            PAUSE_FACTOR
        } else if state.indexed_to.is_none() {
            // A peer on a slow link can catch up for hours, which must not hold up the building of an index.
            0
        } else if now < self.serving_until {
            PAUSE_FACTOR
        } else {
            IDLE_PAUSE_FACTOR
        };

        let pause = PAUSE_MAX.min(worked * factor);
        search
            .changed
            .wait_while_for(&mut state, |state| !state.is_urgent(), pause);

        !state.is_closed
    }
}

/// Waits until the next step is due. `read_to` is the position up to which the stream has been indexed.
fn wait_for_work(shared: &DriverHandle, state: &mut MutexGuard<'_, State>, read_to: Position) {
    let changed = &shared.search.changed;

    // A search may ask for a commit that the driver has not announced yet, so always wait a moment.
    changed.wait_for(state, Duration::from_millis(1));

    // Leave the CPU and memory to an import or catch-up for as long as no search needs the index.
    let is_idle = |state: &mut State| !state.is_urgent() && state.indexed_to.is_some();
    let began = Instant::now();
    let mut seen = *shared.durable.borrow();
    while changed
        .wait_while_for(state, is_idle, POLL_INTERVAL)
        .timed_out()
    {
        let before = std::mem::replace(&mut seen, *shared.durable.borrow());
        let new_rows = seen.0.saturating_sub(before.0);
        let is_busy = new_rows as f64 > BUSY_ROWS_PER_SECOND * POLL_INTERVAL.as_secs_f64();
        let backlog = seen.0.saturating_sub(read_to.0);
        let is_due = new_rows == 0 || (!is_busy && backlog >= COMMIT_ROWS_MIN);
        if is_due || state.is_stale || began.elapsed() >= DEFERRAL_MAX {
            break;
        }

        shared.metrics.search_backlog.set(backlog.cast_signed());
    }
}

/// Returns a hash that differs for every state of an alert, also between a store and its restored copy.
fn version_of(row: &ListRow) -> u32 {
    let state = [
        &row.record.0[..],
        &row.latest.0.to_le_bytes(),
        &row.latest_at.0.to_le_bytes(),
    ]
    .concat();
    xxhash_rust::xxh3::xxh3_64(&state) as u32
}
