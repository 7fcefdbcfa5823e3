//! Projection of accepted entries into store rows, stream positions, views, the digest and events.
//!
//! A batch is projected in one or more chunks, each of which fits in one commit. Most alerts are never edited, so their
//! view is built directly from the create, and only edited records get a document row. A record may change several
//! times within a chunk, so it is rendered and stored only when the chunk is complete.

mod apply;
mod backlog;
mod departures;
mod erasure;
mod notices;
mod parts;
mod preparation;
mod record_state;
mod restoration;
mod retraction;
mod round;
mod rows;
mod tombstones;
mod unsealing;
mod withdrawals;
mod withholding;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use vatra_protocol::charter::Charter;
use vatra_protocol::erasure::{DeletionProgress, ErasureLedger};
use vatra_protocol::{
    CheckedEntry, EntryHash, KeyId, LogId, NodeKey, Position, RecordId, Seq, WallMs,
};
use vatra_record::MissingDependency;
use vatra_replica::{Batch, Workers};
use vatra_schema::Change;
use vatra_schema::change::record_id;
use vatra_schema::foreign::ForeignFormats;
use vatra_schema::view::Summary;
use vatra_store::{Commit, EntryRow, MetaKey, ReadError, Reader};
use vatra_stream::StoredEvent;

use self::departures::DepartureScan;
use self::erasure::{ErasureQueue, ErasureStep};
use self::preparation::{PreparedCreate, PreparedEntry};
use self::unsealing::{UnsealState, UnsealUpdate};
use crate::Result;
use crate::crash_marker::CrashMarker;
use crate::error::Context;
use crate::expiry::{self, Expiry};
use crate::metrics::ProjectorMetrics;
use crate::origins::Origins;
use crate::pending;
use crate::quarantine::Quarantine;
use crate::rows::{IncarnationRow, StateRow, stored_state};
use crate::strays::{self, stray_row};
use crate::suppression::{Reason, SuppressedChange, Suppressions, WHOLE_ENTRY};
use crate::views::{DecodedEntry, Views};
pub use restoration::is_in_grace_period;
pub use retraction::{QuarantineChange, revoked_log_ends};
use retraction::{RETRACTED_MAX, RetractionProgress};
use round::Round;

/// Number of changes after which a chunk accepts no further entries.
const CHUNK_CHANGES: usize = 2048;
/// Size in bytes of entries and documents after which a chunk accepts no further entries.
const CHUNK_BYTES: usize = 16 << 20;
/// Maximum number of pending changes that one chunk applies. The rest stay in the backlog.
const CHUNK_UNBLOCKED_MAX: usize = if cfg!(test) { 320 } else { 1024 };
/// Maximum size in bytes of the documents in one chunk. Further records are stored without their state, and are rebuilt
/// from their changes when read.
const CHUNK_DOCUMENT_BYTES_MAX: usize = 40 << 20;
/// Maximum number of changes that may panic in one chunk. Beyond that, the cause is assumed to lie elsewhere and the
/// panic is propagated.
const PANICS_MAX: usize = 16;

// A full chunk plus one more entry must fit in a commit, even if each change of that entry belongs to a part and so
// adds a notice for its alert.
const _: () = assert!(
    CHUNK_CHANGES
        + CHUNK_UNBLOCKED_MAX
        + RETRACTED_MAX
        + 2 * vatra_protocol::limits::ENTRY_CHANGES_MAX
        <= vatra_store::COMMIT_CHANGES_MAX
);

/// The stream position of each change in this node's own entries.
pub type Positions = BTreeMap<ChangeAddress, StoredChange>;

