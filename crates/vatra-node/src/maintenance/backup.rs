//! Copies of a node's store: put aside as a backup, put back, taken along to a new node, or made anew
//! from its entries.
//!
//! Whatever is copied is made durable and checked before anything is replaced, and what is replaced is kept. A store
//! that was put back or cloned carries the order to open a new incarnation, so that nothing is numbered twice.

mod files;
mod repair;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::Charter;
use vatra_model::{MemberCode, NodeKey, WallMs};
use vatra_projection::incarnations::IncarnationRequest;
use vatra_projection::rows::current_incarnation;
use vatra_store::{Commit, MetaKey, OpenError, Reader, StoreLock, chown_like, inherit_owner};

use self::files::{
    FileChecksum, copy_store, display_path, exchange, finalize_store, remove_dir, sibling_path, sync, sync_parent,
};
pub use self::repair::{RepairOutcome, StoreOwner, rebuild, repair};
pub(crate) use self::repair::{check_space, earlier_repair};
use crate::config::{CONFIG_FILE, ConfigFile, NodeConfig, read_file};
use crate::core::boot::{self, restore_logs};

/// What a backup says of itself.
pub(super) const MANIFEST_FILE: &str = "backup.json";
/// The store's directory in a backup.
const BACKUP_STORE: &str = "store";
/// What follows the name of a store in that of its snapshot.
const SNAPSHOT: &str = "snapshot";
/// Largest manifest.
const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
/// The manifest's version.
const MANIFEST_VERSION: u32 = 1;

/// What a backup says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// Key of the node whose store it is, hexadecimal.
    pub node: String,
    pub name: String,
    pub member: MemberCode,
    /// Hash of the federation's founding epoch.
    federation: String,
    /// When it was made, in milliseconds since 1970.
    made_at_ms: u64,
    /// Its files with their SHA-256, by path below the store.
    files: Vec<FileChecksum>,
}

/// A store that was put back.
#[derive(Debug)]
pub struct Restoration {
    /// Where the store is that was in place before, if there was one.
    pub kept: Option<PathBuf>,
    /// Entries in the store now.
    pub entries: u64,
}

/// Writes one moment of a running node's store beside it, in place of an earlier one, for [`back_up_snapshot`].
pub(crate) fn write_snapshot(config: &NodeConfig, reader: &Reader) -> anyhow::Result<()> {
    static IN_PROGRESS: Mutex<()> = Mutex::new(());
    let _guard = IN_PROGRESS.try_lock().map_err(|_| anyhow!("another snapshot is being written"))?;
    let (staged, target) =
        (sibling_path(&config.store.path, "snapshotting"), sibling_path(&config.store.path, SNAPSHOT));
    let _snapshot_lock = StoreLock::acquire(&target).context("the previous snapshot is still being copied")?;
    remove_dir(&staged).and_then(|()| remove_dir(&target))?;
    // The backup may go to the same disk.
    repair::check_staging_space(&config.store.path, 2 * reader.disk_bytes())?;
    let filled = boot::open_at(config, &staged).and_then(|new| Ok(new.fill_from(&reader.snapshot()?)?));
    filled.and_then(|()| Ok(fs::rename(&staged, &target)?)).and(remove_dir(&staged))
}

/// Removes what a backup has left that was interrupted.
pub(crate) fn remove_snapshots(config: &NodeConfig) {
    for path in ["snapshotting", SNAPSHOT].map(|name| sibling_path(&config.store.path, name)) {
        if let Ok(_lock) = StoreLock::acquire(&path)
            && let Err(error) = remove_dir(&path)
        {
            tracing::warn!(error = format!("{error:#}"), "failed to remove stale snapshot");
        }
    }
}

/// Makes a backup of the snapshot that a running node has just written, and removes that.
///
/// # Errors
/// As [`back_up`].
pub fn back_up_snapshot(config: &NodeConfig, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    let snapshot = sibling_path(&config.store.path, SNAPSHOT);
    let _lock = lock(&snapshot)?;
    let manifest = back_up_from(config, &snapshot, to, now);
    remove_dir(&snapshot).and(manifest)
}

/// Copies a stopped node's store into a new directory, with a manifest.
///
/// # Errors
/// The node runs, has no store, the copy cannot be opened or is not of this node, or a file cannot be read or written.
/// Nothing is left at the destination, or no manifest.
pub fn back_up(config: &NodeConfig, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    let _lock = lock(&config.store.path)?;
    back_up_from(config, &config.store.path, to, now)
}

fn back_up_from(config: &NodeConfig, store: &Path, to: &Path, now: WallMs) -> anyhow::Result<Manifest> {
    ensure!(
        !to.try_exists().with_context(|| display_path(to))?,
        "{} already exists; nothing was written",
        to.display()
    );
    let copied = copy_store(store, &to.join(BACKUP_STORE)).and_then(|_| verify_copy(config, &to.join(BACKUP_STORE)));
    let files = match copied {
        Ok(files) => files,
        Err(error) => {
            // What cannot be put back must not be taken for a backup.
            let _ = fs::remove_dir_all(to);
            return Err(error);
        }
    };
    let manifest = Manifest {
        version: MANIFEST_VERSION,
        node: hex::encode(config.certificate.certificate().key.0),
        name: config.name.clone(),
        member: config.member,
        federation: hex::encode(config.charter.founding_hash()),
        made_at_ms: now.0,
        files,
    };
    let path = to.join(MANIFEST_FILE);
    fs::write(&path, serde_json::to_vec_pretty(&manifest)?).with_context(|| display_path(&path))?;
    inherit_owner(to).with_context(|| display_path(to))?;
    sync(&path)?;
    sync(to)?;
    Ok(manifest)
}

