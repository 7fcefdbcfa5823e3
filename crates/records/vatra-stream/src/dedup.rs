//! Per-subscriber deduplication of one member's alerts about the same item, such as a CVE.
//!
//! An [`ItemTag`] is specific to an owner, so an alert never suppresses another member's alert.

use std::collections::{HashMap, VecDeque};

use vatra_protocol::RecordId;
use vatra_schema::enums::{AlertStatus, Severity};
use vatra_schema::view::{ItemTag, Summary};

/// Maximum number of items tracked per subscriber. An alert about an evicted item is delivered again.
const ITEMS_MAX: usize = 4_096;

/// The items most recently delivered to a subscriber, each with the id and severity of the delivered alert. Eviction
/// is first in, first out.
#[derive(Debug, Default)]
pub(crate) struct ItemDeduplicator {
    delivered: HashMap<ItemTag, (RecordId, Severity)>,
    order: VecDeque<ItemTag>,
}

impl ItemDeduplicator {
    /// Returns whether the alert that was delivered for `item` has ended.
    pub(crate) fn has_ended(&self, item: &ItemTag) -> bool {
        self.delivered
            .get(item)
            .is_some_and(|(_, severity)| *severity == Severity::Unknown)
    }

    /// Treats the alert that was delivered for `item` as ended, because an event that passed was not sent after all.
    pub(crate) fn reopen(&mut self, item: &ItemTag) {
        if let Some((_, severity)) = self.delivered.get_mut(item) {
            *severity = Severity::Unknown;
        }
    }

    /// Returns whether an event of this record should be delivered, and updates the tracked state if so. `has_left`
    /// is whether the record stopped matching the subscriber's filter.
    pub(crate) fn should_deliver(
        &mut self,
        record: Option<RecordId>,
        summary: Option<&Summary>,
        has_left: bool,
    ) -> bool {
        let (Some(record), Some(summary)) = (record, summary) else {
            return true;
        };
        let Some(item) = summary.item else {
            return true;
        };

        let is_active = summary.status == AlertStatus::Active && !summary.is_expired && !has_left;
        // Record an ended alert with the lowest severity, so that another active alert is delivered next.
        let severity = if is_active {
            summary.severity
        } else {
            Severity::Unknown
        };
        match self.delivered.get_mut(&item) {
            // The subscriber may have received this alert before a more severe one replaced it, so its end must be
            // delivered.
            Some((delivered, _)) if *delivered != record && !is_active => return true,
            Some((delivered, delivered_severity))
                if *delivered != record && severity <= *delivered_severity =>
            {
                return false;
            }
            Some(entry) => *entry = (record, severity),
            None => {
                if self.order.len() == ITEMS_MAX
                    && let Some(oldest) = self.order.pop_front()
                {
                    self.delivered.remove(&oldest);
                }
                self.order.push_back(item);
                self.delivered.insert(item, (record, severity));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use vatra_schema::enums::Tlp;

    use super::*;
    use crate::testing::summary;

    fn alert(severity: Severity) -> Summary {
        Summary {
            tlp: Tlp::Clear,
            alert_kind: None,
            severity,
            owner: "UA".parse().unwrap(),
            item: Some(ItemTag([1; 8])),
            ..summary()
        }
    }

    fn delivers(
        items: &mut ItemDeduplicator,
        record: u8,
        summary: Summary,
        has_left: bool,
    ) -> bool {
        items.should_deliver(Some(RecordId([record; 16])), Some(&summary), has_left)
    }

    #[test]
    fn alerts_about_same_item_are_deduplicated() {
        let mut items = ItemDeduplicator::default();
        let mut delivers = |record, summary| delivers(&mut items, record, summary, false);
        assert!(delivers(1, alert(Severity::Moderate)));
        assert!(!delivers(2, alert(Severity::Moderate)) && !delivers(3, alert(Severity::Minor)));
        assert!(
            delivers(1, alert(Severity::Moderate)),
            "updates to the delivered alert pass"
        );
        assert!(
            delivers(2, alert(Severity::Extreme)),
            "a higher severity passes"
        );
        assert!(!delivers(1, alert(Severity::Moderate)));
        assert!(delivers(
            2,
            Summary {
                status: AlertStatus::Cancelled,
                ..alert(Severity::Extreme)
            }
        ));
        assert!(
            delivers(1, alert(Severity::Moderate)),
            "alert 2 has ended but alert 1 has not"
        );
        assert!(delivers(
            3,
            Summary {
                item: None,
                ..alert(Severity::Minor)
            }
        ));
    }

    #[test]
    fn end_of_replaced_alert_is_delivered() {
        let items = &mut ItemDeduplicator::default();
        assert!(delivers(items, 1, alert(Severity::Minor), false));
        assert!(delivers(items, 2, alert(Severity::Severe), false));
        assert!(delivers(
            items,
            1,
            Summary {
                status: AlertStatus::Cancelled,
                ..alert(Severity::Minor)
            },
            false
        ));
        assert!(delivers(items, 1, alert(Severity::Minor), true));
        assert!(
            !delivers(items, 3, alert(Severity::Minor), false),
            "alert 2 is still active"
        );
        assert!(delivers(items, 2, alert(Severity::Severe), true));
        assert!(
            delivers(items, 3, alert(Severity::Minor), false),
            "alert 2 left the filter"
        );
    }

    #[test]
    fn oldest_item_is_evicted_at_capacity() {
        let items = &mut ItemDeduplicator::default();
        let about = |number: u64| Summary {
            item: Some(ItemTag(number.to_be_bytes())),
            ..alert(Severity::Minor)
        };
        for number in 0..=ITEMS_MAX as u64 {
            assert!(delivers(items, 1, about(number), false));
        }
        assert_eq!(items.delivered.len(), ITEMS_MAX);
        assert_eq!(items.order.len(), ITEMS_MAX);
        assert!(delivers(items, 2, about(0), false));
    }
}
