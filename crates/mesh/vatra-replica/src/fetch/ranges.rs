//! Sets of sequence number ranges, and the choice of the range to request next.

use vatra_protocol::SeqRange;

/// Maximum number of ranges in a `Ranges` set.
const RANGES_MAX: usize = 64;
/// Size of the window at the newest end of a gap that is requested before older entries.
const WINDOW_ENTRIES: u64 = 4096;

/// A bounded, sorted set of ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(pub(crate) Vec<SeqRange>);

impl Ranges {
    /// Inserts a range, merging it with any that it overlaps or touches.
    pub(crate) fn add(&mut self, mut range: SeqRange) {
        if range.is_empty() {
            return;
        }

        let first = self.0.partition_point(|other| other.to < range.from);
        let end = self.0.partition_point(|other| other.from <= range.to);
        for other in self.0.drain(first..end) {
            range = range.hull(other);
        }

        self.0.insert(first, range);
        if self.0.len() > RANGES_MAX {
            // Evicting the oldest range is safe: it is only requested again.
            self.0.remove(0);
        }
    }
}

/// Returns the first missing run of `ranges`, truncated to `max_entries`.
pub(crate) fn oldest(ranges: Vec<SeqRange>, max_entries: u64) -> Option<SeqRange> {
    Some(
        ranges
            .into_iter()
            .filter(|range| !range.is_empty())
            .min()?
            .truncated(max_entries),
    )
}

/// Returns the first missing run in the newest window of `ranges`, truncated to `max_entries`.
///
/// Entries within the window are fetched in ascending order, so that the height grows as they arrive and can be
/// announced to other peers.
pub(crate) fn newest(mut ranges: Vec<SeqRange>, max_entries: u64) -> Option<SeqRange> {
    ranges.retain(|range| !range.is_empty());
    let end = ranges.iter().map(|range| range.to).max()?;
    let window = SeqRange::new(end.saturating_sub(WINDOW_ENTRIES), end);
    let first = ranges
        .into_iter()
        .filter(|range| range.to > window.from)
        .min()?;
    Some(first.intersection(window).truncated(max_entries))
}

/// Removes `excluded` from each range.
pub(crate) fn without(ranges: Vec<SeqRange>, excluded: SeqRange) -> Vec<SeqRange> {
    ranges
        .into_iter()
        .flat_map(|range| range.without(excluded))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_window_is_requested_first_in_ascending_order() {
        let range = SeqRange::new;
        assert_eq!(
            newest(vec![range(0, 10_000)], 100),
            Some(range(5_904, 6_004))
        );
        assert_eq!(
            newest(vec![range(0, 5_904), range(6_004, 10_000)], 5_000),
            Some(range(6_004, 10_000))
        );

        let resumed = newest(vec![range(0, 10), range(20, 30)], 100);
        assert_eq!(
            resumed,
            Some(range(0, 10)),
            "a truncated response is resumed first"
        );
        assert_eq!(newest(vec![range(5, 5)], 100), None);
    }

    #[test]
    fn adjacent_ranges_merge() {
        let mut ranges = Ranges::default();
        for (from, to) in [(10, 20), (30, 40), (5, 5), (20, 30), (50, 60)] {
            ranges.add(SeqRange::new(from, to));
        }
        assert_eq!(ranges.0, [SeqRange::new(10, 40), SeqRange::new(50, 60)]);
    }

    #[test]
    fn oldest_range_is_evicted_at_limit() {
        let mut ranges = Ranges::default();
        for nth in 0..=RANGES_MAX as u64 {
            ranges.add(SeqRange::new(2 * nth, 2 * nth + 1));
        }
        assert_eq!(ranges.0.len(), RANGES_MAX);
        assert_eq!(ranges.0[0], SeqRange::new(2, 3));
    }
}
