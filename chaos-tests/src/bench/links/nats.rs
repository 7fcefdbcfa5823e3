//! Two NATS servers, tuned as a careful operator would tune them.
//!
//! They are joined as leaf nodes, with TLS, compression and a ping every 2 seconds. Urgent alerts have their own stream,
//! and the second site sources both streams. NATS runs without fsync, which favours it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{ADDRESSES, System};
use crate::lab::hosts::Host;
use crate::lab::system::{command, execute, poll_until};
use crate::lab::text;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Time that the leaf nodes get to connect. A source that is created earlier waits for its retry timer.
const LINK_TIME: Duration = Duration::from_secs(6);
/// Number of messages that are sent before their acknowledgements are read.
const WINDOW: usize = 200;

pub(super) struct Nats {
    publisher: Client,
    subscriber: Client,
    _dir: TempDir,
}

impl Nats {
    /// Starts `nats-server` on both hosts. The servers end with the namespace of this process.
    pub(super) fn start(hosts: &[Host; 2]) -> anyhow::Result<Nats> {
        let dir = tempfile::tempdir()?;
        let hub = ADDRESSES[0];
        let certify = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
             -subj /CN=hub -addext subjectAltName=IP:{hub}"
        );
        execute(command(&certify).current_dir(&dir))?;

        let listener = "listen: '0.0.0.0:7422', compression: s2_best, \
                        tls { cert_file: cert.pem, key_file: key.pem, timeout: 10 }";
        let remote = format!(
            "remotes: [{{ url: 'tls://{hub}:7422', compression: s2_best, first_info_timeout: '10s', \
             tls {{ ca_file: cert.pem, timeout: 10 }} }}]"
        );
        for (host, (site, leaf)) in hosts.iter().zip([("UA", listener), ("LT", &remote)]) {
            let config = format!(
                "server_name: {site}
                 listen: '127.0.0.1:4222'
                 ping_interval: '2s'
                 ping_max: 5
                 leafnodes {{ {leaf} }}
                 jetstream {{ domain: {site}, store_dir: {site} }}"
            );
            fs::write(dir.path().join(format!("{site}.conf")), config)?;
            host.command(&format!("nats-server -c {site}.conf"))
                .current_dir(&dir)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
        }
        thread::sleep(LINK_TIME);

        let mut publisher = Client::connect(&hosts[0], "publisher")?;
        let mut admin = Client::connect(&hosts[1], "admin")?;
        let subscriber = Client::connect(&hosts[1], "arrivals")?;
        for stream in ["routine", "urgent"] {
            let create = format!("$JS.API.STREAM.CREATE.{stream}");
            publisher.request(
                &create,
                &json!({"name": stream, "subjects": [stream], "storage": "file"}),
            )?;

            let source = json!({"name": stream, "external": {"api": "$JS.UA.API", "deliver": ""}});
            admin.request(
                &create,
                &json!({"name": stream, "sources": [source], "storage": "file"}),
            )?;

            let consumer = json!({"deliver_subject": "arrivals", "deliver_policy": "all", "ack_policy": "none"});
            let create = format!("$JS.API.CONSUMER.CREATE.{stream}");
            admin.request(&create, &json!({"stream_name": stream, "config": consumer}))?;
        }

        Ok(Nats {
            publisher,
            subscriber,
            _dir: dir,
        })
    }
}

impl System for Nats {
    fn publish(&mut self, alert: &Value) -> anyhow::Result<()> {
        self.publisher.request("urgent", alert)
    }

    fn import(&mut self, alerts: &[Value]) -> anyhow::Result<()> {
        for window in alerts.chunks(WINDOW) {
            for alert in window {
                self.publisher.send("routine", alert)?;
            }
            for _ in window {
                self.publisher.await_response()?;
            }
        }
        Ok(())
    }

    fn take_arrivals(&mut self) -> Vec<(String, Instant)> {
        let messages = self.subscriber.messages.try_iter();
        messages
            .map(|(alert, at)| (text(&alert, "title"), at))
            .collect()
    }
}

/// A minimal client that subscribes to one subject, which is also the subject of its responses.
struct Client {
    socket: TcpStream,
    inbox: &'static str,
    messages: Receiver<(Value, Instant)>,
}

impl Client {
    fn connect(host: &Host, inbox: &'static str) -> anyhow::Result<Client> {
        let connecting = host.spawn(|| {
            let mut socket = None;
            poll_until(TIMEOUT, || {
                socket = TcpStream::connect("127.0.0.1:4222").ok();
                socket.is_some()
            });
            socket
        })?;
        let socket = connecting.join().ok().flatten();
        let mut socket = socket.context("nats-server does not listen; is it installed?")?;
        socket.set_nodelay(true)?;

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

    fn send(&mut self, subject: &str, value: &Value) -> anyhow::Result<()> {
        let payload = value.to_string();
        let message = format!(
            "PUB {subject} {} {}\r\n{payload}\r\n",
            self.inbox,
            payload.len()
        );
        Ok(self.socket.write_all(message.as_bytes())?)
    }

    fn await_response(&self) -> anyhow::Result<()> {
        let (response, _) = self
            .messages
            .recv_timeout(TIMEOUT)
            .context("NATS does not respond")?;
        ensure!(response["error"].is_null(), "NATS: {response}");
        Ok(())
    }

    fn request(&mut self, subject: &str, value: &Value) -> anyhow::Result<()> {
        self.send(subject, value)?;
        self.await_response()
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
