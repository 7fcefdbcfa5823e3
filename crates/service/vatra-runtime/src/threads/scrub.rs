//! Background scrubbing and compaction of the store.
//!
//! The scrub periodically reads every row to detect silent corruption. Without it, corruption in rarely read data might
//! be found only after the last intact replica is gone. The first pass begins shortly after startup.
//!
//! Corrupt rows are counted in the node status, and the driver fetches corrupt entries again from peers. All other rows
//! are derived from entries, so the node rebuilds its store if one of those is corrupt.

use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use vatra_projection::rows::garbage;
use vatra_store::{PageLimits, Reader, Space};

use crate::clock::wall;
use crate::maintenance::damaged;
use crate::threads::ingest::SharedTrust;
use crate::threads::search_index::SearchIndex;

/// Limits for one batch of the scrub.
const BATCH: PageLimits = PageLimits {
    rows_max: 2048,
    bytes_max: 2 << 20,
};
/// Pause after each batch, as a multiple of the batch's duration. This limits the scrub to one fifth of a CPU.
const PAUSE_FACTOR: u32 = 4;
/// Interval between the end of one pass and the start of the next.
const PASS_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Delay between startup and the first pass.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(2);

/// Interval between checks of whether the store needs compaction.
const COMPACT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a compaction, as a multiple of its duration. It applies regardless of further erasures.
const COMPACT_PAUSE_FACTOR: u32 = 20;

/// The scrub and compaction loops, with their shutdown signal.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    is_closed: Mutex<bool>,
    closed: Condvar,
}

impl Scrub {
    /// Scrubs the store periodically until `close` is called.
    pub(crate) fn run(&self, reader: &Reader) {
        // Leave the disk to the first rounds after startup.
        self.sleep(FIRST_PASS_DELAY);
        while !self.is_closed() {
            let started = Instant::now();
            let Some((rows, corrupt)) = self.pass(reader) else {
                return;
            };
            tracing::debug!(rows, corrupt, took = ?started.elapsed(), "finished scrub pass");
            self.sleep(PASS_INTERVAL);
        }
    }

    /// Compacts the store in `dir` after an erasure, or once a fifth of it has been pruned. Also deletes expired
    /// damaged stores. Runs until `close` is called.
    pub(crate) fn run_compaction(
        &self,
        reader: &Reader,
        dir: &Path,
        search: &SearchIndex,
        trust: &SharedTrust,
    ) {
        let mut pause = COMPACT_CHECK_INTERVAL;
        let mut before = 0;
        while !self.sleep(pause) {
            let grace_ms = trust.read().charter().current().grace_ms();
            damaged::remove_expired(dir, grace_ms, wall());

            let dropped = garbage(reader).unwrap_or(0);
            // Wait until the count is stable, so that compaction does not start in the middle of pruning.
            let is_due = dropped > 0
                && dropped == before
                && reader
                    .counts()
                    .is_ok_and(|counts| dropped > counts.changes / 4);
            pause = COMPACT_CHECK_INTERVAL;
            before = dropped;
            if !is_due {
                continue;
            }

            // Purge the search index first, because compaction resets the count that records the need for both.
            if !search.purge() {
                continue;
            }

            let started = Instant::now();
            let bytes = reader.disk_bytes();
            let compacted =
                crate::disk::check_space(dir, bytes).and_then(|()| Ok(reader.compact()?));
            pause += started.elapsed() * COMPACT_PAUSE_FACTOR;

            match compacted {
                Ok(()) => tracing::info!(
                    before = bytes,
                    after = reader.disk_bytes(),
                    "compacted store"
                ),
                Err(error) => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to compact store; free pages may still contain erased data"
                    );
                    pause += Duration::from_secs(600);
                }
            }
        }
    }

    /// Scrubs all key spaces. Returns the total and corrupt row counts, or `None` if the scrub was closed.
    fn pass(&self, reader: &Reader) -> Option<(u64, u64)> {
        let mut rows = 0;
        let mut corrupt = 0;
        for space in Space::ALL {
            let mut after: Option<Vec<u8>> = None;
            loop {
                let started = Instant::now();
                let batch = match reader.scrub(space, after.as_deref(), BATCH) {
                    Ok(batch) => batch,
                    Err(error) => {
                        // Skip the rest of this space. An immediate retry would only make the store reopen again.
                        tracing::error!(%space, %error, "failed to read part of the store during scrub");
                        break;
                    }
                };
                if batch.inconsistent > 0 {
                    tracing::error!(%space, rows = batch.inconsistent, "derived rows are corrupt");
                }

                rows += batch.rows;
                corrupt += batch.corrupt;
                if !batch.has_more {
                    break;
                }

                after = batch.last;
                if self.sleep(started.elapsed() * PAUSE_FACTOR) {
                    return None;
                }
            }
        }

        Some((rows, corrupt))
    }

    /// Sleeps for `time`, or until the scrub is closed. Returns `true` if it is closed.
    fn sleep(&self, time: Duration) -> bool {
        let mut closed = self.is_closed.lock();
        self.closed
            .wait_while_for(&mut closed, |is_closed| !*is_closed, time);
        *closed
    }

    fn is_closed(&self) -> bool {
        *self.is_closed.lock()
    }

    /// Stops the current pass and all future ones.
    pub(crate) fn close(&self) {
        *self.is_closed.lock() = true;
        self.closed.notify_all();
    }
}
