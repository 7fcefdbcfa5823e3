//! Sink configuration and its validation.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::Tlp;

/// The protocol that a sink uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants are self-explanatory")]
pub enum SinkKind {
    Webhook,
    Syslog,
    Nats,
    Email,
}

/// The destination and delivery options of a sink.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SinkConfig {
    /// The delivery protocol.
    pub kind: SinkKind,
    /// URL of the receiver. Use `https://` or `http://` for a webhook; `tls://` for syslog; `tls://` or `nats://` for
    /// NATS; and `smtps://`, `starttls://` or `smtp://` for e-mail.
    pub url: String,
    /// The most restrictive TLP label that the sink may receive.
    pub tlp: Tlp,
    /// Credentials. For a webhook, `whsec_` or `whsk_` signing keys; each request is signed with all of them. For NATS
    /// and e-mail, `user:password`. NATS also accepts a token.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// Whether a webhook may connect to loopback and private addresses.
    #[serde(default)]
    pub allow_private: bool,
    /// Whether sealed and large records are sent in full. By default, only their identifying fields are sent.
    #[serde(default)]
    pub whole: bool,
    /// Whether a webhook sends CloudEvents in binary content mode instead of structured mode.
    #[serde(default)]
    pub binary: bool,
    /// PEM-encoded CA certificates to trust instead of the system's root certificates.
    pub ca: Option<String>,
    /// PEM-encoded client certificate and private key, for mutual TLS.
    pub certificate: Option<String>,
    /// Subject prefix for NATS. Defaults to `vatra`.
    pub subject: Option<String>,
    /// Sender address for e-mail.
    pub from: Option<String>,
    /// Recipient addresses for e-mail.
    #[serde(default)]
    pub to: Vec<String>,
    /// Whether the sink receives the audit log of every node of the site instead of records. Requires `tlp` to be
    /// `red`, because the log names records of every label. Not supported for e-mail.
    #[serde(default)]
    pub audit: bool,
}

impl fmt::Debug for SinkConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} to {}", self.kind, self.receiver())
    }
}

impl SinkConfig {
    /// Returns the receiver's scheme, host and port. The rest of the URL is omitted, because a webhook's path is often
    /// secret.
    pub fn receiver(&self) -> String {
        Url::parse(&self.url).map(|url| url[..url::Position::AfterPort].to_owned()).unwrap_or_default()
    }

    /// Parses the URL, and checks that it and the other settings are valid for this kind of sink.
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
        if self.audit && self.kind == SinkKind::Email {
            return Err(DraftError::new("audit", "is not supported for e-mail", "use a webhook, syslog or NATS"));
        }
        if self.audit && self.tlp != Tlp::Red {
            let problem = "must be red for an audit sink, because the audit log names records of every label";
            return Err(DraftError::new("tlp", problem, "set it to red"));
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

/// Returns the URL's host for name resolution, without the brackets of an IPv6 literal.
pub(crate) fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}
