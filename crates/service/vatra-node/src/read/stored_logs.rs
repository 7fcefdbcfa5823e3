//! The logs in the store, for administration. Nothing here returns the view of a record.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use vatra_api_types::LogContents;
use vatra_core::cutoff::stored_rows;
use vatra_core::quarantine::heights_at;
use vatra_projection::lineage::Lineage;
use vatra_projection::origins::Origins;
use vatra_projection::strays;
use vatra_projection::views::Views;
use vatra_protocol::fork::stray_log;
use vatra_protocol::quarantine::KeptEntries;
use vatra_protocol::{EntryHash, LogId, RecordId, Seq, WallMs};
use vatra_replica::branches;
use vatra_schema::{Change, RecordKind, SectionId, record_id};
use vatra_site::QuarantinedOrigin;
use vatra_store::{PageLimits, ReadError, Reader};

/// Maximum number of entries whose changes one request counts, excluding strays.
const COUNTED_ENTRIES_MAX: usize = 65_536;
/// Maximum number of records that a count lists.
const LISTED_IDS_MAX: usize = 100;
/// Row and byte limits of each read.
const PAGE: PageLimits = PageLimits {
    rows_max: 512,
    bytes_max: 16 << 20,
};

/// The entries of a range whose changes are counted.
enum Selection {
    /// All, or only the one with this hash.
    Range { hash: Option<EntryHash> },
    /// Those with these sequence numbers. The count lists every record that they change, even by a response.
    Branches(BTreeSet<u64>),
    /// Like `Branches`, but the void entries instead of the valid ones.
    Retracted(BTreeSet<u64>),
}

/// Read access to log entries and their writers, without the means to project them into records.
#[derive(Clone)]
pub(crate) struct StoredLogs {
    pub(crate) reader: Reader,
    pub(crate) origins: Arc<Origins>,
    views: Arc<Views>,
}

impl StoredLogs {
    pub(crate) fn new(views: &Arc<Views>) -> StoredLogs {
        StoredLogs {
            reader: views.reader.clone(),
            origins: views.origins.clone(),
            views: views.clone(),
        }
    }

    pub(crate) fn lineage(&self) -> Result<Lineage, ReadError> {
        Ok(Lineage::load(&self.views, &self.reader.snapshot()?, None))
    }

    /// Returns the heights that the logs of `origin` had on this node at the time `since`.
    pub(crate) fn heights_at(
        &self,
        origin: QuarantinedOrigin,
        since: WallMs,
    ) -> Result<BTreeMap<LogId, u64>, ReadError> {
        heights_at(&self.views, origin, since)
    }

    /// Counts the changes of `origin` that a quarantine withholds, up to `count_max`.
    pub(crate) fn count_withheld(
        &self,
        origin: QuarantinedOrigin,
        kept: &KeptEntries,
        count_max: u64,
    ) -> vatra_projection::Result<u64> {
        self.views.count_withheld(origin, kept, count_max)
    }

    /// Counts the changes in the valid entries of `log` in `range`, including strays. `hash` selects a single entry.
    pub(crate) fn count_contents(
        &self,
        log: LogId,
        range: Range<Seq>,
        hash: Option<EntryHash>,
    ) -> anyhow::Result<LogContents> {
        self.count_selected(log, range, &Selection::Range { hash })
    }

    /// Counts the changes in the [branches that the cutoff of `log` does not pin](branches::unpinned), which begin at `from`.
    pub(crate) fn count_unpinned(&self, log: LogId, from: u64) -> anyhow::Result<LogContents> {
        let end = self.origins.end_of(&log).unwrap_or_default();
        let numbers = branches::unpinned(stored_rows(&self.reader, log, from)?, &end);

        self.count_selected(log, span_of(&numbers), &Selection::Branches(numbers))
    }

    /// Counts the changes in the stored entries of `log` that this node's local pins have made void.
    pub(crate) fn count_retracted(&self, log: LogId) -> anyhow::Result<LogContents> {
        let Some(pins) = self.origins.local_pins(&log) else {
            return Ok(LogContents::default());
        };

        let numbers = BTreeSet::from_iter(pins.numbers());
        self.count_selected(log, span_of(&numbers), &Selection::Retracted(numbers))
    }

    fn count_selected(
        &self,
        log: LogId,
        range: Range<Seq>,
        selection: &Selection,
    ) -> anyhow::Result<LogContents> {
        let snapshot = self.reader.snapshot()?;
        let mut contents = LogContents::default();
        let mut entries = Vec::new();
        let mut next = Some(range.start);
        while let Some(from) = next
            && entries.len() < COUNTED_ENTRIES_MAX
        {
            let page = snapshot.entries(log, from, range.end, PAGE)?;
            entries.extend(page.rows.iter().map(|row| (log, row.seq)));
            next = match page.last {
                Some(last) if page.has_more => last.next(),
                _ => None,
            };
        }

        contents.truncated = next.is_some();
        let strays = strays::listed(&self.reader, log)?.into_iter();
        entries.extend(strays.map(|stray| (stray_log(log, stray.hash), Seq(stray.seq))));

        entries.retain(|(_, seq)| range.contains(seq));
        if let Selection::Branches(numbers) | Selection::Retracted(numbers) = selection {
            entries.retain(|(_, seq)| numbers.contains(&seq.0));
        }

        let mut ids = BTreeSet::new();
        for (stored, seq) in entries {
            let entry = self.views.entry(&snapshot, stored, seq)?;
            let is_other =
                matches!(selection, Selection::Range { hash: Some(hash) } if *hash != entry.hash);
            let is_counted =
                self.views.is_past_end(&entry) == matches!(selection, Selection::Retracted(_));
            if entry.entry.header.is_announcement() || is_other || !is_counted {
                continue;
            }

            for index in 0..entry.entry.header.change_count {
                if entry.is_dropped(index) {
                    continue;
                }

                let change = entry.change(index);
                if let (Selection::Branches(_) | Selection::Retracted(_), Ok(change)) =
                    (selection, &change)
                {
                    ids.extend(changed_record(change));
                }

                match change {
                    Ok(Change::Create(create)) if create.kind != RecordKind::Part => {
                        contents.records += 1;
                        ids.insert(record_id(entry.origin.member, &create));
                    }
                    Ok(Change::Edit(edit)) if edit.section == SectionId::Core => {
                        contents.edits += 1;
                        ids.insert(edit.record);
                    }
                    Ok(Change::Edit(_)) => contents.responses += 1,
                    Ok(_) => {}
                    Err(_) => contents.unreadable += 1,
                }
            }
        }

        contents.ids = ids.into_iter().take(LISTED_IDS_MAX).collect();
        Ok(contents)
    }
}

/// Returns the shortest range that contains all `numbers`.
fn span_of(numbers: &BTreeSet<u64>) -> Range<Seq> {
    let first = numbers.first().copied().unwrap_or(0);
    let end = numbers.last().map_or(0, |last| last.saturating_add(1));
    Seq(first)..Seq(end)
}

/// Returns the existing record that `change` refers to.
fn changed_record(change: &Change) -> Option<RecordId> {
    match change {
        Change::Edit(edit) => Some(edit.record),
        Change::Tombstone(tombstone) => Some(tombstone.record),
        Change::Withdrawal(withdrawal) => Some(withdrawal.record),
        Change::Create(_) | Change::Open(_) | Change::Unknown { .. } => None,
    }
}
