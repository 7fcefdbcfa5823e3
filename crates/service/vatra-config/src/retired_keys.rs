//! The record of a node's earlier keys, which lets the node keep its sinks and backups across a routine key rotation.

use std::io;
use std::path::Path;

use vatra_protocol::{NodeKey, Sha256};
use vatra_seal::SettingsKey;

use super::keys::Key;
use crate::layout::RETIRED_KEYS_FILE;
use crate::state_file::StateFile;

/// Maximum number of keys in the file. A backup that was encrypted only to an older key cannot be restored.
const KEYS_MAX: usize = 16;

/// A key of this node, with the key that encrypts the sinks that it created while the node was relay-only.
pub struct OwnKey {
    /// The public key.
    pub key: NodeKey,
    /// The key for the settings of sinks.
    pub settings: SettingsKey,
}

/// Derives a secret that does not reveal the node key, so that it can be kept after the key has been deleted.
pub(crate) fn local_secret(key: &Key) -> [u8; 32] {
    Sha256::new()
        .chain_update("vatra local secret v1")
        .chain_update(key.seed())
        .finalize()
}

/// The lines of the file, newest first. They are parsed on use, so that an unreadable one is kept and spoils no other.
#[derive(Default)]
struct Lines(Vec<String>);

impl StateFile for Lines {
    const BYTES_MAX: usize = KEYS_MAX * 256;

    fn parse(bytes: &[u8]) -> Option<Lines> {
        let text = String::from_utf8_lossy(bytes);
        Some(Lines(text.lines().map(str::to_owned).collect()))
    }
}

/// Records that `key` is being replaced in a routine rotation.
pub fn add(dir: &Path, key: &Key) -> io::Result<()> {
    let path = dir.join(RETIRED_KEYS_FILE);
    let Lines(mut lines) = Lines::read(&path)?.unwrap_or_default();

    lines.insert(
        0,
        format!(
            "{} {}",
            hex::encode(key.public()),
            hex::encode(local_secret(key))
        ),
    );
    lines.truncate(KEYS_MAX);
    Lines::replace(&path, (lines.join("\n") + "\n").as_bytes())
}

/// Returns the node's `current` key, followed by its retired keys.
pub fn own_keys(dir: &Path, current: &Key) -> Vec<OwnKey> {
    let own = |(key, secret)| OwnKey {
        key,
        settings: SettingsKey::derive(&secret),
    };
    local_secrets(dir, current).into_iter().map(own).collect()
}

/// Like [`own_keys`], with the local secret of each key.
pub fn local_secrets(dir: &Path, current: &Key) -> Vec<(NodeKey, [u8; 32])> {
    let saved = Lines::read(&dir.join(RETIRED_KEYS_FILE)).unwrap_or_else(|error| {
        tracing::error!(%error, file = RETIRED_KEYS_FILE, "failed to read retired keys; sinks that they created are paused");
        None
    });
    let Lines(lines) = saved.unwrap_or_default();

    let parse = |line: &String| {
        let (key, secret) = line.split_once(' ')?;
        Some((
            key.parse().ok()?,
            hex::decode(secret).ok()?.try_into().ok()?,
        ))
    };
    [(NodeKey(current.public()), local_secret(current))]
        .into_iter()
        .chain(lines.iter().filter_map(parse))
        .collect()
}
