//! Selection of a subscriber's events by stored summaries, so that a replay decodes only what it may deliver.
//!
//! An event is judged by its record's current summary, which the listing has, and by the earlier ones in its stream row.
//! The listing can lag behind the store by a commit. A skipped row is then one that a slightly earlier read would have
//! rejected, and the commit has events of its own.

use vatra_protocol::{Position, RecordId};
use vatra_store::{ReadError, Snapshot, StreamRow};
use vatra_stream::{Doubt, EventType, Outline, Selection, StoredEvent};

use super::ListRow;
use crate::sealed::is_masked;
use crate::views::{Views, doubt_of_row, earlier_summaries, event_type};

/// Like [`Views::events`], but leaves out the events that `selection` rejects whatever their views are.
///
/// `listed` returns the list row of a record, even if it is hidden.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn selected_events(
    views: &Views,
    listed: impl Fn(RecordId) -> Option<ListRow>,
    selection: &Selection,
    after: Position,
    limit: usize,
) -> Result<(Vec<StoredEvent>, Position), ReadError> {
    views.events_where(after, limit, |snapshot, row| {
        let row = views.origins.unmasked(*row);
        if is_masked(&row) {
            return false;
        }

        match listed(row.record) {
            Some(current) if current.latest >= row.position => {
                may_be_selected(views, snapshot, &row, &current, selection)
            }
            // The listing does not cover this row yet, or the record was pruned.
            _ => true,
        }
    })
}

/// Returns whether `selection` may accept the event of the unmasked `row`, whose record is in the state `current`.
fn may_be_selected(
    views: &Views,
    snapshot: &Snapshot,
    row: &StreamRow,
    current: &ListRow,
    selection: &Selection,
) -> bool {
    let earlier = earlier_summaries(row);
    let may_select = |summary, doubt| {
        let outline = Outline {
            summary,
            earlier,
            doubt,
        };
        selection.may_select(row.position, &outline)
    };

    // A desk note stays listed while its alert hides it, so its retraction can come without a view.
    let is_retraction = event_type(row.kind).is_some_and(EventType::is_retraction);
    if is_retraction && may_select(None, Doubt::ALL) {
        return true;
    }

    let summary = (!current.is_hidden).then_some(current.summary);
    if let Some(doubt) = doubt_of_row(row) {
        return may_select(summary, doubt);
    }

    // Decode the edit only if its operations decide. That is still far cheaper than building the view.
    if may_select(summary, Doubt::NONE) {
        return true;
    }
    if !may_select(summary, Doubt::ALL) {
        return false;
    }
    match views.entry(snapshot, row.log, row.seq) {
        Ok(entry) => may_select(summary, entry.doubt(row)),
        // Reading the event reports the error.
        Err(_) => true,
    }
}
