//! Backup, restore, cloning and rebuild of a node's store.
//!
//! A copy is synced and verified before it replaces a store, and the replaced store is kept. A restored or cloned store
//! contains a request to open a new incarnation, so that no sequence number is used twice.

mod files;
mod repair;

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Charter;
use vatra_model::{MemberCode, NodeKey, WallMs};
use vatra_projection::incarnations::IncarnationRequest;
use vatra_projection::rows::current_incarnation;
use vatra_store::{Commit, MetaKey, OpenError, Reader, StoreLock, create_private_dir};

use self::files::Location::{Configured, Named};
use self::files::{
    FileChecksum, copy_store, display_path, exchange, finalize_store, remove_dir, sibling_path, sync, sync_parent,
};
pub use self::repair::{RepairOutcome, StoreOwner, rebuild, repair};
pub(crate) use self::repair::{check_space, earlier_repair};
use crate::config::directory::ensure_absent;
use crate::config::{CONFIG_FILE, ConfigFile, NodeConfig, read_file};
use crate::core::boot::{self, restore_logs};
use crate::privileges::as_owner;

/// File name of a backup's manifest.
pub(super) const MANIFEST_FILE: &str = "backup.json";
/// Name of the store directory inside a backup.
const BACKUP_STORE: &str = "store";
/// Suffix of the snapshot directory, which is named after the store.
const SNAPSHOT: &str = "snapshot";
/// Maximum size of a manifest in bytes.
const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
/// Format version of the manifest.
const MANIFEST_VERSION: u32 = 1;

/// Manifest of a backup: the node that it belongs to and the checksums of its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// Key of the node that owns the store, in hexadecimal.
    pub node: String,
    pub name: String,
    pub member: MemberCode,
    /// Hash of the federation's founding epoch, in hexadecimal.
    federation: String,
    /// Creation time in milliseconds since the Unix epoch.
    made_at_ms: u64,
    /// Checksums of the store's files, with paths relative to the store.
    files: Vec<FileChecksum>,
}

/// Result of restoring a backup.
#[derive(Debug)]
pub struct Restoration {
    /// New location of the previous store, if there was one.
    pub kept: Option<PathBuf>,
    /// Number of entries in the restored store.
    pub entries: u64,
}

/// Writes a consistent snapshot of a running node's store next to it, for [`back_up_snapshot`]. Replaces any earlier
/// snapshot.
pub(crate) fn write_snapshot(config: &NodeConfig, reader: &Reader) -> anyhow::Result<()> {
    static IN_PROGRESS: Mutex<()> = Mutex::new(());
    let _guard = IN_PROGRESS.try_lock().map_err(|_| anyhow!("another snapshot is being written"))?;
    let (staged, target) =
        (sibling_path(&config.store.path, "snapshotting"), sibling_path(&config.store.path, SNAPSHOT));
    let _snapshot_lock = StoreLock::acquire(&target).context("the previous snapshot is still being copied")?;
    remove_dir(&staged).and_then(|()| remove_dir(&target))?;
    // Require twice the store's size, because the backup may be written to the same disk.
    repair::check_staging_space(&config.store.path, 2 * reader.disk_bytes())?;
    let filled = boot::open_at(config, &staged)
        .map_err(anyhow::Error::new)
        .and_then(|new| Ok(new.fill_from(&reader.snapshot()?)?));
    filled.and_then(|()| Ok(fs::rename(&staged, &target)?)).and(remove_dir(&staged))
}

/// Removes the snapshots left by an interrupted backup.
pub(crate) fn remove_snapshots(config: &NodeConfig) {
    for path in ["snapshotting", SNAPSHOT].map(|name| sibling_path(&config.store.path, name)) {
        if let Ok(_lock) = StoreLock::acquire(&path)
            && let Err(error) = remove_dir(&path)
        {
            tracing::warn!(error = format!("{error:#}"), "failed to remove stale snapshot");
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
    let _lock = lock(&snapshot)?;
    let manifest = back_up_from(config, &snapshot, to, now);
    remove_dir(&snapshot).and(manifest)
}

/// Copies a stopped node's store to the new directory `to` and writes a manifest.
///
/// # Errors
///
/// Fails if the node is running or has no store, if the copy cannot be opened or belongs to another node, or on an I/O
/// error. A failed backup leaves no manifest.
pub fn back_up(config: &NodeConfig, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    let _lock = lock(&config.store.path)?;
    back_up_from(config, &config.store.path, to, now)
}

fn back_up_from(config: &NodeConfig, store: &Path, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    // Create the directory exclusively, so that another user cannot supply an existing one.
    as_owner(to, || {
        to.parent().map_or(Ok(()), create_private_dir).with_context(|| display_path(to))?;
        match fs::DirBuilder::new().mode(0o700).create(to) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                bail!("{} already exists; nothing was written", to.display())
            }
            created => created.with_context(|| display_path(to)),
        }
    })?;
    let copy = to.join(BACKUP_STORE);
    let copied = copy_store(Configured(store), Named(&copy)).and_then(|_| as_owner(to, || verify_copy(config, &copy)));
    // Delete a failed copy, so that it is not mistaken for a usable backup.
    let files = copied.inspect_err(|_| drop(as_owner(to, || fs::remove_dir_all(to))))?;
    let manifest = Manifest {
        version: MANIFEST_VERSION,
        node: hex::encode(config.certificate.certificate().key.0),
        name: config.name.clone(),
        member: config.member,
        federation: hex::encode(config.charter.founding_hash()),
        made_at_ms: now.0,
        files,
    };
    // Write the manifest last: its presence marks the backup as complete.
    let path = to.join(MANIFEST_FILE);
    as_owner(to, || {
        fs::write(&path, serde_json::to_vec_pretty(&manifest)?).with_context(|| display_path(&path))?;
        sync(&path).and_then(|()| sync(to))
    })?;
    Ok(manifest)
}

