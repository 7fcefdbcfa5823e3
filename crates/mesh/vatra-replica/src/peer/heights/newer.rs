//! The ranges of entries that one peer has sent in a format of a later version.

use std::collections::BTreeMap;

use vatra_protocol::limits::AHEAD_ENTRIES_MAX;
use vatra_protocol::wire::{NewerEntries, NewerFormat};
use vatra_protocol::{LogId, SeqRange};

/// Maximum number of ranges per peer. It suffices for a log in which every other entry is readable, because no more of
/// those can be stored beyond a gap.
const RANGES_MAX: usize = AHEAD_ENTRIES_MAX;

/// A bounded set of ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewerRanges {
    /// The start of each range, by its log and its end.
    starts: BTreeMap<(LogId, u64), u64>,
    /// The latest format of each log that has a range.
    formats: BTreeMap<LogId, NewerFormat>,
}

impl NewerRanges {
    /// Adds entries. Returns `false` if there are none, or if other logs use all the room.
    pub(crate) fn add(&mut self, entries: NewerEntries) -> bool {
        let NewerEntries {
            log,
            mut range,
            format,
        } = entries;
        if range.is_empty() {
            return false;
        }

        // Without room, all ranges of the log become one, which gives up the readable entries between them.
        let reach = if self.len() < RANGES_MAX {
            SeqRange::new(range.from.saturating_sub(1), range.to.saturating_add(1))
        } else {
            SeqRange::new(0, u64::MAX)
        };
        for other in Vec::from_iter(self.overlapping(log, reach)) {
            self.starts.remove(&(log, other.to));
            range = range.hull(other);
        }

        if self.len() >= RANGES_MAX {
            return false;
        }

        self.starts.insert((log, range.to), range.from);
        self.formats.insert(log, format);
        true
    }

    /// Returns whether `log` has any range.
    pub(crate) fn has_log(&self, log: &LogId) -> bool {
        self.formats.contains_key(log)
    }

    /// Returns the logs that have a range, with their formats.
    pub(crate) fn formats(&self) -> impl Iterator<Item = (&LogId, &NewerFormat)> {
        self.formats.iter()
    }

    /// Returns the ranges of `log` that overlap `range`, in ascending order.
    pub(crate) fn overlapping(
        &self,
        log: LogId,
        range: SeqRange,
    ) -> impl Iterator<Item = SeqRange> {
        self.starts
            .range((log, range.from.saturating_add(1))..=(log, u64::MAX))
            .map(|((_, to), from)| SeqRange::new(*from, *to))
            .take_while(move |other| other.from < range.to)
    }

    /// Returns the parts of `range` that are not in the set, in ascending order.
    pub(crate) fn readable(&self, log: LogId, range: SeqRange) -> Vec<SeqRange> {
        let mut parts = Vec::new();
        let mut from = range.from;
        for newer in self.overlapping(log, range) {
            parts.push(SeqRange::new(from, newer.from));
            from = newer.to;
        }

        parts.push(SeqRange::new(from, range.to));
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// Returns the number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogId = LogId([1; 16]);

    fn entries(log: LogId, from: u64, to: u64) -> NewerEntries {
        let format = NewerFormat {
            member: "LT".parse().expect("valid member code"),
            addition: "header version 4".into(),
        };
        let range = SeqRange::new(from, to);
        NewerEntries { log, range, format }
    }

    #[test]
    fn ranges_merge_and_are_bounded() {
        let range = SeqRange::new;
        let mut ranges = NewerRanges::default();
        for (from, to) in [(2, 3), (4, 5), (7, 8), (3, 4)] {
            assert!(ranges.add(entries(LOG, from, to)));
        }
        assert_eq!(ranges.len(), 2);
        assert_eq!(
            ranges.readable(LOG, range(0, 9)),
            [range(0, 2), range(5, 7), range(8, 9)]
        );

        let mut from = 10;
        while ranges.len() < RANGES_MAX {
            ranges.add(entries(LOG, from, from + 1));
            from += 2;
        }

        assert!(!ranges.add(entries(LogId([2; 16]), 0, 1)));
        assert!(ranges.add(entries(LOG, from, from + 1)));
        assert_eq!(ranges.len(), 1);
    }
}
