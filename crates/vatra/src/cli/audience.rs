//! `vatra audience`, and the `--to` option shared by commands that create records.

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use super::api::Api;
use super::exit::Exit;
use super::print::{self, Printer};
use super::status::{flat, list, text};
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
        fields.extend(self.audience.as_ref().map(|names| ("audience".to_owned(), json!(names))));
    }
}

pub(crate) fn run(AudienceCommand::List: &AudienceCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let audiences = fetch(&target.connect()?)?;
    if out.is_json() {
        out.json(&audiences)?;
    } else if audiences.is_empty() {
        out.line("this token cannot read any sealed records on this node")?;
    } else {
        let columns = ["audience", "alerts", "contacts", "digest"];
        out.table(&columns, audiences.iter().map(|item| columns.map(|field| text(item, field)).to_vec()).collect())?;
    }
    Ok(Exit::Success)
}

/// Fetches the audiences that the node can read.
pub(super) fn fetch(api: &Api) -> anyhow::Result<Vec<Value>> {
    Ok(list(&api.get("/api/v1/audiences")?, "items").to_vec())
}

/// Prints the members that would be able to read an alert.
pub(super) fn print_preview(preview: &Value, out: &mut Printer) -> anyhow::Result<()> {
    if out.is_json() {
        return Ok(out.json(preview)?);
    }
    let readers: Vec<String> = list(preview, "readers").iter().map(|reader| text(reader, "code")).collect();
    let (count, members) = (readers.len(), &preview["members"]);
    let others = if *members == count { "" } else { "; the others relay it encrypted" };
    out.line(&print::sanitize(&format!("readable by {count} of {members} members: {}{others}", readers.join(", "))))?;
    list(preview, "warnings").iter().for_each(|warning| print::warning(&flat(warning)));
    Ok(())
}
