//! The items that the author of a reply or a call has seen.

use std::collections::BTreeSet;

use vatra_api_types::limits::SEEN_ITEMS_MAX;
use vatra_api_types::{AttentionItem, SeenItem, ServiceError};
use vatra_schema::check;

/// The items that a reply or a call may close: those that its author has named, or else all.
pub(super) struct Seen(Option<BTreeSet<SeenItem>>);

impl Seen {
    pub(super) fn new(named: Option<Vec<SeenItem>>) -> Result<Seen, ServiceError> {
        check::count("seen", named.as_ref().map_or(0, Vec::len), SEEN_ITEMS_MAX)?;
        Ok(Seen(named.map(BTreeSet::from_iter)))
    }

    pub(super) fn contains(&self, item: &AttentionItem) -> bool {
        self.0
            .as_ref()
            .is_none_or(|named| named.contains(&item.as_seen()))
    }
}
