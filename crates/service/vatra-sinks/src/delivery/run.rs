//! One run of a sink that follows the event stream.

mod batches;
mod retries;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use vatra_protocol::{Class, Position, RecordId};
use vatra_stream::clock::wall;
use vatra_stream::{Item, StreamError, Subscription};

use super::letters::{Letter, Letters};
use super::policy::{Answer, Decision, FailurePolicy, Offer, Standing};
use super::repair::Repair;
use super::{Attempt, Progress, Sink, SinkStopReason};
use crate::evidence::Subject;
use crate::keys::Key;
use crate::message::Message;
use crate::people::{self, Occasion};
use crate::transport::SendError;

/// Interval at which the run wakes after a backlog, so that the node can settle its progress.
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of events in one attempt: a connection to a syslog server, or a request to Splunk.
const BATCH_EVENTS_MAX: usize = 128;

pub(super) struct Run<'a> {
    sink: Sink,
    subscription: Subscription,
    progress: &'a watch::Sender<Progress>,
    letters: Letters,
    policy: FailurePolicy,
    repair: Option<Repair>,
    /// The records with obsolete events, which are not done until the run has reached `replacements_end`.
    obsolete: BTreeSet<RecordId>,
    replacements_end: Position,
    /// The number of messages that are still sent singly, because a batch has failed.
    singles_left: usize,
}

/// A failed attempt.
struct Refusal {
    answer: Answer,
    reason: String,
    sent_at: Instant,
}

impl<'a> Run<'a> {
    pub(super) fn new(
        mut sink: Sink,
        subscription: Subscription,
        progress: &'a watch::Sender<Progress>,
    ) -> Run<'a> {
        let report = progress.borrow().report.clone();
        if report.failing.is_some() {
            sink.recorder.inherit_failure();
        }

