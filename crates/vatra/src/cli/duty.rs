//! `vatra duty`: the duty desk summary, as terminal tables or as a Markdown shift handover.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use vatra_api_types::limits::DUTY_ALERTS_MAX;
use vatra_api_types::routes::ReadDuty;
use vatra_api_types::{DutyAlert, DutyReport, OnCall};
use vatra_formats::export::tlp_label;
use vatra_model::WallMs;

use super::alert::short_minutes;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer, truncate};
use super::status::format_time;
use super::target::Target;
use super::tlp::{self, labelled};

/// Maximum number of rows per table. Further alerts are only counted.
const LINES_MAX: usize = 12;
/// Width of the title column in characters.
const TITLE_CHARS: usize = 46;
/// Width of the title column in the table that also lists undelivered members.
const TITLE_CHARS_NARROW: usize = 32;
/// Width of the assignee column in characters.
const CLAIMANT_CHARS: usize = 14;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = false)]
pub(crate) struct DutyArgs {
    /// Treat alerts as new since a duration ago (8h) or a time (2026-12-17T22:00). Default: the last 12 hours.
    #[arg(long, value_name = "TIME", value_parser = input::past, global = true)]
    since: Option<WallMs>,
    #[command(subcommand)]
    command: Option<DutyCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DutyCommand {
    /// Print the summary as Markdown for a shift handover.
    Handover,
}

/// One list of alerts in the summary.
struct Section<'a> {
    heading: &'static str,
    alerts: &'a [DutyAlert],
    /// Whether the table has a column for the members that lack each alert.
    shows_missing: bool,
}

fn sections(duty: &DutyReport) -> [Section<'_>; 4] {
    let section = |heading, alerts| Section { heading, alerts, shows_missing: false };
    let not_reached = section("Not delivered to all members (notify by telephone)", &duty.not_reached);
    [
        section("Awaiting our response", &duty.unanswered),
        section("Severity raised since acknowledgement", &duty.changed_since_answer),
        Section { shows_missing: true, ..not_reached },
        section("New", &duty.new),
    ]
}

pub(crate) fn run(args: &DutyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let duty = target.connect()?.call(ReadDuty { since: args.since })?;
    if out.is_json() {
        out.json(&duty)?;
    } else if args.command.is_some() {
        out.raw(handover(&duty).as_bytes())?;
    } else {
        show(&duty, out)?;
    }
    Ok(Exit::Success)
}

/// Formats the length of a list. A list at the API's limit may be truncated.
fn count(alerts: &[DutyAlert]) -> String {
    if alerts.len() < DUTY_ALERTS_MAX { alerts.len().to_string() } else { format!("{DUTY_ALERTS_MAX} or more") }
}

fn show(duty: &DutyReport, out: &mut Printer) -> anyhow::Result<()> {
    out.line(&tlp::heading(duty.tlp))?;
    out.line(&format!("since {}", format_time(duty.since)))?;
    for Section { heading, alerts, shows_missing } in sections(duty) {
        if alerts.is_empty() {
            continue;
        }
        out.line("")?;
        out.line(&print::bold(&format!("{heading}: {}", count(alerts))))?;
        let title_chars = if shows_missing { TITLE_CHARS_NARROW } else { TITLE_CHARS };
        let row = |alert: &DutyAlert| {
            let mut row = vec![
                alert.severity.to_string(),
                alert.owner.to_string(),
                short_minutes(alert.received_at),
                alert.code.clone(),
                truncate(&labelled(alert.tlp, &alert.title), title_chars),
            ];
            row.extend(shows_missing.then(|| print::flat(&alert.missing)));
            row.push(alert.claim.as_ref().map_or_else(String::new, |claim| truncate(&claim.by, CLAIMANT_CHARS)));
            row
        };
        let mut headings = vec!["severity", "owner", "received", "code", "title"];
        headings.extend(shows_missing.then_some("not delivered to"));
        headings.push("assigned to");
        out.table(&headings, alerts.iter().take(LINES_MAX).map(row).collect())?;
        if alerts.len() > LINES_MAX {
            out.line(&format!("and {} more; use --json to list all", alerts.len() - LINES_MAX))?;
        }
    }
    if sections(duty).iter().all(|section| section.alerts.is_empty()) {
        out.line("no new alerts, none awaiting a response, and all active alerts delivered")?;
    }
    out.line("")?;
    out.line(&print::bold("On call now"))?;
    let row = |call: &OnCall| {
        vec![
            call.member.to_string(),
            phone_number(call).to_owned(),
            call.local_time.as_deref().unwrap_or("-").to_owned(),
            labelled_contact(call, &contact_name(call)),
            call.as_of.map_or_else(|| "-".to_owned(), format_time),
            if call.unreachable { "unreachable" } else { "" }.to_owned(),
        ]
    };
    out.table(&["member", "phone", "local time", "contact", "as of", ""], duty.on_call.iter().map(row).collect())?;
    Ok(())
}

