//! The second phase of deletion (docs/design/erasure.md): grace periods, refetching after a revocation, and operator
//! confirmation.
//!
//! Grace periods are counted in monotonic time while the node runs. The count is stored periodically, so a restart
//! delays a deletion slightly and no clock can bring it forward.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::rows::DELETION_PROGRESS;
use vatra_protocol::erasure::{
    ChangeRef, DeletionProgress, Pruned, Statement, is_deletion_authorised,
};
use vatra_protocol::keys::SignatureBytes;
use vatra_protocol::pacing::Backoff;
use vatra_protocol::{ChangeId, LogId, MonoMs, NodeKey, Position, RecordId, Seq};
use vatra_replica::{Input, Now};
use vatra_store::{Commit, CommitError, Snapshot};

use crate::calls::Outcome;
use crate::erasure::NamedChanges;
use crate::local::{LocalError, WriteResult};
use crate::pruning::encode_checkpoints;
use crate::{CoreError, NodeCore, error_chain};

/// Minimum interval at which grace periods are stored and checked, in milliseconds. Within its bounds, the interval is
/// one sixteenth of the grace period.
const TICK_MS_MIN: u64 = 250;
/// Maximum interval at which grace periods are stored and checked, in milliseconds.
const TICK_MS_MAX: u64 = 60_000;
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
    /// The running time since the arrival of each statement that is not due, in milliseconds, as of `counted_to`.
    ages_ms: BTreeMap<ChangeId, u64>,
    counted_to: MonoMs,
    next_tick: MonoMs,
    /// The missing entries at the last refetch attempt.
    attempted: Pruned,
    /// The linked peers at the last refetch attempt.
    attempted_peers: Vec<NodeKey>,
    /// Number of times that the attempted request was repeated.
    refetch_retries: u32,
    next_refetch: MonoMs,
    /// The unserved gaps at the last check.
    gaps: Pruned,
    next_gap_check: MonoMs,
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
        let ledger = self.views().origins.erasure_ledger();
        let state = &mut self.backlog.deletion;
        let elapsed = now.mono.since(state.counted_to);
        state.counted_to = now.mono;

        let mut ages_ms = BTreeMap::new();
        for (_, by, held) in ledger.all_statements() {
            let hides_nothing =
                held.is_newer() || matches!(*held.statement, Statement::DeleteNow { .. });
            if held.is_due || hides_nothing {
                continue;
            }
            let age = state
                .ages_ms
                .get(&by.id)
                .map_or(0, |age| age.saturating_add(elapsed));
            ages_ms.insert(by.id, age);
        }
        state.ages_ms = ages_ms;
    }

    /// Returns the time of the next check of the grace periods or the next refetch, if either has work.
    pub(crate) fn deletion_deadline(&self) -> Option<MonoMs> {
        let state = &self.backlog.deletion;
        let has_grace_periods = !state.ages_ms.is_empty();
        let is_refetching = !state.attempted.is_empty();

        let tick = has_grace_periods.then_some(state.next_tick);
        let refetch = is_refetching.then_some(state.next_refetch);
        tick.into_iter().chain(refetch).min()
    }

    /// Stores the grace periods, and marks the statements as due whose period has ended.
    pub(crate) fn end_grace_periods(&mut self, now: Now) -> Result<(), CoreError> {
        let grace_ms = self.replica.trust().charter().current().grace_ms();
        let tick = now
            .mono
            .plus((grace_ms / 16).clamp(TICK_MS_MIN, TICK_MS_MAX));
        let state = &mut self.backlog.deletion;
        // A new charter may have shortened the interval.
        state.next_tick = state.next_tick.min(tick);
        if state.ages_ms.is_empty() || now.mono < state.next_tick {
            return Ok(());
        }
        state.next_tick = tick;
        self.count_grace_periods(now);

        let ledger = self.views().origins.erasure_ledger();
        let progress = self.views().origins.deletion_progress();
        let suspended_members: BTreeSet<_> = ledger
            .all_statements()
            .filter(|(_, by, _)| progress.suspended.contains_key(&by.id))
            .map(|(member, _, _)| member)
            .collect();

        let ages = self.backlog.deletion.ages_ms.clone();
        let mut due = BTreeSet::new();
        for (member, by, held) in ledger.all_statements() {
            // Only the hiding shows whether a checkpoint covers an active record. A later checkpoint may repeat a
            // suspended one.
            let must_wait = matches!(*held.statement, Statement::Checkpoint { .. })
                && (self.projector.is_pruning() || suspended_members.contains(&member));
            if !must_wait && ages.get(&by.id).is_some_and(|age| *age >= grace_ms) {
                due.insert(by.id);
            }
        }
        self.queue_due_statements(due);

        Ok(self.save_progress(|progress| progress.ages_ms = ages)?)
    }

    /// Tells the replica in the next round that the grace period of the `due` statements has ended.
    pub(crate) fn queue_due_statements(&mut self, due: BTreeSet<ChangeId>) {
        if !due.is_empty() {
            self.queued_inputs.push(Input::UpdateStatements {
                due,
                replaced: BTreeSet::new(),
            });
        }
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
        let progress = self.views().origins.deletion_progress();
        let state = &mut self.backlog.deletion;
        if progress.missing.is_empty() && state.attempted.is_empty() {
            return Ok(());
        }

        let peers = Vec::from_iter(self.replica.linked_peers());
        let has_changed = progress.missing != state.attempted || peers != state.attempted_peers;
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
        self.backlog.deletion.attempted = missing.clone();
        self.backlog.deletion.attempted_peers = peers;
        self.queued_inputs.push(Input::Refetch { missing });
        Ok(())
    }

    /// Counts gaps in this member's logs as missing if peers have passed them but do not fill them.
    ///
    /// A node that was set up after a revocation never receives the void statement, so this is its only evidence.
    fn record_stalled_gaps(&mut self, now: Now) -> Result<(), CommitError> {
        if now.mono < self.backlog.deletion.next_gap_check
            || !self.views().origins.has_revocations()
        {
            return Ok(());
        }

        let gaps = if self.has_member_revoked_key() {
            self.replica.unserved_gaps()
        } else {
            Pruned::default()
        };
        let state = &mut self.backlog.deletion;

        // Gaps are normal during a catch-up, so they count only if nothing has changed since the previous check.
        let stalled = if state.gaps == gaps {
            gaps.clone()
        } else {
            Pruned::default()
        };
        state.gaps = gaps;
        state.next_gap_check = now.mono.plus(GAP_STALL_MS);

        self.save_progress(|progress| progress.missing.merge(&stalled))
    }

    fn has_member_revoked_key(&self) -> bool {
        let revoked_logs = self.views().origins.revoked_logs();
        let revocations = self.replica.trust().charter().revocations();
        revoked_logs.iter().any(|(log, _)| self.is_member_log(log))
            || revocations
                .iter()
                .any(|revoked| revoked.only_of == Some(self.me.member))
    }

    /// Returns whether a node of this member wrote `log`.
    fn is_member_log(&self, log: &LogId) -> bool {
        let origin = self.views().origins.get(log);
        origin.is_some_and(|origin| origin.member == self.me.member)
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

        let statement = Statement::DeleteNow {
            statements,
            signature,
        };
        let written = self.empty_write(record);
        Ok(Outcome::Statements(written, vec![statement.encode()]))
    }

    /// Resumes the suspended deletions, and builds statements for this member's missing entries.
    pub(crate) fn confirm_deletions(&mut self, snapshot: &Snapshot) -> Result<Outcome, LocalError> {
        let statements = self.statements_for_missing(snapshot)?;
        // Resuming a deletion is local, so only the statements require the right to publish.
        if !statements.is_empty()
            && let Some(error) = self.admission_error()
        {
            return Err(LocalError::NotAdmitted(error));
        }

        self.save_progress(|progress| progress.suspended.clear())
            .map_err(|_| self.write_error())?;
        let written = self.empty_write(RecordId([0; 16]));
        Ok(if statements.is_empty() {
            Outcome::Unchanged(written)
        } else {
            Outcome::Statements(written, statements)
        })
    }

    /// Returns an erasure of the changes that are missing from entries, and a checkpoint of the absent entries.
    fn statements_for_missing(&self, snapshot: &Snapshot) -> Result<Vec<Vec<u8>>, LocalError> {
        let views = self.views();
        let missing = &views.origins.deletion_progress().missing;
        let hidden = self.replica.removals().for_member(self.me.member);

        let mut erased: BTreeSet<ChangeRef> = self
            .replica
            .omitted_changes()
            .filter(|change| missing.has_entry(change.log, change.seq.0))
            .copied()
            .collect();
        let mut absent = Pruned::default();

        let own_entries = missing
            .entry_ranges()
            .filter(|(log, _, _)| self.is_member_log(log))
            .flat_map(|(log, from, to)| {
                (from..to.min(self.replica.extent(&log))).map(move |seq| (log, seq))
            });
        for (log, seq) in own_entries.take(CONFIRMED_ENTRIES_MAX) {
            let entries = views
                .branches(snapshot, log, Seq(seq))
                .map_err(|error| LocalError::Unreadable(error_chain(&error)))?;
            if entries.is_empty() {
                absent.insert_entries(log, seq, seq + 1);
            }

            for entry in entries {
                for index in 0..entry.entry.header.change_count {
                    if entry.is_dropped(index) && !hidden.contains(&entry.change_ref(index)) {
                        erased.insert(entry.change_ref(index));
                    }
                }
            }
        }

        // Peers have the rest of an entry from which they omitted changes.
        for change in &erased {
            absent.remove_entries(change.log, change.seq.0, change.seq.0 + 1);
        }
        if !erased.is_empty() && !self.may_erase(erased.len()) {
            return Err(LocalError::TooManyErased);
        }
        // The record of a deleted change is no longer known.
        let erased = Vec::from_iter(erased.into_iter().map(|change| (change, RecordId([0; 16]))));
        let named = NamedChanges {
            changes: erased,
            ranges: Vec::new(),
        };
        let mut statements = named.encode("no copy survives");
        // Whole entries can only have been deleted under an epoch that sets a retention period.
        let mut epochs = self.replica.trust().charter().epochs().iter().rev();
        if let Some(signed) = epochs.find(|signed| signed.epoch().retention.is_some()) {
            statements.extend(encode_checkpoints(signed.epoch().epoch, &absent));
        }
        Ok(statements)
    }

    /// Returns the result of an operation that has no stream position.
    fn empty_write(&self, record: RecordId) -> WriteResult {
        WriteResult {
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
