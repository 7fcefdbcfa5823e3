//! The entries of one log that a cutoff keeps (docs/design/trust.md).

use std::cmp::Ordering;
use std::collections::BTreeSet;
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
    /// Hash of the last entry. If several entries with that number are pinned, it is the lowest.
    pub hash: EntryHash,
}

/// An entry that a cutoff names by its hash.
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
pub struct PinnedEntry {
    /// Sequence number of the entry.
    pub seq: Seq,
    /// Hash of the entry.
    pub hash: EntryHash,
}

/// Which of two cutoffs applies if they pin equally many entries with one sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tie {
    LowerHashes,
    First,
}

/// The ranges that remain valid of a log that has ended. The default keeps nothing.
///
/// Urgent entries overtake others, so a log can end with gaps that nobody can fill. Entries in a gap or after the last
/// range have no effect. At a *pinned* sequence number, only the pinned entries do, and at any other, every entry does
/// (guarantee S11 in `docs/concepts/guarantees.md`). The last number of each range is pinned. Cloning is cheap.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode,
)]
pub struct LogEnd {
    ranges: Arc<[PinnedRange]>,
    /// All pinned entries, in ascending order.
    pins: Arc<[PinnedEntry]>,
}

impl PinnedRange {
    fn last_entry(&self) -> PinnedEntry {
        PinnedEntry {
            seq: self.last,
            hash: self.hash,
        }
    }
}

impl LogEnd {
    /// Keeps all entries up to and including the entry `last`, which has `hash`.
    pub fn after(last: Seq, hash: EntryHash) -> LogEnd {
        let first = Seq(0);
        LogEnd::from_iter([PinnedRange { first, last, hash }])
    }

    /// Combines separate, ascending `ranges` with those of `pins` that lie in them. A range whose last number is among the
    /// pins takes its hash from them.
    fn new(mut ranges: Vec<PinnedRange>, mut pins: BTreeSet<PinnedEntry>) -> LogEnd {
        for range in &mut ranges {
            let seq = range.last;
            let lowest = PinnedEntry {
                seq,
                hash: EntryHash::ZERO,
            };
            match pins.range(lowest..).next().filter(|pin| pin.seq == seq) {
                Some(pin) => range.hash = pin.hash,
                None => drop(pins.insert(range.last_entry())),
            }
        }

        let mut end = LogEnd {
            ranges: ranges.into(),
            pins: Arc::default(),
        };
        end.pins = pins
            .into_iter()
            .filter(|pin| end.contains(pin.seq))
            .collect();
        end
    }

    /// Returns this end with those of `pins` that lie in its ranges, in addition to its own.
    #[must_use]
    pub fn with_pins(&self, pins: impl IntoIterator<Item = PinnedEntry>) -> LogEnd {
        let all = self.pins.iter().copied().chain(pins);
        LogEnd::new(self.ranges.to_vec(), all.collect())
    }

    /// Returns the kept ranges in ascending order. They neither overlap nor touch.
    pub fn ranges(&self) -> &[PinnedRange] {
        &self.ranges
    }

    /// Returns all pinned entries in ascending order, including the last of each range.
    pub fn pins(&self) -> &[PinnedEntry] {
        &self.pins
    }

    /// Returns the pinned entries with the sequence number `seq`, in ascending order.
    pub fn pins_at(&self, seq: Seq) -> &[PinnedEntry] {
        self.pins_between(seq, seq)
    }

    /// Returns the pinned entries in `range` other than the one that it names. Only a forked log has any.
    pub fn branch_pins_of(&self, range: &PinnedRange) -> Vec<PinnedEntry> {
        let mut pins = self.pins_between(range.first, range.last).to_vec();
        pins.retain(|pin| *pin != range.last_entry());
        pins
    }

    /// Returns the [branch pins](Self::branch_pins_of) of all ranges.
    pub fn branch_pins(&self) -> impl Iterator<Item = PinnedEntry> {
        self.ranges
            .iter()
            .flat_map(|range| self.branch_pins_of(range))
    }

    /// Returns the lowest sequence number at which more than one entry is pinned.
    pub fn first_kept_fork(&self) -> Option<Seq> {
        let fork = self.pins.windows(2).find(|pair| pair[0].seq == pair[1].seq);
        fork.map(|pair| pair[0].seq)
    }

    /// Returns the number of kept entries, including the pinned ones of every branch.
    pub fn entry_count(&self) -> u64 {
        let rivals = self
            .pins
            .windows(2)
            .filter(|pair| pair[0].seq == pair[1].seq);
        let lengths = self
            .ranges
            .iter()
            .map(|range| (range.last.0 - range.first.0).saturating_add(1));
        lengths.fold(rivals.count() as u64, u64::saturating_add)
    }

