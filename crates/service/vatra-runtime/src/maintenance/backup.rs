//! Backup and restore of a node's store.
//!
//! A restore is a [rebuild](super::rebuild()) with the backup as a second source. A restored store contains a
//! request to open a new incarnation, so that no sequence number is used twice.

mod archive;

mod latest;

mod restore;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, anyhow, bail, ensure};
use vatra_config::directory::ensure_absent;
use vatra_config::layout::{self, CONFIG_FILE, Locations, Policy, STORE_DIR};
use vatra_config::privileges::as_owner;
use vatra_config::{ConfigFile, NodeConfig, ledger_file, retired_keys};
use vatra_core::boot::restore_logs;
use vatra_projection::rows::current_incarnation;
use vatra_protocol::WallMs;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_store::{MetaKey, OpenError, Reader, Salvage, StoreLock, create_private_dir};

pub use self::archive::Manifest;
use self::archive::is_inside;
pub use self::latest::record_backup;
pub use self::latest::{BackupCollector, LatestBackup};
pub use self::restore::{BackupArchive, restore_archive, verify_backup};
use super::files::Location::{Configured, Named};
use super::files::{
    check_staging_space, copy_store, display_path, list_files, remove_dir, sibling_path,
    sync_parent,
};
use super::rebuild::{Reading, RebuildOutcome, StagedStore};
use crate::startup;

/// Suffix of the snapshot directory, which is named after the store.
const SNAPSHOT: &str = "snapshot";

/// Result of restoring a backup.
#[derive(Debug, Default)]
pub struct Restoration {
    /// Location of the store.
    pub store: PathBuf,
    /// The result of merging the backup with the previous store.
    pub rebuilt: RebuildOutcome,
    /// The manifest, if the source was an archive.
    pub manifest: Option<Manifest>,
    /// The parts other than the store that were missing and have been installed.
    pub installed: Vec<String>,
    /// The names of the tokens that the backup has and the node does not, usually because they were revoked since.
    pub omitted_tokens: Vec<String>,
    /// The file names of the backup's sealing keys that the node lacks, and that its read-only directory cannot take.
    pub omitted_keys: Vec<String>,
    /// Whether the directory had no node, as on a new machine.
    pub is_new: bool,
}

/// Writes a consistent snapshot of a running node's store next to it, for [`back_up_snapshot`]. Replaces any earlier
/// snapshot.
pub fn write_snapshot(config: &NodeConfig, reader: &Reader) -> anyhow::Result<()> {
    static IN_PROGRESS: Mutex<()> = Mutex::new(());
    let Ok(_guard) = IN_PROGRESS.try_lock() else {
        bail!("another snapshot is being written");
    };

    let staged = sibling_path(&config.store.path, "snapshotting");
    let target = sibling_path(&config.store.path, SNAPSHOT);
    let _snapshot_lock =
        StoreLock::acquire(&target).context("the previous snapshot is still being copied")?;
    remove_dir(&staged)?;
    remove_dir(&target)?;
    // Require twice the store's size, because the backup may be written to the same disk.
    check_staging_space(&config.store.path, 2 * reader.disk_bytes())?;

    let write = || {
        startup::open_store_at(config, &staged)?.fill_from(&reader.snapshot()?)?;
        fs::rename(&staged, &target)?;
        anyhow::Ok(())
    };
    let written = write();
    let removed = remove_dir(&staged);
    written.and(removed)
}

/// Removes the temporary copies left by an interrupted backup, verification or restore.
pub fn remove_snapshots(config: &NodeConfig) {
    restore::remove_staging(config);
    for path in
        ["snapshotting", SNAPSHOT, "restoring"].map(|name| sibling_path(&config.store.path, name))
    {
        if let Ok(_lock) = StoreLock::acquire(&path)
            && let Err(error) = remove_dir(&path)
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to remove stale snapshot"
            );
        }
    }
}

/// Backs up the snapshot that a running node has just written, then removes the snapshot.
///
/// # Errors
///
/// Fails in the same cases as [`back_up`].
pub fn back_up_snapshot(config: &NodeConfig, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    let snapshot = sibling_path(&config.store.path, SNAPSHOT);
    let manifest = back_up_from(config, &snapshot, to, now);
    remove_snapshots(config);
    manifest
}

/// Writes a stopped node's store, configuration, keys, state and audit log to the new archive `to`.
///
/// # Errors
///
/// Fails if the node is running or has no store, if the store cannot be opened or belongs to another node, or on an I/O
/// error. A failed backup leaves no file.
pub fn back_up(config: &NodeConfig, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    back_up_from(config, &config.store.path, to, now)
}

