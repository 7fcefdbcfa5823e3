//! Incremental hiding and deletion of the changes that statements name, a few records per commit.
//!
//! A record loses the rows of all its hidden changes, which leaves it as it would be on a node that never received them.
//! Once the statement is due, the same steps run again and also remove the change bytes from their entries, or delete
//! the entries. The stored entries and rows therefore show which work remains, and it resumes after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::entry::CompressedChanges;
use vatra_protocol::erasure::ErasureLedger;
use vatra_protocol::{LogId, MemberCode, NodeKey, Position, RecordId, Seq, WallMs, codec};
use vatra_record::{MissingDependency, Record};
use vatra_replica::Batch;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{Summary, View};
use vatra_schema::{Change, RecordKind};
use vatra_store::{EntryRow, IdRow, MetaKey, PageLimits, Snapshot, StreamRow};
use vatra_stream::EventType;

use super::record_state::RecordState;
use super::retraction::retraction_of;
use super::round::{
    EventPayload, Round, decrement_count, increment_count, record_of, updated_type,
};
use super::{ProjectedChunk, Projector};
use crate::entry_codec::pack_entry;
use crate::error::{Context, Result, catch_panic};
use crate::expiry::{self, Expiry};
use crate::newer;
use crate::pending::{self, PENDING_READ_MAX, PendingChange, section_of};
use crate::views::exports::Residue;
use crate::views::{
    DecodedEntry, FLAG_EDITED, FOLLOW_UP, all_positions, event_kind, event_type, has_position,
    tombstone_json,
};

/// Maximum number of records or entries per commit. A step takes a few milliseconds, during which an urgent alert may
/// have to wait.
const STEP_ITEMS_MAX: usize = 16;
/// Number of stream rows that one sweep step scans.
const SWEEP_ROWS: usize = 512;
/// Time after an alert's last event for which pruning it emits a retraction even if it has ended, in milliseconds. Pruning
/// deletes the event of the ending, which a slow subscriber may not have read yet.
const RECENT_EVENT_MS: u64 = 7 * 86_400_000;

/// A unit of outstanding work. Steps run in the order of this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ErasureStep {
    /// Erases changes in one entry: its rank among the log's newly erased entries, the log and the sequence number.
    ///
    /// Ordering by rank keeps a large erasure from delaying a small one.
    Erase(usize, LogId, u64),
    /// Erases changes in a half-open range of entries.
    EraseRange(LogId, u64, u64),
    /// Prunes a log, starting at a sequence number.
    Prune(LogId, u64),
    /// Scans the stream after a position for obsolete notices, which are not listed in any record's history.
    Sweep(Position),
}

pub(super) type ErasureQueue = BTreeSet<ErasureStep>;

/// The state of one erasure commit.
struct ErasureRound<'b> {
    round: Round<'b>,
    records: BTreeSet<RecordId>,
    /// The alerts whose residue is up to date.
    residues: BTreeSet<RecordId>,
    /// The amount to add to the counter that [`crate::rows::garbage`] reads.
    garbage: u64,
}

/// A record rebuilt without its dropped changes. All reads complete before any row is changed.
struct RebuiltRecord {
    id: IdRow,
    digest_item: Option<[u8; 32]>,
    before: Option<View>,
    /// The record's stream rows, each with its entry and, unless it is dropped, its change.
    rows: Vec<(StreamRow, Arc<DecodedEntry>, Option<Change>)>,
    /// Index keys of pending changes that are dropped.
    dropped_pending: Vec<Vec<u8>>,
    has_pending: bool,
    after: Record,
    missing: BTreeMap<vatra_protocol::ChangeId, MissingDependency>,
}

impl Projector {
    /// Replaces the set of erased and pruned changes, and queues work for those that are new.
    pub fn apply_statements(&mut self, ledger: ErasureLedger) {
        let before = self.views.origins.replace_erasure_ledger(ledger.clone());
        self.queue_removals(&before, &ledger);
    }

