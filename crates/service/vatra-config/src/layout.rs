//! The files in a node directory, each with its backup and restore policy.
//!
//! Code that keeps a file in the node directory takes the name from here, so no file can be added without a policy.
//! `docs/operations/running.md` describes the files for operators.

use std::path::{Path, PathBuf};

/// Whether a backup contains a file, and when a restore installs it.
///
/// The policies that start with `If` never overwrite a file, because the node's own is at least as new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Not backed up, because the file is temporary, can be rebuilt, or describes this disk or process.
    Excluded,
    /// Installed whenever the node does not have it.
    IfMissing,
    /// Installed only if the node's certificate still names the key in the backup.
    IfSameKey,
    /// Installed only on a disk where the node has not run. Elsewhere, a missing file was deleted deliberately or never
    /// existed.
    IfNeverRun,
    /// Installed only in a directory that has no node. These files come last, so that an interrupted restore can be
    /// repeated.
    IfNewNode,
    /// Merged with the node's own content by the module that owns the file.
    Merged,
}

/// Declares a constant for each name, and lists it with its policy in [`FILES`].
macro_rules! node_files {
    ($($(#[$doc:meta])* $constant:ident = $name:literal, $policy:ident;)+) => {
        $($(#[$doc])* pub const $constant: &str = $name;)+

        /// Every file and subdirectory of a node directory, in the order in which a restore installs them.
        pub const FILES: &[(&str, Policy)] = &[$(($constant, Policy::$policy)),+];
    };
}

node_files! {
    /// The node's private key, unless `node.key_file` names another file.
    KEY_FILE = "node.key", IfSameKey;
    /// The charter, unless `node.charter_file` names another file.
    CHARTER_FILE = "charter.vatra", IfMissing;
    /// The public keys with which the member's root key opens the node's backups.
    BACKUP_RECIPIENT_FILE = "backup-recipient", IfMissing;
    /// Hashes of the API tokens that `vatra token` has created.
    TOKENS_FILE = "tokens.toml", IfNeverRun;
    /// The site's ledger: sinks, sources, subscriptions, claims and token revocations.
    SITE_STATE_FILE = "site-state", IfNeverRun;
    /// The tags of the sinks that the node has verified.
    ACCEPTED_SINKS_FILE = "accepted-sinks", IfNeverRun;
    /// The tokens that have delivered alarms to the site, and their refused notifications.
    ALARM_SENDERS_FILE = "alarm-senders.json", IfNeverRun;
    /// The open pages that no other node of the site may know of.
    OPEN_PAGES_FILE = "open-pages.json", IfNeverRun;
    /// The record of outages and of the delivery times of urgent alerts.
    OUTAGES_FILE = "outages.jsonl", IfNeverRun;
    /// The progress of each audit sink.
    AUDIT_CURSORS_DIR = "audit-cursors", IfNeverRun;
    /// The latest version timestamp that TAXII or a feed has served.
    SERVED_FILE = "served", IfNeverRun;
    /// The CAP sender of the alerts that the node has served under its own name.
    CAP_SENDER_FILE = "cap-sender.json", IfNeverRun;
    /// Secrets derived from the node's earlier keys. Each line has a public key and its local secret, in hexadecimal.
    RETIRED_KEYS_FILE = "retired-keys", IfNeverRun;
    /// Submissions that await review.
    INBOX_DIR = "store.inbox", IfMissing;
    /// The addresses of the nodes and services that the blocklists must not list.
    RESOLVED_HOSTS_FILE = "resolved-hosts.json", IfNeverRun;
    /// The operator's warninglists.
    WARNINGLISTS_DIR = "warninglists", IfNeverRun;
    /// The last valid version of each of them.
    ACCEPTED_WARNINGLISTS_DIR = "accepted-warninglists", IfNeverRun;
    /// The initial admin token, written once by `vatra node init`.
    ADMIN_TOKEN_FILE = "admin.token", IfNewNode;
    /// The configuration. Its presence marks the directory as a node, so it is installed last.
    CONFIG_FILE = "node.toml", IfNewNode;
    /// The member's private sealing keys.
    SEALING_DIR = "sealing", Merged;
    /// The revocations from restored backups, and those made while the node could not make them itself.
    REVOCATIONS_FILE = "revocations.json", Merged;
    /// The audit log.
    AUDIT_DIR = "audit", Merged;
    /// The database.
    STORE_DIR = "store", Merged;

    /// The search index.
    INDEX_DIR = "store.index", Excluded;
    /// What each source listed when this node last polled it.
    INVENTORIES_DIR = "inventories", Excluded;
    /// The start counter that detects an outdated store. It must outlive a restore.
    FENCE_FILE = "fence", Excluded;
    /// The erasures and the charter to apply to a restored store. `vatra-store` keeps this file next to the fence.
    ERASURES_FILE = "erasures", Excluded;
    /// What other nodes have last reported to store, and what this node stored when each member joined.
    DESK_FILE = "desk.json", Excluded;
    /// The time at which the node was last running, which dates a crash.
    ALIVE_FILE = "alive", Excluded;
    /// The time of the latest backup.
    LATEST_BACKUP_FILE = "latest-backup.json", Excluded;
    /// The token for health checks, reloads and backups. The node replaces it at every start.
    HELPER_TOKEN_FILE = "helper.token", Excluded;
    /// The open sessions and the last use of each token.
    ACCESS_FILE = "access.json", Excluded;
    /// The dates that TAXII clients have received as cursors. Without it, they receive their collections again.
    TAXII_CURSORS_FILE = "taxii-cursors.json", Excluded;
    /// The entry being processed. A file with the extension `aborted` records an abort of the process.
    CRASH_MARKER_FILE = "crash-marker", Excluded;
    /// The bundle being imported.
    BUNDLE_SPOOL_FILE = "bundle.spool", Excluded;
    /// The backup being restored or verified.
    RESTORE_STAGING_DIR = "backup.extracting", Excluded;
    /// A new node key that awaits its certificate.
    PENDING_KEY_FILE = "pending.key", Excluded;
    /// The signing request for that key.
    PENDING_REQUEST_FILE = "pending.request", Excluded;
}

/// The paths of a node's files, some of which `node.toml` can change. A backup always uses the default names.
pub struct Locations<'a> {
    /// The node directory.
    pub dir: &'a Path,
    /// The node's private key.
    pub key: PathBuf,
    /// The charter file.
    pub charter: PathBuf,
    /// The directory of the store.
    pub store: PathBuf,
}

impl Locations<'_> {
    /// Returns the path of the file that has `name` in a backup.
    pub fn path_of(&self, name: &str) -> PathBuf {
        match name {
            KEY_FILE => self.key.clone(),
            CHARTER_FILE => self.charter.clone(),
            STORE_DIR => self.store.clone(),
            _ => self.dir.join(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn node_names_its_files_only_through_layout() {
        let service = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let crates = ["vatra-config", "vatra-runtime", "vatra-node"];
        let mut pending = Vec::from(crates.map(|name| service.join(name).join("src")));
        while let Some(path) = pending.pop() {
            let name = path.file_name().unwrap().to_str().unwrap();
            if name.starts_with("test") {
                continue;
            }
            if path.is_dir() {
                pending.extend(
                    fs::read_dir(&path)
                        .unwrap()
                        .map(|item| item.unwrap().path()),
                );
                continue;
            }

            let source = fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
            assert!(
                !code.contains("dir.join(\""),
                "{} names a file that has no policy; declare it in vatra-config's layout.rs",
                path.display()
            );
        }
    }
}
