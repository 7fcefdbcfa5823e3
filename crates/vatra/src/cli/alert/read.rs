//! `vatra alert list` and `vatra alert show`.

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::{Value, json};
use vatra_model::schema::enums::{AlertStatus, Sector, Severity};
use vatra_model::{MemberCode, RecordPrefix};

use super::view;
use crate::cli::api::{Api, next_page, query};
use crate::cli::exit::Exit;
use crate::cli::fields::enum_parser;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::status::{effective_status, text};
use crate::cli::target::Target;
use crate::cli::tlp::{self, labelled};

/// Maximum number of alerts per list request.
const PAGE_ITEMS_MAX: usize = 200;
/// Length of the ID prefix shown in lists. Every command accepts a prefix of this length.
const ID_DIGITS: usize = 8;
/// Maximum length of a title in a list, in characters, so that each alert fits on one line.
const TITLE_CHARS_MAX: usize = 48;

/// Maximum length of a change description in the history table, in characters.
const OPS_CHARS_MAX: usize = 240;
/// Maximum length of the supplied names of one change in the history table, in characters.
const NAMES_CHARS_MAX: usize = 40;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List only alerts of this severity.
    #[arg(long, value_parser = enum_parser(Severity::ALL, Severity::as_str))]
    severity: Option<Severity>,
    /// List only alerts for this sector.
    #[arg(long, value_parser = enum_parser(Sector::ALL, Sector::as_str))]
    sector: Option<Sector>,
    /// List only alerts owned by this member.
    #[arg(long, value_name = "MEMBER")]
    owner: Option<MemberCode>,
    /// List only alerts with this status. Expired alerts do not count as active.
    #[arg(long, value_parser = PossibleValuesParser::new(AlertStatus::ALL.iter().map(|word| word.as_str()).chain(["expired"])))]
    status: Option<String>,
    /// List only alerts received or changed since a duration ago (8h), a time (2026-12-17T22:00) or a stream position.
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<String>,
    /// List only alerts whose title or body contains this text.
    #[arg(long)]
    text: Option<String>,
    /// Apply a filter, such as min_severity=moderate or kind=outage. If repeated, all filters must match.
    #[arg(long = "filter", value_name = "NAME=VALUE", value_parser = input::filter)]
    filters: Vec<(String, String)>,
    /// List alerts separately instead of grouping those that one member published about the same item.
    #[arg(long)]
    each: bool,
    /// Sort by severity (highest first), then by most recently received.
    #[arg(long, conflicts_with_all = ["severity", "after"])]
    gravest: bool,
    /// Maximum number of alerts to list.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    /// Continue from the cursor printed by a previous list.
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Show the change history (time, member, token and change) instead of the current state.
    #[arg(long)]
    history: bool,
}

/// Lists alerts, up to `--limit`.
pub(crate) fn list(args: &ListArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let (items, next, total) =
        if args.gravest { fetch_by_severity(args, &api)? } else { fetch_pages(args, &api, args.severity, args.limit)? };
    if out.is_json() {
        out.json(&json!({"items": items, "next": next, "total": total}))?;
        return Ok(Exit::Success);
    }
    let rows = items.iter().map(|alert| {
        let title = print::truncate(&labelled(alert, &text(alert, "title")), TITLE_CHARS_MAX);
        let received = view::short_minutes(&text(alert, "received_at"));
        let id = text(alert, "id").chars().take(ID_DIGITS).collect();
        vec![id, owners(alert), text(alert, "severity"), effective_status(alert), received, title]
    });
    out.table(&["id", "owner", "severity", "status", "received", "title"], rows.collect())?;
    let total = total.as_u64().filter(|total| *total >= items.len() as u64);
    let of_total = total.map_or_else(String::new, |total| format!(" of {total}"));
    print::note(&format!("{}{of_total} alerts", items.len()));
    if let Some(cursor) = next {
        print::note(&format!("for the next page, add --after {cursor}"));
    }
    Ok(Exit::Success)
}

/// Formats the owner and the number of its other alerts about the same item, such as `UA +2`.
fn owners(alert: &Value) -> String {
    match alert.get("same_item").and_then(Value::as_array).map_or(0, Vec::len) {
        0 => text(alert, "owner"),
        others => format!("{} +{others}", text(alert, "owner")),
    }
}

/// Parses `--since` into the stream position or timestamp that the API expects.
fn parse_since(text: &str) -> Result<String, String> {
    match text.parse::<u64>() {
        Ok(position) => Ok(position.to_string()),
        Err(_) => input::past(text).map(|time| time.to_string()),
    }
}

/// Like `fetch_pages`, but queries each severity in descending order. Never returns a cursor.
fn fetch_by_severity(args: &ListArgs, api: &Api) -> anyhow::Result<(Vec<Value>, Option<String>, Value)> {
    let (mut items, mut total) = (Vec::new(), 0);
    for severity in Severity::ALL.iter().rev() {
        // Keep querying after the limit is reached, because the remaining severities count towards the total.
        let rest = args.limit.saturating_sub(u32::try_from(items.len())?).max(1);
        let (alerts, _, matching) = fetch_pages(args, api, Some(*severity), rest)?;
        total += matching.as_u64().unwrap_or_default();
        items.extend(alerts);
    }
    items.truncate(args.limit as usize);
    Ok((items, None, total.into()))
}

