//! A disk that a crash may take something from. It outlives its node, which has its store on it.
//!
//! The engine of a store writes a batch as a whole: it finds a torn one by its checksum when it is opened and goes by
//! what was durable before. So a batch is never believed in part, and of several that were not synced the first ones
//! may be there.

pub(crate) mod corruption;
mod crash;

pub use crash::{CrashLoss, Keep};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::{Charter, LogEnd};
use vatra_model::fork::fork_head;
use vatra_model::{CheckedEntry, EntryHash, Frontier, Head, Hlc, Incarnation, LogId, MemberCode, NodeKey, Seq, WallMs};
use vatra_replica::{Batch, CheckedFork, LogRow};
use vatra_store::engine::DiskImage;
use vatra_store::{Fence, MemoryDisk, MemoryFence, ReadOnlyReason, Store};

/// What a store holds at one moment; cheap enough to be copied as a backup.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// Entries by place.
    pub entries: BTreeMap<(LogId, u64), Arc<CheckedEntry>>,
    /// Entries kept beside their forked logs.
    pub strays: BTreeMap<(LogId, u64, EntryHash), Arc<CheckedEntry>>,
    /// Rows of logs.
    pub logs: BTreeMap<LogId, LogRow>,
    /// Whose they are.
    origins: BTreeMap<LogId, (MemberCode, NodeKey)>,
    /// Forks that were proved.
    pub forks: BTreeMap<LogId, CheckedFork>,
    /// The newest charter.
    pub charter: Option<Vec<u8>>,
    /// The incarnation of the store; `None` before the first start.
    pub incarnation: Option<IncarnationRow>,
    /// The highest stamp.
    pub hlc: Hlc,
    /// The charter that its node goes by, if it revokes any key. Not of the disk: a start sets it anew.
    revoking_charter: Option<Arc<Charter>>,
}

/// Which incarnation of a store this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncarnationRow {
    /// Its number.
    pub number: Incarnation,
    /// When it began.
    pub opened: WallMs,
    /// Starts in it.
    pub boot: u64,
}

/// A copy of a disk.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// What it holds, as the checks read it.
    pub image: Image,
    rows: Option<DiskImage>,
    corrupt: BTreeSet<(LogId, u64)>,
    unreadable: BTreeSet<(LogId, u64)>,
    has_corrupt_index: bool,
    fence: MemoryFence,
}

/// The disk of one node, and the fence beside the store: the rows that its core writes and reads, and what of them is
/// durable, as the checks read it.
#[derive(Debug, Default)]
pub struct Disk {
    rows: MemoryDisk,
    fence: MemoryFence,
    durable: Image,
    /// The batch of a round that is not synced yet.
    unsynced: Option<Arc<Batch>>,
    /// Entries whose rows can no longer be read.
    pub corrupt: BTreeSet<(LogId, u64)>,
    /// Those of which the store has a row that it cannot read, whether its node holds them to be damaged or to be missing.
    pub unreadable: BTreeSet<(LogId, u64)>,
    /// Rows that follow from entries may be damaged.
    pub has_corrupt_index: bool,
    /// Writes fail.
    pub is_full: bool,
    /// What is durable in truth, while the disk lies about it.
    platter: Option<Image>,
    /// Batches that it has only claimed to have written, the oldest first, and how many commits there were by then.
    claimed: Vec<(Arc<Batch>, usize)>,
    /// A batch of which only a part is on the disk: the engine finds that out when it is opened.
    torn: Option<Arc<Batch>>,
    /// The engine believes a batch of which only a part is there: a planted mistake.
    pub(crate) accepts_torn_batches: bool,
}

impl Disk {
    /// What is durable.
    #[must_use]
    pub fn durable(&self) -> &Image {
        &self.durable
    }

    /// The store and the fence, to be opened by a node that starts. What it commits is lost with the power until
    /// [`Disk::sync`].
    ///
    /// # Panics
    /// Never: a disk in memory can be opened.
    #[must_use]
    pub fn open_store(&self) -> (Store, Fence) {
        self.rows.hold_sync(true);
        (Store::open_memory(&self.rows).expect("an in-memory disk can be opened"), Fence::load_memory(&self.fence))
    }

