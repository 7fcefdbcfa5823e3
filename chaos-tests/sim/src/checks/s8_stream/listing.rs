//! The comparison of the listing that a node has kept up to date with the one that a restart would load.

use std::collections::BTreeMap;

use vatra_projection::listing::Listing;
use vatra_projection::views::Views;

/// Describes a record that readers would see differently after a restart. Returns `None` if there is none, or if the store
/// is unreadable.
pub(super) fn change_by_restart(live: &Listing, views: &Views) -> Option<String> {
    let summaries = |listing: &Listing| {
        let rows = listing.oldest_first(None);
        BTreeMap::from_iter(rows.map(|row| (row.record, row.summary)))
    };
    let before = summaries(live);
    let after = summaries(&Listing::load(views).ok()?);

    let mut records = before.keys().chain(after.keys());
    let record = records.find(|record| before.get(record) != after.get(record))?;
    Some(format!(
        "{record} as {:?} instead of {:?}",
        after.get(record),
        before.get(record)
    ))
}
