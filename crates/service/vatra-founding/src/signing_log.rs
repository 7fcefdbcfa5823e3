//! Double-signing protection: a record of the charter epochs that a member has signed.
//!
//! A member must sign only one draft of each epoch. If two drafts both collected enough signatures, the federation
//! would split.

use std::io;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use vatra_config::privileges::as_owner;
use vatra_config::read_text_file;
use vatra_protocol::charter::SignedEpoch;

use super::replace_file;

/// Name of the signing log, which is stored next to the root key.
const SIGNED_FILE: &str = "signed.toml";
const SIGNED_BYTES_MAX: usize = 1024 * 1024;

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SigningLog {
    #[serde(default)]
    epoch: Vec<SigningRecord>,
}

/// Signed epoch, identified by its predecessor's hash and its own hash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SigningRecord {
    federation: String,
    number: u64,
    previous: String,
    hash: String,
}

/// Records in the key directory `member` that the member is signing `epoch`.
///
/// # Errors
///
/// Fails if the member has already signed a different draft with the same number and predecessor, unless `is_forced` is
/// set.
pub fn record_signature(member: &Path, epoch: &SignedEpoch, is_forced: bool) -> anyhow::Result<()> {
    let path = member.join(SIGNED_FILE);
    as_owner(&path, || append(&path, epoch, is_forced))
}

fn append(path: &Path, epoch: &SignedEpoch, is_forced: bool) -> anyhow::Result<()> {
    let file_name = || path.display().to_string();
    let mut signed = match read_text_file(path, SIGNED_BYTES_MAX) {
        Ok(text) => toml::from_str(&text).with_context(file_name)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => SigningLog::default(),
        Err(error) => return Err(error).with_context(file_name),
    };

    let draft = epoch.epoch();
    let record = SigningRecord {
        federation: draft.federation.clone(),
        number: draft.epoch,
        previous: hex::encode(draft.previous),
        hash: hex::encode(epoch.hash()),
    };
    if signed.epoch.contains(&record) {
        return Ok(());
    }

    // First epochs have no predecessor, so they conflict only if the federation name matches. Later epochs are tied to
    // their federation by the predecessor's hash.
    let conflicts = |earlier: &SigningRecord| {
        let is_first = draft.epoch == 1 && earlier.federation == record.federation;
        earlier.number == record.number
            && earlier.previous == record.previous
            && (is_first || draft.epoch > 1)
    };
    anyhow::ensure!(
        is_forced || !signed.epoch.iter().any(conflicts),
        "this member has already signed a different draft of epoch {} (hash {}..); if both drafts get enough \
             signatures, the federation will split. Use that draft or, once all members have abandoned it, sign this \
             one with --force",
        draft.epoch,
        signed
            .epoch
            .iter()
            .find(|earlier| conflicts(earlier))
            .map_or("", |earlier| &earlier.hash[..8.min(earlier.hash.len())])
    );

    signed.epoch.push(record);
    let text = toml::to_string(&signed).context("failed to serialise signing log as TOML")?;
    let header = "# Charter epochs that this member has signed. `vatra charter sign` uses this list to avoid signing two \
         drafts of one epoch.\n";
    replace_file(path, format!("{header}{text}").as_bytes()).with_context(file_name)
}
