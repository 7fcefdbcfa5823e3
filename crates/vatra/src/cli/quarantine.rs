//! `vatra quarantine`: local quarantine of a member or a node.

use clap::{Args, Subcommand};
use vatra_api_types::routes::{ListQuarantine, QuarantineOrigin, ReleaseOrigin};
use vatra_api_types::{QuarantineBody, QuarantinedOrigin};
use vatra_protocol::WallMs;

use super::api::Api;
use super::exit::Exit;
use super::input;
use super::print::Printer;
use super::status::format_time;

#[derive(Debug, Subcommand)]
pub(crate) enum QuarantineCommand {
    /// Withhold the changes of a member or node from this site's users; they are still stored and relayed.
    Add {
        #[command(flatten)]
        origin: OriginArgs,
        /// Also withdraw what this node has received from it since a duration ago (2h) or a time (2026-12-17T22:00).
        #[arg(long, value_name = "TIME", value_parser = input::past)]
        since: Option<WallMs>,
    },
    /// List the members and nodes in quarantine.
    List,
    /// End a quarantine and apply the changes that it withheld.
    Release(OriginArgs),
}

#[derive(Debug, Args)]
pub(crate) struct OriginArgs {
    /// Member code, node name or node key.
    #[arg(value_name = "MEMBER|NODE")]
    origin: String,
    /// Reason, recorded in the audit log and shown only at this site.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs a `vatra quarantine` subcommand, and prints the origins that are then in quarantine.
pub(crate) fn run(
    command: &QuarantineCommand,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let body = |args: &OriginArgs, since| QuarantineBody {
        since,
        origin: args.origin.clone(),
        reason: args.reason.clone(),
    };
    let origins = match command {
        QuarantineCommand::Add { origin, since } => api.call(QuarantineOrigin {
            body: body(origin, *since),
        })?,
        QuarantineCommand::List => api.call(ListQuarantine {})?,
        QuarantineCommand::Release(args) => api.call(ReleaseOrigin {
            body: body(args, None),
        })?,
    };
    if out.is_json() {
        out.json(&origins)?;
        return Ok(Exit::Success);
    }

    if let QuarantineCommand::Release(args) = command {
        out.line(&format!("released {}", args.origin))?;
    }

    if origins.in_progress {
        out.line(
            "records are still being withdrawn or restored; check with `vatra quarantine list`",
        )?;
    }

    let row = |item: QuarantinedOrigin| {
        let withheld = match item.withheld {
            count @ QuarantinedOrigin::WITHHELD_MAX => format!("{count} or more"),
            count => count.to_string(),
        };
        vec![
            item.origin,
            format!("{:.16}", format_time(item.since)),
            item.by,
            withheld,
            item.reason,
        ]
    };

    let rows = Vec::from_iter(origins.items.into_iter().map(row));
    if rows.is_empty() {
        out.line("no member or node is in quarantine")?;
    } else {
        out.table(
            &["Origin", "Since (UTC)", "By", "Withheld changes", "Reason"],
            rows,
        )?;
    }

    Ok(Exit::Success)
}
