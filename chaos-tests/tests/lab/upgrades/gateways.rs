//! Models of PagerDuty and of a mail relay, which record what reaches people.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use anyhow::Result;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::text;
use parking_lot::Mutex;

/// A receiver of the Events API v2. It keeps one incident for each `dedup_key`, and rings only when it opens one.
pub(super) struct PagerDuty {
    receiver: Receiver,
}

/// An incident in [`PagerDuty`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Incident {
    /// The text with which it has rung.
    pub(super) summary: String,
    pub(super) is_open: bool,
}

/// An SMTP server that accepts every message. It keeps listening until the process exits.
pub(super) struct MailRelay {
    pub(super) url: String,
    messages: Arc<Mutex<Vec<String>>>,
}

impl PagerDuty {
    pub(super) fn start() -> Result<PagerDuty> {
        Ok(PagerDuty {
            receiver: Receiver::start()?,
        })
    }

    pub(super) fn url(&self) -> String {
        text(&self.receiver.sink(), "url")
    }

    /// Returns all incidents so far, oldest first.
    pub(super) fn incidents(&self) -> Vec<Incident> {
        let mut incidents = Vec::<Incident>::new();
        let mut open = BTreeMap::<String, usize>::new();
        for event in self.receiver.events() {
            let key = text(&event, "dedup_key");
            if event["event_action"] == "resolve" {
                if let Some(index) = open.remove(&key) {
                    incidents[index].is_open = false;
                }
            } else if *open.entry(key).or_insert(incidents.len()) == incidents.len() {
                incidents.push(Incident {
                    summary: text(&event["payload"], "summary"),
                    is_open: true,
                });
            }
        }

        incidents
    }
}

impl MailRelay {
    pub(super) fn start() -> Result<MailRelay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let url = format!("smtp://{}", listener.local_addr()?);
        let messages = Arc::<Mutex<Vec<String>>>::default();

        let shared = messages.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let messages = shared.clone();
                thread::spawn(move || receive_mail(&stream, &messages));
            }
        });
        Ok(MailRelay { url, messages })
    }

    /// Returns the subject and the references of each message so far, oldest first. The latter have the ID of the alert.
    pub(super) fn messages(&self) -> Vec<String> {
        self.messages.lock().clone()
    }
}

fn receive_mail(mut stream: &TcpStream, messages: &Mutex<Vec<String>>) -> io::Result<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    stream.write_all(b"220 relay\r\n")?;

    while let Some(command) = lines.next() {
        if command == "DATA" {
            stream.write_all(b"354 continue\r\n")?;
            let mut headers = Vec::from_iter(lines.by_ref().take_while(|line| !line.is_empty()));
            headers.retain(|line| line.starts_with("Subject:") || line.starts_with("References:"));
            if lines.any(|line| line == ".") {
                messages.lock().push(headers.join(" "));
            }
        }
        stream.write_all(b"250 ok\r\n")?;
    }
    Ok(())
}
