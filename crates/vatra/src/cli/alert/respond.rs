//! `vatra alert respond` and `vatra alert ack`: record this member's response to an alert.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use serde_json::{Map, Value, json};
use vatra_api_types::routes::{
    AcknowledgeAttention, ReadAlert, ReadAttention, ReadMe, RespondToAlert,
};
use vatra_api_types::{
    AcknowledgeItemsBody, AcknowledgedAlerts, AlertDetail, Attention, AttentionItem, IfMatch,
};
use vatra_protocol::RecordPrefix;
use vatra_schema::brief::brief;
use vatra_schema::draft::{AcknowledgementDraft, Patched, ResponseDraft};
use vatra_schema::enums::{Agreement, Assessment, Assistance, Outlook, Sector};

use super::print_write_result;
use crate::cli::api::Api;
use crate::cli::duty::{brief_lines, show_item};
use crate::cli::exit::Exit;
use crate::cli::fields::{enum_parser, insert, json_object, url_or_object};
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;
use crate::cli::tlp;

#[derive(Debug, Args)]
pub(crate) struct RespondArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Read the response from a JSON file, or from standard input with `-`. Options override its fields.
    #[arg(long, value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// Acknowledge the alert at the current time, in the name of this person.
    #[arg(long, value_name = "WHO")]
    acknowledge: Option<String>,
    /// Assessment of whether this member is affected.
    #[arg(long, value_parser = enum_parser(Assessment::ALL, Assessment::as_str))]
    assessment: Option<Assessment>,
    /// Affected sectors (comma-separated).
    #[arg(long = "impact-sector", value_name = "SECTOR", value_delimiter = ',',
          value_parser = enum_parser(Sector::ALL, Sector::as_str))]
    impact_sectors: Vec<Sector>,
    /// Expected trend of the impact.
    #[arg(long, value_parser = enum_parser(Outlook::ALL, Outlook::as_str))]
    outlook: Option<Outlook>,
    /// Description of the impact.
    #[arg(long, value_name = "TEXT")]
    impact: Option<String>,
    /// Whether this member requests or offers assistance.
    #[arg(long, value_parser = enum_parser(Assistance::ALL, Assistance::as_str))]
    assistance: Option<Assistance>,
    /// Description of the assistance requested or offered.
    #[arg(long, value_name = "TEXT")]
    assistance_text: Option<String>,
    /// Level of agreement with the alert.
    #[arg(long, value_parser = enum_parser(Agreement::ALL, Agreement::as_str))]
    agreement: Option<Agreement>,
    /// Free-text comment.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    /// Point of contact: a contact's ID or reference code, or a name.
    #[arg(long, value_name = "ID|TEXT")]
    contact: Option<String>,
    /// Add a national advisory: a URL, or {"url":..,"lang":..,"title":..,"published":..}.
    #[arg(long = "advisory", value_name = "URL|JSON", value_parser = url_or_object)]
    advisories: Vec<Value>,
    /// Add a sighting: {"id":..,"kind":..,"first_seen":..,"count":..}.
    #[arg(long = "sighting", value_name = "JSON", value_parser = json_object)]
    sightings: Vec<Value>,
    /// Fields to clear (comma-separated).
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    clear: Vec<String>,
    /// Remove an element from a list field. KEY is the element's value, ID, URL or number.
    #[arg(long, value_name = "FIELD=KEY", value_parser = input::field_key)]
    remove: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub(crate) struct AckArgs {
    /// Reference codes or IDs of the alerts.
    #[arg(required_unless_present = "all", value_name = "ID")]
    ids: Vec<RecordPrefix>,
    /// List all unacknowledged alerts, ask for confirmation on standard input, and acknowledge the listed versions.
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Name of the person who acknowledges. Default: the name of the token.
    #[arg(long, value_name = "WHO")]
    by: Option<String>,
}

/// Acknowledges alerts and prints them, because one may have changed since the officer was paged.
pub(crate) fn acknowledge(
    args: &AckArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    if args.all {
        return acknowledge_listed(args.by.clone(), &api, out);
    }

    let by = match &args.by {
        Some(by) => by.clone(),
        None => api.call(ReadMe {})?.name,
    };

    // A mistyped reference must not leave the officer guessing which of the others were acknowledged.
    let ids = args
        .ids
        .iter()
        .map(|id| api.alert_id(*id))
        .collect::<anyhow::Result<Vec<_>>>()?;

    let mut items = Vec::new();
    for id in ids {
        let acknowledgement = AcknowledgementDraft {
            by: by.clone(),
            at: Some(input::now()),
        };
        let body = ResponseDraft {
            acknowledged: Patched::To(acknowledgement),
            ..ResponseDraft::default()
        };
        items.push(api.call(RespondToAlert {
            id,
            if_match: IfMatch::default(),
            body,
        })?);

        if !out.is_json() {
            let AlertDetail { alert, .. } = api.call(ReadAlert { id })?;
            let title = print::sanitize(&tlp::alert_title(&alert));
            out.line(&format!(
                "acknowledged {} ({}, {}): {title}",
                alert.code, alert.severity, alert.status
            ))?;

            let brief = brief(&alert, None);
            for line in brief_lines(&brief, brief.instruction.as_deref()) {
                out.line(&format!("  {line}"))?;
            }
        }
    }

    if out.is_json() {
        out.json(&json!({"items": items}))?;
    }
    Ok(Exit::Success)
}

