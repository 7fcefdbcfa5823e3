//! Simulated disk that loses unsynced writes in a crash. It holds a node's store and survives the node's restarts.
//!
//! The storage engine writes a batch atomically: on opening, it detects a torn batch by its checksum and falls back to
//! the preceding durable state. A batch is therefore never partly applied. Of several unsynced batches, any prefix may
//! survive.

pub mod corruption;
mod crash;
pub(crate) mod removals;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vatra_core::DiskObserver;
use vatra_projection::incarnations::IncarnationRequest;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{Charter, LogEnd, Writer};
use vatra_protocol::erasure::Statement;
use vatra_protocol::fork::fork_head;
use vatra_protocol::{
    CheckedEntry, EntryHash, Frontier, Head, Hlc, Incarnation, LogId, MemberCode, NodeKey, Seq,
    WallMs,
};
use vatra_replica::branches::LocalPinsByLog;
use vatra_replica::{Batch, CheckedFork, LogRow};
use vatra_store::engine::{Direction, DiskImage, Engine, KeyRange};
use vatra_store::{Commit, Fence, MemoryDisk, MemoryFence, ReadOnlyReason, Space, Store};

pub use crash::{CrashLoss, Keep};

/// The logical contents of a store at one instant. Cheap enough to clone for a backup.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// Entries by log and sequence number.
    pub entries: BTreeMap<(LogId, u64), Arc<CheckedEntry>>,
    /// Strays: entries of forked logs that are stored separately from the log's rows.
    pub strays: BTreeMap<(LogId, u64, EntryHash), Arc<CheckedEntry>>,
    /// Descriptor and head of each log.
    pub logs: BTreeMap<LogId, LogRow>,
    /// Member and origin node of each log.
    origins: BTreeMap<LogId, Writer>,
    /// Proved forks, by log.
    pub forks: BTreeMap<LogId, CheckedFork>,
    /// The newest charter, encoded.
    pub charter: Option<Vec<u8>>,
    /// The incarnation of the store, or `None` before the first start.
    pub incarnation: Option<IncarnationRow>,
    /// The highest HLC timestamp.
    pub hlc: Hlc,
    /// The node's charter in force, if it revokes any key. Not part of the disk contents: each start sets it again.
    revoking_charter: Option<Arc<Charter>>,
    /// The node's local pins in force, which each start sets again too. The S11 checker verifies them.
    local_pins: LocalPinsByLog,
    removals: removals::Removals,
}

/// The incarnation of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncarnationRow {
    /// Incarnation number.
    pub number: Incarnation,
    /// Wall-clock time at which the incarnation began.
    pub opened: WallMs,
    /// Number of starts in this incarnation.
    pub boot: u64,
}

/// A point-in-time copy of a disk.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// The logical contents, as the checkers read them.
    pub image: Image,
    rows: Option<DiskImage>,
    corrupt: BTreeSet<(LogId, u64)>,
    unreadable: BTreeSet<(LogId, u64)>,
    has_corrupt_index: bool,
    fence: MemoryFence,
}

/// The disk of one node: the store's rows, the fence, and a model of the durable contents for the checkers.
#[derive(Debug, Default)]
pub struct Disk {
    rows: MemoryDisk,
    /// See [`Disk::fail_next_write`].
    fails_next_write: Arc<AtomicBool>,
    fence: MemoryFence,
    durable: Image,
    /// The batch of the current round, written but not yet synced.
    unsynced: Option<Arc<Batch>>,
    /// Stored entries whose rows are corrupt, by log and sequence number.
    pub corrupt: BTreeSet<(LogId, u64)>,
    /// Entries with an unreadable row in the store, whether the node treats them as corrupt or as missing.
    pub unreadable: BTreeSet<(LogId, u64)>,
    /// Whether any entry row has been unreadable since the store was built.
    pub(crate) had_unreadable: bool,
    /// Whether rows derived from entries may be corrupt.
    pub has_corrupt_index: bool,
    /// Whether the disk is full, so that writes fail.
    pub is_full: bool,
    /// The contents that are really durable, while the disk acknowledges syncs without performing them.
    platter: Option<Image>,
    /// Batches that were falsely acknowledged as synced, oldest first, each with the number of unsynced commits at that
    /// time.
    claimed: Vec<(Arc<Batch>, usize)>,
    /// A partly written batch, which the engine detects when it is next opened.
    torn: Option<Arc<Batch>>,
    /// Whether the engine accepts a partly written batch (an injected bug).
    pub(crate) accepts_torn_batches: bool,
}