    /// Queues work for the changes that `ledger` hides or deletes and `before` does not.
    fn queue_removals(&mut self, before: &ErasureLedger, ledger: &ErasureLedger) {
        for (log, origin) in self.views.origins.all().iter() {
            let member = origin.member;

            // A change needs work twice: when it is hidden, and when its grace period ends.
            for (previous, current) in [
                (before.for_member(member), ledger.for_member(member)),
                (before.deleted(member), ledger.deleted(member)),
            ] {
                if Arc::ptr_eq(previous, current) {
                    continue;
                }

                let erased = current
                    .erased_from(*log, Seq(0))
                    .filter(|(change, _)| !previous.erased.contains_key(change));
                let seqs = BTreeSet::from_iter(erased.map(|(change, _)| change.seq.0));
                let queue = &mut self.removal_work.erasure;
                for (rank, seq) in seqs.into_iter().enumerate() {
                    queue.insert(ErasureStep::Erase(rank, *log, seq));
                }

                for (range, _) in current.ranges_in(*log, 0, u64::MAX) {
                    if !previous.erased_ranges.contains_key(range) {
                        let entries = range.entries();
                        queue.insert(ErasureStep::EraseRange(*log, entries.from, entries.to));
                    }
                }

                let pruned = current.pruned.ranges_from(*log, 0);
                if pruned.ne(previous.pruned.ranges_from(*log, 0)) {
                    // Start again, because a new range may lie before the point that a queued step has reached.
                    queue.retain(
                        |step| !matches!(step, ErasureStep::Prune(other, _) if other == log),
                    );
                    queue.insert(ErasureStep::Prune(*log, 0));
                }
            }
        }

        if self.has_removal_work() {
            let queue = &mut self.removal_work.erasure;
            queue.retain(|step| !matches!(step, ErasureStep::Sweep(_)));
            queue.insert(ErasureStep::Sweep(Position(0)));
        }
    }

    /// Returns whether any erasure or pruning work remains.
    pub fn has_removal_work(&self) -> bool {
        !self.removal_work.erasure.is_empty()
    }

    /// Returns whether erased changes may still be visible.
    pub fn is_erasing(&self) -> bool {
        matches!(
            self.removal_work.erasure.first(),
            Some(ErasureStep::Erase(..) | ErasureStep::EraseRange(..))
        )
    }

    /// Returns whether pruned changes may still be visible.
    pub fn is_pruning(&self) -> bool {
        self.removal_work
            .erasure
            .iter()
            .any(|step| matches!(step, ErasureStep::Prune(..)))
    }

    pub(super) fn after_removal(&mut self, projected: &ProjectedChunk) {
        if let Some(ledger) = &projected.erasure_ledger {
            self.apply_statements(ledger.clone());
        }

        // A step skips an unreadable record, which the repair would make visible again until the store is rebuilt. After
        // such a step, the sweep is still queued or has requested that rebuild.
        if projected.has_repairs && (self.has_removal_work() || self.views.reader.needs_rebuild()) {
            let ledger = self.views.origins.erasure_ledger();
            self.queue_removals(&ErasureLedger::default(), &ledger);
        }

        if let Some(progress) = &projected.deletion_progress {
            self.views.origins.set_deletion_progress(progress.clone());
            // Refetched entries replace incomplete copies.
            self.views.clear_entry_cache();
        }

        if let Some((done, next)) = projected.erasure_step {
            self.removal_work.erasure.remove(&done);
            self.removal_work.erasure.extend(next);
            self.views.clear_entry_cache();
            if !projected.commit.deleted.logs.is_empty() {
                self.views.origins.keys.clear_cache();
            }
            self.heights
                .retain(|log, _| !projected.commit.deleted.logs.contains(log));
        }
    }

