//! The entries of one log that a cutoff keeps (ADR 0070).

use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{EntryHash, Seq, SeqRange};

/// Consecutive entries of a log, pinned by the hash of the last one.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    bincode::Encode,
    bincode::Decode,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct PinnedRange {
    /// Sequence number of the first entry.
    pub first: Seq,
    /// Sequence number of the last entry, inclusive.
    pub last: Seq,
    /// Hash of the last entry.
    pub hash: EntryHash,
}

/// The ranges that remain valid of a log that has ended. The default keeps nothing.
///
/// Urgent entries overtake others, so a log can end with gaps that nobody can fill. Entries in a gap or after the last
/// range have no effect, and neither does a different entry in the place of a pinned one (guarantee S11 in
/// `docs/concepts/guarantees.md`). Cloning is cheap.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode,
)]
pub struct LogEnd(Arc<[PinnedRange]>);

impl LogEnd {
    /// Keeps all entries up to and including the entry `last`, which has `hash`.
    pub fn after(last: Seq, hash: EntryHash) -> LogEnd {
        LogEnd(Arc::new([PinnedRange {
            first: Seq(0),
            last,
            hash,
        }]))
    }

    /// Returns the kept ranges in ascending order. They neither overlap nor touch.
    pub fn ranges(&self) -> &[PinnedRange] {
        &self.0
    }

    /// Returns the sequence number and hash of the last valid entry, or `None` if there are no valid entries.
    pub fn last(&self) -> Option<(Seq, EntryHash)> {
        self.0.last().map(|range| (range.last, range.hash))
    }

    /// Returns the first sequence number past the end of the log.
    pub fn height(&self) -> u64 {
        self.last().map_or(0, |(last, _)| last.0.saturating_add(1))
    }

    /// Returns the range that starts at entry 0, if there is one.
    pub fn prefix(&self) -> Option<&PinnedRange> {
        self.0.first().filter(|range| range.first == Seq(0))
    }

    /// Returns the sequence numbers before the end that are not kept, in ascending order.
    pub fn gaps(&self) -> impl Iterator<Item = SeqRange> {
        let after_ranges = self.0.iter().map(|range| range.last.0.saturating_add(1));
        std::iter::once(0)
            .chain(after_ranges)
            .zip(self.ranges())
            .map(|(from, next)| SeqRange::new(from, next.first.0))
            .filter(|gap| !gap.is_empty())
    }

    /// Returns the end of the gap that contains `seq`, or `seq` itself if it is not in a gap.
    pub fn skip_gap(&self, seq: u64) -> u64 {
        self.next_range(Seq(seq))
            .map_or(seq, |range| range.first.0.max(seq))
    }

    /// Returns the parts of `range` that are not in a gap.
    pub fn without_gaps(&self, range: SeqRange) -> Vec<SeqRange> {
        let mut parts = Vec::new();
        let mut from = self.skip_gap(range.from);
        while from < range.to {
            let kept_to = self
                .next_range(Seq(from))
                .map_or(u64::MAX, |kept| kept.last.0.saturating_add(1));
            parts.push(SeqRange::new(from, kept_to.min(range.to)));
            from = self.skip_gap(kept_to);
        }

        parts
    }

    /// Returns whether `seq` is in a kept range.
    pub fn contains(&self, seq: Seq) -> bool {
        self.next_range(seq).is_some_and(|range| range.first <= seq)
    }

    /// Returns the hash that the entry `seq` must have, if it is the last of a range.
    pub fn pin(&self, seq: Seq) -> Option<EntryHash> {
        self.next_range(seq)
            .filter(|range| range.last == seq)
            .map(|range| range.hash)
    }

    /// Returns whether a range pins another entry than this one at `seq`.
    pub fn contradicts(&self, seq: Seq, hash: EntryHash) -> bool {
        self.pin(seq).is_some_and(|pinned| pinned != hash)
    }

    /// Returns whether the entry with this sequence number and hash remains valid.
    pub fn covers(&self, seq: Seq, hash: EntryHash) -> bool {
        self.contains(seq) && !self.contradicts(seq, hash)
    }

    /// Returns whether `next`, the end under a later charter, keeps sequence numbers that this end does not.
    ///
    /// This happens if a unilateral revocation lapses, an epoch extends a cutoff, or a rival epoch replaces the newest one.
    pub fn is_raised_by(&self, next: Option<&LogEnd>) -> bool {
        next.is_none_or(|next| next.0.iter().any(|range| self.enclosing(range).is_none()))
    }

