//! Replacement of a stopped node's store by a rebuilt one (docs/design/storage.md).
//!
//! The new store is built next to the present one, which is only read, and the two are then exchanged. After a crash at
//! any point, [`clean_up_rebuild`] leaves exactly one of them in place.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::Serialize;
use vatra_config::NodeConfig;
use vatra_core::StartError;
use vatra_core::rebuild::{Loss, Rebuilt, Sources, StoreOwner};
use vatra_formats::Formats;
use vatra_protocol::WallMs;
use vatra_store::{Commit, Fence, Salvage, Store, StoreLock};

use super::damaged;
use super::files::{
    check_staging_space, display_path, finalize_store, remove_dir, sibling_path, sync_parent,
};
use crate::crash_marker::CrashMarkerFile;
use crate::disk::directory_size;
use crate::saved_peers::SavedPeers;
use crate::startup;

/// Suffix of the store that is being built and, after the exchange, of the previous one.
const STAGED: &str = "rebuilding";
/// Suffix of the previous store on a file system that cannot exchange directories.
const REPLACED: &str = "replaced";

/// How a rebuild reads the present store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Through its engine, and from the raw files where that fails.
    Engine,
    /// Only from the raw files, because the damage crashes the engine.
    RawFiles,
}

/// The result of a rebuild.
#[derive(Debug, Default, Serialize)]
pub struct RebuildOutcome {
    /// Number of entries in the new store.
    pub entries: u64,
    /// What the previous store had and the new one lacks.
    pub loss: Loss,
    /// Location of the previous store. It is kept only after a loss, for the grace period of erasures.
    pub kept: Option<PathBuf>,
    /// The rows of a backup that were not restored because this version cannot read them.
    pub left_out: Vec<String>,
}

/// Rebuilds a stopped node's store with the configured engine. `progress` receives the steps done and their total.
///
/// Subscribers are reset, because their cursors refer to the old store.
///
/// # Errors
/// Fails if the node is running or has no store, or if the new store cannot be written. The store is then unchanged.
pub fn rebuild(
    config: &NodeConfig,
    reading: Reading,
    now: WallMs,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<RebuildOutcome> {
    clean_up_rebuild(config, now)?;
    let store = &config.store.path;
    let _lock = StoreLock::acquire(store).context("stop the node first")?;
    ensure!(store.is_dir(), "no store found at {}", store.display());

    let staged = StagedStore::build(config, reading, None, now, progress)
        .context("failed to rebuild the store, which is unchanged")?;
    staged.install(now)
}

/// Checks that there is room for a rebuild.
///
/// # Errors
/// Fails if the disk is too full, or if the store is a mount point or a symbolic link.
pub fn can_rebuild(config: &NodeConfig) -> anyhow::Result<()> {
    let store = &config.store.path;
    check_staging_space(store, directory_size(store).unwrap_or(0))
}

/// Returns whether a node has failed to start with `error` because its store has another schema.
#[must_use]
pub fn is_other_schema(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(StartError::OtherSchema))
}

/// Completes or undoes a rebuild that was interrupted. Does nothing while another process has the store open.
///
/// # Errors
/// Fails if a directory cannot be moved or deleted.
pub fn clean_up_rebuild(config: &NodeConfig, now: WallMs) -> anyhow::Result<()> {
    let store = &config.store.path;
    if [STAGED, REPLACED]
        .iter()
        .all(|suffix| !sibling_path(store, suffix).exists())
    {
        return Ok(());
    }

    let locks = [store, &sibling_path(store, STAGED)].map(|path| StoreLock::acquire(path));
    if locks.iter().all(Result::is_ok) {
        clean_up(store, now)?;
    }

    Ok(())
}

/// Deletes the stores that a rebuild leaves beside `store`. Returns the new path of one that must be kept.
fn clean_up(store: &Path, now: WallMs) -> anyhow::Result<Option<PathBuf>> {
    let replaced = sibling_path(store, REPLACED);
    if replaced.exists() && !store.exists() {
        fs::rename(&replaced, store).with_context(|| display_path(store))?;
    }

    let mut kept = None;
    for unused in [sibling_path(store, STAGED), replaced] {
        if damaged::has_report(&unused) {
            kept = Some(damaged::keep(store, &unused, now)?);
        } else if unused.exists() {
            remove_dir(&unused)?;
        }
    }

    Ok(kept)
}

