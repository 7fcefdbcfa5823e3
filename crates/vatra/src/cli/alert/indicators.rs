//! `vatra alert indicators`: lists all indicators of an alert as a table, CSV or JSON.

use clap::Args;
use serde_json::json;
use vatra_api_types::routes::{ReadAlert, ReadAlertIndicators};
use vatra_api_types::{IndicatorPage, PageLimit, ValueListing};
use vatra_formats::export::tlp_label;
use vatra_protocol::{RecordId, RecordPrefix};
use vatra_schema::alert_elements::Indicator;

use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer, flat};
use crate::cli::target::Target;
use crate::cli::tlp;

/// Number of indicators requested per page.
const PAGE_ITEMS: usize = 1000;

#[derive(Debug, Args)]
pub(crate) struct IndicatorsArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Print CSV. Values that a spreadsheet would evaluate as a formula are prefixed with an apostrophe.
    #[arg(long)]
    csv: bool,
}

/// Prints all indicators of an alert. Returns `Exit::Partial` (exit code 3) if some have not yet reached the node.
pub(crate) fn run(
    args: &IndicatorsArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    if args.csv && out.is_json() {
        return Err(usage("--csv cannot be used with --json"));
    }

    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let IndicatorPage {
        tlp,
        mut items,
        total,
        missing,
        listings,
        ..
    } = fetch_all(id, &api)?;

    // The output is used without the alert, and a script may read only the detection flag.
    let alert = api.call(ReadAlert { id })?.alert;
    for item in &mut items {
        if alert.is_context(item) {
            item.to_ids = Some(false);
        }
    }

    let handling = flat(&alert.handling);
    if out.is_json() {
        out.json(&json!({"tlp": tlp, "handling": alert.handling, "items": items, "total": total, "missing": missing, "listings": listings}))?;
    } else if args.csv {
        out.raw(to_csv(&items, &tlp_label(tlp), &handling).as_bytes())?;
    } else {
        out.line(&tlp::heading(tlp))?;
        if !handling.is_empty() {
            out.line(&format!("Handling: {handling}"))?;
        }
        out.table(
            &["iid", "type", "value", "to_ids", "blocklists"],
            items
                .iter()
                .map(|item| table_row(item, listings.get(&item.iid).map_or(&[], Vec::as_slice)))
                .collect(),
        )?;
        print::note(&format!("{} indicators", items.len()));
    }

    if missing > 0 {
        print::warning(&format!(
            "{missing} of {total} indicators have not been replicated to this node yet"
        ));
        return Ok(Exit::Partial);
    }

    Ok(Exit::Success)
}

/// Renders `items` as CSV with a header row. Every row carries the alert's TLP `label` and its `handling`.
fn to_csv(items: &[Indicator], label: &str, handling: &str) -> String {
    let handling = csv_cell(handling.to_owned());
    let mut text =
        "iid,type,value,pattern,valid_from,valid_until,to_ids,tlp,first_seen,last_seen,comment,handling\n"
            .to_owned();
    for item in items {
        let Indicator {
            modified: _,
            iid,
            kind,
            value,
            pattern,
            valid_from,
            valid_until,
            to_ids,
            first_seen,
            last_seen,
            comment,
        } = item;

        let cells = [
            flat(iid),
            flat(kind),
            flat(value),
            flat(pattern),
            flat(valid_from),
            flat(valid_until),
            flat(to_ids),
        ];
        let cells = cells.map(csv_cell).join(",");
        let details = [flat(first_seen), flat(last_seen), flat(comment)];
        let details = details.map(csv_cell).join(",");
        text += &format!("{cells},{label},{details},{handling}\n");
    }

    text
}

fn table_row(item: &Indicator, listings: &[ValueListing]) -> Vec<String> {
    let mut states = Vec::from_iter(
        listings
            .iter()
            .map(|listing| listing.reason.as_deref().unwrap_or("listed")),
    );
    states.dedup();

    let value = item.value.as_ref().or(item.pattern.as_ref());
    let to_ids = item.to_ids != Some(false);
    vec![
        item.iid.clone(),
        item.kind.clone(),
        flat(&value),
        flat(&to_ids),
        states.join("; "),
    ]
}

/// Joins all pages. The result has the strictest label that the alert had while they were read.
pub(super) fn fetch_all(id: RecordId, api: &Api) -> anyhow::Result<IndicatorPage> {
    let fetch = |cursor| {
        api.call(ReadAlertIndicators {
            id,
            limit: Some(PageLimit(PAGE_ITEMS)),
            cursor,
        })
    };
    let mut all = fetch(None)?;
    while let Some(cursor) = all.next {
        let page = fetch(Some(cursor.clone()))?;
        all.items.extend(page.items);
        all.listings.extend(page.listings);
        // Stop if the cursor does not advance, which would otherwise loop forever.
        let next = page.next.filter(|next| *next != cursor);
        all = IndicatorPage {
            tlp: all.tlp.max(page.tlp),
            items: all.items,
            listings: all.listings,
            next,
            ..page
        };
    }

    Ok(all)
}

/// Formats a CSV cell (RFC 4180), escaping formulas because indicator values are untrusted.
fn csv_cell(mut text: String) -> String {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        text.insert(0, '\'');
    }
    if text.contains(['"', ',', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_cells_are_quoted_and_formulas_escaped() {
        let cells = [
            json!("a"),
            json!("a,\"b\""),
            json!("=1+1"),
            json!(null),
            json!(true),
            json!("@x\ny"),
        ];
        let expected = ["a", "\"a,\"\"b\"\"\"", "'=1+1", "", "true", "\"'@x\ny\""];
        assert_eq!(cells.map(|value| csv_cell(flat(&value))), expected);
    }
}
