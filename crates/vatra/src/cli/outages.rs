//! `vatra outages`: the site's outages and late alerts, as tables, JSON or an HTML page.

mod gaps;
mod html;
pub(super) mod rows;

use std::io;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use vatra_api_types::OutageReport;
use vatra_api_types::routes::ReadOutages;
use vatra_config::privileges::as_owner;
use vatra_protocol::WallMs;

use self::rows::{AvailabilityRow, caveats, late_rows, outage_rows, outages_heading};
use super::exit::Exit;
use super::print::{self, Printer};
use super::status::format_time;
use super::target::Target;
use super::{input, tlp};

#[derive(Debug, Args)]
pub(crate) struct OutagesArgs {
    /// Start of the period: a duration ago (30d) or a UTC time (2026-12-17T22:00). Default: 24 hours before its end.
    #[arg(long, value_name = "TIME", value_parser = input::past)]
    since: Option<WallMs>,
    /// End of the period, in the same form. Default: now.
    #[arg(long, value_name = "TIME", value_parser = input::past)]
    until: Option<WallMs>,
    /// HTML file to write, with a timeline. It needs no other file and no network.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(crate) fn run(args: &OutagesArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let report = api.call(ReadOutages {
        since: args.since,
        until: args.until,
    })?;

    if let Some(file) = &args.out {
        as_owner(file, || std::fs::write(file, html::page(&report)))
            .with_context(|| file.display().to_string())?;
        print::note(&format!("wrote {}", file.display()));
    }

    if out.is_json() {
        out.json(&report)?;
    } else if args.out.is_none() {
        show(&report, out)?;
    } else {
        caveats(&report).iter().for_each(|it| print::warning(it));
    }

    Ok(Exit::Success)
}

fn show(report: &OutageReport, out: &mut Printer) -> io::Result<()> {
    let since = format_time(report.since);
    let until = format_time(report.until);
    out.line(&tlp::heading(report.tlp))?;
    out.line(&format!("from {since} to {until}; times are in UTC\n"))?;

    let rows = report.availability.iter().map(|availability| {
        let row = AvailabilityRow::of(availability);
        vec![
            row.who,
            row.available,
            row.unplanned,
            row.planned,
            row.unknown,
        ]
    });
    out.table(
        &["who", "available", "unplanned", "planned", "unknown"],
        rows.collect(),
    )?;

    show_events(report, usize::MAX, out)
}

/// Prints the newest `rows_max` outages and late alerts, and what the report lacks.
pub(super) fn show_events(
    report: &OutageReport,
    rows_max: usize,
    out: &mut Printer,
) -> io::Result<()> {
    let outages = outage_rows(report).into_iter();
    let outages = Vec::from_iter(outages.map(|it| vec![it.from, it.duration, it.who, it.cause]));
    out.line(&format!(
        "\n{}",
        print::bold(&outages_heading(outages.len()))
    ))?;
    show_newest(&["from", "for", "who", "cause"], outages, rows_max, out)?;

    let late = late_rows(report).into_iter();
    let late = Vec::from_iter(late.map(|it| vec![it.alert, it.published, it.way, it.delay]));
    if !late.is_empty() {
        out.line(&format!("\n{}", print::bold("Late alerts")))?;
        show_newest(
            &["alert", "published", "direction", "late by"],
            late,
            rows_max,
            out,
        )?;
    }

    let caveats = caveats(report);
    if !caveats.is_empty() {
        out.line(&format!("\n{}", print::escape(&caveats.join("\n"))))?;
    }
    Ok(())
}

fn show_newest(
    headings: &[&str],
    mut rows: Vec<Vec<String>>,
    rows_max: usize,
    out: &mut Printer,
) -> io::Result<()> {
    let omitted = rows.len().saturating_sub(rows_max);
    rows.drain(..omitted);

    if !rows.is_empty() {
        out.table(headings, rows)?;
    }
    if omitted > 0 {
        out.line(&format!("and {omitted} earlier; see `vatra outages`"))?;
    }
    Ok(())
}
