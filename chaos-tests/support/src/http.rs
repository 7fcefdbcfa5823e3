//! A minimal HTTP/1.1 server, on which the tests build webhook receivers, feeds, proxies and fake nodes.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

/// Serves a free port of `host` until the process exits, with one thread per connection, and returns the address.
///
/// If `respond` returns `None`, the connection is closed without a response. Fails if no port can be bound.
pub fn serve(
    host: Ipv4Addr,
    respond: impl Fn(Request) -> Option<Response> + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((host, 0))?;
    let address = listener.local_addr()?;

    let respond = Arc::new(respond);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let respond = respond.clone();
            thread::spawn(move || serve_connection(&stream, &*respond));
        }
    });
    Ok(address)
}

/// A request that the server has received.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method, such as `GET`.
    pub method: String,
    /// The path and query, or the absolute URL of a request to a proxy.
    pub path: String,
    /// The body, which is empty without a `Content-Length` header.
    pub body: Vec<u8>,
    headers: Vec<String>,
}

impl Request {
    /// Returns the value of the header `name`.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter().filter_map(|line| line.split_once(':'));
        let (_, value) = headers.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value.trim())
    }

    fn read(reader: &mut impl BufRead) -> Option<Request> {
        let mut lines = reader.lines().map_while(Result::ok);
        let first = lines.next()?;
        let mut words = first.split(' ');
        let mut request = Request {
            method: words.next()?.to_owned(),
            path: words.next()?.to_owned(),
            body: Vec::new(),
            headers: lines.take_while(|line| !line.is_empty()).collect(),
        };

        if let Some(length) = request.header("content-length") {
            request.body = vec![0; length.parse().ok()?];
            reader.read_exact(&mut request.body).ok()?;
        }
        Some(request)
    }
}

/// A response for the server to send.
pub struct Response {
    /// The status code.
    pub status: u16,
    /// Whether the connection stays open afterwards. By default it is closed.
    pub keeps_connection: bool,
    headers: String,
    declared_bytes: usize,
    body: String,
}

impl Response {
    /// Creates a response without a content type.
    pub fn new(status: u16, body: &str) -> Response {
        Response {
            status,
            keeps_connection: false,
            headers: String::new(),
            declared_bytes: body.len(),
            body: body.to_owned(),
        }
    }

    /// Creates a JSON response.
    pub fn json(status: u16, body: &impl ToString) -> Response {
        Response::new(status, &body.to_string()).with_header("Content-Type", "application/json")
    }

    /// Creates a plain text response.
    pub fn text(status: u16, body: &str) -> Response {
        Response::new(status, body).with_header("Content-Type", "text/plain")
    }

    /// Creates a response whose connection closes after `body`, before the declared length is reached.
    pub fn truncated(body: &str) -> Response {
        Response {
            declared_bytes: body.len() + 1,
            ..Response::text(200, body)
        }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Response {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

fn serve_connection(mut stream: &TcpStream, respond: impl Fn(Request) -> Option<Response>) {
    let mut reader = BufReader::new(stream);
    while let Some(response) = Request::read(&mut reader).and_then(&respond) {
        let connection = if response.keeps_connection {
            "keep-alive"
        } else {
            "close"
        };
        let message = format!(
            "HTTP/1.1 {} \r\n{}Connection: {connection}\r\nContent-Length: {}\r\n\r\n{}",
            response.status, response.headers, response.declared_bytes, response.body
        );

        if stream.write_all(message.as_bytes()).is_err() || !response.keeps_connection {
            return;
        }
    }
}
