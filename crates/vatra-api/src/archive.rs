//! What TAXII and the feeds need of the node: its records by the time of their last change here.

use std::sync::Arc;

use vatra_formats::export::{History, Publication, Publisher, RECORD_PREFIX_BYTES};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{Summary, View};
use vatra_model::{RecordId, RecordKind, WallMs};

use crate::{Problem, ServiceError};

/// The records of a node. Methods read the disk, and are called where blocking is allowed.
pub trait Archive: Send + Sync {
    /// Who serves them.
    fn publisher(&self) -> Publisher;

    /// Records that a reader may see or may have seen, in the order of their last changes.
    fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry>;

    /// A record for a reader. One that it may see no longer is a tombstone: ended, and without any of its contents.
    ///
    /// # Errors
    /// The disk fails. A damaged record is `None`; it is listed anew once it is repaired.
    fn read(&self, entry: &ArchiveEntry, clearance: Tlp) -> Result<Option<ExportedRecord>, ServiceError>;
}

/// Which records are wanted.
pub struct ArchiveQuery<'a> {
    /// Alerts or contacts.
    pub kind: RecordKind,
    /// Those of exercises instead of the real ones.
    pub is_exercise: bool,
    /// What the reader may see.
    pub clearance: Tlp,
    /// Any further condition.
    pub predicate: &'a dyn Fn(&ArchiveEntry) -> bool,
    /// The latest change first, instead of last.
    pub newest_first: bool,
    /// Records at most.
    pub limit: usize,
}

/// A record before it is read.
#[derive(Clone, Copy, Debug)]
pub struct ArchiveEntry {
    /// The record.
    pub record: RecordId,
    /// When it changed last. No two have the same time, and a later change has a later one.
    pub added: WallMs,
    /// Whether anything has happened to it since it came.
    pub is_edited: bool,
    /// What filters see of it.
    pub summary: Summary,
}

impl ArchiveEntry {
    /// Whether an object with this UUID may be one of the record's.
    pub(crate) fn may_contain(&self, uuid: &uuid::Uuid) -> bool {
        self.record.0.starts_with(&uuid.as_bytes()[..RECORD_PREFIX_BYTES])
    }
}

/// A record as it is exported.
pub struct ExportedRecord {
    /// Its view; that of an alert has all indicators.
    pub view: View,
    /// Its past at this node.
    pub history: History,
}

impl ExportedRecord {
    pub(crate) fn alert<'a>(&'a self, publisher: &'a Publisher) -> Option<Publication<'a>> {
        Some(Publication { alert: self.view.as_alert()?, history: &self.history, publisher })
    }
}

/// Does work that blocks off the runtime's threads.
pub(crate) async fn blocking<W: Send + Sync + ?Sized + 'static, T: Send + 'static>(
    state: Arc<W>,
    work: impl FnOnce(&W) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    tokio::task::spawn_blocking(move || work(&state))
        .await
        .map_err(|_| Problem::fault("internal error while handling the request"))?
}
