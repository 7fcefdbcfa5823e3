//! Structured elements of an alert's sets. Changes store them as JSON text, in the same form that drafts and views use.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value as Json;
use vatra_protocol::time::WallMs;
use vatra_protocol::{FieldError, Sha256};

use crate::ErrorCode;
use crate::alert_text::AlertText;
use crate::change::{Op, Value};
use crate::check::{self, CheckResult};
use crate::fields::{BODY_BYTES_MAX, NOTE_BYTES_MAX, PATTERN_BYTES_MAX};
use crate::partial_element;
use crate::string_schemas::{Id, Line, Note, Sha256Hex, Text, Url};

/// A structured set element or register value.
pub trait Element: Serialize + DeserializeOwned {
    /// Field names that this version knows.
    const FIELDS: &'static [&'static str];

    /// The fields without which the element would be invalid or misleading. Any other is hidden if it cannot be read.
    const ESSENTIAL: &'static [&'static str] = Self::FIELDS;

    /// Returns a field with the cautious value that it has while the field `unreadable` cannot be read.
    #[must_use]
    fn stand_in(_unreadable: &str) -> Option<(&'static str, Json)> {
        None
    }

    /// Validates the element.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    fn check(&self) -> CheckResult;
}

/// A set element that is identified by a key.
pub trait Keyed: Element {
    /// Returns the key. Elements with the same key are the same element.
    fn key(&self) -> String;

    /// Returns whether `key` can be the key of the element, given that some of its fields could not be read.
    fn may_have_key(&self, key: &str) -> bool {
        self.key() == key
    }

    /// Normalises user input to the key that it refers to.
    #[must_use]
    fn normalize_key(text: &str) -> String {
        text.to_owned()
    }
}

/// Parses an element from the JSON text of a change. Returns `None` if it is invalid.
///
/// Fields and values from a newer version are hidden, and the returned flag reports whether there were any.
#[must_use]
pub fn read_element<T: Element>(json: &str) -> Option<(T, IsNewer)> {
    if let Ok(element) = serde_json::from_str::<T>(json)
        && element.check().is_ok()
    {
        return Some((element, IsNewer::No));
    }

    Some((partial_element::read(json)?, IsNewer::Yes))
}

/// Whether a value contains data that only a newer version understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsNewer {
    /// The value contains unknown data.
    Yes,
    /// The value is fully understood.
    No,
}

/// Serialises an element to the JSON text that changes carry.
#[must_use]
pub fn write_element<T: Serialize>(element: &T) -> String {
    serde_json::to_string(element).expect("elements have string keys and serialise infallibly")
}

/// Link to further information. Either `url` or `id` is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("if" = {"required": ["url"]}, "else" = {"required": ["id"]}))]
#[serde(deny_unknown_fields)]
pub struct Reference {
    /// Publisher of the referenced document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub source: Option<String>,
    /// URL of the document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Url")]
    pub url: Option<String>,
    /// Identifier of the document at its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub id: Option<String>,
    /// SHA-256 hash of the document's content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Sha256Hex")]
    pub hash: Option<String>,
}

impl Element for Reference {
    const FIELDS: &'static [&'static str] = &["source", "url", "id", "hash"];
    const ESSENTIAL: &'static [&'static str] = &["url", "id"];

    fn check(&self) -> CheckResult {
        if self.url.is_none() && self.id.is_none() {
            return Err(FieldError::new(
                "url",
                "is missing",
                "provide a url or an id for the reference",
            ));
        }

        check::optional(&self.source, |text| check::line("source", text))?;
        check::optional(&self.url, |text| check::url("url", text))?;
        check::optional(&self.id, |text| check::line("id", text))?;
        check::optional(&self.hash, |text| check::hexadecimal("hash", text, 64))
    }
}

impl Keyed for Reference {
    fn key(&self) -> String {
        match (&self.url, &self.source, &self.id) {
            (Some(url), _, _) => url.clone(),
            (None, Some(source), Some(id)) => format!("{source}:{id}"),
            (None, _, id) => id.clone().unwrap_or_default(),
        }
    }
}

