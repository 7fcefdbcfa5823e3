//! What an operator says about a sink.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::Tlp;

/// What a sink speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants are self-explanatory")]
pub enum SinkKind {
    Webhook,
    Syslog,
    Nats,
    Email,
}

/// Where a sink delivers, and how.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SinkConfig {
    /// What it speaks.
    pub kind: SinkKind,
    /// `https://` or `http://` for a webhook; `tls://` for syslog; `tls://` or `nats://` for NATS; `smtps://`, `starttls://` or
    /// `smtp://` for e-mail.
    pub url: String,
    /// The strictest label that it gets.
    pub tlp: Tlp,
    /// Of a webhook: `whsec_` or `whsk_` keys, each of which signs. Of NATS and e-mail: `user:password`, or a token of NATS.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// A webhook may go to loopback and private addresses.
    #[serde(default)]
    pub allow_private: bool,
    /// Sealed and large records are sent whole, not only named.
    #[serde(default)]
    pub whole: bool,
    /// A webhook sends CloudEvents in binary mode.
    #[serde(default)]
    pub binary: bool,
    /// PEM: the authorities to trust instead of the system's.
    pub ca: Option<String>,
    /// PEM: a client certificate and its key.
    pub certificate: Option<String>,
    /// Of NATS: what subjects begin with instead of `vatra`.
    pub subject: Option<String>,
    /// Of e-mail: the sender.
    pub from: Option<String>,
    /// Of e-mail: the recipients.
    #[serde(default)]
    pub to: Vec<String>,
}

impl fmt::Debug for SinkConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} to {}", self.kind, self.receiver())
    }
}

impl SinkConfig {
    /// Scheme, host and port of the receiver. The rest of a webhook's address is often a secret.
    pub fn receiver(&self) -> String {
        Url::parse(&self.url).map(|url| url[..url::Position::AfterPort].to_owned()).unwrap_or_default()
    }

    /// The address, if it and the other settings fit the kind.
    pub(crate) fn checked_url(&self) -> Result<Url, DraftError> {
        let (schemes, fields): (&[&str], &[&str]) = match self.kind {
            SinkKind::Webhook => (&["https", "http"], &["secrets", "allow_private", "binary"]),
            SinkKind::Syslog => (&["tls"], &[]),
            SinkKind::Nats => (&["tls", "nats"], &["secrets", "subject"]),
            SinkKind::Email => (&["smtps", "starttls", "smtp"], &["secrets", "from", "to"]),
        };
        let given = [
            ("secrets", !self.secrets.is_empty()),
            ("allow_private", self.allow_private),
            ("binary", self.binary),
            ("subject", self.subject.is_some()),
            ("from", self.from.is_some()),
            ("to", !self.to.is_empty()),
        ];
        if let Some((field, _)) = given.into_iter().find(|(field, is_given)| *is_given && !fields.contains(field)) {
            return Err(DraftError::new(field, "is not supported by this kind of sink", "remove it"));
        }
        let url = Url::parse(&self.url).ok().filter(|url| url.has_host() && schemes.contains(&url.scheme()));
        let url = url.ok_or_else(|| {
            DraftError::new(
                "url",
                "is not a valid URL for this kind of sink",
                format!("start it with {}://", schemes.join(":// or ")),
            )
        })?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(DraftError::new("url", "must not contain credentials", "pass them as a secret instead"));
        }
        let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        let needs_tls =
            self.tlp > Tlp::Green || self.whole || (self.kind != SinkKind::Webhook && !self.secrets.is_empty());
        if !is_encrypted(&url) && ((needs_tls && !is_local) || self.ca.is_some() || self.certificate.is_some()) {
            return Err(DraftError::new(
                "url",
                "does not use TLS, which is required for restricted alerts, passwords and certificates",
                format!("start it with {}://", schemes[0]),
            ));
        }
        Ok(url)
    }
}

pub(crate) fn is_encrypted(url: &Url) -> bool {
    !matches!(url.scheme(), "http" | "nats" | "smtp")
}

/// The host as a resolver takes it.
pub(crate) fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}
