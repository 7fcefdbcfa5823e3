//! What the API needs of the node. The node implements [`Service`]; nothing else crosses the border.

use std::future::Future;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest, Sha256};
use vatra_model::draft::{AlertDraft, AlertPatch, ContactDraft, ContactPatch, ResponseDraft};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::Summary;
use vatra_model::{
    ChangeId, LogId, MemberCode, NodeKey, Op, Position, RecordId, RecordPrefix, SectionId, Seq, Value, WallMs,
};
use vatra_stream::Filter;

use crate::audiences::{AudienceStatus, Preview, ReaddressRequest, ReaddressResult};
use crate::auth::Caller;
use crate::bundles::{BundleDownload, BundleImportResult, BundleProgressSender, BundleRequest, BundleUpload};
use crate::claims::{Claim, ClaimRequest, ClaimedAlert};
use crate::desk::{CharterStatus, ConflictWriters, DutyReport, Identity, MeshStatus};
use crate::doctor::Diagnosis;
use crate::error::ServiceError;
use crate::indicators::{IndicatorPage, IndicatorsQuery};
use crate::logs::{LogHead, LogsQuery};
use crate::members::Reach;
use crate::reload::ReloadResult;
use crate::status::Status;
use crate::{Archive, AuditEvent, Erasure, ExerciseStatus, Subscriptions};

/// Longest idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// Erasures, exercises and the audit log.
pub trait Administration {
    /// Erases a record of this member; returns when the statement is on the disk.
    fn erase(
        &self,
        caller: &Caller,
        id: RecordId,
        reason: String,
    ) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// How far that has come; not found if the record is not erased.
    fn erasure(&self, id: RecordId) -> impl Future<Output = Result<Erasure, ServiceError>> + Send;

    /// The exercises that a reader may know of, the latest first.
    fn exercises(&self, clearance: Tlp) -> impl Future<Output = Result<Vec<ExerciseStatus>, ServiceError>> + Send;

    /// Has an act written to the audit log soon; never waits.
    fn audit(&self, event: AuditEvent);

    /// Waits, for a bounded time, until the acts so far are on the disk.
    fn flush_audit(&self) -> impl Future<Output = ()> + Send;
}