/// Makes a store fail at the moment at which the core writes to it.
struct FaultInjector {
    rows: MemoryDisk,
    is_armed: Arc<AtomicBool>,
}

impl DiskObserver for FaultInjector {
    fn write_started(&self) {
        if self.is_armed.load(Ordering::Relaxed) {
            self.rows.set_fault(Some(ReadOnlyReason::Io));
        }
    }
}

impl Disk {
    /// Returns the durable contents.
    #[must_use]
    pub fn durable(&self) -> &Image {
        &self.durable
    }

    /// Opens the store and the fence for a starting node. A power loss discards its commits until [`Disk::sync`] is
    /// called.
    ///
    /// # Panics
    ///
    /// Panics if the store [cannot be opened](Disk::can_open_store).
    #[must_use]
    pub fn open_store(&self) -> (Store, Fence) {
        self.rows.hold_sync(true);
        (
            Store::open_memory(&self.rows).expect("an in-memory disk can be opened"),
            Fence::load_memory(&self.fence),
        )
    }

    /// Calls `each` with the key space, key and value of every row in the store.
    ///
    /// # Panics
    ///
    /// Never in practice: scanning an in-memory disk cannot fail.
    pub fn for_each_row(&self, mut each: impl FnMut(Space, &[u8], &[u8])) {
        let copy = MemoryDisk::new();
        copy.restore(&self.rows.image());
        let engine = copy.open();
        let snapshot = engine.snapshot().expect("an in-memory disk is readable");
        for space in Space::ALL {
            let mut visit = |key: &[u8], value: &[u8]| {
                each(space, key, value);
                ControlFlow::Continue(())
            };
            snapshot
                .scan(space, KeyRange::ALL, Direction::Forward, &mut visit)
                .expect("an in-memory disk is readable");
        }
    }

    /// Makes the next start open a new incarnation, as a key rotation does.
    pub(crate) fn request_incarnation(&mut self) {
        // Such a store is rebuilt at the next start, which also opens a new incarnation.
        if !self.can_open_store() {
            return;
        }

        let mut commit = Commit::default();
        IncarnationRequest::Rekeyed.save(&mut commit);
        // The node's logs are named after its key, so a full disk that loses the request does no harm.
        let _ = self.open_store().0.commit(&commit);
        self.sync();
    }

    /// Makes subsequent writes fail with `reason`, or succeed again if it is `None`.
    pub fn fail_writes(&self, reason: Option<ReadOnlyReason>) {
        self.rows.set_fault(reason);
    }

    /// Sets whether the next write fails. Until then the store is healthy, because a real one learns of an error only by
    /// writing.
    pub(crate) fn fail_next_write(&self, fails: bool) {
        self.fails_next_write.store(fails, Ordering::Relaxed);
    }

    /// Returns the observer through which [`Disk::fail_next_write`] reaches a core.
    pub(crate) fn fault_injector(&self) -> Arc<dyn DiskObserver> {
        Arc::new(FaultInjector {
            rows: self.rows.clone(),
            is_armed: self.fails_next_write.clone(),
        })
    }

    /// Returns the number of writes that have failed.
    #[must_use]
    pub fn failed_write_count(&self) -> u64 {
        self.rows.rejected_count()
    }

