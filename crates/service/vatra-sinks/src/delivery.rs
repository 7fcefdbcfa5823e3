//! A sink, and what its caller can observe and control.

mod audit;
mod letters;
mod policy;
mod repair;
mod run;

use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;
use vatra_protocol::{FieldError, Position, RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;
use vatra_stream::{EncodedEvent, StreamError, Subscription};

pub use self::audit::AuditSink;
use self::run::Run;
use crate::config::SinkConfig;
use crate::evidence::{Evidence, FailedMessages, Recorder, Reply, Subject};
use crate::keys::MessageKeys;
use crate::message::{Envelope, Message};
use crate::people::{self, AlertVersion};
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

/// The result of [`SinkHost::alert_versions`] or [`SinkHost::alert_summaries`].
pub type HistoryFuture<'a, T> = Pin<Box<dyn Future<Output = Option<Vec<T>>> + Send + 'a>>;

/// The result of [`SinkHost::on_sent`].
pub type AuditFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a sink needs from the node that runs it. No method has a default, so that none can be forgotten, and none may block.
pub trait SinkHost: Send + Sync {
    /// Returns whether the sink may make its next attempt. If not, it stops with [`SinkStopReason::Closed`].
    fn is_permitted(&self) -> bool;

    /// Receives each record and its label before the first attempt to send an event about it. A receiver may have read an
    /// event even if it rejects it or does not respond.
    ///
    /// The sink awaits the result before the attempt, so that the host can make its record of the disclosure durable.
    fn on_sent(&self, record: RecordId, label: Tlp) -> Option<AuditFuture>;

    /// Receives the result of each page, each urgent event and each record that is set aside, and the start and end of a
    /// failure. A retry with the same result is not reported again.
    fn on_evidence(&self, evidence: &Evidence);

    /// Receives the outcome of each attempt, except for failures that another node would have too.
    fn on_attempt(&self, attempt: Attempt);

    /// Returns a replay if the receiver's copy needs a *repair*. [`Sink::deliver`] asks at least every few seconds while no
    /// repair is in progress.
    ///
    /// Whenever no new event waits, the sink then sends one of the events that the replay had when it was opened. Machines
    /// get no creations, and people get only the records that were restored.
    fn next_repair(&self) -> Option<Subscription>;

    /// Returns the time at which the site last released a quarantine. To people, a message about an older change is no
    /// repetition of one that was sent before that time.
    fn last_release(&self) -> Option<WallMs>;

    /// Reads the versions of `alert` that are in effect, in the order of this node's stream. There are none if the sink may
    /// not see the alert. Yields `None` if they cannot be read.
    fn alert_versions(&self, alert: RecordId) -> HistoryFuture<'_, AlertVersion>;

    /// Returns the summaries that `alert` is known to have had within the sink's clearance, even if it has been removed.
    /// Yields `None` if they cannot be read.
    fn alert_summaries(&self, alert: RecordId) -> HistoryFuture<'_, Summary>;

    /// Returns whether the sink has [`Filter::default_for_mail`](vatra_stream::Filter::default_for_mail), and therefore
    /// follows [a wider stream](crate::stream_filter).
    fn has_default_mail_filter(&self) -> bool;
}

/// What has become of the earlier messages of a sink. Clones share their state, so it can outlast a [`Sink`].
#[derive(Clone, Debug, Default)]
pub struct MessageHistory {
    /// The messages that the receiver has accepted, which a sink skips.
    pub accepted: MessageKeys,
    /// The messages that were set aside, which a sink parks without a request.
    pub set_aside: MessageKeys,
    failed: FailedMessages,
}

/// A configured receiver and the client for its protocol.
pub struct Sink {
    transport: Transport,
    whole: bool,
    /// Whether people read the messages, so that minor edits and the items of feeds are left out.
    is_for_people: bool,
    accepted: MessageKeys,
    set_aside: MessageKeys,
    pub(crate) recorder: Recorder,
    host: Arc<dyn SinkHost>,
}

impl Sink {
    /// Creates a sink that continues `history`. `node` is the name of the sending node. No connection is made until there
    /// is an event to send.
    ///
    /// # Errors
    /// Fails like [`Sink::validate`].
    pub fn new(
        config: &SinkConfig,
        node: &str,
        history: &MessageHistory,
        host: Arc<dyn SinkHost>,
    ) -> Result<Sink, FieldError> {
        Ok(Sink {
            transport: Transport::new(config, node)?,
            whole: config.whole,
            is_for_people: people::is_for_people(config),
            accepted: history.accepted.clone(),
            set_aside: history.set_aside.clone(),
            recorder: Recorder::new(history.failed.clone(), host.clone()),
            host,
        })
    }

    /// Checks that this host can create a sink of any kind with `config`, without connecting.
    ///
    /// # Errors
    /// Fails if a setting is invalid. The error names the field.
    pub fn validate(config: &SinkConfig) -> Result<(), FieldError> {
        Transport::new(config, "").map(drop)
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
    ) -> Result<!, SinkStopReason> {
        Run::new(self, subscription, progress).deliver().await
    }

    /// Makes one attempt to send an attention event. `disclosed` is the alert of which it has any content.
    pub(crate) async fn send_page(
        &mut self,
        page: &Envelope,
        subject: Subject,
        disclosed: Option<(RecordId, Tlp)>,
    ) -> Result<(), String> {
        if !self.host.is_permitted() {
            return Err("the sink may no longer deliver".to_owned());
        }
        if let Some((alert, label)) = disclosed
            && !self.recorder.is_retry(&subject)
            && let Some(audit) = self.host.on_sent(alert, label)
        {
            audit.await;
        }

        let started = Instant::now();
        let result = self.transport.send_envelopes(&[page]).await;
        let reply = self.reply();
        let verdict = reply.verdict(result.is_ok());
        tracing::debug!(
            action = subject.action,
            ?verdict,
            status = reply.status,
            "sent page"
        );

        // A sibling would meet the same full mailbox, and page the others again.
        self.host.on_attempt(Attempt {
            started,
            is_success: result.is_ok() || reply.is_partial,
        });

        self.recorder.record(subject, verdict, reply);
        result.map_err(|error| error.reason().to_owned())
    }

    /// Returns whether the receiver has asked for no request at this time.
    pub(crate) fn is_paused(&self) -> bool {
        self.transport.pause().is_some()
    }

    /// See [`Transport::keeps_incidents`].
    pub(crate) fn keeps_incidents(&self) -> bool {
        self.transport.keeps_incidents()
    }

    pub(crate) fn reply(&self) -> Reply {
        self.transport.reply()
    }

    /// Updates [`Report::dropped`] after an attempt.
    pub(crate) fn report_dropped_mail(&self, report: &mut Report) {
        self.transport.report_dropped_mail(report);
    }

    fn message(&self, event: &Arc<EncodedEvent>) -> Option<Message> {
        let mut message = Message::from_event(event, self.whole, self.transport.size_limits())?;
        let last_release = self.host.last_release();
        message.released_at = last_release.filter(|at| message.made_at() < Some(*at));
        Some(message)
    }
}

#[cfg(test)]
mod tests;
