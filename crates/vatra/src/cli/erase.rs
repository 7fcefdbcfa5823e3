//! `vatra erase`: erases a record on all nodes and tracks each member's confirmation.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use vatra_model::erasure::authorise_deletion;
use vatra_model::{ChangeId, RecordId};

use super::api::{Api, ApiError};
use super::exit::{Exit, usage};
use super::print::{self, Printer};
use super::target::Target;
use crate::cli::status::{list, text};
use crate::founding::MemberKeys;

#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    after_help = "The record is hidden at once. Each node deletes it after the charter's grace period; until then, revoking the \
         key of this node restores it. Erasure does not affect backups, bundles, or copies that other systems have \
         already fetched."
)]
pub(crate) struct EraseArgs {
    /// Full ID of the alert or contact, as printed by `show`.
    #[arg(required = true)]
    id: Option<RecordId>,
    /// Reason for the erasure. It is retained, so do not include the data being erased.
    #[arg(long, required = true, value_name = "TEXT")]
    reason: Option<String>,
    /// Delete the record on all nodes without the grace period, even if it is already erased. This cannot be undone.
    #[arg(long, requires = "member")]
    now: bool,
    /// Key directory of the member, whose root key authorises --now.
    #[arg(long, value_name = "DIR", requires = "now")]
    member: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<EraseCommand>,
}

#[derive(Debug, Subcommand)]
enum EraseCommand {
    /// Show which members have confirmed an erasure, and whether this node has deleted the record.
    Status {
        /// Full ID of the erased record.
        id: RecordId,
    },
    /// Confirm the deletions that `vatra doctor` reports as suspended or missing. This cannot be undone.
    Confirm {
        /// List the deletions without confirming them.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) fn run(args: EraseArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = &target.connect()?;
    let erasure = match (args.command, args.id, &args.member) {
        (Some(EraseCommand::Status { id }), None, _) => api.get(&format!("/api/v1/erasures/{id}"))?,
        (Some(EraseCommand::Confirm { dry_run }), None, _) => return confirm(api, dry_run, out),
        (None, Some(id), None) => erase(api, id, args.reason.as_deref())?,
        (None, Some(id), Some(dir)) => erase_now(api, id, args.reason.as_deref(), &MemberKeys::load(dir)?)?,
        _ => return Err(usage("expected `erase ID --reason TEXT`, `erase status ID` or `erase confirm`")),
    };
    if out.is_json() {
        out.json(&erasure)?;
        return Ok(Exit::Success);
    }
    let (id, members) = (text(&erasure, "id"), list(&erasure, "members"));
    out.line(&format!("{id} is erased; {} of {} members have confirmed", erasure["confirmed"], members.len()))?;
    for member in members {
        out.line(&print::health(
            member["confirmed"] == true,
            &print::sanitize(&format!("  {}", text(member, "text"))),
        ))?;
    }
    out.line(&describe_deletion(&erasure["deletion"]))?;
    if args.id.is_some() {
        print::hint(&format!("track confirmations with `vatra erase status {id}`"));
    }
    Ok(Exit::Success)
}

fn erase(api: &Api, id: RecordId, reason: Option<&str>) -> Result<Value, ApiError> {
    Ok(api.send(Method::POST, &format!("/api/v1/erasures/{id}"), Some(&json!({"reason": reason})), &[])?.body)
}

/// Erases a record unless it is already erased, and ends the grace period with a signature by the root key.
fn erase_now(api: &Api, id: RecordId, reason: Option<&str>, keys: &MemberKeys) -> anyhow::Result<Value> {
    // Check the key first, so that a wrong one erases nothing.
    let (charter, status, code) = (api.get("/api/v1/charter")?, api.get("/api/v1/status")?, keys.public.code);
    let own = text(&status, "member");
    anyhow::ensure!(own == code.as_str(), "--member contains the keys of {code}, but the node belongs to {own}");
    let is_listed =
        |member: &Value| member["code"] == code.as_str() && member["root_key"] == keys.public.root.to_string();
    anyhow::ensure!(
        list(&charter, "members").iter().any(is_listed),
        "--member does not contain the root key that the current charter lists for {code}"
    );
    let founding = hex::FromHex::from_hex(text(&charter, "founding_hash")).context("invalid founding hash")?;

    let path = format!("/api/v1/erasures/{id}");
    let erasure = match erase(api, id, reason) {
        Err(error) => api.get(&path).ok().filter(|erasure| erasure["by"] == code.as_str()).ok_or(error)?,
        Ok(erasure) => erasure,
    };
    let statements: Vec<ChangeId> = serde_json::from_value(erasure["deletion"]["statements"].clone())?;
    if statements.is_empty() {
        anyhow::ensure!(
            erasure["deletion"]["grace_remaining_seconds"].is_null(),
            "the erasure was signed by another node and may cover other records; run the command against that node, or \
             wait for the grace period"
        );
        return Ok(erasure);
    }
    let signature = hex::encode(authorise_deletion(founding, code, &statements, &keys.root.secret()));
    let body = json!({"statements": statements, "signature": signature});
    let response = api.send(Method::POST, &format!("{path}/delete"), Some(&body), &[]);
    Ok(response.context("the record is erased, but its grace period still applies; run the command again")?.body)
}

fn describe_deletion(deletion: &Value) -> String {
    let members = Vec::from_iter(list(deletion, "stored_changes_of").iter().filter_map(Value::as_str)).join(", ");
    match deletion["grace_remaining_seconds"].as_u64() {
        _ if deletion["deleted"] == true => "this node has deleted the record".to_owned(),
        Some(seconds) => {
            let time = humantime::format_duration(Duration::from_secs(seconds));
            format!("the record is hidden; this node deletes it after {time}")
        }
        None => {
            print::sanitize(&format!("the record is hidden; this node has not yet deleted the changes of {members}"))
        }
    }
}

fn confirm(api: &Api, is_dry_run: bool, out: &mut Printer) -> anyhow::Result<Exit> {
    let deletions = match is_dry_run {
        true => api.get("/api/v1/deletions")?,
        false => api.send(Method::POST, "/api/v1/deletions/confirm", None, &[])?.body,
    };
    if out.is_json() {
        out.json(&deletions)?;
        return Ok(Exit::Success);
    }
    let suspended = list(&deletions, "suspended").iter().map(|item| {
        let (member, signer) = (text(item, "member"), text(item, "signer"));
        format!("{} active records of {member} that a checkpoint of {signer} has hidden", item["records"])
    });
    let missing = list(&deletions, "missing").iter();
    let missing = missing.map(|item| format!("{} missing entries of {}", item["entries"], text(item, "member")));
    let lines = Vec::from_iter(suspended.chain(missing));
    if lines.is_empty() {
        out.line("no deletion needs a confirmation by this node")?;
    }
    for line in lines {
        out.line(&print::sanitize(&format!("{}: {line}", if is_dry_run { "unconfirmed" } else { "confirmed" })))?;
    }
    Ok(Exit::Success)
}
