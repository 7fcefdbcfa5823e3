//! The second phase of deletion (ADR 0071): grace periods, refetching after a revocation, and operator confirmation.
//!
//! Grace periods are counted in monotonic time while the node runs. The count is stored periodically, so a restart
//! delays a deletion slightly and no clock can bring it forward.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::erasure::{
    ChangeRef, DeletionProgress, Pruned, Statement, is_deletion_authorised,
};
use vatra_model::keys::SignatureBytes;
use vatra_model::pacing::Backoff;
use vatra_model::{ChangeId, MonoMs, NodeKey, Position, RecordId, Seq};
use vatra_projection::rows::DELETION_PROGRESS;
use vatra_replica::{Input, Now};
use vatra_store::{Commit, CommitError, Snapshot};

use crate::calls::Outcome;
use crate::erasure::encode_statements;
use crate::local::{LocalError, Receipt};
use crate::pruning::encode_checkpoints;
use crate::{CoreError, NodeCore, error_chain};

/// Minimum and maximum interval at which grace periods are stored and checked, in milliseconds. Within these bounds, the
/// interval is one sixteenth of the grace period.
const TICK_MS: (u64, u64) = (250, 60_000);
/// Minimum and maximum interval between refetch attempts, in milliseconds. It doubles while there is no progress.
const REFETCH_INTERVAL: Backoff = Backoff {
    min_ms: 500,
    max_ms: 300_000,
};
/// Time for which a gap must stay unchanged before its entries count as missing, in milliseconds.
const GAP_STALL_MS: u64 = 60_000;
/// Maximum number of missing entries that one confirmation examines individually.
const CONFIRMED_ENTRIES_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct DeletionState {
    /// The running time since receipt of each statement that is not due, in milliseconds, as of `counted_to`.
    ages_ms: BTreeMap<ChangeId, u64>,
    counted_to: MonoMs,
    next_tick: MonoMs,
    /// The missing entries and the linked peers at the last refetch attempt.
    attempted: (Pruned, Vec<NodeKey>),
    /// Number of times that the attempted request was repeated.
    refetch_retries: u32,
    next_refetch: MonoMs,
    /// The unserved gaps at the last check, and the time of the next check.
    gaps: (Pruned, MonoMs),
}

impl NodeCore {
    /// Resumes counting the grace periods at startup.
    pub(crate) fn start_grace_periods(&mut self, now: Now) {
        self.backlog.deletion.ages_ms = self.views().origins.deletion_progress().ages_ms.clone();
        self.backlog.deletion.counted_to = now.mono;
        self.count_grace_periods(now);
    }

    /// Adds the elapsed time to all grace periods, and starts those of new statements.
    pub(crate) fn count_grace_periods(&mut self, now: Now) {
        let (ledger, state) = (
            self.views().origins.erasure_ledger(),
            &mut self.backlog.deletion,
        );
        let elapsed = now
            .mono
            .since(std::mem::replace(&mut state.counted_to, now.mono));
        let pending = ledger.all_statements().filter(|(_, _, held)| {
            !held.is_due && !matches!(*held.statement, Statement::DeleteNow { .. })
        });
        let age = |id| {
            state
                .ages_ms
                .get(&id)
                .map_or(0, |age| age.saturating_add(elapsed))
        };
        state.ages_ms = pending.map(|(_, by, _)| (by.id, age(by.id))).collect();
    }

    pub(crate) fn deletion_deadline(&self) -> Option<MonoMs> {
        let state = &self.backlog.deletion;
        let tick = (!state.ages_ms.is_empty()).then_some(state.next_tick);
        tick.into_iter()
            .chain((!state.attempted.0.is_empty()).then_some(state.next_refetch))
            .min()
    }

