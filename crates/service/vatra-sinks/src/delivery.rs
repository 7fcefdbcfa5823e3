//! The at-least-once delivery loop: retries with exponential backoff, dead letters and redelivery.

mod audit;
mod repair;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
pub use vatra_api_types::Failure;
use vatra_api_types::SinkPreset;
use vatra_protocol::pacing::Backoff;
use vatra_protocol::{Class, FieldError, Position, RecordId, WallMs};
use vatra_schema::change::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::event::DeliveredType;
use vatra_stream::clock::wall;
use vatra_stream::{EncodedEvent, EventType, Item, StreamError, Subscription};

use self::repair::Repair;
use crate::config::{SinkConfig, SinkKind};
use crate::connect::Endpoint;
use crate::email::Email;
use crate::message::{Envelope, Message, SendError, SizeLimits};
use crate::nats::Nats;
use crate::syslog;
use crate::webhook::Webhook;

/// Maximum number of dead letters per sink. At this limit, the sink stops skipping rejected records and retries until
/// the receiver accepts them.
pub const DEAD_LETTERS_MAX: usize = 25;
/// Number of rejections after which a record becomes a dead letter.
const REJECTIONS_MAX: u32 = 4;
/// Minimum interval between redelivery attempts for a dead letter.
const REDELIVERY_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Maximum interval between them.
const REDELIVERY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Maximum interval between them for a dead letter that withdraws a record.
const WITHDRAWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Time for which the rejection of a dead letter counts as a failure of this node, in milliseconds. It lets five nodes try.
const REJECTION_DOUBT_MS: u64 = 60_000;
/// Timeout of one delivery attempt. It is the lowest that Standard Webhooks recommends, because another node takes over
/// only after a failed attempt.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between attempts. The maximum is short so that alerts flow again soon after the receiver recovers.
const BACKOFF: Backoff = Backoff {
    min_ms: 250,
    max_ms: 30_000,
};
/// Maximum number of events that a syslog sink sends on one connection.
const SYSLOG_BATCH_MAX: usize = 128;
/// Maximum length of a failure reason, in characters.
const REASON_CHARS_MAX: usize = 100;

/// The error state of a sink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The failure that is currently blocking delivery, if any.
    pub failing: Option<Failure>,
    /// Records that the receiver rejected. Each event carries the whole record, so delivering any later event of a
    /// record clears its dead letter, unless that is a cancellation which still applies.
    pub dead_letters: BTreeMap<RecordId, Failure>,
    /// A portable cursor for the changes that are delivered, and that no node of the site can overwrite with an older
    /// state. It is `None` if that is true of all delivered changes. The node maintains it, and not [`Sink::deliver`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settled: Option<String>,
}

impl Report {
    /// Records the reason why delivery is blocked. Returns `true` if the sink was not already failing.
    pub fn record_failure(&mut self, reason: &str) -> bool {
        // Sanitise the text, because it comes from the receiver, is stored in the site's state and is printed on
        // terminals.
        let reason = reason
            .chars()
            .filter(|c| matches!(c, ' '..='~') && !matches!(c, '"' | '\\'))
            .take(REASON_CHARS_MAX)
            .collect();
        let failing_since = self.failing.as_ref().map(|failure| failure.since);

        self.failing = Some(Failure {
            since: failing_since.unwrap_or_else(wall),
            reason,
            withdrawal: None,
        });
        failing_since.is_none()
    }

    /// Turns the current failure into a dead letter if the receiver has rejected `message` often enough. Returns whether
    /// it did.
    fn give_up_on(&mut self, message: &Message, rejections: u32) -> bool {
        let is_due = if self.dead_letters.contains_key(&message.record) {
            rejections > 0
        } else {
            rejections >= REJECTIONS_MAX && self.dead_letters.len() < DEAD_LETTERS_MAX
        };

        if is_due && let Some(failure) = self.failing.take() {
            let letter = self.dead_letters.entry(message.record).or_insert(failure);
            if message.is_withdrawal() {
                letter.withdrawal = Some(message.kind().to_owned());
            }
        }
        is_due
    }
}

/// Delivery progress of a sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Stream position up to which every event has been delivered, filtered out or recorded as a dead letter.
    pub position: Position,
    /// Number of messages that the receiver has accepted.
    pub delivered: u64,
    /// Whether a request is in flight.
    pub is_sending: bool,
    /// The current failure and the dead letters.
    pub report: Report,
}

