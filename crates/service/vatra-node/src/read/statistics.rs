//! Counts of records. They reveal no single record, so they are not audited.

use std::collections::BTreeMap;

use vatra_projection::listing::ListRow;
use vatra_projection::{newer, pending};
use vatra_protocol::{MemberCode, RecordId};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;

use super::visible_records::VisibleRecords;

/// Maximum number of incomplete records that a diagnosis lists.
const NEWER_RECORDS_MAX: usize = 100;
/// Maximum number of alerts with hidden responses that a diagnosis lists.
const AWAITED_LABELS_MAX: usize = 100;

/// The number of records of each kind.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) alerts: u64,
    pub(crate) contacts: u64,
}

impl VisibleRecords<'_> {
    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        self.scan(|row| match row.summary.record_kind {
            RecordKind::Alert => counts.alerts += u64::from(!row.summary.is_probe()),
            RecordKind::Contact => counts.contacts += 1,
            RecordKind::Part => {}
        });

        counts
    }

    /// Returns the active alerts and contacts in which `member` is close to a section limit.
    pub(crate) fn near_limit(&self, member: MemberCode) -> anyhow::Result<Vec<RecordId>> {
        let mut records = vatra_projection::near_limit::records(&*self.snapshot()?, member)?;
        let is_open = |row: ListRow| {
            row.summary.record_kind != RecordKind::Part && !row.summary.status.is_terminal()
        };

        records.retain(|record| self.row(*record).is_some_and(is_open));
        Ok(records)
    }

    /// Returns some of the alerts with responses that wait for a stricter label, each with the strictest such label that
    /// the caller is cleared for.
    pub(crate) fn awaited_labels(&self) -> anyhow::Result<BTreeMap<RecordId, Tlp>> {
        let is_shown = |record, label| self.shows(label) && self.row(record).is_some();

        let snapshot = self.snapshot()?;
        let awaited = pending::awaited_labels(self.views, &snapshot, AWAITED_LABELS_MAX, is_shown)?;

        // The labels of an alert are in ascending order, so the strictest one remains.
        Ok(BTreeMap::from_iter(awaited))
    }

    /// Returns some of the alerts and contacts that have content of a later version.
    pub(crate) fn newer_than_node(&self) -> anyhow::Result<Vec<RecordId>> {
        let is_shown = |record| {
            self.row(record)
                .is_some_and(|row| row.summary.record_kind != RecordKind::Part)
        };

        let snapshot = self.snapshot()?;
        Ok(newer::records(&snapshot, NEWER_RECORDS_MAX, is_shown)?)
    }
}
