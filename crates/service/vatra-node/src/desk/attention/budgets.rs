//! Cache of the items about exceeded blocklist budgets. Their alerts are often large, so a request must not decode them.

use std::collections::BTreeMap;

use vatra_api_types::AttentionItem;
use vatra_formats::export::blocklist::Excess;
use vatra_protocol::{MemberCode, Position};
use vatra_schema::enums::Tlp;

/// At most one item for each member and label, because callers with different clearances get different alerts.
#[derive(Default)]
pub(in crate::desk) struct BudgetItems(BTreeMap<(MemberCode, Tlp), Cached>);

struct Cached {
    /// The position at which the alert was created.
    created: Position,
    /// `None` if the item has been cleared.
    item: Option<AttentionItem>,
}

/// The alert cannot be read. The node's status reports that, and the next request tries again.
pub(super) struct Unreadable;

impl BudgetItems {
    /// Returns the open item about `excess`, whose alert was `created` at that position and has `label`.
    ///
    /// Calls `derive` only if the alert is another one than last time, or has changed.
    pub(super) fn item(
        &mut self,
        excess: &Excess,
        created: Position,
        label: Tlp,
        derive: impl FnOnce() -> Result<Option<AttentionItem>, Unreadable>,
    ) -> Option<AttentionItem> {
        let key = (excess.member, label);
        if self.0.get(&key).is_none_or(|it| it.created != created) {
            let item = derive().ok()?;
            self.0.insert(key, Cached { created, item });
        }

        let text = format!("Values not blocked: {} (see excluded.json)", excess.values);
        Some(AttentionItem {
            text: Some(text),
            ..self.0[&key].item.clone()?
        })
    }

    /// Forgets what was derived from the alert that was `created` at that position.
    pub(in crate::desk) fn remove(&mut self, created: Position) {
        self.0.retain(|_, cached| cached.created != created);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use vatra_api_types::AttentionKind;
    use vatra_protocol::{RecordId, WallMs};

    use super::*;

    #[test]
    fn alert_is_decoded_once_until_it_changes() {
        let member: MemberCode = "UA".parse().unwrap();
        let decoded = Cell::new(0);
        let text = |items: &mut BudgetItems, created, values| {
            let alert = RecordId([1; 16]);
            let excess = Excess {
                member,
                values,
                alert,
            };
            let item = items.item(&excess, Position(created), Tlp::Green, || {
                decoded.set(decoded.get() + 1);
                let kind = AttentionKind::OverBudget;
                Ok(Some(AttentionItem::new(
                    kind,
                    String::new(),
                    member,
                    WallMs(1),
                )))
            });
            item.unwrap().text.unwrap()
        };

        let mut items = BudgetItems::default();
        assert!(text(&mut items, 1, 7).contains('7'));
        items.remove(Position(2));
        assert!(text(&mut items, 1, 8).contains('8'));
        assert_eq!(decoded.get(), 1);

        items.remove(Position(1));
        text(&mut items, 1, 8);
        text(&mut items, 2, 8);
        assert_eq!((decoded.get(), items.0.len()), (3, 1));
    }
}
