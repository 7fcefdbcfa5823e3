//! Human-readable rendering of one alert.

use std::io;

use serde_json::Value;

use crate::cli::print::{self, Printer};
use crate::cli::status::{effective_status, flat, text};
use crate::cli::tlp::labelled;

/// Fields printed in the header, in order. Absent fields are skipped.
const HEADER_FIELDS: [&str; 24] = [
    "id",
    "code",
    "owner",
    "status",
    "kind",
    "severity",
    "tlp",
    "audience",
    "serial",
    "class",
    "sectors",
    "countries",
    "urgency",
    "certainty",
    "confidence",
    "effective",
    "onset",
    "expires",
    "issued_at",
    "modified_at",
    "classification",
    "handling",
    "vulnerabilities",
    "actions",
];

/// Maximum number of indicators printed with an alert.
pub(crate) const INDICATORS_SHOWN: usize = 10;

/// Prints an alert: header, text fields, lists, responses and conflicts.
pub(crate) fn print(alert: &Value, out: &mut Printer) -> io::Result<()> {
    let title = print::sanitize(&labelled(alert, &text(alert, "title")));
    out.line(&print::severity(&text(alert, "severity"), &title))?;
    if alert.get("cancel_disputed").and_then(Value::as_bool) == Some(true) {
        out.line(&print::health(false, "cancellation disputed: the alert was updated and cancelled concurrently"))?;
    }
    let standing = match ["end_reason", "owner_status"].map(|name| alert.get(name).and_then(Value::as_str)) {
        [Some("tombstone"), _] => Some("imported again after its owner had ended or erased it"),
        [Some(_), _] => Some("ended because its owner was removed from the federation"),
        [_, Some("observer")] => Some("the owner is now an observer and can no longer update this alert"),
        [_, Some(_)] => Some("the owner was removed from the federation; the other writers maintain this alert"),
        [None, None] => None,
    };
    standing.map_or(Ok(()), |standing| out.line(&print::health(false, standing)))?;
    if alert.get("newer_than_node").and_then(Value::as_bool) == Some(true) {
        out.line(&print::health(
            false,
            "incomplete view: this alert uses features that this node's version does not support",
        ))?;
    }
    for name in HEADER_FIELDS {
        if let Some(value) = alert.get(name).filter(|value| is_present(value)) {
            let value = if name == "status" { effective_status(alert) } else { flat(value) };
            out.line(&format!("  {name:<16}{}", print::sanitize(&value)))?;
        }
    }
    for name in ["body", "instruction"] {
        if let Some(value) = alert.get(name).and_then(Value::as_str).filter(|value| !value.is_empty()) {
            out.line(&format!("\n{}\n{}", print::bold(name), print::sanitize(value)))?;
        }
    }
    for name in ["references", "indicators", "attachments", "timeline", "supersedes", "related", "translations"] {
        let Some(value) = alert.get(name).filter(|value| is_present(value)) else { continue };
        let (heading, limit) = heading(name, alert);
        out.line(&format!("\n{}", print::bold(&heading)))?;
        for line in lines(value).iter().take(limit) {
            out.line(&format!("  {}", print::sanitize(line)))?;
        }
        if limit < usize::MAX {
            out.line(&format!("  to list all: vatra alert indicators {}", print::sanitize(&text(alert, "id"))))?;
        }
    }
    print_responses_and_conflicts(alert, out)
}

/// Returns whether the alert has more than `INDICATORS_SHOWN` indicators.
pub(crate) fn has_many_indicators(alert: &Value) -> bool {
    alert.get("indicators_total").and_then(Value::as_u64).is_some_and(|total| total > INDICATORS_SHOWN as u64)
}

/// Returns the heading of a list and the maximum number of items to print. Only indicators are truncated.
fn heading(name: &str, alert: &Value) -> (String, usize) {
    if name != "indicators" || !has_many_indicators(alert) {
        return (name.to_owned(), usize::MAX);
    }
    let total = alert.get("indicators_total").and_then(Value::as_u64).unwrap_or(0);
    (format!("{} indicators (first {INDICATORS_SHOWN} shown)", thousands(total)), INDICATORS_SHOWN)
}

