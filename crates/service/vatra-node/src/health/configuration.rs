//! Diagnostic rules for a node's configuration: exposed root keys and backups.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_config::NodeConfig;
use vatra_config::keys::{self, Purpose};
use vatra_config::root_recipient::RootRecipient;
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
    let latest = LatestBackup::load(&config.dir);
    if config.key.purpose() == Purpose::Real {
        findings.extend(missing_recipient(config, latest.is_some()));
    }

    findings.extend(old_backup(config, latest, now));
    findings
}

/// Reports that only the node's own key decrypts its backups. That is a warning if the operator relies on backups.
fn missing_recipient(config: &NodeConfig, has_backup: bool) -> Option<Finding> {
    if !config.backup_recipients.is_empty() {
        return None;
    }
    let reason = RootRecipient::load(&config.dir, &config.charter, config.member).err()?;

    let severity = if has_backup { Warning } else { Note };
    let message = format!(
        "backups are encrypted only to the node's key, so they are useless if this machine is lost ({reason:#})"
    );
    let remedy = "run `vatra member backup-recipient --member KEYS --out backup-recipient`, copy that file to the node \
                  directory, and make a new backup";
    Some(finding(severity, Code::BackupRecipient, message, remedy))
}

/// Reports that the node has no backup from the last two days, or none with its current key.
fn old_backup(config: &NodeConfig, latest: Option<LatestBackup>, now: WallMs) -> Option<Finding> {
    let certified = config.certificate.certificate();
    let is_old = |time: WallMs| time.plus(BACKUP_AGE_MAX_MS) < now;

    let message = match latest {
        Some(LatestBackup { node, made_at }) if node != certified.key => {
            format!("the latest backup, from {made_at}, contains a node key that has been replaced")
        }
        Some(LatestBackup { made_at, .. }) if is_old(made_at) => {
            format!("the latest backup, from {made_at}, is more than two days old")
        }
        None if config.key.purpose() == Purpose::Real && is_old(certified.not_before) => {
            "the node has never been backed up".to_owned()
        }
        _ => return None,
    };

    let remedy = "run `vatra node backup`; if backups are scheduled, see `systemctl status vatra-backup@NAME`";
    Some(finding(Note, Code::BackupOld, message, remedy))
}
