//! Webhook delivery according to Standard Webhooks 1.0, with a CloudEvent as the body.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ed25519_dalek::{Signer, SigningKey};
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use sha2::Sha256;
use url::Position;
use vatra_model::draft::DraftError;

use crate::config::{SinkConfig, host};
use crate::connect::{Endpoint, is_public};
use crate::delivery::now;
use crate::message::{Envelope, SendError};

/// Maximum size of a response body that is drained so that the connection can be reused.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

enum Key {
    Shared(Box<Hmac<Sha256>>),
    Private(Box<SigningKey>),
}

impl Key {
    fn parse(text: &str) -> Option<Key> {
        let (kind, bytes) = text.split_once('_')?;
        let bytes = BASE64_STANDARD.decode(bytes).ok()?;
        match (kind, bytes.len()) {
            ("whsec", 24..=64) => Some(Key::Shared(Box::new(Hmac::new_from_slice(&bytes).ok()?))),
            // The Ed25519 seed, optionally followed by the public key.
            ("whsk", 32 | 64) => Some(Key::Private(Box::new(SigningKey::from_bytes(bytes.first_chunk()?)))),
            _ => None,
        }
    }

    fn sign(&self, content: &[u8]) -> String {
        match self {
            Key::Shared(key) => {
                format!("v1,{}", BASE64_STANDARD.encode((**key).clone().chain_update(content).finalize().into_bytes()))
            }
            Key::Private(key) => format!("v1a,{}", BASE64_STANDARD.encode(key.sign(content).to_bytes())),
        }
    }
}

pub(crate) struct Webhook {
    endpoint: Endpoint,
    keys: Vec<Key>,
    allow_private: bool,
    binary: bool,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Webhook {
    pub(crate) fn new(config: &SinkConfig, endpoint: Endpoint) -> Result<Webhook, DraftError> {
        let keys: Option<Vec<Key>> = config.secrets.iter().map(|text| Key::parse(text)).collect();
        let Some(keys) = keys.filter(|keys| !keys.is_empty()) else {
            return Err(DraftError::new(
                "secrets",
                "must contain valid Standard Webhooks keys",
                "use whsec_ followed by 24 to 64 bytes in base64, or whsk_ followed by an Ed25519 key in base64",
            ));
        };
        if !config.allow_private && host(&endpoint.url).parse().is_ok_and(|address| !is_public(address)) {
            return Err(DraftError::new("url", "is a private address", "pass --allow-private if this is intended"));
        }
        Ok(Webhook { endpoint, keys, allow_private: config.allow_private, binary: config.binary, connection: None })
    }

    pub(crate) async fn send(&mut self, message: &Envelope) -> Result<(), SendError> {
        // The receiver may have closed the idle connection, so fall back to a new one on any error.
        let reused = match self.connection.take() {
            Some(connection) => self.post(connection, message).await.ok(),
            None => None,
        };
        let status = match reused {
            Some(status) => status,
            None => {
                let (connection, driver) =
                    handshake(TokioIo::new(self.endpoint.connect(443, self.allow_private).await?)).await?;
                tokio::spawn(driver);
                self.post(connection, message).await?
            }
        };
        match status.as_u16() {
            200..300 => Ok(()),
            300..400 => Err(SendError::Unavailable(format!("HTTP {status}; redirects are not followed"))),
            410 => Err(SendError::Gone),
            // A web application firewall may respond with 403 or 406 to an alert that quotes an attack payload.
            400 | 403 | 406 | 409 | 413 | 422 | 500 => Err(SendError::Rejected(format!("HTTP {status}"))),
            _ => Err(SendError::Unavailable(format!("HTTP {status}"))),
        }
    }

    async fn post(
        &mut self,
        mut connection: SendRequest<Full<Bytes>>,
        message: &Envelope,
    ) -> Result<StatusCode, SendError> {
        let request = self.request(message)?;
        connection.ready().await?;
        let (head, body) = connection.send_request(request).await?.into_parts();
        if Limited::new(body, RESPONSE_BYTES_MAX).collect().await.is_ok() {
            self.connection = Some(connection);
        }
        Ok(head.status)
    }

    fn request(&self, message: &Envelope) -> hyper::http::Result<Request<Full<Bytes>>> {
        let url = &self.endpoint.url;
        let (body, media_type) = match self.binary {
            true => (message.event["data"].to_string(), "application/json"),
            false => (message.event.to_string(), "application/cloudevents+json"),
        };
        // Dots separate the fields of the signed content, so the ID must not contain any.
        let (id, seconds) = (message.attribute("id").replace('.', "_"), now().0 / 1000);
        let content = format!("{id}.{seconds}.{body}");
        let mut request = Request::post(&url[Position::BeforePath..Position::AfterQuery])
            .header("host", &url[Position::BeforeHost..Position::AfterPort])
            .header("user-agent", concat!("vatra/", env!("CARGO_PKG_VERSION")))
            .header("content-type", media_type)
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .header(
                "webhook-signature",
                Vec::from_iter(self.keys.iter().map(|key| key.sign(content.as_bytes()))).join(" "),
            );
        for (name, value) in message.event.as_object().filter(|_| self.binary).into_iter().flatten() {
            if let Some(value) = value.as_str().filter(|_| name != "datacontenttype") {
                request = request.header(format!("ce-{name}"), value);
            }
        }
        request.body(body.into())
    }
}
