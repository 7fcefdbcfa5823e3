//! `vatra alert list` and `vatra alert show`.

use std::collections::BTreeSet;
use std::io;

use clap::Args;
use clap::builder::PossibleValuesParser;
use vatra_api_types::routes::{ListAlerts, ReadAlert, ReadAlertHistory, ReadAlertIndicators};
use vatra_api_types::{
    AlertListItem, CursorText, Filters, HistoryItem, HistoryOp, ListParameters, PageLimit,
    PageResponse, Since,
};
use vatra_client::Error;
use vatra_protocol::{MemberCode, Position, RecordPrefix};
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::enums::{AlertStatus, Sector, Severity};
use vatra_schema::response_elements::Acknowledgement;

use super::view;
use crate::cli::api::{Api, join_pages};
use crate::cli::exit::Exit;
use crate::cli::fields::enum_parser;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;
use crate::cli::tlp;

/// Maximum number of alerts per list request.
const PAGE_ITEMS_MAX: usize = 200;
/// Maximum length of a title in a list, in characters, so that each alert fits on one line.
const TITLE_CHARS_MAX: usize = 48;

/// Maximum length of a change description in the history table, in characters.
const OPS_CHARS_MAX: usize = 240;
/// Maximum length of the supplied names of one change in the history table, in characters.
const NAMES_CHARS_MAX: usize = 40;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List only alerts that match these words, "phrases", prefixes* and indicator values, as in `vatra search`.
    #[arg(long)]
    text: Option<String>,
    #[command(flatten)]
    options: ListOptions,
}

/// Filters, order and paging of a list of alerts.
#[derive(Debug, Args)]
pub(super) struct ListOptions {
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
    since: Option<Since>,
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

impl ListOptions {
    /// Returns the conditions that the options set.
    pub(super) fn filters(&self) -> Filters {
        let options = [
            ("severity", self.severity.map(|word| word.to_string())),
            ("sector", self.sector.map(|word| word.to_string())),
            ("owner", self.owner.map(|owner| owner.to_string())),
            ("status", self.status.clone()),
        ];
        let given = options
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)));
        Filters(given.chain(self.filters.iter().cloned()).collect())
    }

    /// Returns whether `--since` or `--after` selects a part of the list.
    pub(super) fn has_range(&self) -> bool {
        self.since.is_some() || self.after.is_some()
    }

    /// Fetches the alerts that match the options and `text`, up to `--limit`.
    pub(super) fn fetch(
        &self,
        text: Option<&str>,
        api: &Api,
    ) -> Result<PageResponse<AlertListItem>, Error> {
        let filters = text
            .iter()
            .fold(self.filters(), |filters, text| filters.with("text", text));
        if self.gravest {
            self.fetch_by_severity(&filters, api)
        } else {
            self.fetch_pages(filters, api, self.limit as usize)
        }
    }

    /// Like `fetch_pages`, but queries each severity in descending order. Never returns a cursor.
    fn fetch_by_severity(
        &self,
        filters: &Filters,
        api: &Api,
    ) -> Result<PageResponse<AlertListItem>, Error> {
        let mut items = Vec::new();
        let mut total = 0;
        let mut index_behind = false;
        let limit = self.limit as usize;
        for severity in Severity::ALL.iter().rev() {
            // Keep querying after the limit is reached, because the remaining severities count towards the total.
            let wanted = limit.saturating_sub(items.len()).max(1);
            let page = self.fetch_pages(filters.clone().with("severity", severity), api, wanted)?;
            total += page.total;
            index_behind |= page.index_behind;
            items.extend(page.items);
        }

        items.truncate(limit);
        Ok(PageResponse {
            items,
            next: None,
            total,
            index_behind,
        })
    }

    /// Fetches pages until `limit` or the end of the list.
    fn fetch_pages(
        &self,
        filters: Filters,
        api: &Api,
        limit: usize,
    ) -> Result<PageResponse<AlertListItem>, Error> {
        let query = ListParameters {
            since: self.since,
            grouped: !self.each,
            filters,
            ..ListParameters::default()
        };
        join_pages(
            self.after.clone().map(CursorText),
            limit,
            |cursor, wanted| {
                let limit = Some(PageLimit(wanted.min(PAGE_ITEMS_MAX)));
                api.call(ListAlerts {
                    query: ListParameters {
                        limit,
                        cursor,
                        ..query.clone()
                    },
                })
            },
        )
    }
}

/// Lists alerts, up to `--limit`.
pub(crate) fn list(args: &ListArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let page = args
        .options
        .fetch(args.text.as_deref(), &target.connect()?)?;
    print_page(&page, out)?;
    Ok(check_index(page.index_behind))
}

/// Prints a list of alerts as a table or as JSON.
pub(super) fn print_page(page: &PageResponse<AlertListItem>, out: &mut Printer) -> io::Result<()> {
    if out.is_json() {
        return out.json(page);
    }

    out.table(
        &["code", "owner", "severity", "status", "received", "title"],
        page.items.iter().map(row).collect(),
    )?;

    // The total of a search covers only the alerts that its last page scanned.
    let of_total = if page.total >= page.items.len() as u64 {
        format!(" of {}", page.total)
    } else {
        String::new()
    };
    print::note(&format!("{}{of_total} alerts", page.items.len()));
    if let Some(cursor) = &page.next {
        print::note(&format!("for the next page, add --after {cursor}"));
    }
    Ok(())
}

/// Warns and returns [`Exit::Partial`] if the search index is behind, so that no script concludes that nothing is known.
pub(super) fn check_index(is_behind: bool) -> Exit {
    if !is_behind {
        return Exit::Success;
    }
    print::warning(
        "the search index is behind, so matching alerts may be missing; repeat the search later",
    );
    Exit::Partial
}