    /// Returns how many sequence numbers are kept from `first` on.
    pub fn count_from(&self, first: Seq) -> u64 {
        let later = self.ranges.iter().filter(|range| range.last >= first);
        later
            .map(|range| (range.last.0 - range.first.max(first).0).saturating_add(1))
            .fold(0, u64::saturating_add)
    }

    /// Returns the sequence number below which every entry is valid, whatever its hash.
    pub fn first_restricted(&self) -> Seq {
        let first_pin = self.pins.first().filter(|_| self.prefix().is_some());
        first_pin.map_or(Seq(0), |pin| pin.seq)
    }

    /// Returns the sequence number and hash of the last valid entry, or `None` if there are no valid entries.
    pub fn last(&self) -> Option<(Seq, EntryHash)> {
        self.ranges.last().map(|range| (range.last, range.hash))
    }

    /// Returns the first sequence number past the end of the log.
    pub fn height(&self) -> u64 {
        self.last().map_or(0, |(last, _)| last.0.saturating_add(1))
    }

    /// Returns the range that starts at entry 0, if there is one.
    pub fn prefix(&self) -> Option<&PinnedRange> {
        self.ranges.first().filter(|range| range.first == Seq(0))
    }

    /// Returns the sequence numbers before the end that are not kept, in ascending order.
    pub fn gaps(&self) -> impl Iterator<Item = SeqRange> {
        let after_ranges = self
            .ranges
            .iter()
            .map(|range| range.last.0.saturating_add(1));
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

    /// Returns whether the hash of an entry with the sequence number `seq` decides whether it is valid.
    pub fn is_pinned(&self, seq: Seq) -> bool {
        !self.pins_at(seq).is_empty()
    }

    /// Returns whether only other entries than this one are pinned at `seq`.
    pub fn contradicts(&self, seq: Seq, hash: EntryHash) -> bool {
        self.is_pinned(seq) && self.pins.binary_search(&PinnedEntry { seq, hash }).is_err()
    }

    /// Returns whether the entry with this sequence number and hash remains valid.
    pub fn covers(&self, seq: Seq, hash: EntryHash) -> bool {
        self.contains(seq) && !self.contradicts(seq, hash)
    }

    /// Returns whether `next`, the end under a later charter, keeps entries that this end does not.
    ///
    /// This happens if a unilateral revocation lapses, an epoch extends a cutoff, or a rival epoch replaces the newest one.
    pub fn is_raised_by(&self, next: Option<&LogEnd>) -> bool {
        let Some(next) = next else {
            return true;
        };

        let is_unpinned = |pin: &PinnedEntry| next.contains(pin.seq) && !next.is_pinned(pin.seq);
        next.ranges
            .iter()
            .any(|range| self.enclosing(range).is_none())
            || next.pins.iter().any(|pin| !self.covers(pin.seq, pin.hash))
            || self.pins.iter().any(is_unpinned)
    }

    /// Returns whether an intersection with `other` would leave this end unchanged.
    pub fn is_within(&self, other: &LogEnd) -> bool {
        self.intersection(other) == *self
    }

    /// Returns the sequence numbers that both ends keep. Where both pin a number, the end with fewer pins applies, and then
    /// the one with the lower hashes.
    #[must_use]
    pub fn intersection(&self, other: &LogEnd) -> LogEnd {
        self.intersection_by(other, Tie::LowerHashes)
    }

    pub(super) fn intersection_by(&self, other: &LogEnd, tie: Tie) -> LogEnd {
        let mut ranges = Vec::new();
        for ours in self.ranges() {
            let start = other
                .ranges
                .partition_point(|theirs| theirs.last < ours.first);
            for theirs in other.ranges[start..]
                .iter()
                .take_while(|theirs| theirs.first <= ours.last)
            {
                // One of the two ends pins the last number, which supplies the hash.
                ranges.push(PinnedRange {
                    first: ours.first.max(theirs.first),
                    last: ours.last.min(theirs.last),
                    hash: EntryHash::ZERO,
                });
            }
        }

        let mut pins = BTreeSet::new();
        let numbers = self.pins.iter().chain(other.pins()).map(|pin| pin.seq);
        for seq in BTreeSet::from_iter(numbers) {
            let ours = self.pins_at(seq);
            let theirs = other.pins_at(seq);
            let applicable = match ours.len().cmp(&theirs.len()) {
                _ if ours.is_empty() => theirs,
                _ if theirs.is_empty() => ours,
                Ordering::Less => ours,
                Ordering::Greater => theirs,
                Ordering::Equal if tie == Tie::First => ours,
                Ordering::Equal => ours.min(theirs),
            };
            pins.extend(applicable);
        }

        LogEnd::new(ranges, pins)
    }

    /// Removes the pins of the numbers that `end`, the present end of the log, keeps without a pin.
    ///
    /// A retired key may have added a branch there. A new cutoff that pinned it would accept it without a decision.
    #[must_use]
    pub fn without_new_pins(&self, end: &LogEnd) -> LogEnd {
        let is_last = |seq| self.next_range(seq).is_some_and(|range| range.last == seq);
        let is_kept = |pin: &PinnedEntry| {
            is_last(pin.seq) || !end.contains(pin.seq) || end.is_pinned(pin.seq)
        };

        let pins = self.pins.iter().copied().filter(is_kept);
        LogEnd::new(self.ranges.to_vec(), pins.collect())
    }

    /// Returns an end that keeps the entries of this one and of `stored`. It [pins no new branch](Self::without_new_pins).
    #[must_use]
    pub fn extended_by(&self, stored: &LogEnd) -> LogEnd {
        let ranges = self.ranges.iter().chain(stored.ranges());
        let union = LogEnd::from_iter(ranges.copied());

        // The end of a range needs no pin once the range continues, unless the log has branches there.
        let reasons = self.branch_pins().chain(stored.branch_pins());
        let numbers = BTreeSet::from_iter(reasons.map(|pin| pin.seq));
        let pins = self.pins.iter().chain(stored.pins()).copied();
        union
            .with_pins(pins.filter(|pin| numbers.contains(&pin.seq)))
            .without_new_pins(self)
    }

    fn pins_between(&self, first: Seq, last: Seq) -> &[PinnedEntry] {
        let from = self.pins.partition_point(|pin| pin.seq < first);
        let to = self.pins.partition_point(|pin| pin.seq <= last);
        &self.pins[from..to.max(from)]
    }

    fn enclosing(&self, range: &PinnedRange) -> Option<&PinnedRange> {
        self.next_range(range.last)
            .filter(|ours| ours.first <= range.first)
    }

    /// Returns the first range that ends at or after `seq`.
    fn next_range(&self, seq: Seq) -> Option<&PinnedRange> {
        self.ranges
            .get(self.ranges.partition_point(|range| range.last < seq))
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
        LogEnd::new(merged, BTreeSet::new())
    }
}

impl fmt::Display for LogEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RANGES_SHOWN_MAX: usize = 8;

