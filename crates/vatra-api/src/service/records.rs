//! Operations on alerts and contacts, and their arguments.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use vatra_api_types::{
    ConflictWriters, HistoryItem, IfMatch, IndicatorCursor, IndicatorPage, LookupResult, Preview,
    Reach, ReaddressRequest, ReaddressResult, Receipt, ServiceError, Since,
};
use vatra_model::draft::{AlertDraft, AlertPatch, ContactDraft, ContactPatch, ResponseDraft};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::Summary;
use vatra_model::{MemberCode, Position, RecordId, RecordPrefix, WallMs};
use vatra_stream::Filter;

use crate::service::Caller;

/// Operations on alerts.
pub trait AlertService {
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
        if_match: IfMatch,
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

    /// Returns the view of an alert, or `None` if the record is not stored or is not an alert.
    fn alert(
        &self,
        id: RecordId,
    ) -> impl Future<Output = Result<Option<ViewJson>, ServiceError>> + Send;

    /// Lists matching alerts, most recently received first.
    fn alerts(
        &self,
        query: ListQuery,
    ) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Lists an alert's indicators in a stable order. Returns `None` if the alert is not stored or exceeds the query's
    /// clearance.
    fn indicators(
        &self,
        id: RecordId,
        query: IndicatorsQuery,
    ) -> impl Future<Output = Result<Option<IndicatorPage>, ServiceError>> + Send;

    /// Finds the alerts that have indicators related to the query's values.
    fn look_up(
        &self,
        query: LookupQuery,
    ) -> impl Future<Output = Result<LookupResult, ServiceError>> + Send;

    /// Lists a record's changes in order of arrival. Returns `NotFound` if the record is not stored.
    fn history(
        &self,
        id: RecordId,
        query: HistoryQuery,
    ) -> impl Future<Output = Result<Page<HistoryItem>, ServiceError>> + Send;

    /// Returns the delivery state of a record at each member, as known to this node.
    fn reach(&self, id: RecordId) -> impl Future<Output = Result<Reach, ServiceError>> + Send;

    /// Returns the authors of an alert's conflicting values.
    fn conflict_writers(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> impl Future<Output = Result<ConflictWriters, ServiceError>> + Send;
}

/// Operations on contacts.
pub trait ContactService {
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

    /// Returns the view of a contact, or `None` if the record is not stored or is not a contact.
    fn contact(
        &self,
        id: RecordId,
    ) -> impl Future<Output = Result<Option<ViewJson>, ServiceError>> + Send;

    /// Lists matching contacts, most recently received first.
    fn contacts(
        &self,
        query: ListQuery,
    ) -> impl Future<Output = Result<Page<ViewJson>, ServiceError>> + Send;

    /// Lists a member's contacts. `query` already filters by owner. Returns `NotFound` for an unknown member.
    fn roster(
        &self,
        member: MemberCode,
        query: ListQuery,
    ) -> impl Future<Output = Result<Roster, ServiceError>> + Send;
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

/// Query for a list of records.
#[derive(Clone, Debug)]
pub struct ListQuery {
    /// Filter conditions.
    pub filter: Filter,
    /// Required prefix of the record id.
    pub id: Option<RecordPrefix>,
    /// A value to which one of an alert's indicators must be related.
    pub indicator: Option<String>,
    /// TLP clearance of the client. Records with a more restrictive label are omitted.
    pub clearance: Tlp,
    /// Restricts the list to records that changed on this node since this bound.
    pub since: Option<Since>,
    /// Page cursor: restricts the list to records first stored before this position.
    pub before: Option<Position>,
    /// Maximum number of items, from 1 to [`vatra_api_types::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Whether to group one owner's alerts about the same item, listing the others under `same_item`.
    pub is_grouped: bool,
    /// Whether to order by class and severity before recency. Cursors are then valid only for this order.
    pub is_by_urgency: bool,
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
    /// Maximum number of items, from 1 to [`vatra_api_types::limits::PAGE_ITEMS_MAX`].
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
    /// Whether the list is the result of a search, and the index was behind the store.
    pub is_index_behind: bool,
}

impl<T> Page<T> {
    /// Creates a page that does not come from the search index.
    #[must_use]
    pub fn new(items: Vec<T>, next: Option<Position>, total: u64) -> Page<T> {
        Page {
            items,
            next,
            total,
            is_index_behind: false,
        }
    }

    /// Converts each item.
    #[must_use]
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        let Page {
            items,
            next,
            total,
            is_index_behind,
        } = self;
        Page {
            items: items.into_iter().map(convert).collect(),
            next,
            total,
            is_index_behind,
        }
    }
}

/// Query for the alerts that list indicator values.
#[derive(Clone, Debug)]
pub struct LookupQuery {
    /// The values, which may be defanged.
    pub values: Vec<String>,
    /// Conditions on the alerts. None of them needs the view.
    pub filter: Filter,
    /// TLP clearance of the client. Alerts with a more restrictive label are omitted.
    pub clearance: Tlp,
}

/// One page of a member's contacts.
#[derive(Clone, Debug)]
pub struct Roster {
    /// Contacts of this page.
    pub page: Page<ViewJson>,
    /// Time at which any node of the member was last seen. `None` if never.
    pub heard_at: Option<WallMs>,
}

/// Query for a page of an alert's indicators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndicatorsQuery {
    /// Position after which the page starts. `None` for the first page.
    pub after: Option<IndicatorCursor>,
    /// Maximum number of items, from 1 to [`vatra_api_types::limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// TLP clearance of the client. An alert with a more restrictive label is treated as not found.
    pub clearance: Tlp,
}