    /// Whether a write that its node begins now fails.
    pub fn fail_writes(&self, reason: Option<ReadOnlyReason>) {
        self.rows.set_fault(reason);
    }

    /// Writes that failed so far.
    #[must_use]
    pub fn failed_write_count(&self) -> u64 {
        self.rows.rejected_count()
    }

    /// A round has written a batch.
    ///
    /// # Panics
    /// If another one is still being written: a core writes one in each round.
    pub fn write(&mut self, batch: Arc<Batch>) {
        assert!(self.unsynced.is_none(), "the previous batch is still unsynced");
        self.unsynced = Some(batch);
    }

    /// Everything written becomes durable, or the disk says so.
    pub fn sync(&mut self) -> Option<Arc<Batch>> {
        let batch = self.unsynced.take();
        if let Some(batch) = &batch {
            self.make_durable(batch);
        }
        match &self.platter {
            None => self.rows.sync(),
            Some(_) => self.claimed.extend(batch.clone().map(|batch| (batch, self.rows.unsynced_count()))),
        }
        batch
    }

    /// A batch is durable: its entries can be read, whatever stood in their places.
    fn make_durable(&mut self, batch: &Batch) {
        self.durable.apply(batch);
        for entry in batch.entries.iter().filter(|entry| !batch.strays.contains(&entry.hash())) {
            let slot = (entry.header().log, entry.header().seq.0);
            self.unreadable.remove(&slot);
            self.corrupt.remove(&slot);
        }
    }

    /// A copy of the disk, as a backup makes it.
    #[must_use]
    pub fn backup(&self) -> Backup {
        let mut image = self.durable.clone();
        self.unsynced.iter().for_each(|batch| image.apply(batch));
        Backup {
            image,
            rows: Some(self.rows.image()),
            corrupt: self.corrupt.clone(),
            unreadable: self.unreadable.clone(),
            has_corrupt_index: self.has_corrupt_index,
            fence: self.fence.copy(),
        }
    }

    /// Puts a backup in the place of the store; the fence stays.
    pub fn restore(&mut self, backup: Backup) {
        match &backup.rows {
            Some(rows) => self.rows.restore(rows),
            None => self.rows.wipe(),
        }
        self.set_durable(backup.image);
        self.has_corrupt_index = backup.has_corrupt_index;
        (self.corrupt, self.unreadable, self.torn) = (backup.corrupt, backup.unreadable, None);
    }

    /// Puts a backup in the place of the store and of the fence: nothing shows that they are old.
    pub fn roll_back(&mut self, backup: Backup) {
        self.fence = backup.fence.copy();
        self.restore(backup);
    }

    /// From now on this is what is durable.
    fn set_durable(&mut self, image: Image) {
        self.unsynced = None;
        self.durable = image;
    }

    /// The incarnation in which its node runs, as it has noted it.
    pub fn set_incarnation(&mut self, incarnation: IncarnationRow) {
        self.durable.incarnation = Some(incarnation);
    }

    /// Has the fence tell of the store that is there, whichever that is: a planted mistake.
    pub(crate) fn ignore_fence(&mut self) {
        if let Some(incarnation) = self.durable.incarnation {
            let mut fence = Fence::load_memory(&self.fence);
            fence.record_start(incarnation.number, incarnation.boot).expect("an in-memory fence is writable");
        }
    }

    /// Whether its node goes by what this charter revokes.
    #[must_use]
    pub fn has_applied(&self, charter: &Charter) -> bool {
        self.durable
            .revoking_charter
            .as_ref()
            .map_or(!charter.has_revocations(), |applied| applied.state_hash() == charter.state_hash())
    }

    /// Its node goes by this charter from now on.
    pub fn apply_charter(&mut self, charter: &Charter) {
        self.durable.revoking_charter = charter.has_revocations().then(|| Arc::new(charter.clone()));
    }
}

