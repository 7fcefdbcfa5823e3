//! Synchronous projection, for offline stores and simulated nodes.

use vatra_model::{NodeKey, WallMs};
use vatra_replica::Batch;
use vatra_store::Store;

use crate::error::Context;
use crate::projector::Projector;
use crate::{ProjectionError, Result};

/// Maximum number of commits for one batch and its follow-up work.
const COMMITS_MAX: usize = 100_000;

impl Projector {
    /// Projects and commits `batch`, then runs all follow-up work to completion.
    ///
    /// `me` is this node's key. The changes are recorded as received at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written, or if the follow-up work does not terminate.
    pub fn write(
        &mut self,
        store: &mut Store,
        batch: &Batch,
        me: NodeKey,
        now: WallMs,
    ) -> Result<()> {
        let follow_up = Batch {
            hlc: batch.hlc,
            ..Batch::default()
        };

        let mut current = batch;
        let mut from = 0;
        for _ in 0..COMMITS_MAX {
            let chunk = self.project(current, from, me, store.next_position(), now)?;
            store
                .commit(&chunk.commit)
                .context("failed to write to the store")?;
            self.after_commit(&chunk);
            from = chunk.next_entry;

            if from >= current.entries.len() {
                if !self.has_work() {
                    return Ok(());
                }
                current = &follow_up;
                from = 0;
            }
        }

        Err(ProjectionError::corrupt(
            "follow-up work for a batch did not terminate",
        ))
    }
}
