//! `vatra alert publish`, `update` and `readdress`.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Map, Value};
use vatra_api_types::routes::{CreateAlert, ReaddressAlert, UpdateAlert};
use vatra_api_types::{IdempotencyKey, IfMatch, ReaddressRequest};
use vatra_client::Error;
use vatra_client::blocking::wait;
use vatra_formats::export::tlp_label;
use vatra_protocol::RecordPrefix;
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_schema::enums::Tlp;

use super::paste::PasteArgs;
use super::{indicators, print_warnings, print_write_result};
use crate::cli::audience::{To, print_preview};
use crate::cli::exit::{Exit, usage};
use crate::cli::fields::{AlertFields, CreationFields, enum_parser};
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Required alert fields, each with the option that sets it.
const REQUIRED: [(&str, &str); 5] = [
    ("kind", "--kind"),
    ("title", "--title"),
    ("severity", "--severity"),
    ("sectors", "--sector"),
    ("tlp", "--tlp"),
];

#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    /// Read the alert from a JSON file, or from standard input with `-`. Options override its fields.
    #[arg(long, value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// Key that makes retries safe: requests with the same key publish only once (default: random).
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    pasted: PasteArgs,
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
    /// New TLP label. Raising it also raises that of a sealed original. Lowering it, like adding recipients, requires the operator role.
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
    /// The change of the title or body is a minor correction, which nobody must acknowledge again.
    #[arg(long)]
    minor: bool,
    #[command(flatten)]
    pasted: PasteArgs,
    #[command(flatten)]
    fields: AlertFields,
}

/// Publishes an alert, or previews its audience with `--dry-run`.
pub(crate) fn publish(
    args: &PublishArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let paste = args.pasted.read(args.file.as_deref(), target)?;
    let mut alert = input::read_object(args.file.as_deref())?;
    alert.extend(args.fields.to_json()?);
    args.creation.add_to(&mut alert);
    if args.file.is_none() {
        check_required_fields(&alert)?;
    }

    args.to.add_to(&mut alert);
    if let Some(paste) = &paste {
        paste.add_to(&mut alert);
    }

    let api = target.connect()?;
    api.resolve_linked_alerts(&mut alert)?;
    let body = input::parse_draft(alert, AlertDraft::from_json)?;
    if let Some(paste) = &paste {
        paste.check_label(body.tlp)?;
    }

    if args.dry_run {
        if let Some(paste) = paste {
            paste.print_preview(out)?;
        }
        print_preview(&wait(api.preview(body))?, out)?;
        return Ok(Exit::Success);
    }

    if let Some(paste) = paste {
        let question = format!("Publish the alert as {}?", tlp_label(body.tlp));
        paste.confirm(&question, out)?;
    }

    let key = match &args.idempotency_key {
        Some(key) => key.clone(),
        None => uuid::Uuid::new_v4().to_string(),
    };
    let request = CreateAlert {
        key: Some(IdempotencyKey(key.clone())),
        republish: args.republish,
        body,
    };

    let written = api.call(request).inspect_err(|error| {
        // The node may have committed the alert before the connection failed, so a retry needs the same key.
        if matches!(error, Error::Unreachable { .. }) {
            print::note(&format!(
                "to retry without publishing twice, add --idempotency-key {key}"
            ));
        }
    })?;

    let verb = if written.created {
        "published"
    } else {
        "already published:"
    };
    let summary = format!("{verb} {} (reference {})", written.id, written.id.code());
    print_write_result(&written, &summary, out)
}

/// Updates fields of an alert.
pub(crate) fn update(
    args: &UpdateArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let mut paste = args.pasted.read(args.file.as_deref(), target)?;
    let mut fields = input::read_object(args.file.as_deref())?;
    fields.extend(args.fields.to_json()?);

    let api = target.connect()?;
    let mut add = args.add.clone();
    let mut label = Tlp::Clear;
    if let Some(paste) = &mut paste {
        let existing = indicators::fetch_all(api.alert_id(args.id)?, &api)?;
        label = existing.tlp;
        paste.keep(&existing.items);
        add.extend(
            paste
                .elements()
                .filter(|element| !args.add.contains(element)),
        );

        if fields.is_empty() && add.is_empty() && args.clear.is_empty() && args.remove.is_empty() {
            paste.print_preview(out)?;
            anyhow::bail!("the alert already has every value in the text; nothing was changed");
        }
    }

    let mut patch = input::patch(fields, &args.clear, &add, &args.remove)?;
    let id = api.alert_id(args.id)?;
    api.resolve_linked_alerts(&mut patch)?;
    let mut body = input::parse_patch(patch, AlertPatch::from_json)?;
    body.minor |= args.minor;
    if let Some(paste) = paste {
        paste.check_label(body.tlp.as_new().map_or(label, |new| label.max(*new)))?;
        paste.confirm(&format!("Update alert {id}?"), out)?;
    }

    print_write_result(
        &api.call(UpdateAlert {
            id,
            if_match: IfMatch::default(),
            body,
        })?,
        &format!("updated {id}"),
        out,
    )
}

/// Replaces an alert with a new alert for a different audience.
pub(crate) fn readdress(
    args: &ReaddressArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let body = ReaddressRequest {
        audience: args.to.clone(),
        tlp: args.tlp,
        reason: args.reason.clone(),
    };
    let result = api.call(ReaddressAlert {
        id,
        if_match: IfMatch::default(),
        body,
    })?;
    print_warnings(&result.written);
    out.json_or_line(
        &result,
        &format!(
            "{} (reference {}) replaces {id} on this node at position {}",
            result.written.id,
            result.written.id.code(),
            result.written.position
        ),
    )?;

    if !result.left_out.is_empty() {
        print::warning(&format!(
            "the new alert omits what other members wrote in: {}",
            result.left_out.join(", ")
        ));
    }

    if !result.already_delivered_to.is_empty() {
        let members = print::flat(&result.already_delivered_to);
        print::warning(&format!(
            "already delivered to {members}: the old version cannot be recalled"
        ));
    }

    Ok(Exit::Success)
}

fn check_required_fields(alert: &Map<String, Value>) -> anyhow::Result<()> {
    let missing: Vec<&str> = REQUIRED
        .iter()
        .filter(|(field, _)| !alert.contains_key(*field))
        .map(|(_, option)| *option)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }

    Err(usage(format!(
        "missing required options: {} (or use --file)",
        missing.join(", ")
    )))
}