    /// Projects the next erasure or pruning step, in the same way as [`Projector::project`] projects a batch.
    ///
    /// The commit is empty if the step found nothing to drop.
    ///
    /// # Errors
    /// Fails if the store cannot be read or no work remains.
    pub fn project_removal_step(
        &mut self,
        me: NodeKey,
        next: Position,
        now: WallMs,
    ) -> Result<ProjectedChunk> {
        let step = *self
            .removal_work
            .erasure
            .first()
            .context("no erasure or pruning work remains")?;

        let batch = Batch::default();
        let skipped = BTreeSet::new();
        let mut round = Round::new(
            self.views.clone(),
            self.views.reader.snapshot()?,
            &batch,
            0,
            me,
            next,
            &self.state,
            &skipped,
        );
        round.now = now;
        round.watermark = self.expiry.watermark;
        round.ledger = self.views.origins.erasure_ledger();

        let mut work = ErasureRound {
            round,
            records: BTreeSet::new(),
            residues: BTreeSet::new(),
            garbage: 0,
        };
        let rest = match step {
            ErasureStep::Erase(_, log, seq) => {
                let is_done = self.drop_at(&mut work, log, Seq(seq))?;
                if is_done { None } else { Some(step) }
            }
            ErasureStep::EraseRange(log, from, to) => {
                match self.first_stored(&work.round.snapshot, log, from, to)? {
                    Some(seq) if seq.0 < to => {
                        let is_done = self.drop_at(&mut work, log, seq)?;
                        let resume_at = if is_done { seq.0 + 1 } else { seq.0 };
                        Some(ErasureStep::EraseRange(log, resume_at, to))
                    }
                    _ => None,
                }
            }
            ErasureStep::Prune(log, from) => self
                .prune(&mut work, log, from)?
                .map(|from| ErasureStep::Prune(log, from)),
            ErasureStep::Sweep(after) => self.sweep(&mut work, after)?.map(ErasureStep::Sweep),
        };

        let ErasureRound {
            mut round,
            garbage,
            records,
            ..
        } = work;

        // A notice for a part is built from the snapshot, which still has the erased content of the alerts that this
        // step has rebuilt.
        round.parts.retain(|alert, _| !records.contains(alert));
        self.emit_part_notices(&mut round)?;
        round.out.erasure_step = Some((step, rest));

        if garbage > 0 {
            let sum = crate::rows::garbage(&self.views.reader)?.saturating_add(garbage);
            let row = codec::encode(&sum);
            round.out.commit.meta.push((MetaKey::GARBAGE, row));
        }

        if round.out.commit.is_empty() && round.records.is_empty() {
            Ok(round.out)
        } else {
            self.finish(round)
        }
    }

    /// Drops the next pruned entries of `log`. Returns the sequence number to resume at, or `None` when done.
    fn prune(
        &mut self,
        work: &mut ErasureRound<'_>,
        log: LogId,
        mut from: u64,
    ) -> Result<Option<u64>> {
        let member = self.views.origins.get(&log).context("unknown log")?.member;
        let dropped = work.round.ledger.for_member(member).clone();
        for _ in 0..STEP_ITEMS_MAX {
            let next = match dropped.pruned.next_touched(log, from) {
                Some(touched) => self.first_stored(&work.round.snapshot, log, touched, u64::MAX)?,
                None => None,
            };
            let Some(seq) = next else {
                let kept = work.round.ledger.deleted(member).pruned.next_kept(log, 0);
                if kept > 0
                    && self
                        .first_stored(&work.round.snapshot, log, kept, u64::MAX)?
                        .is_none()
                    && !self.views.origins.forks().contains_key(&log)
                {
                    let is_deleted = self.delete_log(&mut work.round, log)?;
                    return Ok(if is_deleted { None } else { Some(from) });
                }
                return Ok(None);
            };

            if dropped.touches(log, seq) && !self.drop_at(work, log, seq)? {
                return Ok(Some(seq.0));
            }

            from = seq.0.saturating_add(1);
        }

        Ok(Some(from))
    }

