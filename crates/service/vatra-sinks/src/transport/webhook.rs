//! Webhook delivery of a CloudEvent or a templated body, optionally signed according to Standard Webhooks 1.0.

mod client;
mod outcome;

use std::ops::Deref;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use ed25519_dalek::{Signer, SigningKey};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use ring::hmac;
use tokio::time::{Instant, timeout};
use vatra_api_types::SinkPreset;
use vatra_protocol::{FieldError, Sha256};
use vatra_stream::clock::wall;

use self::client::HttpClient;
use self::outcome::{outcome, requested_pause};
use crate::config::SinkConfig;
use crate::evidence::Reply;
use crate::message::Envelope;
use crate::template::Template;
use crate::transport::connect::Endpoint;
use crate::transport::{Pause, SEND_TIMEOUT, SendError, timeout_reason};

/// Maximum time for which `Retry-After` holds a sink. A maintenance page often names a time far beyond its own end.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The same for a pager.
const PAGER_PAUSE_MAX: Duration = Duration::from_secs(30);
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
    client: HttpClient,
    headers: HeaderMap,
    template: Option<Template>,
    keys: Vec<Key>,
    binary: bool,
    preset: Option<SinkPreset>,
    pause_max: Duration,
    pub(crate) reply: Reply,
    pub(crate) pause: Option<Pause>,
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

        let pause_max = match config.attention {
            Some(_) => PAGER_PAUSE_MAX,
            None => PAUSE_MAX,
        };
        Ok(Webhook {
            client: HttpClient::new(config, endpoint)?,
            headers: parse_headers(&config.headers)?,
            template: Template::new(config, node)?,
            keys,
            binary: config.binary,
            preset: config.preset,
            pause_max,
            reply: Reply::default(),
            pause: None,
        })
    }

    /// See [`Transport::keeps_incidents`](super::Transport::keeps_incidents).
    pub(crate) fn keeps_incidents(&self) -> bool {
        let template = self.template.as_ref();
        template.is_some_and(|it| it.reads_notification)
    }

    /// Returns whether the receiver reads several messages from one request, each on its own line.
    pub(crate) fn takes_batches(&self) -> bool {
        self.preset == Some(SinkPreset::SplunkHec)
    }

    /// Sends `batch` in one request. It has one message unless the receiver [takes batches](Self::takes_batches).
    pub(crate) async fn send(
        &mut self,
        batch: &[impl Deref<Target = Envelope>],
    ) -> Result<(), SendError> {
        self.reply = Reply::default();
        let (mut body, media_type) = self.body(&batch[0])?;
        for message in &batch[1..] {
            let (line, _) = self.body(message)?;
            body.push('\n');
            body.push_str(&line);
        }
        let headers = self.headers(batch, &body, media_type)?;

        let Ok(response) = timeout(SEND_TIMEOUT, self.client.post(&headers, &body)).await else {
            return Err(SendError::Failed(timeout_reason()));
        };

        let response = response?;
        let status = response.status;
        self.reply.status = Some(status.as_u16());

        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(wall().0);
        let Some(length) = requested_pause(&response, now) else {
            // One recipient of a page can be limited while the next is not.
            self.pause.take_if(|pause| pause.is_over());
            return outcome(&response, self.preset);
        };

        self.pause = Some(Pause {
            until: Instant::now() + length.min(self.pause_max),
            is_first: self.pause.is_none(),
        });
        let reason = format!("HTTP {status}; waiting as Retry-After asks");
        Err(SendError::Throttled(reason))
    }

    fn headers(
        &self,
        batch: &[impl Deref<Target = Envelope>],
        body: &str,
        media_type: &str,
    ) -> Result<HeaderMap, SendError> {
        let id = request_id(batch);
        let seconds = wall().0 / 1000;

        let mut headers = HeaderMap::new();
        let user_agent = concat!("vatra/", env!("CARGO_PKG_VERSION"));
        headers.insert("user-agent", HeaderValue::from_static(user_agent));
        headers.insert("content-type", media_type.parse()?);
        headers.insert("webhook-id", id.parse()?);
        headers.insert("webhook-timestamp", seconds.into());

        if !self.keys.is_empty() {
            let content = format!("{id}.{seconds}.{body}");
            let signatures: Vec<String> = self
                .keys
                .iter()
                .map(|key| key.sign(content.as_bytes()))
                .collect();
            headers.insert("webhook-signature", signatures.join(" ").parse()?);
        }

        // In the binary mode of CloudEvents, the attributes travel as headers.
        if self.binary
            && let Some(attributes) = batch[0].event.as_object()
        {
            for (name, value) in attributes {
                if name != "datacontenttype"
                    && let Some(value) = value.as_str()
                {
                    let name: HeaderName = format!("ce-{name}").parse()?;
                    headers.insert(name, value.parse()?);
                }
            }
        }

        // These replace a default of the same name, such as the content type.
        headers.extend(self.headers.clone());
        Ok(headers)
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

/// Returns the `webhook-id` of a request. Receivers discard repeated IDs, so a batch never has that of other messages.
fn request_id(batch: &[impl Deref<Target = Envelope>]) -> String {
    // Dots separate the fields of the signed content, so the ID must not contain any.
    if let [message] = batch {
        return message.attribute("id").replace('.', "_");
    }

    let ids = Vec::from_iter(batch.iter().map(|message| message.attribute("id")));
    let hash = Sha256::digest(ids.join(" "));
    format!("batch_{}", hex::encode(&hash[..16]))
}
