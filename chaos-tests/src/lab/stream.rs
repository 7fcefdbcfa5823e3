//! An event stream subscriber that runs on its own thread and records the arrival time of each event.
//!
//! Each subscriber drives its own connection. No other thread delays an event, and a paused subscriber stops reading from
//! its socket.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::{Condvar, Mutex};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use vatra_client::reqwest::Method;
use vatra_client::reqwest::header::{ACCEPT, HeaderMap};
use vatra_client::{Config, Download};

/// Maximum number of events that a subscriber buffers.
const EVENTS_MAX: usize = 1_000_000;
/// Maximum length of a line in the stream, in bytes.
const LINE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Time without data after which a stream ends. It exceeds the time for which any scenario suspends a node.
const READ_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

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
    stop: Arc<Notify>,
    state: Incoming,
    thread: Option<JoinHandle<()>>,
}

impl StreamSubscriber {
    /// Subscribes to the stream and waits for the response headers.
    pub fn open(
        url: &str,
        token: &str,
        format: Format,
        start: &Start,
    ) -> anyhow::Result<StreamSubscriber> {
        let (path, media) = match format {
            Format::Sse => ("/api/v1/stream", "text/event-stream"),
            Format::Ndjson => ("/api/v1/stream.ndjson", "application/x-ndjson"),
        };
        let mut headers = HeaderMap::from_iter([(ACCEPT, media.parse()?)]);
        let query = match (start, format) {
            (Start::First, _) => "?from=start".to_owned(),
            (Start::Now, _) => "?from=now".to_owned(),
            (Start::Query(parameters), _) => format!("?{parameters}"),
            (Start::After(cursor), Format::Ndjson) => format!("?cursor={cursor}"),
            (Start::After(cursor), Format::Sse) => {
                headers.insert("last-event-id", cursor.parse()?);
                String::new()
            }
        };

        let config = Config {
            read_timeout: READ_TIMEOUT,
            ..Config::default()
        };
        let client = vatra_client::Client::with_config(&[url], config)?.with_token(token)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let download = runtime.block_on(async {
            let mut download = client
                .request(Method::GET, &format!("{path}{query}"), headers, "".into())
                .await?;
            if download.status() != 200 {
                let body = download.bytes(LINE_BYTES_MAX as usize).await?;
                bail!(
                    "event stream request failed: {}: {}",
                    download.status(),
                    String::from_utf8_lossy(&body)
                );
            }

            Ok(download)
        })?;

        let stop = Arc::default();
        let state = Incoming::default();
        let body = Body {
            download,
            unread: Cursor::default(),
            stop: Arc::clone(&stop),
            runtime,
        };

        let shared = Arc::clone(&state);
        let thread = std::thread::Builder::new()
            .name(format!("follow {url}"))
            .spawn(move || {
                let ended =
                    read_events(BufReader::with_capacity(256 * 1024, body), format, &shared);
                let reason = match ended {
                    Ok(()) => "the node closed the stream".to_owned(),
                    Err(error) => format!("{error:#}"),
                };
                shared.0.lock().ended = Some(reason);
                shared.1.notify_all();
            })?;

        Ok(StreamSubscriber {
            stop,
            state,
            thread: Some(thread),
        })
    }

    /// Pauses reading for `pause` after each event, to simulate a slow consumer.
    pub fn pause_after_each(&self, pause: Duration) {
        self.state.0.lock().pause = pause;
        self.state.1.notify_all();
    }

    /// Returns all buffered events.
    pub fn events(&self) -> Vec<Event> {
        self.state.0.lock().events.clone()
    }

    /// Returns the buffered events after the first `count`.
    pub fn events_after(&self, count: usize) -> Vec<Event> {
        self.state
            .0
            .lock()
            .events
            .get(count..)
            .unwrap_or_default()
            .to_vec()
    }