    /// Deletes some key announcements of a fully pruned log, or the log itself. Returns whether it deleted the log.
    fn delete_log(&self, round: &mut Round<'_>, log: LogId) -> Result<bool> {
        let limits = PageLimits::rows(STEP_ITEMS_MAX);
        let page = round.snapshot.entries(log, Seq(0), Seq(u64::MAX), limits)?;
        for row in &page.rows {
            if round.out.commit.deleted.entries.contains(&(log, row.seq)) {
                continue;
            }
            if let Ok(entry) = self.views.entry(&round.snapshot, log, row.seq) {
                self.delete_sealing_rows(round, &entry);
            }
            round.out.commit.deleted.entries.push((log, row.seq));
        }

        let is_done = !page.has_more || page.rows.is_empty();
        if is_done {
            round.out.commit.deleted.logs.push(log);
        }
        Ok(is_done)
    }

    /// Hides the erased and pruned changes at `seq` in every branch of `log`, and deletes those that are due.
    ///
    /// Returns `false` if the commit is full and the call must be repeated.
    fn drop_at(&mut self, work: &mut ErasureRound<'_>, log: LogId, seq: Seq) -> Result<bool> {
        let origin = self.views.origins.get(&log).context("unknown log")?;
        let deleted = work.round.ledger.deleted(origin.member).clone();

        // Keep these entries: nodes compare a fork by the headers from the end of its trunk onwards.
        let is_forked = self
            .views
            .origins
            .forks()
            .get(&log)
            .is_some_and(|fork_seq| seq.0.saturating_add(1) >= *fork_seq);
        let mut is_deleted = !is_forked && deleted.pruned.has_entry(log, seq.0);

        // If an entry is corrupt, the sweep finds its rows.
        for decoded in self.views.branches(&work.round.snapshot, log, seq)? {
            if decoded.entry.header.is_announcement() {
                // Other entries may still need the key, whatever the statements say.
                is_deleted = false;
                continue;
            }

            work.round.review_unknown_changes(&decoded);

            let mut entry = decoded.entry.clone();
            let mut garbage = 0_u64;
            for (index, slot) in (0..).zip(&mut entry.changes) {
                if slot.bytes().is_none() || !work.round.is_hidden(&decoded, index) {
                    continue;
                }
                if work.records.len() >= STEP_ITEMS_MAX {
                    return Ok(false);
                }

                self.hide_change(work, &decoded, index, origin.member)?;

                let change = decoded.change_ref(index);
                let is_due = deleted.contains(&change);
                if !is_due {
                    work.round.mark_grace_period(&decoded, index)?;
                    continue;
                }

                work.round.clear_grace_period(&decoded, index)?;

                slot.erase();

                // One erased change is enough to require a compaction, whereas pruned changes may accumulate.
                garbage = if deleted.is_erased(&change) {
                    u64::MAX
                } else {
                    garbage.saturating_add(1)
                };
            }

            work.garbage = work.garbage.saturating_add(garbage);

            if is_deleted {
                self.delete_sealing_rows(&mut work.round, &decoded);
            } else if garbage > 0 {
                work.round.out.commit.entries.push(EntryRow {
                    log: decoded.stored,
                    seq,
                    bytes: pack_entry(&entry, CompressedChanges::of(&entry).as_ref()),
                });
            }
        }

        if is_deleted {
            work.round.out.commit.deleted.entries.push((log, seq));
        }

        Ok(true)
    }

    /// Removes the effect of change `index` of `decoded`, which `member` wrote, from its record.
    fn hide_change(
        &self,
        work: &mut ErasureRound<'_>,
        decoded: &DecodedEntry,
        index: u16,
        member: MemberCode,
    ) -> Result<()> {
        let Ok(change) = decoded.change(index) else {
            return Ok(());
        };
        if let Change::Tombstone(tombstone) = &change {
            work.round.review_tombstones(tombstone.record);
        }

        let Some(record) = record_of(&change, decoded) else {
            return Ok(());
        };
        let hidden = work.round.ledger.for_member(member);
        let is_erased = hidden.is_erased(&decoded.change_ref(index));
        self.drop_from(work, record, is_erased)
    }