/// Verifies that a copied store can be opened as it would be on restore, closes it, and returns its checksums.
fn verify_copy(config: &NodeConfig, copy: &Path) -> anyhow::Result<Vec<FileChecksum>> {
    let opened = boot::open_at(config, copy).map_err(anyhow::Error::new).and_then(|store| {
        let reader = store.reader();
        check_store_owner(config, &reader)?;
        restore_logs(&reader)?;
        Ok(())
    });
    opened.map_err(|error| without_copy_path(&error, copy)).with_context(|| {
        format!(
            "a copy of the store at {} cannot be restored, so no backup was kept; run `vatra fsck`, and copy \
                 the directory manually if it may contain alerts that other nodes do not have",
            config.store.path.display()
        )
    })?;
    finalize_store(copy)
}

/// Removes the path of the temporary copy from an error, because that path would only confuse the operator.
fn without_copy_path(error: &anyhow::Error, copy: &Path) -> anyhow::Error {
    match error.downcast_ref::<OpenError>() {
        Some(OpenError::Engine { source, .. }) => anyhow!("{source}"),
        _ => anyhow!("{}", format!("{error:#}").replace(&display_path(copy), "the copy")),
    }
}

/// Replaces a stopped node's store with a backup. The previous store is kept next to it.
///
/// # Errors
///
/// Fails if the node is running, if the backup is corrupt or belongs to another node or federation, or on an I/O error.
/// The node's store is then unchanged.
pub fn restore(config: &NodeConfig, from: &Path, now: WallMs) -> anyhow::Result<Restoration> {
    let store_path = &config.store.path;
    let lock = StoreLock::acquire(store_path).context("stop the node first")?;
    let source = as_owner(from, || find_store(from))?;
    let identity = |store: &Path| fs::metadata(store).map(|found| (found.dev(), found.ino()));
    let theirs = as_owner(&source, || identity(&source).with_context(|| display_path(&source)))?;
    ensure!(identity(store_path).ok() != Some(theirs), "{} is the node's own store", source.display());
    let _source_lock = as_owner(&source, || self::lock(&source))?;
    as_owner(from, || check_declared_owner(config, from))?;
    let staged = sibling_path(store_path, "restoring");
    remove_dir(&staged)?;
    let prepared = copy_store(Named(&source), Configured(&staged)).and_then(|files| {
        as_owner(from, || check_manifest(config, from, &files))?;
        prepare(config, &staged, IncarnationRequest::Restored, check_store_owner)
    });
    let entries = match prepared {
        Ok(entries) => entries,
        Err(error) => {
            // Discard the staged copy. The node's store has not been touched.
            let _ = fs::remove_dir_all(&staged);
            let remedy = if error.downcast_ref::<OpenError>().is_some() { UNREADABLE_REMEDY } else { "" };
            let message = format!("failed to restore the backup {} (the node's store is unchanged)", from.display());
            return Err(without_copy_path(&error, &staged).context(format!("{message}{remedy}")));
        }
    };
    let kept = exchange(store_path, &staged, &sibling_path(store_path, &format!("before-restore-{}", now.0)))?;
    drop(lock);
    Ok(Restoration { kept, entries })
}

/// Copies a stopped node's store to `store`, for a new node of the same member.
///
/// Returns the source's latest charter and the number of entries.
///
/// # Errors
///
/// Fails if the source node is running or has no store, or on an I/O error. No store is left at the destination.
pub fn clone_store(source: &NodeConfig, store: &Path) -> anyhow::Result<(Charter, u64)> {
    let _lock = lock(&source.store.path)?;
    let staged = sibling_path(store, "cloning");
    as_owner(&staged, || ensure_absent(&[store.to_owned()]).and_then(|()| remove_dir(&staged)))?;
    let mut charter = source.charter.clone();
    let prepared = copy_store(Configured(&source.store.path), Named(&staged)).and_then(|_| {
        as_owner(&staged, || {
            prepare(source, &staged, IncarnationRequest::Cloned, |_, reader| {
                charter = boot::newest_charter(reader, &source.charter)?;
                Ok(())
            })
        })
    });
    let entries = prepared.inspect_err(|_| drop(as_owner(&staged, || fs::remove_dir_all(&staged))))?;
    as_owner(&staged, || {
        fs::rename(&staged, store).with_context(|| display_path(store))?;
        sync_parent(store)
    })?;
    Ok((charter, entries))
}

