//! `vatra search`: full-text search, and lookup of indicator values.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use vatra_api_types::limits::LOOKUP_VALUES_MAX;
use vatra_api_types::routes::LookUpIndicators;
use vatra_api_types::{Blocking, Filters, IndicatorMatch, LookupBody, LookupItem, LookupResult};
use vatra_formats::encoding::Encoding;
use vatra_formats::export::tlp_label;
use vatra_formats::import::{INPUT_BYTES_MAX, read_text_lossy};
use vatra_formats::indicators::{Extraction, extract};
use vatra_schema::enums::Tlp;
use vatra_schema::event::FILTER_VALUE_BYTES_MAX;
use vatra_schema::fields::PATTERN_BYTES_MAX;
use vatra_schema::observable::{Observable, endpoint};

use super::read::{ListOptions, check_index, print_page};
use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::file_options::EncodingArg;
use crate::cli::input;
use crate::cli::print::{self, Printer, flat};
use crate::cli::target::Target;
use crate::cli::tlp;

/// Maximum total size of the values of one lookup request in bytes, before they are encoded as JSON.
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum length of a value in the table, in characters. A SHA-256 hash fits.
const VALUE_CHARS_MAX: usize = 64;
/// Maximum number of unrecognised values that are named on standard error. JSON output has all of them.
const UNRECOGNISED_SHOWN_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(after_help = "\
If the query is one indicator value, the output starts with the members that reported or sighted it. The exit code is \
3 if the search index is behind, because matches may then be missing.")]
pub(crate) struct SearchArgs {
    /// Words, "phrases", prefixes* and indicator values, all of which must match.
    #[arg(required_unless_present = "indicators")]
    query: Vec<String>,
    /// Look up every indicator value in a list, log or report, or in standard input with `-`.
    #[arg(long, value_name = "FILE|-", conflicts_with_all = ["query", "since", "each", "gravest", "limit", "after"])]
    indicators: Option<PathBuf>,
    #[command(flatten)]
    text: EncodingArg,
    #[command(flatten)]
    options: ListOptions,
}

/// Searches alerts or looks up values. Returns `Exit::Partial` (exit code 3) if the search index is behind.
pub(crate) fn search(
    args: &SearchArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let query = args.query.join(" ");
    if let Some(file) = &args.indicators {
        return look_up_file(file, args.text.encoding, &args.options.filters(), &api, out);
    }
    if query.trim().is_empty() {
        return Err(usage(
            "the query is empty; to list all alerts, use `vatra alert list`",
        ));
    }

    // Blocklists have no ports.
    let query = match endpoint(&query) {
        Some((host, _)) if !args.options.has_range() => host.to_string(),
        _ => query,
    };

    // A lookup has no range.
    if args.options.has_range() || Observable::detect(&query).is_none() {
        let page = args.options.fetch(Some(&query), &api)?;
        print_page(&page, out)?;
        return Ok(check_index(page.index_behind));
    }

    look_up_value(args, &query, &api, out)
}

/// Prints the alerts that have the value `query` as an indicator, then all those that mention it.
fn look_up_value(
    args: &SearchArgs,
    query: &str,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let mut result = look_up(vec![query.to_owned()], &args.options.filters(), api)?;

    // The list adds the titles, and the alerts that mention the value only in their text.
    let page = if query.len() <= FILTER_VALUE_BYTES_MAX {
        Some(args.options.fetch(Some(query), api)?)
    } else {
        None
    };
    if let Some(page) = &page {
        for item in &page.items {
            result.tlp = result.tlp.max(item.alert.tlp);
        }
        result.index_behind |= page.index_behind;
    }

    if out.is_json() {
        let mut document = json!(result);
        document["alerts"] = json!(page);
        out.json(&document)?;
    } else {
        print_matches(&result, out)?;
        if result.items.is_empty() {
            print::note(&format!(
                "no matching alert has {query} as an indicator, so none blocks it"
            ));
        }

        if let Some(page) = page
            && !page.items.is_empty()
        {
            out.line("")?;
            print_page(&page, out)?;
        }
    }
    Ok(check_index(result.index_behind))
}

fn look_up_file(
    file: &Path,
    encoding: Option<&'static Encoding>,
    filters: &Filters,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let bytes = input::read_bounded(file, INPUT_BYTES_MAX as u64)?;
    let text = read_text_lossy(&bytes, encoding).map_err(|problem| {
        anyhow::anyhow!(
            "{}: {problem}; save its text in a file, and search for that",
            file.display()
        )
    })?;

    let (values, invalid) = values_in(&text);
    let count = values.len() + invalid.len();
    anyhow::ensure!(
        count > 0,
        "{}: found no address, domain name, URL, hash or file name",
        file.display()
    );

    let mut result = look_up(values, filters, api)?;
    result.unrecognised.extend(invalid);
    if out.is_json() {
        out.json(&result)?;
    } else {
        print_matches(&result, out)?;
        print::note(&format!("{} of {count} values match", result.items.len()));
    }

    for value in result.unrecognised.iter().take(UNRECOGNISED_SHOWN_MAX) {
        print::warning(&format!(
            "unrecognised value: {}",
            print::truncate(value, VALUE_CHARS_MAX)
        ));
    }

    if result.unrecognised.len() > UNRECOGNISED_SHOWN_MAX {
        print::warning(&format!(
            "{} values are unrecognised; --json lists all",
            result.unrecognised.len()
        ));
    }

    Ok(check_index(result.index_behind))
}

