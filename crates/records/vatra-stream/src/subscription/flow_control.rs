//! The window of unacknowledged events of a named subscription.

use std::sync::Arc;

use tokio::time::{Instant, sleep_until};

use super::{Item, Receipts, Subscription};
use crate::cursor::Cursor;

impl Subscription {
    /// Gives each item a tag for [`Receipts::acknowledge`], and holds back all events while `pending_max` of them are
    /// unacknowledged. Checkpoints continue.
    #[must_use]
    pub fn with_ack_window(mut self, pending_max: usize, receipts: Receipts) -> Subscription {
        self.pending_max = Some(pending_max);
        self.with_receipts(receipts)
    }

    pub(super) fn is_window_full(&self) -> bool {
        let (Some(pending_max), Some(receipts)) = (self.pending_max, &self.receipts) else {
            return false;
        };
        receipts.unacknowledged_count() >= pending_max
    }

    /// Adds a tag to the cursor of `item`, if the subscriber acknowledges items.
    pub(super) fn tagged(&mut self, mut item: Item) -> Item {
        let (Some(_), Some(receipts)) = (self.pending_max, &self.receipts) else {
            return item;
        };

        // A buffered event names the commit at which it was read, but an event that has overtaken it may show a later one.
        let cursor = Cursor {
            tag: Some(receipts.issue_tag()),
            ..self.shared.cursor(item.encoded().position())
        };
        let encoded = item.encoded().with_other_cursor(cursor);

        match &mut item {
            Item::Event(event) => *event = Arc::new(encoded),
            Item::Checkpoint(event)
            | Item::NodeChanged(event)
            | Item::Lagged(event)
            | Item::Reset(event)
            | Item::Incomplete(event) => *event = encoded,
        }

        // Some subscribers acknowledge only checkpoints.
        if matches!(item, Item::Event(_)) && self.is_window_full() {
            self.checkpoint_by(Instant::now());
        }
        item
    }

    /// Waits for an acknowledgement or the next checkpoint.
    pub(super) async fn wait_for_acknowledgement(&mut self) {
        let Some(receipts) = &self.receipts else {
            return;
        };

        tokio::select! {
            () = receipts.acknowledged() => {}
            () = self.shared.closed.notified() => {}
            () = sleep_until(self.checkpoint_at) => {}
        }
        self.is_finished = self.shared.window().is_closed;
    }
}
