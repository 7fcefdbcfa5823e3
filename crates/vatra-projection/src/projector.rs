//! From a batch of accepted entries to one commit: rows, positions, views, digest, events.
//!
//! Most alerts are never edited; they go straight from their fields to a view, and only an edited record gets a
//! document row. Within one batch a record may be touched several times, so what was worked out is kept at hand.

mod apply;
mod backlog;
mod erasure;
mod notices;
mod parts;
mod record_state;
mod retraction;
mod round;
mod rows;
mod sealed_logs;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use vatra_model::change::record_id;
use vatra_model::charter::Charter;
use vatra_model::erasure::ErasureLedger;
use vatra_model::fork::stray_log;
use vatra_model::pack::Packer;
use vatra_model::view::Summary;
use vatra_model::{Change, CheckedEntry, EntryHash, LogId, NodeKey, Position, RecordId, Seq, WallMs};
use vatra_record::MissingDependency;
use vatra_replica::Batch;
use vatra_store::{Commit, EntryRow, MetaKey, ReadError, Reader};
use vatra_stream::StoredEvent;

use self::erasure::{ErasureQueue, ErasureStep};
use self::sealed_logs::{UnsealState, UnsealUpdate};
use crate::Result;
use crate::crash_marker::CrashMarker;
use crate::entry_codec::pack_entry;
use crate::error::Context;
use crate::expiry::{self, Expiry};
use crate::metrics::ProjectorMetrics;
use crate::origins::{OriginInfo, Origins};
use crate::pending;
use crate::quarantine::{Quarantine, QuarantinedChange, Reason, WHOLE_ENTRY};
use crate::rows::{IncarnationRow, StateRow, stored_state};
use crate::strays::{self, stray_row};
use crate::views::{DecodedEntry, Views};

pub use retraction::revoked_log_ends;
use retraction::{RETRACTED_MAX, RetractionProgress};
use round::Round;

/// Changes after which one commit takes no further entry.
const CHUNK_CHANGES: usize = 2048;
/// Bytes of entries and documents after which one commit takes no further entry.
const CHUNK_BYTES: usize = 16 << 20;
/// Changes that waited and have their turn in one commit; more have it in the next.
const CHUNK_UNBLOCKED_MAX: usize = if cfg!(test) { 320 } else { 1024 };
/// Bytes of documents in one commit; records beyond it are left to be made anew from their changes.
const CHUNK_DOCUMENT_BYTES_MAX: usize = 40 << 20;
/// Changes that may panic in one commit before the fault is taken to lie elsewhere.
const PANICS_MAX: usize = 16;
/// Time that one entry may take; what takes longer is counted, and is no reason to judge it otherwise.
const SLOW_ENTRY_THRESHOLD: Duration = Duration::from_millis(50);

// With one more entry, each change of which may be a part's whose alert is told of too, all still fits a commit.
const _: () = assert!(
    CHUNK_CHANGES + CHUNK_UNBLOCKED_MAX + RETRACTED_MAX + 2 * vatra_model::limits::ENTRY_CHANGES_MAX
        <= vatra_store::COMMIT_CHANGES_MAX
);

/// Where each change of this node's own entries stands.
pub type Positions = HashMap<ChangeAddress, StoredChange>;

/// What a part of a batch comes to.
pub struct ProjectedChunk {
    /// What is to be written.
    pub commit: Commit,
    /// The first entry of the batch that is not in the commit.
    pub next_entry: usize,
    /// Where each effective change of this node's own entries stands.
    pub positions: Positions,
    /// What readers learn once the commit is durable.
    pub events: Vec<StoredEvent>,
    /// What lists know of the records that changed.
    pub list_updates: Vec<(RecordId, Position, Summary)>,
    /// Changes that have no effect.
    pub quarantined: Vec<QuarantinedChange>,
    /// The state after the batch.
    pub state: StateRow,
    /// How far the rows of logs tell that they go, once the commit is durable.
    heights: Vec<(LogId, u64)>,
    /// What has come although not all that waited for it had its turn, and what is no longer of that kind.
    backlog: BTreeMap<(RecordId, MissingDependency), bool>,
    hashes: Vec<EntryHash>,
    /// An entry that could not be read was put back.
    pub has_repairs: bool,
    /// Records that are shown no longer.
    pub hidden: Vec<RecordId>,
    /// Records that are gone without a word to readers.
    pub pruned: Vec<RecordId>,
    /// All that is erased and pruned, if the batch has new statements.
    erasure_ledger: Option<ErasureLedger>,
    /// The step of dropping that was done, and the one that goes on from it.
    erasure_step: Option<(ErasureStep, Option<ErasureStep>)>,
    /// The first of the records that the batch made to expire later.
    next_expiry: Option<Expiry>,
    /// What is left to be taken back once the commit is durable, if that changes.
    retraction: Option<RetractionProgress>,
    unsealed: UnsealUpdate,
}

