//! Asynchronous client for the HTTP API of a Vatra site.
//!
//! The client publishes alerts idempotently and consumes events with at-least-once delivery. It fails over between the
//! nodes of a site automatically. Alerts are JSON values in the format that `/api/v1/openapi.json` describes.
//!
//! 1. Create a [`Client`] with the addresses of the site's nodes and a token.
//! 2. Call [`Client::publish`] with an idempotency key to publish an alert.
//! 3. Call [`Client::follow`] to open a named subscription, and read each [`Event`] with [`Events::next`].
//! 4. Call [`Events::acknowledge`] after processing an event. The site stores the cursor, so the subscription resumes
//!    there after a restart.
//!
//! # Example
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

/// Time without data after which a node is considered unavailable. A healthy stream sends a checkpoint every 5 s.
const IO_TIMEOUT: Duration = Duration::from_secs(15);
/// Total time for which a publish request is retried.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum size of a response or event, in bytes.
const BYTES_MAX: usize = 16 << 20;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Error returned by a client operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument is invalid.
    #[error("{0}")]
    Usage(String),
    /// The node rejected the request. Retrying the same request will fail again.
    #[error("HTTP {status}: {}", problem["detail"])]
    Rejected {
        /// HTTP status code.
        status: u16,
        /// Problem document (RFC 9457), which may include `field` and `remedy`.
        problem: Value,
    },
    /// No node completed the request. An alert may still have been published, so retry with the same idempotency key.
    #[error("no node is available: {0}")]
    Unavailable(Cause),
}

/// A change to a record, delivered as a CloudEvent.
#[derive(Clone, Debug, Deserialize)]
pub struct Event {
    /// Event id. It stays the same on redelivery, even from another node, so it can be used for deduplication.
    pub id: String,
    /// Event type, such as `vatra.alert.created`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Id of the record.
    #[serde(default)]
    pub subject: String,
    /// Current state of the record.
    pub data: Value,
    cursor: String,
}

/// Client for the nodes of one site.
#[derive(Clone)]
pub struct Client {
    nodes: Vec<Url>,
    token: String,
    tls: Option<TlsConnector>,
}

impl Client {
    /// Creates a client for the nodes at `addresses`, all of which must accept `token`.
    ///
    /// Addresses must use `https://` if `tls` is given, and `http://` otherwise.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if `addresses` is empty, or if an address is malformed or has the wrong scheme.
    pub fn new(addresses: &[&str], token: &str, tls: Option<Arc<rustls::ClientConfig>>) -> Result<Client, Error> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let nodes: Option<Vec<Url>> =
            addresses.iter().map(|text| Url::parse(text).ok().filter(|url| url.scheme() == scheme)).collect();
        let nodes = nodes
            .filter(|nodes| !nodes.is_empty())
            .ok_or_else(|| Error::Usage(format!("expected one or more addresses of the form {scheme}://HOST:PORT")))?;
        Ok(Client { nodes, token: token.to_owned(), tls: tls.map(TlsConnector::from) })
    }

    /// Publishes an alert and returns its receipt once the alert is durable on a node.
    ///
    /// `key` is an idempotency key: repeating it never creates a second alert. The client therefore retries on each
    /// node in turn, for up to one minute.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if a node rejects the request, [`Error::Unavailable`] if no node completes it in
    /// time, and [`Error::Usage`] if the key or token is not a valid header value.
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

    /// Opens the named subscription, with query parameters such as `("sector", "energy")` or `("from", "start")`.
    ///
    /// The connection is made on the first call to [`Events::next`].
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

/// The event stream of a named subscription. Events are delivered at least once, and in order for each record.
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
    /// Waits for the next record event. If a node fails, reconnects to the next node, retrying indefinitely.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the token, the subscription name or a parameter is invalid.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            match self.read_event().await {
                Ok(event) => {
                    self.cursor.clone_from(&event.cursor);
                    // Control events, such as checkpoints, have no subject and only advance the cursor.
                    if !event.subject.is_empty() {
                        return Ok(event);
                    }
                }
                Err(Error::Unavailable(_)) => {
                    // Discard any partial event. It is redelivered in full after reconnecting.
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

    /// Acknowledges `event` and all earlier events.
    ///
    /// Returns `false` if the site could not record the acknowledgement. The events may then be redelivered, unless a
    /// later acknowledgement covers them.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the token or the subscription no longer exists.
    pub async fn acknowledge(&self, event: &Event) -> Result<bool, Error> {
        let request = Request::post(format!("/api/v1/subscriptions/{}/acknowledge", self.name));
        match self.client.send(self.node, request, Some(&json!({"cursor": event.cursor}))).await {
            Ok(_) => Ok(true),
            Err(Error::Unavailable(_) | Error::Rejected { status: 409, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