/// A complete store that has not replaced the present one yet. The caller holds the lock of the present one.
pub(super) struct StagedStore {
    store: PathBuf,
    outcome: RebuildOutcome,
}

impl StagedStore {
    /// Builds a store from the present one, if there is one, and from the store directory `backup`.
    pub(super) fn build(
        config: &NodeConfig,
        reading: Reading,
        backup: Option<&Path>,
        now: WallMs,
        progress: &mut dyn FnMut(u64, u64),
    ) -> anyhow::Result<StagedStore> {
        let store = config.store.path.clone();
        clean_up(&store, now)?;
        can_rebuild(config)?;

        let present = match reading {
            _ if !store.exists() || directory_size(&store)? == 0 => None,
            Reading::Engine => Some(Salvage::open(&store)?),
            Reading::RawFiles => Some(Salvage::open_raw(&store)?),
        };
        let backup = backup.map(Salvage::open).transpose()?;
        let fence = Fence::load(&startup::fence_path(&config.dir))?;
        if backup.is_some() {
            fence.erasures().context(
                "the backup may have records that were erased since; move the file erasures out of the node directory \
                 to restore it anyway",
            )?;
        }

        let sources = Sources {
            present: present.as_ref(),
            backup: backup.as_ref(),
            fence: &fence,
        };

        let staged = sibling_path(&store, STAGED);
        let outcome = write(config, sources, &staged, now, progress).inspect_err(|_| {
            let _removed_at_next_start = fs::remove_dir_all(&staged);
        })?;
        Ok(StagedStore { store, outcome })
    }

    /// Moves the store into place.
    pub(super) fn install(self, now: WallMs) -> anyhow::Result<RebuildOutcome> {
        let StagedStore { store, outcome } = self;
        let staged = sibling_path(&store, STAGED);
        let _lock = StoreLock::acquire(&staged)?;

        // The report travels with the damaged store, and protects it from being deleted as a leftover.
        if !outcome.loss.is_empty() {
            damaged::write_report(&store, &outcome.loss)?;
        }

        if renameat_with(CWD, &staged, CWD, &store, RenameFlags::EXCHANGE).is_err() {
            if store.exists() {
                fs::rename(&store, sibling_path(&store, REPLACED))
                    .with_context(|| display_path(&store))?;
            }
            fs::rename(&staged, &store).with_context(|| display_path(&store))?;
        }
        sync_parent(&store)?;

        let kept = clean_up(&store, now)?;
        Ok(RebuildOutcome { kept, ..outcome })
    }
}

fn write(
    config: &NodeConfig,
    sources: Sources<'_>,
    path: &Path,
    now: WallMs,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<RebuildOutcome> {
    let owner = StoreOwner {
        formats: &Formats,
        certificate: &config.certificate,
        charter: &config.charter,
        scheme: None,
        keys: config.sealing.keys.clone(),
        crash_marker: Box::new(CrashMarkerFile::open(&startup::crash_marker_path(config))),
        workers: startup::start_workers()?,
    };

    let mut store = startup::open_store_at(config, path)?;
    let Rebuilt { entries, loss } =
        vatra_core::rebuild::rebuild(sources, &mut store, owner, now, progress)?;

    // The present store is about to be deleted, and the release that wrote its unreadable rows may still need them.
    let left_out = match sources.present {
        Some(_) => Vec::new(),
        None => leave_out_unreadable_rows(&mut store)?,
    };
    drop(store);

    finalize_store(path)?;
    Ok(RebuildOutcome {
        entries,
        loss,
        kept: None,
        left_out,
    })
}

/// Removes the local rows that this version cannot read from a `store` that was built from a backup alone. Returns the
/// reason for each. The backup still has them, and peers and the ledger have their content.
fn leave_out_unreadable_rows(store: &mut Store) -> anyhow::Result<Vec<String>> {
    let mut commit = Commit::default();
    let peers = SavedPeers::read(&store.reader())?;
    peers.clear_unreadable(&mut commit);
    let mut reasons = Vec::from_iter(peers.unreadable.iter().map(|(_, error)| error.to_string()));

    let rows = store.reader().site_rows()?.rows;
    if let Err(error) = vatra_site::check_rows(rows.clone()) {
        reasons.push(format!("the site's Raft log: {error}"));
        commit
            .site
            .extend(rows.into_iter().map(|(key, _)| (key, None)));
    }

    if !commit.is_empty() {
        store.commit(&commit)?;
    }
    Ok(reasons)
}
