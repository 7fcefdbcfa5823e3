//! Application of pending changes whose dependencies have arrived.

use std::collections::BTreeSet;

use vatra_protocol::RecordId;
use vatra_protocol::erasure::DroppedChanges;
use vatra_record::{ApplyOutcome, MissingDependency, Record};
use vatra_schema::enums::Tlp;
use vatra_store::{ReadError, Snapshot};

use super::record_state::{RecordState, UnblockedChange};
use super::round::Round;
use super::{CHUNK_UNBLOCKED_MAX, Projector, Reason, inject_faults};
use crate::Result;
use crate::pending::{self, ChangeLocation, PendingChange};
use crate::views::has_position;

impl Projector {
    /// Returns the pending changes that are expected to get an event, and that a portable cursor must not cover.
    ///
    /// This omits those whose dependency a statement or a cutoff may have removed, because they can wait forever. If such
    /// a dependency is only late, the cursor does not cover it, and another node delivers its record from there on. If it
    /// is restored, a notice follows. The same applies to a response that waits for a label, whose stamp may be false.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn awaited_changes(&self, snapshot: &Snapshot) -> Result<Vec<ChangeLocation>, ReadError> {
        let pending = pending::all(snapshot)?;
        if pending.is_empty() {
            return Ok(Vec::new());
        }

        let origins = &self.views.origins;
        let mut removers = BTreeSet::new();
        for (member, dropped) in origins.erasure_ledger().iter() {
            if *dropped != DroppedChanges::default() {
                removers.insert(member);
            }
        }

        // A cutoff can void a log of which this node has never stored an entry, so it counts for every member.
        let has_cutoffs = origins.has_revocations();

        let mut below_stamp = BTreeSet::new();
        for (record, dependency, _) in &pending {
            if matches!(dependency, MissingDependency::Label(_)) {
                below_stamp.insert(*record);
            }
        }

        let mut awaited = Vec::new();
        for (record, dependency, location) in pending {
            let may_wait_forever = match dependency {
                // The ID of a record does not reveal its owner. One that exists has a change that waits for its repair.
                MissingDependency::Create => {
                    (has_cutoffs || !removers.is_empty()) && self.is_absent(snapshot, record)?
                }
                MissingDependency::Label(_) => true,
                // The change may follow the response that waits for the label.
                MissingDependency::Change(_) if below_stamp.contains(&record) => true,
                // A change depends only on those of the same member.
                MissingDependency::Change(_) => {
                    let author = origins.get(&location.log);
                    has_cutoffs || author.is_some_and(|author| removers.contains(&author.member))
                }
            };

            if !may_wait_forever || self.backlog.contains(&(record, dependency)) {
                awaited.push(location);
            }
        }

