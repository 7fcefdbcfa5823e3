//! Erasure and pruning in the disk model.
//!
//! The model keeps every entry that a node has stored, and marks the changes that the node's statements hide. Checkers
//! therefore do not depend on when the node deletes the bytes. Whether the statements are justified is checked
//! separately (S13).

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_core::{NodeCore, cutoff};
use vatra_projection::entry_codec::unpack_entry;
use vatra_projection::strays::stray_bytes;
use vatra_protocol::charter::LogEnd;
use vatra_protocol::erasure::{ChangeRef, ErasureLedger, Pruned};
use vatra_protocol::pack::Packer;
use vatra_protocol::{ChangeId, CheckedEntry, Entry, EntryHash, LogId, MemberCode, Public, Seq};
use vatra_replica::AheadRow;
use vatra_store::{MemoryDisk, Salvage};

use crate::disk::{Disk, Image};
use crate::world::Setup;

/// The changes that are erased or pruned on one disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals {
    ledger: ErasureLedger,
    /// The changes of stored entries that `ledger` hides.
    hidden: BTreeSet<ChangeId>,
    /// The entries of which a change has ever been hidden, and whose bytes the node may therefore have deleted.
    touched: BTreeSet<EntryHash>,
    /// Everything that a checkpoint has ever pruned, even if it is void now.
    ever_pruned: Pruned,
}

impl Image {
    /// Returns the stored changes that are erased or pruned.
    #[must_use]
    pub fn hidden_changes(&self) -> &BTreeSet<ChangeId> {
        &self.removals.hidden
    }

    /// Returns whether a change of the entry with `hash` is or once was erased or pruned.
    #[must_use]
    pub fn was_hidden(&self, hash: &EntryHash) -> bool {
        self.removals.touched.contains(hash)
    }

    /// Returns whether the node has ever erased or pruned anything.
    #[must_use]
    pub fn has_removals(&self) -> bool {
        !self.removals.ledger.is_empty() || !self.removals.touched.is_empty()
    }

    /// Returns whether records may have disappeared, through a statement or because a right to write has ended.
    #[must_use]
    pub fn has_removals_or_cutoffs(&self) -> bool {
        self.has_removals() || self.revoking_charter.is_some()
    }

    /// Returns whether an entry is pruned as a whole, so that the node need not store it.
    #[must_use]
    pub fn is_pruned(&self, log: &LogId, seq: u64) -> bool {
        self.next_kept(log, seq) > seq
    }

    /// Returns whether a checkpoint of `member` prunes an entry as a whole.
    #[must_use]
    pub fn is_pruned_by(&self, member: MemberCode, log: &LogId, seq: u64) -> bool {
        let dropped = self.removals.ledger.for_member(member);
        dropped.pruned.has_entry(*log, seq)
    }

    /// Returns whether every entry between the trunk of `log` and `height` is pruned, and was durable before that.
    ///
    /// The trunk ends before such entries if they arrived beyond a gap. A restarted node counts those that it still stores.
    #[must_use]
    pub fn reaches_with_pruned_tail(&self, log: &LogId, height: u64) -> bool {
        (self.height(log)..height).all(|seq| self.has_seq(log, seq) && self.is_pruned(log, seq))
    }

    /// Returns whether every entry below `height` is stored or was pruned by a checkpoint that is void now.
    ///
    /// A node keeps its height while it fetches such entries again.
    #[must_use]
    pub fn reaches_after_refetch(&self, log: &LogId, height: u64) -> bool {
        let is_awaited =
            |seq| self.removals.ever_pruned.has_entry(*log, seq) && !self.is_pruned(log, seq);
        let first = self.next_kept(log, self.height(log));
        is_awaited(first)
            && (first..height)
                .all(|seq| self.has_seq(log, seq) || self.removals.ever_pruned.has_entry(*log, seq))
    }

    /// Returns the first sequence number of `log` at or after `seq` that is not pruned as a whole.
    pub(crate) fn next_kept(&self, log: &LogId, seq: u64) -> u64 {
        self.pruned_of(log)
            .map_or(seq, |pruned| pruned.next_kept(*log, seq))
    }

    /// Returns the first sequence number of `log` at or after `seq` that is neither pruned nor in a gap of its cutoff.
    pub(crate) fn next_required(&self, log: &LogId, seq: u64) -> u64 {
        let nothing = Pruned::default();
        let pruned = self.pruned_of(log).unwrap_or(&nothing);
        pruned.next_required(*log, self.end_of(log).as_ref(), seq)
    }

    /// Returns the ranges of `log` that a cutoff drafted from these contents keeps.
    pub(crate) fn stored_ranges(&self, log: &LogId) -> LogEnd {
        let nothing = Pruned::default();
        let head = self.trunk(log);
        let later = self.entries_from(log, head.height).map(|entry| AheadRow {
            seq: entry.header().seq.0,
            hash: entry.hash(),
            prev: entry.header().prev,
        });

        let pruned = self.pruned_of(log).unwrap_or(&nothing);
        let fork_seq = self.forks.get(log).map(|fork| fork.seq);
        let stored = cutoff::ranges_of(*log, head, later.collect(), fork_seq, pruned);
        match self.cutoff_of(log) {
            Some(end) => stored.without_new_pins(&end),
            None => stored,
        }
    }

    /// Returns the pruned ranges of the member that owns `log`, if any of them concerns that log.
    fn pruned_of(&self, log: &LogId) -> Option<&Pruned> {
        // A node that never stored a pruned log does not know its member.
        let owner = self.origins.get(log).map(|writer| writer.member);
        let mut candidates = self
            .removals
            .ledger
            .iter()
            .filter(|(member, _)| owner.is_none_or(|own| own == *member));
        candidates.find_map(|(_, dropped)| {
            dropped
                .pruned
                .next_touched(*log, 0)
                .map(|_| &dropped.pruned)
        })
    }

