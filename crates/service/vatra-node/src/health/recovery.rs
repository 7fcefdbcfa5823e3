//! Diagnostic rules for a store that is behind, has lost entries, or disagrees with other nodes.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_runtime::maintenance::damaged::{DamagedStore, REPORT_FILE};

use super::{Code, Facts, FindingExt, Findings, finding};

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
        findings.add(finding(severity, Code::Recovering, message, remedy));
    }

    if facts.store.needs_rebuild {
        let message =
            "the store is damaged, and has not been rebuilt; records may be shown wrongly";
        let remedy = "make room for a second copy of the store, and the node rebuilds it; otherwise stop it and run `vatra node rebuild`";
        findings.add(finding(Warning, Code::RebuildNeeded, message, remedy));
    }
    for store in &facts.store.damaged {
        findings.add(describe_loss(store));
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
                finding(Warning, Code::Diverged, message, remedy)
                    .about(name)
                    .since(node.diverged_since),
            );
        }
    }
}

fn describe_loss(store: &DamagedStore) -> Finding {
    let missing = store.loss.entries();
    let mut message = match missing {
        0 => {
            "the store was rebuilt after damage, and no entry is known to be missing now".to_owned()
        }
        _ => format!(
            "the store was rebuilt after damage, and {missing} of its entries have not been recovered"
        ),
    };
    if store.loss.may_be_incomplete {
        message.push_str("; the newest entries may have been lost without a trace");
    }

    let path = store.path.display();
    let remedy = format!(
        "check the disk; peers supply what they have, and {path}/{REPORT_FILE} lists the entries and records; \
         publish again what had not been sent, then delete that directory, which otherwise expires with the grace period"
    );
    let severity = if store.loss.is_empty() { Note } else { Warning };
    finding(severity, Code::EntriesUnrecovered, message, remedy)
        .about(path)
        .since(Some(store.since))
}
