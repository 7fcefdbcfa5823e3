//! What people have decided about the values of a polled list, in all alerts that it has had (docs/design/imports.md).
//!
//! The results are the input of an import, and are not audited.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::ServiceError;
use vatra_core::{ImportHistory, later_versions};
use vatra_formats::identity::{RELISTED_SUFFIX, list_id, shard_id};
use vatra_projection::{IndicatorMerge, LocalEdits};
use vatra_protocol::limits::EXTERNAL_ID_BYTES_MAX;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::alert_id;
use vatra_schema::response_elements::Sighting;
use vatra_schema::view::{AlertView, View};

use super::kept_edits::KeptEdits;
use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// An alert of a list that a person of this member has edited or sighted.
pub(crate) struct EditedShard {
    pub(crate) id: RecordId,
    pub(crate) tlp: Tlp,
    pub(crate) audience: Option<Audience>,
    /// The item that it stands for, if it is an active readdressed copy.
    pub(crate) copy_of: Option<String>,
    edits: Edits,
    /// The indicators that people have written, by their IDs.
    pub(crate) written: BTreeMap<String, Indicator>,
    /// The current report of a false positive, or else `None`, about each subject of our sightings.
    pub(crate) reports: BTreeMap<Option<String>, Option<Sighting>>,
}

/// The indicators that people have written or removed.
enum Edits {
    Original(LocalEdits),
    /// Those of a readdressed copy and its earlier versions, each with whether an import has written it too. A person has
    /// created the copy, so its causal graph does not tell them from the others.
    Copy(BTreeMap<String, bool>),
}

/// The decisions in the alerts of some lists.
#[derive(Default)]
pub(crate) struct ListEdits {
    /// The edited alerts, newest first, whatever their audience and status.
    pub(crate) shards: Vec<EditedShard>,
    /// What is left of the edits of the alerts that were erased as restricted.
    pub(crate) erased: KeptEdits,
}

impl EditedShard {
    /// Returns whether a person has written or removed the indicator `iid`.
    pub(crate) fn has_edit(&self, iid: &str) -> bool {
        match &self.edits {
            Edits::Original(edits) => edits.contains(iid),
            Edits::Copy(edits) => edits.contains_key(iid),
        }
    }

    /// Returns whether a person has edited the indicator `iid`, and the alert has no version of it from the source.
    pub(crate) fn has_unimported_edit(&self, iid: &str) -> bool {
        match &self.edits {
            Edits::Original(edits) => {
                edits.merge(iid, self.written.get(iid), None) == IndicatorMerge::KeepLocal
            }
            Edits::Copy(edits) => edits.get(iid) == Some(&false),
        }
    }
}

impl RecordReader {
    /// Returns the decisions in all alerts that the lists of `sources` have had.
    pub(crate) async fn list_edits(&self, sources: Vec<String>) -> Result<ListEdits, ServiceError> {
        let context = &self.catalog.context;
        let member = context.member;
        let sealed = context.origins().keys.own_audiences().into_iter();
        let mut audiences = BTreeSet::from_iter(sealed.map(Some));
        audiences.insert(None);

        self.read_unaudited(move |records| {
            let mut edits = ListEdits::default();
            let mut dated = Vec::new();
            for source in &sources {
                for index in 0.. {
                    let item = shard_id(&list_id(source), index);
                    let mut has_alerts = false;
                    for id in audiences
                        .iter()
                        .flat_map(|it| possible_ids(member, &item, it.as_ref()))
                    {
                        if records.row(id).is_none() {
                            if records
                                .views
                                .tombstones(&*records.snapshot()?, id, member)?
                                .is_empty()
                            {
                                continue;
                            }
                            edits.erased.merge(records.edit_notes(member, id)?.edits);
                        }

                        has_alerts = true;
                        dated.extend(records.edited_versions(member, &item, id)?);
                    }

                    // The shards of a list are numbered without gaps.
                    if !has_alerts {
                        break;
                    }
                }
            }

            // The sort is stable, so a copy stays before its original.
            dated.sort_by_key(|(date, _)| Reverse(*date));
            edits.shards = dated.into_iter().map(|(_, shard)| shard).collect();
            Ok(edits)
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
        let mut alerts = possible_ids(member, item, audience);
        alerts.retain(|id| self.row(*id).is_some());
        alerts
    }

    /// Returns the edited ones among the alert `id` of `item` and its copies, newest first, with the date of the first.
    fn edited_versions(
        &self,
        member: MemberCode,
        item: &str,
        id: RecordId,
    ) -> anyhow::Result<Vec<(WallMs, EditedShard)>> {
        let snapshot = self.snapshot()?;
        let mut versions = later_versions(self.views, &snapshot, member, id)?;
        if let Some(View::Alert(original)) = self.views.view(&snapshot, id)? {
            versions.insert(0, *original);
        }

        let mut shards = Vec::new();
        for version in versions.iter().rev() {
            let copy_of = (version.id != id).then_some(item);
            if let Some(shard) = self.edited_shard(member, version, copy_of)? {
                shards.push((versions[0].issued_at, shard));
            }
        }
        Ok(shards)
    }

    /// Returns the decisions in `alert`, if there can be any. `copy_of` is its item, if it is a readdressed copy.
    fn edited_shard(
        &self,
        member: MemberCode,
        alert: &AlertView,
        copy_of: Option<&str>,
    ) -> anyhow::Result<Option<EditedShard>> {
        let snapshot = self.snapshot()?;
        let id = alert.id;
        let mut shard = EditedShard {
            id,
            tlp: alert.tlp,
            audience: alert.audience.clone(),
            copy_of: copy_of
                .filter(|_| !alert.status.is_terminal())
                .map(str::to_owned),
            edits: Edits::Original(LocalEdits::default()),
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

        shard.edits = if copy_of.is_some() {
            let history = ImportHistory::read(self.views, &snapshot, alert)?;
            let imported = BTreeSet::from_iter(history.imported("indicators").map(|(iid, _)| iid));
            let edited = history.edited_elements("indicators");
            Edits::Copy(
                edited
                    .map(|iid| (iid.to_owned(), imported.contains(iid)))
                    .collect(),
            )
        } else {
            Edits::Original(self.views.local_edits(&snapshot, alert)?)
        };
        for indicator in self.all_indicators(id)? {
            if shard.has_edit(&indicator.iid) {
                shard.written.insert(indicator.iid.clone(), indicator);
            }
        }
        Ok(Some(shard))
    }
}

/// Returns the IDs that the generations of `item` can have, oldest first.
fn possible_ids(member: MemberCode, item: &str, audience: Option<&Audience>) -> Vec<RecordId> {
    let mut ids = Vec::new();
    let mut external_id = item.to_owned();
    while external_id.len() <= EXTERNAL_ID_BYTES_MAX {
        ids.push(alert_id(
            member,
            &external_id,
            vec![member],
            audience.cloned(),
        ));
        external_id.push_str(RELISTED_SUFFIX);
    }

    ids
}
