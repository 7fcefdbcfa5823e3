//! The sealing keys of a node: files in its directory `sealing/`, and credentials that systemd has decrypted for it.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, ensure};
use vatra_seal::{SEALING_KEYS_MAX, SealingKeys};

use super::directory::create_private_dir;
use super::keys::{Key, KeyKind};

/// Name of the directory, and what the names of credentials and of a member's sealing key files begin with.
const SEALING: &str = "sealing";

/// All sealing keys of a node.
pub(super) fn load(dir: &Path) -> anyhow::Result<SealingKeys> {
    let mut keys = node_keys(dir)?;
    // systemd.exec(5), "Credentials".
    for path in env::var_os("CREDENTIALS_DIRECTORY").map(|dir| files_in(dir.as_ref())).transpose()?.unwrap_or_default()
    {
        keys.push(Key::load_credential(&path, KeyKind::Sealing)?);
    }
    let keys = SealingKeys::new(keys.iter().map(Key::seed));
    check_count(dir, keys.public().count())?;
    Ok(keys)
}

/// The sealing keys in a node's directory.
pub fn node_keys(dir: &Path) -> anyhow::Result<Vec<Key>> {
    keys_in(&dir.join(SEALING))
}

/// The sealing keys in any directory, such as that of a member's keys.
pub fn keys_in(dir: &Path) -> anyhow::Result<Vec<Key>> {
    files_in(dir)?.iter().map(|path| Ok(Key::load(path, KeyKind::Sealing)?)).collect()
}

/// Gives a node those of these keys that it lacks.
pub fn add(dir: &Path, keys: &[Key]) -> anyhow::Result<()> {
    for key in keys {
        let installed = node_keys(dir)?;
        if installed.iter().all(|installed| installed.public() != key.public()) {
            check_count(dir, installed.len() + 1)?;
            create_private_dir(&dir.join(SEALING))?;
            key.write(&dir.join(SEALING).join(file_name(key)), KeyKind::Sealing)?;
        }
    }
    Ok(())
}

/// A name for the file of a sealing key.
#[must_use]
pub fn file_name(key: &Key) -> String {
    format!("{SEALING}-{}.key", hex::encode(&key.public()[..8]))
}

fn check_count(dir: &Path, count: usize) -> anyhow::Result<()> {
    ensure!(
        count <= SEALING_KEYS_MAX,
        "a node can have at most {SEALING_KEYS_MAX} sealing keys; delete the oldest key in {} (records sealed \
             to it become unreadable)",
        dir.join(SEALING).display()
    );
    Ok(())
}

fn files_in(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let items: Vec<_> = match fs::read_dir(dir).and_then(Iterator::collect) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        items => items.with_context(|| dir.display().to_string())?,
    };
    let keys = items.iter().filter(|item| {
        item.file_name().to_str().is_some_and(|name| name.starts_with(SEALING) && name.ends_with(".key"))
    });
    Ok(keys.map(fs::DirEntry::path).collect())
}
