//! Lookup of this member's alerts by the imported items that they hold (docs/design/imports.md).
//!
//! The index is in memory and holds only fingerprints. It is built by the first import that needs it, and each lookup
//! adds the alerts that have changed since the previous one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use parking_lot::Mutex;
use vatra_api_types::ServiceError;
use vatra_core::{current_copies, earlier_versions, later_versions};
use vatra_formats::identity::{self, fingerprint};
use vatra_formats::import::alertmanager;
use vatra_formats::import::cap::CopiedMessages;
use vatra_projection::listing::{JournalMark, ListRow, Listing};
use vatra_projection::views::Views;
use vatra_protocol::{Audience, MemberCode, Position, RecordId};
use vatra_schema::enums::{AlertKind, AlertStatus};
use vatra_schema::keyword::KeywordCondition;
use vatra_schema::view::{AlertView, Summary, View};
use vatra_store::Snapshot;

use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// The index. Warnings have their own partition, so that none waits until a large catalogue has been indexed.
#[derive(Default)]
pub(super) struct ImportIndex {
    warnings: Mutex<Partition>,
    others: Mutex<Partition>,
}

/// The alerts that a lookup considers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportScope {
    /// Those of the kinds that a CAP message or an alarm can have.
    Warnings,
    All,
}

impl ImportScope {
    /// Returns the scope that has the holders of the item `external_id`.
    pub(crate) fn of(external_id: &str) -> ImportScope {
        if external_id.starts_with("cap:") || external_id.starts_with(alertmanager::PREFIX) {
            ImportScope::Warnings
        } else {
            ImportScope::All
        }
    }
}

/// The alerts that hold or have held each item, by its fingerprint. They include the indicators of their parts.
#[derive(Default)]
pub(crate) struct Holders {
    by_item: BTreeMap<u64, Vec<Arc<AlertView>>>,
    /// For each readdressed copy among them, the audience of the imported alert that it stands for.
    pub(crate) origins: BTreeMap<RecordId, Option<Audience>>,
}

impl Holders {
    /// Returns the distinct holders of `items`.
    pub(crate) fn of(&self, items: impl IntoIterator<Item = u64>) -> Vec<Arc<AlertView>> {
        let found = items
            .into_iter()
            .filter_map(|item| self.by_item.get(&item))
            .flatten();
        let distinct = BTreeMap::from_iter(found.map(|alert| (alert.id, alert)));
        distinct.into_values().cloned().collect()
    }
}

/// What the node knows about an item that can fire again. The alerts may exceed the caller's clearance, so nothing of
/// them may be returned to it.
#[derive(Default)]
pub(crate) struct Occurrences {
    /// The alerts of the item that the caller sees, or saw before their label was raised.
    pub(crate) alerts: Vec<Arc<AlertView>>,
    /// Whether any occurrence was erased.
    pub(crate) has_erased: bool,
}

impl Occurrences {
    /// Returns the newest of the alerts.
    pub(crate) fn latest(&self) -> Option<&Arc<AlertView>> {
        self.alerts
            .iter()
            .max_by_key(|alert| identity::occurrence_of(alert))
    }
}

