//! Webhook, mail and syslog servers that can be slow, limited, selective or down.
//!
//! | Server | Follows |
//! |---|---|
//! | Webhook and chat | CloudEvents, "HTTP 1.1 Web Hooks for Event Delivery", section 2.2. Its HTTP 403 is a firewall's, and has no body. |
//! | Mail | RFC 5321, section 3.3, and Exim's limit of ten mails on one connection |
//! | Syslog | RFC 6587, "Message Transfer": non-transparent framing with line feeds, as rsyslog's `imtcp` reads it. While it is down, it acts like HAProxy. |

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::clock::wall;

/// The text that a selective webhook rejects by default.
pub(crate) const FILTERED: &str = "filtered phrase";
/// The mailbox that always works, and the one that a selective relay defers.
pub(crate) const DESK: &str = "desk@cert.example";
pub(crate) const ABSENT: &str = "absent@cert.example";

pub(crate) type Connection = BufReader<TcpStream>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Webhook,
    Chat,
    Mail,
    Syslog,
    /// A webhook that accepts any JSON, for a preset or a template.
    Gateway,
}

/// How a webhook responds to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Status(u16),
    /// It does not respond.
    Timeout,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Behaviour {
    /// Time from a request to its response.
    pub(crate) delay: Duration,
    /// Syslog has no way to express this, nor `is_selective`.
    pub(crate) limit: Option<RateLimit>,
    /// Whether the receiver rejects [`FILTERED`], or defers [`ABSENT`].
    pub(crate) is_selective: bool,
    pub(crate) is_down: bool,
    /// The answer of a webhook to what it filters.
    pub(crate) when_filtered: Answer,
    /// The answer of a webhook that is down.
    pub(crate) when_down: Answer,
}

/// After each `count` messages, the receiver refuses all for `pause`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RateLimit {
    pub(crate) count: usize,
    pub(crate) pause: Duration,
}

/// A message that a receiver has accepted.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) at: WallMs,
    pub(crate) record: RecordId,
    /// The recipient of a mail, or else [`DESK`].
    pub(crate) mailbox: &'static str,
    /// The ID by which the receiver discards duplicates. Chat has none.
    pub(crate) id: Option<String>,
    /// The first line of a post, the subject of a mail, or the type of an event.
    pub(crate) headline: String,
    /// The record in an event, or the whole body that a gateway has received.
    pub(crate) data: Value,
    /// The whole text of a post or a mail.
    pub(crate) text: String,
}

#[derive(Clone)]
pub(crate) struct Receiver {
    pub(crate) kind: Kind,
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

pub(crate) struct State {
    pub(crate) behaviour: Behaviour,
    pub(crate) messages: Vec<Message>,
    /// The times of the requests that a webhook has refused, in one series for each accepted request before them.
    pub(crate) refusals: Vec<Vec<Instant>>,
    /// The mailboxes that the relay rejects permanently.
    pub(crate) unknown_mailboxes: Vec<&'static str>,
    /// The text that the webhook rejects while it is selective.
    pub(crate) filtered: &'static str,
    /// Time from a connection to the relay's greeting.
    pub(crate) greeting_delay: Duration,
    /// The response of a webhook to every request, while it refuses the sender.
    pub(crate) http_refusal: Option<String>,
    /// The command that the relay refuses, and its reply. The end of a mail is the command `.`.
    pub(crate) smtp_refusal: Option<(&'static str, &'static str)>,
    paused_until: Instant,
}

impl Answer {
    pub(crate) const OK: Answer = Answer::Status(200);

    /// Returns whether a sink takes this answer for a verdict on the message.
    pub(crate) fn is_rejection(self) -> bool {
        matches!(self, Answer::Status(403 | 409 | 422 | 500))
    }

    /// Sends the answer after `delay`. Fails when the client closes a connection that has timed out.
    pub(crate) async fn send(self, connection: &mut Connection, delay: Duration) -> io::Result<()> {
        let Answer::Status(status) = self else {
            return connection.read_u8().await.map(drop);
        };

        sleep(delay).await;
        let response = format!("HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n\r\n");
        connection.write_all(response.as_bytes()).await
    }
}

impl Behaviour {
    pub(crate) const PROMPT: Behaviour = Behaviour {
        delay: Duration::ZERO,
        limit: None,
        is_selective: false,
        is_down: false,
        when_filtered: Answer::Status(403),
        when_down: Answer::Status(502),
    };
}

impl Default for Behaviour {
    fn default() -> Behaviour {
        Behaviour::PROMPT
    }
}

impl Kind {
    pub(crate) const ALL: [Kind; 4] = [Kind::Webhook, Kind::Chat, Kind::Mail, Kind::Syslog];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Webhook => "webhook",
            Kind::Chat => "chat",
            Kind::Mail => "mail",
            Kind::Syslog => "syslog",
            Kind::Gateway => "gateway",
        }
    }

    pub(crate) fn is_for_people(self) -> bool {
        matches!(self, Kind::Chat | Kind::Mail)
    }

    pub(crate) fn mailboxes(self) -> &'static [&'static str] {
        match self {
            Kind::Mail => &[ABSENT, DESK],
            _ => &[DESK],
        }
    }
}

