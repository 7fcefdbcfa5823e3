//! What a sink does after a failure (docs/design/delivery.md). This module does no I/O and reads no clock.
//!
//! A failed message holds back only its own record, and the sink offers other records at a bounded rate. *Blame* decides
//! reports and retry times, but never what is kept.

use std::time::Duration;

use tokio::time::Instant;
use vatra_protocol::WallMs;
use vatra_protocol::pacing::Backoff;

use super::DEAD_LETTERS_MAX;
use crate::report::Failure;
use crate::transport::SendError;

/// Number of failures after which a new message steps aside, and after which a waiting one may let a later event of its
/// record try.
pub(super) const REJECTIONS_MAX: u32 = 4;
/// Time after which a new message steps aside, however few attempts it has had.
const OFFER_TIME_MAX: Duration = Duration::from_secs(10);
/// Time after that in which one failure is enough. Retrying each of a series would delay the events behind it.
const SERIES_GAP_MAX: Duration = Duration::from_secs(10);
/// Time for which a record must have failed before its ending may pass any earlier event. Most outages are shorter, and
/// so cost no event.
pub(super) const ENDING_DELAY: Duration = Duration::from_secs(120);
/// Number of failures in a row after which requests are paced.
const UNPACED_FAILURES_MAX: u32 = 10;
/// Time from the start of one paced request to that of the next.
const PACE: Duration = Duration::from_millis(500);
/// Delay between attempts. The maximum is short so that alerts flow again soon after the receiver recovers.
const BACKOFF: Backoff = Backoff {
    min_ms: 250,
    max_ms: 30_000,
};
/// Time for which a rejection may concern only this node. It lets five nodes try.
const REJECTION_DOUBT: Duration = Duration::from_secs(60);
/// Time without work after which a backlog is over. The node has saved and settled its progress by then.
const BACKLOG_GAP_MAX: Duration = Duration::from_secs(3);
/// Minimum interval between the retries of one letter.
const REDELIVERY_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Maximum interval between them.
const REDELIVERY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Maximum interval between them for a letter that withdraws a record.
const WITHDRAWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Maximum interval between them after an outage, and for an urgent letter that has failed without a rejection.
const OUTAGE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Number of retries that an urgent letter gets for each one of the others, if its message is blamed. A routine letter
/// gets as many for each one of a feed's item.
const URGENT_SHARE: u32 = 32;

/// What a failed attempt says about the receiver and the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// See [`SendError::Unavailable`].
    Unavailable,
    /// See [`SendError::Throttled`].
    Throttled,
    /// See [`SendError::Failed`].
    Failed,
    /// See [`SendError::Rejected`].
    Rejected,
    /// Some mailboxes have the message, and the relay has not taken it for the others.
    Partial,
}

/// How soon people need the events of a letter. The smallest value goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    Extreme,
    /// Any other urgent alert, or a withdrawal.
    Urgent,
    Routine,
    /// An item of a feed.
    Bulk,
}

/// The recent answers of a receiver, as far as they decide the next request.
pub(super) struct FailurePolicy {
    acceptance_count: u64,
    /// The number of messages that were set aside, or stayed there, since the last acceptance.
    failures_in_row: u32,
    /// The number of new messages among them.
    set_aside_in_row: usize,
    /// The number of letters that the receiver has not looked at since it last looked at a message.
    holds_in_row: u32,
    /// The time at which the receiver last accepted a message of the current backlog.
    accepted_at: Option<Instant>,
    /// The time at which a new message last stepped aside.
    set_aside_at: Option<Instant>,
    /// The time before which no request starts.
    paced_until: Instant,
    /// The end of the pause that the receiver has asked for.
    paused_until: Instant,
    /// The time before which no letter is retried.
    retries_paused_until: Instant,
    /// The time before which no letter is retried for which the receiver is blamed.
    probe_at: Instant,
}

/// The attempts to send one new message.
pub(super) struct Offer {
    started_at: Instant,
    attempt_count: u32,
    /// The number of attempts at which the receiver has looked.
    failure_count: u32,
}

/// What follows a failed attempt to send a new message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The sink sends nothing else, and tries again after this delay.
    Wait(Duration),
    StepAside,
}