    /// Stores the grace periods, and marks the statements as due whose period has ended.
    pub(crate) fn end_grace_periods(&mut self, now: Now) -> Result<(), CoreError> {
        let grace_ms = self.replica.trust().charter().current().grace_ms();
        let (state, tick) = (
            &mut self.backlog.deletion,
            now.mono.plus((grace_ms / 16).clamp(TICK_MS.0, TICK_MS.1)),
        );
        // A new charter may have shortened the interval.
        state.next_tick = state.next_tick.min(tick);
        if state.ages_ms.is_empty() || now.mono < state.next_tick {
            return Ok(());
        }
        state.next_tick = tick;
        self.count_grace_periods(now);
        let (origins, ages) = (
            self.views().origins.clone(),
            self.backlog.deletion.ages_ms.clone(),
        );
        let (ledger, progress) = (origins.erasure_ledger(), origins.deletion_progress());
        let suspended = ledger
            .all_statements()
            .filter(|(_, by, _)| progress.suspended.contains_key(&by.id));
        let suspended = BTreeSet::from_iter(suspended.map(|(member, _, _)| member));
        let due = ledger.all_statements().filter(|(member, by, held)| {
            // Only the hiding shows whether a checkpoint covers an active record. A later checkpoint may repeat a
            // suspended one.
            let must_wait = matches!(*held.statement, Statement::Checkpoint { .. })
                && (self.projector.is_pruning() || suspended.contains(member));
            !must_wait && ages.get(&by.id).is_some_and(|age| *age >= grace_ms)
        });
        let due = BTreeSet::from_iter(due.map(|(_, by, _)| by.id));
        self.queued_inputs
            .extend((!due.is_empty()).then(|| Input::UpdateStatements {
                due,
                replaced: BTreeSet::new(),
            }));
        Ok(self.save_progress(|progress| progress.ages_ms = ages)?)
    }

    fn save_progress(
        &mut self,
        update: impl FnOnce(&mut DeletionProgress),
    ) -> Result<(), CommitError> {
        let stored = self.views().origins.deletion_progress();
        let mut progress = (*stored).clone();
        update(&mut progress);
        if progress != *stored {
            self.commit_rows(&Commit {
                meta: vec![(DELETION_PROGRESS, progress.encode())],
                ..Commit::default()
            })?;
            self.views().origins.set_deletion_progress(progress);
        }
        Ok(())
    }

    /// Requests the missing entries from peers: at once after progress or a new link, and otherwise with backoff.
    pub(crate) fn refetch_missing(&mut self, now: Now) -> Result<(), CoreError> {
        self.record_stalled_gaps(now)?;
        let (progress, state) = (
            self.views().origins.deletion_progress(),
            &mut self.backlog.deletion,
        );
        if progress.missing.is_empty() && state.attempted.0.is_empty() {
            return Ok(());
        }
        let peers = Vec::from_iter(self.replica.linked_peers());
        let has_changed = progress.missing != state.attempted.0 || peers != state.attempted.1;
        if !has_changed && now.mono < state.next_refetch {
            return Ok(());
        }
        state.refetch_retries = if has_changed {
            0
        } else {
            state.refetch_retries + 1
        };
        state.next_refetch = now
            .mono
            .plus(REFETCH_INTERVAL.delay_ms(state.refetch_retries));
        // A statement may have named entries that were never written.
        let mut missing = progress.missing.clone();
        for log in BTreeSet::from_iter(progress.missing.ranges().map(|(log, _, _)| log)) {
            missing.remove_entries(log, self.replica.extent(&log), u64::MAX);
        }
        self.save_progress(|progress| progress.missing = missing.clone())?;
        self.backlog.deletion.attempted = (missing.clone(), peers);
        self.queued_inputs.push(Input::Refetch { missing });
        Ok(())
    }

    /// Counts gaps in this member's logs as missing if peers have passed them but do not fill them.
    ///
    /// A node that was set up after a revocation never receives the void statement, so this is its only evidence.
    fn record_stalled_gaps(&mut self, now: Now) -> Result<(), CommitError> {
        if now.mono < self.backlog.deletion.gaps.1 || !self.views().origins.has_revocations() {
            return Ok(());
        }
        let origins = self.views().origins.clone();
        let is_own = |log| {
            origins
                .get(log)
                .is_some_and(|origin| origin.member == self.me.member)
        };
        let has_revoked_key = origins.revoked_logs().iter().any(|(log, _)| is_own(log))
            || self
                .replica
                .trust()
                .charter()
                .revocations()
                .iter()
                .any(|revoked| revoked.only_of == Some(self.me.member));
        let gaps = if has_revoked_key {
            self.replica.unserved_gaps()
        } else {
            Pruned::default()
        };
        let (before, _) = std::mem::replace(
            &mut self.backlog.deletion.gaps,
            (gaps.clone(), now.mono.plus(GAP_STALL_MS)),
        );
        self.save_progress(|progress| {
            progress.missing.merge(&if before == gaps {
                gaps
            } else {
                Pruned::default()
            })
        })
    }

