//! `vatra duty`: the duty desk summary, as terminal tables or as a Markdown shift handover.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use serde_json::Value;
use vatra_api::limits::DUTY_ALERTS_MAX;
use vatra_formats::export::tlp_label;
use vatra_model::WallMs;

use super::alert::short_minutes;
use super::api::query;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer, truncate};
use super::status::{format_time, text};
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

/// One section of the summary: its field in the API response and its heading.
struct Section {
    field: &'static str,
    heading: &'static str,
}

const SECTIONS: [Section; 4] = [
    Section { field: "unanswered", heading: "Awaiting our response" },
    Section { field: "changed_since_answer", heading: "Severity raised since acknowledgement" },
    Section { field: "not_reached", heading: "Not delivered to all members (notify by telephone)" },
    Section { field: "new", heading: "New" },
];

pub(crate) fn run(args: &DutyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let since = args.since.map(|since| since.to_string());
    let duty = target.connect()?.get(&format!("/api/v1/duty{}", query(&[("since", since)])))?;
    if out.is_json() {
        out.json(&duty)?;
    } else if args.command.is_some() {
        out.raw(handover(&duty).as_bytes())?;
    } else {
        show(&duty, out)?;
    }
    Ok(Exit::Success)
}

fn items<'a>(duty: &'a Value, field: &str) -> &'a [Value] {
    duty.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Formats the length of a list. A list at the API's limit may be truncated.
fn count(alerts: &[Value]) -> String {
    if alerts.len() < DUTY_ALERTS_MAX { alerts.len().to_string() } else { format!("{DUTY_ALERTS_MAX} or more") }
}

fn missing(alert: &Value) -> String {
    items(alert, "missing").iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
}

/// Returns the name of the operator at this site who has claimed the alert, or an empty string.
fn assignee(alert: &Value) -> String {
    let by = alert.pointer("/claim/by").and_then(Value::as_str).unwrap_or_default();
    truncate(by, CLAIMANT_CHARS)
}

fn show(duty: &Value, out: &mut Printer) -> anyhow::Result<()> {
    out.line(&tlp::heading(tlp::of(duty)))?;
    out.line(&format!("since {}", format_time(&text(duty, "since"))))?;
    for Section { field, heading } in SECTIONS {
        let alerts = items(duty, field);
        if alerts.is_empty() {
            continue;
        }
        out.line("")?;
        out.line(&print::bold(&format!("{heading}: {}", count(alerts))))?;
        let shows_missing = field == "not_reached";
        let row = |alert: &Value| {
            let mut row =
                ["severity", "owner", "received_at", "code", "title"].map(|field| text(alert, field)).to_vec();
            row[2] = short_minutes(&row[2]);
            row[4] = truncate(&labelled(alert, &row[4]), if shows_missing { TITLE_CHARS_NARROW } else { TITLE_CHARS });
            row.extend(shows_missing.then(|| missing(alert)));
            row.push(assignee(alert));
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
    if SECTIONS.iter().all(|list| items(duty, list.field).is_empty()) {
        out.line("no new alerts, none awaiting a response, and all active alerts delivered")?;
    }
    out.line("")?;
    out.line(&print::bold("On call now"))?;
    let row = |call: &Value| {
        let reach = if call["unreachable"] == true { "unreachable" } else { "" };
        vec![
            text(call, "member"),
            phone_number(call),
            text(call, "local_time"),
            labelled(call, &contact_name(call)),
            format_time(&text(call, "as_of")),
            reach.to_owned(),
        ]
    };
    out.table(
        &["member", "phone", "local time", "contact", "as of", ""],
        items(duty, "on_call").iter().map(row).collect(),
    )?;
    Ok(())
}

fn phone_number(call: &Value) -> String {
    items(call, "phones").first().map_or_else(|| "no number".to_owned(), |phone| text(phone, "number"))
}

fn contact_name(call: &Value) -> String {
    match call.get("person").and_then(Value::as_str) {
        Some(person) => format!("{person} ({})", text(call, "name")),
        None => text(call, "name"),
    }
}

/// Renders the shift handover as Markdown that is also readable as plain text.
fn handover(duty: &Value) -> String {
    let label = tlp_label(tlp::of(duty));
    let mut page = format!(
        "# {label} Shift handover, {} UTC\n\nSince {} UTC.\n",
        format_time(&text(duty, "at")),
        format_time(&text(duty, "since"))
    );
    for Section { field, heading } in SECTIONS {
        let alerts = items(duty, field);
        let _ =
            write!(page, "\n## {heading}: {}\n\n", if alerts.is_empty() { "none".to_owned() } else { count(alerts) });
        for alert in alerts {
            let undelivered = missing(alert);
            let undelivered =
                if undelivered.is_empty() { undelivered } else { format!("; not delivered to {undelivered}") };
            let assigned = alert.pointer("/claim/by").and_then(Value::as_str);
            let assigned = assigned.map_or_else(String::new, |by| format!("; assigned to {}", escape_markdown(by)));
            let _ = writeln!(
                page,
                "- {} {} of {}: {}{undelivered}{assigned}",
                text(alert, "code"),
                text(alert, "severity"),
                text(alert, "owner"),
                labelled(alert, &escape_markdown(&text(alert, "title")))
            );
        }
    }
    page.push_str("\n## On call now\n\n");
    for call in items(duty, "on_call") {
        let local_time = call.get("local_time").and_then(Value::as_str);
        let local_time = local_time.map_or_else(String::new, |time| format!(", local time {time}"));
        let reach = if call["unreachable"] == true { "; UNREACHABLE" } else { "" };
        let _ = writeln!(
            page,
            "- {}: {} {}{local_time}{reach}",
            text(call, "member"),
            phone_number(call),
            labelled(call, &escape_markdown(&contact_name(call)))
        );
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
        let alert = json!({
            "code": "108M-SBXH", "severity": "severe", "owner": "UA", "title": "Substation\u{7} tripped", "missing": ["PL"],
            "claim": {"by": "Olena"},
        });
        let duty = json!({
            "at": "2026-12-20T06:00:00Z", "since": "2026-12-19T22:00:00Z", "not_reached": [alert],
            "on_call": [{"member": "PL", "phones": [{"number": "+48 22 000 000"}], "name": "Duty desk",
                "local_time": "07:00", "unreachable": true}],
        });
        let page = handover(&duty);
        assert!(page.contains("- 108M-SBXH severe of UA: Substation"), "{page}");
        assert!(page.contains("not delivered to PL; assigned to Olena") && !page.contains('\u{7}'), "{page}");
        assert!(page.contains("- PL: +48 22 000 000 Duty desk, local time 07:00; UNREACHABLE"), "{page}");
    }
}
