//! Event streams for subscribers and sinks.
//!
//! The hub applies the caller's clearance to each event, because it must turn a record that the subscriber can no longer
//! see into a `left` event. The quarantine is applied below the hub, in `event_provider.rs`.

use vatra_model::schema::enums::Tlp;
use vatra_model::{Position, RecordId};
use vatra_sinks::Sink;
use vatra_stream::{Filter, Item, Start, StreamError, SubscribeError, Subscription};

use super::catalog::Catalog;
use super::reader::RecordReader;
use crate::audit::{AuditEvent, is_restricted};

/// Optional behaviour of an event stream.
#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    /// Whether one owner's alerts about the same item are delivered only once.
    pub is_grouped: bool,
    /// Whether new flash alerts overtake a backlog.
    pub is_flash_first: bool,
    /// Whether changes to the node's status are announced.
    pub wants_node_changes: bool,
    /// The reason why this node cannot deliver all events, which is announced first.
    pub incomplete: Option<String>,
}

/// The events that one caller may see, in stream order.
pub struct EventStream {
    subscription: Subscription,
    reader: RecordReader,
    action: &'static str,
}

impl EventStream {
    /// Waits for the next item. Returns `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn next(&mut self) -> Result<Option<Item>, StreamError> {
        let item = self.subscription.next().await?;
        Ok(item.inspect(|item| self.audit(item)))
    }

    /// Returns the next item if one is queued.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn try_next(&mut self) -> Result<Option<Item>, StreamError> {
        let item = self.subscription.try_next()?;
        Ok(item.inspect(|item| self.audit(item)))
    }

    fn audit(&self, item: &Item) {
        let event = item.encoded();
        if let Some(record) = event.visible_record()
            && let Some(summary) = event.summary()
        {
            self.reader.audit(self.action, [(record, summary.tlp)]);
        }
    }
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
        filter: Filter,
        options: StreamOptions,
    ) -> Result<EventStream, SubscribeError> {
        let mut subscription =
            self.catalog
                .hub
                .subscribe(start, filter, self.caller.clearance())?;

        if let Some(reason) = options.incomplete {
            subscription = subscription.incomplete(reason);
        }
        if options.is_flash_first {
            subscription = subscription.flash_first();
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

    /// Opens a subscription for a sink that was passed through [`RecordReader::audit_deliveries`]. It does not count
    /// towards the limit on subscribers.
    pub(crate) fn subscribe_sink(&self, start: &Start, filter: Filter) -> Subscription {
        self.catalog
            .hub
            .subscribe_sink(start, filter, self.caller.clearance())
    }

    /// Makes `sink` audit each restricted record when it sends it, which may be long after the record was read.
    pub(crate) fn audit_deliveries(&self, sink: Sink) -> Sink {
        let context = self.catalog.context.clone();
        let actor = self.caller.actor();

        sink.on_sent(move |record: RecordId, label: Tlp| {
            if is_restricted(label) {
                context.audit().record(AuditEvent::done(
                    actor.clone(),
                    "deliver",
                    vec![record.to_string()],
                ));
            }
        })
    }
}

impl Catalog {
    /// Returns the position of the last event that a subscriber may have received.
    pub(crate) fn last_streamed_position(&self) -> Position {
        self.hub.last_position()
    }
}
