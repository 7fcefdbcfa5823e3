//! Live display of the demo. Redraws in place on a terminal, and prints plain lines otherwise.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anstyle::{AnsiColor, Style};
use serde_json::Value;

use super::short_digest;
use crate::lab::{Client, Event, Lab, Start, StreamSubscriber, text};

/// Width of the display in columns.
const WIDTH: usize = 100;
/// Number of recent events displayed.
const ARRIVALS_SHOWN: usize = 9;
/// Number of recent notes displayed.
const NOTES_SHOWN: usize = 6;
/// Refresh interval on a terminal.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between progress lines when the output is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Capacity of the channel to the rendering thread.
const MESSAGES_MAX: usize = 64;

const BOLD: Style = Style::new().bold();
const GOOD: Style = AnsiColor::Green.on_default();
const BAD: Style = AnsiColor::Red.on_default().bold();
const FAINT: Style = Style::new().dimmed();

enum Message {
    Step(String),
    Note(String),
}

/// Handle to the display. Rendering has its own thread, so that it continues while the demo waits.
pub(super) struct Screen {
    messages: SyncSender<Message>,
    thread: JoinHandle<()>,
}

impl Screen {
    /// Subscribes to the event stream of every node and starts rendering.
    pub(super) fn open(lab: &Lab) -> anyhow::Result<Screen> {
        let mut nodes = Vec::with_capacity(lab.len());
        for node in lab.nodes() {
            nodes.push(NodeView {
                name: node.name().to_owned(),
                member: node.member().to_owned(),
                client: node.client().clone(),
                follower: node.client().follow(Start::Now)?,
                seen: 0,
                status: Value::Null,
            });
        }

        let (messages, inbox) = sync_channel(MESSAGES_MAX);
        let board = Renderer {
            nodes,
            begin: Instant::now(),
            step: String::new(),
            notes: VecDeque::new(),
            arrivals: VecDeque::new(),
            live: std::io::stdout().is_terminal(),
            lines_drawn: 0,
        };
        let thread = std::thread::Builder::new()
            .name("screen".to_owned())
            .spawn(move || board.run(&inbox))?;
        Ok(Screen { messages, thread })
    }

    /// Sets the headline to the description of the current step.
    pub(super) fn step(&self, text: &str) {
        // Sending fails only if the rendering thread has exited. The demo continues without it.
        let _undrawn = self.messages.send(Message::Step(text.to_owned()));
    }

    /// Adds a line to the list of notes.
    pub(super) fn note(&self, text: &str) {
        let _undrawn = self.messages.send(Message::Note(text.to_owned()));
    }

    /// Renders a final frame and stops the rendering thread.
    pub(super) fn close(self) {
        drop(self.messages);
        let _panicked = self.thread.join();
    }
}

struct NodeView {
    name: String,
    member: String,
    client: Client,
    follower: StreamSubscriber,
    seen: usize,
    status: Value,
}

struct Renderer {
    nodes: Vec<NodeView>,
    begin: Instant,
    step: String,
    notes: VecDeque<String>,
    arrivals: VecDeque<String>,
    live: bool,
    lines_drawn: usize,
}