/// Formats a number with thousands separators, such as `5,000`.
fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> = digits.as_bytes().rchunks(3).rev().filter_map(|group| str::from_utf8(group).ok()).collect();
    groups.join(",")
}

/// Prints the responses by member and the conflicts by field.
fn print_responses_and_conflicts(alert: &Value, out: &mut Printer) -> io::Result<()> {
    for (name, heading) in [("responses", "responses"), ("conflicts", "unresolved conflicts")] {
        let Some(fields) = alert.get(name).and_then(Value::as_object).filter(|fields| !fields.is_empty()) else {
            continue;
        };
        out.line(&format!("\n{}", print::bold(heading)))?;
        for (key, value) in fields {
            let value = match value {
                Value::Array(values) => values.iter().map(flat).collect::<Vec<_>>().join(" | "),
                value => format_response(value),
            };
            out.line(&format!("  {:<16}{}", print::sanitize(key), print::sanitize(&value)))?;
        }
    }
    Ok(())
}

/// Formats a member's response, marking it as outdated if the alert's severity has since been raised.
fn format_response(value: &Value) -> String {
    let Some(fields) = value.as_object() else { return flat(value) };
    let severity = value.pointer("/answered/severity").and_then(Value::as_str).unwrap_or("lower");
    let is_outdated = fields.get("outdated").and_then(Value::as_bool) == Some(true);
    let prefix = if is_outdated { format!("outdated (severity was {severity}): ") } else { String::new() };
    let visible = fields.iter().filter(|(name, _)| !matches!(name.as_str(), "answered" | "outdated" | "version"));
    prefix
        + &format_present_fields(&Value::Object(visible.map(|(name, value)| (name.clone(), value.clone())).collect()))
}

/// Truncates an RFC 3339 timestamp to the minute, such as `2026-11-24 02:30`.
pub(crate) fn minutes(time: &str) -> String {
    match time.get(..16) {
        Some(start) if time.len() > 16 => start.replace('T', " "),
        _ => time.to_owned(),
    }
}

/// Truncates an RFC 3339 timestamp to the minute and omits the year, for narrow tables.
pub(crate) fn short_minutes(time: &str) -> String {
    let time = minutes(time);
    time.get(5..).filter(|rest| rest.len() == 11).map_or(time.clone(), str::to_owned)
}

fn is_present(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => true,
    }
}

fn format_present_fields(value: &Value) -> String {
    let Some(fields) = value.as_object() else { return flat(value) };
    let present = fields.iter().filter(|(_, value)| is_present(value));
    present.map(|(name, value)| format!("{name} {}", flat(value))).collect::<Vec<_>>().join(", ")
}

fn lines(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.iter().map(format_present_fields).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| format!("{key}: {}", format_present_fields(value))).collect()
        }
        other => vec![flat(other)],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn timestamps_are_truncated_to_minutes() {
        assert_eq!(minutes("2026-11-24T02:30:00.000Z"), "2026-11-24 02:30");
        assert_eq!(minutes("-"), "-");
        assert_eq!(short_minutes("2026-11-24T02:30:00.000Z"), "11-24 02:30");
        assert_eq!(short_minutes("-"), "-");
    }

    #[test]
    fn long_indicator_list_is_truncated() {
        let alert = |total: u64| json!({"indicators_total": total});
        assert_eq!(heading("indicators", &alert(5000)), ("5,000 indicators (first 10 shown)".to_owned(), 10));
        assert_eq!(heading("indicators", &alert(10)), ("indicators".to_owned(), usize::MAX));
        assert_eq!(heading("references", &alert(5000)), ("references".to_owned(), usize::MAX));
    }

    #[test]
    fn empty_fields_are_omitted() {
        let response = json!({"assessment": "affected", "note": null, "advisories": [], "impact": {}});
        assert_eq!(format_present_fields(&response), "assessment affected");
    }
}
