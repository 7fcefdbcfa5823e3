//! Counts and digests of records. They reveal no single record, so they are not audited.

use std::collections::BTreeMap;

use vatra_api_types::{AudienceStatus, Audiences};
use vatra_projection::listing::ListRow;
use vatra_protocol::{MemberCode, RecordId};
use vatra_schema::RecordKind;
use vatra_schema::view::{Digest, Summary};

use super::visible_records::VisibleRecords;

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

    /// Computes record counts and a digest for each audience, over the sealed records within the caller's clearance.
    /// Its role does not matter, because a verifier compares the digests of records that it cannot read.
    ///
    /// The totals are never stored, because they would reveal the audiences to anyone who can read the disk.
    pub(crate) fn audience_totals(&self) -> anyhow::Result<Audiences> {
        let items = self.totals_of(|summary| !summary.is_exercise)?;
        let exercises = self.totals_of(|summary| {
            summary.is_exercise && summary.record_kind == RecordKind::Alert && !summary.is_probe()
        })?;
        Ok(Audiences { items, exercises })
    }

    fn totals_of(&self, is_wanted: fn(&Summary) -> bool) -> anyhow::Result<Vec<AudienceStatus>> {
        let is_counted =
            |row: &&ListRow| !row.is_hidden && row.summary.is_sealed && is_wanted(&row.summary);
        let records = Vec::from_iter(
            self.lock_listing()
                .all()
                .filter(is_counted)
                .map(|row| row.record),
        );

        let snapshot = self.snapshot()?;
        let mut totals = BTreeMap::new();
        for record in records {
            let Some(view) = self.views.view(&snapshot, record)? else {
                continue;
            };
            let Some(audience) = view.audience() else {
                continue;
            };
            if !self.scope.is_cleared_for(view.summary().tlp) {
                continue;
            }

            let audience = audience.clone().with_exercise(None);
            let total = totals
                .entry(audience.clone())
                .or_insert_with(|| AudienceStatus {
                    audience,
                    alerts: 0,
                    contacts: 0,
                    digest: Digest::ZERO,
                });
            total
                .digest
                .add(&Digest::item(record, &view.canonical_bytes()));
            total.alerts += u64::from(view.kind() == RecordKind::Alert);
            total.contacts += u64::from(view.kind() == RecordKind::Contact);
        }

        Ok(totals.into_values().collect())
    }
}