    /// Rebuilds `record` without the changes that the erasure ledger lists as erased or pruned.
    fn drop_from(
        &self,
        work: &mut ErasureRound<'_>,
        record: RecordId,
        is_erased: bool,
    ) -> Result<()> {
        if work.records.contains(&record) {
            return Ok(());
        }

        let rebuilt = catch_panic("panic while rebuilding the record", || {
            self.rebuild_without_dropped(&work.round.snapshot, &work.round.ledger, record)
        });
        match rebuilt {
            Ok(None) => {}
            Ok(Some(rebuilt)) => {
                work.records.insert(record);
                let (alert, is_active) = match &rebuilt.before {
                    Some(View::Part(part)) => (part.alert, false),
                    Some(View::Alert(it)) => (
                        record,
                        it.status == AlertStatus::Active && !it.expired_at(work.round.now),
                    ),
                    _ => (record, false),
                };
                if is_erased || is_active {
                    self.keep_residue(work, alert)?;
                }
                rebuilt.write(self, &mut work.round, record)?;
            }
            Err(error) if error.is_io() => return Err(error),
            Err(error) => {
                tracing::error!(%record, error = format!("{error:#}"), "failed to read a record that has dropped changes");
                self.views.reader.report_inconsistency();
            }
        }

        Ok(())
    }

    /// Stores what the feeds need to withdraw `alert`, before it or the first of its parts loses changes.
    fn keep_residue(&self, work: &mut ErasureRound<'_>, alert: RecordId) -> Result<()> {
        if !work.residues.insert(alert) {
            return Ok(());
        }

        let row = catch_panic("panic while reading the alert", || {
            self.views.residue_row(&work.round.snapshot, alert)
        });
        match row {
            Ok(Some(row)) => {
                let key = Residue::key(alert);
                work.round.out.commit.index.push((key, Some(row)));
            }
            Ok(None) => {}
            Err(error) if error.is_io() => return Err(error),
            // The erasure matters more than the withdrawal.
            Err(error) => {
                tracing::error!(%alert, error = format!("{error:#}"), "feeds cannot withdraw an erased alert")
            }
        }

        Ok(())
    }

    /// Rebuilds `record` without its dropped changes, or returns `None` if it has none.
    fn rebuild_without_dropped(
        &self,
        snapshot: &Snapshot,
        ledger: &ErasureLedger,
        record: RecordId,
    ) -> Result<Option<RebuiltRecord>> {
        let Some(id) = snapshot.id(record)? else {
            return Ok(None);
        };

        let is_dropped = |entry: &DecodedEntry, index| {
            ledger
                .for_member(entry.origin.member)
                .contains(&entry.change_ref(index))
        };

        let mut rows = Vec::new();
        for position in all_positions(snapshot, record)? {
            let row = snapshot
                .stream_row(position)?
                .with_context(|| format!("stream row {position} is missing"))?;
            let entry = self.views.entry(snapshot, row.log, row.seq)?;
            let change = if is_dropped(&entry, row.change_index) {
                None
            } else {
                Some(entry.change(row.change_index)?)
            };
            rows.push((row, entry, change));
        }

        let mut dropped_pending = Vec::new();
        let mut has_pending = false;
        for key in pending::keys(snapshot, record, PENDING_READ_MAX)? {
            let location = pending::parse(&key).context("invalid key of a pending change")?;
            if self.views.is_pruned(&location)
                || is_dropped(
                    &*self.views.entry(snapshot, location.log, location.seq)?,
                    location.index,
                )
            {
                dropped_pending.push(key);
            } else {
                has_pending = true;
            }
        }

        if dropped_pending.is_empty() && rows.iter().all(|(_, _, change)| change.is_some()) {
            return Ok(None);
        }

        let (digest_item, before) = if id.flags[0] & FLAG_EDITED == 0 {
            let view = self.views.view(snapshot, record)?;
            (view.as_ref().map(View::digest_item), view)
        } else {
            let edited = self.views.load_edited(snapshot, record)?;
            let view = match edited.digest_item.and_then(|_| edited.record.view()) {
                Some(view) => Some(self.views.with_tombstone(snapshot, view)?),
                None => None,
            };
            (edited.digest_item, view)
        };

        let kept = rows.iter().filter_map(|(row, entry, change)| {
            Some((&**entry, row.change_index, change.as_ref()?))
        });
        let (after, missing) = self.rebuild_record(record, kept);
        Ok(Some(RebuiltRecord {
            id,
            digest_item,
            before,
            rows,
            dropped_pending,
            has_pending,
            after,
            missing,
        }))
    }

