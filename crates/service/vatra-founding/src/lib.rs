//! Offline federation setup: member keys, charters and labs, stored as files.
//!
//! This module never contacts a running node. Secret keys are written to new files with mode 0600. Join requests and
//! drafts are text, so that operators can review them before trusting them.

pub mod charter_changes;
mod charter_draft;
mod charter_file;
mod charter_heads;
mod draft_sections;
mod federation_binding;
mod lab;
mod member;
pub mod node_register;
pub mod passphrase;
mod signing_log;
pub mod signing_request;

use std::path::Path;

use vatra_config::directory::{create_private_dir, ensure_absent, lock_files};
use vatra_config::keys::write_new;
use vatra_config::privileges::as_owner;
use vatra_store::replace_file;

pub use self::charter_draft::{CharterDraft, decode_changes, is_draft};
pub use self::charter_file::{current_charter, install_charter, write_charter};
pub use self::federation_binding::{FederationBinding, NEW_KEYS_ADVICE};
pub use self::lab::{LabPlan, NodeLocation, Topology};
pub use self::member::is_request;
pub use self::member::{MemberKeys, PublicMember, fingerprint_of};
pub use self::signing_log::record_signature;

/// Writes a new, world-readable file at a path that the operator named. Fails if the file exists.
pub fn write_public(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    as_owner(path, || write_new(path, bytes, 0o644))
}

/// Reads a file that the operator named. Fails if it is larger than `bytes_max` bytes.
fn read_named(path: &Path, bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    as_owner(path, || vatra_config::read_file(path, bytes_max))
}

/// Like [`read_named`], for a text file.
fn read_named_text(path: &Path, bytes_max: usize) -> anyhow::Result<String> {
    as_owner(path, || vatra_config::read_text_file(path, bytes_max))
}

#[cfg(test)]
mod tests;
