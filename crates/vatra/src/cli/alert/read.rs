//! `vatra alert list` and `show`.

use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::{Value, json};
use vatra_model::schema::enums::{AlertStatus, Sector, Severity};
use vatra_model::{MemberCode, RecordPrefix};

use super::view;
use crate::cli::api::{Api, next_page, query};
use crate::cli::audience::labelled;
use crate::cli::exit::Exit;
use crate::cli::fields::enum_parser;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::status::{effective_status, text};
use crate::cli::target::Target;

/// Most alerts that one request asks for.
const PAGE_ITEMS_MAX: usize = 200;
/// Digits of an id that name an alert to all commands.
const ID_DIGITS: usize = 8;
/// Most characters of a title in a list, so that an alert has one line.
const TITLE_CHARS_MAX: usize = 48;

/// Most characters of a change in a history.
const OPS_CHARS_MAX: usize = 240;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only of this severity.
    #[arg(long, value_parser = enum_parser(Severity::ALL, Severity::as_str))]
    severity: Option<Severity>,
    /// Only of this sector.
    #[arg(long, value_parser = enum_parser(Sector::ALL, Sector::as_str))]
    sector: Option<Sector>,
    /// Only of this member.
    #[arg(long, value_name = "MEMBER")]
    owner: Option<MemberCode>,
    /// Only in this status; what has expired is not active.
    #[arg(long, value_parser = PossibleValuesParser::new(AlertStatus::ALL.iter().map(|word| word.as_str()).chain(["expired"])))]
    status: Option<String>,
    /// Only what came or changed here since then: how long ago, as 8h, a time, as 2026-12-17T22:00, or a position.
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<String>,
    /// Only with this text in title or body.
    #[arg(long)]
    text: Option<String>,
    /// Only what matches, as min_severity=moderate or kind=outage; repeated filters must all match.
    #[arg(long = "filter", value_name = "NAME=VALUE", value_parser = input::filter)]
    filters: Vec<(String, String)>,
    /// List each alert by itself, also those of several members about the same item.
    #[arg(long)]
    each: bool,
    /// List the gravest first, and of equals the newest arrival.
    #[arg(long, conflicts_with_all = ["severity", "after"])]
    gravest: bool,
    /// Most alerts to list.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    /// Go on after an earlier list, with the cursor that it ended on.
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Id of the alert; its first 8 digits or its code will do.
    id: RecordPrefix,
    /// Show the alert's changes, who made them and when, instead.
    #[arg(long)]
    history: bool,
}

/// Lists alerts page by page until the limit.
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

/// The owner, and how many others have an alert about the same item: `UA +2`.
fn owners(alert: &Value) -> String {
    match alert.get("same_item").and_then(Value::as_array).map_or(0, Vec::len) {
        0 => text(alert, "owner"),
        others => format!("{} +{others}", text(alert, "owner")),
    }
}

/// A position, or a time as the API takes it.
fn parse_since(text: &str) -> Result<String, String> {
    match text.parse::<u64>() {
        Ok(position) => Ok(position.to_string()),
        Err(_) => input::past(text).map(|time| time.to_string()),
    }
}

/// The same as `pages`, one severity after the other. There is no going on after it.
fn fetch_by_severity(args: &ListArgs, api: &Api) -> anyhow::Result<(Vec<Value>, Option<String>, Value)> {
    let (mut items, mut total) = (Vec::new(), 0);
    for severity in Severity::ALL.iter().rev() {
        // What does not fit any more still counts.
        let rest = args.limit.saturating_sub(u32::try_from(items.len())?).max(1);
        let (alerts, _, matching) = fetch_pages(args, api, Some(*severity), rest)?;
        total += matching.as_u64().unwrap_or_default();
        items.extend(alerts);
    }
    items.truncate(args.limit as usize);
    Ok((items, None, total.into()))
}

/// Fetches pages until the limit or the end: items, the next cursor, the total. A search looks into so many alerts for
/// one page, which may find none and yet tell where to go on; its total is of those alone.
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
        // Each goes on behind the one before, or this would never end.
        let has_advanced = next_page(&page) != next;
        next = next_page(&page);
        total = page.get_mut("total").map_or(total, Value::take);
        if next.is_none() || !has_advanced || items.len() >= limit {
            return Ok((items, next, total));
        }
    }
}

/// Shows one alert, or its history.
pub(crate) fn show(args: &ShowArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let suffix = if args.history { "/history" } else { "" };
    let id = api.alert_id(args.id)?;
    let mut response = api.get(&format!("/api/v1/alerts/{id}{suffix}"))?;
    if out.is_json() {
        out.json(&response)?;
    } else if args.history {
        out.table(&["time", "member", "section", "change"], history_rows(&response))?;
    } else {
        if view::has_many_indicators(&response) {
            // The view has some of them, perhaps none.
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
        vec![view::minutes(&text(item, "at")), text(item, "member"), text(item, "section"), change]
    };
    items.iter().map(row).collect()
}

/// One op of a change: `set title = x`, `add countries UA`, `remove countries UA`.
fn format_op(op: &Value) -> String {
    let field = text(op, "field");
    match text(op, "op").as_str() {
        "set" => format!("set {field} = {}", text(op, "value")),
        verb @ ("add" | "remove") => format!("{verb} {field} {}", text(op, "key")),
        _ => "unknown operation".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_shows_author_and_operations() {
        let item = json!({"at": "2026-11-24T02:30:00.000Z", "member": "LT", "section": "response(LT)", "ops": [
            {"op": "set", "field": "note", "value": "n"}, {"op": "add", "field": "advisories", "key": "u", "value": {}},
            {"op": "remove", "field": "advisories", "key": "v"}, {"op": "unknown"}]});
        let ops = "set note = n; add advisories u; remove advisories v; unknown operation";
        let expected = ["2026-11-24 02:30", "LT", "response(LT)", ops].map(str::to_owned).to_vec();
        assert_eq!(history_rows(&json!({"items": [item]})), [expected]);
    }
}
