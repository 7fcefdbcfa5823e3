//! The core's access to the store and the fence, including read-only mode and automatic recovery from disk errors.

use std::sync::Arc;

use vatra_projection::rows::{IncarnationRow, STATE};
use vatra_protocol::{Incarnation, MonoMs, Position, WallMs, codec};
use vatra_replica::Now;
use vatra_store::{Commit, CommitError, Fence, FenceError, Health, ReadOnlyReason, Store};

use crate::{NodeCore, error_chain};

/// Interval between attempts to write to a read-only store, or to read it after a lost batch.
///
/// This is longer than the one second for which a storage engine rejects requests after an error. Otherwise every
/// second attempt would be wasted.
const RETRY_MS: u64 = 1_050;

/// An observer of the core's writes. The core reads no clock, so the observer measures how long they take.
///
/// Writes do not overlap. The implementation for `()` ignores them.
pub trait DiskObserver: Send + Sync {
    /// Called before a commit or a write to another file, such as the fence.
    fn write_started(&self) {}

    /// Called after a commit.
    fn commit_finished(&self, _is_durable: bool) {}

    /// Called after a write to another file, whether or not it succeeded.
    fn file_write_finished(&self) {}
}

impl DiskObserver for () {}

/// The store and the fence of a node, with their error state.
pub(crate) struct NodeDisk {
    pub(crate) store: Store,
    pub(crate) fence: Fence,
    fence_failure: Option<FenceFailure>,
    /// The commit that records this start, until it has been written.
    pending_start: Option<Commit>,
    /// A batch whose commit failed, kept until the replica's state has been reloaded from the store.
    pub(crate) lost_batch: Option<LostBatch>,
    /// Time at which the node started.
    started: WallMs,
    /// Time of the last attempt to resume writing.
    last_attempt: Option<MonoMs>,
    /// Whether the replica currently considers the store writable.
    is_reported_writable: bool,
    observer: Arc<dyn DiskObserver>,
}

/// A failure to write the fence, which lasts until a retry succeeds.
#[derive(Clone, Copy)]
struct FenceFailure {
    /// What the fence must record.
    incarnation: IncarnationRow,
    reason: ReadOnlyReason,
    since: WallMs,
}

/// A batch whose commit failed. The replica writes no further batch until it has been resynchronised with the store.
pub(crate) struct LostBatch {
    pub(crate) id: u64,
    /// The incarnation in which the batch was written.
    pub(crate) incarnation: Incarnation,
    pub(crate) since: WallMs,
    /// Time of the last attempt to read the store.
    pub(crate) last_attempt: Option<MonoMs>,
}

impl LostBatch {
    /// Returns whether the next attempt to read the store is due.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        self.last_attempt
            .is_none_or(|tried| now.mono >= tried.plus(RETRY_MS))
    }
}

impl NodeDisk {
    pub(crate) fn new(
        store: Store,
        fence: Fence,
        pending_start: Option<Commit>,
        started: WallMs,
        observer: Arc<dyn DiskObserver>,
    ) -> NodeDisk {
        NodeDisk {
            store,
            fence,
            fence_failure: None,
            pending_start,
            lost_batch: None,
            started,
            last_attempt: None,
            is_reported_writable: true,
            observer,
        }
    }

    /// Returns the stream position that the next change will get.
    pub(crate) fn next_position(&self) -> Position {
        self.store.next_position()
    }

    /// Commits to the store, first writing the start record if that failed at startup.
    pub(crate) fn commit(
        &mut self,
        incarnation: IncarnationRow,
        commit: &Commit,
    ) -> Result<(), CommitError> {
        self.commit_pending_start(incarnation)?;
        commit_observed(&mut self.store, commit, &*self.observer)
    }

    /// Returns whether the store and the fence have recorded this start. Tries to record it if that failed at startup.
    pub(crate) fn ensure_start_recorded(&mut self, incarnation: IncarnationRow) -> bool {
        self.commit_pending_start(incarnation).is_ok() && self.fence_failure.is_none()
    }

    fn commit_pending_start(&mut self, incarnation: IncarnationRow) -> Result<(), CommitError> {
        if let Some(start) = &self.pending_start {
            commit_observed(&mut self.store, start, &*self.observer)?;
            self.pending_start = None;
            self.write_fence(incarnation, self.started);
        }

        Ok(())
    }

