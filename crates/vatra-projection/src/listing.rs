//! In-memory index for list queries: one small row per record, in order of local arrival.
//!
//! The index is rebuilt from the stream rows at startup, so that commits do not have to write filter indexes.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};
use vatra_model::schema::enums::Tlp;
use vatra_model::view::Summary;
use vatra_model::{LogId, Position, RecordId, WallMs};
use vatra_store::PAGE_ROWS_MAX;
use vatra_stream::EventType;

use crate::Result;
use crate::error::Context;
use crate::expiry;
use crate::projector::revoked_log_ends;
use crate::sealed::is_masked;
use crate::views::{DocumentRow, Views, event_type};

/// The list metadata of one record.
#[derive(Clone, Copy, Debug)]
pub struct ListRow {
    /// The stream position at which the record was created on this node.
    pub created: Position,
    /// The stream position of the record's latest change.
    pub latest: Position,
    /// The local time of the latest change.
    pub latest_at: WallMs,
    /// The record ID.
    pub record: RecordId,
    /// The fields that filters match against.
    pub summary: Summary,
    /// The time of the latest change, adjusted so that every position has a distinct millisecond.
    ///
    /// It is never earlier than the clock, and runs ahead of it after a burst. TAXII clients paginate by this value.
    pub added: WallMs,
    /// The least restrictive TLP label that the record has ever had.
    pub lowest_tlp: Tlp,
    /// Whether the record is no longer visible.
    pub is_hidden: bool,
    /// The number of the local quarantine rule that withholds the record from readers, if any.
    pub withheld_by: Option<u8>,
    is_pruned: bool,
}

/// The list rows of all records that have a view.
#[derive(Default)]
pub struct Listing {
    rows: Vec<ListRow>,
    /// Indexes into `rows`, hashed by record ID. A map would duplicate each ID and use five times the memory.
    slots: HashTable<u32>,
    hasher: DefaultHashBuilder,
    /// Offset added to a position to compute [`ListRow::added`]. It never decreases.
    offset_ms: u64,
}

impl Listing {
    /// Builds the listing by scanning the whole stream.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a stream row has an invalid summary.
    pub fn load(views: &Views) -> Result<Listing> {
        let snapshot = views.reader.snapshot()?;
        let counts = snapshot.counts()?;
        let records = usize::try_from(counts.records.min(counts.changes)).unwrap_or(0);
        let mut listing = Listing { slots: HashTable::with_capacity(records), ..Listing::default() };
        let mut retracted = BTreeSet::new();
        let ends = revoked_log_ends(&snapshot)?;
        let watermark = expiry::watermark(&snapshot)?;
        let logs: BTreeSet<LogId> = snapshot.log_rows()?.rows.into_iter().map(|(log, _)| log).collect();
        let mut after = Position(0);
        loop {
            let page = snapshot.stream_after(after, PAGE_ROWS_MAX)?;
            for corruption in &page.corrupt {
                tracing::error!(%corruption, "corrupt stream row; run `vatra fsck`");
            }
            for row in page.rows.iter().map(|row| views.origins.unmasked(*row)) {
                listing.advance_added(row.position, row.received);
                if is_masked(&row) {
                    continue;
                }
                let summary = Summary::from_bytes(&row.summary).context("stream row has a corrupt summary")?;
                if row.is_notice() && listing.get(row.record).is_none() {
                    // The record no longer exists. Keep a hidden row if it was erased, so that feeds still report the
                    // erasure.
                    if event_type(row.kind).is_some_and(EventType::is_retraction) {
                        listing.upsert(row.record, row.position, row.received, summary);
                        listing.hide(&row.record);
                    }
                    continue;
                }
                listing.upsert(row.record, row.position, row.received, summary);
                // An unreadable entry past the end of a revoked log, or an unreadable stray, is retracted without an
                // event. Such records must be checked against their documents too.
                let may_be_past = || match ends.get(&row.log) {
                    Some(end_seq) => row.seq.0 >= *end_seq,
                    None => !ends.is_empty() && !logs.contains(&row.log),
                };
                if event_type(row.kind).is_some_and(EventType::is_retraction) || may_be_past() {
                    retracted.insert(row.record);
                }
            }
            match page.last {
                Some(last) if page.has_more => after = last,
                _ => break,
            }
        }
        for record in retracted {
            // If the document is unreadable, keep the summary of the record's latest event.
            let document = snapshot.document(record).ok().flatten();
            let Some(row) =
                document.and_then(|row| DocumentRow::decode(&views.origins.open_document(&row).ok()??).ok())
            else {
                continue;
            };
            match (row.digest_item, row.record.ok().and_then(|record| record.view())) {
                (None, _) => listing.hide(&record),
                (Some(_), Some(view)) => {
                    listing.set_summary(&record, expiry::summary(&views.with_charter(&snapshot, view), watermark))
                }
                (Some(_), None) => {}
            }
        }
        Ok(listing)
    }

    fn advance_added(&mut self, position: Position, at: WallMs) -> WallMs {
        self.offset_ms = self.offset_ms.max(at.0.saturating_sub(position.0));
        WallMs(self.offset_ms.saturating_add(position.0))
    }

    /// Returns the index of `record` in `rows`, or `None` if it is unknown or pruned.
    fn slot(&self, record: &RecordId) -> Option<usize> {
        let found = self.slots.find(self.hasher.hash_one(record), |place| self.rows[*place as usize].record == *record);
        found.map(|place| *place as usize)
    }

