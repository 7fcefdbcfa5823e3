//! Telling the events of entries again that were put back after damage.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::anyhow;
use vatra_model::{Position, RecordId};
use vatra_projection::{expiry, reemit};
use vatra_replica::Now;
use vatra_store::{Commit, IdRow, Snapshot, StreamRow};
use vatra_stream::StoredEvent;

use super::{NodeCore, Output, ReaderNews};

/// Events that are told in one go.
const EVENTS_MAX: usize = 16;
/// Bytes of views after which no further one is told in it.
const BYTES_MAX: usize = 4 << 20;

/// Events that are told again in one commit.
#[derive(Default)]
struct Retold {
    commit: Commit,
    news: ReaderNews,
    ids: BTreeMap<RecordId, IdRow>,
    bytes: usize,
}

impl NodeCore {
    /// Tells the next events again that are due. What cannot be read yet stays due until another entry is put back.
    pub(super) fn tell_events_again(&mut self, now: Now) -> anyhow::Result<()> {
        let Some(after) = self.backlog.retold_to else { return Ok(()) };
        let snapshot = self.projector.views.reader.snapshot()?;
        let (due, mut has_more) = reemit::due(&snapshot, after, EVENTS_MAX)?;
        let (mut retold, mut last) = (Retold::default(), after);
        for position in due {
            if retold.bytes >= BYTES_MAX {
                has_more = true;
                break;
            }
            self.tell_again(now, &snapshot, position, &mut retold);
            last = position;
        }
        self.commit_retold(retold)?;
        self.backlog.retold_to = has_more.then_some(last);
        Ok(())
    }

    /// Tells one event again if it can be read, and takes its row away.
    fn tell_again(&self, now: Now, snapshot: &Snapshot, position: Position, retold: &mut Retold) {
        let next = Position(self.disk.next_position().0 + retold.commit.stream.len() as u64);
        let read = || -> anyhow::Result<Option<(StreamRow, StoredEvent, IdRow)>> {
            let row = snapshot.stream_row(position)?.ok_or_else(|| anyhow!("its stream row is gone"))?;
            let known = retold.ids.get(&row.record).copied();
            let id = known.map_or_else(|| snapshot.id(row.record), |id| Ok(Some(id)))?;
            let id = id.ok_or_else(|| anyhow!("its record's id row is gone"))?;
            let row = StreamRow { position: next, received: now.wall, ..self.projector.views.origins.unmasked(row) };
            let event = self.projector.views.event(snapshot, &row, expiry::told_to(snapshot)?)?;
            let Some(event) = event else { return Ok(None) };
            // One that takes a change back keeps what that was told with.
            let is_retraction = event.event_type.is_retraction();
            let summary = event.summary.filter(|_| !is_retraction).map_or(row.summary, |summary| summary.to_bytes());
            let row = StreamRow { summary, ..row };
            Ok(Some((row, event, id)))
        };
        // What made a panic is an event of its own; the others are told all the same.
        let found = catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| {
            self.metrics.projector.panics.inc();
            Err(anyhow!("reading it makes this program panic"))
        });
        match found {
            Ok(Some((row, event, id))) => {
                if !row.is_notice() {
                    retold.ids.insert(row.record, IdRow { latest: next, ..id });
                }
                retold.bytes += event.view.len();
                retold.news.noted.extend(event.summary.map(|summary| (row.record, next, summary)));
                retold.news.events.push(event);
                retold.commit.stream.push(row);
            }
            // Its record is not shown any more.
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(position = position.0, error = format!("{error:#}"), "an event cannot be read yet");
                return;
            }
        }
        retold.commit.index.push((reemit::key(position), None));
    }

    fn commit_retold(&mut self, mut retold: Retold) -> anyhow::Result<()> {
        if retold.commit.index.is_empty() {
            return Ok(());
        }
        retold.commit.ids.extend(retold.ids);
        self.projector.views.origins.mask(&mut retold.commit);
        self.keep(&retold.commit)?;
        let events = retold.news.events.len();
        if events > 0 {
            tracing::info!(events, "events of entries that were put back are told again");
        }
        self.metrics.told_again.inc_by(events as u64);
        self.outputs.push(Output::Readers(ReaderNews { state: self.projector.state, ..retold.news }));
        Ok(())
    }
}
