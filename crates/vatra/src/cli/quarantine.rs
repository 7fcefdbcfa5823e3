//! `vatra quarantine`: local quarantine of a member or a node.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;

use super::api::Api;
use super::exit::Exit;
use super::print::{self, Printer};

#[derive(Debug, Subcommand)]
pub(crate) enum QuarantineCommand {
    /// Withhold the new records of a member or node from this site's users; they are still stored and relayed.
    Add(OriginArgs),
    /// List the members and nodes in quarantine.
    List,
    /// End a quarantine and deliver the events that it withheld.
    #[command(visible_alias = "remove")]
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
pub(crate) fn run(command: &QuarantineCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let post = |path, OriginArgs { origin, reason }: &OriginArgs| {
        api.send(Method::POST, path, Some(&json!({"origin": origin, "reason": reason})), &[])
            .map(|response| response.body)
    };
    let origins = match command {
        QuarantineCommand::Add(args) => post("/api/v1/quarantine/add", args)?,
        QuarantineCommand::List => api.get("/api/v1/quarantine")?,
        QuarantineCommand::Release(args) => post("/api/v1/quarantine/release", args)?,
    };
    if out.is_json() {
        out.json(&origins)?;
        return Ok(Exit::Success);
    }
    if let QuarantineCommand::Release(args) = command {
        out.line(&format!("released {}; its withheld events are being delivered", args.origin))?;
    }
    let row = |item: &Value| {
        let text = |field: &str| print::sanitize(item[field].as_str().unwrap_or_default());
        let since = format!("{:.16}", text("since")).replace('T', " ");
        vec![text("origin"), since, text("by"), item["withheld"].to_string(), text("reason")]
    };
    let rows: Vec<_> = origins["items"].as_array().into_iter().flatten().map(row).collect();
    if rows.is_empty() {
        out.line("no member or node is in quarantine")?;
    } else {
        out.table(&["Origin", "Since (UTC)", "By", "Withheld records", "Reason"], rows)?;
    }
    Ok(Exit::Success)
}
