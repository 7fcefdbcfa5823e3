//! A minimal NATS client, for the comparisons with NATS JetStream.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::lab::system::poll_until;

/// Maximum time for a server to listen or to respond.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// Number of messages that a bulk import sends in one write.
const WINDOW: usize = 500;

/// A connection that subscribes to one subject, which is also the subject of its responses.
pub(super) struct Client {
    socket: TcpStream,
    inbox: String,
    /// The messages on that subject, with their arrival times.
    pub(super) messages: Receiver<(Value, Instant)>,
}

impl Client {
    /// Connects to the server at `address` as soon as it listens.
    pub(super) fn connect(address: SocketAddr) -> anyhow::Result<Client> {
        let mut socket = None;
        poll_until(TIMEOUT, || {
            socket = TcpStream::connect(address).ok();
            socket.is_some()
        });
        let mut socket = socket.context("nats-server does not listen; is it installed?")?;
        socket.set_nodelay(true)?;

        // Leaf nodes forward subjects, so an inbox must be unique across all sites.
        let inbox = format!("inbox.{:08x}", rand::random::<u32>());
        let options = json!({"verbose": false});
        write!(socket, "CONNECT {options}\r\nSUB {inbox} 1\r\n")?;

        let (sender, messages) = mpsc::channel();
        let reader = socket.try_clone()?;
        thread::spawn(move || read_messages(&reader, &sender));
        Ok(Client {
            socket,
            inbox,
            messages,
        })
    }

    /// Sends `value` to `subject`, and returns the response.
    pub(super) fn request(&self, subject: &str, value: &Value) -> anyhow::Result<Value> {
        self.send(subject, &[&value.to_string()])?;
        self.await_response()
    }

    /// Publishes each line of `lines` to `subject`, and waits for all acknowledgements.
    pub(super) fn import(&self, subject: &str, lines: &str) -> anyhow::Result<()> {
        let payloads = Vec::from_iter(lines.lines());

        // Send each window before the previous one is acknowledged, so that the server never waits for the client.
        let mut unacknowledged = 0;
        for window in payloads.chunks(WINDOW) {
            self.send(subject, window)?;
            self.await_responses(unacknowledged)?;
            unacknowledged = window.len();
        }
        self.await_responses(unacknowledged)
    }

    /// Creates the stream `name`, which stores the messages of the subject `name`.
    pub(super) fn create_stream(&self, name: &str) -> anyhow::Result<()> {
        let stream = json!({"name": name, "subjects": [name], "storage": "file"});
        self.request(&format!("$JS.API.STREAM.CREATE.{name}"), &stream)?;
        Ok(())
    }

    /// Creates the stream `name`, which copies the stream of the same name from the JetStream domain `site`.
    pub(super) fn source_stream(&self, name: &str, site: &str) -> anyhow::Result<()> {
        let external = json!({"api": format!("$JS.{site}.API"), "deliver": ""});
        let source = json!({"name": name, "external": external});
        let stream = json!({"name": name, "sources": [source], "storage": "file"});
        self.request(&format!("$JS.API.STREAM.CREATE.{name}"), &stream)?;
        Ok(())
    }

    /// Creates a push consumer that delivers `stream` to `subscriber`, without acknowledgements.
    pub(super) fn create_consumer(&self, stream: &str, subscriber: &Client) -> anyhow::Result<()> {
        // With its state on disk, a consumer would write for each delivery. A stream subscriber of Vatra does not.
        let config = json!({
            "deliver_subject": subscriber.inbox, "deliver_policy": "all", "ack_policy": "none", "mem_storage": true,
        });
        let consumer = json!({"stream_name": stream, "config": config});
        self.request(&format!("$JS.API.CONSUMER.CREATE.{stream}"), &consumer)?;
        Ok(())
    }

    /// Sends `payloads` to `subject` in one write, without waiting for the responses.
    pub(super) fn send(&self, subject: &str, payloads: &[&str]) -> anyhow::Result<()> {
        let inbox = &self.inbox;
        let mut messages = Vec::new();
        for payload in payloads {
            let length = payload.len();
            write!(messages, "PUB {subject} {inbox} {length}\r\n{payload}\r\n")?;
        }
        Ok((&self.socket).write_all(&messages)?)
    }

    fn await_responses(&self, count: usize) -> anyhow::Result<()> {
        for _ in 0..count {
            self.await_response()?;
        }
        Ok(())
    }

    fn await_response(&self) -> anyhow::Result<Value> {
        let (response, _) = self
            .messages
            .recv_timeout(TIMEOUT)
            .context("NATS does not respond")?;
        ensure!(response["error"].is_null(), "NATS: {response}");
        Ok(response)
    }
}

/// Forwards the messages on `socket` with their arrival times, and responds to pings, until the connection ends.
fn read_messages(
    mut socket: &TcpStream,
    messages: &Sender<(Value, Instant)>,
) -> anyhow::Result<()> {
    let mut reader = BufReader::new(socket);
    loop {
        let mut line = String::new();
        ensure!(reader.read_line(&mut line)? > 0, "the connection has ended");

        match Vec::from_iter(line.split_whitespace())[..] {
            ["PING"] => socket.write_all(b"PONG\r\n")?,
            ["MSG", .., length] => {
                let mut payload = vec![0; length.parse()?];
                reader.read_exact(&mut payload)?;
                messages.send((serde_json::from_slice(&payload)?, Instant::now()))?;
            }
            _ => {}
        }
    }
}
