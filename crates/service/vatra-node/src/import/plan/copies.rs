//! The endings of STIX indicators in readdressed copies that do not take the item's content.
//!
//! Such a copy has more readers than the item, or is an *orphan*, whose original was erased or pruned. No external ID
//! leads to an orphan, but its indicators still have their IDs.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_api_types::{ImportItem, ItemContent, ItemWithdrawal};
use vatra_formats::identity::item_of;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::AlertView;

use super::indicators::{are_only_shortened, later_indicators, revocation, shortening};
use super::{ABSENT, Planner, Step};

impl Planner<'_> {
    /// Returns the steps by which the item `id` revokes or shortens indicators in such copies.
    pub(super) fn endings_in_copies(&self, id: &str, content: &ItemContent) -> Vec<Step> {
        let orphans = self.own_orphans();
        match content {
            ItemContent::Alert(draft) => {
                let wider = self
                    .own_holders()
                    .filter(|alert| self.is_wider_copy(id, draft, alert));
                let ending =
                    |copy: &Arc<AlertView>| shortening(copy, &later_indicators(draft, copy));
                orphans.chain(wider).filter_map(ending).collect()
            }
            ItemContent::Withdrawn(ItemWithdrawal { at, reason })
                if reason.as_deref() != Some(ABSENT) =>
            {
                orphans.filter_map(|it| revocation(it, id, *at)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Names the orphans of other items that do not get all of the later indicators in `content`, if there are any.
    pub(super) fn omission_in_orphans(&self, content: &ItemContent) -> Option<String> {
        let ItemContent::Alert(draft) = content else {
            return None;
        };

        // The item's own orphan is among the origins, and gets a notice for the desk instead.
        let outdated = self.own_orphans().filter(|orphan| {
            !self.origins.contains_key(&orphan.id)
                && !are_only_shortened(orphan, &later_indicators(draft, orphan))
        });
        let ids = Vec::from_iter(outdated.map(|orphan| orphan.id.to_string()));
        (!ids.is_empty()).then(|| {
            format!(
                "a changed indicator does not reach the readdressed alert {}, whose original is gone; update it by hand",
                ids.join(", ")
            )
        })
    }

    /// Returns a revocation of each indicator that `endings` keep from being blocked now.
    pub(super) fn as_revocations(&self, endings: &[Step]) -> Vec<ImportItem> {
        let has_ended = |indicator: &&Indicator| {
            indicator.to_ids == Some(false)
                || indicator.valid_until.is_some_and(|it| it <= self.now)
        };
        let indicators = endings.iter().flat_map(|step| match step {
            Step::Amend { draft, .. } => &draft.indicators[..],
            _ => &[],
        });

        let ended = BTreeMap::from_iter(
            indicators
                .filter(has_ended)
                .map(|it| (&it.iid, it.modified)),
        );
        let revocations = ended.into_iter().map(|(iid, at)| ImportItem {
            location: "listing".to_owned(),
            external_id: iid.clone(),
            content: ItemContent::Withdrawn(ItemWithdrawal { at, reason: None }),
            restricted_values: BTreeMap::new(),
        });
        revocations.collect()
    }

    /// Returns the orphans that this import may change. A copy names its source only once that has written to it.
    fn own_orphans(&self) -> impl Iterator<Item = &Arc<AlertView>> {
        let orphans = self.orphans.iter();
        orphans.filter(|it| it.source_states.is_empty() || self.check_source(it).is_ok())
    }

    /// Returns whether `alert` is an active copy of the item `id` that has its original, and may not have `draft`.
    fn is_wider_copy(&self, id: &str, draft: &AlertDraft, alert: &AlertView) -> bool {
        self.origins.contains_key(&alert.id)
            && item_of(alert) == Some(id)
            && !alert.status.is_terminal()
            && !self.may_disclose(draft, alert)
            && self.orphans.iter().all(|orphan| orphan.id != alert.id)
    }
}