        Ok(awaited)
    }

    /// Returns whether `record` is known not to be visible. An unreadable one is not.
    fn is_absent(&self, snapshot: &Snapshot, record: RecordId) -> Result<bool, ReadError> {
        if !has_position(snapshot, record)? {
            return Ok(true);
        }
        Ok(matches!(self.views.is_visible(snapshot, record), Ok(false)))
    }

    /// Applies the changes that wait for the `arrived` dependencies or for a label that the record has and, transitively,
    /// the changes that wait for those.
    ///
    /// Returns the changes merged into the record, oldest first. Changes that do not fit in this commit stay in the
    /// backlog.
    fn unblock(
        &mut self,
        round: &mut Round<'_>,
        state: &mut RecordState,
        record: RecordId,
        arrived: Vec<MissingDependency>,
    ) -> Result<Vec<UnblockedChange>> {
        // The labels are at the bottom of the stack, because an unblocked change can raise the record's.
        let labels = Tlp::ALL.iter().rev().copied().map(MissingDependency::Label);
        let mut dependencies = Vec::from_iter(labels.chain(arrived));

        let at = self.current_change;
        let current_entry = round.out.hashes.last().copied();
        let mut unblocked = Vec::new();
        while let Some(dependency) = dependencies.pop() {
            if let MissingDependency::Label(label) = dependency
                && Some(label) > state.record.as_ref().and_then(Record::label)
            {
                continue;
            }

            let capacity = CHUNK_UNBLOCKED_MAX.saturating_sub(round.unblocked);
            let (rows, mut has_more) = state.waiting_for(round, record, dependency, capacity)?;
            let before = round.unblocked;
            for (key, location, pending) in rows {
                if round.unblocked >= CHUNK_UNBLOCKED_MAX {
                    has_more = true;
                    break;
                }

                let pending = match pending {
                    Some(pending) => Some(pending),
                    None => self.read_pending(round, record, location)?,
                };
                let Some(pending) = pending else {
                    continue;
                };

                round.unblocked += 1;
                if let Some(done) = self.apply_pending(round, state, record, key, pending) {
                    dependencies.push(MissingDependency::Change(done.pending.id));
                    unblocked.push(done);
                }
            }

            // Requeue only after progress or for lack of capacity. Retrying unreadable rows would loop forever.
            if has_more && (capacity == 0 || round.unblocked > before) {
                round.out.backlog.insert((record, dependency), true);
            }
        }

        // Applying pending changes overwrote the crash marker. Point it back at the entry being projected.
        self.current_change = at;
        if let Some(entry) = current_entry {
            self.crash_marker.begin(entry);
        }

        unblocked.sort_by_key(|done| (done.pending.entry.entry.header.hlc, done.pending.id));
        Ok(unblocked)
    }

    fn read_pending(
        &self,
        round: &Round<'_>,
        record: RecordId,
        location: ChangeLocation,
    ) -> Result<Option<PendingChange>> {
        // The snapshot does not contain the entries of this chunk.
        let at = (location.log, location.seq);
        let in_round = round
            .entries
            .iter()
            .find(|entry| (entry.stored, entry.entry.header.seq) == at);
        let read = match in_round {
            Some(entry) => pending::from_entry(entry.clone(), location.index),
            None => pending::read(&self.views, &round.snapshot, location),
        };
        match read {
            Ok(pending) => Ok(Some(pending)),
            Err(error) if error.is_io() => Err(error),
            Err(error) => {
                tracing::error!(%record, error = format!("{error:#}"), "failed to read a pending change");
                Ok(None)
            }
        }
    }

    /// Applies one pending change. Returns it if it was merged into the record, or restricts it.
    fn apply_pending(
        &mut self,
        round: &mut Round<'_>,
        state: &mut RecordState,
        record_id: RecordId,
        key: Vec<u8>,
        pending: PendingChange,
    ) -> Option<UnblockedChange> {
        let location = pending.location();
        let at = (location.log, location.seq, location.index);
        self.current_change = Some(at);
        state.is_changed = true;
        state.pending_updates.insert(key, None);
        if self.views.is_past_end(&pending.entry) || round.is_hidden(&pending.entry, pending.index)
        {
            return None;
        }

        let change = pending.entry.change(pending.index).ok();
        let Some(change) = change.filter(|_| !round.skipped.contains(&at)) else {
            round.suppress(&pending.entry, pending.index, Reason::Panicked);
            return None;
        };

        self.crash_marker.begin(pending.entry.hash);
        inject_faults(&*self.crash_marker, &change);
        if self.views.origins.is_withheld(&pending.entry) {
            return self.restrict(state, pending, &change);
        }

        let record = state.record.as_mut().expect("record should be loaded");
        let authored = pending.entry.authored(pending.index, &change);
        if let Some(dependency) = record.missing_dependency(authored) {
            state.add_pending(record_id, dependency, pending.clone());
            return self.restrict(state, pending, &change);
        }

        state.is_edited = true;

        match record.apply(authored) {
            ApplyOutcome::Rejected(reason) => {
                round.suppress(&pending.entry, pending.index, Reason::Rejected(reason));
                None
            }
            ApplyOutcome::Waiting | ApplyOutcome::Overflow => {
                state.add_pending(record_id, MissingDependency::Create, pending);
                None
            }
            ApplyOutcome::Applied | ApplyOutcome::Duplicate | ApplyOutcome::Suppressed(_) => {
                let reason = record
                    .suppression_reason(pending.section, &pending.id)
                    .map(Reason::Suppressed);
                Some(UnblockedChange {
                    pending,
                    reason,
                    is_restriction: false,
                })
            }
        }
    }

    /// Applies the pending changes that earlier commits left in the backlog.
    pub(super) fn process_backlog(&mut self, round: &mut Round<'_>) -> Result<()> {
        for (record, dependency) in self.backlog.clone() {
            if round.unblocked >= CHUNK_UNBLOCKED_MAX {
                break;
            }

            // Remove the item first, so that a corrupt record is not retried forever. `unblock` queues it again if
            // changes remain.
            round.out.backlog.insert((record, dependency), false);
            if let Err(error) = self.process_backlog_one(round, record, dependency) {
                if error.is_io() {
                    return Err(error);
                }
                tracing::error!(%record, error = format!("{error:#}"), "failed to apply pending changes");
            }
        }

        self.current_change = None;
        Ok(())
    }

    fn process_backlog_one(
        &mut self,
        round: &mut Round<'_>,
        record: RecordId,
        dependency: MissingDependency,
    ) -> Result<()> {
        let mut state = self.take_record_state(round, record)?;
        let has_dependency = |record: &&Record| match dependency {
            MissingDependency::Change(id) => record.has_change(&id),
            MissingDependency::Create | MissingDependency::Label(_) => true,
        };
        let loaded = state.record.as_ref().filter(has_dependency);
        let result = match loaded.and_then(Record::view) {
            // The dependency was retracted by a revocation after it arrived.
            None => Ok(()),
            Some(_) => self.unblock_and_emit(round, &mut state, record, vec![dependency]),
        };

        round.records.insert(record, state);
        result
    }

    /// Applies the pending changes that wait for `dependencies` or for a label that the record has, and emits their events.
    pub(super) fn unblock_and_emit(
        &mut self,
        round: &mut Round<'_>,
        state: &mut RecordState,
        record: RecordId,
        dependencies: Vec<MissingDependency>,
    ) -> Result<()> {
        let unblocked = self.unblock(round, state, record, dependencies)?;
        if !unblocked.is_empty()
            && let Some(view) = state.record.as_ref().and_then(Record::view)
        {
            let kind = view.kind();
            let payload = state.set_view(round, view);
            state.emit_unblocked(round, record, kind, payload, unblocked);
        }
        Ok(())
    }
}

