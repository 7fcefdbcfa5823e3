//! One run of a sink that follows the event stream.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use vatra_protocol::{Class, Position, RecordId};
use vatra_schema::change::RecordKind;
use vatra_schema::event::DeliveredType;
use vatra_stream::clock::wall;
use vatra_stream::{Item, StreamError, Subscription};

use super::letters::{Letters, follows_cancellation, is_cancellation, withdrawal_of};
use super::policy::{Decision, FailurePolicy, Offer, Standing, age};
use super::repair::Repair;
use super::{Attempt, Progress, Sink, SinkStopReason};
use crate::accepted::Key;
use crate::evidence::{Subject, Verdict};
use crate::message::Message;
use crate::people::{self, Occasion};
use crate::report::{Failure, failure_of};
use crate::transport::SendError;

/// Interval at which the run wakes after a backlog, so that the node can settle its progress.
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of events that a syslog sink sends on one connection.
const SYSLOG_BATCH_MAX: usize = 128;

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

        let has_letters = report.parked.is_some() || !report.dead_letters.is_empty();
        Run {
            sink,
            subscription: subscription.without_lag_timeout(),
            progress,
            letters: Letters::inherit(&report),
            policy: FailurePolicy::new(has_letters, Instant::now()),
            repair: None,
            obsolete: BTreeSet::new(),
            replacements_end: Position(0),
        }
    }

    pub(super) async fn deliver(mut self) -> Result<Infallible, SinkStopReason> {
        loop {
            let is_for_people = self.sink.is_for_people;
            let may_repair = !is_for_people || people::may_begin_repair(&self.subscription);
            if self.repair.is_none() && may_repair {
                let replay = (self.sink.next_repair)();
                self.repair = replay.map(|replay| Repair::new(replay, is_for_people));
            }

            match self.next_due_at() {
                Some(due_at) if self.letters.is_full() => sleep_until(due_at).await,
                _ => {
                    let batch = self.next_batch().await?;
                    self.send(batch).await?;
                    self.repair.take_if(|repair| repair.is_complete());
                    self.confirm();
                }
            }

            self.retry_letter().await?;
        }
    }

    /// Waits for the next messages. Returns none when something else is due.
    async fn next_batch(&mut self) -> Result<Vec<Message>, SinkStopReason> {
        if let Some(due_at) = self.next_due_at() {
            self.subscription.checkpoint_by(due_at);
        }
        if self.policy.is_in_backlog() {
            self.subscription
                .checkpoint_by(Instant::now() + SETTLE_INTERVAL);
        }

        // Syslog opens one connection per batch, so add the events that are ready.
        let items_max = if self.sink.transport.sends_batches() {
            SYSLOG_BATCH_MAX
        } else {
            1
        };

        let mut batch = Vec::new();
        for index in 0..items_max {
            let item = match &mut self.repair {
                Some(repair) => repair.next_item(&mut self.subscription).await?,
                None if index > 0 => self.subscription.try_next().await?,
                None => Some(
                    self.subscription
                        .next()
                        .await?
                        .ok_or(SinkStopReason::Closed)?,
                ),
            };
            let Some(item) = item else { break };

            let occasion = self.repair.as_ref().map_or(Occasion::New, Repair::occasion);
            if let Item::Event(event) = item
                && let Some(mut message) = self.sink.message(&event)
                && self.is_wanted(&mut message, occasion).await?
            {
                self.look_up_retractions(&mut message).await?;
                batch.push(message);
            }
        }
        Ok(batch)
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

        people::is_news(message, occasion, &self.subscription, &self.sink.accepted).await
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
        let is_caught_up = self.repair.is_none() && position >= self.subscription.opened_at();
        self.progress.send_modify(|progress| {
            progress.position = position;
            self.letters.write_to(&mut progress.report);

            // A failure can be inherited from a node that has since had its event delivered by another.
            if is_caught_up {
                progress.report.failing = None;
            }
        });

        if position >= self.subscription.stream_end() {
            self.policy.record_end_of_stream();
        }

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

    /// Sends a batch, retrying until the receiver accepts it or its record is set aside. Only syslog batches contain more
    /// than one message.
    #[tracing::instrument(name = "delivery", level = "debug", skip_all)]
    async fn send(&mut self, mut batch: Vec<Message>) -> Result<(), SinkStopReason> {
        let mut offer = Offer::new(Instant::now());
        while !batch.is_empty() {
            if !(self.sink.is_permitted)() {
                return Err(SinkStopReason::Closed);
            }

            // During the backoff, the record can be erased or relabelled, or a sibling can deliver it.
            batch.retain_mut(|message| !self.skip_if_obsolete(message) && self.is_needed(message));
            if batch.is_empty() {
                break;
            }
            if offer.retries == 0 {
                self.disclose(&batch);
            }

            let Err(error) = self.attempt(&mut batch).await else {
                self.progress.send_modify(|it| it.report.failing = None);
                break;
            };

            let message = &batch[0];
            if matches!(error, SendError::Gone) {
                return Err(SinkStopReason::Gone);
            }

            let standing = self.standing(message);
            let decision = self
                .policy
                .decide(&mut offer, &error, standing, Instant::now());
            let must_wait_aside = matches!(decision, Decision::StepAside);

            let reason = error.reason();
            self.progress.send_modify(|Progress { report, .. }| {
                if report.record_failure(reason) {
                    tracing::warn!("failed to deliver event to sink receiver");
                }
                if must_wait_aside {
                    report.failing = None;
                }
            });
            let Decision::Wait(delay) = decision else {
                self.set_aside(message, &error);
                break;
            };

            // A rejection may concern only this record, and then has its own line.
            if !matches!(error, SendError::Rejected(_)) {
                self.sink.recorder.start_failure(self.sink.reply());
            }

            sleep(delay).await;
        }
        Ok(())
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
    fn disclose(&self, batch: &[Message]) {
        for message in batch {
            if message.is_retraction() {
                self.sink.accepted.set_retracted(message.record, true);
            }
            if let Some(tlp) = message.field("tlp").and_then(|tlp| tlp.parse().ok())
                && !self.sink.recorder.is_retry(&Subject::of(message))
            {
                (self.sink.on_sent)(message.record, tlp);
            }
        }
    }

    /// Makes one attempt to send a batch that is not empty, and records what the receiver has accepted.
    async fn attempt(&mut self, batch: &mut [Message]) -> Result<(), SendError> {
        let served_before = batch[0].served.clone();
        let started = Instant::now();
        self.progress.send_modify(|it| it.is_sending = true);
        let result = self.sink.transport.send(batch).await;

        for message in &*batch {
            self.record_attempt(message, result.is_ok());
            match self.key(message) {
                Some(key) if result.is_ok() && served_before.is_empty() => {
                    self.sink.accepted.insert(key)
                }
                Some(key) => {
                    for mailbox in message.served.difference(&served_before) {
                        self.sink.accepted.insert(key.for_mailbox(mailbox));
                    }
                }
                None => {}
            }

            if result.is_ok() && !message.is_retraction() {
                self.sink.accepted.set_retracted(message.record, false);
            }

            // Each event carries the whole record, so it replaces the one that was refused.
            let letter = self.letters.get(message.record);
            if result.is_ok()
                && letter.is_some_and(|it| !follows_cancellation(message, &it.failure))
            {
                self.forget_letter(message.record);
            }
        }

        let is_success = result.is_ok() || batch[0].served != served_before;
        if is_success {
            self.policy.record_acceptance(Instant::now());
        }

        let standing = self.standing(&batch[0]);
        if is_success
            || result.as_ref().is_err_and(|error| {
                self.policy
                    .may_sibling_help(error, standing, Instant::now())
            })
        {
            (self.sink.on_attempt)(Attempt {
                started,
                is_success,
            });
        }

        trace_attempt(
            batch,
            if result.is_ok() {
                "delivered"
            } else {
                "not delivered"
            },
        );
        self.progress.send_modify(|progress| {
            progress.is_sending = false;
            self.sink.report_dropped_mail(&mut progress.report);
            if is_success {
                progress.delivered += batch.len() as u64;
            }
        });
        result
    }

    /// Leaves evidence of an attempt, unless it is routine.
    fn record_attempt(&mut self, message: &Message, is_success: bool) {
        let reply = self.sink.reply();
        let is_urgent = message.encoded.class().is_some_and(Class::is_urgent);
        let ends_letter = is_success && self.letters.get(message.record).is_some();
        if is_urgent || ends_letter {
            let subject = Subject::of(message);
            self.sink
                .recorder
                .record(subject, reply.verdict(is_success), reply);
        }
    }

    fn standing(&self, message: &Message) -> Standing {
        let letter = self.letters.get(message.record);
        Standing {
            is_partial: !message.served.is_empty(),
            letter_age: letter.map(|it| age(&it.failure, wall())),
            is_parked: letter.is_some_and(|it| it.is_parked),
        }
    }

    /// Returns the time of the next retry.
    fn next_due_at(&self) -> Option<Instant> {
        let due_at = self.letters.next_due_at()?;
        Some(due_at.max(self.policy.retries_paused_until()))
    }

    fn set_aside(&mut self, message: &Message, error: &SendError) {
        let reply = self.sink.reply();
        let verdict = match error {
            SendError::Rejected(_) if !reply.is_partial => Verdict::Rejected,
            _ => reply.verdict(false),
        };
        self.sink
            .recorder
            .record(Subject::of(message), verdict, reply);

        if self
            .letters
            .insert(message, failure_of(error.reason()))
            .is_parked
        {
            self.subscription.park(message.record);
        } else {
            self.subscription.unpark(message.record);
        }
    }

    fn forget_letter(&mut self, record: RecordId) {
        self.letters.remove(record);
        self.subscription.unpark(record);
    }

    /// Makes one attempt to send the current state of a record that waits aside, if one is due.
    async fn retry_letter(&mut self) -> Result<(), SinkStopReason> {
        if self.policy.retries_paused_until() > Instant::now() {
            return Ok(());
        }
        let Some((record, letter)) = self.letters.take_due() else {
            return Ok(());
        };
        let Some(mut message) = self.message_for_letter(record, &letter.failure).await? else {
            return Ok(());
        };
        message.served = letter.served;
        self.look_up_retractions(&mut message).await?;

        if !(self.sink.is_permitted)() {
            return Err(SinkStopReason::Closed);
        }
        if self.subscription.is_withdrawn(&message.encoded) {
            return Ok(());
        }

        let started = Instant::now();
        let mut batch = [message];
        self.disclose(&batch);
        match self.attempt(&mut batch).await {
            Ok(()) => {}
            Err(SendError::Gone) => return Err(SinkStopReason::Gone),
            Err(error) => {
                self.set_aside(&batch[0], &error);
                self.policy.record_failed_retry(started, Instant::now());
            }
        }

        self.confirm();
        Ok(())
    }

    /// Builds the message that retries `failure`, if there is one now. Forgets a record that needs none any more.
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

/// Logs the outcome of an attempt for each message. The ID of a sealed record is omitted, because it can reveal the
/// record's subject.
fn trace_attempt(batch: &[Message], outcome: &str) {
    for message in batch {
        let summary = message.encoded.summary();
        let is_unsealed = summary.is_some_and(|summary| !summary.is_sealed);
        tracing::debug!(
            record = is_unsealed.then_some(tracing::field::display(message.record)),
            position = message.encoded.position().0,
            "{outcome}"
        );
    }
}
