//! The commit path of a round: flushes the replica's batch to the store and converts the replica's effects into
//! outputs.

use std::sync::Arc;

use vatra_projection::lineage::Lineage;
use vatra_projection::projector::{Positions, ProjectedChunk};
use vatra_projection::rows::IncarnationRow;
use vatra_projection::strays::{headers, signed_header, stray_bytes};
use vatra_protocol::wire::Message;
use vatra_protocol::{EntryHash, LogId, Position, Seq};
use vatra_replica::{Batch, Effect, IncarnationReason, Input, Now};
use vatra_store::Health;

use crate::boot::restore_logs;
use crate::disk::LostBatch;
use crate::local::LocalError;
use crate::recovery::Recovery;
use crate::{CoreError, NodeCore, Output, ReaderUpdate, Request, error_chain};

impl NodeCore {
    /// Flushes everything that the replica has accepted into one batch, commits it and queues the resulting outputs.
    pub(crate) fn write_batch(&mut self, now: Now, mut effects: Vec<Effect>) {
        if let Some(input) = self.resolve_lost_batch(now) {
            self.report_commit_result(now, input, &mut effects);
        }

        // The replica signs nothing while a lost batch is unresolved.
        let may_sign = self.disk.lost_batch.is_none() && self.replica.unsigned_count() > 0;
        if may_sign && !self.disk.ensure_start_recorded(self.projector.incarnation) {
            // The fence would not reveal a store from before these entries. Entries from other nodes are still written.
            self.replica.reject_publications(&mut effects);
        }
        self.name_predecessors();
        self.replica.flush(now, &mut effects);

        let mut positions = Positions::new();
        let mut after_commit = Vec::new();
        for effect in effects {
            let Effect::Persist(batch) = effect else {
                after_commit.push(effect);
                continue;
            };

            self.has_written = true;
            if batch.charter.is_some() {
                // A charter can move the end of a log, and entries past the end do not count against the quota.
                self.is_usage_stale = true;
            }
            let Some((input, written)) = self.persist(now, &batch) else {
                continue;
            };
            if let Input::Persisted { .. } = input {
                positions = written;
                self.on_batch_stored(now, batch);
            }
            self.report_commit_result(now, input, &mut after_commit);
        }

        // A node with a full disk must not go on showing the alerts of a member that it knows to be removed.
        let is_trust_changed = after_commit
            .iter()
            .any(|effect| matches!(effect, Effect::TrustChanged));
        if is_trust_changed && self.replica.has_staged_charter() {
            let charter = self.replica.trust().charter();
            let pins = self.replica.local_pins();
            self.projector.apply_unstored_charter(charter, pins);
        }

        // Handle the other effects only now, so that nothing is sent or acknowledged before the commit.
        for effect in after_commit {
            self.handle_effect(effect, &positions);
        }
        self.finish_calls();
    }

    /// Acts on a new incarnation or new statements in a batch that has become durable, and reports the batch.
    fn on_batch_stored(&mut self, now: Now, batch: Arc<Batch>) {
        if let Some((number, opened, reason)) = batch.incarnation {
            let incarnation = IncarnationRow {
                number,
                opened,
                boot: self.projector.incarnation.boot,
            };
            self.disk.write_fence(incarnation, now.wall);

            let recovery = &mut self.backlog.recovery.current;
            recovery.is_confirmed = false;
            if reason == IncarnationReason::StaleStore {
                recovery.awaited = Recovery::begin(self.replica.trust().charter()).awaited;
            }
        }
        if batch.removals.is_some() {
            self.on_statements_stored(now);
        } else if batch.charter.is_some() {
            // The store has the charter, and the next start tries again.
            let _ = self.save_retained();
        }

        self.outputs.push(Output::Stored(batch));
    }

    /// Selects the predecessors for entry 0, if the next flush opens this node's log.
    fn name_predecessors(&mut self) {
        if self.replica.unsigned_count() == 0 || self.replica.next_seq() != Seq(0) {
            return;
        }
        // Without predecessors the log is still valid, and the next one names them.
        let Ok(snapshot) = self.views().reader.snapshot() else {
            return;
        };

        let lineage = Lineage::load(self.views(), &snapshot, Some(self.me.member));
        let predecessors = lineage.predecessors(self.me.member, self.me.key, &self.log_heights());
        self.replica.set_predecessors(predecessors);
    }

