//! Minimal HTTP server that serves one scripted response per connection and can truncate it on purpose.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value;

/// Request received by the server.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) body: Vec<u8>,
    headers: Vec<(String, String)>,
}

impl Request {
    /// Returns the value of a header, given its lower-case name.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }
}

/// Scripted HTTP response.
pub(crate) struct FakeResponse {
    status: u16,
    content_type: &'static str,
    body: String,
    is_truncated: bool,
}

impl FakeResponse {
    pub(crate) fn json(status: u16, body: &Value) -> FakeResponse {
        FakeResponse {
            status,
            content_type: "application/json",
            body: body.to_string(),
            is_truncated: false,
        }
    }

    pub(crate) fn text(status: u16, body: String) -> FakeResponse {
        FakeResponse {
            status,
            content_type: "text/plain",
            body,
            is_truncated: false,
        }
    }

    /// Returns a response whose connection closes after `body`, before the declared length is reached.
    pub(crate) fn truncated(body: &str) -> FakeResponse {
        FakeResponse {
            status: 200,
            content_type: "text/plain",
            body: body.to_owned(),
            is_truncated: true,
        }
    }
}

/// Fake node API that records requests. Its thread runs until the test process exits.
pub(crate) struct FakeNode {
    url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl FakeNode {
    /// Starts serving on a free loopback port, calling `respond` for each request.
    pub(crate) fn start(respond: impl Fn(&Request) -> FakeResponse + Send + 'static) -> FakeNode {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a loopback port");
        let url = format!(
            "http://{}",
            listener.local_addr().expect("listener is bound")
        );
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&requests);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(request) = read_request(&stream) else {
                    continue;
                };
                let response = respond(&request);
                seen.lock().expect("mutex poisoned").push(request);
                write_response(stream, &response);
            }
        });
        FakeNode { url, requests }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns the requests received so far.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().expect("mutex poisoned").clone()
    }
}

fn read_request(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut line = || {
        let mut line = String::new();
        reader
            .read_line(&mut line)
            .ok()
            .filter(|length| *length > 0)?;
        Some(line.trim_end().to_owned())
    };
    let first = line()?;
    let mut words = first.split(' ');
    let method = words.next()?.to_owned();
    let path = words.next()?.to_owned();

    let mut headers = Vec::new();
    loop {
        let line = line()?;
        let Some((name, value)) = line.split_once(':') else {
            break;
        };
        headers.push((name.to_lowercase(), value.trim().to_owned()));
    }

    let mut request = Request {
        method,
        path,
        body: Vec::new(),
        headers,
    };
    let length = request.header("content-length").map_or(0, |length| {
        length.parse().expect("content-length is a number")
    });
    request.body.resize(length, 0);
    reader.read_exact(&mut request.body).ok()?;
    Some(request)
}

/// Writes a response, ignoring errors because the client may already have disconnected.
fn write_response(mut stream: TcpStream, response: &FakeResponse) {
    let content_length = response.body.len() + usize::from(response.is_truncated);
    let head = format!(
        "HTTP/1.1 {} X\r\ncontent-type: {}\r\ncontent-length: {content_length}\r\nconnection: close\r\n\r\n",
        response.status, response.content_type
    );
    let _ = stream
        .write_all(head.as_bytes())
        .and_then(|()| stream.write_all(response.body.as_bytes()));
}
