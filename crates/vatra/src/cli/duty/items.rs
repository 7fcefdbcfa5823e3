//! Attention items as text, with the commands that close them.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use vatra_api_types::{AttentionAction, AttentionItem};
use vatra_protocol::Sha256;
use vatra_schema::brief::{Brief, marking};

use crate::cli::alert::short_minutes;
use crate::cli::print::{self, Printer, truncate};
use crate::cli::tlp::labelled;

/// Maximum length of the detail of an attention item, in characters.
const DETAIL_CHARS: usize = 400;

/// Width of the title column in characters.
pub(super) const TITLE_CHARS: usize = 46;

/// The fields of an alert for which `vatra alert update` has an option of the same name.
const OPTION_FIELDS: [&str; 12] = [
    "body",
    "certainty",
    "confidence",
    "effective",
    "event",
    "expires",
    "instruction",
    "kind",
    "onset",
    "severity",
    "title",
    "urgency",
];

pub(in crate::cli) fn show_item(item: &AttentionItem, out: &mut Printer) -> std::io::Result<()> {
    let title = truncate(
        &print::sanitize(&labelled(item.tlp, &item.title)),
        TITLE_CHARS,
    );
    let separator = if title.is_empty() { "" } else { ": " };
    out.line(&format!(
        "{}  {}  {}{separator}{title}",
        short_minutes(item.at),
        item.code,
        print::severity(item.severity, &item.headline())
    ))?;

    for line in detail_lines(item) {
        out.line(&format!("{:24}{line}", ""))?;
    }

    Ok(())
}

/// Returns the lines that show an alert, with `text` as its current orders.
///
/// Orders are not shortened, because two of them may differ only in their last step.
pub(in crate::cli) fn brief_lines(brief: &Brief, text: Option<&str>) -> Vec<String> {
    let mut lines = vec![detail_line(&circumstances(brief))];
    lines.extend(brief.dispute().map(str::to_owned));
    lines.extend(text.map(whole_line));
    for other in brief.other_instructions() {
        lines.push(format!("Other instruction: {}", whole_line(other)));
    }

    lines
}

/// Returns the detail of an item: its alert or its text, or one line for each member to call, and then its diff.
pub(super) fn detail_lines(item: &AttentionItem) -> Vec<String> {
    let detail = item.detail();
    let mut lines = match &item.brief {
        Some(brief) => brief_lines(brief, item.text.as_deref()),
        None if item.calls.is_empty() => vec![detail_line(&detail)],
        None => detail.lines().map(detail_line).collect(),
    };

    lines.push(detail_line(&item.diff_text()));
    lines.retain(|line| !line.is_empty());
    lines
}

/// Returns the start of `text` as one line that is safe to print.
pub(super) fn detail_line(text: &str) -> String {
    truncate(&whole_line(text), DETAIL_CHARS)
}

/// Returns `text` as one line that is safe to print.
fn whole_line(text: &str) -> String {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    print::sanitize(&line)
}

/// Returns the label, the restrictions, the severity, the place and the times of an alert on one line.
fn circumstances(brief: &Brief) -> String {
    let mut parts = vec![
        marking(brief.tlp, &brief.handling),
        brief.severity.to_string(),
    ];
    parts.extend(brief.place());
    parts.extend(brief.period());
    parts.join("; ")
}

/// Returns the command that closes an item.
pub(super) fn closing_command(item: &AttentionItem) -> String {
    let code = &item.code;
    let member = item
        .member
        .map_or("MEMBER".to_owned(), |member| member.to_string());
    let mut tags = BTreeSet::from_iter(with_calls(item).map(tag_of));
    tags.extend(
        item.calls
            .iter()
            .filter_map(|it| Some(it.more.as_ref()?.key.clone())),
    );
    let tags = Vec::from_iter(tags).join(",");

    match item.action {
        AttentionAction::Acknowledge => format!("vatra alert ack {code}"),
        AttentionAction::Reply => {
            format!("vatra alert comment {code} TEXT --ask {member} --seen {tags}")
        }
        AttentionAction::Call => format!("vatra duty note TEXT --reached {member} --seen {tags}"),
        AttentionAction::Settle => settling_command(code, &item.fields),
        AttentionAction::Clear if item.has_content() => format!("vatra duty clear {code}"),
        AttentionAction::Clear => "vatra duty clear".to_owned(),
    }
}

/// Returns the command that settles a conflict of `fields` in the alert `code`.
fn settling_command(code: &str, fields: &[String]) -> String {
    if fields.iter().any(|field| field == "status") {
        return format!(
            "vatra alert cancel {code}, or resolve it, or keep it active in the console"
        );
    }

    let mut command = format!("vatra alert update {code}");
    for field in fields {
        if !OPTION_FIELDS.contains(&field.as_str()) {
            return format!("vatra alert update {code} --file FILE");
        }

        let _ = write!(command, " --{field} VALUE");
    }

    command
}

pub(super) fn with_calls(item: &AttentionItem) -> impl Iterator<Item = &AttentionItem> {
    std::iter::once(item).chain(&item.calls)
}

/// Returns a short name for one version of an item.
pub(super) fn tag_of(item: &AttentionItem) -> String {
    // The command names the member. An isolation would otherwise have a tag for each alert and member.
    let key = match item.member {
        Some(member) => item.key.replacen(&format!(":{member}"), "", 1),
        None => item.key.clone(),
    };

    let alert = item.alert.map(|id| id.to_string()).unwrap_or_default();
    hex::encode(&Sha256::digest(alert + &key)[..4])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn long_orders_are_shown_to_their_end() {
        let steps = "Check the gauge. ".repeat(DETAIL_CHARS / 10);
        let brief = json!({
            "status": "active", "severity": "severe", "tlp": "green", "title": "Dam",
            "disputed_instructions": [format!("{steps}Shut the gates.")],
        });
        let brief = serde_json::from_value(brief).unwrap();

        let lines = brief_lines(&brief, Some(&format!("{steps}Open the gates.")));
        assert!(lines[2].ends_with("Open the gates."), "{lines:?}");
        assert!(lines[3].ends_with("Shut the gates."), "{lines:?}");
    }

    #[test]
    fn command_that_settles_a_conflict_names_what_to_write() {
        let settle = |fields: &[&str]| {
            let fields = Vec::from_iter(fields.iter().map(|field| (*field).to_owned()));
            settling_command("108M-SBXH", &fields)
        };

        assert_eq!(
            settle(&["instruction", "severity"]),
            "vatra alert update 108M-SBXH --instruction VALUE --severity VALUE"
        );
        assert!(settle(&["status"]).starts_with("vatra alert cancel 108M-SBXH"));
        assert!(settle(&["title", "translations"]).ends_with("108M-SBXH --file FILE"));
    }
}