impl RecordReader {
    /// Like [`RecordReader::occurrences`], but a readdressed alert is replaced by the copies that stand for it.
    pub(crate) async fn current_occurrences(
        &self,
        items: BTreeSet<String>,
    ) -> Result<BTreeMap<String, Occurrences>, ServiceError> {
        let stored = self.occurrences(items, ImportScope::All).await?;

        let unrestricted = self.catalog.fully_cleared_reader();
        let follow_copies = move |records: &VisibleRecords<'_>| {
            let mut found = BTreeMap::new();
            for (item, occurrences) in &stored {
                let mut current = Occurrences {
                    alerts: Vec::new(),
                    has_erased: occurrences.has_erased,
                };
                for alert in &occurrences.alerts {
                    current.alerts.extend(records.current_versions(alert)?);
                }
                found.insert(item.clone(), current);
            }

            Ok(found)
        };
        unrestricted.read_unaudited(follow_copies).await
    }

    /// Returns the occurrences of each of `items`. The read is not audited.
    pub(super) async fn occurrences(
        &self,
        items: BTreeSet<String>,
        scope: ImportScope,
    ) -> Result<BTreeMap<String, Occurrences>, ServiceError> {
        if items.is_empty() {
            return Ok(BTreeMap::new());
        }

        // If a relabelled alert were left out, its resolution would be accepted without any effect.
        let fingerprints = items.iter().map(|item| fingerprint(item)).collect();
        let unrestricted = self.catalog.fully_cleared_reader();
        let holders = unrestricted.holders(fingerprints, scope).await?;

        let member = self.catalog.context.member;
        self.read_unaudited(move |records| {
            let mut found = BTreeMap::new();
            for item in &items {
                let mut alerts = holders.of([fingerprint(item)]);
                alerts.retain(|alert| {
                    identity::item_of(alert) == Some(item) && was_shown(records, alert)
                });

                let snapshot = records.snapshot()?;
                let occurrences = Occurrences {
                    alerts,
                    has_erased: records.views.is_item_erased(&snapshot, member, item)?,
                };
                found.insert(item.clone(), occurrences);
            }

            Ok(found)
        })
        .await
    }

    /// Finds the alerts of this member that hold one of `items`, which are fingerprints. The read is not audited.
    pub(crate) async fn holders(
        &self,
        items: BTreeSet<u64>,
        scope: ImportScope,
    ) -> Result<Holders, ServiceError> {
        if items.is_empty() {
            return Ok(Holders::default());
        }

        let catalog = self.catalog.clone();
        self.read_unaudited(move |records| {
            let mut partitions = vec![(&catalog.imports.warnings, true)];
            if scope == ImportScope::All {
                partitions.push((&catalog.imports.others, false));
            }

            let mut found = BTreeMap::<RecordId, Vec<u64>>::new();
            for (partition, has_warnings) in partitions {
                let mut partition = partition.lock();
                partition.refresh(records, |row| {
                    let member = catalog.context.member;
                    let is_own_kind = is_warning(row) == has_warnings
                        && (is_imported(row, member) || may_be_copied_warning(row, member));
                    is_own_kind || (!has_warnings && has_own_indicators(row, member))
                })?;
                for item in &items {
                    for record in partition.holders_of(*item) {
                        found.entry(record).or_default().push(*item);
                    }
                }
            }

            let mut holders = Holders::default();
            for (record, items) in found {
                let Some(alert) = load(records, record)?.filter(|alert| records.shows(alert.tlp))
                else {
                    continue;
                };
                for item in items {
                    holders.by_item.entry(item).or_default().push(alert.clone());
                }
            }

            Ok(holders)
        })
        .await
    }

    /// Like [`RecordReader::holders`], but a readdressed alert is replaced by the copies that stand for it.
    pub(crate) async fn current_holders(
        &self,
        items: BTreeSet<u64>,
        scope: ImportScope,
    ) -> Result<Holders, ServiceError> {
        let holders = self.holders(items, scope).await?;
        let mut alerts = holders.by_item.values().flatten();
        if alerts.all(|alert| alert.status != AlertStatus::Superseded) {
            return Ok(holders);
        }

        self.read_unaudited(move |records| {
            let mut current = Holders::default();
            let mut replacements = BTreeMap::new();
            for (item, alerts) in &holders.by_item {
                for alert in alerts {
                    if let Entry::Vacant(entry) = replacements.entry(alert.id) {
                        entry.insert(records.current_versions(alert)?);
                    }

                    for version in &replacements[&alert.id] {
                        if version.id != alert.id {
                            current.origins.insert(version.id, alert.audience.clone());
                        }
                        current
                            .by_item
                            .entry(*item)
                            .or_default()
                            .push(version.clone());
                    }
                }
            }

            Ok(current)
        })
        .await
    }

    /// Finds the active copies that hold one of the STIX indicators among `items`, and whose imported original was erased
    /// or pruned. The copies in `origins` are known to have theirs. The read is not audited.
    pub(crate) async fn orphans_holding(
        &self,
        items: &BTreeSet<String>,
        origins: &BTreeMap<RecordId, Option<Audience>>,
    ) -> Result<Holders, ServiceError> {
        let indicators = items.iter().filter(|id| identity::is_stix_indicator(id));
        let keys = BTreeSet::from_iter(indicators.map(|id| in_copy(fingerprint(id))));
        let holders = self.holders(keys.clone(), ImportScope::All).await?;

        let mut copies = holders.of(keys);
        copies.retain(|copy| !copy.status.is_terminal() && !origins.contains_key(&copy.id));
        if copies.is_empty() {
            return Ok(Holders::default());
        }

        self.read_unaudited(move |records| {
            let (views, snapshot) = records.unchecked_store()?;
            let mut orphans = Holders::default();
            for copy in &copies {
                // Only a record with an external ID leaves a tombstone.
                let Some(root) = earlier_versions(&snapshot, copy.id)?.pop() else {
                    continue;
                };
                if records.unchecked_summary(root).is_some()
                    || views.tombstones(&snapshot, root, copy.owner)?.is_empty()
                {
                    continue;
                }

                for id in identity::stix_ids(&copy.indicators) {
                    let holders = orphans.by_item.entry(fingerprint(&id)).or_default();
                    holders.push(copy.clone());
                }
            }

            Ok(orphans)
        })
        .await
    }

    /// Returns those of `items` that an erased alert of this member has held.
    pub(crate) async fn erased_items(
        &self,
        items: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, ServiceError> {
        if items.is_empty() {
            return Ok(items);
        }

        let member = self.catalog.context.member;
        self.read_unaudited(move |records| {
            let snapshot = records.snapshot()?;
            let mut erased = BTreeSet::new();
            for item in &items {
                if records.views.is_item_erased(&snapshot, member, item)? {
                    erased.insert(item.clone());
                }
            }

            Ok(erased)
        })
        .await
    }

    /// Applies `select` to each active alert that this member has imported, unless it is known to fail one of
    /// `conditions`. A readdressed copy counts too. The reads are not audited.
    pub(crate) async fn scan_imported<T: Send + 'static>(
        &self,
        scope: ImportScope,
        conditions: Vec<KeywordCondition>,
        select: impl Fn(&AlertView) -> Option<T> + Send + 'static,
    ) -> Result<Vec<T>, ServiceError> {
        let member = self.catalog.context.member;
        self.read_unaudited(move |records| {
            let is_candidate = |row: &ListRow| {
                is_imported(row, member)
                    && matches!(
                        row.summary.status,
                        AlertStatus::Active | AlertStatus::Superseded
                    )
                    && (scope == ImportScope::All || is_warning(row))
            };
            let matches = records.match_keywords(&conditions, is_candidate);
            let active = records.newest(usize::MAX, |row| {
                is_candidate(row) && !matches.excludes(row)
            });

            let mut selected = Vec::new();
            for record in active {
                records.request.check()?;
                let Some(alert) = load(records, record)? else {
                    continue;
                };

                let mut versions = records.current_versions(&alert)?;
                versions.retain(|version| !version.status.is_terminal());
                selected.extend(versions.iter().filter_map(|version| select(version)));
            }

            Ok(selected)
        })
        .await
    }
}

