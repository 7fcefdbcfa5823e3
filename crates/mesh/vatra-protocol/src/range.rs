//! Ranges of sequence numbers.

/// The sequence numbers `from..to` of one log. The range is empty if `from >= to`.
///
/// Unlike [`std::ops::Range`], it is `Copy`, and it is ordered by its start and then its end.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct SeqRange {
    /// The first sequence number.
    pub from: u64,
    /// The sequence number after the last one.
    pub to: u64,
}

impl SeqRange {
    /// Creates the range `from..to`.
    #[must_use]
    pub const fn new(from: u64, to: u64) -> SeqRange {
        SeqRange { from, to }
    }

    /// Returns the number of entries in the range.
    #[must_use]
    pub fn len(self) -> u64 {
        self.to.saturating_sub(self.from)
    }

    /// Returns whether the range has no entries.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.from >= self.to
    }

    /// Returns the entries that are in both ranges.
    #[must_use]
    pub fn intersection(self, other: SeqRange) -> SeqRange {
        SeqRange::new(self.from.max(other.from), self.to.min(other.to))
    }

    /// Returns the shortest range that reaches from the lower start to the higher end of the two.
    #[must_use]
    pub fn hull(self, other: SeqRange) -> SeqRange {
        SeqRange::new(self.from.min(other.from), self.to.max(other.to))
    }

    /// Returns the first `count_max` entries.
    #[must_use]
    pub fn truncated(self, count_max: u64) -> SeqRange {
        SeqRange::new(self.from, self.to.min(self.from.saturating_add(count_max)))
    }

    /// Returns the non-empty parts of the range before and after `excluded`.
    pub fn without(self, excluded: SeqRange) -> impl Iterator<Item = SeqRange> {
        let parts = [
            SeqRange::new(self.from, self.to.min(excluded.from)),
            SeqRange::new(self.from.max(excluded.to), self.to),
        ];
        parts.into_iter().filter(|part| !part.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_removes_overlap() {
        let range = SeqRange::new;
        assert_eq!(
            Vec::from_iter(range(0, 10).without(range(3, 5))),
            [range(0, 3), range(5, 10)]
        );
        assert_eq!(Vec::from_iter(range(0, 10).without(range(0, 10))), []);
        assert_eq!(
            Vec::from_iter(range(0, 10).without(range(20, 30))),
            [range(0, 10)]
        );
        assert_eq!(
            Vec::from_iter(range(5, 10).without(range(0, 7))),
            [range(7, 10)]
        );
    }
}