impl Receiver {
    pub(crate) async fn start(kind: Kind, behaviour: Behaviour) -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = State {
            behaviour,
            messages: Vec::new(),
            refusals: vec![Vec::new()],
            unknown_mailboxes: Vec::new(),
            filtered: FILTERED,
            greeting_delay: Duration::ZERO,
            http_refusal: None,
            smtp_refusal: None,
            paused_until: Instant::now(),
        };
        let receiver = Receiver {
            kind,
            address: listener.local_addr().unwrap(),
            state: Arc::new(Mutex::new(state)),
        };

        let server = receiver.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream));
            }
        });
        receiver
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the settings of a sink for this receiver.
    pub(crate) fn config(&self) -> Value {
        let url = |scheme| format!("{scheme}://{}", self.address);
        let mut config = match self.kind {
            Kind::Webhook | Kind::Chat | Kind::Gateway => {
                json!({"kind": "webhook", "url": url("http"), "allow_private": true})
            }
            Kind::Mail => {
                json!({"kind": "email", "url": url("smtp"), "from": DESK, "to": [ABSENT, DESK]})
            }
            Kind::Syslog => json!({"kind": "syslog", "url": url("tcp")}),
        };

        config["tlp"] = "green".into();
        if self.kind == Kind::Chat {
            config["preset"] = "slack".into();
        }
        config
    }

    async fn serve(self, stream: TcpStream) -> io::Result<()> {
        // Nagle's algorithm would wait in real time.
        stream.set_nodelay(true)?;

        let connection = BufReader::new(stream);
        match self.kind {
            Kind::Webhook | Kind::Chat | Kind::Gateway => self.serve_http(connection).await,
            Kind::Mail => self.serve_smtp(connection).await,
            Kind::Syslog => self.serve_syslog(connection).await,
        }
    }

    async fn serve_http(&self, mut connection: Connection) -> io::Result<()> {
        loop {
            let body = read_request(&mut connection).await?;

            let refusal = self.state().http_refusal.clone();
            if let Some(response) = refusal {
                self.note_refusal();
                connection.write_all(response.as_bytes()).await?;
                continue;
            }

            let behaviour = self.state().behaviour;
            let answer = if behaviour.is_down {
                behaviour.when_down
            } else if self.is_limiting() {
                Answer::Status(429)
            } else if behaviour.is_selective && body.contains(self.state().filtered) {
                behaviour.when_filtered
            } else {
                Answer::OK
            };

            if answer == Answer::OK && self.kind == Kind::Gateway {
                // A request for Splunk can have several objects.
                for data in serde_json::Deserializer::from_str(&body).into_iter() {
                    self.accept(Message {
                        data: data.unwrap(),
                        ..Message::new("", "")
                    });
                }
            } else if answer == Answer::OK {
                self.accept(match self.kind {
                    Kind::Chat => Message::from_post(&body),
                    _ => Message::from_event(&body),
                });
            } else {
                self.note_refusal();
            }
            answer.send(&mut connection, behaviour.delay).await?;
        }
    }

    async fn serve_smtp(&self, mut connection: Connection) -> io::Result<()> {
        let behaviour = self.state().behaviour;
        if behaviour.is_down {
            return Ok(());
        }

        let greeting_delay = self.state().greeting_delay;
        sleep(greeting_delay).await;

        let mut mail_count = 0;
        let mut mailbox = DESK;
        let mut reply = "220 ready\r\n";
        loop {
            connection.write_all(reply.as_bytes()).await?;
            let command = read_until(&mut connection, "\r\n").await?;

            reply = "250 ok\r\n";
            if let Some(refusal) = self.refusal_of(&command) {
                reply = refusal;
            } else if command.starts_with("RCPT") {
                mailbox = if command.contains(ABSENT) {
                    ABSENT
                } else {
                    DESK
                };
                if self.is_limiting() || (behaviour.is_selective && mailbox == ABSENT) {
                    reply = "452 try again later\r\n";
                } else if self.state().unknown_mailboxes.contains(&mailbox) {
                    reply = "550 unknown user\r\n";
                }
            } else if command.starts_with("DATA") {
                connection.write_all(b"354 continue\r\n").await?;
                let mail = read_until(&mut connection, "\r\n.\r\n").await?;
                if let Some(refusal) = self.refusal_of(".") {
                    reply = refusal;
                    continue;
                }

                // Exim accepts further mails too, but leaves them for its next queue run.
                mail_count += 1;
                if mail_count <= 10 {
                    self.accept(Message::from_mail(&mail, mailbox));
                }
                sleep(behaviour.delay).await;
            }
        }
    }

    async fn serve_syslog(&self, mut connection: Connection) -> io::Result<()> {
        let behaviour = self.state().behaviour;
        let mut lines = String::new();
        let read = connection.read_to_string(&mut lines);

        // HAProxy tries a server for three seconds, and then closes in order.
        if behaviour.is_down {
            let deadline = Instant::now() + Duration::from_secs(3);
            let _ = timeout_at(deadline, read).await;
            sleep_until(deadline).await;
            return Ok(());
        }

        sleep(behaviour.delay).await;
        read.await?;
        for line in lines.lines() {
            self.accept(Message::from_event(&line[line.find('{').unwrap()..]));
        }
        Ok(())
    }

    fn note_refusal(&self) {
        if let Some(series) = self.state().refusals.last_mut() {
            series.push(Instant::now());
        }
    }

    fn refusal_of(&self, command: &str) -> Option<&'static str> {
        let (refused, reply) = self.state().smtp_refusal?;
        command.starts_with(refused).then_some(reply)
    }

    fn is_limiting(&self) -> bool {
        Instant::now() < self.state().paused_until
    }

    fn accept(&self, message: Message) {
        let Message {
            at,
            record,
            mailbox,
            headline,
            id,
            ..
        } = &message;
        println!("{at} {:?} {mailbox} {record} {headline} {id:?}", self.kind);

        let mut state = self.state();
        state.messages.push(message);
        state.refusals.push(Vec::new());
        if let Some(limit) = state.behaviour.limit
            && state.messages.len().is_multiple_of(limit.count)
        {
            state.paused_until = Instant::now() + limit.pause;
        }
    }
}

