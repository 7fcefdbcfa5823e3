//! Restoration and verification of a backup archive.
//!
//! The archive is extracted and checked in a temporary directory before the node is touched. The store is then
//! rebuilt. Of the other files, only missing ones are installed, because the node's own are at least as new.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use vatra_config::backup_keys::BackupIdentities;
use vatra_config::directory::lock_files;
use vatra_config::keys::{Key, KeyKind};
use vatra_config::layout::{
    self, CONFIG_FILE, KEY_FILE, Locations, Policy, RESTORE_STAGING_DIR, STORE_DIR,
};
use vatra_config::privileges::as_owner;
use vatra_config::retired_keys::local_secrets;
use vatra_config::{
    ConfigFile, NodeConfig, TokensFile, ledger_file, read_charter, read_file, revocations, sealing,
};
use vatra_protocol::{NodeKey, WallMs};
use vatra_seal::SEALING_KEYS_MAX;
use vatra_store::{StoreLock, create_private_dir, replace_file};

use super::archive::{self, Manifest, is_inside};
use super::latest::{LatestBackup, record_backup};
use super::{Restoration, check_backup, without_copy_path};
use crate::maintenance::files::Location::Configured;
use crate::maintenance::files::{copy_store, display_path, remove_dir, sync, sync_parent};
use crate::maintenance::fsck;
use crate::maintenance::rebuild::{Reading, StagedStore};
use crate::startup::fence_path;

/// Maximum size of an age identity file, in bytes.
const IDENTITY_BYTES_MAX: usize = 64 * 1024;

/// An archive to restore or verify.
#[derive(Clone, Copy, Debug)]
pub struct BackupArchive<'a> {
    /// Path of the archive.
    pub file: &'a Path,
    /// The member's root key. This or `identity` is needed if the node directory has no node key.
    pub root: Option<&'a Key>,
    /// File with an age identity for one of the backup's recipients.
    pub identity: Option<&'a Path>,
}

/// The temporary directory, which is deleted on drop because it contains keys and records.
struct Staging {
    files: PathBuf,
    _lock: File,
    _parents: CreatedDirs,
}

impl Staging {
    /// Locks the directory, and removes what an interrupted command has left in it.
    fn new(dir: &Path) -> anyhow::Result<Staging> {
        let _parents = CreatedDirs::up_to(dir)?;
        let path = dir.join(RESTORE_STAGING_DIR);
        create_private_dir(&path).with_context(|| display_path(&path))?;
        let _lock = lock_files(&path)?;
        let files = path.join("node");
        remove_dir(&files)?;

        Ok(Staging {
            files,
            _lock,
            _parents,
        })
    }
}

/// The directories that this command has created, outermost first. Those that are still empty are deleted on drop.
struct CreatedDirs(Vec<PathBuf>);

impl CreatedDirs {
    /// Creates `dir` and its parents, as far as they are missing.
    fn up_to(dir: &Path) -> anyhow::Result<CreatedDirs> {
        let mut created = CreatedDirs(Vec::new());
        let mut path = PathBuf::new();
        for component in dir.components() {
            path.push(component);
            if !exists(&path)? {
                create_private_dir(&path).with_context(|| display_path(&path))?;
                created.0.push(path.clone());
            }
        }

        Ok(created)
    }
}

impl Drop for CreatedDirs {
    fn drop(&mut self) {
        for dir in self.0.iter().rev() {
            // This fails once a restore has installed a file.
            let _ = fs::remove_dir(dir);
        }
    }
}

/// Deletes what an interrupted restore or verification has left, unless another one is in progress.
pub(super) fn remove_staging(config: &NodeConfig) {
    if config.dir.join(RESTORE_STAGING_DIR).exists() {
        drop(Staging::new(&config.dir));
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next start or backup removes any remainder.
        if let Some(dir) = self.files.parent() {
            let _ = fs::remove_dir_all(dir);
        }
    }
}

/// A verified archive of the node, laid out as a node directory.
struct Extracted {
    manifest: Manifest,
    /// The archived configuration, with all paths in the staging directory.
    config: NodeConfig,
    entries: u64,
    _staging: Staging,
}

