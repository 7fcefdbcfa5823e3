//! Previews of an alert's recipients, readdressing, and the audiences that a node can read.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_protocol::{Audience, MemberCode};
use vatra_schema::draft::audience::AUDIENCE_NAME_BYTES_MAX;
use vatra_schema::enums::Tlp;
use vatra_schema::string_schemas::{Line, Token};
use vatra_schema::view::Digest;

use crate::WriteResult;

/// The members that would be able to read an alert. A preview writes nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// The audience with groups expanded. Null for the whole federation.
    pub audience: Option<Audience>,
    /// Members that could read the alert.
    pub readers: Vec<PreviewReader>,
    /// Number of members in the federation, including observers.
    pub members: usize,
    /// Members of the audience that could not decrypt the alert.
    pub without_key: Vec<MemberCode>,
    /// Human-readable warnings for the author.
    pub warnings: Vec<String>,
}

/// A member that would be able to read an alert.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PreviewReader {
    /// Member code.
    pub code: MemberCode,
    /// Member name.
    pub name: String,
    /// Role in the charter: `member` or `observer`.
    pub role: Cow<'static, str>,
    /// Whether the member is currently reachable.
    pub reachable: bool,
}

/// Request to replace an alert with a copy for a different audience. Only the owner may readdress an alert, and
/// lowering the label or adding readers requires the operator role.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReaddressRequest {
    /// Member codes, `@group` or `@all`. Use `@federation` alone to publish the alert unsealed.
    #[schemars(with = "Vec<Token<AUDIENCE_NAME_BYTES_MAX>>", length(min = 1, max = MEMBERS_MAX))]
    pub audience: Vec<String>,
    /// New TLP label. Unchanged if absent. A stricter one also applies to the original, if that is sealed.
    pub tlp: Option<Tlp>,
    /// Reason, visible only to the new audience.
    #[schemars(with = "Option<Line>")]
    pub reason: Option<String>,
}

/// Result of readdressing an alert.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReaddressResult {
    /// Write result for the replacement alert.
    #[serde(flatten)]
    pub written: WriteResult,
    /// Members excluded from the new audience. They keep, or will still receive, the original alert, which is not
    /// recalled.
    pub already_delivered_to: Vec<MemberCode>,
    /// Fields in which the copy omits text that other members wrote, because it has a lower label or more readers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

/// What readdressing an alert would do. A preview writes nothing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReaddressPreview {
    /// TLP label of the copy.
    pub tlp: Tlp,
    /// Audience of the copy, with groups expanded. Null for the whole federation.
    pub audience: Option<Audience>,
    /// Members excluded from the new audience. They would keep the original alert.
    pub already_delivered_to: Vec<MemberCode>,
    /// Fields in which the copy would omit text that other members wrote.
    pub left_out: Vec<String>,
}

/// Summary of the records of one audience, up to the clearance of the client.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AudienceStatus {
    /// Members of the audience.
    pub audience: Audience,
    /// Number of alerts.
    pub alerts: u64,
    /// Number of contacts.
    pub contacts: u64,
    /// Digest of the records' views. Identical for clients with the same clearance, at every node that has the keys
    /// that `sealed_to` lists for its member.
    pub digest: Digest,
    /// For each member, the IDs of the sealing keys that it needs to read all of these records. Null stands for a
    /// change that was sealed without a key for that member, as under `sealing.hold`.
    #[serde(default)]
    pub sealed_to: BTreeMap<MemberCode, BTreeSet<Option<String>>>,
}

/// The audiences whose records this node can read.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Audiences {
    /// Audiences, sorted by their members.
    pub items: Vec<AudienceStatus>,
    /// The same for the alerts of all exercises, which `items` omits. Probes are in neither.
    #[serde(default)]
    pub exercises: Vec<AudienceStatus>,
    /// IDs of the sealing keys that this node has, in hexadecimal. They identify public keys, and are not secret.
    #[serde(default)]
    pub sealing_keys: BTreeSet<String>,
}