impl Image {
    fn apply(&mut self, batch: &Batch) {
        for entry in &batch.entries {
            let header = entry.header();
            let (log, seq) = (header.log, header.seq.0);
            if batch.strays.contains(&entry.hash()) {
                self.strays.insert((log, seq, entry.hash()), entry.clone());
            } else {
                self.entries.insert((log, seq), entry.clone());
            }
        }
        self.forks.extend(batch.forks.iter().map(|fork| (fork.log, fork.clone())));
        for (log, row) in &batch.logs {
            let before = self.logs.insert(*log, row.clone());
            if before.is_some_and(|before| before.descriptor == row.descriptor) {
                continue;
            }
            match SignedCertificate::decode(&row.descriptor.certificate) {
                Ok(certificate) => {
                    let certificate = certificate.certificate();
                    self.origins.insert(*log, (certificate.member, certificate.key));
                }
                Err(_) => drop(self.origins.remove(log)),
            }
        }
        if let Some(charter) = &batch.charter {
            self.charter = Some(charter.clone());
        }
        if let Some((incarnation, opened, _)) = batch.incarnation {
            let boot = self.incarnation.map_or(1, |incarnation| incarnation.boot);
            self.incarnation = Some(IncarnationRow { number: incarnation, opened, boot });
        }
        self.hlc = batch.hlc;
    }

    /// What a node that holds this tells others of it.
    #[must_use]
    pub fn frontier(&self) -> Frontier {
        let advertised = |log: &LogId| {
            let trunk = self.trunk(log);
            self.forked_head(log, trunk).unwrap_or(trunk)
        };
        let heads = self.logs.keys().map(|log| (*log, advertised(log)));
        Frontier(heads.filter(|(_, head)| *head != Head::EMPTY).collect())
    }

    /// What of a forked log is told with so much of its trunk.
    #[must_use]
    pub fn forked_head(&self, log: &LogId, trunk: Head) -> Option<Head> {
        let fork = self.fork_below_end(log)?;
        let strays = self.stray_keys(log, fork.seq);
        let strays: BTreeSet<_> = strays.filter(|(seq, hash)| self.covers(log, *seq, *hash)).collect();
        Some(Head { height: trunk.height, head: fork_head(*log, fork.seq, trunk.head, &strays) })
    }

    /// Where a revocation ends a log, if its key is revoked.
    fn end_of(&self, log: &LogId) -> Option<LogEnd> {
        let (member, origin) = self.origins.get(log)?;
        self.revoking_charter.as_ref()?.log_end(*member, origin, log)
    }

    /// Whether an entry may be of its log as far as revocations tell.
    #[must_use]
    pub fn covers(&self, log: &LogId, seq: u64, hash: EntryHash) -> bool {
        self.revoking_charter.is_none() || self.end_of(log).is_none_or(|end| end.covers(Seq(seq), hash))
    }

    /// The fork of a log, unless a revocation ends it before that.
    fn fork_below_end(&self, log: &LogId) -> Option<&CheckedFork> {
        let end = self.end_of(log).map_or(u64::MAX, |end| end.height());
        self.forks.get(log).filter(|fork| fork.seq < end)
    }

    /// Forks of logs and their places, but those past the end of a log.
    pub fn forked(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.forks.keys().filter_map(|log| Some((*log, self.fork_below_end(log)?.seq)))
    }

    /// Contiguous entries of a log, up to its fork or end.
    #[must_use]
    pub fn trunk(&self, log: &LogId) -> Head {
        let revoked = self.end_of(log);
        let end = self.fork_below_end(log).map_or(u64::MAX, |fork| fork.seq);
        let end = end.min(revoked.map_or(u64::MAX, |end| end.height()));
        let mut head = self.logs.get(log).map_or(Head::EMPTY, |row| row.head);
        if head.height > end {
            let last = end.checked_sub(1).and_then(|seq| self.hash(*log, seq));
            head = last.map_or(Head::EMPTY, |head| Head { height: end, head });
        }
        while head.height < end
            && let Some(next) = self.entries.get(&(*log, head.height))
            && next.header().prev == head.head
        {
            head = Head { height: head.height + 1, head: next.hash() };
        }
        match revoked.and_then(|end| end.last) {
            // Another one than the named entry stands in the last valid place.
            Some((last, named)) if head.height == last.0 + 1 && head.head != named => {
                let prev = self.entries.get(&(*log, last.0)).map_or(EntryHash::ZERO, |entry| entry.header().prev);
                Head { height: last.0, head: prev }
            }
            _ => head,
        }
    }

