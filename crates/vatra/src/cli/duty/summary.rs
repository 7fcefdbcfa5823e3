//! The parts of the duty report that the terminal list and the handover word alike.

use vatra_api_types::{DutyAlert, DutyReport, OnCall, WaitingDrafts};
use vatra_schema::response_elements::attribution;

use crate::cli::print;
use crate::cli::status::format_time;
use crate::cli::tlp::labelled;

/// Describes where we stand with an incident.
pub(super) fn remarks(alert: &DutyAlert, duty: &DutyReport) -> Vec<String> {
    let mut remarks = Vec::new();
    if alert.received_at >= duty.since {
        remarks.push("new".to_owned());
    }
    if alert.unacknowledged {
        remarks.push("unacknowledged".to_owned());
    }
    remarks.extend(alert.assessment.map(|assessment| assessment.to_string()));
    if !alert.missing.is_empty() {
        remarks.push(format!("not delivered to {}", print::flat(&alert.missing)));
    }
    if let Some(claim) = &alert.claim {
        let claimant = attribution(&claim.by, claim.credential.as_deref());
        remarks.push(format!("assigned to {claimant}"));
    }

    remarks
}

pub(super) fn incidents_heading(duty: &DutyReport) -> String {
    match duty.incidents.len() {
        0 => "Open incidents: none".to_owned(),
        count if duty.truncated => format!("Open incidents: {count} or more"),
        count => format!("Open incidents: {count}"),
    }
}

/// Returns the severity of an active alert, and the status of any other.
pub(super) fn state(alert: &DutyAlert) -> &str {
    if alert.status.is_terminal() {
        alert.status.as_str()
    } else {
        alert.severity.as_str()
    }
}

pub(super) fn inbox_line(waiting: &WaitingDrafts) -> String {
    let WaitingDrafts { by, drafts, since } = waiting;
    let noun = if *drafts == 1 { "draft" } else { "drafts" };
    let since = format_time(*since);
    format!(
        "Inbox: {drafts} {noun} from {} to review since {since}",
        print::sanitize(by)
    )
}

/// One line of a member's call list.
pub(super) struct CallEntry {
    /// The number, with its usage and comment.
    pub(super) phone: String,
    pub(super) owner: String,
    /// The date on which its owner was last verified.
    pub(super) as_of: String,
    /// Whether to call it next, because earlier ones have not answered.
    pub(super) is_next: bool,
}

/// Returns every number of `call` in order, or one entry that says that there is none.
pub(super) fn call_list(call: &OnCall) -> Vec<CallEntry> {
    let mut entries = Vec::new();
    for (index, phone) in call.phones.iter().enumerate() {
        let mut text = phone.number.clone();
        text.extend(
            phone
                .comment
                .as_ref()
                .map(|comment| format!(" ({comment})")),
        );
        text.extend(phone.usage.map(|usage| format!(" {usage}")));

        let (owner, as_of) = call.owner_of(phone);
        entries.push(CallEntry {
            phone: text,
            owner: owner.unwrap_or("-").to_owned(),
            as_of: as_of.map_or("-".to_owned(), |at| format!("{at:.10}")),
            is_next: call.unanswered > 0 && call.next == Some(index),
        });
    }

    if entries.is_empty() {
        entries.push(CallEntry {
            phone: "no number".to_owned(),
            owner: call.people.first().map_or("-", |it| &it.name).to_owned(),
            as_of: "-".to_owned(),
            is_next: false,
        });
    }
    entries
}

pub(super) fn labelled_contact(call: &OnCall, name: &str) -> String {
    match call.tlp {
        Some(tlp) => labelled(tlp, name),
        None => name.to_owned(),
    }
}
