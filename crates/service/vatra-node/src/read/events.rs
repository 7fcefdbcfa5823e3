//! Event streams for subscribers and sinks.
//!
//! The hub applies the caller's clearance to each event, because it must turn a record that the subscriber can no longer
//! see into a `left` event.

use bytes::Bytes;
use vatra_protocol::{Position, RecordId};
use vatra_runtime::audit::{AuditClass, AuditEvent, LineScope, SUBJECTS_MAX, is_restricted};
use vatra_schema::enums::Tlp;
use vatra_sinks::{AuditFuture, Evidence};
use vatra_stream::{
    Backlog, Cursor, CursorError, EncodedEvent, Filter, Item, Receipts, Start, StreamError,
    SubscribeError, Subscription,
};

use super::catalog::Catalog;
use super::reader::RecordReader;

/// Optional behaviour of an event stream.
#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    /// Whether one owner's alerts about the same item are delivered only once.
    pub is_grouped: bool,
    /// Whether changes to the node's status are announced.
    pub wants_node_changes: bool,
    /// The reason why this node cannot deliver all events, which is announced first.
    pub incomplete: Option<String>,
    /// For a named subscription, the maximum number of unacknowledged events and where its progress is recorded.
    pub ack_window: Option<(usize, Receipts)>,
    /// Whether the subscriber may have followed another node since it last acknowledged an event here.
    pub may_have_failed_over: bool,
}

/// The events that one caller may see, in stream order.
pub struct EventStream {
    subscription: Subscription,
    reader: RecordReader,
    action: &'static str,
}

impl EventStream {
    /// See [`Subscription::limit_buffer`].
    pub fn limit_buffer(&mut self, bytes_max: usize) {
        self.subscription.limit_buffer(bytes_max);
    }

    /// See [`Subscription::is_behind`].
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.subscription.is_behind()
    }

    /// Waits for the next event, and returns it together with those that are already queued, each encoded by `frame`.
    ///
    /// The event that reaches `bytes_max` bytes is the last. Returns `None` at the end of the stream, which includes a
    /// failure to read the store.
    pub async fn next_frames(
        &mut self,
        bytes_max: usize,
        frame: impl Fn(&EncodedEvent) -> Bytes,
    ) -> Option<Vec<Bytes>> {
        let mut item = item_or_end(self.subscription.next().await)?;
        let mut frames = Vec::new();
        let mut records = Vec::new();
        let mut bytes = 0;

        loop {
            let event = item.encoded();
            if let Some(record) = event.visible_record()
                && let Some(summary) = event.summary()
            {
                records.push((record, summary.tlp));
            }

            let encoded = frame(event);
            bytes += encoded.len();
            frames.push(encoded);
            if bytes >= bytes_max {
                break;
            }

            match item_or_end(self.subscription.try_next().await) {
                Some(next) => item = next,
                None => break,
            }
        }

        // Each call is charged to the token's audit budget, which a backlog would exhaust with one call per event.
        self.reader.audit(self.action, records);
        Some(frames)
    }
}

/// Returns the item, or `None` if the stream has ended or failed. Logs the failure.
fn item_or_end(item: Result<Option<Item>, StreamError>) -> Option<Item> {
    item.unwrap_or_else(|error| {
        tracing::error!(%error, "closing event stream after store read failure");
        None
    })
}

impl RecordReader {
    /// Opens a stream of the events that match `filter`. Its reads are audited under `action`.
    ///
    /// # Errors
    /// Fails if the node has its maximum number of subscribers.
    pub fn subscribe(
        &self,
        action: &'static str,
        start: &Start,
        mut filter: Filter,
        options: StreamOptions,
    ) -> Result<EventStream, SubscribeError> {
        if self.caller.is_constituent() {
            filter = filter.for_constituent();
        }

        let mut subscription =
            self.catalog
                .hub
                .subscribe(start, filter, self.caller.clearance())?;

        if let Some(reason) = options.incomplete {
            subscription = subscription.incomplete(reason);
        }
        if let Some((pending_max, receipts)) = options.ack_window {
            subscription = subscription.with_ack_window(pending_max, receipts);
        }
        if options.may_have_failed_over {
            subscription = subscription.after_failover();
        }
        if options.is_grouped {
            subscription = subscription.once_per_item();
        }
        if options.wants_node_changes {
            subscription = subscription.with_node_changes();
        }

        Ok(EventStream {
            subscription,
            reader: self.clone(),
            action,
        })
    }

    /// Opens a subscription for a sink, whose host must call [`RecordReader::audit_disclosure`]. It does not count towards
    /// the limit on subscribers.
    pub(crate) fn subscribe_sink(&self, start: &Start, filter: Filter) -> Subscription {
        self.catalog
            .hub
            .subscribe_sink(start, filter, self.caller.clearance())
    }

    /// Audits that a sink is about to send `record`, if its `label` is restricted. That may be long after it was read.
    ///
    /// The result completes when the line is durable.
    pub(crate) fn audit_disclosure(&self, record: RecordId, label: Tlp) -> Option<AuditFuture> {
        if !is_restricted(label) {
            return None;
        }

        self.audit_delivery(&Evidence {
            action: "deliver",
            outcome: "attempted",
            details: Vec::new(),
            records: vec![record],
        });

        let audit = self.catalog.context.audit();
        let lines = audit.pending_lines(&self.caller.actor(), LineScope::All)?;
        Some(Box::pin(lines.flush()))
    }

    /// Audits a result of a sink.
    pub(crate) fn audit_delivery(&self, evidence: &Evidence) {
        let audit = self.catalog.context.audit();
        for subjects in audit_subjects(evidence) {
            let event = AuditEvent {
                actor: self.caller.actor(),
                action: evidence.action.to_owned(),
                outcome: evidence.outcome,
                subjects,
            };
            audit.record_request(event, AuditClass::Essential, None);
        }
    }
}

/// Returns the subjects of each line for `evidence`. A search finds single lines, so each one repeats the details.
fn audit_subjects(evidence: &Evidence) -> Vec<Vec<String>> {
    if evidence.records.is_empty() {
        return vec![evidence.details.clone()];
    }

    let mut lines = Vec::new();
    for records in evidence
        .records
        .chunks(SUBJECTS_MAX - evidence.details.len())
    {
        let mut subjects = evidence.details.clone();
        subjects.extend(records.iter().map(RecordId::to_string));
        lines.push(subjects);
    }
    lines
}

impl Catalog {
    /// Starts to watch the urgent events that wait for one consumer. It reveals only their positions and times.
    pub(crate) fn unchecked_backlog(&self) -> Backlog {
        self.hub.backlog()
    }

    /// Returns the cursor that covers the stream up to `position`.
    pub(crate) fn cursor(&self, position: Position) -> Cursor {
        self.hub.cursor(position)
    }

    /// Checks that a stream can resume from `cursor`.
    pub(crate) fn check_cursor(&self, cursor: &Cursor) -> Result<(), CursorError> {
        self.hub.check(cursor)
    }

    /// Returns whether this node has issued `cursor` in a history that it no longer has.
    pub(crate) fn has_discarded(&self, cursor: &Cursor) -> bool {
        self.hub.has_discarded(cursor)
    }
}
