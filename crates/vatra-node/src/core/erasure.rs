//! Erasure of records.
//!
//! A record's owner signs an erase statement, and every other member then signs one for its own changes to that record.
//! The list of erasures is also kept next to the fence, so that restoring an old store cannot bring erased records
//! back.

use std::collections::BTreeSet;

use anyhow::Context;
use vatra_model::erasure::{ChangeRef, ERASED_MAX, ErasureLedger, STATEMENT_ITEMS_MAX, Statement};
use vatra_model::view::View;
use vatra_model::{MonoMs, Position, RecordId};
use vatra_projection::ProjectionError;
use vatra_projection::rows::ERASURE_LEDGER;
use vatra_projection::views::has_position;
use vatra_replica::Now;
use vatra_store::{Commit, Snapshot};

use super::NodeCore;
use super::calls::Outcome;
use super::local::{LocalError, check_writer};

/// Pause between two steps of removing records or of scanning for records to prune, in milliseconds.
pub(super) const STEP_INTERVAL_MS: u64 = 4;
/// Number of removal steps that run before a stored statement is acknowledged. This is enough to remove most records.
const IMMEDIATE_STEPS: usize = 4;
/// Minimum and maximum interval between checks for changes that this member must erase, in milliseconds.
const CHECK_INTERVAL_MS: (u64, u64) = (1_000, 60_000);

#[derive(Default)]
pub(super) struct ErasureState {
    /// Records named in this member's erase statements.
    pub(super) own: BTreeSet<RecordId>,
    /// The contents of the erasure list next to the fence.
    persisted: ErasureLedger,
    next_step: MonoMs,
    next_check: MonoMs,
}

fn encode_statements(reason: &str, changes: &[(ChangeRef, RecordId)]) -> Vec<Vec<u8>> {
    changes
        .chunks(STATEMENT_ITEMS_MAX)
        .map(|changes| Statement::Erase { reason: reason.to_owned(), changes: changes.to_vec() }.encode())
        .collect()
}

impl NodeCore {
    /// Builds the statements that erase one of this member's records and its parts.
    pub(super) fn erase(&self, snapshot: &Snapshot, view: &View, reason: &str) -> Result<Outcome, LocalError> {
        check_writer(self.me.member, &[view.summary().owner])?;
        let unreadable = |error: ProjectionError| LocalError::Unreadable(format!("{error:#}"));
        let (views, mut named) = (self.views(), Vec::new());
        for record in views.with_parts(snapshot, view.id()).map_err(unreadable)?.records() {
            // Always include a record's first change, regardless of its author. This tells other writers which of their
            // parts to erase.
            let all = views.changes_of(snapshot, record).map_err(unreadable)?.into_iter().enumerate();
            let changes = all
                .filter(|(nth, (entry, _))| *nth == 0 || entry.origin.member == self.me.member)
                .map(|(_, (entry, index))| entry.change_ref(index));
            named.extend(changes.map(|change| (change, views.origins.masked_record(&change, record))));
        }
        if !self.may_erase(named.len()) {
            return Err(LocalError::TooManyErased);
        }
        let receipt =
            self.existing_receipt(snapshot, view.id(), snapshot.id(view.id())?.map_or(Position(0), |id| id.latest))?;
        Ok(Outcome::Statements(receipt, encode_statements(if view.audience().is_some() { "" } else { reason }, &named)))
    }

    /// Returns whether `changes` more erasures fit within three quarters of the limit. The rest is reserved for
    /// concurrent erasures by this member's other nodes.
    fn may_erase(&self, changes: usize) -> bool {
        self.replica.removals().for_member(self.me.member).erased.len() + changes <= ERASED_MAX / 4 * 3
    }

    /// Completes outstanding erasures at startup, before any request is served.
    ///
    /// This includes erasures that appear only in the list next to the fence, as happens after an old store has been
    /// restored.
    pub(super) fn restore_erasures(&mut self, now: Now) -> anyhow::Result<()> {
        const STALE_STORE: &str = "failed to remove records that were erased after this copy of the store was made";
        let stored = self.views().origins.erasure_ledger();
        let mut all = ErasureLedger::decode(&self.disk.fence.erasures())?;
        self.backlog.erasure.persisted = all.clone();
        all.merge(&stored);
        if all != stored {
            self.commit_rows(&Commit { meta: vec![(ERASURE_LEDGER, all.encode())], ..Commit::default() })
                .context(STALE_STORE)?;
            self.projector.apply_statements(all.clone());
            while self.projector.has_removal_work() {
                self.removal_step(now).context(STALE_STORE)?;
            }
        }
        // A full disk must not prevent startup. The backlog finishes the work once there is space.
        while self.projector.is_erasing() && self.removal_step(now).is_ok() {}
        // Discard the updates, because readers initialise from the store after this point.
        self.outputs.clear();
        self.replica.restore_removals(all, &mut Vec::new());
        self.refresh_own_erasures();
        Ok(())
    }

