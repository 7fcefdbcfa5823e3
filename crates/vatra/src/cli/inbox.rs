//! `vatra inbox`: review of submissions received over TAXII.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use vatra_model::schema::enums::Tlp;

use super::api::Api;
use super::audience::To;
use super::exit::Exit;
use super::fields::enum_parser;
use super::print::{self, Printer};
use super::status::{flat, list, text};

#[derive(Debug, Subcommand)]
pub(crate) enum InboxCommand {
    /// List pending submissions and those of the last week.
    List,
    /// Show the alerts that releasing a submission would publish, and the existing alerts that it would change.
    Show(SubmissionId),
    /// Publish a submission's drafts as this member's alerts.
    Release {
        #[command(flatten)]
        which: SubmissionId,
        #[command(flatten)]
        to: To,
        /// TLP label for drafts that have none.
        #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
        unlabelled_tlp: Option<Tlp>,
    },
    /// Reject a submission.
    Reject {
        #[command(flatten)]
        which: SubmissionId,
        /// Reason, which is returned to the submitting tool.
        #[arg(long)]
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SubmissionId {
    /// Submission ID, or a unique prefix of it.
    id: String,
}

pub(crate) fn run(command: InboxCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let inbox = api.get("/api/v1/inbox")?;
    let items = list(&inbox, "items");
    let path = |SubmissionId { id }| match &Vec::from_iter(
        items.iter().map(|item| text(item, "id")).filter(|candidate| candidate.starts_with(&id)),
    )[..]
    {
        [full_id] => Ok(format!("/api/v1/inbox/{full_id}")),
        matches => Err(anyhow::anyhow!(
            "{} submissions match ID {id:?}, expected exactly one; see `vatra inbox list`",
            matches.len()
        )),
    };
    let post = |path: String, body| api.send(Method::POST, &path, Some(&body), &[]).map(|response| response.body);
    let response = match command {
        InboxCommand::List => json!(items),
        InboxCommand::Show(which) => api.get(&path(which)?)?,
        InboxCommand::Release { which, to, unlabelled_tlp } => {
            post(path(which)? + "/release", json!({"audience": to.audience, "unlabelled_tlp": unlabelled_tlp}))?
        }
        InboxCommand::Reject { which, reason } => post(path(which)? + "/reject", json!({"reason": reason}))?,
    };
    match &response {
        _ if out.is_json() => out.json(&response)?,
        Value::Array(items) if items.is_empty() => out.line("the inbox is empty")?,
        Value::Array(items) => {
            let columns = [("id", 8), ("at", 16), ("by", 16), ("state", 8), ("tlp", 12), ("drafts", 4), ("title", 80)];
            let row = |item| columns.map(|(field, chars)| format!("{:.chars$}", text(item, field))).to_vec();
            out.table(&columns.map(|(field, _)| field), items.iter().map(row).collect())?;
        }
        _ if response.get("decision").is_some() => {
            out.line(&print::sanitize(&text(&response, "decision")))?;
            list(&response, "alerts").iter().try_for_each(|alert| out.line(&flat(alert)))?;
            for (alert, fields) in response.get("kept").and_then(Value::as_object).into_iter().flatten() {
                print::warning(&format!("alert {alert} kept its current {}", flat(fields)));
            }
        }
        _ => show(&response, out)?,
    }
    Ok(Exit::Success)
}

fn show(submission: &Value, out: &mut Printer) -> anyhow::Result<()> {
    for target in list(submission, "changes") {
        describe_target(target).iter().try_for_each(|line| out.line(&print::sanitize(line)))?;
    }
    let rest = json!({"cancels": submission["withdrawn"], "not mapped": submission["left_out"]});
    for fields in list(submission, "drafts").iter().chain([&rest]).filter_map(Value::as_object) {
        let present =
            fields.iter().filter(|(_, value)| ![json!(null), json!([]), json!({}), json!(false)].contains(value));
        let rows = Vec::from_iter(present.map(|(field, value)| vec![field.clone(), flat(value)]));
        if !rows.is_empty() {
            out.table(&["field", "value"], rows)?;
        }
    }
    Ok(())
}

/// Describes how a release would affect an existing alert.
fn describe_target(target: &Value) -> Vec<String> {
    let [action, id, status, tlp, title] = ["action", "id", "status", "tlp", "title"].map(|field| text(target, field));
    let audience = if target["audience"].is_null() { "all members".to_owned() } else { text(target, "audience") };
    let mut lines = vec![format!("would {action} existing alert {id} ({status}, tlp {tlp}, for {audience}): {title}")];
    match Tlp::find(&text(target, "draft_tlp")) {
        Some(draft) if Some(draft) < Tlp::find(&tlp) => {
            lines.push(format!("  the draft has tlp {draft}, but the alert would stay {tlp}"));
        }
        Some(draft) if Some(draft) > Tlp::find(&tlp) => lines.push(format!("  its label would be raised to {draft}")),
        _ => {}
    }
    lines.extend(target["refusal"].as_str().map(|reason| format!("  cannot be released: {reason}")));
    lines
}
