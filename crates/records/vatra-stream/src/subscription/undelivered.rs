//! Tracking of the stored events that a subscriber with a portable cursor has not received from its previous node.

use vatra_protocol::Position;

/// Inclusive, ascending ranges of undelivered positions up to `end`. Every position after `end` is undelivered.
#[derive(Clone, Debug, Default)]
pub(super) struct UndeliveredRanges {
    ranges: Vec<(Position, Position)>,
    end: Position,
}

impl UndeliveredRanges {
    pub(super) fn new(ranges: Vec<(Position, Position)>, end: Position) -> UndeliveredRanges {
        UndeliveredRanges { ranges, end }
    }

    /// Returns whether the event at `position` still has to be delivered.
    pub(super) fn contains(&self, position: Position) -> bool {
        position > self.end
            || self
                .range_from(position)
                .is_some_and(|(first, _)| *first <= position)
    }

    /// Advances `at` over the positions that were already delivered, and returns the position just before the next
    /// undelivered one.
    pub(super) fn skip_from(&self, at: Position) -> Position {
        match self.range_from(Position(at.0 + 1)) {
            Some((first, _)) => at.max(Position(first.0 - 1)),
            None => at.max(self.end),
        }
    }

    /// Returns the first range that ends at or after `position`.
    fn range_from(&self, position: Position) -> Option<&(Position, Position)> {
        self.ranges
            .get(self.ranges.partition_point(|(_, last)| *last < position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_undelivered_positions_are_selected() {
        let ranges = vec![(Position(3), Position(4)), (Position(8), Position(8))];
        let undelivered = UndeliveredRanges::new(ranges, Position(10));
        assert_eq!(undelivered.skip_from(Position(0)), Position(2));

        let selected: Vec<u64> = (1..=13)
            .filter(|position| undelivered.contains(Position(*position)))
            .collect();
        assert_eq!(selected, [3, 4, 8, 11, 12, 13]);
        assert_eq!(undelivered.skip_from(Position(12)), Position(12));
        assert_eq!(
            UndeliveredRanges::default().skip_from(Position(5)),
            Position(5),
            "the default skips nothing"
        );
        assert!(UndeliveredRanges::default().contains(Position(1)));
    }
}
