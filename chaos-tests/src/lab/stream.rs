//! An event stream subscriber that runs on its own thread and records the arrival time of each event.
//!
//! It speaks HTTP/1.1 over a plain socket, so that another thread can shut it down and no client library distorts the
//! timing.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::lock;

/// Maximum number of events that a subscriber buffers.
const EVENTS_MAX: usize = 1_000_000;
/// Maximum length of a line in the stream, in bytes.
const LINE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Timeout for connecting to the node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The position at which a stream starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the oldest stored event.
    First,
    /// At the next new event.
    Now,
    /// After the given cursor.
    After(String),
    /// As specified by the given query string.
    Query(&'static str),
}

/// The encoding of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Server-sent events, with the cursor as the event ID.
    Sse,
    /// One JSON event per line.
    Ndjson,
}

/// An event received from a stream.
#[derive(Clone, Debug)]
pub struct Event {
    /// Time at which the last line of the event was read.
    pub at: Instant,
    /// Cursor for resuming after this event; empty if the event had none.
    pub cursor: String,
    /// CloudEvents type.
    pub kind: String,
    /// ID of the record that the event concerns.
    pub subject: String,
    /// The complete event.
    pub body: Value,
}

impl Event {
    /// Returns whether this is a `vatra.alert.created` event.
    pub fn is_new_alert(&self) -> bool {
        self.kind == "vatra.alert.created"
    }
}

#[derive(Default)]
struct StreamState {
    events: Vec<Event>,
    ended: Option<String>,
    pause: Duration,
}

type Incoming = Arc<(Mutex<StreamState>, Condvar)>;

/// A subscriber to a node's event stream. Dropping it closes the connection.
pub struct StreamSubscriber {
    socket: TcpStream,
    state: Incoming,
    thread: Option<JoinHandle<()>>,
}