impl Message {
    fn new(record: &str, headline: &str) -> Message {
        Message {
            at: wall(),
            // A page is in a thread of its own.
            record: record.parse().unwrap_or(RecordId([0; 16])),
            mailbox: DESK,
            id: None,
            headline: headline.to_owned(),
            data: Value::Null,
            text: String::new(),
        }
    }

    fn from_event(json: &str) -> Message {
        let event: Value = serde_json::from_str(json).unwrap();
        let attribute = |name: &str| event[name].as_str().unwrap();
        Message {
            id: Some(attribute("id").to_owned()),
            data: event["data"].clone(),
            ..Message::new(attribute("subject"), attribute("type"))
        }
    }

    fn from_post(json: &str) -> Message {
        let post: Value = serde_json::from_str(json).unwrap();
        let text = post["text"].as_str().unwrap();
        let (_, record) = text.trim_end_matches('`').rsplit_once(' ').unwrap();
        Message {
            text: text.to_owned(),
            ..Message::new(record, text.lines().next().unwrap())
        }
    }

    fn from_mail(mail: &str, mailbox: &'static str) -> Message {
        let unfolded = mail.replace("\r\n ", " ");
        let (record, _) = header(&unfolded, "References")[1..]
            .split_once('@')
            .unwrap();
        Message {
            mailbox,
            id: Some(header(&unfolded, "Message-ID").to_owned()),
            text: mail.replace("=\r\n", ""),
            ..Message::new(record, header(&unfolded, "Subject"))
        }
    }
}

/// Reads one HTTP request, and returns its body.
pub(crate) async fn read_request(connection: &mut Connection) -> io::Result<String> {
    let head = read_until(connection, "\r\n\r\n").await?;
    let mut body = vec![0; header(&head, "content-length").parse().unwrap()];
    connection.read_exact(&mut body).await?;
    Ok(String::from_utf8(body).unwrap())
}

pub(crate) async fn read_until(connection: &mut Connection, end: &str) -> io::Result<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        if connection.read_line(&mut text).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(text)
}

fn header<'a>(message: &'a str, name: &str) -> &'a str {
    let mut headers = message.lines().filter_map(|line| line.split_once(':'));
    headers.find(|(key, _)| *key == name).unwrap().1.trim()
}
