//! Conversion of stream events into the CloudEvents that sinks send.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_schema::brief::{Brief, brief, marking};
use vatra_schema::enums::Tlp;
use vatra_schema::event::{DeliveredType, EventType};
use vatra_stream::EncodedEvent;

use crate::keys::Key;

/// Fields that remain when a record is not sent in full. They are enough to fetch the record and to assess its urgency.
const THIN_FIELDS: [&str; 11] = [
    "record",
    "exercise",
    "id",
    "code",
    "owner",
    "tlp",
    "severity",
    "status",
    "end_reason",
    "expired",
    "modified_at",
];

/// Fields that a large record always keeps, in addition to [`THIN_FIELDS`].
const KEPT_FIELDS: [&str; 6] = [
    "title",
    "handling",
    "indicators_total",
    "indicators_url",
    "omitted",
    "thin",
];
/// Size in bytes below which a text is left out instead of being truncated further.
const TEXT_BYTES_MIN: usize = 200;

/// The sizes of a record, in bytes of JSON, above which a sink does not send all of it.
#[derive(Clone, Copy)]
pub(crate) struct SizeLimits {
    /// Above this, the indicators are replaced by a link.
    pub(crate) with_indicators: usize,
    /// Above this, the largest other fields are truncated or left out too.
    pub(crate) total: usize,
}

pub(crate) struct Message {
    pub(crate) record: RecordId,
    pub(crate) encoded: Arc<EncodedEvent>,
    pub(crate) envelope: Envelope,
    /// The position at which the event can be read again, or `None` if it only repeats the record's state.
    pub(crate) position: Option<Position>,
    /// Whether a person should be notified, because the record is new, has changed materially, or has ended.
    pub(crate) is_notable: bool,
    /// The key of the changed times that make it news, although it is not notable.
    pub(crate) times_key: Option<Key>,
    /// The time at which the record has expired, if it has.
    pub(crate) expired_at: Option<String>,
    /// Whether a change of the record was ever retracted, so that an event with a known ID may be news.
    pub(crate) was_retracted: bool,
    /// The time of the repair, if people may have read this message before, and then a stale retraction.
    pub(crate) repaired_at: Option<WallMs>,
    /// The time at which a quarantine was last released, if the change is older. Another node may have sent and retracted it.
    pub(crate) released_at: Option<WallMs>,
    /// The mailboxes that do not need this message any more.
    pub(crate) served: BTreeSet<String>,
}

impl Message {
    /// Builds a message from an event, or returns `None` if the event does not describe a record.
    ///
    /// Unless `whole` is set, a sealed record is reduced to its identifying fields, and a large one to `limits`.
    pub(crate) fn from_event(
        encoded: &Arc<EncodedEvent>,
        whole: bool,
        limits: SizeLimits,
    ) -> Option<Message> {
        let mut event: Value = serde_json::from_slice(&encoded.line()).ok()?;
        let record: RecordId = event["subject"].as_str()?.parse().ok()?;

        let data = event["data"].as_object_mut()?;
        let expiry = data.get("expires").or(data.get("valid_until"));
        let expired_at = expiry
            .filter(|_| data.contains_key("expired"))
            .map(Value::to_string);

        let is_withheld = data.contains_key("audience") && !whole;
        if is_withheld {
            data.retain(|field, _| THIN_FIELDS.contains(&field.as_str()));
            data.insert("thin".to_owned(), json!(true));
        } else {
            let is_large = !whole && encoded.view().len() > limits.with_indicators;
            link_missing_indicators(data, record);
            if is_large {
                omit_indicators(data, record);
                shrink(data, limits.total, str::len);
            }
        }

        // Take the label from the data rather than the summary, because only the ID of a record above the sink's
        // clearance may be disclosed.
        if let Some(tlp) = event["data"]["tlp"].as_str() {
            event["dataclassification"] = format!("TLP:{}", tlp.to_uppercase()).into();
        }
        event["partitionkey"] = event["subject"].clone();

        let delivered_type = encoded.delivered_type()?;
        let is_edit = delivered_type.change.is_some_and(is_edit);
        Some(Message {
            encoded: encoded.clone(),
            record,
            position: None,
            is_notable: !is_edit || encoded.is_significant(),
            envelope: Envelope {
                event,
                delivered_type: Some(delivered_type),
                source: (!is_withheld).then(|| encoded.clone()),
                mailboxes_on_call: Vec::new(),
            },
            times_key: None,
            expired_at,
            was_retracted: false,
            repaired_at: None,
            released_at: None,
            served: BTreeSet::new(),
        })
    }

