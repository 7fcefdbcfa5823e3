//! Counts and digests of records. They reveal no single record, so they are not audited.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{AudienceStatus, Audiences};
use vatra_projection::listing::ListRow;
use vatra_projection::newer;
use vatra_projection::views::all_positions;
use vatra_protocol::{KeyId, MemberCode, RecordId};
use vatra_schema::RecordKind;
use vatra_schema::view::{Digest, Summary, View};
use vatra_seal::SealingKeys;
use vatra_store::Snapshot;

use super::visible_records::VisibleRecords;

/// Maximum number of incomplete records that a diagnosis lists.
const NEWER_RECORDS_MAX: usize = 100;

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

    /// Returns some of the alerts and contacts that have content of a later version.
    pub(crate) fn newer_than_node(&self) -> anyhow::Result<Vec<RecordId>> {
        let is_shown = |record| {
            self.row(record)
                .is_some_and(|row| row.summary.record_kind != RecordKind::Part)
        };

        let snapshot = self.snapshot()?;
        Ok(newer::records(&snapshot, NEWER_RECORDS_MAX, is_shown)?)
    }

    /// Computes record counts and a digest for each audience, over the sealed records within the caller's clearance.
    /// Its role does not matter, because a verifier compares the digests of records that it cannot read.
    ///
    /// The totals are never stored, because they would reveal the audiences to anyone who can read the disk.
    pub(crate) fn audience_totals(&self, keys: &SealingKeys) -> anyhow::Result<Audiences> {
        let items = self.totals_of(|summary| !summary.is_exercise)?;
        let exercises = self.totals_of(|summary| {
            summary.is_exercise && summary.record_kind == RecordKind::Alert && !summary.is_probe()
        })?;
        Ok(Audiences {
            items,
            exercises,
            sealing_keys: keys.public().map(hex::encode).collect(),
        })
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
        let mut seen_keys = BTreeSet::new();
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
                    sealed_to: BTreeMap::new(),
                });
            total
                .digest
                .add(&Digest::item(record, &view.canonical_bytes()));
            total.alerts += u64::from(view.kind() == RecordKind::Alert);
            total.contacts += u64::from(view.kind() == RecordKind::Contact);

            // A content key belongs to one audience, and seals many records.
            for id in content_keys_of(&snapshot, record, &view)? {
                if seen_keys.insert(id) {
                    self.add_sealing_keys(total, id);
                }
            }
        }

        Ok(totals.into_values().collect())
    }

    /// Adds to `total` the sealing key that each member needs for the content key `id`.
    fn add_sealing_keys(&self, total: &mut AudienceStatus, id: KeyId) {
        let Some(key) = self.views.origins.keys.get(id) else {
            return;
        };

        let readers = key.readers();
        for &member in readers.audience().members() {
            let needed = total.sealed_to.entry(member).or_default();
            needed.insert(readers.key_of(member).map(hex::encode));
        }
    }
}

/// Returns the content keys of all changes to `record` and to the parts that its `view` names.
fn content_keys_of(
    snapshot: &Snapshot,
    record: RecordId,
    view: &View,
) -> anyhow::Result<BTreeSet<KeyId>> {
    let mut records = vec![record];
    if let View::Alert(alert) = view {
        records.extend(alert.all_parts().iter().map(|part| part.id));
    }

    let mut keys = BTreeSet::new();
    for record in records {
        for position in all_positions(snapshot, record)? {
            let row = snapshot.stream_row(position)?;
            keys.extend(row.and_then(|row| row.key));
        }
    }
    Ok(keys)
}
