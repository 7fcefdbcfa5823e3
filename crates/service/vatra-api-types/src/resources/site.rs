//! The sinks, sources and subscriptions of a site as a whole: their export, and their comparison with a declaration.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::parameters::{source_name_schema, subscription_name_schema};
use crate::{Problem, SourceConfig, SubscriptionRequest};

/// The kind of an entry of a site. Sinks and subscriptions share one namespace, and sources have their own.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants are self-explanatory")]
pub enum SiteEntryKind {
    Sink,
    Subscription,
    Source,
}

impl SiteEntryKind {
    /// All kinds of entry.
    pub const ALL: [SiteEntryKind; 3] = [
        SiteEntryKind::Sink,
        SiteEntryKind::Subscription,
        SiteEntryKind::Source,
    ];

    /// Returns the name used in JSON and in a site file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            SiteEntryKind::Sink => "sink",
            SiteEntryKind::Subscription => "subscription",
            SiteEntryKind::Source => "source",
        }
    }
}

impl fmt::Display for SiteEntryKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The entries that a site should have.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SiteDeclaration {
    /// Sinks and subscriptions, by name. `from_start` and `replace` are not compared.
    #[schemars(extend("propertyNames" = subscription_name_schema()))]
    pub subscriptions: BTreeMap<String, SubscriptionRequest>,
    /// Sources, by name.
    #[schemars(extend("propertyNames" = source_name_schema()))]
    pub sources: BTreeMap<String, SourceConfig>,
}

/// The entries that administrators have added to a site, without their secrets.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiteExport {
    /// Whether the node reaches a majority of its site. If not, the entries may be out of date.
    pub has_quorum: bool,
    /// Entries, sorted by kind and name.
    pub items: Vec<ExportedEntry>,
}

/// One entry of a site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExportedEntry {
    /// Kind of the entry.
    pub kind: SiteEntryKind,
    /// Name of the entry.
    pub name: String,
    /// The fields that are set, with `null` in place of each secret. A sink has those of its configuration, and `filter`.
    #[schemars(extend("properties" = {"departed_recipients": {
        "type": "array",
        "items": {"type": "string"},
        "description": "The recipients of a pager that were left out, because they are no longer active contacts. Absent if there are none. Remove this field before you declare the pager.",
    }}))]
    pub settings: Map<String, Value>,
    /// Reason why the entry is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Whether the entry waits for an administrator's approval.
    pub needs_approval: bool,
    /// Reason why this node cannot show the entry to the client. `settings` is then empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

/// The comparison of a site with a declaration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiteDiff {
    /// Whether the node reaches a majority of its site. If not, the comparison may be out of date.
    pub has_quorum: bool,
    /// The declared entries, and the others that administrators have added, sorted by kind and name.
    pub items: Vec<EntryDiff>,
}

/// The comparison of one entry with its declaration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EntryDiff {
    /// Kind of the entry.
    pub kind: SiteEntryKind,
    /// Name of the entry.
    pub name: String,
    /// Whether the entry is declared as a pager or, if it is not declared, is one.
    pub pager: bool,
    /// Result of the comparison.
    pub state: EntryState,
    /// The fields that differ.
    pub fields: Vec<FieldDiff>,
    /// Whether a client has created the stored subscription for itself. It then differs, even if its fields do not.
    pub created_by_client: bool,
    /// Reason why the stored entry is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Whether the stored entry waits for an administrator's approval, which replacing it would give.
    pub needs_approval: bool,
    /// Reason why the entry is invalid or not comparable, or why an undeclared one must not be pruned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

/// How an entry of a site relates to a declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EntryState {
    /// The site has the entry as it is declared.
    Same,
    /// The site has the entry with other settings.
    Differs,
    /// The site lacks the declared entry.
    Absent,
    /// The site has the entry, but it is not declared.
    Undeclared,
    /// The declared entry exists, but is above the client's clearance, or this node cannot decrypt it.
    NotComparable,
    /// The node would refuse the declared entry.
    Invalid,
}

/// A field whose stored and declared values differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FieldDiff {
    /// Path of the field, such as `attention.escalate_seconds`.
    pub field: String,
    /// The stored value. Absent if it is not set, or if the field is secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<Value>,
    /// The declared value. Absent if it is not set, or if the field is secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared: Option<Value>,
}