impl VisibleRecords<'_> {
    /// Returns the store, in which nothing is filtered by the caller's clearance.
    pub(crate) fn unchecked_store(&self) -> anyhow::Result<(&Views, Rc<Snapshot>)> {
        Ok((self.views, self.snapshot()?))
    }

    /// Returns the summary of a stored record, whatever its label.
    pub(crate) fn unchecked_summary(&self, record: RecordId) -> Option<Summary> {
        self.lock_listing().get(record).map(|row| row.summary)
    }

    /// Returns a readdressed `copy` as the alert with `external_id` and with all its indicators, if the caller sees it.
    pub(crate) fn as_item(
        &self,
        mut copy: AlertView,
        external_id: &str,
    ) -> anyhow::Result<Option<AlertView>> {
        if !self.shows(copy.tlp) {
            return Ok(None);
        }

        copy.inline_parts(self.views.part_views(&*self.snapshot()?, &copy)?);
        copy.external_id = Some(external_id.to_owned());
        Ok(Some(copy))
    }

    /// Returns the visible copies that stand for the imported `alert`, or that alert itself if there are none.
    pub(crate) fn current_versions(
        &self,
        alert: &Arc<AlertView>,
    ) -> anyhow::Result<Vec<Arc<AlertView>>> {
        let mut versions = Vec::new();
        if alert.status == AlertStatus::Superseded
            && let Some(external_id) = &alert.external_id
        {
            let snapshot = self.snapshot()?;
            let all_copies = later_versions(self.views, &snapshot, alert.owner, alert.id)?;
            let replaced = all_copies
                .iter()
                .filter(|it| it.status == AlertStatus::Superseded);
            let replaced = Vec::from_iter(replaced.chain([&**alert]));

            for mut copy in
                current_copies(self.views, &snapshot, alert.owner, alert.id, Some(alert))?
            {
                for earlier in &replaced {
                    CopiedMessages::inherit(&mut copy, earlier);
                }
                versions.extend(self.as_item(copy, external_id)?.map(Arc::new));
            }
        }

        if versions.is_empty() {
            versions.push(alert.clone());
        }
        Ok(versions)
    }
}

