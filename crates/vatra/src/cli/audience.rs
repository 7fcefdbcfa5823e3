//! `vatra audience`, and the `--to` option shared by commands that create records.

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use vatra_api_types::routes::ListAudiences;
use vatra_api_types::{AudienceStatus, Preview};

use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum AudienceCommand {
    /// List the audiences that this node can read, with record counts and digests.
    List,
}

#[derive(Debug, Args)]
pub(crate) struct To {
    /// Seal the record for these members only: member codes, a charter @GROUP, or @all. Required for TLP:AMBER and
    /// TLP:RED.
    #[arg(long = "to", value_name = "MEMBER", value_delimiter = ',')]
    pub(crate) audience: Option<Vec<String>>,
}

impl To {
    pub(crate) fn add_to(&self, fields: &mut Map<String, Value>) {
        fields.extend(
            self.audience
                .as_ref()
                .map(|names| ("audience".to_owned(), json!(names))),
        );
    }
}

pub(crate) fn run(
    AudienceCommand::List: &AudienceCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let audiences = target.connect()?.call(ListAudiences {})?.items;
    if out.is_json() {
        out.json(&audiences)?;
    } else if audiences.is_empty() {
        out.line("this token cannot read any sealed records on this node")?;
    } else {
        let row = |item: &AudienceStatus| {
            vec![
                item.audience.to_string(),
                item.alerts.to_string(),
                item.contacts.to_string(),
                item.digest.to_string(),
            ]
        };
        out.table(
            &["audience", "alerts", "contacts", "digest"],
            audiences.iter().map(row).collect(),
        )?;
    }

    Ok(Exit::Success)
}

/// Prints the members that would be able to read an alert.
pub(super) fn print_preview(preview: &Preview, out: &mut Printer) -> anyhow::Result<()> {
    if out.is_json() {
        return Ok(out.json(preview)?);
    }

    let readers: Vec<String> = preview
        .readers
        .iter()
        .map(|reader| reader.code.to_string())
        .collect();
    let count = readers.len();
    let members = preview.members;
    let others = if members == count {
        ""
    } else {
        "; the others relay it encrypted"
    };
    out.line(&print::sanitize(&format!(
        "readable by {count} of {members} members: {}{others}",
        readers.join(", ")
    )))?;

    for warning in preview.warnings.iter() {
        print::warning(warning);
    }
    Ok(())
}