impl ProjectedChunk {
    /// Whether a revocation or a statement took something back, of which not all has a place in the stream.
    pub fn has_retractions(&self) -> bool {
        self.retraction.is_some() || !self.commit.deleted.stream.is_empty()
    }
}

/// A change of this node's own, in place.
#[derive(Clone, Copy, Debug)]
pub struct StoredChange {
    /// The record.
    pub record: RecordId,
    /// Its place in the stream.
    pub position: Position,
    /// Whether it created the record.
    pub is_new: bool,
}

/// A change: log, entry, place in the entry.
pub type ChangeAddress = (LogId, Seq, u16);

/// What readers were told of records that cease to count.
struct ExpiryProgress {
    /// Up to where they were.
    watermark: Expiry,
    /// The next that is known to expire after that. At first, something may have while the node was stopped.
    next: Option<Expiry>,
}

/// Works batches out. Holds what the last durable commit left.
pub struct Projector {
    /// Reads what was written.
    pub views: Arc<Views>,
    /// What it counts.
    pub metrics: ProjectorMetrics,
    /// Changes without effect.
    pub quarantine: Arc<Quarantine>,
    /// Which entry is under work.
    pub crash_marker: CrashMarker,
    /// Packs entries for the store.
    pub packer: Packer,
    /// State as of the last durable commit.
    pub state: StateRow,
    /// The present incarnation.
    pub incarnation: IncarnationRow,
    /// What has come although not all that waited for it had its turn.
    pub backlog: BTreeSet<(RecordId, MissingDependency)>,
    expiry: ExpiryProgress,
    removal_work: RemovalWork,
    /// How far the rows of logs tell that they go.
    heights: BTreeMap<LogId, u64>,
    sealed_logs: UnsealState,
}

/// What has yet to leave the views.
#[derive(Default)]
struct RemovalWork {
    /// By revocations.
    retraction: RetractionProgress,
    /// By erasures and checkpoints.
    erasure: ErasureQueue,
}

