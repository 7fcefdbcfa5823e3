//! Materialised views of records. Nodes that store the same changes produce byte-identical views.
//!
//! A view contains no node-local state such as clock readings, positions or arrival times. Time-dependent properties
//! (expired, on call, age of a contact) are methods, not fields. `vatra-record` builds the views, and their JSON form
//! is used by both the API and the digest.

mod ageing;
mod alert;
mod attention;
mod constituent;
mod contact;
mod digest;
mod part;
mod shared;
mod standing;
mod summary;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use vatra_protocol::audience::Audience;
use vatra_protocol::ids::{ChangeId, MemberCode, RecordId};
use vatra_protocol::time::WallMs;
use vatra_protocol::{Sha256, inline_schema};

use crate::change::RecordKind;
pub use ageing::{AlertDates, Recency};
pub use alert::{AlertView, Contents, ResponseView};
pub use attention::{AttentionLevel, IMPORT_NOTES_HEADING, MATERIAL_FIELDS, strip_import_notes};
pub use constituent::{CONSTITUENT_FIELDS, for_constituent};
pub use contact::ContactView;
pub use digest::{Digest, ParseDigestError};
pub use part::PartView;
pub use shared::Shared;
pub use standing::{EndReason, OwnerStatus};
pub use summary::{ItemTag, Summary};

/// The view of a record. In JSON, the variant name is stored in the `record` field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "record", rename_all = "lowercase")]
pub enum View {
    /// An alert with its responses.
    Alert(Box<AlertView>),
    /// A roster contact.
    Contact(Box<ContactView>),
    /// A part of an alert. Never returned by the API.
    Part(Box<PartView>),
}

impl JsonSchema for View {
    fn schema_name() -> Cow<'static, str> {
        "View".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"oneOf": [generator.subschema_for::<AlertView>(), generator.subschema_for::<ContactView>()]})
    }
}

/// Adds the `record` tag, which [`View`] inserts in the JSON, to the schema of a variant.
fn add_record_tag(schema: &mut Schema, name: &str) {
    if let Some(serde_json::Value::Object(properties)) = schema.get_mut("properties") {
        properties.insert(
            "record".to_owned(),
            serde_json::json!({"type": "string", "const": name}),
        );
    }
    if let Some(serde_json::Value::Array(required)) = schema.get_mut("required") {
        required.push("record".into());
    }
}

impl View {
    /// Returns the record id.
    #[must_use]
    pub fn id(&self) -> RecordId {
        match self {
            View::Alert(alert) => alert.id,
            View::Contact(contact) => contact.id,
            View::Part(part) => part.id,
        }
    }

    /// Returns the member that created the record.
    #[must_use]
    pub fn owner(&self) -> MemberCode {
        match self {
            View::Alert(alert) => alert.owner,
            View::Contact(contact) => contact.owner,
            View::Part(part) => part.owner,
        }
    }

    /// Returns the audience, or `None` if the whole federation may read the record.
    #[must_use]
    pub fn audience(&self) -> Option<&Audience> {
        match self {
            View::Alert(alert) => alert.audience.as_ref(),
            View::Contact(contact) => contact.audience.as_ref(),
            View::Part(part) => part.audience.as_ref(),
        }
    }

    /// Returns the type of the record.
    #[must_use]
    pub fn kind(&self) -> RecordKind {
        match self {
            View::Alert(_) => RecordKind::Alert,
            View::Contact(_) => RecordKind::Contact,
            View::Part(_) => RecordKind::Part,
        }
    }

    /// Returns the version tag of the record's core section.
    #[must_use]
    pub fn version_tag(&self) -> String {
        match self {
            View::Alert(alert) => version_tag(&alert.version),
            View::Contact(contact) => version_tag(&contact.version),
            View::Part(part) => version_tag(&part.version),
        }
    }

    /// Returns the alert view if the record is an alert.
    #[must_use]
    pub fn as_alert(&self) -> Option<&AlertView> {
        match self {
            View::Alert(alert) => Some(alert),
            View::Contact(_) | View::Part(_) => None,
        }
    }

    /// Returns the contact view if the record is a contact.
    #[must_use]
    pub fn as_contact(&self) -> Option<&ContactView> {
        match self {
            View::Contact(contact) => Some(contact),
            View::Alert(_) | View::Part(_) => None,
        }
    }

    /// Returns the expiry time of an alert or the end of a contact's validity, if set.
    #[must_use]
    pub fn expires(&self) -> Option<WallMs> {
        match self {
            View::Alert(alert) => alert.expires,
            View::Contact(contact) => contact.valid_until,
            View::Part(_) => None,
        }
    }

    /// Returns whether the record has content that only a later version can show.
    #[must_use]
    pub fn is_newer_than_node(&self) -> bool {
        match self {
            View::Alert(alert) => alert.newer_than_node,
            View::Contact(contact) => contact.newer_than_node,
            View::Part(part) => part.newer_than_node,
        }
    }

