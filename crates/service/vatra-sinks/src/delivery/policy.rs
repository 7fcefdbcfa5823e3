//! What a sink does after a failure. This module does no I/O and reads no clock.

use std::time::Duration;

use tokio::time::Instant;
use vatra_protocol::WallMs;
use vatra_protocol::pacing::Backoff;

use super::DEAD_LETTERS_MAX;
use crate::report::Failure;
use crate::transport::SendError;

/// Number of rejections after which a record is set aside.
pub(super) const REJECTIONS_MAX: u32 = 4;
/// Delay between attempts. The maximum is short so that alerts flow again soon after the receiver recovers.
const BACKOFF: Backoff = Backoff {
    min_ms: 250,
    max_ms: 30_000,
};
/// Time after a record was set aside in which one rejection is enough. Retrying each of a series would delay the events
/// behind it.
const SERIES_GAP_MAX: Duration = Duration::from_secs(10);
/// Time for which a rejection may concern only this node. It lets five nodes try.
const REJECTION_DOUBT: Duration = Duration::from_secs(60);
/// Time without work after which a backlog is over. The node has saved and settled its progress by then.
const BACKLOG_GAP_MAX: Duration = Duration::from_secs(3);
/// Minimum interval between redelivery attempts for a dead letter.
pub(super) const REDELIVERY_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Maximum interval between them.
const REDELIVERY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Maximum interval between them for a dead letter that withdraws a record.
pub(super) const WITHDRAWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The recent answers of a receiver, as far as they decide the next request.
pub(super) struct FailurePolicy {
    /// Whether the previous run has left records aside, and this one has not reached the end of the stream yet.
    is_in_rejected_backlog: bool,
    /// The time at which the receiver last accepted a message of the current backlog.
    accepted_at: Option<Instant>,
    /// The time at which a new event was last set aside.
    set_aside_at: Option<Instant>,
    /// The number of new events that were set aside since the receiver last accepted anything.
    set_aside_in_row: usize,
    /// The time before which no letter is retried, because a retry has failed.
    retries_paused_until: Instant,
}

/// The attempts to send one new message.
pub(super) struct Offer {
    started_at: Instant,
    rejections: u32,
    /// The number of failed attempts.
    pub(super) retries: u32,
}

/// What is known about the record of a message that has failed.
#[derive(Clone, Copy)]
pub(super) struct Standing {
    /// Whether some mailboxes have the message.
    pub(super) is_partial: bool,
    /// The age of the record's letter, if it has one.
    pub(super) letter_age: Option<Duration>,
    pub(super) is_parked: bool,
}

/// What follows a failed attempt to send a new message.
pub(super) enum Decision {
    Wait(Duration),
    StepAside,
}

impl Offer {
    pub(super) fn new(now: Instant) -> Offer {
        Offer {
            started_at: now,
            rejections: 0,
            retries: 0,
        }
    }
}

impl FailurePolicy {
    pub(super) fn new(has_inherited_letters: bool, now: Instant) -> FailurePolicy {
        FailurePolicy {
            is_in_rejected_backlog: has_inherited_letters,
            accepted_at: None,
            set_aside_at: None,
            set_aside_in_row: 0,
            retries_paused_until: now,
        }
    }

    pub(super) fn record_acceptance(&mut self, now: Instant) {
        self.accepted_at = Some(now);
        self.set_aside_in_row = 0;
    }

    /// Records a failed attempt to send a new message, and returns what follows.
    pub(super) fn decide(
        &mut self,
        offer: &mut Offer,
        error: &SendError,
        standing: Standing,
        now: Instant,
    ) -> Decision {
        let is_in_series = self
            .set_aside_at
            .is_some_and(|at| offer.started_at < at + SERIES_GAP_MAX);

        let mut steps_aside = standing.is_partial;
        if matches!(error, SendError::Rejected(_)) {
            offer.rejections += 1;
            steps_aside |=
                offer.rejections >= REJECTIONS_MAX || is_in_series || standing.letter_age.is_some();
        }
        if steps_aside {
            self.set_aside_at = Some(now);
            self.set_aside_in_row += 1;
            return Decision::StepAside;
        }

        offer.retries += 1;
        Decision::Wait(BACKOFF.delay(offer.retries - 1))
    }

    /// Postpones all retries after one that has failed, so that new events get most of the time.
    pub(super) fn record_failed_retry(&mut self, started_at: Instant, now: Instant) {
        self.retries_paused_until = now + BACKOFF.delay(0) + 2 * (now - started_at);
    }

    pub(super) fn retries_paused_until(&self) -> Instant {
        self.retries_paused_until
    }

    /// Returns whether a failure may concern only this node. A needless handover would repeat part of the backlog.
    pub(super) fn may_sibling_help(
        &self,
        error: &SendError,
        standing: Standing,
        now: Instant,
    ) -> bool {
        match (error, standing.letter_age) {
            (SendError::Unavailable(_) | SendError::Gone, _) => true,
            (SendError::Throttled(_), _) => self.accepted_at.is_none() && !standing.is_partial,
            // Each successor reads parked records and expiries again, so none would get to the events behind them.
            (SendError::Rejected(_), _) if self.is_in_rejected_backlog => false,
            (SendError::Rejected(_), None) => {
                self.accepted_at.is_none_or(|at| now - at > REJECTION_DOUBT)
            }
            // A record that every node fails to deliver must not keep moving the sink.
            (SendError::Rejected(_), Some(age)) => {
                self.accepted_at.is_none() && !standing.is_parked && age < REJECTION_DOUBT
            }
        }
    }

    /// Returns whether the receiver has accepted a part of the current backlog.
    pub(super) fn is_in_backlog(&self) -> bool {
        self.accepted_at.is_some()
    }

    pub(super) fn record_end_of_stream(&mut self) {
        self.is_in_rejected_backlog = false;
    }

    /// Ends the current backlog if it is over, or if its acceptances no longer show that this node is welcome.
    pub(super) fn review_backlog(&mut self, is_caught_up: bool, has_parked: bool, now: Instant) {
        // A successor would start at the first parked record, so they prolong a backlog.
        let gap_max = if has_parked {
            REJECTION_DOUBT
        } else {
            BACKLOG_GAP_MAX
        };
        let busy_at = self.accepted_at.max(self.set_aside_at);
        let is_over = is_caught_up && busy_at.is_none_or(|at| now - at >= gap_max);

        // A burst can make a firewall ban this node's address.
        let may_be_banned = self.set_aside_in_row > DEAD_LETTERS_MAX;
        if is_over || may_be_banned {
            self.accepted_at = None;
        }
    }
}

/// Returns the time until a dead letter is retried: a tenth of its age, within bounds.
///
/// A receiver that is restarting rejects records just as one does that objects to their content. Only time tells them
/// apart.
pub(super) fn redelivery_delay(failure: &Failure, now: WallMs) -> Duration {
    let delay_max = if failure.withdrawal.is_some() {
        WITHDRAWAL_INTERVAL_MAX
    } else {
        REDELIVERY_INTERVAL_MAX
    };
    (age(failure, now) / 10).clamp(REDELIVERY_INTERVAL_MIN, delay_max)
}

pub(super) fn age(failure: &Failure, now: WallMs) -> Duration {
    Duration::from_millis(now.0.saturating_sub(failure.since.0))
}
