//! Quarantine rules: a last-writer-wins register for each origin whose entries the site withholds
//! (docs/design/trust.md).

use std::collections::BTreeMap;

use vatra_protocol::quarantine::{QuarantineRule, QuarantinedOrigin};
use vatra_protocol::{NodeKey, WallMs};

use super::SiteState;

/// Maximum number of origins that are in quarantine at the same time.
pub const QUARANTINES_MAX: usize = 24;
/// Maximum number of rules, including the tombstones of released origins.
pub(super) const RULES_MAX: usize = 128;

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

    /// Returns the time at which a quarantine was last released, if one was.
    #[must_use]
    pub fn last_release(&self) -> Option<WallMs> {
        let released = self.quarantine.values().filter(|rule| !rule.is_active);
        released.map(|rule| WallMs(rule.generation)).max()
    }

    /// Removes the rules from `received` that would change this state, if its `sender` is in quarantine. Returns whether
    /// there were any.
    ///
    /// A stolen node could otherwise release itself, or quarantine the others. `is_sender` returns whether a key is the
    /// sender's, or an earlier key of the same node.
    pub(crate) fn screen_rules(
        &self,
        is_sender: impl Fn(NodeKey) -> bool,
        received: &mut SiteState,
    ) -> bool {
        let is_known = |origin: &QuarantinedOrigin, rule: &QuarantineRule| {
            self.quarantine.get(origin) >= Some(rule)
        };
        if received
            .quarantine
            .iter()
            .all(|(origin, rule)| is_known(origin, rule))
        {
            return false;
        }

        let is_quarantined = self.quarantine.iter().any(|(origin, rule)| {
            rule.is_active && matches!(origin, QuarantinedOrigin::Node(key) if is_sender(*key))
        });
        if is_quarantined {
            received
                .quarantine
                .retain(|origin, rule| is_known(origin, rule));
        }
        is_quarantined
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
            // Tombstones go first, because evicting an active rule would release its origin.
            let oldest = self
                .quarantine
                .iter()
                .min_by_key(|(_, rule)| (rule.is_active, rule.generation));
            if let Some(evicted) = oldest.map(|(origin, _)| *origin) {
                self.quarantine.remove(&evicted);
            }
        }

        self.quarantine.contains_key(&origin)
    }
}
