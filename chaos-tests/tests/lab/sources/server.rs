//! A minimal HTTP server with entity tags, which also acts as a proxy.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};

pub(crate) struct Request {
    /// The path, or the absolute URL of a request to a proxy. For a MISP search, it is followed by `#` and the UUID.
    pub(crate) target: String,
    pub(crate) authorization: Option<String>,
    pub(crate) body: Value,
    pub(crate) status: u16,
}

#[derive(Default)]
struct State {
    files: BTreeMap<String, (u16, String)>,
    requests: Vec<Request>,
}

pub(crate) struct Server {
    pub(crate) url: String,
    state: Arc<Mutex<State>>,
}

impl Server {
    /// Starts a server that keeps listening until the process exits.
    pub(crate) fn start() -> anyhow::Result<Server> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let server = Server {
            url: format!("http://{}", listener.local_addr()?),
            state: Arc::default(),
        };
        let state = server.state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                serve(&state, &stream);
            }
        });
        Ok(server)
    }

    pub(crate) fn put(&self, target: &str, body: impl ToString) {
        self.respond(target, 200, &body.to_string());
    }

    /// Sets the response for `target`. The body of a redirect is its location.
    pub(crate) fn respond(&self, target: &str, status: u16, body: &str) {
        self.state
            .lock()
            .files
            .insert(target.to_owned(), (status, body.to_owned()));
    }

    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.lock().requests)
    }

    /// Removes the requests so far, and returns the status and target of each.
    pub(crate) fn take_log(&self) -> Vec<String> {
        self.take_requests()
            .iter()
            .map(|request| format!("{} {}", request.status, request.target))
            .collect()
    }
}

fn serve(state: &Mutex<State>, mut stream: &TcpStream) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(
        reader
            .by_ref()
            .lines()
            .map_while(|line| line.ok().filter(|line| !line.is_empty())),
    );
    let header = |name: &str| {
        head.iter()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    };
    let mut body = vec![0; header("content-length").map_or(Some(0), |length| length.parse().ok())?];
    reader.read_exact(&mut body).ok()?;

    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let path = head.first()?.split(' ').nth(1)?;
    let target = body["uuid"]
        .as_str()
        .map_or(path.to_owned(), |uuid| format!("{path}#{uuid}"));
    let (status, content) = state
        .lock()
        .files
        .get(&target)
        .cloned()
        .unwrap_or((404, String::new()));
    let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&content)[..8]));
    let (status, extra, content) = match status {
        200 if header("if-none-match") == Some(&etag) => (304, format!("ETag: {etag}"), ""),
        302 => (302, format!("Location: {content}"), ""),
        429 => (429, "Retry-After: 3600".to_owned(), ""),
        _ => (status, format!("ETag: {etag}"), content.as_str()),
    };

    let authorization = header("authorization").map(str::to_owned);
    state.lock().requests.push(Request {
        target,
        authorization,
        body,
        status,
    });

    let length = content.len();
    let response = format!(
        "HTTP/1.1 {status} \r\n{extra}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{content}"
    );
    stream.write_all(response.as_bytes()).ok()
}
