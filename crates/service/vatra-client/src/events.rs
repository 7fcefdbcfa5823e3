//! Event streams that resume after a failure.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time::sleep;
use vatra_api_types::routes::{AcknowledgeStream, FollowStreamLines, Ready};
use vatra_api_types::{
    AcknowledgeBody, CursorText, Event, EventData, LastEventId, StreamParameters,
};

use crate::client::RETRY_DELAY;
use crate::{Client, Error, LineStream};

/// Minimum interval between searches for a better node.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// Number of consecutive acknowledgements that may fail without a warning, as they do in a failover.
const ROUTINE_LOST_ACKS_MAX: usize = 2;

/// An event stream that resumes after its last event, on any node of the site.
///
/// Events are delivered at least once, and in order for each record. The stream prefers a node that can store alerts
/// and, among those, one that reaches another member.
#[derive(Debug)]
pub struct Events {
    client: Client,
    /// Client for the node that sent the last event. No other node accepts its cursor in an acknowledgement.
    node: Client,
    query: StreamParameters,
    stream: Option<LineStream<Event>>,
    /// The condition of the node, if the last event was a checkpoint.
    condition: Condition,
    /// The time before which the other nodes are not probed again.
    next_probe: Instant,
    /// Whether the latest acknowledgement has failed. The node may then hold back further events.
    has_lost_ack: AtomicBool,
    /// Number of acknowledgements that have failed since the last successful one.
    lost_acks: AtomicUsize,
    /// The store whose node has accepted the latest acknowledgement, unless a reset has followed.
    acknowledged_store: Mutex<Option<String>>,
    /// The cursors of the unacknowledged events of the current connection. The node's window bounds their number.
    unacknowledged: Mutex<VecDeque<CursorText>>,
}

/// What a checkpoint says about its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Good,
    Isolated,
    NotReady,
}

impl Events {
    pub(crate) fn new(client: Client, query: StreamParameters) -> Events {
        Events {
            node: client.only(client.url()),
            client,
            query,
            stream: None,
            condition: Condition::Good,
            next_probe: Instant::now(),
            has_lost_ack: AtomicBool::new(false),
            lost_acks: AtomicUsize::new(0),
            acknowledged_store: Mutex::default(),
            unacknowledged: Mutex::default(),
        }
    }

