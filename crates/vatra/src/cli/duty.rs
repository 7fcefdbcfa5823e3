//! `vatra duty`: what a duty desk has to know, on one screen, and as a text for the next shift.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use serde_json::Value;
use vatra_api::limits::DUTY_ALERTS_MAX;
use vatra_model::WallMs;

use super::alert::short_minutes;
use super::api::query;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer, shortened};
use super::status::{moment, text};
use super::target::Target;

/// Lines of a list on the screen; the rest is counted.
const LINES_MAX: usize = 12;
/// Columns of a title.
const TITLE_CHARS: usize = 46;
/// The same beside the members that lack the alert.
const TITLE_CHARS_BESIDE: usize = 32;
/// Columns of the name of whoever has an alert.
const CLAIMANT_CHARS: usize = 14;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = false)]
pub(crate) struct DutyArgs {
    /// Since when alerts count as new, as 8h or 2026-12-17T22:00; the last 12 hours unless it is given.
    #[arg(long, value_name = "TIME", value_parser = input::past, global = true)]
    since: Option<WallMs>,
    #[command(subcommand)]
    command: Option<DutyCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DutyCommand {
    /// Write the same as Markdown, to hand over the shift.
    Handover,
}

/// One of the lists: its field, its heading on the screen and in the hand-over.
struct List {
    field: &'static str,
    heading: &'static str,
}

const LISTS: [List; 4] = [
    List { field: "unanswered", heading: "Waits for our answer" },
    List { field: "changed_since_answer", heading: "Became graver after we acknowledged it" },
    List { field: "not_reached", heading: "Has not reached everybody: tell them by telephone" },
    List { field: "new", heading: "New" },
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
    Ok(Exit::Done)
}

fn items<'a>(duty: &'a Value, field: &str) -> &'a [Value] {
    duty.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// How many alerts a list has; a full one may have left some out.
fn count(alerts: &[Value]) -> String {
    if alerts.len() < DUTY_ALERTS_MAX { alerts.len().to_string() } else { format!("{DUTY_ALERTS_MAX} or more") }
}

fn missing(alert: &Value) -> String {
    items(alert, "missing").iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
}

/// Who of this site has an alert.
fn taken_by(alert: &Value) -> String {
    let by = alert.pointer("/claim/by").and_then(Value::as_str).unwrap_or_default();
    shortened(by, CLAIMANT_CHARS)
}

fn show(duty: &Value, out: &mut Printer) -> anyhow::Result<()> {
    out.line(&format!("since {}", moment(&text(duty, "since"))))?;
    for List { field, heading } in LISTS {
        let alerts = items(duty, field);
        if alerts.is_empty() {
            continue;
        }
        out.line("")?;
        out.line(&print::bold(&format!("{heading}: {}", count(alerts))))?;
        let names_missing = field == "not_reached";
        let row = |alert: &Value| {
            let mut row =
                ["severity", "owner", "received_at", "code", "title"].map(|field| text(alert, field)).to_vec();
            row[2] = short_minutes(&row[2]);
            row[4] = shortened(&row[4], if names_missing { TITLE_CHARS_BESIDE } else { TITLE_CHARS });
            row.extend(names_missing.then(|| missing(alert)));
            row.push(taken_by(alert));
            row
        };
        let mut headings = vec!["severity", "of", "here since", "code", "title"];
        headings.extend(names_missing.then_some("not at"));
        headings.push("taken by");
        out.table(&headings, alerts.iter().take(LINES_MAX).map(row).collect())?;
        if alerts.len() > LINES_MAX {
            out.line(&format!("and {} more: --json has all", alerts.len() - LINES_MAX))?;
        }
    }
    if LISTS.iter().all(|list| items(duty, list.field).is_empty()) {
        out.line("nothing new, nothing waits for an answer, and all alerts in force have reached everybody")?;
    }
    out.line("")?;
    out.line(&print::bold("On call now"))?;
    let row = |call: &Value| {
        let reach = if call["unreachable"] == true { "out of reach" } else { "" };
        vec![
            text(call, "member"),
            number(call),
            text(call, "local_time"),
            who(call),
            moment(&text(call, "as_of")),
            reach.to_owned(),
        ]
    };
    out.table(&["member", "call", "there", "who", "entry of", ""], items(duty, "on_call").iter().map(row).collect())?;
    Ok(())
}

fn number(call: &Value) -> String {
    items(call, "phones").first().map_or_else(|| "no number".to_owned(), |phone| text(phone, "number"))
}

fn who(call: &Value) -> String {
    match call.get("person").and_then(Value::as_str) {
        Some(person) => format!("{person} ({})", text(call, "name")),
        None => text(call, "name"),
    }
}

/// The hand-over as Markdown, which reads as plain text too.
fn handover(duty: &Value) -> String {
    let mut page =
        format!("# Hand-over, {} UTC\n\nSince {} UTC.\n", moment(&text(duty, "at")), moment(&text(duty, "since")));
    for List { field, heading } in LISTS {
        let alerts = items(duty, field);
        let _ = write!(
            page,
            "\n## {heading}: {}\n\n",
            if alerts.is_empty() { "nothing".to_owned() } else { count(alerts) }
        );
        for alert in alerts {
            let lacks = missing(alert);
            let lacks = if lacks.is_empty() { lacks } else { format!("; not at {lacks}") };
            let taken = alert.pointer("/claim/by").and_then(Value::as_str);
            let taken = taken.map_or_else(String::new, |by| format!("; {} has it", unmarked(by)));
            let _ = writeln!(
                page,
                "- {} {} of {}: {}{lacks}{taken}",
                text(alert, "code"),
                text(alert, "severity"),
                text(alert, "owner"),
                unmarked(&text(alert, "title"))
            );
        }
    }
    page.push_str("\n## On call now\n\n");
    for call in items(duty, "on_call") {
        let there = call.get("local_time").and_then(Value::as_str);
        let there = there.map_or_else(String::new, |time| format!(", {time} there"));
        let reach = if call["unreachable"] == true { "; OUT OF REACH" } else { "" };
        let _ = writeln!(page, "- {}: {} {}{there}{reach}", text(call, "member"), number(call), unmarked(&who(call)));
    }
    page.push_str("\n## Said\n\n\n");
    page
}

/// A text of somebody else's, in which Markdown finds no links and no markup.
fn unmarked(text: &str) -> String {
    let mut marked = String::new();
    for character in print::clean(text).chars() {
        if "\\`*_[]<>|#~".contains(character) {
            marked.push('\\');
        }
        marked.push(character);
    }
    marked
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_shift_begins_some_time_ago_or_at_a_time() {
        assert_eq!(input::past("2026-12-17T22:00"), input::past("2026-12-17T22:00:00Z"));
        let hour = input::past("1h").expect("a duration").0;
        assert!(input::now().0 - hour >= 3_600_000);
        assert!(input::past("yesterday").is_err());
    }

    #[test]
    fn a_hand_over_names_who_must_be_told_by_telephone() {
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
        assert!(page.contains("not at PL; Olena has it") && !page.contains('\u{7}'), "{page}");
        assert!(page.contains("- PL: +48 22 000 000 Duty desk, 07:00 there; OUT OF REACH"), "{page}");
    }
}
