//! `vatra tail`: follows a node's event stream and reconnects automatically from the last cursor.
//!
//! Without `--name`, the cursor is kept only in memory and is printed when the stream is interrupted. With `--name`,
//! the site stores the cursor, so the command can resume on any of the site's nodes without repeating acknowledged
//! events.

use std::io::{BufRead, BufReader, Read};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};
use ureq::http::Method;

use super::api::{Api, ApiError, percent_encode, query};
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::status::text;
use super::target::Target;
use super::tlp::labelled;

/// Maximum size of an event in bytes. A node never sends a larger event.
const EVENT_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Initial delay before reconnecting. The delay doubles after each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// Maximum delay before reconnecting.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Interval between acknowledgements of a named subscription.
const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum length of a title in characters.
const TITLE_CHARS_MAX: usize = 42;

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// Start from the oldest stored event instead of the current position.
    #[arg(long, conflicts_with = "cursor")]
    from_start: bool,
    /// Resume after this cursor, which is either specific to this node or portable.
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
    /// Resume the named subscription, on any node of the site. A new name starts at the current position unless
    /// --from-start is given.
    #[arg(long, value_name = "NAME", conflicts_with = "cursor")]
    name: Option<String>,
    /// Print only matching events, such as severity=severe or owner=LT. If repeated, all filters must match.
    #[arg(long = "filter", value_name = "NAME=VALUE", value_parser = input::filter)]
    filters: Vec<(String, String)>,
    /// Also print heartbeat and checkpoint events.
    #[arg(long)]
    checkpoints: bool,
    /// Exit after printing this many events.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

