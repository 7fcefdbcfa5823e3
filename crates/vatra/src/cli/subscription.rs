//! `vatra subscription`, and the management subcommands that it shares with `vatra sink`.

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
    /// Add a named subscription for an API client. Events are queued for it from now on.
    Add {
        #[command(flatten)]
        new: NewSubscription,
        /// Name of the client's API token.
        #[arg(long = "for", value_name = "TOKEN_NAME")]
        program: String,
    },
    #[command(flatten)]
    Manage(ManageCommand),
}

#[derive(Debug, Args)]
pub(crate) struct NewSubscription {
    /// Name, unique within the site.
    name: String,
    /// Deliver only matching events, such as min_severity=severe or sector=energy,water. If repeated, all filters must
    /// match.
    #[arg(long = "filter", value_name = "NAME=VALUE")]
    filters: Vec<String>,
    /// Start from the oldest stored event instead of the current position.
    #[arg(long)]
    from_start: bool,
    /// Replace the settings of an existing subscription or sink with this name, keeping its cursor.
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubscriptionName {
    /// Name of the subscription or sink.
    name: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ManageCommand {
    /// List subscriptions and sinks with their state and errors.
    List,
    /// Pause delivery, keeping the cursor.
    Pause(SubscriptionName),
    /// Resume delivery immediately. A sink retries its dead letters first.
    ///
    /// Resuming a sink whose creator was revoked, or that was recovered from a backup, requires the admin role and
    /// makes your token its creator.
    #[command(visible_alias = "redeliver")]
    Resume(SubscriptionName),
    /// Rewind the cursor to deliver past events again.
    Replay {
        #[command(flatten)]
        which: SubscriptionName,
        /// Replay events that this node stored since a duration ago (2h) or a time (2026-12-17T22:00).
        #[arg(long, value_name = "TIME", value_parser = input::past, required_unless_present = "from_start")]
        since: Option<WallMs>,
        /// Replay all events that this node stores.
        #[arg(long, conflicts_with = "since")]
        from_start: bool,
    },
    /// Discard a sink's dead letters, except cancellations and erasures.
    Discard {
        #[command(flatten)]
        which: SubscriptionName,
        /// Also discard cancellations and erasures. The receiver then keeps records that were withdrawn.
        #[arg(long)]
        withdrawals: bool,
    },
    /// Remove a subscription or sink and its cursor.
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

/// Creates a subscription. `field` is `token` or `sink`, and `receiver` is the value of that request field.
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
        ManageCommand::Discard { which, withdrawals } => {
            (which, "/discard", Some(json!({"withdrawals": withdrawals})), "has discarded its dead letters")
        }
        ManageCommand::Remove(name) => (name, "", None, "is removed"),
    };
    let method = if verb.is_empty() { Method::DELETE } else { Method::POST };
    let response = api.send(method, &(path(&name) + verb), body.as_ref(), &[])?.body;
    if out.is_json() {
        out.json(&response)?;
    } else {
        out.line(&format!("{name} {summary}"))?;
        let kept = response["sink"]["dead_letters"].as_object().map_or(0, serde_json::Map::len);
        if verb == "/discard" && kept > 0 {
            print::hint(&format!("kept {kept} cancellations and erasures; use --withdrawals to discard them too"));
        }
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
        if sink["sealed"] == false && sink["audit"] == false {
            issues.push(format!("{name}: created on a relay-only node, so it receives no sealed records"));
        }
        let creator = &sink["created_by"];
        let creator = if sink.is_null() {
            "-".to_owned()
        } else {
            format!("{}@{}", text(creator, "token"), text(creator, "node"))
        };
        let to = if sink.is_null() {
            format!("token {}", text(item, "token"))
        } else {
            format!("{} {}", text(sink, "kind"), text(sink, "receiver"))
        };
        let filter = Vec::from_iter(list(item, "filter").iter().map(flat)).join(" ");
        let filter = if sink["audit"] == true { "(audit log)".to_owned() } else { filter };
        let node = text(sink, "delivered_by");
        vec![name, to, text(sink, "tlp"), state.to_owned(), text(item, "behind"), node, creator, filter]
    });
    out.table(&["name", "receiver", "tlp", "state", "behind", "node", "creator", "filter"], rows.collect())?;
    Ok(issues.iter().try_for_each(|issue| out.line(&print::sanitize(issue)))?)
}
