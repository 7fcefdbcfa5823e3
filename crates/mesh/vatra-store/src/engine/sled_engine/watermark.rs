//! Detection of commits that sled discards.
//!
//! sled takes damage anywhere in its recent log for a torn write. It then opens successfully with an older state, and
//! overwrites the rest of the log. A count of commits, kept both in the database and in a file, reveals this.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::classify;
use super::files::check_free_space;
use crate::engine::EngineError;
use crate::engine::fault::guarded;

/// Key of the count in the database. It sorts after all key spaces.
const KEY: &[u8] = &[u8::MAX];
/// File with the count and its complement. It is not synced, so it may be behind but is never ahead.
const COUNT_FILE: &str = "commits";
/// A copy of the log from before it was opened, in which a rebuild can find the discarded entries.
const KEPT_LOG: &str = "db.before-open";

pub(super) struct Watermark {
    commits: u64,
    pub(super) has_lost_commits: bool,
}

impl Watermark {
    pub(super) fn load(path: &Path, database: &sled::Db) -> Result<Watermark, EngineError> {
        let stored = guarded("the database directory", || {
            database.get(KEY).map_err(classify)
        })?;
        let commits = decode(&stored.unwrap_or_default());
        let durable = decode(&fs::read(path.join(COUNT_FILE)).unwrap_or_default());
        Ok(Watermark {
            commits,
            has_lost_commits: commits < durable,
        })
    }

    /// Counts `batch` as the next commit.
    pub(super) fn advance(&mut self, batch: &mut sled::Batch) {
        self.commits += 1;
        batch.insert(KEY, self.encode());
    }

    /// Records that all counted commits are durable. A failure only leaves an older count.
    pub(super) fn save(&self, path: &Path) {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path.join(COUNT_FILE));
        let _ = file.and_then(|file| file.write_all_at(&self.encode(), 0));
    }

    fn encode(&self) -> Vec<u8> {
        [self.commits.to_be_bytes(), (!self.commits).to_be_bytes()].concat()
    }
}

/// Returns the encoded count, or 0 if it is missing or corrupt.
fn decode(bytes: &[u8]) -> u64 {
    match bytes.as_chunks().0 {
        [count, complement] if u64::from_be_bytes(*count) == !u64::from_be_bytes(*complement) => {
            u64::from_be_bytes(*count)
        }
        _ => 0,
    }
}

/// Copies the log, unless there is no space or a failed attempt to open it has left an earlier copy.
pub(super) fn keep_log(path: &Path) {
    if path.join(KEPT_LOG).exists() {
        return;
    }

    if fs::copy(path.join("db"), path.join(KEPT_LOG)).is_err() || check_free_space(path).is_err() {
        discard_kept_log(path);
    }
}

pub(super) fn discard_kept_log(path: &Path) {
    let _may_be_absent = fs::remove_file(path.join(KEPT_LOG));
}
