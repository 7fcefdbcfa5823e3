//! Diagnostic rules for missing, expired and unverified contacts on this member's own roster.
//!
//! These findings are notes: outdated details do not affect the node, and only the member itself can correct them.

use vatra_api_types::Finding;
use vatra_api_types::IssueSeverity::Note;
use vatra_protocol::{RecordId, WallMs};

use super::{Code, Facts, Findings, finding};

/// Time after which a contact should be verified again, in milliseconds (six months).
const VERIFICATION_INTERVAL_MS: u64 = 182 * 24 * 3_600_000;
/// Maximum number of contact names in the message of a finding. The `records` field lists all contacts.
const LISTED_CONTACTS_MAX: usize = 8;

/// The dates of one contact on this member's roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RosterContact {
    pub record: RecordId,
    pub name: String,
    /// Expiry time of the contact.
    pub valid_until: Option<WallMs>,
    /// Earliest expiry time of the contact's keys.
    pub key_expires: Option<WallMs>,
    /// Time of the last verification, or of creation if the contact was never verified.
    pub verified_at: WallMs,
    /// Whether the contact has shifts, and the member's shifts leave a gap in the next three days.
    pub has_gap: bool,
}

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    let has_passed = |at: Option<WallMs>| at.is_some_and(|at| at <= facts.at);
    let has_expired = |contact: &&RosterContact| has_passed(contact.valid_until);
    let has_expired_key =
        |contact: &&RosterContact| !has_expired(contact) && has_passed(contact.key_expires);
    let is_unverified = |contact: &&RosterContact| {
        !has_expired(contact)
            && facts.at.0.saturating_sub(contact.verified_at.0) > VERIFICATION_INTERVAL_MS
    };

    if !facts.members_without_number.is_empty() {
        let members = Vec::from_iter(facts.members_without_number.iter().map(|it| it.as_str()));
        let message = format!(
            "these members would have no telephone number for this one if the links were cut, now or in three days: {}",
            members.join(", ")
        );
        let remedy = "add your duty desk with `vatra contact add --name \"Duty desk\" --party team --role duty-officer \
             --phone NUMBER --tlp green`, or extend its validity; a sealed contact counts only for its audience";
        findings.add(finding(Note, Code::ContactMissing, message, remedy));
    }

    let all = || facts.contacts.iter();
    let renew = "renew them with `vatra contact update ID --valid-until TIME`, or remove them with `vatra contact remove`";
    report(
        Code::ContactEnded,
        "have expired",
        renew,
        all().filter(has_expired).collect(),
        findings,
    );

    let replace = "add the new key with `vatra contact update ID --key`; other members may reject the expired key or be \
             unable to use it";
    report(
        Code::ContactKeyEnded,
        "have an expired key",
        replace,
        all().filter(has_expired_key).collect(),
        findings,
    );

    let gaps = all().filter(|it| !has_expired(it) && it.has_gap);
    let add = "add shifts in the console's roster";
    report(
        Code::ContactShiftGap,
        "have shifts that leave a gap in the next three days",
        add,
        gaps.collect(),
        findings,
    );

    let call = "call them, then run `vatra contact update ID --verified`";
    report(
        Code::ContactUnchecked,
        "have not been verified for six months",
        call,
        all().filter(is_unverified).collect(),
        findings,
    );
}

fn report(
    code: Code,
    message: &str,
    remedy: &str,
    contacts: Vec<&RosterContact>,
    findings: &mut Findings,
) {
    if contacts.is_empty() {
        return;
    }

    let named: Vec<&str> = contacts
        .iter()
        .take(LISTED_CONTACTS_MAX)
        .map(|contact| contact.name.as_str())
        .collect();
    let more = match contacts.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!(
        "these contacts on this member's roster {message}: {}{more}",
        named.join(", ")
    );

    let records = contacts.iter().map(|contact| contact.record).collect();
    findings.add(Finding {
        records,
        ..finding(Note, code, message, remedy)
    });
}
