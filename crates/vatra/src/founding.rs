//! Offline federation setup: member keys, charters and labs, stored as files.
//!
//! This module never contacts a running node. Secret keys are written to new files with mode 0600. Join requests and
//! drafts are text, so that operators can review them before trusting them.

pub(crate) mod charter_changes;
mod charter_draft;
mod charter_file;
mod lab;
mod member;
pub(crate) mod passphrase;
mod signing_log;

use vatra_store::replace_file;

pub(crate) use self::charter_changes::describe_revocation;
pub(crate) use self::charter_draft::{CharterDraft, is_draft};
pub(crate) use self::charter_file::{current_charter, install_charter, write_charter};
pub(crate) use self::lab::{LabPlan, Topology};
pub(crate) use self::member::is_request;
pub(crate) use self::member::{MemberKeys, PublicMember, fingerprint_of};
pub(crate) use self::signing_log::record_signature;
use vatra_node::config::directory::{create_private_dir, ensure_absent, lock_files};

#[cfg(test)]
mod tests;
