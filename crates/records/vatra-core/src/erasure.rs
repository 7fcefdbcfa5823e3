//! Erasure of records.
//!
//! A record's owner signs an erase statement, which hides the record. Once that statement is due (see `deletion`), every
//! other member signs one for its own changes to that record.
//! The list of erasures is also kept next to the fence, so that restoring an old store cannot bring erased records
//! back.

use std::collections::BTreeSet;

use vatra_projection::ProjectionError;
use vatra_projection::projector::is_in_grace_period;
use vatra_projection::views::has_position;
use vatra_protocol::erasure::{
    ChangeRef, ErasedRange, ErasureLedger, HeldStatement, STATEMENT_ITEMS_MAX, Statement,
};
use vatra_protocol::pacing::Backoff;
use vatra_protocol::{MonoMs, RecordId};
use vatra_replica::{Batch, Input, Now};
use vatra_schema::Change;
use vatra_schema::view::View;
use vatra_store::Snapshot;

use crate::calls::Outcome;
use crate::files::part_name;
use crate::local::{LocalError, check_writer};
use crate::retained::Retained;
use crate::{CoreError, NodeCore, StartError, error_chain};

/// Pause between two steps of removing records or of scanning for records to prune, in milliseconds.
pub(crate) const STEP_INTERVAL_MS: u64 = 4;
/// Number of removal steps that run before a stored statement is acknowledged. This is enough to remove most records.
const IMMEDIATE_STEPS: usize = 4;
/// Minimum and maximum interval between checks for changes that this member must erase, in milliseconds. It doubles
/// after each check, and starts again with each new statement.
const CHECK_INTERVAL: Backoff = Backoff {
    min_ms: 1_000,
    max_ms: 60_000,
};

/// Erasures for sources stop when this fraction of a node's limit is used, because personal data needs the rest.
const RESTRICTED_SHARE_DIVISOR: usize = 4;

#[derive(Default)]
pub(crate) struct ErasureState {
    /// Records named in this member's erase statements.
    pub(crate) own: BTreeSet<RecordId>,
    /// The contents of the erasure list next to the fence.
    pub(crate) retained: Retained,
    next_step: MonoMs,
    next_check: MonoMs,
    /// Number of checks since statements were last stored.
    checks: u32,
}

/// The changes that an erasure names.
#[derive(Default)]
pub(crate) struct NamedChanges {
    /// Changes with their masked record IDs.
    pub(crate) changes: Vec<(ChangeRef, RecordId)>,
    /// The parts of files.
    pub(crate) ranges: Vec<ErasedRange>,
}

impl NamedChanges {
    fn len(&self) -> usize {
        self.changes.len() + self.ranges.len()
    }

    /// Encodes the statements. Each repeats the first change, so that all of them can be found by its record.
    pub(crate) fn encode(&self, reason: &str) -> Vec<Vec<u8>> {
        let Some((first, rest)) = self.changes.split_first() else {
            return Vec::new();
        };

        let mut changes = rest.iter().copied();
        let mut ranges = self.ranges.iter().copied();
        let mut statements = Vec::new();
        while statements.is_empty() || changes.len() + ranges.len() > 0 {
            let mut listed = vec![*first];
            listed.extend(changes.by_ref().take(STATEMENT_ITEMS_MAX - 1));
            let statement = Statement::Erase {
                reason: reason.to_owned(),
                ranges: ranges
                    .by_ref()
                    .take(STATEMENT_ITEMS_MAX - listed.len())
                    .collect(),
                changes: listed,
            };
            statements.push(statement.encode());
        }

        statements
    }
}

impl NodeCore {
    /// Builds the statements that erase one of this member's records and its parts.
    pub(crate) fn erase(
        &self,
        snapshot: &Snapshot,
        view: &View,
        reason: &str,
    ) -> Result<Outcome, LocalError> {
        check_writer(self.me.member, &[view.summary().owner])?;
        let named = self
            .changes_of_own_record(snapshot, view)
            .map_err(|error| LocalError::Unreadable(error_chain(&error)))?;
        if !self.may_erase(named.len()) {
            return Err(LocalError::TooManyErased);
        }
        let written = self.latest_receipt(snapshot, view.id())?;

        // Statements are not sealed, so the reason must not disclose anything about a sealed record.
        let reason = if view.audience().is_some() {
            ""
        } else {
            reason
        };

        Ok(Outcome::Statements(written, named.encode(reason)))
    }