/// The result of projecting one chunk of a batch.
pub struct ProjectedChunk {
    /// The rows to write.
    pub commit: Commit,
    /// The index of the first batch entry that is not in this chunk.
    pub next_entry: usize,
    /// The stream position of each effective change in this node's own entries.
    pub positions: Positions,
    /// The events to publish once the commit is durable.
    pub events: Vec<StoredEvent>,
    /// Listing updates for the records that changed.
    pub list_updates: Vec<(RecordId, Position, Summary)>,
    /// The changes that were suppressed.
    pub suppressed: Vec<SuppressedChange>,
    /// The store state after this chunk.
    pub state: StateRow,
    /// The change in the bytes that each log uses of its origin's quota.
    pub usage: BTreeMap<LogId, i64>,
    /// The height stored in each log row once the commit is durable.
    heights: Vec<(LogId, u64)>,
    /// Backlog updates by dependency: `true` if changes waiting on it remain to be applied.
    backlog: BTreeMap<(RecordId, MissingDependency), bool>,
    hashes: Vec<EntryHash>,
    /// Whether the chunk restores an entry that was unreadable.
    pub has_repairs: bool,
    /// Records that are no longer visible.
    pub hidden: Vec<RecordId>,
    /// Records that were removed without an event.
    pub pruned: Vec<RecordId>,
    /// The complete set of erased and pruned changes, if the batch contains new statements.
    erasure_ledger: Option<ErasureLedger>,
    /// The progress of deletions and restorations, if this chunk changed it.
    deletion_progress: Option<DeletionProgress>,
    /// The erasure step that this chunk performed, and the step that continues it, if any.
    erasure_step: Option<(ErasureStep, Option<ErasureStep>)>,
    /// The earliest expiry above the watermark that this chunk added.
    next_expiry: Option<Expiry>,
    /// The retraction work that remains once the commit is durable, if this chunk did any.
    retraction: Option<RetractionProgress>,
    /// The scan for departure notices that remains once the commit is durable, if this chunk continued it.
    departures: Option<Option<DepartureScan>>,
    unsealed: UnsealUpdate,
}

impl ProjectedChunk {
    /// Returns whether a revocation or a statement retracted changes. The stream may not have an event for each of
    /// them.
    pub fn has_retractions(&self) -> bool {
        self.retraction.is_some() || !self.commit.deleted.stream.is_empty()
    }

    /// Returns the position of the last event that raises the label of its record.
    pub fn last_raised_label(&self) -> Option<Position> {
        let raising = self.events.iter().rfind(|event| event.raises_label())?;
        Some(raising.position)
    }
}

/// The result of storing one of this node's own changes.
#[derive(Clone, Copy, Debug)]
pub struct StoredChange {
    /// The record that the change belongs to.
    pub record: RecordId,
    /// The stream position of the change.
    pub position: Position,
    /// Whether the change created the record.
    pub is_new: bool,
    /// Whether the change belongs to the member's response to an alert.
    pub is_response: bool,
    /// The key that the change is sealed with, if any.
    pub key: Option<KeyId>,
}

/// The address of a change: log, sequence number and index in the entry.
pub type ChangeAddress = (LogId, Seq, u16);

/// Progress of expiry notices.
struct ExpiryProgress {
    /// The point up to which subscribers have been notified.
    watermark: Expiry,
    /// The next known expiry above the watermark. It starts at the lowest value, because records may have expired while
    /// the node was stopped.
    next: Option<Expiry>,
}

/// Turns batches of entries into commits and events.
///
/// Call [`Projector::project`], write the resulting commit, then call [`Projector::after_commit`]. The projector's
/// state reflects the last durable commit.
pub struct Projector {
    /// Read access to the projected data.
    pub views: Arc<Views>,
    /// The projector's metrics.
    pub metrics: ProjectorMetrics,
    /// The changes that have no effect.
    pub suppressions: Arc<Suppressions>,
    /// Records the entry being processed, for poison-entry detection.
    pub crash_marker: Box<dyn CrashMarker>,
    /// The change being applied: log, sequence number and index in the entry. It remains set after a panic.
    current_change: Option<(LogId, Seq, u16)>,
    /// The threads that prepare large batches. By default, there are none.
    pub workers: Workers,
    /// The original times of arrival of entries that are replayed. Other entries arrive at the time of their batch.
    pub received: BTreeMap<EntryHash, WallMs>,
    /// The store state as of the last durable commit.
    pub state: StateRow,
    /// The current incarnation.
    pub incarnation: IncarnationRow,
    /// Dependencies that have arrived but still have pending changes to apply.
    pub backlog: BTreeSet<(RecordId, MissingDependency)>,
    expiry: ExpiryProgress,
    removal_work: RemovalWork,
    /// The height stored in each log row.
    heights: BTreeMap<LogId, u64>,
    unsealing: UnsealState,
}

