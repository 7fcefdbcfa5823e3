//! `vatra subscription`, and the management subcommands that it shares with `vatra sink`.

use clap::{Args, Subcommand};
use vatra_api_types::routes::{
    DiscardDeadLetters, ListSubscriptions, PauseSubscription, PutSubscription, RemoveSubscription,
    ReplaySubscription, ResumeSubscription,
};
use vatra_api_types::{
    DiscardBody, Failure, NamedSubscription, ReplayBody, SinkConfig, SubscriptionRequest,
};
use vatra_protocol::WallMs;

use super::api::Api;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::status::or_dash;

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

impl SubscriptionName {
    fn into_parameter(self) -> vatra_api_types::SubscriptionName {
        vatra_api_types::SubscriptionName(self.name)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ManageCommand {
    /// List subscriptions and sinks with their state and errors.
    List,
    /// Pause delivery, keeping the cursor.
    Pause(SubscriptionName),
    /// Resume delivery immediately. A sink also retries its dead letters.
    ///
    /// Resuming a sink whose creator was revoked, or that was recovered from a backup, requires the admin role and
    /// makes your token its creator.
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

pub(crate) fn run(
    command: SubscriptionCommand,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        SubscriptionCommand::Add { new, program } => add(new, Some(program), None, api, out),
        SubscriptionCommand::Manage(command) => manage(command, api, out),
    }
}

/// Creates a subscription that is read with the API token named `token`, or is delivered to `sink`.
pub(super) fn add(
    new: NewSubscription,
    token: Option<String>,
    sink: Option<SinkConfig>,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let NewSubscription {
        name,
        filters,
        from_start,
        replace,
    } = new;
    let body = SubscriptionRequest {
        filter: filters,
        token,
        sink,
        from_start,
        replace,
    };

    let added = api.call(PutSubscription {
        name: vatra_api_types::SubscriptionName(name),
        body,
    })?;
    if out.is_json() {
        out.json(&added)?;
    } else {
        table(&[added], out)?;
    }

    Ok(Exit::Success)
}

pub(super) fn manage(command: ManageCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let is_discard = matches!(command, ManageCommand::Discard { .. });
    let (subscription, summary) = match command {
        ManageCommand::List => {
            match &api.call(ListSubscriptions {})?.items[..] {
                items if out.is_json() => out.json(&items)?,
                [] => out.line("no subscriptions or sinks")?,
                items => table(items, out)?,
            }
            return Ok(Exit::Success);
        }
        ManageCommand::Pause(which) => {
            let name = which.into_parameter();
            (api.call(PauseSubscription { name })?, "is paused")
        }
        ManageCommand::Resume(which) => {
            let name = which.into_parameter();
            (api.call(ResumeSubscription { name })?, "is resumed")
        }
        ManageCommand::Replay { which, since, .. } => {
            let request = ReplaySubscription {
                name: which.into_parameter(),
                body: ReplayBody { since },
            };
            (api.call(request)?, "is rewound")
        }
        ManageCommand::Discard { which, withdrawals } => {
            let request = DiscardDeadLetters {
                name: which.into_parameter(),
                body: DiscardBody { withdrawals },
            };
            (api.call(request)?, "has discarded its dead letters")
        }
        ManageCommand::Remove(which) => {
            let name = which.into_parameter();
            (api.call(RemoveSubscription { name })?, "is removed")
        }
    };

    if out.is_json() {
        out.json(&subscription)?;
    } else {
        out.line(&print::sanitize(&format!(
            "{} {summary}",
            subscription.name
        )))?;

        let kept = subscription.sink.map_or(0, |sink| sink.dead_letters.len());
        if is_discard && kept > 0 {
            print::hint(&format!(
                "kept {kept} cancellations and erasures; use --withdrawals to discard them too"
            ));
        }
    }

    Ok(Exit::Success)
}

fn table(items: &[NamedSubscription], out: &mut Printer) -> anyhow::Result<()> {
    let headings = [
        "name", "receiver", "tlp", "state", "behind", "node", "creator", "filter",
    ];
    out.table(&headings, items.iter().map(row).collect())?;

    for item in items {
        for issue in issues(item) {
            out.line(&print::sanitize(&issue))?;
        }
    }

    Ok(())
}

fn row(item: &NamedSubscription) -> Vec<String> {
    let sink = item.sink.as_ref();
    let receiver = match sink {
        Some(sink) => format!("{} {}", sink.kind.as_str(), sink.receiver),
        None => format!("token {}", or_dash(item.token.as_ref())),
    };
    let state = match sink {
        _ if item.paused.is_some() => "paused",
        Some(sink) if sink.failing.is_some() => "failing",
        Some(sink) if !sink.dead_letters.is_empty() => "dead letters",
        Some(sink) if sink.dropped.is_some() => "dropped mail",
        _ if item.late => "late",
        _ => "ok",
    };
    let filter = match sink {
        Some(sink) if sink.audit => "(audit log)".to_owned(),
        _ => item.filter.join(" "),
    };

    vec![
        item.name.clone(),
        receiver,
        or_dash(sink.map(|sink| sink.tlp)),
        state.to_owned(),
        or_dash(item.behind),
        or_dash(sink.and_then(|sink| sink.delivered_by.as_ref())),
        or_dash(sink.map(|sink| format!("{}@{}", sink.created_by.token, sink.created_by.node))),
        filter,
    ]
}

/// Describes each reason why a subscription does not deliver all of its events.
fn issues(item: &NamedSubscription) -> Vec<String> {
    let name = &item.name;
    let sink = item.sink.as_ref();
    let failure = |failure: &Failure| format!("since {}: {}", failure.since, failure.reason);

    let mut issues = Vec::new();
    for (record, cause) in sink.iter().flat_map(|sink| &sink.dead_letters) {
        issues.push(format!(
            "{name}: dead letter {} {}",
            record.code(),
            failure(cause)
        ));
    }

    if let Some(cause) = sink.and_then(|sink| sink.dropped.as_ref()) {
        issues.push(format!("{name}: {}", failure(cause)));
    }

    if let Some(cause) = &item.paused {
        issues.push(format!("{name}: paused: {cause}"));
    } else if let Some(sink) = sink
        && let Some(cause) = &sink.failing
    {
        issues.push(format!("{name}: failing {}", failure(cause)));
    }

    if sink.is_some_and(|sink| !sink.sealed && !sink.audit) {
        issues.push(format!(
            "{name}: created on a relay-only node, so it receives no sealed records"
        ));
    }

    issues
}
