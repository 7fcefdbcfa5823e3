//! The urgent alerts whose delivery the record of outages times.

use vatra_projection::listing::{ListRow, Listing};
use vatra_projection::views::RecordEntry;
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_schema::view::{AttentionLevel, Summary};

use super::catalog::Catalog;
use super::visible_records::{ROWS_PER_LOCK, VisibleRecords};

/// The creation of an alert in its publisher's log.
#[derive(Clone)]
pub(crate) struct Publication {
    pub(crate) entry: RecordEntry,
    /// The timestamp of that entry. The alert's `issued_at` can be much earlier, because an import takes it from the source.
    pub(crate) at: WallMs,
}

impl Catalog {
    /// Returns a cursor for [`Catalog::unchecked_urgent_rows`] that precedes the records stored at `since` or later.
    pub(crate) fn unchecked_cursor_before(&self, since: WallMs) -> Position {
        let listing = self.unscoped.listing.read();
        let earlier = listing.newest_first(None).find(|row| row.latest_at < since);
        earlier.map_or(Position(0), |row| row.created)
    }

    /// Returns the real alerts that were created after `cursor` and are or were urgent, regardless of clearance, and
    /// advances `cursor`. Does not read from the disk.
    pub(crate) fn unchecked_urgent_rows(&self, cursor: &mut Position) -> Vec<ListRow> {
        let mut rows = Vec::new();
        loop {
            let start = *cursor;
            let listing = self.unscoped.listing.read();
            for row in listing.oldest_first(Some(start)).take(ROWS_PER_LOCK) {
                *cursor = row.created;
                if !row.summary.is_exercise && was_urgent(&listing, row) {
                    rows.push(*row);
                }
            }

            if *cursor == start {
                return rows;
            }
        }
    }
}

/// Considers the revisions too, because after a partition an alert arrives together with its edits.
fn was_urgent(listing: &Listing, row: &ListRow) -> bool {
    let is_urgent = |summary: &Summary| summary.attention == AttentionLevel::Urgent;
    let revisions = listing.revisions(row).unwrap_or_default();
    is_urgent(&row.summary) || revisions.iter().any(|it| is_urgent(&it.summary))
}

impl VisibleRecords<'_> {
    /// Returns the publication of an alert, or `None` if the caller does not see it.
    pub(crate) fn publication(&self, id: RecordId) -> anyhow::Result<Option<Publication>> {
        if self.row(id).is_none() {
            return Ok(None);
        }

        let snapshot = self.snapshot()?;
        let entries = self.views.record_entries(&snapshot, id)?;
        let Some(entry) = entries.into_iter().next() else {
            return Ok(None);
        };

        let decoded = self.views.entry(&snapshot, entry.log, entry.seq)?;
        let at = decoded.entry.header.hlc.wall();
        Ok(Some(Publication { entry, at }))
    }
}
