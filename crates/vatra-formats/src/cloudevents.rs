//! CloudEvents 1.0.2 envelope in the JSON format (structured mode).
//!
//! Implements the subset that the event stream uses: `data` is always JSON, so `data_base64` is rejected. Extension
//! attributes are top-level members next to the core attributes, as the JSON format requires.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use vatra_model::WallMs;

/// Media type of a single event.
pub const CONTENT_TYPE: &str = "application/cloudevents+json";
/// Media type of a JSON array of events.
pub const BATCH_CONTENT_TYPE: &str = "application/cloudevents-batch+json";
/// Maximum size of a string attribute, in bytes. The specification requires intermediaries to forward events of up to
/// 64 KiB.
pub const ATTRIBUTE_BYTES_MAX: usize = 2048;
/// Maximum number of extension attributes per event.
pub const EXTENSIONS_MAX: usize = 32;
/// Maximum length of an extension attribute's name, in characters (a SHOULD in the specification).
pub const NAME_CHARS_MAX: usize = 20;

const SPEC_VERSION: &str = "1.0";
const JSON: &str = "application/json";
const CORE: &[&str] =
    &["data", "data_base64", "datacontenttype", "dataschema", "id", "source", "specversion", "subject", "time", "type"];

/// A CloudEvent with a payload of type `D`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CloudEvent<D> {
    /// Specification version; always `1.0`.
    specversion: String,
    /// Event ID. Unique in combination with `source`, and unchanged on redelivery.
    pub id: String,
    /// URI reference that identifies the producer.
    pub source: String,
    /// Event type, such as `vatra.alert.created`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Subject of the event, such as a record ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Time at which the event occurred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<WallMs>,
    /// Media type of `data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datacontenttype: Option<String>,
    /// URI of the schema of `data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dataschema: Option<String>,
    /// Event payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<D>,
    /// Extension attributes by name. Names consist of lower-case letters and digits.
    #[serde(flatten)]
    pub extensions: BTreeMap<String, Attribute>,
}

/// Value of an extension attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Attribute {
    /// A boolean.
    Bool(bool),
    /// A 32-bit signed integer, the only integer type in the specification.
    Integer(i32),
    /// A string, URI, URI reference or timestamp.
    Text(String),
}

impl From<&str> for Attribute {
    fn from(text: &str) -> Attribute {
        Attribute::Text(text.to_owned())
    }
}

/// Error returned for an event that violates the specification or a limit. The producer must correct the event.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum EventError {
    /// A required or optional attribute is an empty string.
    #[error("{attribute} is empty")]
    Empty { attribute: String },
    /// An attribute exceeds [`ATTRIBUTE_BYTES_MAX`].
    #[error("{attribute} has {found} bytes, the limit is {ATTRIBUTE_BYTES_MAX}")]
    TooLong {
        /// Name of the attribute, at most [`NAME_CHARS_MAX`] characters.
        attribute: String,
        found: usize,
    },
    /// An attribute contains a control character.
    #[error("{attribute} contains a control character")]
    Control { attribute: String },
    /// A URI attribute is not a valid URI.
    #[error("{attribute} is not a URI")]
    NotUri { attribute: String },
    /// An extension name is not 1 to 20 lower-case letters and digits, or collides with a core attribute.
    #[error("invalid extension name {name:?}: use 1 to {NAME_CHARS_MAX} of a-z and 0-9, and avoid core names")]
    Name {
        /// The invalid name, truncated to 40 characters.
        name: String,
    },
    /// The event has more than [`EXTENSIONS_MAX`] extensions.
    #[error("the event has {found} extensions, the limit is {EXTENSIONS_MAX}")]
    TooMany { found: usize },
    /// The event uses an unsupported version of the specification.
    #[error("unsupported specversion {found:?}: expected {SPEC_VERSION:?}")]
    Version {
        /// The event's version, truncated to 40 characters.
        found: String,
    },
    /// The input is not a JSON object with the structure of an event.
    #[error("invalid CloudEvent JSON: {reason}")]
    Json { reason: String },
}

