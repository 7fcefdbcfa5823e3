//! What a reader that comes from another node has not heard of what was stored before it came.

use vatra_model::Position;

/// Stretches of the stream up to an end, in order; past that everything is news.
#[derive(Clone, Debug, Default)]
pub(super) struct Unheard {
    stretches: Vec<(Position, Position)>,
    end: Position,
}

impl Unheard {
    pub(super) fn new(stretches: Vec<(Position, Position)>, end: Position) -> Unheard {
        Unheard { stretches, end }
    }

    /// Whether the event at a position is to be told.
    pub(super) fn has(&self, position: Position) -> bool {
        position > self.end || self.stretch_from(position).is_some_and(|(first, _)| *first <= position)
    }

    /// Everything up to here was told or heard before, if everything up to `at` was.
    pub(super) fn skip_from(&self, at: Position) -> Position {
        match self.stretch_from(Position(at.0 + 1)) {
            Some((first, _)) => at.max(Position(first.0 - 1)),
            None => at.max(self.end),
        }
    }

    /// The first stretch that ends at a position or later.
    fn stretch_from(&self, position: Position) -> Option<&(Position, Position)> {
        self.stretches.get(self.stretches.partition_point(|(_, last)| *last < position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_not_heard_is_told() {
        let stretches = vec![(Position(3), Position(4)), (Position(8), Position(8))];
        let unheard = Unheard::new(stretches, Position(10));
        assert_eq!(unheard.skip_from(Position(0)), Position(2));
        let told: Vec<u64> = (1..=13).filter(|position| unheard.has(Position(*position))).collect();
        assert_eq!(told, [3, 4, 8, 11, 12, 13]);
        assert_eq!(unheard.skip_from(Position(12)), Position(12));
        assert_eq!(Unheard::default().skip_from(Position(5)), Position(5), "a reader without such a past hears all");
        assert!(Unheard::default().has(Position(1)));
    }
}