/// Outstanding work that removes changes from the views.
#[derive(Default)]
struct RemovalWork {
    /// Work caused by cutoffs and quarantines.
    retraction: RetractionProgress,
    /// Work caused by the removal or demotion of a member.
    departures: Option<DepartureScan>,
    /// Work caused by erasure statements and retention checkpoints.
    erasure: ErasureQueue,
}

impl Projector {
    /// Restores the projector's state from the last commit of a store, and applies `charter`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn open(
        reader: &Reader,
        incarnation: IncarnationRow,
        charter: &Charter,
        formats: &'static dyn ForeignFormats,
        metrics: ProjectorMetrics,
    ) -> Result<Projector> {
        let snapshot = reader.snapshot()?;
        let origins = Arc::new(Origins::load(&snapshot)?);
        origins.set_forks(strays::forks(reader)?.values());
        origins.set_quarantine(Quarantine::read(reader)?);

        let suppressions = Arc::new(Suppressions::load(&snapshot, &origins)?);
        let views = Arc::new(Views::new(reader.clone(), origins, formats));
        views.check_for_tombstones(&snapshot)?;

        let mut projector = Projector::new(
            views,
            metrics,
            suppressions,
            stored_state(reader)?,
            incarnation,
        );
        projector.backlog = pending::load_backlog(&snapshot)?;
        projector.expiry.watermark = expiry::watermark(&snapshot)?;
        projector.apply_charter(charter, &snapshot)?;
        projector
            .views
            .origins
            .set_deletion_progress(crate::rows::stored_deletion_progress(reader)?);
        projector.apply_statements(crate::rows::stored_erasure_ledger(reader)?);
        Ok(projector)
    }

    /// Creates a projector with an empty backlog.
    pub fn new(
        views: Arc<Views>,
        metrics: ProjectorMetrics,
        suppressions: Arc<Suppressions>,
        state: StateRow,
        incarnation: IncarnationRow,
    ) -> Projector {
        metrics.set_suppression_counts(suppressions.by_member());
        Projector {
            views,
            metrics,
            suppressions,
            crash_marker: Box::default(),
            current_change: None,
            workers: Workers::default(),
            received: BTreeMap::new(),
            state,
            incarnation,
            backlog: BTreeSet::new(),
            expiry: ExpiryProgress {
                watermark: Expiry::FIRST,
                next: Some(Expiry::FIRST),
            },
            removal_work: RemovalWork::default(),
            heights: BTreeMap::new(),
            unsealing: UnsealState::default(),
        }
    }

    /// Projects the entries of `batch` from index `from`, up to the capacity of one commit.
    ///
    /// `me` is this node's key, `next` is the store's next stream position and `now` is the local time. The result is
    /// not recorded in the projector until [`Projector::after_commit`] is called. A change that causes a panic is
    /// suppressed, so that it cannot block the rest of its log.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    ///
    /// # Panics
    /// Propagates a panic that cannot be attributed to a change, or that occurs after too many others in the same
    /// chunk.
    pub fn project(
        &mut self,
        batch: &Batch,
        from: usize,
        me: NodeKey,
        next: Position,
        now: WallMs,
    ) -> Result<ProjectedChunk> {
        let mut skipped = BTreeSet::new();
        loop {
            // Unwinding is safe here: the round is discarded as a whole.
            let result = catch_unwind(AssertUnwindSafe(|| {
                self.project_chunk(batch, from, me, next, now, &skipped)
            }));
            self.crash_marker.end();

            let panic = match result {
                Ok(projected) => return projected,
                Err(panic) => panic,
            };

            self.metrics.panics.inc();
            let Some(at) = self.current_change.take() else {
                resume_unwind(panic);
            };

            // Skipping the same change a second time would not help, and the loop would never end.
            if skipped.len() >= PANICS_MAX || skipped.contains(&at) {
                resume_unwind(panic);
            }

            skipped.insert(at);
            let (log, seq, index) = at;
            tracing::error!(%log, seq = seq.0, index, "change caused a panic and will be suppressed; this is a bug");
        }
    }

    fn project_chunk(
        &mut self,
        batch: &Batch,
        from: usize,
        me: NodeKey,
        next: Position,
        now: WallMs,
        skipped: &BTreeSet<ChangeAddress>,
    ) -> Result<ProjectedChunk> {
        let snapshot = self.views.reader.snapshot()?;
        let mut round = Round::new(
            self.views.clone(),
            snapshot,
            batch,
            from,
            me,
            next,
            &self.state,
            skipped,
        );

        round.now = now;
        round.watermark = self.expiry.watermark;
        round.ledger = batch
            .removals
            .clone()
            .unwrap_or_else(|| self.views.origins.erasure_ledger());
        self.views
            .origins
            .add(batch.logs.iter().map(|(log, row)| (log, row)));
        self.views.origins.set_forks(&batch.forks);

        // The previous chunk may not have been committed, and a key must not be used without its row.
        self.views.origins.keys.clear_staged();

        if let Some(charter) = &batch.charter {
            let charter = Charter::decode(charter)
                .context("failed to decode a charter that was already verified")?;
            self.apply_unstored_charter(&charter, batch.local_pins.clone());
            self.apply_charter(&charter, &round.snapshot)?;
        }

        self.plan_restoration(&mut round);
        self.retract(&mut round)?;
        self.process_backlog(&mut round)?;

        // This work waits for an empty batch, so that it does not add to the latency of new entries.
        if batch.entries.is_empty() {
            self.unseal_next(&mut round)?;
            self.restore_next(&mut round)?;
            // Retractions come first, so that a void record is not also reported as ended.
            let retraction = &self.removal_work.retraction;
            if round.records.is_empty() && !retraction.has_work() && !retraction.awaits_charter {
                self.emit_departure_notices(&mut round)?;
            }
        }

        self.project_entries(&mut round, from)?;

        // A panic from here on is not caused by the last change, and must not suppress it.
        self.current_change = None;
        self.emit_part_notices(&mut round)?;
        self.recount_events(&mut round)?;
        self.crash_marker.begin_group(round.entries.len());
        self.finish(round)
    }

    /// Projects the entries of the round's batch, starting at index `from`, until the chunk is full.
    fn project_entries(&mut self, round: &mut Round<'_>, from: usize) -> Result<()> {
        let entries = &round.batch.entries;
        let entries_max = self.crash_marker.chunk_entries_max();
        let end = entries.len().min(from.saturating_add(entries_max));

        while round.out.next_entry < end && !round.is_full() {
            for prepared in self.prepare(round, &entries[round.out.next_entry..end])? {
                if round.is_full() {
                    break;
                }

                let checked = &entries[round.out.next_entry];
                if let Some(received) = self.received.get(&checked.hash()) {
                    round.now = *received;
                }
                self.project_entry(round, checked, prepared)?;
                round.out.next_entry += 1;
            }
        }

        Ok(())
    }

    /// Updates the projector's state. Call this once the commit of `projected` is durable.
    pub fn after_commit(&mut self, projected: &ProjectedChunk) {
        self.state = projected.state;
        self.after_removal(projected);
        self.unsealing.after_commit(&projected.unsealed);
        self.expiry.next = self
            .expiry
            .next
            .into_iter()
            .chain(projected.next_expiry)
            .min();
        self.heights.extend(projected.heights.iter().copied());

        for (item, is_pending) in &projected.backlog {
            if *is_pending {
                self.backlog.insert(*item);
            } else {
                self.backlog.remove(item);
            }
        }

        if let Some(remaining) = &projected.retraction {
            self.removal_work.retraction = remaining.clone();
        }
        if let Some(remaining) = &projected.departures {
            self.removal_work.departures.clone_from(remaining);
        }

        if projected
            .commit
            .meta
            .iter()
            .any(|(key, _)| *key == MetaKey::CHARTER)
        {
            self.removal_work.retraction.awaits_charter = false;
        }

        if projected.has_repairs && self.views.origins.may_have_retractions() {
            self.removal_work.retraction.retry_scans();
            self.removal_work.retraction.retry_records();
        }

        let retracted = projected
            .events
            .iter()
            .filter(|event| event.event_type.is_retraction())
            .count();
        self.metrics.retracted.inc_by(retracted as u64);
        self.crash_marker.mark_stored(&projected.hashes);
        self.suppressions.add(&projected.suppressed);
        for change in &projected.suppressed {
            self.metrics.count_suppressed(change.reason);
        }

        if !projected.suppressed.is_empty() {
            self.metrics
                .set_suppression_counts(self.suppressions.by_member());
        }
    }

    /// Returns whether background work remains, including trial decryption that waits for its rate limit.
    pub fn has_work(&self) -> bool {
        self.has_due_work() || self.is_unsealing()
    }

    /// Returns whether background work can be done now. If so, call [`Projector::project`] with an empty batch.
    pub fn has_due_work(&self) -> bool {
        let retraction = &self.removal_work.retraction;
        let is_restoring = !self.views.origins.deletion_progress().restoring.is_empty();
        let has_charter_work = retraction.has_work() || self.removal_work.departures.is_some();

        !self.backlog.is_empty()
            || self.unsealing.has_due_work()
            || is_restoring
            || (has_charter_work && !retraction.awaits_charter)
    }

    fn project_entry(
        &mut self,
        round: &mut Round<'_>,
        checked: &Arc<CheckedEntry>,
        prepared: PreparedEntry,
    ) -> Result<()> {
        let PreparedEntry {
            decoded,
            packed,
            creates,
        } = prepared;
        let header = decoded.entry.header;
        let hash = decoded.hash;
        let stored = decoded.stored;

        if !self.accept_missing_entry(round, checked)? {
            return Ok(());
        }

        let skip_reason = self.begin_entry(round, &decoded);
        round.bytes += packed.len();
        round.out.commit.entries.push(EntryRow {
            log: stored,
            seq: header.seq,
            bytes: packed,
        });

        let is_repair = repairs_stored_entry(round, &decoded);

        if round.batch.strays.contains(&hash) {
            let row = stray_row(header.log, header.seq, hash, header.prev);
            round.out.commit.strays.push(row);
        }

        round.entries.push(decoded.clone());
        if self.defer_if_closed(round, &decoded, is_repair)? {
            return Ok(());
        }
        if is_repair && !self.views.is_past_end(&decoded) {
            return round.restore_entry(round.entries.len() - 1);
        }
        if round.batch.refetched.contains(&hash) {
            return self.restore_changes(round, skip_reason);
        }

        self.project_changes(round, skip_reason, creates)
    }

    /// Records the entry in the crash marker. Returns a suppression reason instead if the entry may crash the process.
    fn begin_entry(&mut self, round: &mut Round<'_>, decoded: &DecodedEntry) -> Option<Reason> {
        round.out.hashes.push(decoded.hash);
        let skip_reason = self.skip_reason(round, decoded);
        // An entry that was just signed locally is lost in a crash, so it cannot cause a second one.
        if skip_reason.is_none() && !round.batch.is_just_signed {
            self.crash_marker.begin(decoded.hash);
        }
        skip_reason
    }

    /// Returns the reason to suppress an entry without decoding it, if it may crash the process.
    fn skip_reason(&self, round: &Round<'_>, decoded: &DecodedEntry) -> Option<Reason> {
        if self.crash_marker.is_poison(&decoded.hash) {
            return Some(Reason::Crashed);
        }

        // A node never blocks itself, because none of its writes would take effect any more.
        let origin = decoded.origin.node;
        (origin != round.me && self.suppressions.is_origin_blocked(&origin))
            .then_some(Reason::OriginBlocked)
    }

    /// Applies the changes of the round's last entry, or suppresses the whole entry if `skip_reason` is set.
    fn project_changes(
        &mut self,
        round: &mut Round<'_>,
        skip_reason: Option<Reason>,
        creates: Vec<PreparedCreate>,
    ) -> Result<()> {
        let entry_index = round.entries.len() - 1;
        let header = round.entries[entry_index].entry.header;
        if self.views.is_past_end(&round.entries[entry_index]) {
            // The entry is stored only as evidence.
            return Ok(());
        }

        if let Some(reason) = skip_reason {
            let decoded = round.entries[entry_index].clone();
            tracing::error!(log = %header.log, seq = header.seq.0, member = %decoded.origin.member,
                reason = reason.name(), "entry stored but not applied because it may crash the process");
            round.suppress(&decoded, WHOLE_ENTRY, reason);
            return Ok(());
        }

        let mut creates = creates.into_iter().peekable();
        for index in 0..header.change_count {
            let prepared = creates.next_if(|create| create.index == index);
            let at = (round.entries[entry_index].stored, header.seq, index);
            self.current_change = Some(at);
            if round.skipped.contains(&at) {
                let decoded = round.entries[entry_index].clone();
                round.suppress(&decoded, index, Reason::Panicked);
            } else {
                self.project_change(round, entry_index, index, prepared)?;
            }
        }

        Ok(())
    }
}

