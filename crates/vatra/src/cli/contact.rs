//! `vatra contact`: manages this member's roster and reads the rosters of other members.

mod fields;
mod import;
mod roster;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_api_types::routes::{
    CreateContact, ListContacts, ReadContact, ReadOnCall, ReadRoster, RemoveContact, UpdateContact,
};
use vatra_api_types::{
    Filters, IdempotencyKey, IfMatch, ListParameters, PageLimit, PageResponse, Stored, WriteResult,
};
use vatra_protocol::{MemberCode, RecordPrefix};
use vatra_schema::contact_elements::ContactKey;
use vatra_schema::draft::{ContactDraft, ContactPatch};
use vatra_schema::view::ContactView;

use self::fields::ContactFields;
use self::import::{ImportArgs, RotaArgs, describe_gap, import, import_rota};
use super::api::join_pages;
use super::audience::To;
use super::exit::{Exit, usage};
use super::input;
use super::print::{self, Printer};
use super::target::Target;
use super::tlp;

/// Maximum number of contacts per list request.
const PAGE_ITEMS_MAX: usize = 200;
/// Maximum number of contacts that one command lists.
const LIST_ITEMS_MAX: usize = 100_000;

#[derive(Debug, Subcommand)]
pub(crate) enum ContactCommand {
    /// Add a contact to this member's roster.
    Add(AddArgs),
    /// Add the contacts in a vCard file or a table to this member's roster. A second import updates the same contacts.
    Import(ImportArgs),
    /// Replace the imported shifts of a contact with those of an iCalendar file or a table.
    ImportRota(RotaArgs),
    /// List the contacts of all members or of one member.
    List(ListArgs),
    /// Show a contact.
    Show(IdArgs),
    /// Update a contact.
    Update(UpdateArgs),
    /// Remove a contact by marking it as having left.
    Remove(IdArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Read the contact from a JSON file, or from standard input with `-`. Options override its fields.
    #[arg(long, value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// ID of the contact in its source system. Adding the same ID again updates the given fields of that contact.
    #[arg(long, value_name = "ID")]
    external_id: Option<String>,
    #[command(flatten)]
    to: To,
    #[command(flatten)]
    fields: ContactFields,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List only contacts whose name, role, agency, team or note contains this text.
    #[arg(long)]
    text: Option<String>,
    /// List only this member's roster.
    #[arg(long, value_name = "MEMBER")]
    member: Option<MemberCode>,
}

#[derive(Debug, Args)]
pub(crate) struct IdArgs {
    /// Contact ID, its first 8 or more digits, or the contact's reference code.
    id: RecordPrefix,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Contact ID, its first 8 or more digits, or the contact's reference code.
    id: RecordPrefix,
    /// Read the changed fields from a JSON file, or from standard input with `-`.
    #[arg(long, value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// Fields to clear (comma-separated).
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    clear: Vec<String>,
    /// Add an element to a list field. A VALUE that starts with { is parsed as JSON.
    #[arg(long, value_name = "FIELD=VALUE", value_parser = input::pair)]
    add: Vec<(String, Value)>,
    /// Remove an element from a list field. KEY is the element's value, ID, URL or number.
    #[arg(long, value_name = "FIELD=KEY", value_parser = input::field_key)]
    remove: Vec<(String, String)>,
    #[command(flatten)]
    fields: ContactFields,
}

/// Runs a `vatra contact` subcommand.
pub(crate) fn run(
    command: ContactCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        ContactCommand::Add(args) => add(&args, target, out),
        ContactCommand::Import(args) => import(&args, target, out),
        ContactCommand::ImportRota(args) => import_rota(&args, target, out),
        ContactCommand::List(args) => list(&args, target, out),
        ContactCommand::Show(args) => show(args.id, target, out),
        ContactCommand::Update(args) => update(&args, target, out),
        ContactCommand::Remove(args) => remove(args.id, target, out),
    }
}

fn add(args: &AddArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut contact = input::read_object(args.file.as_deref())?;
    contact.extend(args.fields.to_json());
    if let Some(id) = &args.external_id {
        contact.insert("external_id".to_owned(), json!(id));
    }

    if contact.is_empty() {
        return Err(usage(
            "no contact fields given; specify at least --name, or use --file",
        ));
    }

    args.to.add_to(&mut contact);
    let api = target.connect()?;

    // The idempotency key prevents a duplicate contact if an intermediary retries the request.
    let key = Some(IdempotencyKey(uuid::Uuid::new_v4().to_string()));
    let written = api.call(CreateContact {
        key,
        body: input::parse_draft(contact, ContactDraft::from_json)?,
    })?;
    let verb = if written.created {
        "added"
    } else if written.changed {
        "updated"
    } else {
        "already exists:"
    };
    print_write_result(&written, &format!("{verb} {}", written.id), out)
}

