//! Damaged stores that a rebuild has set aside, because it could not recover all their entries.
//!
//! Erasures do not apply to such a store, so it is deleted after their grace period.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use vatra_core::rebuild::Loss;
use vatra_protocol::{Seq, WallMs};
use vatra_store::{Reader, replace_file};

use super::files::{display_path, remove_dir, sibling_path, sync_parent};

/// Suffix of a damaged store. The time of the rebuild follows, in milliseconds since the Unix epoch.
const SUFFIX: &str = "damaged-";
/// The [`Loss`] as JSON, in the directory of the damaged store.
pub const REPORT_FILE: &str = "unrecovered.json";
/// Maximum number of entries at the start of a lost range that one health check looks up.
const LOOKUPS_MAX: u64 = 4_096;

/// A damaged store next to the node's store.
#[derive(Clone, Debug)]
pub struct DamagedStore {
    /// The directory in which it is kept.
    pub path: PathBuf,
    /// The time at which it was replaced.
    pub since: WallMs,
    /// What it had and its replacement lacks.
    pub loss: Loss,
}

impl DamagedStore {
    /// Removes from the loss what peers or a backup have supplied since.
    pub fn subtract_stored(&mut self, reader: &Reader) {
        let is_stored = |log, seq| matches!(reader.entry(log, Seq(seq)), Ok(Some(_)));
        self.loss
            .records
            .retain(|_, (log, seq)| !is_stored(*log, *seq));
        self.loss.ranges.retain_mut(|(log, from, to)| {
            let mut sample = (*from..*to).take(LOOKUPS_MAX as usize).chain([*to - 1]);
            *from = sample.find(|seq| !is_stored(*log, *seq)).unwrap_or(*to);
            from < to
        });
    }
}

pub(super) fn write_report(store: &Path, loss: &Loss) -> anyhow::Result<()> {
    let path = store.join(REPORT_FILE);
    replace_file(&path, &serde_json::to_vec_pretty(loss)?).with_context(|| display_path(&path))
}

pub(super) fn has_report(store: &Path) -> bool {
    store.join(REPORT_FILE).exists()
}

/// Gives the `damaged` predecessor of `store` its final name, and returns that.
pub(super) fn keep(store: &Path, damaged: &Path, now: WallMs) -> anyhow::Result<PathBuf> {
    let path = sibling_path(store, &format!("{SUFFIX}{}", now.0));
    fs::rename(damaged, &path).with_context(|| display_path(&path))?;
    sync_parent(&path)?;
    Ok(path)
}

/// Lists the damaged stores next to `store`.
pub fn list(store: &Path) -> Vec<DamagedStore> {
    let prefix = display_path(&sibling_path(store, SUFFIX));
    let read = |path: PathBuf| {
        let since = WallMs(display_path(&path).strip_prefix(&prefix)?.parse().ok()?);
        let report = fs::read(path.join(REPORT_FILE)).unwrap_or_default();
        let loss = serde_json::from_slice(&report).unwrap_or(Loss {
            may_be_incomplete: true,
            ..Loss::default()
        });
        Some(DamagedStore { path, since, loss })
    };

    let siblings = store.parent().and_then(|parent| fs::read_dir(parent).ok());
    siblings
        .into_iter()
        .flatten()
        .filter_map(|item| read(item.ok()?.path()))
        .collect()
}

/// Deletes the damaged stores next to `store` that are older than `grace_ms`.
pub(crate) fn remove_expired(store: &Path, grace_ms: u64, now: WallMs) {
    for DamagedStore { path, since, loss } in list(store) {
        if now < since.plus(grace_ms) {
            continue;
        }

        match remove_dir(&path) {
            Ok(()) => {
                tracing::warn!(path = %path.display(), lost = loss.entries(), "deleted damaged store after the grace period")
            }
            Err(error) => tracing::warn!(
                error = format!("{error:#}"),
                "failed to delete damaged store"
            ),
        }
    }
}
