//! What a bad disk does to what it holds: rows that can no longer be read, and writes that it only claimed.

use std::collections::BTreeSet;

use vatra_model::{EntryHash, Head, LogId, Seq, WallMs};
use vatra_node::maintenance::{self, StoreOwner};
use vatra_replica::Batch;
use vatra_store::{Fence, FenceState, MemoryDisk, Space, Store};

use crate::sim::disk::{Disk, Image};
use crate::sim::rng::SimRng;

/// What follows from entries, and readers are answered from.
pub(crate) const INDEX: [Space; 5] = [Space::Documents, Space::History, Space::Ids, Space::Recent, Space::Stream];

impl Disk {
    /// A bit of the row of an entry turns over.
    pub(crate) fn flip(&mut self, (log, seq): (LogId, u64), bit: usize) {
        self.unreadable.insert((log, seq));
        self.rows.flip_entry(log, Seq(seq), bit);
    }

    /// A bit of a row that follows from entries turns over; `false` if there is none.
    pub(crate) fn flip_index(&mut self, rng: &mut SimRng) -> bool {
        let rows = |space: Space| self.rows.keys(space).into_iter().map(move |key| (space, key));
        let mut all: Vec<_> = INDEX.into_iter().flat_map(rows).collect();
        if all.is_empty() {
            return false;
        }
        let (space, key) = all.swap_remove(rng.below(all.len() as u64) as usize);
        self.has_corrupt_index = true;
        self.rows.flip_bit(space, &key, rng.below(1 << 20) as usize)
    }

    /// These entries are held no longer, and their logs end before the first of them.
    pub(crate) fn remove_entries(&mut self, slots: &BTreeSet<(LogId, u64)>) {
        for slot in slots {
            self.durable.entries.remove(slot);
        }
        for (log, row) in &mut self.durable.logs {
            let lost = slots.range((*log, 0)..(*log, row.head.height)).next();
            let Some((_, first)) = lost.copied() else { continue };
            let before = first.checked_sub(1).and_then(|seq| self.durable.entries.get(&(*log, seq)));
            let head = before.map_or(EntryHash::ZERO, |entry| entry.hash());
            row.head = Head { height: first, head };
        }
    }

    /// Makes the store anew from what can be read of it, as a node does, and `vatra fsck --repair`.
    ///
    /// # Panics
    /// If that fails: a disk in memory can be read and has room.
    pub(crate) fn repair(&mut self, owner: StoreOwner<'_>, now: WallMs) {
        let rows = MemoryDisk::new();
        let mut store = Store::open_memory(&rows).expect("an in-memory disk can be opened");
        let old = Store::open_memory(&self.rows).expect("an in-memory disk can be opened");
        maintenance::rebuild(&old, &mut store, owner, now, |_, _| ()).expect("rebuilding an in-memory store succeeds");
        self.rows = rows;
        self.unreadable.clear();
        self.has_corrupt_index = false;
    }

    /// Whether nothing beside a store shows that this image is not the one that ran last.
    #[must_use]
    pub fn hides_rollback(&self, image: &Image) -> bool {
        let fence = Fence::load_memory(&self.fence);
        let FenceState::Valid(mark) = fence.state() else { return false };
        image.incarnation.is_some_and(|stored| mark.incarnation == stored.number && mark.starts <= stored.boot)
    }

    /// From now on the disk says that it has written what it keeps in its memory only; what is durable so far is.
    /// `false` if it lied already.
    pub fn start_lying(&mut self) -> bool {
        let is_new = self.platter.is_none();
        self.platter.get_or_insert_with(|| self.durable.clone());
        is_new
    }

    /// The disk writes out what it only claimed to have written.
    pub fn stop_lying(&mut self) {
        self.platter = None;
        self.claimed.clear();
        if self.unsynced.is_none() {
            self.rows.sync();
        }
    }

    /// What is on the disk in truth, if that is not what it claims; asked for when power is lost.
    pub fn take_platter(&mut self) -> Option<Image> {
        self.platter.take()
    }

    /// Puts the truth in the place of what the disk claimed.
    pub fn revert_to(&mut self, actual: Image) {
        self.set_durable(actual);
    }

    /// The engine opens the store and drops a batch of which only a part is there; `true` if there was one. One that
    /// believes what it finds is a planted mistake.
    pub(crate) fn open(&mut self) -> bool {
        let Some(torn) = self.torn.take() else { return false };
        if self.accepts_torn_batches {
            let half = torn.entries.iter().take(torn.entries.len() / 2).cloned().collect();
            self.durable.apply(&Batch { entries: half, ..(*torn).clone() });
        }
        true
    }
}
