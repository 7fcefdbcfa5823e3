//! The record of the one federation to which a member's keys belong.
//!
//! A node certificate names no federation, but a revocation does. A node that one federation has revoked would therefore
//! be admitted by any other that lists the same root key.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use vatra_config::privileges::as_owner;
use vatra_protocol::charter::{Charter, SignedEpoch};

use super::{read_named_text, replace_file};

const FILE: &str = "federation.toml";
const HEADER: &str = "# The federation to which these keys belong. Make new keys for any other.\n";
/// Maximum size of the file, in bytes.
const BYTES_MAX: usize = 4096;

/// What to do instead of using keys in a second federation.
pub const NEW_KEYS_ADVICE: &str = "Keys must be used in only one federation, because another would admit the nodes that \
    the first has revoked. For another one, make new keys with `vatra join request` and a new --member directory, and keep \
    the old sealing keys for your archives";

/// The federation that a key directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FederationBinding {
    /// Name of the federation, for messages.
    pub name: String,
    founding_hash: String,
    /// Whether the keys have signed a revocation or an amendment. Until then, a mistaken founding can be repeated.
    is_final: bool,
}

impl FederationBinding {
    /// Returns the binding to the federation of `charter`.
    #[must_use]
    pub fn to(charter: &Charter) -> FederationBinding {
        FederationBinding {
            name: charter.current().federation.clone(),
            founding_hash: hex::encode(charter.founding_hash()),
            is_final: false,
        }
    }

    /// Returns the binding to the federation that the first `epoch` founds.
    #[must_use]
    pub fn to_first_epoch(epoch: &SignedEpoch) -> FederationBinding {
        FederationBinding {
            name: epoch.epoch().federation.clone(),
            founding_hash: hex::encode(epoch.hash()),
            is_final: false,
        }
    }

    /// Returns this binding in the form that no later founding can replace.
    #[must_use]
    pub fn into_final(self) -> FederationBinding {
        FederationBinding {
            is_final: true,
            ..self
        }
    }

    /// Reads the binding in the key directory `keys`. There is none until the keys are first used with a charter.
    ///
    /// # Errors
    /// Fails if the file exists, but cannot be read.
    pub fn read(keys: &Path) -> anyhow::Result<Option<FederationBinding>> {
        let path = path_in(keys);
        let read = || {
            if !as_owner(&path, || anyhow::Ok(path.try_exists()?))? {
                return Ok(None);
            }
            anyhow::Ok(Some(toml::from_str(&read_named_text(&path, BYTES_MAX)?)?))
        };

        read().with_context(|| {
            format!(
                "{}: restore this file from a copy of the keys",
                path.display()
            )
        })
    }

    /// Checks that the keys in `keys` belong to this federation, or to none yet.
    ///
    /// # Errors
    /// Fails if they belong to another, or if the binding cannot be read.
    pub fn check(&self, keys: &Path) -> anyhow::Result<()> {
        match self.other_in(keys)? {
            Some(other) => Err(other.refusal(keys, &format!("delete {}", path_in(keys).display()))),
            None => Ok(()),
        }
    }

    /// Like [`FederationBinding::check`], for a founding. If that `is_forced`, it may replace an earlier one whose
    /// binding is not final.
    ///
    /// # Errors
    /// Fails if the keys belong to another federation that this one may not replace.
    pub fn check_founding(&self, keys: &Path, is_forced: bool) -> anyhow::Result<()> {
        let Some(known) = FederationBinding::read(keys)? else {
            return Ok(());
        };

        // The same name and founder give the same hash, but the new charter would lack the revocations of the old one.
        let is_repetition = known.founding_hash == self.founding_hash;
        if known.is_final || !(is_repetition || is_forced) {
            return Err(known.refusal(keys, "use --force"));
        }
        Ok(())
    }

    /// Writes this binding to `keys`, once it has been checked. A final binding is never replaced.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written, as on a read-only medium.
    pub fn record(&self, keys: &Path) -> anyhow::Result<()> {
        if FederationBinding::read(keys)?.is_some_and(|known| known.is_final || known == *self) {
            return Ok(());
        }

        let path = path_in(keys);
        let text = [HEADER, &toml::to_string(self)?].concat();
        as_owner(&path, || {
            replace_file(&path, text.as_bytes()).with_context(|| path.display().to_string())
        })
    }

    /// Returns the binding in `keys` if it names another federation.
    fn other_in(&self, keys: &Path) -> anyhow::Result<Option<FederationBinding>> {
        let known = FederationBinding::read(keys)?;
        Ok(known.filter(|known| known.founding_hash != self.founding_hash))
    }

    /// Builds the error for keys that have this binding. `undo` is the way to abandon a mistaken founding.
    fn refusal(&self, keys: &Path, undo: &str) -> anyhow::Error {
        let hash = self.founding_hash.get(..8).unwrap_or_default();
        let mut message = format!(
            "the keys in {} belong to another federation ({:?}, founding hash {hash}). {NEW_KEYS_ADVICE}",
            keys.display(),
            self.name
        );
        if !self.is_final {
            message.push_str(&format!(
                ". Only if that founding was a mistake, and never a trial in real use, {undo}"
            ));
        }

        anyhow::Error::msg(message)
    }
}

fn path_in(keys: &Path) -> PathBuf {
    keys.join(FILE)
}
