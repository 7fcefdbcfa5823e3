//! `vatra duty`: the duty desk summary, as terminal tables or as a Markdown shift handover.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use vatra_api_types::limits::DUTY_ALERTS_MAX;
use vatra_api_types::routes::{ClearAttention, ReadAttention, ReadDuty};
use vatra_api_types::{
    Attention, AttentionItem, ClearBody, DutyAlert, DutyReport, OnCall, WaitingDrafts,
};
use vatra_formats::export::tlp_label;
use vatra_model::{Class, RecordPrefix, WallMs};

use super::alert::short_minutes;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer, truncate};
use super::status::format_time;
use super::target::Target;
use super::tlp::{self, labelled};

/// Maximum number of rows per table. Further alerts are only counted.
const LINES_MAX: usize = 12;
/// Maximum number of alerts per section of the handover, so that it stays short enough to read.
const HANDOVER_LINES_MAX: usize = 25;
/// Maximum length of the detail of an attention item, in characters.
const DETAIL_CHARS: usize = 400;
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
    /// Clear the attention items of an alert, for everyone at this member.
    Clear {
        /// Alert ID, its first 8 or more digits, or the alert's reference code.
        id: RecordPrefix,
        /// Clear only the item with this key, as listed by `vatra duty --json`.
        #[arg(long = "key", value_name = "KEY")]
        keys: Vec<String>,
    },
}

/// One list of alerts in the summary.
struct Section<'a> {
    heading: &'static str,
    /// The alerts, without imported ones.
    alerts: Vec<&'a DutyAlert>,
    /// The number of alerts, and of the imported ones that are only counted.
    count: Option<String>,
    /// Whether the table has a column for the members that lack each alert.
    shows_missing: bool,
}

fn section<'a>(heading: &'static str, all: &'a [DutyAlert]) -> Section<'a> {
    let (imported, alerts): (Vec<_>, Vec<_>) =
        all.iter().partition(|alert| alert.class == Class::Bulk);

    // A list at the API's limit may be truncated.
    let more = if all.len() < DUTY_ALERTS_MAX {
        ""
    } else {
        " or more"
    };
    let count = match (alerts.len(), imported.len()) {
        (0, 0) => None,
        (alerts, 0) => Some(format!("{alerts}{more}")),
        (alerts, imported) => Some(format!("{alerts}, and {imported}{more} from feeds")),
    };

    Section {
        heading,
        alerts,
        count,
        shows_missing: false,
    }
}

fn sections(duty: &DutyReport) -> [Section<'_>; 4] {
    let not_reached = section(
        "Not delivered to all members (notify by telephone)",
        &duty.not_reached,
    );
    [
        section("Awaiting our response", &duty.unanswered),
        section("Changed since acknowledgement", &duty.changed_since_answer),
        Section {
            shows_missing: true,
            ..not_reached
        },
        section("New", &duty.new),
    ]
}