/// A node as its callers see it. Writes return when they are on the disk.
pub trait Service: Subscriptions + Administration + Send + Sync + 'static {
    /// Takes a new alert. [`NewAlert::known`] says what becomes of one whose external id or nonce is known already.
    fn create_alert(
        &self,
        caller: &Caller,
        alert: NewAlert,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Takes a group of an import, committed together where possible; one answer for each alert, in order. Single alerts
    /// overtake groups.
    fn create_alerts(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> impl Future<Output = Vec<Result<Receipt, ServiceError>>> + Send;

    /// Who would be able to read an alert; writes nothing.
    fn preview_alert(
        &self,
        caller: &Caller,
        draft: AlertDraft,
    ) -> impl Future<Output = Result<Preview, ServiceError>> + Send;

    /// Makes an alert anew for other readers and ends the old one, in one batch.
    fn readdress_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        request: ReaddressRequest,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<ReaddressResult, ServiceError>> + Send;

    /// The audiences of the records that a reader may know of.
    fn audiences(&self, clearance: Tlp) -> impl Future<Output = Result<Vec<AudienceStatus>, ServiceError>> + Send;

    /// Changes fields of an alert's core.
    fn update_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: AlertPatch,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Gives this member's answer to an alert.
    fn respond(
        &self,
        caller: &Caller,
        id: RecordId,
        response: ResponseDraft,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Cancels or resolves an alert; the reason, if any, joins its timeline.
    fn close_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        closing: CloseAction,
        reason: Option<String>,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Adds a contact to this member's roster.
    fn create_contact(
        &self,
        caller: &Caller,
        contact: NewContact,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Changes fields of a contact.
    fn update_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: ContactPatch,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Takes a contact off the roster: it has left.
    fn remove_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// The view of an alert; `None` when the record is not held or is no alert.
    fn alert(&self, id: RecordId) -> impl Future<Output = Result<Option<ViewJson>, ServiceError>> + Send;

    /// The view of a contact; `None` when the record is not held or is no contact.
    fn contact(&self, id: RecordId) -> impl Future<Output = Result<Option<ViewJson>, ServiceError>> + Send;

    /// Alerts that match, the newest arrival first.
    fn alerts(&self, query: ListQuery) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Contacts that match, the newest arrival first.
    fn contacts(&self, query: ListQuery) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Contacts of a member; the query's filter names it already. Not found when the charter has no such member.
    fn roster(&self, member: MemberCode, query: ListQuery)
    -> impl Future<Output = Result<Roster, ServiceError>> + Send;

    /// Indicators of an alert, in an order that stays; `None` when it is not held or its label is stricter than the
    /// query's clearance.
    fn indicators(
        &self,
        id: RecordId,
        query: IndicatorsQuery,
    ) -> impl Future<Output = Result<Option<IndicatorPage>, ServiceError>> + Send;

    /// Changes of a record, the oldest arrival first; not found when the record is not held.
    fn history(
        &self,
        id: RecordId,
        query: HistoryQuery,
    ) -> impl Future<Output = Result<Page<HistoryItem>, ServiceError>> + Send;

    /// Takes an alert for somebody, or renews a claim. In conflict when somebody else has it, unavailable while the site's
    /// nodes cannot agree.
    fn claim_alert(
        &self,
        id: RecordId,
        request: ClaimRequest,
    ) -> impl Future<Output = Result<Claim, ServiceError>> + Send;

    /// Ends the claim with this token; not found when it is over.
    fn release_alert(&self, id: RecordId, token: u64) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Who has an alert, as far as this node has heard.
    fn claim_of(&self, id: RecordId) -> Option<Claim>;

    /// Who has which alert, of those that a reader may know of.
    fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert>;

    /// What feeds are made of.
    fn archive(&self) -> Arc<dyn Archive>;

    /// Which members hold all of a record that this node holds, as far as this node knows.
    fn reach(&self, id: RecordId) -> impl Future<Output = Result<Reach, ServiceError>> + Send;

    /// How the node is, as far as the caller may know: records that it may not read are not counted.
    fn status(&self, caller: &Caller) -> impl Future<Output = Result<Status, ServiceError>> + Send;

    /// What is wrong with the node, if anything, and what to do.
    fn diagnosis(&self, caller: &Caller) -> impl Future<Output = Result<Diagnosis, ServiceError>> + Send;

    /// Takes over what was changed in the node's configuration; one with an error changes nothing.
    fn reload(&self, caller: &Caller) -> impl Future<Output = Result<ReloadResult, ServiceError>> + Send;

    /// Writes one moment of the store beside it.
    fn write_snapshot(&self) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// How far this node holds logs, by log.
    fn logs(&self, query: LogsQuery) -> impl Future<Output = Result<Vec<LogHead>, ServiceError>> + Send;

    /// Which node it is.
    fn identity(&self) -> Identity;

    /// The charter in force.
    fn charter(&self) -> impl Future<Output = Result<CharterStatus, ServiceError>> + Send;

    /// How the nodes of the mesh are linked and what they lack.
    fn mesh(&self) -> impl Future<Output = Result<MeshStatus, ServiceError>> + Send;

    /// As [`Service::alerts`], each with what is known of every member under `members`.
    fn board(&self, query: ListQuery) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// What a duty desk has to know; alerts are new since its shift began, or for half a day.
    fn duty(
        &self,
        caller: &Caller,
        since: Option<WallMs>,
    ) -> impl Future<Output = Result<DutyReport, ServiceError>> + Send;

    /// Who wrote the values of an alert that nobody has settled yet.
    fn conflict_writers(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> impl Future<Output = Result<ConflictWriters, ServiceError>> + Send;

    /// Whether the node serves; asked often and without a token.
    fn readiness(&self) -> impl Future<Output = Readiness> + Send;

    /// Cuts links for a drill.
    fn cut_links(&self, caller: &Caller, request: CutRequest) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Ends every cut at once; says how many there were.
    fn heal_links(&self, caller: &Caller) -> impl Future<Output = Result<usize, ServiceError>> + Send;

    /// Writes entries as a file. What can be refused is refused before the first piece.
    fn export_bundle(
        &self,
        caller: &Caller,
        request: BundleRequest,
    ) -> impl Future<Output = Result<BundleDownload, ServiceError>> + Send;

    /// Takes in a file of entries; returns when what was new is on the disk. Progress that nobody takes is dropped.
    fn import_bundle(
        &self,
        caller: &Caller,
        upload: BundleUpload,
        progress: BundleProgressSender,
    ) -> impl Future<Output = Result<BundleImportResult, ServiceError>> + Send;

    /// A signed file that says how far this node holds the logs.
    fn frontier_file(&self, caller: &Caller) -> impl Future<Output = Result<Vec<u8>, ServiceError>> + Send;
}

/// An alert to be created.
#[derive(Clone, Debug)]
pub struct NewAlert {
    /// The checked draft.
    pub draft: AlertDraft,
    /// The record's nonce, derived from the caller's idempotency key; random when `None`. Not used when the
    /// draft has an external id.
    pub nonce: Option<[u8; 16]>,
    /// What becomes of the alert if it is there already.
    pub on_existing: OnExisting,
}

/// What a create does to an alert that is there already.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnExisting {
    /// It stays as it is; the answer is its receipt.
    #[default]
    Keep,
    /// What its source changed since is taken over; what people here changed stays.
    Update,
}

/// The versions of which a record must have one for a change to be made (`If-Match`, RFC 9110 section 13.1.1); any will do
/// when `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IfMatch(pub Option<Vec<String>>);

/// A contact to be created.
#[derive(Clone, Debug)]
pub struct NewContact {
    /// The checked draft.
    pub draft: ContactDraft,
    /// As in [`NewAlert`].
    pub nonce: Option<[u8; 16]>,
}

/// The nonce of the record that a caller creates under an idempotency key; `line` tells apart the lines of one
/// bulk request. The same key names the same record, so a repeated call finds it, even after a restart.
pub(crate) fn idempotent_nonce(caller: &Caller, key: &str, line: u64) -> [u8; 16] {
    let mut hash = Sha256::new();
    hash.update(b"vatra idempotency v1");
    for text in [caller.name(), key] {
        hash.update((text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    }
    hash.update(line.to_le_bytes());
    let full: [u8; 32] = hash.finalize().into();
    let mut nonce = [0; 16];
    nonce.copy_from_slice(&full[..16]);
    nonce
}

/// A write that is on this node's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Receipt {
    /// The record.
    pub id: RecordId,
    /// Its last position here.
    pub position: Position,
    /// The log of the entry.
    pub log: LogId,
    /// The entry's place in its log.
    pub seq: Seq,
    /// Whether the record is new; `false` for changes and for what was there already.
    pub created: bool,
    /// Whether anything was written; `false` for what was so already.
    pub changed: bool,
    /// Fields that stayed as people here wrote them although the alert's source changed them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Members of the audience that cannot open it: they are held back, have left, or have no usable sealing key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_key: Vec<MemberCode>,
}

/// How an alert ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseAction {
    /// It should not have been sent.
    Cancel,
    /// What it warned of is over.
    Resolve,
}

/// A view with what decides who may see it.
#[derive(Clone, Debug)]
pub struct ViewJson {
    /// Summary of the view.
    pub summary: Summary,
    /// The view's canonical bytes.
    pub json: Arc<[u8]>,
    /// What tells this state of the record's core from others: its `ETag`.
    pub version: String,
}

/// Since when changes count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// Those after a position.
    Position(Position),
    /// Those that were stored at a time or later, by this node's clock.
    Time(WallMs),
}

impl Since {
    /// Whether a change counts that was stored in this place, at this time.
    #[must_use]
    pub fn includes(self, position: Position, at: WallMs) -> bool {
        match self {
            Since::Position(since) => position > since,
            Since::Time(since) => at >= since,
        }
    }
}

/// Which records to list.
#[derive(Clone, Debug)]
pub struct ListQuery {
    /// Conditions.
    pub filter: Filter,
    /// Only records whose ids begin so.
    pub id: Option<RecordPrefix>,
    /// Records with a stricter label are left out.
    pub clearance: Tlp,
    /// Only records that changed here since then.
    pub since: Option<Since>,
    /// Only records created here before this position: where the page before ended.
    pub before: Option<Position>,
    /// Items at most, 1 to [`crate::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Alerts of several owners about the same item are one item of the list, with the others under `same_item`.
    pub is_grouped: bool,
    /// The page ends with the item that reaches so many bytes.
    pub bytes_max: usize,
    /// Whether the records of all pages have to be counted.
    pub wants_total: bool,
}

impl ListQuery {
    /// Whether a record is wanted as far as its id and its summary tell.
    #[must_use]
    pub fn matches_summary(&self, record: RecordId, summary: &Summary) -> bool {
        self.id.is_none_or(|id| id.matches(record)) && self.filter.matches_summary(summary)
    }
}

/// Which part of a history to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    /// Only changes after this position.
    pub after: Option<Position>,
    /// Items at most, 1 to [`crate::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// The page ends with the item that reaches so many bytes.
    pub bytes_max: usize,
    /// What the caller may read. Of changes from before the record was open to it, it learns only that there were some.
    pub clearance: Tlp,
}

/// A part of a list.
#[derive(Clone, Debug)]
pub struct Page<T> {
    /// The items.
    pub items: Vec<T>,
    /// Where the next page begins: the position by which the last item is ordered. `None` at the end.
    pub next: Option<Position>,
    /// Items of all pages.
    pub total: u64,
}

/// A member's contacts.
#[derive(Clone, Debug)]
pub struct Roster {
    /// The contacts.
    pub page: Page<ViewJson>,
    /// When this node last heard of any node of the member; `None` if it never did.
    pub heard_at: Option<WallMs>,
}

/// One change of a record.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct HistoryItem {
    /// The change.
    pub change: ChangeId,
    /// Its position here.
    pub position: Position,
    /// When it was made, by its maker's clock.
    pub at: WallMs,
    /// When this node stored it.
    pub received_at: WallMs,
    /// The member of the node that made it.
    pub member: MemberCode,
    /// The node that made it.
    pub node: NodeKey,
    /// The log of its entry.
    pub log: LogId,
    /// The entry's place in its log.
    pub seq: Seq,
    /// `core`, or `response(LT)`.
    pub section: String,
    /// `create` or `edit`.
    pub action: &'static str,
    /// What it says.
    pub ops: Vec<HistoryOp>,
}