/// Returns the configured TLS files and secret files that a backup omits, because they are outside the node directory.
///
/// # Errors
///
/// Fails if `node.toml` cannot be read.
pub fn external_files(config: &NodeConfig) -> anyhow::Result<Vec<PathBuf>> {
    Ok(ConfigFile::read(&config.dir)?
        .referenced_files()
        .filter(|path| !is_inside(path))
        .map(Path::to_owned)
        .collect())
}

fn back_up_from(
    config: &NodeConfig,
    store: &Path,
    to: &Path,
    now: WallMs,
) -> anyhow::Result<Manifest> {
    let _lock = lock(store)?;
    check_restorable(config, store)?;
    ledger_file::content(&config.dir)?;
    let files = files_of(config, store)?;
    let partial = sibling_path(to, "part");
    let file = as_owner(to, || {
        ensure_absent(&[to.to_owned()])?;
        to.parent()
            .map_or(Ok(()), create_private_dir)
            .with_context(|| display_path(to))?;
        let _may_be_absent = fs::remove_file(&partial);

        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)
            .with_context(|| display_path(&partial))
    })?;

    // Rename last, so that an incomplete file is never mistaken for a backup.
    let written = archive::write(config, files, now, &file).and_then(|manifest| {
        file.sync_all().with_context(|| display_path(&partial))?;
        as_owner(to, || {
            fs::rename(&partial, to)
                .with_context(|| display_path(to))
                .and_then(|()| sync_parent(to))
        })?;
        Ok(manifest)
    });
    written.inspect_err(|_| drop(as_owner(to, || fs::remove_file(&partial))))
}

/// Lists the files of a backup, each with its path in the archive and its path on disk.
fn files_of(config: &NodeConfig, store: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let file = ConfigFile::read(&config.dir)?;
    let locations = Locations {
        dir: &config.dir,
        key: config.dir.join(file.identity()?.key_file),
        charter: config.charter_file.clone(),
        store: store.to_owned(),
    };

    let mut roots = BTreeMap::new();
    for name in file.referenced_files().filter(|path| is_inside(path)) {
        roots.insert(name, config.dir.join(name));
    }
    for &(name, policy) in layout::FILES {
        if policy != Policy::Excluded {
            roots.insert(Path::new(name), locations.path_of(name));
        }
    }

    let mut files = Vec::new();
    for (name, path) in roots {
        match list_files(&path, name, &mut files) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            listed => listed.with_context(|| display_path(&path))?,
        }
    }
    Ok(files)
}

/// Verifies that a restore would accept a copy of `store`.
fn check_restorable(config: &NodeConfig, store: &Path) -> anyhow::Result<()> {
    let copy = Salvage::open(store).map_err(|error| without_copy_path(&error.into(), store))?;
    ensure!(
        copy.damaged().is_empty(),
        "the store at {} is damaged and cannot be restored, so no backup was made; run `vatra node rebuild`",
        config.store.path.display()
    );

    check_store_owner(config, copy.reader())
}

/// Removes the path of the temporary copy from an error, because that path would only confuse the operator.
fn without_copy_path(error: &anyhow::Error, copy: &Path) -> anyhow::Error {
    match error.downcast_ref::<OpenError>() {
        Some(OpenError::Engine { source, .. }) => anyhow!("{source}"),
        _ => anyhow!(
            "{}",
            format!("{error:#}").replace(&display_path(copy), "the copy")
        ),
    }
}

/// Deletes what the desk in `dir` has learned about other members. It describes the store that a restore replaces.
fn forget_desk_state(dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(vatra_config::layout::DESK_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| display_path(&path)),
    }
}

