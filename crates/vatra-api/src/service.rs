//! The [`Service`] trait and its argument types: the only interface between the API and the node.

use std::future::Future;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest, Sha256};
use vatra_model::change::Source;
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
use crate::{Administration, Archive, Auditing, Subscriptions};

/// Maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The operations that a node provides to the API. Writes return once they are durable.
pub trait Service: Subscriptions + Administration + Auditing + Send + Sync + 'static {
    /// Creates an alert. [`NewAlert::on_existing`] applies if its external id or nonce already exists.
    fn create_alert(
        &self,
        caller: &Caller,
        alert: NewAlert,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Creates a batch of alerts, in one commit where possible. Returns one result per alert, in order. Single alerts
    /// take priority over batches.
    fn create_alerts(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> impl Future<Output = Vec<Result<Receipt, ServiceError>>> + Send;

    /// Returns the members that would be able to read `draft`, without writing anything.
    fn preview_alert(
        &self,
        caller: &Caller,
        draft: AlertDraft,
    ) -> impl Future<Output = Result<Preview, ServiceError>> + Send;

    /// Creates a copy of an alert for a new audience and closes the original, in one batch.
    fn readdress_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        request: ReaddressRequest,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<ReaddressResult, ServiceError>> + Send;

    /// Lists the audiences of the records visible at `clearance`.
    fn audiences(&self, clearance: Tlp) -> impl Future<Output = Result<Vec<AudienceStatus>, ServiceError>> + Send;

    /// Updates fields of an alert's core section.
    fn update_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: AlertPatch,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Sets this member's response to an alert.
    fn respond(
        &self,
        caller: &Caller,
        id: RecordId,
        response: ResponseDraft,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Cancels or resolves an alert, appending `reason` to its timeline.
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

    /// Updates fields of a contact.
    fn update_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: ContactPatch,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Removes a contact from the roster by setting its status to `left`.
    fn remove_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        if_match: IfMatch,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Returns the view of an alert, or `None` if the record is not stored or is not an alert.
    fn alert(&self, id: RecordId) -> impl Future<Output = Result<Option<ViewJson>, ServiceError>> + Send;

    /// Returns the view of a contact, or `None` if the record is not stored or is not a contact.
    fn contact(&self, id: RecordId) -> impl Future<Output = Result<Option<ViewJson>, ServiceError>> + Send;

    /// Lists matching alerts, most recently received first.
    fn alerts(&self, query: ListQuery) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Lists matching contacts, most recently received first.
    fn contacts(&self, query: ListQuery) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Lists a member's contacts. `query` already filters by owner. Returns `NotFound` for an unknown member.
    fn roster(&self, member: MemberCode, query: ListQuery)
    -> impl Future<Output = Result<Roster, ServiceError>> + Send;

    /// Lists an alert's indicators in a stable order. Returns `None` if the alert is not stored or exceeds the query's
    /// clearance.
    fn indicators(
        &self,
        id: RecordId,
        query: IndicatorsQuery,
    ) -> impl Future<Output = Result<Option<IndicatorPage>, ServiceError>> + Send;

    /// Lists a record's changes in order of arrival. Returns `NotFound` if the record is not stored.
    fn history(
        &self,
        id: RecordId,
        query: HistoryQuery,
    ) -> impl Future<Output = Result<Page<HistoryItem>, ServiceError>> + Send;

    /// Claims an alert or renews a claim. Returns `Conflict` if another claimant has it, and `Unavailable` if the site
    /// has no quorum.
    fn claim_alert(
        &self,
        id: RecordId,
        request: ClaimRequest,
    ) -> impl Future<Output = Result<Claim, ServiceError>> + Send;

    /// Releases the claim with this fencing token. Returns `NotFound` if that claim has ended.
    fn release_alert(&self, id: RecordId, token: u64) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Returns the current claim on an alert, as known to this node.
    fn claim_of(&self, id: RecordId) -> Option<Claim>;

    /// Lists the claims on alerts visible at `clearance`.
    fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert>;

    /// Returns the record archive that backs TAXII and the feeds.
    fn archive(&self) -> Arc<dyn Archive>;

    /// Returns the delivery state of a record at each member, as known to this node.
    fn reach(&self, id: RecordId) -> impl Future<Output = Result<Reach, ServiceError>> + Send;

    /// Returns the node status. Counts exclude records above the client's clearance.
    fn status(&self, caller: &Caller) -> impl Future<Output = Result<Status, ServiceError>> + Send;

    /// Runs the health checks.
    fn diagnosis(&self, caller: &Caller) -> impl Future<Output = Result<Diagnosis, ServiceError>> + Send;

    /// Reloads the node's configuration. An invalid configuration changes nothing.
    fn reload(&self, caller: &Caller) -> impl Future<Output = Result<ReloadResult, ServiceError>> + Send;

    /// Writes a point-in-time snapshot next to the store.
    fn write_snapshot(&self) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Lists the heads of the stored logs, sorted by log id.
    fn logs(&self, query: LogsQuery) -> impl Future<Output = Result<Vec<LogHead>, ServiceError>> + Send;

    /// Returns the node's name and member.
    fn identity(&self) -> Identity;

    /// Returns the current charter.
    fn charter(&self) -> impl Future<Output = Result<CharterStatus, ServiceError>> + Send;

    /// Returns the mesh topology and the number of entries that each node is missing.
    fn mesh(&self) -> impl Future<Output = Result<MeshStatus, ServiceError>> + Send;

    /// Lists alerts like [`Service::alerts`], adding each member's progress under `members`.
    fn board(&self, query: ListQuery) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Builds the shift report. Alerts count as new from `since`, which defaults to 12 hours ago.
    fn duty(
        &self,
        caller: &Caller,
        since: Option<WallMs>,
    ) -> impl Future<Output = Result<DutyReport, ServiceError>> + Send;

    /// Returns the authors of an alert's conflicting values.
    fn conflict_writers(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> impl Future<Output = Result<ConflictWriters, ServiceError>> + Send;

    /// Returns the node's readiness. Called frequently, for unauthenticated probes.
    fn readiness(&self) -> impl Future<Output = Readiness> + Send;

    /// Cuts links for a partition drill.
    fn cut_links(&self, caller: &Caller, request: CutRequest) -> impl Future<Output = Result<(), ServiceError>> + Send;

    /// Ends all link cuts and returns how many there were.
    fn heal_links(&self, caller: &Caller) -> impl Future<Output = Result<usize, ServiceError>> + Send;

    /// Starts exporting a bundle. An invalid request is rejected before the first chunk.
    fn export_bundle(
        &self,
        caller: &Caller,
        request: BundleRequest,
    ) -> impl Future<Output = Result<BundleDownload, ServiceError>> + Send;

    /// Imports a bundle. Returns once the new entries are durable. Unread progress updates are dropped.
    fn import_bundle(
        &self,
        caller: &Caller,
        upload: BundleUpload,
        progress: BundleProgressSender,
    ) -> impl Future<Output = Result<BundleImportResult, ServiceError>> + Send;

    /// Returns a signed file with this node's frontier (its version vector).
    fn frontier_file(&self, caller: &Caller) -> impl Future<Output = Result<Vec<u8>, ServiceError>> + Send;
}

/// Request to create an alert.
#[derive(Clone, Debug)]
pub struct NewAlert {
    /// The validated draft.
    pub draft: AlertDraft,
    /// Record nonce, derived from the client's idempotency key. Random if `None`. Ignored if the draft has an external
    /// id.
    pub nonce: Option<[u8; 16]>,
    /// Action to take if the alert already exists.
    pub on_existing: OnExisting,
}

/// Action to take when an alert to be created already exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnExisting {
    /// Leaves the alert unchanged and returns its receipt.
    #[default]
    Keep,
    /// Applies the changes made at the alert's source, preserving local edits.
    Update,
    /// Like `Keep`, but also creates an imported alert that has ended and has been pruned.
    Republish,
}

/// Precondition for an update (`If-Match`, RFC 9110, section 13.1.1): the record must have one of these versions.
/// `None` accepts any version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IfMatch(pub Option<Vec<String>>);

/// Request to create a contact.
#[derive(Clone, Debug)]
pub struct NewContact {
    /// The validated draft.
    pub draft: ContactDraft,
    /// Record nonce. See [`NewAlert::nonce`].
    pub nonce: Option<[u8; 16]>,
}

/// Derives a record nonce from the token name, the idempotency key and the bulk line number (0 outside bulk). The same
/// inputs give the same record id, so a retry finds the record even after a restart.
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

/// Confirmation that a write is durable on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Receipt {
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
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Audience members that cannot decrypt the record, because they are on hold in `[sealing]`, have left or have no
    /// usable sealing key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_key: Vec<MemberCode>,
    /// Percentage of the record's size or history limit that this member has used. Present from 80.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_used_percent: Option<u8>,
}

/// The way in which an alert is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseAction {
    /// The alert should not have been sent.
    Cancel,
    /// The threat or incident has ended.
    Resolve,
}