/// Lists the alerts that wait for an acknowledgement, and acknowledges exactly those versions if the officer agrees.
fn acknowledge_listed(by: Option<String>, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let Attention {
        items, truncated, ..
    } = api.call(ReadAttention {
        unacknowledged: true,
    })?;
    if items.is_empty() {
        out.json_or_line(
            &AcknowledgedAlerts::default(),
            "no alert waits for an acknowledgement",
        )?;
        return Ok(Exit::Success);
    }

    // The most important items come last, next to the question.
    for item in items.iter().rev() {
        if out.is_json() {
            let title = tlp::labelled(item.tlp, &item.title);
            print::note(&format!("{} {}: {title}", item.code, item.headline()));
        } else {
            show_item(item, out)?;
        }
    }
    if truncated {
        print::warning(
            "there are more alerts than the node lists; repeat the command for the others",
        );
    }

    let question = format!("Acknowledge these alerts ({})?", severity_counts(&items));
    ensure!(
        input::confirm(&question, std::io::stdin())?,
        "not confirmed; nothing was acknowledged"
    );

    let seen = items.iter().map(AttentionItem::as_seen).collect();
    let body = AcknowledgeItemsBody { seen, by };
    let result = api.call(AcknowledgeAttention { body })?;
    for skipped in &result.skipped {
        let reason = print::sanitize(&skipped.reason);
        print::warning(&format!(
            "did not acknowledge {}: {reason}",
            skipped.alert.code()
        ));
    }

    out.json_or_line(
        &result,
        &format!("alerts acknowledged: {}", result.acknowledged),
    )?;
    Ok(match (result.acknowledged, result.skipped.len()) {
        (_, 0) => Exit::Success,
        (0, _) => Exit::Failure,
        _ => Exit::Partial,
    })
}

/// Returns the number of alerts of each severity, such as `1 extreme, 999 severe`.
fn severity_counts(items: &[AttentionItem]) -> String {
    let alerts = BTreeMap::from_iter(items.iter().map(|item| (item.alert, item.severity)));
    let mut counts = BTreeMap::<_, usize>::new();
    for severity in alerts.into_values() {
        *counts.entry(severity).or_default() += 1;
    }

    let parts = counts
        .iter()
        .rev()
        .map(|(severity, count)| format!("{count} {severity}"));
    Vec::from_iter(parts).join(", ")
}

/// Creates or updates this member's response to an alert.
pub(crate) fn run(args: &RespondArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut patch = build_patch(args)?;
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    if let Some(Value::String(contact)) = patch.get_mut("contact") {
        api.resolve_contact_or_name(contact)?;
    }

    let body = input::parse_draft(patch, ResponseDraft::from_json)?;
    let acknowledges = body.acknowledged.as_new().is_some();
    let written = api.call(RespondToAlert {
        id,
        if_match: IfMatch::default(),
        body,
    })?;

    // The alert may have changed since the operator read it, so show what has been acknowledged.
    if acknowledges
        && !out.is_json()
        && let Ok(AlertDetail { alert, .. }) = api.call(ReadAlert { id })
    {
        let brief = brief(&alert, None);
        let lines = brief_lines(&brief, brief.instruction.as_deref());
        print::note(&format!(
            "the alert is {}; {}",
            alert.status,
            lines.join("; ")
        ));
    }

    print_write_result(&written, &format!("responded to {id}"), out)
}

fn build_patch(args: &RespondArgs) -> anyhow::Result<Map<String, Value>> {
    let mut fields = input::read_object(args.file.as_deref())?;
    let now = input::now();

    if let Some(by) = &args.acknowledge {
        fields.insert("acknowledged".to_owned(), json!({"by": by, "at": now}));
    }

    insert(&mut fields, "assessment", args.assessment);
    insert(&mut fields, "assistance", args.assistance);
    insert(
        &mut fields,
        "assistance_text",
        args.assistance_text.as_ref(),
    );
    insert(&mut fields, "agreement", args.agreement);
    insert(&mut fields, "note", args.note.as_ref());
    insert(&mut fields, "contact", args.contact.as_ref());
    insert(&mut fields, "impact", impact(args));
    if !args.sightings.is_empty() {
        fields.insert("sightings".to_owned(), json!(args.sightings));
    }

    let advisories: Vec<(String, Value)> = args
        .advisories
        .iter()
        .map(|advisory| ("advisories".to_owned(), advisory.clone()))
        .collect();
    input::patch(fields, &args.clear, &advisories, &args.remove)
}

fn impact(args: &RespondArgs) -> Option<Value> {
    let mut impact = Map::new();
    if !args.impact_sectors.is_empty() {
        impact.insert("sectors".to_owned(), json!(args.impact_sectors));
    }
    insert(&mut impact, "outlook", args.outlook);
    insert(&mut impact, "text", args.impact.as_ref());

    if impact.is_empty() {
        None
    } else {
        Some(Value::Object(impact))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: RespondArgs,
    }

    #[test]
    fn response_patch_sets_fields_and_adds_advisories() {
        let id = "ab".repeat(16);
        let line = TestCli::parse_from([
            "x",
            &id,
            "--assessment=affected",
            "--outlook=stable",
            "--impact-sector=energy,water",
            "--advisory=https://x",
            "--clear=note",
        ]);

        let expected = json!({
            "assessment": "affected", "impact": {"sectors": ["energy", "water"], "outlook": "stable"},
            "advisories": {"add": [{"url": "https://x"}]}, "note": null,
        });
        assert_eq!(
            build_patch(&line.args).map(Value::Object).unwrap(),
            expected
        );

        let line = TestCli::parse_from(["x", &id]);
        assert!(
            build_patch(&line.args).is_err(),
            "empty response must be rejected"
        );
    }
}
