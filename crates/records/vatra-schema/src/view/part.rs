//! View of a part of an alert.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_protocol::audience::Audience;
use vatra_protocol::ids::{ChangeId, MemberCode, RecordId};

use crate::alert_elements::Indicator;
use crate::view::{Conflicts, WallUs};

/// Indicators that do not fit in the core of an alert. Users see them only as part of that alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartView {
    /// Record id of the part.
    pub id: RecordId,
    /// Alert that the part belongs to.
    pub alert: RecordId,
    /// Number among the parts of this owner, starting at 1.
    pub number: u16,
    /// Member that created the part.
    pub owner: MemberCode,
    /// Members that may edit the part, which are the alert's writers.
    pub writers: Vec<MemberCode>,
    /// Members that can read the part, including the owner. `None` if the whole federation can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<Audience>,
    /// Indicators of compromise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indicators: Vec<Indicator>,
    /// One chunk of a file, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// Time of the last change according to its author's clock. Each version has a distinct value.
    pub modified_at: WallUs,
    /// Ids of the latest changes. An edit of this view depends on them.
    pub version: Vec<ChangeId>,
    /// Unresolved concurrent values, by field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
    /// Whether the part contains data from a newer software version that this node cannot show.
    pub newer_than_node: bool,
    /// Whether a change to the part is at or after a fork point.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
}