    /// Removes and returns the buffered events.
    #[must_use]
    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.state.0.lock().events)
    }

    /// Returns the number of buffered events.
    pub fn count(&self) -> usize {
        self.state.0.lock().events.len()
    }

    /// Returns the reason that the stream ended, or `None` if it is still open.
    pub fn ended(&self) -> Option<String> {
        self.state.0.lock().ended.clone()
    }

    /// Returns the most recent cursor, or `None` if no buffered event has one.
    pub fn cursor(&self) -> Option<String> {
        let state = self.state.0.lock();
        state
            .events
            .iter()
            .rev()
            .find(|event| !event.cursor.is_empty())
            .map(|event| event.cursor.clone())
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
        let mut state = self.state.0.lock();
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

            self.state.1.wait_for(&mut state, left);
        }
    }
}

impl Drop for StreamSubscriber {
    fn drop(&mut self) {
        self.pause_after_each(Duration::ZERO);
        self.stop.notify_one();
        if let Some(thread) = self.thread.take() {
            let _panicked = thread.join();
        }
    }
}

/// Reads one line without its terminator. Returns `None` at the end of the stream.
fn next_line(reader: &mut impl BufRead) -> anyhow::Result<Option<String>> {
    let mut bytes = Vec::new();
    reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)?;
    if bytes.is_empty() {
        return Ok(None);
    }

    ensure!(
        bytes.ends_with(b"\n"),
        "a line is truncated or longer than {LINE_BYTES_MAX} bytes"
    );

    bytes.truncate(bytes.trim_ascii_end().len());
    Ok(Some(String::from_utf8(bytes)?))
}

/// Reads and buffers events until the stream ends.
fn read_events(mut reader: impl BufRead, format: Format, shared: &Incoming) -> anyhow::Result<()> {
    let mut cursor = String::new();
    let mut data = String::new();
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
    let body: Value =
        serde_json::from_str(data).with_context(|| format!("invalid event data {data:?}"))?;
    let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
    let event = Event {
        at,
        cursor,
        kind: text("type"),
        subject: text("subject"),
        body,
    };

    let mut state = shared.0.lock();
    ensure!(
        state.events.len() < EVENTS_MAX,
        "more than {EVENTS_MAX} events"
    );

    state.events.push(event);
    shared.1.notify_all();
    let pause = state.pause;
    shared.1.wait_while_for(
        &mut state,
        |state| !pause.is_zero() && state.pause == pause,
        pause,
    );
    Ok(())
}

/// Blocking reader of a response body. It fails once `stop` is notified.
struct Body {
    download: Download,
    unread: Cursor<Vec<u8>>,
    stop: Arc<Notify>,
    runtime: Runtime,
}

impl Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.fill_buf()?.is_empty() {
            let chunk = self.runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = self.stop.notified() => Err(io::Error::other("the subscriber was dropped")),
                    chunk = self.download.chunk() => chunk.map_err(io::Error::other),
                }
            });
            let Some(chunk) = chunk? else { return Ok(0) };
            self.unread = Cursor::new(chunk.into());
        }
        self.unread.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn sse_parsing_is_independent_of_chunk_size() {
        let text = ": heartbeat\n\nevent: vatra.alert.created\nid: s.1\ndata: {\"type\":\"vatra.alert.created\",\ndata: \"subject\":\"ab\"}\n\nid: s.2\n\ndata:{\"type\":\"x\"}\n\n";
        for size in [1, 7, 4096] {
            let shared = Incoming::default();
            read_events(
                BufReader::with_capacity(size, text.as_bytes()),
                Format::Sse,
                &shared,
            )
            .unwrap();

            let events = &shared.0.lock().events;
            assert_eq!(events.len(), 2, "chunks of {size}");
            assert_eq!(events[0].cursor.as_str(), "s.1");
            assert_eq!(events[0].subject.as_str(), "ab");
            assert!(events[0].is_new_alert());
            assert_eq!(events[1].cursor.as_str(), "s.2");
            assert_eq!(events[1].kind.as_str(), "x");
        }
    }

    #[test]
    fn error_status_is_reported_with_body() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket)
                .lines()
                .find(|line| line.as_ref().unwrap().is_empty());
            socket
                .write_all(b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 8\r\n\r\nno token")
                .unwrap();
        });

        let error = StreamSubscriber::open(&url, "t0ken", Format::Sse, &Start::Now)
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.contains("401") && error.contains("no token"),
            "{error}"
        );
    }
}
