//! Record counts and a digest for each audience, which `vatra verify` compares between nodes.
//!
//! They reveal no single record, so they are not audited. They are never stored, because they would reveal the audiences
//! to anyone who can read the disk.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{AudienceStatus, Audiences, ServiceError};
use vatra_projection::listing::{JournalMark, ListRow};
use vatra_projection::views::all_positions;
use vatra_protocol::{Audience, KeyId, Position, RecordId};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::view::{Digest, ItemTag, Summary, View};
use vatra_store::Snapshot;

use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// What each sealed record contributes to the totals. A record is read by the first request after it has changed.
#[derive(Default)]
pub(super) struct Contributions {
    mark: JournalMark,
    /// By the position at which the record was created.
    known: BTreeMap<Position, Contribution>,
}

struct Contribution {
    record: RecordId,
    label: Tlp,
    audience: Audience,
    digest_item: [u8; 32],
    content_keys: Vec<KeyId>,
}

impl RecordReader {
    /// Returns the totals of the sealed records within the caller's clearance. Its role does not matter, because a
    /// verifier compares the digests of records that it cannot read.
    pub(crate) async fn audience_totals(&self) -> Result<Audiences, ServiceError> {
        let catalog = self.catalog.clone();

        self.read_unaudited(move |records| {
            let mut contributions = catalog.contributions.lock();
            contributions.forget_changed(records);

            let items = contributions.totals(records, |summary| !summary.is_exercise)?;
            let exercises = contributions.totals(records, |summary| {
                summary.is_exercise
                    && summary.record_kind == RecordKind::Alert
                    && !summary.is_probe()
            })?;

            let config = catalog.context.config();
            Ok(Audiences {
                items,
                exercises,
                sealing_keys: config.sealing.keys.public().map(hex::encode).collect(),
            })
        })
        .await
    }
}

impl Contributions {
    fn forget_changed(&mut self, records: &VisibleRecords<'_>) {
        let Some(changed) = records.changed_since(&mut self.mark) else {
            self.known.clear();
            return;
        };

        let mut changed_parts = BTreeSet::new();
        for created in changed {
            self.known.remove(&created);
            if let Some(row) = records.unchecked_row(created)
                && row.summary.record_kind == RecordKind::Part
            {
                changed_parts.extend(row.summary.item);
            }
        }

        // An alert's contribution includes the content keys of its parts.
        self.known
            .retain(|_, it| !changed_parts.contains(&ItemTag::of_parts(it.record)));
    }

    fn totals(
        &mut self,
        records: &VisibleRecords<'_>,
        is_wanted: fn(&Summary) -> bool,
    ) -> anyhow::Result<Vec<AudienceStatus>> {
        let is_counted = |row: &&ListRow| {
            let summary = &row.summary;
            !row.is_hidden && summary.is_sealed && records.shows(summary.tlp) && is_wanted(summary)
        };
        let rows = Vec::from_iter(records.lock_listing().all().filter(is_counted).copied());

        let mut totals = BTreeMap::new();
        let mut seen_keys = BTreeSet::new();
        for row in rows {
            // The store can be ahead of the listing, so check the label again.
            let contribution = self.get_or_read(records, &row)?;
            let Some(contribution) = contribution.filter(|it| records.shows(it.label)) else {
                continue;
            };

            let total = totals
                .entry(contribution.audience.clone())
                .or_insert_with(|| AudienceStatus {
                    audience: contribution.audience.clone(),
                    alerts: 0,
                    contacts: 0,
                    digest: Digest::ZERO,
                    sealed_to: BTreeMap::new(),
                });
            total.digest.add(&contribution.digest_item);
            total.alerts += u64::from(row.summary.record_kind == RecordKind::Alert);
            total.contacts += u64::from(row.summary.record_kind == RecordKind::Contact);

            // A content key belongs to one audience, and seals many records.
            for id in &contribution.content_keys {
                if seen_keys.insert(*id) {
                    add_sealing_keys(records, total, *id);
                }
            }
        }

        Ok(totals.into_values().collect())
    }

    fn get_or_read(
        &mut self,
        records: &VisibleRecords<'_>,
        row: &ListRow,
    ) -> anyhow::Result<Option<&Contribution>> {
        if !self.known.contains_key(&row.created)
            && let Some(contribution) = Contribution::read(records, row.record)?
        {
            self.known.insert(row.created, contribution);
        }
        Ok(self.known.get(&row.created))
    }
}

impl Contribution {
    fn read(
        records: &VisibleRecords<'_>,
        record: RecordId,
    ) -> anyhow::Result<Option<Contribution>> {
        records.request.check()?;

        let snapshot = records.snapshot()?;
        let Some(view) = records.views.view(&snapshot, record)? else {
            return Ok(None);
        };
        let Some(audience) = view.audience() else {
            return Ok(None);
        };

        Ok(Some(Contribution {
            record,
            label: view.summary().tlp,
            audience: audience.clone().with_exercise(None),
            digest_item: Digest::item(record, &view.canonical_bytes()),
            content_keys: Vec::from_iter(content_keys_of(&snapshot, record, &view)?),
        }))
    }
}

/// Adds to `total` the sealing key that each member needs for the content key `id`.
fn add_sealing_keys(records: &VisibleRecords<'_>, total: &mut AudienceStatus, id: KeyId) {
    let Some(key) = records.views.origins.keys.get(id) else {
        return;
    };

    let readers = key.readers();
    for &member in readers.audience().members() {
        let needed = total.sealed_to.entry(member).or_default();
        needed.insert(readers.key_of(member).map(hex::encode));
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
