//! `vatra alert`: publishes, imports, reads and responds to alerts.

mod attachments;
mod claim;
mod import;
mod indicators;
mod paste;
mod publish;
mod reach;
mod read;
mod respond;
mod search;
mod thread;
mod view;

use clap::{Args, Subcommand};
use vatra_api_types::routes::{CancelAlert, ResolveAlert};
use vatra_api_types::{ClosingBody, IfMatch, WriteResult};
use vatra_protocol::RecordPrefix;

pub(crate) use self::search::{SearchArgs, search};
pub(crate) use self::view::short_minutes;
use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum AlertCommand {
    /// Publish an alert from options, a JSON file, or both.
    Publish(publish::PublishArgs),
    /// Import alerts from an NDJSON, KEV, MISP, STIX or CSAF file, or a list of indicators.
    Import(import::ImportArgs),
    /// List alerts, most recently received first.
    List(read::ListArgs),
    /// Show an alert with its responses and conflicts.
    Show(read::ShowArgs),
    /// List all indicators of an alert (`show` prints only the first few).
    Indicators(indicators::IndicatorsArgs),
    /// Update an alert for which this member is a writer.
    Update(publish::UpdateArgs),
    /// Change the recipients or lower the label of this member's alert, by replacing it with a new alert.
    Readdress(publish::ReaddressArgs),
    /// Acknowledge one or more alerts, which stops their pages.
    Ack(respond::AckArgs),
    /// Record this member's response to an alert.
    Respond(respond::RespondArgs),
    /// Add a comment to an alert, optionally as a question to one member.
    Comment(thread::CommentArgs),
    /// Show the comment thread of an alert.
    Comments(IdArgs),
    /// List the alerts that an alert links to, and those that link to it.
    Related(IdArgs),
    /// Attach a file to an alert for which this member is a writer.
    Attach(attachments::AttachArgs),
    /// List the attachments of an alert, with the progress of their transfer.
    Attachments(IdArgs),
    /// Save an attachment to a file, after verifying its hash.
    Download(attachments::DownloadArgs),
    /// Claim an alert, so that other operators at this site do not duplicate the work.
    Claim(claim::ClaimArgs),
    /// Release this site's claim on an alert.
    Release(claim::ReleaseArgs),
    /// Withdraw an alert that should not have been sent.
    Cancel(CloseArgs),
    /// Mark an alert as resolved because the threat has ended.
    Resolve(CloseArgs),
    /// Show the delivery state of an alert for each member and node.
    Reach(reach::ReachArgs),
}

#[derive(Debug, Args)]
pub(crate) struct IdArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
}

#[derive(Debug, Args)]
pub(crate) struct CloseArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Reason, visible to all readers of the alert.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs a `vatra alert` subcommand.
pub(crate) fn run(
    command: AlertCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        AlertCommand::Publish(args) => publish::publish(&args, target, out),
        AlertCommand::Import(args) => import::run(&args, target, out),
        AlertCommand::List(args) => read::list(&args, target, out),
        AlertCommand::Show(args) => read::show(&args, target, out),
        AlertCommand::Indicators(args) => indicators::run(&args, target, out),
        AlertCommand::Update(args) => publish::update(&args, target, out),
        AlertCommand::Readdress(args) => publish::readdress(&args, target, out),
        AlertCommand::Ack(args) => respond::acknowledge(&args, target, out),
        AlertCommand::Respond(args) => respond::run(&args, target, out),
        AlertCommand::Comment(args) => thread::comment(args, target, out),
        AlertCommand::Comments(args) => thread::comments(&args, target, out),
        AlertCommand::Related(args) => thread::related(&args, target, out),
        AlertCommand::Attach(args) => attachments::attach(&args, target, out),
        AlertCommand::Attachments(args) => attachments::list(&args, target, out),
        AlertCommand::Download(args) => attachments::download(&args, target, out),
        AlertCommand::Claim(args) => claim::claim(&args, target, out),
        AlertCommand::Release(args) => claim::release(&args, target, out),
        AlertCommand::Cancel(args) => cancel(args, target, out),
        AlertCommand::Resolve(args) => resolve(args, target, out),
        AlertCommand::Reach(args) => reach::reach(&args, target, out),
    }
}

fn cancel(args: CloseArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let body = ClosingBody {
        reason: args.reason,
    };
    let written = api.call(CancelAlert {
        id,
        if_match: IfMatch::default(),
        body,
    })?;
    print_write_result(&written, &format!("cancelled {id}"), out)
}

fn resolve(args: CloseArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let body = ClosingBody {
        reason: args.reason,
    };
    let written = api.call(ResolveAlert {
        id,
        if_match: IfMatch::default(),
        body,
    })?;
    print_write_result(&written, &format!("resolved {id}"), out)
}

/// Warns if the result of a write reports that the record is close to its size or history limit.
pub(super) fn warn_if_near_limit(written: &WriteResult) {
    if let Some(percent) = written.limit_used_percent {
        print::warning(&format!(
            "the record is at {percent}% of its size or history limit; remove content, or continue in a new record"
        ));
    }
}

/// Prints all warnings that the result of a write contains.
fn print_warnings(written: &WriteResult) {
    warn_if_near_limit(written);
    if !written.without_key.is_empty() {
        print::warning(&format!(
            "cannot be decrypted by {}: each is listed in sealing.hold, has left the federation, has joined since the item \
             was first written, or has no usable sealing key",
            print::flat(&written.without_key)
        ));
    }

    for version in &written.still_readable {
        print::warning(&format!(
            "the text of another version stays readable under a lower label; to remove it, run \
             `vatra erase {version} --only-this --reason TEXT`"
        ));
    }
}

/// Prints the result of a successful write: the response with `--json`, otherwise `summary` and the stream position.
///
/// The response proves only that this node has stored the change, so the line must not suggest a delivery.
fn print_write_result(
    written: &WriteResult,
    summary: &str,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    print_warnings(written);
    out.json_or_line(
        written,
        &format!("{summary} on this node at position {}", written.position),
    )?;
    Ok(Exit::Success)
}
