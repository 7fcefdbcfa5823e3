//! Ranges of erased changes, with which a file of any size counts as one change against the limit of erasures.

use bincode::{Decode, Encode};

use super::ChangeRef;
use crate::{LogId, Seq, SeqRange, WallMs};

/// Maximum number of entries that a range spans. A file of 16 MiB takes fewer.
const ENTRIES_MAX: u64 = 256;

/// Consecutive changes of a log that were signed in the same millisecond, like the parts of a file.
///
/// The time keeps the range from covering another branch of a fork, or entries that have not been written yet.
/// Statements sign the fields in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ErasedRange {
    /// The log that contains the changes.
    pub log: LogId,
    /// The sequence number and index of the first change.
    first: (Seq, u16),
    /// The sequence number and index of the last change, inclusive.
    last: (Seq, u16),
    written: WallMs,
}

impl ErasedRange {
    /// Returns the ranges that cover exactly the given changes. Each comes with the number of changes in its entry.
    pub fn covering(mut changes: Vec<(ChangeRef, u16)>) -> Vec<ErasedRange> {
        changes.sort_unstable();
        changes.dedup();

        let mut ranges: Vec<ErasedRange> = Vec::new();
        let mut next = None;
        for (change, count) in changes {
            let place = (change.seq, change.index);
            match ranges.last_mut() {
                Some(range)
                    if next == Some(place)
                        && range.log == change.log
                        && range.written == change.written
                        && range.entries().len() < ENTRIES_MAX =>
                {
                    range.last = place
                }
                _ => ranges.push(ErasedRange {
                    log: change.log,
                    first: place,
                    last: place,
                    written: change.written,
                }),
            }

            next = if change.index + 1 < count {
                Some((change.seq, change.index + 1))
            } else {
                change.seq.next().map(|seq| (seq, 0))
            };
        }

        ranges
    }

    /// Returns the entries that the range touches.
    pub fn entries(&self) -> SeqRange {
        SeqRange::new(self.first.0.0, self.last.0.0.saturating_add(1))
    }

    /// Returns whether `change` is in the range.
    pub fn contains(&self, change: &ChangeRef) -> bool {
        change.log == self.log
            && change.written == self.written
            && (self.first..=self.last).contains(&(change.seq, change.index))
    }

    pub(super) fn is_valid(&self) -> bool {
        self.first <= self.last && self.entries().len() <= ENTRIES_MAX
    }

    /// Returns a lower bound of the valid ranges that touch the entry `seq` of `log`, or a later one.
    pub(super) fn lowest_reaching(log: LogId, seq: u64) -> ErasedRange {
        let first = (Seq(seq.saturating_sub(ENTRIES_MAX)), 0);
        ErasedRange {
            log,
            first,
            last: first,
            written: WallMs(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ChangeId;

    /// Returns a change of a log whose entries have two changes each.
    fn change(number: u16) -> ChangeRef {
        ChangeRef {
            log: LogId([1; 16]),
            seq: Seq(u64::from(number / 2)),
            index: number % 2,
            id: ChangeId([0; 16]),
            key: None,
            written: WallMs(7),
        }
    }

    proptest! {
        #[test]
        fn ranges_cover_exactly_their_changes(kept in prop::collection::btree_set(0..700_u16, 0..6)) {
            let erased = (0..700).filter(|number| !kept.contains(number));
            let ranges = ErasedRange::covering(erased.map(|number| (change(number), 2)).collect());
            prop_assert!(ranges.len() <= kept.len() + 2);
            prop_assert!(ranges.iter().all(ErasedRange::is_valid));

            let is_erased = |change| ranges.iter().any(|range| range.contains(&change));
            for number in 0..700 {
                let other_branch = ChangeRef { written: WallMs(8), ..change(number) };
                prop_assert_eq!(is_erased(change(number)), !kept.contains(&number));
                prop_assert!(!is_erased(other_branch));
            }
        }
    }
}
