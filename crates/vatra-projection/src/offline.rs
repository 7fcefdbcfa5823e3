//! Batches written where no thread does it: to a store that no node has open, and in simulated nodes.

use vatra_model::{NodeKey, WallMs};
use vatra_replica::Batch;
use vatra_store::Store;

use crate::error::Context;
use crate::projector::Projector;
use crate::{ProjectionError, Result};

/// Commits that one batch and what follows from it may take.
const COMMITS_MAX: usize = 100_000;

impl Projector {
    /// Works a batch out, writes it, and does all that it makes necessary. Its changes count as received `now`.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn write(&mut self, store: &mut Store, batch: &Batch, me: NodeKey, now: WallMs) -> Result<()> {
        let follow_up = Batch { hlc: batch.hlc, ..Batch::default() };
        let mut current = batch;
        let mut from = 0;
        for _ in 0..COMMITS_MAX {
            let chunk = self.project(current, from, me, store.next_position(), now)?;
            store.commit(&chunk.commit).context("failed to write to the store")?;
            self.after_commit(&chunk);
            from = chunk.next_entry;
            if from >= current.entries.len() {
                if !self.has_work() {
                    return Ok(());
                }
                (current, from) = (&follow_up, 0);
            }
        }
        Err(ProjectionError::corrupt("follow-up work for a batch did not terminate"))
    }
}
