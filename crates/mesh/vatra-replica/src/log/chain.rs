//! The hash chain below a cutoff, which tells the genuine strays of an ended log from the others
//! (docs/design/trust.md).
//!
//! A pin names an entry by its hash, that entry names its predecessor, and so on. A retired key can sign other entries
//! with these numbers, but cannot make the chain name them.

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::charter::{LogEnd, PinnedEntry};
use vatra_protocol::erasure::DroppedChanges;
use vatra_protocol::{EntryHash, LogId, Seq};

use super::StrayId;
use crate::branches::LocalPins;

/// The entries of one ended log that are known to be genuine, whether or not they are stored.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    log: LogId,
    pub(super) cutoff: LogEnd,
    removals: Arc<DroppedChanges>,
    /// The pinned entries, and those that the `prev` fields lead to from them.
    named: BTreeSet<StrayId>,
    /// The numbers at which another entry than a named one is stored.
    contested: BTreeSet<u64>,
}

impl Chain {
    /// Creates a chain that names only the pins of `cutoff`.
    pub(super) fn new(log: LogId, cutoff: LogEnd, removals: Arc<DroppedChanges>) -> Chain {
        Chain {
            log,
            named: cutoff.pins().iter().map(id_of).collect(),
            contested: BTreeSet::new(),
            cutoff,
            removals,
        }
    }

    /// Adds the pins that were derived earlier under the same cutoff, because their chain may have become unreadable.
    pub(super) fn keep(&mut self, earlier: &LocalPins) {
        if earlier.cutoff == self.cutoff {
            self.named.extend(earlier.end.pins().iter().map(id_of));
            self.contested.extend(earlier.numbers());
        }
    }

    /// Follows the chain from every named entry. `prev_of` returns the `prev` field of a stored one.
    pub(super) fn follow_all(&mut self, prev_of: impl Fn(&StrayId) -> Option<EntryHash>) {
        for from in self.named.clone() {
            self.follow(from, &prev_of);
        }
    }

    /// Follows the chain down from the named entry `from`, and returns the lowest number that it has reached.
    ///
    /// It ends at an entry that is not stored, at a gap and at the next pin.
    pub(super) fn follow(
        &mut self,
        mut from: StrayId,
        prev_of: impl Fn(&StrayId) -> Option<EntryHash>,
    ) -> u64 {
        while let Some(prev) = prev_of(&from)
            && let Some(below) = from.0.checked_sub(1)
            && self.is_open(below)
            && self.named.insert((below, prev))
        {
            from = (below, prev);
        }

        from.0
    }

    /// Returns whether the cutoff keeps the number `seq` without pinning it.
    pub(super) fn is_open(&self, seq: u64) -> bool {
        self.cutoff.contains(Seq(seq)) && !self.cutoff.is_pinned(Seq(seq))
    }

    pub(super) fn names(&self, stray: &StrayId) -> bool {
        self.named.contains(stray)
    }

    /// Returns whether the chain names any entry with the number `seq`.
    pub(super) fn reaches(&self, seq: u64) -> bool {
        self.named_at(seq).next().is_some()
    }

    /// Returns whether `stray` cannot take effect, because it is pruned or the chain names another entry.
    pub(super) fn excludes(&self, stray: &StrayId) -> bool {
        self.removals.pruned.has_entry(self.log, stray.0) || self.contradicts(stray)
    }

    /// Pins the number of a stored `stray` if the chain names another entry there.
    pub(super) fn note_stored(&mut self, stray: &StrayId) {
        if self.contradicts(stray) {
            self.contested.insert(stray.0);
        }
    }

    /// Returns the cutoff, with the named entries pinned at the contested numbers.
    pub(super) fn end(&self) -> LogEnd {
        let named = self.contested.iter().flat_map(|seq| self.named_at(*seq));
        self.cutoff.with_pins(named.map(|&(seq, hash)| PinnedEntry {
            seq: Seq(seq),
            hash,
        }))
    }

    /// Returns whether the chain has made a stored entry void.
    pub(super) fn is_contested(&self) -> bool {
        !self.contested.is_empty()
    }

    /// Returns the lowest number at which the chain has made a stored entry void, although the cutoff has not decided
    /// about it. A cutoff that pins one entry at the `fork_point` has rejected the branches that begin there.
    pub(super) fn first_undecided(&self, fork_point: u64) -> Option<u64> {
        if self.cutoff.pins_at(Seq(fork_point)).len() != 1 {
            return self.contested.first().copied();
        }

        let mut decided = fork_point;
        while self.contested.contains(&(decided + 1)) {
            decided += 1;
        }
        self.contested.range(decided + 1..).next().copied()
    }

    fn contradicts(&self, stray: &StrayId) -> bool {
        self.reaches(stray.0) && !self.names(stray)
    }

    fn named_at(&self, seq: u64) -> impl Iterator<Item = &StrayId> {
        let from = self.named.range((seq, EntryHash::ZERO)..);
        from.take_while(move |(other, _)| *other == seq)
    }
}

fn id_of(pin: &PinnedEntry) -> StrayId {
    (pin.seq.0, pin.hash)
}