/// Indicator of compromise. Either `value` or `pattern` is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("if" = {"required": ["value"]}, "else" = {"required": ["pattern"]}))]
#[serde(deny_unknown_fields)]
pub struct Indicator {
    /// Identifier, unique within the alert.
    #[serde(
        default,
        deserialize_with = "non_empty",
        skip_serializing_if = "String::is_empty"
    )]
    #[schemars(with = "Id", !default, !skip_serializing_if)]
    pub iid: String,
    /// Type of the value, such as `domain`, `ipv4-addr` or `sha256`.
    #[serde(
        rename = "type",
        default,
        deserialize_with = "non_empty",
        skip_serializing_if = "String::is_empty"
    )]
    #[schemars(with = "Id", !default, !skip_serializing_if)]
    pub kind: String,
    /// Observable value. Required unless `pattern` is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Text<PATTERN_BYTES_MAX>")]
    pub value: Option<String>,
    /// STIX pattern. Required unless `value` is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Text<PATTERN_BYTES_MAX>")]
    pub pattern: Option<String>,
    /// Start of the validity period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub valid_from: Option<WallMs>,
    /// End of the validity period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub valid_until: Option<WallMs>,
    /// Whether the indicator is suitable for automated detection and blocking. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub to_ids: Option<bool>,
    /// Time at which the value was first observed. It does not affect the validity period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub first_seen: Option<WallMs>,
    /// Time at which the value was last observed. It does not affect the validity period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub last_seen: Option<WallMs>,
    /// Time at which its source last modified the indicator. An import ignores older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "WallMs")]
    pub modified: Option<WallMs>,
    /// Single-line description, such as the role of the value in an attack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub comment: Option<String>,
}

/// Deserialises a string for which the empty value stands for an omitted field.
fn non_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = String::deserialize(deserializer)?;
    if text.is_empty() {
        Err(D::Error::custom("must not be empty"))
    } else {
        Ok(text)
    }
}

/// Schema of an [`Indicator`] in a draft or patch, where `iid` and `type` are optional.
pub(crate) struct IndicatorDraft;

impl JsonSchema for IndicatorDraft {
    fn schema_name() -> Cow<'static, str> {
        "IndicatorDraft".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let description = "Indicator of compromise. Either `value` or `pattern` is required. A value of a known type is \
                           validated, refanged and normalised. A missing `type` or `iid` is derived from the value.";
        let mut schema = Indicator::json_schema(generator);
        schema.remove("required");
        schema.insert("description".to_owned(), description.into());
        schema
    }
}

impl Element for Indicator {
    const FIELDS: &'static [&'static str] = &[
        "iid",
        "type",
        "value",
        "pattern",
        "valid_from",
        "valid_until",
        "to_ids",
        "first_seen",
        "last_seen",
        "modified",
        "comment",
    ];
    const ESSENTIAL: &'static [&'static str] = &["iid", "type", "value", "pattern"];

    /// Keeps the indicator off the blocklists if it is unknown whether or when it may be on them.
    fn stand_in(unreadable: &str) -> Option<(&'static str, Json)> {
        let limits_use = matches!(unreadable, "to_ids" | "valid_from" | "valid_until");
        limits_use.then_some(("to_ids", Json::Bool(false)))
    }

    fn check(&self) -> CheckResult {
        check::id("iid", &self.iid)?;
        check::id("type", &self.kind)?;
        if self.value.is_none() && self.pattern.is_none() {
            return Err(FieldError::new(
                "value",
                "is missing",
                "provide a value or a pattern for the indicator",
            ));
        }

        check::optional(&self.value, |text| {
            check::text("value", text, PATTERN_BYTES_MAX)
        })?;
        check::optional(&self.pattern, |text| {
            check::text("pattern", text, PATTERN_BYTES_MAX)
        })?;
        check::optional(&self.comment, |text| check::line("comment", text))?;
        check_time_order("last_seen", self.first_seen, self.last_seen)?;
        check_time_order("valid_until", self.valid_from, self.valid_until)
    }
}

impl Keyed for Indicator {
    fn key(&self) -> String {
        self.iid.clone()
    }
}