    /// Like [`NodeCore::erase`], for an alert that its source has restricted.
    pub(crate) fn erase_restricted(
        &self,
        snapshot: &Snapshot,
        view: &View,
    ) -> Result<Outcome, LocalError> {
        let named = self.changes_of_own_record(snapshot, view)?;
        let ledger = self.replica.removals();
        let (used, allowed) = ledger.erased_usage(self.me.member, self.me.key);
        if used + named.len() > allowed / RESTRICTED_SHARE_DIVISOR {
            return Err(LocalError::TooManyErased);
        }

        self.erase(snapshot, view, "Restricted by its source")
    }

    /// Returns the changes that the owner names when it erases a record and its parts.
    pub(crate) fn changes_of_own_record(
        &self,
        snapshot: &Snapshot,
        view: &View,
    ) -> Result<NamedChanges, ProjectionError> {
        let views = self.views();
        let records: Vec<RecordId> = views.with_parts(snapshot, view.id())?.records().collect();
        let mut files = Vec::new();
        if let Some(alert) = view.as_alert() {
            // Other writers erase their own files, which could otherwise exhaust our limit of erased changes.
            for part in alert.file_parts(self.me.member) {
                for (entry, index) in views.changes_of(snapshot, part)? {
                    files.push((entry.change_ref(index), entry.entry.header.change_count));
                }
            }
        }

        let mut named = Vec::new();
        for record in records {
            for (nth, (entry, index)) in views.changes_of(snapshot, record)?.into_iter().enumerate()
            {
                // Always include a record's first change, regardless of its author. This tells other writers which of
                // their parts to erase.
                if nth == 0 || entry.origin.member == self.me.member {
                    let change = entry.change_ref(index);
                    named.push((change, views.origins.masked_record(&change, record)));
                }
            }
        }
        Ok(NamedChanges {
            changes: named,
            ranges: ErasedRange::covering(files),
        })
    }

    pub(crate) fn may_erase(&self, changes: usize) -> bool {
        self.replica
            .removals()
            .may_erase(self.me.member, self.me.key, changes)
    }

    /// Completes outstanding erasures at startup, before any request is served.
    ///
    /// This includes erasures that appear only in the list next to the fence, as happens after an old store has been
    /// restored.
    pub(crate) fn restore_erasures(&mut self, now: Now) -> Result<(), StartError> {
        let stored = self.views().origins.erasure_ledger();
        self.backlog.erasure.retained = Retained::load(&self.disk.fence)?;
        let mut all = self.backlog.erasure.retained.ledger.clone();
        all.merge(&stored);
        all.apply_charter(self.replica.trust().charter());

        // The store may still show erased records, so a failure to hide them must prevent startup.
        if all != stored {
            let batch = Batch {
                removals: Some(all.clone()),
                hlc: self.projector.state.hlc,
                ..Batch::default()
            };
            let projected = self
                .project_and_commit(now, &batch, 0, None)
                .map_err(StartError::StaleStore)?;
            self.publish(projected);
            while self.projector.has_removal_work() {
                self.removal_step(now).map_err(StartError::StaleStore)?;
            }
        }

        // A full disk must not prevent startup. The backlog finishes the work once there is space.
        while self.projector.is_erasing() && self.removal_step(now).is_ok() {}

        // Discard the updates, because readers initialise from the store after this point.
        self.outputs.clear();
        self.replica.restore_removals(all, &mut Vec::new());
        self.refresh_own_erasures();
        self.start_grace_periods(now);
        self.restore_retained_entries();
        let _retried_later = self.save_retained();
        Ok(())
    }

    /// Starts applying statements that have just become durable. The backlog retries anything that fails here.
    pub(crate) fn on_statements_stored(&mut self, now: Now) {
        self.refresh_own_erasures();
        self.count_grace_periods(now);
        self.backlog.erasure.next_check = self
            .backlog
            .erasure
            .next_check
            .min(now.mono.plus(CHECK_INTERVAL.min_ms));
        self.backlog.erasure.checks = 0;

        let _ = self.save_retained();
        for _ in 0..IMMEDIATE_STEPS {
            if !self.projector.is_erasing() || self.removal_step(now).is_err() {
                break;
            }
        }
    }

    fn refresh_own_erasures(&mut self) {
        let origins = &self.projector.views.origins;
        let named = origins.erasure_ledger().for_member(self.me.member).clone();
        self.backlog.erasure.own = named
            .erased
            .iter()
            .map(|(change, erased)| origins.masked_record(change, erased.record))
            .collect();
    }