/// The reason why a sink stopped delivering.
#[derive(Debug)]
pub enum SinkStopReason {
    /// The subscription was closed because the node is stopping, or the sink may no longer deliver.
    Closed,
    /// The receiver responded with HTTP 410 Gone.
    Gone,
    /// Reading events from the store failed.
    Unreadable(StreamError),
}

impl From<StreamError> for SinkStopReason {
    fn from(error: StreamError) -> SinkStopReason {
        SinkStopReason::Unreadable(error)
    }
}

/// The outcome of one attempt to reach another system.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The time at which the attempt began.
    pub started: Instant,
    /// Whether the other system accepted the request.
    pub is_success: bool,
}

enum Transport {
    Webhook(Box<Webhook>),
    Syslog(Endpoint),
    Nats(Box<Nats>),
    Email(Box<Email>),
}

/// A configured receiver and the client for its protocol.
pub struct Sink {
    transport: Transport,
    whole: bool,
    /// Whether people read the messages, so that minor edits and imports are left out.
    is_for_people: bool,
    node: String,
    on_sent: Box<dyn Fn(RecordId, Tlp) + Send + Sync>,
    on_attempt: Box<dyn Fn(Attempt) + Send + Sync>,
    is_permitted: Box<dyn Fn() -> bool + Send + Sync>,
    next_repair: Box<dyn FnMut() -> Option<Subscription> + Send + Sync>,
}

impl Sink {
    /// Creates a sink. `node` is the name of the sending node. No connection is made until there is an event to send.
    ///
    /// # Errors
    /// Fails if a setting is invalid. The error names the field.
    pub fn new(config: &SinkConfig, node: &str) -> Result<Sink, FieldError> {
        let endpoint = Endpoint::new(config)?;
        let transport = match config.kind {
            SinkKind::Webhook => {
                Transport::Webhook(Box::new(Webhook::new(config, endpoint, node)?))
            }
            SinkKind::Syslog => Transport::Syslog(endpoint),
            SinkKind::Nats => Transport::Nats(Box::new(Nats::new(config, endpoint)?)),
            SinkKind::Email => Transport::Email(Box::new(Email::new(config, endpoint)?)),
        };
        Ok(Sink {
            transport,
            whole: config.whole,
            is_for_people: config.kind == SinkKind::Email
                || config.preset == Some(SinkPreset::Slack),
            node: node.to_owned(),
            on_sent: Box::new(|_, _| ()),
            on_attempt: Box::new(|_| ()),
            is_permitted: Box::new(|| true),
            next_repair: Box::new(|| None),
        })
    }

    /// Returns whether people read the messages of this sink.
    #[must_use]
    pub fn is_for_people(&self) -> bool {
        self.is_for_people
    }

    /// Sets a condition that is checked before every attempt to send. Once it is false, the sink stops with
    /// [`SinkStopReason::Closed`].
    #[must_use]
    pub fn only_while(self, is_permitted: impl Fn() -> bool + Send + Sync + 'static) -> Sink {
        Sink {
            is_permitted: Box::new(is_permitted),
            ..self
        }
    }

    /// Sets a function to call with each record and its label before the first attempt to send an event about it. A
    /// receiver may have read an event even if it rejects it or does not respond.
    #[must_use]
    pub fn on_sent(self, on_sent: impl Fn(RecordId, Tlp) + Send + Sync + 'static) -> Sink {
        Sink {
            on_sent: Box::new(on_sent),
            ..self
        }
    }

    /// Sets a function to call after each attempt, except when the receiver rejects an old dead letter again.
    #[must_use]
    pub fn on_attempt(self, on_attempt: impl Fn(Attempt) + Send + Sync + 'static) -> Sink {
        Sink {
            on_attempt: Box::new(on_attempt),
            ..self
        }
    }

    /// Sets a function that is called at least every few seconds while no repair is in progress.
    ///
    /// If it returns a subscription, the sink *repairs* the receiver's copy: whenever no new event waits, it sends one of
    /// the events that this subscription had when it was opened, except creations.
    #[must_use]
    pub fn with_repairs(
        self,
        next_repair: impl FnMut() -> Option<Subscription> + Send + Sync + 'static,
    ) -> Sink {
        Sink {
            next_repair: Box::new(next_repair),
            ..self
        }
    }

