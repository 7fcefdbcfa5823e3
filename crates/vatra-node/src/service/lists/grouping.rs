//! Alerts of several owners about the same item, such as one vulnerability, as one line of a list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{PoisonError, RwLock};

use serde_json::{Value, json};
use vatra_api::ListQuery;
use vatra_model::RecordKind;
use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::with_field;
use vatra_model::view::{ItemTag, View};
use vatra_projection::listing::{ListRow, Listing};
use vatra_projection::views::Views;
use vatra_store::Snapshot;

use super::{PageItem, load_item};

/// Alerts that one line names beside the one that it shows.
const OTHERS_MAX: usize = 64;

/// Tells which records of a list stand for an item that the list has already.
#[derive(Default)]
pub(super) struct SeenItems(Option<BTreeSet<ItemTag>>);

impl SeenItems {
    pub(super) fn of(query: &ListQuery) -> SeenItems {
        SeenItems(query.is_grouped.then(BTreeSet::new))
    }

    /// Whether the item of a record comes for the first time.
    pub(super) fn is_new(&mut self, item: Option<ItemTag>) -> bool {
        match (&mut self.0, item) {
            (Some(seen), Some(item)) => seen.insert(item),
            _ => true,
        }
    }
}

/// The items of a page; in a grouped one the gravest alert in force about an item stands for all of them, with the others
/// named beside it.
pub(super) fn group_items(
    listing: &RwLock<Listing>,
    views: &Views,
    snapshot: &Snapshot,
    query: &ListQuery,
    items: Vec<PageItem>,
) -> anyhow::Result<Vec<PageItem>> {
    let mut groups = BTreeMap::new();
    if query.is_grouped {
        groups.extend(items.iter().filter_map(|item| Some((item.view.summary.item?, Vec::new()))));
        collect_groups(&listing.read().unwrap_or_else(PoisonError::into_inner), query, &mut groups);
    }
    let to_row = |items: PageItem| {
        let group = items.view.summary.item.and_then(|item| groups.get(&item)).filter(|group| group.len() > 1);
        match group {
            Some(group) => group_row(views, snapshot, query, group, items),
            None => Ok(items),
        }
    };
    items.into_iter().map(to_row).collect()
}

/// Finds the alerts of each group, the oldest first.
fn collect_groups(listing: &Listing, query: &ListQuery, groups: &mut BTreeMap<ItemTag, Vec<ListRow>>) {
    for row in listing.oldest_first(None) {
        let is_readable = row.summary.record_kind == RecordKind::Alert && row.summary.tlp <= query.clearance;
        let group = row.summary.item.filter(|_| is_readable).and_then(|item| groups.get_mut(&item));
        if let Some(group) = group.filter(|group| group.len() <= OTHERS_MAX) {
            group.push(*row);
        }
    }
}

fn group_row(
    views: &Views,
    snapshot: &Snapshot,
    query: &ListQuery,
    group: &[ListRow],
    mut item: PageItem,
) -> anyhow::Result<PageItem> {
    // Of equals the one that was here first, so that a line keeps its face while others join.
    let matching = group.iter().rev().filter(|row| query.matches_summary(row.record, &row.summary));
    let is_active = |row: &ListRow| row.summary.status == AlertStatus::Active && !row.summary.is_expired;
    let representative = matching.max_by_key(|row| (is_active(row), row.summary.severity));
    if let Some(representative) = representative.filter(|representative| representative.record != item.list_item.record)
        && let Some(more_severe) = load_item(views, snapshot, representative, query)?
        && query.filter.matches_view(&more_severe.view.json)
    {
        item = more_severe;
    }
    let mut others: Vec<Value> = Vec::new();
    for row in group.iter().filter(|row| row.record != item.list_item.record) {
        let Some(View::Alert(alert)) = views.view(snapshot, row.record)? else { continue };
        others.push(json!({
            "id": alert.id, "owner": alert.owner, "status": alert.status, "severity": alert.severity,
            "title": alert.title, "issued_at": alert.issued_at,
        }));
    }
    item.view.json = with_field(item.view.json.to_vec(), "same_item", &others).into();
    Ok(item)
}
