//! A webhook whose answers follow a script.
//!
//! The statuses mean what they do in CloudEvents, "HTTP 1.1 Web Hooks for Event Delivery", section 2.2.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use vatra_protocol::RecordId;

use crate::receivers::{Answer, read_request};

/// Decides the answer to each request.
pub(super) type Script = Box<dyn FnMut(&mut Request) -> Answer + Send>;

pub(super) struct Request {
    /// Seconds since the start of the history.
    pub(super) at: f64,
    pub(super) title: String,
    /// The last word of the event type.
    pub(super) kind: String,
    /// The number of other nodes that made a request before the sender's first one.
    pub(super) node: usize,
    /// A script sets this if the receiver acts on the event although its answer is a failure.
    pub(super) has_effect: bool,
}

#[derive(Default)]
pub(super) struct Log {
    /// The second at which the receiver first acted on each kind of event of each record.
    pub(super) arrivals: BTreeMap<(RecordId, String), f64>,
    pub(super) repeats: u32,
    pub(super) refused: u32,
    /// The number of requests that came from another node than the one before.
    pub(super) handovers: u32,
}

#[derive(Clone)]
pub(super) struct Webhook {
    address: SocketAddr,
    latency: Duration,
    state: Arc<Mutex<State>>,
}

struct State {
    script: Script,
    started_at: Instant,
    /// The senders, in the order of their first requests.
    nodes: Vec<Value>,
    last_node: usize,
    log: Log,
}

impl Webhook {
    pub(super) async fn start(script: Script, latency: Duration) -> Webhook {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = State {
            script,
            started_at: Instant::now(),
            nodes: Vec::new(),
            last_node: 0,
            log: Log::default(),
        };
        let webhook = Webhook {
            address: listener.local_addr().unwrap(),
            latency,
            state: Arc::new(Mutex::new(state)),
        };

        let server = webhook.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream));
            }
        });
        webhook
    }

    /// Returns the settings of a sink. Its template adds the name of the sending node to each event.
    pub(super) fn config(&self) -> Value {
        json!({
            "kind": "webhook", "url": format!("http://{}", self.address), "allow_private": true,
            "tlp": "green", "template": r#"{"host": {{ node }}, "event": {{ event }} }"#,
        })
    }

    pub(super) fn start_clock(&self) {
        self.state.lock().started_at = Instant::now();
    }

    /// Returns the seconds since the start of the history.
    pub(super) fn now(&self) -> f64 {
        self.state.lock().started_at.elapsed().as_secs_f64()
    }

    pub(super) fn log(&self) -> MappedMutexGuard<'_, Log> {
        MutexGuard::map(self.state.lock(), |state| &mut state.log)
    }

    async fn serve(self, stream: TcpStream) -> io::Result<()> {
        // Nagle's algorithm would wait in real time.
        stream.set_nodelay(true)?;

        let mut connection = BufReader::new(stream);
        loop {
            let body = read_request(&mut connection).await?;
            let answer = self.state.lock().answer(&body);
            answer.send(&mut connection, self.latency).await?;
        }
    }
}

impl State {
    fn answer(&mut self, body: &str) -> Answer {
        let body: Value = serde_json::from_str(body).unwrap();
        let event = &body["event"];
        let (_, kind) = event["type"].as_str().unwrap().rsplit_once('.').unwrap();

        let mut request = Request {
            at: self.started_at.elapsed().as_secs_f64(),
            title: event["data"]["title"].as_str().unwrap().to_owned(),
            kind: kind.to_owned(),
            node: self.note_sender(&body["host"]),
            has_effect: false,
        };
        let answer = (self.script)(&mut request);
        if answer != Answer::OK {
            self.log.refused += 1;
        }

        if answer == Answer::OK || request.has_effect {
            let record = event["subject"].as_str().unwrap().parse().unwrap();
            let key = (record, request.kind);
            if self.log.arrivals.contains_key(&key) {
                self.log.repeats += 1;
            }
            self.log.arrivals.entry(key).or_insert(request.at);
        }
        answer
    }

    /// Returns the number of the node with `name`.
    fn note_sender(&mut self, name: &Value) -> usize {
        if !self.nodes.contains(name) {
            self.nodes.push(name.clone());
        }

        let node = self.nodes.iter().position(|it| it == name).unwrap();
        if node != self.last_node {
            self.log.handovers += 1;
            self.last_node = node;
        }
        node
    }
}
