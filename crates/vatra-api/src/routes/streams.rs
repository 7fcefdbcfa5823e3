//! Event stream handlers, which serve a subscription as server-sent events or NDJSON.

use axum::body::Body;
use axum::http::HeaderName;
use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, StreamExt as _, stream};
use vatra_api_types::limits::STREAM_CHUNK_BYTES;
use vatra_api_types::routes::{FollowStream, FollowStreamLines};
use vatra_api_types::{Event, Lines, NDJSON, Problem, Raw, StreamParameters, StreamStart};
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;
use vatra_stream::{EncodedEvent, Start, StreamError, Subscription};

use crate::context::Call;
use crate::middleware::audit::audit_reads;
use crate::response::{Handled, Reply, cursor_problem, filter_problem, subscribe_problem};
use crate::routes::pages::parse_filters;
use crate::service::Service;

/// Wire format of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// Server-sent events (WHATWG HTML, section 9.2).
    Sse,
    /// Newline-delimited JSON (NDJSON).
    Ndjson,
}

/// Sets the browser's reconnection delay to one second. It is sent as part of the first event, because some libraries
/// turn a block with only this field into an empty event.
const SSE_RETRY: &[u8] = b"retry: 1000\n";

pub(crate) async fn server_sent_events<S: Service>(
    call: Call<S>,
    FollowStream { query }: FollowStream,
) -> Handled<Raw> {
    follow(call, query, Framing::Sse).await
}

pub(crate) async fn lines<S: Service>(
    call: Call<S>,
    FollowStreamLines { query }: FollowStreamLines,
) -> Handled<Lines<Event>> {
    follow(call, query, Framing::Ndjson).await
}

async fn follow<S: Service, T>(
    call: Call<S>,
    query: StreamParameters,
    framing: Framing,
) -> Handled<T> {
    let (start, filter) = (start(&query)?, parse_filters(&query.filters)?);
    let StreamParameters {
        name,
        grouped: is_grouped,
        status_changes: wants_status,
        ..
    } = query;
    let (hub, clearance) = (&call.api.shared.hub, call.caller.clearance());
    let (subscription, changed) = match name {
        Some(name) => {
            let opened = call
                .service()
                .open_subscription(&call.caller, name.checked()?, start)
                .await?;
            let subscription = hub
                .subscribe(
                    &opened.start,
                    filter.with(&opened.filter).map_err(filter_problem)?,
                    clearance,
                )
                .map_err(subscribe_problem)?;
            let subscription = opened
                .incomplete
                .into_iter()
                .fold(subscription, Subscription::incomplete);
            // Grouping picks each item's representative alert by stream order, so flash alerts must not be reordered.
            (
                if is_grouped {
                    subscription
                } else {
                    subscription.flash_first()
                },
                opened.changed,
            )
        }
        None => (
            hub.subscribe(&start, filter, clearance)
                .map_err(subscribe_problem)?,
            std::future::pending().boxed(),
        ),
    };
    let subscription = if is_grouped {
        subscription.once_per_item()
    } else {
        subscription
    };
    let subscription = if wants_status {
        subscription.with_node_changes()
    } else {
        subscription
    };
    let writer = EventWriter {
        subscription,
        framing,
        needs_retry_field: framing == Framing::Sse,
        records: Vec::new(),
    };
    let action = if framing == Framing::Sse {
        "followStream"
    } else {
        "followStreamLines"
    };
    let chunks = stream::unfold(
        (writer, call.api.clone(), call.caller.clone()),
        move |(mut writer, api, caller)| async move {
            let chunk = writer.next_chunk().await?;
            audit_reads(
                &api.shared.service,
                &caller,
                action,
                writer.records.drain(..),
            );
            Some((
                Ok::<_, std::convert::Infallible>(chunk),
                (writer, api, caller),
            ))
        },
    );
    let body = Body::from_stream(
        chunks
            .take_until(changed)
            .take_until(call.caller.clone().revoked()),
    );
    let reply = Reply::encoded(
        if framing == Framing::Sse {
            "text/event-stream"
        } else {
            NDJSON
        },
        body,
    );
    // Disable response buffering in reverse proxies that support this header.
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

/// Encodes a subscription's events as chunks of a response body.
struct EventWriter {
    subscription: Subscription,
    framing: Framing,
    needs_retry_field: bool,
    /// Ids and labels of the records in the chunks that have not been audited yet.
    records: Vec<(RecordId, Tlp)>,
}

impl EventWriter {
    /// Waits for the next event and returns it, coalesced with any events that are already queued. Returns `None` at
    /// the end of the stream.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let item = item_or_end(self.subscription.next().await)?;
        let mut first = self.frame(item.encoded());
        if std::mem::take(&mut self.needs_retry_field) {
            first = [SSE_RETRY, &first[..]].concat().into();
        }
        let Some(second) = self.try_next_frame() else {
            return Some(first);
        };
        let mut chunk = BytesMut::with_capacity(first.len().max(STREAM_CHUNK_BYTES) + second.len());
        chunk.extend_from_slice(&first);
        chunk.extend_from_slice(&second);
        while chunk.len() < STREAM_CHUNK_BYTES {
            let Some(more) = self.try_next_frame() else {
                break;
            };
            chunk.extend_from_slice(&more);
        }
        Some(chunk.freeze())
    }

    fn try_next_frame(&mut self) -> Option<Bytes> {
        let item = item_or_end(self.subscription.try_next())?;
        Some(self.frame(item.encoded()))
    }

    fn frame(&mut self, event: &EncodedEvent) -> Bytes {
        self.records.extend(
            event
                .visible_record()
                .zip(event.summary().map(|summary| summary.tlp)),
        );
        match self.framing {
            Framing::Sse => event.sse(),
            Framing::Ndjson => event.line(),
        }
    }
}

/// Returns the item, or `None` if the stream has ended or failed. Logs the failure.
fn item_or_end<T>(item: Result<Option<T>, StreamError>) -> Option<T> {
    item.unwrap_or_else(|error| {
        tracing::error!(%error, "closing event stream after store read failure");
        None
    })
}
