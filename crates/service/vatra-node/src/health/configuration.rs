//! Diagnostic rules for a node's configuration: exposed root keys and backups.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_config::NodeConfig;
use vatra_config::keys::{self, Purpose};
use vatra_protocol::WallMs;
use vatra_runtime::maintenance::LatestBackup;

use super::{Code, FindingExt, finding};

/// Age from which the latest backup is reported: 2 days, like the rule `VatraBackupOld`. The timer runs daily.
const BACKUP_AGE_MAX_MS: u64 = 2 * 24 * 3_600_000;

/// Returns a finding for each root key near the node directory that this process can still read.
pub fn exposed_root_keys(config: &NodeConfig) -> Vec<Finding> {
    let describe = |path: &std::path::PathBuf| {
        let is_encrypted = keys::is_encrypted(path)?;
        let state = if is_encrypted {
            "it has a passphrase"
        } else {
            "it has no passphrase"
        };
        let message = format!(
            "the node's user can read the member's root key {}, and {state}",
            path.display()
        );
        let remedy = "move the key directory to offline media; `vatra member sign` uses it there";

        // A node that runs as root, as in a trial, can read every file. Moving the key within the host would not help.
        let severity = if is_encrypted || rustix::process::geteuid().is_root() {
            Note
        } else {
            Warning
        };
        Some(finding(severity, Code::RootKeyExposed, message, remedy).about(path.display()))
    };
    config.root_keys.iter().filter_map(describe).collect()
}

/// Evaluates all rules of this module.
pub(crate) fn review(config: &NodeConfig, now: WallMs) -> Vec<Finding> {
    let mut findings = exposed_root_keys(config);
    if config.backup_recipients.is_empty() && config.key.purpose() == Purpose::Real {
        let message = "backups are encrypted only to the node's key, so they are useless if this machine is lost";
        let remedy = "create a key with `age-keygen` on another machine, and add its public key to backup.recipients";
        findings.push(finding(Note, Code::BackupRecipient, message, remedy));
    }

    if let Some(LatestBackup { node, made_at }) = LatestBackup::load(&config.dir) {
        let remedy = "run `vatra node backup`; if backups are scheduled, see `systemctl status vatra-backup@NAME`";
        if node != config.certificate.certificate().key {
            let message = format!(
                "the latest backup, from {made_at}, contains a node key that has been replaced"
            );
            findings.push(finding(Note, Code::BackupOld, message, remedy));
        } else if made_at.plus(BACKUP_AGE_MAX_MS) < now {
            let message = format!("the latest backup, from {made_at}, is more than two days old");
            findings.push(finding(Note, Code::BackupOld, message, remedy));
        }
    }

    findings
}
