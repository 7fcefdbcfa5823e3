//! Enumeration of the missing ranges of a log.

use vatra_protocol::SeqRange;

use super::LogState;

impl LogState {
    /// Returns the ranges within `[from, to)` that are not accepted, pruned or void, in ascending order.
    pub(crate) fn gaps(&self, from: u64, to: u64) -> impl DoubleEndedIterator<Item = SeqRange> {
        let from = from.max(self.accepted.height).min(to);
        let after_stored = self.ahead.range(from..to).map(|(seq, _)| seq + 1);
        let next_stored = move |from| {
            self.ahead
                .range(from..)
                .next()
                .map_or(to, |(seq, _)| to.min(*seq))
        };

        std::iter::once(from)
            .chain(after_stored)
            .map(move |from| SeqRange::new(from, next_stored(from)))
            .filter(|gap| !gap.is_empty())
            .flat_map(|gap| self.removals.pruned.kept(self.checked.id, gap))
            .flat_map(|gap| match self.cutoff() {
                Some(end) => end.without_gaps(gap),
                None => vec![gap],
            })
    }

    /// Returns the gaps within `range`, joined wherever only prioritised entries lie between them.
    ///
    /// A request for routine and bulk entries can span those without receiving them again.
    pub(crate) fn gaps_across_prioritised(&self, range: SeqRange) -> Vec<SeqRange> {
        let has_only_prioritised = |from, to| {
            let mut stored = self.ahead.range(from..to);
            stored.all(|(_, entry)| entry.is_prioritised)
        };

        let mut joined: Vec<SeqRange> = Vec::new();
        for gap in self.gaps(range.from, range.to) {
            match joined.last_mut() {
                Some(last) if has_only_prioritised(last.to, gap.from) => last.to = gap.to,
                _ => joined.push(gap),
            }
        }
        joined
    }
}