/// Fetches pages until `limit` or the end of the list. Returns the items, the next cursor and the total.
///
/// A search scans a bounded number of alerts per page. A page can therefore be empty and still have a cursor, and its
/// total covers only the alerts scanned.
fn fetch_pages(
    args: &ListArgs,
    api: &Api,
    severity: Option<Severity>,
    limit: u32,
) -> anyhow::Result<(Vec<Value>, Option<String>, Value)> {
    let limit = limit as usize;
    let mut items = Vec::new();
    let mut next = args.after.clone();
    let mut total = Value::Null;
    loop {
        let page_items = (limit - items.len()).min(PAGE_ITEMS_MAX);
        let mut parameters = vec![
            ("severity", severity.map(|word| word.to_string())),
            ("sector", args.sector.map(|word| word.to_string())),
            ("owner", args.owner.map(|owner| owner.to_string())),
            ("status", args.status.clone()),
            ("since", args.since.clone()),
            ("text", args.text.clone()),
            ("grouped", (!args.each).then(|| "true".to_owned())),
            ("limit", Some(page_items.to_string())),
            ("cursor", next.clone()),
        ];
        parameters.extend(args.filters.iter().map(|(name, value)| (name.as_str(), Some(value.clone()))));
        let mut page = api.get(&format!("/api/v1/alerts{}", query(&parameters)))?;
        let Some(Value::Array(alerts)) = page.get_mut("items").map(Value::take) else {
            return Err(api.unexpected("list has no `items` field".to_owned()).into());
        };
        items.extend(alerts.into_iter().take(page_items));
        // Stop if the cursor does not advance, which would otherwise loop forever.
        let has_advanced = next_page(&page) != next;
        next = next_page(&page);
        total = page.get_mut("total").map_or(total, Value::take);
        if next.is_none() || !has_advanced || items.len() >= limit {
            return Ok((items, next, total));
        }
    }
}

/// Prints an alert, or its change history with `--history`.
pub(crate) fn show(args: &ShowArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let suffix = if args.history { "/history" } else { "" };
    let id = api.alert_id(args.id)?;
    let mut response = api.get(&format!("/api/v1/alerts/{id}{suffix}"))?;
    if out.is_json() {
        out.json(&response)?;
    } else if args.history {
        // Labels only rise, so the current label covers the whole history.
        out.line(&tlp::heading(tlp::of(&api.get(&format!("/api/v1/alerts/{id}"))?)))?;
        out.table(&["time", "member", "token", "section", "change"], history_rows(&response))?;
    } else {
        if view::has_many_indicators(&response) {
            // The view may contain few or none of the indicators, so fetch the first page separately.
            let path = format!("/api/v1/alerts/{id}/indicators?limit={}", view::INDICATORS_SHOWN);
            response["indicators"] = api.get(&path)?["items"].take();
        }
        view::print(&response, out)?;
    }
    Ok(Exit::Success)
}

fn history_rows(response: &Value) -> Vec<Vec<String>> {
    let items = response.get("items").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let row = |item: &Value| {
        let ops = item.get("ops").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let ops: Vec<String> = ops.iter().map(format_op).collect();
        let change = print::truncate(&ops.join("; "), OPS_CHARS_MAX);
        vec![view::minutes(&text(item, "at")), text(item, "member"), attribution(item), text(item, "section"), change]
    };
    items.iter().map(row).collect()
}

/// Formats the token behind a change, followed by the unverified names that its request supplied: `desk as "Olena"`.
fn attribution(item: &Value) -> String {
    let token = text(item, "token");
    let supplied_name = |op: &Value| {
        let key = match op["field"].as_str()? {
            "timeline" => "author",
            "acknowledged" => "by",
            _ => return None,
        };
        let value: Value = serde_json::from_str(op["value"].as_str()?).ok()?;
        value[key].as_str().filter(|name| *name != token).map(|name| format!("\"{name}\""))
    };
    let names: BTreeSet<String> = item["ops"].as_array().into_iter().flatten().filter_map(supplied_name).collect();
    if names.is_empty() {
        return token;
    }
    format!("{token} as {}", print::truncate(&Vec::from_iter(names).join(", "), NAMES_CHARS_MAX))
}

/// Formats one operation of a change, such as `set title = x`, `add countries UA` or `remove countries UA`.
fn format_op(op: &Value) -> String {
    let field = text(op, "field");
    match text(op, "op").as_str() {
        "set" => format!("set {field} = {}", text(op, "value")),
        // The key of a timeline entry is a hash. Show its content instead.
        "add" if field == "timeline" => format!("add {field} {}", text(op, "value")),
        verb @ ("add" | "remove") => format!("{verb} {field} {}", text(op, "key")),
        _ => "unknown operation".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_shows_author_and_operations() {
        let item = json!({"at": "2026-11-24T02:30:00.000Z", "member": "LT", "token": "desk", "section": "response(LT)",
            "ops": [
            {"op": "set", "field": "note", "value": "n"}, {"op": "add", "field": "advisories", "key": "u", "value": {}},
            {"op": "remove", "field": "advisories", "key": "v"}, {"op": "unknown"}]});
        let ops = "set note = n; add advisories u; remove advisories v; unknown operation";
        let expected = ["2026-11-24 02:30", "LT", "desk", "response(LT)", ops].map(str::to_owned).to_vec();
        assert_eq!(history_rows(&json!({"items": [item]})), [expected]);
    }
}