impl Renderer {
    fn run(mut self, inbox: &Receiver<Message>) {
        let every = if self.live {
            REDRAW_INTERVAL
        } else {
            PROGRESS_INTERVAL
        };

        let mut due = Instant::now();
        loop {
            match inbox.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(message) => self.add(message),
                Err(RecvTimeoutError::Timeout) => {
                    self.poll();
                    self.render();
                    due = Instant::now() + every;
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }

        self.poll();
        self.render();
    }

    fn add(&mut self, message: Message) {
        match message {
            Message::Step(text) => {
                if !self.live {
                    println!("\n[{:>5.1} s] {text}", self.begin.elapsed().as_secs_f64());
                }
                self.step = text;
            }
            Message::Note(text) => {
                if !self.live {
                    println!("  - {text}");
                }

                self.notes.push_back(format!(
                    "{:>5.1} s  {text}",
                    self.begin.elapsed().as_secs_f64()
                ));

                if self.notes.len() > NOTES_SHOWN {
                    self.notes.pop_front();
                }
            }
        }
    }

    /// Polls the status of every node and collects the alert events received since the last poll.
    fn poll(&mut self) {
        let mut arrived = Vec::new();
        for node in &mut self.nodes {
            node.status = node.client.status().unwrap_or(Value::Null);
            let events = node.follower.events_after(node.seen);
            node.seen += events.len();
            let alerts = events
                .into_iter()
                .filter(|event| event.kind.starts_with("vatra.alert."));
            arrived.extend(
                alerts.map(|event| (event.at, format_arrival(&node.name, &event, self.begin))),
            );
        }

        arrived.sort();
        self.arrivals
            .extend(arrived.into_iter().map(|(_, line)| line));
        let surplus = self.arrivals.len().saturating_sub(ARRIVALS_SHOWN);
        self.arrivals.drain(..surplus);
    }

    fn render(&mut self) {
        if !self.live {
            let nodes: Vec<String> = self
                .nodes
                .iter()
                .map(|node| {
                    let digest = short_digest(&text(&node.status, "digest"));
                    format!(
                        "{} {} alerts, {}, {digest}",
                        node.name,
                        node.status["alerts"],
                        links(&node.status, false)
                    )
                })
                .collect();
            println!("  {}", clip(&nodes.join(" | "), WIDTH + 40));
            return;
        }

        let lines = self.lines();
        let mut frame = String::new();
        if self.lines_drawn > 0 {
            frame.push_str(&format!("\x1b[{}A\r", self.lines_drawn));
        }

        for line in &lines {
            frame.push_str(line);
            frame.push_str("\x1b[K\n");
        }

        frame.push_str("\x1b[J");
        self.lines_drawn = lines.len();
        let mut out = anstream::stdout().lock();

        // A closed terminal must not fail the demo.
        let _gone = out.write_all(frame.as_bytes()).and_then(|()| out.flush());
    }

    /// Returns the lines of one frame. The line count is constant, so that the display does not jump.
    fn lines(&self) -> Vec<String> {
        let clock = format!("{:>5.1} s", self.begin.elapsed().as_secs_f64());
        let mut lines = vec![
            String::new(),
            format!(
                "{BOLD}Vatra demo{BOLD:#}  UA, LT and PL: three processes, QUIC links, separate stores    {clock}"
            ),
            String::new(),
            format!("  {BOLD}{}{BOLD:#}", clip(&self.step, WIDTH - 2)),
            String::new(),
            format!(
                "  {FAINT}{:<6} {:<24} {:>7}  {:<30} {:<12}{FAINT:#}",
                "node", "links", "alerts", "lag", "digest"
            ),
        ];

        for node in &self.nodes {
            // Compute the padding from the plain text, because colour codes have no width.
            let plain = links(&node.status, false);
            let padding = " ".repeat(24usize.saturating_sub(plain.chars().count()));
            lines.push(format!(
                "  {:<6} {}{padding} {:>7}  {:<30} {:<12}",
                node.name,
                links(&node.status, true),
                node.status["alerts"].to_string(),
                clip(&format_lag(&node.status, &node.member), 30),
                short_digest(&text(&node.status, "digest")),
            ));
        }

        lines.push(String::new());
        for index in 0..ARRIVALS_SHOWN {
            lines.push(format!(
                "  {}",
                self.arrivals.get(index).map_or("", String::as_str)
            ));
        }

        lines.push(String::new());
        for index in 0..NOTES_SHOWN {
            lines.push(format!(
                "  {FAINT}{}{FAINT:#}",
                clip(self.notes.get(index).map_or("", String::as_str), WIDTH - 2)
            ));
        }

        lines
    }
}

/// Formats an event as one line: time, receiving node, event type, owner, severity and title.
fn format_arrival(node: &str, event: &Event, begin: Instant) -> String {
    let view = &event.body["data"];
    let verb = event.kind.rsplit('.').next().unwrap_or_default();
    let at = event.at.saturating_duration_since(begin).as_secs_f64();
    let owner = text(view, "owner");
    let severity = text(view, "severity");
    clip(
        &format!(
            "{at:>5.1} s  {node:<5} {verb:<9} {owner:<3} {severity:<8} {}",
            text(view, "title")
        ),
        WIDTH - 2,
    )
}

fn links(status: &Value, coloured: bool) -> String {
    let Some(mut links) = status["links"].as_array().cloned() else {
        return "not responding".to_owned();
    };

    links.sort_by_key(|link| text(link, "member"));
    let labels: Vec<String> = links
        .iter()
        .map(|link| {
            let up = link["state"] == "up";
            let plain = format!(
                "{} {}",
                text(link, "member"),
                if up { "up" } else { "down" }
            );

            let style = if up { GOOD } else { BAD };
            if coloured {
                format!("{style}{plain}{style:#}")
            } else {
                plain
            }
        })
        .collect();

    if labels.is_empty() {
        "no links".to_owned()
    } else {
        labels.join("  ")
    }
}

/// Formats the node's replication lag behind each other member, in entries and seconds.
fn format_lag(status: &Value, own_member: &str) -> String {
    let entry = |member: String, lag: &Value| {
        let entries = lag["entries"].as_f64().unwrap_or(0.0);
        let seconds = lag["seconds"].as_f64().unwrap_or(0.0);
        let shown = member != own_member && (entries > 0.0 || seconds >= 1.0);
        if !shown {
            return None;
        }

        Some(format!("{member} {entries:.0} entries {seconds:.0} s"))
    };
    let shown: Vec<String> = match &status["behind"] {
        Value::Object(members) => members
            .iter()
            .filter_map(|(member, lag)| entry(member.clone(), lag))
            .collect(),
        Value::Array(items) => items
            .iter()
            .filter_map(|lag| entry(text(lag, "member"), lag))
            .collect(),
        _ => Vec::new(),
    };

    if !shown.is_empty() {
        return shown.join(", ");
    }

    // An isolated node cannot know how far behind it is.
    let links = status["links"].as_array().map_or(&[][..], Vec::as_slice);
    let is_isolated = !links.is_empty() && links.iter().all(|link| link["state"] != "up");
    if is_isolated {
        "unknown (isolated)".to_owned()
    } else {
        "none".to_owned()
    }
}

/// Truncates `text` to `width` characters and removes control characters, which could move the cursor.
fn clip(text: &str, width: usize) -> String {
    let mut clean: String = text
        .chars()
        .filter(|character| !character.is_control())
        .take(width + 1)
        .collect();
    if clean.chars().count() > width {
        clean = clean.chars().take(width.saturating_sub(1)).collect();
        clean.push('…');
    }

    clean
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lag_is_parsed_from_objects_and_arrays() {
        let object = json!({"behind": {"LT": {"entries": 3, "seconds": 12.2}, "PL": {"entries": 0, "seconds": 0}}});
        assert_eq!(format_lag(&object, "UA"), "LT 3 entries 12 s");
        let list = json!({"behind": [{"member": "UA", "entries": 9, "seconds": 1}]});
        assert_eq!(format_lag(&list, "UA"), "none");
        let alone = json!({"behind": {}, "links": [{"member": "LT", "state": "down"}]});
        assert_eq!(format_lag(&alone, "UA"), "unknown (isolated)");
    }

    #[test]
    fn clip_strips_control_characters_and_truncates() {
        assert_eq!(clip("a\x1b[2Jb\nc", 10), "a[2Jbc");
        assert_eq!(clip("abcdef", 4), "abc…");
        assert_eq!(clip("abcd", 4), "abcd");
    }
}
