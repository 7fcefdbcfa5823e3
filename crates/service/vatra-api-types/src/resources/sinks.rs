//! The configuration and status of sinks.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::{ShiftDuty, Tlp};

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

impl SinkKind {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            SinkKind::Webhook => "webhook",
            SinkKind::Syslog => "syslog",
            SinkKind::Nats => "nats",
            SinkKind::Email => "email",
        }
    }
}

/// A built-in body template for a webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SinkPreset {
    /// A short message for an incoming webhook of Slack or Mattermost. Like e-mail, it omits minor edits and the items of feeds.
    Slack,
    /// The whole event, for Splunk's HTTP Event Collector.
    SplunkHec,
    /// Pages through ntfy. The last segment of the URL is the default topic.
    Ntfy,
    /// Pages through the PagerDuty Events API v2. The secret is the default routing key.
    Pagerduty,
}

/// The destination and delivery options of a sink.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SinkConfig {
    /// The delivery protocol.
    pub kind: SinkKind,
    /// URL of the receiver. Use `https://` or `http://` for a webhook; `tls://` or `tcp://` for syslog; `tls://` or
    /// `nats://` for NATS; and `smtps://`, `starttls://` or `smtp://` for e-mail.
    pub url: String,
    /// The most restrictive TLP label that the sink may receive.
    pub tlp: Tlp,
    /// Credentials. For a webhook, optional `whsec_` or `whsk_` signing keys; each request is signed with all of them.
    /// For NATS and e-mail, `user:password`. NATS also accepts a token.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// Whether a webhook may connect to loopback and private addresses.
    #[serde(default)]
    pub allow_private: bool,
    /// Whether sealed and large records are sent in full. By default, a sealed record is reduced to its identifying
    /// fields, and a large one links to its indicators.
    #[serde(default)]
    pub whole: bool,
    /// Whether a webhook sends CloudEvents in binary content mode instead of structured mode.
    #[serde(default)]
    pub binary: bool,
    /// PEM-encoded CA certificates, or the receiver's self-signed certificate, to trust instead of the system's roots.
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
    /// SHA-256 fingerprint of the receiver's certificate, in hexadecimal. Only that certificate is accepted, whatever its
    /// issuer, names and dates. Not supported for e-mail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// Additional HTTP headers of a webhook, each as `Name: value`. They are as secret as `secrets`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<String>,
    /// URL of the HTTP proxy for a webhook, or `none`. By default, an HTTPS webhook follows `HTTPS_PROXY` and `NO_PROXY`
    /// in the environment of the node that delivers it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// MiniJinja template for the JSON body of a webhook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// Built-in template for the body of a webhook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preset: Option<SinkPreset>,
    /// If present, the sink receives the events of attention items instead of those of records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attention: Option<PagingPolicy>,
}

/// Which attention items a sink receives, and how urgent ones are escalated.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PagingPolicy {
    /// Whether the sink also receives the items that are not urgent. They are never escalated.
    #[serde(default)]
    pub all: bool,
    /// Seconds after which the backup is paged, and then both people again, until someone reacts.
    #[schemars(range(min = 1, max = 86_400))]
    pub escalate_seconds: u32,
    /// The address of each person, by the name, e-mail address or ID of their contact, or else by `primary` or `backup`. An address is an ntfy
    /// topic, a PagerDuty routing key, one of the sink's e-mail recipients, or any text for a template.
    #[serde(default)]
    pub recipients: BTreeMap<String, String>,
    /// The key in `recipients` of each contact. The node sets this when it stores the sink.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contacts: BTreeMap<RecordId, String>,
    /// Address of the console, to which pages link. Defaults to the redirect URL of single sign-on, and then to the
    /// address of the node's API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console_url: Option<String>,
}

impl PagingPolicy {
    /// Returns the IDs of the contacts, and the duties, that have an address.
    pub fn addressees(&self) -> impl Iterator<Item = String> {
        let duties = self
            .recipients
            .keys()
            .filter(|name| ShiftDuty::find(name).is_some_and(ShiftDuty::is_cover));
        self.contacts
            .keys()
            .map(RecordId::to_string)
            .chain(duties.cloned())
    }
}

/// The result of a test page.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TestPages {
    /// One entry for each address of the people on shift, or one for the sink's default address.
    pub items: Vec<TestPage>,
}

/// One test page.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TestPage {
    /// The duty for which the page was sent.
    pub duty: ShiftDuty,
    /// The person on shift, if the sink may know the name.
    pub person: Option<String>,
    /// Whether the page went to the default address, because the sink has none for the person or the duty.
    pub default_address: bool,
    /// The reason why the receiver did not accept the page.
    pub error: Option<String>,
}

impl fmt::Debug for SinkConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} to {}", self.kind, self.receiver())
    }
}

impl SinkConfig {
    /// Returns the receiver's scheme, host and port. The rest of the URL is omitted, because a webhook's path is often
    /// secret.
    #[must_use]
    pub fn receiver(&self) -> String {
        Url::parse(&self.url)
            .map(|url| url[..url::Position::AfterPort].to_owned())
            .unwrap_or_default()
    }
}

/// A failed delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// Time of the first failure.
    pub since: WallMs,
    /// Reason for the most recent failure.
    pub reason: String,
    /// For a dead letter that withdraws a record, such as a cancellation or an erasure, the type of that event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withdrawal: Option<String>,
}

/// Status of a sink. Secrets are omitted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SinkStatus {
    /// Protocol of the sink.
    pub kind: SinkKind,
    /// Scheme, host and port of the receiver. Empty if the client is not cleared for `tlp`.
    pub receiver: String,
    /// Most restrictive TLP label that the sink receives.
    pub tlp: Tlp,
    /// Whether the sink receives the audit log instead of records. `failing` and `undeliverable` then describe only
    /// this node.
    pub audit: bool,
    /// Whether the sink pages people about attention items instead of receiving records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pager: bool,
    /// Whether the sink can receive sealed records. If not, it was created on a relay-only node, and only that node
    /// delivers it.
    pub sealed: bool,
    /// The node and token that created the sink. The sink pauses when either is revoked.
    pub created_by: SinkCreator,
    /// Name of the node that delivers the sink. Absent while it is paused, or if no reachable node can deliver it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered_by: Option<String>,
    /// Whether only an administrator can resume the sink, because its creator was revoked or it was recovered from a
    /// backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_approval: bool,
    /// Whether no reachable node is able to deliver the sink. `failing` gives this node's reason.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undeliverable: bool,
    /// The failure that is blocking delivery, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<Failure>,
    /// A mailbox whose last mail was given up, although another recipient has accepted it. For a pager, this is in
    /// `failing` instead, unless the relay has rejected the mailbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped: Option<Failure>,
    /// Records that the receiver rejected.
    pub dead_letters: BTreeMap<RecordId, Failure>,
}

/// The creator of a sink.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SinkCreator {
    /// Name of the node.
    pub node: String,
    /// Name of the API token on that node.
    pub token: String,
}
