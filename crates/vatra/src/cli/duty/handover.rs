//! The duty report as a Markdown shift handover.

use std::fmt::Write as _;

use vatra_api_types::{AttentionItem, AttentionKind, DutyAlert, DutyReport, OnCall, OutageReport};
use vatra_formats::export::tlp_label;

use super::items::{brief_lines, detail_line, detail_lines};
use super::notes::note_line;
use super::summary::{call_list, inbox_line, incidents_heading, labelled_contact, remarks, state};
use super::{OUTAGES_UNKNOWN, strictest_label};
use crate::cli::outages::rows::{caveats, late_rows, outage_rows, outages_heading};
use crate::cli::print;
use crate::cli::status::format_time;
use crate::cli::tlp::labelled;

/// Renders the shift handover as Markdown that is also readable as plain text.
pub(super) fn handover(duty: &DutyReport, outages: Option<&OutageReport>) -> String {
    let label = tlp_label(strictest_label(duty, outages));
    let at = format_time(duty.at);
    let since = format_time(duty.since);
    let mut page = format!("# {label} Shift handover, {at} UTC\n\nSince {since} UTC.\n");

    for item in duty
        .attention
        .items
        .iter()
        .filter(|item| !item.has_content())
    {
        let _ = write!(page, "\n**{}** {}\n", item.code, item_line(item));
    }
    for waiting in &duty.attention.inbox {
        let _ = write!(page, "\n{}\n", escape_markdown(&inbox_line(waiting)));
    }

    let _ = write!(page, "\n## {}\n\n", incidents_heading(duty));
    for alert in &duty.incidents {
        write_incident(&mut page, alert, duty);
    }
    write_outages(&mut page, outages);
    write_on_call(&mut page, &duty.on_call);

    page.push_str("\n## Notes\n\n");
    for note in duty.notes.iter().filter(|note| {
        duty.incidents
            .iter()
            .all(|alert| Some(alert.id) != note.alert)
    }) {
        let code = note
            .alert
            .map(|alert| alert.code() + " ")
            .unwrap_or_default();
        let _ = writeln!(page, "- {code}{}", escape_markdown(&note_line(note)));
    }

    let _ = write!(page, "\n{label}\n");
    page
}

fn item_line(item: &AttentionItem) -> String {
    // The handover shows an active alert above its items.
    let detail = match &item.brief {
        Some(brief) if brief.status.is_terminal() => detail_line(&item.detail()),
        Some(_) => detail_line(&item.diff_text()),
        None => detail_lines(item).join("; "),
    };

    match detail.as_str() {
        "" => item.headline(),
        detail => format!("{}: {}", item.headline(), escape_markdown(detail)),
    }
}

fn write_incident(page: &mut String, alert: &DutyAlert, duty: &DutyReport) {
    let mut parts = vec![labelled(alert.tlp, &escape_markdown(&alert.title))];
    parts.extend(
        remarks(alert, duty)
            .iter()
            .map(|remark| escape_markdown(remark)),
    );
    let _ = writeln!(
        page,
        "- {} {} of {}: {}",
        alert.code,
        state(alert),
        alert.owner,
        parts.join("; ")
    );

    if let Some(brief) = alert.brief.as_ref().filter(|it| !it.status.is_terminal()) {
        for line in brief_lines(brief, brief.instruction.as_deref()) {
            let _ = writeln!(page, "  - {}", escape_markdown(&line));
        }
    }
    for item in &duty.attention.items {
        if item.alert == Some(alert.id) && item.kind != AttentionKind::New {
            let _ = writeln!(page, "  - {}", item_line(item));
        }
    }
    for note in duty
        .notes
        .iter()
        .filter(|note| note.alert == Some(alert.id))
    {
        let _ = writeln!(page, "  - {}", escape_markdown(&note_line(note)));
    }
}

fn write_outages(page: &mut String, report: Option<&OutageReport>) {
    let Some(report) = report else {
        let _ = writeln!(page, "\n## {OUTAGES_UNKNOWN}");
        return;
    };

    let outages = outage_rows(report);
    let mut lines = Vec::new();
    for row in &outages {
        lines.push(format!(
            "{} UTC, {}, {}: {}",
            row.from, row.duration, row.who, row.cause
        ));
    }
    for row in late_rows(report) {
        lines.push(format!(
            "Late alert {} {}: {}",
            row.alert, row.way, row.delay
        ));
    }
    lines.extend(caveats(report));

    let _ = write!(page, "\n## {}\n\n", outages_heading(outages.len()));
    for line in lines {
        let _ = writeln!(page, "- {}", escape_markdown(&line));
    }
}

fn write_on_call(page: &mut String, on_call: &[OnCall]) {
    page.push_str("\n## On call now\n\n");

    for call in on_call {
        let local_time = match &call.local_time {
            Some(time) => format!(", local time {time}"),
            None => String::new(),
        };

        let reach = if call.unreachable {
            "; UNREACHABLE"
        } else {
            ""
        };
        let _ = writeln!(page, "- {}{local_time}{reach}", call.member);

        for entry in call_list(call) {
            let phone = escape_markdown(&entry.phone);
            let owner = labelled_contact(call, &escape_markdown(&entry.owner));
            let next = if entry.is_next { "; NEXT" } else { "" };
            let _ = writeln!(page, "  - {phone}: {owner}, as of {}{next}", entry.as_of);
        }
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
    fn handover_lists_undelivered_members_outages_and_phone_numbers() {
        let at = "2026-12-20T06:00:00Z";
        let alert = json!({
            "id": "ab".repeat(16), "tlp": "green", "received_at": at, "unacknowledged": false, "status": "active",
            "code": "108M-SBXH", "severity": "severe", "owner": "UA", "title": "Substation\u{7} tripped", "missing": ["PL"],
            "claim": {"by": "Olena", "node": "ua-1", "since": at, "until": at, "token": 1},
        });
        let duty = json!({
            "tlp": "green", "at": at, "since": "2026-12-19T22:00:00Z", "not_reached": [alert],
            "incidents": [alert], "truncated": false, "notes": [], "attention": {"items": [], "truncated": false},
            "on_call": [{"member": "PL", "phones": [{"number": "+48 22 000 000"}], "name": "Duty desk",
                "people": [], "local_time": "07:00", "unreachable": true}],
        });

        let duty = serde_json::from_value(duty).unwrap();
        let page = handover(&duty, Some(&crate::cli::outages::rows::tests::example()));
        for expected in [
            "# TLP:AMBER Shift handover",
            "## Outages: 3\n",
            "- 12-03 02:10 UTC, 6 h 4 min, LT: no contact: \\<b\\>silent\n",
            "from LT: 5 h 51 min\n",
        ] {
            assert!(page.contains(expected), "{page}");
        }

        let page = handover(&duty, None);
        assert!(page.contains("## Outages: unknown"), "{page}");
        assert!(
            page.contains("- 108M-SBXH severe of UA: Substation"),
            "{page}"
        );
        assert!(
            page.contains("not delivered to PL; assigned to Olena") && !page.contains('\u{7}'),
            "{page}"
        );
        assert!(
            page.contains("- PL, local time 07:00; UNREACHABLE\n  - +48 22 000 000: Duty desk"),
            "{page}"
        );
    }
}
