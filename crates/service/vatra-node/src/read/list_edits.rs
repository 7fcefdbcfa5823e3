//! What people have decided about the values of a polled list, in all alerts that it has had (ADR 0123).
//!
//! The results are the input of an import, and are not audited.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::ServiceError;
use vatra_formats::identity::{RELISTED_SUFFIX, list_id, shard_id};
use vatra_projection::{IndicatorMerge, LocalEdits};
use vatra_protocol::limits::EXTERNAL_ID_BYTES_MAX;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::alert_id;
use vatra_schema::response_elements::Sighting;
use vatra_schema::view::View;

use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// An alert of a list that a person of this member has edited or sighted.
pub(crate) struct EditedShard {
    pub(crate) id: RecordId,
    pub(crate) tlp: Tlp,
    pub(crate) audience: Option<Audience>,
    issued_at: WallMs,
    edits: LocalEdits,
    /// The indicators that people have written, by their IDs.
    pub(crate) written: BTreeMap<String, Indicator>,
    /// The current report of a false positive, or else `None`, about each subject of our sightings.
    pub(crate) reports: BTreeMap<Option<String>, Option<Sighting>>,
}

impl EditedShard {
    /// Returns whether a person has written or removed the indicator `iid`.
    pub(crate) fn has_edit(&self, iid: &str) -> bool {
        self.edits.contains(iid)
    }

    /// Returns whether a person has edited the indicator `iid`, and the alert has no version of it from the source.
    pub(crate) fn has_unimported_edit(&self, iid: &str) -> bool {
        self.edits.merge(iid, self.written.get(iid), None) == IndicatorMerge::KeepLocal
    }
}

impl RecordReader {
    /// Returns the edited alerts of the lists of `sources`, newest first, whatever their audience and status.
    pub(crate) async fn edited_shards(
        &self,
        sources: Vec<String>,
    ) -> Result<Vec<EditedShard>, ServiceError> {
        let context = &self.catalog.context;
        let member = context.member;
        let sealed = context.origins().keys.own_audiences().into_iter();
        let mut audiences = BTreeSet::from_iter(sealed.map(Some));
        audiences.insert(None);

        self.read_unaudited(move |records| {
            let mut shards = Vec::new();
            for source in &sources {
                for index in 0.. {
                    let item = shard_id(&list_id(source), index);
                    let mut alerts = Vec::new();
                    for audience in &audiences {
                        alerts.extend(records.alerts_of(member, &item, audience.as_ref()));
                    }

                    // The shards of a list are numbered without gaps.
                    if alerts.is_empty() {
                        break;
                    }
                    for id in alerts {
                        shards.extend(records.edited_shard(member, id)?);
                    }
                }
            }

            shards.sort_by_key(|shard| Reverse((shard.issued_at, shard.id)));
            Ok(shards)
        })
        .await
    }
}

impl VisibleRecords<'_> {
    /// Returns the alerts of `item`, oldest first. It gets another ID each time that it returns to its source.
    pub(super) fn alerts_of(
        &self,
        member: MemberCode,
        item: &str,
        audience: Option<&Audience>,
    ) -> Vec<RecordId> {
        let mut alerts = Vec::new();
        let mut external_id = item.to_owned();
        while external_id.len() <= EXTERNAL_ID_BYTES_MAX {
            let id = alert_id(member, &external_id, vec![member], audience.cloned());
            alerts.extend(self.row(id).map(|row| row.record));
            external_id.push_str(RELISTED_SUFFIX);
        }

        alerts
    }

    fn edited_shard(
        &self,
        member: MemberCode,
        id: RecordId,
    ) -> anyhow::Result<Option<EditedShard>> {
        let snapshot = self.snapshot()?;
        let Some(View::Alert(alert)) = self.views.view(&snapshot, id)? else {
            return Ok(None);
        };

        let mut shard = EditedShard {
            id,
            tlp: alert.tlp,
            audience: alert.audience.clone(),
            issued_at: alert.issued_at,
            edits: LocalEdits::default(),
            written: BTreeMap::new(),
            reports: BTreeMap::new(),
        };

        if let Some(response) = alert.responses.get(&member) {
            for sighting in &response.sightings {
                shard.reports.insert(sighting.of.clone(), None);
            }
            for report in response.false_positives() {
                shard
                    .reports
                    .insert(report.of.clone(), Some(report.clone()));
            }
        }

        // Every edit of a part also edits the core. In an alert of a newer version, every indicator looks edited.
        let record = self.views.record(&snapshot, id)?;
        if record.is_none_or(|record| record.is_automatic()) || alert.newer_than_node {
            return Ok((!shard.reports.is_empty()).then_some(shard));
        }

        shard.edits = self.views.local_edits(&snapshot, &alert)?;
        for indicator in self.all_indicators(id)? {
            if shard.edits.contains(&indicator.iid) {
                shard.written.insert(indicator.iid.clone(), indicator);
            }
        }
        Ok(Some(shard))
    }
}
