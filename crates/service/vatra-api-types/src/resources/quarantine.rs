//! The local quarantine of a member or a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::WallMs;
use vatra_schema::string_schemas::Line;

/// Request to quarantine or release an origin.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuarantineBody {
    /// A member code, a node name such as `vilnius-1` or `LT/vilnius-1`, or a node key.
    pub origin: String,
    /// Reason, shown only at this site.
    #[schemars(with = "Option<Line>")]
    pub reason: Option<String>,
    /// Also withhold what this node has received from the origin since this time. Ignored by a release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMs>,
}

/// A member or node whose changes this site withholds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedOrigin {
    /// A member code, or a node as `MEMBER/NODE`.
    pub origin: String,
    /// Time from which changes are withheld.
    pub since: WallMs,
    /// Name of the token that began the quarantine.
    pub by: String,
    /// Reason for the quarantine. May be empty.
    pub reason: String,
    /// Number of changes that this node withholds, such as new alerts, edits and comments. Counting stops at 10,000.
    pub withheld: u64,
}

impl QuarantinedOrigin {
    /// The number at which the counting of withheld changes stops.
    pub const WITHHELD_MAX: u64 = 10_000;
}

/// The origins that are in quarantine at this site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedOrigins {
    /// Members first, then nodes.
    pub items: Vec<QuarantinedOrigin>,
    /// Whether this node is still withdrawing or restoring records. New entries are withheld at once.
    pub in_progress: bool,
}