impl HistoryItem {
    /// A section's name in a history.
    #[must_use]
    pub fn section_name(section: SectionId) -> String {
        match section {
            SectionId::Core => "core".to_owned(),
            SectionId::Response(member) => format!("response({member})"),
        }
    }
}

/// One op of a change.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum HistoryOp {
    /// A field got a value.
    Set {
        /// The field.
        field: String,
        /// Its value.
        value: serde_json::Value,
    },
    /// A set got an element.
    Add {
        /// The set.
        field: String,
        /// The element's key.
        key: String,
        /// The element.
        value: serde_json::Value,
    },
    /// A set lost an element.
    Remove {
        /// The set.
        field: String,
        /// The element's key.
        key: String,
    },
    /// Written by a newer version.
    Unknown,
}

impl HistoryOp {
    /// Whether it gave a field, or the element of a set that is named `set/key`, this value.
    #[must_use]
    pub fn writes(&self, path: &str, value: &serde_json::Value) -> bool {
        // Views show times as text, changes as milliseconds.
        let is_same = |written: &serde_json::Value| {
            let time_ms = value.as_str().and_then(WallMs::parse).map(|time| time.0);
            written == value || (time_ms.is_some() && written.as_u64() == time_ms)
        };
        match self {
            HistoryOp::Set { field, value: written } => field == path && is_same(written),
            HistoryOp::Add { field, key, value: written } => {
                path.split_once('/') == Some((field, key)) && is_same(written)
            }
            HistoryOp::Remove { field, key } => path.split_once('/') == Some((field, key)) && value.is_null(),
            HistoryOp::Unknown => false,
        }
    }
}

impl From<&Op> for HistoryOp {
    fn from(op: &Op) -> HistoryOp {
        match op {
            Op::Set { field, value } => HistoryOp::Set { field: field.clone(), value: to_json(value) },
            Op::Add { set, key, value } => {
                HistoryOp::Add { field: set.clone(), key: key.clone(), value: to_json(value) }
            }
            Op::Remove { set, key } => HistoryOp::Remove { field: set.clone(), key: key.clone() },
            Op::Unknown { .. } => HistoryOp::Unknown,
        }
    }
}

fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(value) => (*value).into(),
        Value::Int(value) => (*value).into(),
        Value::Text(value) => value.as_str().into(),
    }
}

/// Whether the node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Reads and streams are served.
    pub is_serving: bool,
    /// How far the node is behind the member it is furthest behind, in seconds.
    pub behind_seconds: u64,
}

/// Whom to cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutTarget {
    /// Every other member.
    All,
    /// These members.
    Members(Vec<MemberCode>),
}

/// A drill that cuts links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutRequest {
    /// Whom to cut off.
    pub target: CutTarget,
    /// For how long, at most [`crate::limits::CUT_SECONDS_MAX`].
    pub seconds: u64,
    /// Why; shown in the status.
    pub reason: String,
}
