//! The disk of a node as its core uses it: the store and the fence beside it, whether they take writes, and what is done
//! while they do not.

use std::sync::Arc;

use vatra_model::{Incarnation, MonoMs, Position, Seq, WallMs, codec};
use vatra_projection::rows::{IncarnationRow, STATE};
use vatra_replica::Now;
use vatra_store::{Commit, CommitError, Fence, FenceError, Health, ReadOnlyReason, Store};

use super::NodeCore;
use crate::health::disk_wait::DiskWait;

/// Time between tries to write while the store refuses, so that it resumes by itself, and to read what it holds.
///
/// Longer than the second for which an engine refuses after an error, or every other try would be in vain.
const RETRY_MS: u64 = 1_050;

/// Store and fence.
pub struct NodeDisk {
    pub(super) store: Store,
    pub(super) fence: Fence,
    /// Why and since when the fence cannot be raised.
    fence_failure: Option<(ReadOnlyReason, WallMs)>,
    /// What notes the start in the store, while the disk has not taken it.
    pending_start: Option<Commit>,
    /// A batch that was not stored, until the store can be read and says what it holds.
    pub(super) lost_batch: Option<LostBatch>,
    /// When its node started.
    started: WallMs,
    /// When it was last tried whether writes are taken again.
    last_attempt: Option<MonoMs>,
    /// Whether the replica was told that writes are taken.
    is_reported_writable: bool,
    /// Shows others that a write is under way.
    pub(super) wait: Arc<DiskWait>,
}

/// A batch that was not stored. The replica writes no other one until it knows what the store holds.
pub(super) struct LostBatch {
    pub(super) id: u64,
    /// In which this node wrote it.
    pub(super) incarnation: Incarnation,
    pub(super) since: WallMs,
    /// When the store was last tried to be read.
    pub(super) last_attempt: Option<MonoMs>,
}

impl LostBatch {
    /// Whether it is time to read the store once more.
    pub(super) fn is_due(&self, now: Now) -> bool {
        self.last_attempt.is_none_or(|tried| now.mono >= tried.plus(RETRY_MS))
    }
}

impl NodeDisk {
    pub(super) fn new(
        (store, fence): (Store, Fence),
        pending_start: Option<Commit>,
        started: WallMs,
        wait: Arc<DiskWait>,
    ) -> NodeDisk {
        let (fence_failure, lost_batch, last_attempt) = (None, None, None);
        NodeDisk {
            store,
            fence,
            fence_failure,
            pending_start,
            lost_batch,
            started,
            last_attempt,
            is_reported_writable: true,
            wait,
        }
    }

    /// The position that the next change gets.
    pub(super) fn next_position(&self) -> Position {
        self.store.next_position()
    }

    /// Writes to the store. A start that could not be noted is noted first.
    pub(super) fn commit(&mut self, incarnation: IncarnationRow, commit: &Commit) -> Result<(), CommitError> {
        if let Some(start) = &self.pending_start {
            self.wait.commit(|| self.store.commit(start))?;
            self.pending_start = None;
            self.begin_incarnation(incarnation, self.started);
        }
        self.wait.commit(|| self.store.commit(commit))
    }

    /// An incarnation that began while the node runs is in the store: the fence goes with it at once, as at a start, or the
    /// next start would take the store for another one's. That it failed was told, and it is tried again.
    pub(super) fn begin_incarnation(&mut self, incarnation: IncarnationRow, now: WallMs) {
        let begun = self.wait.track(|| self.fence.record_start(incarnation.number, incarnation.boot));
        let _ = self.record_fence_result(begun, now);
    }

    /// Promises outside the store that the places up to one are used, before they are signed.
    pub(super) fn raise_fence(
        &mut self,
        incarnation: Incarnation,
        seq: Seq,
        now: WallMs,
    ) -> Result<(), ReadOnlyReason> {
        let raised = self.wait.track(|| self.fence.raise(incarnation, seq));
        self.record_fence_result(raised, now)
    }

    /// What became of a write of the fence: while it fails, nothing can be published.
    fn record_fence_result(&mut self, written: Result<(), FenceError>, now: WallMs) -> Result<(), ReadOnlyReason> {
        let Err(error) = written else {
            if self.fence_failure.take().is_some() {
                tracing::info!("fence is writable again");
            }
            return Ok(());
        };
        let reason = error.reason();
        if self.fence_failure.is_none() {
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::error!(error, "failed to write fence file; publishing is suspended");
            self.fence_failure = Some((reason, now));
        }
        Err(reason)
    }

    /// Whether the store takes writes, and can be read.
    pub(super) fn store_health(&self) -> Health {
        match (self.store.health(), &self.lost_batch) {
            (Health::Writable, Some(lost)) => Health::ReadOnly { reason: ReadOnlyReason::Io, since: lost.since },
            (health, _) => health,
        }
    }

    /// Whether local writes are taken: by the store, and by the fence beside it.
    pub(super) fn health(&self) -> Health {
        match (self.store_health(), self.fence_failure) {
            (Health::Writable, Some((reason, since))) => Health::ReadOnly { reason, since },
            (health, _) => health,
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        matches!(self.store.health(), Health::Writable)
    }

    /// When it is to be looked after again while something is wrong with it.
    pub(super) fn deadline(&self, now: Now) -> MonoMs {
        match self.health() {
            Health::Writable => MonoMs(u64::MAX),
            Health::ReadOnly { .. } => self.last_attempt.map_or(now.mono, |tried| tried.plus(RETRY_MS)),
        }
    }
}

impl NodeCore {
    /// Promises outside the store that the places of what waits to be signed are used.
    pub(super) fn raise_fence(&mut self, now: Now) -> Result<(), ReadOnlyReason> {
        // Every change may become an entry of its own, and entry 0 comes on top.
        let seq = Seq(self.replica.next_seq().0 + self.replica.unsigned_count() as u64 + 2);
        self.disk.raise_fence(self.replica.incarnation(), seq, now.wall)
    }

    /// While the disk refuses writes, tries again now and then, so that it resumes without anybody's help; and tells the
    /// replica when that has changed.
    pub(super) fn poll_disk_health(&mut self, now: Now) {
        if !matches!(self.disk.health(), Health::Writable) && now.mono >= self.disk.deadline(now) {
            self.disk.last_attempt = Some(now.mono);
            if self.disk.fence_failure.is_some() {
                // What is wrong was logged when it began.
                let _ = self.raise_fence(now);
            }
            let mut commit = Commit::default();
            commit.meta.push((STATE, codec::encode(&self.projector.state)));
            if let Err(error) = self.commit_rows(&commit) {
                tracing::debug!(%error, "store is still read-only");
            }
        }
        self.metrics.writable.set(i64::from(matches!(self.health(), Health::Writable)));
        let is_writable = self.is_writable();
        if is_writable == self.disk.is_reported_writable {
            return;
        }
        self.disk.is_reported_writable = is_writable;
        self.replica.set_writable(is_writable);
        match self.disk.store.health() {
            Health::Writable => {
                tracing::info!("store is writable again");
                self.projector.crash_marker.resume();
            }
            Health::ReadOnly { reason, .. } => tracing::error!(%reason, "store is read-only; reads continue"),
        }
    }
}
