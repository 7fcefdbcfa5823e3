//! The sequence numbers at which the stored entries of a log do not form one chain (docs/design/trust.md).

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use vatra_protocol::charter::LogEnd;
use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::{LogId, Seq};

use crate::AheadRow;

/// What the hash chain has decided about the branches of one ended log at this node (docs/design/trust.md).
///
/// It is stored with the charter, but never signed or sent, and it applies only while the charter sets the same cutoff.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LocalPins {
    /// The end that the charter sets.
    pub cutoff: LogEnd,
    /// That end, with a pin wherever the chain names another entry than a stored one.
    pub end: LogEnd,
    /// Whether several branches remain valid at a number that neither the cutoff nor the chain decides.
    pub is_undecided: bool,
}

/// The local pins of all ended logs that have pins or undecided branches.
pub type LocalPinsByLog = BTreeMap<LogId, LocalPins>;

impl LocalPins {
    /// Returns the sequence numbers that only the chain pins, in ascending order.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        let pinned = self.end.pins().iter().map(|pin| pin.seq);
        pinned
            .filter(|seq| !self.cutoff.is_pinned(*seq))
            .map(|seq| seq.0)
    }
}

/// A branch of an ended log that its cutoff does not name, and that has no effect at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusedBranch {
    /// The first sequence number of the branch.
    pub seq: u64,
    /// Whether the hash chain proves that the valid entry with that number is the genuine one. Pruning breaks the chain.
    pub is_proven: bool,
}

/// Returns the numbers at which `rows` has several entries, or one that an entry with the next number does not name.
pub fn ambiguous(rows: impl IntoIterator<Item = AheadRow>) -> BTreeSet<u64> {
    let rows = Vec::from_iter(rows);
    let hashes = BTreeMap::from_iter(rows.iter().map(|row| (row.seq, row.hash)));

    let mut numbers = BTreeSet::new();
    for row in &rows {
        if hashes[&row.seq] != row.hash {
            numbers.insert(row.seq);
        }

        if let Some(below) = row.seq.checked_sub(1)
            && hashes.get(&below).is_some_and(|hash| *hash != row.prev)
        {
            numbers.insert(below);
        }
    }

    numbers
}

/// Returns the numbers at which the valid ones among `rows` are [`ambiguous`], but which `end` does not pin.
///
/// The drafter of the cutoff did not have these branches, so the key may have signed one after it was retired.
pub fn unpinned(rows: impl IntoIterator<Item = AheadRow>, end: &LogEnd) -> BTreeSet<u64> {
    let is_valid = |row: &AheadRow| end.covers(Seq(row.seq), row.hash);
    let mut numbers = ambiguous(rows.into_iter().filter(is_valid));
    numbers.retain(|seq| !end.is_pinned(Seq(*seq)));
    numbers
}

/// Returns the first [`unpinned`] number of a log that is forked at `fork_seq` and has these `strays`.
///
/// A node that has reached the limit of strays may lack the second branch, or not know all that it stores. The fork proof then
/// suffices.
pub fn first_unpinned(fork_seq: u64, strays: &[AheadRow], end: &LogEnd) -> Option<u64> {
    let is_open = end.contains(Seq(fork_seq)) && !end.is_pinned(Seq(fork_seq));
    if is_open && strays.len() >= STRAYS_MAX {
        return Some(fork_seq);
    }

    unpinned(strays.iter().copied(), end).pop_first()
}

#[cfg(test)]
mod tests {
    use vatra_protocol::EntryHash;
    use vatra_protocol::charter::PinnedEntry;

    use super::*;

    fn row(seq: u64, branch: u8) -> AheadRow {
        AheadRow {
            seq,
            hash: EntryHash([branch; 32]),
            prev: EntryHash([1; 32]),
        }
    }

    #[test]
    fn second_branch_is_reported_until_it_is_pinned() {
        let end = LogEnd::after(Seq(9), EntryHash([1; 32]));
        let rows = [row(4, 1), row(5, 1), row(5, 2)];
        assert_eq!(first_unpinned(4, &rows[..2], &end), None);
        assert_eq!(first_unpinned(4, &rows, &end), Some(5));

        let pins = rows.map(|row| PinnedEntry {
            seq: Seq(row.seq),
            hash: row.hash,
        });
        assert_eq!(first_unpinned(4, &rows, &end.with_pins(pins)), None);
    }

    #[test]
    fn limit_of_strays_does_not_hide_a_fork() {
        let end = LogEnd::after(Seq(20_000), EntryHash([1; 32]));
        let rows = Vec::from_iter((2..).take(STRAYS_MAX).map(|seq| row(seq, 1)));
        assert_eq!(first_unpinned(2, &rows, &end), Some(2));
    }
}
