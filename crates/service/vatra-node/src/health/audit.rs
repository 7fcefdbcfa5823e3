//! Diagnostic rules for the audit log and the record of outages.

use std::path::Path;

use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_config::layout::OUTAGES_FILE;
use vatra_runtime::audit::AuditHealth;

use super::{Code, Findings, finding};

pub(super) fn check(audit: &AuditHealth, dir: &Path, findings: &mut Findings) {
    if let Some(error) = &audit.error {
        let remedy = format!(
            "make sure that the node can write to {}/audit",
            dir.display()
        );
        let message = format!("the audit log cannot be written: {error}");
        findings.add(finding(Warning, Code::AuditFailed, message, remedy));
    }

    if !audit.limited_actors.is_empty() {
        let message = format!(
            "the audit log is only counting some events of {}",
            audit.limited_actors.join(", ")
        );
        let remedy = "run `vatra audit list --text omitEvents`; remove the token or block the address if the volume is \
                      unexpected";
        findings.add(finding(Note, Code::AuditLimited, message, remedy));
    }

    if audit.excess_files > 0 {
        let message =
            "the audit log exceeds 1 GiB, because its oldest lines are too recent to delete";
        let remedy = format!(
            "make sure that the disk of {}/audit has enough free space",
            dir.display()
        );
        findings.add(finding(Note, Code::AuditLarge, message, remedy));
    }
}

/// Reports the `error` that keeps the record of outages from being saved.
pub(super) fn check_outages(error: Option<&str>, dir: &Path, findings: &mut Findings) {
    let Some(error) = error else {
        return;
    };

    let message = format!(
        "{OUTAGES_FILE} cannot be written: {error}; a restart loses the outages that this node has recorded since"
    );
    let file = dir.join(OUTAGES_FILE);
    let remedy = format!(
        "make sure that the node can read and write {}",
        file.display()
    );
    findings.add(finding(Warning, Code::OutagesUnsaved, message, remedy));
}
