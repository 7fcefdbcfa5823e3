//! Rules by which a site hides the new records of an origin (ADR 0076).
//!
//! The nodes of a site agree on the rules, and each node's core applies them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{LogId, MemberCode, NodeKey, WallMs};

/// Maximum number of logs whose height a rule records.
pub const QUARANTINE_LOGS_MAX: usize = 128;

/// The writers that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuarantinedOrigin {
    /// All present and future nodes of a member.
    Member(MemberCode),
    /// One node key.
    Node(NodeKey),
}

impl QuarantinedOrigin {
    /// Returns whether this origin includes the node `node` of `member`.
    #[must_use]
    pub fn includes(self, member: MemberCode, node: NodeKey) -> bool {
        self == QuarantinedOrigin::Member(member) || self == QuarantinedOrigin::Node(node)
    }
}

/// An operator's decision to quarantine or release an origin. The greater of two rules wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuarantineRule {
    /// Hybrid logical timestamp of the decision.
    pub generation: u64,
    /// Whether the origin is in quarantine. A released origin keeps its rule as a tombstone, with no other fields.
    pub is_active: bool,
    /// The time of the decision.
    pub since: WallMs,
    /// The name of the token that made the decision.
    pub by: String,
    /// The operator's reason, which may be empty.
    pub reason: String,
    /// The heights of up to [`QUARANTINE_LOGS_MAX`] logs of the origin at that time. Earlier entries stay visible, even
    /// on a node that receives them later.
    pub heights: BTreeMap<LogId, u64>,
}