        Run {
            sink,
            subscription: subscription.without_lag_timeout().with_feeds_last(),
            progress,
            letters: Letters::inherit(&report),
            policy: FailurePolicy::new(Instant::now()),
            repair: None,
            obsolete: BTreeSet::new(),
            replacements_end: Position(0),
            singles_left: 0,
        }
    }

    pub(super) async fn deliver(mut self) -> Result<!, SinkStopReason> {
        loop {
            let is_for_people = self.sink.is_for_people;
            let may_repair = !is_for_people || people::may_begin_repair(&self.subscription);
            if self.repair.is_none() && may_repair {
                let replay = self.sink.host.next_repair();
                if let Some(replay) = replay {
                    tracing::debug!("repairing the receiver's copy");
                    self.repair = Some(Repair::new(replay, is_for_people));
                }
            }

            // The next event is chosen afterwards, so that an urgent one can still overtake.
            let paced_until = self.policy.paced_until();
            if paced_until > Instant::now() {
                sleep_until(paced_until).await;
            }

            let has_new_items = match self.letters.next_due_at(&self.policy) {
                Some(due_at) if self.letters.is_full() => {
                    sleep_until(due_at).await;
                    false
                }
                due_at => self.send_next(due_at).await?,
            };

            // Otherwise, each node's turn could end with retries, and none would get to the new events.
            if !has_new_items || self.policy.is_accepting() {
                self.retry_letter().await?;
            }
        }
    }

    /// Sends the next new messages. Returns `false` if the stream has no item, and a letter was due at `due_at`.
    async fn send_next(&mut self, due_at: Option<Instant>) -> Result<bool, SinkStopReason> {
        let start = self.may_try_batch().then(|| self.subscription.mark());
        let batch = self.next_batch(due_at).await?;
        let has_items = batch.is_some();
        let mut batch = batch.unwrap_or_default();

        if start.is_some() {
            self.extend_batch(&mut batch).await?;
        }
        match start {
            Some(start) if batch.len() > 1 => self.try_batch(batch, start).await?,
            _ => {
                self.singles_left = self.singles_left.saturating_sub(batch.len());
                self.send(batch).await?;
            }
        }

        self.repair.take_if(|repair| repair.is_complete());
        self.confirm();
        Ok(has_items)
    }

    /// Waits for the next items until about `due_at`, and returns their messages, or `None` if there is no item.
    async fn next_batch(
        &mut self,
        due_at: Option<Instant>,
    ) -> Result<Option<Vec<Message>>, SinkStopReason> {
        let has_failures = !self.letters.is_empty() || self.singles_left > 0;
        self.subscription.overtake_any_backlog(has_failures);

        let now = Instant::now();
        let is_due = due_at.is_some_and(|at| at <= now);
        if let Some(due_at) = due_at.filter(|_| !is_due) {
            self.subscription.checkpoint_by(due_at);
        }
        if self.policy.is_in_backlog() {
            self.subscription.checkpoint_by(now + SETTLE_INTERVAL);
        }

        // Syslog opens one connection per batch, so add the events that are ready.
        let items_max = if self.sink.transport.sends_batches() {
            BATCH_EVENTS_MAX
        } else {
            1
        };

        let mut batch = None;
        for index in 0..items_max {
            let item = match &mut self.repair {
                Some(repair) => repair.next_item(&mut self.subscription).await?,
                None if index > 0 => self.subscription.try_next().await?,
                None if is_due => self.subscription.next_stored().await?,
                None => Some(
                    self.subscription
                        .next()
                        .await?
                        .ok_or(SinkStopReason::Closed)?,
                ),
            };
            let Some(item) = item else { break };

            let message = self.message_for(item).await?;
            batch.get_or_insert_with(Vec::new).extend(message);
        }
        Ok(batch)
    }

    /// Returns the message for the item that was read last, if the receiver gets one.
    async fn message_for(&self, item: Item) -> Result<Option<Message>, StreamError> {
        let Item::Event(event) = item else {
            return Ok(None);
        };
        let Some(mut message) = self.sink.message(&event) else {
            return Ok(None);
        };

        let occasion = self.repair.as_ref().map_or(Occasion::New, Repair::occasion);
        if occasion != Occasion::Repair {
            message.position = self.subscription.last_sent();
        }
        if !self.is_wanted(&mut message, occasion).await? {
            trace(&message, None, "skipped: no news to people");
            return Ok(None);
        }

        trace(&message, None, "selected");
        self.look_up_retractions(&mut message).await?;
        Ok(Some(message))
    }

    /// Returns whether the receiver gets this kind of message.
    async fn is_wanted(
        &self,
        message: &mut Message,
        occasion: Occasion,
    ) -> Result<bool, StreamError> {
        if !self.sink.is_for_people {
            return Ok(true);
        }

        let Sink { accepted, host, .. } = &self.sink;
        people::is_news(
            message,
            occasion,
            &self.subscription,
            accepted,
            host.as_ref(),
        )
        .await
    }

    /// Sets [`Message::was_retracted`], unless nothing depends on it.
    async fn look_up_retractions(&self, message: &mut Message) -> Result<(), StreamError> {
        let accepted = &self.sink.accepted;
        if self.sink.is_for_people {
            return people::look_up_retractions(message, &self.subscription, accepted).await;
        }

        if accepted.reversal_count(message.record) > 0 {
            message.was_retracted = true;

            // A node that was away during a whole quarantine sends only the creation, which a machine would discard under
            // its old ID.
            if message.key_for_machines().is_some() {
                message.renew_id(wall());
            }
        } else if self.key(message).is_some_and(|it| accepted.contains(it)) {
            message.was_retracted = self.subscription.was_retracted(message.record).await?;
        }
        Ok(())
    }

    /// Publishes the progress, after which the events so far are done unless they are parked.
    fn confirm(&mut self) {
        let position = self.subscription.position();
        let is_held = self.policy.is_held() && !self.letters.is_empty();
        let is_receiver_blamed = is_held || self.letters.blame_receiver();
        let is_caught_up = self.repair.is_none() && position >= self.subscription.opened_at();
        self.progress.send_modify(|progress| {
            progress.position = position;
            self.letters.write_to(&mut progress.report);

            // A failure can be inherited from a node that has since had its event delivered by another.
            if is_caught_up && !is_receiver_blamed {
                progress.report.failing = None;
            }
        });

        if position >= self.replacements_end {
            for record in std::mem::take(&mut self.obsolete) {
                if self.letters.get(record).is_none_or(|it| !it.is_parked) {
                    self.subscription.unpark(record);
                }
            }
        }

        let report = &self.progress.borrow().report;
        if report.failing.is_none() {
            self.sink.recorder.end_failure();
        }
        self.subscription
            .confirm_all(report.dead_letters.keys().copied());

        let has_parked = report.parked.is_some();
        self.policy
            .review_backlog(is_caught_up, has_parked, Instant::now());
    }

    /// Sends new messages, unless they must wait in a letter. Only syslog batches contain more than one.
    #[tracing::instrument(name = "delivery", level = "debug", skip_all)]
    async fn send(&mut self, mut batch: Vec<Message>) -> Result<(), SinkStopReason> {
        self.retain_needed(&mut batch);
        for message in &batch {
            self.load_letter(message.record).await?;
        }

        // A syslog receiver cannot refuse single messages. Its sink has letters only if it has replaced another.
        if let [message] = batch.as_slice()
            && !self.sink.transport.sends_batches()
        {
            if self.park_if_known_to_fail(message) {
                return Ok(());
            }
            if self
                .letters
                .get(message.record)
                .is_some_and(Letter::holds_back)
            {
                return self.send_behind_letter(message).await;
            }
        }
        self.offer(batch).await
    }

    /// Repeats a batch until the receiver accepts it, or its message steps aside.
    async fn offer(&mut self, mut batch: Vec<Message>) -> Result<(), SinkStopReason> {
        let mut offer = Offer::new(Instant::now());
        while !batch.is_empty() {
            self.check_permission()?;
            if !offer.is_retry() {
                self.disclose(&batch).await;
            }

            let Some(refusal) = self.attempt(&mut batch).await? else {
                break;
            };

            let message = &batch[0];
            let has_letter = self.letters.get(message.record).is_some();
            let now = Instant::now();
            match self
                .policy
                .decide(&mut offer, refusal.answer, has_letter, now)
            {
                Decision::StepAside => {
                    self.set_aside(message, &refusal, offer.failure_count());
                    break;
                }
                Decision::Wait(delay) => {
                    tracing::debug!(?delay, answer = ?refusal.answer, "holding the sink until the retry");
                    self.report_failure(&refusal);
                    sleep(delay).await;
                }
            }

            // During the backoff, the record can be erased or relabelled, or a sibling can deliver it.
            self.retain_needed(&mut batch);
        }
        Ok(())
    }

    fn check_permission(&self) -> Result<(), SinkStopReason> {
        if self.sink.host.is_permitted() {
            Ok(())
        } else {
            Err(SinkStopReason::Closed)
        }
    }

    fn retain_needed(&mut self, batch: &mut Vec<Message>) {
        batch.retain_mut(|message| !self.skip_if_obsolete(message) && self.is_needed(message));
    }

    /// Reports the sink as failing, until the receiver accepts a message.
    fn report_failure(&mut self, refusal: &Refusal) {
        let reply = self.sink.reply();
        self.progress.send_modify(|progress| {
            if progress.report.record_failure(&refusal.reason) {
                // The reason is restricted to the sink's clearance, because it can name a host or a mailbox.
                tracing::warn!(
                    status = reply.status,
                    "failed to deliver event to sink receiver"
                );
            }
        });

        // A rejection may concern only this record, and then has its own line.
        if refusal.answer != Answer::Rejected {
            self.sink.recorder.start_failure(reply);
        }
    }

    fn key(&self, message: &Message) -> Option<Key> {
        if message.was_retracted {
            None
        } else if self.sink.is_for_people {
            people::key(message)
        } else {
            message.key_for_machines()
        }
    }

    /// Returns whether the record of `message` has since been removed, restored or restricted.
    ///
    /// If so, the event is not done before the events that say so. A sibling that is away during a whole quarantine has none
    /// of those, and must send this one.
    fn skip_if_obsolete(&mut self, message: &Message) -> bool {
        let is_undone = self.sink.is_for_people
            && people::skip_if_undone(message, &self.subscription, &self.sink.accepted);
        let is_obsolete = is_undone || self.subscription.is_withdrawn(&message.encoded);
        if is_obsolete {
            trace(message, None, "skipped: replaced by a later event");
            self.subscription.park(message.record);
            self.obsolete.insert(message.record);
            self.replacements_end = self.subscription.stream_end();
        }
        is_obsolete
    }

    /// Returns whether any recipient lacks `message`, and marks the mailboxes that have it as served.
    fn is_needed(&self, message: &mut Message) -> bool {
        let Some(key) = self.key(message) else {
            return true;
        };
        if self.sink.accepted.contains(key) {
            trace(message, None, "skipped: accepted before");
            return false;
        }
        let Some(mailboxes) = self.sink.transport.mailboxes() else {
            return true;
        };

        let mut is_needed = false;
        for mailbox in mailboxes {
            if self.sink.accepted.contains(key.for_mailbox(&mailbox)) {
                message.served.insert(mailbox);
            } else {
                is_needed = true;
            }
        }
        is_needed
    }

    /// Records what the receiver may learn from an attempt, even from one that fails.
    async fn disclose(&mut self, batch: &[Message]) {
        let mut audits = Vec::new();
        for message in batch {
            if message.is_retraction() {
                self.sink.accepted.set_retracted(message.record, true);
            }
            if let Some(tlp) = message.field("tlp").and_then(|tlp| tlp.parse().ok())
                && !self.sink.recorder.is_retry(&Subject::of(message))
            {
                audits.extend(self.sink.host.on_sent(message.record, tlp));
            }
        }

        // Wait only now, so that the messages of a batch share one write.
        for audit in audits {
            audit.await;
        }
    }

    /// Makes one attempt to send a batch that is not empty, and records what the receiver has accepted.
    async fn attempt(&mut self, batch: &mut [Message]) -> Result<Option<Refusal>, SinkStopReason> {
        let served_before = batch[0].served.clone();
        let sent_at = Instant::now();
        self.progress.send_modify(|it| it.is_sending = true);
        let result = self.transmit(batch).await;

        let is_accepted = result.is_ok();
        let outcome = if is_accepted {
            "delivered"
        } else {
            "not delivered"
        };

        // Each message of such a batch gets its own attempt, and only that says anything about it.
        let is_inconclusive =
            !is_accepted && batch.len() > 1 && self.sink.transport.tries_batches();
        for message in &*batch {
            trace(message, self.sink.reply().status, outcome);
            if is_inconclusive {
                continue;
            }

            self.record_attempt(message, is_accepted);
            self.record_keys(message, is_accepted, &served_before);
            if is_accepted {
                self.accept(message);
            }
        }

        let is_success = is_accepted || batch[0].served != served_before;
        self.progress.send_modify(|progress| {
            progress.is_sending = false;
            self.sink.report_dropped_mail(&mut progress.report);
            if is_success {
                progress.delivered += batch.len() as u64;
                progress.result_count += 1;
                progress.report.failing = None;
            }
        });
        if is_success {
            self.policy.record_acceptance(Instant::now());
        }

        let pause = self.sink.transport.pause();
        if let Some(pause) = pause {
            self.policy.record_pause(pause.until);
        }

        let refusal = match result {
            Ok(()) => None,
            Err(SendError::Gone) => return Err(SinkStopReason::Gone),
            Err(SendError::Withdrawn) if self.skip_if_obsolete(&batch[0]) => None,
            Err(error) => Some(Refusal {
                answer: Answer::of(&error, !batch[0].served.is_empty()),
                reason: error.reason().to_owned(),
                sent_at,
            }),
        };

        // A sibling would not know of the pause. Only another one suggests that the receiver limits just this node.
        let is_first_pause = pause.is_some_and(|it| it.is_first);
        let may_sibling_help = |refusal: &Refusal| {
            !is_first_pause
                && !is_inconclusive
                && self.may_sibling_help(batch[0].record, refusal.answer)
        };
        if is_success || refusal.as_ref().is_some_and(may_sibling_help) {
            self.sink.host.on_attempt(Attempt {
                started: sent_at,
                is_success,
            });
        }
        Ok(refusal)
    }

    /// Passes `batch` to the transport.
    async fn transmit(&mut self, batch: &mut [Message]) -> Result<(), SendError> {
        let key = self.key(&batch[0]);
        let event = batch[0].encoded.clone();

        // A mail to many recipients can outlast a handover or an erasure.
        let on_served = |mailbox: &str| {
            if let Some(key) = key {
                self.sink.accepted.insert(key.for_mailbox(mailbox));
                self.progress.send_modify(|it| it.result_count += 1);
            }
            if self.subscription.is_withdrawn(&event) {
                return Err(SendError::Withdrawn);
            }
            Ok(())
        };
        self.sink.transport.send(batch, &on_served).await
    }

    fn may_sibling_help(&self, record: RecordId, answer: Answer) -> bool {
        let letter = self.letters.get(record);
        let schedule = letter.map(|it| &it.schedule);
        let standing = letter.map_or(Standing::New, Letter::standing);
        self.policy
            .may_sibling_help(answer, schedule, standing, Instant::now())
    }

    /// Remembers who has accepted `message` besides the mailboxes that were `served_before`.
    fn record_keys(&self, message: &Message, is_accepted: bool, served_before: &BTreeSet<String>) {
        let accepted = &self.sink.accepted;
        match self.key(message) {
            Some(key) if is_accepted && served_before.is_empty() => {
                // Few keys are passed on, so one stands for all mailboxes.
                for mailbox in &message.served {
                    accepted.remove(key.for_mailbox(mailbox));
                }
                accepted.insert(key);
            }
            Some(key) => {
                for mailbox in message.served.difference(served_before) {
                    accepted.insert(key.for_mailbox(mailbox));
                }
            }
            None => {}
        }

        if is_accepted && let Some(key) = message.times_key {
            accepted.insert(key);
        }
        if is_accepted && !message.is_retraction() {
            accepted.set_retracted(message.record, false);
        }
    }

    /// Leaves evidence of an attempt, unless it is routine.
    fn record_attempt(&mut self, message: &Message, is_accepted: bool) {
        let reply = self.sink.reply();
        let letter = self.letters.get(message.record);
        let is_urgent = message.encoded.class().is_some_and(Class::is_urgent);

        // An outage has one line for all the routine records that it has parked.
        let was_recorded = is_accepted && letter.is_some_and(|it| it.schedule.is_blamed);
        if is_urgent || was_recorded {
            let subject = Subject::of(message);
            self.sink
                .recorder
                .record(subject, reply.verdict(is_accepted), reply);
        } else if is_accepted && letter.is_some() {
            self.sink.recorder.forget_attempts(&Subject::of(message));
        }
    }
}

/// Logs a decision about `message`, with the receiver's `status` code if it has answered.
///
/// The ID of a sealed record is omitted, because it can reveal the record's subject. A receiver's reason is never logged.
fn trace(message: &Message, status: Option<u16>, decision: &str) {
    let summary = message.encoded.summary();
    let is_unsealed = summary.is_some_and(|summary| !summary.is_sealed);

    // The cursor of an event that has overtaken others has a lower position than the event itself.
    let position = message.position.unwrap_or(message.encoded.position());
    tracing::debug!(
        record = is_unsealed.then_some(tracing::field::display(message.record)),
        position = position.0,
        status,
        "{decision}"
    );
}