    /// Records the unsynced batch that a round has written.
    ///
    /// # Panics
    ///
    /// Panics if the previous batch is still unsynced. A core writes one batch per round.
    pub fn write(&mut self, batch: Arc<Batch>) {
        assert!(
            self.unsynced.is_none(),
            "the previous batch is still unsynced"
        );
        self.unsynced = Some(batch);
    }

    /// Makes all writes durable, or only claims to if the disk is lying. Returns the batch that was unsynced, if any.
    pub fn sync(&mut self) -> Option<Arc<Batch>> {
        let batch = self.unsynced.take();
        if let Some(batch) = &batch {
            self.make_durable(batch);
        }

        match &self.platter {
            None => {
                self.rows.sync();
                self.adopt_rewritten_rows();
            }
            Some(_) => self.claimed.extend(
                batch
                    .clone()
                    .map(|batch| (batch, self.rows.unsynced_count())),
            ),
        }

        batch
    }

    /// Applies a batch to the durable contents. Its entries replace any corrupt rows at their sequence numbers.
    fn make_durable(&mut self, batch: &Batch) {
        self.durable.apply(batch);
        for slot in rewritten_slots(batch) {
            self.unreadable.remove(&slot);
            self.corrupt.remove(&slot);
        }
    }

    /// Returns a backup of the disk, including the unsynced batch.
    #[must_use]
    pub fn backup(&self) -> Backup {
        let mut backup = Backup {
            image: self.durable.clone(),
            rows: Some(self.rows.image()),
            corrupt: self.corrupt.clone(),
            unreadable: self.unreadable.clone(),
            has_corrupt_index: self.has_corrupt_index,
            fence: self.fence.copy(),
        };

        if let Some(batch) = &self.unsynced {
            backup.image.apply(batch);
            for slot in rewritten_slots(batch) {
                backup.unreadable.remove(&slot);
                backup.corrupt.remove(&slot);
            }
        }

        backup
    }

    /// Replaces the store with a backup and leaves the fence unchanged.
    pub fn restore(&mut self, backup: Backup) {
        match &backup.rows {
            Some(rows) => self.rows.restore(rows),
            None => self.rows.wipe(),
        }

        self.set_durable(backup.image);
        self.had_unreadable |= !backup.unreadable.is_empty();
        self.has_corrupt_index = backup.has_corrupt_index;
        self.corrupt = backup.corrupt;
        self.unreadable = backup.unreadable;
        self.adopt_rewritten_rows();
        self.torn = None;
    }

    /// Replaces both the store and the fence with a backup, so that the node cannot detect the rollback.
    pub fn roll_back(&mut self, backup: Backup) {
        self.fence = backup.fence.copy();
        self.restore(backup);
    }

    /// Replaces the durable contents with `image` and discards the unsynced batch.
    fn set_durable(&mut self, image: Image) {
        self.unsynced = None;
        self.durable = image;
    }

    /// Records the incarnation in which the node is running.
    pub fn set_incarnation(&mut self, incarnation: IncarnationRow) {
        self.durable.incarnation = Some(incarnation);
    }

    /// Rewrites the fence to match whichever store is on the disk (an injected bug).
    pub(crate) fn ignore_fence(&mut self) {
        if let Some(incarnation) = self.durable.incarnation {
            let mut fence = Fence::load_memory(&self.fence);
            fence
                .record_start(incarnation.number, incarnation.boot)
                .expect("an in-memory fence is writable");
        }
    }

    /// Returns whether the revocations of `charter` have already been applied to the durable contents.
    #[must_use]
    pub fn has_applied(&self, charter: &Charter) -> bool {
        self.durable
            .revoking_charter
            .as_ref()
            .map_or(!charter.has_revocations(), |applied| {
                applied.state_hash() == charter.state_hash()
            })
    }

    /// Returns whether `pins` have already been applied to the durable contents.
    #[must_use]
    pub fn has_pins(&self, pins: &LocalPinsByLog) -> bool {
        self.durable.local_pins == *pins
    }