/// The place of one letter in the schedule of retries.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    /// Whether the message is blamed for the failure. Otherwise, the receiver is.
    pub(super) is_blamed: bool,
    urgency: Urgency,
    /// Whether the letter has failed again after another message was accepted.
    is_overtaken: bool,
    /// Whether its last request has failed only after [`OFFER_TIME_MAX`].
    has_timed_out: bool,
    /// [`FailurePolicy::acceptance_count`] at the last failure, unless an event of the letter was accepted since.
    acceptance_count: Option<u64>,
    retry_count: u32,
    due_at: Instant,
}

/// What a failure of a record says about a handover.
#[derive(Clone, Copy)]
pub(super) enum Standing {
    /// The record has no letter.
    New,
    Parked,
    /// The record has been a dead letter for this time.
    Dead(Duration),
}

impl Answer {
    /// Classifies `error`. `is_partial` says whether some mailboxes have the message.
    pub(super) fn of(error: &SendError, is_partial: bool) -> Answer {
        match error {
            SendError::Unavailable(_) | SendError::Gone | SendError::Withdrawn => {
                Answer::Unavailable
            }
            _ if is_partial => Answer::Partial,
            SendError::Throttled(_) => Answer::Throttled,
            SendError::Failed(_) => Answer::Failed,
            SendError::Rejected(_) => Answer::Rejected,
        }
    }

    /// Returns whether the receiver has not looked at the message, so that any other would get the same answer.
    pub(super) fn holds_sink(self) -> bool {
        matches!(self, Answer::Unavailable | Answer::Throttled)
    }

    fn blames_message(self) -> bool {
        matches!(self, Answer::Rejected | Answer::Partial)
    }
}

impl Offer {
    pub(super) fn new(now: Instant) -> Offer {
        Offer {
            started_at: now,
            attempt_count: 0,
            failure_count: 0,
        }
    }

    pub(super) fn is_retry(&self) -> bool {
        self.attempt_count > 0
    }

    pub(super) fn failure_count(&self) -> u32 {
        self.failure_count
    }
}

impl Schedule {
    /// Returns the schedule of a letter that is about to fail for the first time. Its events raise its urgency.
    pub(super) fn new(now: Instant) -> Schedule {
        Schedule {
            is_blamed: false,
            urgency: Urgency::Bulk,
            is_overtaken: false,
            has_timed_out: false,
            acceptance_count: None,
            retry_count: 0,
            due_at: now + REDELIVERY_INTERVAL_MIN,
        }
    }

    /// Returns the schedule of a letter that has failed in an earlier run. It is due at once.
    pub(super) fn inherited(is_blamed: bool, now: Instant) -> Schedule {
        Schedule {
            is_blamed,
            // A dead letter keeps its precedence until it has failed in this run too.
            acceptance_count: (!is_blamed).then_some(0),
            due_at: now,
            ..Schedule::new(now)
        }
    }

    pub(super) fn raise_urgency(&mut self, urgency: Urgency) {
        self.urgency = self.urgency.min(urgency);
    }

    pub(super) fn add_withdrawal(&mut self, now: Instant) {
        self.raise_urgency(Urgency::Urgent);
        self.retry_by(now + WITHDRAWAL_INTERVAL_MAX);
    }

    pub(super) fn retry_by(&mut self, deadline: Instant) {
        self.due_at = self.due_at.min(deadline);
    }

    /// Records that a new event has joined the letter. Returns whether the letter gets a request before other new events.
    ///
    /// After a timeout, it is only due. A record with many events would otherwise take all the time of the sink.
    pub(super) fn claim_turn(&mut self, now: Instant) -> bool {
        if self.has_timed_out {
            self.retry_by(now);
        }
        !self.has_timed_out
    }

    /// Returns whether an edit that keeps failing, now with `answer`, lets a later event try although it is not rejected.
    ///
    /// After a timeout, a second request would double the time for which the letter occupies the sink.
    pub(super) fn lets_edit_give_way(&self, answer: Answer) -> bool {
        answer == Answer::Failed && !self.has_timed_out && self.urgency < Urgency::Routine
    }

