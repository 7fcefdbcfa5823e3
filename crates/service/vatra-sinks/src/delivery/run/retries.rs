//! The part of a run that sets messages aside in letters, and retries them.

use tokio::time::{Instant, sleep_until};
use vatra_protocol::RecordId;
use vatra_schema::change::RecordKind;
use vatra_schema::event::DeliveredType;
use vatra_stream::StreamError;

use super::{Refusal, Run, trace};
use crate::delivery::SinkStopReason;
use crate::delivery::letters::{
    Letter, Waiting, follows_cancellation, is_cancellation, withdrawal_of,
};
use crate::delivery::policy::Answer;
use crate::evidence::{Subject, Verdict};
use crate::message::Message;
use crate::people::{self, Occasion};
use crate::report::Failure;

impl Run<'_> {
    /// Gives the next letter that is due its turn.
    pub(super) async fn retry_letter(&mut self) -> Result<(), SinkStopReason> {
        let Some(record) = self.letters.take_due(&self.policy) else {
            return Ok(());
        };

        let started_at = Instant::now();
        self.load_letter(record).await?;
        match self.take_turn(record).await? {
            Some(refusal) if refusal.answer.holds_sink() => {
                self.policy.record_hold(Instant::now());

                // A pause holds the new events too.
                if self.sink.transport.pause().is_some() {
                    self.report_failure(&refusal);
                }
            }
            Some(_) => self.policy.record_failed_retry(started_at, Instant::now()),
            None => {}
        }

        self.confirm();
        Ok(())
    }

    /// Makes the new `message` wait in the letter of its record, and gives that letter a turn if it may have one.
    pub(super) async fn send_behind_letter(
        &mut self,
        message: &Message,
    ) -> Result<(), SinkStopReason> {
        let record = message.record;
        let Some(letter) = self.letters.get_mut(record) else {
            return Ok(());
        };
        trace(
            message,
            None,
            "queued behind an earlier event of its record",
        );
        letter.add(message);
        let has_turn = letter.schedule.claim_turn(Instant::now());

        self.keep_events(record);
        if !has_turn {
            self.share_failure(message);
            return Ok(());
        }

        let Some(refusal) = self.take_turn(record).await? else {
            return Ok(());
        };
        let now = Instant::now();
        if !refusal.answer.holds_sink() {
            self.policy.record_step_aside(now);
            self.share_failure(message);
            return Ok(());
        }

        // The next event would get the same answer.
        if let Some(letter) = self.letters.get_mut(record) {
            letter.schedule.retry_by(now);
        }
        self.report_failure(&refusal);
        sleep_until(self.policy.record_hold(now)).await;
        Ok(())
    }

    /// Parks the new `message` without a request if an earlier run has set it aside. Returns whether it has.
    ///
    /// Each successor reads the parked events again, so none would otherwise get to those behind them.
    pub(super) fn park_if_known_to_fail(&mut self, message: &Message) -> bool {
        // A repair must keep its new ID, and a letter cannot read it again.
        if message.position.is_none() {
            return false;
        }

        let has_key = |is_blamed: &bool| {
            self.sink
                .set_aside
                .contains(message.failure_key(*is_blamed))
        };
        let Some(is_blamed) = [true, false].into_iter().find(has_key) else {
            return false;
        };

        trace(message, None, "parked: failed in an earlier run");
        self.letters.insert_inherited(message, is_blamed);
        self.keep_events(message.record);
        true
    }

    /// Keeps `message` in the letter of its record, after the receiver has looked at it `failure_count` times.
    pub(super) fn set_aside(&mut self, message: &Message, refusal: &Refusal, failure_count: u32) {
        let has_room = self.letters.has_room_for_dead();
        let letter = self.letters.insert(message, &refusal.reason);
        letter.count_failures(message.position, refusal.answer, failure_count);

        let now = Instant::now();
        self.policy
            .record_failure(&mut letter.schedule, refusal.answer, refusal.sent_at, now);
        let is_blamed = letter.schedule.is_blamed;
        if is_blamed && has_room && refusal.answer != Answer::Partial {
            letter.make_dead();
        }

        let decision = if letter.is_parked {
            "parked"
        } else {
            "kept as a dead letter"
        };
        trace(message, None, decision);

        self.keep_events(message.record);
        self.share_failure(message);
        if is_blamed {
            self.report_blamed(message, refusal.answer);
        } else {
            self.report_failure(refusal);
            self.sink.recorder.note_attempt(Subject::of(message));
        }
    }

    /// Updates the letter of a record, if it has one, after the receiver has accepted `message`.
    pub(super) fn accept(&mut self, message: &Message) {
        let Some(letter) = self.letters.get_mut(message.record) else {
            return;
        };

        // Each event carries the whole record, so it replaces the earlier ones that were refused.
        letter.remove_events_up_to(message.position);
        if letter.finish(message) {
            self.forget_letter(message.record);
        }
    }

    /// Looks up the events of a dead letter that an earlier run has saved.
    pub(super) async fn load_letter(&mut self, record: RecordId) -> Result<(), StreamError> {
        if let Some(letter) = self.letters.get_mut(record)
            && letter.needs_load()
        {
            letter.load(&self.subscription.past_events(record).await?);
        }
        Ok(())
    }

    /// Sends the next event of a letter and, if that keeps failing, possibly a later one. Returns the last failure.
    async fn take_turn(&mut self, record: RecordId) -> Result<Option<Refusal>, SinkStopReason> {
        let Some(message) = self.next_message(record).await? else {
            return Ok(None);
        };

        let position = message.position;
        let Some(refusal) = self.attempt_waiting(message).await? else {
            return Ok(None);
        };

        let letter = self.letters.get(record);
        let substitute =
            letter.and_then(|it| it.substitute_for(position, refusal.answer, &self.policy));
        let Some(substitute) = substitute.cloned() else {
            return Ok(Some(refusal));
        };
        match self.read_waiting(record, substitute).await? {
            Some(message) => self.attempt_waiting(message).await,
            None => Ok(Some(refusal)),
        }
    }

    async fn attempt_waiting(
        &mut self,
        message: Message,
    ) -> Result<Option<Refusal>, SinkStopReason> {
        self.check_permission()?;
        if self.subscription.is_withdrawn(&message.encoded) {
            return Ok(None);
        }

        trace(&message, None, "selected from the waiting events");
        let mut batch = [message];
        self.disclose(&batch).await;
        let Some(refusal) = self.attempt(&mut batch).await? else {
            return Ok(None);
        };

        let [message] = &batch;
        if refusal.answer.holds_sink() {
            let letter = self.letters.insert(message, &refusal.reason);
            letter.schedule.record_hold(Instant::now());
            self.sink.recorder.note_attempt(Subject::of(message));
        } else {
            self.set_aside(message, &refusal, 1);
        }
        Ok(Some(refusal))
    }

    /// Returns the message that the letter of `record` sends next, if there is one now.
    async fn next_message(&mut self, record: RecordId) -> Result<Option<Message>, StreamError> {
        loop {
            let Some(letter) = self.letters.get(record) else {
                return Ok(None);
            };

            let waiting = letter.next_event().cloned().unwrap_or_default();
            if waiting.position.is_none() {
                let failure = letter.failure.clone();
                let Some(mut message) = self.message_for_letter(record, &failure).await? else {
                    return Ok(None);
                };

                message.served = waiting.served;
                self.look_up_retractions(&mut message).await?;
                return Ok(Some(message));
            }

            if let Some(message) = self.read_waiting(record, waiting).await? {
                return Ok(Some(message));
            }
        }
    }

    /// Reads a waiting event afresh. Removes it from its letter, and returns `None`, if it must not or need not be sent.
    async fn read_waiting(
        &mut self,
        record: RecordId,
        waiting: Waiting,
    ) -> Result<Option<Message>, StreamError> {
        let Some(position) = waiting.position else {
            return Ok(None);
        };
        let event = self.subscription.read_again(position).await?;
        let event = event.filter(|it| !self.subscription.is_withdrawn(it));

        let mut message = event.and_then(|event| self.sink.message(&event));
        if let Some(message) = &mut message {
            message.position = waiting.position;
            message.served.clone_from(&waiting.served);
            message.repaired_at = waiting.repaired_at;
        }
        if let Some(candidate) = &mut message
            && self.is_still_needed(candidate).await?
        {
            return Ok(message);
        }

        waiting.trace("skipped: withdrawn, or no longer needed");

        // If the event cannot be read, the letter stays even without another, and sends the record's latest.
        if let Some(letter) = self.letters.get_mut(record) {
            letter.remove_event(waiting.position);
            if message.is_some_and(|it| letter.finish(&it)) {
                self.forget_letter(record);
            }
        }
        Ok(None)
    }

    async fn is_still_needed(&self, message: &mut Message) -> Result<bool, StreamError> {
        let is_wanted =
            message.repaired_at.is_some() || self.is_wanted(message, Occasion::New).await?;
        let is_undone = self.sink.is_for_people
            && people::skip_if_undone(message, &self.subscription, &self.sink.accepted);
        if !is_wanted || is_undone {
            return Ok(false);
        }

        self.look_up_retractions(message).await?;
        Ok(self.is_needed(message))
    }

    /// Keeps the events of `record` from being done, unless its dead letter remembers them.
    fn keep_events(&self, record: RecordId) {
        if self.letters.get(record).is_some_and(|it| it.is_parked) {
            self.subscription.park(record);
        } else {
            self.subscription.unpark(record);
        }
    }

    /// Lets a successor know that `message` waits in a letter.
    fn share_failure(&self, message: &Message) {
        let letter = self.letters.get(message.record);
        if let Some(Letter { schedule, .. }) = letter {
            let key = message.failure_key(schedule.is_blamed);
            if self.sink.set_aside.insert(key) {
                self.progress.send_modify(|it| it.result_count += 1);
            }
        }
    }

    /// Reports a failure of `message` instead of one of the sink.
    fn report_blamed(&mut self, message: &Message, answer: Answer) {
        let reply = self.sink.reply();
        let verdict = match answer {
            Answer::Partial => reply.verdict(false),
            _ => Verdict::Rejected,
        };
        self.sink
            .recorder
            .record(Subject::of(message), verdict, reply);

        if !self.letters.blame_receiver() {
            self.progress.send_modify(|it| it.report.failing = None);
        }
    }

    fn forget_letter(&mut self, record: RecordId) {
        self.letters.remove(record);
        self.subscription.unpark(record);
    }

    /// Builds the message that retries `failure` with the record's latest event, if there is one now. Forgets a record that
    /// needs none any more.
    async fn message_for_letter(
        &mut self,
        record: RecordId,
        failure: &Failure,
    ) -> Result<Option<Message>, StreamError> {
        let withdrawal = withdrawal_of(failure);
        if let Some(event) = self.subscription.redeliver(record).await? {
            let mut message = self.sink.message(&event);

            // The latest event may be a response to the cancelled alert. The receiver must still get the cancellation,
            // under an ID that it does not discard as a duplicate.
            if let (Some(message), Some(cancellation)) = (&mut message, withdrawal)
                && follows_cancellation(message, failure)
            {
                message.envelope.event["id"] =
                    format!("{}.cancelled", message.attribute("id")).into();
                message.envelope.set_type(cancellation);
            }
            return Ok(message);
        }

        if !self.subscription.is_removed(record) {
            return Ok(None);
        }
        if failure.withdrawal.is_none() {
            self.forget_letter(record);
        }

        // A cancelled record is not reported as erased: after a failover, this node may simply not have received it yet.
        // A withdrawal that only a newer version knows is kept too.
        let Some(withdrawal) = withdrawal.filter(|it| !is_cancellation(*it)) else {
            return Ok(None);
        };

        // The store has no event left for an erased record, so build one.
        let is_contact = withdrawal.record_kind == RecordKind::Contact;
        let notice = self
            .subscription
            .erasure_notice(record, is_contact, failure.since);
        let mut message = self.sink.message(&notice);
        if let (Some(message), Some(erasure)) = (&mut message, notice.delivered_type()) {
            let is_exercise = withdrawal.is_exercise;
            message.envelope.set_type(DeliveredType {
                is_exercise,
                ..erasure
            });
        }
        Ok(message)
    }
}