/// Returns whether `decoded` replaces an unreadable copy of itself, whose changes must not be applied again.
fn repairs_stored_entry(round: &Round<'_>, decoded: &DecodedEntry) -> bool {
    if round.batch.repaired.contains(&decoded.hash) {
        return true;
    }

    // If a corrupt row exists for this entry, its changes were applied when that row was written.
    let stored = round
        .snapshot
        .entry(decoded.stored, decoded.entry.header.seq);
    let is_corrupt = matches!(stored, Err(ReadError::Corrupt(_)));
    is_corrupt && !round.batch.refetched.contains(&decoded.hash) && was_applied(round, decoded)
}

/// Returns whether the creates in `decoded` were already applied from the same log and sequence number.
///
/// This distinguishes a repaired entry from a different entry that an equivocating writer signed with the same sequence
/// number, which creates other records.
fn was_applied(round: &Round<'_>, decoded: &DecodedEntry) -> bool {
    let header = &decoded.entry.header;
    let stored = decoded.stored;
    let member = decoded.origin.member;
    let mut creates = (0..header.change_count).filter_map(|index| match decoded.change(index) {
        Ok(Change::Create(create)) => Some((index, record_id(member, &create))),
        _ => None,
    });
    creates.all(|(index, record)| match round.snapshot.id(record) {
        Ok(Some(id)) if id.created.0 > 0 => match round.snapshot.stream_row(id.created) {
            // A record may be created in two logs, and only the first create is recorded.
            Ok(Some(row)) => {
                (row.log, row.seq, row.change_index) == (stored, header.seq, index)
                    || row.log != stored
            }
            _ => true,
        },
        Ok(Some(_)) => true,
        Ok(None) => false,
        Err(_) => true,
    })
}

/// Lets tests inject a panic or a crash at `change`. Does nothing in release builds.
fn inject_faults(marker: &dyn CrashMarker, change: &Change) {
    #[cfg(test)]
    tests::inject_panic(change);

    if cfg!(debug_assertions) {
        marker.inject_crash(change);
    }
}

#[cfg(test)]
mod tests;
