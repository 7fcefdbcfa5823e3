//! The local quarantine of a member or a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_model::WallMs;
use vatra_model::schema::string_schemas::Line;

/// Request to quarantine or release an origin.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuarantineBody {
    /// A member code, a node name such as `vilnius-1` or `LT/vilnius-1`, or a node key.
    pub origin: String,
    /// Reason, shown only at this site.
    #[schemars(with = "Option<Line>")]
    pub reason: Option<String>,
}

/// A member or node whose new records this site withholds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedOrigin {
    /// A member code, or a node as `MEMBER/NODE`.
    pub origin: String,
    /// Time at which the quarantine began.
    pub since: WallMs,
    /// Name of the token that began the quarantine.
    pub by: String,
    /// Reason for the quarantine. May be empty.
    pub reason: String,
    /// Number of withheld records on this node that are within the caller's clearance.
    pub withheld: u64,
}

/// The origins that are in quarantine at this site.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedOrigins {
    /// Members first, then nodes.
    pub items: Vec<QuarantinedOrigin>,
}