    /// Applies the revocations of `charter` and the node's local `pins` to the durable contents.
    pub fn apply_charter(&mut self, charter: &Charter, pins: LocalPinsByLog) {
        self.durable.local_pins = pins;
        self.durable.revoking_charter =
            charter.has_revocations().then(|| Arc::new(charter.clone()));
    }
}

impl Image {
    fn apply(&mut self, batch: &Batch) {
        for entry in &batch.entries {
            let header = entry.header();
            let log = header.log;
            let seq = header.seq.0;
            if batch.strays.contains(&entry.hash()) {
                self.strays.insert((log, seq, entry.hash()), entry.clone());
            } else {
                self.entries.insert((log, seq), entry.clone());
            }
        }

        self.forks
            .extend(batch.forks.iter().map(|fork| (fork.log, fork.clone())));
        for (log, row) in &batch.logs {
            let before = self.logs.insert(*log, row.clone());
            if before.is_some_and(|before| before.descriptor == row.descriptor) {
                continue;
            }

            match SignedCertificate::decode(&row.descriptor.certificate) {
                Ok(certificate) => {
                    let certificate = certificate.certificate();
                    self.origins
                        .insert(*log, Writer::new(certificate, row.descriptor.incarnation));
                }
                Err(_) => drop(self.origins.remove(log)),
            }
        }

        if let Some(charter) = &batch.charter {
            self.charter = Some(charter.clone());
        }

        if let Some((incarnation, opened, _)) = batch.incarnation {
            let boot = self.incarnation.map_or(1, |incarnation| incarnation.boot);
            self.incarnation = Some(IncarnationRow {
                number: incarnation,
                opened,
                boot,
            });
        }

        self.hlc = batch.hlc;
        for entry in batch.entries.iter() {
            self.mark_hidden(entry);
        }
    }

    /// Returns the frontier (version vector) that a node with these contents advertises.
    #[must_use]
    pub fn frontier(&self) -> Frontier {
        let advertised = |log: &LogId| {
            let trunk = self.trunk(log);
            let is_closed = self.next_kept(log, 0) >= trunk.height.max(1);
            self.forked_head(log, trunk)
                .unwrap_or(if is_closed { Head::EMPTY } else { trunk })
        };
        let heads = self.logs.keys().map(|log| (*log, advertised(log)));
        Frontier(heads.filter(|(_, head)| *head != Head::EMPTY).collect())
    }

    /// Returns the head advertised for a forked log with the given `trunk`, or `None` if the log is not forked.
    #[must_use]
    pub fn forked_head(&self, log: &LogId, trunk: Head) -> Option<Head> {
        let fork = self.fork_below_end(log)?;
        let has_ended = self.cutoff_of(log).is_some();
        let strays: BTreeSet<_> = self
            .stray_keys(log, fork.seq)
            .filter(|(seq, hash)| self.covers(log, *seq, *hash))
            .filter(|(seq, _)| !has_ended || !self.is_pruned(log, *seq))
            .collect();
        Some(Head {
            height: trunk.height,
            head: fork_head(*log, fork.seq, trunk.head, &strays),
        })
    }

    /// Returns the entries of `log` that are valid, or `None` if its key is not revoked.
    pub(crate) fn end_of(&self, log: &LogId) -> Option<LogEnd> {
        let cutoff = self.cutoff_of(log)?;
        match self.local_pins.get(log) {
            Some(pins) if pins.cutoff == cutoff => Some(pins.end.clone()),
            _ => Some(cutoff),
        }
    }

    /// Returns the end that the charter sets for `log`, or `None` if its key is not revoked.
    pub(crate) fn cutoff_of(&self, log: &LogId) -> Option<LogEnd> {
        self.revoking_charter
            .as_ref()?
            .log_end(*self.origins.get(log)?, log)
    }

    /// Returns whether an entry is valid as far as revocations are concerned.
    #[must_use]
    pub fn covers(&self, log: &LogId, seq: u64, hash: EntryHash) -> bool {
        self.revoking_charter.is_none()
            || self
                .end_of(log)
                .is_none_or(|end| end.covers(Seq(seq), hash))
    }

