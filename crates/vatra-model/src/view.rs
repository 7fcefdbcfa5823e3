//! What people and programs see of a record: plain structs, the same bytes on every node that holds the same changes.
//!
//! A view holds nothing local: no clock, position, arrival or node state. What depends on the time of
//! looking (expired, on call, age of contact) is a function beside the view, never a field of it.
//! `vatra-record` makes views; the JSON here is the API's and the digest's.

mod alert;
mod contact;
mod digest;
mod part;
mod summary;

pub use alert::{AlertView, ResponseView};
pub use contact::ContactView;
pub use digest::{Digest, ParseDigestError};
pub use part::PartView;
pub use summary::{ItemTag, SUMMARY_BYTES, Summary};

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest as _, Sha256};

use crate::audience::Audience;
use crate::change::RecordKind;
use crate::ids::{ChangeId, MemberCode, RecordId};
use crate::schema::string_schemas::inline_schema;
use crate::time::WallMs;

/// The view of a record. JSON has the variant's name in `record`, beside the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "record", rename_all = "lowercase")]
pub enum View {
    /// An alert with its answers.
    Alert(Box<AlertView>),
    /// A contact of a roster.
    Contact(Box<ContactView>),
    /// A part of an alert; no answer has one.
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

/// Adds to the schema of a variant what [`View`] adds to its JSON.
fn add_record_tag(schema: &mut Schema, name: &str) {
    if let Some(serde_json::Value::Object(properties)) = schema.get_mut("properties") {
        properties.insert("record".to_owned(), serde_json::json!({"type": "string", "const": name}));
    }
    if let Some(serde_json::Value::Array(required)) = schema.get_mut("required") {
        required.push("record".into());
    }
}

impl View {
    /// The record.
    #[must_use]
    pub fn id(&self) -> RecordId {
        match self {
            View::Alert(alert) => alert.id,
            View::Contact(contact) => contact.id,
            View::Part(part) => part.id,
        }
    }

    /// The member that made the record.
    #[must_use]
    pub fn owner(&self) -> MemberCode {
        match self {
            View::Alert(alert) => alert.owner,
            View::Contact(contact) => contact.owner,
            View::Part(part) => part.owner,
        }
    }

    /// Who may read the record; `None` for the federation.
    #[must_use]
    pub fn audience(&self) -> Option<&Audience> {
        match self {
            View::Alert(alert) => alert.audience.as_ref(),
            View::Contact(contact) => contact.audience.as_ref(),
            View::Part(part) => part.audience.as_ref(),
        }
    }

    /// What the record is.
    #[must_use]
    pub fn kind(&self) -> RecordKind {
        match self {
            View::Alert(_) => RecordKind::Alert,
            View::Contact(_) => RecordKind::Contact,
            View::Part(_) => RecordKind::Part,
        }
    }

    /// What tells this state of the record's core from others.
    #[must_use]
    pub fn version_tag(&self) -> String {
        match self {
            View::Alert(alert) => version_tag(&alert.version),
            View::Contact(contact) => version_tag(&contact.version),
            View::Part(part) => version_tag(&part.version),
        }
    }

    /// The alert, if it is one.
    #[must_use]
    pub fn as_alert(&self) -> Option<&AlertView> {
        match self {
            View::Alert(alert) => Some(alert),
            View::Contact(_) | View::Part(_) => None,
        }
    }

    /// The contact, if it is one.
    #[must_use]
    pub fn as_contact(&self) -> Option<&ContactView> {
        match self {
            View::Contact(contact) => Some(contact),
            View::Alert(_) | View::Part(_) => None,
        }
    }

    /// The part of an alert, if it is one.
    #[must_use]
    pub fn as_part(&self) -> Option<&PartView> {
        match self {
            View::Part(part) => Some(part),
            View::Alert(_) | View::Contact(_) => None,
        }
    }

