//! Conversion of stream events into the CloudEvents that sinks send.

use std::ops::Deref;
use std::sync::Arc;

use serde_json::{Value, json};
use vatra_model::RecordId;
use vatra_stream::EncodedEvent;

/// Fields that remain when a record is not sent in full. They are enough to fetch the record and to assess its urgency.
const THIN_FIELDS: [&str; 11] =
    ["record", "exercise", "id", "code", "serial", "owner", "tlp", "severity", "status", "end_reason", "modified_at"];

pub(crate) struct Message {
    pub(crate) record: RecordId,
    pub(crate) encoded: Arc<EncodedEvent>,
    pub(crate) envelope: Envelope,
    /// Whether a person should be notified, because the record is new, has become more severe, or has ended.
    pub(crate) is_notable: bool,
}

impl Message {
    /// Builds a message from an event, or returns `None` if the event does not describe a record.
    ///
    /// The record is reduced to its identifying fields if it is larger than `bytes_max`, or if it is sealed and `whole`
    /// is not set.
    pub(crate) fn from_event(encoded: &Arc<EncodedEvent>, whole: bool, bytes_max: usize) -> Option<Message> {
        let mut event: Value = serde_json::from_slice(&encoded.line()).ok()?;
        let data = event["data"].as_object_mut()?;
        let is_redacted = data.contains_key("audience") && !whole;
        if is_redacted || encoded.view().len() > bytes_max {
            data.retain(|field, _| THIN_FIELDS.contains(&&**field) || (!is_redacted && field == "title"));
            data.insert("thin".to_owned(), json!(true));
        }
        // Take the label from the data rather than the summary, because only the ID of a record above the sink's
        // clearance may be disclosed.
        if let Some(tlp) = event["data"]["tlp"].as_str() {
            event["dataclassification"] = format!("TLP:{}", tlp.to_uppercase()).into();
        }
        event["partitionkey"] = event["subject"].clone();
        let is_edit = matches!(event["type"].as_str()?.rsplit('.').next(), Some("updated" | "responded"));
        Some(Message {
            encoded: encoded.clone(),
            record: event["subject"].as_str()?.parse().ok()?,
            is_notable: !is_edit || encoded.is_significant(),
            envelope: Envelope { event },
        })
    }
}

impl Deref for Message {
    type Target = Envelope;

    fn deref(&self) -> &Envelope {
        &self.envelope
    }
}

/// The part of a message that a transport sends.
pub(crate) struct Envelope {
    /// The event in CloudEvents JSON format.
    pub(crate) event: Value,
}

impl Envelope {
    pub(crate) fn attribute(&self, name: &str) -> &str {
        self.event[name].as_str().unwrap_or_default()
    }

    /// Returns the event type without the `vatra.` prefix, such as `alert.created`.
    pub(crate) fn kind(&self) -> &str {
        self.attribute("type").trim_start_matches("vatra.")
    }

    /// Returns whether the event tells the receiver to stop using the record, because the record was cancelled, removed
    /// or erased, or is no longer meant for this sink.
    pub(crate) fn is_withdrawal(&self) -> bool {
        matches!(self.kind().rsplit('.').next(), Some("cancelled" | "removed" | "retracted" | "left"))
    }

    pub(crate) fn is_exercise(&self) -> bool {
        self.kind().starts_with("exercise.")
    }

    /// Returns a string field of the record.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.event["data"][name].as_str()
    }
}

/// The reason why a message was not delivered.
pub(crate) enum SendError {
    /// The receiver is currently not accepting any messages.
    Unavailable(String),
    /// The receiver rejected this message, but may accept others.
    Rejected(String),
    /// The receiver has asked for delivery to stop permanently.
    Gone,
}

impl<E: std::error::Error> From<E> for SendError {
    fn from(error: E) -> SendError {
        SendError::Unavailable(error.to_string())
    }
}
