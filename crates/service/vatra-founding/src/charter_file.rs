//! Access to the charter file in a node directory.
//!
//! Commands write this file only while the node is stopped. A running node takes updates through its API, and keeps the
//! file up to date if it can.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use vatra_config::{ConfigFile, NotAdmitted, read_charter};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{CHARTER_BYTES_MAX, Charter};

use super::{lock_files, replace_file};

/// Reads the current charter of the node in `dir`.
pub fn current_charter(dir: &Path) -> anyhow::Result<Charter> {
    Ok(read_charter(&charter_path_and_certificate(dir)?.0)?)
}

/// Merges `charter` into the charter file of the stopped node in `dir`. Returns `false` if it adds nothing new.
///
/// # Errors
///
/// Fails if `charter` does not admit the node, belongs to another federation, or has diverged from the node's charter.
pub fn install_charter(dir: &Path, charter: &Charter) -> anyhow::Result<bool> {
    let certificate = charter_path_and_certificate(dir)?.1;
    NotAdmitted::check(charter, &certificate)
        .map_err(|error| anyhow::anyhow!("{error}; {}", error.remedy()))?;
    write_charter(dir, charter)
}

/// Like `install_charter`, but does not require `charter` to admit the node.
pub fn write_charter(dir: &Path, charter: &Charter) -> anyhow::Result<bool> {
    let _lock = lock_files(dir)?;
    let (path, _) = charter_path_and_certificate(dir)?;
    let mut newer = charter.clone();

    // A node that has never run has no store, so its charter can be overwritten with a corrected one.
    let has_run = ConfigFile::read(dir)?.store(dir)?.path.exists();
    if has_run && fs::exists(&path).with_context(|| path.display().to_string())? {
        let installed = read_charter(&path)?;
        anyhow::ensure!(
            installed.founding_hash() == charter.founding_hash(),
            "this charter belongs to another federation ({:?}) than the node ({:?}). If the federation was \
                 founded again and nothing has been published yet, stop the node, delete store and fence in {}, and \
                 run this command again",
            charter.current().federation,
            installed.current().federation,
            dir.display()
        );

        let merged = installed.merged(&charter.encode())?;
        if let Some(epoch) = merged.diverged {
            anyhow::bail!(
                "epoch {epoch} of this charter conflicts with the node's charter: the federation is split. \
                     Agree by telephone which charter to keep, and draft the next epoch from it with `vatra charter \
                     new`; that epoch supersedes both. If the federation was only just founded and nothing has been \
                     published yet, you can instead stop the node, delete store and fence in {}, and run this \
                     command again",
                dir.display()
            );
        }

        let Some(merged) = merged.charter else {
            return Ok(false);
        };
        newer = merged;
    }

    replace_file(&path, &encode_within_limit(&newer)?)
        .with_context(|| path.display().to_string())?;
    Ok(true)
}

/// Encodes `charter`, or fails if nodes would reject it for its size.
pub(crate) fn encode_within_limit(charter: &Charter) -> anyhow::Result<Vec<u8>> {
    let bytes = charter.encode();
    anyhow::ensure!(
        bytes.len() <= CHARTER_BYTES_MAX,
        "the charter would have {} bytes, but the maximum is {CHARTER_BYTES_MAX}; keep fewer logs with --keep LOG:none",
        bytes.len()
    );
    Ok(bytes)
}

fn charter_path_and_certificate(dir: &Path) -> anyhow::Result<(PathBuf, SignedCertificate)> {
    let identity = ConfigFile::read(dir)?.identity()?;
    Ok((dir.join(identity.charter_file), identity.certificate))
}