    /// Delivers the dead letters in `progress`, then the events of `subscription`, and keeps `progress` up to date.
    ///
    /// The future may be dropped at any time. An event that was in flight is sent again when delivery resumes from
    /// the subscription's [receipts](Subscription::with_receipts).
    ///
    /// # Errors
    /// Returns only when the sink stops, with the reason.
    pub async fn deliver(
        mut self,
        subscription: Subscription,
        progress: &watch::Sender<Progress>,
    ) -> Result<Infallible, SinkStopReason> {
        let mut subscription = subscription.without_lag_timeout();

        // The dead letters of an earlier run have no entry, so they are due at once.
        let mut redeliver_at = BTreeMap::<RecordId, Instant>::new();
        let mut repair = None;
        loop {
            let dead_letters = progress.borrow().report.dead_letters.clone();
            redeliver_at.retain(|record, _| dead_letters.contains_key(record));
            for (record, failure) in dead_letters {
                if redeliver_at
                    .get(&record)
                    .is_none_or(|at| *at <= Instant::now())
                {
                    self.redeliver(record, &failure, &subscription, progress)
                        .await?;
                    redeliver_at
                        .insert(record, Instant::now() + redelivery_delay(&failure, wall()));
                }
            }

            if repair.is_none() {
                repair = (self.next_repair)().map(Repair::new);
            }

            let batch = match &mut repair {
                Some(repair) => {
                    let item = repair.next_item(&mut subscription).await?;
                    self.messages(item.as_slice())
                }
                None => self.next_batch(&mut subscription).await?,
            };
            self.send(batch, &subscription, progress).await?;
            repair.take_if(|repair| repair.is_complete());

            progress.send_modify(|progress| {
                progress.position = subscription.position();

                // A failure can be inherited from a node that has since had its event delivered by another.
                if repair.is_none() && progress.position >= subscription.opened_at() {
                    progress.report.failing = None;
                }
            });
            subscription.confirm_all(progress.borrow().report.dead_letters.keys().copied());

            for record in progress.borrow().report.dead_letters.keys() {
                redeliver_at
                    .entry(*record)
                    .or_insert(Instant::now() + REDELIVERY_INTERVAL_MIN);
            }
        }
    }

    /// Waits for the next messages. An idle subscription yields none every few seconds, so that dead letters are retried.
    async fn next_batch(
        &self,
        subscription: &mut Subscription,
    ) -> Result<Vec<Message>, SinkStopReason> {
        let mut items = vec![subscription.next().await?.ok_or(SinkStopReason::Closed)?];

        // Syslog opens one connection per batch, so add the events that are ready.
        while matches!(self.transport, Transport::Syslog(_))
            && items.len() < SYSLOG_BATCH_MAX
            && let Some(item) = subscription.try_next().await?
        {
            items.push(item);
        }

        Ok(self.messages(&items))
    }

    /// Makes one attempt to send an attention event. `disclosed` is the alert of which it has any content.
    pub(crate) async fn send_page(
        &mut self,
        page: &Envelope,
        disclosed: Option<(RecordId, Tlp)>,
    ) -> Result<(), String> {
        if !(self.is_permitted)() {
            return Err("the sink may no longer deliver".to_owned());
        }
        if let Some((alert, label)) = disclosed {
            (self.on_sent)(alert, label);
        }

        self.attempt(&[page]).await
    }

    /// Makes one attempt to send events that are not about a record. Only syslog takes more than the first.
    async fn attempt(&mut self, batch: &[&Envelope]) -> Result<(), String> {
        let Some(first) = batch.first() else {
            return Ok(());
        };

        let sent = async {
            match &mut self.transport {
                Transport::Webhook(webhook) => webhook.send(first).await,
                Transport::Syslog(endpoint) => syslog::send(endpoint, &self.node, batch).await,
                Transport::Nats(nats) => nats.send(first).await,
                Transport::Email(email) => email.send_page(first).await,
            }
        };
        let started = Instant::now();
        let result = timeout(SEND_TIMEOUT, sent).await;
        (self.on_attempt)(Attempt {
            started,
            is_success: matches!(result, Ok(Ok(()))),
        });

        match result {
            Ok(Ok(())) => Ok(()),
            Ok(Err(SendError::Unavailable(reason) | SendError::Rejected(reason))) => Err(reason),
            Ok(Err(SendError::Gone)) => Err("HTTP 410 Gone".to_owned()),
            Err(_) => Err(format!("no response within {} s", SEND_TIMEOUT.as_secs())),
        }
    }

