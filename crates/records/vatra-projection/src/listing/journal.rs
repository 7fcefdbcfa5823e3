//! The most recent changes of a listing, with which derived indexes avoid scanning it.

use std::collections::VecDeque;
use std::sync::Arc;

use vatra_protocol::Position;

/// Maximum number of changes that are remembered.
const CHANGES_MAX: usize = 65_536;

/// The point up to which a reader has seen the changes of a listing.
#[derive(Clone, Debug, Default)]
pub struct JournalMark {
    /// Identifies the listing by the address of an allocation, which is not reused while a mark exists.
    listing: Arc<()>,
    changes: usize,
}

#[derive(Default)]
pub(super) struct Journal {
    recent: VecDeque<Position>,
    end: JournalMark,
}

impl Journal {
    pub(super) fn push(&mut self, created: Position) {
        if self.recent.len() == CHANGES_MAX {
            self.recent.pop_front();
        }

        self.recent.push_back(created);
        self.end.changes += 1;
    }

    pub(super) fn since(&self, mark: &mut JournalMark) -> Option<Vec<Position>> {
        let earlier = std::mem::replace(mark, self.end.clone());
        if !Arc::ptr_eq(&earlier.listing, &self.end.listing) {
            return None;
        }

        let start = self
            .recent
            .len()
            .checked_sub(self.end.changes - earlier.changes)?;
        Some(self.recent.range(start..).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_learns_when_it_has_missed_changes() {
        let mut journal = Journal::default();
        let mut mark = JournalMark::default();
        assert_eq!(journal.since(&mut mark), None);

        journal.push(Position(7));
        assert_eq!(journal.since(&mut mark), Some(vec![Position(7)]));
        assert_eq!(journal.since(&mut mark), Some(Vec::new()));

        for _ in 0..=CHANGES_MAX {
            journal.push(Position(1));
        }
        assert_eq!(journal.since(&mut mark), None);
        assert_eq!(Journal::default().since(&mut mark), None);
    }
}
