//! Interval set of pruned changes and entries.

use std::collections::BTreeMap;

use crate::charter::LogEnd;
use crate::limits::SEQ_MAX;
use crate::{LogId, Seq, SeqRange};

/// Number of points per entry: one for each possible change, and the last one for the header.
const POINTS: u64 = 512;

// The points of every valid entry, and the end of their range, must fit in 64 bits.
const _: () = assert!(SEQ_MAX < u64::MAX / POINTS);

/// Sorted, non-adjacent ranges of pruned points, where a point is `512 * seq + index`.
///
/// An entry is fully pruned when all its points are.
#[derive(Clone, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Pruned(BTreeMap<(LogId, u64), u64>);

fn point(seq: u64, index: u64) -> u64 {
    seq.saturating_mul(POINTS).saturating_add(index)
}

impl FromIterator<(LogId, u64, u64)> for Pruned {
    fn from_iter<I: IntoIterator<Item = (LogId, u64, u64)>>(ranges: I) -> Pruned {
        let mut pruned = Pruned::default();
        for (log, from, to) in ranges {
            pruned.insert(log, from, to);
        }
        pruned
    }
}

impl Pruned {
    /// Returns whether the set has no points.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns, for each range, the half-open range of the entries that it touches.
    pub fn entry_ranges(&self) -> impl Iterator<Item = (LogId, u64, u64)> {
        self.ranges()
            .map(|(log, from, to)| (log, from / POINTS, to.div_ceil(POINTS)))
    }

    /// Adds all points of the entries `from..to`.
    pub fn insert_entries(&mut self, log: LogId, from: u64, to: u64) {
        self.insert(log, point(from, 0), point(to, 0));
    }

    /// Removes all points of the entries `from..to`.
    pub fn remove_entries(&mut self, log: LogId, from: u64, to: u64) {
        self.remove(log, point(from, 0), point(to, 0));
    }

