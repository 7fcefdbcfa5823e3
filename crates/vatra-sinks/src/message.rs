//! An event as a sink sends it.

use std::sync::Arc;

use serde_json::{Value, json};
use vatra_model::RecordId;
use vatra_stream::EncodedEvent;

/// What is told of a record that is not sent whole: enough to fetch it, and to know how soon.
const THIN_FIELDS: [&str; 10] =
    ["record", "exercise", "id", "code", "serial", "owner", "tlp", "severity", "status", "modified_at"];

pub(crate) struct Message {
    pub(crate) record: RecordId,
    pub(crate) encoded: Arc<EncodedEvent>,
    /// A CloudEvent.
    pub(crate) event: Value,
    /// Whether a person should hear of it: the record is new, graver, or over.
    pub(crate) is_notable: bool,
}

impl Message {
    /// A record that is larger than `bytes_max` is only named, and so is a sealed one unless `whole` says otherwise.
    pub(crate) fn from_event(encoded: &Arc<EncodedEvent>, whole: bool, bytes_max: usize) -> Option<Message> {
        let mut event: Value = serde_json::from_slice(&encoded.line()).ok()?;
        let data = event["data"].as_object_mut()?;
        let is_redacted = data.contains_key("audience") && !whole;
        if is_redacted || encoded.view().len() > bytes_max {
            data.retain(|field, _| THIN_FIELDS.contains(&&**field) || (!is_redacted && field == "title"));
            data.insert("thin".to_owned(), json!(true));
        }
        // From the data, not the summary: of a record above the sink's clearance only the id is told.
        if let Some(tlp) = event["data"]["tlp"].as_str() {
            event["dataclassification"] = format!("TLP:{}", tlp.to_uppercase()).into();
        }
        event["partitionkey"] = event["subject"].clone();
        let is_edit = matches!(event["type"].as_str()?.rsplit('.').next(), Some("updated" | "responded"));
        Some(Message {
            encoded: encoded.clone(),
            record: event["subject"].as_str()?.parse().ok()?,
            is_notable: !is_edit || encoded.is_significant(),
            event,
        })
    }

    pub(crate) fn attribute(&self, name: &str) -> &str {
        self.event[name].as_str().unwrap_or_default()
    }

    /// The type without `vatra.`, such as `alert.created`.
    pub(crate) fn kind(&self) -> &str {
        self.attribute("type").trim_start_matches("vatra.")
    }

    pub(crate) fn is_exercise(&self) -> bool {
        self.kind().starts_with("exercise.")
    }

    /// A text of the record.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.event["data"][name].as_str()
    }
}

/// Why a receiver has not taken a message.
pub(crate) enum SendError {
    /// It takes none at present.
    Unavailable(String),
    /// It may take others.
    Rejected(String),
    /// It wants no more.
    Gone,
}

impl<E: std::error::Error> From<E> for SendError {
    fn from(error: E) -> SendError {
        SendError::Unavailable(error.to_string())
    }
}