    /// Appends the row of a record that is not in the listing.
    fn push(&mut self, row: ListRow) {
        let slot = u32::try_from(self.rows.len()).expect("listing should have fewer than 2^32 rows");
        self.rows.push(row);
        let hash_of = |slot: &u32| self.hasher.hash_one(self.rows[*slot as usize].record);
        self.slots.insert_unique(hash_of(&slot), slot, hash_of);
    }

    /// Returns all rows that are not pruned, including hidden rows.
    pub fn all(&self) -> impl Iterator<Item = &ListRow> {
        self.rows.iter().filter(|row| !row.is_pruned)
    }

    /// Removes a pruned record. The rows are compacted once more than three quarters of them are pruned.
    pub fn remove(&mut self, record: &RecordId) {
        let is_match = |slot: &u32| self.rows[*slot as usize].record == *record;
        let Ok(found) = self.slots.find_entry(self.hasher.hash_one(record), is_match) else { return };
        let slot = found.remove().0 as usize;
        (self.rows[slot].is_hidden, self.rows[slot].is_pruned) = (true, true);
        if self.slots.len() < self.rows.len() / 4 {
            self.slots = HashTable::with_capacity(self.slots.len());
            std::mem::take(&mut self.rows).into_iter().filter(|row| !row.is_pruned).for_each(|row| self.push(row));
        }
    }

    /// Inserts or updates the row of a record that changed at `position`. Calls must be in position order.
    pub fn upsert(&mut self, record: RecordId, position: Position, at: WallMs, summary: Summary) {
        let added = self.advance_added(position, at);
        match self.slot(&record) {
            Some(slot) => {
                let row = &mut self.rows[slot];
                (row.added, row.lowest_tlp) = (added, row.lowest_tlp.min(summary.tlp));
                (row.latest, row.latest_at, row.summary, row.is_hidden) = (position, at, summary, false);
            }
            None => {
                let (created, latest, latest_at, is_hidden) = (position, position, at, false);
                self.push(ListRow {
                    created,
                    latest,
                    latest_at,
                    record,
                    summary,
                    added,
                    lowest_tlp: summary.tlp,
                    is_pruned: false,
                    withheld_by: None,
                    is_hidden,
                });
            }
        }
    }

    /// Replaces the summary of `record` with its current one, which may differ from that of its latest event.
    fn set_summary(&mut self, record: &RecordId, summary: Summary) {
        if let Some(slot) = self.slot(record) {
            self.rows[slot].summary = summary;
        }
    }

    /// Hides `record`. Its row stays in place, so that it reappears in the same order as it would after a restart.
    pub fn hide(&mut self, record: &RecordId) {
        if let Some(slot) = self.slot(record) {
            self.rows[slot].is_hidden = true;
        }
    }

    /// Sets [`ListRow::withheld_by`] for the records that were created at `from` or later.
    pub fn withhold(&mut self, from: Position, mut rule_for: impl FnMut(RecordId) -> Option<u8>) {
        let start = self.rows.partition_point(|row| row.created < from);
        self.rows[start..].iter_mut().for_each(|row| row.withheld_by = rule_for(row.record));
    }

    /// Returns the row of `record` if it is visible or only withheld.
    pub fn get(&self, record: RecordId) -> Option<&ListRow> {
        self.slot(&record).map(|slot| &self.rows[slot]).filter(|row| !row.is_hidden)
    }

    /// Returns the visible rows created before `before`, newest first.
    pub fn newest_first(&self, before: Option<Position>) -> impl Iterator<Item = &ListRow> {
        let end = before.map_or(self.rows.len(), |before| self.rows.partition_point(|row| row.created < before));
        self.rows[..end].iter().rev().filter(|row| !row.is_hidden && row.withheld_by.is_none())
    }

    /// Returns the visible rows created after `after`, oldest first.
    pub fn oldest_first(&self, after: Option<Position>) -> impl Iterator<Item = &ListRow> {
        let start = after.map_or(0, |after| self.rows.partition_point(|row| row.created <= after));
        self.rows[start..].iter().filter(|row| !row.is_hidden && row.withheld_by.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_survives_growth_and_compaction() {
        let mut bytes = [0; vatra_model::view::SUMMARY_BYTES];
        bytes[0] = (vatra_model::RecordKind::Alert as u8) << 4;
        bytes[8..10].copy_from_slice(b"UA");
        let summary = Summary::from_bytes(&bytes).expect("summary should be valid");
        let record = |number: u64| RecordId(u128::from(number).to_be_bytes());
        let mut listing = Listing::default();
        (1..=1_000).for_each(|number| listing.upsert(record(number), Position(number), WallMs(0), summary));
        (1..=1_000).filter(|number| number % 10 != 0).for_each(|number| listing.remove(&record(number)));
        listing.upsert(record(500), Position(1_001), WallMs(0), summary);
        listing.upsert(record(7), Position(1_002), WallMs(0), summary);

        assert!(listing.rows.len() < 400, "{} rows remain", listing.rows.len());
        let positions = |number| listing.get(record(number)).map(|row| (row.created.0, row.latest.0));
        assert_eq!([10, 11, 500, 7].map(positions), [Some((10, 10)), None, Some((500, 1_001)), Some((1_002, 1_002))]);
        assert_eq!(listing.oldest_first(None).count(), 101);
    }
}