impl RecordState {
    /// Returns the index keys and locations of the changes that wait for `dependency`, and whether more exist.
    ///
    /// Changes that became pending in this chunk are returned in decoded form too.
    #[expect(clippy::type_complexity, reason = "used in one place")]
    fn waiting_for(
        &self,
        round: &Round<'_>,
        record: RecordId,
        dependency: MissingDependency,
        max: usize,
    ) -> Result<(Vec<(Vec<u8>, ChangeLocation, Option<PendingChange>)>, bool)> {
        let prefix = pending::prefix(record, dependency);
        let fresh = self
            .pending_updates
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix))
            .filter_map(|(key, pending)| Some((key.clone(), pending.clone()?)));
        let mut rows: Vec<_> = fresh
            .map(|(key, pending)| (key, pending.location(), Some(pending)))
            .collect();
        let mut has_more = false;
        if self.has_pending_rows {
            // Read extra rows, because the snapshot still contains those that this chunk deleted.
            let deleted = self.pending_updates.len();
            let (stored, more) = pending::waiting_for(
                &round.snapshot,
                record,
                dependency,
                max.saturating_add(deleted),
            )?;
            rows.extend(
                stored
                    .into_iter()
                    .filter(|(key, _)| !self.pending_updates.contains_key(key))
                    .map(|(k, p)| (k, p, None)),
            );
            has_more = more;
        }

        Ok((rows, has_more))
    }
}
