//! Looking through the whole store now and then for rows that the disk no longer gives back as they were written.
//!
//! Damage that nobody reads would be found when the last whole copy elsewhere is gone. The first look begins at the
//! start. What is found is counted in the status, and the driver has damaged entries fetched again. All else follows from
//! entries: if any of that is damaged, the node makes its store anew.

use std::path::Path;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use vatra_projection::rows::garbage;
use vatra_store::{PageLimits, Reader, Space};

/// Rows and bytes that are looked at in one go.
const BATCH: PageLimits = PageLimits { rows_max: 2048, bytes_max: 2 << 20 };
/// After each portion it rests so many times as long as that took, so that it takes a fifth of one processor.
const PAUSE_FACTOR: u32 = 4;
/// Time between the ends of one look through the store and the begin of the next.
const PASS_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Time from the start to the first look.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(2);

/// Time between two looks whether the store is to be compacted.
const COMPACT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// After compacting it rests so many times as long as that took, however much is erased meanwhile.
const COMPACT_PAUSE_FACTOR: u32 = 20;

/// Tells the thread that looks to end.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    is_closed: Mutex<bool>,
    closed: Condvar,
}

impl Scrub {
    /// Looks until closed.
    pub(crate) fn run(&self, reader: &Reader) {
        // The first rounds after a start need the disk more.
        self.sleep(FIRST_PASS_DELAY);
        while !self.is_closed() {
            let started = Instant::now();
            let Some((rows, corrupt)) = self.pass(reader) else { return };
            tracing::debug!(rows, corrupt, took = ?started.elapsed(), "finished scrub pass");
            self.sleep(PASS_INTERVAL);
        }
    }

    /// Compacts the store in a directory after an erasure, and when a fifth of it was pruned; until closed.
    pub(crate) fn run_compaction(&self, reader: &Reader, dir: &Path) {
        let (mut pause, mut before) = (COMPACT_CHECK_INTERVAL, 0);
        while !self.sleep(pause) {
            let dropped = garbage(reader).unwrap_or(0);
            // Not in the middle of pruning.
            let is_due =
                dropped > 0 && dropped == before && reader.counts().is_ok_and(|counts| dropped > counts.changes / 4);
            (pause, before) = (COMPACT_CHECK_INTERVAL, dropped);
            if !is_due {
                continue;
            }
            let (started, bytes) = (Instant::now(), reader.disk_bytes());
            let compacted = crate::maintenance::check_space(dir, bytes).and_then(|()| Ok(reader.compact()?));
            pause += started.elapsed() * COMPACT_PAUSE_FACTOR;
            match compacted {
                Ok(()) => tracing::info!(before = bytes, after = reader.disk_bytes(), "compacted store"),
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

    /// Looks through all spaces; how many rows there were, and damaged ones among them. `None` if it was closed.
    fn pass(&self, reader: &Reader) -> Option<(u64, u64)> {
        let (mut rows, mut corrupt) = (0, 0);
        for space in Space::ALL {
            let mut after: Option<Vec<u8>> = None;
            loop {
                let started = Instant::now();
                let batch = match reader.scrub(space, after.as_deref(), BATCH) {
                    Ok(batch) => batch,
                    Err(error) => {
                        // Reading there again at once would only close and open the store again.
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

    /// Waits; `true` if it was closed meanwhile.
    fn sleep(&self, time: Duration) -> bool {
        let closed = self.is_closed.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.closed.wait_timeout_while(closed, time, |is_closed| !*is_closed);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn is_closed(&self) -> bool {
        *self.is_closed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the look under way and all further ones.
    pub(crate) fn close(&self) {
        *self.is_closed.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.closed.notify_all();
    }
}
