//! Re-emission of events for entries that were repaired after corruption.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use vatra_projection::{expiry, reemit};
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_replica::Now;
use vatra_store::{Commit, IdRow, Snapshot, StreamRow};
use vatra_stream::StoredEvent;

use crate::{CoreError, NodeCore, Output, ReaderUpdate, error_chain};

/// Number of events at which a batch is full.
const EVENTS_MAX: usize = 16;
/// Total size of views at which a batch is full.
const BYTES_MAX: usize = 4 << 20;

/// Events that are re-emitted in one commit.
#[derive(Default)]
struct ReemitBatch {
    commit: Commit,
    update: ReaderUpdate,
    ids: BTreeMap<RecordId, IdRow>,
    bytes: usize,
}

impl ReemitBatch {
    fn is_full(&self) -> bool {
        self.commit.stream.len() >= EVENTS_MAX || self.bytes >= BYTES_MAX
    }

    fn push(&mut self, Emission { row, event }: Emission) {
        if let Some(summary) = event.summary {
            self.update
                .summaries
                .push((row.record, row.position, summary));
        }

        self.bytes += event.view.len();
        self.update.events.push(event);
        self.commit.stream.push(row);
    }
}

/// An event and the row that stores it.
struct Emission {
    row: StreamRow,
    event: StoredEvent,
}

/// What subscribers receive for one repaired change.
struct Reemission {
    id: IdRow,
    change: Emission,
    /// The notice of an ending that they may have missed.
    ending: Option<Emission>,
}

impl NodeCore {
    /// Re-emits the next batch of pending events.
    ///
    /// An event that is still unreadable stays pending until another entry is repaired.
    pub(crate) fn reemit_events(&mut self, now: Now) -> Result<(), CoreError> {
        let Some(after) = self.backlog.reemit_cursor else {
            return Ok(());
        };

        let snapshot = self.projector.views.reader.snapshot()?;
        let (due, mut has_more) = reemit::due(&snapshot, after, EVENTS_MAX)?;
        let mut batch = ReemitBatch::default();
        let mut last = after;
        for position in due {
            if batch.is_full() {
                has_more = true;
                break;
            }
            if self.reemit_event(now, &snapshot, position, &mut batch) {
                batch.commit.index.push((reemit::key(position), None));
            }
            last = position;
        }

        self.commit_reemit_batch(batch)?;

        // Advance the cursor only after the commit, so that a failed commit retries the same batch.
        self.backlog.reemit_cursor = has_more.then_some(last);
        Ok(())
    }

    /// Adds the event at `position` to `batch` under a new position. Returns `false` if the event is unreadable.
    fn reemit_event(
        &self,
        now: Now,
        snapshot: &Snapshot,
        position: Position,
        batch: &mut ReemitBatch,
    ) -> bool {
        let next = Position(self.disk.next_position().0 + batch.commit.stream.len() as u64);
        let read = || self.read_again(snapshot, position, next, now.wall);

        // Contain a panic to this one event, so that the others are still re-emitted.
        let result = catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| {
            self.metrics.projector.panics.inc();
            Err(CoreError::Inconsistent("reading the event panicked"))
        });
        let reemission = match result {
            Ok(Some(reemission)) => reemission,
            // The record is no longer visible.
            Ok(None) => return true,
            Err(error) => {
                tracing::debug!(
                    position = position.0,
                    error = error_chain(&error),
                    "failed to read event for re-emission"
                );
                return false;
            }
        };

        let Reemission { id, change, ending } = reemission;
        let record = change.row.record;
        let is_first = batch
            .ids
            .insert(record, IdRow { latest: next, ..id })
            .is_none();

        batch.push(change);
        if is_first && let Some(ending) = ending {
            batch.push(ending);
        }
        true
    }

    /// Reads the event at `position` as if it were emitted at the position `next` and the time `now`.
    fn read_again(
        &self,
        snapshot: &Snapshot,
        position: Position,
        next: Position,
        now: WallMs,
    ) -> Result<Option<Reemission>, CoreError> {
        let views = &self.projector.views;
        let watermark = expiry::watermark(snapshot)?;
        let original = snapshot
            .stream_row(position)?
            .ok_or(CoreError::Inconsistent("event not found in the store"))?;
        let original = views.origins.unmasked(original);
        let id = snapshot
            .id(original.record)?
            .ok_or(CoreError::Inconsistent(
                "the event's record is missing from the ID index",
            ))?;

        let mut row = StreamRow {
            position: next,
            received: now,
            ..original
        };
        let Some(event) = views.event(snapshot, &row, watermark)? else {
            return Ok(None);
        };

        let mut ending = None;
        // A retraction keeps the summary with which the retracted change was emitted.
        if let Some(current) = event.summary
            && !event.event_type.is_retraction()
        {
            row.summary = current.to_bytes();

            let latest = snapshot.stream_row(id.latest)?.unwrap_or(original);
            let latest = views.origins.unmasked(latest);
            if let Some(row) = reemit::ending_notice(&original, &latest, &row) {
                let notice = views.event(snapshot, &row, watermark)?;
                ending = notice.map(|event| Emission { row, event });
            }
        }

        let change = Emission { row, event };
        Ok(Some(Reemission { id, change, ending }))
    }

    fn commit_reemit_batch(&mut self, mut batch: ReemitBatch) -> Result<(), CoreError> {
        if batch.commit.index.is_empty() {
            return Ok(());
        }

        batch.commit.ids.extend(batch.ids);
        self.projector.views.origins.mask(&mut batch.commit);
        self.commit_rows(&batch.commit)?;

        let events = batch.update.events.len();
        if events > 0 {
            tracing::debug!(events, "re-emitted events");
        }

        self.metrics.reemitted.inc_by(events as u64);
        self.outputs.push(Output::Readers(ReaderUpdate {
            state: self.projector.state,
            ..batch.update
        }));
        Ok(())
    }
}