    /// Returns whether an intersection with `other` would leave this end unchanged.
    pub fn is_within(&self, other: &LogEnd) -> bool {
        self.intersection(other) == *self
    }

    /// Returns the entries that both ends keep. If they pin different entries in one place, the lower hash wins.
    #[must_use]
    pub fn intersection(&self, other: &LogEnd) -> LogEnd {
        self.intersection_by(other, EntryHash::min)
    }

    /// Returns the entries that both ends keep. `choose` selects between our pin and theirs in the same place.
    pub(super) fn intersection_by(
        &self,
        other: &LogEnd,
        choose: fn(EntryHash, EntryHash) -> EntryHash,
    ) -> LogEnd {
        let mut ranges = Vec::new();
        for ours in self.ranges() {
            let start = other.0.partition_point(|theirs| theirs.last < ours.first);
            for theirs in other.0[start..]
                .iter()
                .take_while(|theirs| theirs.first <= ours.last)
            {
                let hash = match ours.last.cmp(&theirs.last) {
                    std::cmp::Ordering::Less => ours.hash,
                    std::cmp::Ordering::Equal => choose(ours.hash, theirs.hash),
                    std::cmp::Ordering::Greater => theirs.hash,
                };
                ranges.push(PinnedRange {
                    first: ours.first.max(theirs.first),
                    last: ours.last.min(theirs.last),
                    hash,
                });
            }
        }

        LogEnd(ranges.into())
    }

    fn enclosing(&self, range: &PinnedRange) -> Option<&PinnedRange> {
        self.next_range(range.last)
            .filter(|ours| ours.first <= range.first)
    }

    /// Returns the first range that ends at or after `seq`.
    fn next_range(&self, seq: Seq) -> Option<&PinnedRange> {
        self.0.get(self.0.partition_point(|range| range.last < seq))
    }
}

impl FromIterator<PinnedRange> for LogEnd {
    /// Builds the union of `ranges`. Of two pins in the same place, the one that is given first wins.
    fn from_iter<I: IntoIterator<Item = PinnedRange>>(ranges: I) -> LogEnd {
        let mut sorted = Vec::from_iter(ranges);
        sorted.retain(|range| range.first <= range.last);
        sorted.sort_by_key(|range| std::cmp::Reverse(range.last));

        let mut merged: Vec<PinnedRange> = Vec::new();
        for range in sorted {
            match merged.last_mut() {
                Some(above) if range.last.0.saturating_add(1) >= above.first.0 => {
                    above.first = above.first.min(range.first);
                }
                _ => merged.push(range),
            }
        }

        merged.reverse();
        LogEnd(merged.into())
    }
}

impl fmt::Display for LogEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RANGES_SHOWN_MAX: usize = 8;

        if self.0.is_empty() {
            return f.write_str("none");
        }

        for (index, range) in self.0.iter().take(RANGES_SHOWN_MAX).enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            write!(f, "{separator}{} to {}", range.first, range.last)?;
        }
        if self.0.len() > RANGES_SHOWN_MAX {
            write!(f, " and {} more ranges", self.0.len() - RANGES_SHOWN_MAX)?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn hash(seq: u64) -> EntryHash {
        EntryHash([seq as u8 + 1; 32])
    }

    fn keeping(seqs: &BTreeSet<u64>) -> LogEnd {
        seqs.iter()
            .map(|&seq| PinnedRange {
                first: Seq(seq),
                last: Seq(seq),
                hash: hash(seq),
            })
            .collect()
    }

    proptest! {
        #[test]
        fn ranges_behave_like_sets_of_entries(
            ours in prop::collection::btree_set(0..16_u64, 0..14),
            theirs in prop::collection::btree_set(0..16_u64, 0..14),
        ) {
            let end = keeping(&ours);
            let other = keeping(&theirs);
            prop_assert_eq!(end.intersection(&other), keeping(&(&ours & &theirs)));
            prop_assert_eq!(end.is_within(&other), ours.is_subset(&theirs));
            prop_assert_eq!(end.is_raised_by(Some(&other)), !theirs.is_subset(&ours));

            let parts = end.without_gaps(SeqRange::new(0, end.height()));
            let kept = BTreeSet::from_iter(parts.iter().flat_map(|part| part.from..part.to));
            prop_assert_eq!(&kept, &ours);
            for seq in 0..17 {
                let is_inside = ours.contains(&seq) && ours.contains(&(seq + 1));
                prop_assert_eq!(end.covers(Seq(seq), hash(seq)), ours.contains(&seq));
                prop_assert_eq!(end.covers(Seq(seq), EntryHash::ZERO), is_inside);
            }
        }
    }
}