    /// Sends the current state of a dead letter's record.
    async fn redeliver(
        &mut self,
        record: RecordId,
        failure: &Failure,
        subscription: &Subscription,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), SinkStopReason> {
        let message = match (
            subscription.redeliver(record).await?,
            withdrawal_of(failure),
        ) {
            (Some(event), _) => self.repeated_message(&event, failure),
            (None, _) if !subscription.is_removed(record) => None,
            // A newer node has recorded a withdrawal that this version does not know.
            (None, None) if failure.withdrawal.is_some() => None,
            (None, None) => {
                progress.send_modify(|progress| drop(progress.report.dead_letters.remove(&record)));
                None
            }
            // A cancelled record is not reported as erased: after a failover, this node may simply not have received it
            // yet.
            (None, Some(withdrawal)) if is_cancellation(withdrawal) => None,
            // The store has no event left for an erased record, so build one.
            (None, Some(withdrawal)) => {
                let is_contact = withdrawal.record_kind == RecordKind::Contact;
                let notice = subscription.erasure_notice(record, is_contact, failure.since);
                let mut message = self.message(&notice);
                if let (Some(message), Some(erasure)) = (&mut message, notice.delivered_type()) {
                    let is_exercise = withdrawal.is_exercise;
                    message.envelope.set_type(DeliveredType {
                        is_exercise,
                        ..erasure
                    });
                }

                message
            }
        };

        match message {
            Some(message) => self.send(vec![message], subscription, progress).await,
            None => Ok(()),
        }
    }

    /// Builds the message that redelivers the dead letter `failure`, from the latest event of its record.
    fn repeated_message(&self, event: &Arc<EncodedEvent>, failure: &Failure) -> Option<Message> {
        let mut message = self.message(event)?;

        // The latest event may be a response to the cancelled alert. The receiver must still get the cancellation,
        // under an ID that it does not discard as a duplicate.
        if let Some(cancellation) = withdrawal_of(failure)
            && follows_cancellation(&message, failure)
        {
            message.envelope.event["id"] = format!("{}.cancelled", message.attribute("id")).into();
            message.envelope.set_type(cancellation);
        }
        Some(message)
    }

    /// Returns the messages for the events among `items`, without those that people need not read.
    fn messages(&self, items: &[Item]) -> Vec<Message> {
        let mut messages = Vec::new();
        for item in items {
            if let Item::Event(event) = item
                && let Some(message) = self.message(event)
                && (!self.is_for_people || is_news(&message))
            {
                messages.push(message);
            }
        }

        messages
    }

    fn message(&self, event: &Arc<EncodedEvent>) -> Option<Message> {
        // These limits leave room for the envelope within the size that Standard Webhooks recommends and the defaults
        // of rsyslog and NATS.
        let limits = match self.transport {
            // The text of an alert matters more than the recommended size.
            Transport::Webhook(_) => SizeLimits {
                with_indicators: 19_000,
                total: 250_000,
            },
            Transport::Syslog(_) => SizeLimits {
                with_indicators: 7_000,
                total: 7_000,
            },
            Transport::Nats(_) | Transport::Email(_) => SizeLimits {
                with_indicators: 1_000_000,
                total: 1_000_000,
            },
        };
        Message::from_event(event, self.whole, limits)
    }

