//! Event stream handlers, which serve a subscription as server-sent events or NDJSON.

use std::sync::Arc;

use axum::body::Body;
use axum::http::HeaderName;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use vatra_api_types::limits::STREAM_CHUNK_BYTES;
use vatra_api_types::routes::{FollowStream, FollowStreamLines};
use vatra_api_types::{Event, Lines, NDJSON, Problem, Raw, StreamParameters, StreamStart};
use vatra_node::read::{EventStream, StreamOptions};
use vatra_stream::{BUFFER_BYTES_MAX, EncodedEvent, Start};

use crate::context::Call;
use crate::middleware::connections::Connection;
use crate::middleware::pool::{Holder, Pool, Reservation};
use crate::middleware::stream_memory::{QueuedChunk, StreamMemory};
use crate::response::{Handled, Reply, cursor_problem, filter_problem, subscribe_problem};
use crate::routes::pages::parse_filters;

/// Wire format of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// Server-sent events (WHATWG HTML, section 9.2).
    Sse,
    /// Newline-delimited JSON (NDJSON).
    Ndjson,
}

/// SSE is always UTF-8, but some libraries decode a `text/*` response without a charset as ISO 8859-1.
const SSE_MEDIA_TYPE: &str = "text/event-stream; charset=utf-8";

/// Sets the browser's reconnection delay to one second. It is sent as part of the first event, because some libraries
/// turn a block with only this field into an empty event.
const SSE_RETRY: &[u8] = b"retry: 1000\n";

/// Default and maximum of the parameter `max_ack_pending`.
const ACK_PENDING_DEFAULT: u64 = 100;
const ACK_PENDING_MAX: usize = 100_000;

pub(crate) async fn server_sent_events(
    call: Call,
    FollowStream { query }: FollowStream,
) -> Handled<Raw> {
    follow(call, query, Framing::Sse).await
}

pub(crate) async fn lines(
    call: Call,
    FollowStreamLines { query }: FollowStreamLines,
) -> Handled<Lines<Event>> {
    follow(call, query, Framing::Ndjson).await
}

async fn follow<T>(call: Call, query: StreamParameters, framing: Framing) -> Handled<T> {
    let mut start = start(&query)?;
    let pending_max = ack_pending_max(&query)?;
    let mut filter = parse_filters(&query.filters)?;
    if query.status_changes {
        call.caller.check_insider("the parameter status_changes")?;
    }

    if query.reset {
        if query.name.is_none() {
            let problem = Problem::parameter("reset", "reset requires a named subscription");
            return Err(problem.with_remedy("add the parameter name, or use from=start"));
        }

        // A request that is refused must not discard the position.
        call.reader().check_filter(&filter)?;
    }

    let mut options = StreamOptions {
        is_grouped: query.grouped,
        wants_node_changes: query.status_changes,
        ..StreamOptions::default()
    };

    let mut changed = std::future::pending().boxed();
    if let Some(name) = query.name {
        let conditions = query.filters.0.iter();
        let conditions = Vec::from_iter(conditions.map(|(name, value)| format!("{name}={value}")));
        let (subscriptions, name) = (call.node().subscriptions(), name.checked()?);
        let opened = if query.reset {
            subscriptions
                .open_with_reset(&call.caller, name, &conditions)
                .await?
        } else {
            subscriptions
                .open(&call.caller, name, start, &conditions)
                .await?
        };

        start = opened.start;
        filter = filter.with(&opened.filter).map_err(filter_problem)?;
        changed = opened.changed;
        options.incomplete = opened.incomplete;
        options.ack_window = Some((pending_max, opened.receipts));
        options.may_have_failed_over = opened.has_siblings;
    }

    call.reader().check_filter(&filter)?;

    let (action, media_type) = match framing {
        Framing::Sse => ("followStream", SSE_MEDIA_TYPE),
        Framing::Ndjson => ("followStreamLines", NDJSON),
    };
    let events = call
        .reader()
        .subscribe(action, &start, filter, options)
        .map_err(subscribe_problem)?;

    let holder = Holder::reader(&call.caller);
    let memory = call.api.shared.pools.memory.clone();
    let connection = call.request.extensions().get::<Connection>();
    let unsent = connection.map(|connection| connection.carry_stream(holder.clone(), &memory));

    let writer = EventWriter {
        events,
        framing,
        holder,
        memory,
        unsent,
        read_ahead: None,
        needs_retry_field: framing == Framing::Sse,
    };
    let chunks = stream::unfold(writer, async |mut writer| {
        let chunk = writer.next_chunk().await?;
        Some((Ok::<_, !>(chunk), writer))
    });
    let chunks = chunks
        .take_until(changed)
        .take_until(call.caller.clone().revoked());

    // Disable response buffering in reverse proxies that support this header.
    let reply = Reply::encoded(media_type, Body::from_stream(chunks));
    Ok(reply.with_header(HeaderName::from_static("x-accel-buffering"), "no"))
}

