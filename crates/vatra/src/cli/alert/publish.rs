//! `vatra alert publish`, `update` and `readdress`.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Map, Value, json};
use ureq::http::Method;
use vatra_model::RecordPrefix;
use vatra_model::schema::enums::Tlp;

use super::print_write_result;
use crate::cli::api::ApiError;
use crate::cli::audience::{To, print_preview};
use crate::cli::exit::{Exit, usage};
use crate::cli::fields::{AlertFields, CreationFields, enum_parser};
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::status::{list, text};
use crate::cli::target::Target;

/// Required alert fields, each with the option that sets it.
const REQUIRED: [(&str, &str); 5] =
    [("kind", "--kind"), ("title", "--title"), ("severity", "--severity"), ("sectors", "--sector"), ("tlp", "--tlp")];

#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    /// Read the alert from a JSON file, or from standard input with `-`. Options override its fields.
    #[arg(long, value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// Key that makes retries safe: requests with the same key publish only once (default: random).
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    fields: AlertFields,
    #[command(flatten)]
    creation: CreationFields,
    #[command(flatten)]
    to: To,
    /// Publish even if the external ID belongs to an alert that has ended and has been pruned.
    #[arg(long)]
    republish: bool,
    /// Show who could read the alert, without publishing it.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ReaddressArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Complete new list of recipients: member codes, @GROUP or @all. Use @federation to publish unsealed.
    #[arg(long, required = true, value_name = "MEMBER", value_delimiter = ',')]
    to: Vec<String>,
    /// New TLP label. Lowering it, like adding recipients, requires the operator role.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Option<Tlp>,
    /// Reason for the change, visible only to the new audience.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Read the changed fields from a JSON file, or from standard input with `-`.
    #[arg(long, value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// Fields to clear (comma-separated).
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    clear: Vec<String>,
    /// Add an element to a list field, such as countries=UA. A VALUE that starts with { is parsed as JSON.
    #[arg(long, value_name = "FIELD=VALUE", value_parser = input::pair)]
    add: Vec<(String, Value)>,
    /// Remove an element from a list field. KEY is the element's value, ID, URL or number.
    #[arg(long, value_name = "FIELD=KEY", value_parser = input::field_key)]
    remove: Vec<(String, String)>,
    #[command(flatten)]
    fields: AlertFields,
}

/// Publishes an alert, or previews its audience with `--dry-run`.
pub(crate) fn publish(args: &PublishArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut alert = read_base(args.file.as_ref())?;
    alert.extend(args.fields.to_json()?);
    args.creation.add_to(&mut alert);
    if args.file.is_none() {
        check_required_fields(&alert)?;
    }
    args.to.add_to(&mut alert);
    if args.dry_run {
        let response =
            target.connect()?.send(Method::POST, "/api/v1/alerts?preview=true", Some(&Value::Object(alert)), &[])?;
        print_preview(&response.body, out)?;
        return Ok(Exit::Success);
    }
    let key = args.idempotency_key.clone().unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
    let headers = [("idempotency-key", key.as_str())];
    let path = if args.republish { "/api/v1/alerts?republish=true" } else { "/api/v1/alerts" };
    let sent = target.connect()?.send(Method::POST, path, Some(&Value::Object(alert)), &headers);
    let response = sent.inspect_err(|error| {
        // The node may have committed the alert before the connection failed, so a retry needs the same key.
        if matches!(error, ApiError::Unreachable { .. }) {
            print::note(&format!("to retry without publishing twice, add --idempotency-key {key}"));
        }
    })?;
    let id = response.body.get("id").and_then(Value::as_str).unwrap_or("?");
    let is_new = response.body.get("created").and_then(Value::as_bool).unwrap_or(response.status == 201);
    let summary = if is_new { format!("published {id}") } else { format!("already published: {id}") };
    print_write_result(&response.body, &summary, out)?;
    Ok(Exit::Success)
}

/// Updates fields of an alert.
pub(crate) fn update(args: &UpdateArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut fields = read_base(args.file.as_ref())?;
    fields.extend(args.fields.to_json()?);
    let patch = input::patch(fields, &args.clear, &args.add, &args.remove)?;
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let response = api.send(Method::PATCH, &format!("/api/v1/alerts/{id}"), Some(&Value::Object(patch)), &[])?;
    print_write_result(&response.body, &format!("updated {id}"), out)?;
    Ok(Exit::Success)
}

/// Replaces an alert with a new alert for a different audience.
pub(crate) fn readdress(args: &ReaddressArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let request = json!({"audience": args.to, "tlp": args.tlp, "reason": args.reason});
    let response = api.send(Method::POST, &format!("/api/v1/alerts/{id}/readdress"), Some(&request), &[])?.body;
    print_write_result(&response, &format!("{} replaces {id}", text(&response, "id")), out)?;
    if !list(&response, "left_out").is_empty() {
        print::warning(&format!("the new alert omits what other members wrote in: {}", text(&response, "left_out")));
    }
    if !list(&response, "already_delivered_to").is_empty() {
        print::warning(&format!(
            "already delivered to {}: the old version cannot be recalled",
            text(&response, "already_delivered_to")
        ));
    }
    Ok(Exit::Success)
}

fn read_base(file: Option<&PathBuf>) -> anyhow::Result<Map<String, Value>> {
    file.map_or_else(|| Ok(Map::new()), |path| input::read_object(path))
}

fn check_required_fields(alert: &Map<String, Value>) -> anyhow::Result<()> {
    let missing: Vec<&str> =
        REQUIRED.iter().filter(|(field, _)| !alert.contains_key(*field)).map(|(_, option)| *option).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(usage(format!("missing required options: {} (or use --file)", missing.join(", "))))
}