    /// When the record ceases to count, if that is known: an alert expires, a contact ends.
    #[must_use]
    pub fn expires(&self) -> Option<WallMs> {
        match self {
            View::Alert(alert) => alert.expires,
            View::Contact(contact) => contact.valid_until,
            View::Part(_) => None,
        }
    }

    /// Shows that a change of the record lies past a fork. Whether one does follows from the forks known, not from the
    /// record's changes, so the mark is no part of what the digest adds up.
    pub fn mark_forked(&mut self) {
        match self {
            View::Alert(alert) => alert.forked = true,
            View::Contact(contact) => contact.forked = true,
            View::Part(part) => part.forked = true,
        }
    }

    /// The view as JSON; equal views have equal bytes on every node.
    #[must_use]
    pub fn canonical_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2048);
        serde_json::to_writer(&mut bytes, self).expect("views have string keys and writing to a Vec cannot fail");
        bytes
    }

    /// What the record adds to the federation's digest: `SHA-256(record id || canonical bytes)`, or nothing if it is sealed.
    #[must_use]
    pub fn digest_item(&self) -> [u8; 32] {
        self.digest_item_of(&self.canonical_bytes())
    }

    /// The same where its canonical bytes are at hand.
    #[must_use]
    pub fn digest_item_of(&self, canonical: &[u8]) -> [u8; 32] {
        if self.audience().is_some() { [0; 32] } else { Digest::item(self.id(), canonical) }
    }

    /// The few facts by which lists and filters choose.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary::of(self)
    }
}

/// Concurrent values of fields, by field; elements of sets by `set/key`. The newest change's value is first.
pub type Conflicts = BTreeMap<String, Vec<Scalar>>;

/// One of several concurrent values of a field. Structured values are their JSON text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Scalar {
    /// Cleared or removed.
    Null(()),
    /// Yes or no.
    Bool(bool),
    /// A number.
    Int(i64),
    /// A text, a word, or a time as RFC 3339.
    Text(String),
}

/// Unix microseconds. The first three fraction digits of a `modified_at` are time, the last three tell states
/// of one millisecond apart, so that no two states share record and time (STIX 2.1 section 3.6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallUs(pub u64);

impl WallUs {
    /// A time with three more digits, taken modulo 1000.
    #[must_use]
    pub fn new(at: WallMs, digits: u16) -> WallUs {
        WallUs(at.0.saturating_mul(1000).saturating_add(u64::from(digits % 1000)))
    }

    /// Milliseconds, rounded down.
    #[must_use]
    pub fn to_ms(self) -> WallMs {
        WallMs(self.0 / 1000)
    }
}

impl fmt::Display for WallUs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.to_ms().to_string();
        let without_zone = text.strip_suffix('Z').unwrap_or(&text);
        f.pad(&format!("{without_zone}{:03}Z", self.0 % 1000))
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
        let digits = text.strip_suffix('Z').and_then(|text| text.get(text.len().checked_sub(3)?..)?.parse().ok());
        let parsed = WallMs::parse(&text).zip(digits).map(|(at, digits)| WallUs::new(at, digits));
        parsed.ok_or_else(|| {
            de::Error::custom(format!("the time must be in RFC 3339 format with six fractional digits, not {text:?}"))
        })
    }
}

/// Short name of a set of newest changes, for `ETag` and `If-Match`: 16 hexadecimal digits.
#[must_use]
pub fn version_tag(version: &[ChangeId]) -> String {
    let mut hash = Sha256::new();
    for change in version {
        hash.update(change.0);
    }
    hex::encode(&hash.finalize()[..8])
}

/// A JSON object with one more field behind its own, which need not be read for that.
///
/// # Panics
///
/// If the value cannot be written as JSON, as a map whose keys are no text.
#[must_use]
pub fn with_field(mut object: Vec<u8>, name: &str, value: &impl Serialize) -> Vec<u8> {
    if object.pop_if(|last| *last == b'}').is_some() {
        object.extend_from_slice(format!(",\"{name}\":").as_bytes());
        serde_json::to_writer(&mut object, value).expect("keys are strings and writing to a Vec cannot fail");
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
