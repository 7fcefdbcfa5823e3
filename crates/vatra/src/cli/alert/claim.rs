//! `vatra alert claim` and `vatra alert release`: assignment of an alert to one operator of a site.

use clap::Args;
use vatra_api_types::ClaimBody;
use vatra_api_types::routes::{ClaimAlert, ReadAlert, ReleaseAlert};
use vatra_protocol::RecordPrefix;
use vatra_schema::response_elements::attribution;

use crate::cli::exit::Exit;
use crate::cli::print::Printer;
use crate::cli::status::format_time;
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

    // A takeover must name the token of the claim that it replaces.
    let replaced = if args.take_over {
        api.call(ReadAlert { id })?.claim
    } else {
        None
    };
    let body = ClaimBody {
        by: args.by.clone(),
        takes_over: replaced.map(|claim| claim.token),
    };
    let claim = api.call(ClaimAlert { id, body })?;
    out.json_or_line(
        &claim,
        &format!(
            "assigned {id} to {} until {}",
            attribution(&claim.by, claim.credential.as_deref()),
            format_time(claim.until)
        ),
    )?;
    Ok(Exit::Success)
}

pub(super) fn release(
    args: &ReleaseArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    match api.call(ReadAlert { id })?.claim {
        Some(claim) => out.json_or_line(
            &api.call(ReleaseAlert {
                id,
                token: claim.token,
            })?,
            &format!("unassigned {id}"),
        )?,
        None => out.line(&format!("{id} is not assigned"))?,
    }

    Ok(Exit::Success)
}
