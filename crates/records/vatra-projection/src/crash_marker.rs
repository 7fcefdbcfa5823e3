//! The interface for poison-entry detection.
//!
//! The projector reports which entry it is processing, so that a crash that cannot be caught, such as an abort or a
//! stack overflow, can be attributed to that entry. The node provides an implementation that survives the process.

use vatra_protocol::EntryHash;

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
}

struct Disabled;

impl CrashMarker for Disabled {}

impl Default for Box<dyn CrashMarker> {
    fn default() -> Self {
        Box::new(Disabled)
    }
}

/// Environment variable for debug builds: a change that sets a field to its value aborts the process.
#[cfg(debug_assertions)]
const CRASH_VARIABLE: &str = "VATRA_TEST_CRASH_ON";

/// Aborts the process if `change` sets a field to the text in `VATRA_TEST_CRASH_ON`. Used for fault injection.
#[cfg(debug_assertions)]
pub fn inject_crash(change: &vatra_schema::Change) {
    use vatra_schema::{Change, Op, Value};
    static TEXT: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();

    let Some(trigger) = TEXT.get_or_init(|| std::env::var(CRASH_VARIABLE).ok()) else {
        return;
    };

    let ops = match change {
        Change::Create(create) => &create.ops,
        Change::Edit(edit) => &edit.ops,
        Change::Open(_) | Change::Tombstone(_) | Change::Withdrawal(_) | Change::Unknown { .. } => {
            return;
        }
    };
    if ops
        .iter()
        .any(|op| matches!(op, Op::Set { value: Value::Text(text), .. } if text == trigger))
    {
        std::process::abort();
    }
}