pub(crate) fn run(args: &DutyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if let Some(DutyCommand::Clear { id, keys }) = &args.command {
        return clear(*id, keys, target, out);
    }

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

/// Clears the items and prints them, because one may have appeared since the operator read the list.
fn clear(
    id: RecordPrefix,
    keys: &[String],
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(id)?;
    let mut attention = api.call(ReadAttention {})?;
    attention.inbox.clear();
    attention
        .items
        .retain(|item| item.alert == id && (keys.is_empty() || keys.contains(&item.key)));
    anyhow::ensure!(
        !attention.items.is_empty(),
        "alert {id} has no such open item; run `vatra duty` to list them"
    );

    let keys = attention
        .items
        .iter()
        .map(|item| item.key.clone())
        .collect();
    api.call(ClearAttention {
        id,
        body: ClearBody { keys },
    })?;

    if out.is_json() {
        out.json(&attention)?;
    } else {
        out.line(&print::bold("Cleared"))?;
        for item in attention.items.iter() {
            show_item(item, out)?;
        }
    }

    Ok(Exit::Success)
}

fn inbox_line(waiting: &WaitingDrafts) -> String {
    let WaitingDrafts { by, drafts, since } = waiting;
    let noun = if *drafts == 1 { "draft" } else { "drafts" };
    let since = format_time(*since);
    format!(
        "Inbox: {drafts} {noun} from {} to review since {since}",
        print::sanitize(by)
    )
}

fn attention_heading(attention: &Attention) -> String {
    let Attention {
        items,
        truncated,
        inbox,
    } = attention;
    match items.len() + inbox.len() {
        0 if !truncated => "Needs attention: none".to_owned(),
        count => format!(
            "Needs attention: {count}{}",
            if *truncated { " or more" } else { "" }
        ),
    }
}

/// Returns the detail of an item on one line.
fn detail_line(item: &AttentionItem) -> String {
    truncate(
        &print::sanitize(&Vec::from_iter(item.detail().split_whitespace()).join(" ")),
        DETAIL_CHARS,
    )
}

fn show_item(item: &AttentionItem, out: &mut Printer) -> std::io::Result<()> {
    let title = truncate(
        &print::sanitize(&labelled(item.tlp, &item.title)),
        TITLE_CHARS,
    );
    out.line(&format!(
        "{}  {}  {}: {title}",
        short_minutes(item.at),
        item.code,
        print::severity(item.severity, &item.headline())
    ))?;

    let detail = detail_line(item);
    if detail.is_empty() {
        Ok(())
    } else {
        out.line(&format!("{:24}{detail}", ""))
    }
}

fn show(duty: &DutyReport, out: &mut Printer) -> anyhow::Result<()> {
    out.line(&tlp::heading(duty.tlp))?;
    out.line(&format!("since {}", format_time(duty.since)))?;
    show_attention(&duty.attention, out)?;

    let sections = sections(duty);
    for section in &sections {
        show_section(section, out)?;
    }
    if sections.iter().all(|section| section.count.is_none()) {
        out.line("no new alerts, none awaiting a response, and all active alerts delivered")?;
    }

    show_on_call(&duty.on_call, out)
}

fn show_attention(attention: &Attention, out: &mut Printer) -> anyhow::Result<()> {
    out.line(&format!("\n{}", print::bold(&attention_heading(attention))))?;

    for item in attention.items.iter().take(HANDOVER_LINES_MAX) {
        show_item(item, out)?;
    }
    let more = attention.items.len().saturating_sub(HANDOVER_LINES_MAX);
    if more > 0 {
        out.line(&format!("and {more} more; use --json to list all"))?;
    }

    for waiting in &attention.inbox {
        out.line(&format!("{}; run `vatra inbox list`", inbox_line(waiting)))?;
    }

    Ok(())
}

/// Prints the heading and the table of a section, or nothing if it has no count.
fn show_section(section: &Section<'_>, out: &mut Printer) -> anyhow::Result<()> {
    let Section {
        heading,
        alerts,
        count,
        shows_missing,
    } = section;
    let Some(count) = count else { return Ok(()) };

    out.line("")?;
    out.line(&print::bold(&format!("{heading}: {count}")))?;
    if alerts.is_empty() {
        return Ok(());
    }

    let mut headings = vec!["severity", "owner", "received", "code", "title"];
    if *shows_missing {
        headings.push("not delivered to");
    }
    headings.push("assigned to");
    let rows = alerts
        .iter()
        .take(LINES_MAX)
        .map(|alert| alert_row(alert, *shows_missing));
    out.table(&headings, rows.collect())?;

    if alerts.len() > LINES_MAX {
        out.line(&format!(
            "and {} more; use --json to list all",
            alerts.len() - LINES_MAX
        ))?;
    }

    Ok(())
}

fn alert_row(alert: &DutyAlert, shows_missing: bool) -> Vec<String> {
    let title_chars = if shows_missing {
        TITLE_CHARS_NARROW
    } else {
        TITLE_CHARS
    };
    let claimant = match &alert.claim {
        Some(claim) => truncate(&claim.by, CLAIMANT_CHARS),
        None => String::new(),
    };

    let mut row = vec![
        state(alert).to_owned(),
        alert.owner.to_string(),
        short_minutes(alert.received_at),
        alert.code.clone(),
        truncate(&labelled(alert.tlp, &alert.title), title_chars),
    ];
    if shows_missing {
        row.push(print::flat(&alert.missing));
    }
    row.push(claimant);
    row
}

fn show_on_call(on_call: &[OnCall], out: &mut Printer) -> anyhow::Result<()> {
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
    out.table(
        &["member", "phone", "local time", "contact", "as of", ""],
        on_call.iter().map(row).collect(),
    )?;
    Ok(())
}

/// Returns the severity of an active alert, and the status of any other.
fn state(alert: &DutyAlert) -> &str {
    if alert.status.is_terminal() {
        alert.status.as_str()
    } else {
        alert.severity.as_str()
    }
}

fn phone_number(call: &OnCall) -> &str {
    call.phones
        .first()
        .map_or("no number", |phone| &phone.number)
}

fn contact_name(call: &OnCall) -> String {
    let name = call.name.as_deref().unwrap_or("-");
    match &call.person {
        Some(person) => format!("{person} ({name})"),
        None => name.to_owned(),
    }
}

fn labelled_contact(call: &OnCall, name: &str) -> String {
    match call.tlp {
        Some(tlp) => labelled(tlp, name),
        None => name.to_owned(),
    }
}

/// Renders the shift handover as Markdown that is also readable as plain text.
fn handover(duty: &DutyReport) -> String {
    let label = tlp_label(duty.tlp);
    let at = format_time(duty.at);
    let since = format_time(duty.since);
    let mut page = format!("# {label} Shift handover, {at} UTC\n\nSince {since} UTC.\n");

    write_attention(&mut page, &duty.attention);
    for section in sections(duty) {
        write_section(&mut page, &section);
    }
    write_on_call(&mut page, &duty.on_call);

    let _ = write!(page, "\n## Notes\n\n\n\n{label}\n");
    page
}

fn write_attention(page: &mut String, attention: &Attention) {
    let _ = write!(page, "\n## {}\n\n", attention_heading(attention));

    for item in attention.items.iter().take(HANDOVER_LINES_MAX) {
        let _ = writeln!(
            page,
            "- {} {}: {}",
            item.code,
            item.headline(),
            labelled(item.tlp, &escape_markdown(&item.title))
        );

        let detail = detail_line(item);
        if !detail.is_empty() {
            let _ = writeln!(page, "  > {}", escape_markdown(&detail));
        }
    }
    write_omitted(page, attention.items.len());

    for waiting in &attention.inbox {
        let _ = writeln!(page, "- {}", escape_markdown(&inbox_line(waiting)));
    }
}

fn write_section(page: &mut String, section: &Section<'_>) {
    let count = section.count.as_deref().unwrap_or("none");
    let _ = write!(page, "\n## {}: {count}\n\n", section.heading);

    for alert in section.alerts.iter().take(HANDOVER_LINES_MAX) {
        let title = labelled(alert.tlp, &escape_markdown(&alert.title));
        let _ = write!(
            page,
            "- {} {} of {}: {title}",
            alert.code,
            state(alert),
            alert.owner
        );

        if !alert.missing.is_empty() {
            let _ = write!(page, "; not delivered to {}", print::flat(&alert.missing));
        }
        if let Some(claim) = &alert.claim {
            let _ = write!(page, "; assigned to {}", escape_markdown(&claim.by));
        }
        page.push('\n');
    }
    write_omitted(page, section.alerts.len());
}

/// Ends a list of `total` items with the number of those that it omits, if any.
fn write_omitted(page: &mut String, total: usize) {
    if total > HANDOVER_LINES_MAX {
        let _ = writeln!(page, "- and {} more", total - HANDOVER_LINES_MAX);
    }
}

fn write_on_call(page: &mut String, on_call: &[OnCall]) {
    page.push_str("\n## On call now\n\n");

    for call in on_call {
        let name = labelled_contact(call, &escape_markdown(&contact_name(call)));
        let local_time = match &call.local_time {
            Some(time) => format!(", local time {time}"),
            None => String::new(),
        };

        let reach = if call.unreachable {
            "; UNREACHABLE"
        } else {
            ""
        };
        let _ = writeln!(
            page,
            "- {}: {} {name}{local_time}{reach}",
            call.member,
            phone_number(call)
        );
    }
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
        assert_eq!(
            input::past("2026-12-17T22:00"),
            input::past("2026-12-17T22:00:00Z")
        );
        let hour = input::past("1h").expect("valid duration").0;
        assert!(input::now().0 - hour >= 3_600_000);
        assert!(input::past("yesterday").is_err());
    }

    #[test]
    fn handover_lists_undelivered_members_and_phone_numbers() {
        let at = "2026-12-20T06:00:00Z";
        let alert = json!({
            "id": "ab".repeat(16), "tlp": "green", "received_at": at, "class": "priority", "status": "active",
            "code": "108M-SBXH", "severity": "severe", "owner": "UA", "title": "Substation\u{7} tripped", "missing": ["PL"],
            "claim": {"by": "Olena", "node": "ua-1", "since": at, "until": at, "token": 1},
        });
        let duty = json!({
            "tlp": "green", "at": at, "since": "2026-12-19T22:00:00Z", "not_reached": [alert],
            "new": [], "unanswered": [], "changed_since_answer": [], "attention": {"items": [], "truncated": false},
            "on_call": [{"member": "PL", "phones": [{"number": "+48 22 000 000"}], "name": "Duty desk",
                "local_time": "07:00", "unreachable": true}],
        });

        let page = handover(&serde_json::from_value(duty).unwrap());
        assert!(
            page.contains("- 108M-SBXH severe of UA: Substation"),
            "{page}"
        );
        assert!(
            page.contains("not delivered to PL; assigned to Olena") && !page.contains('\u{7}'),
            "{page}"
        );
        assert!(
            page.contains("- PL: +48 22 000 000 Duty desk, local time 07:00; UNREACHABLE"),
            "{page}"
        );
    }
}
