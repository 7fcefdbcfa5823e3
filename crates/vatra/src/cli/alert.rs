//! `vatra alert`: publish, import, read and answer alerts.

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
    /// Publish one alert from options, a JSON file, or both.
    Publish(publish::PublishArgs),
    /// Import a file: alerts as NDJSON, a KEV catalogue, MISP, STIX or CSAF.
    Import(import::ImportArgs),
    /// List alerts, the newest arrival first.
    List(read::ListArgs),
    /// Show one alert with its answers and conflicts.
    Show(read::ShowArgs),
    /// Show all that an alert says to look for; `show` has the first few.
    Indicators(indicators::IndicatorsArgs),
    /// Change fields of an alert that this member may write.
    Update(publish::UpdateArgs),
    /// Give an alert to more or fewer readers: a new one takes its place.
    Readdress(publish::ReaddressArgs),
    /// Answer an alert for this member.
    Respond(respond::RespondArgs),
    /// Take an alert, so that nobody else of this site works on it.
    Claim(claim::ClaimArgs),
    /// Let go of an alert that somebody of this site has.
    Release(claim::ReleaseArgs),
    /// Withdraw an alert: it should not have been sent.
    Cancel(CloseArgs),
    /// Close an alert: what it warned of is over.
    Resolve(CloseArgs),
    /// Show which members and nodes hold an alert, and which cannot have it.
    Reach(reach::ReachArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CloseArgs {
    /// Id of the alert; its first 8 digits or its code will do.
    id: RecordPrefix,
    /// Why, for all who read the alert.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs an alert command.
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

/// Tells that a write was taken: the node's answer as JSON, or one line.
fn print_write_result(response: &Value, summary: &str, out: &mut Printer) -> anyhow::Result<()> {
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
