//! Grouping of one member's alerts about the same item, such as one vulnerability, into a single list row.
//!
//! An [`ItemTag`] is specific to an owner, so every member's alert has its own row.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use vatra_api::ListQuery;
use vatra_model::RecordKind;
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::with_field;
use vatra_model::view::{ItemTag, View};
use vatra_projection::listing::{ListRow, Listing};
use vatra_projection::views::Views;
use vatra_store::Snapshot;

use super::{PageItem, Rows, load_item, urgency};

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

/// Groups the rows of a page if the query requests it. Each item is represented by its most urgent active alert, and
/// the others are listed under `same_item`.
pub(super) fn group_items(
    rows: &Rows<'_>,
    views: &Views,
    snapshot: &Snapshot,
    query: &ListQuery,
    items: Vec<PageItem>,
) -> anyhow::Result<Vec<PageItem>> {
    let mut groups = BTreeMap::new();
    if query.is_grouped {
        groups.extend(
            items
                .iter()
                .filter_map(|item| Some((item.view.summary.item?, Vec::new()))),
        );
        collect_groups(&rows.listing.read(), query, &mut groups);
    }
    let to_row = |items: PageItem| {
        let group = items
            .view
            .summary
            .item
            .and_then(|item| groups.get(&item))
            .filter(|group| group.len() > 1);
        match group {
            Some(group) => group_row(rows, views, snapshot, query, group, items),
            None => Ok(items),
        }
    };
    items.into_iter().map(to_row).collect()
}

/// Collects the alerts of each group, oldest first.
fn collect_groups(
    listing: &Listing,
    query: &ListQuery,
    groups: &mut BTreeMap<ItemTag, Vec<ListRow>>,
) {
    for row in listing.oldest_first(None) {
        let is_readable =
            row.summary.record_kind == RecordKind::Alert && row.summary.tlp <= query.clearance;
        let group = row
            .summary
            .item
            .filter(|_| is_readable)
            .and_then(|item| groups.get_mut(&item));
        if let Some(group) = group.filter(|group| group.len() <= OTHERS_MAX) {
            group.push(*row);
        }
    }
}

fn group_row(
    rows: &Rows<'_>,
    views: &Views,
    snapshot: &Snapshot,
    query: &ListQuery,
    group: &[ListRow],
    mut item: PageItem,
) -> anyhow::Result<PageItem> {
    // On a tie, choose the oldest alert, so that the row stays stable as other alerts join the group.
    let matching = group
        .iter()
        .rev()
        .filter(|row| rows.includes(row) && query.matches_summary(row.record, &row.summary));
    let is_active =
        |row: &ListRow| row.summary.status == AlertStatus::Active && !row.summary.is_expired;
    let representative = matching.max_by_key(|row| (is_active(row), urgency(&row.summary)));
    if let Some(representative) =
        representative.filter(|representative| representative.record != item.list_item.record)
        && let Some(more_severe) = load_item(views, snapshot, representative, query)?
        && query.filter.matches_view(&more_severe.view.json)
    {
        item = more_severe;
    }
    let mut others: Vec<Value> = Vec::new();
    for row in group
        .iter()
        .filter(|row| row.record != item.list_item.record)
    {
        let Some(View::Alert(alert)) = views.view(snapshot, row.record)? else {
            continue;
        };
        item.view.same_item.push((alert.id, alert.tlp));
        others.push(json!({
            "id": alert.id, "owner": alert.owner, "status": alert.status, "severity": alert.severity,
            "tlp": alert.tlp, "title": alert.title, "issued_at": alert.issued_at,
        }));
    }
    item.view.json = with_field(item.view.json.to_vec(), "same_item", &others).into();
    Ok(item)
}
