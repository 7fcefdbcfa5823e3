//! Diagnostic rules for maintenance windows.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::Note;
use vatra_protocol::WallMs;

use super::{Code, Facts, FindingExt, Findings, finding};

/// Reports each window that covers this node.
pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    for window in &facts.own_windows {
        let name = &window.name;
        let mut message = format!(
            "maintenance is announced for {} until {}",
            window.subject(),
            window.until
        );
        if let Some(reason) = &window.reason {
            message.push_str(&format!(": {reason}"));
        }

        let remedy = format!("when the work is done, run `vatra node maintenance --end` at {name}");
        findings.add(finding(Note, Code::Maintenance, message, remedy).about(name));
    }
}

/// Makes the `finding` about an absence a note while that absence is planned, which it is until `end`.
pub(super) fn unless_planned(finding: Finding, end: Option<&WallMs>, facts: &Facts) -> Finding {
    let Some(end) = end.filter(|end| **end > facts.at) else {
        return finding;
    };

    Finding {
        severity: Note,
        message: format!("{}; maintenance is announced until {end}", finding.message),
        remedy: "wait for the maintenance to end; pass on urgent alerts by telephone if they do not arrive".to_owned(),
        ..finding
    }
}
