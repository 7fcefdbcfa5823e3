//! The comparison of a replay that skips rows by their summaries with one that decodes everything.

use std::sync::Arc;

use vatra_projection::listing::{Listing, selected_events};
use vatra_projection::views::Views;
use vatra_protocol::Position;
use vatra_schema::enums::Tlp;
use vatra_stream::{EncodedEvent, Filter, Interest, Selection, StoreId, StoredEvent};

use super::PAGE;

/// Returns the position of the first event that a subscriber must receive, but that the prefilter skips. Returns `None`
/// if there is none, or if the store is unreadable.
pub(super) fn first_lost_event(views: &Views) -> Option<Position> {
    let listing = Listing::load(views).ok()?;
    let listed = |record| listing.get_any(record).copied();
    let last = views.reader.last_position().ok()?;

    let conditions = [("status", "active"), ("min_severity", "moderate")];
    let interest = Arc::new(Interest {
        filter: Filter::parse(conditions).expect("the conditions are valid"),
        clearance: Tlp::Green,
    });

    let mut after = Position(0);
    while after < last {
        let (all, end) = views.events(after, PAGE).ok()?;
        for history_end in [Position(0), last] {
            let selection = Selection {
                interest: interest.clone(),
                history_end,
            };
            let (kept, _) = selected_events(views, listed, &selection, after, PAGE).ok()?;

            let is_lost = |event: &&StoredEvent| {
                if kept.iter().any(|it| it.position == event.position) {
                    return false;
                }

                let encoded = Arc::new(EncodedEvent::new(event, StoreId([0; 16])));
                selection.select(event.position, encoded).is_some()
            };
            if let Some(event) = all.iter().find(is_lost) {
                return Some(event.position);
            }
        }
        after = end;
    }

    None
}
