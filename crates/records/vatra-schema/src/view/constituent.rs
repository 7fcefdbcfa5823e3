//! The form in which an outside organisation receives an alert: without people and responses (docs/design/access.md).

use std::collections::BTreeMap;

use serde_json::value::{RawValue, to_raw_value};

/// The fields of an alert in the API that a constituent receives. Any other field, such as a new one, is withheld.
pub const CONSTITUENT_FIELDS: &[&str] = &[
    "actions",
    "areas",
    "attachments",
    "body",
    "cancel_disputed",
    "certainty",
    "class",
    "classification",
    "code",
    "confidence",
    "conflicts",
    "correction",
    "countries",
    "effective",
    "end_reason",
    "event",
    "expired",
    "expires",
    "external_id",
    "forked",
    "handling",
    "id",
    "indicators",
    "indicators_total",
    "instruction",
    "issued_at",
    "kind",
    "lang",
    "merged",
    "modified_at",
    "newer_than_node",
    "onset",
    "owner",
    "owner_status",
    "received_at",
    "record",
    "references",
    "related",
    "revision",
    "same_item",
    "sectors",
    "severity",
    "source_states",
    "status",
    "supersedes",
    "timeline",
    "title",
    "tlp",
    "translations",
    "urgency",
    "version",
    "vulnerabilities",
    "writers",
];
/// The same for an entry of its timeline.
const TIMELINE_FIELDS: &[&str] = &["at", "text"];

type Object<'a> = BTreeMap<&'a str, &'a RawValue>;

/// Returns the JSON object of an alert with only the [`CONSTITUENT_FIELDS`], and without the authors in its timeline.
///
/// Input that is no such object yields an empty one, so that nothing is disclosed by mistake.
#[must_use]
pub fn for_constituent(alert: &[u8]) -> Vec<u8> {
    reduce(alert).unwrap_or_else(|_| b"{}".to_vec())
}

fn reduce(alert: &[u8]) -> serde_json::Result<Vec<u8>> {
    let timeline;
    let mut fields: Object<'_> = serde_json::from_slice(alert)?;
    fields.retain(|name, _| CONSTITUENT_FIELDS.contains(name));

    if let Some(field) = fields.get_mut("timeline") {
        let mut entries: Vec<Object<'_>> = serde_json::from_str(field.get())?;
        for entry in &mut entries {
            entry.retain(|name, _| TIMELINE_FIELDS.contains(name));
        }

        timeline = to_raw_value(&entries)?;
        *field = &timeline;
    }

    serde_json::to_vec(&fields)
}
