//! Diagnostic rules for the site file: whether the node can read it, and whether the site has what it declares.

use vatra_api_types::IssueSeverity::{Critical, Warning};
use vatra_api_types::SiteEntryKind;

use super::{Code, Facts, FindingExt, Findings, finding};

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    let Some(site) = &facts.declared_missing else {
        return;
    };

    if let Some(failure) = &site.failure {
        let message = format!("the site file was not loaded: {failure}");
        let remedy = "correct the file, which the node then loads by itself; until then, a lost pager may go unnoticed";
        let warning = finding(Warning, Code::Configuration, message, remedy);
        findings.add(warning.about("node.site_file"));
    }

    // A node on a new disk first has to get the entries from its siblings.
    if facts.running_since.is_none() || facts.is_in_grace_period() {
        return;
    }

    let remedy = if facts.lacks_site_quorum {
        "restore the site's quorum, because another node may still have it; if not, run `vatra site apply` with the site file"
    } else {
        "run `vatra site apply` with the site file; if the entry was removed on purpose, update this node's copy of the file"
    };
    for entry in &site.entries {
        let name = &entry.name;
        let (severity, kind) = if entry.is_pager {
            (Critical, "pager")
        } else {
            (Warning, entry.kind.as_str())
        };

        let mut message =
            format!("the site file declares a {kind} named {name}, but the site lacks it");
        if entry.kind == SiteEntryKind::Subscription {
            message +=
                ", or has only the one that a client has created without the declared filter";
        }

        let subject = format!("{} {name}", entry.kind);
        findings.add(finding(severity, Code::DeclaredMissing, message, remedy).about(subject));
    }
}
