//! A client of a Vatra site: publish once, follow, resume, acknowledge. Alerts are JSON as `/api/v1/openapi.json` describes it.
//!
//! ```no_run
//! # async fn example() -> Result<(), vatra_client::Error> {
//! let client = vatra_client::Client::new(&["http://127.0.0.1:4101"], "TOKEN", None)?;
//! let mut events = client.follow("siem", &[("min_severity", "severe")]);
//! loop {
//!     let event = events.next().await?;
//!     println!("{} {}", event.kind, event.data["title"]);
//!     events.acknowledge(&event).await?;
//! }
//! # }
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::http::request::Builder;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
pub use tokio_rustls::rustls;
use url::{Url, form_urlencoded};

/// A node that is silent for so long is gone: a stream has a checkpoint every 5 s.
const IO_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a publication is tried.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Bytes of an answer or an event.
const BYTES_MAX: usize = 16 << 20;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a call has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument cannot be used.
    #[error("{0}")]
    Usage(String),
    /// The node has refused; the same call would be refused again.
    #[error("HTTP {status}: {}", problem["detail"])]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The problem document (RFC 9457), with `field` and `remedy`.
        problem: Value,
    },
    /// No node has served the call. A publication may have been taken: repeat it with the same key.
    #[error("no node is available: {0}")]
    Unavailable(Cause),
}

/// A change of a record, as a CloudEvent.
#[derive(Clone, Debug, Deserialize)]
pub struct Event {
    /// The same when an event comes again, also from another node.
    pub id: String,
    /// Such as `vatra.alert.created`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The record's id.
    #[serde(default)]
    pub subject: String,
    /// The record as it is now.
    pub data: Value,
    cursor: String,
}

/// The nodes of one site.
#[derive(Clone)]
pub struct Client {
    nodes: Vec<Url>,
    token: String,
    tls: Option<TlsConnector>,
}

impl Client {
    /// A client of nodes that all know the token. Addresses begin with `https://` if there is a configuration of TLS, else `http://`.
    ///
    /// # Errors
    /// [`Error::Usage`] if there is no address, or another one.
    pub fn new(addresses: &[&str], token: &str, tls: Option<Arc<rustls::ClientConfig>>) -> Result<Client, Error> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let nodes: Option<Vec<Url>> =
            addresses.iter().map(|text| Url::parse(text).ok().filter(|url| url.scheme() == scheme)).collect();
        let nodes = nodes
            .filter(|nodes| !nodes.is_empty())
            .ok_or_else(|| Error::Usage(format!("expected one or more addresses of the form {scheme}://HOST:PORT")))?;
        Ok(Client { nodes, token: token.to_owned(), tls: tls.map(TlsConnector::from) })
    }

    /// Publishes an alert and gives its receipt once it is on a node's disk. The same key never makes a second alert, so the call
    /// tries one node after the other for a minute.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn publish(&self, key: &str, alert: &Value) -> Result<Value, Error> {
        let (started, mut node) = (Instant::now(), 0);
        loop {
            let request = Request::post("/api/v1/alerts").header("idempotency-key", key);
            match async { read_json(self.send(node, request, Some(alert)).await?).await }.await {
                Err(Error::Unavailable(_)) if started.elapsed() < PUBLISH_TIMEOUT => sleep(RETRY_DELAY).await,
                result => return result,
            }
            node += 1;
        }
    }

    /// Follows the subscription of this name, with parameters such as `("sector", "energy")` or `("from", "start")`.
    pub fn follow(&self, name: &str, parameters: &[(&str, &str)]) -> Events {
        let query =
            form_urlencoded::Serializer::new(String::new()).append_pair("name", name).extend_pairs(parameters).finish();
        Events {
            client: self.clone(),
            name: name.to_owned(),
            query,
            node: 0,
            body: None,
            buffer: BytesMut::new(),
            cursor: String::new(),
        }
    }

    async fn send(&self, node: usize, request: Builder, body: Option<&Value>) -> Result<Incoming, Error> {
        let url = &self.nodes[node % self.nodes.len()];
        let request = request.header("host", url.authority()).header("authorization", format!("Bearer {}", self.token));
        let request = request
            .header("content-type", "application/json")
            .body(body.map(Value::to_string).unwrap_or_default().into());
        let request = request.map_err(|error| Error::Usage(error.to_string()))?;
        let response = with_timeout(async {
            let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
            match &self.tls {
                Some(tls) => exchange(tls.connect(host.to_owned().try_into()?, stream).await?, request).await,
                None => exchange(stream, request).await,
            }
        });
        let (head, body) = response.await?.into_parts();
        match head.status.as_u16() {
            200..300 => Ok(body),
            429 | 500.. => Err(Error::Unavailable(read_json(body).await?["detail"].to_string().into())),
            status => Err(Error::Rejected { status, problem: read_json(body).await.unwrap_or_default() }),
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, Cause> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, Cause>>) -> Result<T, Error> {
    timeout(IO_TIMEOUT, work).await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(Error::Unavailable)
}

async fn read_json(body: Incoming) -> Result<Value, Error> {
    with_timeout(async { Ok(serde_json::from_slice(&Limited::new(body, BYTES_MAX).collect().await?.to_bytes())?) })
        .await
}

/// The events of a subscription: each at least once, and in order for each record.
pub struct Events {
    client: Client,
    name: String,
    query: String,
    node: usize,
    body: Option<Incoming>,
    buffer: BytesMut,
    cursor: String,
}

impl Events {
    /// Waits for the next event. When a node is lost it goes on at the next, however long that takes. Safe to cancel.
    ///
    /// # Errors
    /// [`Error::Refused`] if the token, the name or a parameter is wrong.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            match self.read_event().await {
                Ok(event) => {
                    self.cursor.clone_from(&event.cursor);
                    if !event.subject.is_empty() {
                        return Ok(event);
                    }
                }
                Err(Error::Unavailable(_)) => {
                    // An event that broke off comes again, whole.
                    self.buffer.clear();
                    (self.body, self.node) = (None, self.node + 1);
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn read_event(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return serde_json::from_slice(&self.buffer.split_to(end + 1))
                    .map_err(|error| Error::Unavailable(error.into()));
            }
            let Some(body) = &mut self.body else {
                let request =
                    Request::get(format!("/api/v1/stream.ndjson?{}", self.query)).header("last-event-id", &self.cursor);
                self.body = Some(self.client.send(self.node, request, None).await?);
                continue;
            };
            let frame = with_timeout(async { Ok(body.frame().await.ok_or("event stream closed")??) }).await?;
            self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            if self.buffer.len() > BYTES_MAX {
                return Err(Error::Unavailable("event exceeds the maximum size".into()));
            }
        }
    }

    /// Says that this event and all before it are dealt with. `false` if the site could not note that now: they may come again,
    /// unless a later acknowledgement covers them.
    ///
    /// # Errors
    /// [`Error::Refused`] if the token or the subscription is gone.
    pub async fn acknowledge(&self, event: &Event) -> Result<bool, Error> {
        let request = Request::post(format!("/api/v1/subscriptions/{}/acknowledge", self.name));
        match self.client.send(self.node, request, Some(&json!({"cursor": event.cursor}))).await {
            Ok(_) => Ok(true),
            Err(Error::Unavailable(_) | Error::Rejected { status: 409, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
