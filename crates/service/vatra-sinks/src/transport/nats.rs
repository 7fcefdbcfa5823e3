//! Delivery to NATS JetStream. A message counts as delivered only when a stream acknowledges that it has stored it.

use async_nats::{Client, ConnectOptions, HeaderMap};
use serde_json::Value;
use tokio::time::Instant;
use vatra_egress::address::host;
use vatra_protocol::FieldError;

use crate::config::SinkConfig;
use crate::message::Envelope;
use crate::transport::SendError;
use crate::transport::connect::Endpoint;
use crate::transport::reuse::{Connection, Idle};

/// JetStream error code for a message that exceeds the stream's size limit.
const TOO_LARGE: u64 = 10_054;
/// Bytes of the server's maximum payload that are reserved for headers, besides the ID.
const HEADER_BYTES: usize = 256;

pub(crate) struct Nats {
    endpoint: Endpoint,
    secret: Option<String>,
    prefix: String,
    idle: Option<Idle<Client>>,
}

impl Nats {
    pub(crate) fn new(config: &SinkConfig, endpoint: Endpoint) -> Result<Nats, FieldError> {
        let prefix = config.subject.clone().unwrap_or_else(|| "vatra".to_owned());
        let is_token = |token: &str| {
            !token.is_empty()
                && token
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if !prefix.split('.').all(is_token) {
            return Err(FieldError::new(
                "subject",
                "is not a valid NATS subject prefix",
                "use a prefix such as cert.alerts",
            ));
        }

        Ok(Nats {
            endpoint,
            secret: config.secrets.first().cloned(),
            prefix,
            idle: None,
        })
    }

    fn options(&self) -> ConnectOptions {
        let mut options = ConnectOptions::new()
            .name("vatra")
            .max_reconnects(1)
            .ignore_discovered_servers();
        if let Some(tls) = &self.endpoint.tls {
            options = options
                .require_tls(true)
                .tls_server_name(host(&self.endpoint.url))
                .tls_client_config((**tls).clone());
        }

        let Some(secret) = &self.secret else {
            return options;
        };
        match secret.split_once(':') {
            Some((user, password)) => {
                options.user_and_password(user.to_owned(), password.to_owned())
            }
            None => options.token(secret.clone()),
        }
    }

    async fn connect(&self) -> Result<Connection<Client>, SendError> {
        let opened_at = Instant::now();
        let address = self.endpoint.select_address().await?;
        let client = self.options().connect(format!("nats://{address}")).await?;
        Ok(Connection::new(client, opened_at))
    }

    pub(crate) async fn send(&mut self, message: &Envelope) -> Result<(), SendError> {
        let connection = match self.idle.take().and_then(|idle| idle.reuse(Instant::now())) {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let client = &connection.client;

        // JetStream discards a repeated ID under any subject of a stream, which several sinks may share.
        let id = format!("{}:{}", self.prefix, message.attribute("id"));
        let body = message.event.to_string();
        if body.len() + id.len() + HEADER_BYTES > client.server_info().max_payload {
            return Err(SendError::Rejected(
                "the message exceeds the server's max_payload".to_owned(),
            ));
        }

        let subject = format!("{}.{}", self.prefix, message.kind());
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Msg-Id", id.as_str());
        headers.insert("Content-Type", "application/cloudevents+json");

        let response = client
            .request_with_headers(subject, headers, body.into())
            .await
            .map_err(|error| {
                SendError::Unavailable(format!(
                    "no JetStream stream acknowledged the message: {error}"
                ))
            })?;
        self.endpoint.confirm();
        self.idle = Some(connection.into_idle());

        let response: Value = serde_json::from_slice(&response.payload).unwrap_or_default();
        if response["error"].is_object() {
            return Err(classify(&response["error"]));
        }

        match response["seq"].as_u64() {
            Some(1..) => Ok(()),
            _ => Err(SendError::Unavailable(
                "the responder on this subject is not a JetStream stream".to_owned(),
            )),
        }
    }
}

/// Converts a JetStream error. Keeps only its code, because any subscriber can respond, and quote the message.
fn classify(error: &Value) -> SendError {
    match error["err_code"].as_u64() {
        Some(TOO_LARGE) => {
            SendError::Rejected("the message exceeds the stream's size limit".to_owned())
        }
        Some(code) => SendError::Unavailable(format!("JetStream error {code}")),
        None => SendError::Unavailable("JetStream error without a code".to_owned()),
    }
}