/// Formats an alert. Its owner is followed by the number of other alerts about the same item, such as `UA +2`.
fn row(item: &AlertListItem) -> Vec<String> {
    let AlertListItem { alert, same_item } = item;
    vec![
        alert.id.code(),
        if same_item.is_empty() {
            alert.owner.to_string()
        } else {
            format!("{} +{}", alert.owner, same_item.len())
        },
        alert.severity.to_string(),
        view::effective_status(alert).to_owned(),
        view::short_minutes(alert.received_at),
        print::truncate(&tlp::alert_title(alert), TITLE_CHARS_MAX),
    ]
}

fn parse_since(text: &str) -> Result<Since, String> {
    text.parse()
        .map(|position| Since::Position(Position(position)))
        .or_else(|_| input::past(text).map(Since::Time))
}

/// Prints an alert, or its change history with `--history`.
pub(crate) fn show(args: &ShowArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let history = || {
        api.call(ReadAlertHistory {
            id,
            limit: None,
            cursor: None,
        })
    };
    match (args.history, out.is_json()) {
        (true, true) => out.json(&history()?)?,
        (false, true) => out.json(&api.call(ReadAlert { id })?)?,
        (true, false) => {
            let rows = history()?.items.iter().map(history_row).collect();
            // Labels only rise, so the current label covers the whole history.
            out.line(&tlp::heading(api.call(ReadAlert { id })?.alert.tlp))?;
            out.table(&["time", "member", "token", "section", "change"], rows)?;
        }
        (false, false) => {
            let mut alert = api.call(ReadAlert { id })?.alert;
            if view::has_many_indicators(&alert) {
                // The view may contain few or none of the indicators, so fetch the first page separately.
                let limit = Some(PageLimit(view::INDICATORS_SHOWN));
                alert.view.indicators = api
                    .call(ReadAlertIndicators {
                        id,
                        limit,
                        cursor: None,
                    })?
                    .items;
            }

            view::print(&alert, out)?;
        }
    }

    Ok(Exit::Success)
}

fn history_row(item: &HistoryItem) -> Vec<String> {
    let change = print::truncate(
        &Vec::from_iter(item.ops.iter().map(format_op)).join("; "),
        OPS_CHARS_MAX,
    );
    vec![
        view::minutes(item.at),
        item.member.to_string(),
        attribution(item),
        item.section.clone(),
        change,
    ]
}

/// Formats the token behind a change, followed by the unverified names that its request supplied: `desk as "Olena"`.
fn attribution(item: &HistoryItem) -> String {
    let token = item.token.as_deref().unwrap_or("-");
    let mut names = BTreeSet::new();
    for op in &item.ops {
        if let Some(name) = supplied_name(op)
            && name != token
        {
            names.insert(format!("\"{name}\""));
        }
    }

    if names.is_empty() {
        return token.to_owned();
    }

    format!(
        "{token} as {}",
        print::truncate(&Vec::from_iter(names).join(", "), NAMES_CHARS_MAX)
    )
}

/// Returns the person named in a timeline entry or an acknowledgement, which an operation stores as JSON text.
fn supplied_name(op: &HistoryOp) -> Option<String> {
    let (HistoryOp::Set { field, value } | HistoryOp::Add { field, value, .. }) = op else {
        return None;
    };

    match field.as_str() {
        "timeline" => {
            serde_json::from_str::<TimelineEntry>(value.as_str()?)
                .ok()?
                .author
        }
        "acknowledged" => Some(
            serde_json::from_str::<Acknowledgement>(value.as_str()?)
                .ok()?
                .by,
        ),
        _ => None,
    }
}

/// Formats one operation of a change, such as `set title = x`, `add countries UA` or `remove countries UA`.
fn format_op(op: &HistoryOp) -> String {
    match op {
        HistoryOp::Set { field, value } if value.is_null() => format!("set {field} = -"),
        HistoryOp::Set { field, value } => format!("set {field} = {}", print::flat(value)),
        // The key of a timeline entry is a hash. Show its content instead.
        HistoryOp::Add { field, value, .. } if field == "timeline" => {
            format!("add {field} {}", print::flat(value))
        }
        HistoryOp::Add { field, key, .. } => format!("add {field} {key}"),
        HistoryOp::Remove { field, key } => format!("remove {field} {key}"),
        HistoryOp::Unknown => "unknown operation".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_protocol::{ChangeId, LogId, NodeKey};
    use vatra_schema::change::Initiator;

    use super::*;

    #[test]
    fn history_shows_author_and_operations() {
        let item = json!({"at": "2026-11-24T02:30:00.000Z", "member": "LT", "token": "desk", "section": "response(LT)",
            "change": ChangeId([0; _]), "position": 1, "received_at": "2026-11-24T02:30:00.000Z", "node": NodeKey([0; _]),
            "initiator": Initiator::default(), "log": LogId([0; _]), "seq": 1, "action": "edit", "ops": [
            {"op": "set", "field": "note", "value": "n"}, {"op": "add", "field": "advisories", "key": "u", "value": {}},
            {"op": "remove", "field": "advisories", "key": "v"}, {"op": "unknown"}]});

        let ops = "set note = n; add advisories u; remove advisories v; unknown operation";
        let expected = ["2026-11-24 02:30", "LT", "desk", "response(LT)", ops]
            .map(str::to_owned)
            .to_vec();
        assert_eq!(
            history_row(&serde_json::from_value(item).unwrap()),
            expected
        );
    }
}