    /// Records that the receiver has not looked at the letter. It may have a new event, which must follow the outage soon.
    pub(super) fn record_hold(&mut self, now: Instant) {
        self.retry_by(now + OUTAGE_INTERVAL_MAX);
    }

    /// Counts a retry that begins, and schedules the next. `delay` applies only if the message is blamed.
    pub(super) fn begin_retry(&mut self, delay: Duration, now: Instant) {
        self.retry_count += 1;
        self.due_at = if self.is_blamed {
            now + delay
        } else {
            now + REDELIVERY_INTERVAL_MIN
        };
    }

    /// Makes the next event due at once, because the one before it is done.
    pub(super) fn restart(&mut self, now: Instant) {
        self.has_timed_out = false;
        self.acceptance_count = None;
        self.retry_count = 0;
        self.due_at = now;
    }
}

impl FailurePolicy {
    pub(super) fn new(now: Instant) -> FailurePolicy {
        FailurePolicy {
            acceptance_count: 0,
            failures_in_row: 0,
            set_aside_in_row: 0,
            holds_in_row: 0,
            accepted_at: None,
            set_aside_at: None,
            paced_until: now,
            paused_until: now,
            retries_paused_until: now,
            probe_at: now,
        }
    }

    pub(super) fn record_acceptance(&mut self, now: Instant) {
        self.acceptance_count += 1;
        self.failures_in_row = 0;
        self.set_aside_in_row = 0;
        self.holds_in_row = 0;

        self.accepted_at = Some(now);
        self.paced_until = now;
        self.probe_at = now;
    }

    /// Postpones all requests to `until`, as the receiver has asked.
    pub(super) fn record_pause(&mut self, until: Instant) {
        self.paused_until = until;
    }

    /// Records a failed attempt to send a new message, and returns what follows.
    pub(super) fn decide(
        &mut self,
        offer: &mut Offer,
        answer: Answer,
        has_letter: bool,
        now: Instant,
    ) -> Decision {
        let delay = BACKOFF.delay(offer.attempt_count);
        offer.attempt_count += 1;
        if answer.holds_sink() {
            let pause = self.paused_until.saturating_duration_since(now);
            return Decision::Wait(delay.max(pause));
        }

        offer.failure_count += 1;
        let has_had_enough =
            offer.failure_count >= REJECTIONS_MAX || now >= offer.started_at + OFFER_TIME_MAX;
        let is_in_series = self
            .set_aside_at
            .is_some_and(|at| offer.started_at < at + SERIES_GAP_MAX);
        if has_had_enough || is_in_series || has_letter || answer == Answer::Partial {
            self.record_step_aside(now);
            return Decision::StepAside;
        }
        Decision::Wait(delay)
    }

    /// Records that a new message has failed, or waits behind one that has failed again.
    pub(super) fn record_step_aside(&mut self, now: Instant) {
        self.set_aside_at = Some(now);
        self.set_aside_in_row += 1;
    }

    /// Assigns the blame for a message that waits aside after the request that started at `sent_at`.
    pub(super) fn record_failure(
        &mut self,
        letter: &mut Schedule,
        answer: Answer,
        sent_at: Instant,
        now: Instant,
    ) {
        letter.is_overtaken |= self.has_overtaken(letter);
        letter.is_blamed = self.blames_message(answer, Some(letter));
        letter.has_timed_out = now >= sent_at + OFFER_TIME_MAX;
        letter.acceptance_count = Some(self.acceptance_count);
        if !answer.blames_message() && letter.urgency < Urgency::Routine {
            letter.retry_by(now + OUTAGE_INTERVAL_MAX);
        }

        self.holds_in_row = 0;
        if !letter.is_blamed {
            self.probe_at = now + BACKOFF.delay(self.failures_in_row);
        }
        self.failures_in_row = self.failures_in_row.saturating_add(1);
        if self.failures_in_row > UNPACED_FAILURES_MAX {
            self.paced_until = self.paced_until.max(sent_at) + PACE;
        }
    }

    /// Postpones all retries after one that has failed, so that new events get most of the time.
    pub(super) fn record_failed_retry(&mut self, started_at: Instant, now: Instant) {
        let spent = now.max(self.paced_until) - started_at;
        self.retries_paused_until = now + BACKOFF.delay(0) + 2 * spent;
    }