    /// Returns the fork of `log`, unless a revocation ends the log at or before it.
    fn fork_below_end(&self, log: &LogId) -> Option<&CheckedFork> {
        let end = self.end_of(log).map_or(u64::MAX, |end| end.height());
        self.forks.get(log).filter(|fork| fork.seq < end)
    }

    /// Returns each forked log with the sequence number of its fork, except forks past the end of a revoked log.
    pub fn forked(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.forks
            .keys()
            .filter_map(|log| Some((*log, self.fork_below_end(log)?.seq)))
    }

    /// Returns the head of the contiguous prefix of `log`, up to its fork or its revoked end. Pruned
    /// entries leave no gap.
    #[must_use]
    pub fn trunk(&self, log: &LogId) -> Head {
        let revoked = self.end_of(log);
        let revoked = revoked.as_ref();
        let end = self.fork_below_end(log).map_or(u64::MAX, |fork| fork.seq);
        let end = end.min(revoked.map_or(u64::MAX, |end| end.height()));
        let mut head = self.logs.get(log).map_or(Head::EMPTY, |row| row.head);
        if head.height > end {
            let last = end.checked_sub(1).and_then(|seq| self.hash(*log, seq));
            head = last.map_or(Head::EMPTY, |head| Head { height: end, head });
        }

        while head.height < end
            && let seq = self.next_required(log, head.height)
            && let Some(next) = self.entries.get(&(*log, seq)).filter(|_| seq < end)
            && (self.next_required(log, seq.saturating_sub(1)) >= seq.max(1)
                || next.header().prev == head.head)
        {
            head = Head {
                height: seq + 1,
                head: next.hash(),
            };
        }

        if (1..u64::MAX).contains(&end)
            && self.next_required(log, end - 1) >= end
            && self.next_required(log, head.height) >= end
        {
            let named = revoked
                .and_then(|end| end.last())
                .filter(|_| self.fork_below_end(log).is_none());
            return Head {
                height: end,
                head: named.map_or(EntryHash::ZERO, |(_, hash)| hash),
            };
        }

        match revoked.and_then(|end| end.last()) {
            // The entry at the last valid sequence number is not the one that the revocation names.
            Some((last, named)) if head.height == last.0 + 1 && head.head != named => {
                let prev = self
                    .entries
                    .get(&(*log, last.0))
                    .map_or(EntryHash::ZERO, |entry| entry.header().prev);
                Head {
                    height: last.0,
                    head: prev,
                }
            }
            _ => head,
        }
    }

