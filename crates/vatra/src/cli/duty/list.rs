//! The duty report as terminal tables.

use vatra_api_types::{
    Attention, AttentionAction, AttentionItem, DutyAlert, DutyReport, OnCall, OutageReport,
};

use super::items::{TITLE_CHARS, closing_command, show_item};
use super::notes::note_line;
use super::summary::{call_list, inbox_line, incidents_heading, labelled_contact, remarks, state};
use super::{OUTAGES_UNKNOWN, strictest_label};
use crate::cli::alert::short_minutes;
use crate::cli::outages;
use crate::cli::print::{self, Printer, truncate};
use crate::cli::status::format_time;
use crate::cli::tlp::{self, labelled};

/// Maximum number of rows per list in the terminal. The handover has all of them.
const LINES_MAX: usize = 25;
/// Maximum length of the areas in the table of incidents, in characters.
const AREAS_CHARS: usize = 30;

pub(super) fn show(
    duty: &DutyReport,
    outages: Option<&OutageReport>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    out.line(&tlp::heading(strictest_label(duty, outages)))?;
    out.line(&format!(
        "since {}; times are in UTC",
        format_time(duty.since)
    ))?;
    show_attention(&duty.attention, out)?;

    out.line(&format!("\n{}", print::bold(&incidents_heading(duty))))?;
    let row = |alert: &DutyAlert| {
        let mut remarks = remarks(alert, duty);
        if let Some(brief) = &alert.brief {
            remarks.extend(brief.is_disputed().then(|| "DISPUTED".to_owned()));
            remarks.extend(
                brief
                    .handling
                    .iter()
                    .map(|rule| rule.as_str().to_uppercase()),
            );
            remarks.extend(
                brief
                    .areas
                    .as_ref()
                    .map(|areas| truncate(areas, AREAS_CHARS)),
            );
            remarks.extend(
                brief
                    .onset
                    .map(|onset| format!("from {}", short_minutes(onset))),
            );
        }

        vec![
            state(alert).to_owned(),
            alert.owner.to_string(),
            short_minutes(alert.received_at),
            alert.code.clone(),
            truncate(&labelled(alert.tlp, &alert.title), TITLE_CHARS),
            remarks.join("; "),
        ]
    };
    if !duty.incidents.is_empty() {
        out.table(
            &["severity", "owner", "received", "code", "title", "state"],
            duty.incidents.iter().take(LINES_MAX).map(row).collect(),
        )?;
    }
    if duty.incidents.len() > LINES_MAX {
        out.line(&format!(
            "and {} more; see `vatra duty handover`",
            duty.incidents.len() - LINES_MAX
        ))?;
    }

    if !duty.notes.is_empty() {
        out.line(&format!("\n{}", print::bold("Notes")))?;
    }
    for note in &duty.notes {
        let code = note.alert.map(|alert| alert.code()).unwrap_or_default();
        out.line(&format!("{code:9}  {}", print::sanitize(&note_line(note))))?;
    }

    match outages {
        Some(report) => outages::show_events(report, LINES_MAX, out)?,
        None => out.line(&format!("\n{}", print::bold(OUTAGES_UNKNOWN)))?,
    }

    show_on_call(&duty.on_call, out)
}

fn show_attention(attention: &Attention, out: &mut Printer) -> anyhow::Result<()> {
    out.line(&format!("\n{}", print::bold(&attention_heading(attention))))?;

    for item in attention.items.iter().take(LINES_MAX) {
        show_item(item, out)?;
        let command = closing_command(item);
        out.line(&format!("{:24}To close: {command}", ""))?;
        if item.action == AttentionAction::Call {
            let command = command.replace("--reached", "--not-reached");
            out.line(&format!("{:24}If nobody answers: {command}", ""))?;
        }
        if let Some(end) = item.parts().iter().filter_map(|it| it.paused_until).min() {
            out.line(&format!("{:24}Pages resume at {}", "", short_minutes(end)))?;
        }
    }
    let more = attention.items.len().saturating_sub(LINES_MAX);
    if more > 0 {
        out.line(&format!("and {more} more; use --json to list all"))?;
    }

    let awaits_acknowledgement =
        |item: &&AttentionItem| item.action == AttentionAction::Acknowledge;
    if attention
        .items
        .iter()
        .filter(awaits_acknowledgement)
        .count()
        > 1
    {
        out.line(
            "To list all unacknowledged alerts and acknowledge them at once: vatra alert ack --all",
        )?;
    }

    for waiting in &attention.inbox {
        out.line(&format!("{}; run `vatra inbox list`", inbox_line(waiting)))?;
    }

    Ok(())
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

fn show_on_call(on_call: &[OnCall], out: &mut Printer) -> anyhow::Result<()> {
    out.line("")?;
    out.line(&print::bold("On call now"))?;

    let mut rows = Vec::new();
    for call in on_call {
        let mut member = vec![
            call.member.to_string(),
            call.local_time.clone().unwrap_or_default(),
        ];
        let mut remarks = Vec::from_iter(call.unreachable.then_some("unreachable"));

        for entry in call_list(call) {
            remarks.extend(entry.is_next.then_some("next"));
            let mut row = std::mem::replace(&mut member, vec![String::new(); 2]);
            row.extend([
                entry.phone,
                labelled_contact(call, &entry.owner),
                entry.as_of,
            ]);
            row.push(std::mem::take(&mut remarks).join(", "));
            rows.push(row);
        }
    }

    out.table(
        &["member", "local time", "phone", "contact", "as of", ""],
        rows,
    )?;
    Ok(())
}