/// Remedy appended to the error for a backup that cannot be opened.
const UNREADABLE_REMEDY: &str = "; use another backup, or move the node's store and fence aside and start with an empty store, which peers will \
     refill";

/// Opens a copied store, runs `check` on it and records the request for a new incarnation. Returns the number of
/// entries.
fn prepare(
    config: &NodeConfig,
    store: &Path,
    request: IncarnationRequest,
    check: impl FnOnce(&NodeConfig, &Reader) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let mut store = boot::open_at(config, store)?;
    let reader = store.reader();
    check(config, &reader)?;
    let mut commit = Commit::default();
    request.save(&mut commit);
    store.commit(&commit)?;
    Ok(reader.counts()?.entries)
}

/// Fails if the store belongs to another federation or node.
fn check_store_owner(config: &NodeConfig, reader: &Reader) -> anyhow::Result<()> {
    if let Some(bytes) = reader.meta(MetaKey::CHARTER)? {
        let charter = Charter::decode(&bytes).context("invalid charter in the backup")?;
        ensure!(charter.founding_hash() == config.charter.founding_hash(), "the backup belongs to another federation");
    }
    let Some(incarnation) = current_incarnation(reader)? else { return Ok(()) };
    let me = config.certificate.certificate().key;
    for log in restore_logs(reader)?.logs {
        let descriptor = &log.row.descriptor;
        let Ok(signed) = SignedCertificate::decode(&descriptor.certificate) else { continue };
        let writer = signed.certificate();
        if descriptor.incarnation == incarnation.number && writer.key != me {
            bail!(
                "the backup belongs to another node ({} of {}); to create a node from another node's store, use \
                     `vatra node clone`",
                writer.node,
                writer.member
            );
        }
    }
    Ok(())
}

/// Fails if the backup's manifest or `node.toml` names another node's key.
fn check_declared_owner(config: &NodeConfig, from: &Path) -> anyhow::Result<()> {
    let me = config.certificate.certificate().key;
    let owner = match read_manifest(from)? {
        Some(manifest) => Some((manifest.node, manifest.name)),
        None if from.join(CONFIG_FILE).try_exists().with_context(|| display_path(from))? => {
            let identity = ConfigFile::read(from)?.identity()?;
            Some((key_text(&identity.certificate.certificate().key), identity.name))
        }
        None => None,
    };
    match owner {
        Some((key, name)) if key != key_text(&me) => bail!(
            "{} belongs to node {name}, which has a different key; to create a node from another node's store, \
                 use `vatra node clone`",
            from.display()
        ),
        _ => Ok(()),
    }
}

fn key_text(key: &NodeKey) -> String {
    hex::encode(key.0)
}

fn check_manifest(config: &NodeConfig, from: &Path, files: &[FileChecksum]) -> anyhow::Result<()> {
    let Some(mut manifest) = read_manifest(from)? else { return Ok(()) };
    let federation = hex::encode(config.charter.founding_hash());
    ensure!(manifest.federation == federation, "{} belongs to another federation", from.display());
    manifest.files.sort();
    for (expected, actual) in manifest.files.iter().zip(files) {
        ensure!(
            expected == actual,
            "backup file {} does not match the manifest: the backup is corrupt; use another backup",
            expected.path.display()
        );
    }
    let (expected, actual) = (manifest.files.len(), files.len());
    ensure!(
        expected == actual,
        "the backup has {actual} files, but its manifest lists {expected}: the backup is corrupt; use another backup"
    );
    Ok(())
}

fn read_manifest(from: &Path) -> anyhow::Result<Option<Manifest>> {
    let path = from.join(MANIFEST_FILE);
    let bytes = match read_file(&path, MANIFEST_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| display_path(&path)),
    };
    let manifest: Manifest = serde_json::from_slice(&bytes).with_context(|| display_path(&path))?;
    ensure!(
        manifest.version == MANIFEST_VERSION,
        "{}: unsupported backup version {}; this binary supports version {MANIFEST_VERSION}",
        path.display(),
        manifest.version
    );
    Ok(Some(manifest))
}

/// Locates the store in `from`, which may be a backup, a copy of a node directory, or a store directory.
fn find_store(from: &Path) -> anyhow::Result<PathBuf> {
    for store in [from.to_owned(), from.join(BACKUP_STORE)] {
        if store.join("FORMAT").try_exists().with_context(|| display_path(&store))? {
            // In a copy of a node directory, the node's user may have chosen the target of such a link.
            ensure!(
                store == from || !store.is_symlink(),
                "{} is a symbolic link; pass the store directory itself to --from",
                store.display()
            );
            return Ok(store);
        }
    }
    bail!("no store found in {}: neither FORMAT nor {BACKUP_STORE}/FORMAT exists", from.display())
}

fn lock(store: &Path) -> anyhow::Result<StoreLock> {
    let lock = StoreLock::acquire(store).context("stop the node first")?;
    lock.with_context(|| format!("no store found at {}", store.display()))
}

#[cfg(test)]
mod tests;
