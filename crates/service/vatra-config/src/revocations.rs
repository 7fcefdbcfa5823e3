//! The revocations that a node directory holds outside the ledger (docs/design/access.md).
//!
//! Only the running node writes its ledger. A restore, or a removal that the node cannot make itself, therefore records
//! its revocations in a file of their own. The node merges that file into its ledger at every start and reload.

use std::io;
use std::path::Path;

use anyhow::Context;
use vatra_protocol::WallMs;
pub use vatra_site::Revocations;
use vatra_site::Site;

use super::layout::REVOCATIONS_FILE;
use crate::ledger_file;
use crate::state_file::StateFile;

impl StateFile for Revocations {
    const BYTES_MAX: usize = 4 << 20;

    fn parse(bytes: &[u8]) -> Option<Revocations> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Returns all revocations that are saved in the node directory `dir`.
///
/// # Errors
/// Fails if the revocations file or the ledger is unreadable.
pub fn saved(dir: &Path) -> anyhow::Result<Revocations> {
    let mut revoked = read(dir)?;
    if let Some(ledger) = ledger_file::content(dir)? {
        revoked.include(&ledger.revocations());
    }

    Ok(revoked)
}

/// Adds `revoked` to the revocations file in `dir`. The caller must hold [`lock_files`](super::directory::lock_files).
///
/// # Errors
/// Fails if the file is corrupt, or cannot be read or written.
pub fn record(dir: &Path, revoked: &Revocations, now: WallMs) -> anyhow::Result<()> {
    let mut recorded = read(dir)?;
    if !recorded.merge_at(revoked, now) {
        return Ok(());
    }

    let path = dir.join(REVOCATIONS_FILE);
    Revocations::replace(&path, &serde_json::to_vec(&recorded)?)
        .with_context(|| path.display().to_string())
}

/// Merges the revocations file in `dir` into the site's state.
pub async fn apply(dir: &Path, site: &Site) -> anyhow::Result<()> {
    let dir = dir.to_owned();
    let recorded = tokio::task::spawn_blocking(move || read(&dir)).await??;

    // The file is kept, so these revocations are durable even if the ledger cannot be saved.
    site.revoke_recorded(&recorded).await;
    Ok(())
}

fn read(dir: &Path) -> anyhow::Result<Revocations> {
    let path = dir.join(REVOCATIONS_FILE);
    match Revocations::read(&path) {
        Ok(recorded) => Ok(recorded.unwrap_or_default()),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => anyhow::bail!(
            "{} is corrupt; delete it, and remove again the tokens that were removed while the node was stopped",
            path.display()
        ),
        Err(error) => Err(error).with_context(|| path.display().to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_accumulates_revocations_and_reports_corruption() {
        let dir = tempfile::tempdir().unwrap();
        for sha256 in ["aa", "bb"] {
            let revoked = Revocations::of_token(sha256.to_owned(), WallMs(1_700_000_000_123));
            record(dir.path(), &revoked, WallMs(1_700_000_000_123)).unwrap();
        }
        assert_eq!(saved(dir.path()).unwrap().tokens.len(), 2);

        std::fs::write(dir.path().join(REVOCATIONS_FILE), "{").unwrap();
        let error = saved(dir.path()).unwrap_err().to_string();
        assert!(error.contains("revocations.json is corrupt"), "{error}");
    }
}
