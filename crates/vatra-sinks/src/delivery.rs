//! Sending until it is taken: back-off, dead letters, redelivery.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use vatra_model::draft::DraftError;
use vatra_model::{Position, RecordId, WallMs};
use vatra_stream::{EncodedEvent, Item, StreamError, Subscription};

use crate::config::{SinkConfig, SinkKind};
use crate::connect::Endpoint;
use crate::email::Email;
use crate::message::{Message, SendError};
use crate::nats::Nats;
use crate::syslog;
use crate::webhook::Webhook;

/// Records that a sink sets aside. With so many it passes over no more, and waits until the receiver takes them.
pub const DEAD_LETTERS_MAX: usize = 25;
/// Refusals after which a record is set aside.
const REJECTIONS_MAX: u32 = 4;
/// Time between tries of dead letters.
const REDELIVERY_INTERVAL: Duration = Duration::from_secs(300);
/// Time for one try.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// The first pause after a failure; each next one is twice as long.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// The longest: an alert should not wait long for a receiver that is back.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Characters of a reason.
const REASON_CHARS_MAX: usize = 100;

/// Something that a receiver has not taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// When it failed first.
    pub since: WallMs,
    /// Why it failed last.
    pub reason: String,
}

/// What is wrong with a sink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Why it does not get on.
    pub failing: Option<Failure>,
    /// Records that the receiver refused. Any later event of one that it takes mends that, as each has the whole record.
    pub dead_letters: BTreeMap<RecordId, Failure>,
}

impl Report {
    /// Notes why the sink does not get on; whether it did until now.
    pub fn record_failure(&mut self, reason: &str) -> bool {
        // The receiver's words are kept by the site and shown in terminals.
        let reason = reason
            .chars()
            .filter(|c| matches!(c, ' '..='~') && !matches!(c, '"' | '\\'))
            .take(REASON_CHARS_MAX)
            .collect();
        let since = self.failing.as_ref().map_or_else(now, |failure| failure.since);
        self.failing.replace(Failure { since, reason }).is_none()
    }
}

/// How far a sink has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Everything up to here was delivered, did not match, or is a dead letter.
    pub position: Position,
    /// Messages that the receiver has taken.
    pub delivered: u64,
    /// What is wrong.
    pub report: Report,
}

/// Why a sink has stopped.
#[derive(Debug)]
pub enum SinkStopReason {
    /// The node stops.
    Closed,
    /// The receiver answered 410.
    Gone,
    /// The store cannot be read.
    Unreadable(StreamError),
}

impl From<StreamError> for SinkStopReason {
    fn from(error: StreamError) -> SinkStopReason {
        SinkStopReason::Unreadable(error)
    }
}

enum Transport {
    Webhook(Webhook),
    Syslog(Endpoint),
    Nats(Box<Nats>),
    Email(Box<Email>),
}

/// A receiver, and the way to it.
pub struct Sink {
    transport: Transport,
    whole: bool,
    node: String,
}

impl Sink {
    /// A sink at the node of this name. It connects when there is something to send.
    ///
    /// # Errors
    /// The setting that cannot be used.
    pub fn new(config: &SinkConfig, node: &str) -> Result<Sink, DraftError> {
        let endpoint = Endpoint::new(config)?;
        let transport = match config.kind {
            SinkKind::Webhook => Transport::Webhook(Webhook::new(config, endpoint)?),
            SinkKind::Syslog => Transport::Syslog(endpoint),
            SinkKind::Nats => Transport::Nats(Box::new(Nats::new(config, endpoint)?)),
            SinkKind::Email => Transport::Email(Box::new(Email::new(config, &endpoint.url)?)),
        };
        Ok(Sink { transport, whole: config.whole, node: node.to_owned() })
    }

