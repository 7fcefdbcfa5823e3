//! Diagnostic rules for records that this version cannot show in full, or that will soon accept no more edits from this
//! member.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_protocol::limits::SECTION_WARNING_PERCENT;

use super::{Code, Facts, Findings, finding};

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    check_newer_content(facts, findings);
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
