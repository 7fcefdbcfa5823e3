//! `vatra bundle`: offline transfer of entries between nodes that have no network path.

mod encryption;
mod export;
mod files;
mod import;
mod inspect;
mod summary;

use std::io::{IsTerminal, stdout};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use vatra_api_types::routes::ReadFrontier;
use vatra_bundle::RECEIPT_BYTES_MAX;
use vatra_client::blocking::wait;
use vatra_protocol::MemberCode;

pub(crate) use self::files::AtomicFile;
pub(crate) use self::import::progress_bar;
use super::exit::{Exit, usage};
use super::print::Printer;
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum BundleCommand {
    /// Export entries to a bundle file for offline transfer to another node.
    ///
    /// A bundle contains a signed manifest, the charter, the entries (highest priority first) and a signed trailer. It
    /// is encrypted so that every member, but no courier, can read it. It is written under a temporary name and renamed once it is complete and on disk. If an export is interrupted, run
    /// it again.
    Export(ExportArgs),
    /// Show and verify the contents of a bundle, receipt or frontier file (no node required).
    Inspect(InspectArgs),
    /// Import a bundle and write a receipt for the sender.
    ///
    /// The whole file is verified before any entry is applied, so a bundle that is corrupt, truncated, forged or from
    /// another federation changes nothing. Importing is idempotent. If an import is interrupted, run it again to
    /// resume.
    Import(ImportArgs),
    /// Print this node's signed frontier file, for use with `export --since` on another node.
    ///
    /// The frontier lists the height of each log that this node stores. With --json, the decoded contents are printed
    /// as by `vatra bundle inspect`; that output cannot be used with --since.
    Frontier,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Bundle file to write.
    file: PathBuf,
    /// Omit entries covered by this receipt or frontier file from the receiving node.
    #[arg(long, value_name = "FRONTIER", conflicts_with = "receiver")]
    since: Option<PathBuf>,
    /// Omit entries that every node of this member is known to have. Only recent reports from those nodes count.
    #[arg(long = "for", value_name = "MEMBER")]
    receiver: Option<MemberCode>,
    /// Encrypt the file only for the member given with --to, instead of for all members.
    #[arg(long, requires = "to")]
    sealed: bool,
    /// Member that can decrypt the sealed bundle.
    #[arg(long, value_name = "MEMBER", requires = "sealed")]
    to: Option<MemberCode>,
    /// Do not encrypt the file, so that a node without a sealing key can import it. Whoever gets the file can read its
    /// TLP:CLEAR and TLP:GREEN records.
    #[arg(long, conflicts_with = "sealed")]
    unencrypted: bool,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Bundle, receipt or frontier file.
    file: PathBuf,
    /// Charter file to verify against (default: the charter inside the bundle, which proves only internal consistency).
    #[arg(long, value_name = "CHARTER")]
    charter: Option<PathBuf>,
    /// Key directory of a member, to decrypt the bundle with its sealing keys (default: those of the node in --dir).
    #[arg(long, value_name = "DIR")]
    member: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Bundle file to import.
    file: PathBuf,
    /// Receipt file to write (default: FILE.receipt, next to the bundle).
    #[arg(long, value_name = "RECEIPT")]
    receipt: Option<PathBuf>,
    /// Key directory of a member, to decrypt the bundle here for a node that has no sealing key, such as a relay.
    #[arg(long, value_name = "DIR")]
    member: Option<PathBuf>,
    /// Overwrite the receipt file if it exists.
    #[arg(long)]
    force: bool,
}

/// Runs a `vatra bundle` subcommand.
pub(crate) fn run(
    command: BundleCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        BundleCommand::Export(args) => export::run(&args, target, out),
        BundleCommand::Inspect(args) => inspect::run(&args, target, out),
        BundleCommand::Import(args) => import::run(&args, target, out),
        BundleCommand::Frontier => frontier(target, out),
    }
}

fn frontier(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if stdout().is_terminal() && !out.is_json() {
        return Err(usage(
            "the frontier file is binary; redirect it to a file: `vatra bundle frontier > FILE`",
        ));
    }

    let api = target.connect()?;
    let bytes = wait(async {
        api.download(ReadFrontier {})
            .await?
            .bytes(RECEIPT_BYTES_MAX)
            .await
    })?;
    if out.is_json() {
        return inspect::show_receipt(&bytes, None, out);
    }

    out.raw(&bytes)?;
    Ok(Exit::Success)
}