impl Projector {
    /// The projector of an opened store, as the last commit left it, under a charter.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn open(
        reader: &Reader,
        incarnation: IncarnationRow,
        charter: &Charter,
        metrics: ProjectorMetrics,
    ) -> Result<Projector> {
        let snapshot = reader.snapshot()?;
        let origins = Arc::new(Origins::load(&snapshot)?);
        origins.set_forks(strays::forks(reader)?.values());
        let quarantine = Arc::new(Quarantine::load(&snapshot, &origins)?);
        let views = Arc::new(Views::new(reader.clone(), origins));
        let mut projector = Projector::new(views, metrics, quarantine, stored_state(reader)?, incarnation);
        projector.backlog = pending::load_backlog(&snapshot)?;
        projector.expiry.watermark = expiry::watermark(&snapshot)?;
        projector.apply_charter(charter, &snapshot)?;
        projector.apply_statements(crate::rows::stored_erasure_ledger(reader)?);
        Ok(projector)
    }

    /// A projector with nothing in its backlog.
    pub fn new(
        views: Arc<Views>,
        metrics: ProjectorMetrics,
        quarantine: Arc<Quarantine>,
        state: StateRow,
        incarnation: IncarnationRow,
    ) -> Projector {
        metrics.set_quarantine_counts(quarantine.by_member());
        Projector {
            views,
            metrics,
            quarantine,
            crash_marker: CrashMarker::default(),
            packer: Packer::new(),
            state,
            incarnation,
            backlog: BTreeSet::new(),
            expiry: ExpiryProgress { watermark: Expiry::FIRST, next: Some(Expiry::FIRST) },
            removal_work: RemovalWork::default(),
            heights: BTreeMap::new(),
            sealed_logs: UnsealState::default(),
        }
    }

    /// Works out a batch from one of its entries on, as far as one commit can hold it, at the node `me`; `next` is the store's next position, and
    /// `now` by this node's clock. Nothing is remembered until
    /// [`Projector::after_commit`]. A change that makes this code panic is held back, so that it cannot keep the rest of its
    /// log away.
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
            // Nothing but the packer outlives a panic: the round is thrown away as a whole.
            let result = catch_unwind(AssertUnwindSafe(|| self.project_chunk(batch, from, me, (next, now), &skipped)));
            self.crash_marker.end();
            match result {
                Ok(projected) => return projected,
                Err(panic) => {
                    self.packer = Packer::new();
                    self.metrics.panics.inc();
                    match self.crash_marker.current_change.take() {
                        Some(at) if skipped.len() < PANICS_MAX && skipped.insert(at) => {
                            let (log, seq, index) = at;
                            tracing::error!(%log, seq = seq.0, index, "change caused a panic and will be quarantined; this is a bug");
                        }
                        _ => resume_unwind(panic),
                    }
                }
            }
        }
    }

    fn project_chunk(
        &mut self,
        batch: &Batch,
        from: usize,
        me: NodeKey,
        (next, now): (Position, WallMs),
        skipped: &BTreeSet<ChangeAddress>,
    ) -> Result<ProjectedChunk> {
        let snapshot = self.views.reader.snapshot()?;
        let mut round = Round::new(snapshot, batch, from, me, next, &self.state, skipped);
        (round.now, round.watermark) = (now, self.expiry.watermark);
        self.views.origins.add(batch.logs.iter().map(|(log, row)| (log, row)));
        self.views.origins.set_forks(&batch.forks);
        if let Some(charter) = &batch.charter {
            let charter = Charter::decode(charter).context("failed to decode a charter that was already verified")?;
            self.removal_work.retraction.awaits_charter = true;
            self.apply_charter(&charter, &round.snapshot)?;
        }
        self.retract(&mut round)?;
        self.process_backlog(&mut round)?;
        if batch.entries.is_empty() {
            self.unseal_next(&mut round)?;
        }
        for entry in batch.entries[from..].iter().take(self.crash_marker.chunk_entries_max()) {
            if round.is_full() {
                break;
            }
            let started = Instant::now();
            self.project_entry(&mut round, entry)?;
            if started.elapsed() > SLOW_ENTRY_THRESHOLD {
                self.metrics.slow_entries.inc();
            }
            round.out.next_entry += 1;
        }
        self.crash_marker.current_change = None;
        self.emit_part_notices(&mut round)?;
        self.crash_marker.begin_group(round.entries.len());
        self.finish(round)
    }

    /// The commit is durable.
    pub fn after_commit(&mut self, projected: &ProjectedChunk) {
        self.state = projected.state;
        self.after_removal(projected);
        self.sealed_logs.after_commit(&projected.unsealed);
        self.expiry.next = self.expiry.next.into_iter().chain(projected.next_expiry).min();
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
        if projected.commit.meta.iter().any(|(key, _)| *key == MetaKey::CHARTER) {
            self.removal_work.retraction.awaits_charter = false;
        }
        if projected.has_repairs && self.views.origins.has_revocations() {
            self.removal_work.retraction.retry_records();
        }
        let retracted = projected.events.iter().filter(|event| event.event_type.is_retraction()).count();
        self.metrics.retracted.inc_by(retracted as u64);
        self.crash_marker.mark_stored(projected.hashes.iter().copied());
        self.quarantine.add(&projected.quarantined);
        for change in &projected.quarantined {
            self.metrics.count_quarantined(change.reason);
        }
        if !projected.quarantined.is_empty() {
            self.metrics.set_quarantine_counts(self.quarantine.by_member());
        }
    }

    /// Whether something is left to be done beside what comes in.
    pub fn has_work(&self) -> bool {
        !self.backlog.is_empty()
            || self.sealed_logs.has_work()
            || (self.removal_work.retraction.has_work() && !self.removal_work.retraction.awaits_charter)
    }

    fn project_entry(&mut self, round: &mut Round<'_>, checked: &Arc<CheckedEntry>) -> Result<()> {
        let header = *checked.header();
        let hash = checked.hash();
        let origin =
            self.views.origins.get(&header.log).context("accepted entry belongs to a log without a descriptor")?;
        let skip_reason = self.begin_entry(round, &origin, hash);
        let bytes = pack_entry(&mut self.packer, checked.entry());
        round.bytes += bytes.len();
        let is_stray = round.batch.strays.contains(&hash);
        let stored = if is_stray { stray_log(header.log, hash) } else { header.log };
        round.out.commit.entries.push(EntryRow { log: stored, seq: header.seq, bytes });
        let decoded = Arc::new(DecodedEntry { entry: checked.entry().clone(), hash, stored, origin });
        // An entry whose row is there had its effects when that was written.
        let is_corrupt = || matches!(round.snapshot.entry(stored, header.seq), Err(ReadError::Corrupt(_)));
        let is_repair = round.batch.repaired.contains(&hash) || (is_corrupt() && was_applied(round, &decoded));
        if is_stray {
            round.out.commit.strays.push(stray_row(header.log, header.seq, hash, header.prev));
        }
        round.entries.push(decoded.clone());
        if decoded.origin.is_sealed() && self.defer_if_closed(round, &decoded, is_repair)? {
            return Ok(());
        }
        if is_repair && !self.views.is_past_end(&decoded) {
            return round.restore_entry(round.entries.len() - 1);
        }
        self.project_changes(round, skip_reason)
    }

    /// Notes that an entry is under work, unless it may crash this program: then it says why it is held back.
    fn begin_entry(&mut self, round: &mut Round<'_>, origin: &OriginInfo, hash: EntryHash) -> Option<Reason> {
        round.out.hashes.push(hash);
        if self.crash_marker.is_poison(&hash) {
            return Some(Reason::Crashed);
        }
        if origin.node != round.me && self.quarantine.is_origin_blocked(&origin.node) {
            return Some(Reason::OriginBlocked);
        }
        // What was just signed here is gone after a crash, so it cannot cause a second one.
        if !round.batch.is_just_signed {
            self.crash_marker.begin(hash);
        }
        None
    }

    /// Gives the changes of the round's last entry their turn.
    fn project_changes(&mut self, round: &mut Round<'_>, skip_reason: Option<Reason>) -> Result<()> {
        let entry_index = round.entries.len() - 1;
        let header = round.entries[entry_index].entry.header;
        if self.views.is_past_end(&round.entries[entry_index]) {
            // It is kept as evidence.
            return Ok(());
        }
        if let Some(reason) = skip_reason {
            let decoded = round.entries[entry_index].clone();
            tracing::error!(log = %header.log, seq = header.seq.0, member = %decoded.origin.member,
                reason = reason.name(), "entry stored but not applied because it may crash the process");
            round.quarantine(&decoded, WHOLE_ENTRY, reason);
            return Ok(());
        }
        for index in 0..header.change_count {
            let at = (header.log, header.seq, index);
            self.crash_marker.current_change = Some(at);
            if round.skipped.contains(&at) {
                let decoded = round.entries[entry_index].clone();
                round.quarantine(&decoded, index, Reason::Panicked);
            } else {
                self.project_change(round, entry_index, index)?;
            }
        }
        Ok(())
    }
}