/// Returns the distinct values in `text` that can be looked up, and those that are invalid.
fn values_in(text: &str) -> (Vec<String>, Vec<String>) {
    let Extraction {
        found, rejected, ..
    } = extract(text);

    // Extraction ignores file names and unknown top-level domains. Alone on a line, such a word is meant as a value.
    let is_name = |line: &&str| {
        !line.is_empty()
            && line
                .chars()
                .all(|c| c.is_alphanumeric() || ".-_".contains(c))
    };

    let names = text.lines().map(str::trim).filter(is_name).filter(|line| {
        let alone = extract(line);
        alone.found.is_empty() && alone.rejected.is_empty()
    });
    let names = BTreeSet::from_iter(names).into_iter().map(str::to_owned);
    let mut seen = BTreeSet::new();
    let values = found
        .iter()
        .filter(|found| seen.insert(&found.observable))
        .map(|found| found.observable.to_string())
        .chain(names);
    let (values, mut invalid): (Vec<_>, Vec<_>) =
        values.partition(|value| value.len() <= PATTERN_BYTES_MAX);
    invalid.extend(rejected.into_iter().map(|rejected| rejected.text));
    (values, invalid)
}

/// Looks up any number of values in batches, and joins the results.
fn look_up(values: Vec<String>, filters: &Filters, api: &Api) -> anyhow::Result<LookupResult> {
    let mut all = LookupResult {
        tlp: Tlp::Clear,
        items: Vec::new(),
        unrecognised: Vec::new(),
        index_behind: false,
    };

    let mut rest = values.into_iter().peekable();
    while rest.peek().is_some() {
        let mut values = Vec::new();
        let mut bytes = 0;
        while let Some(value) =
            rest.next_if(|_| values.len() < LOOKUP_VALUES_MAX && bytes < BATCH_BYTES_MAX)
        {
            bytes += value.len();
            values.push(value);
        }

        let result = api.call(LookUpIndicators {
            filters: filters.clone(),
            body: LookupBody { values },
        })?;
        all.tlp = all.tlp.max(result.tlp);
        all.items.extend(result.items);
        all.unrecognised.extend(result.unrecognised);
        all.index_behind |= result.index_behind;
    }

    Ok(all)
}

/// Prints the label of a result, and one line for each pair of a value and an alert.
fn print_matches(result: &LookupResult, out: &mut Printer) -> io::Result<()> {
    out.line(&tlp::heading(result.tlp))?;
    if result.items.is_empty() {
        return Ok(());
    }

    let headings = [
        "value",
        "relation",
        "alert",
        "status",
        "reported by",
        "sighted by",
        "context",
    ];
    out.line(&print::wide_table(
        &headings,
        result.items.iter().flat_map(rows).collect(),
    ))?;

    out.line("")?;
    for item in &result.items {
        let value = print::truncate(&item.value, VALUE_CHARS_MAX);
        out.line(&print::sanitize(&format!(
            "{value}: {}",
            describe_blocking(item.blocking.as_ref())
        )))?;
    }
    Ok(())
}

fn describe_blocking(blocking: Option<&Blocking>) -> String {
    let Some(blocking) = blocking else {
        return "the node is still building its blocklists".to_owned();
    };
    if !blocking.blocked {
        return format!(
            "not blocked here ({})",
            Vec::from_iter(blocking.reasons.iter().cloned()).join("; ")
        );
    }

    let mut text = format!("blocked here because of {}", flat(&blocking.listed_by));
    match blocking.until {
        Some(until) => text += &format!(", until {until}"),
        None => text += ", until it is withdrawn",
    }
    if let Some(tlp) = blocking.tlp.filter(|tlp| *tlp > Tlp::Green) {
        text += &format!(", only for consumers with {} clearance", tlp_label(tlp));
    }
    text
}

fn rows(item: &LookupItem) -> Vec<Vec<String>> {
    let value = print::truncate(&item.value, VALUE_CHARS_MAX);
    let mut rows = Vec::from_iter(item.alerts.iter().map(|alert| row(&value, alert)));
    if item.total > rows.len() as u64 {
        let total = format!("{} in all", item.total);
        let none = String::new;
        rows.push(vec![
            value,
            none(),
            total,
            none(),
            flat(&item.reported_by),
            flat(&item.sighted_by),
            none(),
        ]);
    }

    rows
}

fn row(value: &str, alert: &IndicatorMatch) -> Vec<String> {
    let mut sighted_by = BTreeSet::new();
    let mut context = BTreeSet::new();
    for sighting in &alert.sightings {
        if sighting.positive {
            sighted_by.insert(sighting.member);
        } else {
            context.insert(format!(
                "negative sighting by {} ({})",
                sighting.member, sighting.kind
            ));
        }
    }
    if alert.context_only {
        context.insert("context only".to_owned());
    }

    let status = if alert.expired {
        "expired"
    } else {
        alert.status.as_str()
    };
    let covered_by = alert
        .covered_by
        .as_ref()
        .map(|wider| format!(" ({wider})"))
        .unwrap_or_default();
    vec![
        value.to_owned(),
        flat(&alert.relation) + &covered_by,
        alert.id.code(),
        status.to_owned(),
        alert.owner.to_string(),
        flat(&sighted_by),
        flat(&context),
    ]
}
