//! `vatra alert`: publishes, imports, reads and responds to alerts.

mod claim;
mod import;
mod indicators;
mod publish;
mod reach;
mod read;
mod respond;
mod view;

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use ureq::http::Method;
use vatra_model::RecordPrefix;

pub(crate) use self::view::short_minutes;
use super::exit::Exit;
use super::print::{self, Printer};
use super::status::flat;
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum AlertCommand {
    /// Publish an alert from options, a JSON file, or both.
    Publish(publish::PublishArgs),
    /// Import alerts from an NDJSON, KEV, MISP, STIX or CSAF file.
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
    /// Record this member's response to an alert.
    Respond(respond::RespondArgs),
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
pub(crate) struct CloseArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Reason, visible to all readers of the alert.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs a `vatra alert` subcommand.
pub(crate) fn run(command: AlertCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        AlertCommand::Publish(args) => publish::publish(&args, target, out),
        AlertCommand::Import(args) => import::run(&args, target, out),
        AlertCommand::List(args) => read::list(&args, target, out),
        AlertCommand::Show(args) => read::show(&args, target, out),
        AlertCommand::Indicators(args) => indicators::run(&args, target, out),
        AlertCommand::Update(args) => publish::update(&args, target, out),
        AlertCommand::Readdress(args) => publish::readdress(&args, target, out),
        AlertCommand::Respond(args) => respond::run(&args, target, out),
        AlertCommand::Claim(args) => claim::claim(&args, target, out),
        AlertCommand::Release(args) => claim::release(&args, target, out),
        AlertCommand::Cancel(args) => close(&args, "cancel", "cancelled", target, out),
        AlertCommand::Resolve(args) => close(&args, "resolve", "resolved", target, out),
        AlertCommand::Reach(args) => reach::reach(&args, target, out),
    }
}

fn close(args: &CloseArgs, verb: &str, done: &str, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut body = Map::new();
    if let Some(reason) = &args.reason {
        body.insert("reason".to_owned(), json!(reason));
    }
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let response = api.send(Method::POST, &format!("/api/v1/alerts/{id}/{verb}"), Some(&Value::Object(body)), &[])?;
    print_write_result(&response.body, &format!("{done} {id}"), out)?;
    Ok(Exit::Success)
}

/// Warns if the receipt of a write reports that the record is close to its size or history limit.
pub(super) fn warn_if_near_limit(receipt: &Value) {
    if let Some(percent) = receipt.get("limit_used_percent").and_then(Value::as_u64) {
        print::warning(&format!(
            "the record is at {percent}% of its size or history limit; remove content, or continue in a new record"
        ));
    }
}

/// Prints the result of a successful write: the API response with `--json`, otherwise `summary` and the stream
/// position.
fn print_write_result(response: &Value, summary: &str, out: &mut Printer) -> anyhow::Result<()> {
    warn_if_near_limit(response);
    if let Some(members) = response.get("without_key") {
        print::warning(&format!(
            "cannot be decrypted by {}: each is listed in sealing.hold, has left the federation, or has no usable \
             sealing key",
            flat(members)
        ));
    }
    if out.is_json() {
        out.json(response)?;
        return Ok(());
    }
    match response.get("position") {
        Some(position) => out.line(&print::sanitize(&format!("{summary} at position {position}")))?,
        None => out.line(&print::sanitize(summary))?,
    }
    Ok(())
}