impl<D> CloudEvent<D> {
    /// Creates an event with a JSON payload and no subject, time, schema or extensions.
    #[must_use]
    pub fn new(id: impl Into<String>, source: impl Into<String>, kind: impl Into<String>, data: D) -> CloudEvent<D> {
        CloudEvent {
            specversion: SPEC_VERSION.to_owned(),
            id: id.into(),
            source: source.into(),
            kind: kind.into(),
            subject: None,
            time: None,
            datacontenttype: Some(JSON.to_owned()),
            dataschema: None,
            data: Some(data),
            extensions: BTreeMap::new(),
        }
    }

    /// Sets the subject.
    #[must_use]
    pub fn about(mut self, subject: impl Into<String>) -> CloudEvent<D> {
        self.subject = Some(subject.into());
        self
    }

    /// Sets the time of the event.
    #[must_use]
    pub fn at(mut self, time: WallMs) -> CloudEvent<D> {
        self.time = Some(time);
        self
    }

    /// Adds an extension attribute, replacing any attribute of the same name.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Attribute>) -> CloudEvent<D> {
        self.extensions.insert(name.to_owned(), value.into());
        self
    }

    /// Validates the names, lengths and characters of all attributes.
    ///
    /// # Errors
    /// Returns an [`EventError`] for the first attribute that violates the specification or a limit.
    pub fn check(&self) -> Result<(), EventError> {
        if self.specversion != SPEC_VERSION {
            return Err(EventError::Version { found: truncate_chars(&self.specversion, 40) });
        }
        let required = [("id", &self.id), ("source", &self.source), ("type", &self.kind)];
        for (name, text) in required {
            check_text(name, text)?;
        }
        for (name, text) in [("subject", &self.subject), ("datacontenttype", &self.datacontenttype)] {
            text.as_deref().map_or(Ok(()), |text| check_text(name, text))?;
        }
        check_uri("source", &self.source)?;
        if let Some(schema) = &self.dataschema {
            check_text("dataschema", schema)?;
            check_uri("dataschema", schema)?;
            if !schema.contains(':') {
                return Err(EventError::NotUri { attribute: "dataschema".to_owned() });
            }
        }
        if self.extensions.len() > EXTENSIONS_MAX {
            return Err(EventError::TooMany { found: self.extensions.len() });
        }
        self.extensions.iter().try_for_each(|(name, value)| check_extension(name, value))
    }
}

impl<D: for<'de> Deserialize<'de>> CloudEvent<D> {
    /// Parses and validates one event.
    ///
    /// # Errors
    /// Returns an [`EventError`] if `bytes` is not a JSON event or fails [`CloudEvent::check`].
    pub fn from_json(bytes: &[u8]) -> Result<CloudEvent<D>, EventError> {
        let event: CloudEvent<D> = serde_json::from_slice(bytes)
            .map_err(|error| EventError::Json { reason: truncate_chars(&error.to_string(), 200) })?;
        event.check()?;
        Ok(event)
    }
}

fn check_text(attribute: &str, text: &str) -> Result<(), EventError> {
    let attribute = || attribute.to_owned();
    if text.is_empty() {
        Err(EventError::Empty { attribute: attribute() })
    } else if text.len() > ATTRIBUTE_BYTES_MAX {
        Err(EventError::TooLong { attribute: attribute(), found: text.len() })
    } else if text.chars().any(char::is_control) {
        Err(EventError::Control { attribute: attribute() })
    } else {
        Ok(())
    }
}

/// Checks that `text` uses only the characters of RFC 3986. The URI grammar is not validated.
fn check_uri(attribute: &str, text: &str) -> Result<(), EventError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/?#[]@!$&'()*+,;=%".contains(&byte);
    if text.bytes().all(allowed) { Ok(()) } else { Err(EventError::NotUri { attribute: attribute.to_owned() }) }
}

fn check_extension(name: &str, value: &Attribute) -> Result<(), EventError> {
    let letters = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    if name.is_empty() || name.len() > NAME_CHARS_MAX || !letters || CORE.contains(&name) {
        return Err(EventError::Name { name: truncate_chars(name, 40) });
    }
    match value {
        Attribute::Text(text) => check_text(name, text),
        Attribute::Bool(_) | Attribute::Integer(_) => Ok(()),
    }
}

