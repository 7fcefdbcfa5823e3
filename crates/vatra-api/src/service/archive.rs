//! Read access to records in order of last modification, for TAXII and the feeds.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use uuid::Uuid;
use vatra_api_types::{Problem, ServiceError};
use vatra_formats::export::{History, Publication, Publisher, RECORD_PREFIX_BYTES, record_uuid};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{Summary, View};
use vatra_model::{MemberCode, Position, RecordId, RecordKind, WallMs};
use vatra_stream::Filter;

/// Access to the records that TAXII and the feeds export.
pub trait ArchiveService {
    /// Returns the record archive that backs TAXII and the feeds.
    fn archive(&self) -> Arc<dyn Archive>;
}

/// A node's records, ordered by the time of their last change on this node.
///
/// `select`, `event_uuids` and `read` perform blocking disk I/O and must not be called on an async worker thread.
pub trait Archive: Send + Sync {
    /// Returns the identity under which this node publishes records.
    fn publisher(&self) -> Publisher;

    /// Returns the node's current time.
    fn now(&self) -> WallMs;

    /// Returns a number that changes whenever the result of [`Archive::select`] or [`Archive::read`] may have changed.
    fn generation(&self) -> u64;

    /// Returns a number that changes when an origin is quarantined or released, which changes what [`Archive::read`]
    /// returns for the same entry.
    fn quarantine_rules(&self) -> u64;

    /// Lists the records that the client may read, or may previously have read, in order of last change.
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry>;

    /// Returns the date after which to continue for a client that has read up to `cursor`, or `None` if `cursor` is valid.
    ///
    /// A cursor is invalid if it comes from a clock that was ahead. The client then receives some records again.
    fn replace_cursor(&self, cursor: WallMs) -> Option<WallMs>;

    /// Returns whether `entry`, which was listed by [`Dating::LastRevision`], is still the record's latest revision.
    fn is_current(&self, entry: &ArchiveEntry) -> bool;

    /// Returns the UUIDs of the events in the MISP feed for `clearance`.
    ///
    /// # Errors
    /// Returns an error if the disk read fails.
    fn event_uuids(&self, clearance: Tlp) -> Result<Arc<EventUuids>, ServiceError>;

    /// Reads a record for export.
    ///
    /// A record that now exceeds `clearance` is returned as a tombstone: ended and without content. Returns `None` for
    /// a corrupt record, which is listed again once it has been repaired.
    ///
    /// # Errors
    /// Returns an error if the disk read fails.
    fn read(
        &self,
        entry: &ArchiveEntry,
        clearance: Tlp,
    ) -> Result<Option<ExportedRecord>, ServiceError>;
}

/// Query for [`Archive::select`].
pub struct ArchiveQuery<'a> {
    /// Record kind: alerts or contacts.
    pub kind: RecordKind,
    /// Whether to list exercise records instead of operational records.
    pub is_exercise: bool,
    /// TLP clearance of the client.
    pub clearance: Tlp,
    /// A filter that one of the record's revisions must have matched. A consumer that merges would otherwise keep the
    /// last matching revision forever.
    pub filter: Option<&'a Filter>,
    /// The dates at which a record is listed.
    pub dating: Dating,
    /// Additional predicate that entries must satisfy.
    pub predicate: &'a dyn Fn(&ArchiveEntry) -> bool,
    /// Whether to list the most recently changed record first.
    pub newest_first: bool,
    /// Maximum number of entries to return.
    pub limit: usize,
}

/// The dates at which [`Archive::select`] lists a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dating {
    /// Once, at its last change of any kind.
    LastChange,
    /// Once, at its last revision. Responses are not revisions.
    LastRevision,
    /// At each of its revisions.
    EveryRevision,
}

/// The UUIDs of the events in a MISP feed.
///
/// Of the alerts that were imported from one MISP event, the first to arrive keeps its UUID. All other alerts have one
/// that is derived from their ID.
#[derive(Debug, Default)]
pub struct EventUuids {
    sources: HashMap<RecordId, Uuid>,
    holders: HashMap<Uuid, RecordId>,
    importers: HashSet<(Uuid, MemberCode)>,
}