/// File attached to an alert. Its content is uploaded and downloaded separately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Attachment {
    /// SHA-256 hash of the content, in hexadecimal.
    #[schemars(with = "Sha256Hex")]
    pub sha256: String,
    /// Size in bytes.
    #[schemars(range(max = ATTACHMENT_BYTES_MAX))]
    pub size: u64,
    /// Media type.
    #[schemars(with = "Id")]
    pub mime: String,
    /// File name.
    #[schemars(with = "Line")]
    pub name: String,
}

/// Maximum size of an attachment in bytes.
pub const ATTACHMENT_BYTES_MAX: u64 = 1 << 40;

impl Element for Attachment {
    const FIELDS: &'static [&'static str] = &["sha256", "size", "mime", "name"];

    fn check(&self) -> CheckResult {
        check::hexadecimal("sha256", &self.sha256, 64)?;
        check::number("size", &self.size, &0, &ATTACHMENT_BYTES_MAX)?;
        check::id("mime", &self.mime)?;
        check::line("name", &self.name)
    }
}

impl Keyed for Attachment {
    fn key(&self) -> String {
        self.sha256.clone()
    }
}

/// Event in the timeline of an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimelineEntry {
    /// Time of the event.
    pub at: WallMs,
    /// Author of the entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub author: Option<String>,
    /// Description of the event.
    #[schemars(with = "Note")]
    pub text: String,
}

impl Element for TimelineEntry {
    const FIELDS: &'static [&'static str] = &["at", "author", "text"];
    const ESSENTIAL: &'static [&'static str] = &["at", "text"];

    fn check(&self) -> CheckResult {
        check::optional(&self.author, |text| check::line("author", text))?;
        check::text("text", &self.text, NOTE_BYTES_MAX)
    }
}

impl Keyed for TimelineEntry {
    /// Combines the time with a content hash, so that entries sort chronologically and duplicates collapse.
    fn key(&self) -> String {
        let hash = Sha256::digest(write_element(self));
        format!("{:015}-{}", self.at.0, hex::encode(&hash[..8]))
    }

    /// Compares only the time, because the hash also covers the hidden fields.
    fn may_have_key(&self, key: &str) -> bool {
        key.starts_with(&format!("{:015}-", self.at.0))
    }
}

/// A version of an alert that was imported from its source. All versions are recorded, so that an old one is recognised
/// if it is imported again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceState {
    /// First 8 bytes of the SHA-256 hash of the imported content, in hexadecimal.
    pub hash: String,
    /// Sequence number of this version, starting at 1.
    pub number: u32,
    /// Modification time reported by the source, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified_at: Option<WallMs>,
    /// Name of the polled source that delivered this version. Absent for a file or a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Opaque fingerprint of the document in which that source delivered it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<String>,
    /// Whether the item had ended at its source in this version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

impl SourceState {
    /// Returns the source state that the operations of a change record, if any.
    #[must_use]
    pub fn in_ops(ops: &[Op]) -> Option<SourceState> {
        ops.iter().find_map(|op| match op {
            Op::Add {
                set,
                value: Value::Text(json),
                ..
            } if set == "source_states" => Some(read_element(json)?.0),
            _ => None,
        })
    }
}

impl Element for SourceState {
    const FIELDS: &'static [&'static str] = &[
        "hash",
        "number",
        "modified_at",
        "source",
        "document",
        "ended",
    ];

    fn check(&self) -> CheckResult {
        check::optional(&self.source, |text| check::line("source", text))?;
        check::optional(&self.document, |text| check::id("document", text))?;
        check::hexadecimal("hash", &self.hash, 16)
    }
}

impl Keyed for SourceState {
    fn key(&self) -> String {
        self.hash.clone()
    }
}

/// Translation of an alert's text fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Translation {
    /// Translated title.
    #[schemars(with = "Line")]
    pub title: String,
    /// Translated name of the hazard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Line")]
    pub event: Option<String>,
    /// Translated body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Text<BODY_BYTES_MAX>")]
    pub body: Option<String>,
    /// Translated instruction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Text<BODY_BYTES_MAX>")]
    pub instruction: Option<String>,
    /// Translated descriptions of areas, by their original description.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Line>")]
    pub areas: BTreeMap<String, String>,
    /// Fingerprint of the text that was translated. If it is omitted, the node uses the current text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9a-f]{16}$"))]
    pub source: Option<String>,
    /// Whether the title, event, body or instruction has changed since it was translated. Ignored in requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outdated: bool,
}