fn truncate_chars(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn event() -> CloudEvent<Value> {
        CloudEvent::new("s1.42", "/nodes/kyiv-1", "vatra.alert.created", json!({"title": "т"}))
            .about("00ff")
            .at(WallMs(1_764_000_000_123))
            .with("sequence", "0000000042")
            .with("dataclassification", "clear")
    }

    #[test]
    fn event_round_trips_in_json_format() {
        let written = serde_json::to_value(event()).expect("serialises");
        assert_eq!(
            written,
            json!({
                "specversion": "1.0",
                "id": "s1.42",
                "source": "/nodes/kyiv-1",
                "type": "vatra.alert.created",
                "subject": "00ff",
                "time": "2025-11-24T16:00:00.123Z",
                "datacontenttype": "application/json",
                "data": {"title": "т"},
                "sequence": "0000000042",
                "dataclassification": "clear",
            })
        );
        let read = CloudEvent::from_json(written.to_string().as_bytes());
        assert_eq!(read, Ok(event()));
    }

    #[test]
    fn check_reports_invalid_attribute() {
        type Change = fn(&mut CloudEvent<Value>);
        let broken = |change: Change| {
            let mut event = event();
            change(&mut event);
            event.check().map_err(|error| error.to_string())
        };
        let cases: [(Change, &str); 10] = [
            (|e| e.id.clear(), "id is empty"),
            (|e| e.kind.clear(), "type is empty"),
            (|e| e.subject = Some(String::new()), "subject is empty"),
            (|e| e.source = "a b".into(), "source is not a URI"),
            (|e| e.id = "x".repeat(2049), "id has 2049 bytes, the limit is 2048"),
            (|e| e.subject = Some("a\nb".into()), "subject contains a control character"),
            (|e| e.dataschema = Some("relative".into()), "dataschema is not a URI"),
            (
                |e| drop(e.extensions.insert("myExt".into(), Attribute::Bool(true))),
                "invalid extension name \"myExt\": use 1 to 20 of a-z and 0-9, and avoid core names",
            ),
            (
                |e| drop(e.extensions.insert("data_base64".into(), "AA==".into())),
                "invalid extension name \"data_base64\": use 1 to 20 of a-z and 0-9, and avoid core names",
            ),
            (
                |e| e.extensions = (0..33).map(|n| (format!("e{n}"), Attribute::Integer(n))).collect(),
                "the event has 33 extensions, the limit is 32",
            ),
        ];
        for (change, error) in cases {
            assert_eq!(broken(change), Err(error.to_owned()));
        }
    }

    #[test]
    fn unsupported_version_and_structure_are_rejected() {
        let read = |json: Value| CloudEvent::<Value>::from_json(json.to_string().as_bytes()).map_err(|e| e.to_string());
        let version = read(json!({"specversion": "2.0", "id": "1", "source": "/", "type": "t"}));
        assert_eq!(version, Err("unsupported specversion \"2.0\": expected \"1.0\"".to_owned()));
        let missing = read(json!({"specversion": "1.0", "source": "/", "type": "t"}));
        assert!(missing.is_err_and(|error| error.contains("missing field `id`")));
        let nested = read(json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "ext": {"a": 1}}));
        assert!(nested.is_err());
        let bare = read(json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t"}));
        assert_eq!(bare.map(|event| event.data), Ok(None));
    }

    proptest! {
        #[test]
        fn valid_events_round_trip_through_json(
            id in ".{0,40}", source in "[ -~]{0,20}", name in "[a-z0-9A-Z_]{0,22}", text in ".{0,20}", number: i32,
        ) {
            let event = CloudEvent::new(id, source, "t", json!([number])).with(&name, text.as_str());
            if event.check().is_ok() {
                let json = serde_json::to_vec(&event).expect("serialises");
                prop_assert_eq!(CloudEvent::from_json(&json), Ok(event));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = CloudEvent::<Value>::from_json(&bytes);
        }
    }
}
