//! Response bodies that the API assembles, and schema-only types.
//!
//! Views and events arrive already serialised. The types marked `dead_code` exist only to describe those bytes in the
//! OpenAPI document.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use vatra_model::schema::enums::{AlertStatus, Severity};
use vatra_model::view::{AlertView, ContactView, View};
use vatra_model::{MemberCode, Position, RecordId, WallMs};

use crate::claims::Claim;
use crate::desk::{ConflictWriters, MemberProgress};
use crate::status::Status;

/// One page of a list.
#[derive(JsonSchema)]
#[schemars(rename = "{T}Page")]
#[expect(dead_code, reason = "schema only: pages are streamed in chunks")]
pub(crate) struct PageResponse<T> {
    /// Items of this page. May be fewer than `limit` if the items are large.
    pub(crate) items: Vec<T>,
    /// Cursor of the next page, to be passed as `cursor`. Null on the last page.
    #[schemars(with = "Option<CursorText>")]
    pub(crate) next: Option<String>,
    /// Total number of items across all pages.
    pub(crate) total: u64,
}

/// A record's current state, with metadata from this node.
#[derive(JsonSchema)]
#[schemars(rename = "Stored{T}")]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct Stored<T> {
    #[schemars(flatten)]
    view: T,
    /// Time at which this node stored the record, by its own clock.
    received_at: WallMs,
    /// Whether the record is past its expiry time by this node's clock, although its status is still active.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

/// An alert in a list.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct AlertListItem {
    #[schemars(flatten)]
    alert: Stored<AlertView>,
    /// Other alerts of the same owner about the same item. Present only with `grouped`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    same_item: Vec<SameItem>,
}

/// An alert on the board, with its progress at each member.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct BoardAlert {
    #[schemars(flatten)]
    alert: Stored<AlertView>,
    /// Delivery and acknowledgement state of the alert for every member of the charter.
    members: BTreeMap<MemberCode, MemberProgress>,
}

/// An alert with its conflict details and claim.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct AlertDetail {
    #[schemars(flatten)]
    alert: Stored<AlertView>,
    /// Author and time of each value in `conflicts`. Absent if there are no conflicts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    conflict_writers: ConflictWriters,
    /// This site's current claim on the alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    claim: Option<Claim>,
}

/// Summary of an alert that is grouped under another alert about the same item.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
struct SameItem {
    id: RecordId,
    owner: MemberCode,
    status: AlertStatus,
    severity: Severity,
    title: String,
    issued_at: WallMs,
}

/// One page of a member's contacts.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: assembled from serialised views")]
pub(crate) struct RosterPage {
    /// Member code.
    member: MemberCode,
    /// Time at which this node last saw the member. Null if never.
    heard_at: Option<WallMs>,
    #[schemars(flatten)]
    page: PageResponse<Stored<ContactView>>,
}

/// A position in this node's store.
#[derive(JsonSchema)]
#[schemars(inline)]
#[expect(dead_code, reason = "schema only: cursors are formatted by vatra-stream")]
pub(crate) struct CursorText(#[schemars(regex(pattern = "^[0-9a-f]{32}\\.(0|[1-9][0-9]{0,18})$"))] String);

/// Node status.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Status")]
pub(crate) struct StatusResponse<'a> {
    #[serde(flatten)]
    pub(crate) status: &'a Status,
    /// Event stream statistics.
    pub(crate) streams: StreamsStatus,
}

/// Subscriber statistics for this node's event streams.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StreamsStatus {
    /// Number of connected subscribers.
    pub(crate) subscribers: usize,
    /// Number of subscribers disconnected for reading too slowly.
    pub(crate) lagged: u64,
    /// Number of subscribers rejected because the subscriber limit was reached.
    pub(crate) refused: u64,
}

/// Result of ending all link cuts.
#[derive(Serialize, JsonSchema)]
pub(crate) struct HealResult {
    /// Number of cuts that were ended.
    pub(crate) healed: usize,
}

/// A stream event in CloudEvents 1.0 format.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by vatra-stream")]
pub(crate) struct Event {
    /// CloudEvents version, always `1.0`.
    specversion: String,
    /// Id of the change, identical on every node. `retracted` and `left` events append that word. Events that only this
    /// node emits use their position.
    id: String,
    /// URI of the node that made the change: `vatra://MEMBER/KEY`.
    source: String,
    /// Event type.
    #[schemars(extend("enum" = event_types()))]
    r#type: String,
    /// For a `left` event, the type of the underlying event as other subscribers receive it.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    /// Id of the affected record.
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<RecordId>,
    /// Time of the change, by the originating node's clock.
    time: WallMs,
    /// Time at which this node stored the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    recordedtime: Option<WallMs>,
    /// Media type of `data`.
    datacontenttype: String,
    /// Cursor from which to resume after this event.
    cursor: CursorText,
    /// The record's view, at least as recent as the change, or the payload of a stream control event.
    data: EventData,
}

#[derive(JsonSchema)]
#[schemars(untagged)]
#[expect(dead_code, reason = "schema only: serialised by vatra-stream")]
enum EventData {
    /// Current state of the record.
    Record(View),
    /// A record that was retracted because the key that created it had already been revoked.
    Gone { id: RecordId, kind: String, shown: bool },
    /// A record whose TLP label now exceeds the subscriber's clearance.
    Hidden { id: RecordId, kind: String },
    /// Payload of `vatra.checkpoint`.
    Checkpoint { position: Position },
    /// Empty payload of `vatra.status.changed`, `vatra.reach.changed` and `vatra.claims.changed`. Fetch the resource
    /// again.
    Nothing {},
    /// Payload of `vatra.lagged`: the range of events that was not delivered.
    Gap { from: CursorText, to: CursorText },
    /// Payload of `vatra.reset`: the cursor after which the stream continues, and why the subscriber's cursor was not
    /// used.
    Reset { to: CursorText, reason: String },
    /// Payload of `vatra.incomplete`: which events this node cannot deliver, and why.
    Incomplete { reason: String },
}

fn event_types() -> Vec<String> {
    let types = vatra_stream::EventType::ALL.map(vatra_stream::EventType::as_str).into_iter();
    let control_types = [
        "vatra.checkpoint",
        "vatra.lagged",
        "vatra.reset",
        "vatra.incomplete",
        "vatra.status.changed",
        "vatra.reach.changed",
        "vatra.claims.changed",
    ];
    let types = types.chain(vatra_stream::EventType::LEFT);
    types
        .clone()
        .chain(control_types)
        .map(str::to_owned)
        .chain(types.map(vatra_stream::EventType::in_exercise))
        .collect()
}
