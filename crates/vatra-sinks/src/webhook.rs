//! Webhook delivery of a CloudEvent or a templated body, optionally signed according to Standard Webhooks 1.0.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ed25519_dalek::{Signer, SigningKey};
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::TokioIo;
use sha2::Sha256;
use url::Position;
use vatra_egress::address::{host, is_public};
use vatra_egress::proxy::ProxyVariables;
use vatra_model::draft::DraftError;

use crate::config::SinkConfig;
use crate::connect::Endpoint;
use crate::delivery::now;
use crate::message::{Envelope, SendError};
use crate::proxy::Proxy;
use crate::template::Template;

/// Maximum size of a response body that is drained so that the connection can be reused.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of additional headers.
const HEADERS_MAX: usize = 20;
/// Headers that control the connection or the framing of a request.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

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
            ("whsk", 32 | 64) => Some(Key::Private(Box::new(SigningKey::from_bytes(
                bytes.first_chunk()?,
            )))),
            _ => None,
        }
    }

    fn sign(&self, content: &[u8]) -> String {
        match self {
            Key::Shared(key) => {
                format!(
                    "v1,{}",
                    BASE64_STANDARD.encode(
                        (**key)
                            .clone()
                            .chain_update(content)
                            .finalize()
                            .into_bytes()
                    )
                )
            }
            Key::Private(key) => format!(
                "v1a,{}",
                BASE64_STANDARD.encode(key.sign(content).to_bytes())
            ),
        }
    }
}

/// Parses `Name: value` lines. An error gives only the position, because a header is usually a credential.
fn parse_headers(lines: &[String]) -> Result<HeaderMap, DraftError> {
    if lines.len() > HEADERS_MAX {
        return Err(DraftError::new(
            "headers",
            format!("has more than {HEADERS_MAX} entries"),
            "remove some",
        ));
    }
    let parse = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let (name, mut value) = (
            name.trim().parse::<HeaderName>().ok()?,
            value.trim().parse::<HeaderValue>().ok()?,
        );
        value.set_sensitive(true);
        let is_reserved = RESERVED_HEADERS.contains(&name.as_str())
            || ["ce-", "proxy-", "webhook-"]
                .iter()
                .any(|prefix| name.as_str().starts_with(prefix));
        (!is_reserved).then_some((name, value))
    };
    let header = |(number, line): (usize, &String)| {
        parse(line).ok_or_else(|| {
            let remedy =
                "use the form `Name: value`, and no header that the sink sets itself, such as Host";
            DraftError::new(
                "headers",
                format!("has an invalid or reserved header at position {number}"),
                remedy,
            )
        })
    };
    (1..).zip(lines).map(header).collect()
}

pub(crate) struct Webhook {
    endpoint: Endpoint,
    proxy: Option<Proxy>,
    headers: HeaderMap,
    template: Option<Template>,
    keys: Vec<Key>,
    allow_private: bool,
    binary: bool,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Webhook {
    pub(crate) fn new(
        config: &SinkConfig,
        endpoint: Endpoint,
        node: &str,
    ) -> Result<Webhook, DraftError> {
        let keys: Option<Vec<Key>> = config.secrets.iter().map(|text| Key::parse(text)).collect();
        let Some(keys) = keys else {
            return Err(DraftError::new(
                "secrets",
                "must contain valid Standard Webhooks keys",
                "use whsec_ followed by 24 to 64 bytes in base64, or whsk_ followed by an Ed25519 key in base64",
            ));
        };
        if !config.allow_private
            && host(&endpoint.url)
                .parse()
                .is_ok_and(|address| !is_public(address))
        {
            return Err(DraftError::new(
                "url",
                "is a private address",
                "pass --allow-private if this is intended",
            ));
        }
        Ok(Webhook {
            proxy: Proxy::select(config, &endpoint.url, ProxyVariables::read())?,
            headers: parse_headers(&config.headers)?,
            template: Template::new(config, node)?,
            endpoint,
            keys,
            allow_private: config.allow_private,
            binary: config.binary,
            connection: None,
        })
    }

    pub(crate) async fn send(&mut self, message: &Envelope) -> Result<(), SendError> {
        let request = self.request(message)?;
        // The receiver may have closed the idle connection, so fall back to a new one on any error.
        let reused = match self.connection.take() {
            Some(connection) => self.post(connection, request.clone()).await.ok(),
            None => None,
        };
        let status = match reused {
            Some(status) => status,
            None => {
                let stream = match &self.proxy {
                    Some(proxy) => proxy.connect(&self.endpoint, self.allow_private).await?,
                    None => self.endpoint.connect(443, self.allow_private).await?,
                };
                let (connection, driver) = handshake(TokioIo::new(stream)).await?;
                tokio::spawn(driver);
                self.post(connection, request).await?
            }
        };
        match status.as_u16() {
            200..300 => Ok(()),
            300..400 => Err(SendError::Unavailable(format!(
                "HTTP {status}; redirects are not followed"
            ))),
            410 => Err(SendError::Gone),
            // A web application firewall may respond with 403 or 406 to an alert that quotes an attack payload.
            400 | 403 | 406 | 409 | 413 | 422 | 500 => {
                Err(SendError::Rejected(format!("HTTP {status}")))
            }
            _ => Err(SendError::Unavailable(format!("HTTP {status}"))),
        }
    }

    async fn post(
        &mut self,
        mut connection: SendRequest<Full<Bytes>>,
        request: Request<Full<Bytes>>,
    ) -> Result<StatusCode, SendError> {
        connection.ready().await?;
        let (head, body) = connection.send_request(request).await?.into_parts();
        if Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .is_ok()
        {
            self.connection = Some(connection);
        }
        Ok(head.status)
    }

    fn request(&self, message: &Envelope) -> Result<Request<Full<Bytes>>, SendError> {
        let url = &self.endpoint.url;
        let (body, media_type) = match &self.template {
            Some(template) => {
                let body = template.render(message);
                (
                    body.map_err(|problem| SendError::Rejected(format!("template {problem}")))?,
                    "application/json",
                )
            }
            None if self.binary => (message.event["data"].to_string(), "application/json"),
            None => (message.event.to_string(), "application/cloudevents+json"),
        };
        // Dots separate the fields of the signed content, so the ID must not contain any.
        let (id, seconds) = (message.attribute("id").replace('.', "_"), now().0 / 1000);
        let content = format!("{id}.{seconds}.{body}");
        let mut request = Request::post(&url[Position::BeforePath..Position::AfterQuery])
            .header("host", &url[Position::BeforeHost..Position::AfterPort])
            .header("user-agent", concat!("vatra/", env!("CARGO_PKG_VERSION")))
            .header("content-type", media_type)
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds);
        if !self.keys.is_empty() {
            let signatures =
                Vec::from_iter(self.keys.iter().map(|key| key.sign(content.as_bytes())));
            request = request.header("webhook-signature", signatures.join(" "));
        }
        for (name, value) in message
            .event
            .as_object()
            .filter(|_| self.binary)
            .into_iter()
            .flatten()
        {
            if let Some(value) = value.as_str().filter(|_| name != "datacontenttype") {
                request = request.header(format!("ce-{name}"), value);
            }
        }
        let mut request = request.body(Full::from(body))?;
        // These replace a default of the same name, such as the content type.
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }
}