impl StreamSubscriber {
    /// Subscribes to the stream and waits for the response headers.
    pub fn open(address: SocketAddr, token: &str, format: Format, start: &Start) -> anyhow::Result<StreamSubscriber> {
        let (path, media) = match format {
            Format::Sse => ("/api/v1/stream", "text/event-stream"),
            Format::Ndjson => ("/api/v1/stream.ndjson", "application/x-ndjson"),
        };
        let (query, last) = match (start, format) {
            (Start::First, _) => ("?from=start".to_owned(), String::new()),
            (Start::Now, _) => ("?from=now".to_owned(), String::new()),
            (Start::Query(parameters), _) => (format!("?{parameters}"), String::new()),
            (Start::After(cursor), Format::Sse) => (String::new(), format!("Last-Event-ID: {cursor}\r\n")),
            (Start::After(cursor), Format::Ndjson) => (format!("?cursor={cursor}"), String::new()),
        };
        let mut socket = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).with_context(|| address.to_string())?;
        socket.set_nodelay(true)?;
        write!(
            socket,
            "GET {path}{query} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
             Accept: {media}\r\n{last}\r\n"
        )?;
        let mut reader = BufReader::with_capacity(256 * 1024, socket.try_clone()?);
        let chunked = read_head(&mut reader)?;
        let state: Incoming = Arc::default();
        let shared = Arc::clone(&state);
        let thread = std::thread::Builder::new().name(format!("follow {address}")).spawn(move || {
            let ended = match chunked {
                true => {
                    let body = Chunks { inner: reader, left: 0 };
                    read_events(BufReader::with_capacity(256 * 1024, body), format, &shared)
                }
                false => read_events(reader, format, &shared),
            };
            let reason = match ended {
                Ok(()) => "the node closed the stream".to_owned(),
                Err(error) => format!("{error:#}"),
            };
            lock(&shared.0).ended = Some(reason);
            shared.1.notify_all();
        })?;
        Ok(StreamSubscriber { socket, state, thread: Some(thread) })
    }

    /// Pauses reading for `pause` after each event, to simulate a slow consumer.
    pub fn pause_after_each(&self, pause: Duration) {
        lock(&self.state.0).pause = pause;
        self.state.1.notify_all();
    }

    /// Returns all buffered events.
    pub fn events(&self) -> Vec<Event> {
        lock(&self.state.0).events.clone()
    }

    /// Returns the buffered events after the first `count`.
    pub fn events_after(&self, count: usize) -> Vec<Event> {
        lock(&self.state.0).events.get(count..).unwrap_or_default().to_vec()
    }

    /// Removes and returns the buffered events.
    #[must_use]
    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut lock(&self.state.0).events)
    }

    /// Returns the number of buffered events.
    pub fn count(&self) -> usize {
        lock(&self.state.0).events.len()
    }

    /// Returns the reason that the stream ended, or `None` if it is still open.
    pub fn ended(&self) -> Option<String> {
        lock(&self.state.0).ended.clone()
    }

    /// Returns the most recent cursor, or `None` if no buffered event has one.
    pub fn cursor(&self) -> Option<String> {
        let state = lock(&self.state.0);
        state.events.iter().rev().find(|event| !event.cursor.is_empty()).map(|event| event.cursor.clone())
    }

    /// Blocks until the buffered events satisfy `condition`. Fails if the stream ends or `seconds_max` seconds pass
    /// first.
    pub fn wait(
        &self,
        seconds_max: u64,
        description: &str,
        condition: impl Fn(&[Event]) -> bool,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + Duration::from_secs(seconds_max);
        let mut state = lock(&self.state.0);
        loop {
            if condition(&state.events) {
                return Ok(());
            }
            if let Some(reason) = &state.ended {
                bail!(
                    "the stream ended while waiting for {description}: {reason}; received {} events",
                    state.events.len()
                );
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                bail!(
                    "timed out after {seconds_max} s waiting for {description} on the stream; received {} events",
                    state.events.len()
                );
            }
            state = self.state.1.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl Drop for StreamSubscriber {
    fn drop(&mut self) {
        self.pause_after_each(Duration::ZERO);
        // Shutting the socket down unblocks the reader thread. An error means that it is already closed.
        let _ended = self.socket.shutdown(Shutdown::Both);
        if let Some(thread) = self.thread.take() {
            let _panicked = thread.join();
        }
    }
}

/// Reads the status line and headers, and returns whether the body uses chunked encoding.
fn read_head(reader: &mut impl BufRead) -> anyhow::Result<bool> {
    let status = next_line(reader)?.context("the node closed the connection before responding")?;
    let code = status.split_ascii_whitespace().nth(1).unwrap_or_default().to_owned();
    let mut chunked = false;
    while let Some(line) = next_line(reader)? {
        if line.is_empty() {
            break;
        }
        chunked |= line.to_ascii_lowercase().starts_with("transfer-encoding: chunked");
    }
    if code != "200" {
        let mut body = vec![0; 2_000];
        let length = reader.read(&mut body)?;
        bail!("event stream request failed: {status}: {}", String::from_utf8_lossy(&body[..length]));
    }
    Ok(chunked)
}

/// Reads one line without its terminator. Returns `None` at the end of the stream.
fn next_line(reader: &mut impl BufRead) -> anyhow::Result<Option<String>> {
    let mut bytes = Vec::new();
    reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)?;
    if bytes.is_empty() {
        return Ok(None);
    }
    ensure!(bytes.ends_with(b"\n"), "a line is truncated or longer than {LINE_BYTES_MAX} bytes");
    bytes.truncate(bytes.trim_ascii_end().len());
    Ok(Some(String::from_utf8(bytes)?))
}

/// Reads and buffers events until the stream ends.
fn read_events(mut reader: impl BufRead, format: Format, shared: &Incoming) -> anyhow::Result<()> {
    let (mut cursor, mut data) = (String::new(), String::new());
    while let Some(line) = next_line(&mut reader)? {
        match format {
            Format::Ndjson => {
                if !line.is_empty() {
                    push_event(&line, String::new(), shared)?;
                }
            }
            // An empty line terminates the fields of an event (WHATWG HTML, section 9.2).
            Format::Sse => {
                if let Some(value) = line.strip_prefix("id:") {
                    cursor = value.trim_start().to_owned();
                } else if let Some(value) = line.strip_prefix("data:") {
                    if !data.is_empty() {
                        data.push('\n');
                    }
                    data.push_str(value.strip_prefix(' ').unwrap_or(value));
                } else if line.is_empty() && !data.is_empty() {
                    push_event(&data, cursor.clone(), shared)?;
                    data.clear();
                }
            }
        }
    }
    Ok(())
}

fn push_event(data: &str, cursor: String, shared: &Incoming) -> anyhow::Result<()> {
    let at = Instant::now();
    let body: Value = serde_json::from_str(data).with_context(|| format!("invalid event data {data:?}"))?;
    let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
    let event = Event { at, cursor, kind: text("type"), subject: text("subject"), body };
    let mut state = lock(&shared.0);
    ensure!(state.events.len() < EVENTS_MAX, "more than {EVENTS_MAX} events");
    state.events.push(event);
    shared.1.notify_all();
    let pause = state.pause;
    drop(shared.1.wait_timeout_while(state, pause, |state| !pause.is_zero() && state.pause == pause));
    Ok(())
}

/// Decoder for a response body with chunked transfer encoding.
struct Chunks<R> {
    inner: R,
    left: usize,
}

impl<R: BufRead> Read for Chunks<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.left == 0 {
            let invalid = |message: String| std::io::Error::new(std::io::ErrorKind::InvalidData, message);
            let mut line = next_line(&mut self.inner).map_err(|error| invalid(error.to_string()))?;
            if line.as_deref() == Some("") {
                // Skip the line break that terminates the previous chunk.
                line = next_line(&mut self.inner).map_err(|error| invalid(error.to_string()))?;
            }
            let Some(line) = line else { return Ok(0) };
            self.left =
                usize::from_str_radix(&line, 16).map_err(|_| invalid(format!("invalid chunk size {line:?}")))?;
            if self.left == 0 {
                return Ok(0);
            }
        }
        let limit = buffer.len().min(self.left);
        let length = self.inner.read(&mut buffer[..limit])?;
        self.left -= length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_events(text: &str, chunk: Option<usize>) -> Vec<Event> {
        let shared: Incoming = Arc::default();
        match chunk {
            None => read_events(text.as_bytes(), Format::Sse, &shared).unwrap(),
            Some(size) => {
                let mut bytes = Vec::new();
                for part in text.as_bytes().chunks(size) {
                    bytes.extend(format!("{:x}\r\n", part.len()).into_bytes());
                    bytes.extend(part);
                    bytes.extend(b"\r\n");
                }
                bytes.extend(b"0\r\n\r\n");
                read_events(BufReader::new(Chunks { inner: &bytes[..], left: 0 }), Format::Sse, &shared).unwrap();
            }
        }
        lock(&shared.0).events.clone()
    }

    #[test]
    fn sse_parsing_is_independent_of_chunk_size() {
        let text = ": heartbeat\n\nevent: vatra.alert.created\nid: s.1\ndata: {\"type\":\"vatra.alert.created\",\ndata: \"subject\":\"ab\"}\n\nid: s.2\n\ndata:{\"type\":\"x\"}\n\n";
        for chunk in [None, Some(1), Some(7), Some(4096)] {
            let events = parse_events(text, chunk);
            assert_eq!(events.len(), 2, "chunks of {chunk:?}");
            assert_eq!((events[0].cursor.as_str(), events[0].subject.as_str()), ("s.1", "ab"));
            assert!(events[0].is_new_alert());
            assert_eq!((events[1].cursor.as_str(), events[1].kind.as_str()), ("s.2", "x"));
        }
    }

    #[test]
    fn error_status_is_reported_with_body() {
        let mut reader = BufReader::new(&b"HTTP/1.1 401 Unauthorized\r\nx: y\r\n\r\nno token"[..]);
        let error = read_head(&mut reader).unwrap_err().to_string();
        assert!(error.contains("401") && error.contains("no token"), "{error}");
    }
}
