//! Alert claims: expiring leases that assign an alert to one person or desk within a site.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::string_schemas::Line;

/// Maximum length of a claimant's name, in bytes.
pub const CLAIMANT_BYTES_MAX: usize = 64;

/// The assignment of an alert to a person or desk at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Claim {
    /// Name of the person or desk.
    pub by: String,
    /// Token or signed-in person that supplied `by`. Absent if `by` is the name of that credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// Name of the node on which the claim was made.
    pub node: String,
    /// Start time of the claim.
    pub since: WallMs,
    /// Expiry time, unless the claim is renewed.
    pub until: WallMs,
    /// Fencing token. It increases with every new claim at the site, so a superseded claim can be detected.
    pub token: u64,
}

/// An alert that is claimed at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClaimedAlert {
    /// Alert id.
    pub alert: RecordId,
    /// The current claim.
    #[serde(flatten)]
    pub claim: Claim,
}

/// All current claims at this site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Claims {
    /// Claims, sorted by alert id.
    pub items: Vec<ClaimedAlert>,
}

/// Optional request body for claiming an alert.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ClaimDraft")]
pub struct ClaimBody {
    /// Name of the claimant. Defaults to the name of the API token.
    #[schemars(with = "Option<Line>", length(max = 64), extend("x-max-bytes" = CLAIMANT_BYTES_MAX))]
    pub by: Option<String>,
    /// The `token` of the current claim, to take the alert over from another claimant.
    pub takes_over: Option<u64>,
}

/// Result of releasing a claim.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClaimReleaseResult {
    /// The `token` of the released claim.
    pub released: u64,
}
