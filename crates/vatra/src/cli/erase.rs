//! `vatra erase`: erases a record on all nodes and tracks each member's confirmation.

use clap::{Args, Subcommand};
use serde_json::json;
use ureq::http::Method;
use vatra_model::RecordId;

use super::api::Api;
use super::exit::{Exit, usage};
use super::print::{self, Printer};
use crate::cli::status::{list, text};

#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    after_help = "Erasure cannot be undone. It does not affect backups, bundles, or copies that other systems have already \
         fetched."
)]
pub(crate) struct EraseArgs {
    /// Full ID of the alert or contact, as printed by `show`.
    #[arg(required = true)]
    id: Option<RecordId>,
    /// Reason for the erasure. It is retained, so do not include the data being erased.
    #[arg(long, required = true, value_name = "TEXT")]
    reason: Option<String>,
    #[command(subcommand)]
    command: Option<EraseCommand>,
}

#[derive(Debug, Subcommand)]
enum EraseCommand {
    /// Show which members have confirmed an erasure.
    Status {
        /// Full ID of the erased record.
        id: RecordId,
    },
}

pub(crate) fn run(args: EraseArgs, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let erasure = match (args.command, args.id) {
        (Some(EraseCommand::Status { id }), None) => api.get(&format!("/api/v1/erasures/{id}"))?,
        (None, Some(id)) => {
            api.send(Method::POST, &format!("/api/v1/erasures/{id}"), Some(&json!({"reason": args.reason})), &[])?.body
        }
        _ => return Err(usage("expected `erase ID --reason TEXT` or `erase status ID`")),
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
    if args.id.is_some() {
        print::hint(&format!("track confirmations with `vatra erase status {id}`"));
    }
    Ok(Exit::Success)
}
