//! The entries that a damaged store had, and that a rebuild could not recover.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_protocol::erasure::Pruned;
use vatra_protocol::fork::stray_log;
use vatra_protocol::{LogId, RecordId, codec};
use vatra_replica::LogRow;
use vatra_store::{Salvage, Space};

use super::inventory::{Inventory, for_each_change};
use crate::CoreError;

/// What a rebuild could not recover. The default is no loss.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The lost entries, as logs with half-open ranges of sequence numbers.
    pub ranges: Vec<(LogId, u64, u64)>,
    /// The records that those entries created or changed, as far as that is known, each with one such entry.
    pub records: BTreeMap<RecordId, (LogId, u64)>,
    /// Whether further entries may be lost, because the damage also destroyed the record of what the store had.
    pub may_be_incomplete: bool,
}

impl Loss {
    /// Returns whether the rebuild is known to have recovered everything.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && !self.may_be_incomplete
    }

    /// Returns the number of entries that are known to be lost.
    pub fn entries(&self) -> u64 {
        self.ranges.iter().map(|(_, from, to)| to - from).sum()
    }

    /// Compares the `inventory` with the traces that entries have left in the `present` store.
    pub(super) fn of(present: &Salvage, inventory: &Inventory<'_>) -> Result<Loss, CoreError> {
        if !present.damaged().contains(&Space::Entries) && inventory.rejected.is_empty() {
            return Ok(Loss::default());
        }

        let mut expected = Pruned::default();
        for (log, seq) in &inventory.rejected {
            expected.add_entries(*log, seq.0, seq.0);
        }
        for (log, bytes) in present.reader().log_rows()?.rows {
            if let Ok(row) = codec::decode::<LogRow>(&bytes, "log row") {
                expected.insert_entries(log, 0, row.head.height);
            }
        }
        for_each_change(present.reader(), |row| {
            expected.add_entries(row.log, row.seq.0, row.seq.0)
        })?;

        let recovered = recovered(inventory);
        let mut lost = expected.without(&recovered);

        // Entries without an event leave only a gap, like entries that never arrived.
        let found = inventory.entries.len() as u64;
        let is_short = |lost: &Pruned| {
            let known: u64 = lost.entry_ranges().map(|(_, from, to)| to - from).sum();
            present
                .entry_count()
                .is_none_or(|count| found.saturating_add(known) < count)
        };
        if is_short(&lost) {
            for key in inventory.entries.keys() {
                expected.insert_entries(key.log, 0, key.seq);
            }
            for (log, height) in present.heights().into_iter().flatten() {
                expected.insert_entries(*log, 0, *height);
            }
            lost = expected.without(&recovered);
        }

        let mut records = BTreeMap::new();
        for_each_change(present.reader(), |row| {
            if lost.has_entry(row.log, row.seq.0) {
                records.insert(row.record, (row.log, row.seq.0));
            }
        })?;

        Ok(Loss {
            ranges: lost.entry_ranges().collect(),
            records,
            may_be_incomplete: is_short(&lost) && present.heights().is_none(),
        })
    }
}

/// Returns the entries that were found, under all IDs that rows may use for them, and those that are pruned or void.
fn recovered(inventory: &Inventory<'_>) -> Pruned {
    let mut recovered = Pruned::default();
    for key in inventory.entries.keys() {
        recovered.add_entries(key.log, key.seq, key.seq);
        if inventory.forks.contains_key(&key.log) {
            recovered.add_entries(stray_log(key.log, key.hash), key.seq, key.seq);
        }
    }

    for (_, dropped) in inventory.ledger.iter() {
        recovered.merge(&dropped.pruned);
    }
    for (id, log) in &inventory.logs {
        let end = inventory
            .trust
            .charter()
            .log_end(log.writer(), id)
            .unwrap_or_default();
        for gap in end.gaps() {
            recovered.insert_entries(*id, gap.from, gap.to);
        }
    }

    recovered
}
