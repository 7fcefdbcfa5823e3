//! Request bodies in which every text field has its own marker, generated from the API's schemas.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use regex::Regex;
use serde_json::{Map, Value, json};

/// The text fields that get no marker, because their values are codes or must refer to something that exists.
///
/// Any other field that can take no marker fails the test, so that a new one is not left out unnoticed.
const UNMARKED_FIELDS: &[&str] = &[
    "AlertDraft.areas.codes",
    "AlertDraft.audience",
    "AlertDraft.countries",
    "AlertDraft.exercise",
    "AlertDraft.indicators.type",
    "AlertDraft.lang",
    "AlertDraft.translations.source",
    "AlertDraft.writers",
    "CommentBody.seen",
    "CommentBody.to",
    "ContactDraft.audience",
    "ContactDraft.hours",
    "ContactDraft.languages",
    "ContactDraft.phones.tz",
    "ContactDraft.tz",
    "NoteBody.alert",
    "NoteBody.call",
    "NoteBody.number",
    "NoteBody.seen",
    "ResponseDraft.advisories.lang",
    "ResponseDraft.sightings.of",
    "ResponseDraft.sightings.replaces",
    "ResponseDraft.sightings.values",
];

/// The markers of one test. Each is a number of 16 digits, because that fits into nearly any format.
pub(crate) struct Markers {
    document: Value,
    /// The name of the field of each marker, such as `AlertDraft.areas.description`.
    fields: BTreeMap<String, String>,
}

/// Which fields of an object get a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fill {
    /// The required ones, without markers.
    Minimal,
    /// Also every text field, with a marker.
    Marked,
}

impl Markers {
    /// `document` is the OpenAPI document.
    pub(crate) fn new(document: Value) -> Markers {
        Markers {
            document,
            fields: BTreeMap::new(),
        }
    }

    /// Returns a new marker for `field`.
    pub(crate) fn add(&mut self, field: &str) -> String {
        let marker = format!("731973{:010}", rand::random_range(0..10_u64.pow(10)));
        self.insert(field, &marker);
        marker
    }

    /// Makes `text`, which has at least 14 characters, the marker of `field`.
    pub(super) fn insert(&mut self, field: &str, text: &str) {
        self.fields.insert(text.to_owned(), field.to_owned());
    }

    /// Returns a value of the schema `name` with a marker in each text field, and with the members of `settings`.
    pub(crate) fn fill(&mut self, name: &str, settings: &Value) -> Value {
        let schema = self.schema(name).clone();
        let mut body = self.value(&schema, name, Fill::Marked).unwrap_or_default();
        for (key, value) in settings.as_object().into_iter().flatten() {
            body[key] = value.clone();
        }
        body
    }

    /// Returns a value of `schema` that has only the required fields.
    pub(super) fn minimal(&mut self, schema: &Value) -> Value {
        self.value(schema, "", Fill::Minimal).unwrap_or(json!({}))
    }

    pub(super) fn document(&self) -> &Value {
        &self.document
    }

    pub(super) fn schema(&self, name: &str) -> &Value {
        &self.document["components"]["schemas"][name]
    }

    /// Returns the names of all fields that have a marker.
    pub(crate) fn fields(&self) -> BTreeSet<String> {
        self.fields.values().cloned().collect()
    }

    /// Returns the fields whose markers are in `bytes`: as text, in hexadecimal, in Base64 or as quoted-printable.
    pub(crate) fn find(&self, bytes: &[u8]) -> BTreeSet<String> {
        let text = String::from_utf8_lossy(bytes).replace("=\r\n", "");

        // Most forms start alike, so a few passes over the text find them all.
        let mut by_start = BTreeMap::<String, Vec<_>>::new();
        for (marker, field) in &self.fields {
            // In Base64, a marker can start at any of the three byte offsets of a group.
            let base64 = (0..3).map(|skip| BASE64_STANDARD_NO_PAD.encode(&marker[skip..skip + 12]));
            for form in base64.chain([marker.clone(), hex::encode(marker)]) {
                by_start
                    .entry(form[..4].to_owned())
                    .or_default()
                    .push((form, field));
            }
        }

        let mut found = BTreeSet::new();
        for (start, forms) in by_start {
            for (index, _) in text.match_indices(&start) {
                let matching = forms
                    .iter()
                    .filter(|(form, _)| text[index..].starts_with(form));
                found.extend(matching.map(|(_, field)| (*field).clone()));
            }
        }
        found
    }

    /// Returns a value for `field`, or `None` if it has no text and may be omitted.
    fn value(&mut self, schema: &Value, field: &str, fill: Fill) -> Option<Value> {
        if UNMARKED_FIELDS.contains(&field) {
            return None;
        }
        if let Some(reference) = schema["$ref"].as_str() {
            let target = self.document.pointer(&reference[1..])?.clone();
            return self.value(&target, field, fill);
        }
        if let Some(first) = schema["anyOf"].get(0).or(schema["oneOf"].get(0)) {
            return self.value(first, field, fill);
        }

        let kind = schema["type"].get(0).unwrap_or(&schema["type"]);
        let is_text = schema["enum"].is_null() && schema["format"] != "date-time";
        match kind.as_str()? {
            "object" => self.object(schema, field, fill),
            "array" => Some(json!([self.value(&schema["items"], field, fill)?])),
            "string" if is_text && fill == Fill::Marked => Some(self.text(schema, field)),
            _ if fill == Fill::Marked => None,
            "string" => {
                let example = schema["enum"].get(0).or(schema["examples"].get(0));
                Some(example.cloned().unwrap_or(json!("text")))
            }
            "boolean" => Some(json!(false)),
            _ => Some(json!(1)),
        }
    }

    fn object(&mut self, schema: &Value, field: &str, fill: Fill) -> Option<Value> {
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        let mut members = Map::new();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            let mut value = None;
            if fill == Fill::Marked {
                value = self.value(property, &format!("{field}.{name}"), fill);
            }
            if value.is_none() && required.contains(&json!(name)) {
                value = self.value(property, "", Fill::Minimal);
            }
            members.extend(value.map(|value| (name.clone(), value)));
        }

        // The key of a map is a language tag, or text.
        let entry = &schema["additionalProperties"];
        if entry.is_object() && fill == Fill::Marked {
            let marker = self.add(&format!("{field} (key)"));
            let key = self.form_of(&schema["propertyNames"], &marker);
            let key = key.unwrap_or_else(|| {
                self.fields.remove(&marker);
                "uk".to_owned()
            });
            members.extend(self.value(entry, field, fill).map(|value| (key, value)));
        }

        (!members.is_empty()).then_some(Value::Object(members))
    }

    fn text(&mut self, schema: &Value, field: &str) -> Value {
        let marker = self.add(field);
        let text = self.form_of(schema, &marker);
        json!(text.unwrap_or_else(|| panic!(
            "{field} can take no marker; add a form, or list it as unmarked"
        )))
    }

    /// Returns the first text with `marker` that `schema` accepts.
    fn form_of(&self, schema: &Value, marker: &str) -> Option<String> {
        let pattern = schema["pattern"].as_str().unwrap_or_default();
        let pattern = Regex::new(pattern).expect("the schema has valid patterns");
        let forms = [
            format!("m{marker}.example"),
            format!("https://example.org/{marker}"),
            format!("m{marker}@example.org"),
            format!("+{marker}"),
            format!("{marker:0<32}"),
            format!("{marker:0<64}"),
            format!("50.{marker},36 1"),
            format!("50,36 51,36 50.{marker},37 50,36"),
        ];
        forms.into_iter().find(|form| pattern.is_match(form))
    }
}
