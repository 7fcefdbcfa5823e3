//! The state of imported alerts that approach the limits of a record (docs/design/imports.md). No read returns content,
//! so none is audited.

use std::collections::BTreeMap;

use vatra_api_types::ServiceError;
use vatra_core::later_versions;
use vatra_formats::import::exceeds_indicator_limit;
use vatra_protocol::limits::{SECTION_HISTORY_MAX, SECTION_WARNING_PERCENT};
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::fields::{INDICATORS_FIRST, INDICATORS_MAX, INDICATORS_TOTAL_MAX, PARTS_MAX};
use vatra_schema::view::{ItemTag, View};

use super::imported_alerts::is_imported;
use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// Length of the history of an alert and its parts from which polls and exports become slow.
const RENEWAL_HISTORY: usize = 2_000_000;
/// Time without an edit after which a list is reported as ageing: a third of the default lifetime of an address.
const AGEING_MS: u64 = 30 * 86_400_000;
/// Minimum number of parts of an alert that has reached the limit of indicators.
const FULL_ALERT_PARTS_MIN: usize = (INDICATORS_TOTAL_MAX - INDICATORS_FIRST) / INDICATORS_MAX;

/// For each item of a list, the audiences that its alert can have, in the order in which it is looked for.
pub(crate) type ShardAudiences = BTreeMap<String, Vec<Option<Audience>>>;

/// One of the active alerts among which a polled list is divided, or its readdressed copy.
#[derive(Clone, Debug)]
pub(crate) struct ListShard {
    pub(crate) alert: RecordId,
    pub(crate) tlp: Tlp,
    pub(crate) audience: Option<Audience>,
    pub(crate) values: usize,
    core_history: usize,
    parts_history: usize,
    /// The number of parts, including retired ones.
    parts: usize,
}

impl ListShard {
    /// Returns whether the alert will soon be slow or full.
    pub(crate) fn needs_renewal(&self) -> bool {
        let is_near = |used: usize, limit: usize| used * 100 >= limit * SECTION_WARNING_PERCENT;

        self.core_history + self.parts_history >= RENEWAL_HISTORY
            || is_near(self.core_history, SECTION_HISTORY_MAX)
            || is_near(self.parts, PARTS_MAX)
    }
}

impl RecordReader {
    /// Returns the active alert of each of `items` that has one.
    pub(crate) async fn list_shards(
        &self,
        items: ShardAudiences,
    ) -> Result<BTreeMap<String, ListShard>, ServiceError> {
        let member = self.catalog.context.member;
        self.read_unaudited(move |records| {
            let mut shards = BTreeMap::new();
            for (item, audiences) in &items {
                let mut candidates = audiences.iter().map(Option::as_ref);
                let mut alert = candidates.find_map(|it| records.active_alert(member, item, it));
                if alert.is_none() {
                    alert = records.active_copy(member, item)?;
                }

                if let Some(alert) = alert
                    && let Some(shard) = records.list_shard(alert)?
                {
                    shards.insert(item.clone(), shard);
                }
            }

            Ok(shards)
        })
        .await
    }
}

impl VisibleRecords<'_> {
    /// Returns the active alerts of `member` that lack indicators because of their limit, by the name of their source.
    pub(crate) fn truncated_imports(
        &self,
        member: MemberCode,
    ) -> anyhow::Result<BTreeMap<String, Vec<RecordId>>> {
        // Counting the parts saves reading every imported alert.
        let mut part_counts = BTreeMap::<ItemTag, usize>::new();
        for row in self.lock_listing().all() {
            if let (RecordKind::Part, Some(alert)) = (row.summary.record_kind, row.summary.item) {
                *part_counts.entry(alert).or_default() += 1;
            }
        }
        part_counts.retain(|_, count| *count >= FULL_ALERT_PARTS_MIN);

        let candidates = self.newest(usize::MAX, |row| {
            is_imported(row, member)
                && !row.summary.status.is_terminal()
                && part_counts.contains_key(&ItemTag::of_parts(row.record))
        });

        let mut truncated = BTreeMap::<String, Vec<RecordId>>::new();
        for id in candidates {
            // A corrupt record has its own finding, and must not prevent the diagnosis.
            if let Ok(Some(View::Alert(alert))) = self.views.view(&*self.snapshot()?, id)
                && let Some(source) = alert.source()
                && alert.body.as_deref().is_some_and(exceeds_indicator_limit)
            {
                truncated.entry(source.to_owned()).or_default().push(id);
            }
        }

        Ok(truncated)
    }

    /// Returns whether the alert `id` of a list is active, and has had no edit for [`AGEING_MS`].
    pub(crate) fn is_ageing(&self, id: RecordId, now: WallMs) -> anyhow::Result<bool> {
        if self
            .row(id)
            .is_none_or(|row| row.summary.status.is_terminal())
        {
            return Ok(false);
        }

        Ok(match self.views.view(&*self.snapshot()?, id) {
            Ok(Some(View::Alert(alert))) => alert.modified_at.to_ms().plus(AGEING_MS) < now,
            // A corrupt record has its own finding.
            _ => false,
        })
    }

    fn active_alert(
        &self,
        member: MemberCode,
        item: &str,
        audience: Option<&Audience>,
    ) -> Option<RecordId> {
        let mut alerts = self.alerts_of(member, item, audience).into_iter();
        alerts.find(|id| {
            self.row(*id)
                .is_some_and(|row| !row.summary.status.is_terminal())
        })
    }

    /// Returns an active copy of a stored alert of `item`. It follows the list, whatever the audience of its source.
    fn active_copy(&self, member: MemberCode, item: &str) -> anyhow::Result<Option<RecordId>> {
        let snapshot = self.snapshot()?;
        let sealed = self.views.origins.keys.own_audiences().into_iter();
        for audience in sealed.map(Some).chain([None]) {
            for id in self.alerts_of(member, item, audience.as_ref()) {
                let copies = later_versions(self.views, &snapshot, member, id)?;
                if let Some(copy) = copies.iter().find(|it| !it.status.is_terminal()) {
                    return Ok(Some(copy.id));
                }
            }
        }

        Ok(None)
    }

    fn list_shard(&self, id: RecordId) -> anyhow::Result<Option<ListShard>> {
        let snapshot = self.snapshot()?;
        let Some(View::Alert(alert)) = self.views.view(&snapshot, id)? else {
            return Ok(None);
        };

        let history_of = |id| {
            let record = self.views.record(&snapshot, id)?;
            anyhow::Ok(record.map_or(0, |record| record.history_len()))
        };
        let parts = alert.all_parts();
        let mut parts_history = 0;
        for part in &parts {
            // A part is retired when it is full.
            parts_history += if part.is_retired {
                SECTION_HISTORY_MAX
            } else {
                history_of(part.id)?
            };
        }

        Ok(Some(ListShard {
            alert: id,
            tlp: alert.tlp,
            audience: alert.audience.clone(),
            values: alert.indicators_total as usize,
            core_history: history_of(id)?,
            parts_history,
            parts: parts.len(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_advised_before_each_limit() {
        let needs_renewal = |core_history, parts_history, parts| {
            let shard = ListShard {
                alert: RecordId([0; 16]),
                tlp: Tlp::Clear,
                audience: None,
                values: 1_400,
                core_history,
                parts_history,
                parts,
            };
            shard.needs_renewal()
        };

        assert!(!needs_renewal(100_000, 1_800_000, 200));
        assert!(needs_renewal(110_000, 0, 0));
        assert!(needs_renewal(0, RENEWAL_HISTORY, 0));
        assert!(needs_renewal(0, 0, 210));
    }
}
