//! Evidence of deliveries for the audit log, without the repetitions that retries would cause.
//!
//! The audit log cannot be erased, so evidence has no text of a record or a receiver, no name and no address.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use vatra_protocol::RecordId;

use crate::delivery::SinkHost;
use crate::message::Message;

/// Number of failed messages whose retries are recognised. At this limit, each of them is recorded once more.
const FAILED_MAX: usize = 16_384;

/// What a sink has done, in the terms of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// `deliver`, `openPage`, `escalatePage`, `closePage`, `testPage` or `sinkFailure`.
    pub action: &'static str,
    /// `done`, `partly`, `failed` or `rejected`. A failure of the sink has `started` or `ended`.
    pub outcome: &'static str,
    /// The kind of event or the addressee, and the receiver's status code, as far as they are known, in the form `name=value`.
    pub details: Vec<String>,
    /// The records that the message was about.
    pub records: Vec<RecordId>,
}

/// The results that were recorded for the messages that the receiver has not accepted. Clones share their state, so that a
/// node does not record them again whenever the sink returns to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedMessages(Arc<Mutex<BTreeMap<String, Vec<Verdict>>>>);

/// What has become of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accepted,
    /// Only some mailboxes have it.
    Partial,
    /// It will be retried.
    Failed,
    /// It is set aside.
    Rejected,
}

/// A message as the audit log describes it.
pub(crate) struct Subject {
    /// Identifies the message across its retries. It is not recorded.
    pub(crate) key: String,
    pub(crate) action: &'static str,
    pub(crate) details: Vec<String>,
    pub(crate) records: Vec<RecordId>,
}

/// The receiver's reply to the last attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reply {
    /// The HTTP or SMTP status code, if there was one.
    pub(crate) status: Option<u16>,
    /// Whether only some mailboxes have the message.
    pub(crate) is_partial: bool,
}

pub(crate) struct Recorder {
    host: Arc<dyn SinkHost>,
    failed: FailedMessages,
    is_failing: bool,
}

impl FailedMessages {
    /// Locks the results, and makes room for one more.
    fn with_room(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Verdict>>> {
        let mut failed = self.0.lock();
        if failed.len() >= FAILED_MAX {
            failed.clear();
        }
        failed
    }
}

impl Subject {
    pub(crate) fn of(message: &Message) -> Subject {
        // The exact type would reveal the state of a sealed record.
        let event = if message.change().is_none() || message.is_retraction() {
            "withdrawn"
        } else if message.key_for_machines().is_some() {
            "created"
        } else {
            "changed"
        };

        let label = message.field("tlp").unwrap_or_default();
        Subject {
            key: format!("{} {} {label}", message.change_id(), message.kind()),
            action: "deliver",
            details: vec![format!("event={event}")],
            records: vec![message.record],
        }
    }
}

impl Reply {
    pub(crate) fn verdict(self, is_success: bool) -> Verdict {
        if self.is_partial {
            Verdict::Partial
        } else if is_success {
            Verdict::Accepted
        } else {
            Verdict::Failed
        }
    }

    fn detail(self) -> Option<String> {
        self.status.map(|status| format!("status={status}"))
    }
}

impl Recorder {
    pub(crate) fn new(failed: FailedMessages, host: Arc<dyn SinkHost>) -> Recorder {
        Recorder {
            host,
            failed,
            is_failing: false,
        }
    }

    /// Returns whether an earlier attempt for `subject` was recorded or noted.
    pub(crate) fn is_retry(&self, subject: &Subject) -> bool {
        self.failed.0.lock().contains_key(&subject.key)
    }

    /// Makes later attempts for `subject` count as [retries](Self::is_retry), without recording this one.
    pub(crate) fn note_attempt(&self, subject: Subject) {
        self.failed.with_room().entry(subject.key).or_default();
    }

    /// Forgets the attempts for `subject`, which has been accepted.
    pub(crate) fn forget_attempts(&self, subject: &Subject) {
        self.failed.0.lock().remove(&subject.key);
    }

    /// Records `verdict`, unless an earlier attempt for the same message has had it.
    pub(crate) fn record(&mut self, mut subject: Subject, verdict: Verdict, reply: Reply) {
        let mut failed = self.failed.with_room();
        if verdict == Verdict::Accepted {
            failed.remove(&subject.key);
        } else {
            let recorded = failed.entry(subject.key).or_default();
            if recorded.contains(&verdict) {
                return;
            }
            recorded.push(verdict);
        }
        drop(failed);

        let outcome = match verdict {
            Verdict::Accepted => "done",
            Verdict::Partial => "partly",
            Verdict::Failed => "failed",
            Verdict::Rejected => "rejected",
        };
        subject.details.extend(reply.detail());
        self.host.on_evidence(&Evidence {
            action: subject.action,
            outcome,
            details: subject.details,
            records: subject.records,
        });
    }

    /// Continues a failure whose start an earlier run, possibly on another node, has recorded.
    pub(crate) fn inherit_failure(&mut self) {
        self.is_failing = true;
    }

    pub(crate) fn start_failure(&mut self, reply: Reply) {
        if !self.is_failing {
            self.is_failing = true;
            self.write_failure("started", reply);
        }
    }

    pub(crate) fn end_failure(&mut self) {
        if self.is_failing {
            self.is_failing = false;
            self.write_failure("ended", Reply::default());
        }
    }

    fn write_failure(&self, outcome: &'static str, reply: Reply) {
        self.host.on_evidence(&Evidence {
            action: "sinkFailure",
            outcome,
            details: Vec::from_iter(reply.detail()),
            records: Vec::new(),
        });
    }
}