/// Adds the entries in a copy of a stopped node's directory or store, such as a file system snapshot, to its store.
///
/// # Errors
///
/// Fails if the node is running, if the backup is corrupt or belongs to another node or federation, or on an I/O error.
/// The node's store is then unchanged.
pub fn restore_copy(
    config: &NodeConfig,
    from: &Path,
    now: WallMs,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<Restoration> {
    let store_path = &config.store.path;
    let lock = StoreLock::acquire(store_path).context("stop the node first")?;
    let source = as_owner(from, || find_store(from))?;
    let identity = |store: &Path| fs::metadata(store).map(|found| (found.dev(), found.ino()));
    let theirs = as_owner(&source, || {
        identity(&source).with_context(|| display_path(&source))
    })?;
    ensure!(
        identity(store_path).ok() != Some(theirs),
        "{} is the node's own store",
        source.display()
    );

    let _source_lock = as_owner(&source, || self::lock(&source))?;
    let own = Vec::from_iter(
        retired_keys::local_secrets(&config.dir, &config.key)
            .into_iter()
            .map(|(key, _)| key),
    );
    as_owner(from, || check_declared_owner(from, &own))?;
    let staged = sibling_path(store_path, "restoring");
    remove_dir(&staged)?;

    let built = copy_store(Named(&source), Configured(&staged)).and_then(|()| {
        check_backup(config, &staged)?;
        StagedStore::build(config, Reading::Engine, Some(&staged), now, progress)
    });
    let removed = remove_dir(&staged);
    let built = built.map_err(|error| {
        let message = format!(
            "failed to restore the backup {} (the node's store is unchanged)",
            from.display()
        );
        without_copy_path(&error, &staged).context(message)
    })?;
    removed?;

    forget_desk_state(&config.dir)?;
    let rebuilt = built.install(now)?;
    drop(lock);

    Ok(Restoration {
        store: store_path.clone(),
        rebuilt,
        ..Restoration::default()
    })
}

/// Checks that the store of a backup is intact and belongs to this node. Returns its number of entries.
fn check_backup(config: &NodeConfig, store: &Path) -> anyhow::Result<u64> {
    let backup = Salvage::open(store)?;
    ensure!(
        backup.damaged().is_empty(),
        "the store is corrupt or has a newer format; use another backup"
    );
    check_store_owner(config, backup.reader())?;

    Ok(backup.entry_count().unwrap_or(0))
}

/// Fails if the store belongs to another federation or node.
fn check_store_owner(config: &NodeConfig, reader: &Reader) -> anyhow::Result<()> {
    if let Some(bytes) = reader.meta(MetaKey::CHARTER)? {
        let charter = Charter::decode(&bytes).context("invalid charter in the backup")?;
        ensure!(
            charter.founding_hash() == config.charter.founding_hash(),
            "the backup belongs to another federation"
        );
    }

    let Some(incarnation) = current_incarnation(reader)? else {
        return Ok(());
    };

    let own = retired_keys::local_secrets(&config.dir, &config.key);
    for log in restore_logs(reader)?.logs {
        let descriptor = &log.row.descriptor;
        let Ok(signed) = SignedCertificate::decode(&descriptor.certificate) else {
            continue;
        };

        let writer = signed.certificate();
        if descriptor.incarnation == incarnation.number
            && own.iter().all(|(key, _)| *key != writer.key)
        {
            bail!(
                "the backup belongs to another node ({} of {}); to add a node, use `vatra node init`",
                writer.node,
                writer.member
            );
        }
    }

    Ok(())
}

/// Fails if the copy has a `node.toml` that names another node's key.
fn check_declared_owner(from: &Path, own: &[vatra_protocol::NodeKey]) -> anyhow::Result<()> {
    if from
        .join(CONFIG_FILE)
        .try_exists()
        .with_context(|| display_path(from))?
    {
        let identity = ConfigFile::read(from)?.identity()?;
        ensure!(
            own.contains(&identity.certificate.certificate().key),
            "{} belongs to node {}, which has a different key; to add a node, use `vatra node init`",
            from.display(),
            identity.name
        );
    }

    Ok(())
}

/// Locates the store in `from`, which may be a copy of a node directory or of a store directory.
fn find_store(from: &Path) -> anyhow::Result<PathBuf> {
    for store in [from.to_owned(), from.join(STORE_DIR)] {
        if store
            .join("FORMAT")
            .try_exists()
            .with_context(|| display_path(&store))?
        {
            // In a copy of a node directory, the node's user may have chosen the target of such a link.
            ensure!(
                store == from || !store.is_symlink(),
                "{} is a symbolic link; pass the store directory itself to --from",
                store.display()
            );
            return Ok(store);
        }
    }

    bail!(
        "no store found in {}: neither FORMAT nor {STORE_DIR}/FORMAT exists",
        from.display()
    )
}

fn lock(store: &Path) -> anyhow::Result<StoreLock> {
    let lock = StoreLock::acquire(store).context("stop the node first")?;
    lock.with_context(|| format!("no store found at {}", store.display()))
}

#[cfg(test)]
mod tests;