    /// Delivers the dead letters of `progress`, then the subscription, and keeps `progress` up to date. May be dropped at any time.
    ///
    /// # Errors
    /// Why it has stopped.
    pub async fn deliver(
        mut self,
        subscription: Subscription,
        progress: &watch::Sender<Progress>,
    ) -> Result<Infallible, SinkStopReason> {
        let mut subscription = subscription.flash_first().without_lag_timeout();
        let mut redeliver_at = Instant::now();
        loop {
            if redeliver_at <= Instant::now() {
                let dead = Vec::from_iter(progress.borrow().report.dead_letters.keys().copied());
                for record in dead {
                    match subscription.redeliver(record).await? {
                        None if subscription.is_removed(record) => {
                            progress.send_modify(|progress| drop(progress.report.dead_letters.remove(&record)))
                        }
                        event => {
                            self.send(
                                event.and_then(|event| self.message(&event)).into_iter().collect(),
                                &subscription,
                                progress,
                            )
                            .await?
                        }
                    }
                }
                redeliver_at = Instant::now() + REDELIVERY_INTERVAL;
            }
            let mut items = vec![subscription.next().await?.ok_or(SinkStopReason::Closed)?];
            // A subscription holds a bounded number of events ready.
            while matches!(self.transport, Transport::Syslog(_))
                && let Some(item) = subscription.try_next()?
            {
                items.push(item);
            }
            let events =
                items.iter().filter_map(|item| if let Item::Event(event) = item { self.message(event) } else { None });
            let batch = Vec::from_iter(
                events.filter(|message| message.is_notable || !matches!(self.transport, Transport::Email(_))),
            );
            self.send(batch, &subscription, progress).await?;
            progress.send_modify(|progress| progress.position = subscription.position());
        }
    }

    fn message(&self, event: &Arc<EncodedEvent>) -> Option<Message> {
        // With the envelope: what Standard Webhooks advises, and what rsyslog and NATS take unless they are told otherwise.
        let bytes_max = match self.transport {
            _ if self.whole => usize::MAX,
            Transport::Webhook(_) => 19_000,
            Transport::Syslog(_) => 7_000,
            Transport::Nats(_) | Transport::Email(_) => 1_000_000,
        };
        Message::from_event(event, self.whole, bytes_max)
    }

    /// Returns when the receiver has the messages, or has refused one often enough. Only syslog gets more than one.
    async fn send(
        &mut self,
        mut batch: Vec<Message>,
        subscription: &Subscription,
        progress: &watch::Sender<Progress>,
    ) -> Result<(), SinkStopReason> {
        if batch.is_empty() {
            return Ok(());
        }
        let (mut backoff, mut rejections) = (BACKOFF_MIN, 0);
        loop {
            batch.retain(|message| !subscription.is_withdrawn(&message.encoded));
            let Some(first) = batch.first() else { break };
            let sent = async {
                match &mut self.transport {
                    Transport::Webhook(webhook) => webhook.send(first).await,
                    Transport::Syslog(endpoint) => syslog::send(endpoint, &self.node, &batch).await,
                    Transport::Nats(nats) => nats.send(first).await,
                    Transport::Email(email) => email.send(first).await,
                }
            };
            let reason = match timeout(SEND_TIMEOUT, sent).await {
                Ok(Ok(())) => break,
                Ok(Err(SendError::Gone)) => return Err(SinkStopReason::Gone),
                Ok(Err(SendError::Rejected(reason))) => {
                    rejections += 1;
                    reason
                }
                Ok(Err(SendError::Unavailable(reason))) => reason,
                Err(_) => format!("no response within {} s", SEND_TIMEOUT.as_secs()),
            };
            let mut is_dead_letter = false;
            progress.send_modify(|Progress { report, .. }| {
                if report.record_failure(&reason) {
                    tracing::warn!(reason, "failed to deliver event to sink receiver");
                }
                let dead = &mut report.dead_letters;
                is_dead_letter = if dead.contains_key(&first.record) {
                    rejections > 0
                } else {
                    rejections >= REJECTIONS_MAX && dead.len() < DEAD_LETTERS_MAX
                };
                if let Some(failure) = report.failing.take_if(|_| is_dead_letter) {
                    dead.entry(first.record).or_insert(failure);
                }
            });
            if is_dead_letter {
                return Ok(());
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        progress.send_modify(|progress| {
            progress.delivered += batch.len() as u64;
            progress.report.failing = None;
            progress.report.dead_letters.retain(|record, _| batch.iter().all(|message| message.record != *record));
        });
        Ok(())
    }
}

pub(crate) fn now() -> WallMs {
    WallMs(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}
