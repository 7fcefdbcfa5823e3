//! `vatra alert claim` and `vatra alert release`: assignment of an alert to one operator of a site.

use clap::Args;
use serde_json::{Value, json};
use ureq::http::Method;
use vatra_model::RecordPrefix;

use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};
use crate::cli::status::{format_time, text};
use crate::cli::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ClaimArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Name of the assignee (default: the name of the API token).
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Reassign the alert even if another operator has claimed it.
    #[arg(long)]
    take_over: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
}

pub(super) fn claim(args: &ClaimArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let mut body = serde_json::Map::new();
    body.extend(args.by.as_ref().map(|by| ("by".to_owned(), json!(by))));
    if args.take_over {
        // A takeover must name the token of the claim that it replaces.
        let alert = api.get(&format!("/api/v1/alerts/{id}"))?;
        body.extend(alert.pointer("/claim/token").map(|token| ("takes_over".to_owned(), token.clone())));
    }
    let claim = api.send(Method::POST, &format!("/api/v1/alerts/{id}/claim"), Some(&Value::Object(body)), &[])?.body;
    if out.is_json() {
        out.json(&claim)?;
    } else {
        let (by, until) = (text(&claim, "by"), format_time(&text(&claim, "until")));
        out.line(&print::sanitize(&format!("assigned {id} to {by} until {until}")))?;
    }
    Ok(Exit::Success)
}

pub(super) fn release(args: &ReleaseArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let alert = api.get(&format!("/api/v1/alerts/{id}"))?;
    let Some(token) = alert.pointer("/claim/token") else {
        out.line(&format!("{id} is not assigned"))?;
        return Ok(Exit::Success);
    };
    let response = api.send(Method::DELETE, &format!("/api/v1/alerts/{id}/claim?token={token}"), None, &[])?;
    super::print_write_result(&response.body, &format!("unassigned {id}"), out)?;
    Ok(Exit::Success)
}
