//! Webhook delivery of a CloudEvent or a templated body, optionally signed according to Standard Webhooks 1.0.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ed25519_dalek::{Signer, SigningKey};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::TokioIo;
use ring::hmac;
use url::Position;
use vatra_api_types::SinkPreset;
use vatra_egress::address::{host, is_public};
use vatra_egress::proxy::ProxyVariables;
use vatra_protocol::FieldError;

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
    Shared(Box<hmac::Key>),
    Private(Box<SigningKey>),
}

impl Key {
    fn parse(text: &str) -> Option<Key> {
        let (kind, encoded) = text.split_once('_')?;
        let bytes = BASE64_STANDARD.decode(encoded).ok()?;

        match (kind, bytes.len()) {
            ("whsec", 24..=64) => {
                let key = hmac::Key::new(hmac::HMAC_SHA256, &bytes);
                Some(Key::Shared(Box::new(key)))
            }
            // The Ed25519 seed, optionally followed by the public key.
            ("whsk", 32 | 64) => {
                let key = SigningKey::from_bytes(bytes.first_chunk()?);
                Some(Key::Private(Box::new(key)))
            }
            _ => None,
        }
    }

    fn sign(&self, content: &[u8]) -> String {
        match self {
            Key::Shared(key) => {
                let tag = hmac::sign(key, content);
                format!("v1,{}", BASE64_STANDARD.encode(tag))
            }
            Key::Private(key) => {
                let signature = key.sign(content);
                format!("v1a,{}", BASE64_STANDARD.encode(signature.to_bytes()))
            }
        }
    }
}

/// Interprets the status of a receiver's response.
fn outcome(status: StatusCode) -> Result<(), SendError> {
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

/// Parses `Name: value` lines. An error gives only the position, because a header is usually a credential.
fn parse_headers(lines: &[String]) -> Result<HeaderMap, FieldError> {
    if lines.len() > HEADERS_MAX {
        return Err(FieldError::new(
            "headers",
            format!("has more than {HEADERS_MAX} entries"),
            "remove some",
        ));
    }

    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(lines) {
        let Some((name, value)) = parse_header(line) else {
            return Err(FieldError::new(
                "headers",
                format!("has an invalid or reserved header at position {number}"),
                "use the form `Name: value`, and no header that the sink sets itself, such as Host",
            ));
        };
        headers.append(name, value);
    }
    Ok(headers)
}

/// Parses one header. Returns `None` if it is malformed or reserved.
fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;

    let name: HeaderName = name.trim().parse().ok()?;
    let has_reserved_prefix = ["ce-", "proxy-", "webhook-"]
        .iter()
        .any(|prefix| name.as_str().starts_with(prefix));
    if has_reserved_prefix || RESERVED_HEADERS.contains(&name.as_str()) {
        return None;
    }

    let mut value: HeaderValue = value.trim().parse().ok()?;
    value.set_sensitive(true);
    Some((name, value))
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
        mut endpoint: Endpoint,
        node: &str,
    ) -> Result<Webhook, FieldError> {
        // ntfy accepts JSON only at its root, with the topic in the body.
        if config.preset == Some(SinkPreset::Ntfy)
            && let Ok(mut path) = endpoint.url.path_segments_mut()
        {
            path.pop().push("");
        }

        // The secret of PagerDuty is a routing key, which signs nothing.
        let secrets = config
            .secrets
            .iter()
            .filter(|_| config.preset != Some(SinkPreset::Pagerduty));
        let keys: Option<Vec<Key>> = secrets.map(|text| Key::parse(text)).collect();
        let Some(keys) = keys else {
            return Err(FieldError::new(
                "secrets",
                "must contain valid Standard Webhooks keys",
                "use whsec_ followed by 24 to 64 bytes in base64, or whsk_ followed by an Ed25519 key in base64",
            ));
        };

        if !config.allow_private
            && let Ok(address) = host(&endpoint.url).parse()
            && !is_public(address)
        {
            return Err(FieldError::new(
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
        if let Some(connection) = self.connection.take()
            && let Ok(status) = self.post(connection, request.clone()).await
        {
            return outcome(status);
        }

        let stream = match &self.proxy {
            Some(proxy) => proxy.connect(&self.endpoint, self.allow_private).await?,
            None => self.endpoint.connect(443, self.allow_private).await?,
        };
        let (connection, driver) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver);

        outcome(self.post(connection, request).await?)
    }

    async fn post(
        &mut self,
        mut connection: SendRequest<Full<Bytes>>,
        request: Request<Full<Bytes>>,
    ) -> Result<StatusCode, SendError> {
        connection.ready().await?;
        let (head, body) = connection.send_request(request).await?.into_parts();
        let drained = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        if drained.is_ok() {
            self.connection = Some(connection);
        }
        Ok(head.status)
    }

    fn request(&self, message: &Envelope) -> Result<Request<Full<Bytes>>, SendError> {
        let (body, media_type) = self.body(message)?;
        // Dots separate the fields of the signed content, so the ID must not contain any.
        let id = message.attribute("id").replace('.', "_");
        let seconds = now().0 / 1000;

        let url = &self.endpoint.url;
        let mut request = Request::post(&url[Position::BeforePath..Position::AfterQuery])
            .header("host", &url[Position::BeforeHost..Position::AfterPort])
            .header("user-agent", concat!("vatra/", env!("CARGO_PKG_VERSION")))
            .header("content-type", media_type)
            .header("webhook-id", &id)
            .header("webhook-timestamp", seconds);

        if !self.keys.is_empty() {
            let content = format!("{id}.{seconds}.{body}");
            let signatures: Vec<String> = self
                .keys
                .iter()
                .map(|key| key.sign(content.as_bytes()))
                .collect();
            request = request.header("webhook-signature", signatures.join(" "));
        }

        // In the binary mode of CloudEvents, the attributes travel as headers.
        if self.binary
            && let Some(attributes) = message.event.as_object()
        {
            for (name, value) in attributes {
                if name != "datacontenttype"
                    && let Some(value) = value.as_str()
                {
                    request = request.header(format!("ce-{name}"), value);
                }
            }
        }

        let mut request = request.body(Full::from(body))?;
        // These replace a default of the same name, such as the content type.
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }

    /// Returns the body for `message`, and its media type.
    fn body(&self, message: &Envelope) -> Result<(String, &'static str), SendError> {
        match &self.template {
            Some(template) => match template.render(message) {
                Ok(body) => Ok((body, "application/json")),
                Err(problem) => Err(SendError::Rejected(format!("template {problem}"))),
            },
            None if self.binary => Ok((message.event["data"].to_string(), "application/json")),
            None => Ok((message.event.to_string(), "application/cloudevents+json")),
        }
    }
}