    fn removal_step(&mut self, now: Now) -> Result<(), CoreError> {
        let projected = self.projector.project_removal_step(
            self.me.key,
            self.disk.next_position(),
            now.wall,
        )?;
        if !projected.commit.is_empty() {
            self.commit_rows(&projected.commit)?;
        }

        self.publish(projected);
        Ok(())
    }

    /// Returns the time of the next removal step, or of the next check for changes that this member must erase.
    pub(crate) fn removal_deadline(&self) -> Option<MonoMs> {
        if self.projector.has_removal_work() {
            Some(self.backlog.erasure.next_step)
        } else if self.replica.removals().is_empty() {
            None
        } else {
            Some(self.backlog.erasure.next_check)
        }
    }

    pub(crate) fn continue_removal(&mut self, now: Now) -> Result<(), CoreError> {
        if !self.projector.has_removal_work() || now.mono < self.backlog.erasure.next_step {
            return Ok(());
        }
        self.backlog.erasure.next_step = now.mono.plus(STEP_INTERVAL_MS);
        self.removal_step(now)
    }

    /// Signs erase statements for this member's changes to erased records: its responses, its desk notes, and
    /// edits that were concurrent with the erasure.
    ///
    /// It waits until the erasure is due, unless this node signed it. A statement of its own would outlive a revocation
    /// of the erasure's signer.
    pub(crate) fn erase_own_contributions(&mut self, now: Now) -> Result<(), CoreError> {
        if self.replica.removals().is_empty()
            || self.projector.is_erasing()
            || now.mono < self.backlog.erasure.next_check
        {
            return Ok(());
        }

        let state = &mut self.backlog.erasure;
        state.next_check = now.mono.plus(CHECK_INTERVAL.delay_ms(state.checks));
        state.checks += 1;
        self.refresh_own_erasures();

        let snapshot = self.views().reader.snapshot()?;
        let ledger = self.views().origins.erasure_ledger();
        let deleted = self.erased_records(&ledger, |held| held.is_due);
        let signed_here = self.erased_records(&ledger, |held| held.signer == self.me.key);
        let mut due = NamedChanges::default();
        let mut notes = Vec::new();
        for &record in signed_here.union(&deleted) {
            let is_due = deleted.contains(&record);

            // A record that cannot be read is retried in a later check.
            let is_erased = self.is_erased(&snapshot, record, is_due);
            if !is_erased.unwrap_or(false) {
                continue;
            }

            if let Ok(named) = self.changes_to_erase(&snapshot, record) {
                due.changes.extend(named.changes);
                due.ranges.extend(named.ranges);
            }
            notes.extend(self.notes_to_erase(&snapshot, record).unwrap_or_default());
        }

        // While this node is catching up, a missing record may not have arrived yet rather than been erased.
        let count = due.len() + notes.iter().map(NamedChanges::len).sum::<usize>();
        if count > 0 && (!self.replica.is_caught_up() || self.projector.has_work()) {
            self.backlog.erasure.next_check = now.mono.plus(CHECK_INTERVAL.min_ms);
        } else if self.may_erase(count) {
            // Each note has its own statement, because one that names only responses needs no second grace period.
            let mut statements = due.encode("");
            statements.extend(notes.iter().flat_map(|note| note.encode("")));
            self.queue_statements(statements);
        }

        self.expedite_responses(&snapshot, &ledger, &deleted);

        // A statement is not lost while its entry can still come back from the retained copies or from a peer.
        let is_restoring = self.restore_retained_entries();
        if !is_restoring && self.replica.has_complete_own_logs() {
            self.replace_lost_statements(&snapshot, &ledger);
        }
        self.save_retained()
    }

    /// Returns the records that are named by the erase statements for which `is_included` holds.
    fn erased_records(
        &self,
        ledger: &ErasureLedger,
        is_included: impl Fn(&HeldStatement) -> bool,
    ) -> BTreeSet<RecordId> {
        let mut records = BTreeSet::new();
        for (_, _, held) in ledger.all_statements() {
            if is_included(held)
                && let Statement::Erase { changes, .. } = &*held.statement
            {
                for (change, record) in changes {
                    records.insert(self.views().origins.masked_record(change, *record));
                }
            }
        }

        records
    }