impl Translation {
    /// Returns the text of this translation into `lang`.
    #[must_use]
    pub fn text<'a>(&'a self, lang: &'a str) -> AlertText<'a> {
        AlertText {
            lang: Some(lang),
            title: &self.title,
            event: self.event.as_deref(),
            body: self.body.as_deref(),
            instruction: self.instruction.as_deref(),
            is_outdated: self.outdated,
        }
    }

    /// Returns the translation as it is stored, bound to the text with the fingerprint `source` unless it names another.
    pub(crate) fn bound_to(self, source: &str) -> Translation {
        Translation {
            source: self.source.or_else(|| Some(source.to_owned())),
            outdated: false,
            ..self
        }
    }
}

impl Element for Translation {
    const FIELDS: &'static [&'static str] = &[
        "title",
        "event",
        "body",
        "instruction",
        "areas",
        "source",
        "outdated",
    ];
    const ESSENTIAL: &'static [&'static str] = &["title"];

    fn check(&self) -> CheckResult {
        check::line("title", &self.title)?;
        check::optional(&self.event, |text| check::line("event", text))?;
        check::optional(&self.instruction, |text| {
            check::text("instruction", text, BODY_BYTES_MAX)
        })?;
        for description in self.areas.values() {
            check::line("areas", description)?;
        }

        check::optional(&self.source, |text| check::hexadecimal("source", text, 16))?;
        check::optional(&self.body, |text| check::text("body", text, BODY_BYTES_MAX))
    }
}

/// Checks that `until` is not before `from`, if both are given.
pub(crate) fn check_time_order(
    field: &str,
    from: Option<WallMs>,
    until: Option<WallMs>,
) -> CheckResult {
    match (from, until) {
        (Some(from), Some(until)) if until < from => Err(FieldError::new(
            field,
            format!("is {until}, which is before the start time {from}"),
            "correct the times",
        )
        .with_code(ErrorCode::TimeOrder)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_are_dropped_and_flagged() {
        let json = r#"{"url":"https://a.example","mood":"good"}"#;
        let (reference, newer) =
            read_element::<Reference>(json).expect("the known fields are valid");
        assert_eq!(reference.key().as_str(), "https://a.example");
        assert_eq!(newer, IsNewer::Yes);
        assert_eq!(read_element::<Reference>(r#"{"source":"x"}"#), None);
        assert_eq!(read_element::<Reference>("[1]"), None);
    }

    #[test]
    fn fields_constant_lists_every_serialised_field() {
        fn assert_fields<T: Element>(json: &str) -> T {
            let element: T = serde_json::from_str(json).expect("a full element");
            let value = serde_json::to_value(&element).expect("serialises");
            let names: Vec<&str> = value
                .as_object()
                .expect("an object")
                .keys()
                .map(String::as_str)
                .collect();
            let mut fields = T::FIELDS.to_vec();
            fields.sort_unstable();
            assert_eq!(names, fields);

            element
        }

        assert_fields::<Reference>(r#"{"source":"a","url":"b","id":"c","hash":"d"}"#);
        assert_fields::<Indicator>(
            r#"{"iid":"a","type":"b","value":"c","pattern":"d","valid_from":"2026-01-01T00:00:00Z",
                "valid_until":"2026-01-01T00:00:00Z","to_ids":true,"first_seen":"2026-01-01T00:00:00Z",
                "last_seen":"2026-01-01T00:00:00Z","modified":"2026-01-01T00:00:00Z","comment":"e"}"#,
        );
        assert_fields::<Attachment>(r#"{"sha256":"a","size":1,"mime":"b","name":"c"}"#);
        assert_fields::<TimelineEntry>(r#"{"at":"2026-01-01T00:00:00Z","author":"a","text":"b"}"#);
        assert_fields::<Translation>(
            r#"{"event":"e","instruction":"i","areas":{"a":"b"},
                "title":"a","body":"b","source":"c","outdated":true}"#,
        );
        assert_fields::<SourceState>(
            r#"{"hash":"a","number":1,"source":"b","document":"c","ended":true,"modified_at":"2026-01-01T00:00:00Z"}"#,
        );
    }
}