#[derive(Default)]
struct Partition {
    /// Pairs of an item's fingerprint and an alert that has held the item.
    entries: BTreeSet<(u64, RecordId)>,
    /// The imported alert of each readdressed copy. It stands for the items that only the copy has received.
    originals: BTreeMap<RecordId, RecordId>,
    /// The position of the latest change that is indexed.
    indexed: Position,
    /// The end of the listing's journal when all changes were indexed.
    mark: JournalMark,
    /// The number of entries after the last removal of pruned alerts.
    compacted_len: usize,
}

impl Partition {
    /// Indexes the changed alerts that belong to the partition, whatever their label.
    fn refresh(
        &mut self,
        records: &VisibleRecords<'_>,
        belongs: impl Fn(&ListRow) -> bool,
    ) -> anyhow::Result<()> {
        let listing = records.lock_listing();
        let mut mark = self.mark.clone();
        let changed = changed_records(&listing, &mut mark, |row| {
            row.latest > self.indexed && (belongs(row) || self.originals.contains_key(&row.record))
        });
        if self.entries.len() > 2 * self.compacted_len {
            self.entries
                .retain(|(_, record)| listing.get_any(*record).is_some());
            self.originals
                .retain(|copy, _| listing.get_any(*copy).is_some());
            self.compacted_len = self.entries.len();
        }
        drop(listing);

        for (latest, record) in changed {
            match load(records, record)? {
                Some(alert) if alert.external_id.is_some() => {
                    self.add(record, &alert);
                    self.add_copies(records, &alert)?;
                }
                // Only its messages and its indicators lead to a copy whose original has been erased.
                Some(alert) => {
                    let messages = CopiedMessages::of(&alert);
                    self.entries
                        .extend(messages.ids().map(|id| (fingerprint(&id), record)));

                    if !alert.supersedes.is_empty() {
                        let ids = identity::stix_ids(&alert.indicators);
                        self.entries
                            .extend(ids.map(|id| (in_copy(fingerprint(&id)), record)));
                    }
                }
                None => {}
            }

            if let Some(&original) = self.originals.get(&record)
                && let Some(original) = load(records, original)?
            {
                self.add_copies(records, &original)?;
            }
            self.indexed = latest;
        }

        self.mark = mark;
        Ok(())
    }

    fn add(&mut self, holder: RecordId, alert: &AlertView) {
        let mut items = identity::items_of(alert);
        items.extend(identity::listed_ids(alert));
        items.extend(identity::stix_ids(&alert.indicators));
        self.entries
            .extend(items.iter().map(|item| (fingerprint(item), holder)));
    }

