//! Loading of a node's sealing keys from its `sealing/` directory and from systemd credentials.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, ensure};
use vatra_seal::{SEALING_KEYS_MAX, SealingKeys};

use super::directory::create_private_dir;
use super::keys::{Key, KeyKind};
use crate::layout::SEALING_DIR;

/// Prefix of the names of sealing key files and of credentials.
const FILE_PREFIX: &str = "sealing";

/// Lists the sealing key files of a node, in its directory and among its systemd credentials.
pub(crate) fn files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = files_in(&dir.join(SEALING_DIR))?;

    // See systemd.exec(5), section "Credentials".
    if let Some(credentials) = env::var_os("CREDENTIALS_DIRECTORY") {
        files.extend(files_in(credentials.as_ref())?);
    }
    Ok(files)
}

/// Loads all sealing keys of a node. Fails if a relay has any.
pub(crate) fn load(dir: &Path, is_relay: bool) -> anyhow::Result<SealingKeys> {
    let mut keys = Vec::new();
    for path in files(dir)? {
        keys.push(Key::load(&path, KeyKind::Sealing)?);
    }

    ensure!(
        !is_relay || keys.is_empty(),
        "this node is a relay, but has sealing keys; delete them from {} and from the service's credentials",
        dir.join(SEALING_DIR).display()
    );

    let keys = SealingKeys::new(keys.iter().map(Key::seed));
    check_count(dir, keys.public().count())?;
    Ok(keys)
}

/// Loads the sealing keys stored in the node directory `dir`.
pub fn node_keys(dir: &Path) -> anyhow::Result<Vec<Key>> {
    keys_in(&dir.join(SEALING_DIR))
}

/// Loads every `sealing*.key` file in `dir`, which may be a member's key directory.
pub fn keys_in(dir: &Path) -> anyhow::Result<Vec<Key>> {
    files_in(dir)?
        .iter()
        .map(|path| Ok(Key::load(path, KeyKind::Sealing)?))
        .collect()
}

/// Installs `keys` in the node directory `dir`, skipping those that are already there.
pub fn add(dir: &Path, keys: &[Key]) -> anyhow::Result<()> {
    for key in keys {
        let installed = node_keys(dir)?;
        if installed
            .iter()
            .all(|installed| installed.public() != key.public())
        {
            check_count(dir, installed.len() + 1)?;
            create_private_dir(&dir.join(SEALING_DIR))?;
            key.write(
                &dir.join(SEALING_DIR).join(file_name(key)),
                KeyKind::Sealing,
            )?;
        }
    }

    Ok(())
}

/// Returns whether the sealing keys of the node in `dir` are in a read-only directory, as mounted ones are.
#[must_use]
pub fn is_read_only(dir: &Path) -> bool {
    crate::tokens::is_read_only(&dir.join(SEALING_DIR))
}

/// Returns the file name for a sealing key, derived from its public key.
#[must_use]
pub fn file_name(key: &Key) -> String {
    format!("{FILE_PREFIX}-{}.key", hex::encode(&key.public()[..8]))
}

fn check_count(dir: &Path, count: usize) -> anyhow::Result<()> {
    ensure!(
        count <= SEALING_KEYS_MAX,
        "a node can have at most {SEALING_KEYS_MAX} sealing keys; delete the oldest key in {} (records sealed \
             to it become unreadable)",
        dir.join(SEALING_DIR).display()
    );
    Ok(())
}

/// Lists the sealing key files in `dir`. A missing directory has none.
pub fn files_in(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let items: Vec<_> = match fs::read_dir(dir).and_then(Iterator::collect) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        items => items.with_context(|| dir.display().to_string())?,
    };
    let keys = items.iter().filter(|item| {
        item.file_name()
            .to_str()
            .is_some_and(|name| name.starts_with(FILE_PREFIX) && name.ends_with(".key"))
    });
    Ok(keys.map(fs::DirEntry::path).collect())
}
