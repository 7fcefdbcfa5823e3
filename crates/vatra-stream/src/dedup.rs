//! Which items a reader was told of, so that alerts of several members about one of them come once.

use std::collections::{HashMap, VecDeque};

use vatra_model::MemberCode;
use vatra_model::schema::enums::{AlertStatus, Severity};
use vatra_model::view::{ItemTag, Summary};

/// Items that are remembered for one reader; what is forgotten is told again.
const ITEMS_MAX: usize = 4_096;

/// The newest items that a reader was told of: whose alert, and how grave it was.
#[derive(Debug, Default)]
pub(crate) struct ToldItems {
    told: HashMap<ItemTag, (MemberCode, Severity)>,
    order: VecDeque<ItemTag>,
}

impl ToldItems {
    /// Whether the alert that the reader was told of for an item is over.
    pub(crate) fn has_ended(&self, item: &ItemTag) -> bool {
        self.told.get(item).is_some_and(|(_, severity)| *severity == Severity::Unknown)
    }

    /// Whether an event of a record with this summary is to be told, and notes it if so. `has_left` says that the record has
    /// left the reader's filter.
    pub(crate) fn is_news(&mut self, summary: Option<&Summary>, has_left: bool) -> bool {
        let Some((item, summary)) = summary.and_then(|summary| Some((summary.item?, summary))) else { return true };
        let is_in_force = summary.status == AlertStatus::Active && !summary.is_expired && !has_left;
        // After an ending, whatever another member still warns of is news.
        let severity = if is_in_force { summary.severity } else { Severity::Unknown };
        match self.told.get_mut(&item) {
            // The reader may have been told of it before a graver one came: it must hear of its end.
            Some((owner, _)) if *owner != summary.owner && !is_in_force => return true,
            Some((owner, told)) if *owner != summary.owner && severity <= *told => return false,
            Some(known) => *known = (summary.owner, severity),
            None => {
                if self.order.len() == ITEMS_MAX
                    && let Some(oldest) = self.order.pop_front()
                {
                    self.told.remove(&oldest);
                }
                self.order.push_back(item);
                self.told.insert(item, (summary.owner, severity));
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
            texts: 0,
            answers: 0,
            is_sealed: false,
            is_exercise: false,
        }
    }

    #[test]
    fn thirteen_imports_of_one_vulnerability_are_told_once() {
        let mut items = ToldItems::default();
        let mut is_news = |summary: Summary| items.is_news(Some(&summary), false);
        assert!(is_news(alert("UA", Severity::Moderate)));
        assert!(!is_news(alert("LT", Severity::Moderate)) && !is_news(alert("PL", Severity::Minor)));
        assert!(is_news(alert("UA", Severity::Moderate)), "what the reader knows goes on");
        assert!(is_news(alert("LT", Severity::Extreme)), "a graver word is news");
        assert!(!is_news(alert("UA", Severity::Moderate)));
        assert!(is_news(Summary { status: AlertStatus::Cancelled, ..alert("LT", Severity::Extreme) }));
        assert!(is_news(alert("UA", Severity::Moderate)), "LT's has ended, UA's has not");
        assert!(is_news(Summary { item: None, ..alert("PL", Severity::Minor) }));
    }

    #[test]
    fn what_a_graver_alert_took_the_place_of_still_ends() {
        let mut items = ToldItems::default();
        assert!(items.is_news(Some(&alert("UA", Severity::Minor)), false));
        assert!(items.is_news(Some(&alert("LT", Severity::Severe)), false));
        assert!(
            items.is_news(Some(&Summary { status: AlertStatus::Cancelled, ..alert("UA", Severity::Minor) }), false)
        );
        assert!(items.is_news(Some(&alert("UA", Severity::Minor)), true));
        assert!(!items.is_news(Some(&alert("PL", Severity::Minor)), false), "LT's stands");
        assert!(items.is_news(Some(&alert("LT", Severity::Severe)), true));
        assert!(items.is_news(Some(&alert("PL", Severity::Minor)), false), "it has left the filter");
    }

    #[test]
    fn so_many_are_remembered() {
        let mut items = ToldItems::default();
        for number in 0..=ITEMS_MAX as u64 {
            assert!(items.is_news(
                Some(&Summary { item: Some(ItemTag(number.to_be_bytes())), ..alert("UA", Severity::Minor) }),
                false
            ));
        }
        assert_eq!((items.told.len(), items.order.len()), (ITEMS_MAX, ITEMS_MAX));
        assert!(items.is_news(Some(&Summary { item: Some(ItemTag([0; 8])), ..alert("LT", Severity::Minor) }), false));
    }
}
