//! When a node that fails to deliver a sink, or to poll a source, lets a sibling try (docs/design/health.md).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use vatra_sinks::Attempt;

/// Time for which a node keeps failing before it hands over. It outlasts the restart of a receiver.
const TURN: Duration = Duration::from_secs(10);
/// The same time for a node that has the job back, which suggests that the receiver is down for every node.
const REPEATED_TURN: Duration = Duration::from_secs(30);
/// Time that the report of a failure has to reach the site's state before its task is ended.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// Time after a handover for which a turn counts as repeated.
const REPETITION_WINDOW: Duration = Duration::from_secs(300);

/// This node's recent attempts for one sink or source.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    failures: Mutex<Failures>,
    /// Whether another node has the job, while the task of this one saves its progress or closes its pages.
    is_displaced: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Failures {
    /// The start of the first attempt that has failed since the last success or handover.
    since: Option<Instant>,
    /// The time at which that attempt ended.
    noticed_at: Option<Instant>,
    /// The time of the last handover since the last success.
    handed_over_at: Option<Instant>,
}

impl Turn {
    pub(crate) fn record(&self, attempt: Attempt) {
        let mut failures = self.failures.lock();
        if attempt.is_success {
            *failures = Failures::default();
        } else if failures.since.is_none() {
            failures.since = Some(attempt.started);
            failures.noticed_at = Some(Instant::now());
        }
    }

    /// Records an attempt that has failed at once, before any request.
    pub(crate) fn record_failure(&self) {
        self.record(Attempt {
            started: Instant::now(),
            is_success: false,
        });
    }

    /// Returns whether the node must hand over at `now`. If so, its next turn begins.
    pub(super) fn end_if_over(&self, now: Instant) -> bool {
        let mut failures = self.failures.lock();
        let is_repeated = failures
            .handed_over_at
            .is_some_and(|at| now < at + REPETITION_WINDOW);
        let length = if is_repeated { REPEATED_TURN } else { TURN };

        let is_reported = failures
            .noticed_at
            .is_some_and(|at| at + REPORT_DELAY <= now);
        let is_over = is_reported && failures.since.is_some_and(|since| since + length <= now);
        if is_over {
            failures.since = None;
            failures.handed_over_at = Some(now);
        }
        is_over
    }

    pub(super) fn set_displaced(&self, is_displaced: bool) {
        self.is_displaced.send_replace(is_displaced);
    }

    pub(super) fn is_displaced(&self) -> bool {
        *self.is_displaced.borrow()
    }

    /// Waits until another node has the job.
    pub(super) async fn displaced(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_displaced.subscribe().wait_for(|it| *it).await;
    }

    /// Forgets the failures of a task that is no longer running.
    pub(super) fn restart(&self) {
        self.failures.lock().since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_turn_is_short_and_repeated_turns_are_long() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let turn = Turn::default();
        let attempt = |seconds, is_success| {
            turn.record(Attempt {
                started: at(seconds),
                is_success,
            });
        };

        attempt(0, false);
        attempt(8, true);
        assert!(!turn.end_if_over(at(100)), "the receiver has restarted");

        for (first_failure, length) in [(100, 10), (130, 30), (220, 30), (1_000, 10)] {
            attempt(first_failure, false);
            attempt(first_failure + 5, false);
            assert!(!turn.end_if_over(at(first_failure + length - 1)));
            assert!(turn.end_if_over(at(first_failure + length)));
        }
    }
}
