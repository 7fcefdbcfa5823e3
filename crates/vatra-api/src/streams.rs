//! Routes of streams: a subscription as server-sent events or as NDJSON.

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream};
use vatra_stream::{EncodedEvent, FILTER_KEYS, ResumePoint, Start, StreamError, Subscription};

use crate::api::Call;
use crate::limits::STREAM_CHUNK_BYTES;
use crate::parameters::Parameters;
use crate::problem::Problem;
use crate::service::Service;
use crate::subscriptions::validate_name;

/// How events are set apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Server-sent events (WHATWG HTML, section 9.2).
    Sse,
    /// One JSON object per line.
    Ndjson,
}

/// Tells a browser to come back after a second. It stands in the first event: some libraries make an event without data
/// of a block that has nothing else.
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
            // Which alert stands for an item follows from the order of the stream.
            (if is_grouped { subscription } else { subscription.flash_first() }, opened.changed)
        }
        None => (hub.subscribe(&start, filter, clearance)?, std::future::pending().boxed()),
    };
    let subscription = if is_grouped { subscription.once_per_item() } else { subscription };
    let subscription = if wants_status { subscription.with_node_changes() } else { subscription };
    let writer = EventWriter { subscription, framing, needs_retry_field: framing == Framing::Sse };
    let chunks = stream::unfold(writer, async |mut writer| {
        let chunk = writer.next_chunk().await?;
        Some((Ok::<_, std::convert::Infallible>(chunk), writer))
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
    // Reverse proxies that know this header pass events on at once.
    headers.insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    Ok(response)
}

/// Where to begin: the header wins, because a browser that reconnects repeats the address it began with. What it sends
/// there is never refused, because it would not come again after that.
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

/// A subscription on its way into a response.
struct EventWriter {
    subscription: Subscription,
    framing: Framing,
    needs_retry_field: bool,
}

impl EventWriter {
    /// The next bytes to send: one event as it is, or several at once when they wait.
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

    fn frame(&self, event: &EncodedEvent) -> Bytes {
        match self.framing {
            Framing::Sse => event.sse(),
            Framing::Ndjson => event.line(),
        }
    }
}

/// The item, if the stream goes on.
fn item_or_end<T>(item: Result<Option<T>, StreamError>) -> Option<T> {
    item.unwrap_or_else(|error| {
        tracing::error!(%error, "closing event stream after store read failure");
        None
    })
}