impl EventUuids {
    /// Notes that `owner` imported `record` from the event `source`. Calls must be in order of arrival.
    pub fn claim(&mut self, record: RecordId, owner: MemberCode, source: Uuid) {
        self.sources.insert(record, source);
        self.holders.entry(source).or_insert(record);
        self.importers.insert((source, owner));
    }

    /// Returns the source UUID of `record` if its event keeps it.
    pub(crate) fn kept(&self, record: RecordId) -> Option<Uuid> {
        self.sources
            .get(&record)
            .copied()
            .filter(|source| self.holder(*source) == Some(record))
    }

    pub(crate) fn of(&self, record: RecordId) -> Uuid {
        self.kept(record).unwrap_or_else(|| record_uuid(record))
    }

    /// Returns the alert whose event keeps the source UUID `uuid`.
    pub(crate) fn holder(&self, uuid: Uuid) -> Option<RecordId> {
        self.holders.get(&uuid).copied()
    }

    /// Returns whether `record` is a copy of an event that `member` has imported.
    pub(crate) fn is_imported_by(&self, record: RecordId, member: MemberCode) -> bool {
        self.sources
            .get(&record)
            .is_some_and(|source| self.importers.contains(&(*source, member)))
    }
}

/// Index entry for a record, available without reading the record.
#[derive(Clone, Copy, Debug)]
pub struct ArchiveEntry {
    /// Record id.
    pub record: RecordId,
    /// Time of the change for which the record is listed. Unique, and ordered like the changes.
    pub added: WallMs,
    /// Version timestamp of the record's objects. It increases with every change, even if the clock is set back.
    pub modified: WallMs,
    /// Stream position of the record's latest revision.
    pub revision: Position,
    /// Time of the first revision that matched the query's filter, or 0 if there is no filter.
    pub listed_from: WallMs,
    /// Whether the record has changed since it was first stored.
    pub is_edited: bool,
    /// Fields that filters can match.
    pub summary: Summary,
}

impl ArchiveEntry {
    /// Returns whether an exported object with this UUID could belong to the record, judging by the id prefix.
    pub(crate) fn may_contain(&self, uuid: &Uuid) -> bool {
        self.record
            .0
            .starts_with(&uuid.as_bytes()[..RECORD_PREFIX_BYTES])
    }
}

/// A record loaded for export.
pub struct ExportedRecord {
    /// The record's view. For an alert, it includes all indicators.
    pub view: View,
    /// The record's history on this node.
    pub history: History,
    /// The date at which each revision is listed.
    pub dates: Vec<WallMs>,
}

impl ExportedRecord {
    /// Returns the id and label of the record that was read for `entry`. A tombstone has the label of the record that
    /// it replaces.
    pub(crate) fn id_and_label(&self, entry: &ArchiveEntry) -> (RecordId, Tlp) {
        let label = self
            .view
            .as_alert()
            .map(|alert| alert.tlp)
            .or(self.view.as_contact().map(|contact| contact.tlp));
        (
            entry.record,
            entry.summary.tlp.max(label.unwrap_or(Tlp::Clear)),
        )
    }

    pub(crate) fn alert<'a>(&'a self, publisher: &'a Publisher) -> Option<Publication<'a>> {
        Some(Publication {
            alert: self.view.as_alert()?,
            history: &self.history,
            publisher,
        })
    }
}

/// Runs `work` on the blocking thread pool. A panic becomes a 500 problem.
pub(crate) async fn blocking<W: Send + Sync + ?Sized + 'static, T: Send + 'static>(
    state: Arc<W>,
    work: impl FnOnce(&W) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    tokio::task::spawn_blocking(move || work(&state))
        .await
        .map_err(|_| Problem::fault("internal error while handling the request"))?
}