    /// Deletes the notices of removed records. Returns the position to resume after, or `None` when done.
    ///
    /// A row of a dropped change remains only if its entry could not be read or decrypted. The store is then flagged
    /// for a rebuild.
    fn sweep(&self, work: &mut ErasureRound<'_>, after: Position) -> Result<Option<Position>> {
        let Round {
            snapshot,
            out,
            ledger,
            ..
        } = &mut work.round;
        let page = snapshot.stream_after(after, SWEEP_ROWS)?;
        for row in &page.rows {
            let member = self.views.origins.get(&row.log).map(|origin| origin.member);
            let is_deleted = match member {
                Some(member) => {
                    ledger
                        .deleted(member)
                        .pruned
                        .has_change(row.log, row.seq, row.change_index)
                }
                None => {
                    ledger
                        .iter()
                        .any(|(_, any)| any.pruned.has_entry(row.log, row.seq.0))
                        && matches!(snapshot.entry(row.log, row.seq), Ok(None))
                }
            };

            let is_hidden = || {
                let Some(member) = member else {
                    return false;
                };
                let hidden = ledger.for_member(member);
                if !hidden.touches(row.log, row.seq) {
                    return false;
                }

                match self.views.entry(snapshot, row.log, row.seq) {
                    Ok(entry) => hidden.contains(&entry.change_ref(row.change_index)),
                    Err(error) => !error.is_io(),
                }
            };

            if row.is_notice() {
                let is_retraction = event_type(row.kind).is_some_and(EventType::is_retraction);
                let is_gone = !has_position(snapshot, row.record)?;
                if is_deleted || (is_gone && !is_retraction) {
                    out.commit.deleted.stream.push(row.position);
                    if is_gone && is_retraction {
                        out.pruned.push(row.record);
                        out.commit.index.push((Residue::key(row.record), None));
                    }
                }
            } else if is_deleted || is_hidden() {
                self.views.reader.report_inconsistency();
            }
        }

        Ok(page.last.filter(|_| page.has_more))
    }
}

impl Round<'_> {
    /// Removes `decoded` from the index of newer content if statements hide all its unknown changes.
    fn review_unknown_changes(&mut self, decoded: &DecodedEntry) {
        let key = newer::entry_key(decoded);
        if !newer::is_stored(&self.snapshot, &key) {
            return;
        }

        let remains = |index| {
            !self.is_hidden(decoded, index)
                && decoded.statement(index).is_none()
                && decoded.change(index).is_ok_and(|it| it.has_unknown_form())
        };
        if !(0..decoded.entry.header.change_count).any(remains) {
            self.out.commit.index.push((key, None));
        }
    }
}