    /// Marks the record as having a change at or after a fork point.
    ///
    /// The mark depends on the known forks instead of on the record's changes, so it must not be included in the
    /// digest.
    pub fn mark_forked(&mut self) {
        match self {
            View::Alert(alert) => alert.forked = true,
            View::Contact(contact) => contact.forked = true,
            View::Part(part) => part.forked = true,
        }
    }

    /// Serialises the view as canonical JSON. Equal views have equal bytes on every node.
    #[must_use]
    pub fn canonical_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2048);
        serde_json::to_writer(&mut bytes, self)
            .expect("views have string keys and writing to a Vec cannot fail");
        bytes
    }

    /// Returns the record's contribution to the federation digest: its [`Digest::item`], or zero if
    /// the record is sealed. The effects of [`View::apply_charter`] are not included.
    #[must_use]
    pub fn digest_item(&self) -> [u8; 32] {
        self.digest_item_of(&self.canonical_bytes())
    }

    /// Returns [`digest_item`](Self::digest_item) computed from existing canonical bytes.
    #[must_use]
    pub fn digest_item_of(&self, canonical: &[u8]) -> [u8; 32] {
        if self.audience().is_some() {
            return [0; 32];
        }
        self.without_charter().map_or_else(
            || Digest::item(self.id(), canonical),
            |view| view.digest_item(),
        )
    }

    /// Returns the compact summary that lists and filters use.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary::of(self)
    }
}

/// The fields whose text combines concurrent edits, each with the members that made those edits.
pub type MergedFields = BTreeMap<String, Vec<MemberCode>>;

/// Concurrent values by field name, or by `set/key` for set elements.
///
/// The value that the view shows comes first, and the others follow from newest to oldest.
pub type Conflicts = BTreeMap<String, Vec<Scalar>>;

/// One of several concurrent values of a field. Structured values appear as JSON text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Scalar {
    /// The field was cleared or the element was removed.
    Null(()),
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A string, an enum value, or an RFC 3339 time.
    Text(String),
}

/// Microseconds since the Unix epoch.
///
/// In a `modified_at`, the first three fractional digits are milliseconds. The last three distinguish versions within
/// the same millisecond, because record id and time must identify a version (STIX 2.1, section 3.6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallUs(pub u64);

impl WallUs {
    /// Combines a time in milliseconds with three more fractional digits, taken modulo 1000.
    #[must_use]
    pub fn new(at: WallMs, digits: u16) -> WallUs {
        WallUs(
            at.0.saturating_mul(1000)
                .saturating_add(u64::from(digits % 1000)),
        )
    }

    /// Truncates the time to milliseconds.
    #[must_use]
    pub fn to_ms(self) -> WallMs {
        WallMs(self.0 / 1000)
    }
}

impl fmt::Display for WallUs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.to_ms().to_rfc3339(&format!("{:03}Z", self.0 % 1000))?)
    }
}

impl Serialize for WallUs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

inline_schema!(WallUs, {"type": "string", "format": "date-time"});

impl<'de> Deserialize<'de> for WallUs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        let digits = text
            .strip_suffix('Z')
            .and_then(|text| text.get(text.len().checked_sub(3)?..)?.parse().ok());
        let parsed = WallMs::parse(&text)
            .zip(digits)
            .map(|(at, digits)| WallUs::new(at, digits));
        parsed.ok_or_else(|| {
            de::Error::custom(format!(
                "the time must be in RFC 3339 format with six fractional digits, not {text:?}"
            ))
        })
    }
}

/// Hashes the head changes of a section to a tag of 16 hexadecimal digits, used for `ETag` and `If-Match`.
#[must_use]
pub fn version_tag(version: &[ChangeId]) -> String {
    let mut hash = Sha256::new();
    for change in version {
        hash.update(change.0);
    }
    hex::encode(&hash.finalize()[..8])
}

/// Appends a field to a serialised, non-empty JSON object without parsing it.
///
/// # Panics
///
/// Panics if `value` cannot be serialised as JSON, such as a map with non-string keys.
#[must_use]
pub fn with_field(mut object: Vec<u8>, name: &str, value: &impl Serialize) -> Vec<u8> {
    if object.pop_if(|last| *last == b'}').is_some() {
        object.extend_from_slice(format!(",\"{name}\":").as_bytes());
        serde_json::to_writer(&mut object, value)
            .expect("keys are strings and writing to a Vec cannot fail");
        object.push(b'}');
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn microsecond_time_round_trips_through_json() {
        let at = WallUs::new(WallMs(1_764_000_000_123), 45);
        assert_eq!(at.to_string(), "2025-11-24T16:00:00.123045Z");
        let json = serde_json::to_string(&at).expect("serialises");
        assert_eq!(serde_json::from_str::<WallUs>(&json).expect("parses"), at);
        assert!(serde_json::from_str::<WallUs>("\"Z\"").is_err());
        assert!(serde_json::from_str::<WallUs>("\"\"").is_err());
    }
}