    /// Postpones all retries, because the receiver has not looked at a letter. Returns their new time.
    pub(super) fn record_hold(&mut self, now: Instant) -> Instant {
        let backoff_until = now + BACKOFF.delay(self.holds_in_row);
        self.retries_paused_until = backoff_until.max(self.paused_until);
        self.holds_in_row = self.holds_in_row.saturating_add(1);
        self.retries_paused_until
    }

    /// Returns whether the receiver has not looked at the last letter, nor at any message since.
    pub(super) fn is_held(&self) -> bool {
        self.holds_in_row > 0
    }

    /// Returns the time before which no request may start.
    pub(super) fn paced_until(&self) -> Instant {
        self.paced_until.max(self.paused_until)
    }

    /// Returns whether nothing has failed since the last acceptance. If not, new events go before any retry.
    pub(super) fn is_accepting(&self) -> bool {
        self.acceptance_count > 0 && self.failures_in_row == 0
    }

    /// Returns whether [`REJECTIONS_MAX`] messages or more have failed since the last acceptance.
    pub(super) fn keeps_failing(&self) -> bool {
        self.failures_in_row >= REJECTIONS_MAX
    }

    /// Returns the time at which `letter` is retried.
    pub(super) fn due_at(&self, letter: &Schedule) -> Instant {
        let due_at = letter.due_at.max(self.retries_paused_until);
        if letter.is_blamed {
            due_at
        } else {
            due_at.max(self.probe_at)
        }
    }

    /// Returns the place of `letter` among those that are due.
    pub(super) fn rank(&self, letter: &Schedule) -> impl Ord + use<> {
        // A letter that keeps failing while others are accepted loses its precedence.
        let urgency = if letter.is_overtaken {
            letter.urgency.max(Urgency::Routine)
        } else {
            letter.urgency
        };

        // One that has met a transient error must not wait behind thousands that the receiver never accepts.
        let rounds = match urgency {
            _ if !letter.is_blamed => letter.retry_count,
            Urgency::Extreme | Urgency::Urgent => letter.retry_count / URGENT_SHARE,
            Urgency::Routine => letter.retry_count,
            Urgency::Bulk => (letter.retry_count + 1).saturating_mul(URGENT_SHARE),
        };

        // While nothing gets through, the letters take turns, and the likeliest to be accepted go first.
        let (first_by_urgency, is_unlikely) = if self.is_accepting() {
            (urgency, false)
        } else {
            (Urgency::Routine, letter.is_blamed)
        };
        (
            first_by_urgency,
            is_unlikely,
            rounds,
            urgency.max(Urgency::Urgent),
            letter.due_at,
        )
    }

    /// Returns whether a failure may concern only this node. A needless handover would repeat part of the backlog.
    pub(super) fn may_sibling_help(
        &self,
        answer: Answer,
        letter: Option<&Schedule>,
        standing: Standing,
        now: Instant,
    ) -> bool {
        match (answer, standing) {
            (Answer::Unavailable, _) => true,
            (Answer::Throttled, _) => self.accepted_at.is_none(),
            (Answer::Partial, _) => false,
            _ if !self.blames_message(answer, letter) => true,
            (_, Standing::New) => self.accepted_at.is_none_or(|at| now - at > REJECTION_DOUBT),
            // A record that every node fails to deliver must not keep moving the sink.
            (_, Standing::Dead(age)) => self.accepted_at.is_none() && age < REJECTION_DOUBT,
            (_, Standing::Parked) => false,
        }
    }

    /// Returns whether the receiver has accepted a part of the current backlog.
    pub(super) fn is_in_backlog(&self) -> bool {
        self.accepted_at.is_some()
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

    fn blames_message(&self, answer: Answer, letter: Option<&Schedule>) -> bool {
        answer.blames_message() || letter.is_some_and(|it| it.is_blamed || self.has_overtaken(it))
    }

    /// Returns whether another message was accepted since `letter` last failed.
    fn has_overtaken(&self, letter: &Schedule) -> bool {
        letter
            .acceptance_count
            .is_some_and(|count| count < self.acceptance_count)
    }
}

/// Returns the time until a letter whose message is blamed is retried: a tenth of its age, within bounds.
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

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a letter that has just failed with `answer`.
    fn failed(
        policy: &mut FailurePolicy,
        answer: Answer,
        urgency: Urgency,
        now: Instant,
    ) -> Schedule {
        let mut letter = Schedule::new(now);
        letter.raise_urgency(urgency);
        policy.record_failure(&mut letter, answer, now, now);
        letter
    }