/// A serialised record view with the metadata needed for access control.
#[derive(Clone, Debug)]
pub struct ViewJson {
    /// Record id.
    pub id: RecordId,
    /// Ids and labels of the other alerts that `json` lists under `same_item`.
    pub same_item: Vec<(RecordId, Tlp)>,
    /// Summary of the view, including its TLP label.
    pub summary: Summary,
    /// Canonical JSON of the view.
    pub json: Arc<[u8]>,
    /// Version of the record's core section, used as its `ETag`.
    pub version: String,
}

/// Lower bound on the changes that a query includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// Changes after this position.
    Position(Position),
    /// Changes stored at or after this time, by this node's clock.
    Time(WallMs),
}

impl Since {
    /// Returns whether a change stored at this position and time is within the bound.
    #[must_use]
    pub fn includes(self, position: Position, at: WallMs) -> bool {
        match self {
            Since::Position(since) => position > since,
            Since::Time(since) => at >= since,
        }
    }
}

/// Query for a list of records.
#[derive(Clone, Debug)]
pub struct ListQuery {
    /// Filter conditions.
    pub filter: Filter,
    /// Required prefix of the record id.
    pub id: Option<RecordPrefix>,
    /// TLP clearance of the client. Records with a more restrictive label are omitted.
    pub clearance: Tlp,
    /// Restricts the list to records that changed on this node since this bound.
    pub since: Option<Since>,
    /// Page cursor: restricts the list to records first stored before this position.
    pub before: Option<Position>,
    /// Maximum number of items, from 1 to [`crate::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Whether to group one owner's alerts about the same item, listing the others under `same_item`.
    pub is_grouped: bool,
    /// Size limit in bytes. The item that reaches it is the last of the page.
    pub bytes_max: usize,
    /// Whether [`Page::total`] must be computed.
    pub wants_total: bool,
}