    /// Sends a batch, retrying until the receiver accepts it or the record becomes a dead letter. Only syslog batches
    /// contain more than one message.
    #[tracing::instrument(name = "delivery", level = "debug", skip_all)]
    async fn send(
        &mut self,
        mut batch: Vec<Message>,
        subscription: &Subscription,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), SinkStopReason> {
        if batch.is_empty() {
            return Ok(());
        }

        let mut retries = 0;
        let mut rejections = 0;
        loop {
            // The record can be erased or relabelled during the backoff, so check before every attempt.
            batch.retain(|message| !subscription.is_withdrawn(&message.encoded));
            let Some(first) = batch.first() else { break };
            if !(self.is_permitted)() {
                return Err(SinkStopReason::Closed);
            }

            if retries == 0 {
                for message in &batch {
                    if let Some(tlp) = message.field("tlp").and_then(|tlp| tlp.parse().ok()) {
                        (self.on_sent)(message.record, tlp);
                    }
                }
            }

            let sent = async {
                match &mut self.transport {
                    Transport::Webhook(webhook) => webhook.send(first).await,
                    Transport::Syslog(endpoint) => syslog::send(endpoint, &self.node, &batch).await,
                    Transport::Nats(nats) => nats.send(first).await,
                    Transport::Email(email) => email.send(first).await,
                }
            };
            let started = Instant::now();
            progress.send_modify(|progress| progress.is_sending = true);
            let result = timeout(SEND_TIMEOUT, sent).await;
            progress.send_modify(|progress| progress.is_sending = false);

            // A receiver may reject only this node. But a record that it rejects from all must not keep moving the sink.
            let rejected_since = progress
                .borrow()
                .report
                .dead_letters
                .get(&first.record)
                .map(|it| it.since);
            let is_hopeless = matches!(result, Ok(Err(SendError::Rejected(_))))
                && rejected_since.is_some_and(|since| since.plus(REJECTION_DOUBT_MS) < wall());
            if !is_hopeless {
                (self.on_attempt)(Attempt {
                    started,
                    is_success: matches!(result, Ok(Ok(()))),
                });
            }

            let reason = match result {
                Ok(Ok(())) => break,
                Ok(Err(SendError::Gone)) => return Err(SinkStopReason::Gone),
                Ok(Err(SendError::Rejected(reason))) => {
                    rejections += 1;
                    reason
                }
                Ok(Err(SendError::Unavailable(reason))) => reason,
                Err(_) => format!("no response within {} s", SEND_TIMEOUT.as_secs()),
            };
            trace_attempt(&batch, "not delivered");

            let mut is_dead_letter = false;
            progress.send_modify(|Progress { report, .. }| {
                if report.record_failure(&reason) {
                    tracing::warn!(reason, "failed to deliver event to sink receiver");
                }
                is_dead_letter = report.give_up_on(first, rejections);
            });

            if is_dead_letter {
                return Ok(());
            }

            sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        }
        trace_attempt(&batch, "delivered");

        progress.send_modify(|progress| {
            progress.delivered += batch.len() as u64;
            progress.report.failing = None;
            progress.report.dead_letters.retain(|record, failure| {
                batch.iter().all(|message| {
                    message.record != *record || follows_cancellation(message, failure)
                })
            });
        });
        Ok(())
    }
}

/// Returns the time until a dead letter is retried: a tenth of its age, within bounds.
///
/// A receiver that is restarting rejects records just as one does that objects to their content. Only time tells them
/// apart.
fn redelivery_delay(failure: &Failure, now: WallMs) -> Duration {
    let age = Duration::from_millis(now.0.saturating_sub(failure.since.0));
    let delay_max = if failure.withdrawal.is_some() {
        WITHDRAWAL_INTERVAL_MAX
    } else {
        REDELIVERY_INTERVAL_MAX
    };
    (age / 10).clamp(REDELIVERY_INTERVAL_MIN, delay_max)
}

/// Returns whether a person should be notified. Bulk alerts are left out, because one import can create thousands.
fn is_news(message: &Message) -> bool {
    let event = &message.encoded;
    message.is_notable && !event.is_precaution() && event.class() != Some(Class::Bulk)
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

/// Returns whether `message` is some other event of an alert whose cancellation is the dead letter `failure`.
fn follows_cancellation(message: &Message, failure: &Failure) -> bool {
    withdrawal_of(failure).is_some_and(is_cancellation)
        && message.field("status") == Some("cancelled")
        && !message.is_withdrawal()
}

/// Returns the type of the rejected event, if the dead letter `failure` withdraws a record.
fn withdrawal_of(failure: &Failure) -> Option<DeliveredType> {
    DeliveredType::parse(failure.withdrawal.as_deref()?)
}

fn is_cancellation(delivered_type: DeliveredType) -> bool {
    delivered_type.change == Some(EventType::AlertCancelled)
}

#[cfg(test)]
mod tests;
