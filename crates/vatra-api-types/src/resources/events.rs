//! The events of a stream.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::event::EventType;
use vatra_model::view::View;
use vatra_model::{Position, RecordId, WallMs};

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
    #[schemars(extend("enum" = event_types()))]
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
    /// A record that was retracted because the key that created it had already been revoked.
    Gone {
        id: RecordId,
        kind: String,
        shown: bool,
    },
    /// A record that the subscriber must drop if it has it, because of its filter or its clearance.
    Hidden { id: RecordId, kind: String },
    /// Payload of `vatra.checkpoint`.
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
    Nothing {},
    /// Payload of `vatra.lagged`: the range of events that was not delivered.
    Gap { from: CursorText, to: CursorText },
    /// Payload of `vatra.reset`: the cursor after which the stream continues, and why the subscriber's cursor was not
    /// used.
    Reset { to: CursorText, reason: String },
    /// Payload of `vatra.incomplete`: which events this node cannot deliver, and why.
    Incomplete { reason: String },
    /// A payload that this version does not know.
    #[schemars(skip)]
    Other(serde_json::Value),
}

fn event_types() -> Vec<String> {
    let types = EventType::ALL.map(EventType::as_str).into_iter();
    let control_types = [
        "vatra.checkpoint",
        "vatra.lagged",
        "vatra.reset",
        "vatra.incomplete",
        "vatra.status.changed",
        "vatra.reach.changed",
        "vatra.claims.changed",
    ];

    let types = types.chain(EventType::LEFT);
    types
        .clone()
        .chain(control_types)
        .map(str::to_owned)
        .chain(types.map(EventType::in_exercise))
        .collect()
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