/// Determines where the stream starts.
///
/// `Last-Event-ID` overrides the query parameters, because a reconnecting browser repeats its original URL.
fn start(query: &StreamParameters) -> Result<Start, Problem> {
    match (&query.last_event_id, &query.cursor, query.from) {
        (_, Some(_), Some(_)) => Err(Problem::parameter(
            "from",
            "from and cursor are mutually exclusive",
        )),
        (Some(last), _, _) => Ok(last
            .0
            .parse()
            .map_or_else(Start::InvalidCursor, Start::After)),
        (None, Some(cursor), None) => cursor.0.parse().map(Start::After).map_err(cursor_problem),
        (None, None, Some(StreamStart::Beginning)) => Ok(Start::Beginning),
        (None, None, Some(StreamStart::Now) | None) => Ok(Start::Now),
    }
}

fn ack_pending_max(query: &StreamParameters) -> Result<usize, Problem> {
    match usize::try_from(query.max_ack_pending.unwrap_or(ACK_PENDING_DEFAULT)) {
        Ok(count @ 1..=ACK_PENDING_MAX) => Ok(count),
        _ => Err(Problem::parameter(
            "max_ack_pending",
            format!("must be 1 to {ACK_PENDING_MAX}"),
        )),
    }
}

/// Encodes a subscription's events as chunks of a response body.
struct EventWriter {
    events: EventStream,
    framing: Framing,
    holder: Holder,
    memory: Arc<Pool>,
    /// The account for data that the connection has yet to write. `None` if the request did not arrive through the server.
    unsent: Option<Arc<StreamMemory>>,
    /// The memory for the subscription's buffer. Without it, that holds only one chunk.
    read_ahead: Option<Reservation>,
    needs_retry_field: bool,
}

impl EventWriter {
    /// Waits for the next event and returns it, coalesced with any events that are already queued. Returns `None` at
    /// the end of the stream.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let frame = match self.framing {
            Framing::Sse => EncodedEvent::sse,
            Framing::Ndjson => EncodedEvent::line,
        };

        // A stream that reads ahead is limited by its writes, and two chunks halve their number.
        let chunks_max = if self.read_ahead.is_some() { 2 } else { 1 };
        let chunk_bytes = match &self.unsent {
            Some(unsent) => unsent.wait_for_room(chunks_max).await,
            None => STREAM_CHUNK_BYTES,
        };
        self.reserve_read_ahead(chunk_bytes);
        let mut frames = self.events.next_frames(chunk_bytes, frame).await?;

        if self.needs_retry_field {
            self.needs_retry_field = false;
            frames.insert(0, Bytes::from_static(SSE_RETRY));
        }

        // A single frame is shared between all subscribers, so do not copy it.
        let chunk = match &frames[..] {
            [frame] => frame.clone(),
            _ => frames.concat().into(),
        };

        // The last event of a chunk exceeds the limit, so ordinary chunks have up to twice that size.
        let is_large = chunk.len() > 2 * STREAM_CHUNK_BYTES;
        let chunk = if is_large { self.charge(chunk)? } else { chunk };

        if let Some(unsent) = &self.unsent {
            let has_uncharged_buffer = self.read_ahead.is_none() && self.events.is_behind();
            unsent.queue(QueuedChunk {
                bytes: chunk.len(),
                is_charged: is_large,
                buffer_bytes: if has_uncharged_buffer { chunk_bytes } else { 0 },
            });
        }
        Some(chunk)
    }

    /// Lets a stream that is behind read ahead, as far as its token has memory to spare.
    fn reserve_read_ahead(&mut self, chunk_bytes: usize) {
        if !self.events.is_behind() {
            self.read_ahead = None;
        } else if self.read_ahead.is_none() {
            self.read_ahead = self
                .memory
                .acquire_spare(self.holder.clone(), BUFFER_BYTES_MAX);
        }

        let bytes_max = match self.read_ahead {
            Some(_) => BUFFER_BYTES_MAX,
            None => chunk_bytes,
        };
        self.events.limit_buffer(bytes_max);
    }

    /// Charges a chunk with a large event to the token until it has been sent. Returns `None` if the token has no memory
    /// left. The client then resumes from its cursor.
    fn charge(&self, chunk: Bytes) -> Option<Bytes> {
        match self.memory.acquire(self.holder.clone(), chunk.len()) {
            Ok(reservation) => Some(reservation.attach(chunk)),
            Err(problem) => {
                tracing::warn!(%problem, "closing event stream");
                None
            }
        }
    }
}
