//! Flow control: a bound on the events that a subscriber has received but not acknowledged.
//!
//! Without it, a backlog fills the socket buffers, where an urgent event cannot overtake it.

use std::collections::VecDeque;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use vatra_protocol::Position;

use super::Subscription;

/// The unacknowledged events of a subscriber.
pub(super) struct AckWindow {
    pending_max: usize,
    pending: VecDeque<Position>,
    acknowledged: watch::Receiver<Position>,
    durable: watch::Receiver<Position>,
}

impl AckWindow {
    pub(super) fn pending_max(&self) -> usize {
        self.pending_max
    }

    pub(super) fn acknowledged(&self) -> Position {
        *self.acknowledged.borrow()
    }

    pub(super) fn is_full(&mut self) -> bool {
        let acknowledged = *self.acknowledged.borrow_and_update();
        while self.pending.front().is_some_and(|at| *at <= acknowledged) {
            self.pending.pop_front();
        }
        self.pending.len() >= self.pending_max
    }
}

impl Subscription {
    /// Holds back events while `pending_max` of them are after the `acknowledged` position. Checkpoints continue, and
    /// the events that [overtake](Self::urgent_first) are counted separately.
    #[must_use]
    pub fn with_ack_window(
        mut self,
        pending_max: usize,
        acknowledged: watch::Receiver<Position>,
    ) -> Subscription {
        self.ack_window = Some(AckWindow {
            pending_max,
            pending: VecDeque::new(),
            acknowledged,
            durable: self.shared.provider.durable(),
        });
        self
    }

    /// Counts the first buffered event as sent. Returns `false` if it must wait for an acknowledgement.
    pub(super) fn admit_next_event(&mut self) -> bool {
        let (Some(window), Some(event)) = (&mut self.ack_window, self.buffer.front()) else {
            return true;
        };
        // An event that overtakes has the cursor of its predecessor.
        if event.position() == self.at {
            return true;
        }
        if window.is_full() {
            return false;
        }

        window.pending.push_back(event.position());
        if window.is_full() {
            // Some subscribers acknowledge only checkpoints.
            self.checkpoint_at = Instant::now();
        }
        true
    }

    /// Waits for an acknowledgement, a new event or the next checkpoint.
    pub(super) async fn wait_for_acknowledgement(&mut self) {
        let Some(window) = &mut self.ack_window else {
            return;
        };

        let is_open = tokio::select! {
            changed = window.acknowledged.changed() => changed.is_ok(),
            changed = window.durable.changed() => changed.is_ok(),
            () = self.shared.closed.notified() => false,
            () = sleep_until(self.checkpoint_at) => true,
        };
        self.is_finished = !is_open || self.shared.window().is_closed;
    }
}
