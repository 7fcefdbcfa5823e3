//! Return to an earlier point of a subscription, for a subscriber that has read ahead and cannot use the events.

use super::Subscription;
use crate::PositionSet;

/// A point to which a subscription can [return](Subscription::rewind).
#[derive(Clone, Debug)]
pub struct Mark {
    passed: PositionSet,
    unconfirmed_count: usize,
}

impl Subscription {
    /// Returns the present point. It is valid until an event is confirmed or parked.
    #[must_use]
    pub fn mark(&self) -> Mark {
        let receipts = self.receipts.as_ref();
        Mark {
            passed: self.passed.clone(),
            unconfirmed_count: receipts.map_or(0, |it| it.unacknowledged_count()),
        }
    }

    /// Takes back the events since `mark`, as if they had not been yielded. They are read again, so they have their
    /// current views, and urgent events can overtake them.
    ///
    /// # Panics
    /// Panics if the subscription delivers [once per item](Self::once_per_item), which cannot be undone.
    pub fn rewind(&mut self, mark: Mark) {
        assert!(self.dedup.is_none(), "deduplication cannot be rewound");

        if let Some(receipts) = &self.receipts {
            receipts.truncate_unacknowledged(mark.unconfirmed_count);
        }

        self.passed = mark.passed;
        self.scanned_to = self.position();
        self.buffer.clear();
        self.overtaking.restart();
    }
}