    #[test]
    fn message_steps_aside_only_if_the_receiver_has_looked_at_it() {
        let now = Instant::now();
        for (answer, seconds, expected) in [
            (Answer::Unavailable, 15, None),
            (Answer::Throttled, 15, None),
            (Answer::Failed, 0, Some(4)),
            (Answer::Failed, 15, Some(1)),
            (Answer::Rejected, 0, Some(4)),
            (Answer::Partial, 0, Some(1)),
        ] {
            let mut policy = FailurePolicy::new(now);
            let mut offer = Offer::new(now);
            let mut decide = || policy.decide(&mut offer, answer, false, now + seconds * SECOND);

            let attempts = (1..10).find(|_| decide() == Decision::StepAside);
            assert_eq!(attempts, expected, "{answer:?} after {seconds} s");
        }
    }

    #[test]
    fn requests_are_paced_from_ten_failures_until_an_acceptance() {
        let now = Instant::now();
        let mut policy = FailurePolicy::new(now);
        for _ in 0..10 {
            failed(&mut policy, Answer::Rejected, Urgency::Extreme, now);
        }
        assert_eq!(policy.paced_until(), now);

        failed(&mut policy, Answer::Rejected, Urgency::Extreme, now);
        assert_eq!(policy.paced_until(), now + SECOND / 2);

        policy.record_acceptance(now);
        failed(&mut policy, Answer::Rejected, Urgency::Extreme, now);
        assert_eq!(policy.paced_until(), now);
    }

    #[test]
    fn receiver_is_blamed_until_a_message_fails_again_after_an_acceptance() {
        let now = Instant::now();
        let mut policy = FailurePolicy::new(now);
        let mut letter = failed(&mut policy, Answer::Failed, Urgency::Routine, now);
        for _ in 0..10 {
            policy.record_failure(&mut letter, Answer::Failed, now, now);
        }
        assert!(!letter.is_blamed);
        assert_eq!(policy.due_at(&letter), now + 30 * SECOND);
        assert!(policy.may_sibling_help(Answer::Failed, Some(&letter), Standing::Parked, now));

        policy.record_acceptance(now);
        assert_eq!(policy.due_at(&letter), now + REDELIVERY_INTERVAL_MIN);

        policy.record_failure(&mut letter, Answer::Failed, now, now);
        assert!(letter.is_blamed);
        assert!(!policy.may_sibling_help(Answer::Failed, Some(&letter), Standing::Parked, now));
    }

    #[test]
    fn urgent_letter_is_retried_every_30_seconds_unless_it_is_rejected() {
        let now = Instant::now();
        for (answer, seconds) in [(Answer::Failed, 30), (Answer::Rejected, 300)] {
            let mut policy = FailurePolicy::new(now);
            let mut letter = failed(&mut policy, Answer::Rejected, Urgency::Urgent, now);

            letter.begin_retry(REDELIVERY_INTERVAL_MAX, now);
            policy.record_failure(&mut letter, answer, now, now);
            assert_eq!(policy.due_at(&letter), now + seconds * SECOND);
        }
    }

    #[test]
    fn most_urgent_letter_follows_an_acceptance_unless_it_keeps_failing() {
        let now = Instant::now();
        let mut policy = FailurePolicy::new(now);
        let severe = failed(&mut policy, Answer::Failed, Urgency::Urgent, now);
        let mut extreme = failed(&mut policy, Answer::Failed, Urgency::Extreme, now);
        extreme.begin_retry(SECOND, now);
        assert!(policy.rank(&severe) < policy.rank(&extreme));

        policy.record_acceptance(now);
        assert!(policy.rank(&extreme) < policy.rank(&severe));

        policy.record_failure(&mut extreme, Answer::Failed, now, now);
        policy.record_acceptance(now);
        assert!(policy.rank(&severe) < policy.rank(&extreme));
    }
}