impl ListQuery {
    /// Returns whether a record matches the query, judging only by its id and summary.
    #[must_use]
    pub fn matches_summary(&self, record: RecordId, summary: &Summary) -> bool {
        self.id.is_none_or(|id| id.matches(record)) && self.filter.matches_summary(summary)
    }
}

/// Query for a page of a record's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    /// Position after which the page starts.
    pub after: Option<Position>,
    /// Maximum number of items, from 1 to [`crate::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Size limit in bytes. The item that reaches it is the last of the page.
    pub bytes_max: usize,
    /// TLP clearance of the client. A record with a stricter label is treated as nonexistent.
    pub clearance: Tlp,
}

/// One page of a list.
#[derive(Clone, Debug)]
pub struct Page<T> {
    /// Items of this page.
    pub items: Vec<T>,
    /// Sort position of the last item, from which the next page continues. `None` on the last page.
    pub next: Option<Position>,
    /// Total number of items across all pages.
    pub total: u64,
}

/// One page of a member's contacts.
#[derive(Clone, Debug)]
pub struct Roster {
    /// Contacts of this page.
    pub page: Page<ViewJson>,
    /// Time at which any node of the member was last seen. `None` if never.
    pub heard_at: Option<WallMs>,
}

/// One change in a record's history.
#[derive(Clone, Debug, Serialize, JsonSchema)]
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
    pub source: Source,
    /// Log that contains the entry.
    pub log: LogId,
    /// Sequence number of the entry.
    pub seq: Seq,
    /// Section of the record: `core`, or a member's response such as `response(LT)`.
    pub section: String,
    /// Kind of change: `create` or `edit`.
    pub action: &'static str,
    /// Operations in the change.
    pub ops: Vec<HistoryOp>,
}

impl HistoryItem {
    /// Formats a section id for [`HistoryItem::section`].
    #[must_use]
    pub fn section_name(section: SectionId) -> String {
        match section {
            SectionId::Core => "core".to_owned(),
            SectionId::Response(member) => format!("response({member})"),
        }
    }
}

/// One operation in a change.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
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

/// Readiness of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node is serving reads and streams.
    pub is_serving: bool,
    /// Largest replication lag behind any member, in seconds.
    pub behind_seconds: u64,
}

/// Members affected by a link cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutTarget {
    /// All other members.
    All,
    /// The listed members.
    Members(Vec<MemberCode>),
}

/// Request to cut links for a partition drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutRequest {
    /// Members to disconnect from.
    pub target: CutTarget,
    /// Duration in seconds, at most [`crate::limits::CUT_SECONDS_MAX`].
    pub seconds: u64,
    /// Reason, displayed in the node status.
    pub reason: String,
}
