//! What TAXII and the feeds need of the node: its records by the time of their last change here.

use std::sync::Arc;

use vatra_formats::export::{History, Publication, Publisher, RECORD_PREFIX_BYTES};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{Summary, View};
use vatra_model::{RecordId, RecordKind, WallMs};

use crate::{Problem, Refusal};

/// The records of a node. Methods read the disk, and are called where blocking is allowed.
pub trait Archive: Send + Sync {
    /// Who serves them.
    fn publisher(&self) -> Publisher;

    /// Records that a reader may see or may have seen, in the order of their last changes.
    fn select(&self, selection: &Selection<'_>) -> Vec<Listed>;

    /// A record for a reader. One that it may see no longer is a tombstone: ended, and without any of its contents.
    ///
    /// # Errors
    /// The disk fails. A damaged record is `None`; it is listed anew once it is repaired.
    fn read(&self, listed: &Listed, clearance: Tlp) -> Result<Option<Published>, Refusal>;
}

/// Which records are wanted.
pub struct Selection<'a> {
    /// Alerts or contacts.
    pub kind: RecordKind,
    /// Those of exercises instead of the real ones.
    pub of_exercises: bool,
    /// What the reader may see.
    pub clearance: Tlp,
    /// Any further condition.
    pub fits: &'a dyn Fn(&Listed) -> bool,
    /// The latest change first, instead of last.
    pub newest_first: bool,
    /// Records at most.
    pub limit: usize,
}

/// A record before it is read.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// The record.
    pub record: RecordId,
    /// When it changed last. No two have the same time, and a later change has a later one.
    pub added: WallMs,
    /// Whether anything has happened to it since it came.
    pub is_edited: bool,
    /// What filters see of it.
    pub summary: Summary,
}

impl Listed {
    /// Whether an object with this UUID may be one of the record's.
    pub(crate) fn may_have(&self, uuid: &uuid::Uuid) -> bool {
        self.record.0.starts_with(&uuid.as_bytes()[..RECORD_PREFIX_BYTES])
    }
}

/// A record as it is exported.
pub struct Published {
    /// Its view; that of an alert has all indicators.
    pub view: View,
    /// Its past at this node.
    pub history: History,
}

impl Published {
    pub(crate) fn alert<'a>(&'a self, publisher: &'a Publisher) -> Option<Publication<'a>> {
        Some(Publication { alert: self.view.as_alert()?, history: &self.history, publisher })
    }
}

/// Does work that blocks off the runtime's threads.
pub(crate) async fn blocking<W: Send + Sync + ?Sized + 'static, T: Send + 'static>(
    with: Arc<W>,
    work: impl FnOnce(&W) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    tokio::task::spawn_blocking(move || work(&with))
        .await
        .map_err(|_| Problem::fault("the request met a fault of this program"))?
}
