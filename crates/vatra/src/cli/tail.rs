//! `vatra tail`: follows a node's event stream and reconnects automatically from the last cursor.
//!
//! Without `--name`, the cursor is kept only in memory and is printed when the stream is interrupted. With `--name`,
//! the site stores the cursor, so the command can resume on any of the site's nodes without repeating acknowledged
//! events.

use std::time::{Duration, Instant};

use clap::Args;
use vatra_api_types::routes::{AcknowledgeStream, FollowStreamLines};
use vatra_api_types::{
    AcknowledgeBody, CursorText, Event, EventData, Filters, StreamParameters, StreamStart,
    SubscriptionName,
};
use vatra_client::blocking::wait;
use vatra_client::{Error, LineStream};
use vatra_protocol::pacing::Backoff;
use vatra_schema::view::View;

use super::api::Api;
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::target::Target;
use super::tlp::labelled_record;

/// Delay before reconnecting.
const BACKOFF: Backoff = Backoff {
    min_ms: 250,
    max_ms: 10_000,
};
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
    /// Also print stream checkpoints (`vatra.checkpoint`), which are the heartbeats of the stream.
    #[arg(long)]
    checkpoints: bool,
    /// Exit after printing this many events.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

/// Follows the stream until `--count` is reached, a permanent error occurs, or the process is terminated.
pub(crate) fn run(args: &TailArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let mut tail = Tail {
        args,
        out,
        cursor: args.cursor.clone().map(CursorText),
        printed: 0,
        events: 0,
        last_ack: None,
    };

    let mut retries = 0;
    let mut was_connected = false;
    loop {
        let seen = tail.events;
        let end = match wait(api.lines(tail.request())) {
            Ok(stream) => {
                was_connected = true;
                let end = tail.follow(stream, &api)?;
                tail.acknowledge(&api);
                end
            }
            // Retry only after a successful connection, so that a wrong address fails immediately.
            Err(error) if was_connected && error.is_transient() => {
                StreamEnd::Broken(error.to_string())
            }
            Err(error) => return Err(error.into()),
        };
        let StreamEnd::Broken(reason) = end else {
            return Ok(Exit::Success);
        };

        if tail.events > seen {
            retries = 0;
        }

        let resume_from = match &tail.cursor {
            Some(cursor) => &cursor.0,
            None => "now; events during the interruption may be missed",
        };
        print::note(&format!(
            "stream from {} ended ({reason}); resuming from {resume_from}",
            api.url()
        ));
        std::thread::sleep(BACKOFF.delay(retries));
        retries += 1;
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
    cursor: Option<CursorText>,
    printed: u64,
    events: u64,
    /// Cursor and time of the last acknowledgement attempt.
    last_ack: Option<(CursorText, Instant)>,
}

impl Tail<'_> {
    fn request(&self) -> FollowStreamLines {
        let start = if self.args.from_start {
            StreamStart::Beginning
        } else {
            StreamStart::Now
        };
        let query = StreamParameters {
            cursor: self.cursor.clone(),
            from: self.cursor.is_none().then_some(start),
            name: self.args.name.clone().map(SubscriptionName),
            filters: Filters(self.args.filters.clone()),
            ..StreamParameters::default()
        };
        FollowStreamLines { query }
    }

    /// Acknowledges the current cursor, so that a named subscription resumes after the printed events.
    ///
    /// Returns `false` if the request has reached another node than the stream, as can happen behind a load balancer.
    fn acknowledge(&mut self, api: &Api) -> bool {
        let (Some(name), Some(cursor)) = (&self.args.name, &self.cursor) else {
            return true;
        };

        if self
            .last_ack
            .as_ref()
            .is_some_and(|(acknowledged, _)| acknowledged == cursor)
        {
            return true;
        }

        let body = AcknowledgeBody {
            cursor: cursor.clone(),
        };

        // After a failure, the next event or checkpoint tries again.
        if let Err(error) = wait(api.acknowledge(AcknowledgeStream {
            name: SubscriptionName(name.clone()),
            body,
        })) {
            print::note(&format!(
                "failed to save the cursor of subscription {name}: {error}"
            ));
            return error.status() != Some(409);
        }

        self.last_ack = Some((cursor.clone(), Instant::now()));
        true
    }

    fn follow(&mut self, mut stream: LineStream<Event>, api: &Api) -> anyhow::Result<StreamEnd> {
        loop {
            let event = match wait(stream.next()) {
                Ok(Some(event)) => event,
                Ok(None) => return Ok(StreamEnd::Broken("closed by the node".to_owned())),
                Err(Error::Unreachable { reason, .. }) => return Ok(StreamEnd::Broken(reason)),
                Err(error @ Error::Tls { .. }) => return Ok(StreamEnd::Broken(error.to_string())),
                Err(error) => return Err(error.into()),
            };
            self.handle_event(&event, stream.last_line())?;

            // The node sends a checkpoint when it waits for an acknowledgement.
            let is_due = matches!(event.data, EventData::Checkpoint { .. })
                || self
                    .last_ack
                    .as_ref()
                    .is_none_or(|(_, at)| at.elapsed() >= ACKNOWLEDGE_INTERVAL);
            let has_moved = is_due && !self.acknowledge(api);

            if self.args.count.is_some_and(|count| self.printed >= count) {
                return Ok(StreamEnd::Complete);
            }

            // No acknowledgement reaches the node of this stream any more, so it would soon stop sending.
            if has_moved {
                let reason = "its acknowledgements must reach the same node, and do not";
                return Ok(StreamEnd::Broken(reason.to_owned()));
            }
        }
    }

    /// Prints an event, then advances the cursor. In this order, a failed write cannot skip an event.
    fn handle_event(&mut self, event: &Event, line: &[u8]) -> anyhow::Result<()> {
        self.events += 1;
        match &event.data {
            EventData::Checkpoint { .. } if self.args.checkpoints => self.print(event, line)?,
            EventData::Checkpoint { .. } => {}
            EventData::Gap { .. } => {
                print::warning("this client fell behind; the node is resuming from its cursor")
            }
            EventData::Incomplete { reason } => print::warning(reason),
            EventData::Reset { reason, .. } => {
                print::warning(&format!(
                    "stream was reset to the oldest stored event: {reason}"
                ));
            }
            _ => {
                self.print(event, line)?;
                self.printed += 1;
            }
        }

        self.cursor = Some(event.cursor.clone());
        Ok(())
    }

    /// Prints `event`, or with `--json` the line that it was parsed from.
    fn print(&mut self, event: &Event, line: &[u8]) -> std::io::Result<()> {
        if self.out.is_json() {
            self.out.raw(line)
        } else {
            self.out.line(&format_event(event))
        }
    }
}

