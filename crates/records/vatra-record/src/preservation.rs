//! Preservation of content from a newer version when this node edits a record.
//!
//! A client edits what the view shows, and often sends back what it has not changed. Writing that would replace the
//! stored value with this version's approximation of it, on every node.

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::alert_elements::{Keyed, read_element};
use vatra_schema::change::{Op, SEVERITY, TLP, Value};
use vatra_schema::contact_elements::{Chat, ContactKey};
use vatra_schema::enums::{Severity, Tlp};
use vatra_schema::fields::SectionSchema;
use vatra_schema::partial_element::merge_edit;

use crate::authority::Identity;
use crate::effect::{ChangeKind, Effect, FieldKey, effect_of};
use crate::graph::Graph;
use crate::project::{self, Cell, Reading};
use crate::section::Section;

/// Returns `ops` without those that repeat what is shown in place of an unreadable value, and with the hidden fields
/// of the elements that they edit. A removal gets the key under which its element is stored.
pub(crate) fn preserve(
    identity: &Identity,
    schema: Option<SectionSchema>,
    section: &Section,
    ops: Vec<Op>,
) -> Vec<Op> {
    let cells = project::cells(section);
    let unreadable = section.graph.unreadable_values();
    let unreadable = Vec::from_iter(unreadable.map(|(_, value)| FieldKey::from_key(&value.key)));

    // Repeating the status is how a writer settles a dispute.
    let status = section.graph.merged_status();
    let is_status_open = status.disputed || !status.claims.is_empty();

    let mut removed = Vec::new();
    let mut preserved = Vec::with_capacity(ops.len());
    for mut op in with_stored_keys(&cells, ops) {
        let effect = effect_of(schema, ChangeKind::Edit, &op);
        if let Effect::Delete(field) | Effect::Put(field, Value::Null) = effect
            && field.element.is_some()
        {
            removed.push(field.hash());
        }
        let Effect::Put(field, new) = effect else {
            preserved.push(op);
            continue;
        };

        let start = cells.partition_point(|cell| cell.field < field);
        let end = cells.partition_point(|cell| cell.field <= field);
        let values = &cells[start..end];

        // The newest value is the one that is shown of an element.
        let newest = values.first().map(|cell| {
            let probe = project::probe(identity, schema, field, cell.value, cell.is_flash);
            (cell, probe)
        });
        let is_newer = unreadable.contains(&field)
            || newest
                .as_ref()
                .is_some_and(|(_, probe)| probe.reading != Reading::Complete);

        let is_repeated = match &newest {
            None => *new == default_of(field),
            Some((cell, probe)) => new == probe.shown.as_ref().unwrap_or(cell.value),
        };
        let must_be_written = values.len() > 1
            || field.name == TLP
            || removed.contains(&field.hash())
            || (field.name == "status" && is_status_open);
        if is_newer && is_repeated && !must_be_written {
            continue;
        }

        let merged = newest.and_then(|(cell, probe)| merge(cell, &probe.shown?, new));
        if let (Some(merged), Op::Set { value, .. } | Op::Add { value, .. }) = (merged, &mut op) {
            *value = merged;
        }
        preserved.push(op);
    }

    preserved
}

/// Translates the keys of removals. A chat address or key of an unknown type is shown under another key than it has.
fn with_stored_keys(cells: &[Cell<'_>], ops: Vec<Op>) -> Vec<Op> {
    let mut stored_keys = BTreeMap::<(&str, String), BTreeSet<&str>>::new();
    for cell in cells {
        if let Some((shown, stored)) = shown_key(cell).zip(cell.field.element) {
            let keys = stored_keys.entry((cell.field.name, shown)).or_default();
            keys.insert(stored);
        }
    }

    let mut translated = Vec::with_capacity(ops.len());
    for op in ops {
        // Addresses that differ only in their unknown types look the same, so the removal applies to all of them.
        if let Op::Remove { set, key } = &op
            && let Some(keys) = stored_keys.get(&(set.as_str(), key.clone()))
        {
            translated.extend(keys.iter().map(|key| Op::Remove {
                set: set.clone(),
                key: (*key).to_owned(),
            }));
            continue;
        }
        translated.push(op);
    }

    translated
}

/// Returns the key by which a client names the chat address or key in `cell`, or `None` for any other value.
fn shown_key(cell: &Cell<'_>) -> Option<String> {
    let Value::Text(json) = cell.value else {
        return None;
    };

    match cell.field.name {
        "chat" => Some(read_element::<Chat>(json)?.0.key()),
        "keys" => Some(read_element::<ContactKey>(json)?.0.key()),
        _ => None,
    }
}

/// Returns the value with which an edit repeats `label`.
///
/// No label can be lowered, so the TLP:RED that stands for an unknown one is not written if the original is at hand.
pub(crate) fn label_to_repeat(graph: &Graph, label: Tlp) -> Value {
    let is_known = graph
        .applied()
        .any(|node| node.label == Some(label) && !node.has_unknown_label());
    let original = graph
        .unreadable_values()
        .find(|(_, current)| current.key == TLP);

    match original {
        Some((_, current)) if !is_known => current.value.clone(),
        _ => Value::Text(label.to_string()),
    }
}

/// Returns what the view shows for a field without a readable value.
fn default_of(field: FieldKey<'_>) -> Value {
    match field.name {
        SEVERITY => Value::Text(Severity::Unknown.to_string()),
        "status" => Value::Text("active".to_owned()),
        _ => Value::Null,
    }
}

/// Applies the difference between `shown` and `edited` to the stored element.
fn merge(stored: &Cell<'_>, shown: &Value, edited: &Value) -> Option<Value> {
    let (Value::Text(stored), Value::Text(shown), Value::Text(edited)) =
        (stored.value, shown, edited)
    else {
        return None;
    };
    merge_edit(stored, shown, edited).map(Value::Text)
}
