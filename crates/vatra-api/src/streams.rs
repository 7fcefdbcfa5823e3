//! Event stream handlers, which serve a subscription as server-sent events or NDJSON.

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream};
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;
use vatra_stream::{EncodedEvent, FILTER_KEYS, ResumePoint, Start, StreamError, Subscription};

use crate::api::Call;
use crate::audit::audit_reads;
use crate::limits::STREAM_CHUNK_BYTES;
use crate::parameters::Parameters;
use crate::problem::Problem;
use crate::service::Service;
use crate::subscriptions::validate_name;

/// Wire format of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Server-sent events (WHATWG HTML, section 9.2).
    Sse,
    /// Newline-delimited JSON (NDJSON).
    Ndjson,
}

/// Sets the browser's reconnection delay to one second. It is sent as part of the first event, because some libraries
/// turn a block with only this field into an empty event.
const SSE_RETRY: &[u8] = b"retry: 1000\n";

pub(crate) async fn follow<S: Service>(call: Call<S>, framing: Framing) -> Result<Response, Problem> {
    let mut parameters = call.parameters()?;
    let name = parameters.take("name")?;
    let start = parse_start(call.request.headers(), &mut parameters)?;
    let filter = parameters.take_filter()?;
    let is_grouped = parameters.take_flag("grouped")?;
    let wants_status = parameters.take_flag("status_changes")?;
    let known: Vec<&str> =
        ["cursor", "from", "grouped", "name", "status_changes"].into_iter().chain(FILTER_KEYS).collect();
    parameters.finish(&known)?;
    let (hub, clearance) = (&call.api.shared.hub, call.caller.clearance());
    let (subscription, changed) = match name {
        Some(name) => {
            let opened = call.service().open_subscription(&call.caller, validate_name(&name)?, start).await?;
            let subscription = hub.subscribe(&opened.start, filter.with(&opened.filter)?, clearance)?;
            let subscription = opened.incomplete.into_iter().fold(subscription, Subscription::incomplete);
            // Grouping picks each item's representative alert by stream order, so flash alerts must not be reordered.
            (if is_grouped { subscription } else { subscription.flash_first() }, opened.changed)
        }
        None => (hub.subscribe(&start, filter, clearance)?, std::future::pending().boxed()),
    };
    let subscription = if is_grouped { subscription.once_per_item() } else { subscription };
    let subscription = if wants_status { subscription.with_node_changes() } else { subscription };
    let writer = EventWriter { subscription, framing, needs_retry_field: framing == Framing::Sse, records: Vec::new() };
    let action = if framing == Framing::Sse { "followStream" } else { "followStreamLines" };
    let chunks =
        stream::unfold((writer, call.api.clone(), call.caller.clone()), move |(mut writer, api, caller)| async move {
            let chunk = writer.next_chunk().await?;
            audit_reads(&api.shared.service, &caller, action, writer.records.drain(..));
            Some((Ok::<_, std::convert::Infallible>(chunk), (writer, api, caller)))
        });
    let mut response =
        Response::new(Body::from_stream(chunks.take_until(changed).take_until(call.caller.clone().revoked())));
    let content_type = match framing {
        Framing::Sse => "text/event-stream",
        Framing::Ndjson => "application/x-ndjson",
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Disable response buffering in reverse proxies that support this header.
    headers.insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    Ok(response)
}

/// Determines where the stream starts.
///
/// `Last-Event-ID` overrides the query parameters, because a reconnecting browser repeats its original URL. An invalid
/// `Last-Event-ID` is never rejected, because the browser would then stop reconnecting.
fn parse_start(headers: &HeaderMap, parameters: &mut Parameters) -> Result<Start, Problem> {
    let from = parameters.take("from")?;
    let cursor = parameters.take("cursor")?;
    if from.is_some() && cursor.is_some() {
        return Err(Problem::parameter("from", "from and cursor are mutually exclusive"));
    }
    if let Some(last) = headers.get("last-event-id").filter(|last| !last.is_empty()) {
        let last = String::from_utf8_lossy(last.as_bytes());
        return Ok(last.parse::<ResumePoint>().map_or_else(Start::InvalidCursor, Start::After));
    }
    if let Some(cursor) = cursor {
        return Ok(Start::After(cursor.parse::<ResumePoint>()?));
    }
    match from.as_deref() {
        None | Some("now") => Ok(Start::Now),
        Some("start") => Ok(Start::Beginning),
        Some(other) => {
            let other: String = other.chars().take(80).collect();
            Err(Problem::parameter("from", format!("from must be start or now, not {other:?}")))
        }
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
        let Some(second) = self.try_next_frame() else { return Some(first) };
        let mut chunk = BytesMut::with_capacity(first.len().max(STREAM_CHUNK_BYTES) + second.len());
        chunk.extend_from_slice(&first);
        chunk.extend_from_slice(&second);
        while chunk.len() < STREAM_CHUNK_BYTES {
            let Some(more) = self.try_next_frame() else { break };
            chunk.extend_from_slice(&more);
        }
        Some(chunk.freeze())
    }

    fn try_next_frame(&mut self) -> Option<Bytes> {
        let item = item_or_end(self.subscription.try_next())?;
        Some(self.frame(item.encoded()))
    }

    fn frame(&mut self, event: &EncodedEvent) -> Bytes {
        self.records.extend(event.visible_record().zip(event.summary().map(|summary| summary.tlp)));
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
