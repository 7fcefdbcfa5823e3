//! `vatra contact`: manages this member's roster and reads the rosters of other members.

mod fields;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};
use ureq::http::Method;
use vatra_model::{MemberCode, RecordPrefix, WallMs};

use self::fields::ContactFields;
use super::api::{next_page, query};
use super::audience::To;
use super::exit::{Exit, usage};
use super::input;
use super::print::{self, Printer};
use super::status::{effective_status, flat, text};
use super::target::Target;
use super::tlp::labelled;

/// Maximum number of contacts per list request.
const PAGE_ITEMS_MAX: usize = 200;
/// Maximum number of contacts that one command lists.
const LIST_ITEMS_MAX: usize = 100_000;

#[derive(Debug, Subcommand)]
pub(crate) enum ContactCommand {
    /// Add a contact to this member's roster.
    Add(AddArgs),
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
    /// ID of the contact in its source system. Adding the same ID again does not create a duplicate.
    #[arg(long, value_name = "ID")]
    external_id: Option<String>,
    #[command(flatten)]
    to: To,
    #[command(flatten)]
    fields: ContactFields,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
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
pub(crate) fn run(command: ContactCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        ContactCommand::Add(args) => add(&args, target, out),
        ContactCommand::List(args) => list(&args, target, out),
        ContactCommand::Show(args) => show(args.id, target, out),
        ContactCommand::Update(args) => update(&args, target, out),
        ContactCommand::Remove(args) => remove(args.id, target, out),
    }
}

fn add(args: &AddArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut contact = read_base(args.file.as_ref())?;
    contact.extend(args.fields.to_json());
    if let Some(id) = &args.external_id {
        contact.insert("external_id".to_owned(), json!(id));
    }
    if contact.is_empty() {
        return Err(usage("no contact fields given; specify at least --name, or use --file"));
    }
    args.to.add_to(&mut contact);
    // The idempotency key prevents a duplicate contact if an intermediary retries the request.
    let key = uuid::Uuid::new_v4().to_string();
    let headers = [("idempotency-key", key.as_str())];
    let response = target.connect()?.send(Method::POST, "/api/v1/contacts", Some(&Value::Object(contact)), &headers)?;
    let id = response.body.get("id").and_then(Value::as_str).unwrap_or("?");
    let is_new = response.body.get("created").and_then(Value::as_bool).unwrap_or(response.status == 201);
    print_result(&response.body, &if is_new { format!("added {id}") } else { format!("already exists: {id}") }, out)
}

fn list(args: &ListArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let path = match args.member {
        Some(member) => format!("/api/v1/roster/{member}"),
        None => "/api/v1/contacts".to_owned(),
    };
    let mut items: Vec<Value> = Vec::new();
    let mut cursor = None;
    loop {
        let parameters = query(&[("limit", Some(PAGE_ITEMS_MAX.to_string())), ("cursor", cursor)]);
        let mut page = api.get(&format!("{path}{parameters}"))?;
        let Some(Value::Array(contacts)) = page.get_mut("items").map(Value::take) else {
            return Err(api.unexpected("list has no `items` field".to_owned()).into());
        };
        let is_empty = contacts.is_empty();
        items.extend(contacts);
        cursor = next_page(&page);
        if cursor.is_none() || is_empty || items.len() >= LIST_ITEMS_MAX {
            break;
        }
    }
    if out.is_json() {
        out.json(&json!({"items": items, "next": cursor, "total": items.len()}))?;
        return Ok(Exit::Success);
    }
    out.table(&["id", "owner", "status", "name", "role", "phones", "emails"], items.iter().map(row).collect())?;
    print::note(&format!("{} contacts", items.len()));
    Ok(Exit::Success)
}

/// Returns whether a contact's public key has expired according to the local clock.
fn has_expired(key: &Value) -> bool {
    let expires = key.get("expires").and_then(|expires| WallMs::deserialize(expires).ok());
    expires.is_some_and(|expires| expires <= input::now())
}

fn row(contact: &Value) -> Vec<String> {
    let keys = contact.get("keys").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let elements = |field: &str, part: &str| {
        let items = contact.get(field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        items.iter().map(|item| text(item, part)).collect::<Vec<_>>().join(", ")
    };
    vec![
        text(contact, "id"),
        text(contact, "owner"),
        effective_status(contact) + if keys.iter().any(has_expired) { ", key expired" } else { "" },
        print::truncate(&labelled(contact, &text(contact, "name")), 30),
        text(contact, "role"),
        elements("phones", "number"),
        elements("emails", "address"),
    ]
}

fn show(id: RecordPrefix, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let contact = api.get(&format!("/api/v1/contacts/{}", api.contact_id(id)?))?;
    if out.is_json() {
        out.json(&contact)?;
        return Ok(Exit::Success);
    }
    out.line(&print::bold(&print::sanitize(&labelled(&contact, &text(&contact, "name")))))?;
    for (name, value) in contact.as_object().into_iter().flatten() {
        if name == "name" || value.is_null() || value.as_array().is_some_and(Vec::is_empty) {
            continue;
        }
        let value = match value {
            Value::Array(items) => {
                let suffix = |item| if name == "keys" && has_expired(item) { " (expired)" } else { "" };
                items.iter().map(|item| flat(item) + suffix(item)).collect::<Vec<_>>().join("; ")
            }
            value => flat(value),
        };
        out.line(&format!("  {name:<16}{}", print::sanitize(&value)))?;
    }
    Ok(Exit::Success)
}

fn update(args: &UpdateArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut fields = read_base(args.file.as_ref())?;
    fields.extend(args.fields.to_json());
    let patch = input::patch(fields, &args.clear, &args.add, &args.remove)?;
    let api = target.connect()?;
    let id = api.contact_id(args.id)?;
    let response = api.send(Method::PATCH, &format!("/api/v1/contacts/{id}"), Some(&Value::Object(patch)), &[])?;
    print_result(&response.body, &format!("updated {id}"), out)
}

fn remove(id: RecordPrefix, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let id = api.contact_id(id)?;
    let response = api.send(Method::DELETE, &format!("/api/v1/contacts/{id}"), None, &[])?;
    print_result(&response.body, &format!("removed {id}"), out)
}

fn read_base(file: Option<&PathBuf>) -> anyhow::Result<Map<String, Value>> {
    file.map_or_else(|| Ok(Map::new()), |path| input::read_object(path))
}

fn print_result(response: &Value, summary: &str, out: &mut Printer) -> anyhow::Result<Exit> {
    super::alert::warn_if_near_limit(response);
    if out.is_json() {
        out.json(response)?
    } else {
        out.line(&print::sanitize(summary))?
    }
    Ok(Exit::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_key_is_marked() {
        let contact = |expires: &str| json!({"status": "active", "keys": [{"kind": "openpgp", "expires": expires}]});
        assert_eq!(row(&contact("2020-01-01T00:00:00Z"))[2], "active, key expired");
        assert_eq!(row(&contact("2999-01-01T00:00:00Z"))[2], "active");
        assert_eq!(row(&json!({"status": "active", "expired": true}))[2], "expired");
    }
}