    /// Builds the statement that ends the grace period of this member's erase `statements`.
    pub(crate) fn delete_now(
        &self,
        record: RecordId,
        statements: Vec<ChangeId>,
        signature: SignatureBytes,
    ) -> Result<Outcome, LocalError> {
        if !is_deletion_authorised(
            self.replica.trust().charter(),
            self.me.member,
            &statements,
            &signature,
        ) {
            return Err(LocalError::DeletionUnauthorised);
        }
        Ok(Outcome::Statements(
            self.empty_receipt(record),
            vec![
                Statement::DeleteNow {
                    statements,
                    signature,
                }
                .encode(),
            ],
        ))
    }

    /// Resumes the suspended deletions, and builds statements for this member's missing entries.
    pub(crate) fn confirm_deletions(&mut self, snapshot: &Snapshot) -> Result<Outcome, LocalError> {
        let statements = self.statements_for_missing(snapshot)?;
        if let Some(error) = self.admission_error().filter(|_| !statements.is_empty()) {
            return Err(LocalError::NotAdmitted(error));
        }
        self.save_progress(|progress| progress.suspended.clear())
            .map_err(|_| self.write_error())?;
        let receipt = self.empty_receipt(RecordId([0; 16]));
        Ok(if statements.is_empty() {
            Outcome::Unchanged(receipt)
        } else {
            Outcome::Statements(receipt, statements)
        })
    }

    /// Returns an erasure of the changes that are missing from entries, and a checkpoint of the absent entries.
    fn statements_for_missing(&self, snapshot: &Snapshot) -> Result<Vec<Vec<u8>>, LocalError> {
        let views = self.views();
        let (missing, hidden) = (
            &views.origins.deletion_progress().missing,
            self.replica.removals().for_member(self.me.member),
        );
        let is_own = |log| {
            views
                .origins
                .get(&log)
                .is_some_and(|origin| origin.member == self.me.member)
        };
        let omitted = self
            .replica
            .omitted_changes()
            .filter(|change| missing.has_entry(change.log, change.seq.0));
        let (mut erased, mut absent) = (
            BTreeSet::<ChangeRef>::from_iter(omitted.copied()),
            Pruned::default(),
        );
        let own = missing.entry_ranges().filter(|(log, _, _)| is_own(*log));
        let own = own.flat_map(|(log, from, to)| {
            (from..to.min(self.replica.extent(&log))).map(move |seq| (log, seq))
        });
        for (log, seq) in own.take(CONFIRMED_ENTRIES_MAX) {
            let entries = views
                .branches(snapshot, log, Seq(seq))
                .map_err(|error| LocalError::Unreadable(error_chain(&error)))?;
            if entries.is_empty() {
                absent.insert_entries(log, seq, seq + 1);
            }
            for entry in entries {
                let dropped =
                    (0..entry.entry.header.change_count).filter(|index| entry.is_dropped(*index));
                erased.extend(
                    dropped
                        .map(|index| entry.change_ref(index))
                        .filter(|change| !hidden.contains(change)),
                );
            }
        }
        // Peers have the rest of an entry from which they omitted changes.
        erased
            .iter()
            .for_each(|change| absent.remove_entries(change.log, change.seq.0, change.seq.0 + 1));
        if !erased.is_empty() && !self.may_erase(erased.len()) {
            return Err(LocalError::TooManyErased);
        }
        // The record of a deleted change is no longer known.
        let erased = Vec::from_iter(erased.into_iter().map(|change| (change, RecordId([0; 16]))));
        let mut statements = encode_statements("no copy survives", &erased);
        // Whole entries can only have been deleted under an epoch that sets a retention period.
        let mut epochs = self.replica.trust().charter().epochs().iter().rev();
        if let Some(signed) = epochs.find(|signed| signed.epoch().retention.is_some()) {
            statements.extend(encode_checkpoints(signed.epoch().epoch, &absent));
        }
        Ok(statements)
    }

    /// Returns the receipt of an operation that has no stream position.
    fn empty_receipt(&self, record: RecordId) -> Receipt {
        Receipt {
            record,
            position: Position(0),
            log: self.replica.own_log(),
            seq: Seq(0),
            changed: false,
            created: false,
            kept_fields: Vec::new(),
            without_key: Vec::new(),
            limit_used_percent: None,
        }
    }
}