impl RebuiltRecord {
    fn write(self, projector: &Projector, round: &mut Round<'_>, record: RecordId) -> Result<()> {
        let view = self.after.view();
        if let Some(item) = &self.digest_item {
            round.digest.remove(item);
        }
        if let Some(before) = &self.before {
            round.update_expiry(Expiry::of(before), None);
            decrement_count(&mut round.out.state, &before.summary());
        }
        if view.is_none() {
            let key = newer::record_key(record);
            newer::remove(&round.snapshot, &mut round.out.commit, key);
            self.emit_removal(projector, round, record)?;
        }

        let id = IdRow {
            created: Position(0),
            latest: Position(0),
            ..self.id
        };
        let mut state = RecordState::new(id, Some(self.after));
        state.is_edited = true;
        state.is_changed = true;
        for key in self.dropped_pending {
            state.pending_updates.insert(key, None);
        }

        let deleted = &mut round.out.commit.deleted;
        let mut latest = None;
        for (row, entry, change) in self.rows {
            let index = row.change_index;
            let id = entry.change_id(row.change_index);
            let is_restriction = state
                .record
                .as_ref()
                .is_some_and(|after| after.is_restricted_by(&id));
            let is_applied = is_restriction || !self.missing.contains_key(&id);
            let is_kept = view.is_some() && change.is_some() && is_applied;

            // A record's first row has no history row, so delete the history row of the change that becomes first.
            if !is_kept || state.id.created == Position(0) {
                deleted.history.push((record, row.position));
            }

            if is_kept {
                state.id.latest = row.position;
                if state.id.created == Position(0) {
                    state.id.created = row.position;
                }
                latest = Some((row, entry));
                continue;
            }

            deleted.stream.push(row.position);

            if let (Some(change), Some(dependency)) = (change, self.missing.get(&id)) {
                let pending = PendingChange {
                    entry,
                    index,
                    section: section_of(&change),
                    id,
                };
                state.add_pending(record, *dependency, pending);
            }
        }

        if let Some(view) = &view {
            let payload = state.set_view(round, view.clone());
            increment_count(&mut round.out.state, &view.summary());

            if let Some((row, entry)) = latest
                && self.before.as_ref() != Some(view)
            {
                let before = self
                    .before
                    .as_ref()
                    .map(|before| expiry::summary(before, round.watermark))
                    .filter(|before| Some(*before) != payload.now);
                let payload = EventPayload { before, ..payload };
                let kind = event_kind(updated_type(view.kind())) | FOLLOW_UP;
                emit_notice(round, &entry, &row, kind, payload)?;
            }
        } else if !self.has_pending && state.pending_updates.values().all(Option::is_none) {
            for key in state.pending_updates.into_keys() {
                round.out.commit.index.push((key, None));
            }
            let commit = &mut round.out.commit;
            commit.ids.push((record, IdRow::DELETED));
            return projector
                .views
                .delete_segments(&round.snapshot, commit, record);
        }

        round.records.insert(record, state);
        Ok(())
    }

