//! One batch into the store, and what may be done and told once it is there.

use vatra_model::wire::Message;
use vatra_model::{EntryHash, LogId, Position, Seq};
use vatra_projection::projector::{Positions, ProjectedChunk};
use vatra_projection::rows::IncarnationRow;
use vatra_projection::strays::{headers, signed_header, stray_bytes};
use vatra_replica::{Batch, Effect, IncarnationReason, Input, Now};
use vatra_store::Health;

use super::boot::restore_logs;
use super::disk::LostBatch;
use super::local::LocalError;
use super::{NodeCore, Output, ReaderUpdate, Request};

impl NodeCore {
    /// Has one batch made of all that was accepted, writes it, and puts out what follows.
    pub(super) fn write_batch(&mut self, now: Now, mut effects: Vec<Effect>) {
        if let Some(input) = self.resolve_lost_batch(now) {
            self.report_commit_result(now, input, &mut effects);
        }
        // While a batch is lost the replica signs nothing.
        let has_lost = self.disk.lost_batch.is_some();
        if !has_lost && self.replica.unsigned_count() > 0 && self.raise_fence(now).is_err() {
            // Nothing is signed that the fence does not cover. Entries of others are written all the same.
            self.replica.reject_publications(&mut effects);
        }
        self.replica.flush(now, &mut effects);
        let (mut positions, mut follow_up) = (Positions::new(), Vec::new());
        for effect in effects {
            let Effect::Persist(batch) = effect else {
                follow_up.push(effect);
                continue;
            };
            self.has_written = true;
            let Some((input, written)) = self.persist(now, &batch) else { continue };
            if let Input::Persisted { .. } = input {
                positions = written;
                if let Some((number, opened, _)) = batch.incarnation {
                    let boot = self.projector.incarnation.boot;
                    self.disk.begin_incarnation(IncarnationRow { number, opened, boot }, now.wall);
                }
                if batch.removals.is_some() {
                    self.on_statements_stored(now);
                }
                self.outputs.push(Output::Stored(batch));
            }
            self.report_commit_result(now, input, &mut follow_up);
        }
        for effect in follow_up {
            self.handle_effect(effect, &positions);
        }
        self.finish_calls();
    }

    /// The replica hears what became of its batch.
    fn report_commit_result(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let must_abandon_log = matches!(&input, Input::PersistFailed { .. }) && self.backlog.must_abandon_log;
        if matches!(&input, Input::PersistFailed { .. }) {
            self.replica.restore_removals(self.views().origins.erasure_ledger(), effects);
        }
        self.replica.handle(now, input, effects);
        if must_abandon_log {
            self.backlog.must_abandon_log = false;
            tracing::error!("this node's own logs are corrupt; continuing in new logs");
            self.replica.abandon_own_logs(IncarnationReason::Corrupt, effects);
        }
    }

    /// Writes a batch, in parts that a commit can hold; says what to tell the replica. `None` while the disk cannot even be
    /// read: [`NodeCore::find_lost_batch`] tells it later.
    fn persist(&mut self, now: Now, batch: &Batch) -> Option<(Input, Positions)> {
        let incarnation = self.replica.incarnation();
        let mut positions = Positions::new();
        let mut next = 0;
        loop {
            match self.project_and_commit(now, batch, next, None) {
                Ok(projected) => {
                    next = projected.next_entry;
                    positions.extend(self.publish(projected));
                }
                Err(error) => {
                    tracing::error!(error = format!("{error:#}"), "failed to commit batch");
                    self.imports.values_mut().for_each(|import| import.is_stored = false);
                    self.disk.lost_batch =
                        Some(LostBatch { id: batch.id, incarnation, since: now.wall, last_attempt: None });
                    return Some((self.resolve_lost_batch(now)?, Positions::new()));
                }
            }
            if next == batch.entries.len() {
                return Some((Input::Persisted { batch: batch.id }, positions));
            }
        }
    }

    /// Works out a batch from one of its entries on and writes it, with a row of the index that is no longer needed.
    pub(super) fn project_and_commit(
        &mut self,
        now: Now,
        batch: &Batch,
        from: usize,
        obsolete: Option<Vec<u8>>,
    ) -> anyhow::Result<ProjectedChunk> {
        let mut projected = self.projector.project(batch, from, self.me.key, self.disk.next_position(), now.wall)?;
        // It may be put in again by the same commit.
        projected.commit.index.splice(0..0, obsolete.map(|key| (key, None)));
        self.disk.commit(self.projector.incarnation, &projected.commit)?;
        self.metrics.stored.inc_by(projected.commit.entries.len() as u64);
        Ok(projected)
    }