/// Checks that a backup restores: decrypts it, verifies its signature, loads its configuration and keys, and checks
/// every row of its store like [`fsck`]. Returns the manifest and the number of entries.
///
/// `dir` needs free space for the content. The node may be running, and is not changed.
///
/// # Errors
/// Fails if the backup cannot be decrypted, is corrupt, or belongs to another node than the one in `dir`.
pub fn verify_backup(
    dir: &Path,
    backup: BackupArchive<'_>,
    progress: impl FnMut(u64, u64),
) -> anyhow::Result<(Manifest, u64)> {
    let extracted = extract(dir, backup)?;
    let outcome = fsck(&extracted.config, progress)?;
    ensure!(
        outcome.is_clean(),
        "the store in the backup is corrupt ({} findings); run `vatra fsck` on the node",
        outcome.report.findings_count + outcome.global_findings.len() as u64
    );

    Ok((extracted.manifest, extracted.entries))
}

/// Restores the stopped node in `dir` from an archive. `dir` may be missing or empty.
///
/// # Errors
/// Fails without changing the node if it is running, or if the backup cannot be decrypted, is corrupt or belongs to
/// another node. After an I/O error during the installation, the command can be repeated.
pub fn restore_archive(
    dir: &Path,
    backup: BackupArchive<'_>,
    now: WallMs,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<Restoration> {
    let current = if exists(&dir.join(CONFIG_FILE))? {
        Some(ConfigFile::read(dir)?)
    } else {
        None
    };

    let lock = || StoreLock::acquire(&dir.join(STORE_DIR)).context("stop the node first");
    let _store_lock = if current.is_some() { lock()? } else { None };
    let Extracted {
        manifest,
        config: archived,
        _staging,
        ..
    } = extract(dir, backup)?;

    let _lock = lock_files(dir)?;
    ledger_file::content(dir).context("failed to restore the backup (the node is unchanged)")?;

    let is_new = current.is_none();
    let file = match current {
        Some(file) => file,
        None => ConfigFile::read(&archived.dir)?,
    };
    let identity = file.identity()?;
    let store = file.store(dir)?;
    if is_new {
        let is_contained = [&*identity.key_file, &identity.charter_file]
            .into_iter()
            .all(is_inside);
        // The node could have chosen these paths, and root must not follow them.
        ensure!(
            is_contained || !rustix::process::geteuid().is_root(),
            "the configuration in the backup has paths outside the node directory; give {} to the node's user first",
            dir.display()
        );
    }
    let _new_store_lock = if is_new { lock()? } else { None };

    // The backup stands in for a configuration whose files are missing.
    let config = NodeConfig::load_unadmitted(dir).unwrap_or_else(|_| NodeConfig {
        dir: dir.to_owned(),
        store: store.clone(),
        ..archived.clone()
    });
    let built = StagedStore::build(
        &config,
        Reading::Engine,
        Some(&archived.store.path),
        now,
        progress,
    )
    .context("failed to restore the backup (the node is unchanged)")?;

    // The node's own ledger is newer than the backup's, but may have been lost and started again.
    revocations::saved(&archived.dir)
        .and_then(|revoked| revocations::record(dir, &revoked, now))
        .context("failed to restore the token revocations")?;
    ledger_file::restore(dir, &archived.dir, now).context("failed to restore the site's state")?;
    let mut installed = install_missing(dir, &file, &archived.dir, &manifest, is_new)?;

    let missing_keys = missing_sealing_keys(dir, &file, &archived.dir)?;
    let key_names = missing_keys.iter().map(sealing::file_name);
    let mut omitted_keys = Vec::new();
    if sealing::is_read_only(dir) {
        omitted_keys.extend(key_names);
    } else {
        sealing::add(dir, &missing_keys)?;
        installed.extend(key_names);
    }

    if crate::audit::restore(dir, &archived.dir, now).context("failed to restore the audit log")? {
        installed.push("audit log".to_owned());
    }
    // Without a record, nothing would report that backups have not resumed on a new machine.
    if LatestBackup::load(dir).is_none() {
        record_backup(dir, &manifest)?;
    }

    super::forget_desk_state(dir)?;
    let rebuilt = built.install(now)?;
    let omitted_tokens = omitted_tokens(dir, &file, &archived)?;
    Ok(Restoration {
        store: store.path,
        rebuilt,
        manifest: Some(manifest),
        installed,
        omitted_tokens,
        omitted_keys,
        is_new,
    })
}

/// Moves the files that the node in `dir` lacks out of the extracted backup in `archived`, as far as their policies
/// allow. Returns their names.
fn install_missing(
    dir: &Path,
    config: &ConfigFile,
    archived: &Path,
    manifest: &Manifest,
    is_new: bool,
) -> anyhow::Result<Vec<String>> {
    let identity = config.identity()?;
    let locations = Locations {
        dir,
        key: dir.join(&identity.key_file),
        charter: dir.join(&identity.charter_file),
        store: dir.join(STORE_DIR),
    };
    let has_same_key = identity.certificate.certificate().key == manifest.node;
    let has_run = exists(&fence_path(dir))?;

    let mut installed = Vec::new();
    let mut install = |name: &Path, to: PathBuf| {
        let from = archived.join(name);
        if exists(&from)? && !exists(&to)? {
            move_path(&from, &to)?;
            installed.push(display_path(name));
        }
        anyhow::Ok(())
    };

    for &(name, policy) in layout::FILES {
        let is_wanted = match policy {
            Policy::IfMissing => true,
            Policy::IfSameKey => has_same_key,
            Policy::IfNeverRun => !has_run,
            Policy::IfNewNode | Policy::Merged | Policy::Excluded => false,
        };
        if is_wanted {
            install(name.as_ref(), locations.path_of(name))?;
        }
    }
    for name in config.referenced_files().filter(|name| is_inside(name)) {
        install(name, dir.join(name))?;
    }
    for &(name, policy) in layout::FILES {
        if is_new && policy == Policy::IfNewNode {
            install(name.as_ref(), locations.path_of(name))?;
        }
    }
    Ok(installed)
}

/// Returns the backup's sealing keys that the node lacks and has room for, unless it is relay-only.
fn missing_sealing_keys(
    dir: &Path,
    config: &ConfigFile,
    archived: &Path,
) -> anyhow::Result<Vec<Key>> {
    if config.identity()?.certificate.certificate().is_relay {
        return Ok(Vec::new());
    }

    let own_keys = sealing::node_keys(dir)?;
    let mut missing = sealing::node_keys(archived)?;
    missing.retain(|key| own_keys.iter().all(|own| own.public() != key.public()));
    missing.truncate(SEALING_KEYS_MAX.saturating_sub(own_keys.len()));
    Ok(missing)
}

/// Returns the names of the tokens that the backup has and the node in `dir` does not.
fn omitted_tokens(
    dir: &Path,
    config: &ConfigFile,
    archived: &NodeConfig,
) -> anyhow::Result<Vec<String>> {
    let mut tokens = config.tokens()?;
    TokensFile::read(&config.tokens_file(dir)?)?.add_to(&mut tokens)?;

    let mut omitted = Vec::new();
    for old in &archived.api.tokens {
        if tokens.iter().all(|token| token.sha256 != old.sha256) {
            omitted.push(old.name.clone());
        }
    }
    Ok(omitted)
}

fn extract(dir: &Path, backup: BackupArchive<'_>) -> anyhow::Result<Extracted> {
    let BackupArchive {
        file: from,
        root: root_key,
        identity,
    } = backup;
    let (mut identities, own_keys) = own_identities(dir)?;
    if let Some(key) = root_key {
        identities.add_root(key);
    }
    if let Some(path) = identity {
        let bytes = as_owner(path, || read_file(path, IDENTITY_BYTES_MAX))
            .with_context(|| display_path(path))?;
        identities
            .add_file(&bytes)
            .with_context(|| display_path(path))?;
    }

    ensure!(
        !identities.is_empty(),
        "{} has no node key with which to decrypt the backup; pass the member's key directory with --member, or the \
         identity of one of the backup's recipients with --identity",
        dir.display()
    );

    let file = as_owner(from, || File::open(from)).with_context(|| display_path(from))?;
    let staging = Staging::new(dir)?;
    let root = staging.files.clone();
    let place = |name: &Path| root.join(name);
    let check = || {
        let Some(manifest) = archive::extract(file, &identities, place)? else {
            ensure!(
                root_key.is_none(),
                "it is not encrypted to the root key in --member; pass the keys that the member had at the time of the \
                 backup, or one of its other recipients with --identity, or copy the node's key to --dir as {KEY_FILE}"
            );
            bail!(
                "it is not encrypted to this node's key; if it is a backup of this node, pass the member's key directory \
                 with --member, or one of its recipients with --identity; to add a node, use `vatra node init`"
            );
        };

        ensure!(
            own_keys.is_empty() || own_keys.contains(&manifest.node),
            "it belongs to node {} of {}, which has a different key; to add a node, use `vatra node init`",
            manifest.name.escape_debug(),
            manifest.member
        );

        let config = NodeConfig::load_archived(&root)?;
        ensure!(
            config.certificate.certificate().key == manifest.node,
            "it is not signed by the node that it contains"
        );

        config.charter.admit_log(&config.certificate)?;
        if let Some(charter) = charter_path(dir).filter(|path| path.exists()) {
            let is_same = read_charter(&charter)?.founding_hash() == config.charter.founding_hash();
            ensure!(is_same, "it belongs to another federation");
        }

        if let Err(reason) = ledger_file::read(&root) {
            bail!(
                "its site state is unreadable: {reason}; use the release that made it, or another backup"
            );
        }

        let entries = check_backup(&config, &config.store.path)?;
        Ok((manifest, config, entries))
    };

    match check() {
        Ok((manifest, config, entries)) => Ok(Extracted {
            manifest,
            config,
            entries,
            _staging: staging,
        }),
        Err(error) => {
            let message = format!(
                "cannot use the backup {} (the node is unchanged)",
                from.display()
            );
            Err(without_copy_path(&error, &root).context(message))
        }
    }
}

/// Returns the identities and keys of the node in `dir`, as far as its files exist.
fn own_identities(dir: &Path) -> anyhow::Result<(BackupIdentities, Vec<NodeKey>)> {
    let mut keys = Vec::new();
    let mut key_file = dir.join(KEY_FILE);
    if exists(&dir.join(CONFIG_FILE))? {
        let identity = ConfigFile::read(dir)?.identity()?;
        keys.push(identity.certificate.certificate().key);
        key_file = dir.join(identity.key_file);
    }
    if !exists(&key_file)? {
        return Ok((BackupIdentities::default(), keys));
    }

    let key = Key::load(&key_file, KeyKind::Node)?;
    keys.extend(local_secrets(dir, &key).into_iter().map(|(key, _)| key));
    Ok((BackupIdentities::of_node(dir, &key), keys))
}

fn charter_path(dir: &Path) -> Option<PathBuf> {
    Some(dir.join(ConfigFile::read(dir).ok()?.identity().ok()?.charter_file))
}

/// Moves a file or directory durably, copying it if `to` is on another file system.
fn move_path(from: &Path, to: &Path) -> anyhow::Result<()> {
    to.parent()
        .map_or(Ok(()), create_private_dir)
        .with_context(|| display_path(to))?;

    match fs::rename(from, to) {
        Err(error) if error.kind() == std::io::ErrorKind::CrossesDevices && from.is_dir() => {
            copy_store(Configured(from), Configured(to))?;
        }
        Err(error) if error.kind() == std::io::ErrorKind::CrossesDevices => {
            replace_file(to, &fs::read(from)?).with_context(|| display_path(to))?;
        }
        moved => moved.with_context(|| display_path(to))?,
    }

    sync(to).and_then(|()| sync_parent(to))
}

fn exists(path: &Path) -> anyhow::Result<bool> {
    path.try_exists().with_context(|| display_path(path))
}
