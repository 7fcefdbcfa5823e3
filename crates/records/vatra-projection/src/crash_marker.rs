//! The interface for poison-entry detection.
//!
//! The projector reports which entry it is processing, so that a crash that cannot be caught, such as an abort or a
//! stack overflow, can be attributed to that entry. The node provides an implementation that survives the process.

use vatra_protocol::EntryHash;
use vatra_schema::Change;

/// Records the entry being processed, and identifies entries that have crashed earlier processes.
///
/// The default methods record nothing and suspect no entry. `Box::default()` returns a marker that uses them.
pub trait CrashMarker: Send + Sync {
    /// Records that an entry is being processed.
    fn begin(&mut self, _entry: EntryHash) {}

    /// Records that the entries of a chunk are being committed together.
    ///
    /// Does nothing if the chunk has only one entry, or if no entry has been recorded.
    fn begin_group(&mut self, _entries_count: usize) {}

    /// Records that no entry is being processed.
    fn end(&mut self) {}

    /// Returns whether an entry has crashed the process too often to be applied again.
    fn is_poison(&self, _entry: &EntryHash) -> bool {
        false
    }

    /// Returns the maximum number of entries per commit: 1 after a crash, otherwise unlimited.
    fn chunk_entries_max(&self) -> usize {
        usize::MAX
    }

    /// Returns whether several entries may be decoded at once. A crash meanwhile cannot be attributed to one of them.
    fn may_decode_in_parallel(&self) -> bool {
        true
    }

    /// Clears the crash scores of entries that have been committed.
    fn mark_stored(&mut self, _entries: &[EntryHash]) {}

    /// Resumes recording if an earlier write failed. Call this when the disk accepts writes again.
    fn resume(&mut self) {}

    /// Aborts the process if a test has asked for a crash at this change. Only builds with debug assertions call it.
    fn inject_crash(&self, _change: &Change) {}
}

struct Disabled;

impl CrashMarker for Disabled {}

impl Default for Box<dyn CrashMarker> {
    fn default() -> Self {
        Box::new(Disabled)
    }
}