    /// Reports the outcome of a commit to the replica.
    fn report_commit_result(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let has_failed = matches!(input, Input::PersistFailed { .. });
        if has_failed {
            // The replica has already applied the statements of the failed batch, and must forget those that are not on
            // disk.
            let stored = self.views().origins.erasure_ledger();
            self.replica.restore_removals(stored, effects);
        }
        self.replica.handle(now, input, effects);

        // Continuing a log whose end is unknown could reuse a sequence number, which would fork it.
        if has_failed && self.backlog.must_abandon_log {
            self.backlog.must_abandon_log = false;
            tracing::error!("this node's own log is corrupt; continuing in a new log");
            self.replica
                .abandon_own_logs(IncarnationReason::Corrupt, effects);
        }
    }

    /// Commits a batch, splitting it across several commits if necessary, and returns the input for the replica.
    ///
    /// Returns `None` if the commit failed and the store cannot be read either. [`NodeCore::resolve_lost_batch`] then
    /// reports the failure later.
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
                    tracing::error!(error = error_chain(&error), "failed to commit batch");
                    for import in self.imports.values_mut() {
                        import.is_stored = false;
                    }

                    self.disk.lost_batch = Some(LostBatch {
                        id: batch.id,
                        incarnation,
                        since: now.wall,
                        last_attempt: None,
                    });
                    return Some((self.resolve_lost_batch(now)?, Positions::new()));
                }
            }

            if next == batch.entries.len() {
                return Some((Input::Persisted { batch: batch.id }, positions));
            }
        }
    }

    /// Projects `batch` from entry index `from` and commits the result. The same commit deletes the `obsolete` index
    /// row, if given.
    pub(crate) fn project_and_commit(
        &mut self,
        now: Now,
        batch: &Batch,
        from: usize,
        obsolete: Option<Vec<u8>>,
    ) -> Result<ProjectedChunk, CoreError> {
        // New rules, and those that could not be stored earlier, must be in force before any further entry is projected.
        self.follow_later_keys(batch);
        self.save_quarantine()?;

        let mut projected = self.projector.project(
            batch,
            from,
            self.me.key,
            self.disk.next_position(),
            now.wall,
        )?;

        // Put the deletion first, because the same commit may insert the row again.
        projected
            .commit
            .index
            .splice(0..0, obsolete.map(|key| (key, None)));
        self.disk
            .commit(self.projector.incarnation, &projected.commit)?;
        self.metrics
            .stored
            .inc_by(projected.commit.entries.len() as u64);
        Ok(projected)
    }

    /// Reloads the log state after a failed commit, and returns it as the replica's `PersistFailed` input.
    ///
    /// Returns `None` if there is no lost batch, the next attempt is not due, or the store is still unreadable. The
    /// state must be complete, because the replica rewrites every entry that it believes to be missing.
    fn resolve_lost_batch(&mut self, now: Now) -> Option<Input> {
        let lost = self
            .disk
            .lost_batch
            .as_mut()
            .filter(|lost| lost.is_due(now))?;
        let is_first = lost.last_attempt.is_none();
        lost.last_attempt = Some(now.mono);
        let id = lost.id;

        let incarnation = lost.incarnation;
        match restore_logs(&self.projector.views.reader) {
            Ok(stored) => {
                self.backlog.must_abandon_log = !stored.knows_log_ends(&self.me, incarnation);
                self.disk.lost_batch = None;
                self.is_usage_stale = true;
                Some(Input::PersistFailed {
                    batch: id,
                    logs: stored.logs,
                })
            }
            Err(error) => {
                if is_first {
                    let error = error_chain(&error);
                    tracing::error!(
                        error,
                        "failed to read store; ingestion is suspended until it is readable"
                    );
                    // Fail the waiting calls now rather than when the disk recovers.
                    let error = self.write_error();
                    self.fail_all_publications(&error);
                }
                None
            }
        }
    }

    /// Returns the error to report for a change that was not stored.
    pub(crate) fn write_error(&self) -> LocalError {
        match self.health() {
            Health::ReadOnly { reason, .. } => LocalError::read_only(reason),
            Health::Writable => LocalError::NotStored,
        }
    }

    /// Makes a committed projection visible to readers and returns the stream positions of its changes.
    pub(crate) fn publish(&mut self, projected: ProjectedChunk) -> Positions {
        self.projector.after_commit(&projected);
        self.backlog.recovery.is_digest_current = false;
        for (log, bytes) in &projected.usage {
            self.replica.add_stored_bytes(*log, *bytes);
        }
        self.note_follow_ups(&projected);
        if projected.has_repairs {
            // A repair can make any queued event readable, including those that the cursor has passed.
            self.backlog.reemit_cursor = Some(Position(0));
        }

        let stale_to = self.stale_to(&projected);
        if stale_to.is_some() || projected.has_retractions() {
            // A cached item is valid for its record's latest position, and a record can lose changes without getting a
            // new one.
            self.projector.views.clear_item_cache();
        }

        self.outputs.push(Output::Readers(ReaderUpdate {
            summaries: projected.list_updates,
            hidden: projected.hidden,
            pruned: projected.pruned,
            events: projected.events,
            stale_to,
            state: projected.state,
        }));
        projected.positions
    }

    /// Returns [`ReaderUpdate::stale_to`] for a committed projection.
    fn stale_to(&self, projected: &ProjectedChunk) -> Option<Position> {
        // An alert and the correction of its label can arrive in one commit, for example after a partition. The
        // commit's own earlier events are then stale too.
        if let Some(raised_at) = projected.last_raised_label() {
            return Some(Position(raised_at.0 - 1));
        }

        let has_retraction = projected
            .events
            .iter()
            .any(|event| event.event_type.is_retraction());
        let has_deleted_events = !projected.commit.deleted.stream.is_empty();
        if !has_retraction && !has_deleted_events && projected.hidden.is_empty() {
            return None;
        }

        match projected.events.first() {
            Some(first) => Some(Position(first.position.0 - 1)),
            None => Some(self.last_position()),
        }
    }

    /// Executes a replica effect that needs the store, or converts any other effect into an output.
    fn handle_effect(&mut self, effect: Effect, positions: &Positions) {
        let output = match effect {
            Effect::Persist(_) => unreachable!("only a flush emits Persist"),
            Effect::Send { peer, message } => Output::Send { peer, message },
            Effect::Push {
                peers,
                lane,
                entries,
            } => Output::Push {
                peers,
                lane,
                entries,
            },
            Effect::Serve {
                peer,
                want,
                omits_keys,
            } => Output::Serve {
                peer,
                request: Request::Range { want, omits_keys },
            },
            Effect::ServeStrays {
                peer,
                request,
                log,
                items,
            } => Output::Serve {
                peer,
                request: Request::Strays {
                    request,
                    log,
                    items,
                },
            },
            Effect::ServeHeader { peer, log, seq } => {
                let found = self.projector.views.reader.entry(log, Seq(seq));
                let header = found.ok().flatten().and_then(|bytes| signed_header(&bytes));
                Output::Send {
                    peer,
                    message: Message::Header { log, seq, header },
                }
            }
            Effect::LoadHeaders {
                log,
                from,
                count_max,
                stray,
            } => {
                return self.load_headers(log, from, count_max, stray);
            }
            Effect::Published {
                token,
                log,
                locations,
            } => return self.on_published(token, log, &locations, positions),
            Effect::PublishRejected { token } => {
                // A charter that revokes this node may have arrived after the call was accepted.
                let error = self
                    .admission_error()
                    .map_or_else(|| self.write_error(), LocalError::NotAdmitted);
                return self.fail_publication(token, error);
            }
            Effect::Close { peer, reason } => Output::Close { peer, reason },
            Effect::TrustChanged => Output::TrustChanged,
            Effect::Event(event) => Output::Event(event),
        };
        self.outputs.push(output);
    }

    /// Reads up to `count_max` headers of a log, and optionally a stray's header, as input for the replica's next
    /// round.
    fn load_headers(
        &mut self,
        log: LogId,
        from: u64,
        count_max: usize,
        stray: Option<(u64, EntryHash)>,
    ) {
        let reader = &self.projector.views.reader;
        let read = || -> Result<Input, CoreError> {
            let headers = headers(reader, log, from, count_max)?;
            let bytes = match stray {
                Some((seq, hash)) => stray_bytes(reader, log, Seq(seq), hash)?,
                None => None,
            };
            let stray = bytes.and_then(|bytes| signed_header(&bytes)).map(Box::new);
            Ok(Input::HeadersLoaded {
                log,
                from,
                count_max,
                headers,
                stray,
            })
        };

        match read() {
            Ok(input) => self.queued_inputs.push(input),
            Err(error) => {
                tracing::error!(%log, error = error_chain(&error), "failed to read log headers")
            }
        }
    }
}
