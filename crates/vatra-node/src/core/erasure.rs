//! Erasing: the owner's statement, this member's own in answer to it, and the list beside the fence.

use std::collections::BTreeSet;

use anyhow::Context;
use vatra_model::erasure::{ChangeRef, ERASED_MAX, Forgotten, STATEMENT_ITEMS_MAX, Statement};
use vatra_model::view::View;
use vatra_model::{MonoMs, Position, RecordId};
use vatra_projection::ProjectionError;
use vatra_projection::rows::FORGOTTEN;
use vatra_projection::views::has_position;
use vatra_replica::Now;
use vatra_store::{Commit, Snapshot};

use super::NodeCore;
use super::calls::Outcome;
use super::local::{LocalError, check_writer};

/// Rest between two steps of dropping, or of looking for what to prune, in milliseconds.
pub(super) const PACE_MS: u64 = 4;
/// Steps that are taken before anybody hears that a statement is stored; most records are gone by then.
const STEPS_AT_ONCE: usize = 4;
/// Least and most time between two looks at what this member owes to erasures, in milliseconds.
const LOOK_MS: (u64, u64) = (1_000, 60_000);

#[derive(Default)]
pub(super) struct Erasing {
    /// Records that this member's statements name.
    pub(super) own: BTreeSet<RecordId>,
    /// What the file beside the fence has.
    kept: Forgotten,
    next_step: MonoMs,
    next_look: MonoMs,
}

fn statements(reason: &str, changes: &[(ChangeRef, RecordId)]) -> Vec<Vec<u8>> {
    changes
        .chunks(STATEMENT_ITEMS_MAX)
        .map(|changes| Statement::Erase { reason: reason.to_owned(), changes: changes.to_vec() }.encode())
        .collect()
}

