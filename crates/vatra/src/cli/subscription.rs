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
    Known(KnownCommand),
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
pub(crate) struct Name {
    /// The subscription or sink.
    name: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KnownCommand {
    /// List subscriptions and sinks, with what is wrong with each.
    List,
    /// Deliver nothing, and keep the place.
    Pause(Name),
    /// Go on at once; a sink tries its dead letters first.
    #[command(visible_alias = "redeliver")]
    Resume(Name),
    /// Deliver again.
    Replay {
        #[command(flatten)]
        which: Name,
        /// What this node stored since then: a time, or how long ago, as 2h.
        #[arg(long, value_name = "TIME", value_parser = input::past, required_unless_present = "from_start")]
        since: Option<WallMs>,
        /// All that this node holds.
        #[arg(long, conflicts_with = "since")]
        from_start: bool,
    },
    /// Give up a sink's dead letters.
    Discard(Name),
    /// Remove one, with its place.
    Remove(Name),
}

pub(crate) fn run(command: SubscriptionCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        SubscriptionCommand::Add { new, program } => add(&new, "token", json!(program), api, out),
        SubscriptionCommand::Known(command) => steer(command, api, out),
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
    Ok(Exit::Done)
}

pub(super) fn steer(command: KnownCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let (Name { name }, verb, body, done) = match command {
        KnownCommand::List => {
            let all = api.get("/api/v1/subscriptions")?;
            match list(&all, "items") {
                items if out.is_json() => out.json(&items)?,
                [] => out.line("there are no subscriptions and no sinks")?,
                items => table(items, out)?,
            }
            return Ok(Exit::Done);
        }
        KnownCommand::Pause(name) => (name, "/pause", None, "is paused"),
        KnownCommand::Resume(name) => (name, "/resume", None, "goes on"),
        KnownCommand::Replay { which, since, .. } => (which, "/replay", Some(json!({"since": since})), "is set back"),
        KnownCommand::Discard(name) => (name, "/discard", None, "has no dead letters any more"),
        KnownCommand::Remove(name) => (name, "", None, "is removed"),
    };
    let method = if verb.is_empty() { Method::DELETE } else { Method::POST };
    let answer = api.send(method, &(path(&name) + verb), body.as_ref(), &[])?.body;
    if out.is_json() {
        out.json(&answer)?;
    } else {
        out.line(&format!("{name} {done}"))?;
    }
    Ok(Exit::Done)
}

fn table(items: &[Value], out: &mut Printer) -> anyhow::Result<()> {
    let mut troubles = Vec::new();
    let rows = items.iter().map(|item| {
        let (name, sink) = (text(item, "name"), &item["sink"]);
        let failure = |failure: &Value| format!("since {}: {}", text(failure, "since"), text(failure, "reason"));
        let mut state = "ok";
        for (record, why) in sink["dead_letters"].as_object().into_iter().flatten() {
            troubles.push(format!("{name}: dead letter {record:.8} {}", failure(why)));
            state = "dead letters";
        }
        if let Some(why) = item.get("paused") {
            troubles.push(format!("{name}: paused: {}", flat(why)));
            state = "paused";
        } else if let Some(why) = sink.get("failing") {
            troubles.push(format!("{name}: failing {}", failure(why)));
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
    out.table(&["name", "to", "tlp", "state", "behind", "filter"], rows.collect())?;
    Ok(troubles.iter().try_for_each(|trouble| out.line(&print::clean(trouble)))?)
}
