//! Answers that the API itself puts together. Those of which only bytes pass through here are described all the same.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use vatra_model::schema::enums::{AlertStatus, Severity};
use vatra_model::view::{AlertView, ContactView, View};
use vatra_model::{MemberCode, Position, RecordId, WallMs};

use crate::claims::Claim;
use crate::desk::{ConflictWriters, MemberProgress};
use crate::status::Status;

/// A part of a list.
#[derive(JsonSchema)]
#[schemars(rename = "{T}Page")]
#[expect(dead_code, reason = "schema only: pages are streamed in chunks")]
pub(crate) struct PageResponse<T> {
    /// The items; fewer than were asked for where they are large.
    pub(crate) items: Vec<T>,
    /// Where the next page begins: give it as `cursor`. Null at the end.
    #[schemars(with = "Option<CursorText>")]
    pub(crate) next: Option<String>,
    /// Items of all pages.
    pub(crate) total: u64,
}

/// A record as it is at the moment of the answer.
#[derive(JsonSchema)]
#[schemars(rename = "Stored{T}")]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct Stored<T> {
    #[schemars(flatten)]
    view: T,
    /// When this node stored it, by its own clock.
    received_at: WallMs,
    /// Its time has passed by this node's clock, though its status is active.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

/// An alert in a list.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct AlertListItem {
    #[schemars(flatten)]
    alert: Stored<AlertView>,
    /// With `grouped`: alerts of other owners about the same item.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    same_item: Vec<SameItem>,
}

/// An alert on a board.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct BoardAlert {
    #[schemars(flatten)]
    alert: Stored<AlertView>,
    /// Every member of the charter, with how far the alert has come there.
    members: BTreeMap<MemberCode, MemberProgress>,
}

/// An alert with who wrote what is still to be settled.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by the node")]
pub(crate) struct AlertDetail {
    #[schemars(flatten)]
    alert: Stored<AlertView>,
    /// With `conflicts`: who wrote these values, and when.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    conflict_writers: ConflictWriters,
    /// Who of this site has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    claim: Option<Claim>,
}

/// What is told of an alert that another one stands for.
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

/// A page of a member's contacts.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: assembled from serialised views")]
pub(crate) struct RosterPage {
    /// The member.
    member: MemberCode,
    /// When this node last heard of the member; null if it never did.
    heard_at: Option<WallMs>,
    #[schemars(flatten)]
    page: PageResponse<Stored<ContactView>>,
}

/// A place in this node's store.
#[derive(JsonSchema)]
#[schemars(inline)]
#[expect(dead_code, reason = "schema only: cursors are formatted by vatra-stream")]
pub(crate) struct CursorText(#[schemars(regex(pattern = "^[0-9a-f]{32}\\.(0|[1-9][0-9]{0,18})$"))] String);

/// How a node is.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Status")]
pub(crate) struct StatusResponse<'a> {
    #[serde(flatten)]
    pub(crate) status: &'a Status,
    /// Subscribers of streams.
    pub(crate) streams: StreamsStatus,
}

/// Subscribers of this node's streams.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StreamsStatus {
    /// Those that follow now.
    pub(crate) subscribers: usize,
    /// Those that were cut off because they were too slow.
    pub(crate) lagged: u64,
    /// Those that were refused for lack of room.
    pub(crate) refused: u64,
}

/// What the end of all cuts did.
#[derive(Serialize, JsonSchema)]
pub(crate) struct HealResult {
    /// Cuts that were ended.
    pub(crate) healed: usize,
}

/// An event of a stream: CloudEvents 1.0.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: serialised by vatra-stream")]
pub(crate) struct Event {
    /// `1.0`.
    specversion: String,
    /// Id of the change, the same on every node; of a `retracted` or `left` event with that behind it, of one that only
    /// this node tells with its position.
    id: String,
    /// The node that made the change: `vatra://MEMBER/KEY`.
    source: String,
    /// What happened.
    #[schemars(extend("enum" = event_types()))]
    r#type: String,
    /// Of a `left` event: the type that it has for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    /// The record.
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<RecordId>,
    /// When it was made, by its maker's clock.
    time: WallMs,
    /// When this node stored it.
    #[serde(skip_serializing_if = "Option::is_none")]
    recordedtime: Option<WallMs>,
    /// Media type of `data`.
    datacontenttype: String,
    /// The place after the event.
    cursor: CursorText,
    /// The record's view, never older than the change; or what there is to say of the stream.
    data: EventData,
}

#[derive(JsonSchema)]
#[schemars(untagged)]
#[expect(dead_code, reason = "schema only: serialised by vatra-stream")]
enum EventData {
    /// The record as it is.
    Record(View),
    /// A record that is no longer shown, because the key that made it was revoked before it.
    Gone { id: RecordId, kind: String, shown: bool },
    /// A record whose label now exceeds the reader's clearance.
    Hidden { id: RecordId, kind: String },
    /// Of a checkpoint.
    Checkpoint { position: Position },
    /// Of `vatra.status.changed`, `vatra.reach.changed` and `vatra.claims.changed`: ask for it anew.
    Nothing {},
    /// Of `vatra.lagged`: what was not told.
    Gap { from: CursorText, to: CursorText },
    /// Of `vatra.reset`: after which place the stream goes on, and why not from the reader's cursor.
    Reset { to: CursorText, reason: String },
}

fn event_types() -> Vec<String> {
    let types = vatra_stream::EventType::ALL.map(vatra_stream::EventType::as_str).into_iter();
    let control_types = [
        "vatra.checkpoint",
        "vatra.lagged",
        "vatra.reset",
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
