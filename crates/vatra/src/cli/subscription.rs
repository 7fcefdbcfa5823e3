//! `vatra subscription`, and what `vatra sink` shares with it.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use vatra_model::WallMs;

use super::api::{Api, percent_encode};
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::status::{flat, list, text};

#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionCommand {
    /// Add a subscription for a program to follow; events wait for it from now on.
    Add {
        #[command(flatten)]
        new: NewSubscription,
        /// Name of the program's token.
        #[arg(long = "for", value_name = "TOKEN_NAME")]
        program: String,
    },
    #[command(flatten)]
    Manage(ManageCommand),
}

#[derive(Debug, Args)]
pub(crate) struct NewSubscription {
    /// Its name in the site.
    name: String,
    /// Only what matches, as min_severity=severe or sector=energy,water; repeated filters must all match.
    #[arg(long = "filter", value_name = "NAME=VALUE")]
    filters: Vec<String>,
    /// Begin with the oldest that the node holds instead of now.
    #[arg(long)]
    from_start: bool,
    /// Give these settings to one of this name; it keeps its place.
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubscriptionName {
    /// The subscription or sink.
    name: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ManageCommand {
    /// List subscriptions and sinks, with what is wrong with each.
    List,
    /// Deliver nothing, and keep the place.
    Pause(SubscriptionName),
    /// Go on at once; a sink tries its dead letters first.
    #[command(visible_alias = "redeliver")]
    Resume(SubscriptionName),
    /// Deliver again.
    Replay {
        #[command(flatten)]
        which: SubscriptionName,
        /// What this node stored since then: a time, or how long ago, as 2h.
        #[arg(long, value_name = "TIME", value_parser = input::past, required_unless_present = "from_start")]
        since: Option<WallMs>,
        /// All that this node holds.
        #[arg(long, conflicts_with = "since")]
        from_start: bool,
    },
    /// Give up a sink's dead letters.
    Discard(SubscriptionName),
    /// Remove one, with its place.
    Remove(SubscriptionName),
}

pub(crate) fn run(command: SubscriptionCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        SubscriptionCommand::Add { new, program } => add(&new, "token", json!(program), api, out),
        SubscriptionCommand::Manage(command) => manage(command, api, out),
    }
}

fn path(name: &str) -> String {
    format!("/api/v1/subscriptions/{}", percent_encode(name))
}

/// Adds a subscription for a `token` or a `sink`.
pub(super) fn add(
    new: &NewSubscription,
    field: &str,
    receiver: Value,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let body = json!({"filter": new.filters, "from_start": new.from_start, "replace": new.replace, field: receiver});
    let added = api.send(Method::PUT, &path(&new.name), Some(&body), &[])?.body;
    if out.is_json() {
        out.json(&added)?;
    } else {
        table(&[added], out)?;
    }
    Ok(Exit::Success)
}

pub(super) fn manage(command: ManageCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let (SubscriptionName { name }, verb, body, summary) = match command {
        ManageCommand::List => {
            let all = api.get("/api/v1/subscriptions")?;
            match list(&all, "items") {
                items if out.is_json() => out.json(&items)?,
                [] => out.line("no subscriptions or sinks")?,
                items => table(items, out)?,
            }
            return Ok(Exit::Success);
        }
        ManageCommand::Pause(name) => (name, "/pause", None, "is paused"),
        ManageCommand::Resume(name) => (name, "/resume", None, "is resumed"),
        ManageCommand::Replay { which, since, .. } => (which, "/replay", Some(json!({"since": since})), "is rewound"),
        ManageCommand::Discard(name) => (name, "/discard", None, "has no remaining dead letters"),
        ManageCommand::Remove(name) => (name, "", None, "is removed"),
    };
    let method = if verb.is_empty() { Method::DELETE } else { Method::POST };
    let response = api.send(method, &(path(&name) + verb), body.as_ref(), &[])?.body;
    if out.is_json() {
        out.json(&response)?;
    } else {
        out.line(&format!("{name} {summary}"))?;
    }
    Ok(Exit::Success)
}

fn table(items: &[Value], out: &mut Printer) -> anyhow::Result<()> {
    let mut issues = Vec::new();
    let rows = items.iter().map(|item| {
        let (name, sink) = (text(item, "name"), &item["sink"]);
        let failure = |failure: &Value| format!("since {}: {}", text(failure, "since"), text(failure, "reason"));
        let mut state = "ok";
        for (record, cause) in sink["dead_letters"].as_object().into_iter().flatten() {
            issues.push(format!("{name}: dead letter {record:.8} {}", failure(cause)));
            state = "dead letters";
        }
        if let Some(cause) = item.get("paused") {
            issues.push(format!("{name}: paused: {}", flat(cause)));
            state = "paused";
        } else if let Some(cause) = sink.get("failing") {
            issues.push(format!("{name}: failing {}", failure(cause)));
            state = "failing";
        }
        let to = if sink.is_null() {
            format!("token {}", text(item, "token"))
        } else {
            format!("{} {}", text(sink, "kind"), text(sink, "receiver"))
        };
        let filter = Vec::from_iter(list(item, "filter").iter().map(flat)).join(" ");
        vec![name, to, text(sink, "tlp"), state.to_owned(), text(item, "behind"), filter]
    });
    out.table(&["name", "receiver", "tlp", "state", "behind", "filter"], rows.collect())?;
    Ok(issues.iter().try_for_each(|issue| out.line(&print::sanitize(issue)))?)
}