    /// Waits for the next event other than a checkpoint, reconnecting indefinitely. This method is cancel safe.
    ///
    /// An event without a `subject` concerns the stream itself. For example, `vatra.reset` reports that events may have been
    /// missed.
    ///
    /// # Errors
    /// Fails if retrying would not help, for example because the token or a parameter is invalid.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            let event = self.next_or_checkpoint().await?;
            if !matches!(event.data, EventData::Checkpoint { .. }) {
                return Ok(event);
            }
        }
    }

    /// Like [`Events::next`], but also returns checkpoints.
    ///
    /// # Errors
    /// See [`Events::next`].
    pub async fn next_or_checkpoint(&mut self) -> Result<Event, Error> {
        let mut faults = 0;
        loop {
            match self.try_next().await {
                Err(error) if self.client.should_retry(&error, &mut faults) => {
                    sleep(RETRY_DELAY).await
                }
                result => return result,
            }
        }
    }

    /// Waits for the next event or checkpoint, without retrying. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the stream cannot be opened or has ended. The next call reconnects.
    pub async fn try_next(&mut self) -> Result<Event, Error> {
        self.leave_degraded_node().await;
        if self.has_lost_ack.swap(false, Ordering::Relaxed) {
            self.stream = None;
        }

        loop {
            let event = self.read().await?;
            let store = store_of(&event.cursor);
            let previous = self.acknowledged_store().take_if(|it| it != store);

            // This node may not have learned of the reset, and would resume from the position before it. The address cannot
            // show the change of node, because it may be that of a load balancer.
            if self.query.reset && previous.is_some() {
                self.stream = None;
                continue;
            }

            match event.data {
                EventData::Reset { .. } => *self.acknowledged_store() = None,
                EventData::Checkpoint {
                    caught_up: true, ..
                } => self.query.reset = false,
                _ => {}
            }
            return Ok(event);
        }
    }

    /// Reads an item from the stream, which it opens if necessary.
    async fn read(&mut self) -> Result<Event, Error> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                // A node that has accepted an acknowledgement continues the replay. Another reset would restart it.
                let mut query = self.query.clone();
                query.reset &= self.acknowledged_store().is_none();

                let stream = self.client.lines(FollowStreamLines { query }).await?;
                self.unacknowledged().clear();
                self.stream.insert(stream)
            }
        };
        let error = match stream.next().await {
            Ok(Some(event)) => {
                self.condition = match event.data {
                    EventData::Checkpoint { ready: false, .. } => Condition::NotReady,
                    EventData::Checkpoint { isolated: true, .. } => Condition::Isolated,
                    _ => Condition::Good,
                };

                self.query.last_event_id = Some(LastEventId(event.cursor.0.clone()));
                if self.node.url() != stream.url() {
                    self.node = self.client.only(stream.url());
                }

                if self.query.name.is_some() && event.subject.is_some() {
                    self.unacknowledged().push_back(event.cursor.clone());
                }
                return Ok(event);
            }
            Ok(None) => Error::Unreachable {
                url: stream.url().to_owned(),
                reason: "the stream was closed".to_owned(),
            },
            Err(error) => {
                self.client.fail_over(stream.url());
                error
            }
        };

        self.stream = None;
        Err(error)
    }

    /// Moves to another node if the last checkpoint has shown that this one may be missing alerts, and the other is in a
    /// better state. Returns whether it did.
    pub(crate) async fn leave_degraded_node(&mut self) -> bool {
        let mut has_moved = false;
        if self.condition != Condition::Good && self.next_probe <= Instant::now() {
            has_moved = self.find_better_node().await;
            self.next_probe = Instant::now() + PROBE_INTERVAL;
        }

        self.condition = Condition::Good;
        if has_moved {
            self.stream = None;
        }
        has_moved
    }

    /// Makes the stream ask each node for a reset until that accepts an acknowledgement. This ends when it has caught up.
    pub(crate) fn request_reset(&mut self) {
        self.query.reset = true;
    }

    /// Returns a client for the node that sent the last event.
    pub(crate) fn node(&self) -> &Client {
        &self.node
    }

    fn acknowledged_store(&self) -> MutexGuard<'_, Option<String>> {
        self.acknowledged_store
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn unacknowledged(&self) -> MutexGuard<'_, VecDeque<CursorText>> {
        self.unacknowledged
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the events that an acknowledgement of `event` covers. Returns whether the current connection has sent it.
    fn settle(&self, event: &Event) -> bool {
        let mut cursors = self.unacknowledged();
        let last = self.query.last_event_id.as_ref();
        if last.is_some_and(|last| last.0 == event.cursor.0) {
            cursors.clear();
            return true;
        }

        let Some(index) = cursors.iter().position(|it| *it == event.cursor) else {
            return false;
        };
        cursors.drain(..=index);
        true
    }

    async fn find_better_node(&self) -> bool {
        let current = self.node.url();
        if self
            .client
            .move_from(current, &Ready { connected: true })
            .await
        {
            return true;
        }

        // An isolated node still has the alerts of its own site.
        self.condition == Condition::NotReady
            && self
                .client
                .move_from(current, &Ready { connected: false })
                .await
    }

    /// Returns the last event as it was received, including its newline. It is empty after an error.
    #[must_use]
    pub fn last_line(&self) -> &[u8] {
        self.stream.as_ref().map_or(&[], LineStream::last_line)
    }

    /// Acknowledges `event` and all earlier events of a named subscription.
    ///
    /// Returns `false` if the site could not record the acknowledgement. The stream then resumes after the last
    /// acknowledged event.
    ///
    /// # Errors
    /// Fails if the stream has no name, or if the token or the subscription no longer exists.
    pub async fn acknowledge(&self, event: &Event) -> Result<bool, Error> {
        let Some(name) = self.query.name.clone() else {
            return Err(Error::Usage(
                "only a named subscription can be acknowledged".to_owned(),
            ));
        };

        let body = AcknowledgeBody {
            cursor: event.cursor.clone(),
        };
        let is_current = self.settle(event);
        let request = AcknowledgeStream { name, body };
        let result = if is_current {
            self.node.acknowledge(request).await
        } else {
            self.node.send(request).await.map(|_| ())
        };

        match result {
            Ok(()) => {
                self.lost_acks.store(0, Ordering::Relaxed);
                if is_current {
                    *self.acknowledged_store() = Some(store_of(&event.cursor).to_owned());
                }
                Ok(true)
            }
            // Status 409 means that the cursor is not from a current connection.
            Err(error) if error.is_transient() || error.status() == Some(409) => {
                // Reconnecting for an event of an earlier connection would invalidate the events that were read since, and
                // so on for ever. The node sends this one again anyway.
                self.has_lost_ack.fetch_or(is_current, Ordering::Relaxed);

                if is_current
                    && self.lost_acks.fetch_add(1, Ordering::Relaxed) >= ROUTINE_LOST_ACKS_MAX
                {
                    tracing::warn!(
                        %error,
                        "acknowledgements keep failing; they must reach the same node as the stream"
                    );
                }
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns the ID of the store that has issued `cursor`. Each node has its own.
fn store_of(cursor: &CursorText) -> &str {
    cursor.0.split('.').next().unwrap_or_default()
}