    /// Starts applying statements that have just become durable. The backlog retries anything that fails here.
    pub(super) fn on_statements_stored(&mut self, now: Now) {
        self.refresh_own_erasures();
        self.backlog.erasure.next_check = self.backlog.erasure.next_check.min(now.mono.plus(CHECK_INTERVAL_MS.0));
        let _ = self.persist_erasure_list();
        for _ in 0..IMMEDIATE_STEPS {
            if !self.projector.is_erasing() || self.removal_step(now).is_err() {
                break;
            }
        }
    }

    fn refresh_own_erasures(&mut self) {
        let origins = &self.projector.views.origins;
        let named = origins.erasure_ledger().for_member(self.me.member).clone();
        self.backlog.erasure.own =
            named.erased.iter().map(|(change, erased)| origins.masked_record(change, erased.record)).collect();
    }

    fn persist_erasure_list(&mut self) -> anyhow::Result<()> {
        let forgotten = self.views().origins.erasure_ledger();
        if forgotten != self.backlog.erasure.persisted {
            self.disk.wait.track(|| self.disk.fence.save_erasures(&forgotten.encode()))?;
            self.backlog.erasure.persisted = forgotten;
        }
        Ok(())
    }

    fn removal_step(&mut self, now: Now) -> anyhow::Result<()> {
        let projected = self.projector.project_removal_step(self.me.key, self.disk.next_position(), now.wall)?;
        if !projected.commit.is_empty() {
            self.commit_rows(&projected.commit)?;
        }
        self.publish(projected);
        Ok(())
    }

    pub(super) fn removal_deadline(&self) -> Option<MonoMs> {
        let ErasureState { next_step, next_check: next_look, .. } = self.backlog.erasure;
        if self.projector.has_removal_work() {
            Some(next_step)
        } else {
            (!self.replica.removals().is_empty()).then_some(next_look)
        }
    }

    pub(super) fn continue_removal(&mut self, now: Now) -> anyhow::Result<()> {
        if !self.projector.has_removal_work() || now.mono < self.backlog.erasure.next_step {
            return Ok(());
        }
        self.backlog.erasure.next_step = now.mono.plus(STEP_INTERVAL_MS);
        self.removal_step(now)
    }

    /// Signs erase statements for this member's changes to erased records: its responses, and edits that were
    /// concurrent with the erasure.
    pub(super) fn erase_own_contributions(&mut self, now: Now) -> anyhow::Result<()> {
        if self.replica.removals().is_empty()
            || self.projector.is_erasing()
            || now.mono < self.backlog.erasure.next_check
        {
            return Ok(());
        }
        self.backlog.erasure.next_check = now.mono.plus(CHECK_INTERVAL_MS.1);
        self.refresh_own_erasures();
        let views = self.views().clone();
        let (snapshot, forgotten, mut due) =
            (views.reader.snapshot()?, views.origins.erasure_ledger(), BTreeSet::new());
        let named = forgotten.iter().flat_map(|(_, dropped)| &dropped.erased);
        for record in
            BTreeSet::from_iter(named.map(|(change, erased)| views.origins.masked_record(change, erased.record)))
        {
            // A record that cannot be read is retried in a later check.
            due.extend(self.changes_to_erase(&snapshot, record).unwrap_or_default());
        }
        // While this node is catching up, a missing record may not have arrived yet rather than been erased.
        if !due.is_empty() && (!self.replica.is_caught_up() || self.projector.has_work()) {
            self.backlog.erasure.next_check = now.mono.plus(CHECK_INTERVAL_MS.0);
            due.clear();
        }
        if !self.may_erase(due.len()) {
            due.clear();
        }
        // Sign statements again that were lost with a store or cut off by a revocation. Without a valid statement, new
        // nodes would reject the entry whose changes were erased.
        if self.replica.has_complete_own_logs() {
            let lost = forgotten
                .for_member(self.me.member)
                .erased
                .iter()
                .filter(|(_, erased)| views.valid_entry(&snapshot, &erased.by).is_none());
            due.extend(lost.map(|(change, erased)| (*change, erased.record)));
            self.reissue_lost_checkpoint(&snapshot);
        }
        self.queue_statements(encode_statements("", &Vec::from_iter(due)));
        self.persist_erasure_list()
    }

    /// Returns this member's changes to `record` if the record has really been erased.
    ///
    /// Any member can name a record in a statement, but only its owner's statement erases it.
    fn changes_to_erase(&self, snapshot: &Snapshot, record: RecordId) -> anyhow::Result<Vec<(ChangeRef, RecordId)>> {
        let views = self.views();
        let is_erased = match views.view(snapshot, record)? {
            Some(View::Part(part)) => !has_position(snapshot, part.alert)?,
            Some(view) => view.summary().owner == self.me.member && self.backlog.erasure.own.contains(&record),
            None => !has_position(snapshot, record)?,
        };
        let changes = if is_erased { views.changes_of(snapshot, record)? } else { Vec::new() };
        let own = changes
            .iter()
            .filter(|(entry, _)| entry.origin.member == self.me.member)
            .map(|(entry, index)| entry.change_ref(*index));
        Ok(own.map(|change| (change, views.origins.masked_record(&change, record))).collect())
    }
}
