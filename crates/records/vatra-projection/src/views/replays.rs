//! Incremental replay of a record's history into the inventory of its exports (docs/design/outputs.md).
//!
//! The replays of large alerts stay in a least-recently-used cache. One is continued only if the steps that it has taken
//! begin the history in the reader's snapshot, so the cache needs no invalidation. Clearance is applied to the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use vatra_protocol::{ChangeId, RecordId};
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::inventory::{Inventory, Order, Replay};
use vatra_schema::view::Summary;
use vatra_schema::{Change, SectionId};
use vatra_store::{Snapshot, StreamRow};
use vatra_stream::EventType;

use super::exports::{ContentRows, Horizon, RevisionRow};
use super::{Views, event_type, is_restriction};
use crate::Result;
use crate::pending::ChangeLocation;

/// Maximum total weight of the cached replays, in bytes. It suffices for about 400,000 values.
const BYTES_MAX: usize = 128 << 20;
/// Minimum weight of a cached replay, in bytes. A smaller one is cheap to repeat.
const REPLAY_BYTES_MIN: usize = 64 << 10;

/// A replay that one reader at a time continues. The others wait, which costs less than a replay of their own.
type SharedProgress = Arc<Mutex<Option<Progress>>>;

pub(super) struct ReplayCache {
    replays: LruCache<CacheKey, CachedReplay>,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct CacheKey {
    record: RecordId,
    /// Whether the replay forgets old withdrawals. Readers that need them would otherwise restart it.
    has_horizon: bool,
}

#[derive(Default)]
struct CachedReplay {
    progress: SharedProgress,
    bytes: usize,
}

/// One input of a replay.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The start of a revision.
    Revision(Summary),
    /// A notice without a change. It ends or restores the record, or repeats what consumers may have missed.
    Notice,
    /// The retraction or restriction of a change.
    Retraction,
    /// A change to the core or to a part.
    Change {
        record: RecordId,
        location: ChangeLocation,
        /// Whether the node has the sealing key, if one is needed. A replay must not outlive it.
        is_readable: bool,
    },
}

/// A replay, with what is needed to continue it.
struct Progress {
    replay: Replay,
    steps: Vec<Step>,
    frontiers: BTreeMap<RecordId, Frontier>,
    applied: BTreeSet<ChangeLocation>,
}

/// The latest changes of the core or of one part.
#[derive(Default)]
struct Frontier {
    heads: BTreeSet<ChangeId>,
    /// The dependencies of the last sequential change.
    base: Vec<ChangeId>,
}

impl Views {
    /// Returns what a consumer with `clearance` may have received from the given revisions of a record, except for the
    /// indicators that were removed before `horizon`. May wait for another reader of the same record.
    ///
    /// # Errors
    /// Fails if a change cannot be read, which includes a missing sealing key.
    pub fn inventory(
        &self,
        snapshot: &Snapshot,
        content: &ContentRows,
        revisions: &[RevisionRow],
        horizon: Option<Horizon<'_>>,
        clearance: Tlp,
    ) -> Result<Inventory> {
        let key = CacheKey {
            record: content.create.record,
            has_horizon: horizon.is_some(),
        };
        let shared = self.replays.lock().get_or_insert(key);
        let mut progress = shared.lock();

        let kept_from = horizon.map_or(0, |horizon| horizon.revision);
        *progress = self
            .replay(snapshot, content, revisions, progress.take())
            .and_then(|continued| match continued {
                // A retraction or a correction of the clock can make forgotten withdrawals necessary again.
                Some(it) if !it.replay.has_withdrawals_from(kept_from) => {
                    self.replay(snapshot, content, revisions, None)
                }
                continued => Ok(continued),
            })
            .inspect_err(|_| self.replays.lock().evict(key))?;

        let Some(progress) = &mut *progress else {
            self.replays.lock().evict(key);
            return Ok(Inventory::default());
        };
        if let Some(horizon) = horizon {
            progress
                .replay
                .forget_withdrawals(horizon.revision, horizon.present);
        }

        self.replays.lock().set_weight(key, progress.weight());
        Ok(progress.replay.inventory(clearance))
    }

    /// Returns everything that any consumer may have received, without waiting for a reader.
    pub(super) fn uncached_inventory(
        &self,
        snapshot: &Snapshot,
        content: &ContentRows,
        revisions: &[RevisionRow],
    ) -> Result<Inventory> {
        Ok(match self.replay(snapshot, content, revisions, None)? {
            Some(mut progress) => progress.replay.inventory(Tlp::Red),
            None => Inventory::default(),
        })
    }

    /// Replays the history, continuing from `earlier` if possible. Returns `None` if there is no revision.
    fn replay(
        &self,
        snapshot: &Snapshot,
        content: &ContentRows,
        revisions: &[RevisionRow],
        earlier: Option<Progress>,
    ) -> Result<Option<Progress>> {
        let Some(first) = revisions.first() else {
            return Ok(None);
        };

        let steps = self.replay_steps(content, revisions);
        let mut progress = match earlier.filter(|earlier| steps.starts_with(&earlier.steps)) {
            Some(earlier) => earlier,
            None => {
                let salt = self.salt(snapshot, content)?;
                Progress {
                    replay: Replay::new(self.formats, content.create.record, salt, first.summary),
                    steps: vec![Step::Revision(first.summary)],
                    frontiers: BTreeMap::new(),
                    applied: BTreeSet::new(),
                }
            }
        };

        for step in &steps[progress.steps.len()..] {
            match *step {
                Step::Revision(summary) => progress.replay.next_revision(summary),
                Step::Notice => progress.replay.reset(),
                Step::Retraction => progress.replay.mark_retraction(),
                Step::Change {
                    record, location, ..
                } => {
                    self.replay_change(snapshot, content, &mut progress, record, location)?;
                }
            }
        }

        progress.steps = steps;
        Ok(Some(progress))
    }

