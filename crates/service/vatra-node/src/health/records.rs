//! Diagnostic rules for records that this node cannot show in full, or that will soon accept no more edits from this
//! member.

use std::collections::BTreeMap;

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_protocol::limits::SECTION_WARNING_PERCENT;

use super::{Code, Facts, FindingExt, Findings, finding};

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    check_newer_content(facts, findings);
    check_newer_statements(facts, findings);
    check_unread_charter(facts, findings);
    check_newer_entries(facts, findings);
    check_hidden_responses(facts, findings);
    check_limits(facts, findings);
}

/// Reports content of a later version. Callers of every clearance read the text, so it has no count, member or time.
fn check_newer_content(facts: &Facts, findings: &mut Findings) {
    if !facts.has_newer_content {
        return;
    }

    let message = "another node has written content that needs a newer version of Vatra; this node stores and relays \
                   it, but shows some records incompletely or not at all";
    let remedy = "upgrade this node; until then, confirm records that are marked as incomplete with their publishers \
                  (`vatra doctor --json` lists them under `records`)";
    findings.add(Finding {
        records: facts.newer_records.clone(),
        ..finding(Warning, Code::NodeOutdated, message, remedy)
    });
}

fn check_newer_statements(facts: &Facts, findings: &mut Findings) {
    let mut by_member: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (member, kind) in &facts.newer_statements {
        by_member.entry(*member).or_default().push(kind.to_string());
    }

    for (member, kinds) in by_member {
        let message = format!(
            "{member} has signed statements of type {} that need a newer version of Vatra; this node stores and \
             relays them, but may still show records that they erase",
            kinds.join(", ")
        );
        let remedy = format!("upgrade this node; until then, ask {member} what it has erased");
        findings.add(finding(Warning, Code::NodeOutdated, message, remedy).about(member.as_str()));
    }
}

fn check_unread_charter(facts: &Facts, findings: &mut Findings) {
    let Some((sender, error)) = &facts.unread_charter else {
        return check_overdue_epoch(facts, findings);
    };

    let (epoch, _) = facts.charter_epochs;
    let message = format!(
        "this node could not read all of the charter from {sender}, so it is at epoch {epoch} and may still trust \
         members and keys that have been removed: {error}"
    );
    let remedy = "upgrade this node; until then, ask another member what has changed before you publish restricted \
                  records";
    findings.add(finding(Warning, Code::NodeOutdated, message, remedy).about("charter"));
}

/// Reports an epoch that has not arrived. The node is named, because the epoch is only its claim.
fn check_overdue_epoch(facts: &Facts, findings: &mut Findings) {
    let Some((theirs, node)) = &facts.overdue_epoch else {
        return;
    };

    let (ours, _) = facts.charter_epochs;
    let message = format!(
        "{node} reports charter epoch {theirs}, which has not reached this node, so it is at epoch {ours} and may \
         still trust members and keys that have been removed; either the epoch needs a later version, which an \
         older node does not forward, or the charter has split"
    );
    let remedy = format!(
        "ask whether the nodes through which this one reaches {node} report `charter-split`; if not, upgrade them and \
         this node; until then, ask another member what has changed before you publish restricted records"
    );
    findings.add(finding(Warning, Code::NodeOutdated, message, remedy).about("charter"));
}

/// Reports entries that are refused. The peer is named, because this node cannot verify what it has sent.
fn check_newer_entries(facts: &Facts, findings: &mut Findings) {
    for (format, peer) in &facts.newer_formats {
        let message =
            format!("{format}; {peer} has sent them, but this node neither stores nor shows them");
        let remedy = "upgrade this node, which then fetches them from a peer or the next bundle; until then, ask that \
                      member to pass on urgent alerts by telephone";
        findings.add(finding(Warning, Code::NodeOutdated, message, remedy).about(format.member));
    }
}

/// Reports responses that wait for a label. This is only a note, because an ordinary catch-up causes it too.
fn check_hidden_responses(facts: &Facts, findings: &mut Findings) {
    for (alert, label) in &facts.awaited_labels {
        let message = format!(
            "responses to the alert {alert} are hidden because they were written under the label {label}; the change \
             that raised the label has not arrived, or was revoked or erased"
        );
        let remedy = format!(
            "if this node has caught up, ask a writer of the alert to run `vatra alert update {alert} --tlp {label}`"
        );
        findings.add(Finding {
            records: vec![*alert],
            ..finding(Note, Code::ResponsesHidden, message, remedy).about(alert)
        });
    }
}

fn check_limits(facts: &Facts, findings: &mut Findings) {
    let Some(first) = facts.records_near_limit.first() else {
        return;
    };

    let message = format!(
        "this member has used at least {SECTION_WARNING_PERCENT}% of the size or history limit in {} of its active \
         records, including {first}",
        facts.records_near_limit.len()
    );
    let remedy =
        "remove content that is no longer needed, or end the record and continue in a new one";
    let records = facts.records_near_limit.clone();
    findings.add(Finding {
        records,
        ..finding(Note, Code::RecordNearLimit, message, remedy)
    });
}