    fn strays_of(&self, log: &LogId) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        let range = (*log, 0, EntryHash::ZERO)..=(*log, u64::MAX, EntryHash([0xff; 32]));
        self.strays.range(range).map(|(_, entry)| entry)
    }

    /// Entries at and past a fork, wherever they are kept.
    fn stray_keys(&self, log: &LogId, fork_seq: u64) -> impl Iterator<Item = (u64, EntryHash)> {
        let main = self.entries.range((*log, fork_seq)..=(*log, u64::MAX)).map(|(_, entry)| entry);
        main.chain(self.strays_of(log)).map(|entry| (entry.header().seq.0, entry.hash()))
    }

    /// Whose log it is, as its row tells.
    #[must_use]
    pub fn origin(&self, log: &LogId) -> Option<(MemberCode, NodeKey)> {
        self.logs.contains_key(log).then(|| self.origins.get(log).copied())?
    }

    /// Whether a log is held up to a height without a gap.
    #[must_use]
    pub fn reaches(&self, log: &LogId, height: u64) -> bool {
        let row = self.logs.get(log).map_or(0, |row| row.head.height);
        (self.forks.is_empty() && row >= height) || self.height(log) >= height
    }

    /// Contiguous entries of a log.
    #[must_use]
    pub fn height(&self, log: &LogId) -> u64 {
        self.trunk(log).height
    }

    /// An entry by place and hash, wherever it is kept.
    #[must_use]
    pub fn entry(&self, log: LogId, seq: u64, hash: EntryHash) -> Option<&Arc<CheckedEntry>> {
        let main = self.entries.get(&(log, seq)).filter(|entry| entry.hash() == hash);
        main.or_else(|| self.strays.get(&(log, seq, hash)))
    }

    /// Whether any entry of a place is held, on whatever branch.
    #[must_use]
    pub fn has_seq(&self, log: &LogId, seq: u64) -> bool {
        let stray_range = (*log, seq, EntryHash::ZERO)..=(*log, seq, EntryHash([0xff; 32]));
        self.hash(*log, seq).is_some() || self.strays.range(stray_range).next().is_some()
    }

    /// The hash of the entry at a place, if it is held.
    #[must_use]
    pub fn hash(&self, log: LogId, seq: u64) -> Option<EntryHash> {
        self.entries.get(&(log, seq)).map(|entry| entry.hash())
    }

    /// Places and hashes of everything held, in order, but what lies past the end of a log.
    #[must_use]
    pub fn entry_keys(&self) -> BTreeSet<(LogId, u64, EntryHash)> {
        let main = self.entries.iter().map(|((log, seq), entry)| (*log, *seq, entry.hash()));
        let all = main.chain(self.strays.keys().copied());
        all.filter(|(log, seq, hash)| self.covers(log, *seq, *hash)).collect()
    }

    /// Everything held.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<CheckedEntry>> {
        self.entries.values().chain(self.strays.values()).cloned().collect()
    }

    /// What lies past the end of a log.
    pub fn past_end(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        let all = self.entries.values().chain(self.strays.values()).filter(|_| self.revoking_charter.is_some());
        all.filter(|entry| !self.covers(&entry.header().log, entry.header().seq.0, entry.hash()))
    }

    /// Whether the entry in a place lies past the end of its log.
    #[must_use]
    pub fn is_past_end(&self, log: &LogId, seq: u64) -> bool {
        self.hash(*log, seq).is_some_and(|hash| !self.covers(log, seq, hash))
    }

    /// Whether an entry is at or past the fork place of its log.
    #[must_use]
    pub fn is_stray(&self, log: &LogId, seq: u64) -> bool {
        self.forks.get(log).is_some_and(|fork| seq >= fork.seq)
    }
}