    /// What the replica is told of a batch that was not stored, once the store can be read. What the replica holds to be
    /// missing, it writes again: it must not be told less than there is.
    fn resolve_lost_batch(&mut self, now: Now) -> Option<Input> {
        let lost = self.disk.lost_batch.as_mut().filter(|lost| lost.is_due(now))?;
        let is_first = lost.last_attempt.replace(now.mono).is_none();
        let (id, incarnation) = (lost.id, lost.incarnation);
        match restore_logs(&self.projector.views.reader) {
            Ok(stored) => {
                self.backlog.must_abandon_log = !stored.knows_log_ends(&self.me, incarnation);
                self.disk.lost_batch = None;
                Some(Input::PersistFailed { batch: id, logs: stored.logs })
            }
            Err(error) => {
                if is_first {
                    let error = format!("{error:#}");
                    tracing::error!(error, "failed to read store; ingestion is suspended until it is readable");
                    // Callers hear of it now, and not when the disk can be read again.
                    let error = self.write_error();
                    self.fail_all_publications(&error);
                }
                None
            }
        }
    }

    /// Why something that was to be stored is not.
    fn write_error(&self) -> LocalError {
        match self.health() {
            Health::ReadOnly { reason, .. } => LocalError::read_only(reason),
            Health::Writable => LocalError::NotStored,
        }
    }

    /// What was committed may be seen by readers.
    pub(super) fn publish(&mut self, projected: ProjectedChunk) -> Positions {
        self.projector.after_commit(&projected);
        if projected.has_repairs {
            self.backlog.reemit_cursor = Some(Position(0));
        }
        if projected.has_retractions() {
            self.projector.views.clear_item_cache();
        }
        let ProjectedChunk { list_updates: noted, hidden, pruned, events, state, positions, .. } = projected;
        let has_retraction = events.iter().any(|event| event.event_type.is_retraction());
        self.outputs.push(Output::Readers(ReaderUpdate {
            summaries: noted,
            hidden,
            pruned,
            events,
            has_retraction,
            state,
        }));
        positions
    }

    /// Does what the replica wants done with the store, and puts out the rest.
    fn handle_effect(&mut self, effect: Effect, positions: &Positions) {
        let output = match effect {
            Effect::Persist(_) => unreachable!("only a flush emits Persist"),
            Effect::Send { peer, message } => Output::Send { peer, message },
            Effect::Push { peers, class, entries } => Output::Push { peers, class, entries },
            Effect::Serve { peer, want } => Output::Serve { peer, request: Request::Range(want) },
            Effect::ServeStrays { peer, request, log, items } => {
                Output::Serve { peer, request: Request::Strays { request, log, items } }
            }
            Effect::ServeHeader { peer, log, seq } => {
                let found = self.projector.views.reader.entry(log, Seq(seq));
                let header = found.ok().flatten().and_then(|bytes| signed_header(&bytes));
                Output::Send { peer, message: Message::Header { log, seq, header } }
            }
            Effect::LoadHeaders { log, from, count_max, stray } => {
                return self.load_headers(log, (from, count_max), stray);
            }
            Effect::Published { token, log, locations } => return self.on_published(token, log, &locations, positions),
            Effect::PublishRejected { token } => {
                // The charter may have come between the call and its turn.
                let error = self.admission_error().map_or_else(|| self.write_error(), LocalError::NotAdmitted);
                return self.fail_publication(token, error);
            }
            Effect::Close { peer, reason } => Output::Close { peer, reason },
            Effect::TrustChanged => Output::TrustChanged,
            Effect::Event(event) => Output::Event(event),
        };
        self.outputs.push(output);
    }

    /// Looks through a log's places in the store; the replica hears of it in the next round.
    fn load_headers(&mut self, log: LogId, (from, count_max): (u64, usize), stray: Option<(u64, EntryHash)>) {
        let reader = &self.projector.views.reader;
        let result = headers(reader, log, from, count_max).and_then(|headers| {
            let bytes = stray.map(|(seq, hash)| stray_bytes(reader, log, Seq(seq), hash)).transpose()?;
            Ok((headers, bytes.flatten().and_then(|bytes| signed_header(&bytes)).map(Box::new)))
        });
        match result {
            Ok((headers, stray)) => {
                self.queued_inputs.push(Input::HeadersLoaded { log, from, count_max, headers, stray })
            }
            Err(error) => tracing::error!(%log, error = format!("{error:#}"), "failed to read log headers"),
        }
    }
}
