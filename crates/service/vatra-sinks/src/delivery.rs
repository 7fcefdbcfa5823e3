//! A sink, and what its caller can observe and control.

mod audit;
mod letters;
mod policy;
mod repair;
mod run;

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;
use vatra_protocol::{FieldError, Position, RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_stream::{EncodedEvent, StreamError, Subscription};

use self::run::Run;
use crate::config::SinkConfig;
use crate::evidence::{Evidence, FailedMessages, Recorder, Reply, Subject};
use crate::keys::MessageKeys;
use crate::message::{Envelope, Message};
use crate::people;
use crate::report::Report;
use crate::transport::Transport;

/// Maximum number of dead letters per sink. Further rejected records are [parked](Report::parked).
pub const DEAD_LETTERS_MAX: usize = 25;

/// Delivery progress of a sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Stream position up to which every event has been delivered, filtered out or set aside.
    pub position: Position,
    /// Number of messages that the receiver has accepted.
    pub delivered: u64,
    /// Number of results that a successor would have to obtain again: acceptances, and messages that were set aside.
    pub result_count: u64,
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

/// A configured receiver and the client for its protocol.
pub struct Sink {
    transport: Transport,
    whole: bool,
    /// Whether people read the messages, so that minor edits and imports are left out.
    is_for_people: bool,
    node: String,
    accepted: MessageKeys,
    set_aside: MessageKeys,
    pub(crate) recorder: Recorder,
    on_sent: Box<dyn Fn(RecordId, Tlp) + Send + Sync>,
    on_attempt: Box<dyn Fn(Attempt) + Send + Sync>,
    is_permitted: Box<dyn Fn() -> bool + Send + Sync>,
    next_repair: Box<dyn FnMut() -> Option<Subscription> + Send + Sync>,
    last_release: Box<dyn Fn() -> Option<WallMs> + Send + Sync>,
}

impl Sink {
    /// Creates a sink. `node` is the name of the sending node. No connection is made until there is an event to send.
    ///
    /// # Errors
    /// Fails if a setting is invalid. The error names the field.
    pub fn new(config: &SinkConfig, node: &str) -> Result<Sink, FieldError> {
        Ok(Sink {
            transport: Transport::new(config, node)?,
            whole: config.whole,
            is_for_people: people::read_sink(config),
            node: node.to_owned(),
            accepted: MessageKeys::default(),
            set_aside: MessageKeys::default(),
            recorder: Recorder::new(FailedMessages::default(), drop),
            on_sent: Box::new(|_, _| ()),
            on_attempt: Box::new(|_| ()),
            is_permitted: Box::new(|| true),
            next_repair: Box::new(|| None),
            last_release: Box::new(|| None),
        })
    }

    /// Returns whether people read the messages of this sink.
    #[must_use]
    pub fn is_for_people(&self) -> bool {
        self.is_for_people
    }

    /// Makes the sink skip the messages in `accepted`, and park those in `set_aside` without a request. It adds its own
    /// to both.
    #[must_use]
    pub fn with_keys(self, accepted: MessageKeys, set_aside: MessageKeys) -> Sink {
        Sink {
            accepted,
            set_aside,
            ..self
        }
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

    /// Sets a function to call with the result of each page, each urgent event and each record that is set aside, and at
    /// the start and end of a failure. A retry with the same result does not call it, nor does a line of the audit log.
    #[must_use]
    pub fn on_evidence(
        self,
        failed: FailedMessages,
        write: impl Fn(Evidence) + Send + Sync + 'static,
    ) -> Sink {
        Sink {
            recorder: Recorder::new(failed, write),
            ..self
        }
    }

    /// Sets a function to call after each attempt, except for failures that another node would have too.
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
    /// the events that this subscription had when it was opened. Machines get no creations, and people get only the
    /// records that were restored.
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

    /// Sets a function that returns the time at which the site last released a quarantine. To people, a message about an
    /// older change is then no repetition of one that was sent before that time.
    #[must_use]
    pub fn with_releases(
        self,
        last_release: impl Fn() -> Option<WallMs> + Send + Sync + 'static,
    ) -> Sink {
        Sink {
            last_release: Box::new(last_release),
            ..self
        }
    }

    /// Delivers the dead letters in `progress` and the events of `subscription`, and keeps `progress` up to date.
    ///
    /// The future may be dropped at any time. An event that was in flight is sent again when delivery resumes from
    /// the subscription's [receipts](Subscription::with_receipts).
    ///
    /// # Errors
    /// Returns only when the sink stops, with the reason.
    pub async fn deliver(
        self,
        subscription: Subscription,
        progress: &watch::Sender<Progress>,
    ) -> Result<Infallible, SinkStopReason> {
        Run::new(self, subscription, progress).deliver().await
    }

    /// Makes one attempt to send an attention event. `disclosed` is the alert of which it has any content.
    pub(crate) async fn send_page(
        &mut self,
        page: &Envelope,
        subject: Subject,
        disclosed: Option<(RecordId, Tlp)>,
    ) -> Result<(), String> {
        if !(self.is_permitted)() {
            return Err("the sink may no longer deliver".to_owned());
        }
        if let Some((alert, label)) = disclosed
            && !self.recorder.is_retry(&subject)
        {
            (self.on_sent)(alert, label);
        }

        let result = self.attempt(&[page]).await;
        let reply = self.reply();
        self.recorder
            .record(subject, reply.verdict(result.is_ok()), reply);
        result
    }

    pub(crate) fn reply(&self) -> Reply {
        self.transport.reply()
    }

    /// Makes one attempt to send events that are not about a record. Only syslog takes more than the first.
    async fn attempt(&mut self, batch: &[&Envelope]) -> Result<(), String> {
        if batch.is_empty() {
            return Ok(());
        }

        let started = Instant::now();
        let result = self.transport.send_envelopes(batch).await;

        // A sibling would meet the same full mailbox, and page the others again.
        (self.on_attempt)(Attempt {
            started,
            is_success: result.is_ok() || self.reply().is_partial,
        });

        result.map_err(|error| error.reason().to_owned())
    }

    /// Updates [`Report::dropped`] after an attempt.
    pub(crate) fn report_dropped_mail(&self, report: &mut Report) {
        self.transport.report_dropped_mail(report);
    }

    fn message(&self, event: &Arc<EncodedEvent>) -> Option<Message> {
        let mut message = Message::from_event(event, self.whole, self.transport.size_limits())?;
        message.released_at = (self.last_release)().filter(|at| message.made_at() < Some(*at));
        Some(message)
    }
}

#[cfg(test)]
mod tests;