    /// Returns the points that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Pruned) -> Pruned {
        let mut rest = self.clone();
        for (log, from, to) in other.ranges() {
            rest.remove(log, from, to);
        }
        rest
    }

    fn remove(&mut self, log: LogId, from: u64, to: u64) {
        while from < to
            && let Some((&key, &end)) = self
                .0
                .range((log, 0)..(log, to))
                .next_back()
                .filter(|(_, end)| **end > from)
        {
            self.0.remove(&key);
            if key.1 < from {
                self.0.insert(key, from);
            }
            if to < end {
                self.0.insert((log, to), end);
            }
        }
    }

    /// Returns each range as `(log, first point, exclusive end point)`.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = (LogId, u64, u64)> {
        self.0.iter().map(|((log, from), to)| (*log, *from, *to))
    }

    /// Returns the ranges of a log that end after the first point of entry `seq`.
    pub fn ranges_from(&self, log: LogId, seq: u64) -> impl Iterator<Item = (u64, u64)> {
        let first = self
            .range_containing(log, point(seq, 0))
            .map_or(point(seq, 0), |(from, _)| from);
        self.0
            .range((log, first)..=(log, u64::MAX))
            .map(|((_, from), to)| (*from, *to))
    }

    fn range_containing(&self, log: LogId, point: u64) -> Option<(u64, u64)> {
        self.0
            .range((log, 0)..=(log, point))
            .next_back()
            .map(|((_, from), to)| (*from, *to))
            .filter(|(_, to)| point < *to)
    }

    /// Adds all ranges of `other`.
    pub fn merge(&mut self, other: &Pruned) {
        for (log, from, to) in other.ranges() {
            self.insert(log, from, to);
        }
    }

    /// Adds a half-open range of points, coalescing it with overlapping and adjacent ranges.
    pub fn insert(&mut self, log: LogId, mut from: u64, mut to: u64) {
        if from >= to {
            return;
        }

        while let Some((&key, &end)) = self
            .0
            .range((log, 0)..=(log, to))
            .next_back()
            .filter(|(_, end)| **end >= from)
        {
            from = from.min(key.1);
            to = to.max(end);
            self.0.remove(&key);
        }

        self.0.insert((log, from), to);
    }

    /// Prunes the change at `index` of an entry that has `count` changes.
    pub fn add_change(&mut self, log: LogId, seq: Seq, index: u16, count: u16) {
        // The last change also covers the unused points up to the header, so that the ranges can coalesce.
        let end = if index + 1 == count {
            POINTS - 1
        } else {
            u64::from(index) + 1
        };
        self.insert(log, point(seq.0, index.into()), point(seq.0, end));
    }

    /// Prunes the entries `first..=last` completely.
    pub fn add_entries(&mut self, log: LogId, first: u64, last: u64) {
        self.insert(log, point(first, 0), point(last, POINTS));
    }

    /// Prunes the header of an entry if all its changes are pruned.
    pub fn add_header(&mut self, log: LogId, seq: Seq) {
        if self.has_changes(log, seq.0, seq.0) {
            self.insert(log, point(seq.0, 0), point(seq.0, POINTS));
        }
    }

    /// Returns whether the entries `first..=last` are fully pruned, except possibly the header of `last`.
    #[must_use]
    pub fn has_changes(&self, log: LogId, first: u64, last: u64) -> bool {
        self.range_containing(log, point(first, 0))
            .is_some_and(|(_, to)| to >= point(last, POINTS - 1))
    }

    /// Returns whether a change is pruned.
    #[must_use]
    pub fn has_change(&self, log: LogId, seq: Seq, index: u16) -> bool {
        self.range_containing(log, point(seq.0, index.into()))
            .is_some()
    }

    /// Returns whether an entry is fully pruned.
    #[must_use]
    pub fn has_entry(&self, log: LogId, seq: u64) -> bool {
        self.next_kept(log, seq) > seq
    }

    /// Returns the first sequence number at or after `seq` whose entry is not fully pruned.
    #[must_use]
    pub fn next_kept(&self, log: LogId, seq: u64) -> u64 {
        self.range_containing(log, point(seq, 0))
            .map_or(seq, |(_, to)| to / POINTS)
    }

    /// Returns the first sequence number at or after `seq` that a complete copy of the log needs, because it is neither
    /// fully pruned nor in a gap of `end`.
    pub fn next_required(&self, log: LogId, end: Option<&LogEnd>, mut seq: u64) -> u64 {
        loop {
            let kept = self.next_kept(log, seq);
            seq = end.map_or(kept, |end| end.skip_gap(kept));
            if seq == kept {
                return seq;
            }
        }
    }

    /// Returns the first sequence number at or after `seq` whose entry is at least partly pruned.
    #[must_use]
    pub fn next_touched(&self, log: LogId, seq: u64) -> Option<u64> {
        self.ranges_from(log, seq)
            .next()
            .map(|(from, _)| seq.max(from / POINTS))
    }

    /// Returns the ranges of entries within `range` that are not fully pruned.
    #[must_use]
    pub fn kept(&self, log: LogId, range: SeqRange) -> Vec<SeqRange> {
        let SeqRange { mut from, to } = range;
        let mut kept = Vec::new();
        let gone = self
            .ranges_from(log, from)
            .map(|(from, to)| (from.div_ceil(POINTS), to / POINTS));
        let gaps = gone
            .take_while(|(begin, _)| *begin < to)
            .filter(|(begin, end)| begin < end)
            .chain([(to, to)]);
        for (begin, end) in gaps {
            if from < begin {
                kept.push(SeqRange::new(from, begin));
            }
            from = end;
        }

        kept
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn difference_keeps_exactly_the_other_points(
            sets in prop::array::uniform2(prop::collection::vec((0..60_u64, 0..9_u64), 0..8)),
        ) {
            let log = LogId([1; 16]);
            let [one, other] = sets.map(|set| {
                Pruned::from_iter(
                    set.into_iter()
                        .map(|(from, length)| (log, from, from + length)),
                )
            });

            let has = |set: &Pruned, point| set.range_containing(log, point).is_some();
            let expected = (0..70).filter(|point| has(&one, *point) && !has(&other, *point));
            prop_assert_eq!(
                one.without(&other),
                Pruned::from_iter(expected.map(|point| (log, point, point + 1)))
            );
        }

        #[test]
        fn ranges_form_order_independent_union(
            ranges in prop::collection::vec((0..40_u64, 0..9_u64), 0..12),
            from in 0..12_u64,
        ) {
            let log = LogId([1; 16]);
            let ranges = Vec::from_iter(
                ranges
                    .into_iter()
                    .map(|(from, length)| (log, 128 * from, 128 * (from + length))),
            );
            let mut forward = Pruned::default();
            let mut reverse = Pruned::default();

            for &(log, from, to) in &ranges {
                forward.insert(log, from, to);
            }

            for &(log, from, to) in ranges.iter().rev() {
                reverse.insert(log, from, to);
            }
            prop_assert_eq!(&forward, &reverse);

            let has = |seq, index| {
                ranges
                    .iter()
                    .any(|(_, from, to)| (*from..*to).contains(&point(seq, index)))
            };
            let kept =
                Vec::from_iter((from..13).filter(|seq| !(0..POINTS).all(|index| has(*seq, index))));
            prop_assert_eq!(forward.next_kept(log, from), kept[0]);
            prop_assert_eq!(
                Vec::from_iter(
                    forward
                        .kept(log, SeqRange::new(from, 13))
                        .into_iter()
                        .flat_map(|kept| kept.from..kept.to)
                ),
                kept
            );
            prop_assert_eq!(
                forward.next_touched(log, from),
                (from..13).find(|seq| (0..POINTS).any(|index| has(*seq, index)))
            );
        }
    }
}
