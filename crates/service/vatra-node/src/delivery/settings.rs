//! Comparison and redaction of the settings of sinks, sources and subscriptions.
//!
//! Both work on the JSON of a request, so a new setting needs no code here. It is secret until it is listed as public.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use vatra_api_types::{FieldDiff, SourceConfig, SubscriptionRequest};
use vatra_protocol::RecordId;

/// The fields whose values may leave the node. A URL, a template or an address can contain a credential.
const PUBLIC: &[&str] = &[
    "accepted_markings",
    "allow_private",
    "attention.all",
    "attention.escalate_seconds",
    "audience",
    "audit",
    "binary",
    "class",
    "columns",
    "encoding",
    "filter",
    "format",
    "from",
    "include_community",
    "include_unpublished",
    "interval_seconds",
    "kind",
    "preset",
    "relabel_tlp",
    "review",
    "rolling",
    "sectors",
    "sheet",
    "since",
    "subject",
    "take_over",
    "tlp",
    "token",
    "unlabelled_tlp",
    "whole",
];

/// The objects whose keys may leave the node. Each of their members is a field of its own.
const TABLES: [&str; 3] = ["", "attention", RECIPIENTS];

const RECIPIENTS: &str = "attention.recipients";
/// The field that the node derives from the keys of [`RECIPIENTS`].
const CONTACTS: &str = "attention.contacts";

/// The settings of an entry as one object, with the keys that a site file has. They include the secrets.
pub(crate) struct Fields(Value);

impl From<&SubscriptionRequest> for Fields {
    fn from(request: &SubscriptionRequest) -> Fields {
        let mut fields = match &request.sink {
            Some(sink) => json!(sink),
            None => json!({"token": request.token}),
        };
        fields["filter"] = json!(request.filter);
        Fields(fields)
    }
}

impl From<&SourceConfig> for Fields {
    fn from(source: &SourceConfig) -> Fields {
        Fields(json!(source))
    }
}

impl Fields {
    /// Returns the fields in which `declared` differs from these, with the values of the public ones.
    pub(crate) fn differences(&self, declared: &Fields) -> Vec<FieldDiff> {
        let mut differences = Vec::new();
        compare("", &self.0, &declared.0, &mut differences);

        // The contacts are worth naming only if a recipient that has not changed now means another contact.
        if differences
            .iter()
            .any(|it| it.field.starts_with(RECIPIENTS))
        {
            differences.retain(|it| it.field != CONTACTS);
        }
        differences
    }

    /// Returns the fields that are set, with `null` in place of each secret.
    pub(crate) fn redacted(&self) -> Map<String, Value> {
        redact_table("", &self.0)
    }

    /// Returns the name of each recipient of a pager that is a contact, by the contact's ID.
    pub(crate) fn contacts(&self) -> BTreeMap<RecordId, String> {
        let contacts = self.0["attention"]["contacts"].as_object();
        let entries = contacts.into_iter().flatten();
        entries
            .filter_map(|(id, name)| Some((id.parse().ok()?, name.as_str()?.to_owned())))
            .collect()
    }

    /// Returns whether both are sources that read the same document.
    pub(crate) fn has_same_origin(&self, other: &Fields) -> bool {
        self.0["url"] == other.0["url"] && self.0["sheet"] == other.0["sheet"]
    }

    /// Replaces the names of the recipients whose contacts are not `visible`. A contact can have a stricter label than
    /// its pager.
    pub(crate) fn hide_recipients(&mut self, visible: &BTreeSet<RecordId>) {
        let mut hidden = self.contacts();
        hidden.retain(|id, _| !visible.contains(id));

        for (number, (id, name)) in (1..).zip(hidden) {
            let placeholder = format!("(hidden contact {number})");
            let attention = &mut self.0["attention"];
            if let Some(recipients) = attention["recipients"].as_object_mut()
                && let Some(address) = recipients.remove(&name)
            {
                recipients.insert(placeholder.clone(), address);
            }
            attention["contacts"][id.to_string()] = placeholder.into();
        }
    }

    /// Returns `message`, which is about `field`, without the secret that it quotes, as the check of `sinks.allow` does.
    pub(crate) fn without_secrets(&self, field: &str, message: &str) -> String {
        let texts = match &self.0[field] {
            _ if PUBLIC.contains(&field) => &[],
            Value::Array(items) => items.as_slice(),
            value => std::slice::from_ref(value),
        };

        let mut message = message.to_owned();
        for secret in texts.iter().filter_map(Value::as_str) {
            // The delimiters keep a very short value from matching a part of another word.
            message = message.replace(&format!(" {secret},"), " a value that is not shown,");
        }
        message
    }
}

/// Describes `differences` without any value or recipient, as in `tlp, url`.
pub(crate) fn field_names(differences: &[FieldDiff]) -> String {
    let mut names = Vec::new();
    for FieldDiff { field, .. } in differences {
        let is_recipient = field.starts_with(RECIPIENTS);
        names.push(if is_recipient { RECIPIENTS } else { field });
    }

    names.dedup();
    names.join(", ")
}

fn compare(path: &str, stored: &Value, declared: &Value, differences: &mut Vec<FieldDiff>) {
    if TABLES.contains(&path) {
        let tables = [stored, declared].into_iter().filter_map(Value::as_object);
        for key in BTreeSet::from_iter(tables.flat_map(Map::keys)) {
            compare(&child(path, key), &stored[key], &declared[key], differences);
        }
        return;
    }

    if !is_same(stored, declared) {
        let is_public = PUBLIC.contains(&path);
        let shown = |value: &Value| (is_public && !value.is_null()).then(|| value.clone());
        differences.push(FieldDiff {
            field: path.to_owned(),
            stored: shown(stored),
            declared: shown(declared),
        });
    }
}

fn is_same(stored: &Value, declared: &Value) -> bool {
    match (stored, declared) {
        // A template or a certificate is the same whichever editor has saved it.
        (Value::String(one), Value::String(other))
            if one.contains('\n') || other.contains('\n') =>
        {
            one.trim().lines().eq(other.trim().lines())
        }
        // A site file trims each item of a list, but `vatra sink add` keeps the end of a header line.
        (Value::Array(ones), Value::Array(others)) if ones.len() == others.len() => {
            let mut pairs = ones.iter().zip(others);
            pairs.all(|pair| match pair {
                (Value::String(one), Value::String(other)) => one.trim() == other.trim(),
                (one, other) => one == other,
            })
        }
        _ => stored == declared || (is_unset(stored) && is_unset(declared)),
    }
}

/// Returns whether a request may omit `value`. Every default of a request is empty or false.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        _ => false,
    }
}

fn redact_table(path: &str, table: &Value) -> Map<String, Value> {
    let mut redacted = Map::new();
    for (key, value) in table.as_object().into_iter().flatten() {
        let path = child(path, key);
        let shown = match value {
            _ if is_unset(value) || path == CONTACTS => continue,
            _ if PUBLIC.contains(&path.as_str()) => value.clone(),
            _ if TABLES.contains(&path.as_str()) => redact_table(&path, value).into(),
            _ => Value::Null,
        };
        redacted.insert(key.clone(), shown);
    }
    redacted
}

fn child(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

#[cfg(test)]
mod tests;
