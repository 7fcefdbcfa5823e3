//! Disk faults: bit rot that makes rows unreadable, and syncs that are acknowledged but not performed.

use std::collections::BTreeSet;

use vatra_core::rebuild::{Sources, StoreOwner, rebuild};
use vatra_protocol::{EntryHash, Head, LogId, Seq, WallMs};
use vatra_replica::Batch;
use vatra_store::{Fence, FenceState, MemoryDisk, Salvage, Space, Store};

use super::Backup;
use crate::disk::{Disk, Image};
use crate::rng::SimRng;

/// The key spaces that are derived from entries and serve reads.
pub const INDEX: [Space; 5] = [
    Space::Documents,
    Space::History,
    Space::Ids,
    Space::Recent,
    Space::Stream,
];

impl Disk {
    /// Flips one bit in the row of an entry.
    pub fn flip(&mut self, log: LogId, seq: u64, bit: usize) {
        self.unreadable.insert((log, seq));
        self.had_unreadable = true;
        self.rows.flip_entry(log, Seq(seq), bit);
    }

    /// Flips a random bit in a random derived row. Returns `false` if there is no such row.
    pub(crate) fn flip_index(&mut self, rng: &mut SimRng) -> bool {
        let rows = |space: Space| {
            self.rows
                .keys(space)
                .into_iter()
                .map(move |key| (space, key))
        };
        let mut all: Vec<_> = INDEX.into_iter().flat_map(rows).collect();
        if all.is_empty() {
            return false;
        }

        let (space, key) = all.swap_remove(rng.below(all.len() as u64) as usize);
        self.has_corrupt_index = true;
        self.rows.flip_bit(space, &key, rng.below(1 << 20) as usize)
    }

    /// Returns whether the store opens. If corruption prevents that, it must be rebuilt first.
    #[must_use]
    pub fn can_open_store(&self) -> bool {
        if !self.has_corrupt_index {
            return true;
        }

        // Use a copy, because the node may have the store open.
        let copy = MemoryDisk::new();
        copy.restore(&self.rows.image());
        Store::open_memory(&copy).is_ok()
    }

    /// Removes entries from the durable contents, and moves the head of each log back to before its first removed
    /// entry.
    pub(crate) fn remove_entries(&mut self, slots: &BTreeSet<(LogId, u64)>) {
        for slot in slots {
            self.durable.entries.remove(slot);
        }

        for (log, row) in &mut self.durable.logs {
            let lost = slots.range((*log, 0)..(*log, row.head.height)).next();
            let Some((_, first)) = lost.copied() else {
                continue;
            };

            let before = first
                .checked_sub(1)
                .and_then(|seq| self.durable.entries.get(&(*log, seq)));
            let head = before.map_or(EntryHash::ZERO, |entry| entry.hash());
            row.head = Head {
                height: first,
                head,
            };
        }
    }

    /// Rebuilds the store from its readable rows and from `backup`.
    ///
    /// # Panics
    ///
    /// Panics if the rebuild fails, which an in-memory disk cannot cause.
    pub(crate) fn repair(&mut self, owner: StoreOwner<'_>, backup: Option<&Backup>, now: WallMs) {
        let rows = MemoryDisk::new();
        let mut store = Store::open_memory(&rows).expect("an in-memory disk can be opened");
        let present = Salvage::open_memory(&self.rows);
        let backup = backup.and_then(|backup| backup.rows.as_ref()).map(|image| {
            let copy = MemoryDisk::new();
            copy.restore(image);
            Salvage::open_memory(&copy)
        });
        let fence = Fence::load_memory(&self.fence);
        let sources = Sources {
            present: Some(&present),
            backup: backup.as_ref(),
            fence: &fence,
        };
        rebuild(sources, &mut store, owner, now, &mut |_, _| ())
            .expect("rebuilding an in-memory store succeeds");
        self.rows = rows;
        self.unreadable.clear();
        self.had_unreadable = false;
        self.has_corrupt_index = false;
    }

    /// Returns whether the fence would fail to reveal that `image` is not the store that ran last.
    #[must_use]
    pub fn hides_rollback(&self, image: &Image) -> bool {
        let fence = Fence::load_memory(&self.fence);
        let FenceState::Valid(mark) = fence.state() else {
            return false;
        };
        image
            .incarnation
            .is_some_and(|stored| mark.incarnation == stored.number && mark.starts <= stored.boot)
    }

    /// Makes the disk acknowledge syncs while it keeps the data in its volatile cache. Data that is already durable
    /// stays durable.
    ///
    /// Returns `false` if the disk was already lying.
    pub fn start_lying(&mut self) -> bool {
        let is_new = self.platter.is_none();
        self.platter.get_or_insert_with(|| self.durable.clone());
        is_new
    }

    /// Returns whether the disk reports writes as durable that a power loss would destroy.
    #[must_use]
    pub fn is_lying(&self) -> bool {
        self.platter.is_some()
    }

    /// Flushes the falsely acknowledged writes and makes syncs reliable again.
    pub fn stop_lying(&mut self) {
        self.platter = None;
        self.claimed.clear();
        if self.unsynced.is_none() {
            self.rows.sync();
        }
    }

    /// Takes the really durable contents of a lying disk after a power loss. Returns `None` if the disk was not lying.
    pub fn take_platter(&mut self) -> Option<Image> {
        self.platter.take()
    }

    /// Replaces the contents that the disk claimed to have with the `actual` ones.
    pub fn revert_to(&mut self, actual: Image) {
        self.set_durable(actual);
    }

    /// Simulates the engine's recovery, which discards a torn batch. Returns `true` if there was one.
    ///
    /// With the injected bug `TornBatchAccepted`, half of the batch's entries are applied instead.
    pub(crate) fn open(&mut self) -> bool {
        let Some(torn) = self.torn.take() else {
            return false;
        };

        if self.accepts_torn_batches {
            let half = torn
                .entries
                .iter()
                .take(torn.entries.len() / 2)
                .cloned()
                .collect();
            self.durable.apply(&Batch {
                entries: half,
                ..(*torn).clone()
            });
        }

        true
    }
}