impl NodeCore {
    /// What erases a record of this member, with its parts.
    pub(super) fn erase(&self, snapshot: &Snapshot, view: &View, reason: &str) -> Result<Outcome, LocalError> {
        check_writer(self.me.member, &[view.summary().owner])?;
        let unreadable = |error: ProjectionError| LocalError::Unreadable(format!("{error:#}"));
        let (views, mut named) = (self.views(), Vec::new());
        for record in views.with_parts(snapshot, view.id()).map_err(unreadable)?.records() {
            // The first is named whoever wrote it: so other writers learn of their parts.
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
        Ok(Outcome::Statements(receipt, statements(if view.audience().is_some() { "" } else { reason }, &named)))
    }

    /// Leaves room for what other nodes of this member erase meanwhile.
    fn may_erase(&self, changes: usize) -> bool {
        self.replica.forgotten().of(self.me.member).erased.len() + changes <= ERASED_MAX / 4 * 3
    }

    /// At a start: the store drops what it has not yet, and what only the list beside the fence knows of, before anything is
    /// served.
    pub(super) fn restore_erasures(&mut self, now: Now) -> anyhow::Result<()> {
        const OLD: &str = "the store is an old copy with records that were erased since, and they cannot be dropped";
        let stored = self.views().origins.forgotten();
        let mut all = Forgotten::decode(&self.disk.fence.erasures())?;
        self.backlog.erasing.kept = all.clone();
        all.merge(&stored);
        if all != stored {
            self.keep(&Commit { meta: vec![(FORGOTTEN, all.encode())], ..Commit::default() }).context(OLD)?;
            self.projector.apply_statements(all.clone());
            while self.projector.is_forgetting() {
                self.forget_some(now).context(OLD)?;
            }
        }
        // A full disk keeps no node from starting; the rest is done when there is room.
        while self.projector.is_erasing() && self.forget_some(now).is_ok() {}
        // Readers begin with what the store has now.
        self.outputs.clear();
        self.replica.restore_forgotten(all, &mut Vec::new());
        self.note_own_erasures();
        Ok(())
    }

    /// New statements are durable. What fails here is tried again with the backlog.
    pub(super) fn statements_stored(&mut self, now: Now) {
        self.note_own_erasures();
        self.backlog.erasing.next_look = self.backlog.erasing.next_look.min(now.mono.plus(LOOK_MS.0));
        let _ = self.keep_beside_fence();
        for _ in 0..STEPS_AT_ONCE {
            if !self.projector.is_erasing() || self.forget_some(now).is_err() {
                break;
            }
        }
    }

    fn note_own_erasures(&mut self) {
        let origins = &self.projector.views.origins;
        let named = origins.forgotten().of(self.me.member).clone();
        self.backlog.erasing.own =
            named.erased.iter().map(|(change, erased)| origins.masked_record(change, erased.record)).collect();
    }

    fn keep_beside_fence(&mut self) -> anyhow::Result<()> {
        let forgotten = self.views().origins.forgotten();
        if forgotten != self.backlog.erasing.kept {
            self.disk.wait.during(|| self.disk.fence.keep_erasures(&forgotten.encode()))?;
            self.backlog.erasing.kept = forgotten;
        }
        Ok(())
    }

    fn forget_some(&mut self, now: Now) -> anyhow::Result<()> {
        let projected = self.projector.forget_some(self.me.key, self.disk.next_position(), now.wall)?;
        if !projected.commit.is_empty() {
            self.keep(&projected.commit)?;
        }
        self.publish(projected);
        Ok(())
    }

    pub(super) fn forgetting_due(&self) -> Option<MonoMs> {
        let Erasing { next_step, next_look, .. } = self.backlog.erasing;
        if self.projector.is_forgetting() {
            Some(next_step)
        } else {
            (!self.replica.forgotten().is_empty()).then_some(next_look)
        }
    }

    pub(super) fn continue_forgetting(&mut self, now: Now) -> anyhow::Result<()> {
        if !self.projector.is_forgetting() || now.mono < self.backlog.erasing.next_step {
            return Ok(());
        }
        self.backlog.erasing.next_step = now.mono.plus(PACE_MS);
        self.forget_some(now)
    }

    /// Erases what this member wrote of records that were erased: its answers, and edits that crossed the statement.
    pub(super) fn follow_erasures(&mut self, now: Now) -> anyhow::Result<()> {
        if self.replica.forgotten().is_empty()
            || self.projector.is_erasing()
            || now.mono < self.backlog.erasing.next_look
        {
            return Ok(());
        }
        self.backlog.erasing.next_look = now.mono.plus(LOOK_MS.1);
        self.note_own_erasures();
        let views = self.views().clone();
        let (snapshot, forgotten, mut due) = (views.reader.snapshot()?, views.origins.forgotten(), BTreeSet::new());
        let named = forgotten.iter().flat_map(|(_, dropped)| &dropped.erased);
        for record in
            BTreeSet::from_iter(named.map(|(change, erased)| views.origins.masked_record(change, erased.record)))
        {
            // One that cannot be read has its turn at a later look.
            due.extend(self.owed_for(&snapshot, record).unwrap_or_default());
        }
        // A record that is not here may only not have come yet.
        if !due.is_empty() && (!self.replica.is_level() || self.projector.has_work()) {
            self.backlog.erasing.next_look = now.mono.plus(LOOK_MS.0);
            due.clear();
        }
        if !self.may_erase(due.len()) {
            due.clear();
        }
        // Without its statement nobody new would take the entry. That may have been lost with a store, or cut off by a revocation.
        if self.replica.holds_own_logs() {
            let lost = forgotten
                .of(self.me.member)
                .erased
                .iter()
                .filter(|(_, erased)| views.valid_entry(&snapshot, &erased.by).is_none());
            due.extend(lost.map(|(change, erased)| (*change, erased.record)));
            self.repeat_lost_checkpoint(&snapshot);
        }
        self.sign_later(statements("", &Vec::from_iter(due)));
        self.keep_beside_fence()
    }

    /// This member's changes of a record that a statement names. Anybody can name a record; only its owner can make it vanish.
    fn owed_for(&self, snapshot: &Snapshot, record: RecordId) -> anyhow::Result<Vec<(ChangeRef, RecordId)>> {
        let views = self.views();
        let is_erased = match views.view(snapshot, record)? {
            Some(View::Part(part)) => !has_position(snapshot, part.alert)?,
            Some(view) => view.summary().owner == self.me.member && self.backlog.erasing.own.contains(&record),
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
