//! Alerts and contacts as the API returns them, their history, and the results of writes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{ChangeId, LogId, MemberCode, NodeKey, Position, RecordId, Seq, WallMs};
use vatra_schema::change::Initiator;
use vatra_schema::enums::{AlertStatus, Severity};
use vatra_schema::string_schemas::Line;
use vatra_schema::view::{AlertView, ContactView};
use vatra_schema::{Op, SectionId};

use crate::{Claim, ConflictWriters, CursorText, MemberProgress, Problem};

/// Confirmation that a write is durable on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WriteResult {
    /// Record id.
    pub id: RecordId,
    /// Position of the record's latest change on this node.
    pub position: Position,
    /// Log that contains the entry.
    pub log: LogId,
    /// Sequence number of the entry.
    pub seq: Seq,
    /// Whether the record was newly created. False for updates and for records that already existed.
    pub created: bool,
    /// Whether anything was written. False if the record was already in the requested state.
    pub changed: bool,
    /// Fields that kept their value although the alert's source changed them: local edits, and a stricter `tlp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Audience members that cannot decrypt the record, because they are on hold in `[sealing]`, have left or have no
    /// usable sealing key. Also the requested readers that have joined since its external ID was first written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_key: Vec<MemberCode>,
    /// After readdressing or an edit of the label: the alert's originals and readdressed copies that stay readable under
    /// a lower label, as an unsealed one does. Remove them with `vatra erase`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub still_readable: Vec<RecordId>,
    /// Percentage of the record's size or history limit that this member has used. Present from 80.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_used_percent: Option<u8>,
}

/// Optional request body for cancelling or resolving an alert.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Closing")]
pub struct ClosingBody {
    /// Reason, appended to the alert's timeline.
    #[schemars(with = "Option<Line>")]
    pub reason: Option<String>,
}

/// One page of a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct PageResponse<T> {
    /// Items of this page. May be fewer than `limit` if the items are large.
    pub items: Vec<T>,
    /// Cursor of the next page, to be passed as `cursor`. Null on the last page.
    pub next: Option<CursorText>,
    /// Total number of items across all pages.
    pub total: u64,
    /// Present if the search index is behind the store, so that matches may be missing. Repeat the request later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub index_behind: bool,
}

/// A record's current state, with metadata from this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Stored{T}")]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Stored<T> {
    /// Kind of the record. The schema of `T` describes it.
    #[schemars(skip)]
    pub record: String,
    #[serde(flatten)]
    pub view: T,
    /// Time at which this node stored the record, by its own clock.
    pub received_at: WallMs,
    /// Whether the record is past its expiry time by this node's clock, although its status is still active.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expired: bool,
}

/// An alert in a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct AlertListItem {
    #[serde(flatten)]
    pub alert: Stored<AlertView>,
    /// Other alerts of the same owner about the same item. Present only with `grouped`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub same_item: Vec<SameItem>,
}

/// An alert on the board, with its progress at each member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct BoardAlert {
    #[serde(flatten)]
    pub alert: Stored<AlertView>,
    /// Delivery and acknowledgement state of the alert for every member of the charter.
    pub members: BTreeMap<MemberCode, MemberProgress>,
    /// Other alerts of the same owner about the same item. Present only with `grouped`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub same_item: Vec<SameItem>,
}

/// An alert with its conflict details and claim.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct AlertDetail {
    #[serde(flatten)]
    pub alert: Stored<AlertView>,
    /// Author and time of each value in `conflicts`. Absent if there are no conflicts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflict_writers: ConflictWriters,
    /// This site's current claim on the alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
}

/// Summary of an alert that is grouped under another alert about the same item.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct SameItem {
    pub id: RecordId,
    pub owner: MemberCode,
    pub status: AlertStatus,
    pub severity: Severity,
    pub tlp: vatra_schema::enums::Tlp,
    pub title: String,
    pub issued_at: WallMs,
}

/// One page of a member's contacts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct RosterPage {
    /// Member code.
    pub member: MemberCode,
    /// Time at which this node last saw the member. Null if never.
    pub last_seen_at: Option<WallMs>,
    #[serde(flatten)]
    pub page: PageResponse<Stored<ContactView>>,
}

