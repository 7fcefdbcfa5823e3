//! The configuration and status of sources, which the site polls for alerts.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;
use vatra_protocol::{Class, WallMs};
use vatra_schema::enums::{Sector, Tlp};

use crate::{Failure, ImportCounts, NoticeKind, SinkCreator};

/// The protocol of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SourceKind {
    /// The search API of a MISP server.
    Misp,
    /// A MISP feed: a directory with `manifest.json` and one file per event.
    MispFeed,
    /// A TAXII 2.1 collection.
    Taxii,
    /// A CSAF provider, or one of its directories or ROLIE feeds.
    Csaf,
    /// CISA's Known Exploited Vulnerabilities catalogue.
    Kev,
    /// An Atom or RSS feed of CAP messages, an EDXL envelope, or one message.
    Cap,
    /// One document in a fixed format, such as a list of addresses.
    Document,
}

impl SourceKind {
    /// All kinds of source.
    pub const ALL: &[SourceKind] = &[
        SourceKind::Misp,
        SourceKind::MispFeed,
        SourceKind::Taxii,
        SourceKind::Csaf,
        SourceKind::Kev,
        SourceKind::Cap,
        SourceKind::Document,
    ];

    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            SourceKind::Misp => "misp",
            SourceKind::MispFeed => "misp-feed",
            SourceKind::Taxii => "taxii",
            SourceKind::Csaf => "csaf",
            SourceKind::Kev => "kev",
            SourceKind::Cap => "cap",
            SourceKind::Document => "document",
        }
    }
}

/// The format of a source of the kind `document`. NDJSON is not among them, because its lines contain settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DocumentFormat {
    /// CISA's Known Exploited Vulnerabilities catalogue.
    Kev,
    /// MISP events.
    Misp,
    /// A STIX bundle or a TAXII envelope.
    Stix,
    /// CSAF advisories.
    Csaf,
    /// A CAP message, or a feed that contains messages.
    Cap,
    /// A list with one indicator per line.
    List,
    /// A table of indicators: delimited text or an xlsx workbook.
    Csv,
}

impl DocumentFormat {
    /// All formats of a document.
    pub const ALL: &[DocumentFormat] = &[
        DocumentFormat::Kev,
        DocumentFormat::Misp,
        DocumentFormat::Stix,
        DocumentFormat::Csaf,
        DocumentFormat::Cap,
        DocumentFormat::List,
        DocumentFormat::Csv,
    ];

    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            DocumentFormat::Kev => "kev",
            DocumentFormat::Misp => "misp",
            DocumentFormat::Stix => "stix",
            DocumentFormat::Csaf => "csaf",
            DocumentFormat::Cap => "cap",
            DocumentFormat::List => "list",
            DocumentFormat::Csv => "csv",
        }
    }
}

/// The address of a source, and the policy for its items.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceConfig {
    /// The protocol.
    pub kind: SourceKind,
    /// The format of a `document`. By default, the node downloads the document and detects it when the source is added.
    pub format: Option<DocumentFormat>,
    /// Encoding of a `document` without a byte order mark, such as `windows-1251`. Defaults to UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// Sheet to read from a workbook. Defaults to its only sheet with data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sheet: Option<String>,
    /// Meanings of the columns of a table, by heading. They override those that the node recognises.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// URL of the server, feed, collection or catalogue.
    pub url: String,
    /// Credentials: a MISP API key, `user:password` or a bearer token. They are sent only to the origin of `url`.
    pub secret: Option<String>,
    /// PEM-encoded CA certificates to trust instead of the system's root certificates.
    pub ca: Option<String>,
    /// PEM-encoded client certificate and private key, for mutual TLS.
    pub certificate: Option<String>,
    /// URL of an HTTP proxy, optionally with credentials, or `none`. By default, the node's `HTTPS_PROXY`, `HTTP_PROXY` and
    /// `NO_PROXY` variables apply.
    pub proxy: Option<String>,
    /// Time between polls, from 1 second to 7 days. Defaults to 1 minute for CAP, 5 minutes for MISP servers and TAXII,
    /// and 1 hour for the others.
    pub interval_seconds: Option<u32>,
    /// Time before which items are ignored. By default, everything that the source lists is imported.
    pub since: Option<WallMs>,
    /// The most restrictive TLP label that is imported. Labels stricter than green require an `audience`.
    pub tlp: Tlp,
    /// Members that can read the alerts. Groups are expanded when the source is added. Defaults to the whole federation.
    pub audience: Option<Vec<String>>,
    /// Label for items that have none. Without this and `audience`, such items are rejected.
    pub unlabelled_tlp: Option<Tlp>,
    /// Label that replaces a stricter one. This widens disclosure, and requires the source's consent.
    pub relabel_tlp: Option<Tlp>,
    /// Unknown markings that do not restrict sharing: ids of STIX marking definitions, or MISP tags.
    #[serde(default)]
    pub accepted_markings: Vec<String>,
    /// Whether to import MISP events that their source has not published.
    #[serde(default)]
    pub include_unpublished: bool,
    /// Whether to import MISP events that are distributed to "this community only".
    #[serde(default)]
    pub include_community: bool,
    /// Whether to take over the alerts that another source or a manual import has created for the same items.
    #[serde(default)]
    pub take_over: bool,
    /// Whether the source lists only its recent items, so that the absence of an item withdraws nothing.
    #[serde(default)]
    pub rolling: bool,
    /// Sectors for items that specify none.
    #[serde(default)]
    pub sectors: Vec<Sector>,
    /// Priority class of the alerts. Defaults to `priority` for severe and extreme CAP warnings, and otherwise to `bulk`.
    pub class: Option<Class>,
    /// Whether items wait in the inbox for review instead of being published.
    #[serde(default)]
    pub review: bool,
}

