//! The file in the node directory that holds the node's ledger of the site's state (docs/design/sites.md).
//!
//! Like the fence, it is outside the store, so that restoring the store does not roll it back. Its content is a SHA-256
//! checksum followed by the ledger, or one of three markers until the node has first run.

use std::io;
use std::path::Path;

use anyhow::anyhow;
use vatra_protocol::{Sha256, WallMs};
use vatra_site::{LedgerContent, SavedLedger};
use vatra_store::replace_file;

use crate::layout::{FENCE_FILE, SITE_STATE_FILE, STORE_DIR};
use crate::read_file;

const BYTES_MAX: usize = 16 << 20;
const NEW_NODE: &[u8] = b"new node\n";
const NEW_SITE: &[u8] = b"new site\n";
const NEW_MEMBER: &[u8] = b"new member\n";

/// Records that the node in `dir` has never run, so that its first start is not mistaken for the loss of a disk.
pub(crate) fn mark_new_node(dir: &Path) -> io::Result<()> {
    replace_file(&dir.join(SITE_STATE_FILE), NEW_NODE)
}

/// Records that the site of the node in `dir` has never run, and so has lost nothing. Returns `false`, and changes
/// nothing, unless the directory is as empty as a new volume.
///
/// # Errors
///
/// Fails if the node directory is not accessible.
pub fn mark_new_site(dir: &Path) -> io::Result<bool> {
    for name in [SITE_STATE_FILE, FENCE_FILE, STORE_DIR] {
        if dir.join(name).try_exists()? {
            return Ok(false);
        }
    }

    replace_file(&dir.join(SITE_STATE_FILE), NEW_SITE)?;
    Ok(true)
}

/// Records that the member of the new node in `dir` has never published an alert. The node then knows that no
/// client has seen a later state, and that its site has lost nothing.
///
/// # Errors
///
/// Fails if the node directory is not writable.
pub fn mark_new_member(dir: &Path) -> io::Result<()> {
    replace_file(&dir.join(SITE_STATE_FILE), NEW_MEMBER)
}

/// Reads the ledger. Without a fence, the file did not survive on this disk but was restored from a backup.
pub fn load(dir: &Path, has_fence: bool) -> SavedLedger {
    let file = match read_file(&dir.join(SITE_STATE_FILE), BYTES_MAX) {
        Ok(file) => file,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return SavedLedger::Unreadable(error.to_string());
        }
        Err(_) if has_fence => return SavedLedger::Missing,
        Err(_) => return SavedLedger::Lost,
    };

    match file
        .split_first_chunk::<32>()
        .filter(|(checksum, bytes)| Sha256::digest(bytes)[..] == checksum[..])
    {
        Some((_, bytes)) if has_fence => SavedLedger::Current(bytes.to_vec()),
        Some((_, bytes)) => SavedLedger::Restored(bytes.to_vec()),
        None if file == NEW_MEMBER => SavedLedger::NewMember,
        None if file == NEW_SITE => SavedLedger::NewSite,
        None if file == NEW_NODE => SavedLedger::NewNode,
        None => SavedLedger::Unreadable("its checksum does not match".to_owned()),
    }
}

/// Returns the content of the ledger in `dir`, `None` if the node has not saved one, or the reason why it is unreadable.
///
/// # Errors
///
/// Fails if the ledger is inaccessible, corrupt or of a later version.
pub fn read(dir: &Path) -> Result<Option<LedgerContent>, String> {
    match load(dir, true) {
        SavedLedger::Current(bytes) => match LedgerContent::decode(&bytes) {
            Ok(content) => Ok(Some(content)),
            Err(error) => Err(error.to_string()),
        },
        SavedLedger::Unreadable(reason) => Err(reason),
        _ => Ok(None),
    }
}

/// Like [`read`], for a command that must refuse an unreadable ledger.
///
/// # Errors
///
/// Fails like [`read`], with the remedy.
pub fn content(dir: &Path) -> anyhow::Result<Option<LedgerContent>> {
    read(dir).map_err(|reason| {
        let path = dir.join(SITE_STATE_FILE);
        anyhow!(
            "cannot read {}: {reason}; install the release that wrote it, or stop the node and move the file out of its directory",
            path.display()
        )
    })
}

/// Merges the ledger of the backup that is extracted in `archived` into that of the stopped node in `dir`.
///
/// The node's own ledger is newer, but need not be complete: a pod starts on its empty volume before anybody can restore it.
///
/// # Errors
///
/// Fails if either ledger is unreadable, or if the node directory is not writable.
pub fn restore(dir: &Path, archived: &Path, now: WallMs) -> anyhow::Result<()> {
    let Some(backup) = content(archived)? else {
        return Ok(());
    };

    let mut own = match content(dir)? {
        Some(own) => own,
        // The backup lacks whatever was revoked after it, so the loss must still be reported.
        None if is_missing(dir)? => LedgerContent::after_loss(now),
        None if dir.join(FENCE_FILE).try_exists()? => LedgerContent::default(),
        // On a disk where the node has not run, the backup's file is installed with the others.
        None => return Ok(()),
    };

    own.add_restored(backup);
    Ok(save(dir, &own.encode())?)
}

/// Reduces the ledger of a node that becomes a relay to the site's token revocations and quarantine rules.
pub fn keep_policy(dir: &Path) -> anyhow::Result<()> {
    match content(dir)? {
        Some(own) => Ok(save(dir, &own.into_policy().encode())?),
        // A marker would hide the loss from the next start.
        None if is_missing(dir)? => Ok(()),
        None => Ok(mark_new_node(dir)?),
    }
}

fn is_missing(dir: &Path) -> io::Result<bool> {
    let has_fence = dir.join(FENCE_FILE).try_exists()?;
    Ok(load(dir, has_fence) == SavedLedger::Missing)
}

/// Replaces the ledger in `dir` atomically with the encoded state `bytes`.
pub fn save(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    let content = [&Sha256::digest(bytes)[..], bytes].concat();
    replace_file(&dir.join(SITE_STATE_FILE), &content)
}
