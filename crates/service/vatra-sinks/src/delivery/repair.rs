//! Repair of a receiver's copy, which a lagging sibling may have overwritten with older states
//! (docs/design/delivery.md).

use std::collections::BTreeSet;
use std::sync::Arc;

use vatra_protocol::RecordId;
use vatra_stream::{EncodedEvent, EventType, Item, StreamError, Subscription};

use crate::people::{self, Occasion, is_undone_removal};

/// A replay of the changes that are not settled, which yields to new events.
pub(super) struct Repair {
    replay: Subscription,
    /// The event of the replay that is sent once no new event waits.
    next: Option<Arc<EncodedEvent>>,
    /// The records that have had an event since the repair began. They need no other, and `next` may be older.
    current: BTreeSet<RecordId>,
    is_for_people: bool,
    is_repeating: bool,
    is_complete: bool,
}

impl Repair {
    pub(super) fn new(replay: Subscription, is_for_people: bool) -> Repair {
        Repair {
            replay: replay.without_lag_timeout(),
            next: None,
            current: BTreeSet::new(),
            is_for_people,
            is_repeating: false,
            is_complete: false,
        }
    }

    /// Returns why the last item was read.
    pub(super) fn occasion(&self) -> Occasion {
        if self.is_repeating {
            Occasion::Repair
        } else {
            Occasion::NewDuringRepair
        }
    }

    /// Returns the next item of `subscription` or, if it has none, the next repeated event.
    pub(super) async fn next_item(
        &mut self,
        subscription: &mut Subscription,
    ) -> Result<Option<Item>, StreamError> {
        self.is_repeating = false;
        loop {
            if let Some(item) = subscription.next_stored().await? {
                if let Item::Event(event) = &item {
                    self.current.extend(event.record());
                }
                return Ok(Some(item));
            }

            if let Some(event) = self.next.take().filter(|event| self.is_needed(event)) {
                // Every event has the present state of its record.
                self.current.extend(event.record());
                self.is_repeating = true;
                return Ok(Some(Item::Event(event)));
            }

            // Look for new events again after this read, so that none of them has an older view than its result.
            match self.replay.next_stored().await? {
                Some(Item::Event(event)) if event.position() <= self.replay.opened_at() => {
                    self.next = Some(event);
                }
                Some(_) if self.replay.position() < self.replay.opened_at() => {}
                _ => {
                    self.is_complete = true;
                    return Ok(None);
                }
            }
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    fn is_needed(&self, event: &EncodedEvent) -> bool {
        let change = event.delivered_type().and_then(|it| it.change);
        let may_correct = if self.is_for_people {
            people::may_correct(change)
        } else {
            // A record that has only been created has no older state.
            !matches!(
                change,
                Some(EventType::AlertCreated | EventType::ContactCreated)
            )
        };

        may_correct
            && !is_undone_removal(event, &self.replay)
            && event.record().is_some_and(|it| !self.current.contains(&it))
    }
}