fn format_event(event: &Event) -> String {
    // Show why the record no longer matches the filter, such as a cancellation.
    let cause = match &event.cause {
        Some(event_type) => {
            let verb = event_type.rsplit('.').next().unwrap_or(event_type);
            format!("({verb}) ")
        }
        None => String::new(),
    };
    let (severity, owner, title) = match &event.data {
        EventData::Record(View::Alert(alert)) => {
            let title =
                labelled_record(alert.tlp, alert.audience.as_ref(), &(cause + &alert.title));
            (Some(alert.severity), alert.owner.as_str(), title)
        }
        EventData::Record(View::Contact(contact)) => {
            let name = labelled_record(
                contact.tlp,
                contact.audience.as_ref(),
                &(cause + &contact.name),
            );
            (None, contact.owner.as_str(), name)
        }
        EventData::Other(_) => (
            None,
            "-",
            cause + "cannot be displayed by this version; use --json",
        ),
        // An event for a record that the reader can no longer see contains only the ID.
        _ => (None, "-", cause + "no longer visible"),
    };

    let subject = match event.subject {
        Some(id) => id.code(),
        None => "-".to_owned(),
    };

    let line = print::sanitize(&format!(
        "{} {:<16} {:<8} {owner:<5} {:<9} {}",
        event.time.to_string().get(11..19).unwrap_or("-"),
        event.r#type.strip_prefix("vatra.").unwrap_or(&event.r#type),
        severity.map_or("-", |severity| severity.as_str()),
        subject,
        print::truncate(&title, TITLE_CHARS_MAX),
    ));
    match severity {
        Some(severity) => print::severity(severity, &line),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use vatra_api_types::{Endpoint, Problem};

    use super::*;

    fn args() -> TailArgs {
        TailArgs {
            from_start: false,
            cursor: None,
            name: None,
            filters: Vec::new(),
            checkpoints: false,
            count: None,
        }
    }

    const ID: &str = "0123456789abcdef0123456789abcdef";
    const TIME: &str = "2026-11-24T02:30:00.000000Z";

    fn event(kind: &str, data: &Value) -> Event {
        let event = json!({
            "specversion": "1.0", "id": "7", "source": "vatra://LT/ab", "type": kind, "subject": ID, "time": TIME,
            "datacontenttype": "application/json", "cursor": "ab.7", "data": data,
        });
        serde_json::from_value(event).unwrap()
    }

    #[test]
    fn stream_resumes_from_last_cursor() {
        let args = TailArgs {
            from_start: true,
            filters: vec![("owner".into(), "LT".into())],
            ..args()
        };

        let mut out = Printer::new(true);
        let mut tail = Tail {
            args: &args,
            out: &mut out,
            cursor: None,
            printed: 0,
            events: 0,
            last_ack: None,
        };
        assert_eq!(
            tail.request().encode().unwrap().target(),
            "/api/v1/stream.ndjson?from=start&owner=LT"
        );

        tail.handle_event(
            &event(
                "vatra.checkpoint",
                &json!({"position": 7, "caught_up": true, "ready": true, "isolated": false}),
            ),
            b"",
        )
        .unwrap();
        assert_eq!(
            tail.request().encode().unwrap().target(),
            "/api/v1/stream.ndjson?cursor=ab.7&owner=LT"
        );
        assert_eq!(tail.printed, 0);
        assert_eq!(tail.events, 1);
    }

    #[test]
    fn left_event_shows_cause() {
        let alert = json!({
            "record": "alert", "id": ID, "code": "108M-SBXH", "owner": "LT", "writers": ["LT"], "kind": "outage",
            "status": "cancelled", "cancel_disputed": false, "class": "flash", "title": "Grid down", "severity": "severe",
            "tlp": "green", "sectors": ["energy"], "issued_at": TIME, "modified_at": TIME, "version": [],
            "newer_than_node": false,
        });
        let left = Event {
            cause: Some("vatra.alert.cancelled".to_owned()),
            ..event("vatra.alert.left", &alert)
        };
        let line = format_event(&left);
        assert!(
            line.contains("02:30:00 alert.left") && line.contains("(cancelled) Grid down"),
            "{line}"
        );

        let line = format_event(&event(
            "vatra.alert.left",
            &json!({"id": ID, "kind": "alert"}),
        ));
        assert!(line.contains("04HM-ASW9 no longer visible"), "{line}");
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let is_transient = |status: u16| {
            Error::Rejected(Problem::new(
                status.try_into().unwrap(),
                "kind",
                "Title",
                "detail",
            ))
            .is_transient()
        };
        assert!(is_transient(503) && is_transient(429));
        assert!(!is_transient(401) && !is_transient(400));
    }
}
