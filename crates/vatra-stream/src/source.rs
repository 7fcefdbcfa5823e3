//! What this crate needs of the node: the durable events of its store, in order.

use std::collections::BTreeMap;

use tokio::sync::watch;
use vatra_model::view::{ItemTag, Summary};
use vatra_model::{LogId, Position, RecordId};
use vatra_store::ReadError;

use crate::cursor::StoreId;
use crate::event::{NodeChangeCounts, StoredEvent};

/// A stretch of the stream.
#[derive(Clone, Debug)]
pub struct EventBatch {
    /// The events, by ascending position. Positions of changes that are no event (control statements, records
    /// of kinds that are not shown) are left out.
    pub events: Vec<StoredEvent>,
    /// Every event up to here is in the batch or before it. At the end of the store it is the last position,
    /// otherwise greater than what was asked for.
    pub end: Position,
}

impl EventBatch {
    /// Whether the batch goes on from a position, in order.
    #[must_use]
    pub fn follows(&self, at: Position) -> bool {
        let mut last = at;
        let in_order = self.events.iter().all(|event| {
            let is_next = event.position > last;
            last = event.position;
            is_next
        });
        in_order && last <= self.end && self.end > at
    }
}

/// The durable events of a store. Methods may read the disk and are called where blocking is allowed, except
/// for short stretches at the end of the stream.
pub trait EventSource: Send + Sync + 'static {
    /// The store whose positions these are.
    fn store_id(&self) -> StoreId;

    /// Whether a record is shown no longer: erased, pruned, or taken back as a whole. Does not read the disk.
    fn is_removed(&self, _record: RecordId) -> bool {
        false
    }

    /// The position before the oldest event still held; 0 while nothing was pruned. A cursor before it is
    /// answered with a `reset`.
    fn pruned_to(&self) -> Position;

    /// Events after a position; it looks at `limit` positions at most. Each view is the record's current one or
    /// any that is not older than the event's change.
    ///
    /// # Errors
    /// The store could not be read; subscribers behind it are ended and come back with their cursors.
    fn events_after(&self, after: Position, limit: usize) -> Result<EventBatch, ReadError>;

    /// Alerts in force about an item, the gravest first, each as an event at this position. None where no items are known.
    ///
    /// # Errors
    /// The store could not be read.
    fn active_alerts(&self, _item: ItemTag, _at: Position) -> Result<Vec<StoredEvent>, ReadError> {
        Ok(Vec::new())
    }

    /// The events with which flash alerts that are in force, and wanted, were created after a position; `limit` at most, in order.
    ///
    /// # Errors
    /// The store could not be read.
    fn new_flash_alerts(
        &self,
        _after: Position,
        _limit: usize,
        _is_wanted: &dyn Fn(Position, &Summary) -> bool,
    ) -> Result<Vec<StoredEvent>, ReadError> {
        Ok(Vec::new())
    }

    /// The latest event of a record.
    ///
    /// # Errors
    /// The store could not be read.
    fn latest(&self, _record: RecordId) -> Result<Option<StoredEvent>, ReadError> {
        Ok(None)
    }

    /// Where in the stream up to a position the events are that somebody has not heard who has so many entries of each log:
    /// first and last position of each stretch, in order. All of it where that cannot be told.
    ///
    /// # Errors
    /// The store could not be read.
    fn undelivered_ranges(
        &self,
        _heights: &BTreeMap<LogId, u64>,
        to: Position,
    ) -> Result<Vec<(Position, Position)>, ReadError> {
        Ok(vec![(Position(self.pruned_to().0 + 1), to)])
    }

    /// What was read up to this position may read otherwise since, as changes have lost their effect: events up to here
    /// that are kept in memory are read anew. 0 if there is none.
    fn stale_to(&self) -> Position {
        Position(0)
    }

    /// The store's last position when events were last read from it. Those events carried views as of that position, so
    /// events below it that are kept in memory may have older ones. 0 if none were read.
    fn views_ahead_to(&self) -> Position {
        Position(0)
    }

    /// What changes about the node beside its records. `None` where nobody tells.
    fn node_changes(&self) -> Option<watch::Receiver<NodeChangeCounts>> {
        None
    }

    /// The last durable position, as it grows. Sent only after the commit is on the disk.
    fn durable(&self) -> watch::Receiver<Position>;
}
