//! Background work that runs between rounds.
//!
//! The backlog covers erasure and pruning, retries of entries that another software version suppressed, pending
//! changes whose dependencies have arrived, follow-up changes, re-emission of events for repaired entries, expiry
//! events, and the keys of standing audiences.

use std::sync::Arc;

use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::pending::ChangeLocation;
use vatra_projection::quarantine::Quarantine;
use vatra_projection::suppression;
use vatra_protocol::pack::Packer;
use vatra_protocol::quarantine::QuarantineRules;
use vatra_protocol::{CheckedEntry, MonoMs, Position, Public};
use vatra_replica::{Batch, Now};

use crate::deletion::DeletionState;
use crate::erasure::ErasureState;
use crate::follow_up::FollowUps;
use crate::pruning::Pruning;
use crate::recovery::RecoveryState;
use crate::standing_keys::StandingKeys;
use crate::{CoreError, NodeCore, Output, ReaderUpdate, error_chain};

/// Delay before the backlog is retried after a step has failed.
const RETRY_DELAY_MS: u64 = 1_000;

/// Progress of the background work.
pub(crate) struct Backlog {
    /// Time of the next attempt, if a step failed in the previous one.
    retry_at: Option<MonoMs>,
    /// Whether the node must start a new log, because the end of its own log could not be determined after a batch was
    /// lost.
    pub(crate) must_abandon_log: bool,
    /// Stream position up to which pending events have been re-emitted, or `None` if no event is known to be pending.
    pub(crate) reemit_cursor: Option<Position>,
    pub(crate) erasure: ErasureState,
    pub(crate) deletion: DeletionState,
    pub(crate) pruning: Pruning,
    /// The site's quarantine rules, from which those of later keys are derived.
    pub(crate) site_rules: QuarantineRules,
    /// New quarantine rules that are not stored yet.
    pub(crate) quarantine: Option<Quarantine>,
    pub(crate) follow_ups: FollowUps,
    pub(crate) recovery: RecoveryState,
    pub(crate) standing_keys: StandingKeys,
}

impl Default for Backlog {
    fn default() -> Backlog {
        Backlog {
            retry_at: None,
            must_abandon_log: false,
            // An earlier process may have left events in the queue.
            reemit_cursor: Some(Position(0)),
            erasure: ErasureState::default(),
            deletion: DeletionState::default(),
            pruning: Pruning::default(),
            site_rules: QuarantineRules::new(),
            quarantine: None,
            follow_ups: FollowUps::default(),
            recovery: RecoveryState::default(),
            standing_keys: StandingKeys::default(),
        }
    }
}

/// One bounded unit of background work.
type Step = fn(&mut NodeCore, Now) -> Result<(), CoreError>;

impl NodeCore {
    /// Runs every step once. A failing step does not prevent the others from running.
    pub(crate) fn process_backlog_steps(&mut self, now: Now) {
        if !self.is_writable() || self.backlog.retry_at.is_some_and(|until| until > now.mono) {
            return;
        }

        let steps: [(&str, Step); _] = [
            (
                "remove erased and pruned records",
                NodeCore::continue_removal,
            ),
            (
                "process erasure requests for this member",
                NodeCore::erase_own_contributions,
            ),
            ("end grace periods", NodeCore::end_grace_periods),
            ("refetch deleted entries", NodeCore::refetch_missing),
            ("scan for alerts to prune", NodeCore::continue_pruning),
            ("retry suppressed entries", NodeCore::retry_suppressed),
            ("apply pending changes", NodeCore::continue_projection),
            ("write follow-up changes", NodeCore::continue_follow_ups),
            ("re-emit events", NodeCore::reemit_events),
            ("store the quarantine rules", |core, _| {
                core.save_quarantine()
            }),
            ("emit expiry events", NodeCore::emit_expiry_events),
            ("compare with other nodes", NodeCore::compare_with_peers),
            ("announce standing keys", |core, now| {
                core.announce_standing_keys(now);
                Ok(())
            }),
        ];

        self.backlog.retry_at = None;
        for (task, step) in steps {
            if let Err(error) = step(self, now) {
                self.backlog.retry_at = Some(now.mono.plus(RETRY_DELAY_MS));
                tracing::error!(
                    task,
                    error = error_chain(&error),
                    "background task failed; retrying"
                );
            }
        }
    }

