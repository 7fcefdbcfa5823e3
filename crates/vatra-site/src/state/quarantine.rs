//! Quarantine rules: a last-writer-wins register for each origin whose new records the site hides (ADR 0076).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_model::{LogId, MemberCode, NodeKey, WallMs};

use super::SiteState;

/// Maximum number of origins that are in quarantine at the same time.
pub const QUARANTINES_MAX: usize = 24;
/// Maximum number of logs whose height a rule records.
pub const QUARANTINE_LOGS_MAX: usize = 128;
/// Maximum number of rules, including the tombstones of released origins.
pub(super) const RULES_MAX: usize = 128;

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

impl SiteState {
    /// Returns the rules of the origins that are in quarantine.
    #[must_use]
    pub fn quarantined(&self) -> BTreeMap<QuarantinedOrigin, QuarantineRule> {
        self.quarantine
            .iter()
            .filter(|(_, rule)| rule.is_active)
            .map(|(origin, rule)| (*origin, rule.clone()))
            .collect()
    }

    /// Returns whether merging `rule` has changed the state.
    pub(super) fn merge_quarantine_rule(
        &mut self,
        origin: QuarantinedOrigin,
        rule: &QuarantineRule,
    ) -> bool {
        if self.quarantine.get(&origin) >= Some(rule) {
            return false;
        }
        self.quarantine.insert(origin, rule.clone());
        if self.quarantine.len() > RULES_MAX {
            let oldest = self
                .quarantine
                .iter()
                .min_by_key(|(_, rule)| (rule.is_active, rule.generation));
            oldest
                .map(|(origin, _)| *origin)
                .and_then(|origin| self.quarantine.remove(&origin));
        }
        self.quarantine.contains_key(&origin)
    }
}
