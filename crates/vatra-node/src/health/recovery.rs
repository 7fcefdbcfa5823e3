//! Diagnostic rules for a store that is behind, has lost entries, or disagrees with other nodes.

use vatra_api_types::IssueSeverity::{Note, Warning};

use super::{Facts, FindingExt, Findings, finding};

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    if facts.store.is_recovering {
        let severity = if facts.is_in_grace_period() {
            Note
        } else {
            Warning
        };
        let message = "the store is new or was replaced, and has not caught up with a peer; feeds return 503, \
                       and other reads may be outdated or show erased records";
        let remedy = "connect the node to any other node; to serve the feeds as they are, run `vatra node end-recovery`";
        findings.add(finding(severity, "recovering", message, remedy));
    }

    for member in &facts.members {
        for node in member
            .nodes
            .iter()
            .filter(|node| node.diverged_since.is_some())
        {
            let name = format!("{}/{}", member.member, node.name);
            let message = format!(
                "{name} has the same entries, charter and schema as this node, but reports different records"
            );
            let remedy = "compare `vatra digest` with a third node; stop the node that differs from the others, \
                          and run `vatra node rebuild` there";
            findings.add(
                finding(Warning, "diverged", message, remedy)
                    .about(name)
                    .since(node.diverged_since),
            );
        }
    }
}