    /// Updates the fence for an incarnation that has been committed to the store.
    ///
    /// This must happen immediately, or the next start would detect a mismatch between store and fence. A failure is
    /// logged, and suspends publishing until a retry succeeds.
    pub(crate) fn write_fence(&mut self, incarnation: IncarnationRow, now: WallMs) {
        self.observer.write_started();
        let written = self
            .fence
            .record_start(incarnation.number, incarnation.boot);
        self.observer.file_write_finished();

        match (written, &mut self.fence_failure) {
            (Ok(()), None) => {}
            (Ok(()), Some(_)) => {
                self.fence_failure = None;
                tracing::info!("fence is writable again");
            }
            (Err(error), None) => {
                self.fence_failure = Some(FenceFailure {
                    incarnation,
                    reason: error.reason(),
                    since: now,
                });
                let error = error_chain(&error);
                tracing::error!(error, "failed to write fence file; publishing is suspended");
            }
            (Err(_), Some(failure)) => failure.incarnation = incarnation,
        }
    }

    /// Replaces the list of erasures next to the fence.
    pub(crate) fn save_erasures(&mut self, list: &[u8]) -> Result<(), FenceError> {
        self.observer.write_started();
        let saved = self.fence.save_erasures(list);
        self.observer.file_write_finished();
        saved
    }

    /// Returns the health of the store. A store with an unresolved lost batch counts as read-only.
    pub(crate) fn store_health(&self) -> Health {
        match (self.store.health(), &self.lost_batch) {
            (Health::Writable, Some(lost)) => Health::ReadOnly {
                reason: ReadOnlyReason::Io,
                since: lost.since,
            },
            (health, _) => health,
        }
    }

    /// Returns whether local writes are possible, which requires both the store and the fence to be writable.
    pub(crate) fn health(&self) -> Health {
        match (self.store_health(), self.fence_failure) {
            (Health::Writable, Some(FenceFailure { reason, since, .. })) => {
                Health::ReadOnly { reason, since }
            }
            (health, _) => health,
        }
    }

    pub(crate) fn is_writable(&self) -> bool {
        matches!(self.store.health(), Health::Writable)
    }

    /// Returns the time of the next recovery attempt, or the maximum time if the disk is healthy.
    pub(crate) fn deadline(&self, now: Now) -> MonoMs {
        match self.health() {
            Health::Writable => MonoMs(u64::MAX),
            Health::ReadOnly { .. } => self
                .last_attempt
                .map_or(now.mono, |tried| tried.plus(RETRY_MS)),
        }
    }
}

fn commit_observed(
    store: &mut Store,
    commit: &Commit,
    observer: &dyn DiskObserver,
) -> Result<(), CommitError> {
    observer.write_started();
    let result = store.commit(commit);
    observer.commit_finished(result.is_ok());
    result
}

impl NodeCore {
    /// Periodically retries writing while the disk is read-only, so that the node recovers without intervention, and
    /// reports changes of writability to the replica.
    pub(crate) fn poll_disk_health(&mut self, now: Now) {
        if !matches!(self.disk.health(), Health::Writable) && now.mono >= self.disk.deadline(now) {
            self.disk.last_attempt = Some(now.mono);
            if let Some(failure) = self.disk.fence_failure {
                self.disk.write_fence(failure.incarnation, now.wall);
            }

            // Probe the store by rewriting the state row, which is harmless.
            let mut commit = Commit::default();
            commit
                .meta
                .push((STATE, codec::encode(&self.projector.state)));

            if let Err(error) = self.commit_rows(&commit) {
                tracing::debug!(%error, "store is still read-only");
            }
        }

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
            Health::ReadOnly { reason, .. } => {
                tracing::error!(%reason, "store is read-only; reads continue")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_store::MemoryDisk;

    use super::*;

    /// Makes the disk fail for as long as it has been told that a write is in progress.
    struct FailingDuringWrites(MemoryDisk);

    impl DiskObserver for FailingDuringWrites {
        fn write_started(&self) {
            self.0.set_fault(Some(ReadOnlyReason::Io));
        }

        fn commit_finished(&self, is_durable: bool) {
            assert!(!is_durable);
            self.0.set_fault(None);
        }
    }

    /// Otherwise a commit that hangs would not be reported.
    #[test]
    fn observer_is_called_before_and_after_a_commit() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        let mut commit = Commit::default();
        commit.meta.push((STATE, vec![1]));

        assert!(commit_observed(&mut store, &commit, &FailingDuringWrites(disk)).is_err());
        store.commit(&commit).unwrap();
    }
}
