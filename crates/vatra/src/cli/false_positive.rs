//! `vatra false-positive`: the values that this member keeps off its blocklists.

use clap::Subcommand;
use vatra_api_types::routes::{ListFalsePositives, WithdrawFalsePositive};
use vatra_api_types::{FalsePositive, FalsePositiveBody};
use vatra_protocol::RecordId;

use super::api::Api;
use super::exit::Exit;
use super::print::{self, Printer};
use super::tlp::labelled;

#[derive(Debug, Subcommand)]
pub(crate) enum FalsePositiveCommand {
    /// List the reported values, including those whose alerts are gone.
    List,
    /// Withdraw this member's reports of a value, so that it can be blocked again.
    Withdraw {
        /// The address, network, name, URL or hash.
        value: String,
    },
}

/// Runs a `vatra false-positive` subcommand, and prints the reports that it has listed or withdrawn.
pub(crate) fn run(
    command: FalsePositiveCommand,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let is_withdrawal = matches!(command, FalsePositiveCommand::Withdraw { .. });
    let reports = match command {
        FalsePositiveCommand::List => api.call(ListFalsePositives {})?,
        FalsePositiveCommand::Withdraw { value } => api.call(WithdrawFalsePositive {
            body: FalsePositiveBody { value },
        })?,
    };

    if out.is_json() {
        out.json(&reports)?;
    } else if reports.items.is_empty() {
        out.line("this member has reported no false positives")?;
    } else {
        if is_withdrawal {
            out.line(&print::bold("Withdrawn"))?;
        }

        let rows = reports.items.iter().map(row).collect();
        out.table(&["Alert", "Note", "Applies up to", "Values"], rows)?;
    }

    Ok(Exit::Success)
}

fn row(report: &FalsePositive) -> Vec<String> {
    let short =
        |id: Option<RecordId>| id.map_or("-".to_owned(), |id| format!("{:.8}", id.to_string()));
    vec![
        short(report.alert),
        short(report.note),
        report.clearance.to_string(),
        labelled(report.tlp, &print::sanitize(&report.values.join(" "))),
    ]
}
