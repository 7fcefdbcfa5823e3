//! The events of a stream.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_schema::change::RecordKind;
use vatra_schema::event::{DeliveredType, EventType};
use vatra_schema::view::View;

use crate::CursorText;

/// A stream event in CloudEvents 1.0 format.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// CloudEvents version, always `1.0`.
    pub specversion: String,
    /// Unique for the data of the event. The part before the first dot is the id of the change, identical on every node.
    pub id: String,
    /// URI of the node that made the change: `vatra://MEMBER/KEY`.
    pub source: String,
    /// Event type.
    pub r#type: String,
    /// For a `left` event, the type of the underlying event as other subscribers receive it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Id of the affected record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<RecordId>,
    /// Time of the change, by the originating node's clock.
    pub time: WallMs,
    /// Time at which this node stored the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recordedtime: Option<WallMs>,
    /// Media type of `data`.
    pub datacontenttype: String,
    /// Cursor from which to resume after this event.
    pub cursor: CursorText,
    /// The record's view, at least as recent as the change, or the payload of a stream control event.
    pub data: EventData,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum EventData {
    /// Current state of the record.
    Record(View),
    /// A record that is no longer visible, because it was retracted, erased or quarantined.
    #[schemars(title = "RemovedRecord")]
    Gone {
        id: RecordId,
        kind: String,
        shown: bool,
    },
    /// A record that the subscriber must drop if it has it, because of its filter or its clearance.
    #[schemars(title = "HiddenRecord")]
    Hidden { id: RecordId, kind: String },
    /// Payload of `vatra.checkpoint`.
    #[schemars(title = "Checkpoint")]
    Checkpoint {
        position: Position,
        /// Whether the events so far give the current state of the node, and the node is ready and not recovering.
        caught_up: bool,
        /// Whether the node can store new records. If not, another node of the site may have newer alerts.
        ready: bool,
        /// Whether the node reaches no other member. Another node of the site may have newer alerts.
        isolated: bool,
    },
    /// Empty payload of `vatra.status.changed`, `vatra.reach.changed` and `vatra.claims.changed`. Fetch the resource
    /// again.
    #[serde(deserialize_with = "no_fields")]
    #[schemars(title = "NoData")]
    Nothing {},
    /// Payload of `vatra.lagged`: the range of events that was not delivered.
    #[schemars(title = "Gap")]
    Gap { from: CursorText, to: CursorText },
    /// Payload of `vatra.reset`: the cursor after which the stream continues, and why the subscriber's cursor was not
    /// used.
    #[schemars(title = "Reset")]
    Reset { to: CursorText, reason: String },
    /// Payload of `vatra.incomplete`: which events this node cannot deliver, and why.
    #[schemars(title = "Incomplete")]
    Incomplete { reason: String },
    /// A payload that this version does not know.
    #[schemars(skip)]
    Other(serde_json::Value),
}

/// Replaces the schema of [`Event`] with a union, so that `type` decides the shape of `data` in generated clients.
pub(crate) fn split_event_schema(components: &mut Map<String, Value>) {
    let (Some(event), Some(data)) = (components.remove("Event"), components.remove("EventData"))
    else {
        return;
    };

    for payload in data["anyOf"].as_array().into_iter().flatten() {
        if let Some(title) = payload["title"].as_str() {
            components.insert(title.to_owned(), payload.clone());
        }
    }

    let of_records = |kind: RecordKind, change: fn(&Option<EventType>) -> bool| {
        let types = DeliveredType::all().filter(|it| it.record_kind == kind && change(&it.change));
        Vec::from_iter(types.map(|it| it.to_string()))
    };
    let of_stream =
        |names: &[&str]| Vec::from_iter(names.iter().map(|name| format!("vatra.{name}")));

    let variants: [(&str, Vec<String>, &[&str]); 9] = [
        (
            "AlertEvent",
            of_records(RecordKind::Alert, Option::is_some),
            &["AlertView", "RemovedRecord"],
        ),
        (
            "AlertLeftEvent",
            of_records(RecordKind::Alert, Option::is_none),
            &["AlertView", "HiddenRecord"],
        ),
        (
            "ContactEvent",
            of_records(RecordKind::Contact, Option::is_some),
            &["ContactView", "RemovedRecord"],
        ),
        (
            "ContactLeftEvent",
            of_records(RecordKind::Contact, Option::is_none),
            &["ContactView", "HiddenRecord"],
        ),
        (
            "CheckpointEvent",
            of_stream(&["checkpoint"]),
            &["Checkpoint"],
        ),
        ("LaggedEvent", of_stream(&["lagged"]), &["Gap"]),
        ("ResetEvent", of_stream(&["reset"]), &["Reset"]),
        (
            "IncompleteEvent",
            of_stream(&["incomplete"]),
            &["Incomplete"],
        ),
        (
            "StatusEvent",
            of_stream(&["status.changed", "reach.changed", "claims.changed"]),
            &["NoData"],
        ),
    ];

    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    let mut union = Vec::new();
    for (name, types, payloads) in variants {
        let mut schema = event.clone();
        schema["properties"]["type"]["enum"] = json!(types);
        schema["properties"]["data"] = match payloads {
            [only] => reference(only),
            _ => json!({"anyOf": Vec::from_iter(payloads.iter().map(|name| reference(name)))}),
        };

        components.insert(name.to_owned(), schema);
        union.push(reference(name));
    }

    components.insert(
        "Event".to_owned(),
        json!({"description": event["description"], "oneOf": union}),
    );
}

/// Accepts only `{}`. The derived implementation would accept any object, and so hide the variants that follow.
fn no_fields<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    let is_empty = BTreeMap::<String, serde::de::IgnoredAny>::deserialize(deserializer)?.is_empty();
    if is_empty {
        Ok(())
    } else {
        Err(serde::de::Error::custom("expected an empty object"))
    }
}