/// One change in a record's history.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryItem {
    /// Change id.
    pub change: ChangeId,
    /// Position of the change on this node.
    pub position: Position,
    /// Time of the change, by the originating node's clock.
    pub at: WallMs,
    /// Time at which this node stored the change.
    pub received_at: WallMs,
    /// Member whose node made the change.
    pub member: MemberCode,
    /// Key of the node that made the change.
    pub node: NodeKey,
    /// Name of the API token that requested the change, as recorded by that node. Names in `ops` come from the request
    /// and are not verified. Null if the node made the change itself.
    pub token: Option<String>,
    /// What caused the change.
    pub initiator: Initiator,
    /// Log that contains the entry.
    pub log: LogId,
    /// Sequence number of the entry.
    pub seq: Seq,
    /// Section of the record: `core`, a member's response such as `response(LT)`, or `unknown` if it is a newer version's.
    pub section: String,
    /// Kind of change: `create` or `edit`.
    pub action: Cow<'static, str>,
    /// Operations in the change.
    pub ops: Vec<HistoryOp>,
}

impl HistoryItem {
    /// Formats a section id for [`HistoryItem::section`].
    #[must_use]
    pub fn section_name(section: SectionId) -> String {
        section.to_string()
    }
}

/// One operation in a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum HistoryOp {
    /// A field was set.
    Set {
        /// Field name.
        field: String,
        /// New value.
        value: serde_json::Value,
    },
    /// An element was added to a set.
    Add {
        /// Name of the set.
        field: String,
        /// Element key.
        key: String,
        /// Element value.
        value: serde_json::Value,
    },
    /// An element was removed from a set.
    Remove {
        /// Name of the set.
        field: String,
        /// Element key.
        key: String,
    },
    /// An operation written by a newer software version.
    Unknown,
}

impl HistoryOp {
    /// Returns whether this operation wrote `value` to `path`, which is a field name or `set/key`.
    #[must_use]
    pub fn writes(&self, path: &str, value: &serde_json::Value) -> bool {
        // Views represent times as strings, whereas changes store milliseconds.
        let is_same = |written: &serde_json::Value| {
            let time_ms = value.as_str().and_then(WallMs::parse).map(|time| time.0);
            written == value || (time_ms.is_some() && written.as_u64() == time_ms)
        };
        match self {
            HistoryOp::Set {
                field,
                value: written,
            } => field == path && is_same(written),
            HistoryOp::Add {
                field,
                key,
                value: written,
            } => path.split_once('/') == Some((field, key)) && is_same(written),
            HistoryOp::Remove { field, key } => {
                path.split_once('/') == Some((field, key)) && value.is_null()
            }
            HistoryOp::Unknown => false,
        }
    }
}

impl From<&Op> for HistoryOp {
    fn from(op: &Op) -> HistoryOp {
        match op {
            Op::Set { field, value } => HistoryOp::Set {
                field: field.clone(),
                value: to_json(value),
            },
            Op::Add { set, key, value } => HistoryOp::Add {
                field: set.clone(),
                key: key.clone(),
                value: to_json(value),
            },
            Op::Remove { set, key } => HistoryOp::Remove {
                field: set.clone(),
                key: key.clone(),
            },
            Op::Unknown { .. } => HistoryOp::Unknown,
        }
    }
}

fn to_json(value: &vatra_schema::Value) -> serde_json::Value {
    match value {
        vatra_schema::Value::Null => serde_json::Value::Null,
        vatra_schema::Value::Bool(value) => (*value).into(),
        vatra_schema::Value::Int(value) => (*value).into(),
        vatra_schema::Value::Text(value) => value.as_str().into(),
        vatra_schema::Value::Unknown => "(unknown value)".into(),
    }
}

/// Result for one line of a bulk request: either the record id or a problem.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BulkLine")]
pub struct BulkLine {
    /// Line number in the request, starting at 1.
    pub line: u64,
    /// Record id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<RecordId>,
    /// Whether the record was newly created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<bool>,
    /// Whether anything was written. Present only with `update`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// Fields whose local edits were preserved. Present only with `update`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Members of the audience that cannot decrypt the alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_key: Vec<MemberCode>,
    /// The reason why the line was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

impl<T> std::ops::Deref for Stored<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.view
    }
}
