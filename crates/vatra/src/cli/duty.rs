//! `vatra duty`: the duty desk summary, as terminal tables or as a Markdown shift handover.

mod clearing;
mod handover;
mod items;
mod list;
mod notes;
mod summary;

use clap::{Args, Subcommand};
use vatra_api_types::routes::{ReadDuty, ReadOutages};
use vatra_api_types::{DutyReport, OutageReport};
use vatra_protocol::{RecordPrefix, WallMs};
use vatra_schema::enums::Tlp;

pub(super) use self::clearing::{SeenArgs, open_items, show_closed};
pub(super) use self::items::{brief_lines, show_item};
use self::notes::NoteArgs;
use super::api::Api;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::target::Target;

/// The heading of the outages if the node has not reported them.
const OUTAGES_UNKNOWN: &str = "Outages: unknown";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = false)]
pub(crate) struct DutyArgs {
    /// Treat alerts as new since a duration ago (8h) or a time (2026-12-17T22:00). Default: the last 12 hours.
    #[arg(long, value_name = "TIME", value_parser = input::past, global = true)]
    since: Option<WallMs>,
    #[command(subcommand)]
    command: Option<DutyCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DutyCommand {
    /// Print the summary as Markdown for a shift handover.
    Handover,
    /// Store a note, or the outcome of a call, for this member's own desks.
    Note(NoteArgs),
    /// Clear the attention items of an alert, for everyone at this member.
    Clear {
        /// Alert ID, its first 8 or more digits, or the alert's reference code. Omit it for the items about this site
        /// and about removed alerts.
        id: Option<RecordPrefix>,
        /// Clear only the item with this key, as listed by `vatra duty --json`.
        #[arg(long = "key", value_name = "KEY")]
        keys: Vec<String>,
    },
}

pub(crate) fn run(args: &DutyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let report = || api.call(ReadDuty { since: args.since });
    match &args.command {
        Some(DutyCommand::Clear { id, keys }) => clearing::clear(*id, keys, &api, out)?,
        Some(DutyCommand::Note(note)) => notes::add_note(note, &api, out)?,
        _ if out.is_json() => out.json(&report()?)?,
        Some(DutyCommand::Handover) => {
            let duty = report()?;
            let page = handover::handover(&duty, outages_of(&duty, &api).as_ref());
            out.raw(page.as_bytes())?;
        }
        None => {
            let duty = report()?;
            list::show(&duty, outages_of(&duty, &api).as_ref(), out)?;
        }
    }

    Ok(Exit::Success)
}

/// Returns the outages of the shift. A failure is only a warning, because the officer needs the rest of the report.
fn outages_of(duty: &DutyReport, api: &Api) -> Option<OutageReport> {
    let request = ReadOutages {
        since: Some(duty.since),
        until: None,
    };
    let warn = |error: &_| print::warning(&format!("failed to read the outages: {error}"));
    api.call(request).inspect_err(warn).ok()
}

/// Returns the label of a document that has both reports.
fn strictest_label(duty: &DutyReport, outages: Option<&OutageReport>) -> Tlp {
    outages.map_or(duty.tlp, |report| report.tlp.max(duty.tlp))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_accepts_duration_or_timestamp() {
        assert_eq!(
            input::past("2026-12-17T22:00"),
            input::past("2026-12-17T22:00:00Z")
        );
        let hour = input::past("1h").expect("valid duration").0;
        assert!(input::now().0 - hour >= 3_600_000);
        assert!(input::past("yesterday").is_err());
    }
}
