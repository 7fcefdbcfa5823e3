//! What a member has signed: of one epoch it signs one draft alone. Two that both had enough signatures would split the
//! federation.

use std::io;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use vatra_model::charter::SignedEpoch;
use vatra_node::config::read_file;

use super::replace_file;

/// The notes, beside the root key.
const SIGNED_FILE: &str = "signed.toml";
const SIGNED_BYTES_MAX: usize = 1024 * 1024;

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Signed {
    #[serde(default)]
    epoch: Vec<Note>,
}

/// One epoch, by what it follows and what it says.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Note {
    federation: String,
    number: u64,
    previous: String,
    hash: String,
}

/// Notes that a member signs an epoch; refused if it has signed another one in the same place, unless that is forced.
pub(crate) fn note_signature(member: &Path, epoch: &SignedEpoch, is_forced: bool) -> anyhow::Result<()> {
    let path = member.join(SIGNED_FILE);
    let named = || path.display().to_string();
    let mut signed = match read_file(&path, SIGNED_BYTES_MAX) {
        Ok(bytes) => toml::from_str(&String::from_utf8(bytes).with_context(named)?).with_context(named)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Signed::default(),
        Err(error) => return Err(error).with_context(named),
    };
    let what = epoch.epoch();
    let note = Note {
        federation: what.federation.clone(),
        number: what.epoch,
        previous: hex::encode(what.previous),
        hash: hex::encode(epoch.hash()),
    };
    if signed.epoch.contains(&note) {
        return Ok(());
    }
    // A federation has one first epoch; what follows another epoch has its name from there.
    let is_rival = |known: &Note| {
        let is_first = what.epoch == 1 && known.federation == note.federation;
        known.number == note.number && known.previous == note.previous && (is_first || what.epoch > 1)
    };
    anyhow::ensure!(
        is_forced || !signed.epoch.iter().any(is_rival),
        "this member has signed another draft of epoch {} already (hash {}..); if both get enough signatures, the \
         federation is split. Sign that one; or, once everybody has given it up, sign this one with --force",
        what.epoch,
        signed.epoch.iter().find(|known| is_rival(known)).map_or("", |known| &known.hash[..8.min(known.hash.len())])
    );
    signed.epoch.push(note);
    let text = toml::to_string(&signed).context("notes are always TOML")?;
    let head = "# Epochs of charters that this member has signed: `vatra charter sign` signs no second draft of one.\n";
    replace_file(&path, format!("{head}{text}").as_bytes()).with_context(named)
}