    /// Returns `entry` as the node passes it on: without the changes whose statements are due.
    ///
    /// A node serves hidden changes during the grace period, because a revocation can still restore them.
    #[must_use]
    pub fn stripped(&self, entry: Arc<CheckedEntry>) -> Arc<CheckedEntry> {
        match self.origin(&entry.header().log) {
            Some((member, _)) => self.removals.ledger.deleted(member).strip(entry),
            None => entry,
        }
    }

    /// Marks the changes of a stored entry that the ledger hides.
    pub(super) fn mark_hidden(&mut self, entry: &CheckedEntry) {
        let log = entry.header().log;
        let seq = entry.header().seq;
        let Some(writer) = self.origins.get(&log) else {
            return;
        };

        let Removals {
            ledger,
            hidden,
            touched,
            ..
        } = &mut self.removals;
        let dropped = ledger.for_member(writer.member);
        if !dropped.touches(log, seq) {
            return;
        }

        for (id, index, _) in entry.changes() {
            if dropped.contains(&ChangeRef::of(entry.entry(), &entry.hash(), index)) {
                hidden.insert(id);
                touched.insert(entry.hash());
            }
        }
    }
}

impl Disk {
    /// Adopts the erasures and prunings that `core` has committed. Returns whether they have changed.
    pub(crate) fn adopt_removals(&mut self, core: &NodeCore, setup: &Setup) -> bool {
        let image = &mut self.durable;
        let ledger = core.views().origins.erasure_ledger();
        if image.removals.ledger == ledger {
            return false;
        }

        for (_, dropped) in ledger.iter() {
            image.removals.ever_pruned.merge(&dropped.pruned);
        }

        image.removals.ledger = ledger;
        let before = std::mem::take(&mut image.removals.hidden);
        let all = image.all();
        for entry in all.iter() {
            image.mark_hidden(entry);
        }

        let restored: BTreeSet<ChangeId> =
            before.difference(&image.removals.hidden).copied().collect();
        for entry in all
            .iter()
            .filter(|entry| entry.changes().any(|(id, _, _)| restored.contains(&id)))
        {
            self.reload(core, entry, setup);
        }

        // The node has no reason to repair a row that it deletes.
        let image = &self.durable;
        self.corrupt
            .retain(|(log, seq)| !image.is_pruned(log, *seq) || image.is_stray(log, seq + 1));
        true
    }

    /// Stops treating a row as corrupt once a deletion has overwritten it with the correct entry.
    ///
    /// A deletion rewrites the row from the node's entry cache, which can hold a copy from before the corruption.
    pub(super) fn adopt_rewritten_rows(&mut self) {
        let image = &self.durable;
        let is_rewritable = |(log, seq): &(LogId, u64)| {
            !image.is_pruned(log, *seq)
                && image
                    .removals
                    .ledger
                    .iter()
                    .any(|(_, it)| it.touches(*log, Seq(*seq)))
        };

        let slots: Vec<_> = self
            .unreadable
            .iter()
            .copied()
            .filter(is_rewritable)
            .collect();
        if slots.is_empty() {
            return;
        }

        // Reading the node's own store would report the corruption to the node.
        let copy = MemoryDisk::new();
        copy.restore(&self.rows.image());

        let store = Salvage::open_memory(&copy);
        let snapshot = store
            .reader()
            .snapshot()
            .expect("an in-memory disk is readable");
        for (log, seq) in slots {
            let Ok(Some(bytes)) = snapshot.entry(log, Seq(seq)) else {
                continue;
            };
            let stored = unpack_entry(&mut Packer::new(), &bytes);
            if stored.is_ok_and(|entry| image.hash(log, seq) == Some(entry.header.hash())) {
                self.unreadable.remove(&(log, seq));
                self.corrupt.remove(&(log, seq));
            }
        }
    }

    /// Replaces `entry` in the model with the part of it that the store still has, after its statement became void.
    fn reload(&mut self, core: &NodeCore, entry: &CheckedEntry, setup: &Setup) {
        let log = entry.header().log;
        let seq = entry.header().seq.0;
        let hash = entry.hash();
        if self.unreadable.contains(&(log, seq)) {
            return;
        }

        let image = &mut self.durable;
        let public = image
            .origin(&log)
            .and_then(|(_, origin)| Public::new(&origin.0).ok());
        let stored = read_entry(core, entry)
            .zip(public)
            .and_then(|(stored, public)| stored.check(&public.with_scheme(setup.scheme())).ok());
        match (stored.map(Arc::new), image.hash(log, seq) == Some(hash)) {
            (Some(stored), true) => drop(image.entries.insert((log, seq), stored)),
            (Some(stored), false) => drop(image.strays.insert((log, seq, hash), stored)),
            (None, true) => self.remove_entries(&BTreeSet::from([(log, seq)])),
            (None, false) => drop(image.strays.remove(&(log, seq, hash))),
        }
    }
}

/// Reads the store's copy of `entry`, or returns `None` if it is missing or corrupt.
pub(crate) fn read_entry(core: &NodeCore, entry: &CheckedEntry) -> Option<Entry> {
    let log = entry.header().log;
    let seq = entry.header().seq;
    let bytes = stray_bytes(&core.views().reader, log, seq, entry.hash()).ok()??;
    unpack_entry(&mut Packer::new(), &bytes).ok()
}