    /// Ends the grace period of erasures that only name edits and parts of `deleted` records, which nothing can restore.
    fn expedite_responses(
        &mut self,
        snapshot: &Snapshot,
        ledger: &ErasureLedger,
        deleted: &BTreeSet<RecordId>,
    ) {
        let is_obsolete = |(change, record): &(ChangeRef, RecordId)| {
            let Some(parent) = self.parent_record(snapshot, change, *record) else {
                return false;
            };
            deleted.contains(&parent)
                && matches!(has_position(snapshot, parent), Ok(false))
                && matches!(is_in_grace_period(snapshot, parent), Ok(false))
        };

        let mut due = BTreeSet::new();
        for (_, by, held) in ledger.all_statements() {
            if !held.is_due
                && let Statement::Erase {
                    changes, ranges, ..
                } = &*held.statement
                && changes.iter().all(is_obsolete)
                && let Some(parts) = self.views().changes_in(snapshot, ranges)
                && parts
                    .into_iter()
                    .all(|part| is_obsolete(&(part, RecordId([0; 16]))))
            {
                due.insert(by.id);
            }
        }
        self.queue_due_statements(due);
    }

    /// Returns the record that an erased change edits, or the alert whose part it creates.
    fn parent_record(
        &self,
        snapshot: &Snapshot,
        change: &ChangeRef,
        named: RecordId,
    ) -> Option<RecordId> {
        let views = self.views();
        let record = views.origins.masked_record(change, named);
        match views
            .valid_entry(snapshot, change)?
            .change(change.index)
            .ok()?
        {
            Change::Edit(edit) if edit.record == record => Some(record),
            Change::Create(create) => Some(part_name(&create)?.alert),
            _ => None,
        }
    }

    /// Signs this member's statements again whose entries were neither stored nor retained. Without them, new nodes would reject the
    /// entries whose changes were deleted.
    fn replace_lost_statements(&mut self, snapshot: &Snapshot, ledger: &ErasureLedger) {
        let statements = ledger.statements(self.me.member);
        let hidden = &ledger.for_member(self.me.member).pruned;
        let (stored, lost): (Vec<_>, Vec<_>) = statements
            .filter(|(by, _)| !by.is_in_charter() && !hidden.has_change(by.log, by.seq, by.index))
            .partition(|(by, _)| self.views().valid_entry(snapshot, by).is_some());
        let mut due = BTreeSet::new();
        let mut replaced = BTreeSet::new();
        let mut again = BTreeSet::new();
        for (by, held) in lost
            .into_iter()
            .filter(|(_, held)| held.is_due || held.signer == self.me.key)
        {
            match stored
                .iter()
                .find(|(_, other)| other.statement == held.statement)
            {
                // The stored copy may have another signer, so it only replaces a statement that was already due.
                Some((copy, other)) if held.is_due || other.signer == held.signer => {
                    replaced.insert(by.id);
                    if held.is_due {
                        due.insert(copy.id);
                    }
                }
                _ => {
                    again.insert(held.statement.encode());
                }
            }
        }

        self.queue_statements(Vec::from_iter(again));
        if !replaced.is_empty() {
            self.queued_inputs
                .push(Input::UpdateStatements { due, replaced });
        }
    }

    /// Returns whether `record`, which a statement names, has really been erased.
    ///
    /// Any member can name a record in a statement, but only its owner's statement erases it.
    fn is_erased(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        is_due: bool,
    ) -> Result<bool, CoreError> {
        let views = self.views();
        let is_gone = |record| -> Result<bool, CoreError> {
            if has_position(snapshot, record)? {
                return Ok(false);
            }

            // Any member can make its own statement due, which must not end the grace period of the owner's.
            let must_wait = is_due && is_in_grace_period(snapshot, record)?;
            Ok(!must_wait)
        };
        match views.view(snapshot, record)? {
            Some(View::Part(part)) => is_gone(part.alert),
            Some(view) => {
                Ok(view.owner() == self.me.member && self.backlog.erasure.own.contains(&record))
            }
            None => is_gone(record),
        }
    }

    /// Returns this member's changes to the erased `record`.
    fn changes_to_erase(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<NamedChanges, CoreError> {
        let views = self.views();
        let changes = views.changes_of(snapshot, record)?;

        let mut named = NamedChanges::default();
        for (entry, index) in changes
            .iter()
            .filter(|(entry, _)| entry.origin.member == self.me.member)
        {
            let change = entry.change_ref(*index);
            named
                .changes
                .push((change, views.origins.masked_record(&change, record)));
            // The owner's statement names neither a co-writer's files nor a concurrent upload.
            named
                .ranges
                .extend(self.uploaded_parts(snapshot, entry, *index));
        }

        Ok(named)
    }
}
