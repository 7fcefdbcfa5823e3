//! `vatra alert indicators`: lists all indicators of an alert as a table, CSV or JSON.

use clap::Args;
use serde_json::{Value, json};
use vatra_formats::export::tlp_label;
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordId, RecordPrefix};

use crate::cli::api::{Api, next_page, query};
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;
use crate::cli::tlp;

/// Number of indicators requested per page.
const PAGE_ITEMS: usize = 1000;
/// Indicator fields, in CSV column order. The TLP label follows them in every row.
const COLUMNS: [&str; 7] = ["iid", "type", "value", "pattern", "valid_from", "valid_until", "to_ids"];

#[derive(Debug, Args)]
pub(crate) struct IndicatorsArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Print CSV. Values that a spreadsheet would evaluate as a formula are prefixed with an apostrophe.
    #[arg(long)]
    csv: bool,
}

/// Prints all indicators of an alert. Returns `Exit::Partial` (exit code 3) if some have not yet reached the node.
pub(crate) fn run(args: &IndicatorsArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if args.csv && out.is_json() {
        return Err(usage("--csv cannot be used with --json"));
    }
    let api = target.connect()?;
    let Indicators { tlp, items, total, missing } = fetch_all(api.alert_id(args.id)?, &api)?;
    if out.is_json() {
        out.json(&json!({"tlp": tlp, "items": items, "total": total, "missing": missing}))?;
    } else if args.csv {
        let mut text = COLUMNS.join(",") + ",tlp\n";
        for item in &items {
            text += &format!("{},{}\n", COLUMNS.map(|column| csv_cell(&item[column])).join(","), tlp_label(tlp));
        }
        out.raw(text.as_bytes())?;
    } else {
        let to_row = |item: &Value| {
            let value = if item["value"].is_null() { &item["pattern"] } else { &item["value"] };
            vec![plain(&item["iid"]), plain(&item["type"]), plain(value)]
        };
        out.line(&tlp::heading(tlp))?;
        out.table(&["iid", "type", "value"], items.iter().map(to_row).collect())?;
        print::note(&format!("{} indicators", items.len()));
    }
    if missing > 0 {
        print::warning(&format!("{missing} of {total} indicators have not been replicated to this node yet"));
        return Ok(Exit::Partial);
    }
    Ok(Exit::Success)
}

/// The indicators of one alert.
struct Indicators {
    /// Strictest label that the alert had while the pages were read.
    tlp: Tlp,
    items: Vec<Value>,
    total: u64,
    /// Number of indicators that the node has not yet received.
    missing: u64,
}

/// Fetches all pages.
fn fetch_all(id: RecordId, api: &Api) -> anyhow::Result<Indicators> {
    let (mut tlp, mut items, mut next) = (Tlp::Clear, Vec::new(), None);
    loop {
        let parameters = [("limit", Some(PAGE_ITEMS.to_string())), ("cursor", next.clone())];
        let mut page = api.get(&format!("/api/v1/alerts/{id}/indicators{}", query(&parameters)))?;
        let Some(Value::Array(page_items)) = page.get_mut("items").map(Value::take) else {
            return Err(api.unexpected("list has no `items` field".to_owned()).into());
        };
        items.extend(page_items);
        tlp = tlp.max(tlp::of(&page));
        // Stop if the cursor does not advance, which would otherwise loop forever.
        let has_advanced = next_page(&page) != next;
        next = next_page(&page);
        if next.is_none() || !has_advanced {
            let number = |field: &str| page.get(field).and_then(Value::as_u64).unwrap_or(0);
            return Ok(Indicators { tlp, items, total: number("total"), missing: number("missing") });
        }
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats a CSV cell (RFC 4180), escaping formulas because indicator values are untrusted.
fn csv_cell(value: &Value) -> String {
    let mut text = plain(value);
    if text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        text.insert(0, '\'');
    }
    if text.contains(['"', ',', '\n', '\r']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_cells_are_quoted_and_formulas_escaped() {
        let cells = [json!("a"), json!("a,\"b\""), json!("=1+1"), json!(null), json!(true), json!("@x\ny")];
        let expected = ["a", "\"a,\"\"b\"\"\"", "'=1+1", "", "true", "\"'@x\ny\""];
        assert_eq!(cells.map(|value| csv_cell(&value)), expected);
    }
}
