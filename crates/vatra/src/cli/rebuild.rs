//! `vatra node rebuild`: derives a new store from the entries of the present one.

use std::path::PathBuf;

use clap::Args;
use vatra_config::NodeConfig;
use vatra_founding::charter_changes::abbreviate;
use vatra_runtime::maintenance::{self, Reading, RebuildOutcome};

use super::exit::Exit;
use super::fsck::with_progress;
use super::print::Printer;

#[derive(Debug, Args)]
#[command(after_help = "\
A node does this by itself when its store is damaged or an upgrade changes the schema. Run it after you have changed \
store.engine, or if `vatra doctor` reports a divergence. The disk needs space for a second store.")]
pub(crate) struct RebuildArgs {
    /// Node directory. The node must be stopped.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Search the store's files for entries without using the storage engine, if the damage crashes or hangs it.
    #[arg(long)]
    raw: bool,
}

pub(super) fn run(args: &RebuildArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let config = NodeConfig::load(&args.dir)?;
    let reading = if args.raw {
        Reading::RawFiles
    } else {
        Reading::Engine
    };
    let outcome = with_progress("steps", |progress| {
        maintenance::rebuild(&config, reading, vatra_runtime::clock::wall(), progress)
    })?;

    if out.is_json() {
        out.json(&outcome)?;
    } else {
        print_outcome(&outcome, out)?;
    }
    Ok(Exit::Success)
}

pub(super) fn print_outcome(outcome: &RebuildOutcome, out: &mut Printer) -> anyhow::Result<()> {
    let RebuildOutcome {
        entries,
        loss,
        kept,
        left_out,
    } = outcome;
    out.line(&format!("rebuilt the store from {entries} entries"))?;

    if !loss.ranges.is_empty() {
        let ranges = loss
            .ranges
            .iter()
            .map(|(log, from, to)| format!("{from} to {} of log {log}", to - 1));
        out.line(&format!(
            "not recovered: {} entries, which the node requests from its peers: {}",
            loss.entries(),
            abbreviate(ranges)
        ))?;
    }
    if !loss.records.is_empty() {
        out.line(&format!(
            "affected records: {}",
            abbreviate(loss.records.keys().map(ToString::to_string))
        ))?;
    }
    if loss.may_be_incomplete {
        out.line(
            "the newest entries may have been lost without a trace; check your latest alerts",
        )?;
    }
    for reason in left_out {
        out.line(&format!("left out what this version cannot read: {reason}"))?;
    }
    if let Some(kept) = kept {
        out.line(&format!(
            "the damaged store is kept at {} for the grace period of erasures",
            kept.display()
        ))?;
    }

    Ok(())
}