    /// Returns the time at which the author made the change.
    pub(crate) fn made_at(&self) -> Option<WallMs> {
        serde_json::from_value(self.envelope.event["time"].clone()).ok()
    }

    /// Returns the key by which a sink for a machine recognises a repetition.
    ///
    /// Only a creation has one. Any other event may have to correct the state that a lagging node has sent.
    pub(crate) fn key_for_machines(&self) -> Option<Key> {
        let is_creation = matches!(
            self.change(),
            Some(EventType::AlertCreated | EventType::ContactCreated)
        );
        is_creation.then(|| Key::of(self.attribute("id")))
    }

    /// Returns the key by which a successor knows that this message was set aside, and whether it was blamed.
    pub(crate) fn failure_key(&self, is_blamed: bool) -> Key {
        Key::of(&format!("{} {} {is_blamed}", self.change_id(), self.kind()))
    }

    /// Returns the [key](Key::of_change) of the event's change, or `None` for a notice, which only borrows one.
    pub(crate) fn change_key(&self) -> Option<Key> {
        let change = self.attribute("id").split('.').next()?;
        (!self.encoded.is_notice()).then(|| Key::of(change))
    }

    /// Replaces the state tag in the ID of a creation with one that the receiver has not seen before `now`.
    pub(crate) fn renew_id(&mut self, now: WallMs) {
        let tag = Key::of(&format!("{} {now}", self.attribute("id")));
        self.envelope.event["id"] = format!("{}.{tag}", self.change_id()).into();
    }

    /// Returns the event's ID without its state tag, which differs between nodes.
    pub(crate) fn change_id(&self) -> String {
        let mut parts = Vec::from_iter(self.attribute("id").split('.'));
        if parts.len() > 1 {
            parts.remove(1);
        }
        parts.join(".")
    }
}

pub(crate) fn is_edit(change: EventType) -> bool {
    matches!(
        change,
        EventType::AlertUpdated | EventType::ContactUpdated | EventType::AlertResponded
    )
}

/// Replaces the indicators in the `data` of `record` with their URL.
pub(crate) fn omit_indicators(data: &mut Map<String, Value>, record: RecordId) {
    if data.remove("indicators").is_some() {
        mark_omitted(data, "indicators");
        link_missing_indicators(data, record);
    }
}

/// Adds the URL of an alert's indicators if `data` does not contain all of them.
fn link_missing_indicators(data: &mut Map<String, Value>, record: RecordId) {
    let included = data
        .get("indicators")
        .and_then(Value::as_array)
        .map_or(0, Vec::len);
    let total = data.get("indicators_total").and_then(Value::as_u64);

    if total.is_some_and(|total| total > included as u64) {
        let url = format!("/api/v1/alerts/{record}/indicators");
        data.insert("indicators_url".to_owned(), json!(url));
    }
}

fn mark_omitted(data: &mut Map<String, Value>, field: &str) {
    data.insert("thin".to_owned(), json!(true));
    if let Value::Array(omitted) = data.entry("omitted").or_insert(json!([]))
        && omitted.iter().all(|name| name != field)
    {
        omitted.push(field.into());
    }
}

/// Truncates or removes the largest field of a record until the record has at most `bytes_max` bytes.
///
/// `size_of` returns the size that some JSON has on the way to the receiver.
pub(crate) fn shrink(data: &mut Map<String, Value>, bytes_max: usize, size_of: fn(&str) -> usize) {
    let is_kept = |field: &str| THIN_FIELDS.contains(&field) || KEPT_FIELDS.contains(&field);
    loop {
        let bytes = serde_json::to_string(data).map_or(0, |json| size_of(&json));
        if bytes <= bytes_max {
            return;
        }

        let largest = data
            .iter()
            .filter(|(field, _)| !is_kept(field))
            .max_by_key(|(_, value)| size_of(&value.to_string()));
        let Some(field) = largest.map(|(field, _)| field.clone()) else {
            return;
        };

        match data.get_mut(&field) {
            Some(Value::String(text)) if text.len() > TEXT_BYTES_MIN => {
                truncate(text, bytes - bytes_max)
            }
            _ => drop(data.remove(&field)),
        }
        mark_omitted(data, &field);
    }
}

