//! The protocols of sinks. A transport makes one attempt to send, and classifies the result. Its caller decides on retries.

mod connect;
mod email;
mod nats;
pub(crate) mod proxy;
mod reuse;
mod syslog;
mod webhook;

use std::time::Duration;

use tokio::time::{Instant, timeout};
use vatra_protocol::FieldError;

use self::connect::Endpoint;
use self::email::Email;
use self::nats::Nats;
use self::syslog::Syslog;
use self::webhook::Webhook;
use crate::config::{SinkConfig, SinkKind};
use crate::evidence::Reply;
use crate::message::{Envelope, Message, SizeLimits};
use crate::report::Report;

/// Timeout of one request, or of one step of a mail. It is the lowest that Standard Webhooks recommends, because another node takes over
/// only after a failed attempt.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Receives each mailbox as soon as it has accepted a mail. An error ends the attempt.
pub(crate) type OnServed<'a> = &'a (dyn Fn(&str) -> Result<(), SendError> + Sync);

/// A time in which the receiver has asked for no request.
#[derive(Clone, Copy)]
pub(crate) struct Pause {
    pub(crate) until: Instant,
    /// Whether the response before it has asked for none.
    pub(crate) is_first: bool,
}

impl Pause {
    pub(crate) fn is_over(self) -> bool {
        self.until <= Instant::now()
    }
}

/// The client for the protocol of one receiver.
pub(crate) enum Transport {
    Webhook(Box<Webhook>),
    Syslog(Box<Syslog>),
    Nats(Box<Nats>),
    Email(Box<Email>),
}

impl Transport {
    /// Validates `config` without connecting. `node` is the name of the sending node.
    pub(crate) fn new(config: &SinkConfig, node: &str) -> Result<Transport, FieldError> {
        let endpoint = Endpoint::new(config)?;
        Ok(match config.kind {
            SinkKind::Webhook => {
                Transport::Webhook(Box::new(Webhook::new(config, endpoint, node)?))
            }
            SinkKind::Syslog => Transport::Syslog(Box::new(Syslog::new(config, endpoint, node)?)),
            SinkKind::Nats => Transport::Nats(Box::new(Nats::new(config, endpoint)?)),
            SinkKind::Email => Transport::Email(Box::new(Email::new(config, endpoint)?)),
        })
    }

    /// Returns whether every attempt can send several messages, because the receiver cannot refuse single ones.
    pub(crate) fn sends_batches(&self) -> bool {
        matches!(self, Transport::Syslog(_))
    }

    /// Returns whether an attempt can send several messages, although a failure then does not tell which one is to blame.
    pub(crate) fn tries_batches(&self) -> bool {
        matches!(self, Transport::Webhook(webhook) if webhook.takes_batches())
    }

    /// Returns whether the receiver keeps an incident open for each `data.notification` of a page, until that is closed.
    ///
    /// Any other receiver would take such a closing for the end of the page.
    pub(crate) fn keeps_incidents(&self) -> bool {
        matches!(self, Transport::Webhook(webhook) if webhook.keeps_incidents())
    }

    /// Returns limits that leave room for the envelope within the size that Standard Webhooks recommends, and within the
    /// defaults of rsyslog and NATS.
    pub(crate) fn size_limits(&self) -> SizeLimits {
        match self {
            // The text of an alert matters more than the recommended size.
            Transport::Webhook(_) => SizeLimits {
                with_indicators: 19_000,
                total: 250_000,
            },
            Transport::Syslog(_) => SizeLimits {
                with_indicators: syslog::BYTES_MAX,
                total: syslog::BYTES_MAX,
            },
            Transport::Nats(_) | Transport::Email(_) => SizeLimits {
                with_indicators: 1_000_000,
                total: 1_000_000,
            },
        }
    }

    /// Returns the recipients of an e-mail sink, or `None` for any other.
    pub(crate) fn mailboxes(&self) -> Option<Vec<String>> {
        match self {
            Transport::Email(email) => Some(email.mailboxes()),
            _ => None,
        }
    }

    /// Sends `batch`, which has one message unless the transport [sends](Self::sends_batches) or
    /// [tries](Self::tries_batches) batches.
    pub(crate) async fn send(
        &mut self,
        batch: &mut [Message],
        on_served: OnServed<'_>,
    ) -> Result<(), SendError> {
        match self {
            Transport::Webhook(webhook) => webhook.send(batch).await,
            Transport::Syslog(syslog) => syslog.send(batch).await,
            Transport::Nats(nats) => in_time(nats.send(&batch[0])).await,
            Transport::Email(email) => email.send(&mut batch[0], on_served).await,
        }
    }

    /// Like [`Transport::send`], for pages and lines of the audit log.
    pub(crate) async fn send_envelopes(&mut self, batch: &[&Envelope]) -> Result<(), SendError> {
        match self {
            Transport::Webhook(webhook) => webhook.send(batch).await,
            Transport::Syslog(syslog) => syslog.send(batch).await,
            Transport::Nats(nats) => in_time(nats.send(batch[0])).await,
            Transport::Email(email) => email.send_page(batch[0]).await,
        }
    }

    /// Returns the receiver's reply to the last attempt.
    pub(crate) fn reply(&self) -> Reply {
        match self {
            Transport::Webhook(webhook) => webhook.reply,
            Transport::Email(email) => email.reply,
            Transport::Syslog(_) | Transport::Nats(_) => Reply::default(),
        }
    }

    /// Returns the pause that the receiver has asked for, until it is over. The caller must observe it.
    pub(crate) fn pause(&self) -> Option<Pause> {
        match self {
            Transport::Webhook(webhook) => webhook.pause.filter(|it| !it.is_over()),
            _ => None,
        }
    }

    /// Updates [`Report::dropped`] after an attempt.
    pub(crate) fn report_dropped_mail(&self, report: &mut Report) {
        match self {
            Transport::Email(email) => email.report_dropped(report),
            // The report may come from an e-mail sink that this one has replaced.
            _ => report.dropped = None,
        }
    }
}

/// The reason why a message was not delivered.
pub(crate) enum SendError {
    /// The receiver has not looked at the message, because it cannot be reached or refuses this client.
    Unavailable(String),
    /// The receiver works, but asks for the message to be sent later.
    Throttled(String),
    /// The receiver has failed or timed out. The answer does not tell whether it would accept another message.
    Failed(String),
    /// The receiver rejected this message, but may accept others.
    Rejected(String),
    /// The receiver has asked for delivery to stop permanently.
    Gone,
    /// The record was removed or restricted between two copies of a mail.
    Withdrawn,
}

impl SendError {
    pub(crate) fn reason(&self) -> &str {
        match self {
            SendError::Unavailable(reason)
            | SendError::Throttled(reason)
            | SendError::Failed(reason)
            | SendError::Rejected(reason) => reason,
            SendError::Gone => "HTTP 410 Gone",
            SendError::Withdrawn => "the record was withdrawn",
        }
    }
}

impl<E: std::error::Error> From<E> for SendError {
    fn from(error: E) -> SendError {
        SendError::Unavailable(error.to_string())
    }
}

/// Fails `request` after [`SEND_TIMEOUT`], as if the receiver could not be reached.
async fn in_time<T>(request: impl Future<Output = Result<T, SendError>>) -> Result<T, SendError> {
    let result = timeout(SEND_TIMEOUT, request).await;
    result.unwrap_or_else(|_| Err(SendError::Unavailable(timeout_reason())))
}

fn timeout_reason() -> String {
    format!("no response within {} s", SEND_TIMEOUT.as_secs())
}