/// Whether the stream tells of an entry's creates that they stood in this place: another entry for the place, of a
/// writer that contradicts itself, creates something else.
fn was_applied(round: &Round<'_>, decoded: &DecodedEntry) -> bool {
    let (header, stored, member) = (&decoded.entry.header, decoded.stored, decoded.origin.member);
    let mut creates = (0..header.change_count).filter_map(|index| match decoded.change(index) {
        Ok(Change::Create(create)) => Some((index, record_id(member, &create))),
        _ => None,
    });
    creates.all(|(index, record)| match round.snapshot.id(record) {
        Ok(Some(id)) if id.created.0 > 0 => match round.snapshot.stream_row(id.created) {
            // A record may be created twice, of which the first counts.
            Ok(Some(row)) => (row.log, row.seq, row.change_index) == (stored, header.seq, index) || row.log != stored,
            _ => true,
        },
        Ok(Some(_)) => true,
        Ok(None) => false,
        Err(_) => true,
    })
}

/// Lets tests see what a panic and what a crash of the process does; nothing of it is in a production build.
fn inject_faults(_change: &Change) {
    #[cfg(test)]
    tests::inject_panic(_change);
    #[cfg(debug_assertions)]
    crate::crash_marker::inject_crash(_change);
}

#[cfg(test)]
mod tests;
