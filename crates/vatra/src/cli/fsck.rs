//! `vatra fsck`: checks the store of a stopped node for corruption.

use std::path::PathBuf;

use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use vatra_config::NodeConfig;
use vatra_runtime::maintenance::{self, FsckOutcome};
use vatra_store::Space;

use super::exit::Exit;
use super::print::{self, Printer};

#[derive(Debug, Args)]
pub(crate) struct FsckArgs {
    /// Node directory. The node must be stopped.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// Verifies checksums, hashes, signatures, indexes and the digest.
pub(crate) fn run(args: &FsckArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let config = NodeConfig::load(&args.dir)?;
    match with_progress("rows", |progress| maintenance::fsck(&config, progress)) {
        Ok(checked) => print_report(&checked, out),
        Err(error) if maintenance::is_damaged(&config) => {
            Err(error.context("the store is damaged; run `vatra node rebuild`"))
        }
        Err(error) => Err(error),
    }
}

fn print_report(result: &FsckOutcome, out: &mut Printer) -> anyhow::Result<Exit> {
    let report = &result.report;
    let is_clean = result.is_clean();
    let findings: Vec<String> = report
        .findings
        .iter()
        .map(ToString::to_string)
        .chain(result.global_findings.iter().cloned())
        .collect();
    for finding in &findings {
        print::error(finding);
    }

    let unlisted = report
        .findings_count
        .saturating_sub(report.findings.len() as u64);
    if unlisted > 0 {
        print::error(&format!("and {unlisted} more findings"));
    }

    if out.is_json() {
        let rows: serde_json::Map<_, _> = Space::ALL
            .iter()
            .map(|space| (space.to_string(), json!(report.rows_of(*space))))
            .collect();
        out.json(&json!({
            "clean": is_clean, "repairable": result.is_repairable(), "rows": rows, "entries": result.entries, "findings": findings,
            "findings_count": report.findings_count + result.global_findings.len() as u64,
        }))?;
    } else {
        print_verdict(result, out)?;
    }

    Ok(if is_clean {
        Exit::Success
    } else {
        Exit::Failure
    })
}

/// Prints whether the store is clean, and what to do if it is not.
fn print_verdict(result: &FsckOutcome, out: &mut Printer) -> anyhow::Result<()> {
    let report = &result.report;
    let is_clean = result.is_clean();
    let rows: u64 = Space::ALL.iter().map(|space| report.rows_of(*space)).sum();
    let verdict = if is_clean { "clean" } else { "corrupt" };
    out.line(&format!(
        "{verdict}: checked {rows} rows and the signatures of {} entries",
        result.entries
    ))?;

    if result.is_repairable() {
        out.line("only entries are corrupt; start the node to restore them from its peers")?;
    } else if !is_clean {
        out.line(
                "data other than entries is corrupt; run `vatra node rebuild` to rebuild the store from its entries",
            )?;
    }

    Ok(())
}

/// Runs `work` with a progress bar that counts `unit`.
pub(super) fn with_progress<T>(
    unit: &str,
    work: impl FnOnce(&mut dyn FnMut(u64, u64)) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let bar = progress_bar(unit);
    let result = work(&mut |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    });
    bar.finish_and_clear();
    result
}

fn progress_bar(unit: &str) -> ProgressBar {
    if !print::stderr_is_terminal() {
        return ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
    }

    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template(&format!(
        "{{bar:40}} {{human_pos}}/{{human_len}} {unit}, {{eta}} remaining"
    )) {
        bar.set_style(style);
    }

    bar
}
