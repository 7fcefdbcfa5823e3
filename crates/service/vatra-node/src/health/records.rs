//! Diagnostic rule for records that will soon accept no more edits from this member.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::Note;
use vatra_protocol::limits::SECTION_WARNING_PERCENT;

use super::{Code, Facts, Findings, finding};

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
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