/// Follows the stream until `--count` is reached, a permanent error occurs, or the process is terminated.
pub(crate) fn run(args: &TailArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let mut tail = Tail { args, out, cursor: args.cursor.clone(), printed: 0, events: 0, last_ack: None };
    let mut backoff = BACKOFF_MIN;
    let mut was_connected = false;
    loop {
        let seen = tail.events;
        let end = match api.open_stream(&tail.path()) {
            Ok(stream) => {
                was_connected = true;
                let end = tail.follow(stream, &api)?;
                tail.acknowledge(&api);
                end
            }
            // Retry only after a successful connection, so that a wrong address fails immediately.
            Err(error) if was_connected && is_transient(&error) => StreamEnd::Broken(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        let StreamEnd::Broken(reason) = end else { return Ok(Exit::Success) };
        if tail.events > seen {
            backoff = BACKOFF_MIN;
        }
        let resume_from = tail.cursor.as_deref().unwrap_or("now; events during the interruption may be missed");
        print::note(&format!("stream from {} ended ({reason}); resuming from {resume_from}", api.base()));
        std::thread::sleep(backoff);
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Returns whether a retry may succeed.
fn is_transient(error: &ApiError) -> bool {
    match error {
        ApiError::Unreachable { .. } => true,
        ApiError::Problem(problem) => problem.status == 429 || problem.status >= 500,
        ApiError::Tls { .. } | ApiError::Unexpected { .. } => false,
    }
}

/// Reason why reading a stream response stopped.
enum StreamEnd {
    /// The number of events requested with `--count` has been printed.
    Complete,
    /// The connection was closed or failed, for the given reason.
    Broken(String),
}

struct Tail<'a> {
    args: &'a TailArgs,
    out: &'a mut Printer,
    cursor: Option<String>,
    printed: u64,
    events: u64,
    /// Cursor and time of the last acknowledgement attempt.
    last_ack: Option<(String, Instant)>,
}

impl Tail<'_> {
    fn path(&self) -> String {
        let cursor = self.cursor.clone();
        let from = match (&cursor, self.args.from_start) {
            (Some(_), _) => None,
            (None, true) => Some("start".to_owned()),
            (None, false) => Some("now".to_owned()),
        };
        let mut parameters = vec![("from", from), ("cursor", cursor), ("name", self.args.name.clone())];
        parameters.extend(self.args.filters.iter().map(|(name, value)| (name.as_str(), Some(value.clone()))));
        format!("/api/v1/stream.ndjson{}", query(&parameters))
    }

    /// Acknowledges the current cursor, so that a named subscription resumes after the printed events.
    fn acknowledge(&mut self, api: &Api) {
        let (Some(name), Some(cursor)) = (&self.args.name, &self.cursor) else { return };
        if self.last_ack.as_ref().is_some_and(|(acknowledged, _)| acknowledged == cursor) {
            return;
        }
        let body = json!({"cursor": cursor});
        match api.send(
            Method::POST,
            &format!("/api/v1/subscriptions/{}/acknowledge", percent_encode(name)),
            Some(&body),
            &[],
        ) {
            Ok(_) => {}
            // A failure is harmless: unacknowledged events are redelivered, and the next acknowledgement covers them.
            Err(error) => print::note(&format!("failed to save the cursor of subscription {name}: {error}")),
        }
        self.last_ack = Some((cursor.clone(), Instant::now()));
    }

    fn follow(&mut self, stream: impl Read, api: &Api) -> anyhow::Result<StreamEnd> {
        let mut reader = BufReader::new(stream);
        loop {
            let line = match read_line(&mut reader) {
                Ok(Some(line)) => line,
                Ok(None) => return Ok(StreamEnd::Broken("closed by the node".to_owned())),
                Err(error) => return Ok(StreamEnd::Broken(error.to_string())),
            };
            if line.trim_ascii().is_empty() {
                continue;
            }
            let event: Value = serde_json::from_slice(&line).context("received an event that is not valid JSON")?;
            self.handle_event(&event)?;
            if self.last_ack.as_ref().is_none_or(|(_, at)| at.elapsed() >= ACKNOWLEDGE_INTERVAL) {
                self.acknowledge(api);
            }
            if self.args.count.is_some_and(|count| self.printed >= count) {
                return Ok(StreamEnd::Complete);
            }
        }
    }

    /// Prints an event, then advances the cursor. In this order, a failed write cannot skip an event.
    fn handle_event(&mut self, event: &Value) -> anyhow::Result<()> {
        self.events += 1;
        let kind = event.get("type").and_then(Value::as_str).unwrap_or_default();
        match kind {
            "vatra.checkpoint" | "vatra.heartbeat" => {
                if self.args.checkpoints {
                    self.print(event)?;
                }
            }
            "vatra.lagged" => print::warning("this client fell behind; the node is resuming from its cursor"),
            "vatra.incomplete" => print::warning(&print::sanitize(&text(&event["data"], "reason"))),
            "vatra.reset" => {
                let reason = event.get("data").map(|data| text(data, "reason")).unwrap_or_default();
                let reason = print::sanitize(&reason);
                print::warning(&format!("stream was reset to the oldest stored event: {reason}"));
            }
            _ => {
                self.print(event)?;
                self.printed += 1;
            }
        }
        if let Some(cursor) = cursor_of(event) {
            self.cursor = Some(cursor.to_owned());
        }
        Ok(())
    }

    fn print(&mut self, event: &Value) -> anyhow::Result<()> {
        if self.out.is_json() {
            self.out.json_line(event)?;
        } else {
            self.out.line(&format_event(event))?;
        }
        Ok(())
    }
}

/// Returns the event's `cursor` extension attribute, which is the position after the event.
fn cursor_of(event: &Value) -> Option<&str> {
    event.get("cursor").and_then(Value::as_str)
}

/// Reads one line without its newline. Returns `None` at the end of the stream.
fn read_line(reader: &mut impl BufRead) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = reader.take(EVENT_BYTES_MAX).read_until(b'\n', &mut line)?;
    if length == 0 {
        return Ok(None);
    }
    if line.pop_if(|last| *last == b'\n').is_none() {
        // Discard the partial event. The node sends it again after the reconnect.
        return Err(std::io::Error::other("connection closed in the middle of an event"));
    }
    Ok(Some(line))
}

fn format_event(event: &Value) -> String {
    let data = event.get("data").unwrap_or(&Value::Null);
    let time = text(event, "time");
    let time = time.get(11..19).unwrap_or(&time);
    let kind = text(event, "type");
    let kind = kind.strip_prefix("vatra.").unwrap_or(&kind);
    let severity = text(data, "severity");
    let name = match (data.get("title"), data.get("name")) {
        (Some(_), _) => text(data, "title"),
        (None, Some(_)) => text(data, "name"),
        // An event for a record that the reader can no longer see contains only the ID.
        (None, None) => "no longer visible".to_owned(),
    };
    // Show why the record no longer matches the filter, such as a cancellation.
    let cause = event.get("cause").and_then(Value::as_str).and_then(|cause| cause.rsplit('.').next());
    let name = cause.map_or(name.clone(), |cause| format!("({cause}) {name}"));
    let line = format!(
        "{time} {kind:<16} {severity:<8} {:<5} {} {}",
        text(data, "owner"),
        text(event, "subject").get(..8).unwrap_or("-"),
        print::truncate(&labelled(data, &name), TITLE_CHARS_MAX),
    );
    print::severity(&severity, &print::sanitize(&line))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn args() -> TailArgs {
        TailArgs { from_start: false, cursor: None, name: None, filters: Vec::new(), checkpoints: false, count: None }
    }

    #[test]
    fn stream_resumes_from_last_cursor() {
        let args = TailArgs { from_start: true, filters: vec![("owner".into(), "LT".into())], ..args() };
        let mut out = Printer::new(true);
        let mut tail = Tail { args: &args, out: &mut out, cursor: None, printed: 0, events: 0, last_ack: None };
        assert_eq!(tail.path(), "/api/v1/stream.ndjson?from=start&owner=LT");
        tail.handle_event(&json!({"type": "vatra.checkpoint", "cursor": "ab.7"})).unwrap();
        assert_eq!(tail.path(), "/api/v1/stream.ndjson?cursor=ab.7&owner=LT");
        assert_eq!((tail.printed, tail.events), (0, 1));
    }

    #[test]
    fn left_event_shows_cause() {
        let event = json!({"type": "vatra.alert.left", "cause": "vatra.alert.cancelled", "subject": "0123456789",
            "time": "2026-11-24T02:30:00.000Z", "data": {"title": "Grid down", "severity": "severe", "owner": "LT"}});
        assert!(
            format_event(&event).contains("alert.left") && format_event(&event).contains("(cancelled) Grid down"),
            "{}",
            format_event(&event)
        );
        let hidden =
            json!({"type": "vatra.alert.left", "subject": "0123456789", "data": {"id": "0123456789", "kind": "alert"}});
        assert!(format_event(&hidden).contains("01234567 no longer visible"), "{}", format_event(&hidden));
    }

    #[test]
    fn truncated_event_is_rejected() {
        assert_eq!(read_line(&mut &b"{}\n{"[..]).unwrap(), Some(b"{}".to_vec()));
        assert!(read_line(&mut &b"{\"a\""[..]).is_err());
        assert_eq!(read_line(&mut &b""[..]).unwrap(), None);
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let problem = |status| ApiError::Problem(super::super::api::Problem { status, ..Default::default() });
        assert!(is_transient(&problem(503)) && is_transient(&problem(429)));
        assert!(!is_transient(&problem(401)) && !is_transient(&problem(400)));
    }
}
