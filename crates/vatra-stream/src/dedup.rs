//! Per-subscriber deduplication of alerts that several members publish about the same item, such as a CVE.

use std::collections::{HashMap, VecDeque};

use vatra_model::MemberCode;
use vatra_model::schema::enums::{AlertStatus, Severity};
use vatra_model::view::{ItemTag, Summary};

/// Maximum number of items tracked per subscriber. An alert about an evicted item is delivered again.
const ITEMS_MAX: usize = 4_096;

/// The items most recently delivered to a subscriber, each with the owner and severity of the delivered alert. Eviction
/// is first in, first out.
#[derive(Debug, Default)]
pub(crate) struct ItemDeduplicator {
    delivered: HashMap<ItemTag, (MemberCode, Severity)>,
    order: VecDeque<ItemTag>,
}

impl ItemDeduplicator {
    /// Returns whether the alert that was delivered for `item` has ended.
    pub(crate) fn has_ended(&self, item: &ItemTag) -> bool {
        self.delivered.get(item).is_some_and(|(_, severity)| *severity == Severity::Unknown)
    }

    /// Returns whether an event with this summary should be delivered, and updates the tracked state if so. `has_left`
    /// is whether the record stopped matching the subscriber's filter.
    pub(crate) fn should_deliver(&mut self, summary: Option<&Summary>, has_left: bool) -> bool {
        let Some((item, summary)) = summary.and_then(|summary| Some((summary.item?, summary))) else { return true };
        let is_active = summary.status == AlertStatus::Active && !summary.is_expired && !has_left;
        // Record an ended alert with the lowest severity, so that another member's active alert is delivered next.
        let severity = if is_active { summary.severity } else { Severity::Unknown };
        match self.delivered.get_mut(&item) {
            // The subscriber may have received this alert before a more severe one replaced it, so its end must be
            // delivered.
            Some((owner, _)) if *owner != summary.owner && !is_active => return true,
            Some((owner, delivered_severity)) if *owner != summary.owner && severity <= *delivered_severity => {
                return false;
            }
            Some(entry) => *entry = (summary.owner, severity),
            None => {
                if self.order.len() == ITEMS_MAX
                    && let Some(oldest) = self.order.pop_front()
                {
                    self.delivered.remove(&oldest);
                }
                self.order.push_back(item);
                self.delivered.insert(item, (summary.owner, severity));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use vatra_model::Class;
    use vatra_model::change::RecordKind;
    use vatra_model::schema::enums::Tlp;

    use super::*;

    fn alert(owner: &str, severity: Severity) -> Summary {
        Summary {
            record_kind: RecordKind::Alert,
            tlp: Tlp::Clear,
            alert_kind: None,
            severity,
            status: AlertStatus::Active,
            cancel_disputed: false,
            has_conflicts: false,
            class: Some(Class::Flash),
            sectors: 1,
            owner: owner.parse().unwrap(),
            item: Some(ItemTag([1; 8])),
            is_expired: false,
            text_hash: 0,
            ack_hash: 0,
            is_sealed: false,
            is_exercise: false,
        }
    }

    #[test]
    fn alerts_about_same_item_are_deduplicated() {
        let mut items = ItemDeduplicator::default();
        let mut delivers = |summary: Summary| items.should_deliver(Some(&summary), false);
        assert!(delivers(alert("UA", Severity::Moderate)));
        assert!(!delivers(alert("LT", Severity::Moderate)) && !delivers(alert("PL", Severity::Minor)));
        assert!(delivers(alert("UA", Severity::Moderate)), "updates to the delivered alert pass");
        assert!(delivers(alert("LT", Severity::Extreme)), "a higher severity passes");
        assert!(!delivers(alert("UA", Severity::Moderate)));
        assert!(delivers(Summary { status: AlertStatus::Cancelled, ..alert("LT", Severity::Extreme) }));
        assert!(delivers(alert("UA", Severity::Moderate)), "LT's alert has ended but UA's has not");
        assert!(delivers(Summary { item: None, ..alert("PL", Severity::Minor) }));
    }

    #[test]
    fn end_of_replaced_alert_is_delivered() {
        let mut items = ItemDeduplicator::default();
        assert!(items.should_deliver(Some(&alert("UA", Severity::Minor)), false));
        assert!(items.should_deliver(Some(&alert("LT", Severity::Severe)), false));
        assert!(
            items.should_deliver(
                Some(&Summary { status: AlertStatus::Cancelled, ..alert("UA", Severity::Minor) }),
                false
            )
        );
        assert!(items.should_deliver(Some(&alert("UA", Severity::Minor)), true));
        assert!(!items.should_deliver(Some(&alert("PL", Severity::Minor)), false), "LT's alert is still active");
        assert!(items.should_deliver(Some(&alert("LT", Severity::Severe)), true));
        assert!(items.should_deliver(Some(&alert("PL", Severity::Minor)), false), "LT's alert left the filter");
    }

    #[test]
    fn oldest_item_is_evicted_at_capacity() {
        let mut items = ItemDeduplicator::default();
        for number in 0..=ITEMS_MAX as u64 {
            assert!(items.should_deliver(
                Some(&Summary { item: Some(ItemTag(number.to_be_bytes())), ..alert("UA", Severity::Minor) }),
                false
            ));
        }
        assert_eq!((items.delivered.len(), items.order.len()), (ITEMS_MAX, ITEMS_MAX));
        assert!(
            items.should_deliver(Some(&Summary { item: Some(ItemTag([0; 8])), ..alert("LT", Severity::Minor) }), false)
        );
    }
}
