//! Operations on half-open ranges of sequence numbers, written `(from, to)`.

/// Maximum number of ranges in a `Ranges` set.
const RANGES_MAX: usize = 64;
/// Size of the window at the newest end of a gap that is requested before older entries.
const WINDOW_ENTRIES: u64 = 4096;

/// A bounded, sorted set of ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(pub(crate) Vec<(u64, u64)>);

impl Ranges {
    /// Inserts a range, merging it with any that it overlaps or touches.
    pub(crate) fn add(&mut self, (from, to): (u64, u64)) {
        if from >= to {
            return;
        }
        let (touching, mut apart): (Vec<_>, Vec<_>) = self.0.iter().partition(|(a, b)| *a <= to && from <= *b);
        let from = touching.iter().map(|(a, _)| *a).fold(from, u64::min);
        let to = touching.iter().map(|(_, b)| *b).fold(to, u64::max);
        apart.push((from, to));
        apart.sort_unstable();
        if apart.len() > RANGES_MAX {
            // Evicting the oldest range is safe: it is only requested again.
            apart.remove(0);
        }
        self.0 = apart;
    }
}

/// Returns the first missing run in the newest window of `ranges`, truncated to `max_entries`.
///
/// Entries within the window are fetched in ascending order, so that the height grows as they arrive and can be
/// announced to other peers.
pub(crate) fn newest(mut ranges: Vec<(u64, u64)>, max_entries: u64) -> Option<(u64, u64)> {
    ranges.retain(|(from, to)| from < to);
    let part = ranges.iter().map(|(_, to)| *to).max()?.saturating_sub(WINDOW_ENTRIES);
    let (from, to) = ranges.into_iter().filter(|(_, to)| *to > part).min()?;
    let from = from.max(part);
    Some((from, to.min(from.saturating_add(max_entries))))
}

/// Removes `cut` from each range.
pub(crate) fn without(ranges: Vec<(u64, u64)>, cut: (u64, u64)) -> Vec<(u64, u64)> {
    ranges.into_iter().flat_map(|range| subtract(range, cut)).collect()
}

/// Returns the non-empty parts of the first range that the second does not cover.
fn subtract((from, to): (u64, u64), (cut_from, cut_to): (u64, u64)) -> Vec<(u64, u64)> {
    let parts = [(from, to.min(cut_from)), (from.max(cut_to), to)];
    parts.into_iter().filter(|(from, to)| from < to).collect()
}

#[cfg(test)]
mod tests {
    use super::{Ranges, newest, subtract};

    #[test]
    fn newest_window_is_requested_first_in_ascending_order() {
        assert_eq!(newest(vec![(0, 10_000)], 100), Some((5_904, 6_004)));
        assert_eq!(newest(vec![(0, 5_904), (6_004, 10_000)], 5_000), Some((6_004, 10_000)));
        assert_eq!(newest(vec![(0, 10), (20, 30)], 100), Some((0, 10)), "a truncated response is resumed first");
        assert_eq!(newest(vec![(5, 5)], 100), None);
    }

    #[test]
    fn adjacent_ranges_merge() {
        let mut ranges = Ranges::default();
        for range in [(10, 20), (30, 40), (5, 5), (20, 30), (50, 60)] {
            ranges.add(range);
        }
        assert_eq!(ranges.0, [(10, 40), (50, 60)]);
    }

    #[test]
    fn subtract_removes_overlap() {
        assert_eq!(subtract((0, 10), (3, 5)), vec![(0, 3), (5, 10)]);
        assert_eq!(subtract((0, 10), (0, 10)), vec![]);
        assert_eq!(subtract((0, 10), (20, 30)), vec![(0, 10)]);
        assert_eq!(subtract((5, 10), (0, 7)), vec![(7, 10)]);
    }
}
