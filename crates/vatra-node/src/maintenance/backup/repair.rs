//! Replacement of a stopped node's store by one that is rebuilt from its entries.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use vatra_core::rebuild::{StoreOwner, rebuild};
use vatra_model::WallMs;

use super::files::{display_path, exchange, finalize_store, remove_dir, sibling_path};
use crate::bundles::RESERVED_BYTES;
use crate::config::NodeConfig;
use crate::health::free_space;
use crate::runtime::crash_marker::CrashMarkerFile;
use crate::runtime::startup;

/// Suffix for a store that a repair has replaced. It is followed by the time in milliseconds since the Unix epoch.
const KEPT: &str = "before-repair-";
/// Suffix for the store that is being rebuilt.
const STAGED: &str = "repairing";

/// Result of rebuilding a store.
#[derive(Debug)]
pub struct RepairOutcome {
    /// New location of the old store.
    pub kept: PathBuf,
    /// Number of entries in the new store.
    pub entries: u64,
    /// Number of entries that could not be read.
    pub lost: u64,
}

/// Rebuilds a stopped node's store from its entries and swaps it in. The old store is kept next to it.
///
/// Subscribers are reset, because their cursors refer to the old store. `progress` receives the number of entries done
/// and the total.
///
/// # Errors
///
/// Fails if the node is running, the store cannot be opened, or there is not enough space for a second store. The store
/// is then unchanged.
pub fn repair(
    config: &NodeConfig,
    now: WallMs,
    progress: impl FnMut(u64, u64),
) -> anyhow::Result<RepairOutcome> {
    let store_path = &config.store.path;

    // Keep the old store open until it is replaced, so that a node cannot start on it.
    let old = startup::open_store(config)?;
    let staged = sibling_path(store_path, STAGED);
    remove_dir(&staged)?;
    check_staging_space(store_path, old.reader().disk_bytes())?;

    let rebuilt = startup::open_store_at(config, &staged)
        .map_err(anyhow::Error::new)
        .and_then(|mut new| {
            let crash_marker = Box::new(CrashMarkerFile::open(&startup::crash_marker_path(config)));
            let owner = StoreOwner {
                certificate: &config.certificate,
                charter: &config.charter,
                scheme: None,
                keys: config.sealing.keys.clone(),
                crash_marker,
            };
            let rebuilt @ (entries, lost) = rebuild(&old, &mut new, owner, now, progress)?;
            ensure!(
                entries > 0 || lost == 0,
                "none of the {lost} entries is readable; the store is unchanged"
            );

            drop(new);
            finalize_store(&staged)?;
            Ok(rebuilt)
        });
    let (entries, lost) = rebuilt.inspect_err(|_| {
        // Discard the staged store. The original has not been touched.
        let _ = fs::remove_dir_all(&staged);
    })?;

    let aside = sibling_path(store_path, &format!("{KEPT}{}", now.0));
    let kept = exchange(store_path, &staged, &aside)?.unwrap_or(aside);
    Ok(RepairOutcome {
        kept,
        entries,
        lost,
    })
}

/// Checks that a store of `bytes` bytes can be created next to `store`, on the same file system, leaving space for the
/// node's writes.
pub(super) fn check_staging_space(store: &Path, bytes: u64) -> anyhow::Result<()> {
    let parent_dir = store
        .parent()
        .filter(|parent| *parent != Path::new(""))
        .unwrap_or(Path::new("."));
    let device = |path: &Path| {
        fs::metadata(path)
            .map(|metadata| metadata.dev())
            .with_context(|| display_path(path))
    };
    ensure!(
        device(store)? == device(parent_dir)?,
        "{} is a mount point, so it cannot be replaced by another store; move the store to a subdirectory of \
             that file system and update store.path in node.toml",
        store.display()
    );

    check_space(parent_dir, bytes)
}

/// Checks that the file system of `dir` has space for `bytes` bytes plus a reserve for the node's writes.
pub(crate) fn check_space(dir: &Path, bytes: u64) -> anyhow::Result<()> {
    let free = free_space(dir).unwrap_or(u64::MAX);
    let needed = bytes.saturating_add(RESERVED_BYTES);
    ensure!(
        free >= needed,
        "not enough space in {} for another store: {free} bytes free, {needed} required; free up disk space",
        dir.display()
    );
    Ok(())
}

/// Returns a directory left by an earlier repair: the replaced store, or the staged store if the repair was
/// interrupted.
///
/// A node does not repair its store automatically while such a directory exists.
pub fn earlier_repair(config: &NodeConfig) -> Option<PathBuf> {
    let staged = sibling_path(&config.store.path, STAGED);
    if staged.exists() {
        return Some(staged);
    }

    let prefix = sibling_path(&config.store.path, KEPT);
    let siblings = fs::read_dir(prefix.parent()?)
        .ok()?
        .filter_map(|item| Some(item.ok()?.path()));
    let name = prefix.file_name()?.as_encoded_bytes();
    siblings.into_iter().find(|path| {
        path.file_name()
            .is_some_and(|other| other.as_encoded_bytes().starts_with(name))
    })
}