fn phone_number(call: &OnCall) -> &str {
    call.phones.first().map_or("no number", |phone| &phone.number)
}

fn contact_name(call: &OnCall) -> String {
    let name = call.name.as_deref().unwrap_or("-");
    call.person.as_ref().map_or_else(|| name.to_owned(), |person| format!("{person} ({name})"))
}

fn labelled_contact(call: &OnCall, name: &str) -> String {
    call.tlp.map_or_else(|| name.to_owned(), |tlp| labelled(tlp, name))
}

/// Renders the shift handover as Markdown that is also readable as plain text.
fn handover(duty: &DutyReport) -> String {
    let (label, at, since) = (tlp_label(duty.tlp), format_time(duty.at), format_time(duty.since));
    let mut page = format!("# {label} Shift handover, {at} UTC\n\nSince {since} UTC.\n");
    for Section { heading, alerts, .. } in sections(duty) {
        let _ =
            write!(page, "\n## {heading}: {}\n\n", if alerts.is_empty() { "none".to_owned() } else { count(alerts) });
        for DutyAlert { code, severity, owner, tlp, title, missing, claim, .. } in alerts {
            let _ = write!(page, "- {code} {severity} of {owner}: {}", labelled(*tlp, &escape_markdown(title)));
            if !missing.is_empty() {
                let _ = write!(page, "; not delivered to {}", print::flat(missing));
            }
            page.extend(claim.as_ref().map(|claim| format!("; assigned to {}", escape_markdown(&claim.by))));
            page.push('\n');
        }
    }
    page.push_str("\n## On call now\n\n");
    for call in &duty.on_call {
        let name = labelled_contact(call, &escape_markdown(&contact_name(call)));
        let local_time = call.local_time.as_ref().map_or_else(String::new, |time| format!(", local time {time}"));
        let reach = if call.unreachable { "; UNREACHABLE" } else { "" };
        let _ = writeln!(page, "- {}: {} {name}{local_time}{reach}", call.member, phone_number(call));
    }
    let _ = write!(page, "\n## Notes\n\n\n\n{label}\n");
    page
}

/// Escapes Markdown syntax in untrusted text, so that it cannot produce links or markup.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in print::sanitize(text).chars() {
        if "\\`*_[]<>|#~".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn since_accepts_duration_or_timestamp() {
        assert_eq!(input::past("2026-12-17T22:00"), input::past("2026-12-17T22:00:00Z"));
        let hour = input::past("1h").expect("valid duration").0;
        assert!(input::now().0 - hour >= 3_600_000);
        assert!(input::past("yesterday").is_err());
    }

    #[test]
    fn handover_lists_undelivered_members_and_phone_numbers() {
        let at = "2026-12-20T06:00:00Z";
        let alert = json!({
            "id": "ab".repeat(16), "tlp": "green", "received_at": at,
            "code": "108M-SBXH", "severity": "severe", "owner": "UA", "title": "Substation\u{7} tripped", "missing": ["PL"],
            "claim": {"by": "Olena", "node": "ua-1", "since": at, "until": at, "token": 1},
        });
        let duty = json!({
            "tlp": "green", "at": at, "since": "2026-12-19T22:00:00Z", "not_reached": [alert],
            "new": [], "unanswered": [], "changed_since_answer": [],
            "on_call": [{"member": "PL", "phones": [{"number": "+48 22 000 000"}], "name": "Duty desk",
                "local_time": "07:00", "unreachable": true}],
        });
        let page = handover(&serde_json::from_value(duty).unwrap());
        assert!(page.contains("- 108M-SBXH severe of UA: Substation"), "{page}");
        assert!(page.contains("not delivered to PL; assigned to Olena") && !page.contains('\u{7}'), "{page}");
        assert!(page.contains("- PL: +48 22 000 000 Duty desk, local time 07:00; UNREACHABLE"), "{page}");
    }
}
