//! The state that searches share with the indexing thread (docs/design/outputs.md).

mod indexer;
mod sealed_file;

use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use vatra_protocol::Position;
use vatra_search::{IndexError, Searcher};

pub(crate) use self::indexer::Indexer;

/// Maximum time for which a search waits for the index to catch up.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Backlog in stream rows beyond which a search does not wait, because the index could not catch up in time.
const WAIT_BACKLOG_MAX: u64 = 50_000;

/// Handle to the node's search index. The key of an alert's document is [`vatra_projection::listing::ListRow::created`].
#[derive(Default)]
pub struct SearchIndex {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Snapshots of the index of unsealed alerts and of the index of sealed alerts, once they are open.
    searchers: Option<[Searcher; 2]>,
    /// The position up to which the searchers reflect every change, or `None` while the index is being built.
    indexed_to: Option<Position>,
    /// The highest position that a search has asked for. Indexing does not yield until it gets there.
    wanted: Option<Position>,
    /// Whether records have been removed since the last reconciliation.
    is_stale: bool,
    /// The number of times that the listing has been replaced.
    reloads: u64,
    /// The number of purges that have been requested.
    purges_requested: u64,
    /// The number of requested purges that have been attempted.
    purges_attempted: u64,
    /// Whether the files of an unusable index could not be deleted.
    has_stale_files: bool,
    /// Whether a search has failed, so that the index must be rebuilt.
    is_corrupt: bool,
    /// The reason why the index is incomplete and is not catching up.
    problem: Option<String>,
    is_closed: bool,
}

/// A snapshot of the index for one search.
pub struct IndexSnapshot {
    /// One searcher for each index.
    pub searchers: Vec<Searcher>,
    /// Whether alerts that were stored before the search began may be missing.
    pub is_behind: bool,
}

impl SearchIndex {
    /// Returns a snapshot of the index. If `may_wait` is set, waits briefly until it includes the changes up to `end`.
    pub fn snapshot(&self, end: Position, may_wait: bool) -> IndexSnapshot {
        let mut state = self.state.lock();
        if state.indexed_to < Some(end) {
            state.wanted = state.wanted.max(Some(end));
            self.changed.notify_all();

            if may_wait
                && state
                    .indexed_to
                    .is_none_or(|indexed| end.0 - indexed.0 <= WAIT_BACKLOG_MAX)
            {
                let is_coming =
                    |state: &mut State| state.indexed_to < Some(end) && state.problem.is_none();
                self.changed.wait_while_for(&mut state, is_coming, WAIT_MAX);
            }
        }

        let is_behind = state.indexed_to < Some(end) || state.problem.is_some();
        IndexSnapshot {
            searchers: state.searchers.iter().flatten().cloned().collect(),
            is_behind,
        }
    }

    /// Returns the searchers, and a position up to which they reflect every change. Returns `None` while the index is
    /// being built or has a [problem](Self::problem).
    pub fn complete_part(&self) -> Option<([Searcher; 2], Position)> {
        let state = self.state.lock();
        if state.problem.is_some() {
            return None;
        }
        Some((state.searchers.clone()?, state.indexed_to?))
    }

    /// Schedules a rebuild after a search has failed.
    pub fn report_failure(&self, error: IndexError) {
        tracing::warn!(
            error = format!("{:#}", anyhow::Error::new(error)),
            "search failed; rebuilding the index"
        );
        self.update(|state| (state.is_corrupt, state.indexed_to) = (true, None));
    }

    /// Notes that records were removed from the listing. Their terms are purged shortly afterwards.
    pub(crate) fn note_removal(&self) {
        self.state.lock().is_stale = true;
    }

    /// Notes that the listing was replaced, and may have gained records without new stream rows.
    pub(crate) fn note_reload(&self) {
        self.update(|state| (state.reloads, state.indexed_to) = (state.reloads + 1, None));
    }

    /// Blocks until the index files contain no terms of removed records or changes. Returns `false` if they still may.
    pub(crate) fn purge(&self) -> bool {
        let mut state = self.state.lock();
        state.purges_requested += 1;
        let number = state.purges_requested;
        self.changed.notify_all();
        self.changed.wait_while(&mut state, |state| {
            state.purges_attempted < number && !state.is_closed
        });
        state.purges_attempted >= number && !state.has_stale_files
    }

    /// Returns the reason why the index is incomplete and is not catching up, if so.
    pub fn problem(&self) -> Option<String> {
        self.state.lock().problem.clone()
    }

    /// Stops the indexing thread.
    pub(crate) fn close(&self) {
        self.update(|state| state.is_closed = true);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }
}

impl State {
    /// Returns whether another thread is waiting for the indexing thread.
    fn is_urgent(&self) -> bool {
        self.is_closed
            || self.is_corrupt
            || self.wanted > self.indexed_to
            || self.purges_requested > self.purges_attempted
    }
}
