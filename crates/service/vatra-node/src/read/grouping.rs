//! Grouping of one member's alerts about the same item, such as one vulnerability, into a single list row.
//!
//! An [`ItemTag`] is specific to an owner, so every member's alert has its own row.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use vatra_projection::listing::ListRow;
use vatra_schema::RecordKind;
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{ItemTag, with_field};

use super::lists::{List, PageItem, urgency};
use super::query::ListQuery;

/// Maximum number of other alerts that a grouped row lists.
const OTHERS_MAX: usize = 64;

/// The items that a grouped list already contains, or `None` if the list is not grouped.
#[derive(Default)]
pub(super) struct SeenItems(Option<BTreeSet<ItemTag>>);

impl SeenItems {
    pub(super) fn of(query: &ListQuery) -> SeenItems {
        SeenItems(query.is_grouped.then(BTreeSet::new))
    }

    /// Records `item` and returns whether this is its first occurrence. Always `true` for ungrouped lists and for
    /// records without an item.
    pub(super) fn is_new(&mut self, item: Option<ItemTag>) -> bool {
        match (&mut self.0, item) {
            (Some(seen), Some(item)) => seen.insert(item),
            _ => true,
        }
    }
}

impl List<'_> {
    /// Groups the rows of a page if the query requests it. Each item is represented by its most urgent active alert,
    /// and the others are listed under `same_item`.
    pub(super) fn group(&self, items: Vec<PageItem>) -> anyhow::Result<Vec<PageItem>> {
        if !self.query.is_grouped {
            return Ok(items);
        }

        let groups = self.groups_of(&items);
        let mut rows = Vec::with_capacity(items.len());
        for item in items {
            match item.view.summary.item.and_then(|tag| groups.get(&tag)) {
                Some(group) if group.len() > 1 => rows.push(self.group_row(group, item)?),
                _ => rows.push(item),
            }
        }

        Ok(rows)
    }

    /// Returns the alerts about each of `items`, oldest first.
    fn groups_of(&self, items: &[PageItem]) -> BTreeMap<ItemTag, Vec<ListRow>> {
        let tags = items.iter().filter_map(|item| item.view.summary.item);
        let mut groups: BTreeMap<_, Vec<ListRow>> = tags.map(|tag| (tag, Vec::new())).collect();

        for row in self.records.lock_listing().oldest_first(None) {
            if row.summary.record_kind == RecordKind::Alert
                && self.records.scope.shows_row(row)
                && let Some(group) = row.summary.item.and_then(|tag| groups.get_mut(&tag))
                && group.len() <= OTHERS_MAX
            {
                group.push(*row);
            }
        }

        groups
    }

    fn group_row(&self, group: &[ListRow], mut item: PageItem) -> anyhow::Result<PageItem> {
        if let Some(representative) = self.representative(group)
            && representative.record != item.list_item.record
            && let Some(more_urgent) = self.load(representative)?
            && self.query.filter.matches_view(&more_urgent.view.json)
        {
            item = more_urgent;
        }

        let mut others = Vec::new();
        for row in group
            .iter()
            .filter(|row| row.record != item.list_item.record)
        {
            let Some(alert) = self.records.alert(row.record)? else {
                continue;
            };

            item.view.same_item.push((alert.id, alert.tlp));
            others.push(json!({
                "id": alert.id,
                "owner": alert.owner,
                "status": alert.status,
                "severity": alert.severity,
                "tlp": alert.tlp,
                "title": alert.title,
                "issued_at": alert.issued_at,
            }));
        }

        item.view.json = with_field(item.view.json.to_vec(), "same_item", &others).into();
        Ok(item)
    }

    /// Returns the most urgent matching alert. On a tie, chooses the oldest, so that the row stays stable as other
    /// alerts join the group.
    fn representative<'g>(&self, group: &'g [ListRow]) -> Option<&'g ListRow> {
        let is_match = |row: &&ListRow| {
            self.is_candidate(row) && self.query.matches_summary(row.record, &row.summary)
        };
        let is_active =
            |row: &ListRow| row.summary.status == AlertStatus::Active && !row.summary.is_expired;

        group
            .iter()
            .rev()
            .filter(is_match)
            .max_by_key(|row| (is_active(row), urgency(&row.summary)))
    }
}
