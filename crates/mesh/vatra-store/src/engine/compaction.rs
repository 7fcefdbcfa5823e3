//! The steps of online compaction that both engines share: copying a snapshot, and queueing the commits made meanwhile.

use std::io;
use std::ops::ControlFlow;

use super::{Batch, Direction, EngineError, EngineSnapshot, KeyRange};
use crate::{MetaKey, Space};

/// Number of bytes copied per fsync. The commit of an alert may have to wait for one such fsync.
const COPY_BATCH_BYTES: usize = 512 << 10;

/// Maximum size in bytes of the commits queued for the copy. Compaction is aborted beyond it.
const QUEUED_BYTES_MAX: usize = 32 << 20;

pub(super) fn queue_commit(queue: &mut Option<Vec<Batch>>, batch: &Batch) {
    let Some(batches) = queue else { return };

    let queued_bytes: usize = batches.iter().map(Batch::byte_len).sum();
    if queued_bytes > QUEUED_BYTES_MAX {
        *queue = None;
    } else {
        batches.push(batch.clone());
    }
}

/// Passes every row of `snapshot`, except the mark that compaction is due, to `add` in batches.
pub(super) fn copy_rows(
    snapshot: &dyn EngineSnapshot,
    add: impl Fn(&Batch) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut batch = Batch::new();
    let mut added = Ok(());
    for space in Space::ALL {
        snapshot.scan(
            space,
            KeyRange::ALL,
            Direction::Forward,
            &mut |key, value| {
                if (space, key) != (Space::Meta, MetaKey::GARBAGE.as_bytes()) {
                    batch.put(space, key, value);
                }
                if batch.byte_len() >= COPY_BATCH_BYTES && added.is_ok() {
                    added = add(&std::mem::take(&mut batch));
                }

                if added.is_ok() {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;
    }

    added?;
    add(&batch)
}

pub(super) fn too_busy() -> EngineError {
    EngineError::Io(io::Error::other(
        "compaction aborted: too much data was written during the copy",
    ))
}
