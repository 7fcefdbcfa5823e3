//! Lookup of indicator values, and their extraction from text.

use std::borrow::Cow;
use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::enums::{AlertStatus, Severity, SightingKind, Tlp};

use crate::limits::{EXTRACT_BYTES_MAX, LOOKUP_VALUES_MAX};

/// Values to look up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LookupBody {
    /// Addresses, networks, domains, URLs, e-mail addresses, hashes or file names. They may be defanged.
    #[schemars(length(max = LOOKUP_VALUES_MAX))]
    pub values: Vec<String>,
}

/// The result of a lookup.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LookupResult {
    /// Strictest TLP label of the alerts that match.
    pub tlp: Tlp,
    /// The values that match at least one alert, in the order of the request.
    pub items: Vec<LookupItem>,
    /// The values that are of no known type and match no file name. They are probably mistyped.
    pub unrecognised: Vec<String>,
    /// Whether the search index is behind the store, so that matches may be missing. Repeat the request later.
    pub index_behind: bool,
}

/// What the members know about one value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LookupItem {
    /// The value as it was sent.
    pub value: String,
    /// The refanged and normalised value. Null for a file name.
    pub normalised: Option<String>,
    /// The owners of the matching alerts, including alerts that have ended.
    pub reported_by: Vec<MemberCode>,
    /// The members that have observed a matching indicator. Negative and false-positive sightings do not count.
    pub sighted_by: Vec<MemberCode>,
    /// Whether this node blocks the value because of the matching alerts. Null while it builds its blocklists.
    pub blocking: Option<Blocking>,
    /// Number of matching alerts.
    pub total: u64,
    /// Up to 10 matching alerts: the closest relation first, then active alerts, then the most recent.
    pub alerts: Vec<IndicatorMatch>,
}

/// Whether this node's blocklists have a value, or a domain or network that contains it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Blocking {
    /// Whether they do.
    pub blocked: bool,
    /// The members whose alerts block it.
    pub listed_by: BTreeSet<MemberCode>,
    /// The clearance that a consumer needs to receive the block. Null if there is none.
    pub tlp: Option<Tlp>,
    /// The end of the block. Null if it has none.
    pub until: Option<WallMs>,
    /// Why it is not blocked, such as `too old`. Empty if it is.
    pub reasons: BTreeSet<String>,
}

/// An alert with an indicator that is related to a value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IndicatorMatch {
    /// Alert id.
    pub id: RecordId,
    /// Member that owns the alert.
    pub owner: MemberCode,
    /// Status of the alert.
    pub status: AlertStatus,
    /// Whether the alert is past its expiry time.
    pub expired: bool,
    /// Severity of the alert.
    pub severity: Severity,
    /// TLP label of the alert.
    pub tlp: Tlp,
    /// How the indicator relates to the value.
    pub relation: IndicatorRelation,
    /// The network, host or parent domain that the alert lists, if the relation is `covers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub covered_by: Option<String>,
    /// Whether the alert gives the indicator only as context, such as the address of a victim, or forbids
    /// automated action.
    pub context_only: bool,
    /// Sightings of the related indicators, of any kind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sightings: Vec<MemberSighting>,
}

/// How an indicator relates to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum IndicatorRelation {
    /// The indicator is the value.
    Exact,
    /// The indicator is a network, host or parent domain that contains the value.
    Covers,
    /// The indicator is within the value: an address in a network, a subdomain, or a URL or mailbox on a host.
    Within,
}

/// A member's sighting of an indicator.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberSighting {
    /// Member that reported the sighting.
    pub member: MemberCode,
    /// Result of the observation.
    pub kind: SightingKind,
    /// Whether the member observed malicious activity, as opposed to its absence or a false positive.
    pub positive: bool,
    /// Number of observations.
    pub count: Option<u64>,
    /// Time of the last observation.
    pub last_seen: Option<WallMs>,
}

/// Text from which to extract indicators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExtractBody {
    /// Free text, such as a report or an e-mail.
    #[schemars(extend("x-max-bytes" = EXTRACT_BYTES_MAX))]
    pub text: String,
}

/// The indicators in a text.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExtractionResult {
    /// The distinct indicators, in the order of their first occurrence.
    pub indicators: Vec<ExtractedIndicator>,
    /// Text that looks like an indicator but is invalid.
    pub rejected: Vec<RejectedIndicator>,
    /// CVE ids.
    pub vulnerabilities: Vec<String>,
    /// The strictest TLP label in the text. Its values must not be added to an alert with a lower one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tlp: Option<vatra_schema::enums::Tlp>,
}

/// An indicator that was found in a text.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExtractedIndicator {
    /// Indicator type, such as `domain`.
    #[serde(rename = "type")]
    pub kind: Cow<'static, str>,
    /// The refanged and normalised value.
    pub value: String,
    /// The value as it was written.
    pub text: String,
    /// Line number, starting at 1.
    pub line: u64,
    /// A reason to review the value before it is published, such as a private address.
    pub warning: Option<String>,
    /// The restrictions that the text places on the value. If one forbids blocking, there is a warning too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handling: Vec<vatra_schema::enums::Handling>,
}

/// Text that looks like an indicator but is invalid.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RejectedIndicator {
    /// The text as it was written.
    pub text: String,
    /// Line number, starting at 1.
    pub line: u64,
    /// Why it is invalid.
    pub reason: String,
}
