//! Re-emission of events for entries that were repaired after corruption.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use vatra_model::{Position, RecordId};
use vatra_projection::{expiry, reemit};
use vatra_replica::Now;
use vatra_store::{Commit, IdRow, Snapshot, StreamRow};
use vatra_stream::StoredEvent;

use crate::{CoreError, NodeCore, Output, ReaderUpdate, error_chain};

/// Maximum number of events that one commit re-emits.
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
        let read = || -> Result<Option<(StreamRow, StoredEvent, IdRow)>, CoreError> {
            let row = snapshot
                .stream_row(position)?
                .ok_or(CoreError::Inconsistent("event not found in the store"))?;
            let known = batch.ids.get(&row.record).copied();
            let id = known.map_or_else(|| snapshot.id(row.record), |id| Ok(Some(id)))?;
            let id = id.ok_or(CoreError::Inconsistent(
                "the event's record is missing from the ID index",
            ))?;

            let row = StreamRow {
                position: next,
                received: now.wall,

                ..self.projector.views.origins.unmasked(row)
            };
            let event = self
                .projector
                .views
                .event(snapshot, &row, expiry::watermark(snapshot)?)?;
            let Some(event) = event else { return Ok(None) };

            // A retraction keeps the summary with which the retracted change was emitted.
            let is_retraction = event.event_type.is_retraction();
            let summary = event
                .summary
                .filter(|_| !is_retraction)
                .map_or(row.summary, |summary| summary.to_bytes());
            let row = StreamRow { summary, ..row };
            Ok(Some((row, event, id)))
        };

        // Contain a panic to this one event, so that the others are still re-emitted.
        let result = catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| {
            self.metrics.projector.panics.inc();
            Err(CoreError::Inconsistent("reading the event panicked"))
        });
        match result {
            Ok(Some((row, event, id))) => {
                if !row.is_notice() {
                    batch.ids.insert(row.record, IdRow { latest: next, ..id });
                }

                batch.bytes += event.view.len();
                batch
                    .update
                    .summaries
                    .extend(event.summary.map(|summary| (row.record, next, summary)));
                batch.update.events.push(event);
                batch.commit.stream.push(row);
            }
            // The record is no longer visible.
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(
                    position = position.0,
                    error = error_chain(&error),
                    "failed to read event for re-emission"
                );
                return false;
            }
        }

        true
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