/// Shortens `text` by somewhat more than `excess_bytes`, and appends an ellipsis.
fn truncate(text: &mut String, excess_bytes: usize) {
    // Remove at most half, because another field may then be the largest.
    let wanted = text.len().saturating_sub(excess_bytes + TEXT_BYTES_MIN);
    let length = text.floor_char_boundary(wanted.max(text.len() / 2));

    text.truncate(length);
    text.push('…');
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
    /// The type of `event`, if that is about a record.
    delivered_type: Option<DeliveredType>,
    /// The event with the whole record, if the receiver may know that. A large record loses fields in `event`.
    source: Option<Arc<EncodedEvent>>,
    /// For a page, the e-mail addresses of the people on shift. They are not sent, and select no recipient.
    pub(crate) mailboxes_on_call: Vec<String>,
}

impl Envelope {
    /// Wraps an event. If it is about a record, call [`Envelope::set_type`] too.
    pub(crate) fn new(event: Value) -> Envelope {
        Envelope {
            event,
            delivered_type: None,
            source: None,
            mailboxes_on_call: Vec::new(),
        }
    }

    pub(crate) fn set_type(&mut self, delivered_type: DeliveredType) {
        self.event["type"] = delivered_type.to_string().into();
        self.delivered_type = Some(delivered_type);
    }

    pub(crate) fn attribute(&self, name: &str) -> &str {
        self.event[name].as_str().unwrap_or_default()
    }

    /// Returns the event type without the `vatra.` prefix, such as `alert.created`.
    pub(crate) fn kind(&self) -> &str {
        self.attribute("type").trim_start_matches("vatra.")
    }

    pub(crate) fn is_withdrawal(&self) -> bool {
        self.delivered_type
            .is_some_and(DeliveredType::is_withdrawal)
    }

    /// Returns what has happened to the record, or `None` if it has only left the filter.
    pub(crate) fn change(&self) -> Option<EventType> {
        self.delivered_type?.change
    }

    pub(crate) fn is_retraction(&self) -> bool {
        self.change().is_some_and(EventType::is_retraction)
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.event["data"]["expired"] == true
    }

    pub(crate) fn is_exercise(&self) -> bool {
        self.delivered_type.is_some_and(|it| it.is_exercise)
    }

    /// Returns what a person must know about the alert, unless the event has none or withholds its content.
    ///
    /// Nothing is reported as changed, because the receiver need not have got the previous event.
    pub(crate) fn brief(&self) -> Option<Brief> {
        let alert = serde_json::from_slice(self.source.as_ref()?.view()).ok()?;
        Some(brief(&alert, None))
    }

    /// Returns the words that introduce the instruction. That of an ended alert must not read like a current order.
    pub(crate) fn instruction_label(&self) -> &'static str {
        match self.field("status") {
            None | Some("active") => "Recommended action",
            Some("cancelled") => "Withdrawn instruction",
            // An all-clear may have an instruction of its own.
            Some(_) => "Last instruction",
        }
    }

    /// Returns the label, restrictions, state, owner and code of the record, such as
    /// `TLP:GREEN PAP:RED SEVERE UA 108M-SBXH`. It has no free text.
    pub(crate) fn headline(&self, brief: Option<&Brief>) -> String {
        if let Some(headline) = self.field("headline") {
            return headline.to_owned();
        }

        let data = &self.event["data"];
        let handling = Vec::deserialize(&data["handling"]).unwrap_or_default();
        let label = Tlp::deserialize(&data["tlp"]).ok();

        let mut words = Vec::from_iter(label.map(|tlp| marking(tlp, &handling)));
        words.extend(self.is_exercise().then(|| "EXERCISE".to_owned()));
        words.push(self.state().trim_end().to_uppercase());
        words.extend(
            brief
                .filter(|it| it.is_disputed())
                .map(|_| "DISPUTED".to_owned()),
        );
        for name in ["owner", "code"] {
            words.extend(self.field(name).map(str::to_owned));
        }

        words.retain(|word| !word.is_empty());
        words.join(" ")
    }

    /// Returns the state of the record. The type of the event names only a cause, such as a cancellation that is
    /// disputed, so it is used only if there is no record.
    fn state(&self) -> String {
        let severity = self.field("severity").unwrap_or_default();
        let has_left = self.delivered_type.is_some_and(|it| it.change.is_none());
        let is_creation = matches!(
            self.change(),
            Some(EventType::AlertCreated | EventType::ContactCreated)
        );

        match self.field("status") {
            Some(status) if status != "active" => status.to_owned(),
            _ if self.is_expired() => "expired".to_owned(),
            _ if has_left => "no longer matches filter".to_owned(),
            _ if is_creation => severity.to_owned(),
            Some(_) => format!("updated {severity}"),
            None => self
                .kind()
                .rsplit('.')
                .next()
                .unwrap_or_default()
                .to_owned(),
        }
    }

    /// Returns a string field of the record.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.event["data"][name].as_str()
    }
}
