//! The endings of STIX indicators in *orphans*: readdressed copies whose original was erased or pruned.
//!
//! No external ID leads to such a copy any more, but its indicators still have their IDs.

use std::sync::Arc;

use vatra_api_types::ItemContent;
use vatra_schema::view::AlertView;

use super::indicators::{later_indicators, revocation, shortening};
use super::{ABSENT, Planner, Step};

impl Planner<'_> {
    /// Returns the steps by which the item `id` revokes or shortens indicators of the orphans that hold them.
    pub(super) fn orphan_endings(&self, id: &str, content: &ItemContent) -> Vec<Step> {
        // A copy names its source only once that has written to it.
        let is_own = |orphan: &&Arc<AlertView>| {
            orphan.source_states.is_empty() || self.check_source(orphan).is_ok()
        };
        let ending = |orphan: &Arc<AlertView>| match content {
            ItemContent::Alert(draft) => shortening(orphan, &later_indicators(draft, orphan)),
            ItemContent::Withdrawn(withdrawal) if withdrawal.reason.as_deref() != Some(ABSENT) => {
                revocation(orphan, id, withdrawal.at)
            }
            _ => None,
        };

        Vec::from_iter(self.orphans.iter().filter(is_own).filter_map(ending))
    }
}