    /// Lists the steps of a whole replay, without reading any entry.
    fn replay_steps(&self, content: &ContentRows, revisions: &[RevisionRow]) -> Vec<Step> {
        let mut groups = vec![Vec::new(); revisions.len()];
        for row in &content.rows {
            groups[revision_of(revisions, row, row.record != content.create.record)].push(row);
        }

        let mut steps = Vec::with_capacity(revisions.len() + content.rows.len());
        for (revision, rows) in revisions.iter().zip(groups) {
            steps.push(Step::Revision(revision.summary));
            if rows.is_empty() {
                steps.push(Step::Notice);
            }

            for row in rows {
                if event_type(row.kind).is_some_and(EventType::is_retraction) || is_restriction(row)
                {
                    steps.push(Step::Retraction);
                } else {
                    steps.push(Step::Change {
                        record: row.record,
                        location: ChangeLocation::of(row),
                        is_readable: row.key.is_none_or(|id| self.origins.keys.get(id).is_some()),
                    });
                }
            }
        }

        steps
    }

    fn replay_change(
        &self,
        snapshot: &Snapshot,
        content: &ContentRows,
        progress: &mut Progress,
        record: RecordId,
        location: ChangeLocation,
    ) -> Result<()> {
        // A change has a second row if it was retracted and then restored.
        if !progress.applied.insert(location) {
            progress.replay.mark_retraction();
            return Ok(());
        }

        let entry = self.entry(snapshot, location.log, location.seq)?;
        let (deps, ops) = match entry.change(location.index)? {
            Change::Create(create) => (Vec::new(), create.ops),
            Change::Edit(edit) if edit.section == SectionId::Core => (edit.deps, edit.ops),
            _ => return Ok(()),
        };

        let frontier = progress.frontiers.entry(record).or_default();
        let order = frontier.advance(entry.change_id(location.index), &deps);
        // A second create can change the creation time, which every object has.
        if deps.is_empty() && order != Order::Sequential {
            progress.replay.reset();
        }

        let part = content.parts.get(&record).copied();
        progress.replay.apply(part, order, &ops);
        Ok(())
    }
}

/// Returns the index of the revision that made the change of `row` visible.
fn revision_of(revisions: &[RevisionRow], row: &StreamRow, is_part: bool) -> usize {
    let next = revisions.partition_point(|revision| revision.position < row.position);
    let is_same_commit = |index: usize| {
        revisions
            .get(index)
            .is_some_and(|revision| revision.received == row.received)
    };

    // A part that follows an event of its alert in the same commit gets no notice of its own.
    let is_covered = is_part && next > 0 && is_same_commit(next - 1) && !is_same_commit(next);
    let index = if is_covered { next - 1 } else { next };
    index.min(revisions.len() - 1)
}

impl Progress {
    /// Estimates the memory in use, in bytes.
    fn weight(&self) -> usize {
        let step_bytes = size_of::<Step>() + 2 * size_of::<ChangeLocation>();
        self.replay.weight() + self.steps.len() * step_bytes
    }
}

impl Frontier {
    /// Adds a change, and returns its order relative to the earlier ones.
    fn advance(&mut self, id: ChangeId, deps: &[ChangeId]) -> Order {
        for dependency in deps {
            self.heads.remove(dependency);
        }
        let follows_all = self.heads.is_empty();
        self.heads.insert(id);

        if follows_all {
            self.base = deps.to_vec();
            Order::Sequential
        } else if deps == self.base {
            Order::Sibling
        } else {
            Order::Concurrent
        }
    }
}

impl Default for ReplayCache {
    fn default() -> ReplayCache {
        ReplayCache {
            replays: LruCache::unbounded(),
            bytes: 0,
        }
    }
}

impl ReplayCache {
    /// Releases the replays of `record`, which contain its salt and the keys of its elements.
    pub(super) fn remove(&mut self, record: RecordId) {
        for has_horizon in [false, true] {
            self.evict(CacheKey {
                record,
                has_horizon,
            });
        }
    }

    fn get_or_insert(&mut self, key: CacheKey) -> SharedProgress {
        let cached = self.replays.get_or_insert(key, CachedReplay::default);
        cached.progress.clone()
    }

    /// Records the weight of a replay, and evicts what is too small or does not fit.
    fn set_weight(&mut self, key: CacheKey, bytes: usize) {
        if !(REPLAY_BYTES_MIN..=BYTES_MAX).contains(&bytes) {
            self.evict(key);
        } else if let Some(cached) = self.replays.get_mut(&key) {
            self.bytes = self.bytes - cached.bytes + bytes;
            cached.bytes = bytes;
        }

        while self.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.replays.pop_lru()
        {
            self.bytes -= oldest.bytes;
        }
    }

    fn evict(&mut self, key: CacheKey) {
        if let Some(cached) = self.replays.pop(&key) {
            self.bytes -= cached.bytes;
        }
    }
}

#[cfg(test)]
mod tests;