/// Opens a copied store as a restoration will, and leaves it as a store that nobody has open; gives its sums.
fn verify_copy(config: &NodeConfig, copy: &Path) -> anyhow::Result<Vec<FileChecksum>> {
    let opened = boot::open_at(config, copy).and_then(|store| {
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

/// Why a copy cannot be opened, without the place of the copy: people know where they copied from.
fn without_copy_path(error: &anyhow::Error, copy: &Path) -> anyhow::Error {
    match error.downcast_ref::<OpenError>() {
        Some(OpenError::Engine { source, .. }) => anyhow!("{source}"),
        _ => anyhow!("{}", format!("{error:#}").replace(&display_path(copy), "the copy")),
    }
}

/// Puts a backup's store in place of a stopped node's. The store that was there is kept beside it.
///
/// # Errors
/// The node runs; the backup is damaged, of another node or of another federation; or a file cannot be read or
/// written. The node's store is then as it was.
pub fn restore(config: &NodeConfig, from: &Path, now: WallMs) -> anyhow::Result<Restoration> {
    let store_path = &config.store.path;
    let lock = StoreLock::acquire(store_path).context("stop the node first")?;
    let source = find_store(from)?;
    let (mine, theirs) =
        (store_path.canonicalize().ok(), source.canonicalize().with_context(|| display_path(&source))?);
    ensure!(mine.as_ref() != Some(&theirs), "{} is the node's own store", source.display());
    let _source_lock = self::lock(&source)?;
    check_declared_owner(config, from)?;
    let staged = sibling_path(store_path, "restoring");
    remove_dir(&staged)?;
    let prepared = copy_store(&source, &staged).and_then(|files| {
        check_manifest(config, from, &files)?;
        prepare(config, &staged, IncarnationRequest::Restored, check_store_owner)
    });
    let entries = match prepared {
        Ok(entries) => entries,
        Err(error) => {
            // What was staged is of no use; the store in place was not touched.
            let _ = fs::remove_dir_all(&staged);
            let remedy = if error.downcast_ref::<OpenError>().is_some() { UNREADABLE_REMEDY } else { "" };
            let message = format!("failed to restore the backup {} (the node's store is unchanged)", from.display());
            return Err(without_copy_path(&error, &staged).context(format!("{message}{remedy}")));
        }
    };
    chown_like(&staged, &config.dir).with_context(|| display_path(&staged))?;
    let kept = exchange(store_path, &staged, &sibling_path(store_path, &format!("before-restore-{}", now.0)))?;
    drop(lock);
    Ok(Restoration { kept, entries })
}

/// Copies a stopped node's store to where a new node of the same member will look for it. Gives the newest charter
/// that the source has.
///
/// # Errors
/// The source runs or has no store, or a file cannot be read or written. Nothing is left at the destination.
pub fn clone_store(source: &NodeConfig, store: &Path) -> anyhow::Result<(Charter, u64)> {
    let _lock = lock(&source.store.path)?;
    ensure!(
        !store.try_exists().with_context(|| display_path(store))?,
        "{} already exists; nothing was written",
        store.display()
    );
    let staged = sibling_path(store, "cloning");
    remove_dir(&staged)?;
    let mut charter = source.charter.clone();
    let prepared = copy_store(&source.store.path, &staged).and_then(|_| {
        prepare(source, &staged, IncarnationRequest::Cloned, |_, reader| {
            charter = boot::newest_charter(reader, &source.charter)?;
            Ok(())
        })
    });
    let entries = match prepared {
        Ok(entries) => entries,
        Err(error) => {
            let _ = fs::remove_dir_all(&staged);
            return Err(error);
        }
    };
    inherit_owner(&staged).with_context(|| display_path(&staged))?;
    fs::rename(&staged, store).with_context(|| display_path(store))?;
    sync_parent(store)?;
    Ok((charter, entries))
}

/// What to do about a backup that cannot be opened.
const UNREADABLE_REMEDY: &str = "; use another backup, or move the node's store and fence aside and start with an empty store, which peers will \
     refill";

/// Opens a copied store, has it checked and gives it its order. Says how many entries it holds.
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

/// Refuses the store of another federation or node.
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

/// Refuses a backup that says that it is of another node.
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

/// The store in a backup, in a copy of a node's directory, or the directory itself.
fn find_store(from: &Path) -> anyhow::Result<PathBuf> {
    for store in [from.to_owned(), from.join(BACKUP_STORE)] {
        if store.join("FORMAT").try_exists().with_context(|| display_path(&store))? {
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