        if self.ranges.is_empty() {
            return f.write_str("none");
        }

        for (index, range) in self.ranges.iter().take(RANGES_SHOWN_MAX).enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            write!(f, "{separator}{} to {}", range.first, range.last)?;
        }
        if self.ranges.len() > RANGES_SHOWN_MAX {
            write!(
                f,
                " and {} more ranges",
                self.ranges.len() - RANGES_SHOWN_MAX
            )?;
        }
        if let Some(seq) = self.first_kept_fork() {
            write!(f, " (SEVERAL BRANCHES from {seq})")?;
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

    /// Returns an end of up to six numbers, each with some of three branches pinned.
    fn forked_end() -> impl Strategy<Value = LogEnd> {
        let seqs = prop::collection::btree_set(0..6_u64, 0..6);
        let pins = prop::collection::vec((0..6_u64, 0..3_u64), 0..6);
        (seqs, pins).prop_map(|(seqs, pins)| {
            let pins = pins.into_iter().map(|(seq, branch)| PinnedEntry {
                seq: Seq(seq),
                hash: hash(seq + branch),
            });
            keeping(&seqs).with_pins(pins)
        })
    }

    /// Returns the valid entries, including those of a branch that no cutoff knows.
    fn valid(end: &LogEnd) -> BTreeSet<(u64, u64)> {
        let all = (0..6).flat_map(|seq| (0..4).map(move |branch| (seq, branch)));
        all.filter(|(seq, branch)| end.covers(Seq(*seq), hash(seq + branch)))
            .collect()
    }

    proptest! {
        #[test]
        fn forked_ends_intersect_in_any_order(a in forked_end(), b in forked_end(), c in forked_end()) {
            prop_assert_eq!(a.intersection(&a), a.clone());
            prop_assert_eq!(a.intersection(&b), b.intersection(&a));
            prop_assert_eq!(a.intersection(&b).intersection(&c), a.intersection(&b.intersection(&c)));
            prop_assert_eq!(a.is_raised_by(Some(&b)), !valid(&b).is_subset(&valid(&a)));

            let ranges = LogEnd::from_iter(a.ranges().iter().copied());
            prop_assert_eq!(ranges.with_pins(a.branch_pins()), a);
        }

        #[test]
        fn extension_keeps_every_valid_entry(end in forked_end(), stored in forked_end()) {
            let extended = end.extended_by(&stored);
            prop_assert!(end.is_within(&extended));
            prop_assert!(valid(&end).is_subset(&valid(&extended)));
        }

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