fn list(args: &ListArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let page = join_pages(None, LIST_ITEMS_MAX, |cursor, _| {
        let filters = Filters(Vec::from_iter(
            args.text.clone().map(|text| ("text".to_owned(), text)),
        ));
        let query = ListParameters {
            limit: Some(PageLimit(PAGE_ITEMS_MAX)),
            cursor,
            filters,
            ..ListParameters::default()
        };
        match args.member {
            Some(member) => api
                .call(ReadRoster { member, query })
                .map(|roster| roster.page),
            None => api.call(ListContacts { query }),
        }
    })?;

    if out.is_json() {
        out.json(&PageResponse {
            total: page.items.len() as u64,
            ..page
        })?;
        return Ok(Exit::Success);
    }

    out.table(
        &[
            "code", "owner", "status", "name", "role", "phones", "emails",
        ],
        page.items.iter().map(row).collect(),
    )?;

    for call in api.call(ReadOnCall {})?.items {
        if let Some(gap) = call.gap
            && page
                .items
                .iter()
                .any(|contact| contact.owner == call.member)
        {
            out.line(&format!("{}: {}", call.member, describe_gap(gap)))?;
        }
    }

    print::note(&format!("{} contacts", page.items.len()));
    Ok(Exit::Success)
}

/// Returns whether a contact's public key has expired according to the local clock.
fn has_expired(key: &ContactKey) -> bool {
    key.expires.is_some_and(|expires| expires <= input::now())
}

fn row(contact: &Stored<ContactView>) -> Vec<String> {
    let mut status = vec![if contact.expired {
        "expired"
    } else {
        contact.status.as_str()
    }];
    if contact.keys.iter().any(has_expired) {
        status.push("key expired");
    }
    if contact.newer_than_node {
        status.push("incomplete");
    }

    let phones = contact.phones.iter().map(|phone| match phone.usage {
        Some(usage) => format!("{} {usage}", phone.number),
        None => phone.number.clone(),
    });

    vec![
        contact.id.code(),
        contact.owner.to_string(),
        status.join(", "),
        print::truncate(&tlp::contact_name(contact), 30),
        contact.role.map_or("-", |role| role.as_str()).to_owned(),
        Vec::from_iter(phones).join("\n"),
        Vec::from_iter(contact.emails.iter().map(|email| email.address.as_str())).join(", "),
    ]
}

fn show(id: RecordPrefix, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let mut contact = api.call(ReadContact {
        id: api.contact_id(id)?,
    })?;
    if out.is_json() {
        out.json(&contact)?;
        return Ok(Exit::Success);
    }

    out.line(&print::bold(&print::sanitize(&tlp::contact_name(&contact))))?;

    if contact.newer_than_node {
        out.line("  incomplete view: this contact uses features that this node's version does not support")?;
    }

    // Omit the name from the fields, and format the keys separately to mark those that have expired.
    contact.view.name.clear();
    let format_key =
        |key: ContactKey| print::flat(&key) + if has_expired(&key) { " (expired)" } else { "" };
    let keys = Vec::from_iter(contact.view.keys.drain(..).map(format_key));
    let mut fields = print::fields(&contact, "; ");
    if !keys.is_empty() {
        fields.insert("keys".to_owned(), keys.join("; "));
    }

    for (name, value) in fields {
        out.line(&format!("  {name:<16}{}", print::sanitize(&value)))?;
    }

    Ok(Exit::Success)
}

fn update(args: &UpdateArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut fields = input::read_object(args.file.as_deref())?;
    fields.extend(args.fields.to_json());

    let patch = input::patch(fields, &args.clear, &args.add, &args.remove)?;
    let api = target.connect()?;
    let id = api.contact_id(args.id)?;
    let body = input::parse_patch(patch, ContactPatch::from_json)?;
    print_write_result(
        &api.call(UpdateContact {
            id,
            if_match: IfMatch::default(),
            body,
        })?,
        &format!("updated {id}"),
        out,
    )
}

fn remove(id: RecordPrefix, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.contact_id(id)?;
    print_write_result(
        &api.call(RemoveContact {
            id,
            if_match: IfMatch::default(),
        })?,
        &format!("removed {id}"),
        out,
    )
}

fn print_write_result(
    written: &WriteResult,
    summary: &str,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    super::alert::warn_if_near_limit(written);
    out.json_or_line(written, summary)?;
    Ok(Exit::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_key_is_marked() {
        let contact = |expires: &str| {
            let contact = json!({
                "record": "contact", "id": "ab".repeat(16), "code": "108M-SBXH", "owner": "UA", "writers": ["UA"],
                "status": "active", "name": "Duty desk", "tlp": "green", "version": [], "newer_than_node": false,
                "issued_at": "2020-01-01T00:00:00Z", "modified_at": "2020-01-01T00:00:00.000000Z",
                "received_at": "2020-01-01T00:00:00Z",
                "keys": [{"kind": "openpgp", "fingerprint": "00", "expires": expires}],
            });
            serde_json::from_value::<Stored<ContactView>>(contact).unwrap()
        };

        assert_eq!(
            row(&contact("2020-01-01T00:00:00Z"))[2],
            "active, key expired"
        );
        assert_eq!(row(&contact("2999-01-01T00:00:00Z"))[2], "active");
        assert_eq!(
            row(&Stored {
                expired: true,
                ..contact("2999-01-01T00:00:00Z")
            })[2],
            "expired"
        );
    }
}