    /// Returns the earliest time at which background work is known to be due.
    pub(crate) fn backlog_deadline(&self, now: Now) -> Option<MonoMs> {
        if !self.is_writable() {
            return None;
        }

        let expiry_time = self.replica.clock_verdict().expiry_time(now);
        let expiry = self
            .projector
            .notices_due_at(expiry_time)
            .map(|due| now.mono.plus(due.0.saturating_sub(expiry_time.0)));
        let has_work = self.projector.has_due_work()
            || self.backlog.reemit_cursor.is_some()
            || self.backlog.quarantine.is_some();
        let due = expiry
            .into_iter()
            .chain(has_work.then_some(now.mono))
            .chain(self.projector.next_trial_at().map(|at| at.max(now.mono)))
            .chain(self.removal_deadline())
            .chain(self.deletion_deadline())
            .chain(self.pruning_deadline())
            .chain(self.backlog.follow_ups.deadline())
            .min()?;

        // Work that has failed is still due, so the caller would spin without the retry delay.
        Some(self.backlog.retry_at.map_or(due, |until| due.max(until)))
    }

    /// Retries, once, the entries that another software version suppressed.
    fn retry_suppressed(&mut self, now: Now) -> Result<(), CoreError> {
        let locations = self.projector.suppressions.take_retries();
        if locations.is_empty() {
            return Ok(());
        }

        let mut packer = Packer::new();
        for location in locations {
            let log = location.log;
            let seq = location.seq.0;
            match self.retry_entry(now, &mut packer, location) {
                Ok(()) => tracing::info!(%log, seq, "retried entry suppressed by another version"),
                Err(error) => {
                    tracing::error!(%log, seq, error = error_chain(&error), "failed to retry entry; it remains suppressed")
                }
            }
        }

        Ok(())
    }

    pub(crate) fn retry_entry(
        &mut self,
        now: Now,
        packer: &mut Packer,
        location: ChangeLocation,
    ) -> Result<(), CoreError> {
        let entry = self.stored_entry(packer, location)?;
        let row = suppression::key(location.log, location.seq, location.index);
        self.project_more(now, vec![Arc::new(entry)], Some(row))
    }

    fn stored_entry(
        &self,
        packer: &mut Packer,
        location: ChangeLocation,
    ) -> Result<CheckedEntry, CoreError> {
        let snapshot = self.projector.views.reader.snapshot()?;
        let bytes = snapshot
            .entry(location.log, location.seq)?
            .ok_or(CoreError::Inconsistent("entry is missing from the store"))?;
        let origin = self
            .projector
            .views
            .origins
            .get(&location.log)
            .ok_or(CoreError::Inconsistent("log descriptor is missing"))?;
        Ok(unpack_entry(packer, &bytes)?.check(&Public::new(&origin.node.0)?)?)
    }

    /// Applies pending changes that did not fit in the commit that delivered their dependencies, and continues
    /// retractions caused by revocations.
    fn continue_projection(&mut self, now: Now) -> Result<(), CoreError> {
        self.projector.set_clock(now.mono);
        if self.projector.has_due_work() {
            self.project_more(now, Vec::new(), None)
        } else {
            Ok(())
        }
    }

    /// Projects and commits `entries` without involving the replica. If `suppression_key` is given, the same commit
    /// removes that suppression row.
    fn project_more(
        &mut self,
        now: Now,
        entries: Vec<Arc<CheckedEntry>>,
        suppression_key: Option<Vec<u8>>,
    ) -> Result<(), CoreError> {
        let batch = Batch {
            entries,
            hlc: self.projector.state.hlc,
            ..Batch::default()
        };
        let projected = self.project_and_commit(now, &batch, 0, suppression_key)?;
        self.publish(projected);
        Ok(())
    }

    /// Emits events for records that have expired since the last call.
    fn emit_expiry_events(&mut self, now: Now) -> Result<(), CoreError> {
        let expiry_time = self.replica.clock_verdict().expiry_time(now);
        let Some(notices) =
            self.projector
                .notices(expiry_time, now.wall, self.disk.next_position())?
        else {
            return Ok(());
        };

        if !notices.commit.stream.is_empty() {
            self.commit_rows(&notices.commit)?;
        }

        self.projector.after_notices(&notices);
        let state = self.projector.state;
        self.outputs.push(Output::Readers(ReaderUpdate {
            summaries: notices.list_updates,
            events: notices.events,
            state,
            ..ReaderUpdate::default()
        }));
        Ok(())
    }
}