    fn strays_of(&self, log: &LogId) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        let range = (*log, 0, EntryHash::ZERO)..=(*log, u64::MAX, EntryHash([0xff; 32]));
        self.strays.range(range).map(|(_, entry)| entry)
    }

    /// Returns the sequence number and hash of the entries at and past a fork, from both the log's rows and its strays.
    fn stray_keys(&self, log: &LogId, fork_seq: u64) -> impl Iterator<Item = (u64, EntryHash)> {
        let entries = self.entries_from(log, fork_seq);
        entries.map(|entry| (entry.header().seq.0, entry.hash()))
    }

    /// Returns the log's rows from the sequence number `from`, and all its strays.
    pub(crate) fn entries_from(
        &self,
        log: &LogId,
        from: u64,
    ) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        let main = self.entries.range((*log, from)..=(*log, u64::MAX));
        main.map(|(_, entry)| entry).chain(self.strays_of(log))
    }

    /// Returns the member and origin node of `log`, according to its descriptor.
    #[must_use]
    pub fn origin(&self, log: &LogId) -> Option<(MemberCode, NodeKey)> {
        self.logs.contains_key(log).then(|| {
            self.origins
                .get(log)
                .map(|writer| (writer.member, writer.key))
        })?
    }

    /// Returns whether `log` is stored without a gap up to `height`.
    #[must_use]
    pub fn reaches(&self, log: &LogId, height: u64) -> bool {
        let row = self.logs.get(log).map_or(0, |row| row.head.height);
        (self.forks.is_empty() && row >= height) || self.height(log) >= height
    }

    /// Returns the number of contiguous entries in the trunk of `log`.
    #[must_use]
    pub fn height(&self, log: &LogId) -> u64 {
        self.trunk(log).height
    }

    /// Returns the entry with this sequence number and hash, from the log's rows or its strays.
    #[must_use]
    pub fn entry(&self, log: LogId, seq: u64, hash: EntryHash) -> Option<&Arc<CheckedEntry>> {
        let main = self
            .entries
            .get(&(log, seq))
            .filter(|entry| entry.hash() == hash);
        main.or_else(|| self.strays.get(&(log, seq, hash)))
    }

    /// Returns whether any entry with this sequence number is stored, on any branch.
    #[must_use]
    pub fn has_seq(&self, log: &LogId, seq: u64) -> bool {
        let stray_range = (*log, seq, EntryHash::ZERO)..=(*log, seq, EntryHash([0xff; 32]));
        self.hash(*log, seq).is_some() || self.strays.range(stray_range).next().is_some()
    }

    /// Returns the hash of the entry in the log's row at `seq`, if there is one.
    #[must_use]
    pub fn hash(&self, log: LogId, seq: u64) -> Option<EntryHash> {
        self.entries.get(&(log, seq)).map(|entry| entry.hash())
    }

    /// Returns the log, sequence number and hash of every stored entry, except those that are pruned or past the
    /// end of a revoked log.
    #[must_use]
    pub fn entry_keys(&self) -> BTreeSet<(LogId, u64, EntryHash)> {
        let main = self
            .entries
            .iter()
            .map(|((log, seq), entry)| (*log, *seq, entry.hash()));
        let all = main.chain(self.strays.keys().copied());
        all.filter(|(log, seq, hash)| self.covers(log, *seq, *hash) && !self.is_pruned(log, *seq))
            .collect()
    }

    /// Returns the entries that a bundle of this disk contains: statements first, and no pruned entries or deleted
    /// changes.
    #[must_use]
    pub fn bundle_entries(&self) -> Vec<Arc<CheckedEntry>> {
        let kept = self
            .all()
            .into_iter()
            .filter(|entry| !self.is_pruned(&entry.header().log, entry.header().seq.0));
        let mut entries: Vec<_> = kept.map(|entry| self.stripped(entry)).collect();
        entries.sort_by_key(|entry| {
            !entry
                .changes()
                .any(|(_, _, bytes)| bytes.and_then(Statement::decode).is_some())
        });
        entries
    }

    /// Returns all stored entries, including strays.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<CheckedEntry>> {
        self.entries
            .values()
            .chain(self.strays.values())
            .cloned()
            .collect()
    }

    /// Returns the entries that lie past the end of a revoked log.
    pub fn past_end(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        let all = self
            .entries
            .values()
            .chain(self.strays.values())
            .filter(|_| self.revoking_charter.is_some());
        all.filter(|entry| !self.covers(&entry.header().log, entry.header().seq.0, entry.hash()))
    }

    /// Returns whether the entry stored at `seq` lies past the end of a revoked log.
    #[must_use]
    pub fn is_past_end(&self, log: &LogId, seq: u64) -> bool {
        self.hash(*log, seq)
            .is_some_and(|hash| !self.covers(log, seq, hash))
    }

    /// Returns whether `seq` is at or past the fork of `log`.
    #[must_use]
    pub fn is_stray(&self, log: &LogId, seq: u64) -> bool {
        self.forks.get(log).is_some_and(|fork| seq >= fork.seq)
    }
}

/// Returns the positions at which `batch` writes an entry, and thereby replaces a corrupt row.
fn rewritten_slots(batch: &Batch) -> impl Iterator<Item = (LogId, u64)> {
    batch
        .entries
        .iter()
        .filter(|entry| !batch.strays.contains(&entry.hash()))
        .map(|entry| (entry.header().log, entry.header().seq.0))
}