    /// Adds the items of the copies of `original`. A message may reference only the previous one, which a copy has received.
    fn add_copies(
        &mut self,
        records: &VisibleRecords<'_>,
        original: &AlertView,
    ) -> anyhow::Result<()> {
        if original.status != AlertStatus::Superseded {
            return Ok(());
        }

        let (views, snapshot) = records.unchecked_store()?;
        for mut copy in later_versions(views, &snapshot, original.owner, original.id)? {
            copy.inline_parts(views.part_views(&snapshot, &copy)?);
            copy.external_id.clone_from(&original.external_id);
            self.originals.insert(copy.id, original.id);
            self.add(original.id, &copy);
        }

        Ok(())
    }

    fn holders_of(&self, item: u64) -> impl Iterator<Item = RecordId> {
        let following = self.entries.range((item, RecordId(Default::default()))..);
        following.map_while(move |(other, record)| (*other == item).then_some(*record))
    }
}

/// Returns the wanted records that may have changed since `mark`, by their latest positions, and advances it.
///
/// Every message of a warning needs a lookup of its own, so this scans the listing only if the journal is too short.
fn changed_records(
    listing: &Listing,
    mark: &mut JournalMark,
    is_wanted: impl Fn(&ListRow) -> bool,
) -> BTreeSet<(Position, RecordId)> {
    let select = |row: &ListRow| is_wanted(row).then_some((row.latest, row.record));
    let Some(changed) = listing.changed_since(mark) else {
        return listing.all().filter_map(select).collect();
    };

    let rows = changed
        .into_iter()
        .filter_map(|created| listing.any_created_at(created));
    rows.filter_map(select).collect()
}

pub(super) fn is_imported(row: &ListRow, member: MemberCode) -> bool {
    let summary = &row.summary;
    summary.alert_kind.is_some() && summary.item.is_some() && summary.owner == member
}

/// Returns whether `row` can be a readdressed copy of a CAP warning, which has its messages in the timeline.
fn may_be_copied_warning(row: &ListRow, member: MemberCode) -> bool {
    let summary = &row.summary;
    summary.owner == member && is_warning(row) && summary.contents.has_annotations
}

fn has_own_indicators(row: &ListRow, member: MemberCode) -> bool {
    let summary = &row.summary;
    summary.owner == member && summary.alert_kind.is_some() && summary.contents.has_indicators
}

/// Returns the key of the copies that hold `indicator`. It differs from the fingerprint, which finds only imported alerts.
fn in_copy(indicator: u64) -> u64 {
    !indicator
}

fn is_warning(row: &ListRow) -> bool {
    matches!(
        row.summary.alert_kind,
        Some(AlertKind::Incident | AlertKind::Outage | AlertKind::Note)
    )
}

/// Returns whether the caller sees `alert`, or saw it before its label was raised.
pub(super) fn was_shown(records: &VisibleRecords<'_>, alert: &AlertView) -> bool {
    let listing = records.lock_listing();
    let row = listing.get(alert.id);
    row.is_some_and(|row| records.scope.has_shown_row(row))
}

/// Loads an alert regardless of its label.
pub(super) fn load(
    records: &VisibleRecords<'_>,
    record: RecordId,
) -> anyhow::Result<Option<Arc<AlertView>>> {
    match records.views.whole_view(&*records.snapshot()?, record) {
        Ok(Some(View::Alert(alert))) => Ok(Some(alert.into())),
        Err(error) if error.is_io() => Err(error.into()),
        // One corrupt record must not stop every import.
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use vatra_projection::testing::{ProjectorFixture, UA, create};
    use vatra_schema::Change;

    use super::*;

    #[test]
    fn lookup_visits_only_the_records_that_have_changed_since_the_previous_one() {
        let mut fixture = ProjectorFixture::new();
        let creates = Vec::from_iter((0..20).map(|number| Change::Create(create(number))));
        let entry = fixture.entry(UA, &creates);
        fixture.ingest(vec![entry]);
        let mut listing = Listing::load(&fixture.projector.views).expect("readable");

        let mut mark = JournalMark::default();
        assert_eq!(changed_records(&listing, &mut mark, |_| true).len(), 20);

        let row = *listing.all().next().expect("there are alerts");
        listing.upsert(row.record, Position(100), row.latest_at, row.summary);
        let changed = changed_records(&listing, &mut mark, |_| true);
        assert_eq!(changed, [(Position(100), row.record)].into());
    }
}
