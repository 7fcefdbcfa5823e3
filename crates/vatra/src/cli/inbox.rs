//! `vatra inbox`: what tools have submitted over TAXII.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use ureq::http::Method;
use vatra_model::schema::enums::Tlp;

use super::api::Api;
use super::audience::To;
use super::exit::Exit;
use super::fields::word;
use super::print::{self, Printer};
use super::status::{flat, list, text};

#[derive(Debug, Subcommand)]
pub(crate) enum InboxCommand {
    /// List submissions: those that wait, and those of the last week.
    List,
    /// Show what a release would publish.
    Show(Which),
    /// Publish a submission's drafts as alerts of this member.
    Release {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        to: To,
        /// Label of what has none.
        #[arg(long, value_parser = word(Tlp::ALL, Tlp::as_str))]
        unlabelled_tlp: Option<Tlp>,
    },
    /// Drop a submission.
    Reject {
        #[command(flatten)]
        which: Which,
        /// What the tool is told.
        #[arg(long)]
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Which {
    /// The submission's id, or its beginning.
    id: String,
}

pub(crate) fn run(command: InboxCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let inbox = api.get("/api/v1/inbox")?;
    let items = list(&inbox, "items");
    let path = |Which { id }| match &Vec::from_iter(
        items.iter().map(|item| text(item, "id")).filter(|known| known.starts_with(&id)),
    )[..]
    {
        [whole] => Ok(format!("/api/v1/inbox/{whole}")),
        found => Err(anyhow::anyhow!("{} submissions begin with {id:?}; see `vatra inbox list`", found.len())),
    };
    let post = |path: String, body| api.send(Method::POST, &path, Some(&body), &[]).map(|answer| answer.body);
    let answer = match command {
        InboxCommand::List => json!(items),
        InboxCommand::Show(which) => api.get(&path(which)?)?,
        InboxCommand::Release { which, to, unlabelled_tlp } => {
            post(path(which)? + "/release", json!({"audience": to.audience, "unlabelled_tlp": unlabelled_tlp}))?
        }
        InboxCommand::Reject { which, reason } => post(path(which)? + "/reject", json!({"reason": reason}))?,
    };
    match &answer {
        _ if out.is_json() => out.json(&answer)?,
        Value::Array(items) if items.is_empty() => out.line("the inbox is empty")?,
        Value::Array(items) => {
            let columns = [("id", 8), ("at", 16), ("by", 16), ("state", 8), ("tlp", 12), ("drafts", 4), ("title", 80)];
            let row = |item| columns.map(|(field, chars)| format!("{:.chars$}", text(item, field))).to_vec();
            out.table(&columns.map(|(field, _)| field), items.iter().map(row).collect())?;
        }
        _ if answer.get("decision").is_some() => {
            out.line(&print::clean(&text(&answer, "decision")))?;
            list(&answer, "alerts").iter().try_for_each(|alert| out.line(&flat(alert)))?;
        }
        _ => show(&answer, out)?,
    }
    Ok(Exit::Done)
}

fn show(found: &Value, out: &mut Printer) -> anyhow::Result<()> {
    let rest = json!({"cancels": found["withdrawn"], "leaves out": found["left_out"]});
    for fields in list(found, "drafts").iter().chain([&rest]).filter_map(Value::as_object) {
        let said =
            fields.iter().filter(|(_, value)| ![json!(null), json!([]), json!({}), json!(false)].contains(value));
        let rows = Vec::from_iter(said.map(|(field, value)| vec![field.clone(), flat(value)]));
        if !rows.is_empty() {
            out.table(&["field", "value"], rows)?;
        }
    }
    Ok(())
}