impl fmt::Debug for SourceConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} from {}", self.kind, self.origin())
    }
}

impl SourceConfig {
    /// Returns the scheme, host and port of the source. The rest of the URL is omitted, because it may be secret.
    #[must_use]
    pub fn origin(&self) -> String {
        Url::parse(&self.url)
            .map(|url| url.origin().ascii_serialization())
            .unwrap_or_default()
    }

    /// Returns the configured time between polls, or the default for this kind of source.
    #[must_use]
    pub fn effective_interval_seconds(&self) -> u32 {
        self.interval_seconds.unwrap_or(match self.kind {
            SourceKind::Cap => 60,
            SourceKind::Misp | SourceKind::Taxii => 300,
            SourceKind::MispFeed | SourceKind::Csaf | SourceKind::Kev | SourceKind::Document => {
                3600
            }
        })
    }
}

/// Request to add or replace a source.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceRequest {
    /// The settings.
    pub source: SourceConfig,
    /// Whether to replace an existing source with this name. The source is then read again from its start.
    #[serde(default)]
    pub replace: bool,
}

/// An item that needs a person's attention, but does not stop its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceProblem {
    /// What happened to the item.
    pub kind: NoticeKind,
    /// The item's external id, or its location. Empty if the source's label exceeds the client's clearance.
    pub item: String,
    /// Description of the problem. Empty under the same condition.
    pub reason: String,
    /// Time at which the problem was last encountered.
    pub at: WallMs,
}

/// Status of a source. Secrets are omitted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SourceStatus {
    /// Name of the source.
    pub name: String,
    /// Protocol of the source.
    pub kind: SourceKind,
    /// Format of a `document`. Absent for the other kinds, or if this node cannot decrypt the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<DocumentFormat>,
    /// Scheme, host and port of the source.
    pub origin: String,
    /// Most restrictive TLP label that is imported.
    pub tlp: Tlp,
    /// Members that can read the alerts. Absent for the whole federation, or if this node cannot decrypt the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audience: Option<Vec<String>>,
    /// Whether items wait in the inbox. Absent if this node cannot decrypt the settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub review: Option<bool>,
    /// The node and token that created the source. The source pauses when either is revoked.
    pub created_by: SinkCreator,
    /// Name of the node that polls the source. Absent while it is paused, or if no reachable node can poll it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub polled_by: Option<String>,
    /// Reason why the source is paused until an administrator adds it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Whether the first poll, or a requested one, has not finished yet.
    pub pending: bool,
    /// Whether no reachable node is able to poll the source. `failing` gives this node's reason.
    pub stalled: bool,
    /// The failure of the last poll, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<Failure>,
    /// Time at which the last successful poll ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success: Option<WallMs>,
    /// Time at which the next poll is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_poll: Option<WallMs>,
    /// Outcome of the last poll, or the progress of a long one.
    pub last_poll: ImportCounts,
    /// Number of objects that the last poll left out of its alerts, by type. Empty above the client's clearance.
    pub left_out: BTreeMap<String, usize>,
    /// The latest problems with single items, oldest first. They are kept for 7 days, up to about 5 KiB.
    /// Those that need a decision also wait in the inbox.
    pub problems: Vec<SourceProblem>,
}

/// The sources of the site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SourceList {
    /// Sources, sorted by name.
    pub items: Vec<SourceStatus>,
}