    /// Reports a record that is no longer visible, unless it is an alert that ended long ago and is pruned. Suspends the
    /// deletion if a checkpoint hides an active record.
    fn emit_removal(
        &self,
        projector: &Projector,
        round: &mut Round<'_>,
        record: RecordId,
    ) -> Result<()> {
        let Some((first, entry, _)) = self.rows.iter().find(|(_, _, change)| change.is_none())
        else {
            return Ok(());
        };

        let origins = &projector.views.origins;
        let summary_of = |row: &StreamRow| Summary::from_bytes(&origins.unmasked(*row).summary);

        // The notice is all that a restart keeps, and whoever was woken by any version must be woken by the removal.
        let summaries = self.rows.iter().filter_map(|(row, _, _)| summary_of(row));
        let attention = summaries.map(|summary| summary.attention).max();
        let created = summary_of(first).map(|summary| Summary {
            text_hash: 0,
            content_hash: 0,
            attention: attention.unwrap_or(summary.attention),
            ..summary
        });
        let Some(before) = &self.before else {
            // The record was retracted earlier. That event is deleted now, and a slow subscriber may not have read it.
            return created.map_or(Ok(()), |created| {
                emit_removal_notice(round, entry, first, created, None)
            });
        };

        let change = entry.change_ref(first.change_index);
        let member = entry.origin.member;
        let hidden = round.ledger.for_member(member).clone();
        let mut summary = expiry::summary(before, round.watermark);
        let (is_open, is_active) = match before {
            View::Alert(alert) => {
                let is_open = (alert.status == AlertStatus::Active || alert.cancel_disputed)
                    && !summary.is_expired;
                (is_open, is_open && !alert.expired_at(round.now))
            }
            View::Contact(_) => (true, true),
            View::Part(part) => {
                round.parts.entry(part.alert).or_default().insert(record);
                round.out.pruned.push(record);
                return Ok(());
            }
        };

        let is_erased = hidden.is_erased(&change);

        // A checkpoint that covers an active record may come from a stolen key. Keep the bytes until its signer is
        // revoked or an operator confirms the deletion.
        if is_active && !is_erased && !round.ledger.deleted(member).contains(&change) {
            let mut signers = BTreeSet::new();
            for (by, pruned) in &hidden.checkpoints {
                if !pruned.has_change(change.log, change.seq, change.index) {
                    continue;
                }

                // A later checkpoint may repeat an earlier one.
                let is_first = signers.insert(round.ledger.signer_of(member, by));
                let suspended = &mut projector.progress_mut(round).suspended;
                let records = suspended.entry(by.id).or_default();
                if is_first {
                    *records += 1;
                }
            }
        }

        let is_recent = self
            .rows
            .last()
            .is_some_and(|(row, _, _)| row.received.plus(RECENT_EVENT_MS) > round.now);
        let needs_event = is_erased || is_open || is_recent;
        if !needs_event {
            round.out.pruned.push(record);
            return Ok(());
        }

        // The notice outlives the record, and the hashes would let a reader guess its text.
        summary.text_hash = 0;
        summary.content_hash = 0;
        emit_removal_notice(round, entry, first, summary, created)
    }
}

/// Emits the retraction of a removed record. Its `last` and `first` summaries decide which subscribers receive it.
fn emit_removal_notice(
    round: &mut Round<'_>,
    entry: &DecodedEntry,
    create: &StreamRow,
    last: Summary,
    first: Option<Summary>,
) -> Result<()> {
    round.out.hidden.push(create.record);
    let payload = EventPayload {
        now: None,
        before: first,
        retracted: Some(last),
        view: tombstone_json(create.record, last.record_kind),
    };

    // An erasure is urgent, but pruning is not.
    let mut kind = event_kind(retraction_of(&last));
    let hidden = round.ledger.for_member(entry.origin.member);
    if hidden.is_erased(&entry.change_ref(create.change_index)) {
        kind |= FOLLOW_UP;
    }
    emit_notice(round, entry, create, kind, payload)
}

/// Emits a notice with the row kind `kind` that refers to the same change as `about`. The changes of parts get none.
fn emit_notice(
    round: &mut Round<'_>,
    entry: &DecodedEntry,
    about: &StreamRow,
    kind: u8,
    payload: EventPayload,
) -> Result<()> {
    let summary = payload.retracted.or(payload.now);
    let Some(summary) = summary.filter(|summary| summary.record_kind != RecordKind::Part) else {
        return Ok(());
    };

    let row = StreamRow {
        position: round.next,
        kind: kind | StreamRow::NOTICE,
        summary: summary.to_bytes(),
        before: payload.before.map(|before| before.to_bytes()),
        received: round.now,
        ..*about
    };

    round.next.0 += 1;
    round
        .out
        .events
        .push(entry.event(&row, payload.now, payload.view)?);
    round
        .out
        .list_updates
        .extend(payload.now.map(|now| (row.record, row.position, now)));
    round.out.commit.stream.push(row);
    Ok(())
}
